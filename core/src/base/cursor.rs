//! Cursors: positions in a channel's history, such as `q8Zt1LmC-184`.
//!
//! A cursor consists of a log id ([`LogId`], called `epoch` in the API) and an offset. A subscriber can pass its last
//! cursor to any node to receive the messages after it. Cursors contain only letters, digits and a hyphen, so they need
//! no escaping in URLs, headers or events.

use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

use crate::base::{duration, text};

/// The length of a log id.
pub(crate) const LOG_ID_CHARS: usize = 8;
const ALPHABET: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
/// The number of distinct log ids.
const LOG_IDS: u64 = 62u64.pow(LOG_ID_CHARS as u32);

/// A log id. It identifies one history of a channel until all its copies are lost. A history that is reset gets a new
/// id, so old cursors never match it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct LogId(u64);

impl LogId {
    /// Creates a log id from random bits.
    pub fn of_bits(bits: u64) -> Self {
        LogId(bits % LOG_IDS)
    }

    /// Returns the numeric value, from which [`LogId::of_bits`] restores the id.
    pub fn bits(self) -> u64 {
        self.0
    }

    /// Returns the id as it appears in a cursor.
    pub(crate) fn letters(self) -> [u8; LOG_ID_CHARS] {
        let (mut text, mut rest) = ([b'0'; LOG_ID_CHARS], self.0);
        for digit in text.iter_mut().rev() {
            *digit = ALPHABET.get((rest % 62) as usize).copied().unwrap_or_default();
            rest /= 62;
        }
        text
    }

    fn parse(text: &str) -> Option<Self> {
        let digit = |letter: u8| ALPHABET.iter().position(|known| *known == letter);
        if text.len() != LOG_ID_CHARS {
            return None;
        }
        text.bytes().try_fold(0, |number, letter| Some(number * 62 + digit(letter)? as u64)).map(LogId)
    }
}

impl fmt::Display for LogId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(std::str::from_utf8(&self.letters()).unwrap_or_default())
    }
}

/// A position in a history, after the message at `offset`. Offset 0 is before the first message.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Cursor {
    /// The log id.
    pub log_id: LogId,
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
        Some(Cursor { log_id: LogId::parse(log_id)?, offset })
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.log_id, self.offset)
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

/// Messages that a connected subscriber has missed.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Gap {
    /// Delivery continues after this cursor, if the channel has a history.
    pub(crate) cursor: Option<Cursor>,
    /// The number of lost messages, if it is known.
    pub(crate) lost: Option<u64>,
    /// After a reset of a shared history: the cursor up to which the subscriber already has the messages that follow.
    pub(crate) translated: Option<Cursor>,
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
        Since::read(text).ok()
    }

    /// Like [`parse`](Self::parse). The error says what the value must be.
    pub(crate) fn read(text: &str) -> Result<Self, String> {
        let text = text::value(text);
        if let Some(cursor) = Cursor::parse(text) {
            return Ok(Since::Cursor(cursor));
        }
        match text.strip_prefix('-').and_then(text::whole) {
            Some(count) => Ok(Since::Last(count)),
            None if text.eq_ignore_ascii_case("now") => Ok(Since::Now),
            None if text.eq_ignore_ascii_case("all") => Ok(Since::All),
            None => duration::millis(text).map(Since::Age).map_err(|error| error.expected(Since::ALLOWED).into()),
        }
    }

    /// Like [`parse`](Self::parse), but also accepts an RFC 3339 time, which becomes an age. `now` is the time since the Unix epoch, or
    /// zero if it is unknown.
    ///
    /// # Errors
    /// What the value must be.
    pub fn parse_at(text: &str, now: Duration) -> Result<Self, String> {
        let age = || u64::try_from(now.saturating_sub(parse_rfc_3339(text::value(text))?).as_millis()).ok();
        match Since::read(text) {
            Err(allowed) if !now.is_zero() => age().map(Since::Age).ok_or_else(|| format!("{allowed}, or {TIME}")),
            result => result,
        }
    }

    /// Parses `Last-Event-ID`. An invalid value is treated as a cursor of another log, because browsers send the header
    /// automatically and stop reconnecting after an error response.
    pub fn of_last_event_id(text: &str) -> Self {
        Cursor::parse(text.trim()).map_or(Since::Nowhere, Since::Cursor)
    }

    /// Returns how many messages a reader of the whole history no longer gets if it begins at `start`. Zero for other positions.
    pub(crate) fn evicted_before(self, start: Cursor) -> u64 {
        if self == Since::All { start.offset } else { 0 }
    }

    /// Returns whether the subscriber supplied a cursor, valid or not.
    pub fn is_cursor(self) -> bool {
        matches!(self, Since::Cursor(_) | Since::Nowhere)
    }
}

