//! Parses HTTP responses on a connection that stays open.

use std::io;

use super::driver::{line, number, unexpected};

/// A response whose body has a `Content-Length`, or is empty.
pub struct Response<'a> {
    /// The status, or 0 if it is not a number.
    pub status: u16,
    /// The body.
    pub body: &'a [u8],
    /// The size of the head and the body.
    pub length: usize,
    /// Whether the server closes the connection after it.
    pub is_last: bool,
}

impl<'a> Response<'a> {
    /// Parses the response at the start of `input`, if it is complete.
    pub fn parse(input: &'a [u8]) -> Option<Self> {
        const LENGTH: &[u8] = b"content-length:";
        let (mut end, mut body, mut is_last) = (0, 0, false);
        loop {
            let (header, length) = line(input.get(end..)?)?;
            end += length;
            match header.split_at_checked(LENGTH.len()) {
                Some((name, value)) if name.eq_ignore_ascii_case(LENGTH) => body = number(value).unwrap_or(0),
                _ if header.is_empty() => break,
                _ => is_last |= header.eq_ignore_ascii_case(b"connection: close"),
            }
        }
        let status = input.strip_prefix(b"HTTP/1.1 ").and_then(|rest| number(rest.get(..3)?)).unwrap_or(0);
        Some(Response { status: status as u16, body: input.get(end..end + body)?, length: end + body, is_last })
    }
}

/// The length and the body of the response at the start of `input`, if it is complete.
///
/// # Errors
/// Its status is neither 200 nor 201.
pub fn response(input: &[u8]) -> io::Result<Option<(usize, &[u8])>> {
    match Response::parse(input) {
        Some(Response { status: 200 | 201, length, body, .. }) => Ok(Some((length, body))),
        Some(_) => Err(unexpected(input)),
        None => Ok(None),
    }
}
