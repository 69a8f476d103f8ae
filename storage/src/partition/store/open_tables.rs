//! Limits the file descriptors of a store.
//!
//! A store has hundreds of tables. A node reserves descriptors for only a few of them, and clients may take all others.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::names::TableName;
use crate::machine::StoreError;
use crate::partition::disk::{Directory, OpenFile};

/// The tables that were read last. All threads of a store share them.
pub(super) struct OpenTables {
    directory: Directory,
    count_max: usize,
    /// The most recently used one is last. No file is opened or closed under the lock, since that can wait for the disk.
    files: Mutex<VecDeque<(TableName, OpenFile)>>,
}

impl OpenTables {
    pub(super) fn new(directory: &Directory, count_max: usize) -> Arc<OpenTables> {
        Arc::new(OpenTables { directory: directory.clone(), count_max, files: Mutex::default() })
    }

    fn files(&self) -> MutexGuard<'_, VecDeque<(TableName, OpenFile)>> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Opens the table if necessary, and then closes the least recently used one.
    pub(super) fn get(&self, name: TableName) -> Result<OpenFile, StoreError> {
        let file = match self.take(name) {
            Some(file) => file,
            None => self.directory.open(&name.to_string())?,
        };
        let mut files = self.files();
        // Another thread may have opened it meanwhile.
        if files.iter().all(|(other, _)| *other != name) {
            files.push_back((name, file.clone()));
        }
        let evicted = if files.len() > self.count_max { files.pop_front() } else { None };
        drop(files);
        drop(evicted);
        Ok(file)
    }

    /// Removes a table from the list. Its disk space returns only once it is closed.
    pub(super) fn take(&self, name: TableName) -> Option<OpenFile> {
        let mut files = self.files();
        let index = files.iter().rposition(|(other, _)| *other == name)?;
        files.remove(index).map(|(_, file)| file)
    }
}
