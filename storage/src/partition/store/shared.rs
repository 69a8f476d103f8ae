//! The state of the LSM store that the storage thread shares with the threads that write checkpoints and merges. It holds the latest
//! `Version` (the set of table files), and commits a new one by atomically replacing the *manifest*, the file that lists them.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use super::names::{self, ADOPTED_LEGACY_FILE, LEGACY_FILE, MANIFEST_FILE, NEXT_MANIFEST_FILE, StoreFile, TableName};
use super::open_tables::OpenTables;
use super::table::Table;
use super::version::Version;
use super::writer::TableWriter;
use crate::machine::StoreError;
use crate::partition::Sizes;
use crate::partition::background::Cancellation;
use crate::partition::context::Context;
use crate::partition::disk::{Directory, File, Pace, classify};

/// The file from which a restart would open this store.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Root {
    /// Nothing yet. The store is being filled.
    None,
    Legacy,
    Manifest,
}

pub(super) struct Shared {
    pub(super) directory: Directory,
    pub(super) sizes: Sizes,
    /// Ends all background work when the store is closed.
    pub(super) cancellation: Cancellation,
    open_tables: Arc<OpenTables>,
    store: u64,
    /// For the next table or run.
    next_number: AtomicU64,
    /// The root is locked while the manifest is written, so the partition's thread must not take it beside background work.
    root: Mutex<Root>,
    /// The newest version. This and `retired` are only locked for a moment.
    latest: Mutex<Arc<Version>>,
    retired: Mutex<Vec<Arc<StoreFile>>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Shared {
    pub(super) fn new(
        cx: &Context<'_>,
        open_tables: Arc<OpenTables>,
        store: u64,
        root: Root,
        version: Version,
    ) -> Shared {
        let numbers = version.tables().map(|table| table.info().name.number);
        let next_number = numbers.chain(version.runs.iter().map(|run| run.id)).max().map_or(1, |last| last + 1);
        Shared {
            directory: cx.directory.clone(),
            sizes: *cx.sizes,
            open_tables,
            cancellation: Cancellation::default(),
            store,
            next_number: AtomicU64::new(next_number),
            root: Mutex::new(root),
            latest: Mutex::new(Arc::new(version)),
            retired: Mutex::default(),
        }
    }

    pub(super) fn latest(&self) -> Arc<Version> {
        Arc::clone(&lock(&self.latest))
    }

    pub(super) fn draw_number(&self) -> u64 {
        self.next_number.fetch_add(1, Ordering::Relaxed)
    }

    pub(super) fn create_table(&self, pace: Pace) -> Result<TableWriter<'_>, StoreError> {
        self.adopt_legacy_file()?;
        let name = TableName { store: self.store, number: self.draw_number() };
        TableWriter::create(&self.directory, &self.open_tables, &self.sizes, name, pace)
    }

    /// Puts the file of an earlier version under a manifest, before anything depends on that. The rename completes it.
    fn adopt_legacy_file(&self) -> Result<(), StoreError> {
        let mut root = lock(&self.root);
        if *root == Root::Legacy {
            self.write_manifest(NEXT_MANIFEST_FILE, &self.latest())?;
            self.directory.rename(NEXT_MANIFEST_FILE, MANIFEST_FILE)?;
            // The manifest must be durable first, or a power loss could leave the store without a root.
            self.directory.sync()?;
            self.directory.rename(LEGACY_FILE, ADOPTED_LEGACY_FILE)?;
            self.directory.sync()?;
            *root = Root::Manifest;
        }
        Ok(())
    }

    fn write_manifest(&self, name: &str, version: &Version) -> Result<(), StoreError> {
        let file = self.directory.create(name)?;
        file.write(0, &version.encode(self.store))
            .and_then(|()| file.sync())
            .map_err(|error| classify(name, &error))?;
        // The names of the new tables must be durable before the manifest that lists them.
        self.directory.sync()
    }

    /// Applies `edit` to the latest version, which may be newer than the one that the caller has read, and makes that durable.
    /// `tables` are those that the edit adds.
    pub(super) fn commit(&self, tables: &[Arc<Table>], edit: impl FnOnce(&mut Version)) -> Result<(), StoreError> {
        self.adopt_legacy_file()?;
        let root = lock(&self.root);
        let previous = self.latest();
        let mut version = Version::clone(&previous);
        edit(&mut version);
        version.runs.retain(|run| !run.tables.is_empty());
        let kept: BTreeSet<&str> = version.files().map(|file| file.name()).collect();
        let dropped: Vec<_> = previous.files().filter(|file| !kept.contains(file.name())).cloned().collect();

        if *root == Root::Manifest {
            self.write_manifest(NEXT_MANIFEST_FILE, &version).inspect_err(|_| self.discard(tables))?;
            self.directory.rename(NEXT_MANIFEST_FILE, MANIFEST_FILE)?;
            self.directory.sync()?;
        }

        // A file may be deleted only once the manifest without it is durable.
        for file in &dropped {
            file.retire();
        }
        *lock(&self.latest) = Arc::new(version);
        lock(&self.retired).extend(dropped);
        Ok(())
    }

    /// Deletes tables that no manifest lists. A file that remains is deleted when the store is opened again.
    pub(super) fn discard(&self, tables: &[Arc<Table>]) {
        for table in tables {
            let _ = self.directory.remove(table.file().name());
        }
    }

    /// Atomically makes a new store the directory's own.
    pub(super) fn install(&self) -> Result<(), StoreError> {
        let incoming = names::incoming_file(self.store);
        self.write_manifest(&incoming, &self.latest())?;
        self.directory.rename(&incoming, MANIFEST_FILE)?;
        self.directory.sync()?;
        // A legacy file would take precedence over the manifest.
        if self.directory.list()?.iter().any(|name| name == LEGACY_FILE) {
            self.directory.remove(LEGACY_FILE)?;
            self.directory.sync()?;
        }
        Ok(())
    }

    pub(super) fn has_unused_files(&self) -> bool {
        lock(&self.retired).iter().any(|file| Arc::strong_count(file) == 1)
    }

    /// The files that the manifest no longer lists. Each is dropped when it has been deleted.
    pub(super) fn retired_files(&self) -> Vec<Weak<StoreFile>> {
        lock(&self.retired).iter().map(Arc::downgrade).collect()
    }

    /// Deletes the retired files that no version holds any more.
    pub(super) fn remove_unused_files(&self, pace: Pace) -> Result<(), StoreError> {
        let unused: Vec<_> = lock(&self.retired).iter().filter(|file| Arc::strong_count(file) == 1).cloned().collect();
        for file in unused {
            self.directory.remove_at(file.name(), pace)?;
            lock(&self.retired).retain(|other| !Arc::ptr_eq(other, &file));
        }
        Ok(())
    }
}
