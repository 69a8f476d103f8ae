//! Reads the `redb` database of wrs 0.4 and earlier as the oldest layer of the LSM store, until it has been migrated. It is never written.
//!
//! redb has to repair a file that a crash has left open. Its writes go to memory, so the repair needs no disk space and cannot be
//! interrupted halfway.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{fmt, io};

use redb::{AccessGuard, BackendError, Database, ReadOnlyTable, ReadableDatabase, ReadableTable};
use redb::{StorageBackend, TableDefinition};

use super::names::{ADOPTED_LEGACY_FILE, LEGACY_FILE, StoreFile};
use super::span::{Span, successor};
use crate::machine::{Direction, KeyBytes, StoreError};
use crate::partition::background::Cancellation;
use crate::partition::disk::{Directory, File, OpenFile, classify};

pub(super) const ROWS: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("rows");
/// The row with the replica's own state. The state machine uses no key that starts with a zero.
pub(super) const CHECKPOINT_KEY: &[u8] = b"\0checkpoint";
pub(super) const FIRST_ROW: &[u8] = &[1];
const PAGE_BYTES: u64 = 4_096;
const CHECK_CACHE_BYTES: usize = 4 << 20;

type Bytes = &'static [u8];

fn store_error(error: impl Into<redb::Error>) -> StoreError {
    match error.into() {
        redb::Error::Io(error) => classify(LEGACY_FILE, &error),
        error @ (redb::Error::PreviousIo | redb::Error::DatabaseAlreadyOpen) => {
            StoreError::Io(format!("{LEGACY_FILE}: {error}"))
        }
        error => StoreError::Damaged(format!("{LEGACY_FILE}: {error}")),
    }
}

/// The contents are only `None` while it is dropped.
struct Opened(Option<(ReadOnlyTable<Bytes, Bytes>, Database)>);

impl Opened {
    fn new(file: &OpenFile, cache: usize, verifies: bool, cancellation: &Cancellation) -> Result<Opened, StoreError> {
        let size = file.size().map_err(store_error)?;
        // redb would initialize an empty file.
        if size == 0 {
            return Err(StoreError::Damaged(format!("{LEGACY_FILE} is empty")));
        }
        let written = Mutex::new(Written { size, file_size: size, pages: BTreeMap::new() });
        let backend = Overlay { file: file.clone(), written, cancellation: cancellation.clone() };
        let mut builder = Database::builder();
        builder.set_cache_size(cache).set_check_integrity_on_open(verifies);
        let database = builder.create_with_backend(backend).map_err(store_error)?;
        let rows = database.begin_read().map_err(store_error)?.open_table(ROWS).map_err(store_error)?;
        Ok(Opened(Some((rows, database))))
    }

    fn rows(&self) -> Result<&ReadOnlyTable<Bytes, Bytes>, StoreError> {
        self.0.as_ref().map(|(rows, _)| rows).ok_or_else(|| store_error(redb::Error::DatabaseClosed))
    }

    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        Ok(ReadableTable::get(self.rows()?, key).map_err(store_error)?.map(|value| value.value().to_vec()))
    }
}

impl Drop for Opened {
    /// After a panic, redb's destructors can panic on poisoned locks. That must not abort the process.
    fn drop(&mut self) {
        if let Some((rows, database)) = self.0.take() {
            let _ = catch_unwind(AssertUnwindSafe(|| drop(rows)));
            let _ = catch_unwind(AssertUnwindSafe(|| drop(database)));
        }
    }
}

#[derive(Clone)]
pub(super) struct Legacy {
    opened: Arc<Opened>,
    handle: OpenFile,
    file: Arc<StoreFile>,
    /// The rows before this key have been migrated.
    start: KeyBytes,
}

impl Legacy {
    /// Unless it `verifies` the file, a read can miss a damaged row until [`Legacy::verify`] has succeeded.
    pub(super) fn open(file: OpenFile, start: &[u8], cache: usize, verifies: bool) -> Result<Legacy, StoreError> {
        let opened = Arc::new(Opened::new(&file, cache, verifies, &Cancellation::default())?);
        let bytes = file.allocated().map_err(store_error)?;
        let listed = StoreFile::new(ADOPTED_LEGACY_FILE.to_owned(), bytes);
        Ok(Legacy { opened, handle: file, file: listed, start: KeyBytes::from(start) })
    }

    /// Opens the file, and makes durable what a killed process may have left in the page cache.
    pub(super) fn open_file(directory: &Directory, name: &str) -> Result<OpenFile, StoreError> {
        let file = directory.open(name)?;
        file.sync().map_err(store_error)?;
        Ok(file)
    }

    /// Reads every page from the disk, which takes about 2 s per GiB.
    pub(super) fn verify(&self, cancellation: &Cancellation) -> Result<(), StoreError> {
        let verified = Opened::new(&self.handle, CHECK_CACHE_BYTES, true, cancellation)?;
        // A repair could have gone back to an earlier commit than the one that is being read.
        if verified.get(CHECKPOINT_KEY)? != self.checkpoint()? {
            return Err(StoreError::Damaged(format!("the last commit in {LEGACY_FILE} is unreadable")));
        }
        Ok(())
    }

    pub(super) fn file(&self) -> &Arc<StoreFile> {
        &self.file
    }

