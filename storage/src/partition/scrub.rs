//! Verifies an open store again and again in the background, to find damage in data that nobody reads.
//!
//! A scrub opens the file a second time, so that redb's cache hides nothing. It sees the header as it was at the start, and a read
//! transaction keeps the pages of that commit from being reused.

use std::fmt;
use std::ops::Bound;

use redb::{BackendError, ConcurrencyMode, Database, ReadTransaction, ReadableDatabase, StorageBackend};

use super::backend::{Cancellation, store_error};
use super::background::Background;
use super::context::Context;
use super::disk::{File, OpenFile};
use super::store::{self, Store};
use crate::machine::StoreError;

/// The interval grows with the file, so that scrubs cover this many bytes per millisecond on average: 1 GiB in about an hour.
const BYTES_PER_MS: u64 = 256;
const CACHE_BYTES: usize = 1 << 20;
const HEADER_BYTES: usize = 4_096;
/// In redb's file format, the byte with the header's flags, and the flag that is set while a writer has the file open.
const FLAGS_OFFSET: usize = 9;
const RECOVERY_REQUIRED: u8 = 2;

struct Running {
    work: Background,
    cancellation: Cancellation,
    _pinned: ReadTransaction,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.cancellation.cancel();
    }
}

/// It must be dropped before its store.
pub(super) struct Scrub {
    /// When the last one ended, or the store was opened.
    ended_at: u64,
    running: Option<Running>,
}

impl Scrub {
    pub(super) fn new(now: u64) -> Scrub {
        Scrub { ended_at: now, running: None }
    }

    /// Starts a scrub if one is due, and fails if the last one has found damage.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>, store: &Store) -> Result<(), StoreError> {
        // The store cannot reuse pages meanwhile.
        if cx.is_disk_low() {
            self.cancel();
            return Ok(());
        }
        let Some(running) = &self.running else { return self.start_if_due(cx, store) };
        let Some(result) = running.work.result() else { return Ok(()) };
        *self = Scrub::new(cx.now);
        match result {
            Err(StoreError::Damaged(reason)) => return Err(StoreError::Damaged(format!("found by a scrub: {reason}"))),
            Err(error) => cx.warn(format!("a scrub has failed, and will be repeated: {error}")),
            Ok(()) => {}
        }
        Ok(())
    }

    pub(super) fn cancel(&mut self) {
        self.running = None;
    }

    pub(super) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    fn start_if_due(&mut self, cx: &Context<'_>, store: &Store) -> Result<(), StoreError> {
        let elapsed = cx.now.saturating_sub(self.ended_at);
        if elapsed < cx.sizes.scrub_interval_ms || mutant!(NeverScrubs) {
            return Ok(());
        }
        if elapsed < cx.sizes.scrub_interval_ms.saturating_add(store.allocated()? / BYTES_PER_MS) {
            return Ok(());
        }
        let Some((file, pinned)) = store.pin()? else { return Ok(()) };
        let cancellation = Cancellation::default();
        let view = FrozenFile::new(file, cancellation.clone())?;
        let work = Background::start(cx.directory, move || verify(view));
        self.running = Some(Running { work, cancellation, _pinned: pinned });
        Ok(())
    }
}

/// Checks the pages, and then the rows. A checkpoint may have copied a damaged row into a new page with a correct checksum.
fn verify(file: FrozenFile) -> Result<(), StoreError> {
    let mut builder = Database::builder();
    // In this mode redb verifies only the pages that a read transaction protects.
    builder.set_concurrency_mode(ConcurrencyMode::SingleWriter);
    builder.set_cache_size(CACHE_BYTES).set_check_integrity_on_open(true);
    let database = builder.open_read_only_with_backend(file).map_err(store_error)?;
    store::verify_rows(&database.begin_read().map_err(store_error)?)
}

/// The file as of one commit, for a reader that has it to itself.
struct FrozenFile {
    file: OpenFile,
    header: Vec<u8>,
    cancellation: Cancellation,
}

impl FrozenFile {
    fn new(file: OpenFile, cancellation: Cancellation) -> Result<FrozenFile, StoreError> {
        let mut header = vec![0; HEADER_BYTES];
        file.read(0, &mut header).map_err(store_error)?;
        if let Some(flags) = header.get_mut(FLAGS_OFFSET) {
            *flags &= !RECOVERY_REQUIRED;
        }
        Ok(FrozenFile { file, header, cancellation })
    }
}

impl fmt::Debug for FrozenFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FrozenFile")
    }
}

impl StorageBackend for FrozenFile {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.file.size()?)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.cancellation.check()?;
        match usize::try_from(offset).ok().and_then(|offset| self.header.get(offset..)?.get(..out.len())) {
            Some(header) => out.copy_from_slice(header),
            None => self.file.read(offset, out)?,
        }
        Ok(())
    }

    fn set_len(&self, _: u64) -> Result<(), BackendError> {
        Err(BackendError::Unsupported)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Err(BackendError::Unsupported)
    }

    fn write(&self, _: u64, _: &[u8]) -> Result<(), BackendError> {
        Err(BackendError::Unsupported)
    }

    fn try_lock_shared_range(&self, _: Bound<u64>, _: Bound<u64>) -> Result<bool, BackendError> {
        Ok(true)
    }

    fn lock_shared_range(&self, _: Bound<u64>, _: Bound<u64>) -> Result<(), BackendError> {
        Ok(())
    }

    fn unlock_range(&self, _: Bound<u64>, _: Bound<u64>) -> Result<(), BackendError> {
        Ok(())
    }

    fn query_lock_range(&self, _: Bound<u64>, _: Bound<u64>) -> Result<bool, BackendError> {
        Ok(false)
    }
}
