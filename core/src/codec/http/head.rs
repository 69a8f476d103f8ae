//! Parses the head of a request: the request line, the headers, and what they imply for the body and the connection.

use std::fmt;

use http::{HeaderMap, Method, Version};

use super::fields::{FieldBlock, FieldName, Fields, ascii};
use super::target::{Target, is_host};
use super::{BodyKind, HttpFault, LEADING_EMPTY_LINES_MAX, Limits, METHOD_BYTES_MAX, TLS_HANDSHAKE, is_token_byte};
use crate::base::text::position;

/// The head of a request.
#[derive(Clone)]
pub struct Head<F = HeaderMap> {
    /// Any valid token. The router decides which methods a resource allows.
    pub method: Method,
    /// The requested resource.
    pub target: Target,
    /// The HTTP version. A minor version above 1.1 is treated as 1.1 (RFC 9110 §2.5).
    pub version: Version,
    /// The headers. If the target has an authority, that replaces `Host` (RFC 9112 §3.2.2).
    pub headers: F,
    /// The number of input bytes that the head took, including any empty lines before it.
    pub size: usize,
    /// Whether the client wants to keep the connection open.
    pub keep_alive: bool,
    /// Whether the client waits for `CONTINUE` before it sends the body.
    pub expect_continue: bool,
    /// How the length of the body is determined.
    pub body: BodyKind,
}

/// A head whose headers are stored unparsed, which is the form that the node uses.
pub(crate) type RequestHead = Head<FieldBlock>;

impl RequestHead {
    /// Translates a request of another protocol into a native one. Other headers are kept, including credentials and origin.
    pub(crate) fn rewritten(
        &self,
        method: Method,
        target: &str,
        fields: &[(&'static str, &str)],
    ) -> Result<RequestHead, HttpFault> {
        let (size, target) = (self.size + target.len(), Target::parse(&method, target.as_bytes())?);
        Ok(Head { method, target, headers: self.headers.replaced(fields)?, size, ..*self })
    }

    /// Converts the headers into a map.
    pub(crate) fn with_map(self) -> Result<Head, HttpFault> {
        let Head { method, target, version, headers, size, keep_alive, expect_continue, body } = self;
        let headers = headers.to_map().ok_or(HttpFault::Header)?;
        Ok(Head { method, target, version, headers, size, keep_alive, expect_continue, body })
    }
}

impl<F: Fields> Head<F> {
    /// The host and port of the request as they were sent, or an empty string if there are none.
    pub fn host(&self) -> &str {
        self.headers.first(FieldName::Host).and_then(ascii).unwrap_or("")
    }
}

impl<F> fmt::Debug for Head<F> {
    /// Omits the headers and the query, which may contain tokens.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {:?}, body {:?}", self.method, self.target.path(), self.version, self.body)
    }
}

/// An incremental parser for request heads. It remembers how far it has searched, so that a head which arrives byte by byte is
/// still scanned only once.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct HeadScan {
    /// The offset of the request line, after any empty lines.
    start: u32,
    /// The offset of the headers, or 0 while the request line is incomplete.
    fields: u32,
    /// All bytes before this one have been searched.
    looked: u32,
}

/// A validated request line.
struct RequestLine {
    method: Method,
    target: Target,
    version: Version,
}

