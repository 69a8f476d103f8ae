//! Opens the data directory at startup: locks it, reads its files and collects warnings.
//!
//! The file `lock` stays locked until the process ends for any reason, so only one process uses the directory at a
//! time. Unknown files are never touched. They cause a warning, unless they are hidden or belong to the file system.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use wrs_core::action::FileName;

use super::directory::{Directory, TEMP_SUFFIX};
use super::files::{Files, System, options};
use super::handle::DirectoryHandle;
use super::reserve::{RESERVE, Reserve};

/// The most bytes that are read from the directory at startup. A million channels need a tenth of this.
pub const STORED_BYTES_MAX: u64 = 4 << 30;
/// The most entries that the directory may have.
const NAMES_MAX: usize = 65_536;
/// The most unknown files that get a warning of their own.
const WARNINGS_MAX: usize = 16;
/// The lock file, which keeps a second process out.
pub(super) const LOCK: &str = "lock";
/// The subdirectory with the data of durable channels. The storage thread owns it.
pub(crate) const PARTITION_DIRECTORY: &str = "partition-0";
/// Entries that operating systems create at the root of a file system, apart from hidden ones.
const SYSTEM_NAMES: [&str; 3] = ["lost+found", "System Volume Information", "$RECYCLE.BIN"];

/// An opened data directory and its contents.
#[derive(Debug)]
pub struct Opened {
    /// The directory.
    pub directory: Directory,
    /// The directory's files, sorted by name.
    pub stored: Vec<(FileName, Bytes)>,
    /// Warnings for the operator.
    pub warnings: Vec<String>,
}

impl Directory {
    /// Creates the directory if necessary, locks it and reads all its files.
    ///
    /// # Errors
    /// A one-line message for the operator if another process uses the directory, it holds too much data, or an I/O
    /// operation fails.
    pub fn open(path: &Path) -> Result<Opened, String> {
        Self::open_with(path, Box::new(System))
    }

    /// Like [`Directory::open`], with the given file system.
    pub(super) fn open_with(path: &Path, mut files: Box<dyn Files>) -> Result<Opened, String> {
        let describe = |path: &Path, error: io::Error| format!("{}: {error}", path.display());
        create(path, &mut *files).map_err(|error| describe(path, error))?;
        let lock_path = path.join(LOCK);
        let lock = options().create(true).write(true).open(&lock_path).map_err(|error| describe(&lock_path, error))?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                return Err(format!("{}: another process is using this data directory", path.display()));
            }
            Err(TryLockError::Error(error)) => return Err(describe(&lock_path, error)),
        }
        let handle = DirectoryHandle::open(path).map_err(|error| describe(path, error))?;
        let can_sync_directory = sync_directory(&handle, &mut *files).map_err(|error| describe(path, error))?;
        let directory =
            Directory { handle, _lock: lock, open: None, reserve: Reserve::default(), can_sync_directory, files };
        let mut opened = Opened { directory, stored: Vec::new(), warnings: Vec::new() };
        if !can_sync_directory {
            let place = path.display();
            opened.warnings.push(format!(
                "WRS_DATA_DIR: the file system of {place} cannot sync directories, so after a power failure the node \
                may have to start without its stored data"
            ));
        }
        opened.read().map_err(|error| describe(path, error))?;
        Ok(opened)
    }
}

impl Opened {
    fn read(&mut self) -> io::Result<()> {
        let mut unknown = 0_usize;
        let mut left = STORED_BYTES_MAX;
        for (index, entry) in fs::read_dir(self.directory.handle.path())?.enumerate() {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            let is_file = entry.file_type()?.is_file();
            if index >= NAMES_MAX {
                return Err(io::Error::other(format!("the data directory contains more than {NAMES_MAX} files")));
            }
            if name == LOCK || name == RESERVE || name == PARTITION_DIRECTORY {
                continue;
            }
            match FileName::parse(&name) {
                Some(file) if is_file => self.stored.push((file, read_at_most(&entry.path(), &mut left)?)),
                None if is_file && is_temporary(&name) => fs::remove_file(entry.path())?,
                None if is_system_name(&name) => {}
                _ if unknown < WARNINGS_MAX => {
                    unknown += 1;
                    self.warnings.push(format!("WRS_DATA_DIR: ignoring unknown file {name:?}"));
                }
                _ => unknown += 1,
            }
        }
        if unknown > WARNINGS_MAX {
            self.warnings.push(format!("WRS_DATA_DIR: ignoring {} more unknown files", unknown - WARNINGS_MAX));
        }
        self.stored.sort_by_key(|(file, _)| *file);
        Ok(())
    }
}

