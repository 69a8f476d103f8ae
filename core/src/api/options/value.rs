//! Converts what a client has written for an option into the option's type. An error names the option.

use std::borrow::Cow;
use std::time::Duration;

use serde_json::value::RawValue;

use super::declaration::{Bounds, Kind, Opt};
use crate::api::problem::{Problem, malformed};
use crate::base::text::{self, shorten};
use crate::base::{duration, time};
use crate::codec::http::{Query, decode_parameter};
use crate::codec::members;

/// A value as it was sent. Those of a query and a form are still percent-encoded.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Written<'r> {
    Parameter(&'r str),
    FormField(&'r str),
    /// In a request's body, where an empty string is like an empty field of a form.
    BodyField(&'r RawValue),
    /// In a frame or an entry of a batch, where an empty string is a value.
    MessageField(&'r RawValue),
}

impl<'r> Written<'r> {
    pub(super) fn is_parameter(self) -> bool {
        matches!(self, Written::Parameter(_))
    }

    /// What errors call it.
    pub(super) fn noun(self) -> &'static str {
        if self.is_parameter() { "parameter" } else { "field" }
    }

    #[inline]
    pub(super) fn json(self) -> Option<&'r RawValue> {
        match self {
            Written::Parameter(_) | Written::FormField(_) => None,
            Written::BodyField(json) | Written::MessageField(json) => Some(json),
        }
    }

    #[inline]
    pub(super) fn is_null(self) -> bool {
        self.json().is_some_and(|json| json.get() == "null")
    }

    /// The decoded text, or the JSON of a value that is not a string.
    pub(super) fn text(self) -> Cow<'r, str> {
        match self {
            Written::Parameter(encoded) | Written::FormField(encoded) => decode_parameter(encoded),
            Written::BodyField(json) | Written::MessageField(json) => {
                members::string(json).unwrap_or(Cow::Borrowed(json.get()))
            }
        }
    }
}

/// The error for a parameter whose value is not what is `allowed`.
pub(crate) fn invalid_parameter(name: &str, given: &str, allowed: &str) -> Problem {
    Problem::bad_request(format!("The parameter \"{name}\" is {:?}; it must be {allowed}.", shorten(given)))
}

/// What a request has for one option.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Value<'r> {
    pub(super) option: &'static Opt,
    pub(super) parameter: Option<Written<'r>>,
    pub(super) field: Option<Written<'r>>,
}

/// See [`Value::switch_or`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SwitchOrWord {
    Switch(bool),
    Word,
}

impl Opt {
    /// Looks up one parameter, for a parser that serves several routes or needs no other option.
    pub(crate) fn in_query<'r>(&'static self, query: Query<'r>) -> Value<'r> {
        Value { option: self, parameter: query.first_encoded(self.name).map(Written::Parameter), field: None }
    }
}

