//! Reads a query, a form or a JSON object in one pass, and sorts its names into the options of a table and the others.
//!
//! A field that occurs twice, in any spelling, is an error, because two parsers could choose different values. Of a repeated
//! parameter, the first counts.

use std::borrow::Cow;

use serde_json::value::RawValue;
use smallvec::SmallVec;

use super::declaration::{Opt, Place, Table};
use super::value::{Value, Written};
use crate::base::text;
use crate::codec::http::{Query, decode_parameter};
use crate::codec::members::{self, BodyFault, Notation};

/// The options that a request has, as they were written. Its work depends on their number, and not on the size of the table.
#[derive(Debug)]
pub(crate) struct Given<'r> {
    table: &'static Table,
    /// The [`bit`] of each entry, so that most lookups of a missing option need no search.
    bits: u64,
    pub(super) entries: SmallVec<(&'static Opt, Written<'r>), 10>,
    /// A parameter that occurs more than once.
    pub(crate) repeated: Option<&'static str>,
}

#[inline]
const fn bit(option: &Opt) -> u64 {
    1 << (option.id % 64)
}

/// Decodes a body for [`Table::read_body`].
pub(crate) fn body_text(body: &[u8]) -> Result<Cow<'_, str>, BodyFault> {
    text::decode(body).map_err(BodyFault::NotText)
}

impl Table {
    /// Reads the query of a request that has passed [`Table::check`].
    #[inline]
    pub(crate) fn read_query<'r>(&'static self, query: Query<'r>) -> Given<'r> {
        let mut given = Given::new(self);
        if !query.raw().is_empty() {
            given.add_query(query, &mut |_, _| {});
        }
        given
    }

    /// Reads the body of a request that has passed [`Table::check`].
    pub(crate) fn read_body<'r>(&'static self, body: &'r str, may_be_form: bool) -> Result<Given<'r>, BodyFault> {
        let mut given = Given::new(self);
        given.add_body(body, may_be_form, &mut |_, _| {}).map(|()| given)
    }

    /// Reads both. Some HTTP clients cannot send an empty POST, so the body may also be any text without options.
    pub(crate) fn read_request<'r>(&'static self, query: Query<'r>, body: &'r str) -> Result<Given<'r>, BodyFault> {
        let mut given = self.read_query(query);
        match given.add_body(body, true, &mut |_, _| {}) {
            Ok(()) | Err(BodyFault::NotObject) => Ok(given),
            Err(fault) => Err(fault),
        }
    }
}

/// Gets each name that the table does not have in that place.
pub(super) type Other<'o, 'r> = &'o mut dyn FnMut(&str, Written<'r>);

impl<'r> Given<'r> {
    #[inline]
    pub(crate) fn new(table: &'static Table) -> Self {
        Given { table, bits: 0, entries: SmallVec::new(), repeated: None }
    }

    /// Fails with the option's name if it already has a value from the same place.
    #[inline]
    fn add(&mut self, name: &str, written: Written<'r>, other: Other<'_, 'r>) -> Result<(), &'static str> {
        let wrong_place = if written.is_parameter() { Place::Body } else { Place::Query };
        let Some((option, _)) = self.table.find(name).filter(|(_, place)| *place != wrong_place) else {
            other(name, written);
            return Ok(());
        };
        let is_same =
            |(known, old): &&mut (&Opt, Written)| known.id == option.id && old.is_parameter() == written.is_parameter();
        if self.bits & bit(option) != 0
            && let Some((_, old)) = self.entries.iter_mut().find(is_same)
        {
            // An HTML form also sends the inputs that were left empty.
            match (*old, written) {
                (_, Written::FormField("")) => {}
                (Written::FormField(""), _) => *old = written,
                _ => return Err(option.name),
            }
            return Ok(());
        }
        self.bits |= bit(option);
        self.entries.push((option, written));
        Ok(())
    }

    pub(super) fn add_query(&mut self, query: Query<'r>, other: Other<'_, 'r>) {
        // Nearly every subscription has this credential, which is no option of any route.
        for (name, value) in query.encoded_pairs().filter(|(name, _)| *name != "token") {
            if let Err(name) = self.add(&decode_parameter(name), Written::Parameter(value), other) {
                self.repeated = Some(name);
            }
        }
    }

    pub(super) fn add_body(&mut self, body: &'r str, may_be_form: bool, other: Other<'_, 'r>) -> Result<(), BodyFault> {
        match Notation::of(body, may_be_form)? {
            Notation::Empty => Ok(()),
            Notation::Form(form) => form.encoded_pairs().try_for_each(|(name, value)| {
                self.add(&decode_parameter(name), Written::FormField(value), other).map_err(BodyFault::Twice)
            }),
            Notation::Json(object) => {
                members::try_for_each(object, |name, value| self.add(name, Written::BodyField(value), other))
            }
        }
    }

    /// Adds the fields of a frame, or of an entry of a batch.
    #[inline]
    pub(crate) fn add_message(&mut self, object: &'r str, other: Other<'_, 'r>) -> Result<(), BodyFault> {
        members::try_for_each(object, |name, value| self.add(name, Written::MessageField(value), other))
    }

    /// Adds one such field. Returns false if it is unknown or repeated.
    #[inline]
    pub(crate) fn add_known(&mut self, name: &str, value: &'r RawValue) -> bool {
        let mut is_known = true;
        self.add(name, Written::MessageField(value), &mut |_, _| is_known = false).is_ok() && is_known
    }

    /// Returns false only if none of the options is given.
    #[inline]
    pub(crate) fn may_have(&self, options: &[Opt]) -> bool {
        self.bits & options.iter().fold(0, |bits, option| bits | bit(option)) != 0
    }

    #[inline]
    fn find(&self, option: &Opt, is_parameter: bool) -> Option<Written<'r>> {
        let is_declared = || self.table.options().any(|(known, _)| known.id == option.id);
        debug_assert!(is_declared(), "{} is not in the table", option.name);
        if self.bits & bit(option) == 0 {
            return None;
        }
        let mut entries = self.entries.iter();
        let entry = entries.find(|(known, written)| known.id == option.id && written.is_parameter() == is_parameter);
        entry.map(|(_, written)| *written)
    }

    #[inline]
    pub(crate) fn get(&self, option: &'static Opt) -> Value<'r> {
        Value { option, parameter: self.find(option, true), field: self.find(option, false) }
    }

    /// The JSON of a field, even if it is `null`.
    #[inline]
    pub(crate) fn json_or_null(&self, option: &Opt) -> Option<&'r RawValue> {
        self.find(option, false)?.json()
    }

    /// The JSON of a field. `null` counts as missing.
    #[inline]
    pub(crate) fn json(&self, option: &Opt) -> Option<&'r RawValue> {
        self.json_or_null(option).filter(|json| json.get() != "null")
    }

    /// The names of the options that are given and not `null`.
    pub(crate) fn names(&self) -> impl Iterator<Item = &'static str> {
        self.entries.iter().filter(|(_, written)| !written.is_null()).map(|(option, _)| option.name)
    }

    /// The names of the table's options, and the text of each.
    pub(crate) fn texts(&self) -> (SmallVec<&'static str, 20>, SmallVec<Option<String>, 20>) {
        self.table.options().map(|(option, _)| (option.name, self.get(option).string().ok().flatten())).unzip()
    }
}
