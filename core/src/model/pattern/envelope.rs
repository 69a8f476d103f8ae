//! Parses the JSON envelopes of `req-repl` and `fan-in-out`, and adds the origin to requests.
//!
//! A message is validated in one pass without building a tree. Only the top-level fields `type` and `origin` are
//! interpreted. Parsing allocates only for an escaped reply origin or more than 64 levels of nesting. Everything but a
//! request's origin is forwarded byte for byte.

use std::borrow::Cow;
use std::ops::Range;

use bytes::{BufMut, BytesMut};

use crate::base::id::ClientId;

/// The maximum number of bytes that [`write_request`] adds to a message.
pub const ORIGIN_BYTES_MAX: usize = r#""origin":"","#.len() + 32;

/// A parsed message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Envelope<'a> {
    /// `"type":"request"`: forwarded to other clients with the sender's id as its origin.
    Request(Request),
    /// `"type":"reply"`: forwarded to the client in its origin.
    Reply(Reply<'a>),
}

/// The offsets at which a request's origin is replaced. Valid only for the bytes it was parsed from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Request {
    /// The offset after the opening brace.
    open: usize,
    /// The origin that the sender supplied, including one comma. Empty if there is none.
    cut: Range<usize>,
}

/// A parsed reply.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reply<'a> {
    origin: Cow<'a, str>,
}

impl Reply<'_> {
    /// Returns the unescaped origin. It may not be a valid client id.
    pub fn origin(&self) -> &str {
        &self.origin
    }
}

/// Why a message is not a valid envelope. The sender gets the error code `malformed` and stays connected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Malformed {
    /// The message is not UTF-8 or not a single JSON object (RFC 8259).
    NotAnObject,
    /// No `type`.
    NoType,
    /// A `type` that is neither `"request"` nor `"reply"`.
    UnknownType,
    /// More than one `type`.
    DoubledType,
    /// More than one `origin`.
    DoubledOrigin,
    /// An `origin` that is not a string.
    OriginNotString,
    /// A reply without `origin`.
    NoOrigin,
}

impl Malformed {
    /// Returns the error message for the sender.
    pub fn reason(self) -> &'static str {
        match self {
            Malformed::NotAnObject => "the message must be a single JSON object in UTF-8",
            Malformed::NoType => "the message needs a \"type\" field, either \"request\" or \"reply\"",
            Malformed::UnknownType => "the field \"type\" must be \"request\" or \"reply\"",
            Malformed::DoubledType => "the field \"type\" must appear only once",
            Malformed::DoubledOrigin => "the field \"origin\" must appear only once",
            Malformed::OriginNotString => "the field \"origin\" must be a string",
            Malformed::NoOrigin => "a reply needs an \"origin\" field; copy it from the request",
        }
    }
}

/// Parses a text or binary message.
///
/// # Errors
/// The message is not a valid request or reply.
pub fn parse(bytes: &[u8]) -> Result<Envelope<'_>, Malformed> {
    let text = std::str::from_utf8(bytes).map_err(|_| Malformed::NotAnObject)?;
    let mut scan = Scan { bytes: text.as_bytes(), at: 0 };
    scan.space();
    scan.take(b'{').ok_or(Malformed::NotAnObject)?;
    let found = scan.fields()?;
    scan.space();
    if scan.at != bytes.len() {
        return Err(Malformed::NotAnObject);
    }
    match found.kind.ok_or(Malformed::NoType)? {
        MessageType::Request => Ok(Envelope::Request(Request { open: found.open, cut: found.cut })),
        MessageType::Reply => {
            let origin = found.origin.ok_or(Malformed::NoOrigin)?.unescape(text);
            Ok(Envelope::Reply(Reply { origin }))
        }
    }
}

