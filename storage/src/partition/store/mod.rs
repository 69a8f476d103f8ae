//! The applied state, as a log-structured merge tree. The Raft log is its only journal.
//!
//! Changes collect in memory. A commit writes them as a sorted run in the background, while reads and further changes continue on
//! top of them. Merges combine the runs later. A read goes through these *layers*, from the newest to the oldest:
//!
//! 1. the changes since the last commit started, and those of the commit in progress (`changes`);
//! 2. the runs (`run`), each a list of immutable files (`table`), which the manifest lists (`version`);
//! 3. the file of an earlier version of wrs, until it has been migrated (`legacy`).
//!
//! A layer stores removed ranges beside its rows (`span`), so a removal reads nothing.

mod block;
mod cache;
mod changes;
mod filter;
mod full_merge;
#[cfg(feature = "instrumented")]
pub(super) mod fuzzing;
mod layers;
mod legacy;
mod merger;
mod migration;
mod names;
mod open_tables;
mod opening;
mod policy;
mod row_key;
mod rows;
mod run;
mod shared;
mod span;
mod table;
mod tasks;
#[cfg(test)]
pub(crate) mod tests;
mod version;
mod writer;

use std::cell::{Cell, RefCell};
use std::sync::{Arc, Weak};

use cache::Cache;
use changes::Changes;
use merger::Merger;
pub use migration::MigrationRoom;
pub(super) use names::{LEGACY_FILE, MANIFEST_FILE, data_files, root_file};
pub(super) use opening::{Check, remove_incoming, remove_unlisted};
use rows::Rows;
pub(super) use rows::Snapshot;
use shared::Shared;
use table::Table;
use tasks::{Progress, Stamp};
use version::Version;

use super::background::{Background, Cancellation};
use super::checkpoint::Checkpoint;
use super::context::Context;
use super::disk::Pace;
use super::pacing::percent;
use crate::machine::StoreError;
use crate::protocol::{Blob, ErasureStage};

/// A commit in progress.
struct Commit {
    work: Background<()>,
    progress: Arc<Progress>,
}

pub(super) struct Store {
    /// The changes since the last commit started.
    recent: RefCell<Changes>,
    /// The changes of the commit in progress. It is empty without one.
    committing: Arc<Changes>,
    commit: Option<Commit>,
    /// The rows as of the last finished commit.
    version: Arc<Version>,
    /// The size of its tables, which every step needs.
    table_bytes: u64,
    cache: Cache,
    skipped: Cell<u64>,
    /// The check of an earlier version's file. No commit starts before it, because the changes may stem from damaged rows.
    legacy_check: Option<Background<()>>,
    has_verified_tables: bool,
    merger: Merger,
    /// [`Merger::merged_bytes`] when the last commit started.
    merged_before: u64,
    shared: Arc<Shared>,
}

impl Store {
    /// Creates an empty store, to be filled and then installed.
    pub(super) fn create(cx: &Context<'_>) -> Result<Store, StoreError> {
        Ok(Store::new(opening::create(cx)?, true))
    }

    pub(super) fn open(cx: &Context<'_>, check: Check) -> Result<(Store, Checkpoint), StoreError> {
        let opened = opening::open(cx, check)?;
        let mut store = Store::new(opened.shared, opened.has_verified_tables);
        let checkpoint = Checkpoint::decode(&store.version.checkpoint.0)?;
        // A new table must not get the name of one that an interrupted commit has left.
        remove_unlisted(cx.directory)?;
        if let Some(legacy) = store.version.legacy.clone().filter(|_| !opened.has_verified_legacy) {
            let cancellation = store.shared.cancellation.clone();
            store.legacy_check = Some(Background::start(cx.directory, move || legacy.verify(&cancellation)));
        }
        Ok((store, checkpoint))
    }

