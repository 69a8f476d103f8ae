//! Reads a *table* (an SSTable) of the LSM store: an immutable file of sorted *spans*, each of which is a row or a removed range of keys.
//!
//! Its blocks form a tree of three levels. The *root* stays in memory, and has a span for each group of data blocks. That names
//! the group's Bloom filter and its *index*, which has a span for each data block. A block's checksum is stored in its parent,
//! and that of the root in the manifest. So every read verifies its bytes, and also that they belong in this place.

use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::block::{Block, malformed};
use super::cache::Cache;
use super::filter::KeyHash;
use super::names::{StoreFile, TableName};
use super::open_tables::OpenTables;
use super::span::Span;
use crate::machine::{self, Direction, KeyBytes, StoreError};
use crate::partition::background::Cancellation;
use crate::partition::disk::{File, classify};
use crate::protocol;

/// Where a block is.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Handle {
    pub(super) offset: u64,
    pub(super) length: u64,
    pub(super) checksum: u32,
}

impl Handle {
    fn end(self) -> u64 {
        self.offset.saturating_add(self.length)
    }
}

/// The value of a span in the root.
#[derive(Serialize, Deserialize)]
pub(super) struct Group {
    pub(super) index: Handle,
    pub(super) filter: Handle,
    pub(super) has_removals: bool,
}

/// The value of a span in an index.
#[derive(Serialize, Deserialize)]
pub(super) struct DataBlock {
    pub(super) handle: Handle,
    pub(super) has_removals: bool,
    /// When the block's first row expires, if it does.
    pub(super) first_expiry: Option<u64>,
}

/// What the manifest says about a table.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct TableInfo {
    pub(super) name: TableName,
    /// The last block of the file.
    pub(super) root: Handle,
    /// The bytes of the spans that have no row.
    pub(super) removal_bytes: u64,
}

pub(super) struct Table {
    info: TableInfo,
    reader: Reader,
    file: Arc<StoreFile>,
    root: Block,
    /// The decoded values of the root's spans. Every lookup needs one of each run.
    groups: Vec<Group>,
    /// The bounds of all spans together.
    key: KeyBytes,
    end: KeyBytes,
}

/// One data block in an estimate of a table's garbage. Its first key stands for the whole block.
pub(super) struct Sample {
    /// How many of the sampled offsets are in the block.
    pub(super) weight: u64,
    pub(super) key: KeyBytes,
    pub(super) expiry: Option<u64>,
}

/// Decodes the value of a span in a root or an index.
pub(super) fn child<T: DeserializeOwned>(span: Span<'_>) -> Result<T, StoreError> {
    span.value.and_then(protocol::decode).ok_or_else(malformed)
}

/// Reads the blocks of one table, and closes its file when it is dropped.
struct Reader {
    name: TableName,
    file_bytes: u64,
    open_tables: Arc<OpenTables>,
}

impl Reader {
    fn open(open_tables: &Arc<OpenTables>, name: TableName) -> Result<Reader, StoreError> {
        let mut reader = Reader { name, file_bytes: 0, open_tables: Arc::clone(open_tables) };
        reader.file_bytes = open_tables.get(name)?.size().map_err(|error| classify(&name.to_string(), &error))?;
        Ok(reader)
    }

    fn read(&self, handle: Handle) -> Result<Block, StoreError> {
        // The read would fail too, but an allocation that is too large ends the process.
        if handle.end() > self.file_bytes {
            return Err(StoreError::Damaged(format!("{}: the block at {} exceeds the file", self.name, handle.offset)));
        }
        let mut bytes = vec![0; usize::try_from(handle.length).map_err(|_| malformed())?];
        let file = self.open_tables.get(self.name)?;
        file.read(handle.offset, &mut bytes).map_err(|error| classify(&self.name.to_string(), &error))?;
        if crc32fast::hash(&bytes) != handle.checksum {
            return Err(StoreError::Damaged(format!(
                "{}: the block at {} has a wrong checksum",
                self.name, handle.offset
            )));
        }
        Ok(Block::new(bytes))
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.open_tables.take(self.name);
    }
}

impl Table {
    pub(super) fn open(open_tables: &Arc<OpenTables>, info: TableInfo) -> Result<Table, StoreError> {
        let reader = Reader::open(open_tables, info.name)?;
        let file = StoreFile::new(info.name.to_string(), info.root.end());
        let root = reader.read(info.root)?;
        let key = KeyBytes::from(root.span(0)?.key);
        let end = KeyBytes::from(root.span(root.count() - 1)?.end);
        let groups = (0..root.count()).map(|index| child(root.span(index)?)).collect::<Result<_, _>>()?;
        Ok(Table { info, reader, file, root, groups, key, end })
    }

    pub(super) fn info(&self) -> TableInfo {
        self.info
    }

    pub(super) fn file(&self) -> &Arc<StoreFile> {
        &self.file
    }

    pub(super) fn bytes(&self) -> u64 {
        self.file.bytes()
    }

