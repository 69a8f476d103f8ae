//! The store's file, as redb reads and writes it.
//!
//! Once a transaction outgrows redb's write buffer, redb writes the page that it is filling again and again. So writes collect here
//! first, where a page replaces its earlier version.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{fmt, io};

use redb::{BackendError, StorageBackend};

use super::disk::{File, OpenFile, classify};
use crate::machine::StoreError;

pub(super) const STORE_FILE: &str = "store.redb";
/// A sync of the log waits for all that the disk has queued, so a checkpoint is written and synced in parts of this size.
const PENDING_BYTES_MAX: usize = 512 << 10;

pub(super) fn store_error(error: impl Into<redb::Error>) -> StoreError {
    match error.into() {
        redb::Error::Io(error) => classify(STORE_FILE, &error),
        error @ (redb::Error::PreviousIo | redb::Error::DatabaseAlreadyOpen) => {
            StoreError::Io(format!("{STORE_FILE}: {error}"))
        }
        error => StoreError::Damaged(format!("{STORE_FILE}: {error}")),
    }
}

/// Makes all further reads of a backend fail, which ends a check early.
#[derive(Clone, Default)]
pub(super) struct Cancellation(Arc<AtomicBool>);

impl Cancellation {
    pub(super) fn cancel(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    pub(super) fn check(&self) -> io::Result<()> {
        if self.0.load(Ordering::Relaxed) { Err(io::Error::other("the check was cancelled")) } else { Ok(()) }
    }
}

/// Writes that have not reached the file, by offset. They do not overlap.
#[derive(Default)]
struct Pending {
    pages: BTreeMap<u64, Vec<u8>>,
    bytes: usize,
}

impl Pending {
    /// The page with exactly this range. If another one overlaps the range, all are written first.
    fn page(&mut self, file: &OpenFile, offset: u64, length: usize) -> io::Result<Option<&mut Vec<u8>>> {
        match self.pages.range(..offset + length as u64).next_back() {
            Some((start, page)) if (*start, page.len()) == (offset, length) => Ok(self.pages.get_mut(&offset)),
            Some((start, page)) if start + page.len() as u64 > offset => self.flush(file).map(|()| None),
            _ => Ok(None),
        }
    }

    /// A page that cannot be written stays, because redb ignores some errors.
    fn flush(&mut self, file: &OpenFile) -> io::Result<()> {
        while let Some(page) = self.pages.first_entry() {
            file.write(*page.key(), page.get())?;
            self.bytes -= page.remove().len();
        }
        Ok(())
    }
}

pub(super) struct Backend {
    file: OpenFile,
    pending: Mutex<Pending>,
    cancellation: Cancellation,
}

impl Backend {
    pub(super) fn new(file: &OpenFile, cancellation: Cancellation) -> Backend {
        Backend { file: file.clone(), pending: Mutex::default(), cancellation }
    }

    fn pending(&self) -> MutexGuard<'_, Pending> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for Backend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Backend")
    }
}

impl StorageBackend for Backend {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.file.size()?)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.cancellation.check()?;
        if let Some(page) = self.pending().page(&self.file, offset, out.len())? {
            out.copy_from_slice(page);
            return Ok(());
        }
        Ok(self.file.read(offset, out)?)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.pending().flush(&self.file)?;
        Ok(self.file.set_size(len)?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.pending().flush(&self.file)?;
        Ok(self.file.sync()?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let mut pending = self.pending();
        if let Some(page) = pending.page(&self.file, offset, data.len())? {
            page.copy_from_slice(data);
            return Ok(());
        }
        pending.pages.insert(offset, data.to_vec());
        pending.bytes += data.len();
        let is_full = pending.bytes >= PENDING_BYTES_MAX;
        drop(pending);
        if is_full { self.sync_data() } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::partition::disk::Directory;
    use crate::simulation::SimulatedDisk;

    fn backend(disk: &SimulatedDisk) -> Backend {
        let file = Directory::new(Box::new(disk.clone())).create("file").unwrap();
        Backend::new(&file, Cancellation::default())
    }

    proptest! {
        #[test]
        fn it_behaves_like_a_file(steps in prop::collection::vec((0..10u8, 0..12usize, 1..4usize), 0..100)) {
            let (backend, mut plain) = (backend(&SimulatedDisk::new()), [0; 16]);
            backend.set_len(16).unwrap();
            for (number, (step, offset, length)) in (1..).zip(steps) {
                let (part, mut read) = (&mut plain[offset..offset + length], vec![0; length]);
                match step {
                    0 => backend.sync_data().unwrap(),
                    1..7 => {
                        part.fill(number);
                        backend.write(offset as u64, part).unwrap();
                    }
                    _ => {
                        backend.read(offset as u64, &mut read).unwrap();
                        prop_assert_eq!(read, part);
                    }
                }
            }
            let mut stored = [0; 16];
            backend.sync_data().unwrap();
            backend.file.read(0, &mut stored).unwrap();
            prop_assert_eq!(stored, plain);
        }
    }

    #[test]
    fn a_page_that_is_written_many_times_reaches_the_file_once() {
        let disk = SimulatedDisk::new();
        let backend = backend(&disk);
        (0..1_000).for_each(|number| backend.write(number % 2 * 4_096, &[number as u8; 4_096]).unwrap());
        backend.sync_data().unwrap();
        assert_eq!(disk.take_traffic().written, 2 * 4_096);
    }
}
