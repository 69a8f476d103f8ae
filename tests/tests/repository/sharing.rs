//! Only the store decides by whether a channel is shared. The rest of the broker and the adapters treat all channels alike.
//!
//! Forbidding the field alone would be met by a wrapper. So the rule also covers every test of the field in the model and the
//! settings, whatever its name, and every test that calls one of those.

// Tests report failures by panicking.
#![allow(clippy::unwrap_used)]

use std::collections::{BTreeMap, BTreeSet};

use super::layers::{is_test, sources};

/// Functions that read the field for a property which other channels have too, each with that property.
const GENERAL_PROPERTIES: [(&str, &str); 6] = [
    ("idle_timeout_ms", "every channel can have one"),
    ("has_primary", "false for durable channels too"),
    ("has_indirect_writers", "true for all feeds too"),
    ("name_for_wildcards", "absent for feeds and other patterns too"),
    ("is_same_channel", "compares all settings that cannot change"),
    ("has_room_for", "the limit of feeds, which each store has"),
];

type Files = BTreeMap<String, String>;

/// A file without its comments, its strings and its unit tests.
fn code(text: &str) -> String {
    let product = text.split("#[cfg(test)]\nmod tests {").next().unwrap().replace("\\\"", "").replace("'\"'", "");
    let lines: Vec<&str> = product.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
    lines.join("\n").split('"').step_by(2).collect()
}

fn is_word_character(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

/// The text before and after each occurrence of a whole word.
fn occurrences<'a>(code: &'a str, word: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
    let all = code.match_indices(word).map(|(at, _)| (code.split_at(at).0, code.split_at(at + word.len()).1));
    all.filter(|(before, after)| !before.ends_with(is_word_character) && !after.starts_with(is_word_character))
}

/// Whether code reads the field, or binds it in a pattern. `owners` have another field with that name.
fn reads_field(code: &str, owners: &[&str]) -> bool {
    occurrences(code, "shared").any(|(before, _)| match before.strip_suffix('.') {
        Some(receiver) => !owners.iter().any(|owner| receiver.trim_end().ends_with(owner)),
        None => {
            let (head, fields) = before.rsplit_once('{').unwrap_or_default();
            let is_settings = ["Properties", "PartialSettings"].iter().any(|name| head.trim_end().ends_with(name));
            is_settings && !fields.contains('}')
        }
    })
}

fn calls(code: &str, function: &str) -> bool {
    occurrences(code, function).any(|(before, after)| {
        !before.ends_with("fn ") && (after.starts_with('(') || before.ends_with("::") && !after.starts_with("::"))
    })
}

/// A function that returns a `bool` or an `Option`, and so can serve as a condition.
struct Condition<'a> {
    path: &'a str,
    name: &'a str,
    is_private: bool,
    body: &'a str,
}

fn conditions<'a>(path: &'a str, code: &'a str) -> impl Iterator<Item = Condition<'a>> {
    code.split("fn ").zip(code.split("fn ").skip(1)).filter_map(move |(before, function)| {
        let (signature, body) = function.split_once('{')?;
        let result = signature.rsplit_once("-> ")?.1;
        let name = signature.split(|character| !is_word_character(character)).next()?;
        let is_private = !before.rsplit('\n').next()?.contains("pub");
        (result.starts_with("bool") || result.starts_with("Option<")).then_some(Condition {
            path,
            name,
            is_private,
            body,
        })
    })
}

