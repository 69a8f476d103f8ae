//! Changes to the rows that are only in memory, as a layer over the rows below.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use crate::machine::{Direction, KeyBytes, Map, StoreError};

/// Sorts after every key, because no key starts with this byte.
const END: &[u8] = &[u8::MAX];
/// The approximate memory of a row or range, apart from its bytes.
const ENTRY_BYTES: usize = 96;

pub(super) type Visit<'a> = dyn FnMut(&[u8], &[u8]) -> bool + 'a;

/// Rows that can be read, with the semantics of [`Map`].
pub(super) trait Source {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError>;

    fn scan(&self, start: &[u8], end: &[u8], direction: Direction, visit: &mut Visit<'_>) -> Result<(), StoreError>;
}

/// Applying the changes means removing the ranges first, and then writing the rows.
#[derive(Default)]
pub(super) struct Changes {
    written: BTreeMap<KeyBytes, Box<[u8]>>,
    /// The start and end of each range in which the rows below are removed. Ranges neither overlap nor touch.
    ///
    /// A range ends at a row below that is still visible. A scan therefore finds a row between any two ranges, and the head of a
    /// queue costs one lookup however many tasks were removed before it.
    removed: BTreeMap<Box<[u8]>, Box<[u8]>>,
    bytes: usize,
    edits: u64,
}

impl Changes {
    /// The approximate memory.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The number of writes and removals, including those that later ones have replaced.
    pub(super) fn edits(&self) -> u64 {
        self.edits
    }

    pub(super) fn written(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.written.iter().map(|(key, value)| (&**key, &**value))
    }

    pub(super) fn removed(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.removed.iter().map(|(start, end)| (&**start, &**end))
    }

    /// The removed range that starts last, but not after `key`.
    fn range_up_to(&self, key: &[u8]) -> Option<(&[u8], &[u8])> {
        self.removed.range::<[u8], _>((Unbounded, Included(key))).next_back().map(|(start, end)| (&**start, &**end))
    }

    fn write(&mut self, key: &[u8], value: Box<[u8]>) {
        self.edits += 1;
        self.bytes += entry_bytes(key, &value);
        if let Some(old) = self.written.insert(KeyBytes::from_slice(key), value) {
            self.bytes -= entry_bytes(key, &old);
        }
    }

    fn remove_range(&mut self, below: &dyn Source, start: &[u8], end: &[u8]) -> Result<(), StoreError> {
        self.edits += 1;
        let range = KeyBytes::from_slice(start)..KeyBytes::from_slice(end);
        for (key, value) in self.written.extract_if(range, |_, _| true) {
            self.bytes -= entry_bytes(&key, &value);
        }
        if self.range_up_to(start).is_some_and(|(_, removed_end)| end <= removed_end) {
            return Ok(());
        }
        if let Some(first) = first_key(below, start, end)? {
            let next = first_key(below, end, END)?;
            self.add_range(first, next.unwrap_or_else(|| END.into()));
        }
        Ok(())
    }

    /// Most rows that are removed one by one are young, so that the rows below do not have them.
    fn remove(&mut self, below: &dyn Source, key: &[u8]) -> Result<(), StoreError> {
        self.edits += 1;
        if let Some(value) = self.written.remove(key) {
            self.bytes -= entry_bytes(key, &value);
        }
        if self.range_up_to(key).is_none_or(|(_, end)| end <= key) && below.get(key)?.is_some() {
            let next = first_key(below, &[key, &[0]].concat(), END)?;
            self.add_range(key.into(), next.unwrap_or_else(|| END.into()));
        }
        Ok(())
    }

    /// Adds a removed range, and merges it with those that it overlaps or touches.
    fn add_range(&mut self, mut start: Box<[u8]>, mut end: Box<[u8]>) {
        while let Some((other, _)) = self.range_up_to(&end).filter(|(_, other_end)| **other_end >= *start)
            && let Some((other_start, other_end)) = self.removed.remove_entry(&Box::from(other))
        {
            self.bytes -= entry_bytes(&other_start, &other_end);
            (start, end) = (start.min(other_start), end.max(other_end));
        }
        self.bytes += entry_bytes(&start, &end);
        self.removed.insert(start, end);
    }

