//! The log entries that the servers of each release have written, which are in `tests/released`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use wrs_raft::{EntryKind, RecordId, record};

use crate::machine::{Command, Entry};
use crate::protocol::encode;

fn tar(arguments: &[&str]) -> Vec<u8> {
    let output = std::process::Command::new("tar").args(arguments).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    output.stdout
}

/// Returns the segments of the partition's logs at or below `path`.
fn segments(path: &Path) -> Vec<Vec<u8>> {
    let (name, is_segment) = (path.to_str().unwrap(), |name: &str| name.contains("partition-0/log-"));
    if path.is_dir() {
        path.read_dir().unwrap().flat_map(|entry| segments(&entry.unwrap().path())).collect()
    } else if name.ends_with(".tar.gz") {
        let files = String::from_utf8(tar(&["-tzf", name])).unwrap();
        files.lines().filter(|file| is_segment(file)).map(|file| tar(&["-xzOf", name, file])).collect()
    } else {
        Vec::from_iter(is_segment(name).then(|| std::fs::read(path).unwrap()))
    }
}

/// Checks that each entry below a folder is encoded as it was stored, and returns the layouts of their operations.
fn check(folder: &str) -> BTreeSet<u8> {
    let mut layouts = BTreeSet::new();
    for segment in segments(&PathBuf::from_iter([env!("CARGO_MANIFEST_DIR"), "../tests/released", folder])) {
        let entries = record::recover(&[Bytes::from(segment)], RecordId(0)).unwrap().boot.entries;
        for stored in entries.iter().filter(|entry| entry.kind == EntryKind::Normal && !entry.payload.is_empty()) {
            let entry = Entry::decode(&stored.payload).unwrap();
            assert_eq!(encode(&entry), stored.payload, "{entry:?}");
            let Entry::Commands { commands, .. } = entry else { continue };
            layouts.extend(commands.iter().filter_map(|command| match command {
                Command::Write { write, .. } => Some(encode(&write.operation)[0]),
                _ => None,
            }));
        }
    }
    layouts
}

/// A node of 0.11 therefore gets an operation in the bytes that it would write itself.
#[test]
fn the_entries_of_the_previous_release_are_encoded_as_it_wrote_them() {
    assert_eq!(Vec::from_iter(check("b855f32")), [0, 1, 7, 10, 13, 16, 21, 23, 26, 27, 34, 35, 36, 37, 38, 39]);
}

/// Decoding therefore loses nothing that a release has stored.
#[test]
#[ignore = "long: scripts/test-long"]
fn the_entries_of_every_release_are_encoded_as_it_wrote_them() {
    let (layouts, appends, nacks) = (check(""), [0, 12, 13, 19, 23, 24, 25, 30, 33, 34, 39], [2, 14, 26, 31, 36]);
    assert!(appends.iter().chain(&nacks).all(|layout| layouts.contains(layout)), "{layouts:?}");
}
