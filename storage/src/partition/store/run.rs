//! A sorted run of the LSM store: table files whose ranges of keys do not overlap. Its cursor yields *spans*, which are rows or removed
//! ranges.

use std::sync::Arc;

use super::block::{Block, malformed};
use super::cache::Cache;
use super::span::Span;
use super::table::Table;
use crate::machine::{Direction, KeyBytes, StoreError};

#[derive(Clone)]
pub(super) struct Run {
    /// Identifies the run while the store is open.
    pub(super) id: u64,
    /// The keys before this one are not part of the run. An unfinished merge has moved them to an older run.
    pub(super) start: KeyBytes,
    /// In the order of their keys.
    pub(super) tables: Vec<Arc<Table>>,
}

impl Run {
    pub(super) fn new(id: u64, tables: Vec<Arc<Table>>) -> Run {
        Run { id, start: KeyBytes::new(), tables }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.tables.iter().map(|table| table.bytes()).sum()
    }

    /// The table that could have a span with `key`.
    pub(super) fn table_of(&self, key: &[u8]) -> Option<&Table> {
        let table = self.find(key, Direction::Forward)?;
        (table.key() <= key && *self.start <= *key).then_some(table)
    }

    /// Like [`Block::find`].
    fn find(&self, position: &[u8], direction: Direction) -> Option<&Table> {
        let index = match direction {
            Direction::Forward => self.tables.partition_point(|table| table.end() <= position),
            Direction::Backward => self.tables.partition_point(|table| table.key() < position).checked_sub(1)?,
        };
        self.tables.get(index).map(|table| &**table)
    }

    /// Gives up the keys before `start`.
    pub(super) fn cut(&mut self, start: &[u8]) {
        if *self.start < *start {
            self.start = KeyBytes::from(start);
        }
        self.tables.retain(|table| table.end() > start);
    }

    pub(super) fn cursor<'a>(&'a self, cache: &'a Cache) -> RunCursor<'a> {
        RunCursor { run: self, cache, current: None }
    }
}

pub(super) struct RunCursor<'a> {
    run: &'a Run,
    cache: &'a Cache,
    /// A data block, and the index of the current span in it.
    current: Option<(Block, usize)>,
}

impl RunCursor<'_> {
    pub(super) fn seek(
        &mut self,
        position: &[u8],
        limit: &[u8],
        direction: Direction,
    ) -> Result<Option<Span<'_>>, StoreError> {
        let start = &*self.run.start;
        let (position, limit) = match direction {
            Direction::Forward => (position.max(start), limit),
            Direction::Backward if position <= start => return Ok(None),
            Direction::Backward => (position, limit.max(start)),
        };
        if !self.seek_in_block(position, direction)? {
            let Some(table) = self.run.find(position, direction) else { return Ok(None) };
            let Some(block) = table.find_block(position, limit, direction, self.cache)? else { return Ok(None) };
            let index = block.find(position, direction)?.ok_or_else(malformed)?;
            self.current = Some((block, index));
        }
        self.span()
    }

    /// Returns false if the span is in another block.
    fn seek_in_block(&mut self, position: &[u8], direction: Direction) -> Result<bool, StoreError> {
        let Some((block, index)) = &mut self.current else { return Ok(false) };
        let is_forward = direction == Direction::Forward;
        let neighbour =
            if is_forward { Some(*index + 1).filter(|next| *next < block.count()) } else { index.checked_sub(1) };
        let Some(neighbour) = neighbour else { return Ok(false) };
        let span = block.span(neighbour)?;
        let is_next = if is_forward { span.end > position } else { span.key < position };
        let found = if is_next { Some(neighbour) } else { block.find(position, direction)? };
        *index = found.unwrap_or(*index);
        Ok(found.is_some())
    }

    /// The current span, without any part before the run's start.
    pub(super) fn span(&self) -> Result<Option<Span<'_>>, StoreError> {
        let Some((block, index)) = &self.current else { return Ok(None) };
        let (span, start) = (block.span(*index)?, &*self.run.start);
        if start.is_empty() || span.key >= start {
            return Ok(Some(span));
        }
        Ok((span.end > start).then_some(Span { key: start, end: span.end, value: None }))
    }
}
