//! Encodes HTTP/1.1 responses (RFC 9112 §4, §6, §7).

use bytes::{BufMut, BytesMut};
use http::StatusCode;

use super::{Dated, ResponseFraming, is_value_byte};

/// The interim response to `Expect: 100-continue` (RFC 9110 §15.2.1).
pub(crate) const CONTINUE: &[u8] = b"HTTP/1.1 100 Continue\r\n\r\n";

/// The end of a chunked body (RFC 9112 §7.1).
pub(crate) const LAST_CHUNK: &[u8] = b"0\r\n\r\n";
/// A placeholder for a chunk's size line, which is filled in once the chunk is written.
const CHUNK_SIZE: &[u8] = b"00000000\r\n";

/// Appends the output of `write` as one chunk. Empty output appends nothing, because an empty chunk would end the body.
pub(crate) fn put_chunk(out: &mut BytesMut, write: impl FnOnce(&mut BytesMut)) {
    let start = out.len();
    out.extend_from_slice(CHUNK_SIZE);
    write(out);
    let mut length = out.len() - start - CHUNK_SIZE.len();
    if length == 0 {
        return out.truncate(start);
    }
    let digits = out.get_mut(start..start + CHUNK_SIZE.len() - 2).unwrap_or_default();
    for digit in digits.iter_mut().rev() {
        *digit = hexadecimal((length % 16) as u8);
        length /= 16;
    }
    out.extend_from_slice(b"\r\n");
}

/// A builder that writes a response head. After the status, add each [`header`](ResponseHead::header), and finish with
/// [`body`](ResponseHead::body), [`stream`](ResponseHead::stream) or [`empty`](ResponseHead::empty).
#[derive(Debug)]
#[must_use = "a head that is not ended leaves half a response in the buffer"]
pub(crate) struct ResponseHead<'a> {
    out: &'a mut BytesMut,
    framing: ResponseFraming,
    status: StatusCode,
}

impl<'a> ResponseHead<'a> {
    /// Writes the status line, and the `Date` header if `framing` includes a date.
    pub(crate) fn begin<'d>(out: &'a mut BytesMut, framing: impl Into<Dated<'d>>, status: StatusCode) -> Self {
        let Dated { terms: framing, date } = framing.into();
        out.extend_from_slice(b"HTTP/1.1 ");
        out.extend_from_slice(status.as_str().as_bytes());
        out.put_u8(b' ');
        out.extend_from_slice(status.canonical_reason().unwrap_or("").as_bytes());
        out.extend_from_slice(b"\r\n");
        out.extend_from_slice(date.line());
        ResponseHead { out, framing, status }
    }

    /// Writes a header. If the value contains a control character other than a tab, the header is omitted. Values may come from
    /// clients, so this prevents header injection.
    // Most names and many values are constants, whose checks and copies then need no loop.
    #[inline(always)]
    pub(crate) fn header(self, name: &'static str, value: &str) -> Self {
        // Check all bytes without an early exit, because nearly all values are valid.
        if value.bytes().fold(true, |good, byte| good & is_value_byte(byte)) {
            self.out.extend_from_slice(name.as_bytes());
            self.out.extend_from_slice(b": ");
            self.out.extend_from_slice(value.as_bytes());
            self.out.extend_from_slice(b"\r\n");
        }
        self
    }

    /// Finishes the head and writes the body. A status that allows no body gets no `Content-Length` either. A response to HEAD
    /// gets only the length.
    pub(crate) fn body(self, body: &[u8]) {
        if self.bodiless() {
            return self.empty();
        }
        self.out.extend_from_slice(b"Content-Length: ");
        put_decimal(self.out, body.len() as u64);
        self.out.extend_from_slice(b"\r\n");
        let ResponseFraming { keep_alive, head_only, .. } = self.framing;
        let out = self.end(keep_alive);
        if !head_only {
            out.extend_from_slice(body);
        }
    }

    /// Ends the head of a response whose body of `length` bytes the caller sends.
    pub(crate) fn sized(self, length: usize) {
        let keep_alive = self.framing.keep_alive;
        self.header("Content-Length", &length.to_string()).end(keep_alive);
    }

    /// Finishes a response without a body. It gets `Content-Length: 0`, unless its status allows no body (1xx, 204, 304).
    pub(crate) fn empty(self) {
        if !self.bodiless() {
            self.out.extend_from_slice(b"Content-Length: 0\r\n");
        }
        let keep_alive = self.framing.keep_alive;
        self.end(keep_alive);
    }

    /// Finishes the head of a streamed response. The body is chunked, except for an HTTP/1.0 client, which reads until the
    /// connection closes.
    pub(crate) fn stream(self) -> BodyStream {
        let ResponseFraming { http_1_0, head_only, keep_alive } = self.framing;
        let silent = head_only || self.bodiless();
        let chunked = !http_1_0 && !silent;
        if chunked {
            self.out.extend_from_slice(b"Transfer-Encoding: chunked\r\n");
        }
        let closes = !keep_alive || !(chunked || silent);
        self.end(!closes);
        BodyStream { chunked, silent, closes }
    }

    /// Finishes the head of a response whose body lasts as long as the connection, with or without chunked coding.
    pub(crate) fn endless(self, in_chunks: bool) {
        if in_chunks {
            self.out.extend_from_slice(b"Transfer-Encoding: chunked\r\n");
        }
        self.end(false);
    }

    /// Whether the status allows no body (RFC 9110 §6.4.1).
    fn bodiless(&self) -> bool {
        self.status.is_informational() || matches!(self.status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED)
    }

    /// Writes `Connection` if it is needed, and the empty line. By default, HTTP/1.1 keeps the connection open and HTTP/1.0
    /// closes it (RFC 9112 §9.3). An interim response gets no such header, because the handshake writes `Connection: Upgrade`
    /// itself.
    fn end(self, keep_alive: bool) -> &'a mut BytesMut {
        match (keep_alive, self.framing.http_1_0) {
            _ if self.status.is_informational() => {}
            (false, _) => self.out.extend_from_slice(b"Connection: close\r\n"),
            (true, true) => self.out.extend_from_slice(b"Connection: keep-alive\r\n"),
            (true, false) => {}
        }
        self.out.extend_from_slice(b"\r\n");
        self.out
    }
}

