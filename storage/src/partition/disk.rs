//! The file system interface of the durable storage. A host or a simulator implements `Disk` and `File`, and `Directory` wraps them.

use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use crate::machine::StoreError;

/// The directory of one partition. Every call blocks until it is done, and several threads call at once.
///
/// A power loss may undo any change to a name since the last [`Disk::sync_directory`], and any part of a file's changes since its
/// last [`File::sync`].
pub trait Disk: Send + Sync {
    /// Creates a file, or empties an existing one.
    fn create(&self, name: &str) -> io::Result<Box<dyn File>>;
    fn open(&self, name: &str) -> io::Result<Box<dyn File>>;
    /// Replaces `to` atomically. It may be `DIRECTORY/NAME`, which creates that subdirectory.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Like [`Disk::remove`], but it may free the blocks in steps, because the log's syncs can wait for that.
    fn remove_gently(&self, name: &str) -> io::Result<()> {
        self.remove(name)
    }
    /// Makes the calling background thread leave the disk to the log for a moment.
    fn rest(&self) {}
    /// A subdirectory is listed by its name, or by the paths of its files.
    fn list(&self) -> io::Result<Vec<String>>;
    /// Opens what [`Disk::sync_directory`] needs, and keeps it open. Unlike a failed sync, a failure here loses nothing.
    fn open_directory(&self) -> io::Result<()> {
        Ok(())
    }
    fn sync_directory(&self) -> io::Result<()>;
    fn free_bytes(&self) -> io::Result<u64>;
    /// The time that all syncs have taken.
    fn sync_micros(&self) -> u64 {
        0
    }
    /// Lets `work` run on another thread. If this fails, the partition does the work itself.
    fn spawn(&self, _work: Box<dyn FnOnce() + Send>) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }
}

/// A file that is open for reading and writing, by several threads at once.
pub trait File: Send + Sync {
    fn size(&self) -> io::Result<u64>;
    /// The disk space that it takes, which leaves out the parts that were never written.
    fn allocated(&self) -> io::Result<u64> {
        self.size()
    }
    /// Fills all of `buffer`.
    fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()>;
    /// Writes all of `bytes`, and extends the file if necessary.
    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Like [`File::write`], for the concatenation of `parts`.
    fn write_parts(&self, offset: u64, parts: &mut [io::IoSlice<'_>]) -> io::Result<()> {
        self.write(offset, &parts.iter().map(|part| &**part).collect::<Vec<_>>().concat())
    }
    fn set_size(&self, size: u64) -> io::Result<()>;
    /// Makes the contents and the size durable.
    fn sync(&self) -> io::Result<()>;
}

/// The system's codes for data that a device cannot read: `ERROR_CRC`, `ERROR_FILE_CORRUPT` and `ERROR_DISK_CORRUPT` on Windows, and
/// `EIO` elsewhere. On Windows, the number of `EIO` means that access is denied.
const DAMAGE_CODES: &[i32] = if cfg!(windows) { &[23, 1392, 1393] } else { &[5] };

/// Distinguishes damage from errors that may pass, such as a full disk or a lack of file descriptors.
pub(super) fn classify(name: &str, error: &io::Error) -> StoreError {
    let message = format!("{name}: {error}");
    match error.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::FileTooLarge => StoreError::OutOfSpace,
        ErrorKind::NotFound | ErrorKind::UnexpectedEof | ErrorKind::InvalidData => StoreError::Damaged(message),
        _ if error.raw_os_error().is_some_and(|code| DAMAGE_CODES.contains(&code)) => StoreError::Damaged(message),
        _ => StoreError::Io(message),
    }
}

/// How much of the disk a background task may use.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pace {
    Full,
    /// Nothing waits for the task, so it works in small steps and rests between them.
    Gentle,
}

#[derive(Default)]
struct Syncs {
    count: AtomicU64,
    written_bytes: AtomicU64,
    failure: OnceLock<String>,
}

impl Syncs {
    /// After a failed sync the kernel may have dropped the data, so a later sync that succeeds would prove nothing.
    fn run(&self, name: &str, sync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        if let Some(failure) = self.failure.get() {
            return Err(io::Error::other(failure.clone()));
        }
        self.count.fetch_add(1, Ordering::Relaxed);
        sync().map_err(|error| {
            io::Error::other(self.failure.get_or_init(|| format!("cannot sync {name}: {error}")).clone())
        })
    }
}