/// Whether this is the temporary file of a replacement that a crash has interrupted.
fn is_temporary(name: &str) -> bool {
    name.strip_suffix(TEMP_SUFFIX).is_some_and(|whole| FileName::parse(whole).is_some())
}

/// Whether the entry is hidden or belongs to the operating system.
pub(super) fn is_system_name(name: &str) -> bool {
    name.starts_with('.') || SYSTEM_NAMES.contains(&name)
}

pub(super) fn read_at_most(path: &Path, left: &mut u64) -> io::Result<Bytes> {
    let too_much = || io::Error::other(format!("the data directory contains more than {STORED_BYTES_MAX} bytes"));
    let file = File::open(path)?;
    if file.metadata()?.len() > *left {
        return Err(too_much());
    }
    let mut bytes = Vec::new();
    let read = file.take(left.saturating_add(1)).read_to_end(&mut bytes)? as u64;
    *left = left.checked_sub(read).ok_or_else(too_much)?;
    Ok(bytes.into())
}

/// Creates the directory and its missing ancestors, and syncs the parent of each.
fn create(path: &Path, files: &mut dyn Files) -> io::Result<()> {
    #[cfg(unix)]
    use std::os::unix::fs::DirBuilderExt;
    let missing: Vec<PathBuf> = path
        .ancestors()
        .take_while(|parent| !parent.as_os_str().is_empty() && !parent.exists())
        .map(Path::to_owned)
        .collect();
    let mut builder = DirBuilder::new();
    builder.recursive(true);
    #[cfg(unix)]
    builder.mode(0o700);
    builder.create(path)?;
    for made in missing.iter().rev() {
        let parent = made.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
        sync_directory(&DirectoryHandle::open(parent)?, files)?;
    }
    Ok(())
}

