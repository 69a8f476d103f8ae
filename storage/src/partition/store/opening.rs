//! Opens or creates the LSM store in a directory, and deletes the table files that its manifest does not list. An *incoming* store is one
//! that is still being filled, and the *legacy* file is the store of wrs 0.4 and earlier.

use super::legacy::{FIRST_ROW, Legacy};
use super::names::{self, ADOPTED_LEGACY_FILE, LEGACY_FILE, NEW_LEGACY_FILE, NEXT_MANIFEST_FILE, TableName};
use super::open_tables::OpenTables;
use super::shared::{Root, Shared};
use super::version::{Manifest, Version};
use crate::machine::StoreError;
use crate::partition::background::Cancellation;
use crate::partition::context::Context;
use crate::partition::disk::{Directory, File, classify};
use crate::protocol::Blob;

/// The number of a store that continues the file of an earlier version.
const FIRST_STORE: u64 = 1;

/// When all of a store is verified. Every read of a table verifies its own block in any case.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::partition) enum Check {
    First,
    /// A small store is still verified first.
    InBackground,
}

pub(super) struct Opened {
    pub(super) shared: Shared,
    pub(super) has_verified_legacy: bool,
    pub(super) has_verified_tables: bool,
}

/// A number that no table in the directory has.
fn unused_store_number(names: &[String]) -> u64 {
    let used = names.iter().filter_map(|name| TableName::parse(name)).map(|table| table.store);
    used.chain(names::incoming_stores(names)).max().map_or(1, |last| last.wrapping_add(1))
}

/// Starts an empty store beside any existing one.
pub(super) fn create(cx: &Context<'_>) -> Result<Shared, StoreError> {
    remove_incoming(cx.directory)?;
    // The existing store may have no table yet.
    let existing = match Manifest::read(cx.directory) {
        Ok(manifest) => manifest.store,
        Err(StoreError::Damaged(_)) => FIRST_STORE,
        Err(error) => return Err(error),
    };
    let store = unused_store_number(&cx.directory.list()?).max(existing.wrapping_add(1));
    cx.directory.create(&names::incoming_file(store))?;
    cx.directory.sync()?;
    // The new store is written in order, and the existing one may still use its own descriptors.
    Ok(Shared::new(cx, OpenTables::new(cx.directory, 1), store, Root::None, Version::default()))
}

pub(super) fn open(cx: &Context<'_>, check: Check) -> Result<Opened, StoreError> {
    let is_first = |bytes: u64| check == Check::First || bytes <= cx.sizes.checked_first;
    let mut has_verified_legacy = true;
    let mut open_legacy = |name: &str, start: &[u8]| {
        let file = Legacy::open_file(cx.directory, name)?;
        // redb does not verify what it reads, so in a cluster the other replicas serve until the file is known to be intact.
        has_verified_legacy =
            cx.view.members.len() > 1 || is_first(file.allocated().map_err(|error| classify(name, &error))?);
        Legacy::open(file, start, cx.sizes.cache / 2, has_verified_legacy)
    };

    let open_tables = OpenTables::new(cx.directory, cx.sizes.open_tables);
    let (store, root, version) = if names::root_file(&cx.directory.list()?) == Some(LEGACY_FILE) {
        let legacy = open_legacy(LEGACY_FILE, FIRST_ROW)?;
        let checkpoint = Blob(legacy.checkpoint()?.unwrap_or_default().into());
        (FIRST_STORE, Root::Legacy, Version { legacy: Some(legacy), checkpoint, ..Version::default() })
    } else {
        let manifest = Manifest::read(cx.directory)?;
        let legacy = manifest.legacy_start.as_ref().map(|start| open_legacy(ADOPTED_LEGACY_FILE, start)).transpose()?;
        (manifest.store, Root::Manifest, manifest.open(&open_tables, legacy)?)
    };

    let has_verified_tables = is_first(version.table_bytes());
    if has_verified_tables {
        version.tables().try_for_each(|table| table.verify(&Cancellation::default()))?;
    }
    let shared = Shared::new(cx, open_tables, store, root, version);
    Ok(Opened { shared, has_verified_legacy, has_verified_tables })
}

/// Deletes an unfinished store, which must be closed.
pub(in crate::partition) fn remove_incoming(directory: &Directory) -> Result<(), StoreError> {
    let names = directory.list()?;
    for store in names::incoming_stores(&names) {
        for name in names.iter().filter(|name| TableName::parse(name).is_some_and(|table| table.store == store)) {
            directory.remove(name)?;
        }
        directory.sync()?;
        directory.remove(&names::incoming_file(store))?;
    }
    remove_if_listed(directory, &names, NEW_LEGACY_FILE)
}

fn remove_if_listed(directory: &Directory, names: &[String], file: &str) -> Result<(), StoreError> {
    if names.iter().any(|name| name == file) { directory.remove(file) } else { Ok(()) }
}

/// Deletes the tables that the manifest does not list, or all if there is no store. No background work may be running.
pub(in crate::partition) fn remove_unlisted(directory: &Directory) -> Result<(), StoreError> {
    let names = directory.list()?;
    let mut unlisted = names::data_files(&names);
    match names::root_file(&names) {
        Some(LEGACY_FILE) => return Ok(()),
        Some(_) => {
            let manifest = Manifest::read(directory)?;
            unlisted.retain(|name| match TableName::parse(name) {
                Some(name) => !manifest.tables().any(|table| table.name == name),
                None => manifest.legacy_start.is_none(),
            });
        }
        None => {}
    }
    if !unlisted.is_empty() {
        // An earlier manifest, which lists them, must not return after a power loss.
        directory.sync()?;
    }
    unlisted.into_iter().try_for_each(|name| directory.remove(name))?;
    remove_if_listed(directory, &names, NEXT_MANIFEST_FILE)
}
