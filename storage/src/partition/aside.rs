//! Moves a store and its log into a subdirectory `aside-NUMBER` instead of deleting them, if they are unreadable or belong to another Raft
//! group. Only the operator deletes them.
//!
//! The manifest, which lists the store's files, is first renamed to `aside-NUMBER.moving` and moves last. So an interrupted move continues
//! at the next start, and a store is never separated from its log.

use std::collections::BTreeSet;

use super::context::Context;
use super::disk::Directory;
use super::erasure_marker::Marker;
use super::segment::SegmentId;
use super::store::{self, LEGACY_FILE, MANIFEST_FILE};
use super::wal::Wal;
use crate::machine::StoreError;

const PREFIX: &str = "aside-";
/// Each file whose presence means that the directory has a store, with the suffix that it has during a move.
const ROOTS: [(&str, &str); 2] = [(MANIFEST_FILE, ".moving"), (LEGACY_FILE, ".pending")];

fn numbers(names: &[String]) -> BTreeSet<u64> {
    names.iter().filter_map(|name| name.strip_prefix(PREFIX)?.split(['.', '/']).next()?.parse().ok()).collect()
}

/// How many sets of files have been moved aside.
pub(super) fn count(directory: &Directory) -> u64 {
    directory.list().map_or(0, |names| numbers(&names).len() as u64)
}

fn next_directory(names: &[String]) -> String {
    format!("{PREFIX}{}", numbers(names).last().map_or(1, |last| last.wrapping_add(1)))
}

/// Moves the store and the log, if there are any. They must be closed.
pub(super) fn move_files(cx: &mut Context<'_>) -> Result<(), StoreError> {
    finish_interrupted_move(cx)?;
    move_superseded_store(cx)?;

    let names = cx.directory.list()?;
    let root = store::root_file(&names);
    let [manifest, legacy] = ROOTS;
    let (_, suffix) = if root == Some(LEGACY_FILE) { legacy } else { manifest };
    let pending = next_directory(&names) + suffix;
    if let Some(root) = root {
        cx.directory.rename(root, &pending)?;
    } else if !SegmentId::list(cx.directory)?.is_empty() || !store::data_files(&names).is_empty() {
        cx.directory.create(&pending)?;
    }
    finish_interrupted_move(cx)
}

pub(super) fn finish_interrupted_move(cx: &mut Context<'_>) -> Result<(), StoreError> {
    let names = cx.directory.list()?;
    let pending = names
        .iter()
        .filter(|name| name.starts_with(PREFIX))
        .find_map(|name| ROOTS.into_iter().find_map(|(root, suffix)| Some((name, name.strip_suffix(suffix)?, root))));
    let Some((pending, target, root)) = pending.filter(|_| store::root_file(&names).is_none()) else { return Ok(()) };
    cx.directory.sync()?;
    let segments: Vec<String> = SegmentId::list(cx.directory)?.into_iter().map(SegmentId::name).collect();
    for name in segments.iter().map(String::as_str).chain(store::data_files(&names)) {
        cx.directory.rename(name, &format!("{target}/{name}"))?;
    }
    Marker::remove(cx.directory)?;
    Wal::remove_files(cx.directory, 0)?;
    cx.directory.rename(pending, &format!("{target}/{root}"))?;
    cx.directory.sync()?;
    warn_about_move(cx, target);
    Ok(())
}

/// Moves or removes a manifest that a `store.redb` (the store of wrs 0.4) supersedes. Either the upgrade from that file was interrupted,
/// and the manifest lists nothing else. Or an earlier version of wrs has run here since, and has not seen the manifest's files.
pub(super) fn move_superseded_store(cx: &mut Context<'_>) -> Result<(), StoreError> {
    let names = cx.directory.list()?;
    if store::root_file(&names) != Some(LEGACY_FILE) {
        return Ok(());
    }
    let mut files = store::data_files(&names);
    let has_manifest = names.iter().any(|name| name == MANIFEST_FILE);
    if files.is_empty() {
        return if has_manifest { cx.directory.remove(MANIFEST_FILE) } else { Ok(()) };
    }
    files.extend(has_manifest.then_some(MANIFEST_FILE));
    let target = next_directory(&names);
    for name in files {
        cx.directory.rename(name, &format!("{target}/{name}"))?;
    }
    cx.directory.sync()?;
    warn_about_move(cx, &target);
    Ok(())
}

fn warn_about_move(cx: &mut Context<'_>, target: &str) {
    cx.warn(format!(
        "files that are unreadable or belong to another storage were moved to partition-0/{target}; delete that \
         directory if you do not need them"
    ));
}
