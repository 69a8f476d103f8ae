//! Parses the durations of files, flags, variables and requests.
//!
//! Some programs count seconds and others milliseconds, so a duration needs a unit. Only the callers of [`wait_millis`] and
//! [`timeout_millis`] accept a bare number.

use std::borrow::Cow;
use std::time::Duration;

use jiff::{Span, SpanRelativeTo};

use super::text;

/// Why a text is not a duration.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DurationError {
    /// This number has no unit.
    NoUnit(String),
    /// The unit is `M`, which other programs read as months.
    CapitalM,
    /// Months and years vary in length.
    Months,
    /// A fraction of days or weeks, which vary in length for `jiff`.
    FractionOfDays,
    /// A fraction has more than nine digits.
    Decimals,
    /// The text starts like a duration, but its notation is not supported.
    Notation,
    /// The text is not a duration at all, or its value is out of range.
    Invalid,
}

impl DurationError {
    /// Continues the sentence "It must be". `allowed` describes the valid values, for an error without a more specific cause.
    pub fn expected<'a>(&self, allowed: &'a str) -> Cow<'a, str> {
        match self {
            Self::NoUnit(number) => format!("a duration with a unit, such as \"{number}s\" or \"{number}ms\"").into(),
            Self::CapitalM => {
                "a duration with \"m\" for minutes or \"30d\" for a month, because \"M\" is ambiguous".into()
            }
            Self::Months => "a duration in days, such as \"30d\", because months and years vary in length".into(),
            Self::FractionOfDays => "a duration in whole days or in hours, such as \"36h\"".into(),
            Self::Decimals => "a duration with at most nine decimals".into(),
            Self::Notation => format!("{allowed}, with a notation like \"1h30m\" or \"PT10M\" for a duration").into(),
            Self::Invalid => allowed.into(),
        }
    }
}

/// Parses 0, or a duration such as `500ms`, `10 min`, `1h30m`, `1.5h` or `PT10M`. A day is 24 hours.
///
/// # Errors
/// The text is ambiguous, malformed or negative.
pub(crate) fn parse(text: &str) -> Result<Duration, DurationError> {
    let text = text::value(text);
    // The packages send one of these with most requests.
    let short = |unit, duration: fn(u64) -> Duration| text.strip_suffix(unit)?.parse().ok().map(duration);
    if let Some(duration) = short("ms", Duration::from_millis).or_else(|| short("s", Duration::from_secs)) {
        return Ok(duration);
    }
    if text.starts_with(|c: char| c.is_ascii_digit()) && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'.')) {
        let is_zero = text::whole(text) == Some(0);
        return if is_zero { Ok(Duration::ZERO) } else { Err(DurationError::NoUnit(text::shorten(text))) };
    }
    let is_iso = text.trim_start_matches('+').starts_with(['P', 'p']);
    if !is_iso && text.split(|c: char| !c.is_alphabetic()).any(|unit| unit == "M") {
        return Err(DurationError::CapitalM);
    }
    // jiff reads `1,000s` as one second.
    if text.split(',').skip(1).any(|rest| !rest.starts_with(' ')) {
        return Err(explain(text));
    }
    let span: Span = text.to_ascii_lowercase().parse().map_err(|error: jiff::Error| match explain(text) {
        DurationError::Notation if error.is_range() => DurationError::Invalid,
        cause => cause,
    })?;
    if span.get_years() != 0 || span.get_months() != 0 {
        return Err(DurationError::Months);
    }
    let duration = span.to_duration(SpanRelativeTo::days_are_24_hours()).ok();
    duration.and_then(|duration| duration.try_into().ok()).ok_or(DurationError::Invalid)
}

/// Finds out why `jiff` cannot read a text.
#[cold]
fn explain(text: &str) -> DurationError {
    let is_digit = |c: char| c.is_ascii_digit();
    if !text.trim_start_matches(['P', 'p', 'T', 't']).starts_with(is_digit) {
        return DurationError::Invalid;
    }
    let fraction = text.split_once('.').map_or("", |(_, fraction)| fraction);
    let unit = fraction.trim_start_matches(is_digit);
    match fraction.len() - unit.len() {
        10.. => DurationError::Decimals,
        1.. if unit.trim_start().starts_with(['d', 'D', 'w', 'W']) => DurationError::FractionOfDays,
        _ => DurationError::Notation,
    }
}

