//! The idempotency keys that one in-memory history remembers to detect retried publishes. Each maps to the last offset of its batch. A
//! small table is a plain list, and a larger one also has an index.

use std::collections::{BTreeMap, VecDeque};

use super::usage::INDEX_ENTRY_BYTES;
use crate::base::time::Time;
use crate::peer_message::Key;

/// The most keys that are searched one by one. The smallest index takes as much memory as nine keys.
const UNINDEXED_MAX: usize = 16;
/// The average memory of one key in the list and in the index, including their spare capacity.
const LISTED_BYTES: usize = 40;
const INDEXED_BYTES: usize = 48;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct KeyTable {
    /// Oldest first.
    keys: VecDeque<Key>,
    /// The offsets by key. The index is either complete or empty.
    index: BTreeMap<u128, u64>,
}

impl KeyTable {
    pub(super) fn len(&self) -> usize {
        self.keys.len()
    }

    pub(super) fn bytes(&self) -> usize {
        size_of::<Self>() + INDEX_ENTRY_BYTES + self.keys.len() * LISTED_BYTES + self.index.len() * INDEXED_BYTES
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Key> {
        self.keys.iter()
    }

    pub(super) fn oldest(&self) -> Option<Time> {
        self.keys.front().map(|key| key.since)
    }

    pub(super) fn find(&self, key: u128) -> Option<u64> {
        if self.index.is_empty() {
            self.keys.iter().find(|known| known.key == key).map(|known| known.offset)
        } else {
            self.index.get(&key).copied()
        }
    }

    pub(super) fn insert(&mut self, new: Key) {
        // A replica can still have a key that its primary has evicted.
        if self.index.is_empty() || self.index.insert(new.key, new.offset).is_some() {
            self.keys.retain(|known| known.key != new.key);
        }
        if self.keys.len() == self.keys.capacity() {
            // Doubling would exceed the memory that is charged.
            self.keys.reserve_exact(self.keys.len() / 4 + 1);
        }
        self.keys.push_back(new);
        if self.index.is_empty() && self.keys.len() > UNINDEXED_MAX {
            self.index = self.keys.iter().map(|known| (known.key, known.offset)).collect();
        }
    }

    /// Removes the oldest key, and returns when it was used.
    pub(super) fn remove_oldest(&mut self) -> Option<Time> {
        let oldest = self.keys.pop_front()?;
        self.index.remove(&oldest.key);
        if self.keys.len() == UNINDEXED_MAX {
            self.index = BTreeMap::new();
        }
        if self.keys.len() <= self.keys.capacity() / 4 {
            self.keys.shrink_to(self.keys.len() * 2);
        }
        Some(oldest.since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_found_while_the_table_grows_and_shrinks() {
        let (mut table, count) = (KeyTable::default(), 3 * UNINDEXED_MAX as u64);
        let found = |table: &KeyTable| Vec::from_iter((0..count).filter_map(|number| table.find(number.into())));
        for number in 0..count {
            for offset in [u64::MAX, number] {
                table.insert(Key { key: number.into(), offset, since: Time::from_millis(number) });
            }
            assert_eq!(found(&table), Vec::from_iter(0..=number));
        }
        for number in 0..count {
            assert_eq!(table.remove_oldest(), Some(Time::from_millis(number)));
            assert_eq!(found(&table), Vec::from_iter(number + 1..count));
        }
    }
}