impl<'r> Value<'r> {
    /// Applies `convert` to the parameter and to the field, which must agree. Returns `None` if both count as missing.
    #[inline]
    fn read<T: PartialEq>(
        self,
        convert: impl Fn(Written<'r>, Cow<'r, str>) -> Result<T, Problem>,
    ) -> Result<Option<T>, Problem> {
        let read = |written: Option<Written<'r>>| {
            written.and_then(|written| Some(convert(written, self.text_of(written)?))).transpose()
        };
        match (read(self.parameter)?, read(self.field)?) {
            (Some(parameter), Some(field)) if parameter != field => {
                Err(malformed(format!("The query and the body have different values for \"{}\".", self.option.name)))
            }
            (parameter, field) => Ok(parameter.or(field)),
        }
    }

    /// Returns `None` if the value counts as missing.
    fn text_of(self, written: Written<'r>) -> Option<Cow<'r, str>> {
        let text = written.text();
        let is_missing = match (written, self.option.kind) {
            _ if written.is_null() => true,
            _ if self.option.needs_value => false,
            (Written::MessageField(_), _) | (Written::Parameter(_), Kind::Switch) => false,
            (Written::Parameter(_), Kind::Count(_) | Kind::Duration(_) | Kind::Wait(_)) => {
                text::value(&text).is_empty()
            }
            _ => text.is_empty(),
        };
        (!is_missing).then_some(text)
    }

    #[cold]
    fn invalid(self, written: Written, allowed: &str) -> Problem {
        match written {
            Written::Parameter(_) => invalid_parameter(self.option.name, text::value(&written.text()), allowed),
            _ => malformed(format!("The field \"{}\" must be {allowed}.", self.option.name)).public(),
        }
    }

    /// The text, unchanged.
    pub(crate) fn text(self) -> Result<Option<Cow<'r, str>>, Problem> {
        self.read(|written, text| match (written, self.option.kind) {
            // It has become a space, and the advice to escape that would lead to another group.
            (Written::Parameter(encoded) | Written::FormField(encoded), Kind::Group) if encoded.contains('+') => {
                let detail = "A + in \"group\" is ambiguous. Write %2B for a plus sign. For a space, use segment().";
                Err(malformed(detail).public())
            }
            _ => Ok(text),
        })
    }

    pub(crate) fn string(self) -> Result<Option<String>, Problem> {
        Ok(self.text()?.map(Cow::into_owned))
    }

    /// Converts the text with `parse`. `allowed` describes the valid values for the error.
    pub(crate) fn parse<T: PartialEq>(
        self,
        allowed: &str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Result<Option<T>, Problem> {
        let parsed = self.read(|written, text| match text::value(&text) {
            "" if written.is_parameter() => Ok(None),
            text => parse(text).map(Some).ok_or_else(|| self.invalid(written, allowed)),
        });
        parsed.map(Option::flatten)
    }

    /// Returns the one of two words that was given.
    pub(crate) fn choice(self, words: [&'static str; 2]) -> Result<Option<&'static str>, Problem> {
        self.parse(&words.join(" or "), |text| words.into_iter().find(|word| text::is_same_name(word, text)))
    }

    pub(crate) fn switch(self) -> Result<Option<bool>, Problem> {
        debug_assert!(matches!(self.option.kind, Kind::Switch), "{} is not a boolean", self.option.name);
        self.read(|written, text| match text::value(&text) {
            "" if written.is_parameter() => Ok(true),
            text => text::switch(text).ok_or_else(|| self.invalid(written, "true or false")),
        })
    }

    /// Reads a boolean that may also be a `word`. `allowed` describes the valid values for the error.
    pub(crate) fn switch_or(self, word: &str, allowed: &str) -> Result<Option<SwitchOrWord>, Problem> {
        self.read(|written, text| match text::value(&text) {
            "" if written.is_parameter() => Ok(SwitchOrWord::Switch(true)),
            text if text::is_same_name(word, text) => Ok(SwitchOrWord::Word),
            text => text::switch(text).map(SwitchOrWord::Switch).ok_or_else(|| self.invalid(written, allowed)),
        })
    }

    /// Reads a boolean that defaults to false.
    pub(crate) fn is_on(self) -> Result<bool, Problem> {
        Ok(self.switch()? == Some(true))
    }

    /// Reads a count, a duration in milliseconds, or a time in milliseconds since 1970.
    pub(crate) fn number(self) -> Result<Option<u64>, Problem> {
        let number = self.unclamped()?;
        Ok(match self.option.kind {
            Kind::Count(Bounds { min, max, .. }) | Kind::Wait(Bounds { min, max, .. }) => {
                number.map(|number| number.clamp(min, max))
            }
            _ => number,
        })
    }

    pub(crate) fn duration(self) -> Result<Option<Duration>, Problem> {
        Ok(self.number()?.map(Duration::from_millis))
    }

    pub(super) fn unclamped(self) -> Result<Option<u64>, Problem> {
        self.read(|written, text| {
            let text = text::value(&text);
            let (number, bounds, any) = match self.option.kind {
                Kind::Count(bounds) => (count(text), bounds, "a whole number"),
                Kind::Duration(bounds) => (duration::millis(text), bounds, "a duration such as \"20s\""),
                Kind::Wait(bounds) => {
                    (duration::wait_millis(text), bounds, "milliseconds or a duration such as \"20s\"")
                }
                kind => {
                    debug_assert!(matches!(kind, Kind::Time), "{} is not a number", self.option.name);
                    return self.time(written, text);
                }
            };
            let range = if bounds.allowed.is_some() { bounds.min..=bounds.max } else { 0..=u64::MAX };
            duration::within(number, &range)
                .map_err(|error| self.invalid(written, &error.expected(bounds.allowed.unwrap_or(any))))
        })
    }

    fn time(self, written: Written, text: &str) -> Result<u64, Problem> {
        let restored = if written.json().is_none() { time::restore_plus(text) } else { text.into() };
        time::parse_due(&restored).map_err(|needed| {
            malformed(format!("The option \"{}\" is {:?}; it must be {needed}.", self.option.name, shorten(text)))
        })
    }
}

fn count(text: &str) -> Result<u64, duration::DurationError> {
    // A number that overflows exceeds every limit anyway.
    let overflows = || !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    text::whole(text).or_else(|| overflows().then_some(u64::MAX)).ok_or(duration::DurationError::Invalid)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PULL: Opt = Opt::new("pull", Kind::Switch);
    const N: Opt = Opt::new("n", Kind::Count(Bounds { min: 0, max: u64::MAX, allowed: None }));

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
            assert_eq!(PULL.in_query(Query::new(query)).switch(), Ok(wanted), "{query}");
        }
        let problem = PULL.in_query(Query::new("pull=never")).switch().unwrap_err();
        assert_eq!(
            (problem.status.as_u16(), &*problem.detail),
            (400, r#"The parameter "pull" is "never"; it must be true or false."#)
        );
    }

    #[test]
    fn a_number_must_be_an_integer_or_the_error_names_it() {
        let read = |query| N.in_query(Query::new(query)).number();
        for (query, wanted) in
            [("n=7.0", Some(7)), ("n=", None), ("", None), ("n=99999999999999999999", Some(u64::MAX))]
        {
            assert_eq!(read(query), Ok(wanted), "{query}");
        }
        assert!(read("n=1.5").unwrap_err().detail.contains("\"n\" is \"1.5\""));
    }
}
