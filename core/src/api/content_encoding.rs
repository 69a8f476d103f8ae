//! Decodes request bodies before they are routed: their `Content-Encoding` (RFC 9110 section 8.4), and then their `charset` or byte
//! order mark. Every route therefore reads text as UTF-8, and its size limit applies to what it reads.

use std::borrow::Cow;
use std::io::Read;

use bytes::Bytes;
use encoding_rs::{Encoding, UTF_8};
use flate2::bufread::MultiGzDecoder;
use http::StatusCode;

use super::create::media_type;
use super::problem::Problem;
use crate::base::text;
use crate::codec::http::{FieldName, Fields, RequestHead};

/// A request that grows by more than this factor is the last on its connection. Otherwise one read of pipelined requests could make a
/// shard decompress a thousand times as many bytes.
const EXPANSION_MAX: usize = 32;
const GZIP: [&str; 2] = ["gzip", "x-gzip"];

/// The result of decoding a request body.
#[derive(Debug)]
pub(crate) struct DecodedBody {
    pub(crate) body: Result<Bytes, Problem>,
    /// Whether the connection must be closed after the response.
    pub(crate) must_close: bool,
}

/// Decodes a body to at most `limit()` bytes. Returns `None` if it is used as it was sent.
pub(crate) fn decode_body(head: &RequestHead, body: &[u8], mut limit: impl FnMut() -> usize) -> Option<DecodedBody> {
    if body.is_empty() {
        return None;
    }
    let content_type = head.headers.first(FieldName::ContentType).unwrap_or_default();
    let Some(DecodedBody { body, must_close }) = decompress(head, body, &mut limit) else {
        let is_encoded = head.headers.content_encoding().is_some_and(|coding| !coding.eq_ignore_ascii_case("identity"));
        return (!is_encoded)
            .then(|| to_utf8(content_type, body, limit))?
            .map(|body| DecodedBody { body, must_close: false });
    };
    let body = body.and_then(|body| to_utf8(content_type, &body, limit).unwrap_or(Ok(body)));
    Some(DecodedBody { body, must_close })
}

/// The `charset` parameter of a content type, unless it is the usual `utf-8`.
fn foreign_charset(content_type: &[u8]) -> Option<&str> {
    let parameters = std::str::from_utf8(content_type.get(memchr::memchr(b';', content_type)? + 1..)?).ok()?;
    if parameters.trim_ascii_start().eq_ignore_ascii_case("charset=utf-8") {
        return None;
    }
    let mut parameters = parameters.split(';').filter_map(|parameter| parameter.split_once('='));
    parameters.find(|(name, _)| name.trim().eq_ignore_ascii_case("charset")).map(|(_, label)| text::value(label))
}

/// Some clients add a `charset` to every type, and a binary body can start like a byte order mark.
fn is_text(media_type: &[u8]) -> bool {
    let name = String::from_utf8_lossy(media_type).to_ascii_lowercase();
    name.is_empty() || name.starts_with("text/") || ["json", "xml", "urlencoded"].iter().any(|part| name.contains(part))
}

/// Converts a text body to UTF-8 without a byte order mark. Returns `None` if there is nothing to convert.
fn to_utf8(content_type: &[u8], body: &[u8], limit: impl FnOnce() -> usize) -> Option<Result<Bytes, Problem>> {
    let (label, is_marked) = (foreign_charset(content_type), Encoding::for_bom(body).is_some());
    if label.is_none() && !is_marked || !is_text(media_type(content_type)) {
        return None;
    }
    let encoding = label.and_then(|label| Encoding::for_label_no_replacement(label.as_bytes()));
    let is_unknown = encoding.is_none() && !is_marked;
    Some(match text::decode_as(encoding.unwrap_or(UTF_8), body) {
        // An unknown label such as `utf8mb4` is harmless, but ASCII in UTF-32 is valid UTF-8 too.
        decoded if is_unknown && (decoded.is_err() || body.contains(&0)) => {
            Err(Problem::bad_request("The charset in Content-Type is not supported. Send the body in UTF-8."))
        }
        Err(why) => Err(Problem::bad_request(format!(
            "The body is {why}. Send binary messages with Content-Type: application/octet-stream."
        ))),
        Ok(Cow::Borrowed(text)) if text.len() == body.len() => return None,
        Ok(text) => within(limit(), text.into_owned().into_bytes(), "its conversion to UTF-8"),
    })
}

/// Returns `None` unless gzip is the body's only coding.
fn decompress(head: &RequestHead, body: &[u8], limit: impl FnOnce() -> usize) -> Option<DecodedBody> {
    let header = head.headers.content_encoding()?.to_ascii_lowercase();
    let mut codings = header.split(',').map(str::trim).filter(|name| *name != "identity");
    if !GZIP.contains(&codings.next()?) || codings.next().is_some() {
        return None;
    }
    let decoded = gunzip(body, limit());
    let is_cheap = decoded.as_ref().is_ok_and(|decoded| decoded.len() / EXPANSION_MAX <= head.size + body.len());
    Some(DecodedBody { body: decoded, must_close: !is_cheap })
}

