//! Parses the head of an HTTP response, and decodes its body incrementally (RFC 9112).
//!
//! The size of a head is limited. Body bytes are passed on as they arrive, and only incomplete framing stays buffered.

use crate::limits::{HEAD_BYTES_MAX, HEAD_FIELDS_MAX};

/// The state of a body's decoder: what it expects next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Body {
    /// This many bytes, the rest of the `Content-Length`.
    Bytes(u64),
    /// Everything until the connection ends.
    UntilEnd,
    /// The size line of a chunk.
    ChunkSize,
    /// This many bytes of the current chunk.
    Chunk(u64),
    /// The CRLF after a chunk.
    ChunkEnd,
}

impl Body {
    /// The body is complete.
    pub const ENDED: Body = Body::Bytes(0);

    /// Decodes body bytes from `received` and appends them to `content`. Incomplete framing remains in `received`.
    ///
    /// # Errors
    /// A description of the framing error.
    pub fn take(&mut self, received: &mut Vec<u8>, content: &mut Vec<u8>) -> Result<(), &'static str> {
        let mut taken = 0;
        loop {
            let rest = received.get(taken..).unwrap_or_default();
            let (used, next) = match *self {
                _ if rest.is_empty() => break,
                Body::Bytes(left) | Body::Chunk(left) => {
                    let count = usize::try_from(left).unwrap_or(usize::MAX).min(rest.len());
                    content.extend_from_slice(rest.get(..count).unwrap_or_default());
                    let left = left - count as u64;
                    match self {
                        Body::Chunk(_) if left == 0 => (count, Body::ChunkEnd),
                        Body::Chunk(_) => (count, Body::Chunk(left)),
                        // The body is complete, so any further bytes are not part of this response.
                        _ if count == 0 => break,
                        _ => (count, Body::Bytes(left)),
                    }
                }
                Body::UntilEnd => {
                    content.extend_from_slice(rest);
                    (rest.len(), Body::UntilEnd)
                }
                Body::ChunkSize => match httparse::parse_chunk_size(rest).map_err(|_| "malformed chunk")? {
                    // Trailers are ignored.
                    httparse::Status::Complete((used, 0)) => (used, Body::ENDED),
                    httparse::Status::Complete((used, size)) => (used, Body::Chunk(size)),
                    httparse::Status::Partial if rest.len() > HEAD_BYTES_MAX => {
                        return Err("chunk header is too long");
                    }
                    httparse::Status::Partial => break,
                },
                Body::ChunkEnd => match rest {
                    [b'\r', b'\n', ..] => (2, Body::ChunkSize),
                    [b'\r'] => break,
                    _ => return Err("chunk is longer than its declared size"),
                },
            };
            taken += used;
            *self = next;
        }
        received.drain(..taken);
        Ok(())
    }
}

/// Consumes the response head at the start of `received`. Returns the status and the body's framing, or `None` if the head is
/// incomplete.
///
/// # Errors
/// A description of why the head is invalid.
pub fn take_head(received: &mut Vec<u8>) -> Result<Option<(u16, Body)>, &'static str> {
    Ok(take_full_head(received)?.map(|head| (head.status, head.body)))
}

/// The parts of a response head that the commands use.
pub(crate) struct Head {
    pub(crate) status: u16,
    pub(crate) body: Body,
    pub(crate) content_type: Option<String>,
    pub(crate) location: Option<String>,
}

/// Like [`take_head`], and also returns some headers.
pub(crate) fn take_full_head(received: &mut Vec<u8>) -> Result<Option<Head>, &'static str> {
    loop {
        let mut fields = [httparse::EMPTY_HEADER; HEAD_FIELDS_MAX];
        let mut response = httparse::Response::new(&mut fields);
        let length = match response.parse(received).map_err(|_| "malformed response headers")? {
            httparse::Status::Complete(length) => length,
            httparse::Status::Partial if received.len() > HEAD_BYTES_MAX => {
                return Err("response headers are too long");
            }
            httparse::Status::Partial => return Ok(None),
        };
        let status = response.code.unwrap_or_default();
        let body = framing(status, response.headers)?;
        let header = |name: &str| {
            let header = response.headers.iter().find(|header| header.name.eq_ignore_ascii_case(name))?;
            Some(String::from_utf8_lossy(header.value).into_owned())
        };
        let head = Head { status, body, content_type: header("content-type"), location: header("location") };
        received.drain(..length);
        // Skip interim (1xx) responses.
        if !(100..200).contains(&status) {
            return Ok(Some(head));
        }
    }
}

