//! The server side of HTTP/1.1 (RFC 9110, RFC 9112): parses requests and encodes responses.
//!
//! The parser is strict. It rejects anything that two parsers could interpret differently, which prevents request smuggling (RFC
//! 9112 §11.2). The connection is closed after the response to an [`HttpFault`], because the start of the next request is
//! unknown. The parser never blocks, and never buffers more than its [`Limits`] allow.
//!
//! For each request, call [`HeadScan::read`] until it returns a [`Head`], and [`Body::read`] until the body is complete. Then
//! write a [`ResponseHead`]. The request determines the response's framing, which [`ResponseFraming`] describes.

mod body;
mod date;
mod fields;
mod framing;
mod head;
pub(crate) mod http2;
mod response;
mod target;

pub use body::Body;
pub(crate) use body::BodyKind;
pub(crate) use date::{Date, Dated};
pub(crate) use fields::{FieldBlock, FieldName, Fields, ascii};
pub(crate) use framing::ResponseFraming;
pub(crate) use head::RequestHead;
pub use head::{Head, HeadScan};
pub(crate) use response::{BodyStream, CONTINUE, LAST_CHUNK, ResponseHead, put_chunk};
pub(crate) use response::{decimal_len, put_decimal};
pub use target::Query;
pub(crate) use target::{Target, decode_parameter};

use http::StatusCode;

/// The maximum number of headers in a request. More are rejected with 431.
pub(crate) const HEADERS_MAX: usize = 100;
/// The longest method, in bytes. The longest registered one (`UPDATEREDIRECTREF`) has 17.
pub(crate) const METHOD_BYTES_MAX: usize = 32;
/// Empty lines that are skipped before a request line (RFC 9112 §2.2 asks for at least one).
pub(crate) const LEADING_EMPTY_LINES_MAX: usize = 4;
/// The most parameters in one query.
pub(crate) const QUERY_PARAMETERS_MAX: usize = 64;
/// The maximum number of digits in a chunk's size, including leading zeros. This is enough for any `u64`.
pub(crate) const CHUNK_SIZE_DIGITS_MAX: u8 = 16;
/// The maximum total size of the chunk extensions in one body. They are discarded.
pub(crate) const CHUNK_EXTENSION_BYTES_MAX: usize = 4096;
/// The maximum size of the trailers after a chunked body. They are validated and discarded.
pub(crate) const TRAILER_BYTES_MAX: usize = 4096;

/// The malformed request that replaces plaintext on a TLS port, so that no host can serve it. The parser gives it no special meaning.
pub(crate) const PLAIN: &[u8] = b"\0plain";
/// The first byte of a TLS connection: the content type of a handshake record (RFC 8446 section 5.1).
const TLS_HANDSHAKE: u8 = 0x16;

/// The configured bounds of one request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// The longest head in bytes, from the request line to the empty line (`WRS_MAX_HEADER_SIZE`).
    pub header_bytes_max: usize,
    /// The longest body in bytes, after decoding (`WRS_MAX_BODY_SIZE`).
    pub body_bytes_max: usize,
}

impl Default for Limits {
    /// 16 KiB for the head, and 64 KiB for the body.
    fn default() -> Self {
        Limits { header_bytes_max: 16 * 1024, body_bytes_max: 64 * 1024 }
    }
}

/// Why a request cannot be parsed. All of these are client errors, and the connection is closed after the response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HttpFault {
    /// The first line is not `method SP target SP HTTP/d.d CRLF`. It may be HTTP/0.9, or not HTTP at all.
    RequestLine,
    /// The client sent TLS to a plaintext port.
    Encrypted,
    /// The client sent plaintext to a TLS port. Only the host knows that, so the parser never returns this fault.
    Plain,
    /// The target has none of the forms of RFC 9112 §3.2, or does not decode to a valid path.
    Target,
    /// A segment of the path is `.` or `..`, or contains an encoded slash.
    Segment,
    /// The query has more than `QUERY_PARAMETERS_MAX` parameters.
    TooManyParameters,
    /// The major version is not 1. This includes the connection preface of HTTP/2.
    Version,
    /// A line feed without a carriage return before it.
    BareLineFeed,
    /// A header is malformed, for example by a space before the colon, a folded line or a control byte.
    Header,
    /// More than `HEADERS_MAX` header fields.
    TooManyHeaders,
    /// The request line alone is longer than [`Limits::header_bytes_max`].
    RequestLineTooLong,
    /// The head is longer than [`Limits::header_bytes_max`].
    HeadTooLong,
    /// `Host` is duplicated, malformed, or missing in HTTP/1.1.
    Host,
    /// `Content-Length` is not one plain number.
    ContentLength,
    /// Both `Content-Length` and `Transfer-Encoding` are present.
    TwoLengths,
    /// `Transfer-Encoding` is a list, `identity` or malformed, or is used in HTTP/1.0.
    TransferEncoding,
    /// `Transfer-Encoding` names a single coding that is not supported.
    UnknownCoding,
    /// An `Expect` other than `100-continue`.
    Expectation,
    /// A chunked body is malformed.
    Chunk,
    /// The body is longer than [`Limits::body_bytes_max`].
    BodyTooLong,
    /// More than `CHUNK_EXTENSION_BYTES_MAX` bytes of chunk extensions.
    ExtensionsTooLong,
    /// More than `TRAILER_BYTES_MAX` bytes of trailer fields.
    TrailersTooLong,
}