    fn new(shared: Shared, has_verified_tables: bool) -> Store {
        Store {
            recent: RefCell::default(),
            committing: Arc::default(),
            commit: None,
            version: shared.latest(),
            table_bytes: shared.latest().table_bytes(),
            cache: Cache::new(shared.sizes.cache),
            skipped: Cell::new(0),
            legacy_check: None,
            has_verified_tables,
            merger: Merger::new(&shared),
            merged_before: 0,
            shared: Arc::new(shared),
        }
    }

    fn read_latest(&mut self) {
        self.version = self.shared.latest();
        self.table_bytes = self.version.table_bytes();
    }

    /// Whether every read is known to be correct or to fail. Until then, a commit waits for the check.
    pub(super) fn is_checked(&self) -> bool {
        self.legacy_check.is_none()
    }

    /// Whether all tables were verified when the store was opened.
    pub(super) fn has_verified_tables(&self) -> bool {
        self.has_verified_tables
    }

    /// Takes the result of the check, if it has just ended.
    pub(super) fn poll_check(&mut self) -> Result<(), StoreError> {
        self.legacy_check.take_if(|check| check.is_done()).map_or(Ok(()), Background::wait)
    }

    pub(super) fn rows(&mut self) -> Rows<'_> {
        let Store { recent, committing, version, cache, skipped, .. } = self;
        Rows { recent, committing, version, cache, skipped }
    }

    /// The memory of the changes that wait for the next commit.
    pub(super) fn changed_bytes(&self) -> u64 {
        self.recent.borrow().bytes() as u64
    }

    /// How many writes and removals have led to those changes.
    pub(super) fn edits(&self) -> u64 {
        self.recent.borrow().edits()
    }

    /// Starts to make all changes durable, with the `checkpoint` and the log `time` after them. [`Store::finish_commit`] must
    /// follow before the next one.
    pub(super) fn start_commit(&mut self, checkpoint: &Checkpoint, time: u64) {
        debug_assert!(self.commit.is_none() && self.is_checked());
        self.committing = Arc::new(self.recent.take());
        self.merged_before = self.merger.merged_bytes();
        let stamp = Stamp { checkpoint: Blob(checkpoint.encode().into()), time };
        let (shared, changes) = (Arc::clone(&self.shared), Arc::clone(&self.committing));
        let progress = Arc::new(Progress::default());
        let reported = Arc::clone(&progress);
        let write = move || tasks::write_changes(&shared, &changes, Some(stamp), &reported);
        self.commit = Some(Commit { work: Background::start(&self.shared.directory, write), progress });
    }

    /// The progress in percent of the commit or check that the next commit has to wait for.
    pub(super) fn commit_progress(&self) -> Option<u64> {
        match &self.commit {
            Some(commit) => Some(percent(commit.progress.spans(), self.committing.entries() as u64)),
            None => (!self.is_checked()).then_some(0),
        }
    }

    /// If there are too many runs, the bytes that merges have written since the last commit started.
    pub(super) fn merged_while_behind(&self) -> Option<u64> {
        self.merger.is_behind(&self.version).then(|| self.merger.merged_bytes() - self.merged_before)
    }

    /// Whether [`Store::finish_commit`] would wait.
    pub(super) fn is_writing(&self) -> bool {
        self.commit.as_ref().is_some_and(|commit| !commit.work.is_done())
    }

    /// Waits until the commit in progress is durable. `stored_bytes` is what the state machine charges for the rows in it.
    pub(super) fn finish_commit(&mut self, stored_bytes: u64) -> Result<(), StoreError> {
        let Some(commit) = self.commit.take() else { return Ok(()) };
        commit.work.wait()?;
        self.read_latest();
        self.merger.on_checkpoint(commit.progress.bytes(), stored_bytes);
        self.committing = Arc::default();
        Ok(())
    }

    /// Writes the changes of a store that is being filled, once they take much memory.
    pub(super) fn spill(&mut self) -> Result<(), StoreError> {
        if self.changed_bytes() >= self.shared.sizes.changes { self.write_here(None) } else { Ok(()) }
    }

    /// Makes all changes and a checkpoint durable, on this thread.
    pub(super) fn commit_checkpoint(&mut self, checkpoint: &Checkpoint) -> Result<(), StoreError> {
        self.legacy_check.take().map_or(Ok(()), Background::wait)?;
        self.write_here(Some(Stamp { checkpoint: Blob(checkpoint.encode().into()), time: self.version.time }))
    }

    fn write_here(&mut self, stamp: Option<Stamp>) -> Result<(), StoreError> {
        debug_assert!(self.commit.is_none());
        tasks::write_changes(&self.shared, &self.recent.take(), stamp, &Progress::default())?;
        self.read_latest();
        Ok(())
    }

    /// Atomically replaces the node's store, which must be closed, with this new one.
    pub(super) fn install(mut self, checkpoint: &Checkpoint) -> Result<(), StoreError> {
        self.write_here(None)?;
        self.commit_checkpoint(checkpoint)?;
        self.shared.install()
    }

    /// Says what the state machine charges for the rows with which the store has opened.
    pub(super) fn set_stored_bytes(&mut self, stored_bytes: u64) {
        self.merger.on_checkpoint(0, stored_bytes);
    }

    /// Continues the merges and the migration.
    pub(super) fn merge(&mut self, cx: &mut Context<'_>) -> Result<(), StoreError> {
        // During a commit, the latest version may be ahead of the checkpoint that the replica knows.
        if self.merger.finish_task(cx, &self.shared)? && self.commit.is_none() {
            self.read_latest();
        }
        if self.is_checked() {
            self.merger.start_task(cx, &self.shared);
        }
        Ok(())
    }

    /// Starts to merge all runs into one, which drops every row that the last commit has hidden.
    pub(super) fn start_full_merge(&mut self) {
        self.merger.start_full_merge();
    }

    /// With `None`, the full merge waits.
    pub(super) fn pace_full_merge(&mut self, pace: Option<Pace>) {
        self.merger.pace_full_merge(pace);
    }

    /// Returns `None` once the tables that the full merge has replaced are deleted.
    pub(super) fn full_merge_stage(&self, cx: &Context<'_>) -> Option<ErasureStage> {
        self.merger.full_merge_stage(cx, &self.version)
    }

    pub(super) fn deadline(&self) -> Option<u64> {
        self.merger.deadline()
    }

    /// The state machine's rows as of the last finished commit. Later changes do not affect them.
    pub(super) fn snapshot(&self) -> Snapshot {
        debug_assert!(self.is_checked());
        Snapshot::new(Arc::clone(&self.version))
    }

    /// Work that verifies the present files. It keeps only one of them from being deleted at a time.
    pub(super) fn verification(&self, cancellation: Cancellation) -> impl FnOnce() -> Result<(), StoreError> + use<> {
        let tables: Vec<Weak<Table>> = self.version.tables().map(Arc::downgrade).collect();
        let legacy = self.version.legacy.clone();
        move || {
            if let Some(legacy) = legacy {
                legacy.verify(&cancellation)?;
            }
            tables.iter().filter_map(Weak::upgrade).try_for_each(|table| table.verify(&cancellation))
        }
    }

    /// The size of the tables.
    pub(super) fn table_bytes(&self) -> u64 {
        self.table_bytes
    }

    /// The size of all files that hold rows.
    pub(super) fn file_bytes(&self) -> u64 {
        self.version.files().map(|file| file.bytes()).sum()
    }

    /// The free disk space that appends must leave while a migration runs.
    pub(super) fn migration_reserve(&self) -> Option<u64> {
        self.merger.migration_reserve()
    }
}

impl Drop for Store {
    /// The fields then wait for their threads, so nothing writes to the directory afterwards.
    fn drop(&mut self) {
        self.shared.cancellation.cancel();
    }
}
