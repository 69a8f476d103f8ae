//! Judges what a request has besides its options. A recognized mistake is an error, and any other field is ignored with a warning.
//!
//! Every different name is examined once, up to a limit. It is scanned once, and the remaining work for it is bounded by the size of the table.

use std::collections::BTreeSet;
use std::time::Duration;

use super::declaration::{Advice, Bounds, Kind, Opt, Others, Place, Table};
use super::reader::{Given, body_text};
use super::value::{Value, Written};
use crate::api::problem::{Problem, malformed};
use crate::api::warnings::Warnings;
use crate::base::spelling::{MISSPELT_LETTERS_MAX, distance_within};
use crate::base::text::{self, Letters, SHOWN_CHARS_MAX, shorten};
use crate::codec::http::{FieldBlock, Query};
use crate::codec::members::BodyFault;

/// What other APIs append to the name of a duration.
const UNITS: [&str; 7] = ["inseconds", "milliseconds", "seconds", "millis", "secs", "sec", "ms"];
/// Words that are one letter away from a known name, but which programs use for their own purposes.
const OTHER_WORDS: [&str; 14] =
    ["beta", "code", "date", "foo", "form", "full", "key", "mode", "note", "poll", "port", "recent", "relay", "reset"];
/// The most different unknown fields of a frame or a body. It allows two in each message of a batch.
const UNKNOWN_FIELDS_MAX: usize = 2_000;
/// The credentials, and the parameter with which some libraries bypass caches.
const HARMLESS: [&str; 3] = ["token", "auth", "_"];
/// Names that act as filters elsewhere in this API, or commonly do in other APIs.
const FILTERS: &str = "group groups state status user users channel channels namespace prefix pattern search filter match where \
                       cursor before after since olderThan limit dryRun ifEmpty ifUnused task tasks message messages tenant";
/// What a filter's name may have appended, as in `groupId`.
const FILTER_SUFFIXES: [&str; 5] = ["id", "ids", "name", "names", "key"];
/// What serializers write for an empty set of options, besides `{}`.
const EMPTY_BODIES: [&str; 3] = ["[]", "null", "\"\""];

/// The error for an option that would have no effect. Its name resembles a known one, so it is no secret.
pub(super) fn mistake(noun: &str, name: &str, advice: &str) -> Problem {
    malformed(format!("The {noun} {:?} is not supported here. {advice}", shorten(name))).public()
}

/// The error of a destructive request.
fn refusal(reason: &str) -> Problem {
    malformed(format!("{reason} Nothing was changed."))
}

impl Advice {
    fn sentence(self) -> String {
        match self {
            Advice::Use(meant) | Advice::Perhaps(meant) => format!("Did you mean \"{meant}\"?"),
            Advice::Say(sentence) => sentence.to_owned(),
        }
    }
}

impl Table {
    /// Judges an HTTP request before it has any effect. Invalid values and a malformed body are left to the route's parser.
    #[inline]
    pub(crate) fn check(&'static self, query: Query, headers: &FieldBlock, body: &[u8]) -> Result<Warnings, Problem> {
        if let Some(own) = self.headers {
            own.check_headers(headers)?;
        }
        let has_fields = self.is_destructive || self.parts.iter().any(|(place, _)| *place != Place::Query);
        let body = if has_fields { body } else { &[] };
        if query.raw().is_empty() && body.is_empty() {
            Ok(Warnings::default())
        } else {
            self.check_options(query, body)
        }
    }

    #[inline]
    fn check_headers(&self, headers: &FieldBlock) -> Result<(), Problem> {
        let mut result = Ok(());
        headers.for_each_own_name(&mut |name| {
            if self.find(name).is_none()
                && let Some(advice) = self.advice(&Letters::of(name), MISSPELT_LETTERS_MAX)
            {
                let advice = advice.sentence().replace("mean \"", "mean \"WRS-");
                result = Err(mistake("header", &format!("WRS-{name}"), &advice));
            }
        });
        result
    }

    fn check_options(&'static self, query: Query, body: &[u8]) -> Result<Warnings, Problem> {
        let (decoded, mut judge) = (body_text(body), Judge::new(self, ""));
        let text = decoded.as_deref().map_err(BodyFault::clone);
        let mut given = Given::new(self);
        let other = &mut |name: &str, written| judge.note(name, written);
        given.add_query(query, other);
        let read = text.and_then(|text| given.add_body(text, true, other));
        if let Some((switch, table)) = self.switched
            && given.get(switch).is_on().unwrap_or(false)
        {
            return table.check_options(query, body);
        }
        let mut warnings = judge.finish()?;
        for (option, written) in &given.entries {
            self.check_value(option, *written, &mut warnings)?;
        }
        let text = text::trim(decoded.as_deref().unwrap_or_default());
        match (self.others, given.repeated, read) {
            (Others::Refused, Some(name), _) => {
                return Err(refusal(&format!("The parameter \"{name}\" appears more than once.")));
            }
            (Others::Refused, _, Err(BodyFault::NotObject)) if EMPTY_BODIES.contains(&text) => {}
            (_, _, Err(fault @ BodyFault::TooManyFields)) if self.is_destructive => {
                return Err(refusal(&fault.to_string()));
            }
            (Others::Refused, _, Err(fault)) => return Err(refusal(&fault.to_string())),
            (_, _, Err(BodyFault::NotObject | BodyFault::NotText(_))) => self.warn_of_bare_body(&mut warnings),
            _ => {}
        }
        Ok(warnings.in_headers_if(self.warns_in_headers))
    }

