//! Channel names, such as `room:42`. A name is a unique alias for a channel's id.
//!
//! Any id can be a segment: [`escape`] writes each byte that is not allowed as `!XX`, as in `org!3Auser`. That includes `!` itself, so
//! different ids have different segments. No other escape is valid, so an id has only one. Names are compared as they are, and never decoded.

use std::borrow::Borrow;
use std::fmt;
use std::sync::Arc;

use crate::base::id::ChannelId;
use crate::base::text::{position, shorten, split};

/// The maximum length of a name in bytes.
pub(crate) const NAME_BYTES_MAX: usize = 200;
/// The maximum number of segments in a name.
pub(crate) const SEGMENTS_MAX: usize = 8;
pub(crate) const SEPARATOR: char = ':';
/// The segment of a wildcard that matches any one segment, or at the end all further segments.
pub(crate) const WILDCARD: &str = "*";
const ESCAPE: u8 = b'!';
/// What a segment consists of, for error messages.
pub(crate) const CHARACTERS: &str = "A-Z a-z 0-9 _ - . @ | = + ~, and !XX with capital digits for any other byte";

/// A valid channel name, or a wildcard if it comes from [`ChannelName::parse_wildcard`]. Clones share the text.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct ChannelName(Arc<str>);

/// Why a text is not a channel name. It is displayed as a sentence for the client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum BadName {
    TooLong,
    SegmentCount,
    EmptySegment,
    /// With the result of [`explain_invalid`], which quotes a part of the name.
    Character(Box<str>),
    /// A `*` is the namespace, or only a part of a segment.
    Wildcard,
}

impl fmt::Display for BadName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            BadName::TooLong => write!(f, "The channel name is longer than {NAME_BYTES_MAX} bytes."),
            BadName::SegmentCount => {
                write!(f, "A channel name must have 2 to {SEGMENTS_MAX} segments joined by \":\", such as room:42.")
            }
            BadName::EmptySegment => f.write_str("The channel name has an empty segment."),
            BadName::Wildcard => f.write_str("A * must be a whole segment after the namespace, as in room:*."),
            BadName::Character(why) => write!(f, "The channel name {why}"),
        }
    }
}

/// Whether a byte stands for itself in a segment.
fn is_plain(byte: u8) -> bool {
    static IS_PLAIN: [bool; 256] = {
        let mut table = [false; 256];
        let mut rest = table.as_mut_slice();
        while let [lower @ .., last] = rest {
            let byte = lower.len() as u8;
            *last =
                byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-' | b'.' | b'@' | b'|' | b'=' | b'+' | b'~');
            rest = lower;
        }
        table
    };
    IS_PLAIN.get(usize::from(byte)).is_some_and(|is_plain| *is_plain)
}

/// The bytes that stand for one byte of an id.
fn spell(byte: u8) -> impl Iterator<Item = u8> {
    let digit = |value: u8| if value < 10 { b'0' + value } else { b'A' + value - 10 };
    let (first, length) = if is_plain(byte) { (byte, 1) } else { (ESCAPE, 3) };
    [first, digit(byte >> 4), digit(byte & 15)].into_iter().take(length)
}

/// The segment of an id, like `segment` in the packages. It may be empty or too long for a name.
pub(crate) fn escape(id: &str) -> String {
    id.bytes().flat_map(spell).map(char::from).collect()
}

/// Whether a valid name or group has an escape.
#[inline]
pub(crate) fn has_escape(text: &str) -> bool {
    position(text.as_bytes(), ESCAPE).is_some()
}

/// Whether a valid segment or group is that of an id. A group may also keep the colons of an id that needs no other escape.
#[inline]
pub(crate) fn is_spelling_of(text: &str, id: &str) -> bool {
    if text.len() > id.len() {
        return has_escape(text) && id.bytes().flat_map(spell).eq(text.bytes());
    }
    // An id that looks like an escaped one must not get the other's segment.
    text == id && !has_escape(text)
}

/// A name or group from its first character that is not allowed. That can be the `!` of an escape which `escape` would not write.
pub fn invalid_rest(mut text: &str) -> Option<&str> {
    loop {
        text = text.get(text.bytes().position(|byte| !is_plain(byte) && char::from(byte) != SEPARATOR)?..)?;
        let byte = text.get(1..3).and_then(|digits| u8::from_str_radix(digits, 16).ok());
        if !byte.is_some_and(|byte| spell(byte).eq(text.bytes().take(3))) {
            return Some(text);
        }
        text = text.get(3..)?;
    }
}

