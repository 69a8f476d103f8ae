//! Cursors: positions in a channel's history, such as `q8Zt1LmC-184`.
//!
//! A cursor consists of a log id ([`Edition`], called `epoch` in the API) and an offset. A subscriber can pass its last
//! cursor to any node to receive the messages after it. Cursors contain only letters, digits and a hyphen, so they need
//! no escaping in URLs, headers or events.

use std::fmt;
use std::time::Duration;

use crate::base::text;

/// The length of a log id.
const LOG_ID_CHARS: usize = 8;
const ALPHABET: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
/// The number of distinct log ids.
const LOG_IDS: u64 = 62u64.pow(LOG_ID_CHARS as u32);

/// A log id. It identifies one history of a channel until all its copies are lost. A history that is reset gets a new
/// id, so old cursors never match it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Edition(u64);

impl Edition {
    /// Creates a log id from random bits.
    pub fn of_bits(bits: u64) -> Self {
        Edition(bits % LOG_IDS)
    }

    /// Returns the numeric value, from which [`Edition::of_bits`] restores the id.
    pub fn bits(self) -> u64 {
        self.0
    }

    fn parse(text: &str) -> Option<Self> {
        let digit = |letter: u8| ALPHABET.iter().position(|known| *known == letter);
        if text.len() != LOG_ID_CHARS {
            return None;
        }
        text.bytes().try_fold(0, |number, letter| Some(number * 62 + digit(letter)? as u64)).map(Edition)
    }
}

impl fmt::Display for Edition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (mut text, mut rest) = ([b'0'; LOG_ID_CHARS], self.0);
        for digit in text.iter_mut().rev() {
            *digit = ALPHABET.get((rest % 62) as usize).copied().unwrap_or_default();
            rest /= 62;
        }
        f.write_str(std::str::from_utf8(&text).unwrap_or_default())
    }
}

/// A position in a history, after the message at `offset`. Offset 0 is before the first message.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Cursor {
    /// The log id.
    pub edition: Edition,
    /// The offset of the last message before this position.
    pub offset: u64,
}

impl Cursor {
    /// Parses exactly the `Display` format.
    pub fn parse(text: &str) -> Option<Self> {
        let (log_id, digits) = text.split_once('-')?;
        let is_plain =
            digits.bytes().all(|digit| digit.is_ascii_digit()) && (digits == "0" || !digits.starts_with('0'));
        let offset = digits.parse().ok().filter(|_| is_plain)?;
        Some(Cursor { edition: Edition::parse(log_id)?, offset })
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.edition, self.offset)
    }
}

/// How a subscription resumed, as reported to the subscriber.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Resume {
    /// The subscriber supplied no cursor.
    New,
    /// No message after the cursor is missing.
    Exact,
    /// This many messages after the cursor are no longer stored. `None` if the cursor is from another log.
    Gap(Option<u64>),
}

impl Resume {
    /// Returns the name used in headers and control messages.
    pub fn as_str(self) -> &'static str {
        match self {
            Resume::New => "new",
            Resume::Exact => "exact",
            Resume::Gap(_) => "gap",
        }
    }

    /// Returns the number of missed messages, or `None` if it is unknown.
    pub fn lost(self) -> Option<u64> {
        match self {
            Resume::New | Resume::Exact => Some(0),
            Resume::Gap(lost) => lost,
        }
    }
}

/// Where a subscriber starts reading.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Since {
    /// After this cursor.
    Cursor(Cursor),
    /// After an invalid cursor, which matches no log.
    Nowhere,
    /// With the next new message.
    Now,
    /// With the oldest stored message.
    All,
    /// With this many of the newest messages.
    Last(u64),
    /// With the messages that are at most this many milliseconds old.
    Age(u64),
}

impl Since {
    /// Describes the accepted values, for error messages.
    pub const ALLOWED: &str =
        "a cursor, \"now\", \"all\", a count such as -5 for the last five messages, or a duration such as \"30s\"";

    /// Parses the `since` parameter. Returns `None` unless it is one of [`Since::ALLOWED`].
    pub fn parse(text: &str) -> Option<Self> {
        let text = text::value(text);
        if let Some(cursor) = Cursor::parse(text) {
            return Some(Since::Cursor(cursor));
        }
        if let Some(count) = text.strip_prefix('-') {
            return text::whole(count).map(Since::Last);
        }
        match text {
            _ if text.eq_ignore_ascii_case("now") => Some(Since::Now),
            _ if text.eq_ignore_ascii_case("all") => Some(Since::All),
            _ => {
                let age = text::duration(text, Duration::from_millis(1)).filter(|_| !text.is_empty())?;
                u64::try_from(age.as_millis()).ok().map(Since::Age)
            }
        }
    }

    /// Parses `Last-Event-ID`. An invalid value is treated as a cursor of another log, because browsers send the header
    /// automatically and stop reconnecting after an error response.
    pub fn of_last_event_id(text: &str) -> Self {
        Cursor::parse(text.trim()).map_or(Since::Nowhere, Since::Cursor)
    }

    /// Returns whether the subscriber supplied a cursor, valid or not.
    pub fn is_a_place(self) -> bool {
        matches!(self, Since::Cursor(_) | Since::Nowhere)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn since_accepts_only_the_documented_forms() {
        let cursor = Cursor { edition: Edition::parse("q8Zt1LmC").unwrap(), offset: 184 };
        for (text, wanted) in [
            ("q8Zt1LmC-184", Some(Since::Cursor(cursor))),
            (" q8Zt1LmC-0\r\n", Some(Since::Cursor(Cursor { offset: 0, ..cursor }))),
            ("now", Some(Since::Now)),
            ("ALL", Some(Since::All)),
            ("-5", Some(Since::Last(5))),
            ("30s", Some(Since::Age(30_000))),
            ("10m", Some(Since::Age(600_000))),
            ("1500", Some(Since::Age(1_500))),
            ("", None),
            ("q8Zt1LmC", None),
            ("q8Zt1LmC-", None),
            ("q8Zt1LmC-+1", None),
            ("q8Zt1LmC-01", None),
            ("q8Zt1Lm-1", None),
            ("q8Zt1LmCC-1", None),
            ("q8Zt1Lm!-1", None),
            ("q8Zt1LmC-99999999999999999999", None),
            ("-", None),
            ("-1.5", None),
            ("yesterday", None),
        ] {
            assert_eq!(Since::parse(text), wanted, "{text}");
        }
        assert_eq!(Since::of_last_event_id("q8Zt1LmC-184"), Since::Cursor(cursor));
        assert_eq!(Since::of_last_event_id("now"), Since::Nowhere);
    }

    proptest! {
        #[test]
        fn cursor_round_trips(bits in any::<u64>(), offset in any::<u64>()) {
            let cursor = Cursor { edition: Edition::of_bits(bits), offset };
            let text = cursor.to_string();
            prop_assert!(text.len() <= 64 && text.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-'));
            prop_assert_eq!(Cursor::parse(&text), Some(cursor));
            prop_assert_eq!(Edition::of_bits(cursor.edition.bits()), cursor.edition);
        }

        #[test]
        fn only_canonical_cursors_parse(text in "\\PC{0,30}") {
            if let Some(cursor) = Cursor::parse(&text) {
                prop_assert_eq!(cursor.to_string(), text);
            }
        }
    }
}
