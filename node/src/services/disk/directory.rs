//! Applies changes to the data directory (`WRS_DATA_DIR`) while the node runs.
//!
//! A file is replaced by writing `NAME.new` and renaming it. If a crash leaves such a temporary file, the next start
//! removes it.
//!
//! Invariants: a failed operation leaves every file unchanged, so it can be retried. A failed sync leaves the disk's
//! contents unknown, so it is fatal.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::PathBuf;

use bytes::Bytes;
use wrs_core::action::FileName;

use super::files::{Files, options, write_all};
use super::handle::DirectoryHandle;
use super::plan::Step;
use super::reserve::{Reserve, is_full};

/// The suffix of a file that is still being written.
pub(super) const TEMP_SUFFIX: &str = ".new";
/// Small pieces of an append are combined into writes of up to this many bytes. A longer piece is written alone.
const GATHERED_MAX: usize = 256 << 10;
/// The most bytes per sync. A longer write is synced in parts and reports progress after each, so that a slow disk is
/// not mistaken for a hung one.
const SYNCED_MAX: usize = 1 << 20;

/// The data directory, locked by this process.
#[derive(Debug)]
pub struct Directory {
    pub(super) handle: DirectoryHandle,
    /// The lock lasts as long as this file is open.
    pub(super) _lock: File,
    /// The file of the most recent append.
    pub(super) open: Option<Open>,
    pub(super) reserve: Reserve,
    /// Whether the file system supports syncing a directory.
    pub(super) can_sync_directory: bool,
    pub(super) files: Box<dyn Files>,
}

/// A file that is open for appending.
#[derive(Debug)]
pub(super) struct Open {
    name: FileName,
    file: File,
    /// The length in bytes, excluding a partial append.
    length: u64,
    /// Whether a partial append may follow `length`.
    torn: bool,
}

/// Why a step failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Cause {
    /// The disk is full. The step may be retried.
    Full,
    /// Another error, which has left the files unchanged. The step may be retried.
    Retryable,
    /// A sync failed, so the disk's contents are unknown. No further step may be applied.
    SyncFailed,
}

/// An I/O error, classified by whether it came from a sync.
#[derive(Debug)]
enum Fault {
    Retryable(io::Error),
    SyncFailed(io::Error),
}

impl From<io::Error> for Fault {
    fn from(error: io::Error) -> Self {
        Fault::Retryable(error)
    }
}

impl Directory {
    /// Applies one step. `Acknowledge` has no effect here. `on_progress` is called after each part of a long write.
    ///
    /// # Errors
    /// The cause, and a one-line message that names the file.
    pub(super) fn apply(&mut self, step: &Step, on_progress: &mut dyn FnMut()) -> Result<(), (Cause, String)> {
        loop {
            let (path, result) = match step {
                Step::Append { file, pieces } => (self.path_of(*file), self.append(*file, pieces, on_progress)),
                Step::Sync(file) => (self.path_of(*file), self.sync(*file)),
                Step::Replace { file, bytes } => (self.path_of(*file), self.replace(*file, bytes, on_progress)),
                Step::Truncate { file, length } => (self.path_of(*file), self.truncate(*file, *length)),
                Step::Remove(file) => (self.path_of(*file), self.remove(*file)),
                Step::SyncDirectory => (self.handle.path().to_owned(), self.sync_directory()),
                Step::Acknowledge(_) => return Ok(()),
            };
            let (cause, error) = match result {
                Ok(()) => return Ok(()),
                Err(Fault::Retryable(error)) if is_full(&error) => (Cause::Full, error),
                Err(Fault::Retryable(error)) => (Cause::Retryable, error),
                Err(Fault::SyncFailed(error)) => (Cause::SyncFailed, error),
            };
            let why = format!("{}: {error}", path.display());
            if cause != Cause::Full || !self.reserve.release(&mut *self.files, step.bytes(), &why) {
                return Err((cause, why));
            }
        }
    }

    /// Tries to refill the reserve. Returns the reason if the disk is still full.
    pub(super) fn refill_reserve(&mut self) -> Option<String> {
        self.reserve.fill(&mut *self.files, self.handle.path());
        self.shortage()
    }

    /// Returns the reason if the disk is full apart from the reserve.
    pub(super) fn shortage(&self) -> Option<String> {
        self.reserve.shortage().map(str::to_owned)
    }

    fn path_of(&self, file: FileName) -> PathBuf {
        self.handle.path().join(file.to_string())
    }