    /// Takes the first or last part that is not removed off the range `rest`.
    fn take_gap<'a>(&'a self, rest: &mut (&'a [u8], &'a [u8]), direction: Direction) -> Option<(&'a [u8], &'a [u8])> {
        loop {
            let (start, end) = Some(*rest).filter(|(start, end)| start < end)?;
            let gap = match direction {
                Direction::Forward => {
                    let start = self.range_up_to(start).map_or(start, |(_, removed_end)| start.max(removed_end));
                    let next = self.removed.range::<[u8], _>((Excluded(start), Unbounded)).next();
                    rest.0 = next.map_or(end, |(removed_start, _)| end.min(removed_start));
                    (start, rest.0)
                }
                Direction::Backward => {
                    let last = self.removed.range::<[u8], _>((Unbounded, Excluded(end))).next_back();
                    rest.1 = last.map_or(start, |(removed_start, _)| removed_start);
                    (last.map_or(start, |(_, removed_end)| start.max(removed_end)), end)
                }
            };
            if gap.0 < gap.1 {
                return Some(gap);
            }
        }
    }
}

fn entry_bytes(key: &[u8], value: &[u8]) -> usize {
    ENTRY_BYTES + key.len() + value.len()
}

fn first_key(rows: &dyn Source, start: &[u8], end: &[u8]) -> Result<Option<Box<[u8]>>, StoreError> {
    let mut first = None;
    rows.scan(start, end, Direction::Forward, &mut |key, _| {
        first = Some(key.into());
        false
    })?;
    Ok(first)
}

/// The rows below, as they are after the changes.
pub(super) struct Layer<C, S> {
    pub(super) changes: C,
    pub(super) below: S,
}

impl<C: std::ops::Deref<Target = Changes>, S: Source> Source for Layer<C, S> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        match self.changes.written.get(key) {
            Some(value) => Ok(Some(value.to_vec())),
            None if self.changes.range_up_to(key).is_some_and(|(_, end)| key < end) => Ok(None),
            None => self.below.get(key),
        }
    }

    fn scan(&self, start: &[u8], end: &[u8], direction: Direction, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        let is_forward = direction == Direction::Forward;
        let mut written = self.changes.written.range::<[u8], _>((Included(start), Excluded(end)));
        let mut written =
            std::iter::from_fn(|| if is_forward { written.next() } else { written.next_back() }).peekable();
        let (mut rest, mut wants_more) = ((start, end), true);
        while wants_more && let Some((start, end)) = self.changes.take_gap(&mut rest, direction) {
            self.below.scan(start, end, direction, &mut |key, value| {
                let is_due = |own: &[u8]| if is_forward { own <= key } else { own >= key };
                let mut is_replaced = false;
                while wants_more && let Some((own_key, own_value)) = written.next_if(|(own, _)| is_due(own)) {
                    (wants_more, is_replaced) = (visit(own_key, own_value), **own_key == *key);
                }
                wants_more = wants_more && (is_replaced || visit(key, value));
                wants_more
            })?;
        }
        while wants_more && let Some((key, value)) = written.next() {
            wants_more = visit(key, value);
        }
        Ok(())
    }
}