    pub(super) fn start(&self) -> &[u8] {
        &self.start
    }

    /// Gives up the rows before `start`.
    pub(super) fn cut(&mut self, start: &[u8]) {
        self.start = KeyBytes::from(start);
    }

    pub(super) fn checkpoint(&self) -> Result<Option<Vec<u8>>, StoreError> {
        self.opened.get(CHECKPOINT_KEY)
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        if *key < *self.start { Ok(None) } else { self.opened.get(key) }
    }

    pub(super) fn cursor(&self) -> LegacyCursor<'_> {
        LegacyCursor { legacy: self, rest: None, row: None, end: KeyBytes::new() }
    }
}

pub(super) struct LegacyCursor<'a> {
    legacy: &'a Legacy,
    /// The rows after the current one, in the direction of the scan.
    rest: Option<redb::Range<'a, Bytes, Bytes>>,
    row: Option<(AccessGuard<'a, Bytes>, AccessGuard<'a, Bytes>)>,
    end: KeyBytes,
}

impl LegacyCursor<'_> {
    pub(super) fn seek(&mut self, position: &[u8], direction: Direction) -> Result<Option<Span<'_>>, StoreError> {
        let (is_forward, start) = (direction == Direction::Forward, self.legacy.start());
        let position = position.max(start);
        let row = loop {
            let rest = match &mut self.rest {
                Some(rest) => rest,
                None => {
                    let bounds = if is_forward {
                        (Included(position), Unbounded)
                    } else {
                        (Included(start), Excluded(position))
                    };
                    self.rest.insert(ReadableTable::range(self.legacy.opened.rows()?, bounds).map_err(store_error)?)
                }
            };
            let row = if is_forward { rest.next() } else { rest.next_back() };
            let Some(row) = row.transpose().map_err(store_error)? else { return Ok(None) };
            if (row.0.value() >= position) == is_forward {
                break row;
            }
            // Either a newer layer has made the scan jump, or a damaged page is out of order.
            if self.row.take().is_none() {
                return Err(StoreError::Damaged(format!("{LEGACY_FILE}: a row is out of order")));
            }
            self.rest = None;
        };
        let (key, value) = self.row.insert(row);
        self.end = successor(key.value());
        Ok(Some(Span { key: key.value(), end: &self.end, value: Some(value.value()) }))
    }

    pub(super) fn value(&self) -> Option<&[u8]> {
        self.row.as_ref().map(|(_, value)| value.value())
    }
}

/// The writes of redb, which are kept in memory only.
struct Written {
    size: u64,
    /// The length of the real file's prefix that redb has not truncated.
    file_size: u64,
    pages: BTreeMap<u64, Vec<u8>>,
}

/// A file with changes in memory.
struct Overlay {
    file: OpenFile,
    written: Mutex<Written>,
    cancellation: Cancellation,
}

/// The number of each page that `length` bytes at `offset` touch, with the range in the page and the range in those bytes.
fn pages(offset: u64, length: usize) -> impl Iterator<Item = (u64, std::ops::Range<usize>, std::ops::Range<usize>)> {
    let end = offset + length as u64;
    (offset / PAGE_BYTES..end.div_ceil(PAGE_BYTES)).map(move |number| {
        let page = number * PAGE_BYTES;
        let (from, to) = (offset.max(page), end.min(page + PAGE_BYTES));
        (number, (from - page) as usize..(to - page) as usize, (from - offset) as usize..(to - offset) as usize)
    })
}

impl Overlay {
    fn written(&self) -> MutexGuard<'_, Written> {
        self.written.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads zeros beyond `file_size`.
    fn read_file(&self, file_size: u64, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let (stored, rest) = out.split_at_mut(file_size.saturating_sub(offset).min(out.len() as u64) as usize);
        rest.fill(0);
        if stored.is_empty() { Ok(()) } else { self.file.read(offset, stored) }
    }
}

impl fmt::Debug for Overlay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Overlay")
    }
}

impl StorageBackend for Overlay {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.written().size)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.cancellation.check().map_err(|error| io::Error::other(error.to_string()))?;
        let written = self.written();
        if offset.saturating_add(out.len() as u64) > written.size {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        self.read_file(written.file_size, offset, out)?;
        for (number, in_page, in_out) in pages(offset, out.len()) {
            let page = written.pages.get(&number).and_then(|page| page.get(in_page));
            if let (Some(page), Some(out)) = (page, out.get_mut(in_out)) {
                out.copy_from_slice(page);
            }
        }
        Ok(())
    }

    /// redb's sizes are multiples of a page.
    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        let mut written = self.written();
        written.size = len;
        written.file_size = written.file_size.min(len);
        written.pages.split_off(&len.div_ceil(PAGE_BYTES));
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let mut written = self.written();
        written.size = written.size.max(offset + data.len() as u64);
        for (number, in_page, in_data) in pages(offset, data.len()) {
            let mut page = written.pages.remove(&number).unwrap_or_default();
            if page.is_empty() {
                page.resize(PAGE_BYTES as usize, 0);
                self.read_file(written.file_size, number * PAGE_BYTES, &mut page)?;
            }
            if let (Some(page), Some(data)) = (page.get_mut(in_page), data.get(in_data)) {
                page.copy_from_slice(data);
            }
            written.pages.insert(number, page);
        }
        Ok(())
    }
}
