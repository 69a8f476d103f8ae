//! Batches the removals of consecutive rows into range removals, because the store keeps one tombstone for a range, however many rows it
//! has.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::ops::Range;

use super::keys::{self, KeyBytes};
use super::map::{Direction, Map, Result};

/// The most ranges whose removal is deferred. Acknowledging a task extends three of them.
const RUNS_MAX: usize = 12;

/// Keys that differ only in their last number. No other key lies between them, as all keys of a table have the same length.
struct Run {
    prefix: KeyBytes,
    numbers: Range<u64>,
}

fn split(key: &[u8]) -> Option<(&[u8], u64)> {
    key.split_last_chunk().map(|(prefix, number)| (prefix, u64::from_be_bytes(*number)))
}

impl Run {
    fn contains(&self, key: &[u8]) -> bool {
        split(key).is_some_and(|(prefix, number)| self.numbers.contains(&number) && *prefix == *self.prefix)
    }

    fn remove_from(self, map: &mut dyn Map) -> Result<()> {
        let Range { start, end } = self.numbers;
        let key = |number: u64| {
            let mut key = self.prefix.clone();
            key.extend_from_slice_copy(&number.to_be_bytes());
            key
        };
        // Even one row is removed as a range, which the store can join with the next one.
        map.remove_range(&key(start), &key(end))
    }
}

/// A map that defers removals. It behaves exactly like the map that it wraps.
pub(super) struct MergedRemovals<'a> {
    /// In a cell, because a scan carries out the deferred removals first.
    inner: RefCell<(&'a mut dyn Map, VecDeque<Run>)>,
    has_removed_content: bool,
}

impl<'a> MergedRemovals<'a> {
    pub(super) fn new(map: &'a mut dyn Map) -> Self {
        MergedRemovals { inner: RefCell::new((map, VecDeque::new())), has_removed_content: false }
    }

    /// Returns whether it has removed a row that can hold what a client has sent.
    pub(super) fn has_removed_content(&self) -> bool {
        self.has_removed_content
    }

    /// Carries out the deferred removals. It must be called before this is dropped.
    pub(super) fn flush(&self) -> Result<()> {
        let (map, runs) = &mut *self.inner.borrow_mut();
        runs.drain(..).try_for_each(|run| run.remove_from(*map))
    }

    fn is_removed(&self, key: &[u8]) -> bool {
        self.inner.borrow().1.iter().any(|run| run.contains(key))
    }
}

impl Map for MergedRemovals<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        if self.is_removed(key) { Ok(None) } else { self.inner.borrow().0.get(key) }
    }

    fn get_existing(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        if self.is_removed(key) { Ok(None) } else { self.inner.borrow().0.get_existing(key) }
    }

    fn insert(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        self.insert_owned(key, value.into())
    }

    fn insert_owned(&mut self, key: &[u8], value: Box<[u8]>) -> Result<()> {
        if self.is_removed(key) {
            self.flush()?;
        }
        self.inner.get_mut().0.insert_owned(key, value)
    }

    fn remove(&mut self, key: &[u8]) -> Result<()> {
        self.has_removed_content |= keys::has_content(key);
        let (map, runs) = self.inner.get_mut();
        let Some((prefix, number)) = split(key).filter(|(_, number)| *number < u64::MAX) else {
            return map.remove(key);
        };
        match runs.iter_mut().find(|run| run.numbers.end == number && *run.prefix == *prefix) {
            Some(run) => run.numbers.end += 1,
            None => runs.push_back(Run { prefix: KeyBytes::from(prefix), numbers: number..number + 1 }),
        }
        runs.drain(..runs.len().saturating_sub(RUNS_MAX)).try_for_each(|run| run.remove_from(*map))
    }

    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        direction: Direction,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<()> {
        self.flush()?;
        self.inner.borrow().0.scan(start, end, direction, visit)
    }

    fn remove_range(&mut self, start: &[u8], end: &[u8]) -> Result<()> {
        self.has_removed_content |= keys::has_content(start);
        self.inner.get_mut().0.remove_range(start, end)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::machine::tests::Rows;

    proptest! {
        #[test]
        fn removals_behave_like_the_underlying_map(steps in prop::collection::vec((0..20u8, 0..3u8, 0..8u64), 0..200)) {
            let (mut plain, mut below) = (Rows::new(), Rows::new());
            let mut merged = MergedRemovals::new(&mut below);
            for (step, table, number) in steps {
                let key = [[table].as_slice(), &number.wrapping_sub(2).to_be_bytes()].concat();
                let [expected, seen] = [&mut plain as &mut dyn Map, &mut merged].map(|map| {
                    let mut seen = Vec::from_iter(map.get(&key).unwrap());
                    let mut visit = |key: &[u8], _: &[u8]| {
                        seen.push(key.to_vec());
                        true
                    };
                    match step {
                        0 => map.scan(&[0], &[9], Direction::Forward, &mut visit).unwrap(),
                        1 => map.remove_range(&key, &[table + 1]).unwrap(),
                        2..10 => map.insert(&key, &[step]).unwrap(),
                        _ => map.remove(&key).unwrap(),
                    }
                    seen
                });
                prop_assert_eq!(expected, seen);
            }
            merged.flush().unwrap();
            prop_assert_eq!(plain, below);
        }
    }
}
