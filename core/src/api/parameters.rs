//! Reads query parameters. An error names the parameter and its value.

use std::time::Duration;

use super::problem::{Problem, malformed};
use crate::base::duration;
use crate::base::text::{self, is_same_name, shorten};
use crate::codec::http::Query;

/// Reads a boolean. The name alone, as in `?force`, means true. Returns `None` if the parameter is missing.
pub(crate) fn switch(query: Query<'_>, name: &str) -> Result<Option<bool>, Problem> {
    read(query, name, "true or false", |text| if text.is_empty() { Some(true) } else { text::switch(text) })
}

/// Reads two booleans. A query that has neither is searched only once.
pub(crate) fn switches(query: Query<'_>, names: [&str; 2]) -> Result<[Option<bool>; 2], Problem> {
    if !query.names().any(|given| names.iter().any(|name| is_same_name(&given, name))) {
        return Ok([None; 2]);
    }
    let [first, second] = names.map(|name| switch(query, name));
    Ok([first?, second?])
}

/// Reads a non-negative integer. Returns `None` if the parameter is missing or empty.
pub(crate) fn whole(query: Query<'_>, name: &str) -> Result<Option<u64>, Problem> {
    let number = |text: &str| match text {
        "" => Some(None),
        // A number that overflows exceeds every limit anyway.
        digits if digits.bytes().all(|b| b.is_ascii_digit()) => Some(Some(digits.parse().unwrap_or(u64::MAX))),
        other => text::whole(other).map(Some),
    };
    Ok(read(query, name, "a whole number", number)?.flatten())
}

/// Reads milliseconds, or a duration such as `20s`. Returns `None` if the parameter is missing or empty.
pub(crate) fn span(query: Query<'_>, name: &str) -> Result<Option<Duration>, Problem> {
    let given = query.first(name).unwrap_or_default();
    let Some(given) = Some(text::value(&given)).filter(|given| !given.is_empty()) else { return Ok(None) };
    let span = duration::wait_millis(given).map(|millis| Some(Duration::from_millis(millis)));
    span.map_err(|error| invalid(name, given, &error.expected("milliseconds or a duration such as \"20s\"")))
}

/// Reads one of two words and returns its index, or `None` if the parameter is missing or empty.
pub(crate) fn choice(query: Query<'_>, name: &str, words: [&str; 2]) -> Result<Option<usize>, Problem> {
    let allowed = words.join(" or ");
    let place = |text: &str| match text {
        "" => Some(None),
        text => words.iter().position(|word| is_same_name(word, text)).map(Some),
    };
    Ok(read(query, name, &allowed, place)?.flatten())
}

/// Reads a parameter. `allowed` describes the valid values for the error.
pub(super) fn read<T>(
    query: Query<'_>,
    name: &str,
    allowed: &str,
    read: impl Fn(&str) -> Option<T>,
) -> Result<Option<T>, Problem> {
    let Some(given) = query.first(name) else { return Ok(None) };
    let given = text::value(&given);
    read(given).ok_or_else(|| invalid(name, given, allowed)).map(Some)
}

/// The error for a parameter whose value is not what is `allowed`.
pub(super) fn invalid(name: &str, given: &str, allowed: &str) -> Problem {
    Problem::bad_request(format!("The parameter \"{name}\" is {:?}; it must be {allowed}.", shorten(given)))
}

pub(super) fn invalid_field(name: &str, allowed: &str) -> Problem {
    malformed(format!("The field \"{name}\" must be {allowed}.")).public()
}

/// The value of an option that may be in the query or in the body.
pub(super) fn either<T: PartialEq>(name: &str, parameter: Option<T>, field: Option<T>) -> Result<Option<T>, Problem> {
    match (parameter, field) {
        (Some(parameter), Some(field)) if parameter != field => {
            Err(malformed(format!("The query and the body have different values for \"{name}\".")))
        }
        (parameter, field) => Ok(parameter.or(field)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_boolean_spellings_are_accepted() {
        for (query, wanted) in [
            ("pull=False", Some(false)),
            ("pull=no", Some(false)),
            ("Pull=0&pull=1", Some(false)),
            ("pull=ON", Some(true)),
            ("pull=", Some(true)),
            ("pull", Some(true)),
            ("push=no", None),
        ] {
            assert_eq!(switch(Query::new(query), "pull"), Ok(wanted), "{query}");
        }
        let problem = switch(Query::new("pull=never"), "pull").unwrap_err();
        assert_eq!(
            (problem.status.as_u16(), &*problem.detail),
            (400, r#"The parameter "pull" is "never"; it must be true or false."#)
        );
    }

    #[test]
    fn a_number_must_be_an_integer_or_the_error_names_it() {
        for (query, wanted) in
            [("n=7.0", Some(7)), ("n=", None), ("", None), ("n=99999999999999999999", Some(u64::MAX))]
        {
            assert_eq!(whole(Query::new(query), "n"), Ok(wanted), "{query}");
        }
        assert!(whole(Query::new("n=1.5"), "n").unwrap_err().detail.contains("\"n\" is \"1.5\""));
    }
}
