//! The data directories of a restore: the one that it reads, and the one that it creates. Errors are messages for the operator.

use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::path::Path;

use bytes::Bytes;
use wrs_core::action::FileName;

use super::directory::Directory;
use super::opening::{LOCK, PARTITION_DIRECTORY, STORED_BYTES_MAX, is_system_name, read_at_most};
use super::plan::Step;

/// A data directory that no node uses. It is never changed, so it may be read-only.
pub(crate) struct StoppedDirectory {
    /// A copy may lack the lock file.
    _lock: Option<File>,
}

impl StoppedDirectory {
    /// Keeps nodes from starting on the directory, and reads the control plane's files.
    pub(crate) fn open(path: &Path) -> Result<(StoppedDirectory, Vec<(FileName, Bytes)>), String> {
        let lock = File::open(path.join(LOCK)).ok();
        if let Some(Err(TryLockError::WouldBlock)) = lock.as_ref().map(File::try_lock_shared) {
            return Err("a node is using this data directory; stop it, or use `wrs backup`".to_owned());
        }
        Ok((StoppedDirectory { _lock: lock }, read_files(path)?))
    }
}

/// Reads the control plane's files. They may not fit together if a node is using the directory.
pub(crate) fn read_files(path: &Path) -> Result<Vec<(FileName, Bytes)>, String> {
    let read = || {
        let (mut files, mut left) = (Vec::new(), STORED_BYTES_MAX);
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            if let Some(name) = entry.file_name().to_str().and_then(FileName::parse) {
                files.push((name, read_at_most(&entry.path(), &mut left)?));
            }
        }
        Ok(files)
    };
    read().map_err(|error: io::Error| error.to_string())
}

/// A data directory that is being created. Dropping it before [`NewDirectory::finish`] removes what was written.
pub(crate) struct NewDirectory {
    directory: Directory,
    has_existed: bool,
    is_finished: bool,
}

impl NewDirectory {
    /// Creates or takes over an empty directory, and locks it.
    pub(crate) fn create(path: &Path) -> Result<NewDirectory, String> {
        let is_system = |entry: &fs::DirEntry| is_system_name(&entry.file_name().to_string_lossy());
        let has_existed = match fs::read_dir(path)
            .map(|mut entries| entries.all(|entry| entry.is_ok_and(|entry| is_system(&entry))))
        {
            Ok(true) => true,
            Ok(false) => return Err(format!("{} is not empty; restore into a new or empty directory", path.display())),
            Err(error) if error.kind() == ErrorKind::NotFound => false,
            Err(error) => return Err(format!("{}: {error}", path.display())),
        };
        let mut new = NewDirectory { directory: Directory::open(path)?.directory, has_existed, is_finished: false };
        // A node refuses a log without an identity, so it cannot mistake an interrupted restore for an empty directory.
        new.write(FileName::Segment(1), Bytes::new())?;
        Ok(new)
    }

    /// Writes the control plane's files in order, and makes each durable.
    pub(crate) fn finish(mut self, files: Vec<(FileName, Bytes)>) -> Result<(), String> {
        files.into_iter().try_for_each(|(file, bytes)| self.write(file, bytes))?;
        self.is_finished = true;
        Ok(())
    }

    fn write(&mut self, file: FileName, bytes: Bytes) -> Result<(), String> {
        self.directory.apply(&Step::Replace { file, bytes }, &mut || ()).map_err(|(_, why)| why)
    }
}

impl Drop for NewDirectory {
    /// What cannot be removed stays, and the next restore reports it.
    fn drop(&mut self) {
        if self.is_finished {
            return;
        }
        let path = self.directory.handle.path();
        let _ = fs::remove_dir_all(path.join(PARTITION_DIRECTORY));
        for entry in fs::read_dir(path).into_iter().flatten().flatten() {
            if entry.file_name().to_str().is_some_and(|name| name == LOCK || FileName::parse(name).is_some()) {
                let _ = fs::remove_file(entry.path());
            }
        }
        if !self.has_existed {
            let _ = fs::remove_dir(path);
        }
    }
}
