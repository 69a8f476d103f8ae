//! The two views of the LSM store's rows: `Rows` for the state machine, and `Snapshot` for a backup or a copy to another replica. Both read
//! *spans*, each of which is a row or a removed range of keys (a tombstone).

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::sync::Arc;

use super::cache::Cache;
use super::changes::{Changes, Lookup};
use super::layers::{Cursor, Layers};
use super::span::END;
use super::table::verify_row;
use super::version::Version;
use crate::machine::{Direction, KeyBytes, Map, StoreError};
use crate::protocol::Blob;

/// A scan that steps over this many removed spans in a row replaces them with one.
const SKIPPED_SPANS_MAX: usize = 4;
/// A snapshot reads in the order of the keys, so it only needs the blocks at its position in each run.
const SNAPSHOT_CACHE_BYTES: usize = 1 << 20;

/// The rows, including all changes since the last commit.
pub(crate) struct Rows<'a> {
    /// In a cell, because a scan can simplify the removed ranges.
    pub(super) recent: &'a RefCell<Changes>,
    pub(super) committing: &'a Changes,
    pub(super) version: &'a Version,
    pub(super) cache: &'a Cache,
    /// Counts the removed spans that scans have stepped over.
    pub(super) skipped: &'a Cell<u64>,
}

impl Map for Rows<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        for changes in [&self.recent.borrow(), self.committing] {
            match changes.get(key) {
                Lookup::Row(value) => return Ok(Some(value.to_vec())),
                Lookup::Removed => return Ok(None),
                Lookup::Unknown => {}
            }
        }
        self.version.get(key, self.cache)
    }

    fn get_existing(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        match self.recent.borrow().row(key).or_else(|| self.committing.row(key)) {
            Some(value) => Ok(Some(value.to_vec())),
            None => Ok(self.version.newest_row(key, self.cache)?.1),
        }
    }

    fn insert(&mut self, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        self.insert_owned(key, value.into())
    }

    fn insert_owned(&mut self, key: &[u8], value: Box<[u8]>) -> Result<(), StoreError> {
        debug_assert!(key < END);
        self.recent.borrow_mut().write(key, value);
        Ok(())
    }

    fn remove(&mut self, key: &[u8]) -> Result<(), StoreError> {
        self.recent.borrow_mut().remove(key);
        Ok(())
    }

    fn remove_range(&mut self, start: &[u8], end: &[u8]) -> Result<(), StoreError> {
        self.recent.borrow_mut().remove_range(start, end);
        Ok(())
    }

    /// Rows that are removed one by one leave a span each, and the head of a queue would have to pass them all. So a scan removes
    /// the whole gap in which it has found no row. That changes no result, and the next scan passes the gap in one step.
    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        direction: Direction,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StoreError> {
        let is_forward = direction == Direction::Forward;
        let mut gaps = Vec::new();
        {
            let recent = self.recent.borrow();
            let changes = Cursor::of_changes(&recent).chain(Cursor::of_changes(self.committing));
            let mut layers = Layers::new(changes.chain(self.version.cursors(self.cache)), start, end, direction);
            loop {
                let gap_from = KeyBytes::from(layers.position());
                let mut skipped = 0;
                let mut note_gap = |skipped: usize, gap_to: &[u8]| {
                    self.skipped.set(self.skipped.get() + skipped as u64);
                    if skipped >= SKIPPED_SPANS_MAX {
                        let (from, to) = (gap_from.clone(), KeyBytes::from(gap_to));
                        gaps.push(if is_forward { from..to } else { to..from });
                    }
                };
                let wants_more = loop {
                    let Some(span) = layers.next()? else {
                        note_gap(skipped, if is_forward { end } else { start });
                        break false;
                    };
                    if let Some(value) = span.value {
                        note_gap(skipped, if is_forward { span.key } else { span.end });
                        break visit(span.key, value);
                    }
                    skipped += 1;
                };
                if !wants_more {
                    break;
                }
            }
        }

        // This fails only within another scan.
        if let Ok(mut recent) = self.recent.try_borrow_mut() {
            for gap in gaps {
                recent.hide(gap.start, gap.end);
            }
        }
        Ok(())
    }
}

/// The rows of one commit. Their files stay on the disk until this is dropped.
pub(in crate::partition) struct Snapshot {
    version: Arc<Version>,
    position: KeyBytes,
    omitted: Range<&'static [u8]>,
}

impl Snapshot {
    pub(super) fn new(version: Arc<Version>) -> Snapshot {
        Snapshot { version, position: KeyBytes::new(), omitted: END..END }
    }

    /// Leaves out a range of keys without reading its rows.
    pub(in crate::partition) fn without(self, omitted: Range<&'static [u8]>) -> Snapshot {
        Snapshot { omitted, ..self }
    }

    /// The size of its files that the store has replaced since.
    pub(in crate::partition) fn retained_bytes(&self) -> u64 {
        self.version.files().filter(|file| file.is_retired()).map(|file| file.bytes()).sum()
    }

    /// Reads rows in the order of their keys, until they have `bytes_min`. Also returns whether no row is left.
    pub(in crate::partition) fn next_rows(&mut self, bytes_min: u64) -> Result<(Vec<(Blob, Blob)>, bool), StoreError> {
        let cache = Cache::new(SNAPSHOT_CACHE_BYTES);
        let start = self.position.clone();
        let mut layers = Layers::new(self.version.cursors(&cache), &start, END, Direction::Forward);

        let mut rows = Vec::new();
        let mut bytes = 0;
        while bytes < bytes_min {
            let Some(span) = layers.next()? else { return Ok((rows, true)) };
            if self.omitted.contains(&span.key) {
                layers.skip_to(self.omitted.end);
            } else if let Some(value) = span.value {
                verify_row("the store", span.key, value)?;
                bytes += (span.key.len() + value.len()) as u64;
                rows.push((Blob(span.key.to_vec().into()), Blob(value.to_vec().into())));
            }
        }
        self.position = KeyBytes::from(layers.position());
        Ok((rows, false))
    }
}
