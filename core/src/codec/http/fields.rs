//! The headers of a request, with fast access to those that the node uses.
//!
//! A browser sends a dozen headers that the node ignores, and most headers that the node looks up are absent. So no map is built.
//! The whole block is validated and copied at once, and only the positions of known headers are recorded.

use std::ops::Range;

use http::{HeaderMap, HeaderName, HeaderValue};
use smallvec::SmallVec;

use super::{HEADERS_MAX, HttpFault};
use crate::codec::trace::TraceContext;

/// Most requests have at most this many headers. The larger parse buffer is initialized only for those that have more.
const USUAL: usize = 24;
/// The number of known headers whose positions are stored without an allocation.
const USUAL_KNOWN: usize = 8;

macro_rules! field_names {
    ($($name:ident = $text:literal,)*) => {
        /// The headers that a node uses.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum FieldName {
            $(#[doc = concat!("`", $text, "`")] $name,)*
        }

        impl FieldName {
            /// All variants.
            pub const ALL: &[FieldName] = &[$(FieldName::$name),*];

            /// The name in lower case.
            pub const fn as_str(self) -> &'static str {
                match self {
                    $(FieldName::$name => $text,)*
                }
            }

            fn of(token: &[u8]) -> Option<FieldName> {
                $(if is_spelling_of(token, $text) {
                    return Some(FieldName::$name);
                })*
                None
            }
        }
    };
}

field_names! {
    Accept = "accept",
    AccessControlRequestHeaders = "access-control-request-headers",
    AccessControlRequestMethod = "access-control-request-method",
    Authentification = "authentification",
    Authorization = "authorization",
    Connection = "connection",
    ContentLength = "content-length",
    ContentType = "content-type",
    Expect = "expect",
    Host = "host",
    IdempotencyKey = "idempotency-key",
    IfNoneMatch = "if-none-match",
    LastEventId = "last-event-id",
    Origin = "origin",
    SecWebSocketExtensions = "sec-websocket-extensions",
    SecWebSocketKey = "sec-websocket-key",
    SecWebSocketProtocol = "sec-websocket-protocol",
    SecWebSocketVersion = "sec-websocket-version",
    TransferEncoding = "transfer-encoding",
    Upgrade = "upgrade",
    XForwardedFor = "x-forwarded-for",
}

/// The bit of `Content-Encoding` in `FieldBlock::present`. [`FieldName`] is public and exhaustive, so it cannot get a variant for it.
const CONTENT_ENCODING: u32 = 1 << (u32::BITS - 1);
/// The bit that all headers with the prefix `WRS-` share.
const OWN_HEADERS: u32 = 1 << (u32::BITS - 2);
/// The bit that [`FieldBlock::keep_spaces`] sets.
const KEEPS_SPACES: u32 = 1 << (u32::BITS - 3);
/// The bit of `traceparent`.
const TRACEPARENT: u32 = 1 << (u32::BITS - 4);

const _: () = assert!(FieldName::ALL.len() < u32::BITS as usize - 3, "each name has a bit in `FieldBlock::present`");

/// Compares a token with a lowercase name, ignoring case. Setting bit `0x20` turns no other token byte into a letter or a hyphen.
#[inline(always)]
fn is_spelling_of(token: &[u8], name: &str) -> bool {
    token.len() == name.len() && token.iter().zip(name.bytes()).fold(0, |odd, (a, b)| odd | ((a | 0x20) ^ b)) == 0
}

/// The rest of a header name that starts with `WRS-`.
fn own_suffix(name: &str) -> Option<&str> {
    name.split_at_checked(4).filter(|(prefix, _)| is_spelling_of(prefix.as_bytes(), "wrs-")).map(|(_, rest)| rest)
}

/// Returns a header value as text, or `None` if it is not ASCII.
pub(crate) fn ascii(value: &[u8]) -> Option<&str> {
    std::str::from_utf8(value).ok().filter(|text| text.is_ascii())
}

/// A collection of headers that can be looked up by name.
pub trait Fields {
    /// All values of a header, in the order in which they were sent.
    fn all(&self, name: FieldName) -> impl DoubleEndedIterator<Item = &[u8]>;

    /// The first value of a header.
    fn first(&self, name: FieldName) -> Option<&[u8]> {
        self.all(name).next()
    }

    /// Whether a header is present.
    fn has(&self, name: FieldName) -> bool {
        self.first(name).is_some()
    }
}

impl Fields for HeaderMap {
    fn all(&self, name: FieldName) -> impl DoubleEndedIterator<Item = &[u8]> {
        self.get_all(name.as_str()).iter().map(HeaderValue::as_bytes)
    }
}

impl<F: Fields> Fields for &F {
    fn all(&self, name: FieldName) -> impl DoubleEndedIterator<Item = &[u8]> {
        F::all(self, name)
    }
}

/// The headers of one request, as they were sent.
#[derive(Clone)]
pub struct FieldBlock {
    bytes: Vec<u8>,
    /// Where the values of known names are in `bytes`.
    known: SmallVec<(FieldName, Range<u32>), USUAL_KNOWN>,
    /// A bit for each name in `known`.
    present: u32,
}

