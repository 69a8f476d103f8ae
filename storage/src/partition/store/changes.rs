//! The memtable of the LSM store: the rows that were written and the key ranges that were removed since the last checkpoint. It is the
//! newest *layer*, and hides the rows of the older layers *below* it.

use std::collections::{BTreeMap, btree_map};
use std::ops::Bound::{Excluded, Unbounded};

use super::row_key::RowKey;
use super::span::{Span, successor};
use crate::machine::{Direction, KeyBytes};

/// The approximate memory of a row or range, apart from the bytes of its value.
const ENTRY_BYTES: usize = 112;

/// What one layer knows about a key.
pub(super) enum Lookup<'a> {
    Row(&'a [u8]),
    Removed,
    Unknown,
}

/// Applying the changes means removing the ranges first, and then writing the rows.
#[derive(Default)]
pub(super) struct Changes {
    written: BTreeMap<RowKey, Box<[u8]>>,
    /// The start and end of each range in which the rows below are removed. Ranges neither overlap nor touch.
    removed: BTreeMap<RowKey, KeyBytes>,
    value_bytes: usize,
    edits: u64,
}

impl Changes {
    /// The number of rows and ranges.
    pub(super) fn entries(&self) -> usize {
        self.written.len() + self.removed.len()
    }

    /// The approximate memory.
    pub(super) fn bytes(&self) -> usize {
        self.value_bytes + self.entries() * ENTRY_BYTES
    }

    /// The number of writes and removals, including those that later ones have replaced.
    pub(super) fn edits(&self) -> u64 {
        self.edits
    }

    pub(super) fn row(&self, key: &[u8]) -> Option<&[u8]> {
        self.written.get(&RowKey::new(key)).map(|value| &**value)
    }

    pub(super) fn get(&self, key: &[u8]) -> Lookup<'_> {
        match self.row(key) {
            Some(value) => Lookup::Row(value),
            None if self.range_up_to(key).is_some_and(|(_, end)| key < end) => Lookup::Removed,
            None => Lookup::Unknown,
        }
    }

    /// The removed range that starts last, but not after `key`.
    fn range_up_to(&self, key: &[u8]) -> Option<(&[u8], &[u8])> {
        self.removed.range(..=RowKey::new(key)).next_back().map(|(start, end)| (&**start, &**end))
    }

    pub(super) fn write(&mut self, key: &[u8], value: Box<[u8]>) {
        self.edits += 1;
        self.value_bytes += value.len();
        if let Some(old) = self.written.insert(RowKey::new(key), value) {
            self.value_bytes -= old.len();
        }
    }

    pub(super) fn remove(&mut self, key: &[u8]) {
        self.edits += 1;
        if let Some(value) = self.written.remove(&RowKey::new(key)) {
            self.value_bytes -= value.len();
        }
        self.hide(KeyBytes::from(key), successor(key));
    }

    pub(super) fn remove_range(&mut self, start: &[u8], end: &[u8]) {
        if start >= end {
            return;
        }
        self.edits += 1;
        for (_, value) in self.written.extract_if(RowKey::new(start)..RowKey::new(end), |_, _| true) {
            self.value_bytes -= value.len();
        }
        self.hide(KeyBytes::from(start), KeyBytes::from(end));
    }

    /// Removes the rows below in a range, and merges it with the ranges that it overlaps or touches.
    pub(super) fn hide(&mut self, start: KeyBytes, mut end: KeyBytes) {
        loop {
            let last = self.removed.range_mut(..=RowKey::new(&end)).next_back();
            let Some((other_start, other_end)) = last.filter(|(_, other_end)| **other_end >= start) else { break };
            if *other_end > end {
                end = other_end.clone();
            }
            if **other_start <= *start {
                *other_end = end;
                return;
            }
            let other_start = other_start.clone();
            self.removed.remove(&other_start);
        }
        self.removed.insert(RowKey::new(&start), end);
    }

    /// `None` if there are no rows.
    pub(super) fn written(&self) -> Option<WrittenCursor<'_>> {
        let cursor = || WrittenCursor { rows: &self.written, rest: None, value: &[], end: KeyBytes::new() };
        (!self.written.is_empty()).then(cursor)
    }

    /// `None` if there are no ranges.
    pub(super) fn removed(&self) -> Option<RemovedCursor<'_>> {
        (!self.removed.is_empty()).then_some(RemovedCursor(self))
    }
}

pub(super) struct WrittenCursor<'a> {
    rows: &'a BTreeMap<RowKey, Box<[u8]>>,
    /// The rows after the current one, in the direction of the scan.
    rest: Option<btree_map::Range<'a, RowKey, Box<[u8]>>>,
    value: &'a [u8],
    end: KeyBytes,
}

impl WrittenCursor<'_> {
    pub(super) fn seek(&mut self, position: &[u8], direction: Direction) -> Option<Span<'_>> {
        let is_forward = direction == Direction::Forward;
        let (key, value) = loop {
            let rest = self.rest.get_or_insert_with(|| {
                let position = RowKey::new(position);
                if is_forward { self.rows.range(position..) } else { self.rows.range(..position) }
            });
            let (key, value) = if is_forward { rest.next() } else { rest.next_back() }?;
            if (**key >= *position) == is_forward {
                break (key, value);
            }
            // A newer layer has made the scan jump.
            self.rest = None;
        };
        self.value = value;
        self.end = successor(key);
        Some(Span { key, end: &self.end, value: Some(value) })
    }

    pub(super) fn value(&self) -> &[u8] {
        self.value
    }
}

pub(super) struct RemovedCursor<'a>(&'a Changes);

impl RemovedCursor<'_> {
    pub(super) fn seek(&self, position: &[u8], direction: Direction) -> Option<Span<'_>> {
        let ranges = |bounds| self.0.removed.range::<RowKey, _>(bounds).map(|(start, end)| (&**start, &**end));
        let (key, end) = match direction {
            Direction::Forward => {
                let covering = self.0.range_up_to(position).filter(|(_, end)| position < *end);
                covering.or_else(|| ranges((Excluded(RowKey::new(position)), Unbounded)).next())
            }
            Direction::Backward => ranges((Unbounded, Excluded(RowKey::new(position)))).next_back(),
        }?;
        Some(Span { key, end, value: None })
    }
}
