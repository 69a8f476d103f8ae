//! Channel names, such as `room:42`. A name is a unique alias for a channel's id.

use std::borrow::Borrow;
use std::fmt;
use std::sync::Arc;

use crate::base::id::ChannelId;
use crate::base::text::split;

/// The maximum length of a name in bytes.
pub(crate) const NAME_BYTES_MAX: usize = 200;
/// The maximum number of segments in a name.
pub(crate) const SEGMENTS_MAX: usize = 8;
pub(crate) const SEPARATOR: char = ':';
/// The segment of a wildcard that matches any one segment, or at the end all further segments.
pub(crate) const WILDCARD: &str = "*";

/// A valid channel name, or a wildcard if it comes from [`ChannelName::parse_wildcard`]. Clones share the text.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct ChannelName(Arc<str>);

/// Why a text is not a channel name. It is displayed as a sentence for the client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum BadName {
    TooLong,
    SegmentCount,
    EmptySegment,
    Character(char),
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
            BadName::Character(character) => {
                write!(f, "The channel name contains {character:?}. Segments may use A-Z a-z 0-9 _ - . @ | = + ~.")
            }
        }
    }
}

/// Whether a text is valid as the group of a task.
pub(crate) fn is_group(text: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&text.len())
        && text.chars().all(|character| character == SEPARATOR || is_segment_character(character))
}

fn is_segment_character(character: char) -> bool {
    character.is_ascii_alphanumeric() || matches!(character, '_' | '-' | '.' | '@' | '|' | '=' | '+' | '~')
}

/// Returns whether a text can be one segment of a name.
pub(crate) fn is_segment(text: &str) -> bool {
    !text.is_empty() && text.chars().all(is_segment_character)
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
        if let Some(character) = text.chars().find(|c| *c != SEPARATOR && !is_segment_character(*c)) {
            return Err(BadName::Character(character));
        }
        let segments = || text.as_bytes().split(|byte| char::from(*byte) == SEPARATOR);
        if !(2..=SEGMENTS_MAX).contains(&segments().count()) {
            return Err(BadName::SegmentCount);
        }
        if segments().any(<[u8]>::is_empty) {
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
