//! The configuration file. Each key becomes the text that the same setting has as a variable, so the same code checks both.
//!
//! Every error has the file's name and a line. None quotes the line, which may contain a secret.

use std::path::Path;
use std::sync::Arc;

use serde_json::Value;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::expansion::Expansion;
use super::table;
use super::toml_json::{KeyLines, LineIndex, scalar};
use super::variable::{Shape, Variable};
use crate::base::spelling::nearest;
use crate::base::text::{self, shorten};

/// Words that other servers use for a setting, or for a part of its name.
pub(super) const SYNONYMS: [(&str, &str); 5] =
    [("tls", "ssl"), ("host", "bind"), ("api-token", "auth-token"), ("directory", "dir"), ("webhooks", "hooks")];

/// Which settings are taken from the file.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Scope {
    #[default]
    All,
    /// The namespaces, and the rules for sizes, names and claims. The other values are not expanded or checked, so their variables and files need not exist.
    TestServer,
}

/// One setting in the file.
pub(super) struct Entry {
    pub(super) row: &'static Variable,
    /// A path is resolved against the file's directory.
    pub(super) text: String,
    /// What `text` would be without expanding its variables, if it has any.
    pub(super) written: Option<String>,
    pub(super) line: usize,
    /// Present if `text` is JSON that was converted from a table or an array.
    pub(super) lines: Option<Arc<KeyLines>>,
}

/// Parses the content of the file at `path`. Returns its valid settings in order, without empty lists, and passes each error to
/// `report`, with the setting that it concerns. Fails if the file is not TOML.
pub(super) fn parse(
    path: &Path,
    content: &str,
    scope: Scope,
    expansion: &mut Expansion<'_>,
    warnings: &mut Vec<String>,
    report: &mut dyn FnMut(Option<&'static Variable>, String),
) -> Result<Vec<Entry>, String> {
    let (file, index) = (path.display().to_string(), LineIndex::new(content));
    let mut root = DeTable::parse(content).map_err(|error| {
        let line = index.line(error.span().map_or(0, |span| span.start));
        let advice = syntax_advice(content.lines().nth(line - 1).unwrap_or_default(), error.message());
        format!("{file}:{line}: invalid TOML: {}{advice}", error.message().replace('\n', ", "))
    })?;
    let mut keys: Vec<_> = root.get_mut().iter_mut().collect();
    keys.sort_by_key(|(key, _)| key.span().start);
    let mut entries: Vec<Entry> = Vec::new();
    for (key, value) in keys {
        let (line, key) = (index.line(key.span().start), &**key.get_ref());
        let Some(row) = table::rows().find(|row| row.has_key(key)) else {
            let meant = meant_key(key, value.get_ref()).and_then(|meant| table::rows().find(|row| row.has_key(&meant)));
            report(meant, format!("{file}:{line}: {}", unknown_key(key, value.get_ref())));
            continue;
        };
        if row.name == table::CONFIG {
            report(None, format!("{file}:{line}: a configuration file cannot include another one"));
            continue;
        }
        if scope == Scope::TestServer && row.name != table::NAMESPACES && !table::applies_to_tests(row) {
            continue;
        }
        let setting = |row: &Variable| row.file_of.unwrap_or(row.name);
        if let Some(first) = entries.iter().find(|entry| setting(entry.row) == setting(row)) {
            report(
                None,
                format!("{file}:{line}: {key} repeats the setting in line {}; remove one of them", first.line),
            );
            continue;
        }
        let (written, written_lines) = text_of(row, value, &file, &index).unwrap_or_default();
        let unexpanded = expansion.expand(value);
        for (offset, why) in &unexpanded {
            let error = format!("{file}:{}: {key}: {why}", index.line(*offset));
            // The variable may be set only in production.
            if scope == Scope::TestServer && table::applies_to_tests(row) {
                warnings.push(format!("{error}. The test server uses the default."));
            } else {
                report(Some(row), error);
            }
        }
        if !unexpanded.is_empty() {
            continue;
        }
        let mut refuse = |line, why| report(Some(row), format!("{file}:{line}: {key}: {why}"));
        let Ok((mut text, lines)) = text_of(row, value, &file, &index).map_err(|(line, why)| refuse(line, why)) else {
            continue;
        };
        if text.is_empty() {
            continue;
        }
        let written = (written != text).then_some(written);
        let lines = lines.zip(written_lines).map(|(lines, written)| Arc::new(lines.expanded_from(written)));
        if row.is_path(text::value(&text)) {
            let Ok(resolved) = beside(path, text::value(&text)).map_err(|why| refuse(line, why)) else { continue };
            text = resolved;
        }
        entries.push(Entry { row, text, written, line, lines });
    }
    Ok(entries)
}

/// Resolves a path in the configuration file.
pub(super) fn beside(file: &Path, path: &str) -> Result<String, &'static str> {
    if path.starts_with("~/") || path.starts_with('$') {
        return Err("~ and $NAME are not expanded; write the full path, or a variable in braces such as ${HOME}");
    }
    if path.contains(char::is_control) {
        return Err("the path contains a control character; put a path with backslashes in single quotes");
    }
    Ok(file.parent().unwrap_or(Path::new("")).join(path).display().to_string())
}

