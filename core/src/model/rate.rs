//! The text of a queue's `rate`, such as `600/1m`.

use std::time::Duration;

use wrs_storage::protocol::Rate;

use crate::base::{duration, text};

const COUNT_MAX: u32 = 1_000_000;
const PERIOD_MAX: Duration = Duration::from_secs(30 * 86_400);
pub(super) const ALLOWED: &str = "a count without separators and a duration, such as \"10/s\" or \"600/1m\" with \"m\" \
                                  for minutes (at most 1000000 and \"30d\"), or false";

/// Parses `COUNT/DURATION`. The duration needs a unit, which can be a word, and is 1 of that unit unless it has a number.
pub(super) fn parse(text: &str) -> Option<Rate> {
    // Many locales write a thousand as 1.000.
    let (count, period) = split(text::value(text)).filter(|(count, _)| !count.ends_with(".000"))?;
    let count = u32::try_from(text::whole(count)?).ok().filter(|count| *count <= COUNT_MAX)?;
    let number = if period.starts_with(char::is_alphabetic) { "1" } else { "" };
    let period = duration::parse(&format!("{number}{period}")).ok();
    let period = period.filter(|period| *period <= PERIOD_MAX && period.subsec_nanos().is_multiple_of(1_000_000))?;
    Some(Rate { count: count.try_into().ok()?, period_ms: u32::try_from(period.as_millis()).ok()?.try_into().ok()? })
}

fn split(text: &str) -> Option<(&str, &str)> {
    let at = text.find('/').map(|at| (at, 1)).or_else(|| Some((text.to_ascii_lowercase().find(" per ")?, 5)));
    let (at, length) = at?;
    Some((text.get(..at)?.trim(), text.get(at + length..)?.trim()))
}

/// Formats a rate with the largest unit that is exact.
pub(crate) fn display(Rate { count, period_ms }: Rate) -> String {
    let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1_000, "s")];
    let (millis, unit) =
        units.into_iter().find(|(millis, _)| period_ms.get().is_multiple_of(*millis)).unwrap_or((1, "ms"));
    format!("{count}/{}{unit}", period_ms.get() / millis)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_accepted_as_people_write_them() {
        for (written, shown) in [
            ("10/s", "10/1s"),
            (" 600 / 1MIN ", "600/1m"),
            ("5/min", "5/1m"),
            ("5 per hour", "5/1h"),
            ("3/90 seconds", "3/90s"),
            ("1/250ms", "1/250ms"),
            ("1000000/30d", "1000000/30d"),
        ] {
            assert_eq!(parse(written).map(display).as_deref(), Some(shown), "{written}");
        }
        for invalid in
            ["", "10", "10/", "/s", "10/60", "0/s", "-1/s", "1.5/s", "1/0s", "1/1500us", "1/31d", "1000001/s"]
        {
            assert_eq!(parse(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn ambiguous_rates_are_refused() {
        for ambiguous in ["1000/M", "\"9 PER 2 M\"", "1.000/h", "1/month"] {
            assert_eq!(parse(ambiguous), None, "{ambiguous}");
        }
        for clear in ["1000/m", "1000/MIN", "10/MS", "10.0/s", "1/0.250s", "1/1.5h"] {
            assert!(parse(clear).is_some(), "{clear}");
        }
    }
}
