//! Strict reading of a JSON configuration file: unknown and repeated fields are errors, and each error has a path.

use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::Value;
use serde_json::value::RawValue;

use crate::base::error_list::ErrorList;
use crate::base::spelling::nearest;
use crate::base::text::{is_same_name, shorten};

/// The fields of an object in their order, including repeated ones.
struct Entries<'j>(Vec<(String, &'j RawValue)>);

impl<'j> Deserialize<'j> for Entries<'j> {
    fn deserialize<D: Deserializer<'j>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Entries(Vec::new()))
    }
}

impl<'j> Visitor<'j> for Entries<'j> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'j>>(mut self, mut object: A) -> Result<Self, A::Error> {
        while let Some(entry) = object.next_entry()? {
            self.0.push(entry);
        }
        Ok(self)
    }
}

/// Adds the cause of common mistakes, or else the text at the error.
fn describe_syntax(json: &str, error: &serde_json::Error) -> String {
    let line_start: usize = json.split_inclusive('\n').take(error.line().saturating_sub(1)).map(str::len).sum();
    let (before, rest) = json.split_at_checked(line_start + error.column().saturating_sub(1)).unwrap_or((json, ""));
    let cause = match rest.chars().next() {
        _ if json.trim().is_empty() => return "the file is empty; write {} for no entries".to_owned(),
        _ if error.is_eof() => "a closing bracket or quote is missing".to_owned(),
        Some('/' | '#') => "comments are not allowed".to_owned(),
        Some('`') => "remove the Markdown fence".to_owned(),
        Some('}' | ']') if before.trim_end().ends_with(',') => "remove the comma before this bracket".to_owned(),
        _ => format!("found {:?}", shorten(rest.lines().next().unwrap_or_default())),
    };
    format!("invalid JSON: {error}; {cause}")
}

/// A value and its path, such as `room.allow[0].may`.
pub(super) struct Node<'j> {
    json: &'j str,
    path: String,
}

impl<'j> Node<'j> {
    pub(super) fn root(json: &'j str) -> Result<Self, String> {
        let root: &RawValue = serde_json::from_str(json).map_err(|error| describe_syntax(json, &error))?;
        Ok(Node { json: root.get(), path: String::new() })
    }

    pub(super) fn error(&self, what: impl fmt::Display) -> String {
        if self.path.is_empty() { what.to_string() } else { format!("{}: {what}", self.path) }
    }

    pub(super) fn expected(&self, what: &str) -> String {
        let found = self.json.split_whitespace().collect::<Vec<_>>().join(" ");
        self.error(format_args!("expected {what}, but found {}", shorten(&found)))
    }

    pub(super) fn is_object(&self) -> bool {
        self.json.starts_with('{')
    }

    /// The value as it was written.
    pub(super) fn json(&self) -> &'j str {
        self.json
    }

    /// A string, a number or a boolean.
    pub(super) fn scalar(&self) -> Option<Value> {
        serde_json::from_str(self.json)
            .ok()
            .filter(|value: &Value| value.is_string() || value.is_number() || value.is_boolean())
    }

    /// The content of a string, or any other value as it is written. `5` and `"5"` are thus the same.
    pub(super) fn text(&self) -> String {
        serde_json::from_str(self.json).unwrap_or_else(|_| self.json.to_owned())
    }

    /// Reads a scalar from its text.
    pub(super) fn read<T>(&self, expected: &str, parse: impl FnOnce(&str) -> Option<T>) -> Result<T, String> {
        self.scalar().and_then(|_| parse(&self.text())).ok_or_else(|| self.expected(expected))
    }

    /// The elements of an array. Any other value counts as an array of one.
    pub(super) fn elements(&self) -> Vec<Node<'j>> {
        let Ok(elements) = serde_json::from_str::<Vec<&RawValue>>(self.json) else {
            return vec![Node { json: self.json, path: self.path.clone() }];
        };
        let node =
            |(index, raw): (usize, &'j RawValue)| Node { json: raw.get(), path: format!("{}[{index}]", self.path) };
        elements.into_iter().enumerate().map(node).collect()
    }

    /// The fields of an object with arbitrary names, sorted by name.
    pub(super) fn entries(&self) -> Result<Vec<(String, Node<'j>)>, String> {
        let Entries(mut entries) = serde_json::from_str(self.json).map_err(|_| self.expected("an object"))?;
        entries.sort_by(|(one, _), (other, _)| one.cmp(other));
        let names = entries.iter().map(|(name, _)| name);
        if let Some((name, _)) = names.clone().zip(names.skip(1)).find(|(name, next)| name == next) {
            return Err(self.repeated(name));
        }
        let separator = if self.path.is_empty() { "" } else { "." };
        let path = |name: &str| format!("{}{separator}{}", self.path, shorten(name).escape_debug());
        Ok(entries.into_iter().map(|(name, raw)| (name.clone(), Node { json: raw.get(), path: path(&name) })).collect())
    }

    /// The fields of an object that may only have these names. Case, `-` and `_` are ignored, as in request bodies.
    pub(super) fn fields<const N: usize>(&self, names: [&str; N]) -> Result<[Option<Node<'j>>; N], String> {
        let mut fields = [const { None }; N];
        self.entries()?.into_iter().try_for_each(|(name, node)| self.fill(&names, &mut fields, &name, node))?;
        Ok(fields)
    }

    /// Like [`Node::fields`], but it adds an error for each other field, and continues. `misplaced` may explain such a field.
    pub(super) fn known_fields<const N: usize>(
        &self,
        names: [&str; N],
        misplaced: fn(&str) -> Option<String>,
        errors: &mut ErrorList,
    ) -> [Option<Node<'j>>; N] {
        let mut fields = [const { None }; N];
        for (name, node) in errors.check(self.entries()).unwrap_or_default() {
            errors.check(match misplaced(&name) {
                Some(why) => Err(node.error(why)),
                None => self.fill(&names, &mut fields, &name, node),
            });
        }
        fields
    }

    /// Checks the names of an object's fields like [`Node::known_fields`].
    pub(super) fn check_fields(&self, names: &[&str]) -> Result<(), String> {
        let mut slots: Vec<_> = names.iter().map(|_| None).collect();
        ErrorList::collect(self.entries()?.into_iter().map(|(name, node)| self.fill(names, &mut slots, &name, node)))
            .map(drop)
    }

    /// Puts a field into the slot that corresponds to its name.
    fn fill(&self, names: &[&str], slots: &mut [Option<Node<'j>>], name: &str, node: Node<'j>) -> Result<(), String> {
        let Some((_, slot)) = names.iter().zip(slots).find(|(known, _)| is_same_name(known, name)) else {
            let hint = match nearest(name, names.iter().copied().map(str::to_owned)) {
                Some(meant) => format!("did you mean {meant:?}?"),
                None => format!("the fields are {}", names.join(", ")),
            };
            return Err(self.error(format_args!("unknown field {:?}; {hint}", shorten(name))));
        };
        slot.replace(node).map_or(Ok(()), |_| Err(self.repeated(name)))
    }

    /// `None` for `null`.
    pub(super) fn non_null(self) -> Option<Self> {
        (self.json != "null").then_some(self)
    }

    fn repeated(&self, name: &str) -> String {
        self.error(format_args!("{:?} appears more than once", shorten(name)))
    }
}