impl FieldBlock {
    /// Parses headers up to the empty line, which must be the end of `block`.
    pub(crate) fn parse(block: &[u8]) -> Result<Self, HttpFault> {
        match Self::parse_in(block, &mut [httparse::EMPTY_HEADER; USUAL]) {
            Err(HttpFault::TooManyHeaders) => Self::parse_in(block, &mut vec![httparse::EMPTY_HEADER; HEADERS_MAX]),
            parsed => parsed,
        }
    }

    fn parse_in<'b>(block: &'b [u8], room: &mut [httparse::Header<'b>]) -> Result<Self, HttpFault> {
        let fields = match httparse::parse_headers(block, room) {
            Ok(httparse::Status::Complete((used, fields))) if used == block.len() => fields,
            Err(httparse::Error::TooManyHeaders) => return Err(HttpFault::TooManyHeaders),
            Ok(_) | Err(_) => return Err(HttpFault::Header),
        };
        let mut parsed = FieldBlock { bytes: block.to_vec(), known: SmallVec::new(), present: 0 };
        for field in fields {
            if let Some(name) = FieldName::of(field.name.as_bytes()) {
                let start = field.value.first().and_then(|first| block.element_offset(first)).unwrap_or(0);
                parsed.note(name, start..start + field.value.len());
            } else if is_spelling_of(field.name.as_bytes(), "content-encoding") {
                parsed.present |= CONTENT_ENCODING;
            } else if own_suffix(field.name).is_some() {
                parsed.present |= OWN_HEADERS;
            } else if is_spelling_of(field.name.as_bytes(), "traceparent") {
                parsed.present |= TRACEPARENT;
            }
        }
        Ok(parsed)
    }

    fn note(&mut self, name: FieldName, value: Range<usize>) {
        // `HeadScan` limits a head to less than 4 GiB.
        self.known.push((name, value.start as u32..value.end as u32));
        self.present |= 1 << name as u32;
    }

    /// All values of `Content-Encoding` as one list.
    pub(crate) fn content_encoding(&self) -> Option<String> {
        if self.present & CONTENT_ENCODING == 0 {
            return None;
        }
        let map = self.to_map()?;
        let values = map.get_all(http::header::CONTENT_ENCODING).iter();
        Some(values.filter_map(|value| value.to_str().ok()).collect::<Vec<_>>().join(","))
    }

    /// The headers `traceparent` and `tracestate`, if the first is valid.
    pub(crate) fn trace_context(&self) -> Option<TraceContext> {
        if self.present & TRACEPARENT == 0 {
            return None;
        }
        let map = self.to_map()?;
        let [parent, state] = ["traceparent", "tracestate"].map(|name| {
            Vec::from_iter(map.get_all(name).iter().map(|value| String::from_utf8_lossy(value.as_bytes()))).join(",")
        });
        TraceContext::parse(&parent, &state)
    }

    /// Calls `visit` with the rest of each header name that starts with `WRS-`.
    #[inline]
    pub(crate) fn for_each_own_name(&self, visit: &mut dyn FnMut(&str)) {
        if self.present & OWN_HEADERS != 0 {
            let names =
                self.bytes.split(|byte| *byte == b'\n').filter_map(|line| line.split(|byte| *byte == b':').next());
            names.filter_map(|name| own_suffix(ascii(name)?)).for_each(visit);
        }
    }

    /// All values of `WRS-User` or of `WRS-Name`.
    pub(crate) fn meta_values(&self, name: &str) -> Vec<&[u8]> {
        if self.present & OWN_HEADERS == 0 {
            return Vec::new();
        }
        if self.present & KEEPS_SPACES != 0 {
            return self.untrimmed(name).filter_map(|value| self.bytes.get(value)).collect();
        }
        let mut room = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let Ok(httparse::Status::Complete((_, fields))) = httparse::parse_headers(&self.bytes, &mut room) else {
            return Vec::new();
        };
        fields.iter().filter(|field| field.name.eq_ignore_ascii_case(name)).map(|field| field.value).collect()
    }

    /// Keeps the spaces around a user, an event name and an idempotency key, which HTTP/1.1 would drop. This is for fields that
    /// came from another protocol, and were each written as the name, a colon, one space, the value and CRLF.
    pub(super) fn keep_spaces(&mut self) {
        self.present |= KEEPS_SPACES;
        if self.has(FieldName::IdempotencyKey) {
            let keys: Vec<_> = self.untrimmed(FieldName::IdempotencyKey.as_str()).collect();
            self.known.retain(|(name, _)| *name != FieldName::IdempotencyKey);
            for key in keys {
                self.note(FieldName::IdempotencyKey, key);
            }
        }
    }

    /// The positions of a header's values, including surrounding spaces. The lines must have the format that `keep_spaces` requires.
    fn untrimmed(&self, name: &str) -> impl Iterator<Item = Range<usize>> {
        let mut next_line = 0;
        memchr::memmem::find_iter(&self.bytes, b"\r\n").filter_map(move |end| {
            let start = std::mem::replace(&mut next_line, end + 2);
            let (found, rest) = self.bytes.get(start..end)?.split_at_checked(name.len())?;
            (found.eq_ignore_ascii_case(name.as_bytes()) && rest.starts_with(b": "))
                .then(|| start + name.len() + 2..end)
        })
    }

