//! Directories for the data and files of the servers under test.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

/// A new directory that is deleted when this is dropped.
pub struct Scratch(PathBuf);

impl Scratch {
    /// Creates one in the system's temporary directory.
    ///
    /// # Errors
    /// The directory cannot be created.
    pub fn new() -> io::Result<Self> {
        Scratch::inside(&std::env::temp_dir())
    }

    /// Creates one in `parent`.
    ///
    /// # Errors
    /// The directory cannot be created.
    pub fn inside(parent: &Path) -> io::Result<Self> {
        static COUNT: AtomicUsize = AtomicUsize::new(0);
        let path = parent.join(format!("wrs-bench-{}-{}", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed)));
        std::fs::create_dir(&path).map_err(|error| io::Error::other(format!("{}: {error}", path.display())))?;
        Ok(Scratch(path))
    }

    /// The path of an entry, which need not exist.
    pub fn path(&self, name: &str) -> String {
        self.0.join(name).display().to_string()
    }

    /// Every file below the directory.
    pub fn files(&self) -> Vec<PathBuf> {
        let mut files = Vec::new();
        list_files(&self.0, &mut files);
        files
    }

    /// The disk space that the files take.
    pub fn allocated(&self) -> u64 {
        self.files().iter().filter_map(|file| file.metadata().ok()).map(|metadata| metadata.blocks() * 512).sum()
    }
}

/// Skips what a running server deletes meanwhile.
fn list_files(directory: &Path, files: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() { list_files(&path, files) } else { files.push(path) }
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // Nothing depends on the removal.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}
