//! Checks that every sample of a namespace in which users may send has quotas. Without them, one request can disconnect a whole room.

// Tests report failures by panicking.
#![allow(clippy::unwrap_used, clippy::panic)]

use std::path::{Path, PathBuf};

const FOLDERS: [&str; 5] = ["cli/src", "clients", "deploy", "docs", "examples"];
const EXTENSIONS: [&str; 4] = ["md", "toml", "yaml", "yml"];

fn files_in(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path())
}

fn files_below(path: PathBuf) -> Vec<PathBuf> {
    let is_installed = path.ends_with("node_modules") || path.file_name().unwrap().to_string_lossy().starts_with('.');
    match path.is_dir() {
        true if is_installed => Vec::new(),
        true => files_in(&path).flat_map(files_below).collect(),
        false => vec![path],
    }
}

/// The tables `[namespaces.NAME]` of a file or page, and its lines that define namespaces inline or in JSON.
fn namespaces(text: &str) -> impl Iterator<Item = &str> {
    let tables = text.split("\n[namespaces.").skip(1).filter_map(|rest| rest.split("\n```").next());
    let is_inline =
        |line: &&str| ["\"allow\":", "\"authorize\":", " = { pattern = "].iter().any(|key| line.contains(key));
    tables.chain(text.lines().filter(is_inline))
}

/// Whether a page signs a token with `wrs jwt --send` for this inline namespace.
fn is_granted_by_claim(text: &str, namespace: &str) -> bool {
    let name = namespace.split(' ').next().unwrap_or_default();
    let mut lists = text.split("--send '").skip(1).filter_map(|rest| rest.split('\'').next());
    lists.any(|list| list.split(',').any(|pattern| pattern.starts_with(&format!("{name}:"))))
}

fn missing_quotas(text: &str, namespace: &str) -> Vec<&'static str> {
    let mut rules_to_send = namespace.split("channels").skip(1).filter(|rule| rule.contains("\"send\"")).peekable();
    // A backend can grant `send` too, but it also decides which channels a user may create.
    let may_send = rules_to_send.peek().is_some()
        || is_granted_by_claim(text, namespace)
        || namespace.contains("\nauthorize")
        || namespace.contains("\"authorize\":");
    let may_create = rules_to_send.any(|rule| rule.contains('*'));
    let quotas = [("maxMessageSize", may_send), ("maxMessageRate", may_send), ("maxChannelsPerUser", may_create)];
    quotas
        .into_iter()
        .filter(|(quota, is_needed)| *is_needed && !namespace.contains(quota))
        .map(|(quota, _)| quota)
        .collect()
}

#[test]
fn every_sample_that_lets_users_send_has_quotas() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let files = FOLDERS.iter().flat_map(|folder| files_below(root.join(folder))).chain(files_in(root));
    let (mut with_quotas, mut failures) = (0, Vec::new());
    for file in
        files.filter(|file| file.extension().is_some_and(|found| EXTENSIONS.iter().any(|known| found == *known)))
    {
        let text = format!("\n{}", std::fs::read_to_string(&file).unwrap());
        for namespace in namespaces(&text) {
            with_quotas += usize::from(namespace.contains("maxMessageRate"));
            let missing = missing_quotas(&text, namespace);
            if !missing.is_empty() {
                failures.push(format!("{}: {} lacks {missing:?}", file.display(), namespace.lines().next().unwrap()));
            }
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
    assert!(with_quotas >= 10, "the samples were not found");
}

#[test]
fn each_way_to_let_users_send_is_noticed() {
    for (sample, missing) in [
        ("\n[namespaces.a]\nallow = [{ channels = \"a:*\", may = [\"receive\"] }]", 0),
        ("\n[namespaces.a]\nallow = [{ channels = \"a:1\", may = \"send\" }]", 2),
        ("\n[namespaces.a]\nauthorize = { url = \"http://a\" }\n```\nmaxMessageRate", 2),
        ("jwt --send 'b:*,a:*'\na = { pattern = \"pub-sub\" }\nc = { pattern = \"pub-sub\" }", 2),
        (r#"{"a":{"maxMessageRate":5,"allow":[{"channels":"a:*","may":["send"]}]}}"#, 2),
    ] {
        assert_eq!(
            namespaces(sample).flat_map(|namespace| missing_quotas(sample, namespace)).count(),
            missing,
            "{sample}"
        );
    }
}
