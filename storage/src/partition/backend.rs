//! The store's file, as redb reads and writes it.
//!
//! A transaction that outgrows redb's write buffer has its pages written early, and again unchanged when it commits. The second write
//! is skipped here, which halves the bytes of a large checkpoint.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{fmt, io};

use redb::{BackendError, StorageBackend};

use super::disk::{File, OpenFile, classify};
use crate::machine::StoreError;

pub(super) const STORE_FILE: &str = "store.redb";
/// A sync of the log waits for all that the disk has queued, so a checkpoint is synced in parts of this size.
const UNSYNCED_BYTES_MAX: usize = 512 << 10;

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

#[derive(Default)]
struct Writes {
    /// The offsets that were written since redb has last asked for a sync.
    offsets: BTreeSet<u64>,
    unsynced_bytes: usize,
}

pub(super) struct Backend {
    file: OpenFile,
    writes: Mutex<Writes>,
    cancellation: Cancellation,
}

impl Backend {
    pub(super) fn new(file: &OpenFile, cancellation: Cancellation) -> Backend {
        Backend { file: file.clone(), writes: Mutex::default(), cancellation }
    }

    fn writes(&self) -> MutexGuard<'_, Writes> {
        self.writes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn contains(&self, offset: u64, data: &[u8]) -> bool {
        let mut stored = vec![0; data.len()];
        self.file.read(offset, &mut stored).is_ok() && stored == data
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
        Ok(self.file.read(offset, out)?)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        Ok(self.file.set_size(len)?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        *self.writes() = Writes::default();
        Ok(self.file.sync()?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let mut writes = self.writes();
        // Only a page that was just written is compared, because reading any other could wait for the disk.
        if !writes.offsets.insert(offset) && self.contains(offset, data) {
            return Ok(());
        }
        self.file.write(offset, data)?;
        writes.unsynced_bytes += data.len();
        if writes.unsynced_bytes >= UNSYNCED_BYTES_MAX {
            writes.unsynced_bytes = 0;
            self.file.sync()?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::partition::disk::Directory;
    use crate::simulation::SimulatedDisk;

    #[test]
    fn a_page_is_written_again_only_if_it_has_changed() {
        let (disk, mut stored) = (SimulatedDisk::new(), [0; 4_096]);
        let file = Directory::new(Box::new(disk.clone())).create("file").unwrap();
        let backend = Backend::new(&file, Cancellation::default());
        [1, 1, 2, 2, 1].into_iter().for_each(|byte| backend.write(0, &[byte; 4_096]).unwrap());
        backend.read(0, &mut stored).unwrap();
        assert_eq!((disk.take_traffic().written, stored), (3 * 4_096, [1; 4_096]));
    }
}
