//! The applied state: one redb file with one table.
//!
//! Changes collect in memory. A commit writes them in the background, while reads and further changes continue on top of them.

use std::ops::Bound;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use redb::{
    CompactionMode, Database, OwnedRange, ReadOnlyTable, ReadTransaction, ReadableDatabase, ReadableTable, Table,
    TableDefinition, WriteTransaction,
};

pub(super) use super::backend::STORE_FILE;
use super::backend::{Backend, Cancellation, store_error};
use super::background::{Background, catch_panic};
use super::changes::{Changes, Layer, Source, Visit};
use super::check::{self, Unchecked};
use super::checkpoint::{self, Checkpoint};
use super::context::Context;
use super::disk::{Directory, File, OpenFile};
use crate::machine::{self, Direction, Map, StoreError};
use crate::protocol::Blob;

/// A store that is being created or copied. It becomes valid when it is renamed.
pub(super) const NEW_STORE_FILE: &str = "store.redb.new";

const ROWS: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("rows");
/// The keys before this one belong to the replica, and not to the state machine.
const FIRST_ROW: &[u8] = &[1];

type Committed = ReadOnlyTable<&'static [u8], &'static [u8]>;

/// The rows, including all changes since the last commit.
pub(super) type Rows<'a> = Layer<&'a mut Changes, Layer<&'a Changes, &'a Committed>>;

/// When a store's pages are verified.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Check {
    First,
    InBackground,
}

enum Access {
    Unchecked(Unchecked),
    Writable(Database),
}

pub(super) struct Store {
    /// The changes since the last commit started.
    recent: Changes,
    /// The changes of the commit in progress. It is empty without one.
    committing: Arc<Changes>,
    commit: Option<Background>,
    /// How many rows of `committing` have been written.
    written_rows: Arc<AtomicU64>,
    /// The rows as of the last finished commit. `None` during a compaction, and while the store is dropped.
    committed: Option<Committed>,
    /// Only `None` while the store is dropped.
    access: Option<Access>,
    file: OpenFile,
}

fn closed() -> StoreError {
    store_error(redb::Error::DatabaseClosed)
}

impl Store {
    /// Creates an empty store, to be filled and then installed.
    pub(super) fn create(cx: &Context<'_>) -> Result<Store, StoreError> {
        let file = cx.directory.create(NEW_STORE_FILE)?;
        let database = check::open_writable(Backend::new(&file, Cancellation::default()), cx.sizes.cache / 4, false)?;
        let mut store = Store::new(file, Access::Writable(database));
        write(store.begin_write()?, &Changes::default(), &AtomicU64::default())?;
        store.read_committed().map(|()| store)
    }

    /// Verifies every page. With [`Check::InBackground`] it returns before that, if the file is large and was closed cleanly.
    pub(super) fn open(cx: &Context<'_>, check: Check) -> Result<(Store, Checkpoint), StoreError> {
        let file = cx.directory.open(STORE_FILE)?;
        // redb would initialize an empty file.
        if file.size().map_err(store_error)? == 0 {
            return Err(StoreError::Damaged(format!("{STORE_FILE} is empty")));
        }
        // A killed process may have left a commit in the page cache.
        file.sync().map_err(store_error)?;
        if check == Check::InBackground && file.allocated().map_err(store_error)? > cx.sizes.checked_first {
            let opened = catch_panic(|| Store::load(&file, Access::Unchecked(Unchecked::open(cx, &file)?)));
            // Otherwise the full check repairs the file, or says what is wrong with it.
            if opened.is_ok() {
                return opened;
            }
        }
        let database = check::open_writable(Backend::new(&file, Cancellation::default()), cx.sizes.cache, true)?;
        Store::load(&file, Access::Writable(database))
    }

    fn new(file: OpenFile, access: Access) -> Store {
        let (recent, committing, written_rows) = Default::default();
        Store { recent, committing, written_rows, commit: None, committed: None, access: Some(access), file }
    }

    fn load(file: &OpenFile, access: Access) -> Result<(Store, Checkpoint), StoreError> {
        let mut store = Store::new(file.clone(), access);
        store.read_committed()?;
        let row = Map::get(&store.rows()?, checkpoint::KEY)?;
        Ok((store, Checkpoint::decode(&row.unwrap_or_default())?))
    }

    /// Until it is, a commit waits for the check.
    pub(super) fn is_checked(&self) -> bool {
        matches!(self.access, Some(Access::Writable(_)))
    }

    /// Takes the result of the check, if it has just ended.
    pub(super) fn poll_check(&mut self) -> Result<(), StoreError> {
        match &self.access {
            Some(Access::Unchecked(unchecked)) if unchecked.is_done() => self.database().map(drop),
            _ => Ok(()),
        }
    }

    /// Waits for the check.
    fn database(&mut self) -> Result<&mut Database, StoreError> {
        if let Some(Access::Unchecked(unchecked)) = &self.access {
            let database = unchecked.wait()?;
            self.committed = None;
            self.access = database.map(Access::Writable);
            self.read_committed()?;
        }
        match &mut self.access {
            Some(Access::Writable(database)) => Ok(database),
            _ => Err(closed()),
        }
    }