/// A [`Disk`] that classifies errors and remembers a failed sync, wherever it occurred.
#[derive(Clone)]
pub(super) struct Directory {
    disk: Arc<dyn Disk>,
    syncs: Arc<Syncs>,
}

impl Directory {
    pub(super) fn new(disk: Box<dyn Disk>) -> Directory {
        Directory { disk: disk.into(), syncs: Arc::default() }
    }

    pub(super) fn create(&self, name: &str) -> Result<OpenFile, StoreError> {
        self.wrap(name, self.disk.create(name))
    }

    pub(super) fn open(&self, name: &str) -> Result<OpenFile, StoreError> {
        self.wrap(name, self.disk.open(name))
    }

    fn wrap(&self, name: &str, file: io::Result<Box<dyn File>>) -> Result<OpenFile, StoreError> {
        let file = file.map_err(|error| classify(name, &error))?;
        Ok(OpenFile { file: file.into(), syncs: self.syncs.clone() })
    }

    pub(super) fn rename(&self, from: &str, to: &str) -> Result<(), StoreError> {
        self.disk.rename(from, to).map_err(|error| classify(from, &error))
    }

    /// Succeeds if the file does not exist.
    pub(super) fn remove(&self, name: &str) -> Result<(), StoreError> {
        self.remove_at(name, Pace::Full)
    }

    pub(super) fn remove_at(&self, name: &str, pace: Pace) -> Result<(), StoreError> {
        match if pace == Pace::Gentle { self.disk.remove_gently(name) } else { self.disk.remove(name) } {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(classify(name, &error)),
            _ => Ok(()),
        }
    }

    pub(super) fn rest(&self) {
        self.disk.rest();
    }

    pub(super) fn list(&self) -> Result<Vec<String>, StoreError> {
        self.disk.list().map_err(|error| classify("the directory", &error))
    }

    pub(super) fn sync(&self) -> Result<(), StoreError> {
        // A failure to open the directory loses nothing, so it must not count as a failed sync.
        self.disk.open_directory().map_err(|error| classify("the directory", &error))?;
        self.syncs
            .run("the directory", || self.disk.sync_directory())
            .map_err(|error| StoreError::Io(error.to_string()))
    }

    /// `None` if the file system cannot report it.
    pub(super) fn free_bytes(&self) -> Option<u64> {
        self.disk.free_bytes().ok()
    }

    /// Since the process started.
    pub(super) fn written_bytes(&self) -> u64 {
        self.syncs.written_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn sync_micros(&self) -> u64 {
        self.disk.sync_micros()
    }

    /// Returns whether the work will run.
    pub(super) fn spawn(&self, work: Box<dyn FnOnce() + Send>) -> bool {
        self.disk.spawn(work).is_ok()
    }

    pub(super) fn sync_count(&self) -> u64 {
        self.syncs.count.load(Ordering::Relaxed)
    }

    pub(super) fn sync_failure(&self) -> Option<&str> {
        self.syncs.failure.get().map(String::as_str)
    }
}

/// A file of a [`Directory`].
#[derive(Clone)]
pub(super) struct OpenFile {
    file: Arc<dyn File>,
    syncs: Arc<Syncs>,
}

impl File for OpenFile {
    fn size(&self) -> io::Result<u64> {
        self.file.size()
    }

    fn allocated(&self) -> io::Result<u64> {
        self.file.allocated()
    }

    fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.file.read(offset, buffer)
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.syncs.written_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        self.file.write(offset, bytes)
    }

    fn write_parts(&self, offset: u64, parts: &mut [io::IoSlice<'_>]) -> io::Result<()> {
        self.syncs.written_bytes.fetch_add(parts.iter().map(|part| part.len() as u64).sum(), Ordering::Relaxed);
        self.file.write_parts(offset, parts)
    }

    fn set_size(&self, size: u64) -> io::Result<()> {
        self.file.set_size(size)
    }

    fn sync(&self) -> io::Result<()> {
        self.syncs.run("a file of the partition", || self.file.sync())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_error_of_the_device_is_damage() {
        let is_damage =
            |code| matches!(classify("a file", &io::Error::from_raw_os_error(code)), StoreError::Damaged(_));
        // A failed read, denied access, and too many open files.
        let codes = if cfg!(windows) { [23, 5, 4] } else { [5, 13, 23] };
        assert_eq!(codes.map(is_damage), [true, false, false]);
    }
}