    fn check_value(&self, option: &'static Opt, written: Written, warnings: &mut Warnings) -> Result<(), Problem> {
        // An unset variable in a script must not select everything.
        let is_filter = self.others == Others::Refused && !HARMLESS.contains(&option.name)
            || self.is_destructive && matches!(option.kind, Kind::Group);
        let may_be_null = !self.is_destructive || matches!(option.kind, Kind::Duration(_));
        if is_filter && if written.is_null() { !may_be_null } else { written.text().is_empty() } {
            return Err(refusal(&format!("The {} \"{}\" is empty.", written.noun(), option.name)));
        }
        match option.kind {
            Kind::Group if is_filter && written.json().is_some_and(|json| json.get().starts_with(['[', '{'])) => {
                return Err(refusal(&format!("The field \"{}\" must name one group.", option.name)));
            }
            Kind::Object(table) => {
                let object = written.json().map_or_else(|| written.text(), |json| json.get().into());
                let mut judge = Judge::new(table, option.name);
                // The object's parser reports a syntax error.
                _ = Given::new(table).add_message(&object, &mut |name, written| judge.note(name, written));
                warnings.merge(judge.finish()?);
            }
            Kind::Count(Bounds { min, max, allowed: None }) | Kind::Wait(Bounds { min, max, allowed: None }) => {
                let (change, limit) = match (Value { option, parameter: Some(written), field: None }).unclamped() {
                    Ok(Some(given)) if given > max => ("reduced to its maximum", max),
                    Ok(Some(given)) if given < min => ("raised to its minimum", min),
                    _ => return Ok(()),
                };
                let is_count = matches!(option.kind, Kind::Count(_));
                let limit = if is_count { limit.to_string() } else { format!("{:?}", Duration::from_millis(limit)) };
                warnings.push(format!("The {} \"{}\" was {change}, {limit}.", written.noun(), option.name));
            }
            _ => {}
        }
        Ok(())
    }

    /// The body may be a duration that lacks its name. A refused nack would be worse than one that keeps the queue's backoff.
    #[cold]
    fn warn_of_bare_body(&self, warnings: &mut Warnings) {
        if let Some((option, _)) = self.options().find(|(option, _)| matches!(option.kind, Kind::Duration(_))) {
            let name = option.name;
            warnings
                .push(format!("The body was ignored, because it is not a JSON object or a form, such as {name}=30s."));
        }
    }

    /// What an unknown name probably means, if a misspelling may differ in `letters_max` letters.
    fn advice(&self, letters: &Letters, letters_max: usize) -> Option<Advice> {
        let name = Some(letters.as_str()).filter(|name| name.len() <= SHOWN_CHARS_MAX)?;
        let without_unit = UNITS.iter().find_map(|unit| name.strip_suffix(unit)).unwrap_or(name);
        let is_meant = |known: &str| known.eq_ignore_ascii_case(name) || known.eq_ignore_ascii_case(without_unit);
        if let Some((_, advice)) = self.hints.iter().find(|(names, _)| names.split(' ').any(is_meant)) {
            return Some(*advice);
        }
        if self.elsewhere.0.iter().any(|option| is_meant(option.name)) {
            return Some(Advice::Say(self.elsewhere.1));
        }
        let distance = |known| match is_meant(known) {
            true => Some(0),
            false => distance_within(name, known, letters_max).filter(|_| !OTHER_WORDS.contains(&name)),
        };
        let near = self.options().filter_map(|(option, _)| Some((distance(option.name)?, option)));
        let (_, meant) = near.min_by_key(|(distance, option)| (*distance, option.name))?;
        let is_refused = self.others == Others::Strict || matches!(meant.kind, Kind::Position);
        Some(if is_refused { Advice::Use(meant.name) } else { Advice::Perhaps(meant.name) })
    }

    /// The names of its options, without `auth`, which carries the API token.
    fn listed_names(&self, excluded: Option<Place>) -> String {
        let options = self.options().filter(|(option, place)| option.name != "auth" && Some(*place) != excluded);
        options.map(|(option, _)| option.name).collect::<Vec<_>>().join(", ")
    }

