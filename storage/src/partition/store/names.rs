//! The names of the store's files, which `partition/mod.rs` lists. A *table* is an immutable file of rows, and the *manifest* lists the
//! current tables. The *legacy* file is the store of wrs 0.4 and earlier.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde::{Deserialize, Serialize};

pub(in crate::partition) const MANIFEST_FILE: &str = "store.manifest";
pub(super) const NEXT_MANIFEST_FILE: &str = "store.manifest.new";
/// The store of version 0.4 and earlier.
pub(in crate::partition) const LEGACY_FILE: &str = "store.redb";
/// The legacy file's name once a manifest lists it. Earlier versions do not find it, and so refuse the directory.
pub(super) const ADOPTED_LEGACY_FILE: &str = "store.redb.old";
/// A copy that an earlier version has left unfinished.
pub(super) const NEW_LEGACY_FILE: &str = "store.redb.new";
const INCOMING_PREFIX: &str = "incoming-";

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct TableName {
    /// Distinguishes the tables of a copy from those of the store that it will replace.
    pub(super) store: u64,
    pub(super) number: u64,
}

impl TableName {
    pub(super) fn parse(name: &str) -> Option<TableName> {
        let (store, number) = name.strip_prefix("table-")?.split_once('-')?;
        let parsed = TableName { store: store.parse().ok()?, number: number.parse().ok()? };
        (parsed.to_string() == name).then_some(parsed)
    }
}

impl fmt::Display for TableName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "table-{}-{:08}", self.store, self.number)
    }
}

/// The file that marks a store as unfinished, until it becomes the manifest.
pub(super) fn incoming_file(store: u64) -> String {
    format!("{INCOMING_PREFIX}{store}")
}

/// The numbers of the unfinished stores.
pub(super) fn incoming_stores(names: &[String]) -> Vec<u64> {
    names.iter().filter_map(|name| name.strip_prefix(INCOMING_PREFIX)?.parse().ok()).collect()
}

/// Returns the file from which the store is opened. A `store.redb` wins, because an earlier version may have created it after the manifest.
pub(in crate::partition) fn root_file(names: &[String]) -> Option<&'static str> {
    [LEGACY_FILE, MANIFEST_FILE].into_iter().find(|root| names.iter().any(|name| name == root))
}

/// The files that a manifest can list, apart from those of an unfinished store.
pub(in crate::partition) fn data_files(names: &[String]) -> Vec<&str> {
    let incoming = incoming_stores(names);
    let is_data = |name: &&str| {
        *name == ADOPTED_LEGACY_FILE || TableName::parse(name).is_some_and(|table| !incoming.contains(&table.store))
    };
    names.iter().map(String::as_str).filter(is_data).collect()
}

/// A file with rows. It is deleted once it is retired and nothing else refers to it.
pub(super) struct StoreFile {
    name: String,
    bytes: u64,
    is_retired: AtomicBool,
}

impl StoreFile {
    pub(super) fn new(name: String, bytes: u64) -> Arc<StoreFile> {
        Arc::new(StoreFile { name, bytes, is_retired: AtomicBool::new(false) })
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Notes that the manifest no longer lists it.
    pub(super) fn retire(&self) {
        self.is_retired.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_retired(&self) -> bool {
        self.is_retired.load(Ordering::Relaxed)
    }
}
