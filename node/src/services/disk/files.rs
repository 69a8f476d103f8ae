//! The file system calls that the data directory makes while the node runs, behind a trait so that tests can make them
//! fail.
//!
//! The directory decides which calls are made and in what order. Calls that are only made at startup are not included.

use std::fmt::Debug;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Seek, SeekFrom, Write};
use std::path::Path;

use super::handle::DirectoryHandle;

/// File system calls. Each returns the system's result and is not retried.
pub(super) trait Files: Debug + Send {
    /// Opens a file.
    fn open(&mut self, options: &OpenOptions, path: &Path) -> io::Result<File>;
    /// Writes some of `bytes` and returns how many.
    fn write(&mut self, file: &mut File, bytes: &[u8]) -> io::Result<usize>;
    /// Moves the write position to the end of the file, and returns its length in bytes.
    fn seek_end(&mut self, file: &File) -> io::Result<u64>;
    /// Syncs a file's data (`fdatasync`).
    fn sync_data(&mut self, file: &File) -> io::Result<()>;
    /// Syncs a file's data and metadata (`fsync`).
    fn sync_all(&mut self, file: &File) -> io::Result<()>;
    /// Sets the length of the file in bytes, and moves the write position to the new end.
    ///
    /// Windows denies this on a file opened in append mode, so files are opened for writing and positioned explicitly.
    fn truncate(&mut self, file: &File, length: u64) -> io::Result<()>;
    /// Renames a file, replacing the target.
    fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()>;
    /// Deletes a file.
    fn remove(&mut self, path: &Path) -> io::Result<()>;
    /// Syncs a directory's entries.
    fn sync_directory(&mut self, directory: &DirectoryHandle) -> io::Result<()>;
}

/// The real file system.
#[derive(Debug)]
pub(super) struct System;

impl Files for System {
    fn open(&mut self, options: &OpenOptions, path: &Path) -> io::Result<File> {
        options.open(path)
    }

    fn write(&mut self, file: &mut File, bytes: &[u8]) -> io::Result<usize> {
        file.write(bytes)
    }

    fn seek_end(&mut self, mut file: &File) -> io::Result<u64> {
        file.seek(SeekFrom::End(0))
    }

    fn sync_data(&mut self, file: &File) -> io::Result<()> {
        file.sync_data()
    }

    fn sync_all(&mut self, file: &File) -> io::Result<()> {
        file.sync_all()
    }

    fn truncate(&mut self, mut file: &File, length: u64) -> io::Result<()> {
        file.set_len(length)?;
        file.seek(SeekFrom::Start(length)).map(drop)
    }

    fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&mut self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn sync_directory(&mut self, directory: &DirectoryHandle) -> io::Result<()> {
        directory.sync()
    }
}

