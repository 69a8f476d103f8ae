//! The check of every page with which a store opens, and the read-only access that serves until it is done.
//!
//! An unchecked file is never written. That could give a damaged page a correct checksum, or overwrite pages that are in use.

use std::sync::{Arc, Mutex, PoisonError};

use redb::{Database, ReadOnlyDatabase, ReadTransaction, ReadableDatabase};

use super::backend::{Backend, Cancellation, store_error};
use super::background::Background;
use super::context::Context;
use super::disk::OpenFile;
use crate::machine::StoreError;

/// Opens a file for writing. Verifying it takes about 2 s per GiB.
pub(super) fn open_writable(backend: Backend, cache: usize, verifies: bool) -> Result<Database, StoreError> {
    let mut builder = Database::builder();
    builder.set_cache_size(cache).set_check_integrity_on_open(verifies && !mutant!(SkipsIntegrityCheck));
    builder.create_with_backend(backend).map_err(store_error)
}

/// A file that is being checked in the background.
pub(super) struct Unchecked {
    reader: ReadOnlyDatabase,
    check: Background,
    /// The result of the check.
    checked: Arc<Mutex<Option<Database>>>,
    cancellation: Cancellation,
}

impl Unchecked {
    /// Fails unless the file was closed cleanly.
    pub(super) fn open(cx: &Context<'_>, file: &OpenFile) -> Result<Unchecked, StoreError> {
        let reader = Database::builder()
            .set_cache_size(cx.sizes.cache / 4)
            .open_read_only_with_backend(Backend::new(file, Cancellation::default()))
            .map_err(store_error)?;
        let (checked, cancellation) = (Arc::new(Mutex::new(None)), Cancellation::default());
        let (result, backend, cache) = (Arc::clone(&checked), Backend::new(file, cancellation.clone()), cx.sizes.cache);
        let check = Background::start(cx.directory, move || {
            let database = open_writable(backend, cache, true)?;
            *result.lock().unwrap_or_else(PoisonError::into_inner) = Some(database);
            Ok(())
        });
        Ok(Unchecked { reader, check, checked, cancellation })
    }

    pub(super) fn begin_read(&self) -> Result<ReadTransaction, StoreError> {
        self.reader.begin_read().map_err(store_error)
    }

    /// Whether [`Unchecked::wait`] would return at once.
    pub(super) fn is_done(&self) -> bool {
        self.check.result().is_some()
    }

    /// Returns the database, once.
    pub(super) fn wait(&self) -> Result<Option<Database>, StoreError> {
        self.check.wait()?;
        Ok(self.checked.lock().unwrap_or_else(PoisonError::into_inner).take())
    }
}

impl Drop for Unchecked {
    fn drop(&mut self) {
        if !self.is_done() {
            self.cancellation.cancel();
        }
    }
}