/// The text of a variable with this value. An error has its line.
fn text_of(
    row: &Variable,
    value: &Spanned<DeValue<'_>>,
    file: &str,
    index: &LineIndex,
) -> Result<(String, Option<KeyLines>), (usize, &'static str)> {
    let single = |value: &Spanned<DeValue<'_>>| match scalar(value.get_ref()) {
        // An empty variable counts as unset. In a file, that would hide a template that was not filled in.
        Ok(Value::String(text)) if text::value(&text).is_empty() => {
            Err((index.line(value.span().start), "the string is empty; fill it in or remove it"))
        }
        Ok(Value::String(text)) => Ok(text),
        Ok(other) => Ok(other.to_string()),
        Err(why) => Err((index.line(value.span().start), why)),
    };
    match (row.shape, value.get_ref()) {
        (Shape::List { empty, .. }, DeValue::Array(items)) if items.is_empty() => Ok((empty.to_owned(), None)),
        (Shape::List { separator, .. }, DeValue::Array(items)) => {
            let items: Vec<String> = items.iter().map(single).collect::<Result<_, _>>()?;
            Ok((items.join(separator), None))
        }
        (Shape::Json, DeValue::Array(_) | DeValue::Table(_)) => {
            let is_setting = |key: &str| table::rows().any(|row| row.has_key(key));
            KeyLines::convert(value, file, index, is_setting).map(|(json, lines)| (json, Some(lines)))
        }
        (_, DeValue::Table(_)) => Err((
            index.line(value.span().start),
            "expected a value, but found a table; only namespaces and schedules are tables",
        )),
        _ => single(value).map(|text| (text, None)),
    }
}

/// The error for an unknown key, with its likely meaning.
fn unknown_key(key: &str, value: &DeValue<'_>) -> String {
    let shown = shorten(key);
    let advice = match (first_field(value), meant_key(key, value)) {
        (Some(_), Some(meant)) if !matches!(&*meant, "namespaces" | "schedules") => {
            format!("write {meant:?} without a table")
        }
        (_, Some(meant)) => format!("did you mean {meant:?}?"),
        (Some(_), None) => {
            format!("only namespaces and schedules are tables, as in [namespaces.{}]", shown.escape_debug())
        }
        (None, None) => "the command \"settings\" lists the keys".to_owned(),
    };
    format!("unknown key {shown:?}; {advice}")
}

fn first_field<'v>(value: &'v DeValue<'_>) -> Option<&'v str> {
    value.as_table()?.keys().next().map(|field| &**field.get_ref())
}

/// Like [`likely_key`], but a table such as `[auth]` with the field `token` stands for `auth-token`.
fn meant_key(key: &str, value: &DeValue<'_>) -> Option<String> {
    first_field(value).and_then(|field| likely_key(&format!("{key}-{field}"))).or_else(|| likely_key(key))
}

/// The key that an unknown one probably stands for.
fn likely_key(key: &str) -> Option<String> {
    let key = key.to_ascii_lowercase().replace(['_', ' '], "-");
    let key = key.strip_prefix("wrs-").unwrap_or(&key).to_owned();
    let key = SYNONYMS.iter().fold(key, |key, (other, own)| key.replace(other, own));
    let stem = key.strip_suffix("-file").or(key.strip_suffix("-path")).unwrap_or(&key);
    let known = || table::rows().map(Variable::key);
    let same_stem = [key.clone(), format!("{stem}-file"), format!("{stem}-path"), stem.to_owned()];
    let same_stem = same_stem.iter().find_map(|key| table::rows().find(|row| row.has_key(key)));
    same_stem.map(Variable::key).or_else(|| nearest(&key, known()))
}

/// Advice for common mistakes in the line with a syntax error.
fn syntax_advice(line: &str, message: &str) -> &'static str {
    let line = line.trim();
    let (key, value) = line.split_once('=').unwrap_or((line, ""));
    let is_quoted = value.trim_start().starts_with(['"', '\'', '[', '{']);
    if line.contains(['“', '”', '‘', '’', '„']) {
        "; replace the typographic quotes with straight ones"
    } else if line.contains(|c: char| c.is_whitespace() && !c.is_ascii() || matches!(c, '\u{200B}' | '\u{FEFF}')) {
        "; the line contains a non-breaking or invisible space"
    } else if line.starts_with("```") {
        "; remove the Markdown fence"
    } else if line.starts_with("//") || line.starts_with(';') {
        "; a comment starts with #"
    } else if line.starts_with('{') || key.contains(": ") {
        "; write key = value, not JSON or YAML"
    } else if message.contains("escape") {
        "; put text with backslashes in single quotes"
    } else if !value.trim().is_empty() && !is_quoted && !message.contains("duplicate") {
        "; text, sizes and durations need quotes, as in \"10s\""
    } else {
        ""
    }
}
