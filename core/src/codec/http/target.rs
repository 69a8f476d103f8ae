//! Parses and normalizes the request target (RFC 9112 §3.2).
//!
//! Routing and access rules use only [`Target::path`], which has one canonical form per resource. Variants such as `//channels`,
//! `/%63hannels` and `/channel` therefore cannot bypass a rule. Each segment is percent-decoded exactly once, so any `%` that
//! remains is a literal character.
//!
//! A segment may be a user's text, which must never change the route. So `.`, `..` and an encoded slash are refused, and not resolved.

use std::borrow::Cow;
use std::fmt;

use http::Method;

use super::{HttpFault, QUERY_PARAMETERS_MAX};
use crate::base::text::{is_same_name, position, split, split_once};

/// The target of one request.
#[derive(Clone, PartialEq, Eq)]
pub struct Target {
    /// Path and query as they were sent, without a scheme and an authority.
    raw: String,
    /// Where the raw path ends.
    path_end: usize,
    /// The canonical path, if it may differ from the raw one.
    normal: Option<String>,
    /// The authority of an absolute-form target. It takes precedence over `Host` (RFC 9112 §3.2.2).
    authority: Option<String>,
}

impl Target {
    /// The path of `OPTIONS *` and of every `CONNECT`. It refers to the server as a whole.
    pub const ASTERISK: &'static str = "*";

    /// Parses the target of a request line.
    pub fn parse(method: &Method, text: &[u8]) -> Result<Target, HttpFault> {
        if text.is_empty() || text.iter().fold(false, |bad, &b| bad | (b <= 0x20) | (b == 0x7F) | (b == b'#')) {
            return Err(HttpFault::Target);
        }
        let text = std::str::from_utf8(text).map_err(|_| HttpFault::Target)?;
        if *method == Method::CONNECT {
            return if is_host(text) { Ok(Self::asterisk()) } else { Err(HttpFault::Target) };
        }
        if text.starts_with('/') {
            return Self::origin_form(text.to_owned(), None);
        }
        if text == Self::ASTERISK && *method == Method::OPTIONS {
            return Ok(Self::asterisk());
        }
        Self::absolute_form(text)
    }

    fn asterisk() -> Target {
        Target { raw: Self::ASTERISK.to_owned(), path_end: Self::ASTERISK.len(), normal: None, authority: None }
    }

    fn origin_form(raw: String, authority: Option<String>) -> Result<Target, HttpFault> {
        let path_end = position(raw.as_bytes(), b'?').unwrap_or(raw.len());
        let query = raw.get(path_end..).unwrap_or("");
        if query.len() >= QUERY_PARAMETERS_MAX && query.bytes().filter(|&b| b == b'&').count() >= QUERY_PARAMETERS_MAX {
            return Err(HttpFault::TooManyParameters);
        }
        let path = raw.get(..path_end).unwrap_or("");
        let normal = if is_normal(path) { None } else { Some(normalise(path)?) };
        Ok(Target { raw, path_end, normal, authority })
    }

    /// Parses `http://host:port/path?query`. This form is meant for proxies, but servers must accept it too.
    fn absolute_form(text: &str) -> Result<Target, HttpFault> {
        let (scheme, rest) = text.split_once("://").ok_or(HttpFault::Target)?;
        if !["http", "https", "ws", "wss"].iter().any(|known| scheme.eq_ignore_ascii_case(known)) {
            return Err(HttpFault::Target);
        }
        let end = rest.find(['/', '?']).unwrap_or(rest.len());
        let (authority, rest) = rest.split_at_checked(end).ok_or(HttpFault::Target)?;
        if authority.is_empty() || !is_host(authority) {
            return Err(HttpFault::Target);
        }
        let raw = if rest.starts_with('/') { rest.to_owned() } else { format!("/{rest}") };
        Self::origin_form(raw, Some(authority.to_owned()))
    }

    /// The canonical path. It is percent-decoded, has no empty segment and no trailing slash, and has `/channels` in place of
    /// `/channel`. It starts with `/`, or is [`Target::ASTERISK`].
    pub fn path(&self) -> &str {
        self.normal.as_deref().unwrap_or(self.raw_path())
    }