impl HttpFault {
    /// The status code of the response.
    pub fn status(self) -> StatusCode {
        match self {
            HttpFault::RequestLine
            | HttpFault::Encrypted
            | HttpFault::Plain
            | HttpFault::Target
            | HttpFault::Segment
            | HttpFault::TooManyParameters
            | HttpFault::BareLineFeed
            | HttpFault::Header
            | HttpFault::Host
            | HttpFault::ContentLength
            | HttpFault::TwoLengths
            | HttpFault::TransferEncoding
            | HttpFault::Chunk
            | HttpFault::ExtensionsTooLong => StatusCode::BAD_REQUEST,
            HttpFault::Version => StatusCode::HTTP_VERSION_NOT_SUPPORTED,
            HttpFault::RequestLineTooLong => StatusCode::URI_TOO_LONG,
            HttpFault::HeadTooLong | HttpFault::TooManyHeaders | HttpFault::TrailersTooLong => {
                StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE
            }
            HttpFault::UnknownCoding => StatusCode::NOT_IMPLEMENTED,
            HttpFault::Expectation => StatusCode::EXPECTATION_FAILED,
            HttpFault::BodyTooLong => StatusCode::PAYLOAD_TOO_LARGE,
        }
    }

    /// The explanation for the client.
    pub fn detail(self) -> &'static str {
        match self {
            HttpFault::RequestLine => "The request line is malformed.",
            HttpFault::Encrypted => "This port expects plain HTTP but received TLS: use http:// or ws://.",
            HttpFault::Plain => "This port expects TLS but received plain HTTP: use https:// or wss://.",
            HttpFault::Target => "The request target is not a valid path.",
            HttpFault::Segment => {
                "A segment of the path contains a slash (%2F), or is \".\" or \"..\". A name, cursor or id must be one segment."
            }
            HttpFault::TooManyParameters => "The query has too many parameters.",
            HttpFault::Version => "Only HTTP/1.0 and HTTP/1.1 are supported.",
            HttpFault::BareLineFeed => "The request line and headers must end with CRLF.",
            HttpFault::Header => "A header is malformed.",
            HttpFault::TooManyHeaders => "The request has too many headers.",
            HttpFault::RequestLineTooLong => "The request line is too long.",
            HttpFault::HeadTooLong => "The request headers are too large.",
            HttpFault::Host => "The Host header is missing, duplicated or malformed.",
            HttpFault::ContentLength => "Content-Length must be a single decimal number.",
            HttpFault::TwoLengths => "Send either Content-Length or Transfer-Encoding, not both.",
            HttpFault::TransferEncoding => "Transfer-Encoding must be \"chunked\".",
            HttpFault::UnknownCoding => "This transfer coding is not supported. Use \"chunked\".",
            HttpFault::Expectation => "The Expect header supports only 100-continue.",
            HttpFault::Chunk => "The chunked body is malformed.",
            HttpFault::BodyTooLong => "The request body is too large.",
            HttpFault::ExtensionsTooLong => "The chunk extensions are too long.",
            HttpFault::TrailersTooLong => "The trailers are too large.",
        }
    }

    /// A sentence that states the exceeded limit, and the setting for it if there is one. Returns `None` for other faults.
    pub fn limit(self, limits: &Limits) -> Option<String> {
        let head = || format!("The limit is {} bytes (WRS_MAX_HEADER_SIZE).", limits.header_bytes_max);
        Some(match self {
            HttpFault::BodyTooLong => format!("The limit is {} bytes (WRS_MAX_BODY_SIZE).", limits.body_bytes_max),
            HttpFault::HeadTooLong | HttpFault::RequestLineTooLong => head(),
            HttpFault::TooManyHeaders => format!("The limit is {HEADERS_MAX} headers."),
            HttpFault::TooManyParameters => format!("The limit is {QUERY_PARAMETERS_MAX}."),
            HttpFault::ExtensionsTooLong => format!("The limit is {CHUNK_EXTENSION_BYTES_MAX} bytes."),
            HttpFault::TrailersTooLong => format!("The limit is {TRAILER_BYTES_MAX} bytes."),
            _ => return None,
        })
    }
}

/// Whether `byte` is allowed in a token (RFC 9110 §5.6.2), such as a method, a header name or a subprotocol.
pub(crate) fn is_token_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric()
        || matches!(
            byte,
            b'!' | b'#' | b'$' | b'%' | b'&' | b'\'' | b'*' | b'+' | b'-' | b'.' | b'^' | b'_' | b'`' | b'|' | b'~'
        )
}

/// Whether `byte` is allowed in a header value (RFC 9110 §5.5), which excludes all control characters but the tab.
fn is_value_byte(byte: u8) -> bool {
    byte == b'\t' || (byte >= 0x20 && byte != 0x7F)
}