    /// The first value of any header, known or not, if it is UTF-8.
    pub(crate) fn text(&self, name: &str) -> Option<String> {
        String::from_utf8(self.to_map()?.get(name)?.as_bytes().to_vec()).ok()
    }

    /// Returns a copy with some headers replaced. An empty value removes the header.
    pub(super) fn replaced(&self, fields: &[(&'static str, &str)]) -> Result<Self, HttpFault> {
        let mut map = self.to_map().ok_or(HttpFault::Header)?;
        for &(name, value) in fields {
            map.remove(name);
            if !value.is_empty() {
                map.insert(name, HeaderValue::from_bytes(value.as_bytes()).map_err(|_| HttpFault::Header)?);
            }
        }
        let lines = map.iter().flat_map(|(name, value)| [name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"]);
        let mut replaced = Self::parse(&lines.chain([&b"\r\n"[..]]).collect::<Vec<_>>().concat())?;
        replaced.keep_spaces();
        Ok(replaced)
    }

    /// Replaces whatever was sent as `Host`.
    pub(super) fn set_host(&mut self, host: &str) {
        self.known.retain(|(name, _)| *name != FieldName::Host);
        self.note(FieldName::Host, self.bytes.len()..self.bytes.len() + host.len());
        self.bytes.extend_from_slice(host.as_bytes());
    }

    /// Whether a header is absent, known or not. It allocates nothing.
    pub(crate) fn lacks(&self, name: &str) -> bool {
        let mut room = [httparse::EMPTY_HEADER; HEADERS_MAX];
        matches!(
            httparse::parse_headers(&self.bytes, &mut room),
            Ok(httparse::Status::Complete((_, fields))) if !fields.iter().any(|field| field.name.eq_ignore_ascii_case(name))
        )
    }

    /// Returns all headers, including unknown ones, or `None` if a name is too long for a `HeaderMap`.
    pub(crate) fn to_map(&self) -> Option<HeaderMap> {
        let mut room = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let httparse::Status::Complete((_, fields)) = httparse::parse_headers(&self.bytes, &mut room).ok()? else {
            return None;
        };
        let mut map = HeaderMap::with_capacity(fields.len());
        for field in fields {
            map.append(HeaderName::try_from(field.name).ok()?, HeaderValue::from_bytes(field.value).ok()?);
        }
        if let Some(host) = self.first(FieldName::Host) {
            map.insert(http::header::HOST, HeaderValue::from_bytes(host).ok()?);
        }
        Some(map)
    }
}

impl Fields for FieldBlock {
    #[inline]
    fn all(&self, name: FieldName) -> impl DoubleEndedIterator<Item = &[u8]> {
        let known = if self.present & (1 << name as u32) == 0 { &[] } else { self.known.as_slice() };
        known
            .iter()
            .filter(move |(other, _)| *other == name)
            .filter_map(|(_, value)| self.bytes.get(value.start as usize..value.end as usize))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::codec::http::is_token_byte;

    #[test]
    fn a_name_with_one_byte_changed_is_known_only_if_that_changes_its_case() {
        for name in FieldName::ALL {
            for (at, right) in name.as_str().bytes().enumerate() {
                for byte in (0..=u8::MAX).filter(|byte| is_token_byte(*byte)) {
                    let mut token = name.as_str().as_bytes().to_vec();
                    token[at] = byte;
                    assert_eq!(FieldName::of(&token), byte.eq_ignore_ascii_case(&right).then_some(*name));
                }
            }
        }
    }

    fn field() -> impl Strategy<Value = (String, String)> {
        let known = (proptest::sample::select(FieldName::ALL), any::<bool>()).prop_map(|(name, is_upper)| {
            if is_upper { name.as_str().to_uppercase() } else { name.as_str().to_owned() }
        });
        (prop_oneof![known, "[a-zA-Z_-]{1,12}"], "[ -~\té]{0,6}")
    }

    proptest! {
        #[test]
        #[ignore = "long: scripts/test-long"]
        fn a_field_block_behaves_like_a_map(fields in proptest::collection::vec(field(), 0..=HEADERS_MAX)) {
            let (mut text, mut map) = (String::new(), HeaderMap::new());
            for (name, value) in &fields {
                text += &format!("{name}:{value}\r\n");
                map.append(HeaderName::try_from(name).unwrap(), value.trim().as_bytes().try_into().unwrap());
            }
            let block = FieldBlock::parse(format!("{text}\r\n").as_bytes()).unwrap();
            for &name in FieldName::ALL {
                prop_assert_eq!(block.all(name).collect::<Vec<_>>(), map.all(name).collect::<Vec<_>>());
                let texts = map.get_all(name.as_str()).iter().map(|value| value.to_str().ok());
                prop_assert!(block.all(name).map(ascii).eq(texts));
            }
        }
    }
}