/// Explains the first character of a segment or group that is not allowed. The result lacks its subject. Its first sentence quotes
/// at most three characters, and the others may quote the text.
pub fn explain_invalid(text: &str) -> Option<String> {
    let rest = invalid_rest(text)?;
    let is_escape = |start: &&str| start.starts_with('!') && start.bytes().skip(1).all(|byte| byte.is_ascii_hexdigit());
    // Suggesting `!21` for a misspelled escape would name the channel of another id.
    if let Some(found) = rest.get(..3).filter(is_escape) {
        return Some(format!(
            "contains \"{found}\". An escape has capital digits, and is only for bytes that are not allowed. Use segment()."
        ));
    }
    let (found, escaped) = (rest.chars().next()?.to_string(), shorten(&escape(text)));
    Some(format!("contains {found:?}. Use segment(), which writes {:?} as \"{escaped}\".", shorten(text)))
}

/// Returns whether a text can be one segment of a name.
pub(crate) fn is_segment(text: &str) -> bool {
    !text.is_empty() && !text.contains(SEPARATOR) && invalid_rest(text).is_none()
}

impl ChannelName {
    /// No channel has this name. It sorts before all others, so it starts a range.
    pub(crate) fn lowest() -> Self {
        ChannelName(Arc::default())
    }

    pub(crate) fn parse(text: &str) -> Result<Self, BadName> {
        ChannelName::check(text).map(|()| ChannelName(text.into()))
    }

    fn check(text: &str) -> Result<(), BadName> {
        if text.len() > NAME_BYTES_MAX {
            return Err(BadName::TooLong);
        }
        if invalid_rest(text).is_some() {
            return Err(BadName::Character(segments(text).find_map(explain_invalid).unwrap_or_default().into()));
        }
        let segments = text.as_bytes().split(|byte| char::from(*byte) == SEPARATOR);
        let (count, has_empty) =
            segments.fold((0, false), |(count, has_empty), segment| (count + 1, has_empty || segment.is_empty()));
        if !(2..=SEGMENTS_MAX).contains(&count) {
            return Err(BadName::SegmentCount);
        }
        if has_empty {
            return Err(BadName::EmptySegment);
        }
        Ok(())
    }

    /// Parses a name in which any segment but the first may be `*`.
    pub(crate) fn parse_wildcard(text: &str) -> Result<Self, BadName> {
        if !text.contains(WILDCARD) {
            return ChannelName::parse(text);
        }
        ChannelName::parse(&text.replace(WILDCARD, "x"))?;
        let is_misplaced = |segment: &str| segment != WILDCARD && segment.contains(WILDCARD);
        if text.starts_with(WILDCARD) || text.split(SEPARATOR).any(is_misplaced) {
            return Err(BadName::Wildcard);
        }
        Ok(ChannelName(text.into()))
    }

    pub(crate) fn is_wildcard(&self) -> bool {
        self.0.contains('*')
    }

    /// The segments before the first `*`.
    pub(crate) fn literal_prefix(&self) -> &str {
        self.0.split_once(":*").map_or(&self.0, |(prefix, _)| prefix)
    }

    /// Whether this is the same name, or a wildcard that matches it.
    pub(crate) fn matches(&self, name: &ChannelName) -> bool {
        let mut actual = name.0.split(SEPARATOR);
        self.0.split(SEPARATOR).all(|own| actual.next().is_some_and(|actual| own == WILDCARD || own == actual))
            && (actual.next().is_none() || self.0.ends_with(WILDCARD))
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// The first segment.
    pub(crate) fn namespace(&self) -> &str {
        segments(&self.0).next().unwrap_or_default()
    }
}

/// The segments of a name or pattern.
#[inline]
pub(crate) fn segments(name: &str) -> impl Iterator<Item = &str> + Clone {
    split(name, SEPARATOR as u8)
}

impl Borrow<str> for ChannelName {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for ChannelName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A channel as a client refers to it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) enum ChannelRef {
    Id(ChannelId),
    Name(ChannelName),
}

impl ChannelRef {
    /// Parses an id with `id_length` digits per group, or a name.
    pub(crate) fn parse(text: &str, id_length: usize) -> Result<Self, BadName> {
        match ChannelId::parse(text, id_length) {
            Some(id) => Ok(ChannelRef::Id(id)),
            None => ChannelName::parse(text).map(ChannelRef::Name),
        }
    }

