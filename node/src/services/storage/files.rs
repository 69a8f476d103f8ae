//! The partition's directory on a real file system.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use wrs_storage::partition::{Disk, File};

use crate::services::disk::{DirectoryHandle, PARTITION_DIRECTORY};

/// The pause of a gentle task after each of its steps.
const REST: Duration = Duration::from_millis(2);
/// A file system that discards freed blocks keeps the disk busy for about a millisecond with this many bytes.
#[cfg(unix)]
const FREED_BYTES_MAX: u64 = 2 << 20;

/// The directory is created with its first file.
pub(in crate::services) struct PartitionDirectory {
    parent: PathBuf,
    path: PathBuf,
    /// The directory once it exists, and its parent, which holds the directory's own name.
    handles: Mutex<[Option<Arc<DirectoryHandle>>; 2]>,
    sync_time: SyncTime,
    is_writable: bool,
}

/// The microseconds that the syncs of a directory and its files have taken.
#[derive(Clone, Default)]
struct SyncTime(Arc<AtomicU64>);

impl SyncTime {
    fn measure(&self, sync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let start = Instant::now();
        let result = sync();
        self.0.fetch_add(u64::try_from(start.elapsed().as_micros()).unwrap_or(0), Ordering::Relaxed);
        result
    }
}

fn create_directory(path: &Path) -> io::Result<()> {
    let mut builder = DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.recursive(true).create(path)
}

impl PartitionDirectory {
    pub(in crate::services) fn new(data_directory: &Path) -> PartitionDirectory {
        PartitionDirectory {
            parent: data_directory.to_owned(),
            path: data_directory.join(PARTITION_DIRECTORY),
            handles: Mutex::default(),
            sync_time: SyncTime::default(),
            is_writable: true,
        }
    }

    /// Opens its files only for reading.
    pub(in crate::services) fn read_only(data_directory: &Path) -> PartitionDirectory {
        PartitionDirectory { is_writable: false, ..PartitionDirectory::new(data_directory) }
    }

    /// The disk space that its files take or could still take.
    pub(super) fn capacity(&self) -> io::Result<u64> {
        let used = self.list()?.into_iter().filter_map(|name| fs::metadata(self.path.join(name)).ok());
        Ok(used.map(|file| allocated(&file)).fold(self.free_bytes()?, u64::saturating_add))
    }

    fn open_with(&self, name: &str, options: &mut OpenOptions) -> io::Result<Box<dyn File>> {
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(options, 0o600);
        Ok(Box::new(PartitionFile(
            options.read(true).write(self.is_writable).open(self.path.join(name))?,
            self.sync_time.clone(),
        )))
    }
}

#[cfg(unix)]
fn allocated(file: &fs::Metadata) -> u64 {
    std::os::unix::fs::MetadataExt::blocks(file).saturating_mul(512)
}

#[cfg(not(unix))]
fn allocated(file: &fs::Metadata) -> u64 {
    file.len()
}

/// Succeeds if the file system cannot sync directories. The node warns of that when it starts.
fn sync_directory(directory: &DirectoryHandle) -> io::Result<()> {
    match directory.sync() {
        Err(error) if matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported) => Ok(()),
        result => result,
    }
}

impl Disk for PartitionDirectory {
    fn create(&self, name: &str) -> io::Result<Box<dyn File>> {
        create_directory(&self.path)?;
        self.open_with(name, OpenOptions::new().create(true).truncate(true))
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn File>> {
        self.open_with(name, &mut OpenOptions::new())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let subdirectory = to.split_once('/').map(|(name, _)| self.path.join(name));
        subdirectory.as_deref().map(create_directory).transpose()?;
        let subdirectory = subdirectory.as_deref().map(DirectoryHandle::open).transpose()?;
        fs::rename(self.path.join(from), self.path.join(to))?;
        subdirectory.as_ref().map_or(Ok(()), sync_directory)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path.join(name))
    }