    /// The path as it was sent. Use it only for logs, and never for routing or access rules.
    pub fn raw_path(&self) -> &str {
        self.raw.get(..self.path_end).unwrap_or("")
    }

    /// The query parameters.
    pub fn query(&self) -> Query<'_> {
        Query(self.raw.get(self.path_end + 1..).unwrap_or(""))
    }

    /// The authority of an absolute-form target.
    pub fn authority(&self) -> Option<&str> {
        self.authority.as_deref()
    }
}

impl fmt::Debug for Target {
    /// Omits the query, which may contain tokens.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.path())
    }
}

/// Whether a raw path is already canonical, so that it need not be copied. It may return false for a canonical path.
fn is_normal(path: &str) -> bool {
    // Check all bytes without branches. The first byte is known to be a slash.
    let is_odd = |(before, byte)| (byte == b'%') | (byte >= 0x80) | ((before == b'/') & matches!(byte, b'/' | b'.'));
    let bytes = path.as_bytes();
    let pairs = bytes.iter().copied().zip(bytes.get(1..).unwrap_or_default().iter().copied());
    !pairs.fold(false, |any, pair| any | is_odd(pair))
        && (!path.ends_with('/') || path.len() == 1)
        && path != "/channel"
        && !path.starts_with("/channel/")
}

/// Returns the canonical form of a path that starts with `/`.
fn normalise(path: &str) -> Result<String, HttpFault> {
    let mut normal = String::with_capacity(path.len() + 1);
    for segment in split(path, b'/').filter(|segment| !segment.is_empty()) {
        let segment = decode_segment(segment)?;
        let is_old_spelling = normal.is_empty() && segment == "channel";
        normal.push('/');
        normal.push_str(if is_old_spelling { "channels" } else { &segment });
    }
    if normal.is_empty() {
        normal.push('/');
    }
    Ok(normal)
}

/// Percent-decodes a segment once. Rejects malformed escapes, invalid UTF-8, control characters, and anything but one segment.
fn decode_segment(segment: &str) -> Result<Cow<'_, str>, HttpFault> {
    let has_digits = |piece: &str| piece.as_bytes().get(..2).is_some_and(|two| two.iter().all(u8::is_ascii_hexdigit));
    let decoded = percent_encoding::percent_decode_str(segment).decode_utf8().map_err(|_| HttpFault::Target)?;
    if !split(segment, b'%').skip(1).all(has_digits) || decoded.chars().any(char::is_control) {
        return Err(HttpFault::Target);
    }
    if decoded.contains('/') || matches!(&*decoded, "." | "..") {
        return Err(HttpFault::Segment);
    }
    Ok(decoded)
}

/// The parameters of a query, which are decoded on access: `%xx`, and `+` as a space. Invalid UTF-8 becomes U+FFFD, so it matches
/// no token or name.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Query<'a>(&'a str);

impl<'a> Query<'a> {
    /// Wraps the text after the question mark.
    pub fn new(raw: &'a str) -> Self {
        Query(raw)
    }