    /// Keeps a destructive request from doing more than its author meant. Clients and proxies add options, so one that names a single
    /// object refuses only [`FILTERS`].
    fn check_filter(&self, name: &str, letters: &Letters, written: Written) -> Result<(), Problem> {
        let whole = letters.as_str();
        let stem = FILTER_SUFFIXES.iter().find_map(|suffix| whole.strip_suffix(suffix)).unwrap_or(whole);
        let advice = match self.others {
            Others::Refused if self.parts.is_empty() => "It has no filters, and affects everything.".to_owned(),
            Others::Refused if let Some(advice) = self.advice(letters, MISSPELT_LETTERS_MAX) => advice.sentence(),
            Others::Refused => format!("Its options are: {}.", self.listed_names(None)),
            _ if FILTERS.split(' ').any(|filter| filter.eq_ignore_ascii_case(stem)) => {
                "It has no such filter.".to_owned()
            }
            _ => return Ok(()),
        };
        Err(refusal(&format!("This request does not support the {} {:?}. {advice}", written.noun(), shorten(name))))
    }
}

/// Collects the verdict on the names that are not options of a table.
#[derive(Debug)]
pub(crate) struct Judge {
    table: &'static Table,
    /// The field whose value is being read, or empty.
    parent: &'static str,
    /// The unknown fields that are no mistake.
    examined: BTreeSet<Box<str>>,
    warnings: Warnings,
    first_mistake: Option<Problem>,
    refuses_unknown: bool,
}

impl Judge {
    pub(crate) fn new(table: &'static Table, parent: &'static str) -> Self {
        Judge {
            table,
            parent,
            examined: BTreeSet::new(),
            warnings: Warnings::default(),
            first_mistake: None,
            refuses_unknown: false,
        }
    }

    /// Makes every unknown field a mistake, for the outbox's rows, whose warnings nobody would read.
    pub(crate) fn strict_if(self, refuses_unknown: bool) -> Self {
        Judge { refuses_unknown, ..self }
    }

    pub(crate) fn note(&mut self, name: &str, written: Written) {
        let is_credential =
            written.is_parameter() && ["token", "auth"].iter().any(|own| own.eq_ignore_ascii_case(name));
        if is_credential || self.first_mistake.is_some() {
            return;
        }
        // A query has a limit of its own, and `null` says nothing about a later value.
        if !written.is_parameter() && !written.is_null() {
            if self.examined.contains(name) {
                return;
            }
            self.examined.insert(name.into());
        }
        self.first_mistake = match self.examined.len() > UNKNOWN_FIELDS_MAX {
            true => {
                Some(malformed(format!("There are more than {UNKNOWN_FIELDS_MAX} different unknown fields.")).public())
            }
            false => self.examine(name, written).err(),
        };
        // The next message of a batch may make the same mistake.
        if self.first_mistake.is_some() {
            self.examined.remove(name);
        }
    }

    /// Returns the first mistake so far. The judge can then continue with another object.
    pub(crate) fn check(&mut self) -> Result<(), Problem> {
        self.first_mistake.take().map_or(Ok(()), Err)
    }

    pub(crate) fn finish(mut self) -> Result<Warnings, Problem> {
        self.check().map(|()| self.warnings)
    }

    fn examine(&mut self, name: &str, written: Written) -> Result<(), Problem> {
        let (table, letters, noun) = (self.table, Letters::of(name), written.noun());
        let is_misplaced = table.find_spelled(&letters).is_some();
        if (table.is_destructive || table.others == Others::Refused) && !is_misplaced {
            if HARMLESS.iter().any(|harmless| letters.spell(harmless)) {
                return Ok(());
            }
            table.check_filter(name, &letters, written)?;
        }
        let path = || format!("{}{}{}", self.parent, if self.parent.is_empty() { "" } else { "." }, shorten(name));
        let is_from_response = || (table.is_from_response)(name, &written.text());
        // Clients and proxies add their own parameters, so only a difference of one letter is a misspelling.
        let letters_max = if written.is_parameter() { 1 } else { MISSPELT_LETTERS_MAX };
        let advice = match written {
            _ if written.is_null() => return Ok(()),
            Written::Parameter(_) if is_misplaced => return Err(mistake(noun, name, "Send it in the body.")),
            _ if is_misplaced => Some(Advice::Say("Send it as a query parameter.")),
            _ => match table.advice(&letters, letters_max) {
                None if written.is_parameter() => return Ok(()),
                Some(advice @ (Advice::Use(_) | Advice::Say(_))) if written.is_parameter() || !is_from_response() => {
                    return Err(mistake(noun, &path(), &advice.sentence()));
                }
                advice => advice,
            },
        };
        if !self.warnings.is_full() {
            let advice = advice.map(Advice::sentence).unwrap_or_else(|| match table.listed_names(Some(Place::Query)) {
                names if names.is_empty() => "This request takes no fields.".to_owned(),
                names if self.refuses_unknown => {
                    let names = names.split(", ").filter(|name| !["channels", "data", "resent"].contains(name));
                    let commands = "A command has the \"type\" \"cancel-group\" or \"recheck\".";
                    format!("The options of a row are {}. {commands}", Vec::from_iter(names).join(", "))
                }
                names => format!("The known fields are {names}."),
            });
            if self.refuses_unknown {
                return Err(mistake(noun, &path(), &advice));
            }
            self.warnings.push(format!("The {noun} {:?} is unknown and was ignored. {advice}", path()));
        }
        Ok(())
    }
}
