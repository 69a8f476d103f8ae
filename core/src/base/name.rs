//! Channel names, such as `room:42`. A name is a unique alias for a channel's id.

use std::borrow::Borrow;
use std::fmt;
use std::sync::Arc;

use crate::base::id::ChannelId;

/// The maximum length of a name in bytes.
pub(crate) const NAME_BYTES_MAX: usize = 200;
/// The maximum number of segments in a name.
pub(crate) const SEGMENTS_MAX: usize = 8;
pub(crate) const SEPARATOR: char = ':';

/// A valid channel name. Clones share the text.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct ChannelName(Arc<str>);

/// Why a text is not a channel name. It is displayed as a sentence for the client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum BadName {
    TooLong,
    SegmentCount,
    EmptySegment,
    Character(char),
}

impl fmt::Display for BadName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            BadName::TooLong => write!(f, "The channel name is longer than {NAME_BYTES_MAX} bytes."),
            BadName::SegmentCount => {
                write!(f, "A channel name must have 2 to {SEGMENTS_MAX} segments joined by \":\", such as room:42.")
            }
            BadName::EmptySegment => f.write_str("The channel name has an empty segment."),
            BadName::Character(character) => {
                write!(f, "The channel name contains {character:?}. Segments may use A-Z a-z 0-9 _ - . @ | = + ~.")
            }
        }
    }
}

/// Whether a text is valid as the group of a task.
pub(crate) fn is_group(text: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&text.len()) && text.chars().all(|it| it == SEPARATOR || is_segment_character(it))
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
        if text.len() > NAME_BYTES_MAX {
            return Err(BadName::TooLong);
        }
        if let Some(character) = text.chars().find(|c| *c != SEPARATOR && !is_segment_character(*c)) {
            return Err(BadName::Character(character));
        }
        if !(2..=SEGMENTS_MAX).contains(&text.split(SEPARATOR).count()) {
            return Err(BadName::SegmentCount);
        }
        if text.split(SEPARATOR).any(str::is_empty) {
            return Err(BadName::EmptySegment);
        }
        Ok(ChannelName(text.into()))
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// The first segment.
    pub(crate) fn namespace(&self) -> &str {
        self.0.split(SEPARATOR).next().unwrap_or_default()
    }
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
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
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

    /// The name, or the id with `id_length` digits per group.
    pub(crate) fn label(&self, id_length: usize) -> String {
        match self {
            ChannelRef::Id(id) => id.display(id_length).to_string(),
            ChannelRef::Name(name) => name.to_string(),
        }
    }

    /// Parses a decoded query parameter, in which an unescaped `+` has become a space.
    pub(crate) fn from_query(text: &str, id_length: usize) -> Result<Self, BadName> {
        ChannelRef::parse(&text.replace(' ', "+"), id_length)
    }
}
