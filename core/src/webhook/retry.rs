//! Parses the `Retry-After` header (RFC 9110 section 10.2.3), which holds a number of seconds or a date.

use std::time::{Duration, UNIX_EPOCH};

/// Returns the requested delay, or `None` if `text` is invalid. `wall` is the current time in milliseconds since 1970.
pub(crate) fn retry_after(text: &str, wall: u64) -> Option<Duration> {
    let text = text.trim();
    if text.bytes().all(|digit| digit.is_ascii_digit()) {
        return text.parse().ok().map(Duration::from_secs);
    }
    let then = httpdate::parse_http_date(text).ok()?.duration_since(UNIX_EPOCH).ok()?;
    Some(then.saturating_sub(Duration::from_millis(wall)))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn seconds_and_dates_are_understood() {
        assert_eq!(retry_after(" 120 ", 5), Some(Duration::from_secs(120)));
        for date in ["Sun, 06 Nov 1994 08:49:37 GMT", "Sunday, 06-Nov-94 08:49:37 GMT", "Sun Nov  6 08:49:37 1994"] {
            assert_eq!(retry_after(date, 784_111_770_500), Some(Duration::from_millis(6_500)), "{date}");
        }
        assert_eq!(retry_after("Sun, 06 Nov 1994 08:49:37 GMT", u64::MAX), Some(Duration::ZERO));
        for other in ["soon", "-1", "1.5", "Sun, 06 Nov 1994", "Sun, 00 Nov 1994 08:49:37 GMT", "99999999999999999999"]
        {
            assert_eq!(retry_after(other, 0), None, "{other}");
        }
    }

    proptest! {
        #[test]
        fn every_formatted_date_is_parsed(seconds in 0..250_000_000_000u64) {
            let time = Duration::from_secs(seconds);
            prop_assert_eq!(retry_after(&httpdate::fmt_http_date(UNIX_EPOCH + time), 0), Some(time));
        }
    }
}
