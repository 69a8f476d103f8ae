//! Converts TOML values to the JSON that `WRS_NAMESPACES` and `WRS_JWT_AUDIENCE` take, and maps errors in that JSON back to lines.

use std::fmt;

use serde_json::{Map, Number, Value};
use toml::Spanned;
use toml::de::DeValue;

use super::redaction::{Expanded, redact};
use crate::base::boxed_map::BoxedMap;
use crate::base::text::{is_same_name, shorten};

/// Finds the line of a byte offset.
pub(super) struct LineIndex(Vec<usize>);

impl LineIndex {
    pub(super) fn new(text: &str) -> Self {
        LineIndex(text.match_indices('\n').map(|(offset, _)| offset).collect())
    }

    /// The first line is 1.
    pub(super) fn line(&self, offset: usize) -> usize {
        self.0.partition_point(|newline| *newline < offset) + 1
    }
}

/// Converts a string, a number or a boolean.
pub(super) fn scalar(value: &DeValue<'_>) -> Result<Value, &'static str> {
    match value {
        DeValue::String(text) => Ok(Value::from(&**text)),
        DeValue::Boolean(value) => Ok(Value::from(*value)),
        DeValue::Integer(number) => {
            i64::from_str_radix(number.as_str(), number.radix()).map(Value::from).map_err(|_| "the number is too large")
        }
        DeValue::Float(number) => {
            let number = number.as_str().parse().ok().and_then(Number::from_f64);
            number.map(Value::from).ok_or("the number must be finite")
        }
        DeValue::Datetime(_) => Err("expected a string, but found a date or time; put it in quotes"),
        DeValue::Array(_) => Err("expected a single value, but found an array"),
        DeValue::Table(_) => Err("expected a single value, but found a table"),
    }
}

/// The line of a value, and the lines of its fields or elements.
#[derive(Default)]
struct Lines {
    line: usize,
    /// The value if it is a string, and otherwise empty.
    text: String,
    /// By key, or by `[index]`.
    children: BoxedMap<String, Lines>,
}

/// Converts a value. An error has its line. The TOML parser limits the depth.
fn convert(value: &Spanned<DeValue<'_>>, index: &LineIndex) -> Result<(Value, Lines), (usize, &'static str)> {
    let text = value.get_ref().as_str().unwrap_or_default().to_owned();
    let mut lines = Lines { line: index.line(value.span().start), text, children: BoxedMap::new() };
    let json = match value.get_ref() {
        DeValue::Table(table) => {
            let mut object = Map::new();
            for (key, value) in table {
                let (json, child) = convert(value, index)?;
                object.insert(key.get_ref().to_string(), json);
                lines.children.insert(key.get_ref().to_string(), Lines { line: index.line(key.span().start), ..child });
            }
            Value::Object(object)
        }
        DeValue::Array(array) => {
            let mut elements = Vec::new();
            for value in array.iter() {
                let (json, child) = convert(value, index)?;
                lines.children.insert(format!("[{}]", elements.len()), child);
                elements.push(json);
            }
            Value::Array(elements)
        }
        other => scalar(other).map_err(|why| (lines.line, why))?,
    };
    Ok((json, lines))
}

/// The lines of the keys in a TOML value that was converted to JSON.
pub(super) struct KeyLines {
    file: String,
    root: Lines,
    /// The lines of the value before its variables were expanded.
    written: Lines,
    /// Whether a key is that of a setting.
    is_setting: fn(&str) -> bool,
}

/// Shows no values, because some are secrets.
impl fmt::Debug for KeyLines {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyLines").field("file", &self.file).finish_non_exhaustive()
    }
}

impl KeyLines {
    /// Returns the JSON of a value in `file`, and the lines of its keys. An error has its line.
    pub(super) fn convert(
        value: &Spanned<DeValue<'_>>,
        file: &str,
        index: &LineIndex,
        is_setting: fn(&str) -> bool,
    ) -> Result<(String, Self), (usize, &'static str)> {
        let (json, root) = convert(value, index)?;
        Ok((json.to_string(), KeyLines { file: file.to_owned(), root, written: Lines::default(), is_setting }))
    }

