//! Monotonic time, which the host reads and passes in, and the texts of wall-clock times.
//!
//! This crate never reads a clock. Hosts use `CLOCK_BOOTTIME` where available, so that time spent suspended counts.
//! Simulations derive the time from their seed.

use std::borrow::Cow;
use std::fmt;
use std::num::NonZeroU64;
use std::ops::{Add, Sub};
use std::time::Duration;

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::fmt::{rfc2822, temporal};
use jiff::tz::TimeZoneDatabase;

/// A point in monotonic time, in nanoseconds since an origin that is fixed for one process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Time(
    // Offset by one so that `Option<Time>` is also eight bytes. Every connection stores several.
    NonZeroU64,
);

impl Time {
    /// The origin.
    pub const ZERO: Time = Time(NonZeroU64::MIN);
    /// The latest time. Deadlines that are never reached saturate to it.
    pub const MAX: Time = Time(NonZeroU64::MAX);

    /// Returns the time `nanos` nanoseconds after the origin. The last two values both map to [`Time::MAX`].
    pub const fn from_nanos(nanos: u64) -> Self {
        Time(NonZeroU64::MIN.saturating_add(nanos))
    }

    /// Returns the time `millis` milliseconds after the origin, saturating at [`Time::MAX`].
    pub const fn from_millis(millis: u64) -> Self {
        Time::from_nanos(millis.saturating_mul(1_000_000))
    }

    /// Returns the nanoseconds since the origin.
    pub const fn as_nanos(self) -> u64 {
        if self.0.get() == u64::MAX { u64::MAX } else { self.0.get() - 1 }
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later.
    pub const fn since(self, earlier: Time) -> Duration {
        Duration::from_nanos(self.as_nanos().saturating_sub(earlier.as_nanos()))
    }
}

impl Default for Time {
    fn default() -> Self {
        Time::ZERO
    }
}

/// Returns the earlier of two deadlines, where `None` is never.
#[inline]
pub fn earlier(one: Option<Time>, other: Option<Time>) -> Option<Time> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.min(other)),
        _ => one.or(other),
    }
}

impl Add<Duration> for Time {
    type Output = Time;

    /// Saturates at [`Time::MAX`], which means never.
    fn add(self, rhs: Duration) -> Time {
        let nanos = u64::try_from(rhs.as_nanos()).unwrap_or(u64::MAX);
        Time(self.0.saturating_add(nanos))
    }
}

impl Sub<Duration> for Time {
    type Output = Time;

    /// Saturates at [`Time::ZERO`].
    fn sub(self, rhs: Duration) -> Time {
        let nanos = u64::try_from(rhs.as_nanos()).unwrap_or(u64::MAX);
        Time::from_nanos(self.as_nanos().saturating_sub(nanos))
    }
}

impl fmt::Debug for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:09}s", self.as_nanos() / 1_000_000_000, self.as_nanos() % 1_000_000_000)
    }
}

/// Formats a Unix time as RFC 3339, in UTC with milliseconds. It saturates in the year 9999.
pub fn rfc_3339(since_epoch: Duration) -> String {
    format!("{:.3}", Timestamp::UNIX_EPOCH.checked_add(since_epoch).unwrap_or(Timestamp::MAX))
}

/// Restores the plus sign of a time's offset, which a query or a form has turned into a space.
pub(crate) fn restore_plus(text: &str) -> Cow<'_, str> {
    match text.rsplit_once(' ') {
        Some((start, offset)) if start.contains(':') && offset.starts_with(|c: char| c.is_ascii_digit()) => {
            format!("{start}+{offset}").into()
        }
        _ => text.into(),
    }
}

/// The start of the year 2000, in seconds since 1970.
const YEAR_2000: i64 = 946_684_800;