    #[cfg(unix)]
    fn remove_gently(&self, name: &str) -> io::Result<()> {
        let file = OpenOptions::new().write(true).open(self.path.join(name));
        self.remove(name)?;
        // The file has no name now, so closing it frees the rest after any error.
        let _ = file.and_then(|file| {
            let metadata = file.metadata()?;
            // A hard link, as in somebody's copy of the directory, keeps the contents.
            let is_unlinked = std::os::unix::fs::MetadataExt::nlink(&metadata) == 0;
            let steps = if is_unlinked { metadata.len() / FREED_BYTES_MAX } else { 0 };
            (0..steps).rev().try_for_each(|step| file.set_len(step * FREED_BYTES_MAX).inspect(|()| self.rest()))
        });
        Ok(())
    }

    fn rest(&self) {
        std::thread::sleep(REST);
    }

    fn list(&self) -> io::Result<Vec<String>> {
        match fs::read_dir(&self.path) {
            Ok(entries) => entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect(),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }

    fn open_directory(&self) -> io::Result<()> {
        let mut handles = self.handles.lock().unwrap_or_else(PoisonError::into_inner);
        for (handle, path) in handles.iter_mut().zip([&self.path, &self.parent]) {
            if !handle.as_deref().is_some_and(DirectoryHandle::is_current) {
                *handle = match DirectoryHandle::open(path) {
                    Err(error) if error.kind() == ErrorKind::NotFound => None,
                    opened => Some(Arc::new(opened?)),
                };
            }
        }
        Ok(())
    }

    fn sync_directory(&self) -> io::Result<()> {
        // The lock is released first, so that the log does not wait for the sync of a checkpoint.
        let handles = self.handles.lock().unwrap_or_else(PoisonError::into_inner).clone();
        self.sync_time.measure(|| handles.iter().flatten().try_for_each(|handle| sync_directory(handle)))
    }

    fn sync_micros(&self) -> u64 {
        self.sync_time.0.load(Ordering::Relaxed)
    }

    fn free_bytes(&self) -> io::Result<u64> {
        // The directory may be a mount point, or may not exist yet.
        self.path.ancestors().find_map(|path| fs4::available_space(path).ok()).ok_or(ErrorKind::NotFound.into())
    }

    fn spawn(&self, work: Box<dyn FnOnce() + Send>) -> io::Result<()> {
        std::thread::Builder::new().name("checkpoint".to_owned()).spawn(work).map(drop)
    }
}

struct PartitionFile(fs::File, SyncTime);

/// Keeps another thread from moving a file's position between a seek and the read or write after it.
#[cfg(not(unix))]
static POSITION: Mutex<()> = Mutex::new(());

impl File for PartitionFile {
    fn size(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn allocated(&self) -> io::Result<u64> {
        Ok(allocated(&self.0.metadata()?))
    }

    #[cfg(unix)]
    fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        std::os::unix::fs::FileExt::read_exact_at(&self.0, buffer, offset)
    }

    #[cfg(unix)]
    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        std::os::unix::fs::FileExt::write_all_at(&self.0, bytes, offset)
    }

    #[cfg(target_os = "linux")]
    fn write_parts(&self, mut offset: u64, mut parts: &mut [io::IoSlice<'_>]) -> io::Result<()> {
        while !parts.is_empty() {
            match rustix::io::retry_on_intr(|| rustix::io::pwritev(&self.0, parts, offset))? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                written => {
                    offset += written as u64;
                    io::IoSlice::advance_slices(&mut parts, written);
                }
            }
        }
        Ok(())
    }

    #[cfg(not(unix))]
    fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let _position = POSITION.lock();
        io::Seek::seek(&mut &self.0, io::SeekFrom::Start(offset))?;
        io::Read::read_exact(&mut &self.0, buffer)
    }

    #[cfg(not(unix))]
    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let _position = POSITION.lock();
        io::Seek::seek(&mut &self.0, io::SeekFrom::Start(offset))?;
        io::Write::write_all(&mut &self.0, bytes)
    }

    fn set_size(&self, size: u64) -> io::Result<()> {
        self.0.set_len(size)
    }

    fn sync(&self) -> io::Result<()> {
        self.1.measure(|| self.0.sync_data())
    }
}
