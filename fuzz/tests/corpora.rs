//! Replays the seed corpora: what a fuzzer starts from, and what one has ever found.

// Tests report failures by panicking.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

use std::path::Path;

use wrs_fuzz::{TARGETS, Target};

fn replay(name: &str, target: Target) {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus").join(name);
    let mut files: Vec<_> = std::fs::read_dir(&folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.sort();
    assert!(!files.is_empty(), "no seeds for {name}");
    for file in files {
        let data = std::fs::read(&file).unwrap();
        if std::panic::catch_unwind(|| target(&data)).is_err() {
            panic!("{} breaks {name}", file.display());
        }
        // And with its end cut off, as a connection that breaks would have it.
        target(&data[..data.len() / 2]);
    }
}

#[test]
#[ignore = "long: scripts/test-long"]
fn every_seed_of_every_target_passes() {
    for &(name, target) in TARGETS {
        replay(name, target);
    }
}

#[test]
fn the_corpus_and_the_readme_list_exactly_the_targets() {
    let names: Vec<&str> = TARGETS.iter().map(|(name, _)| *name).collect();
    // scripts/fuzz takes its targets from these folders.
    let folders = std::fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus")).unwrap();
    let mut folders: Vec<_> = folders.map(|entry| entry.unwrap().file_name()).collect();
    folders.sort();
    assert_eq!(folders, names);
    let rows = include_str!("../README.md").lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next());
    assert_eq!(rows.collect::<Vec<_>>(), names);
}
