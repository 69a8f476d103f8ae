//! The options `delay` and `at`, which say when a task is due.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::fmt::rfc2822::DateTimeParser;
use wrs_storage::protocol::Wait;

use super::duration_field::{DELAY, DELAY_MS_MAX};
use super::problem::{Problem, malformed};
use crate::base::text::{self, shorten};
use crate::codec::http::Query;

/// Parses a time with an offset into milliseconds since 1970. Earlier times are 0.
fn parse_time(given: &str) -> Result<u64, Problem> {
    let mut time = text::value(given).to_owned();
    // In a query, an unencoded plus sign arrives as a space.
    if let Some((start, offset)) = time.rsplit_once(' ').filter(|(start, _)| start.contains(':')) {
        time = format!("{}{}{offset}", start.trim_end(), if offset.starts_with(['+', '-', 'Z']) { "" } else { "+" });
    }
    let time = time.parse::<Timestamp>().or_else(|_| DateTimeParser::new().parse_timestamp(text::value(given)));
    let time = time.map_err(|_| {
        let lacks_offset = text::value(given).parse::<DateTime>().is_ok();
        let needed = if lacks_offset { "a time with an offset" } else { "a time in the format of RFC 3339" };
        malformed(format!(
            "The option \"at\" is {:?}; it must be {needed}, such as \"2027-01-31T12:00:00Z\" or \
             \"2027-01-31T13:00:00+01:00\".",
            shorten(text::value(given))
        ))
    })?;
    Ok(u64::try_from(u128::try_from(time.as_nanosecond()).unwrap_or(0).div_ceil(1_000_000)).unwrap_or(u64::MAX))
}

fn combine(delay_ms: Option<u64>, at: Option<u64>) -> Result<Option<Wait>, Problem> {
    match (delay_ms, at) {
        (Some(_), Some(_)) => {
            Err(malformed("The options \"delay\" and \"at\" exclude each other. Remove one.").public())
        }
        _ => Ok(delay_ms.map(Wait::For).or(at.map(Wait::Until))),
    }
}

/// Reads the query parameters. An empty one counts as missing.
pub(crate) fn in_query(query: Query<'_>) -> Result<Option<Wait>, Problem> {
    let at = query.first("at").filter(|at| !text::value(at).is_empty());
    combine(DELAY.in_query(query)?, at.as_deref().map(parse_time).transpose()?)
}

/// Reads the values of the fields.
#[inline]
pub(crate) fn in_fields(delay: Option<&str>, at: Option<&str>) -> Result<Option<Wait>, Problem> {
    if delay.is_none() && at.is_none() {
        return Ok(None);
    }
    combine(DELAY.in_field(delay)?, at.map(parse_time).transpose()?)
}

/// Refuses a time that is too far ahead of `now`, in milliseconds since 1970.
pub(crate) fn check_time(time: u64, now: u64) -> Result<(), Problem> {
    if time.saturating_sub(now) > DELAY_MS_MAX {
        return Err(malformed("The option \"at\" must be at most 366 days ahead.").public());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_read_as_people_write_it_and_needs_an_offset() {
        for written in [
            "2027-01-15T08:00:00Z",
            "\"2027-01-15t08:00:00.000z\"",
            "2027-01-15T09:00:00+01:00",
            "2027-01-15T09:00:00 01:00",
            "2027-01-15 09:00:00 +01:00",
            "2027-01-15 03:00:00-05:00",
            "2027-01-15T07:59:59.999001Z",
            "Fri, 15 Jan 2027 08:00:00 GMT",
        ] {
            assert_eq!(parse_time(written), Ok(1_800_000_000_000), "{written}");
        }
        assert_eq!(parse_time("0001-01-01T00:00:00Z"), Ok(0));
        for written in ["2027-01-15T08:00:00", "2027-01-15 08:00", "2027-01-15", "1800000000000", "10m", "", "é: é"] {
            assert!(parse_time(written).is_err(), "{written}");
        }
    }

    #[test]
    fn only_a_time_without_an_offset_is_told_that_it_needs_one() {
        let error_of = |written| format!("{:?}", parse_time(written).unwrap_err());
        assert!(error_of("2027-01-15 08:00:00").contains("with an offset"));
        for written in ["2027-01-15 08:00:00 +0000 UTC", "2027-01-15 08:00:00 UTC"] {
            assert!(error_of(written).contains("RFC 3339"), "{written}");
        }
    }
}