    /// Adds the conversion of the same value from before its variables were expanded.
    pub(super) fn expanded_from(self, written: KeyLines) -> Self {
        KeyLines { written: written.root, ..self }
    }

    /// Warns about each field of a namespace that is spelled like a setting of the node, such as `max-channels`. It was probably
    /// appended to the file, where TOML makes it a part of the last table.
    pub(super) fn misplaced(&self) -> impl Iterator<Item = String> {
        self.root.children.iter().flat_map(move |(namespace, table)| {
            let fields = table.children.iter().filter(move |(key, _)| key.contains(['-', '_']) && (self.is_setting)(key));
            fields.map(move |(key, Lines { line, .. })| {
                format!(
                    "{}:{line}: {key} applies only to the namespace {:?}, because it is below that heading; move it to the \
                     top of the file to set it for the node, or write {} to confirm",
                    self.file,
                    shorten(namespace),
                    camel_case(key)
                )
            })
        })
    }

    /// Adds the file and line to an error in the top-level `table`. Such an error starts with a path, as in `room.allow[0]: …`, and may
    /// then name one of the fields there. The result quotes values as the file has them.
    pub(super) fn locate(&self, table: &str, error: &str) -> String {
        let (parent, rest) = self.root.follow(error);
        let path = error.strip_suffix(rest).unwrap_or_default();
        let is_root = path.is_empty();
        let error = path.to_owned() + &redact(rest, &parent.expanded_strings(self.written.follow(error).0));
        let named = parent.children.iter().find(|(key, _)| rest.contains(&format!("{:?}", shorten(key))));
        let mut words = rest.split(|c: char| !c.is_alphanumeric());
        let field =
            named.or_else(|| words.find_map(|word| parent.children.iter().find(|(key, _)| is_same_name(key, word))));
        let place = format!("{}:{}", self.file, field.map_or(parent.line, |(_, field)| field.line));
        let misplaced = parent
            .children
            .iter()
            .find(|(key, _)| rest.contains(&format!("unknown field {key:?}")) && (self.is_setting)(key));
        match misplaced {
            Some((key, Lines { line, .. })) => format!(
                "{}:{line}: {key} is a setting of the node, but it is below a [{table}] heading; move it to the top of the file",
                self.file
            ),
            None if is_root => format!("{place}: {table}: {error}"),
            None => format!("{place}: {table}.{error}"),
        }
    }
}

impl Lines {
    /// The strings in this value that differ from those in `written`.
    fn expanded_strings<'a>(&'a self, written: &'a Lines) -> Vec<Expanded<'a>> {
        if self.text != written.text {
            return vec![Expanded { written: &written.text, value: &self.text }];
        }
        let children = self.children.values().zip(written.children.values());
        children.flat_map(|(child, written)| child.expanded_strings(written)).collect()
    }

    /// Follows the path at the start of `text`. Returns the value there and the rest of the text.
    fn follow<'t>(&self, text: &'t str) -> (&Lines, &'t str) {
        let steps = self.children.iter().filter_map(|(key, child)| {
            let rest = text.strip_prefix('.').unwrap_or(text).strip_prefix(key.as_str())?;
            rest.starts_with(['.', '[', ':', ' ']).then_some((child, rest))
        });
        steps.min_by_key(|(_, rest)| rest.len()).map_or((self, text), |(child, rest)| child.follow(rest))
    }
}

fn camel_case(key: &str) -> String {
    let mut words = key.split(['-', '_']).map(str::to_ascii_lowercase);
    let mut joined = words.next().unwrap_or_default();
    for word in words {
        let mut letters = word.chars();
        joined.extend(letters.next().map(|first| first.to_ascii_uppercase()).into_iter().chain(letters));
    }
    joined
}