fn framing(status: u16, fields: &[httparse::Header<'_>]) -> Result<Body, &'static str> {
    if matches!(status, 100..200 | 204 | 304) {
        return Ok(Body::ENDED);
    }
    let mut values = fields.iter().map(|field| (field.name.to_ascii_lowercase(), field.value.trim_ascii()));
    if let Some((_, coding)) = values.clone().find(|(name, _)| name == "transfer-encoding") {
        let chunked = coding.eq_ignore_ascii_case(b"chunked");
        return if chunked { Ok(Body::ChunkSize) } else { Err("unsupported transfer encoding") };
    }
    let Some((_, length)) = values.find(|(name, _)| name == "content-length") else { return Ok(Body::UntilEnd) };
    let length = std::str::from_utf8(length).ok().and_then(|text| text.parse().ok());
    length.map(Body::Bytes).ok_or("invalid Content-Length")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses a response that arrives in pieces of the given size. Returns its status, its body and whether it is complete.
    fn read(text: &[u8], piece: usize) -> Result<(u16, String, bool), &'static str> {
        let (mut received, mut content) = (Vec::new(), Vec::new());
        let mut head = None;
        for piece in text.chunks(piece) {
            received.extend_from_slice(piece);
            if head.is_none() {
                head = take_head(&mut received)?;
            }
            if let Some((_, body)) = &mut head {
                body.take(&mut received, &mut content)?;
            }
        }
        let (status, body) = head.unwrap_or((0, Body::UntilEnd));
        Ok((status, String::from_utf8(content).unwrap(), body == Body::ENDED))
    }

    #[test]
    fn a_response_is_complete_only_with_its_last_byte_however_it_is_split() {
        for (text, body) in [
            ("HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello", "hello"),
            ("HTTP/1.1 200 OK\r\nTransfer-Encoding: Chunked\r\n\r\n3\r\nhel\r\n2;x=y\r\nlo\r\n0\r\n", "hello"),
            ("HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\nx", "x"),
        ] {
            for piece in 1..=text.len() {
                assert_eq!(read(text.as_bytes(), piece), Ok((200, body.to_owned(), true)), "{piece}: {text}");
            }
            for end in 1..text.len() {
                assert!(!read(&text.as_bytes()[..end], end).unwrap().2, "{end} of {text}");
            }
        }
        assert_eq!(read(b"HTTP/1.0 503 No\r\n\r\nwait", 3), Ok((503, "wait".to_owned(), false)));
        assert_eq!(read(b"HTTP/1.1 204 Nothing\r\n\r\n", 99), Ok((204, String::new(), true)));
    }

    #[test]
    fn oversized_and_malformed_responses_are_refused() {
        let long = format!("HTTP/1.1 200 OK\r\nX: {}", "y".repeat(HEAD_BYTES_MAX));
        let long_chunk =
            format!("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1;{}", "y".repeat(2 * HEAD_BYTES_MAX));
        for text in [
            "SSH-2.0-x\r\n\r\n",
            "HTTP/1.1 200 OK\r\nContent-Length: -1\r\n\r\n",
            "HTTP/1.1 200 OK\r\nContent-Length: 99999999999999999999999\r\n\r\n",
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: gzip\r\n\r\n",
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nx\r\n",
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nabc\r\n",
            &long,
            &long_chunk,
        ] {
            assert!(read(text.as_bytes(), text.len()).is_err(), "{text}");
        }
    }
}
