//! Checks the names of a request's options. A recognized mistake is an error, and anything else that is unknown is ignored with a
//! warning. So is a value that was clamped.
//!
//! A request without warnings allocates nothing here. For any other, the work and the text are bounded.

use std::borrow::Cow;
use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};

use super::problem::Problem;
use super::response::put_json_text;
use crate::base::error_code::ErrorCode;
use crate::base::spelling::{MISSPELT_LETTERS_MAX, nearest_within};
use crate::base::text::{self, is_same_name, shorten};
use crate::codec::http::{FieldBlock, Query};
use crate::codec::members;

/// The response header for warnings that the body cannot carry.
pub(crate) const WARNING_HEADER: &str = "WRS-Warning";
/// The maximum number of warnings in one response.
const WARNINGS_MAX: usize = 8;
/// The maximum number of unknown names per request that are compared with the known ones.
const UNKNOWN_NAMES_MAX: usize = 64;

/// What other APIs append to the name of a duration.
const UNITS: [&str; 7] = ["inseconds", "milliseconds", "seconds", "millis", "secs", "sec", "ms"];
/// Words that are one letter away from a known name, but which programs use for their own purposes.
const OTHER_WORDS: [&str; 10] = ["beta", "date", "foo", "form", "full", "key", "poll", "recent", "relay", "reset"];

/// The fields of a body, or the parameters of a query.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Schema {
    /// The names that the parser reads.
    pub(super) names: &'static [&'static str],
    /// The fields that are nested objects.
    pub(super) objects: &'static [(&'static str, Schema)],
    /// Advice for names that are common in other APIs. Each entry lists its names separated by spaces.
    pub(super) hints: &'static [(&'static str, Hint)],
    /// Whether a field with this name and value can come from a response. A client may send back what it has read.
    pub(super) is_from_response: fn(&str, &str) -> bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Hint {
    /// The equivalent name in this API.
    Use(&'static str),
    Sentence(&'static str),
}

impl Schema {
    pub(super) const fn of(names: &'static [&'static str]) -> Self {
        Schema { names, objects: &[], hints: &[], is_from_response: |_, _| false }
    }

    fn known(&self, name: &str) -> Option<&'static str> {
        self.names.get(text::position_of_name(self.names, name)?).copied()
    }

    /// A sentence about what an unknown field probably means.
    pub(crate) fn advice(&self, name: &str) -> Option<String> {
        self.advice_within(name, MISSPELT_LETTERS_MAX)
    }

    /// The same, if a misspelling may differ in this many letters.
    fn advice_within(&self, name: &str, letters_max: usize) -> Option<String> {
        let letters = name.replace(['-', '_'], "").to_ascii_lowercase();
        let without_unit = UNITS.iter().find_map(|unit| letters.strip_suffix(unit));
        let is_meant =
            |known: &str| is_same_name(known, &letters) || without_unit.is_some_and(|rest| is_same_name(known, rest));
        let listed = self.hints.iter().find(|(names, _)| names.split(' ').any(is_meant));
        let misspelled = || {
            let near = nearest_within(&letters, self.names.iter().map(|known| known.to_ascii_lowercase()), letters_max);
            let near = near.filter(|_| !OTHER_WORDS.contains(&letters.as_str()));
            self.known(without_unit.unwrap_or_default()).or_else(|| self.known(&near?)).map(Hint::Use)
        };
        Some(match listed.map(|(_, hint)| *hint).or_else(misspelled)? {
            Hint::Use(meant) => format!("Did you mean \"{meant}\"?"),
            Hint::Sentence(sentence) => sentence.to_owned(),
        })
    }

    /// Refuses a header such as `WRS-Group` that the hints list without the prefix.
    #[inline]
    pub(super) fn check_headers(&self, headers: &FieldBlock) -> Result<(), Problem> {
        let mut result = Ok(());
        headers.for_each_own_name(&mut |name| {
            if let Some(advice) = self.known(name).is_none().then(|| self.advice(name)).flatten() {
                result = Err(mistake("header", &format!("WRS-{name}"), &advice.replace("mean \"", "mean \"WRS-")));
            }
        });
        result
    }
}

/// The error for an option that would have no effect. Its name resembles a known one, so it is no secret.
pub(crate) fn mistake(place: &str, name: &str, advice: &str) -> Problem {
    let detail = format!("The {place} {:?} is not supported here. {advice}", shorten(name));
    Problem::bad_request(detail).coded(ErrorCode::Malformed).public()
}

pub(super) fn is_credential(name: &str) -> bool {
    matches!(name, "token" | "auth")
}

/// The warnings for one response.
#[derive(Default, Debug)]
pub(crate) struct Warnings {
    sentences: Vec<String>,
    unknown_names: usize,
    /// Whether the response's body is a stream or belongs to another client.
    needs_headers: bool,
}