impl HeadScan {
    /// Parses a head at the start of `bytes`. Returns `None` if more bytes are needed, in which case call it again with the same
    /// bytes plus the new ones. After `Some`, the scanner is ready for the next request, which starts at [`Head::size`]. After a
    /// fault, the connection must be closed.
    ///
    /// The result does not depend on how the input is split across calls.
    pub fn read(&mut self, bytes: &[u8], limits: &Limits) -> Result<Option<RequestHead>, HttpFault> {
        if !self.skip_empty_lines(bytes)? {
            return Ok(None);
        }
        if self.fields == 0 {
            self.check_method(bytes)?;
        }
        let (mut request_line, start, looked) = (None, self.start as usize, self.looked as usize);
        // Offsets are stored as `u32`, because every connection has a scanner.
        let end = start.saturating_add(limits.header_bytes_max).min(u32::MAX as usize);
        let within = bytes.get(..end).unwrap_or(bytes);
        for found in memchr::memchr_iter(b'\n', within.get(looked..).unwrap_or_default()) {
            let behind = looked + found + 1;
            let lines = within.get(start..behind).and_then(|lines| lines.strip_suffix(b"\r\n"));
            let lines = lines.ok_or(HttpFault::BareLineFeed)?;
            if self.fields == 0 {
                request_line = Some(parse_request_line(lines)?);
                self.fields = behind as u32;
            } else if lines.ends_with(b"\n") {
                let fields = std::mem::take(self).fields as usize;
                let request_line = match request_line {
                    Some(parsed) => parsed,
                    None => parse_request_line(bytes.get(start..fields.saturating_sub(2)).unwrap_or_default())?,
                };
                return complete(request_line, bytes.get(fields..behind).unwrap_or_default(), behind).map(Some);
            }
        }
        self.looked = within.len() as u32;
        match (bytes.len() >= end, self.fields) {
            (false, _) => Ok(None),
            (true, 0) => Err(HttpFault::RequestLineTooLong),
            (true, _) => Err(HttpFault::HeadTooLong),
        }
    }

    /// Like [`HeadScan::read`], for callers that want all headers in a map.
    pub fn parse_head(&mut self, bytes: &[u8], limits: &Limits) -> Result<Option<Head>, HttpFault> {
        self.read(bytes, limits)?.map(Head::with_map).transpose()
    }

    /// Skips a limited number of empty lines before the request line (RFC 9112 §2.2). Returns false if more bytes are needed.
    fn skip_empty_lines(&mut self, bytes: &[u8]) -> Result<bool, HttpFault> {
        if self.looked > self.start {
            return Ok(true);
        }
        loop {
            match bytes.get(self.start as usize..).unwrap_or_default() {
                [] | [b'\r'] => return Ok(false),
                [b'\r', b'\n', ..] if (self.start as usize) < 2 * LEADING_EMPTY_LINES_MAX => self.start += 2,
                _ => break,
            }
        }
        self.looked = self.start;
        Ok(true)
    }

    /// Rejects an invalid method without waiting for the end of the line, because a TLS `ClientHello` may contain no line feed.
    fn check_method(&self, bytes: &[u8]) -> Result<(), HttpFault> {
        let line = bytes.get(self.start as usize..).unwrap_or_default();
        if line.first() == Some(&TLS_HANDSHAKE) {
            return Err(HttpFault::Encrypted);
        }
        let first = line.get(..METHOD_BYTES_MAX + 1).unwrap_or(line);
        let method = first.split(|&b| b == b' ').next().unwrap_or_default();
        let good = method.len() <= METHOD_BYTES_MAX && method.iter().all(|&b| is_token_byte(b));
        if good { Ok(()) } else { Err(HttpFault::RequestLine) }
    }
}

/// RFC 9112 §3: `method SP request-target SP HTTP-version`, one space each.
fn parse_request_line(line: &[u8]) -> Result<RequestLine, HttpFault> {
    let (method, rest) = split_at_space(line).ok_or(HttpFault::RequestLine)?;
    let (target, version) = split_at_space(rest).ok_or(HttpFault::RequestLine)?;
    let version = match version {
        b"HTTP/1.1" => Version::HTTP_11,
        b"HTTP/1.0" => Version::HTTP_10,
        [b'H', b'T', b'T', b'P', b'/', b'1', b'.', b'2'..=b'9'] => Version::HTTP_11,
        [b'H', b'T', b'T', b'P', b'/', b'0'..=b'9', b'.', b'0'..=b'9'] => return Err(HttpFault::Version),
        _ => return Err(HttpFault::RequestLine),
    };
    let method = Method::from_bytes(method).map_err(|_| HttpFault::RequestLine)?;
    let target = Target::parse(&method, target)?;
    Ok(RequestLine { method, target, version })
}

fn split_at_space(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let at = position(bytes, b' ')?;
    bytes.get(..at).zip(bytes.get(at + 1..))
}