    pub(super) fn key(&self) -> &[u8] {
        &self.key
    }

    pub(super) fn end(&self) -> &[u8] {
        &self.end
    }

    fn metadata(&self, handle: Handle, cache: &Cache) -> Result<Block, StoreError> {
        cache.metadata.get_or_read((self.info.name.number, handle.offset), || self.reader.read(handle))
    }

    fn data(&self, handle: Handle, cache: &Cache) -> Result<Block, StoreError> {
        cache.data.get_or_read((self.info.name.number, handle.offset), || self.reader.read(handle))
    }

    /// The data block with the span that [`Block::find`] would choose in the whole table, unless that is beyond `limit`.
    pub(super) fn find_block(
        &self,
        position: &[u8],
        limit: &[u8],
        direction: Direction,
        cache: &Cache,
    ) -> Result<Option<Block>, StoreError> {
        let is_wanted =
            |span: &Span<'_>| if direction == Direction::Forward { span.key < limit } else { span.end > limit };
        let group = self.root.find(position, direction)?.map(|found| self.root.span(found)).transpose()?;
        let Some(group) = group.filter(is_wanted) else { return Ok(None) };
        let index = self.metadata(child::<Group>(group)?.index, cache)?;
        let block = index.span(index.find(position, direction)?.ok_or_else(malformed)?)?;
        if !is_wanted(&block) {
            return Ok(None);
        }
        self.data(child::<DataBlock>(block)?.handle, cache).map(Some)
    }

    fn group_of(&self, key: &[u8]) -> Result<Option<&Group>, StoreError> {
        Ok(self.root.covering_index(key)?.and_then(|index| self.groups.get(index)))
    }

    pub(super) fn row(&self, key: &[u8], hash: KeyHash, cache: &Cache) -> Result<Option<Vec<u8>>, StoreError> {
        let Some(group) = self.group_of(key)? else { return Ok(None) };
        if !hash.may_be_in(self.metadata(group.filter, cache)?.bytes()) {
            return Ok(None);
        }
        let index = self.metadata(group.index, cache)?;
        let Some(block) = index.covering(key)?.map(child::<DataBlock>).transpose()? else { return Ok(None) };
        let block = self.data(block.handle, cache)?;
        Ok(block.covering(key)?.filter(|span| span.key == key).and_then(|span| span.value).map(<[u8]>::to_vec))
    }

    /// Whether a key for which the table has no row is in one of its removed ranges.
    pub(super) fn removes(&self, key: &[u8], cache: &Cache) -> Result<bool, StoreError> {
        let Some(group) = self.group_of(key)?.filter(|group| group.has_removals) else { return Ok(false) };
        let block = self.metadata(group.index, cache)?.covering(key)?.map(child::<DataBlock>).transpose()?;
        let Some(block) = block.filter(|block| block.has_removals) else { return Ok(false) };
        Ok(self.data(block.handle, cache)?.covering(key)?.is_some())
    }

    /// Describes the data blocks at `count` evenly spaced offsets.
    pub(super) fn samples(&self, count: u64, cache: &Cache) -> Result<Vec<Sample>, StoreError> {
        let mut offsets = (0..count).map(|number| self.info.root.offset * (2 * number + 1) / (2 * count)).peekable();
        let mut samples = Vec::new();
        for group in &self.groups {
            // A group's index is written after its other blocks.
            let group_end = group.index.end();
            if offsets.peek().is_none_or(|offset| *offset >= group_end) {
                continue;
            }
            let index = self.metadata(group.index, cache)?;
            for number in 0..index.count() {
                let span = index.span(number)?;
                let block: DataBlock = child(span)?;
                let end = if number + 1 == index.count() { group_end } else { block.handle.end() };
                let weight = std::iter::from_fn(|| offsets.next_if(|offset| *offset < end)).count() as u64;
                if weight > 0 {
                    samples.push(Sample { weight, key: KeyBytes::from(span.key), expiry: block.first_expiry });
                }
            }
        }
        Ok(samples)
    }

    /// Reads every block from the disk. The checksums of the rows reveal damage from before the table was written.
    pub(super) fn verify(&self, cancellation: &Cancellation) -> Result<(), StoreError> {
        let root = self.reader.read(self.info.root)?;
        for group in 0..root.count() {
            cancellation.check()?;
            let group: Group = child(root.span(group)?)?;
            self.reader.read(group.filter)?;
            let index = self.reader.read(group.index)?;
            for number in 0..index.count() {
                let block = self.reader.read(child::<DataBlock>(index.span(number)?)?.handle)?;
                for number in 0..block.count() {
                    let span = block.span(number)?;
                    if let Some(value) = span.value {
                        verify_row(self.file.name(), span.key, value)?;
                    }
                }
            }
        }
        Ok(())
    }
}

pub(super) fn verify_row(place: &str, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
    let damaged = || StoreError::Damaged(format!("{place}: a row has a wrong checksum"));
    machine::is_intact(key, value).then_some(()).ok_or_else(damaged)
}