/// The encoder for the body of a streamed response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct BodyStream {
    chunked: bool,
    silent: bool,
    closes: bool,
}

impl BodyStream {
    /// Writes one piece. An empty piece writes nothing, because a chunk of size 0 would end the body.
    pub(crate) fn piece(self, out: &mut BytesMut, piece: &[u8]) {
        if self.silent || piece.is_empty() {
            return;
        }
        if !self.chunked {
            return out.extend_from_slice(piece);
        }
        put_hexadecimal(out, piece.len() as u64);
        out.extend_from_slice(b"\r\n");
        out.extend_from_slice(piece);
        out.extend_from_slice(b"\r\n");
    }

    /// Writes the end of the body. To abort a response, close the connection instead, so that the client notices the truncation.
    pub(crate) fn end(self, out: &mut BytesMut) {
        if self.chunked {
            out.extend_from_slice(LAST_CHUNK);
        }
    }

    /// Whether the body is suppressed, as for HEAD, so that the caller need not produce it.
    pub(crate) fn is_silent(self) -> bool {
        self.silent
    }

    /// Whether the connection must be closed after the body.
    pub(crate) fn closes(self) -> bool {
        self.closes
    }
}

/// Writes a decimal number without the overhead of `format!`.
pub(crate) fn put_decimal(out: &mut BytesMut, number: u64) {
    put_digits::<10>(out, number);
}

/// The size of what [`put_decimal`] appends.
pub(crate) fn decimal_len(number: u64) -> usize {
    number.checked_ilog10().unwrap_or(0) as usize + 1
}

fn put_hexadecimal(out: &mut BytesMut, number: u64) {
    put_digits::<16>(out, number);
}

fn hexadecimal(value: u8) -> u8 {
    if value < 10 { b'0' + value } else { b'a' + value - 10 }
}

