//! Writes a *table* of the LSM store: an immutable file of sorted *spans* (rows and removed key ranges). Spans fill data blocks, each
//! *group* of blocks gets a Bloom filter and an index, and a root block at the end lists the groups.

use std::sync::Arc;

use super::block::BlockBuilder;
use super::filter::{self, KeyHash};
use super::names::TableName;
use super::open_tables::OpenTables;
use super::span::Span;
use super::table::{DataBlock, Group, Handle, Table, TableInfo};
use crate::machine::{self, StoreError};
use crate::partition::Sizes;
use crate::partition::disk::{Directory, File, OpenFile, Pace, classify};
use crate::protocol;

/// A sync of the log waits for all that the disk has queued, so a table is synced in parts of this size.
const UNSYNCED_BYTES_MAX: usize = 1 << 20;
/// The same for [`Pace::Gentle`]. Writing this much takes about as long as a sync of the log.
const GENTLE_BYTES_MAX: usize = 128 << 10;
/// Small rows, such as the states of tasks, are often read one at a time. Each such read copies and verifies a whole block.
const BLOCK_SPANS_MAX: usize = 32;

/// Dropping it before it is finished deletes the file.
pub(super) struct TableWriter<'a> {
    directory: &'a Directory,
    open_tables: &'a Arc<OpenTables>,
    sizes: &'a Sizes,
    name: TableName,
    file: OpenFile,
    pace: Pace,
    is_finished: bool,
    /// The blocks that follow the first `written` bytes.
    buffer: Vec<u8>,
    written: u64,
    removal_bytes: u64,
    data: BlockBuilder,
    data_has_removals: bool,
    first_expiry: Option<u64>,
    index: BlockBuilder,
    group_has_removals: bool,
    hashes: Vec<KeyHash>,
    root: BlockBuilder,
}

impl<'a> TableWriter<'a> {
    pub(super) fn create(
        directory: &'a Directory,
        open_tables: &'a Arc<OpenTables>,
        sizes: &'a Sizes,
        name: TableName,
        pace: Pace,
    ) -> Result<Self, StoreError> {
        Ok(TableWriter {
            directory,
            open_tables,
            sizes,
            name,
            file: directory.create(&name.to_string())?,
            pace,
            is_finished: false,
            buffer: Vec::new(),
            written: 0,
            removal_bytes: 0,
            data: BlockBuilder::default(),
            data_has_removals: false,
            first_expiry: None,
            index: BlockBuilder::default(),
            group_has_removals: false,
            hashes: Vec::new(),
            root: BlockBuilder::default(),
        })
    }

    /// The approximate size so far.
    pub(super) fn bytes(&self) -> u64 {
        self.written + (self.buffer.len() + self.data.bytes()) as u64
    }

    pub(super) fn push(&mut self, span: Span<'_>) -> Result<(), StoreError> {
        // A large row gets a block of its own, so that reading its neighbours stays cheap.
        let bytes = span.key.len() + span.value.map_or(0, <[u8]>::len);
        if self.data.bytes() + bytes > self.sizes.block || self.data.count() >= BLOCK_SPANS_MAX {
            self.finish_data()?;
        }
        if self.data.is_empty() {
            self.first_expiry = span.value.and_then(|value| machine::expiry(span.key, value));
        }
        let bytes_before = self.data.bytes();
        self.data.push(span)?;
        match span.value {
            Some(_) => self.hashes.push(KeyHash::of(span.key)),
            None => self.removal_bytes += self.data.bytes().saturating_sub(bytes_before) as u64,
        }
        self.data_has_removals |= span.value.is_none() || !span.is_point();
        Ok(())
    }

    /// Describes the block that starts at this offset of the buffer and fills the rest of it.
    fn handle_from(&self, start: usize) -> Handle {
        let bytes = self.buffer.get(start..).unwrap_or_default();
        Handle { offset: self.written + start as u64, length: bytes.len() as u64, checksum: crc32fast::hash(bytes) }
    }

    fn finish_data(&mut self) -> Result<(), StoreError> {
        if self.data.is_empty() {
            return Ok(());
        }
        let start = self.buffer.len();
        self.data.finish(&mut self.buffer);
        let has_removals = std::mem::take(&mut self.data_has_removals);
        let block = DataBlock { handle: self.handle_from(start), has_removals, first_expiry: self.first_expiry };
        self.index.push(self.data.summary(&protocol::encode(&block)))?;
        self.group_has_removals |= has_removals;
        if self.index.count() >= self.sizes.group_blocks {
            self.finish_group()?;
        }
        match self.pace {
            Pace::Full if self.buffer.len() >= UNSYNCED_BYTES_MAX => self.sync(),
            Pace::Gentle if self.buffer.len() >= GENTLE_BYTES_MAX => self.sync().inspect(|()| self.directory.rest()),
            Pace::Full | Pace::Gentle => Ok(()),
        }
    }

    fn finish_group(&mut self) -> Result<(), StoreError> {
        if self.index.is_empty() {
            return Ok(());
        }
        // A group without rows gets a filter of one byte. An empty filter would share its offset, the cache key, with the index.
        let start = self.buffer.len();
        self.buffer.extend_from_slice(&if self.hashes.is_empty() { vec![0] } else { filter::build(&self.hashes) });
        self.hashes.clear();
        let filter = self.handle_from(start);
        let start = self.buffer.len();
        self.index.finish(&mut self.buffer);
        let has_removals = std::mem::take(&mut self.group_has_removals);
        let group = Group { index: self.handle_from(start), filter, has_removals };
        self.root.push(self.index.summary(&protocol::encode(&group)))
    }

    fn sync(&mut self) -> Result<(), StoreError> {
        let result = self.file.write(self.written, &self.buffer).and_then(|()| self.file.sync());
        self.written += self.buffer.len() as u64;
        self.buffer.clear();
        result.map_err(|error| classify(&self.name.to_string(), &error))
    }

    /// Makes the contents durable, but not the name. At least one span must have been pushed.
    pub(super) fn finish(mut self) -> Result<Arc<Table>, StoreError> {
        self.finish_data()?;
        self.finish_group()?;
        let start = self.buffer.len();
        self.root.finish(&mut self.buffer);
        let info = TableInfo { name: self.name, root: self.handle_from(start), removal_bytes: self.removal_bytes };
        self.sync()?;
        let table = Table::open(self.open_tables, info)?;
        self.is_finished = true;
        Ok(Arc::new(table))
    }
}

impl Drop for TableWriter<'_> {
    fn drop(&mut self) {
        if !self.is_finished {
            // A file that remains is deleted when the store is opened again.
            let _ = self.directory.remove(&self.name.to_string());
        }
    }
}