    fn append(&mut self, name: FileName, pieces: &[Bytes], on_progress: &mut dyn FnMut()) -> Result<(), Fault> {
        let mut open = self.take_open_file(name)?;
        if open.torn {
            if let Err(error) = self.files.truncate(&open.file, open.length) {
                self.open = Some(open);
                return Err(error.into());
            }
            open.torn = false;
        }
        let written = self.write_pieces(&mut open.file, pieces, on_progress);
        match &written {
            Ok(length) => open.length += length,
            // Remove the partial append, which also frees its space.
            Err(Fault::Retryable(_)) => open.torn = self.files.truncate(&open.file, open.length).is_err(),
            Err(Fault::SyncFailed(_)) => {}
        }
        self.open = Some(open);
        written.map(drop)
    }

    /// Writes all pieces and syncs all parts but the last. Returns the number of bytes written.
    fn write_pieces(&mut self, out: &mut File, pieces: &[Bytes], on_progress: &mut dyn FnMut()) -> Result<u64, Fault> {
        let (mut gathered, mut unsynced, mut length) = (Vec::new(), 0, 0);
        let mut write = |files: &mut dyn Files, bytes: &[u8]| {
            for part in bytes.chunks(SYNCED_MAX) {
                if unsynced + part.len() > SYNCED_MAX {
                    files.sync_data(out).map_err(Fault::SyncFailed)?;
                    unsynced = 0;
                    on_progress();
                }
                write_all(files, out, part)?;
                unsynced += part.len();
                length += part.len() as u64;
            }
            Ok::<(), Fault>(())
        };
        for piece in pieces {
            if gathered.len() + piece.len() > GATHERED_MAX {
                write(&mut *self.files, &gathered)?;
                gathered.clear();
            }
            if piece.len() > GATHERED_MAX {
                write(&mut *self.files, piece)?;
            } else {
                gathered.extend_from_slice(piece);
            }
        }
        write(&mut *self.files, &gathered)?;
        Ok(length)
    }