    fn begin_write(&mut self) -> Result<WriteTransaction, StoreError> {
        self.database()?.begin_write().map_err(store_error)
    }

    fn read_committed(&mut self) -> Result<(), StoreError> {
        let transaction = match self.access.as_ref().ok_or_else(closed)? {
            Access::Unchecked(unchecked) => unchecked.begin_read()?,
            Access::Writable(database) => database.begin_read().map_err(store_error)?,
        };
        self.committed = Some(transaction.open_table(ROWS).map_err(store_error)?);
        Ok(())
    }

    /// The file, and a transaction that keeps the pages of its last commit. `None` during the check or a commit.
    pub(super) fn pin(&self) -> Result<Option<(OpenFile, ReadTransaction)>, StoreError> {
        let (Some(Access::Writable(database)), None) = (&self.access, &self.commit) else { return Ok(None) };
        Ok(Some((self.file.clone(), database.begin_read().map_err(store_error)?)))
    }

    pub(super) fn rows(&mut self) -> Result<Rows<'_>, StoreError> {
        // After a failed commit, redb fails all reads with an error that does not name the cause.
        self.commit.as_ref().and_then(Background::result).transpose()?;
        let below = Layer { changes: &*self.committing, below: self.committed.as_ref().ok_or_else(closed)? };
        Ok(Layer { changes: &mut self.recent, below })
    }

    /// The memory of the changes that wait for the next commit.
    pub(super) fn changed_bytes(&self) -> u64 {
        self.recent.bytes() as u64
    }

    /// How many writes and removals have led to those changes.
    pub(super) fn edits(&self) -> u64 {
        self.recent.edits()
    }

    /// Starts to make all changes durable. [`Store::finish_commit`] must follow before the next one.
    pub(super) fn start_commit(&mut self, directory: &Directory) -> Result<(), StoreError> {
        debug_assert!(self.commit.is_none());
        let transaction = self.begin_write()?;
        self.committing = Arc::new(std::mem::take(&mut self.recent));
        let changes = Arc::clone(&self.committing);
        self.written_rows = Arc::default();
        let written_rows = Arc::clone(&self.written_rows);
        self.commit = Some(Background::start(directory, move || write(transaction, &changes, &written_rows)));
        Ok(())
    }

    /// The progress in percent of the commit or check that the next commit has to wait for.
    pub(super) fn commit_progress(&self) -> Option<u64> {
        let written_rows = self.written_rows.load(Ordering::Relaxed);
        let progress = super::pacing::percent(written_rows, self.committing.written().size_hint().0 as u64);
        (self.commit.is_some() || !self.is_checked()).then_some(progress)
    }

    /// Whether [`Store::finish_commit`] would wait.
    pub(super) fn is_writing(&self) -> bool {
        self.commit.as_ref().is_some_and(|commit| commit.result().is_none())
    }

    /// Waits until the commit in progress is durable.
    pub(super) fn finish_commit(&mut self) -> Result<(), StoreError> {
        if let Some(commit) = self.commit.take() {
            commit.wait()?;
            self.read_committed()?;
            self.committing = Arc::default();
        }
        Ok(())
    }

    /// Makes all changes durable, on this thread.
    pub(super) fn commit(&mut self) -> Result<(), StoreError> {
        debug_assert!(self.commit.is_none());
        self.database()?;
        // Without a reader, redb can reuse the replaced pages sooner.
        self.committed = None;
        write(self.begin_write()?, &std::mem::take(&mut self.recent), &AtomicU64::default())?;
        self.read_committed()
    }

    /// Makes a checkpoint part of the next commit.
    pub(super) fn set_checkpoint(&mut self, checkpoint: &Checkpoint) -> Result<(), StoreError> {
        self.rows()?.insert(checkpoint::KEY, &checkpoint.encode())
    }

    pub(super) fn commit_checkpoint(&mut self, checkpoint: &Checkpoint) -> Result<(), StoreError> {
        self.set_checkpoint(checkpoint)?;
        self.commit()
    }

    /// Atomically replaces the node's store, which must be closed, with this new one.
    pub(super) fn install(mut self, directory: &Directory, checkpoint: &Checkpoint) -> Result<(), StoreError> {
        if mutant!(InstallsBeforeSync) {
            directory.rename(NEW_STORE_FILE, STORE_FILE)?;
            directory.sync()?;
            return self.commit_checkpoint(checkpoint);
        }
        self.commit_checkpoint(checkpoint)?;
        drop(self);
        directory.rename(NEW_STORE_FILE, STORE_FILE)?;
        directory.sync()
    }

    /// The state machine's rows as of the last finished commit. Later changes do not affect them.
    pub(super) fn snapshot(&self) -> Result<Snapshot, StoreError> {
        debug_assert!(self.is_checked());
        self.committed.as_ref().ok_or_else(closed)?.range_owned(FIRST_ROW..).map(Snapshot).map_err(store_error)
    }

    /// The disk space that the file takes.
    pub(super) fn allocated(&self) -> Result<u64, StoreError> {
        self.file.allocated().map_err(store_error)
    }

    /// Returns free pages to the file system. No commit may be in progress, and no snapshot may exist.
    pub(super) fn compact(&mut self) -> Result<(), StoreError> {
        debug_assert!(self.commit.is_none());
        debug_assert!(self.is_checked());
        self.committed = None;
        self.database()?.compact(CompactionMode::Balanced).map_err(store_error)?;
        self.read_committed()
    }
}