impl<S: Source> Map for Layer<&mut Changes, S> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        Source::get(self, key)
    }

    fn insert(&mut self, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        self.insert_owned(key, value.into())
    }

    fn insert_owned(&mut self, key: &[u8], value: Box<[u8]>) -> Result<(), StoreError> {
        debug_assert!(key < END);
        self.changes.write(key, value);
        Ok(())
    }

    fn remove(&mut self, key: &[u8]) -> Result<(), StoreError> {
        self.changes.remove(&self.below, key)
    }

    fn scan(&self, start: &[u8], end: &[u8], direction: Direction, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        Source::scan(self, start, end, direction, visit)
    }

    fn remove_range(&mut self, start: &[u8], end: &[u8]) -> Result<(), StoreError> {
        self.changes.remove_range(&self.below, start, end)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use proptest::prelude::*;

    use super::*;

    type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

    #[derive(Default)]
    struct Base {
        rows: Rows,
        scans: Cell<usize>,
    }

    impl Source for &Base {
        fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
            Map::get(&self.rows, key)
        }

        fn scan(&self, from: &[u8], to: &[u8], direction: Direction, visit: &mut Visit<'_>) -> Result<(), StoreError> {
            self.scans.set(self.scans.get() + 1);
            self.rows.scan(from, to, direction, visit)
        }
    }

    impl Base {
        fn apply(&mut self, changes: &Changes) {
            changes.removed().for_each(|(start, end)| self.rows.remove_range(start, end).unwrap());
            self.rows.extend(changes.written().map(|(key, value)| (key.to_vec(), value.to_vec())));
        }
    }

    fn first(map: &dyn Map, start: &[u8], end: &[u8], direction: Direction, limit: usize) -> Vec<[Vec<u8>; 2]> {
        let mut seen = Vec::new();
        let mut visit = |key: &[u8], value: &[u8]| {
            seen.push([key.to_vec(), value.to_vec()]);
            seen.len() < limit
        };
        map.scan(start, end, direction, &mut visit).unwrap();
        seen
    }

    proptest! {
        #[test]
        fn two_layers_behave_like_one_map(steps in prop::collection::vec((0..24u8, 0..30u8, 0..12u8), 0..200)) {
            let (mut plain, mut base) = (Rows::new(), Base::default());
            let (mut recent, mut older) = (Changes::default(), Changes::default());
            for (number, (step, key, length)) in steps.into_iter().enumerate() {
                if step == 0 {
                    base.apply(&std::mem::replace(&mut older, std::mem::take(&mut recent)));
                }
                let mut layers = Layer { changes: &mut recent, below: Layer { changes: &older, below: &base } };
                let [expected, seen] = [&mut plain as &mut dyn Map, &mut layers].map(|map| {
                    match step {
                        1 => map.remove_range(&[key], &[key + length]).unwrap(),
                        2..9 => map.remove(&[key]).unwrap(),
                        _ => map.insert(&[key], &[number as u8]).unwrap(),
                    }
                    let scans = [Direction::Forward, Direction::Backward]
                        .map(|direction| first(map, &[length], &[length + key], direction, usize::from(step) + 1));
                    (map.get(&[key]).unwrap(), map.get(&[length]).unwrap(), scans)
                });
                prop_assert_eq!(expected, seen);
            }
            let entries = recent.written().chain(recent.removed());
            prop_assert_eq!(recent.bytes(), entries.map(|(key, value)| entry_bytes(key, value)).sum::<usize>());
            [older, recent].iter().for_each(|changes| base.apply(changes));
            prop_assert_eq!(plain, base.rows);
        }
    }

    #[test]
    fn a_scan_skips_any_number_of_removed_rows_in_one_lookup() {
        let key = |number: u32| (2 * number).to_be_bytes();
        let base = Base { rows: (0..1_000).map(|n| (key(n).to_vec(), vec![])).collect(), ..Base::default() };
        let mut changes = Changes::default();
        let mut layer = Layer { changes: &mut changes, below: &base };
        (0..999).for_each(|number| layer.remove(&key(number * 7 % 999)).unwrap());
        base.scans.set(0);
        assert_eq!(first(&layer, &key(0), END, Direction::Forward, 1), [[key(999).to_vec(), vec![]]]);
        assert_eq!(base.scans.get(), 1);
    }

    #[test]
    fn a_row_that_is_written_and_removed_leaves_nothing() {
        let (base, mut changes) = (Base::default(), Changes::default());
        let mut layer = Layer { changes: &mut changes, below: &base };
        layer.insert(&[1], &[2]).and_then(|()| layer.remove(&[1])).unwrap();
        assert_eq!((changes.bytes(), changes.removed().count()), (0, 0));
    }
}
