//! A place in a channel's history, as readers know it: `q8Zt1LmC-184`.
//!
//! The letters say which history it is (`epoch` in the API, [`Edition`] here), the number behind them which message. A reader that
//! shows its last cursor gets what came after that message, on any node. A cursor holds nothing but letters, digits and hyphens, so
//! that it stands in a URL, a header and an event as it is.

use std::fmt;
use std::time::Duration;

use crate::base::text;

/// Letters and digits of an edition.
const EDITION_CHARS: usize = 8;
const ALPHABET: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
/// How many editions there are.
const EDITIONS: u64 = 62u64.pow(EDITION_CHARS as u32);

/// One history of one channel, from its first message until its last copy is lost. Whatever begins anew is another edition, so that
/// an old cursor never looks right there.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Edition(u64);

impl Edition {
    /// The one that these random bits stand for.
    pub fn of_bits(bits: u64) -> Self {
        Edition(bits % EDITIONS)
    }

    /// Its number; [`Edition::of_bits`] makes the same of it again.
    pub fn bits(self) -> u64 {
        self.0
    }

    fn parse(text: &str) -> Option<Self> {
        let place = |letter: u8| ALPHABET.iter().position(|known| *known == letter);
        if text.len() != EDITION_CHARS {
            return None;
        }
        text.bytes().try_fold(0, |number, letter| Some(number * 62 + place(letter)? as u64)).map(Edition)
    }
}

impl fmt::Display for Edition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (mut text, mut rest) = ([b'0'; EDITION_CHARS], self.0);
        for place in text.iter_mut().rev() {
            *place = ALPHABET.get((rest % 62) as usize).copied().unwrap_or_default();
            rest /= 62;
        }
        f.write_str(std::str::from_utf8(&text).unwrap_or_default())
    }
}

/// A place in a history: behind the message with this number. 0 is the place before the first one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Cursor {
    /// Which history.
    pub edition: Edition,
    /// The last message before the place.
    pub offset: u64,
}

impl Cursor {
    /// Reads what `Display` writes, and nothing else.
    pub fn parse(text: &str) -> Option<Self> {
        let (edition, digits) = text.split_once('-')?;
        let is_plain =
            digits.bytes().all(|digit| digit.is_ascii_digit()) && (digits == "0" || !digits.starts_with('0'));
        let offset = digits.parse().ok().filter(|_| is_plain)?;
        Some(Cursor { edition: Edition::parse(edition)?, offset })
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.edition, self.offset)
    }
}

/// How reading began, as the reader is told.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Resume {
    /// The reader named no place that it has been at.
    New,
    /// Nothing is missing behind the place that it named.
    Exact,
    /// So many messages behind that place are not kept any more; `None` where nobody can know, as it is of another history.
    Gap(Option<u64>),
}

impl Resume {
    /// The word in headers and notes.
    pub fn as_str(self) -> &'static str {
        match self {
            Resume::New => "new",
            Resume::Exact => "exact",
            Resume::Gap(_) => "gap",
        }
    }

    /// How many messages are missing; `None` where nobody can know.
    pub fn lost(self) -> Option<u64> {
        match self {
            Resume::New | Resume::Exact => Some(0),
            Resume::Gap(lost) => lost,
        }
    }
}

/// From where somebody wants to read.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Since {
    /// Everything behind this place.
    Cursor(Cursor),
    /// Everything behind a place that cannot be read, so that it is in no history.
    Nowhere,
    /// Only what is still to come.
    Now,
    /// Everything that is kept.
    All,
    /// So many of the newest messages.
    Last(u64),
    /// What is not older than so many milliseconds.
    Age(u64),
}

impl Since {
    /// What may stand in the parameter, for errors.
    pub const ALLOWED: &str =
        "a cursor, \"now\", \"all\", a count such as -5 for the last five messages, or a duration such as \"30s\"";

    /// Reads the parameter `since`; `None` if it is none of [`Since::ALLOWED`].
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

    /// Reads `Last-Event-ID`. What is no cursor counts as one of another history: a browser sends the header by itself, and gives up
    /// for good when it is told that something is wrong.
    pub fn of_last_event_id(text: &str) -> Self {
        Cursor::parse(text.trim()).map_or(Since::Nowhere, Since::Cursor)
    }

    /// Whether it names a place that the reader has been at.
    pub fn is_a_place(self) -> bool {
        matches!(self, Since::Cursor(_) | Since::Nowhere)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn since_is_read_in_every_form_and_nothing_else() {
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
        fn a_cursor_reads_what_it_writes(bits in any::<u64>(), offset in any::<u64>()) {
            let cursor = Cursor { edition: Edition::of_bits(bits), offset };
            let text = cursor.to_string();
            prop_assert!(text.len() <= 64 && text.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-'));
            prop_assert_eq!(Cursor::parse(&text), Some(cursor));
            prop_assert_eq!(Edition::of_bits(cursor.edition.bits()), cursor.edition);
        }

        #[test]
        fn no_text_is_read_as_another(text in "\\PC{0,30}") {
            if let Some(cursor) = Cursor::parse(&text) {
                prop_assert_eq!(cursor.to_string(), text);
            }
        }
    }
}