fn gunzip(body: &[u8], limit: usize) -> Result<Bytes, Problem> {
    let mut decoded = Vec::new();
    let read = MultiGzDecoder::new(body).take((limit as u64).saturating_add(1)).read_to_end(&mut decoded);
    read.map_err(|_| Problem::bad_request("The request has Content-Encoding: gzip, but its body is not valid gzip."))?;
    within(limit, decoded, "gzip decompression")
}

fn within(limit: usize, decoded: Vec<u8>, step: &str) -> Result<Bytes, Problem> {
    if decoded.len() > limit {
        let detail = format!("The body is too large after {step}. The limit is {limit} bytes.");
        return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, detail));
    }
    Ok(decoded.into_boxed_slice().into())
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;
    use crate::codec::http::{HeadScan, Limits};

    const LIMIT: usize = 100_000;

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    }

    /// The decoded length or the status, and whether the connection closes.
    fn decode(coding: &str, body: &[u8]) -> Option<(Result<usize, u16>, bool)> {
        let head = format!("POST / HTTP/1.1\r\nHost: a\r\nContent-Encoding: {coding}\r\n\r\n");
        let head = HeadScan::default().read(head.as_bytes(), &Limits::default()).unwrap().unwrap();
        let DecodedBody { body, must_close } = decode_body(&head, body, || LIMIT)?;
        Some((body.map(|body| body.len()).map_err(|problem| problem.status.as_u16()), must_close))
    }

    #[test]
    fn gzip_is_decoded_within_the_limit() {
        let hello = gzip(b"hello");
        assert_eq!(decode("GZip", &hello), Some((Ok(5), false)));
        assert_eq!(decode("identity, x-gzip", &hello.repeat(2)), Some((Ok(10), false)));
        assert_eq!(decode("gzip", &gzip(&[0; LIMIT])), Some((Ok(LIMIT), true)));
        assert_eq!(decode("gzip", &gzip(&[0; LIMIT + 1])), Some((Err(413), true)));
        for invalid in [b"hello", &hello[..hello.len() - 1]] {
            assert_eq!(decode("gzip", invalid), Some((Err(400), true)));
        }
    }

    #[test]
    fn text_is_converted_by_its_mark_or_else_its_charset() {
        let read = |content_type: &str, coding: &str, body: &[u8]| {
            let head = format!(
                "POST / HTTP/1.1\r\nHost: a\r\nContent-Type: {content_type}\r\nContent-Encoding: {coding}\r\n\r\n"
            );
            let head = HeadScan::default().read(head.as_bytes(), &Limits::default()).unwrap().unwrap();
            decode_body(&head, body, || LIMIT).map(|decoded| decoded.body.map_err(|problem| problem.status.as_u16()))
        };
        let (unchanged, text) = (None, |text: &'static str| Some(Ok(Bytes::from(text))));
        for (content_type, body, wanted) in [
            ("application/json; charset=utf-8", &b"\xEF\xBB\xBF{}"[..], text("{}")),
            ("application/json", b"\xFE\xFF\0{\0}", text("{}")),
            ("text/plain; charset=iso-8859-1", b"\xFF\xFE\xFC\0", text("ü")),
            ("text/plain;format=flowed; Charset=\"ISO-8859-1\"", b"\xFC\x80", text("ü€")),
            ("text/plain; charset=utf-16be", b"\0a", text("a")),
            ("text/plain; charset=shift_jis", b"\x93\xFA", text("日")),
            ("text/plain; charset=iso-8859-1", "ü".as_bytes(), unchanged.clone()),
            ("text/plain; charset=utf8mb4", "ü".as_bytes(), unchanged.clone()),
            ("application/octet-stream; charset=utf-16", b"\xFF\xFEa\0", unchanged),
            ("image/png; charset=iso-8859-1", b"\x08\x96", None),
            ("audio/mpeg", b"\xFF\xFEa\0", None),
            ("text/plain; charset=utf-16le", b"a\0b", Some(Err(400))),
            ("text/plain; charset=utf-32le", b"a\0\0\0", Some(Err(400))),
            ("text/plain; charset=cp850", b"\x81", Some(Err(400))),
            ("text/plain; charset=iso-8859-1", &[0xFC; LIMIT], Some(Err(413))),
        ] {
            assert_eq!(read(content_type, "identity", body), wanted, "{content_type}");
            let wanted = wanted.or_else(|| Some(Ok(Bytes::copy_from_slice(body))));
            assert_eq!(read(content_type, "gzip", &gzip(body)), wanted, "{content_type}");
        }
    }

    #[test]
    fn other_codings_leave_the_body_unchanged() {
        for coding in ["br", "gzip, gzip", "gzip\r\nContent-Encoding: zstd"] {
            assert_eq!(decode(coding, b"x"), None, "{coding}");
        }
        assert_eq!((decode("identity", b"x"), decode("UTF-8", b"x"), decode("gzip", b"")), (None, None, None));
    }
}