    /// Returns the file, positioned at its end. A missing file is created, and the directory is synced.
    fn take_open_file(&mut self, name: FileName) -> Result<Open, Fault> {
        if let Some(open) = self.open.take().filter(|open| open.name == name) {
            return Ok(open);
        }
        let path = self.path_of(name);
        let file = match self.files.open(options().write(true), &path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let file = self.files.open(options().write(true).create_new(true), &path)?;
                self.sync_directory()?;
                file
            }
            opened => opened?,
        };
        let length = self.files.seek_end(&file)?;
        Ok(Open { name, file, length, torn: false })
    }

    fn sync(&mut self, name: FileName) -> Result<(), Fault> {
        let open = self.take_open_file(name)?;
        self.files.sync_data(&open.file).map_err(Fault::SyncFailed)?;
        self.open = Some(open);
        Ok(())
    }

    fn replace(&mut self, name: FileName, bytes: &Bytes, on_progress: &mut dyn FnMut()) -> Result<(), Fault> {
        self.close(name);
        let whole = self.path_of(name);
        let temporary = self.handle.path().join(format!("{name}{TEMP_SUFFIX}"));
        let mut out = self.files.open(options().create(true).write(true).truncate(true), &temporary)?;
        if let Err(fault) = self.write_pieces(&mut out, std::slice::from_ref(bytes), on_progress) {
            if let Fault::Retryable(_) = fault {
                // Free the space of the partial file. If that fails, it is overwritten by the retry or removed at the
                // next start.
                let _ = self.files.remove(&temporary);
            }
            return Err(fault);
        }
        self.files.sync_all(&out).map_err(Fault::SyncFailed)?;
        drop(out);
        self.files.rename(&temporary, &whole)?;
        self.sync_directory()
    }

    fn truncate(&mut self, name: FileName, length: u64) -> Result<(), Fault> {
        self.close(name);
        let path = self.path_of(name);
        let out = self.files.open(options().write(true), &path)?;
        self.files.truncate(&out, length)?;
        self.files.sync_all(&out).map_err(Fault::SyncFailed)
    }

    fn remove(&mut self, name: FileName) -> Result<(), Fault> {
        self.close(name);
        let path = self.path_of(name);
        match self.files.remove(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => Ok(removed?),
        }
    }

    fn close(&mut self, name: FileName) {
        self.open.take_if(|open| open.name == name);
    }

    fn sync_directory(&mut self) -> Result<(), Fault> {
        if self.can_sync_directory {
            self.files.sync_directory(&self.handle).map_err(Fault::SyncFailed)
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::super::files::tests::{Call, FaultyFiles, LimitedFiles};
    use super::super::reserve::RESERVE_BYTES;
    use super::*;
    use crate::conformance::Scratch;

    const LOG: FileName = FileName::Segment(0x1F);
    const STATE: FileName = FileName::Snapshot(7);

    fn open(scratch: &Scratch) -> Directory {
        Directory::open(scratch.path()).unwrap().directory
    }

    fn stored(scratch: &Scratch) -> Vec<(FileName, Bytes)> {
        Directory::open(scratch.path()).unwrap().stored
    }

    fn append(pieces: &[&'static [u8]]) -> Step {
        Step::Append { file: LOG, pieces: pieces.iter().copied().map(Bytes::from_static).collect() }
    }

    fn replace(bytes: &'static [u8]) -> Step {
        Step::Replace { file: STATE, bytes: Bytes::from_static(bytes) }
    }

    #[test]
    fn stored_files_are_read_after_reopening() {
        let scratch = Scratch::new();
        let mut directory = open(&scratch);
        let large = Bytes::from(vec![7; GATHERED_MAX + 1]);
        for step in [
            append(&[b"one", b"", b"two"]),
            Step::Append { file: LOG, pieces: vec![large.clone(), Bytes::from_static(b"behind it")] },
            Step::Sync(LOG),
            replace(b"old"),
            replace(b"new"),
            Step::SyncDirectory,
            Step::Append { file: FileName::Segment(2), pieces: vec![Bytes::from_static(b"goes")] },
            Step::Sync(FileName::Segment(2)),
            Step::Remove(FileName::Segment(2)),
            Step::Remove(FileName::Segment(3)),
        ] {
            directory.apply(&step, &mut || ()).unwrap();
        }
        drop(directory);
        let whole = [&b"onetwo"[..], &large, b"behind it"].concat();
        assert_eq!(stored(&scratch), [(LOG, whole.into()), (STATE, Bytes::from_static(b"new"))]);
    }

    #[test]
    fn append_continues_after_a_truncation() {
        let scratch = Scratch::new();
        let mut directory = open(&scratch);
        for step in [
            append(&[b"whole", b"torn"]),
            Step::Sync(LOG),
            Step::Truncate { file: LOG, length: 5 },
            append(&[b" again"]),
            Step::Sync(LOG),
        ] {
            directory.apply(&step, &mut || ()).unwrap();
        }
        drop(directory);
        assert_eq!(stored(&scratch), [(LOG, Bytes::from_static(b"whole again"))]);
    }

    #[test]
    fn long_write_reports_progress() {
        let scratch = Scratch::new();
        let mut directory = open(&scratch);
        let long = Bytes::from(vec![7; 5 * SYNCED_MAX]);
        let pieces = vec![Bytes::from_static(b"short"), long.clone()];
        for (step, parts) in [
            (Step::Replace { file: STATE, bytes: long.clone() }, 4),
            (Step::Append { file: LOG, pieces }, 5),
            (append(&[b"short"]), 0),
        ] {
            let mut on_progress = 0;
            directory.apply(&step, &mut || on_progress += 1).unwrap();
            assert_eq!(on_progress, parts);
        }
    }

    /// When the disk fills up during a step, the reserve is used first. After that the step fails without changing any
    /// file, and succeeds once there is space.
    #[test]
    fn step_succeeds_once_a_full_disk_has_space() {
        for step in [append(&[b" and", b" more"]), replace(b"the new state")] {
            let scratch = Scratch::new();
            let limited = LimitedFiles::new(scratch.path(), 3 * RESERVE_BYTES);
            let mut directory = Directory::open_with(scratch.path(), Box::new(limited.clone())).unwrap().directory;
            let apply = |directory: &mut Directory, step: &Step| directory.apply(step, &mut || ());
            for step in [append(&[b"whole"]), Step::Sync(LOG), replace(b"old")] {
                apply(&mut directory, &step).unwrap();
            }
            assert_eq!(directory.refill_reserve(), None);
            limited.set_external_bytes(limited.free() - 3);
            apply(&mut directory, &append(&[b", all of it"])).unwrap();
            assert!(directory.shortage().unwrap().contains("the disk is full"));
            limited.set_external_bytes(3 * RESERVE_BYTES);
            let before = file_contents(&scratch);
            for _ in 0..2 {
                let (cause, why) = apply(&mut directory, &step).unwrap_err();
                assert!(cause == Cause::Full && why.contains("the disk is full"), "{cause:?} {why}");
                assert_eq!(file_contents(&scratch), before);
                assert!(directory.refill_reserve().is_some());
            }
            limited.set_external_bytes(0);
            apply(&mut directory, &step).unwrap();
            assert_eq!(directory.refill_reserve(), None);
            drop(directory);
            let state: &[u8] = if let Step::Replace { .. } = step { b"the new state" } else { b"old" };
            let log: &[u8] =
                if let Step::Append { .. } = step { b"whole, all of it and more" } else { b"whole, all of it" };
            assert_eq!(stored(&scratch), [(LOG, Bytes::from_static(log)), (STATE, Bytes::from_static(state))]);
        }
    }

    /// The current contents of the log and the snapshot.
    fn file_contents(scratch: &Scratch) -> Vec<Vec<u8>> {
        [LOG, STATE].map(|file| fs::read(scratch.path().join(file.to_string())).unwrap_or_default()).to_vec()
    }

    /// Steps of every kind, for a directory whose log contains `whole` and whose snapshot contains `old`.
    fn steps() -> Vec<Step> {
        vec![
            append(&[b" and more"]),
            Step::Sync(LOG),
            Step::Append { file: FileName::Segment(0x20), pieces: vec![Bytes::from_static(b"first")] },
            Step::Sync(FileName::Segment(0x20)),
            replace(b"new"),
            Step::Truncate { file: LOG, length: 5 },
            Step::Remove(LOG),
            Step::SyncDirectory,
        ]
    }

    /// Fails each call of each step in turn. The error must name the file. A retryable failure changes nothing, and the
    /// retry succeeds. After a failed sync no further call is made, and every file has either its old or its new
    /// contents.
    #[test]
    fn every_failed_call_is_reported_and_leaves_files_consistent() {
        let mut failed = [0; Call::ALL.len()];
        for (kind, call) in Call::ALL.into_iter().enumerate() {
            for nth in 1.. {
                let scratch = Scratch::new();
                for (file, bytes) in [(LOG, "whole"), (STATE, "old")] {
                    fs::write(scratch.path().join(file.to_string()), bytes).unwrap();
                }
                let mut directory = open(&scratch);
                let faulty = FaultyFiles::at(call, nth);
                directory.files = Box::new(faulty.clone());
                let mut sync_failed = false;
                for step in steps() {
                    let Err((cause, why)) = directory.apply(&step, &mut || ()) else { continue };
                    failed[kind] += 1;
                    assert_eq!(
                        why,
                        format!("{}: the disk is broken", expected_path(&scratch, &step).display()),
                        "{call:?} {nth}"
                    );
                    assert_eq!(cause, if call.is_sync() { Cause::SyncFailed } else { Cause::Retryable });
                    if call.is_sync() {
                        assert!(
                            faulty.was_last(),
                            "{call:?} {nth}: a call followed the failed sync: {:?}",
                            faulty.calls
                        );
                        sync_failed = true;
                        break;
                    }
                    check_files(&scratch, (call, nth));
                    directory.apply(&step, &mut || ()).unwrap();
                }
                if sync_failed {
                    check_files(&scratch, (call, nth));
                    continue;
                }
                drop(directory);
                let first = (FileName::Segment(0x20), Bytes::from_static(b"first"));
                assert_eq!(stored(&scratch), [first, (STATE, Bytes::from_static(b"new"))], "{call:?} {nth}");
                if !faulty.has_failed() {
                    break;
                }
            }
        }
        assert_eq!(failed, [5, 3, 2, 2, 1, 1, 1, 3], "each call fails once for each time that the steps make it");
    }

    fn expected_path(scratch: &Scratch, step: &Step) -> PathBuf {
        match step {
            Step::Append { file, .. }
            | Step::Sync(file)
            | Step::Replace { file, .. }
            | Step::Truncate { file, .. }
            | Step::Remove(file) => scratch.path().join(file.to_string()),
            Step::SyncDirectory | Step::Acknowledge(_) => scratch.path().to_owned(),
        }
    }

    /// Checks that every file has its old or its new contents. A log may also end partway through an append.
    fn check_files(scratch: &Scratch, at: (Call, usize)) {
        for file in [LOG, STATE, FileName::Segment(0x20)] {
            let Ok(bytes) = fs::read(scratch.path().join(file.to_string())) else {
                assert_ne!(file, STATE, "{at:?}: a replaced file is never missing");
                continue;
            };
            let whole: &[&[u8]] = match file {
                LOG => &[b"whole and more", b"whole"],
                STATE => &[b"old", b"new"],
                _ => &[b"first"],
            };
            let torn = matches!(file, FileName::Segment(_)) && whole[0].starts_with(&bytes);
            assert!(torn || whole.contains(&&bytes[..]), "{at:?}: {file} is {bytes:?}");
        }
    }
}