    /// Like [`ChannelRef::parse`], and a name shares the text.
    pub(crate) fn parse_shared(text: &Arc<str>, id_length: usize) -> Result<Self, BadName> {
        match ChannelId::parse(text, id_length) {
            Some(id) => Ok(ChannelRef::Id(id)),
            None => ChannelName::check(text).map(|()| ChannelRef::Name(ChannelName(text.clone()))),
        }
    }

    /// Like [`ChannelRef::parse`], for a subscription on a multiplexed connection, which may be a wildcard.
    pub(crate) fn parse_wildcard(text: &str, id_length: usize) -> Result<Self, BadName> {
        match text.contains(WILDCARD) {
            true => ChannelName::parse_wildcard(text).map(ChannelRef::Name),
            false => ChannelRef::parse(text, id_length),
        }
    }

    pub(crate) fn wildcard(&self) -> Option<&ChannelName> {
        match self {
            ChannelRef::Name(name) if name.is_wildcard() => Some(name),
            _ => None,
        }
    }

    /// The name, or the id with `id_length` digits per group.
    pub(crate) fn label(&self, id_length: usize) -> String {
        match self {
            ChannelRef::Id(id) => id.display(id_length).to_string(),
            ChannelRef::Name(name) => name.to_string(),
        }
    }

    /// Like [`ChannelRef::parse_wildcard`], for a decoded query parameter, in which an unescaped `+` has become a space.
    pub(crate) fn from_query(text: &str, id_length: usize) -> Result<Self, BadName> {
        ChannelRef::parse_wildcard(&text.replace(' ', "+"), id_length)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Short ids from few characters, so that one often looks like another's segment.
    const ID: &str = "(a|é|e\u{301}|:|!|2|1|3|A|!21|!3A|\\*){0,4}";

    fn unescape(segment: &str) -> String {
        percent_encoding::percent_decode_str(&segment.replace('!', "%")).decode_utf8().unwrap().into_owned()
    }

    #[test]
    fn exactly_the_bytes_that_are_not_allowed_have_an_escape() {
        let allowed = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789_-.@|=+~";
        for byte in 0..=u8::MAX {
            let (upper, lower) = (format!("!{byte:02X}"), format!("!{byte:02x}"));
            assert_eq!(is_segment(&upper), !allowed.contains(&byte), "{upper}");
            assert!(lower == upper || !is_segment(&lower), "{lower}");
        }
    }

    #[test]
    fn a_malformed_escape_is_refused() {
        for rest in ["!", "!2", "!2:0", "!+A", "!!21", "!2G", "!2é", "!é", "!20!", "!2*"] {
            let error = ChannelName::parse_wildcard(&format!("a:{rest}")).unwrap_err().to_string();
            assert!(error.contains("contains \"!\""), "{rest}: {error}");
        }
        assert!(matches!(ChannelName::parse("a:%20"), Err(BadName::Character(_))));
        assert!(ChannelName::parse_wildcard("a:!2A:*").is_ok() && !ChannelName::parse("a:!2A").unwrap().is_wildcard());
    }

    #[test]
    fn an_error_spells_the_whole_segment_unless_it_has_a_misspelled_escape() {
        let error = |name: &str| ChannelName::parse(name).unwrap_err().to_string();
        assert_eq!(
            error("a:b!20:o'é:c"),
            r#"The channel name contains "'". Use segment(), which writes "o'é" as "o!27!C3!A9"."#
        );
        assert!(error(&format!("a:{}", "é".repeat(99))).ends_with(&format!(" \"{}…\".", "!C3!A9".repeat(10))));
        for name in ["user:jos!c3!a9", "user:!61da"] {
            assert!(error(name).contains("capital digits") && !error(name).contains("!21"), "{}", error(name));
        }
    }

    proptest! {
        #[test]
        fn every_id_has_a_valid_segment_of_its_own(id in ".{1,20}") {
            let segment = escape(&id);
            prop_assert!(is_segment(&segment) && is_spelling_of(&segment, &id));
            prop_assert_eq!(unescape(&segment), id);
        }

        #[test]
        fn a_segment_belongs_to_one_id(id in ID, other in ID) {
            prop_assert_eq!(is_spelling_of(&escape(&id), &other), id == other);
            prop_assert!(id == escape(&id) || !is_spelling_of(&escape(&id), &escape(&id)));
        }
    }
}
