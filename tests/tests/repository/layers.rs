//! The import rules of the core that the compiler does not check. ARCHITECTURE.md gives their reasons.

// Tests report failures by panicking.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

/// The modules in `protocol` that adapters share. Every other one is an adapter.
const SHARED: [&str; 23] = [
    "adapter",
    "admission",
    "checked_publish",
    "clients",
    "eviction",
    "first_use",
    "frames",
    "io",
    "joining",
    "keys",
    "mod",
    "outcomes",
    "page_cache",
    "parked",
    "pending",
    "refusal_state",
    "refusals",
    "request",
    "routing",
    "sessions",
    "streaming",
    "task_checks",
    "tasks",
];

/// The text of each source file below a folder of the core, by its path in `core/src`.
pub(super) fn sources(folder: &str) -> BTreeMap<String, String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../core/src");
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(root.join(folder)).unwrap().map(Result::unwrap) {
        let path = format!("{folder}/{}", entry.file_name().to_str().unwrap());
        if entry.path().is_dir() {
            found.extend(sources(&path));
        } else if path.ends_with(".rs") {
            found.insert(path, fs::read_to_string(entry.path()).unwrap());
        }
    }
    found
}

pub(super) fn is_test(path: &str) -> bool {
    path.ends_with("tests.rs") || path.contains("/tests/")
}

/// The lines of code that contain one of the patterns, each with its file.
fn mentions<'a>(
    files: impl IntoIterator<Item = (&'a String, &'a String)>,
    patterns: &[impl AsRef<str>],
) -> Vec<String> {
    let lines = files
        .into_iter()
        .flat_map(|(path, text)| text.lines().map(move |line| (path, line.split("//").next().unwrap())));
    let found = lines.filter(|(_, code)| patterns.iter().any(|pattern| code.contains(pattern.as_ref())));
    found.map(|(path, code)| format!("{path}: {}", code.trim())).collect()
}

#[test]
fn the_broker_and_its_tests_know_no_protocol() {
    let mut broker = sources("broker");
    // These are the messages to the store, which is below the broker.
    for text in broker.values_mut() {
        *text = text.replace("wrs_storage::protocol::", "");
    }
    let upward = ["protocol::", "transport::", "shard::", "crate::api", "http::", "CloseCode", "HTTP/1"];
    assert_eq!(mentions(&broker, &upward), [""; 0]);
}

/// Otherwise each edit of the manual or of a page would rebuild the core, or its tests.
#[test]
fn the_core_compiles_in_neither_the_manual_nor_a_page() {
    let manifest = include_str!("../../../core/Cargo.toml");
    let own: Vec<&str> = manifest.lines().filter(|line| line.starts_with("wrs-")).collect();
    assert_eq!(own, ["wrs-raft.workspace = true", "wrs-storage.workspace = true"]);
    let mut includes = mentions(&sources("."), &["include_str!", "include_bytes!"]);
    includes.retain(|line| ["docs/", "pages/", ".md\""].iter().any(|part| line.contains(part)));
    assert_eq!(includes, [""; 0]);
}

/// The folders of the broker. Each imports only those after it.
const BROKER_LAYERS: [&str; 15] = [
    "api",
    "dispatch",
    "lifecycle",
    "cluster",
    "channels",
    "clients",
    "consumers",
    "ephemeral",
    "presence",
    "store",
    "access",
    "directory",
    "bus",
    "router",
    "history",
];

#[test]
fn no_layer_of_the_broker_imports_a_higher_one() {
    let broker = sources("broker");
    for (path, text) in broker
        .iter()
        .filter(|(path, _)| !is_test(path) && !["broker/mod.rs", "broker/parts.rs"].contains(&path.as_str()))
    {
        let layer = BROKER_LAYERS.iter().position(|layer| path.starts_with(&format!("broker/{layer}/")));
        assert!(layer.is_some(), "{path} is in no layer");
        let up = "super::".repeat(path.matches('/').count() - usize::from(path.ends_with("/mod.rs")));
        let higher = BROKER_LAYERS.iter().take(layer.unwrap());
        let patterns: Vec<String> =
            higher.flat_map(|name| [format!("broker::{name}::"), format!(" {up}{name}::")]).collect();
        assert_eq!(mentions([(path, text)], &patterns), [""; 0]);
    }
}

/// The modules that make up the interface to a host.
const BOUNDARY: [&str; 7] = ["boot.rs", "config", "reexports.rs", "host.rs", "input.rs", "lib.rs", "unstable"];

/// The first segment of each path that starts with `crate::`.
fn crate_modules(code: &str) -> impl Iterator<Item = &str> {
    let paths = code.lines().flat_map(|line| line.split("//").next().unwrap().split("crate::").skip(1));
    paths.map(|path| path.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap())
}

#[test]
fn internal_code_imports_no_public_selection() {
    let core = sources(".");
    // The crate root also re-exports the public modules, so internal code may use only the modules that it declares.
    let declared =
        core.get("./lib.rs").unwrap().lines().filter_map(|line| line.split_once("mod ")?.1.strip_suffix(';'));
    let allowed: Vec<&str> = declared.filter(|name| !["config", "reexports", "unstable"].contains(name)).collect();
    assert!(allowed.contains(&"broker") && crate_modules("use crate::config::X;").eq(["config"]));
    let mut found = Vec::new();
    for (path, text) in &core {
        if !is_test(path) && !path.ends_with("/harness.rs") && !BOUNDARY.contains(&path.split('/').nth(1).unwrap()) {
            let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
            found.extend(
                crate_modules(code).filter(|name| !allowed.contains(name)).map(|name| format!("{path}: {name}")),
            );
        }
    }
    assert_eq!(found, [""; 0]);
}

#[test]
fn the_transport_never_calls_the_broker_or_an_adapter() {
    assert_eq!(mentions(&sources("transport"), &["Broker", "Router", "protocol::", "shard::"]), [""; 0]);
}

#[test]
fn no_adapter_imports_another() {
    let protocol = sources("protocol");
    let module = |path: &str| path.split(['/', '.']).nth(1).unwrap().to_owned();
    let mut adapters: Vec<String> =
        protocol.keys().map(|path| module(path)).filter(|name| !SHARED.contains(&&**name)).collect();
    adapters.dedup();
    assert!(adapters.len() >= 7, "{adapters:?}");
    for (path, text) in
        protocol.iter().filter(|(path, _)| !is_test(path) && *path != "protocol/mod.rs" && module(path) != "routing")
    {
        let up = "super::".repeat(path.matches('/').count() - usize::from(path.ends_with("/mod.rs")));
        let others = adapters.iter().filter(|name| **name != module(path));
        let patterns: Vec<String> =
            others.flat_map(|name| [format!("protocol::{name}"), format!(" {up}{name}::")]).collect();
        assert_eq!(mentions([(path, text)], &patterns), [""; 0]);
        assert_eq!(mentions([(path, text)], &["Adapters"]), [""; 0]);
    }
}