    /// The query as it was sent. Never log it, because it may contain tokens.
    pub fn raw(self) -> &'a str {
        self.0
    }

    /// The text without the parameters that have one of these names.
    pub(crate) fn without(self, names: &[&str]) -> String {
        let is_kept = |pair: &&str| !pair.is_empty() && !names.iter().any(|name| Query(pair).first(name).is_some());
        self.0.split('&').filter(is_kept).collect::<Vec<_>>().join("&")
    }

    /// All parameters in the order sent, at most `QUERY_PARAMETERS_MAX`.
    pub fn pairs(self) -> impl Iterator<Item = (Cow<'a, str>, Cow<'a, str>)> {
        self.encoded_pairs().map(|(name, value)| (decode_parameter(name), decode_parameter(value)))
    }

    /// The same without decoding.
    pub(crate) fn encoded_pairs(self) -> impl Iterator<Item = (&'a str, &'a str)> {
        let pairs = split(self.0, b'&').filter(|pair| !pair.is_empty()).take(QUERY_PARAMETERS_MAX);
        pairs.map(|pair| split_once(pair, b'=').unwrap_or((pair, "")))
    }

    /// All values of a parameter, whose name is matched with `is_same_name`. A request may present several tokens, of which one
    /// must be valid.
    pub fn all<'n>(self, name: &'n str) -> impl Iterator<Item = Cow<'a, str>> + use<'a, 'n> {
        self.all_encoded(name).map(decode_parameter)
    }

    fn all_encoded<'n>(self, name: &'n str) -> impl Iterator<Item = &'a str> + use<'a, 'n> {
        self.encoded_pairs().filter(move |(key, _)| is_same_name(&decode_parameter(key), name)).map(|(_, value)| value)
    }

    /// The first value of one name, without decoding.
    pub(crate) fn first_encoded(self, name: &str) -> Option<&'a str> {
        self.all_encoded(name).next()
    }

    /// The first value of one name.
    pub fn first(self, name: &str) -> Option<Cow<'a, str>> {
        self.all(name).next()
    }
}

/// Decodes a name or a value of a [`Query`].
pub(crate) fn decode_parameter(text: &str) -> Cow<'_, str> {
    if b"%+".iter().all(|special| position(text.as_bytes(), *special).is_none()) {
        return Cow::Borrowed(text);
    }
    let spaced = text.replace('+', " ");
    Cow::Owned(percent_encoding::percent_decode_str(&spaced).decode_utf8_lossy().into_owned())
}