/// Describes a time, for error messages.
pub(crate) const TIME: &str = "a time such as 2026-01-31T12:00:00Z";

/// Parses an RFC 3339 time into the time since the Unix epoch.
pub(crate) fn parse_rfc_3339(text: &str) -> Option<Duration> {
    // `humantime` reads only UTC, so the offset is applied here. `jiff` refuses valid times, such as the last day of 9999.
    let utc = |time: &str| humantime::parse_rfc3339(&format!("{time}Z")).ok()?.duration_since(UNIX_EPOCH).ok();
    let text = Some(text).filter(|text| text.is_ascii())?.to_ascii_uppercase();
    if let Some(time) = text.strip_suffix('Z') {
        return utc(time);
    }
    let (time, offset) = text.split_at_checked(text.len().checked_sub("+00:00".len())?)?;
    let (sign, offset) = offset.split_at_checked(1)?;
    let (time, offset) = (utc(time)?, utc(&format!("1970-01-01T{offset}:00"))?);
    match sign {
        "+" => Some(time.saturating_sub(offset)),
        "-" => Some(time + offset),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn since_accepts_only_the_documented_forms() {
        let cursor = Cursor { log_id: LogId::parse("q8Zt1LmC").unwrap(), offset: 184 };
        for (text, wanted) in [
            ("q8Zt1LmC-184", Some(Since::Cursor(cursor))),
            (" q8Zt1LmC-0\r\n", Some(Since::Cursor(Cursor { offset: 0, ..cursor }))),
            ("now", Some(Since::Now)),
            ("ALL", Some(Since::All)),
            ("-5", Some(Since::Last(5))),
            ("30s", Some(Since::Age(30_000))),
            ("10m", Some(Since::Age(600_000))),
            ("1500ms", Some(Since::Age(1_500))),
            ("1500", None),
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

    #[test]
    fn a_time_becomes_an_age_and_a_timestamp_is_rejected() {
        // 2026-01-31T12:00:00Z
        let parse = |text| Since::parse_at(text, Duration::from_secs(1_769_860_800));
        for (text, age) in [
            ("2026-01-31T11:59:00Z", 60_000),
            ("2026-01-31t11:59:59.750z", 250),
            ("2026-01-31T13:29:00+01:30", 60_000),
            ("2026-01-31T06:59:00.000000-05:00", 60_000),
            ("2030-01-01T00:00:00Z", 0),
            ("30d", 2_592_000_000),
            ("1769860000ms", 1_769_860_000),
        ] {
            assert_eq!(parse(text), Ok(Since::Age(age)), "{text}");
        }
        for timestamp in ["1769860000", "1769860000.25", "1769860000000", "1769860000000000", "1769860900000000000"] {
            assert!(parse(timestamp).unwrap_err().contains("with a unit"), "{timestamp}");
        }
        for invalid in ["2026-01-31", "2026-01-31T12:00:00", "2026-02-30T12:00:00Z", "2026-01-31T12:00:00+25:00", "é"]
        {
            assert!(parse(invalid).unwrap_err().starts_with("a cursor"), "{invalid}");
        }
        assert!(Since::parse_at("2026-01-31T11:59:00Z", Duration::ZERO).is_err(), "without a clock");
    }

    proptest! {
        #[test]
        fn no_time_causes_a_panic(text in "[0-9]{4}-[01][0-9]-[0-3][0-9]T[0-2][0-9]:[0-6][0-9]:[0-6][0-9][.0-9Z:+ é-]{0,30}") {
            prop_assert!(matches!(Since::parse_at(&text, Duration::from_secs(1)), Ok(Since::Age(_)) | Err(_)));
        }

        #[test]
        fn cursor_round_trips(bits in any::<u64>(), offset in any::<u64>()) {
            let cursor = Cursor { log_id: LogId::of_bits(bits), offset };
            let text = cursor.to_string();
            prop_assert!(text.len() <= 64 && text.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-'));
            prop_assert_eq!(Cursor::parse(&text), Some(cursor));
            prop_assert_eq!(LogId::of_bits(cursor.log_id.bits()), cursor.log_id);
        }

        #[test]
        fn only_canonical_cursors_parse(text in "\\PC{0,30}") {
            if let Some(cursor) = Cursor::parse(&text) {
                prop_assert_eq!(cursor.to_string(), text);
            }
        }
    }
}