/// The names of the conditions that these files offer, and that depend on the field.
fn tests_of_sharing(files: &Files) -> BTreeSet<&str> {
    let is_general = |name: &str| GENERAL_PROPERTIES.iter().any(|(general, _)| *general == name);
    // Many types have constructors with these names, and a call does not always say which it means.
    let is_ambiguous = |name: &str| ["of", "new"].contains(&name);
    let mut rest: Vec<Condition> = files.iter().flat_map(|(path, code)| conditions(path, code)).collect();
    rest.retain(|condition| !is_general(condition.name) && !is_ambiguous(condition.name));
    let mut found: Vec<Condition> = rest.extract_if(.., |condition| reads_field(condition.body, &[])).collect();
    let mut next = 0;
    while let Some(&Condition { path, name, is_private, .. }) = found.get(next) {
        found.extend(rest.extract_if(.., |caller| (!is_private || caller.path == path) && calls(caller.body, name)));
        next += 1;
    }
    found.iter().filter(|condition| !condition.is_private).map(|condition| condition.name).collect()
}

/// `restricted` must not test for sharing, by themselves or through a function in `others`.
fn violations(restricted: &Files, others: &Files) -> Vec<String> {
    let mut tests = tests_of_sharing(others);
    // The catalogue's index of the field.
    tests.insert("shared_channels");
    let mut found = Vec::new();
    for (path, code) in restricted {
        // The broker keeps the state that its parts share under the same name.
        let owners: &[&str] = if path.starts_with("broker/") { &["self", "broker"] } else { &["self"] };
        found.extend(reads_field(code, owners).then(|| format!("{path} reads `shared`")));
        found.extend(tests.iter().filter(|test| calls(code, test)).map(|test| format!("{path} calls `{test}`")));
    }
    found
}

fn code_of(folders: &[&str]) -> Files {
    let files = folders.iter().flat_map(|folder| sources(folder)).filter(|(path, _)| !is_test(path));
    files.map(|(path, text)| (path, code(&text))).collect()
}

#[test]
fn no_broker_or_protocol_file_outside_the_store_tests_whether_a_channel_is_shared() {
    let mut restricted = code_of(&["broker", "protocol"]);
    restricted.retain(|path, _| !path.starts_with("broker/store/"));
    let others = code_of(&["model", "users", "auth", "api"]);
    assert!(tests_of_sharing(&others).contains("is_shared_feed"));
    assert_eq!(violations(&restricted, &others), [""; 0]);
}

/// A function that passed the field on would be a synonym. One that says what each store does is a capability, which a new store
/// must state too.
#[test]
fn the_store_does_not_offer_a_test_for_redis() {
    let store = code_of(&["broker/store"]);
    let offered = store.iter().flat_map(|(path, code)| {
        let functions = code.split("pub(in crate::broker) fn ").skip(1).chain(code.split("pub(crate) fn ").skip(1));
        functions.map(move |function| (path, function.split("fn ").next().unwrap()))
    });
    let mut found = Vec::new();
    for (path, function) in offered {
        let (signature, body) = function.split_once('{').unwrap();
        let passes_on = reads_field(body, &[]) || calls(body, "shared_channels") || body.contains("= Kind::Redis");
        if signature.trim_end().ends_with("-> bool") && passes_on && !body.contains("Kind::Disk") {
            found.push(format!("{path}: {}", signature.trim()));
        }
    }
    assert_eq!(found, [""; 0]);
}

#[test]
fn the_rule_sees_through_patterns_and_wrappers() {
    let model = "pub(crate) fn is_remote(&self) -> bool { self.shared }
                 pub(crate) fn remote_name(&self) -> Option<&str> { self.name().filter(|_| self.is_remote()) }";
    let others = Files::from([("model/channel.rs".to_owned(), model.to_owned())]);
    let count = |text: &str| violations(&Files::from([("broker/a.rs".to_owned(), code(text))]), &others).len();
    for forbidden in [
        "if channel.shared {}",
        "let Properties { pattern, shared, .. } = **channel;",
        "catalogue.is(id, Channel::is_remote)",
        "channel.remote_name().is_some()",
        "catalogue.shared_channels().contains_key(&id)",
    ] {
        assert_eq!(count(forbidden), 1, "{forbidden}");
    }
    assert_eq!(count("self.shared.bus(cx); log(\"channel.shared\");"), 0);
}