/// Parses the headers, and derives the body's framing and the connection's options. `block` includes the final empty line.
fn complete(request_line: RequestLine, block: &[u8], size: usize) -> Result<RequestHead, HttpFault> {
    let RequestLine { method, target, version } = request_line;
    let mut headers = FieldBlock::parse(block)?;
    check_host(&headers, version)?;
    if let Some(authority) = target.authority() {
        headers.set_host(authority);
    }
    let body = body_kind(&headers, version)?;
    let expect_continue = expects_continue(&headers, version)? && body != BodyKind::None;
    // CONNECT is always refused, and the bytes after it may be tunnel data rather than another request.
    let keep_alive = wants_keep_alive(&headers, version) && method != Method::CONNECT;
    Ok(Head { method, target, version, headers, size, keep_alive, expect_continue, body })
}

/// RFC 9112 §3.2: exactly one `Host` in HTTP/1.1, at most one in HTTP/1.0.
fn check_host(headers: &FieldBlock, version: Version) -> Result<(), HttpFault> {
    let mut values = headers.all(FieldName::Host);
    match (values.next(), values.next()) {
        (None, _) if version == Version::HTTP_10 => Ok(()),
        (Some(host), None) if std::str::from_utf8(host).is_ok_and(is_host) => Ok(()),
        _ => Err(HttpFault::Host),
    }
}

/// Determines the body's framing (RFC 9112 §6), and rejects every ambiguous case.
fn body_kind(headers: &FieldBlock, version: Version) -> Result<BodyKind, HttpFault> {
    if headers.has(FieldName::TransferEncoding) {
        if headers.has(FieldName::ContentLength) {
            return Err(HttpFault::TwoLengths);
        }
        return check_chunked(headers, version).map(|()| BodyKind::Chunked);
    }
    let mut lengths = headers.all(FieldName::ContentLength);
    let Some(length) = lengths.next() else { return Ok(BodyKind::None) };
    // The RFC allows a list of equal values to count as one. It is refused all the same, because its sender is broken.
    if lengths.next().is_some() {
        return Err(HttpFault::ContentLength);
    }
    match parse_length(length).ok_or(HttpFault::ContentLength)? {
        0 => Ok(BodyKind::None),
        length => Ok(BodyKind::Length(length)),
    }
}

/// Parses a decimal number. Returns `None` for any other character, and on overflow.
fn parse_length(text: &[u8]) -> Option<u64> {
    if text.is_empty() {
        return None;
    }
    text.iter().try_fold(0u64, |length, &digit| {
        let digit = digit.is_ascii_digit().then(|| u64::from(digit - b'0'))?;
        length.checked_mul(10)?.checked_add(digit)
    })
}

/// Accepts only a single `chunked`, and not in HTTP/1.0 (RFC 9112 §6.1). Any other single coding gets 501. A list, or the
/// obsolete `identity`, gets 400, because it could make two parsers disagree about the body's length.
fn check_chunked(headers: &FieldBlock, version: Version) -> Result<(), HttpFault> {
    let mut values = headers.all(FieldName::TransferEncoding);
    let (Some(value), None) = (values.next(), values.next()) else { return Err(HttpFault::TransferEncoding) };
    if version == Version::HTTP_10 || value.is_empty() || !value.iter().all(|&b| is_token_byte(b)) {
        return Err(HttpFault::TransferEncoding);
    }
    if value.eq_ignore_ascii_case(b"chunked") {
        return Ok(());
    }
    if value.eq_ignore_ascii_case(b"identity") {
        return Err(HttpFault::TransferEncoding);
    }
    Err(HttpFault::UnknownCoding)
}

/// Handles `Expect` (RFC 9110 §10.1.1). Anything but `100-continue` gets 417, and the header is ignored in HTTP/1.0.
fn expects_continue(headers: &FieldBlock, version: Version) -> Result<bool, HttpFault> {
    let mut expects = false;
    if version == Version::HTTP_10 {
        return Ok(false);
    }
    for value in headers.all(FieldName::Expect) {
        if !value.eq_ignore_ascii_case(b"100-continue") {
            return Err(HttpFault::Expectation);
        }
        expects = true;
    }
    Ok(expects)
}