/// Parses the time at which a task is due, into milliseconds since 1970.
///
/// # Errors
/// The error continues the sentence "It must be".
pub fn parse_due(text: &str) -> Result<u64, &'static str> {
    // Ruby writes a space before the offset.
    let joined = match text.rsplit_once(' ') {
        Some((start, offset)) if start.contains(':') && offset.starts_with(['+', '-', 'Z']) => {
            Cow::Owned(format!("{}{offset}", start.trim_end()))
        }
        _ => text.into(),
    };
    let Ok(time) = joined.parse::<Timestamp>().or_else(|_| rfc2822::DateTimeParser::new().parse_timestamp(text)) else {
        return Err(match text.parse::<DateTime>() {
            Ok(_) => r#"a time with an offset, such as "2027-01-31T12:00:00Z" or "2027-01-31T13:00:00+01:00""#,
            Err(_) => {
                r#"a time in the format of RFC 3339, such as "2027-01-31T12:00:00Z" or "2027-01-31T13:00:00+01:00""#
            }
        });
    };
    // RFC 9557 marks a time zone with `!` if it must agree with the offset.
    let zoned = || temporal::DateTimeParser::new().parse_zoned_datetime_with(&TimeZoneDatabase::bundled(), &*joined);
    if joined.contains("[!") && zoned().is_err() {
        return Err("a time whose offset is that of its time zone");
    }
    // An earlier one is an unset variable, or seconds that were taken for milliseconds.
    if time.as_second() < YEAR_2000 {
        return Err("a time in the year 2000 or later");
    }
    Ok(u64::try_from(time.as_nanosecond().unsigned_abs().div_ceil(1_000_000)).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_due_time_is_read_as_people_write_it() {
        for written in [
            "2027-01-15T08:00:00Z",
            "2027-01-15t08:00:00.000z",
            "2027-01-15T09:00:00+01:00",
            "2027-01-15 09:00:00 +01:00",
            "2027-01-15 09:00:00 +0100",
            "2027-01-15 03:00:00-05:00",
            "2027-01-15T07:59:59.999001Z",
            "2027-01-15T17:00:00+09:00[!Asia/Tokyo]",
            "Fri, 15 Jan 2027 08:00:00 GMT",
        ] {
            assert_eq!(parse_due(written), Ok(1_800_000_000_000), "{written}");
            assert_eq!(parse_due(&restore_plus(&written.replace('+', " "))), Ok(1_800_000_000_000), "{written}");
        }
        assert_eq!(parse_due("2000-01-01T00:00:00Z"), Ok(946_684_800_000));
    }

    #[test]
    fn an_invalid_due_time_is_told_its_cause() {
        for (cause, texts) in [
            ("with an offset", &["2027-01-15T08:00:00", "2027-01-15 08:00", "2027-01-15"][..]),
            ("RFC 3339", &["1800000000000", "10m", "", "é: é", "2027-01-15 08:00:00 01:00"]),
            ("RFC 3339", &["2027-01-15 08:00:00 +0000 UTC", "2027-01-15 08:00:00 UTC"]),
            ("its time zone", &["2027-01-15T09:00:00+02:00[!Asia/Tokyo]"]),
            ("year 2000", &["1999-12-31T23:59:59Z", "1970-01-21T20:00:00Z", "0001-01-01T00:00:00Z"]),
        ] {
            for text in texts {
                assert!(parse_due(text).unwrap_err().contains(cause), "{text}");
            }
        }
    }

    #[test]
    fn optional_time_is_eight_bytes_and_round_trips() {
        assert_eq!(size_of::<Option<Time>>(), 8);
        for nanos in [0, 1, 1 << 63, u64::MAX - 2, u64::MAX] {
            assert_eq!(Time::from_nanos(nanos).as_nanos(), nanos);
        }
        assert_eq!(earlier(earlier(None, Some(Time::MAX)), Some(Time::default())), Some(Time::ZERO));
    }

    #[test]
    fn formats_rfc_3339() {
        let at = |seconds: u64, millis: u64| rfc_3339(Duration::from_millis(seconds * 1000 + millis));
        assert_eq!(at(0, 0), "1970-01-01T00:00:00.000Z");
        assert_eq!(at(951_782_400, 7), "2000-02-29T00:00:00.007Z");
        assert_eq!(at(1_795_240_799, 999), "2026-11-21T05:59:59.999Z");
        assert_eq!(rfc_3339(Duration::from_nanos(999_999_999)), "1970-01-01T00:00:00.999Z");
        assert!(rfc_3339(Duration::MAX).starts_with("9999-12-"));
    }

    #[test]
    fn addition_saturates() {
        assert_eq!(Time::from_nanos(5) + Duration::MAX, Time::MAX);
        assert_eq!(Time::from_millis(u64::MAX), Time::MAX);
    }

    #[test]
    fn since_saturates_at_zero() {
        assert_eq!(Time::ZERO.since(Time::MAX), Duration::ZERO);
        assert_eq!(Time::from_millis(3).since(Time::from_millis(1)), Duration::from_millis(2));
    }
}