fn put_digits<const BASE: u64>(out: &mut BytesMut, mut number: u64) {
    // 20 digits hold any `u64` in base 10 or higher.
    let mut digits = [0u8; 20];
    let mut start = digits.len();
    for digit in digits.iter_mut().rev() {
        let value = (number % BASE) as u8;
        *digit = hexadecimal(value);
        start -= 1;
        number /= BASE;
        if number == 0 {
            break;
        }
    }
    out.extend_from_slice(digits.get(start..).unwrap_or_default());
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::http::{Body, BodyKind, Date, Limits};
    use proptest::prelude::*;

    const FRAMING: ResponseFraming = ResponseFraming { http_1_0: false, head_only: false, keep_alive: true };

    /// Parses a response with an independent parser. Returns the status, the headers and the remaining bytes.
    fn read(bytes: &[u8]) -> (u16, Vec<(String, String)>, Vec<u8>) {
        let mut fields = [httparse::EMPTY_HEADER; 16];
        let mut response = httparse::Response::new(&mut fields);
        let size = response.parse(bytes).unwrap().unwrap();
        assert_eq!(response.version, Some(1));
        let text = |value: &[u8]| String::from_utf8(value.to_vec()).unwrap();
        let fields = response.headers.iter().map(|h| (h.name.to_owned(), text(h.value))).collect();
        (response.code.unwrap(), fields, bytes[size..].to_vec())
    }

    fn pairs(fields: &[(&str, &str)]) -> Vec<(String, String)> {
        fields.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    #[test]
    fn a_chunk_starts_with_its_length() {
        for length in [1, 15, 16, 300, 70_000] {
            let mut out = BytesMut::from("before");
            put_chunk(&mut out, |out| out.put_bytes(b'x', length));
            put_chunk(&mut out, |_| {});
            let text = String::from_utf8(out.to_vec()).unwrap();
            let (size, rest) = text.strip_prefix("before").unwrap().split_once("\r\n").unwrap();
            assert_eq!(usize::from_str_radix(size, 16), Ok(length));
            assert_eq!(rest, "x".repeat(length) + "\r\n");
        }
    }

    #[test]
    fn a_response_round_trips() {
        let mut out = BytesMut::new();
        ResponseHead::begin(&mut out, FRAMING, StatusCode::CREATED).header("Location", "/channels/A").body(b"hello");
        let fields = pairs(&[("Location", "/channels/A"), ("Content-Length", "5")]);
        assert_eq!(read(&out), (201, fields, b"hello".to_vec()));
    }

    #[test]
    fn a_response_has_a_date_if_the_time_is_known() {
        let date = Date::at(std::time::Duration::from_secs(784_111_777));
        let mut out = BytesMut::new();
        ResponseHead::begin(&mut out, Dated { terms: FRAMING, date: &date }, StatusCode::OK).body(b"");
        let fields = pairs(&[("Date", "Sun, 06 Nov 1994 08:49:37 GMT"), ("Content-Length", "0")]);
        assert_eq!(read(&out), (200, fields, vec![]));
    }

    #[test]
    fn head_gets_the_length_without_the_body() {
        let mut out = BytesMut::new();
        let framing = ResponseFraming { head_only: true, ..FRAMING };
        ResponseHead::begin(&mut out, framing, StatusCode::OK).body(b"hello");
        assert_eq!(read(&out), (200, pairs(&[("Content-Length", "5")]), vec![]));
        out.clear();
        let stream = ResponseHead::begin(&mut out, framing, StatusCode::OK).stream();
        stream.piece(&mut out, b"hello");
        stream.end(&mut out);
        assert_eq!(read(&out), (200, vec![], vec![]));
        assert!(stream.is_silent() && !stream.closes());
    }

    #[test]
    fn some_statuses_have_neither_length_nor_body() {
        for status in [StatusCode::SWITCHING_PROTOCOLS, StatusCode::NO_CONTENT, StatusCode::NOT_MODIFIED] {
            let mut out = BytesMut::new();
            ResponseHead::begin(&mut out, FRAMING, status).header("Upgrade", "websocket").body(b"hello");
            assert_eq!(read(&out), (status.as_u16(), pairs(&[("Upgrade", "websocket")]), vec![]));
        }
        let mut out = BytesMut::new();
        ResponseHead::begin(&mut out, FRAMING, StatusCode::OK).empty();
        assert_eq!(read(&out), (200, pairs(&[("Content-Length", "0")]), vec![]));
        assert_eq!(read(CONTINUE), (100, vec![], vec![]));
    }

    #[test]
    fn the_connection_header_is_sent_if_it_differs_from_the_default() {
        for (framing, connection) in [
            (FRAMING, None),
            (FRAMING.closing(), Some("close")),
            (ResponseFraming { http_1_0: true, ..FRAMING }, Some("keep-alive")),
            (ResponseFraming { http_1_0: true, ..FRAMING }.closing(), Some("close")),
        ] {
            let mut out = BytesMut::new();
            ResponseHead::begin(&mut out, framing, StatusCode::OK).body(b"");
            let header = read(&out).1.into_iter().find(|(name, _)| name == "Connection").map(|(_, value)| value);
            assert_eq!(header.as_deref(), connection);
        }
    }

    #[test]
    fn an_old_client_reads_a_stream_to_the_end_of_the_connection() {
        let mut out = BytesMut::new();
        let stream =
            ResponseHead::begin(&mut out, ResponseFraming { http_1_0: true, ..FRAMING }, StatusCode::OK).stream();
        stream.piece(&mut out, b"hello");
        stream.end(&mut out);
        assert!(stream.closes());
        assert_eq!(read(&out), (200, pairs(&[("Connection", "close")]), b"hello".to_vec()));
    }

    #[test]
    fn a_header_value_with_a_line_break_is_omitted() {
        let mut out = BytesMut::new();
        let head = ResponseHead::begin(&mut out, FRAMING, StatusCode::OK);
        head.header("A", "b\r\nC: d").header("E", "f\0").header("G", "h\ti").body(b"");
        assert_eq!(read(&out).1, pairs(&[("G", "h\ti"), ("Content-Length", "0")]));
    }

    #[test]
    fn numbers_are_written_with_all_digits() {
        for number in [0, 9, 10, 65_535, u64::MAX] {
            let mut out = BytesMut::new();
            put_decimal(&mut out, number);
            assert_eq!(out, number.to_string());
            out.clear();
            put_hexadecimal(&mut out, number);
            assert_eq!(out, format!("{number:x}"));
        }
    }

    proptest! {
        #[test]
        fn a_streamed_response_round_trips(
            pieces in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..300), 0..6),
        ) {
            let mut out = BytesMut::new();
            let stream = ResponseHead::begin(&mut out, FRAMING, StatusCode::OK).stream();
            for piece in &pieces {
                stream.piece(&mut out, piece);
            }
            stream.end(&mut out);
            let (_, fields, body) = read(&out);
            prop_assert_eq!(fields, pairs(&[("Transfer-Encoding", "chunked")]));
            let mut decoded = Body::new(BodyKind::Chunked, &Limits::default()).unwrap();
            prop_assert_eq!(decoded.read(&body), Ok((body.len(), true)));
            prop_assert_eq!(decoded.bytes(), pieces.concat());
        }
    }
}
