//! Warnings about a request that succeeds, but probably not as its author meant: an unknown field, a value that was clamped, or a
//! number of milliseconds that looks like seconds.
//!
//! A request without warnings allocates nothing here. For any other, the work and the text are bounded.

use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};

use super::response::put_json_text;
use crate::base::duration_scale::Scale;
use crate::base::spelling::nearest;
use crate::base::text::{self, is_same_name, shorten};
use crate::codec::http::{FieldBlock, Query};
use crate::codec::members;
use crate::model::rate;

/// The response header for warnings that the body cannot carry.
pub(crate) const WARNING_HEADER: &str = "WRS-Warning";
/// The maximum number of warnings in one response.
const WARNINGS_MAX: usize = 8;
/// The maximum number of unknown names per request that are compared with the known ones.
const UNKNOWN_NAMES_MAX: usize = 32;
/// The Unix times of the years 2023 to 2049, in seconds. As milliseconds they are 19 to 29 days.
const TIMESTAMPS: RangeInclusive<u64> = 1_700_000_000..=2_500_000_000;

/// The fields of a body, or the parameters of a query.
#[derive(Clone, Copy, Debug)]
pub(super) struct Schema {
    /// The names that the parser reads.
    pub(super) names: &'static [&'static str],
    /// The fields that are durations in milliseconds.
    pub(super) durations: &'static [(&'static str, Scale)],
    /// The fields that are nested objects.
    pub(super) objects: &'static [(&'static str, Schema)],
    /// Advice for names that are common in other APIs. Each entry lists its names separated by spaces.
    pub(super) hints: &'static [(&'static str, Hint)],
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Hint {
    /// The equivalent name in this API.
    Use(&'static str),
    Sentence(&'static str),
}

impl Schema {
    pub(super) const fn of(names: &'static [&'static str]) -> Self {
        Schema { names, durations: &[], objects: &[], hints: &[] }
    }

    fn known(&self, name: &str) -> Option<&'static str> {
        self.names.iter().copied().find(|known| is_same_name(known, name))
    }

    /// A sentence about what an unknown name probably means.
    fn advice(&self, name: &str) -> Option<String> {
        let listed = self.hints.iter().find(|(names, _)| names.split(' ').any(|known| is_same_name(known, name)));
        let misspelled = || {
            let letters: String = name.chars().filter(|c| !matches!(c, '-' | '_')).collect();
            let known = self.names.iter().map(|known| known.to_ascii_lowercase());
            self.known(&nearest(&letters.to_ascii_lowercase(), known)?).map(Hint::Use)
        };
        Some(match listed.map(|(_, hint)| *hint).or_else(misspelled)? {
            Hint::Use(meant) => format!("Did you mean \"{meant}\"?"),
            Hint::Sentence(sentence) => sentence.to_owned(),
        })
    }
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
    pub(super) fn check_body(&mut self, body: &[u8], schema: &Schema) {
        let Ok(body) = text::decode(body) else { return };
        match text::trim(&body) {
            object if object.starts_with('{') => self.check_object("", object, schema),
            form => {
                for (name, value) in Query::new(form).pairs() {
                    self.check_field("", &name, &value, schema);
                }
            }
        }
    }

    /// `parent` is the field whose value the object is, or empty.
    pub(super) fn check_object(&mut self, parent: &str, object: &str, schema: &Schema) {
        if self.unknown_names < UNKNOWN_NAMES_MAX {
            members::for_each(object, |name, value| self.check_field(parent, name, value, schema));
        }
    }

    fn check_field(&mut self, parent: &str, name: &str, value: &str, schema: &Schema) {
        let dot = if parent.is_empty() { "" } else { "." };
        let Some(name) = schema.known(name) else {
            if self.count_unknown() {
                let advice = schema.advice(name).unwrap_or_else(|| {
                    // `auth` carries the API token, so it is not suggested as a setting.
                    let names: Vec<_> = schema.names.iter().copied().filter(|name| *name != "auth").collect();
                    match names.is_empty() {
                        true => "This request takes no fields.".to_owned(),
                        false => format!("The known fields are {}.", names.join(", ")),
                    }
                });
                let path = format!("{parent}{dot}{}", shorten(name));
                self.push(format!("The field {path:?} is unknown and was ignored. {advice}"));
            }
            return;
        };
        self.check_unit(format_args!("field \"{parent}{dot}{name}\""), name, value, schema);
        if name == "rate"
            && let Some(warning) = rate::warning(value)
        {
            self.push(format!("The field \"{parent}{dot}{name}\" {warning}."));
        }
        if let Some((_, inner)) = schema.objects.iter().find(|(known, _)| *known == name) {
            self.check_object(name, value, inner);
        }
    }

    /// Checks a query. An unknown parameter is reported only if its meaning can be guessed, because clients and proxies add
    /// their own.
    pub(super) fn check_query(&mut self, query: Query<'_>, schema: &Schema) {
        for name in query.names() {
            match schema.known(&name) {
                Some(name) if schema.durations.iter().any(|(known, _)| *known == name) => {
                    let value = query.first(name).unwrap_or_default();
                    self.check_unit(format_args!("parameter \"{name}\""), name, &value, schema);
                }
                Some(name) => {
                    if let Some((_, inner)) = schema.objects.iter().find(|(known, _)| *known == name) {
                        self.check_object(name, &query.first(name).unwrap_or_default(), inner);
                    }
                }
                None if matches!(&*name, "token" | "auth") || !self.count_unknown() => {}
                None => {
                    if let Some(advice) = schema.advice(&name) {
                        self.push(format!("The parameter {:?} is unknown and was ignored. {advice}", shorten(&name)));
                    }
                }
            }
        }
    }

    /// Reports the headers such as `WRS-Group` that the hints of `schema` list without the prefix.
    #[inline]
    pub(super) fn check_headers(&mut self, headers: &FieldBlock, schema: &Schema) {
        headers.for_each_own_name(&mut |name| {
            if let Some(advice) = schema.advice(name) {
                self.push(format!("The header \"WRS-{}\" is unknown and was ignored. {advice}", shorten(name)));
            }
        });
    }

    /// Returns whether another unknown name may be examined.
    fn count_unknown(&mut self) -> bool {
        self.unknown_names += 1;
        self.unknown_names <= UNKNOWN_NAMES_MAX
    }

    fn check_unit(&mut self, subject: std::fmt::Arguments<'_>, name: &str, value: &str, schema: &Schema) {
        let Some((_, scale)) = schema.durations.iter().find(|(known, _)| *known == name) else { return };
        let Some(number) = text::whole(value) else { return };
        if TIMESTAMPS.contains(&number) && !number.is_multiple_of(3_600_000) {
            self.push(format!(
                "The {subject} looks like a Unix timestamp, but was read as {number} milliseconds. Write a duration such as \
                 \"90s\", or \"{number}ms\" to confirm."
            ));
        } else if let Some(warning) = scale.warning(number) {
            self.push(format!("The {subject} {warning}."));
        }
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
