//! Checks that every sample of a namespace in which users may create any number of channels limits that. The quota has no default.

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

fn lacks_quota(namespace: &str) -> bool {
    let may_create = namespace.split("channels").skip(1).any(|rule| rule.contains("\"send\"") && rule.contains('*'));
    may_create && !namespace.contains("maxChannelsPerUser")
}

#[test]
fn every_sample_that_lets_users_create_channels_has_a_quota() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let files = FOLDERS.iter().flat_map(|folder| files_below(root.join(folder))).chain(files_in(root));
    let (mut with_quotas, mut failures) = (0, Vec::new());
    for file in
        files.filter(|file| file.extension().is_some_and(|found| EXTENSIONS.iter().any(|known| found == *known)))
    {
        let text = format!("\n{}", std::fs::read_to_string(&file).unwrap());
        for namespace in namespaces(&text) {
            with_quotas += usize::from(namespace.contains("maxChannelsPerUser"));
            if lacks_quota(namespace) {
                failures.push(format!("{}: {}", file.display(), namespace.lines().next().unwrap()));
            }
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
    assert!(with_quotas >= 10, "the samples were not found");
}

#[test]
fn a_missing_quota_is_noticed_in_toml_and_json() {
    for (sample, is_missing) in [
        ("\n[namespaces.a]\nallow = [{ channels = \"a:*\", may = [\"receive\"] }]", false),
        ("\n[namespaces.a]\nallow = [{ channels = \"a:1\", may = \"send\" }]", false),
        ("\n[namespaces.a]\nallow = [{ channels = \"a:*\", may = \"send\" }]\n```\nmaxChannelsPerUser", true),
        (r#"{"a":{"allow":[{"channels":"a:*","may":["send"]}]}}"#, true),
    ] {
        assert_eq!(namespaces(sample).any(lacks_quota), is_missing, "{sample}");
    }
}
