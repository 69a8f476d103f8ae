//! Parses HTTP responses on a connection that stays open.

use std::io;

use super::driver::{line, number, unexpected};

/// The length and the body of the response at the start of `input`, if it is complete.
///
/// # Errors
/// Its status is neither 200 nor 201.
pub fn response(input: &[u8]) -> io::Result<Option<(usize, &[u8])>> {
    const LENGTH: &[u8] = b"content-length:";
    let (mut end, mut body) = (0, 0);
    loop {
        let Some((header, length)) = input.get(end..).and_then(line) else { return Ok(None) };
        end += length;
        match header.split_at_checked(LENGTH.len()) {
            Some((name, value)) if name.eq_ignore_ascii_case(LENGTH) => body = number(value).unwrap_or(0),
            _ if header.is_empty() => break,
            _ => {}
        }
    }
    let Some(body) = input.get(end..end + body) else { return Ok(None) };
    let is_success = input.starts_with(b"HTTP/1.1 200") || input.starts_with(b"HTTP/1.1 201");
    if is_success { Ok(Some((end + body.len(), body))) } else { Err(unexpected(input)) }
}