/// Whether `text` is `uri-host [ ":" port ]` (RFC 9110 §7.2), an empty host included.
pub(super) fn is_host(text: &str) -> bool {
    let (host, port) = match text.strip_prefix('[') {
        Some(bracketed) => {
            let Some((address, rest)) = bracketed.split_once(']') else { return false };
            if !address.bytes().all(|b| b.is_ascii_hexdigit() || matches!(b, b':' | b'.')) || address.is_empty() {
                return false;
            }
            match rest.strip_prefix(':') {
                Some(port) => ("", port),
                None => ("", if rest.is_empty() { "" } else { return false }),
            }
        }
        None => split_once(text, b':').unwrap_or((text, "")),
    };
    let port_fits = port.len() <= 5 && port.bytes().all(|b| b.is_ascii_digit());
    let reg_name = |b: u8| {
        b.is_ascii_alphanumeric()
            || matches!(b, b'-' | b'.' | b'_' | b'~' | b'%' | b'!' | b'$' | b'&' | b'\'')
            || matches!(b, b'(' | b')' | b'*' | b'+' | b',' | b';' | b'=')
    };
    port_fits && host.bytes().all(reg_name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn path(text: &str) -> Result<String, HttpFault> {
        Target::parse(&Method::GET, text.as_bytes()).map(|target| target.path().to_owned())
    }

    #[test]
    fn every_spelling_of_a_path_names_one_resource() {
        for (sent, meant) in [
            ("/", "/"),
            ("/channels", "/channels"),
            ("/channels/", "/channels"),
            ("//channels", "/channels"),
            ("/%63hannels", "/channels"),
            ("/channel", "/channels"),
            ("/channel/", "/channels"),
            ("/channel/D679-05F5", "/channels/D679-05F5"),
            ("/%63hannel/D679-05F5/connect?token=x", "/channels/D679-05F5/connect"),
            ("/channels/room:a..b/...", "/channels/room:a..b/..."),
            ("/channels/a%252Fb", "/channels/a%2Fb"),
            ("/channelss", "/channelss"),
            ("/channels/%2563", "/channels/%63"),
            ("/.well-known", "/.well-known"),
            ("/cluster/join/[::1]:4000", "/cluster/join/[::1]:4000"),
            ("/gr%C3%BCn", "/grün"),
            ("http://a.example:80/channel/x?y", "/channels/x"),
            ("HTTP://a.example", "/"),
            ("ws://[::1]:8080?x", "/"),
        ] {
            assert_eq!(path(sent).as_deref(), Ok(meant), "{sent}");
        }
    }

    #[test]
    fn an_invalid_path_is_refused() {
        for sent in [
            "",
            "channels",
            "*",
            "/a b",
            "/a\tb",
            "/%",
            "/%4",
            "/%zz",
            "/%+1",
            "/%00",
            "/%0a",
            "/%7F",
            "/%C2%80",
            "/%ff",
            "/#x",
            "ftp://a/",
            "http:///x",
            "http://u@a/",
            "http://a:b:c/",
            "http://a:123456/",
            "://a/",
            "a:80",
        ] {
            assert_eq!(path(sent), Err(HttpFault::Target), "{sent}");
        }
    }

    #[test]
    fn a_segment_cannot_lead_to_another_path() {
        for sent in [
            "/channels/room%3Ax%2F..%2Fuser%3Abob/messages",
            "/channels/room:x/../user:bob/messages",
            "/channels/room:x%2fmessages",
            "/channels/room:x/hooks/..",
            "/channels/room:x/hooks/%2e%2E",
            "/channels/room:x/hooks/.%2e",
            "/./channels",
            "http://a.example/x/../reset",
        ] {
            assert_eq!(path(sent), Err(HttpFault::Segment), "{sent}");
        }
    }

    #[test]
    fn asterisk_and_authority_targets_name_no_resource() {
        assert_eq!(Target::parse(&Method::OPTIONS, b"*").unwrap().path(), "*");
        assert_eq!(Target::parse(&Method::CONNECT, b"a.example:443").unwrap().path(), "*");
        assert!(Target::parse(&Method::CONNECT, b"/channels").is_err());
        assert!(Target::parse(&Method::GET, b"*").is_err());
    }

    #[test]
    fn a_query_gives_all_values_of_a_name() {
        let target = Target::parse(&Method::GET, b"/c?token=a&x&token=b%20c+d&%74oken=e&=f&token").unwrap();
        let tokens: Vec<_> = target.query().all("token").collect();
        assert_eq!(tokens, ["a", "b c d", "e", ""]);
        assert_eq!((target.query().first("x").as_deref(), target.query().all("Token").count()), (Some(""), 4));
        assert_eq!(target.query().first("y"), None);
        assert_eq!(Query::new("a=%ff%zz").first("a").as_deref(), Some("\u{FFFD}%zz"));
        assert_eq!(target.raw_path(), "/c");
    }

    #[test]
    fn a_query_has_a_bounded_number_of_parameters() {
        let most = format!("/?{}", vec!["a"; QUERY_PARAMETERS_MAX].join("&"));
        assert!(path(&most).is_ok());
        assert_eq!(path(&format!("{most}&a")), Err(HttpFault::TooManyParameters));
    }

    #[test]
    fn hosts_are_names_or_addresses_with_an_optional_port() {
        for good in ["", "a", "a.example", "a:80", "a:", "127.0.0.1:8080", "[::1]", "[::1]:80", "a_b"] {
            assert!(is_host(good), "{good}");
        }
        for bad in ["a b", "a/b", "a:b", "a:80:90", "[::1", "[]", "[::1]x", "[g]", "u@a", "a\u{e9}", "a:123456", "a?"] {
            assert!(!is_host(bad), "{bad}");
        }
    }

    proptest! {
        #[test]
        fn the_fast_path_and_the_slow_path_agree(path in "(/|\\.|channel|s|%2e|%2F|a){0,12}") {
            let path = format!("/{path}");
            if is_normal(&path) {
                prop_assert_eq!(normalise(&path), Ok(path));
            }
        }

        #[test]
        fn a_normalized_path_is_unchanged(path in "(/|\\.|channel|s|a|é){0,12}") {
            if let Ok(once) = normalise(&format!("/{path}")) {
                prop_assert_eq!(normalise(&once), Ok(once));
            }
        }

        #[test]
        fn any_bytes_yield_a_target_or_a_fault(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
            if let Ok(target) = Target::parse(&Method::GET, &bytes) {
                prop_assert!(target.path().starts_with('/'));
                prop_assert!(target.query().pairs().count() <= QUERY_PARAMETERS_MAX);
            }
        }
    }
}
