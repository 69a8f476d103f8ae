//! A directory that stays open for its syncs.
//!
//! A failed sync ends the process. A sync must therefore not open anything, which can fail for a harmless reason.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

#[derive(Debug)]
pub(in crate::services) struct DirectoryHandle {
    path: PathBuf,
    /// `None` on systems that cannot open a directory, which persist its entries by themselves.
    file: Option<File>,
}

impl DirectoryHandle {
    pub(in crate::services) fn open(path: &Path) -> io::Result<DirectoryHandle> {
        Ok(DirectoryHandle { path: path.to_owned(), file: cfg!(unix).then(|| File::open(path)).transpose()? })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Whether the path still leads to this directory. An operator may have removed or replaced it.
    pub(in crate::services) fn is_current(&self) -> bool {
        #[cfg(unix)]
        if let Some(file) = &self.file {
            use std::os::unix::fs::MetadataExt;
            let ids =
                [file.metadata(), self.path.metadata()].map(|found| found.map(|found| (found.dev(), found.ino())));
            return matches!(ids, [Ok(open), Ok(named)] if open == named);
        }
        true
    }

    pub(in crate::services) fn sync(&self) -> io::Result<()> {
        self.file.as_ref().map_or(Ok(()), File::sync_all)
    }
}

#[cfg(unix)]
#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::Scratch;

    #[test]
    fn a_sync_opens_nothing_and_a_replaced_directory_is_noticed() {
        let scratch = Scratch::new();
        let path = scratch.path().join("directory");
        std::fs::create_dir(&path).unwrap();
        let handle = DirectoryHandle::open(&path).unwrap();
        assert!(handle.is_current());
        std::fs::rename(&path, scratch.path().join("moved")).unwrap();
        handle.sync().unwrap();
        std::fs::create_dir(&path).unwrap();
        assert!(!handle.is_current());
    }
}