/// Syncs a directory. Returns false if its file system does not support that.
fn sync_directory(directory: &DirectoryHandle, files: &mut dyn Files) -> io::Result<bool> {
    match files.sync_directory(directory) {
        Ok(()) => Ok(true),
        Err(error) if matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported) => Ok(false),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::sync::{Arc, Mutex};

    use super::super::plan::Step;
    use super::*;
    use crate::conformance::Scratch;

    const LOG: FileName = FileName::Segment(0x1F);
    const STATE: FileName = FileName::Snapshot(7);

    #[test]
    fn directory_is_locked_against_other_processes() {
        let scratch = Scratch::new();
        let first = Directory::open(scratch.path()).unwrap();
        let refused = Directory::open(scratch.path()).unwrap_err();
        assert!(refused.contains("another process") && refused.lines().count() == 1, "{refused}");
        drop(first);
        Directory::open(scratch.path()).unwrap();
    }

    #[cfg(unix)]
    #[test]
    fn only_the_owner_has_access() {
        use std::os::unix::fs::PermissionsExt;
        let scratch = Scratch::new();
        let path = scratch.path().join("not/yet/there");
        let mut directory = Directory::open(&path).unwrap().directory;
        for file in [LOG, STATE] {
            let step = Step::Append { file, pieces: vec![Bytes::from_static(b"x")] };
            directory.apply(&step, &mut || ()).unwrap();
        }
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode(&path), 0o700);
        for name in [LOG.to_string(), STATE.to_string(), LOCK.to_owned()] {
            assert_eq!(mode(&path.join(&name)), 0o600, "{name}");
        }
    }

    #[test]
    fn unknown_files_cause_a_warning_and_are_kept() {
        let scratch = Scratch::new();
        for name in ["notes.txt", "log-1", "notes.new"] {
            fs::write(scratch.path().join(name), "mine").unwrap();
        }
        fs::create_dir(scratch.path().join(LOG.to_string())).unwrap();
        let opened = Directory::open(scratch.path()).unwrap();
        assert_eq!((opened.stored, opened.warnings.len()), (vec![], 4));
        assert!(opened.warnings.iter().any(|warning| warning.contains("\"notes.txt\"")));
        assert_eq!(fs::read(scratch.path().join("notes.new")).unwrap(), b"mine");
        for number in 0..100 {
            fs::write(scratch.path().join(format!("note {number}")), "").unwrap();
        }
        drop(opened.directory);
        let warnings = Directory::open(scratch.path()).unwrap().warnings;
        assert_eq!(warnings.len(), WARNINGS_MAX + 1);
        assert!(warnings[WARNINGS_MAX].contains(&(104 - WARNINGS_MAX).to_string()), "{warnings:?}");
    }

    #[test]
    fn system_and_hidden_files_cause_no_warning() {
        let scratch = Scratch::new();
        for name in SYSTEM_NAMES.into_iter().chain([".snapshot", ".Trash-1000"]) {
            fs::create_dir(scratch.path().join(name)).unwrap();
        }
        for name in [".DS_Store", ".nfs000000000000001"] {
            fs::write(scratch.path().join(name), "theirs").unwrap();
        }
        let opened = Directory::open(scratch.path()).unwrap();
        assert_eq!((opened.stored, opened.warnings), (vec![], Vec::<String>::new()));
        assert_eq!(fs::read(scratch.path().join(".DS_Store")).unwrap(), b"theirs");
    }

    #[test]
    fn temporary_file_left_by_a_crash_is_removed() {
        let scratch = Scratch::new();
        fs::write(scratch.path().join(STATE.to_string()), "old").unwrap();
        let temporary = scratch.path().join(format!("{STATE}{TEMP_SUFFIX}"));
        fs::write(&temporary, "ne").unwrap();
        let opened = Directory::open(scratch.path()).unwrap();
        assert_eq!(opened.stored, [(STATE, Bytes::from_static(b"old"))]);
        assert!(opened.warnings.is_empty() && !temporary.exists());
    }

    #[cfg(unix)]
    #[test]
    fn oversized_directory_is_rejected() {
        let scratch = Scratch::new();
        for file in [LOG, STATE] {
            // The file is sparse, so the test needs no disk space for it.
            let file = File::create(scratch.path().join(file.to_string())).unwrap();
            file.set_len(STORED_BYTES_MAX + 1).unwrap();
        }
        let refused = Directory::open(scratch.path()).unwrap_err();
        assert!(refused.contains(&STORED_BYTES_MAX.to_string()), "{refused}");
    }

    /// The real file system, except that directory syncs are only recorded, and may fail.
    #[derive(Clone, Debug, Default)]
    struct DirectorySyncSpy {
        fails: Option<ErrorKind>,
        synced_paths: Arc<Mutex<Vec<PathBuf>>>,
        used: Arc<AtomicBool>,
    }

    impl Files for DirectorySyncSpy {
        fn open(&mut self, options: &std::fs::OpenOptions, path: &Path) -> io::Result<File> {
            self.used.store(true, Ordering::Relaxed);
            System.open(options, path)
        }

        fn write(&mut self, file: &mut File, bytes: &[u8]) -> io::Result<usize> {
            System.write(file, bytes)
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
            System.truncate(file, length)
        }

        fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
            System.rename(from, to)
        }

        fn remove(&mut self, path: &Path) -> io::Result<()> {
            System.remove(path)
        }

        fn sync_directory(&mut self, directory: &DirectoryHandle) -> io::Result<()> {
            self.synced_paths.lock().unwrap().push(directory.path().to_owned());
            self.fails.map_or(Ok(()), |kind| Err(kind.into()))
        }
    }

    #[test]
    fn parent_of_each_created_directory_is_synced() {
        let (scratch, files) = (Scratch::new(), DirectorySyncSpy::default());
        let path = scratch.path().join("not/yet/there");
        drop(Directory::open_with(&path, Box::new(files.clone())).unwrap());
        let synced = |names: &[&str]| names.iter().map(|name| scratch.path().join(name)).collect::<Vec<_>>();
        assert_eq!(*files.synced_paths.lock().unwrap(), synced(&["", "not", "not/yet", "not/yet/there"]));
        files.synced_paths.lock().unwrap().clear();
        drop(Directory::open_with(&path, Box::new(files.clone())).unwrap());
        assert_eq!(*files.synced_paths.lock().unwrap(), synced(&["not/yet/there"]));
    }

    /// VirtualBox's shared folders, for example, return "Invalid argument".
    #[test]
    fn missing_directory_sync_is_only_a_warning() {
        for kind in [ErrorKind::InvalidInput, ErrorKind::Unsupported] {
            let scratch = Scratch::new();
            let files = DirectorySyncSpy { fails: Some(kind), ..DirectorySyncSpy::default() };
            let mut opened = Directory::open_with(&scratch.path().join("new"), Box::new(files)).unwrap();
            assert!(
                opened.warnings.len() == 1 && opened.warnings[0].contains("cannot sync directories"),
                "{:?}",
                opened.warnings
            );
            let replace = Step::Replace { file: STATE, bytes: Bytes::from_static(b"state") };
            let append = Step::Append { file: LOG, pieces: vec![Bytes::from_static(b"log")] };
            for step in [replace, append, Step::Sync(LOG), Step::SyncDirectory] {
                opened.directory.apply(&step, &mut || ()).unwrap();
            }
        }
        let scratch = Scratch::new();
        let files = DirectorySyncSpy { fails: Some(ErrorKind::Other), ..DirectorySyncSpy::default() };
        assert!(Directory::open_with(scratch.path(), Box::new(files)).is_err(), "any other error is fatal");
    }
}