/// Writes all of `bytes`.
pub(super) fn write_all(files: &mut dyn Files, file: &mut File, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        match files.write(file, bytes) {
            Ok(0) => return Err(ErrorKind::WriteZero.into()),
            Ok(count) => bytes = bytes.get(count..).unwrap_or_default(),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Options that give only the owner access to a new file, because the data includes token hashes.
pub(super) fn options() -> OpenOptions {
    #[cfg(unix)]
    use std::os::unix::fs::OpenOptionsExt;
    #[cfg_attr(not(unix), expect(unused_mut, reason = "only Unix has a mode to set"))]
    let mut options = OpenOptions::new();
    #[cfg(unix)]
    options.mode(0o600);
    options
}

#[cfg(test)]
pub(super) mod tests {
    use std::path::PathBuf;
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::sync::{Arc, Mutex};

    use super::*;

    /// Fails the test if the file was opened in append mode, in which Windows denies a change of length.
    fn truncate_like_windows(mut file: &File, length: u64) -> io::Result<()> {
        // Only append mode keeps a write from starting at the chosen position. The truncation removes the byte again.
        let position = file.stream_position()?;
        let beyond = file.seek(SeekFrom::End(1))?.max(length);
        file.seek(SeekFrom::Start(beyond))?;
        file.write_all(&[0])?;
        assert_eq!(file.stream_position()?, beyond + 1, "the file is in append mode");
        file.seek(SeekFrom::Start(position))?;
        System.truncate(file, length)
    }

    /// A method of [`Files`].
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub(in crate::services::disk) enum Call {
        Open,
        Write,
        SyncData,
        SyncAll,
        Truncate,
        Rename,
        Remove,
        SyncDirectory,
    }

    impl Call {
        pub(in crate::services::disk) const ALL: [Call; 8] = [
            Call::Open,
            Call::Write,
            Call::SyncData,
            Call::SyncAll,
            Call::Truncate,
            Call::Rename,
            Call::Remove,
            Call::SyncDirectory,
        ];

        /// Whether the call is a sync.
        pub(in crate::services::disk) fn is_sync(self) -> bool {
            matches!(self, Call::SyncData | Call::SyncAll | Call::SyncDirectory)
        }
    }

    /// The real file system, except that the `nth` call of one kind fails, counted from 1. A failing write writes half
    /// of its bytes.
    #[derive(Clone, Debug)]
    pub(in crate::services::disk) struct FaultyFiles {
        pub(in crate::services::disk) call: Call,
        pub(in crate::services::disk) nth: usize,
        /// The calls so far, in order.
        pub(in crate::services::disk) calls: Arc<Mutex<Vec<Call>>>,
    }

    impl FaultyFiles {
        pub(in crate::services::disk) fn at(call: Call, nth: usize) -> FaultyFiles {
            FaultyFiles { call, nth, calls: Arc::default() }
        }

        /// Whether the failing call has been made.
        pub(in crate::services::disk) fn has_failed(&self) -> bool {
            self.calls.lock().unwrap().iter().filter(|call| **call == self.call).count() >= self.nth
        }

        /// Whether the failing call was the last call.
        pub(in crate::services::disk) fn was_last(&self) -> bool {
            let calls = self.calls.lock().unwrap();
            calls.iter().filter(|call| **call == self.call).count() == self.nth && calls.last() == Some(&self.call)
        }

        fn record(&self, call: Call) -> io::Result<()> {
            let mut calls = self.calls.lock().unwrap();
            calls.push(call);
            let count = calls.iter().filter(|other| **other == call).count();
            if call == self.call && count == self.nth { Err(io::Error::other("the disk is broken")) } else { Ok(()) }
        }
    }

    impl Files for FaultyFiles {
        fn open(&mut self, options: &OpenOptions, path: &Path) -> io::Result<File> {
            self.record(Call::Open)?;
            System.open(options, path)
        }

        fn seek_end(&mut self, file: &File) -> io::Result<u64> {
            System.seek_end(file)
        }

        fn write(&mut self, file: &mut File, bytes: &[u8]) -> io::Result<usize> {
            if let Err(error) = self.record(Call::Write) {
                System.write(file, &bytes[..bytes.len() / 2])?;
                return Err(error);
            }
            System.write(file, bytes)
        }

        fn sync_data(&mut self, file: &File) -> io::Result<()> {
            self.record(Call::SyncData)?;
            System.sync_data(file)
        }

        fn sync_all(&mut self, file: &File) -> io::Result<()> {
            self.record(Call::SyncAll)?;
            System.sync_all(file)
        }

        fn truncate(&mut self, file: &File, length: u64) -> io::Result<()> {
            self.record(Call::Truncate)?;
            truncate_like_windows(file, length)
        }

        fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
            self.record(Call::Rename)?;
            System.rename(from, to)
        }

        fn remove(&mut self, path: &Path) -> io::Result<()> {
            self.record(Call::Remove)?;
            System.remove(path)
        }

        fn sync_directory(&mut self, directory: &DirectoryHandle) -> io::Result<()> {
            self.record(Call::SyncDirectory)?;
            System.sync_directory(directory)
        }
    }

    /// The real file system with a limited capacity. A write that exceeds it is partial.
    #[derive(Clone, Debug)]
    pub(in crate::services::disk) struct LimitedFiles {
        directory: PathBuf,
        bytes: u64,
        /// The space that other programs use.
        external_bytes: Arc<AtomicU64>,
    }

    impl LimitedFiles {
        pub(in crate::services::disk) fn new(directory: &Path, bytes: u64) -> LimitedFiles {
            LimitedFiles { directory: directory.to_owned(), bytes, external_bytes: Arc::default() }
        }

        /// Sets the space that other programs use.
        pub(in crate::services::disk) fn set_external_bytes(&self, bytes: u64) {
            self.external_bytes.store(bytes, Ordering::Relaxed);
        }

        pub(in crate::services::disk) fn free(&self) -> u64 {
            let files = fs::read_dir(&self.directory).unwrap().map(|entry| entry.unwrap().metadata().unwrap().len());
            self.bytes.saturating_sub(files.sum::<u64>() + self.external_bytes.load(Ordering::Relaxed))
        }
    }

    impl Files for LimitedFiles {
        fn open(&mut self, options: &OpenOptions, path: &Path) -> io::Result<File> {
            System.open(options, path)
        }

        fn write(&mut self, file: &mut File, bytes: &[u8]) -> io::Result<usize> {
            match usize::try_from(self.free()).unwrap().min(bytes.len()) {
                0 if !bytes.is_empty() => Err(io::Error::new(io::ErrorKind::StorageFull, "the disk is full")),
                count => System.write(file, &bytes[..count]),
            }
        }

        fn seek_end(&mut self, file: &File) -> io::Result<u64> {
            System.seek_end(file)
        }

        fn sync_data(&mut self, file: &File) -> io::Result<()> {
            System.sync_data(file)
        }

        fn sync_all(&mut self, file: &File) -> io::Result<()> {
            System.sync_all(file)
        }

        fn truncate(&mut self, file: &File, length: u64) -> io::Result<()> {
            truncate_like_windows(file, length)
        }

        fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
            System.rename(from, to)
        }

        fn remove(&mut self, path: &Path) -> io::Result<()> {
            System.remove(path)
        }

        fn sync_directory(&mut self, directory: &DirectoryHandle) -> io::Result<()> {
            System.sync_directory(directory)
        }
    }
}