/// Like `parse`, in milliseconds. It rounds up, so that only zero becomes zero.
///
/// # Errors
/// As for `parse`.
pub fn millis(text: &str) -> Result<u64, DurationError> {
    let duration = parse(text)?;
    let whole = duration.as_secs().checked_mul(1_000);
    let fraction = duration.subsec_nanos().div_ceil(1_000_000);
    whole.and_then(|whole| whole.checked_add(fraction.into())).ok_or(DurationError::Invalid)
}

/// For a short wait, and for what the original service defines: a bare number is in milliseconds.
///
/// # Errors
/// As for `parse`.
pub fn wait_millis(text: &str) -> Result<u64, DurationError> {
    text::whole(text).map_or_else(|| millis(text), Ok)
}

/// For one of the server's own timeouts: a bare number from 1,000 on is in milliseconds.
pub(crate) fn timeout_millis(text: &str) -> Result<u64, DurationError> {
    text::whole(text).filter(|number| *number >= 1_000).map_or_else(|| millis(text), Ok)
}

/// For a setting. Responses have milliseconds, so its `current` value passes without a unit.
pub(crate) fn setting_millis(text: &str, current: Option<u64>) -> Result<u64, DurationError> {
    current.filter(|current| text::whole(text) == Some(*current)).map_or_else(|| millis(text), Ok)
}

/// Makes a value outside `range` an error.
///
/// # Errors
/// That of `parsed`, or [`DurationError::Invalid`].
pub fn within(parsed: Result<u64, DurationError>, range: &std::ops::RangeInclusive<u64>) -> Result<u64, DurationError> {
    parsed.and_then(|millis| if range.contains(&millis) { Ok(millis) } else { Err(DurationError::Invalid) })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_spellings_of_common_languages_are_read() {
        for (expected, texts) in [
            (0, &["0", "0.0", "0s", "PT0S"][..]),
            (1, &["1ms", "1MS", "1ns", "0.001s"]),
            (
                600_000,
                &["600000ms", "600s", "600.0s", "600S", "10m", "10 min", "10 Minutes", "10m0s", "PT10M", "pt10m"],
            ),
            (600_000, &[" \"10m\"\n", "0:10:00", "9m59.999873s"]),
            (5_400_000, &["1h30m", "1H 30m", "1.5h", "1 hour, 30 minutes"]),
            (604_800_000, &["7d", "7D", "1w", "P7D", "168h"]),
        ] {
            for text in texts {
                assert_eq!(millis(text), Ok(expected), "{text}");
            }
        }
    }

    #[test]
    fn an_ambiguous_duration_is_refused_with_its_cause() {
        for (cause, texts) in [
            (r#""600s" or "600ms""#, &["600", "\"600\""][..]),
            (r#""1.5s" or "1.5ms""#, &["1.5"]),
            (r#""M" is ambiguous"#, &["1M", "1 M", "1H30M", "1M15d"]),
            ("months and years", &["1mo", "1 Month", "P1M", "p1m", "1y"]),
            ("whole days", &["1.5d", "7.0d", "0.5 weeks", "P1.5D"]),
            ("nine decimals", &["1234.5678901234567ms", "59.99987292289734s"]),
            ("a notation like", &["1.00:00:00", "1,000s", "10:00", "1e-05s"]),
            ("other", &["", "s", "-1", "-1s", "5m ago", "1,000s", "10 0s", "10:00", "1e3", "99999999999999999s"]),
        ] {
            for text in texts {
                assert!(millis(text).unwrap_err().expected("other").contains(cause), "{text}");
            }
        }
    }

    #[test]
    fn a_bare_number_passes_only_where_it_has_one_meaning() {
        assert_eq!((wait_millis("5"), timeout_millis("1000")), (Ok(5), Ok(1_000)));
        assert_eq!((setting_millis("600", Some(600)), setting_millis("1s", Some(600))), (Ok(600), Ok(1_000)));
        assert!(timeout_millis("999").is_err() && setting_millis("601", Some(600)).is_err());
    }

    proptest! {
        #[test]
        fn no_text_panics(text in "\\PC{0,12}|[-+P]?([0-9.,:]{1,20}[ TMwdhmsun]{1,2}){1,3}") {
            _ = millis(&text);
        }
    }
}