/// Appends `message`, from which `request` was parsed, with `origin` as its first field. An origin that the sender
/// supplied is removed and all other bytes are preserved. The added comma is always valid because `type` follows.
pub fn write_request(out: &mut BytesMut, message: &[u8], request: &Request, origin: ClientId) {
    let part = |range: Range<usize>| message.get(range).unwrap_or_default();
    out.reserve(message.len() + ORIGIN_BYTES_MAX);
    out.extend_from_slice(part(0..request.open));
    out.extend_from_slice(br#""origin":""#);
    out.extend_from_slice(&origin.digits());
    out.extend_from_slice(br#"","#);
    out.extend_from_slice(part(request.open..request.cut.start));
    out.extend_from_slice(part(request.cut.end..message.len()));
}

/// Appends `{"type":"error","code":…,"message":…}`.
pub fn error_message(out: &mut BytesMut, code: &str, message: &str) {
    let mut string = |before: &[u8], text: &str| {
        out.extend_from_slice(before);
        // Serializing a `str` into a growable buffer cannot fail.
        let _ = serde_json::to_writer(out.writer(), text);
    };
    string(br#"{"type":"error","code":"#, code);
    string(br#","message":"#, message);
    out.extend_from_slice(b"}");
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum MessageType {
    Request,
    Reply,
}

/// The top-level fields found so far.
#[derive(Default)]
struct Found {
    open: usize,
    kind: Option<MessageType>,
    origin: Option<Text>,
    cut: Range<usize>,
}

/// The range of a JSON string, excluding its quotes.
#[derive(Clone, Copy)]
struct Text {
    start: usize,
    end: usize,
    escaped: bool,
}

impl Text {
    fn raw(self, text: &str) -> &str {
        text.get(self.start..self.end).unwrap_or_default()
    }

    /// Replaces a lone surrogate with U+FFFD, so that it cannot match an origin written by the relay.
    fn unescape(self, text: &str) -> Cow<'_, str> {
        let raw = self.raw(text);
        if !self.escaped { Cow::Borrowed(raw) } else { Cow::Owned(Unescape(raw.chars()).collect()) }
    }

    /// Compares the unescaped string with `expected`, without allocating.
    #[inline(always)]
    fn is(self, bytes: &[u8], expected: &str) -> bool {
        let raw = bytes.get(self.start..self.end).unwrap_or_default();
        if !self.escaped {
            return raw == expected.as_bytes();
        }
        std::str::from_utf8(raw).is_ok_and(|raw| Unescape(raw.chars()).eq(expected.chars()))
    }
}

/// Iterates over the unescaped characters of a valid JSON string (RFC 8259 section 7).
struct Unescape<'a>(std::str::Chars<'a>);

impl Unescape<'_> {
    fn unit(&mut self) -> u32 {
        self.0.by_ref().take(4).fold(0, |unit, c| (unit << 4) | c.to_digit(16).unwrap_or(0))
    }

    /// Decodes the UTF-16 unit after `\u`, and the following one if they form a surrogate pair.
    fn code_point(&mut self) -> char {
        let first = self.unit();
        if (0xD800..0xDC00).contains(&first) {
            let before = self.0.clone();
            if self.0.next() == Some('\\') && self.0.next() == Some('u') {
                let second = self.unit();
                if (0xDC00..0xE000).contains(&second) {
                    let pair = 0x1_0000 + ((first - 0xD800) << 10) + (second - 0xDC00);
                    return char::from_u32(pair).unwrap_or(char::REPLACEMENT_CHARACTER);
                }
            }
            self.0 = before;
        }
        char::from_u32(first).unwrap_or(char::REPLACEMENT_CHARACTER)
    }
}

impl Iterator for Unescape<'_> {
    type Item = char;

    fn next(&mut self) -> Option<char> {
        match self.0.next()? {
            '\\' => Some(match self.0.next()? {
                'b' => '\u{8}',
                'f' => '\u{c}',
                'n' => '\n',
                'r' => '\r',
                't' => '\t',
                'u' => self.code_point(),
                other => other,
            }),
            plain => Some(plain),
        }
    }
}

/// A stack of open containers, one bit each. The innermost 64 are in `word` and the rest spill to the heap, so depth is
/// limited only by the message length.
#[derive(Default)]
struct Nesting {
    depth: usize,
    word: u64,
    spilled: Vec<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Container {
    Array,
    Object,
}

impl Nesting {
    const WORD: usize = 64;

    fn push(&mut self, container: Container) {
        if self.depth != 0 && self.depth.is_multiple_of(Self::WORD) {
            self.spilled.push(self.word);
        }
        self.word = (self.word << 1) | u64::from(container == Container::Object);
        self.depth += 1;
    }

    fn pop(&mut self) {
        self.depth = self.depth.saturating_sub(1);
        self.word = match self.depth != 0 && self.depth.is_multiple_of(Self::WORD) {
            true => self.spilled.pop().unwrap_or_default(),
            false => self.word >> 1,
        };
    }

    fn innermost(&self) -> Option<Container> {
        let kind = if self.word & 1 == 1 { Container::Object } else { Container::Array };
        (self.depth != 0).then_some(kind)
    }
}

/// A single-pass JSON scanner. Its methods return `None` for invalid JSON.
struct Scan<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl Scan<'_> {
    fn rest(&self) -> &[u8] {
        self.bytes.get(self.at..).unwrap_or_default()
    }

    fn next(&mut self) -> Option<u8> {
        let byte = self.bytes.get(self.at).copied()?;
        self.at += 1;
        Some(byte)
    }

    /// Consumes `byte` if it is next.
    fn take(&mut self, byte: u8) -> Option<()> {
        (self.bytes.get(self.at) == Some(&byte)).then(|| self.at += 1)
    }

    fn space(&mut self) {
        while let Some(b' ' | b'\n' | b'\r' | b'\t') = self.bytes.get(self.at) {
            self.at += 1;
        }
    }

    /// Scans the top-level object from after its opening brace through its closing brace.
    fn fields(&mut self) -> Result<Found, Malformed> {
        let mut found = Found { open: self.at, cut: self.at..self.at, ..Found::default() };
        // The offset of the comma before the current field, or the start of the object for the first field.
        let mut before = self.at;
        self.space();
        if self.take(b'}').is_some() {
            return Ok(found);
        }
        loop {
            self.space();
            let start = self.at;
            let name = self.name().ok_or(Malformed::NotAnObject)?;
            self.space();
            let value = self.text_or_other().ok_or(Malformed::NotAnObject)?;
            let end = self.at;
            self.space();
            let comma = self.at;
            let last = match self.next() {
                Some(b',') => false,
                Some(b'}') => true,
                _ => return Err(Malformed::NotAnObject),
            };
            if name.is(self.bytes, "type") {
                self.record_type(&mut found, value)?;
            } else if name.is(self.bytes, "origin") {
                Self::record_origin(&mut found, value, if last { before..end } else { start..comma + 1 })?;
            }
            if last {
                return Ok(found);
            }
            before = comma;
        }
    }

    fn record_type(&self, found: &mut Found, value: Option<Text>) -> Result<(), Malformed> {
        if found.kind.is_some() {
            return Err(Malformed::DoubledType);
        }
        found.kind = match value.ok_or(Malformed::UnknownType)? {
            text if text.is(self.bytes, "request") => Some(MessageType::Request),
            text if text.is(self.bytes, "reply") => Some(MessageType::Reply),
            _ => return Err(Malformed::UnknownType),
        };
        Ok(())
    }

    fn record_origin(found: &mut Found, value: Option<Text>, cut: Range<usize>) -> Result<(), Malformed> {
        if found.origin.is_some() {
            return Err(Malformed::DoubledOrigin);
        }
        found.origin = Some(value.ok_or(Malformed::OriginNotString)?);
        found.cut = cut;
        Ok(())
    }

    /// Scans a field's value and returns it if it is a string.
    fn text_or_other(&mut self) -> Option<Option<Text>> {
        match self.take(b'"') {
            Some(()) => self.string().map(Some),
            None => self.value().map(|()| None),
        }
    }

    /// Scans a field's name and the following colon.
    fn name(&mut self) -> Option<Text> {
        self.take(b'"')?;
        let name = self.string()?;
        self.space();
        self.take(b':')?;
        Some(name)
    }

    /// Scans a value of any depth, without recursion.
    fn value(&mut self) -> Option<()> {
        let mut nest = Nesting::default();
        loop {
            self.space();
            match self.next()? {
                b'{' => {
                    self.space();
                    if self.take(b'}').is_none() {
                        nest.push(Container::Object);
                        self.name()?;
                        continue;
                    }
                }
                b'[' => {
                    self.space();
                    if self.take(b']').is_none() {
                        nest.push(Container::Array);
                        continue;
                    }
                }
                b'"' => drop(self.string()?),
                first => self.scalar(first)?,
            }
            if !self.after_value(&mut nest)? {
                return Some(());
            }
        }
    }

    /// Closes containers after a value until a comma is found. Returns whether another value follows.
    fn after_value(&mut self, nest: &mut Nesting) -> Option<bool> {
        while let Some(container) = nest.innermost() {
            self.space();
            match (self.next()?, container) {
                (b',', Container::Array) => return Some(true),
                (b',', Container::Object) => {
                    self.space();
                    self.name()?;
                    return Some(true);
                }
                (b']', Container::Array) | (b'}', Container::Object) => nest.pop(),
                _ => return None,
            }
        }
        Some(false)
    }

    /// Scans a number, `true`, `false` or `null` whose `first` byte was already consumed.
    fn scalar(&mut self, first: u8) -> Option<()> {
        match first {
            b't' => self.literal(b"rue"),
            b'f' => self.literal(b"alse"),
            b'n' => self.literal(b"ull"),
            b'-' => match self.next()? {
                digit @ b'0'..=b'9' => self.number(digit),
                _ => None,
            },
            b'0'..=b'9' => self.number(first),
            _ => None,
        }
    }

    fn literal(&mut self, rest: &[u8]) -> Option<()> {
        self.rest().starts_with(rest).then(|| self.at += rest.len())
    }

    /// Scans a number (RFC 8259 section 6) whose first digit was already consumed. Leading zeros are invalid.
    fn number(&mut self, first: u8) -> Option<()> {
        if first != b'0' {
            self.digits();
        }
        if self.take(b'.').is_some() && self.digits() == 0 {
            return None;
        }
        if self.take(b'e').or_else(|| self.take(b'E')).is_some() {
            let _sign = self.take(b'+').or_else(|| self.take(b'-'));
            if self.digits() == 0 {
                return None;
            }
        }
        Some(())
    }

    fn digits(&mut self) -> usize {
        let count = self.rest().iter().take_while(|b| b.is_ascii_digit()).count();
        self.at += count;
        count
    }

    /// Scans a string whose opening quote was already consumed.
    fn string(&mut self) -> Option<Text> {
        let start = self.at;
        let mut escaped = false;
        loop {
            self.at += plain_bytes(self.rest());
            match self.next()? {
                b'"' => return Some(Text { start, end: self.at - 1, escaped }),
                b'\\' => {
                    escaped = true;
                    self.escape()?;
                }
                _ => return None,
            }
        }
    }

    fn escape(&mut self) -> Option<()> {
        match self.next()? {
            b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't' => Some(()),
            b'u' => {
                let digits = self.rest().get(..4)?;
                digits.iter().all(u8::is_ascii_hexdigit).then(|| self.at += 4)
            }
            _ => None,
        }
    }
}

/// Returns the number of bytes before the first quote, backslash or control character. Checks eight bytes at a time:
/// subtracting a bound sets the top bit of each byte below it, and the lowest such byte is never a false positive.
fn plain_bytes(bytes: &[u8]) -> usize {
    const ONES: u64 = u64::MAX / 255;
    const TOPS: u64 = ONES * 0x80;
    let below = |word: u64, bound: u64| word.wrapping_sub(ONES * bound) & !word & TOPS;
    let (words, tail) = bytes.as_chunks::<8>();
    for (n, word) in words.iter().enumerate() {
        let word = u64::from_le_bytes(*word);
        let quote = below(word ^ (ONES * u64::from(b'"')), 1);
        let backslash = below(word ^ (ONES * u64::from(b'\\')), 1);
        let found = quote | backslash | below(word, 0x20);
        if found != 0 {
            return 8 * n + (found.trailing_zeros() / 8) as usize;
        }
    }
    let plain = |b: &u8| !matches!(b, b'"' | b'\\' | 0..0x20);
    8 * words.len() + tail.iter().take_while(|b| plain(b)).count()
}

#[cfg(test)]
#[path = "envelope_tests.rs"]
mod tests;