/// RFC 9112 §9.3.
fn wants_keep_alive(headers: &FieldBlock, version: Version) -> bool {
    let says = |option: &[u8]| {
        let options = headers.all(FieldName::Connection).flat_map(|value| value.split(|&b| b == b','));
        options.map(<[u8]>::trim_ascii).any(|given| given.eq_ignore_ascii_case(option))
    };
    !says(b"close") && (version != Version::HTTP_10 || says(b"keep-alive"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::http::HEADERS_MAX;
    use http::StatusCode;
    use proptest::prelude::*;

    const LIMITS: Limits = Limits { header_bytes_max: 512, body_bytes_max: 64 };

    fn parse(bytes: &[u8]) -> Result<Option<Head>, HttpFault> {
        HeadScan::default().parse_head(bytes, &LIMITS)
    }

    fn get(fields: &str) -> Result<Head, HttpFault> {
        parse(format!("GET / HTTP/1.1\r\nHost: a\r\n{fields}\r\n").as_bytes()).map(|head| head.expect("a whole head"))
    }

    /// Feeds the bytes in pieces whose sizes cycle through `cuts`.
    fn parse_cut(bytes: &[u8], cuts: &[usize]) -> Result<Option<Head>, HttpFault> {
        let mut scan = HeadScan::default();
        let mut given = 0;
        for cut in cuts.iter().cycle() {
            given = (given + cut).min(bytes.len());
            if let Some(head) = scan.parse_head(&bytes[..given], &LIMITS)? {
                return Ok(Some(head));
            }
            if given == bytes.len() {
                break;
            }
        }
        Ok(None)
    }

    /// Converts a result into a form that can be compared.
    fn seen(result: Result<Option<Head>, HttpFault>) -> Result<Option<String>, HttpFault> {
        result.map(|head| {
            head.map(|h| format!("{h:?} {:?} {:?} {} {}", h.target.query().raw(), h.headers, h.size, h.keep_alive))
        })
    }

    #[test]
    fn a_request_head_is_parsed() {
        let bytes = b"POST /channel?x=1 HTTP/1.1\r\nHost: a:80\r\nContent-Length: 5\r\nX: \xE9\r\n\r\nhelloGET";
        let head = parse(bytes).unwrap().unwrap();
        assert_eq!((head.method.as_str(), head.target.path(), head.host()), ("POST", "/channels", "a:80"));
        assert_eq!((head.body, head.size), (BodyKind::Length(5), bytes.len() - 8));
        assert!(head.keep_alive && !head.expect_continue);
        assert!(!format!("{head:?}").contains("x=1"), "a query may hold a token");
    }

    #[test]
    fn request_smuggling_patterns_are_refused() {
        use HttpFault::*;
        for (fields, fault) in [
            ("Content-Length: 5\r\nTransfer-Encoding: chunked\r\n", TwoLengths),
            ("Transfer-Encoding: chunked\r\nContent-Length: 0\r\n", TwoLengths),
            ("Content-Length: 5\r\nContent-Length: 6\r\n", ContentLength),
            ("Content-Length: 5\r\nContent-Length: 5\r\n", ContentLength),
            ("Content-Length: 5, 5\r\n", ContentLength),
            ("Content-Length: 5,6\r\n", ContentLength),
            ("Content-Length: +5\r\n", ContentLength),
            ("Content-Length: -5\r\n", ContentLength),
            ("Content-Length: 5 5\r\n", ContentLength),
            ("Content-Length: 0x5\r\n", ContentLength),
            ("Content-Length: 5a\r\n", ContentLength),
            ("Content-Length:\r\n", ContentLength),
            ("Content-Length: 18446744073709551616\r\n", ContentLength),
            ("Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked\r\n", TransferEncoding),
            ("Transfer-Encoding: chunked, chunked\r\n", TransferEncoding),
            ("Transfer-Encoding: gzip, chunked\r\n", TransferEncoding),
            ("Transfer-Encoding: chunked, gzip\r\n", TransferEncoding),
            ("Transfer-Encoding: chunked;q=1\r\n", TransferEncoding),
            ("Transfer-Encoding: identity\r\n", TransferEncoding),
            ("Transfer-Encoding: \"chunked\"\r\n", TransferEncoding),
            ("Transfer-Encoding: \u{b}chunked\r\n", Header),
            ("Transfer-Encoding:\r\n", TransferEncoding),
            ("Transfer-Encoding: gzip\r\n", UnknownCoding),
            ("Transfer-Encoding: xchunked\r\n", UnknownCoding),
            ("Transfer-Encoding : chunked\r\n", Header),
            ("Content-Length : 5\r\n", Header),
            (" Content-Length: 5\r\n", Header),
            ("X: a\r\n Content-Length: 5\r\n", Header),
            ("X: a\r\n\tb\r\n", Header),
            ("X\r\n", Header),
            (": a\r\n", Header),
            ("X: a\rContent-Length: 5\r\n", Header),
            ("X: a\r\rContent-Length: 5\r\n", Header),
            ("X: a\nContent-Length: 5\r\n", BareLineFeed),
            ("\nX: a\r\n", BareLineFeed),
            ("X: a\0b\r\n", Header),
            ("X: a\u{1}b\r\n", Header),
            ("X: a\u{7f}b\r\n", Header),
            ("X\0: a\r\n", Header),
            ("Host: a\r\n", Host),
            ("Expect: 200-ok\r\n", Expectation),
            ("Expect: 100-continue\r\nExpect: x\r\n", Expectation),
        ] {
            assert_eq!(get(fields).err(), Some(fault), "{fields:?}");
        }
    }

    #[test]
    fn request_lines_are_strict() {
        use HttpFault::*;
        for (line, fault) in [
            ("GET /", RequestLine),
            ("GET", RequestLine),
            ("GET  / HTTP/1.1", RequestLine),
            ("GET /  HTTP/1.1", RequestLine),
            ("GET / HTTP/1.1 ", RequestLine),
            (" GET / HTTP/1.1", RequestLine),
            ("GET\t/ HTTP/1.1", RequestLine),
            ("GET / http/1.1", RequestLine),
            ("GET / HTTP/1", RequestLine),
            ("GET / HTTP/1.10", RequestLine),
            ("GET / HTTP/+1.1", RequestLine),
            ("GET / HTTP/2.0", Version),
            ("PRI * HTTP/2.0", Version),
            ("GET / HTTP/0.9", Version),
            ("G{T / HTTP/1.1", RequestLine),
            ("GET /\r HTTP/1.1", Target),
            ("GET /\0 HTTP/1.1", Target),
            ("GET * HTTP/1.1", Target),
            ("GET a.example HTTP/1.1", Target),
            ("\r", RequestLine),
        ] {
            assert_eq!(parse(format!("{line}\r\nHost: a\r\n\r\n").as_bytes()).err(), Some(fault), "{line:?}");
        }
        for line in ["get / HTTP/1.1", "BREW / HTTP/1.2", "OPTIONS * HTTP/1.1", "CONNECT a:1 HTTP/1.1"] {
            assert!(parse(format!("{line}\r\nHost: a\r\n\r\n").as_bytes()).unwrap().is_some(), "{line:?}");
        }
    }

    #[test]
    fn other_protocols_are_refused_immediately() {
        for garbage in [&b"\x16\x03\x01\x02\x00"[..], b"\x00", b"{", b"\xff", b"GET\0", b"\r\r", b"hello\r\n", b"\n"] {
            assert_eq!(parse(garbage).err().map(HttpFault::status), Some(StatusCode::BAD_REQUEST), "{garbage:?}");
        }
        assert_eq!(parse(b"\x16").err(), Some(HttpFault::Encrypted));
        assert_eq!(parse(crate::codec::http::PLAIN).err(), Some(HttpFault::RequestLine));
        assert_eq!(parse(&[b'A'; METHOD_BYTES_MAX + 1]).err(), Some(HttpFault::RequestLine));
        assert_eq!(parse(b"GET /\r\n").err(), Some(HttpFault::RequestLine), "HTTP/0.9 waits for nothing more");
    }

    #[test]
    fn a_few_empty_lines_may_come_before_a_request() {
        let request = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";
        let most = "\r\n".repeat(LEADING_EMPTY_LINES_MAX) + request;
        assert_eq!(parse(most.as_bytes()).unwrap().unwrap().size, most.len());
        assert_eq!(parse(format!("\r\n{most}").as_bytes()).err(), Some(HttpFault::RequestLine));
    }

    #[test]
    fn a_long_request_line_is_414_and_a_long_head_431() {
        let line = |length: usize| format!("GET /{} HTTP/1.1\r\n", "a".repeat(length));
        assert_eq!(parse(line(512).as_bytes()).err(), Some(HttpFault::RequestLineTooLong));
        assert_eq!(parse(&line(512).as_bytes()[..511]).err(), None);
        let fields = |length: usize| format!("GET / HTTP/1.1\r\nHost: a\r\nX: {}\r\n\r\n", "a".repeat(length));
        let exact = 512 - fields(0).len();
        assert_eq!(parse(fields(exact).as_bytes()).unwrap().unwrap().size, 512);
        assert_eq!(parse(fields(exact + 1).as_bytes()).err(), Some(HttpFault::HeadTooLong));
        assert_eq!(HttpFault::HeadTooLong.status().as_u16(), 431);
        assert_eq!(HttpFault::RequestLineTooLong.status().as_u16(), 414);
    }

    #[test]
    fn the_number_of_fields_is_bounded() {
        let limits = Limits { header_bytes_max: 1 << 16, ..LIMITS };
        let head = |fields: usize| format!("GET / HTTP/1.1\r\nHost: a\r\n{}\r\n", "X: y\r\n".repeat(fields - 1));
        let parse = |text: String| HeadScan::default().parse_head(text.as_bytes(), &limits);
        assert_eq!(parse(head(HEADERS_MAX)).unwrap().unwrap().headers.len(), HEADERS_MAX);
        assert_eq!(parse(head(HEADERS_MAX + 1)).err(), Some(HttpFault::TooManyHeaders));
    }

    #[test]
    fn exactly_one_valid_host_header_is_required() {
        assert_eq!(parse(b"GET / HTTP/1.1\r\n\r\n").err(), Some(HttpFault::Host));
        assert_eq!(parse(b"GET / HTTP/1.1\r\nHost: a b\r\n\r\n").err(), Some(HttpFault::Host));
        assert_eq!(parse(b"GET / HTTP/1.1\r\nHost: a/b\r\n\r\n").err(), Some(HttpFault::Host));
        assert_eq!(parse(b"GET / HTTP/1.1\r\nHost: \xff\r\n\r\n").err(), Some(HttpFault::Host));
        assert_eq!(parse(b"GET / HTTP/1.0\r\nHost: a\r\nHost: a\r\n\r\n").err(), Some(HttpFault::Host));
        assert_eq!(parse(b"GET / HTTP/1.0\r\n\r\n").unwrap().unwrap().host(), "");
        let absolute = parse(b"GET http://b:1/x HTTP/1.1\r\nHost: a\r\n\r\n").unwrap().unwrap();
        assert_eq!((absolute.host(), absolute.target.path()), ("b:1", "/x"));
    }

    #[test]
    fn unambiguous_lengths_and_codings_are_accepted() {
        assert_eq!(get("").unwrap().body, BodyKind::None);
        assert_eq!(get("Content-Length: 0\r\n").unwrap().body, BodyKind::None);
        assert_eq!(get("Content-Length: \t007 \r\n").unwrap().body, BodyKind::Length(7));
        let most = format!("Content-Length: {}\r\n", u64::MAX);
        assert_eq!(get(&most).unwrap().body, BodyKind::Length(u64::MAX));
        assert_eq!(get("Transfer-Encoding: Chunked\r\n").unwrap().body, BodyKind::Chunked);
        let old = b"POST / HTTP/1.0\r\nTransfer-Encoding: chunked\r\n\r\n";
        assert_eq!(parse(old).err(), Some(HttpFault::TransferEncoding));
    }

    #[test]
    fn continue_is_sent_only_if_a_body_is_expected() {
        assert!(get("Expect: 100-Continue\r\nContent-Length: 5\r\n").unwrap().expect_continue);
        assert!(!get("Expect: 100-continue\r\n").unwrap().expect_continue);
        let old = parse(b"POST / HTTP/1.0\r\nExpect: 100-continue\r\nContent-Length: 5\r\n\r\n").unwrap().unwrap();
        assert!(!old.expect_continue, "an HTTP/1.0 client does not understand 100 Continue");
        assert_eq!(HttpFault::Expectation.status().as_u16(), 417);
    }

    #[test]
    fn keep_alive_defaults_depend_on_the_http_version() {
        let stays = |version: &str, connection: &str| {
            let head = format!("GET / HTTP/{version}\r\nHost: a\r\nConnection: {connection}\r\n\r\n");
            parse(head.as_bytes()).unwrap().unwrap().keep_alive
        };
        assert!(stays("1.1", ""));
        assert!(stays("1.1", "upgrade"));
        assert!(!stays("1.1", "upgrade , Close"));
        assert!(!stays("1.0", ""));
        assert!(stays("1.0", "Keep-Alive"));
        assert!(!stays("1.0", "keep-alive, close"));
        assert!(!parse(b"CONNECT a:1 HTTP/1.1\r\nHost: a:1\r\n\r\n").unwrap().unwrap().keep_alive);
    }

    #[test]
    fn a_scan_is_ready_for_the_next_request() {
        let bytes = b"GET /a HTTP/1.1\r\nHost: a\r\n\r\n\r\nGET /b HTTP/1.1\r\nHost: a\r\n\r\nGE";
        let mut scan = HeadScan::default();
        let first = scan.parse_head(bytes, &LIMITS).unwrap().unwrap();
        let second = scan.parse_head(&bytes[first.size..], &LIMITS).unwrap().unwrap();
        assert_eq!((first.target.path(), second.target.path()), ("/a", "/b"));
        let rest = &bytes[first.size + second.size..];
        assert_eq!(rest, b"GE");
        assert!(scan.parse_head(rest, &LIMITS).unwrap().is_none());
    }

    #[test]
    fn a_head_that_arrives_byte_by_byte_is_scanned_once() {
        let limits = Limits { header_bytes_max: 1 << 20, ..LIMITS };
        let head = format!("GET / HTTP/1.1\r\nHost: a\r\nX: {}", "a".repeat(100_000));
        let mut scan = HeadScan::default();
        for given in 1..=head.len() {
            assert!(scan.parse_head(&head.as_bytes()[..given], &limits).unwrap().is_none());
            // The next call does not scan any of these bytes again.
            assert!(scan.looked as usize == given || given <= scan.start as usize + 1);
        }
    }

    /// Generates valid and invalid fragments of requests, in any order.
    fn request() -> impl Strategy<Value = Vec<u8>> {
        let piece = prop_oneof![
            Just("GET / HTTP/1.1\r\n".to_owned()),
            Just("POST /channel?a=b HTTP/1.0\r\n".to_owned()),
            Just("Host: a\r\n".to_owned()),
            Just("Content-Length: 5\r\n".to_owned()),
            Just("Transfer-Encoding: chunked\r\n".to_owned()),
            Just("\r\n".to_owned()),
            Just("X: y\n".to_owned()),
            Just("X: \ry\r\n".to_owned()),
            Just("HTTP/2.0".to_owned()),
            "[ -~]{0,300}",
            "[\\x00-\\xff]{0,3}",
        ];
        let lines = proptest::collection::vec(piece, 0..6).prop_map(|pieces| pieces.concat().into_bytes());
        let good = Just(b"GET /a%20b?c HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\nrest".to_vec());
        prop_oneof![4 => lines, 1 => good]
    }

    proptest! {
        #[test]
        fn a_head_parses_the_same_at_any_split(
            bytes in request(),
            cuts in proptest::collection::vec(1usize..20, 1..20),
        ) {
            prop_assert_eq!(seen(parse_cut(&bytes, &cuts)), seen(parse(&bytes)));
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..700)) {
            if let Ok(Some(head)) = parse(&bytes) {
                prop_assert!(head.size <= bytes.len());
            }
        }
    }
}