impl Drop for Store {
    /// After a panic, redb's destructors can panic on poisoned locks. That must not abort the process.
    fn drop(&mut self) {
        self.commit = None;
        let _ = catch_unwind(AssertUnwindSafe(|| self.committed = None));
        let _ = catch_unwind(AssertUnwindSafe(|| self.access = None));
    }
}

/// Applies the changes to the file and syncs it.
fn write(mut transaction: WriteTransaction, changes: &Changes, written_rows: &AtomicU64) -> Result<(), StoreError> {
    let mut table = transaction.open_table(ROWS).map_err(store_error)?;
    for (start, end) in changes.removed() {
        table.retain_in(start..end, |_, _| false).map_err(store_error)?;
    }
    write_rows(&mut table, changes, written_rows)?;
    drop(table);
    transaction.set_quick_repair(true);
    transaction.commit().map_err(store_error)
}

/// Rows with no stored row between them go through one cursor, which builds whole pages instead of splitting them.
fn write_rows(table: &mut Table<'_, &[u8], &[u8]>, changes: &Changes, count: &AtomicU64) -> Result<(), StoreError> {
    let mut rows = changes.written().inspect(|_| _ = count.fetch_add(1, Ordering::Relaxed)).peekable();
    while let Some((key, value)) = rows.next() {
        let mut cursor = table.lower_bound_mut(Bound::Included(key)).map_err(store_error)?;
        let stored = cursor.peek_next().map_err(store_error)?.map(|(stored, _)| stored.value().to_vec());
        if stored.as_deref() == Some(key) {
            cursor.close().map_err(store_error)?;
            table.insert(key, value).map_err(store_error)?;
            continue;
        }
        cursor.insert_before(key, value).map_err(store_error)?;
        while let Some((key, value)) = rows.next_if(|(key, _)| stored.as_deref().is_none_or(|stored| *key < stored)) {
            cursor.insert_before(key, value).map_err(store_error)?;
        }
        cursor.close().map_err(store_error)?;
    }
    Ok(())
}

impl Source for &Committed {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        Ok(ReadableTable::get(*self, key).map_err(store_error)?.map(|value| value.value().to_vec()))
    }

    fn scan(&self, start: &[u8], end: &[u8], direction: Direction, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        let mut range = ReadableTable::range(*self, start..end).map_err(store_error)?;
        loop {
            let row = match direction {
                Direction::Forward => range.next(),
                Direction::Backward => range.next_back(),
            };
            match row.transpose().map_err(store_error)? {
                Some((key, value)) if visit(key.value(), value.value()) => {}
                _ => return Ok(()),
            }
        }
    }
}

fn verify_row(key: &[u8], value: &[u8]) -> Result<(), StoreError> {
    let damaged = || StoreError::Damaged(format!("{STORE_FILE}: a row has a wrong checksum"));
    machine::is_intact(key, value).then_some(()).ok_or_else(damaged)
}

/// Verifies the checksums of the state machine's rows.
pub(super) fn verify_rows(transaction: &ReadTransaction) -> Result<(), StoreError> {
    let table = transaction.open_table(ROWS).map_err(store_error)?;
    ReadableTable::range(&table, FIRST_ROW..).map_err(store_error)?.try_for_each(|row| {
        let (key, value) = row.map_err(store_error)?;
        verify_row(key.value(), value.value())
    })
}

pub(super) struct Snapshot(OwnedRange<&'static [u8], &'static [u8]>);

impl Snapshot {
    /// Reads rows until they have `bytes_min`. Also returns whether no row is left.
    pub(super) fn next_rows(&mut self, bytes_min: u64) -> Result<(Vec<(Blob, Blob)>, bool), StoreError> {
        let (mut rows, mut bytes) = (Vec::new(), 0);
        while bytes < bytes_min {
            let Some((key, value)) = self.next_row()? else { return Ok((rows, true)) };
            bytes += (key.0.len() + value.0.len()) as u64;
            rows.push((key, value));
        }
        Ok((rows, false))
    }

    fn next_row(&mut self) -> Result<Option<(Blob, Blob)>, StoreError> {
        let Some((key, value)) = self.0.next().transpose().map_err(store_error)? else { return Ok(None) };
        verify_row(key.value(), value.value())?;
        Ok(Some((Blob(key.value().to_vec().into()), Blob(value.value().to_vec().into()))))
    }
}
