//! The field `Retry-After` (RFC 9110 section 10.2.3): seconds, or a date.

use std::time::Duration;

const MONTHS: [&str; 12] = ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];

/// How long it asks to wait. `wall` is the time of day in milliseconds since 1970. `None` if it cannot be read.
pub fn retry_after(text: &str, wall: u64) -> Option<Duration> {
    let text = text.trim();
    if text.bytes().all(|digit| digit.is_ascii_digit()) {
        return text.parse().ok().map(Duration::from_secs);
    }
    let then = date(text)?;
    Some(Duration::from_secs(then).saturating_sub(Duration::from_millis(wall)))
}

/// Reads `Sun, 06 Nov 1994 08:49:37 GMT`, in seconds since 1970.
fn date(text: &str) -> Option<u64> {
    let mut words = text.split_once(", ")?.1.split(' ');
    let day: u64 = words.next()?.parse().ok().filter(|day| (1..=31).contains(day))?;
    let month = words.next()?;
    let month = MONTHS.iter().position(|name| *name == month)? as u64;
    let year: u64 = words.next()?.parse().ok().filter(|year| (1970..=9999).contains(year))?;
    let mut time = words.next()?.split(':').map(|part| part.parse::<u64>().ok().filter(|part| *part <= 60));
    let (hour, minute, second) = (time.next()??, time.next()??, time.next()??);
    (words.next()? == "GMT" && words.next().is_none()).then_some(())?;
    // Years are counted from March, so that the day that some have more is their last.
    let (year, month) = if month < 2 { (year - 1, month + 10) } else { (year, month - 2) };
    let days = 365 * year + year / 4 - year / 100 + year / 400 + (153 * month + 2) / 5 + day - 1;
    // The first of March of the year 0 was 719,468 days before 1970.
    Some(((days.checked_sub(719_468)? * 24 + hour) * 60 + minute) * 60 + second)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::base::time::http_date;

    #[test]
    fn seconds_and_dates_are_understood() {
        assert_eq!(retry_after(" 120 ", 5), Some(Duration::from_secs(120)));
        assert_eq!(date("Sun, 06 Nov 1994 08:49:37 GMT"), Some(784_111_777));
        let wait = retry_after("Sun, 06 Nov 1994 08:49:37 GMT", 784_111_770_500);
        assert_eq!(wait, Some(Duration::from_millis(6_500)));
        assert_eq!(retry_after("Sun, 06 Nov 1994 08:49:37 GMT", u64::MAX), Some(Duration::ZERO));
        for other in ["soon", "-1", "1.5", "Sun, 06 Nov 1994", "Sun, 00 Nov 1994 08:49:37 GMT", "99999999999999999999"]
        {
            assert_eq!(retry_after(other, 0), None, "{other}");
        }
    }

    proptest! {
        #[test]
        fn every_date_that_is_written_is_read(seconds in 0..250_000_000_000u64) {
            prop_assert_eq!(date(&http_date(Duration::from_secs(seconds))), Some(seconds));
        }
    }
}