impl Warnings {
    pub(super) fn for_headers() -> Self {
        Warnings { needs_headers: true, ..Warnings::default() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.sentences.is_empty()
    }

    pub(crate) fn needs_headers(&self) -> bool {
        self.needs_headers
    }

    /// The values of [`WARNING_HEADER`], in printable ASCII.
    pub(crate) fn headers(&self) -> impl Iterator<Item = String> {
        let printable = |c: char| if c == ' ' || c.is_ascii_graphic() { c } else { '?' };
        self.sentences.iter().map(move |sentence| sentence.chars().map(printable).collect())
    }

    /// What replaces the closing brace of a JSON object to add the field `warnings`.
    pub(crate) fn object_end(&self) -> Bytes {
        let mut end = BytesMut::new();
        for (index, sentence) in self.sentences.iter().enumerate() {
            end.put_slice(if index == 0 { b",\"warnings\":[" } else { b"," });
            put_json_text(&mut end, sentence);
        }
        end.put_slice(if self.is_empty() { b"}" } else { b"]}" });
        end.freeze()
    }

    pub(crate) fn push(&mut self, sentence: String) {
        if self.sentences.len() < WARNINGS_MAX && !self.sentences.contains(&sentence) {
            self.sentences.push(sentence);
        }
    }

    pub(crate) fn merge(&mut self, other: Warnings) {
        self.needs_headers |= other.needs_headers;
        other.sentences.into_iter().for_each(|sentence| self.push(sentence));
    }

    /// Checks a JSON object or a form. A malformed body is left to its parser.
    pub(super) fn check_body(&mut self, body: &[u8], schema: &Schema) -> Result<(), Problem> {
        let body = text::decode(body).unwrap_or_default();
        match text::trim(&body) {
            object if object.starts_with('{') => self.check_object("", object, schema),
            form if form.contains('=') => {
                Query::new(form).pairs().try_for_each(|(name, value)| self.check_field("", &name, &value, schema))
            }
            _ => Ok(()),
        }
    }

    /// Checks a request whose options belong in its body.
    pub(super) fn check_only_body(&mut self, query: Query<'_>, body: &[u8], schema: &Schema) -> Result<(), Problem> {
        if let Some(name) = query.names().find(|name| !is_credential(name) && schema.known(name).is_some()) {
            return Err(mistake("parameter", &name, "Send it in the body."));
        }
        self.check_query(query, schema)?;
        self.check_body(body, schema)
    }

    /// `parent` is the field whose value the object is, or empty.
    pub(super) fn check_object(&mut self, parent: &str, object: &str, schema: &Schema) -> Result<(), Problem> {
        let mut result = Ok(());
        if self.unknown_names < UNKNOWN_NAMES_MAX {
            members::for_each(object, |name, value| {
                if result.is_ok() && value != "null" {
                    result = self.check_field(parent, name, value, schema);
                }
            });
        }
        result
    }

    fn check_field(&mut self, parent: &str, name: &str, value: &str, schema: &Schema) -> Result<(), Problem> {
        if let Some(name) = schema.known(name) {
            return self.check_nested(name, || value.into(), schema);
        }
        if !self.count_unknown() {
            return Ok(());
        }
        let path = format!("{parent}{}{}", if parent.is_empty() { "" } else { "." }, shorten(name));
        let advice = match schema.advice(name) {
            Some(advice) if (schema.is_from_response)(name, value) => advice,
            Some(advice) => return Err(mistake("field", &path, &advice)),
            None => {
                // `auth` carries the API token, so it is not suggested as a setting.
                let names: Vec<_> = schema.names.iter().copied().filter(|name| *name != "auth").collect();
                match names.is_empty() {
                    true => "This request takes no fields.".to_owned(),
                    false => format!("The known fields are {}.", names.join(", ")),
                }
            }
        };
        self.push(format!("The field {path:?} is unknown and was ignored. {advice}"));
        Ok(())
    }

    /// Checks the value of a known name, if that is an object.
    fn check_nested<'v>(
        &mut self,
        name: &str,
        value: impl FnOnce() -> Cow<'v, str>,
        schema: &Schema,
    ) -> Result<(), Problem> {
        let inner = schema.objects.iter().find(|(known, _)| *known == name);
        inner.map_or(Ok(()), |(_, inner)| self.check_object(name, &value(), inner))
    }

    /// Checks a query. Clients and proxies add their own parameters, so only a difference of one letter is a misspelling, and the others get no warning.
    pub(super) fn check_query(&mut self, query: Query<'_>, schema: &Schema) -> Result<(), Problem> {
        for name in query.names().filter(|name| !is_credential(name)) {
            if let Some(name) = schema.known(&name) {
                self.check_nested(name, || query.first(name).unwrap_or_default(), schema)?;
            } else if self.count_unknown()
                && let Some(advice) = schema.advice_within(&name, 1)
            {
                return Err(mistake("parameter", &name, &advice));
            }
        }
        Ok(())
    }

    /// Returns whether another unknown name may be examined.
    fn count_unknown(&mut self) -> bool {
        self.unknown_names += 1;
        self.unknown_names <= UNKNOWN_NAMES_MAX
    }

    /// Reports a parameter whose number is clamped to `range`.
    pub(super) fn check_count(&mut self, query: Query<'_>, name: &str, range: RangeInclusive<u64>) {
        if let Ok(Some(given)) = super::parameters::whole(query, name) {
            self.check_range(name, given, range, |count| count.to_string());
        }
    }

    /// Reports a parameter whose duration is clamped to `range`.
    pub(super) fn check_duration(&mut self, query: Query<'_>, name: &str, range: RangeInclusive<Duration>) {
        if let Ok(Some(given)) = super::parameters::span(query, name) {
            self.check_range(name, given, range, |limit| format!("{limit:?}"));
        }
    }

    fn check_range<T: Ord>(&mut self, name: &str, given: T, range: RangeInclusive<T>, show: impl Fn(&T) -> String) {
        let (change, limit) = match given {
            _ if given > *range.end() => ("reduced to its maximum", range.end()),
            _ if given < *range.start() => ("raised to its minimum", range.start()),
            _ => return,
        };
        self.push(format!("The parameter \"{name}\" was {change}, {}.", show(limit)));
    }
}
