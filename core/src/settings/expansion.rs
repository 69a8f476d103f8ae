//! Expands `${NAME}` and `${NAME:-default}` in the strings of the configuration file. `$${` stands for the text `${`.
//!
//! A variable's value is inserted after the file is parsed and is not expanded again, so it cannot add keys. No error quotes a
//! string or a value, which may be a secret.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;

use toml::Spanned;
use toml::de::DeValue;

use super::MIB;
use crate::base::text::shorten;

/// The most bytes that variables add to one file.
const INSERTED_BYTES_MAX: usize = MIB;
const MALFORMED: &str = "expected ${NAME} or ${NAME:-default} after \"${\"; for the text itself, write \"$${\"";

/// All variables of the process.
pub(super) type Environment = BTreeMap<OsString, OsString>;

/// The expansion of one file.
pub(super) struct Expansion<'a> {
    environment: &'a Environment,
    used: BTreeSet<String>,
    inserted_bytes: usize,
}

impl<'a> Expansion<'a> {
    pub(super) fn new(environment: &'a Environment) -> Self {
        Expansion { environment, used: BTreeSet::new(), inserted_bytes: 0 }
    }

    /// The names of the variables that the file refers to.
    pub(super) fn into_used(self) -> BTreeSet<String> {
        self.used
    }

    /// Expands all strings in a value, and returns the errors, each with the offset of its string. The TOML parser limits the depth.
    pub(super) fn expand(&mut self, value: &mut Spanned<DeValue<'_>>) -> Vec<(usize, String)> {
        let offset = value.span().start;
        match value.get_mut() {
            DeValue::String(text) if text.contains("${") => match self.expand_text(text) {
                Ok(expanded) => {
                    *text = expanded.into();
                    Vec::new()
                }
                Err(why) => vec![(offset, why)],
            },
            DeValue::Array(items) => items.iter_mut().flat_map(|item| self.expand(item)).collect(),
            DeValue::Table(table) => table.iter_mut().flat_map(|(_, field)| self.expand(field)).collect(),
            _ => Vec::new(),
        }
    }

    fn expand_text(&mut self, mut rest: &str) -> Result<String, String> {
        let mut expanded = String::new();
        while let Some((before, after)) = rest.split_once("${") {
            if let Some(before) = before.strip_suffix('$') {
                expanded.extend([before, "${"]);
                rest = after;
                continue;
            }
            let (reference, after) = after.split_once('}').ok_or(MALFORMED)?;
            expanded.extend([before, self.resolve(reference)?]);
            rest = after;
        }
        Ok(expanded + rest)
    }

    /// The value of the text between `${` and `}`.
    fn resolve<'t>(&mut self, reference: &'t str) -> Result<&'t str, String>
    where
        'a: 't,
    {
        let (name, default) =
            reference.split_once(":-").map_or((reference, None), |(name, default)| (name, Some(default)));
        if !is_name(name) {
            return Err(MALFORMED.to_owned());
        }
        if default.is_some_and(|default| default.contains("${")) {
            return Err("a default cannot contain another variable".to_owned());
        }
        self.used.insert(name.to_owned());
        let shown = shorten(name);
        let value = self.environment.get(&OsString::from(name));
        let value = value.map(|value| value.to_str().ok_or(format!("the variable {shown} is not UTF-8 text")));
        // An empty variable is usually a secret that was not filled in.
        let value = match (value.transpose()?, default) {
            (None | Some(""), Some(default)) => default,
            (None, None) => return Err(format!("the variable {shown} is not set")),
            (Some(""), None) => return Err(format!("the variable {shown} is empty")),
            (Some(value), _) => value,
        };
        self.inserted_bytes += value.len();
        if self.inserted_bytes > INSERTED_BYTES_MAX {
            return Err(format!("the variables add more than {} MiB to the file", INSERTED_BYTES_MAX / MIB));
        }
        Ok(value)
    }
}

pub(super) fn is_name(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

/// The name in the first `${NAME}` or `${NAME:-default}` of a text.
pub(super) fn first_reference(text: &str) -> Option<&str> {
    let references = text.split("${").skip(1).filter_map(|after| Some(after.split_once('}')?.0));
    references.filter_map(|reference| reference.split(":-").next()).find(|name| is_name(name))
}
