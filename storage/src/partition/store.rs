//! The applied state: one redb file with one table.
//!
//! A write transaction stays open from one checkpoint to the next, and also serves reads.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

use redb::{
    BackendError, CompactionMode, Database, OwnedRange, ReadableDatabase, ReadableTable, StorageBackend, Table,
    TableDefinition, WriteTransaction,
};

use super::checkpoint::{self, Checkpoint};
use super::context::Context;
use super::disk::{Directory, File, OpenFile, classify};
use crate::machine::{self, Direction, Map, StoreError};
use crate::protocol::Blob;

pub(super) const STORE_FILE: &str = "store.redb";
/// A store that is being created or copied. It becomes valid when it is renamed.
pub(super) const NEW_STORE_FILE: &str = "store.redb.new";

const ROWS: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("rows");

fn store_error(error: impl Into<redb::Error>) -> StoreError {
    match error.into() {
        redb::Error::Io(error) => classify(STORE_FILE, &error),
        error @ redb::Error::PreviousIo => StoreError::Io(format!("{STORE_FILE}: {error}")),
        error => StoreError::Damaged(format!("{STORE_FILE}: {error}")),
    }
}

struct Backend(OpenFile);

impl fmt::Debug for Backend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Backend")
    }
}

impl StorageBackend for Backend {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.0.size()?)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        Ok(self.0.read(offset, out)?)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        Ok(self.0.set_size(len)?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(self.0.sync()?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        Ok(self.0.write(offset, data)?)
    }
}

pub(super) struct Store {
    transaction: Option<WriteTransaction>,
    /// Only `None` while the store is dropped.
    database: Option<Database>,
    file: OpenFile,
}

impl Store {
    /// Creates an empty store, to be filled and then installed.
    pub(super) fn create(cx: &Context<'_>) -> Result<Store, StoreError> {
        Store::with_file(cx.directory.create(NEW_STORE_FILE)?, cx.sizes.cache / 4, false)
    }

    /// Verifies every page, which takes about 2 s per GiB.
    pub(super) fn open(cx: &Context<'_>) -> Result<(Store, Checkpoint), StoreError> {
        let file = cx.directory.open(STORE_FILE)?;
        // redb would initialize an empty file.
        if file.size().map_err(store_error)? == 0 {
            return Err(StoreError::Damaged(format!("{STORE_FILE} is empty")));
        }
        // A killed process may have left a commit in the page cache.
        file.sync().map_err(store_error)?;
        let mut store = Store::with_file(file, cx.sizes.cache, !mutant!(SkipsIntegrityCheck))?;
        let row = store.rows()?.get(checkpoint::KEY)?;
        Ok((store, Checkpoint::decode(&row.unwrap_or_default())?))
    }

    fn with_file(file: OpenFile, cache: usize, checks_integrity: bool) -> Result<Store, StoreError> {
        let mut builder = Database::builder();
        builder.set_cache_size(cache).set_check_integrity_on_open(checks_integrity);
        let database = builder.create_with_backend(Backend(file.clone())).map_err(store_error)?;
        Ok(Store { transaction: None, database: Some(database), file })
    }

    fn database(&mut self) -> Result<&mut Database, StoreError> {
        self.database.as_mut().ok_or_else(|| store_error(redb::Error::DatabaseClosed))
    }

    fn take_transaction(&mut self) -> Result<WriteTransaction, StoreError> {
        match self.transaction.take() {
            Some(transaction) => Ok(transaction),
            None => self.database()?.begin_write().map_err(store_error),
        }
    }

    /// The rows, including all changes since the last commit.
    pub(super) fn rows(&mut self) -> Result<Rows<'_>, StoreError> {
        let transaction = self.take_transaction()?;
        self.transaction.insert(transaction).open_table(ROWS).map(Rows).map_err(store_error)
    }

    /// Makes all changes durable.
    pub(super) fn commit(&mut self) -> Result<(), StoreError> {
        let mut transaction = self.take_transaction()?;
        transaction.set_quick_repair(true);
        transaction.commit().map_err(store_error)
    }

    pub(super) fn commit_checkpoint(&mut self, checkpoint: &Checkpoint) -> Result<(), StoreError> {
        self.rows()?.insert(checkpoint::KEY, &checkpoint.encode())?;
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

    /// The state machine's rows as of the last commit. Later changes do not affect them.
    pub(super) fn snapshot(&mut self) -> Result<Snapshot, StoreError> {
        let table = self.database()?.begin_read().map_err(store_error)?.open_table(ROWS).map_err(store_error)?;
        let first: &[u8] = &[1];
        table.range_owned(first..).map(Snapshot).map_err(store_error)
    }

    pub(super) fn file_size(&self) -> Result<u64, StoreError> {
        self.file.size().map_err(store_error)
    }

    /// Returns free pages to the file system. It must directly follow a commit, and no snapshot may exist.
    pub(super) fn compact(&mut self) -> Result<(), StoreError> {
        debug_assert!(self.transaction.is_none());
        self.database()?.compact(CompactionMode::Balanced).map(drop).map_err(store_error)
    }
}

impl Drop for Store {
    /// After a panic, redb's destructors can panic on poisoned locks. That must not abort the process.
    fn drop(&mut self) {
        let _ = catch_unwind(AssertUnwindSafe(|| self.transaction = None));
        let _ = catch_unwind(AssertUnwindSafe(|| self.database = None));
    }
}

pub(super) struct Rows<'a>(Table<'a, &'static [u8], &'static [u8]>);

impl Map for Rows<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        Ok(self.0.get(key).map_err(store_error)?.map(|value| value.value().to_vec()))
    }

    fn insert(&mut self, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        self.0.insert(key, value).map(drop).map_err(store_error)
    }

    fn remove(&mut self, key: &[u8]) -> Result<(), StoreError> {
        self.0.remove(key).map(drop).map_err(store_error)
    }

    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        direction: Direction,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StoreError> {
        let mut range = self.0.range(start..end).map_err(store_error)?;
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

    fn remove_range(&mut self, start: &[u8], end: &[u8]) -> Result<(), StoreError> {
        self.0.retain_in(start..end, |_, _| false).map_err(store_error)
    }
}

pub(super) struct Snapshot(OwnedRange<&'static [u8], &'static [u8]>);

impl Snapshot {
    pub(super) fn next_row(&mut self) -> Result<Option<(Blob, Blob)>, StoreError> {
        let Some((key, value)) = self.0.next().transpose().map_err(store_error)? else { return Ok(None) };
        if !machine::is_intact(key.value(), value.value()) {
            return Err(StoreError::Damaged(format!("{STORE_FILE}: a row has a wrong checksum")));
        }
        Ok(Some((Blob(key.value().to_vec().into()), Blob(value.value().to_vec().into()))))
    }
}
