//! A disk in memory that never fails, for the partition of the kit's [`Node`](crate::kit::node::Node) or a simulated node.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex};

use wrs_storage::partition::{Disk, File};

#[derive(Clone, Default)]
struct MemoryFile(Arc<Mutex<Vec<u8>>>);

impl File for MemoryFile {
    fn size(&self) -> io::Result<u64> {
        Ok(self.0.lock().unwrap().len() as u64)
    }

    fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let (contents, start) = (self.0.lock().unwrap(), offset as usize);
        buffer.copy_from_slice(contents.get(start..start + buffer.len()).ok_or(ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.set_size(self.size()?.max(offset))?;
        let (mut contents, start) = (self.0.lock().unwrap(), offset as usize);
        let (inside, beyond) = bytes.split_at(bytes.len().min(contents.len() - start));
        contents[start..start + inside.len()].copy_from_slice(inside);
        contents.extend_from_slice(beyond);
        Ok(())
    }

    fn write_parts(&self, mut offset: u64, parts: &mut [io::IoSlice<'_>]) -> io::Result<()> {
        for part in parts {
            self.write(offset, part)?;
            offset += part.len() as u64;
        }
        Ok(())
    }

    fn set_size(&self, size: u64) -> io::Result<()> {
        let (mut contents, size) = (self.0.lock().unwrap(), size as usize);
        // Without optimization, `resize` writes byte by byte.
        let zeros = vec![0; size.saturating_sub(contents.len())];
        contents.extend_from_slice(&zeros);
        contents.truncate(size);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}

/// Clones share their files.
#[derive(Clone, Default)]
pub struct MemoryDisk(Arc<Mutex<BTreeMap<String, MemoryFile>>>);

impl Disk for MemoryDisk {
    fn create(&self, name: &str) -> io::Result<Box<dyn File>> {
        self.0.lock().unwrap().insert(name.to_owned(), MemoryFile::default());
        self.open(name)
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn File>> {
        Ok(Box::new(self.0.lock().unwrap().get(name).ok_or(ErrorKind::NotFound)?.clone()))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut files = self.0.lock().unwrap();
        let file = files.remove(from).ok_or(ErrorKind::NotFound)?;
        files.insert(to.to_owned(), file);
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.lock().unwrap().remove(name).map(drop).ok_or(ErrorKind::NotFound.into())
    }

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.0.lock().unwrap().keys().cloned().collect())
    }

    fn sync_directory(&self) -> io::Result<()> {
        Ok(())
    }

    fn free_bytes(&self) -> io::Result<u64> {
        Ok(u64::MAX)
    }
}
