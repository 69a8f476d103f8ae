//! Detects retried publishes with *numbered* idempotency keys, which consist of a publisher id and a sequence number. A history's log has
//! one *record* per publisher, with the sequence numbers that it has stored. The least recently used record is evicted first.
//!
//! Most logs have one publisher, and the smallest indexes take as much memory as ten records. The first records are therefore
//! stored inline in one list of the exact size.

use std::collections::{BTreeMap, BTreeSet};

use wrs_storage::protocol::PublisherRecord;

use super::usage::INDEX_ENTRY_BYTES;
use crate::base::time::Time;

/// The most records that are searched one by one. A table that shrinks keeps its indexes down to half of this.
const INLINE_MAX: usize = 16;
/// The average memory of one record in both indexes, whose nodes are not full.
const INDEXED_BYTES: usize = 112;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct UsedRecord {
    pub(super) publisher: u128,
    pub(super) used: Time,
    pub(super) record: PublisherRecord,
}

impl UsedRecord {
    /// The record's position in the order of eviction.
    fn rank(&self) -> (Time, u128) {
        (self.used, self.publisher)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Indexed {
    /// The values are boxed, because a third of the map's slots are empty.
    by_publisher: BTreeMap<u128, Box<UsedRecord>>,
    by_use: BTreeSet<(Time, u128)>,
}

impl Indexed {
    fn insert(&mut self, entry: UsedRecord) {
        self.by_use.insert(entry.rank());
        self.by_publisher.insert(entry.publisher, Box::new(entry));
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Records {
    Inline(Box<[UsedRecord]>),
    Indexed(Box<Indexed>),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct RecordTable {
    records: Records,
    /// The sum of [`PublisherRecord::heap_bytes`].
    run_bytes: usize,
}

impl Default for RecordTable {
    fn default() -> Self {
        RecordTable { records: Records::Inline(Box::default()), run_bytes: 0 }
    }
}

impl RecordTable {
    pub(super) fn len(&self) -> usize {
        match &self.records {
            Records::Inline(list) => list.len(),
            Records::Indexed(indexed) => indexed.by_publisher.len(),
        }
    }

    /// The memory that removing all records would free.
    pub(super) fn bytes(&self) -> usize {
        let index_bytes = match &self.records {
            Records::Inline(list) if list.is_empty() => return 0,
            Records::Inline(_) => 0,
            Records::Indexed(_) => size_of::<Indexed>() + self.len() * INDEXED_BYTES,
        };
        INDEX_ENTRY_BYTES + index_bytes + self.len() * size_of::<UsedRecord>() + self.run_bytes
    }

    pub(super) fn iter(&self) -> Box<dyn Iterator<Item = &UsedRecord> + '_> {
        match &self.records {
            Records::Inline(list) => Box::new(list.iter()),
            Records::Indexed(indexed) => Box::new(indexed.by_publisher.values().map(|entry| &**entry)),
        }
    }

    pub(super) fn oldest(&self) -> Option<Time> {
        match &self.records {
            Records::Inline(list) => list.iter().map(|entry| entry.used).min(),
            Records::Indexed(indexed) => indexed.by_use.first().map(|(used, _)| *used),
        }
    }

    pub(super) fn get(&self, publisher: u128) -> Option<&PublisherRecord> {
        match &self.records {
            Records::Inline(list) => list.iter().find(|entry| entry.publisher == publisher).map(|entry| &entry.record),
            Records::Indexed(indexed) => indexed.by_publisher.get(&publisher).map(|entry| &entry.record),
        }
    }

    /// Changes a publisher's record, which may be new.
    pub(super) fn update(&mut self, publisher: u128, used: Time, change: impl FnOnce(&mut PublisherRecord)) {
        let known = match &mut self.records {
            Records::Inline(list) => list.iter_mut().find(|entry| entry.publisher == publisher),
            Records::Indexed(indexed) => indexed.by_publisher.get_mut(&publisher).map(|entry| {
                if entry.used < used {
                    indexed.by_use.remove(&entry.rank());
                    indexed.by_use.insert((used, publisher));
                }
                &mut **entry
            }),
        };
        let Some(entry) = known else {
            let mut record = PublisherRecord::default();
            change(&mut record);
            return self.insert(UsedRecord { publisher, used, record });
        };
        entry.used = entry.used.max(used);
        self.run_bytes = self.run_bytes.saturating_sub(entry.record.heap_bytes());
        change(&mut entry.record);
        self.run_bytes += entry.record.heap_bytes();
    }

    fn insert(&mut self, entry: UsedRecord) {
        self.run_bytes += entry.record.heap_bytes();
        match &mut self.records {
            Records::Inline(list) if list.len() < INLINE_MAX => {
                *list = std::mem::take(list).into_iter().chain([entry]).collect();
            }
            Records::Inline(list) => {
                let mut indexed = Box::<Indexed>::default();
                for entry in std::mem::take(list).into_iter().chain([entry]) {
                    indexed.insert(entry);
                }
                self.records = Records::Indexed(indexed);
            }
            Records::Indexed(indexed) => indexed.insert(entry),
        }
    }

    /// Removes the record that has been unused for longest, and returns when it was used.
    pub(super) fn remove_oldest(&mut self) -> Option<Time> {
        let oldest = match &mut self.records {
            Records::Inline(list) => {
                let (position, _) = list.iter().enumerate().min_by_key(|(_, entry)| entry.rank())?;
                let mut others = std::mem::take(list).into_vec();
                let oldest = others.remove(position);
                *list = others.into();
                oldest
            }
            Records::Indexed(indexed) => {
                let (_, publisher) = indexed.by_use.pop_first()?;
                let oldest = indexed.by_publisher.remove(&publisher)?;
                if indexed.by_publisher.len() <= INLINE_MAX / 2 {
                    let others = std::mem::take(&mut indexed.by_publisher).into_values();
                    self.records = Records::Inline(others.map(|entry| *entry).collect());
                }
                *oldest
            }
        };
        self.run_bytes = self.run_bytes.saturating_sub(oldest.record.heap_bytes());
        Some(oldest.used)
    }
}

#[cfg(test)]
mod tests {
    use wrs_storage::protocol::NumberedKeys;

    use super::*;

    #[test]
    fn a_table_of_any_size_removes_the_least_recently_used_record() {
        for count in 1..=2 * INLINE_MAX as u64 {
            let mut table = RecordTable::default();
            // The second use reverses the order, and gives each record a second run.
            for (step, publisher) in (0..).zip((0..count).chain((0..count).rev())) {
                let keys = NumberedKeys { publisher: publisher.into(), floor: 0, sequences: [2 * step][..].into() };
                table.update(keys.publisher, Time::from_millis(step), |record| record.insert(&keys, step + 1));
            }
            for (step, publisher) in (count..).zip((0..count).rev()) {
                let used = Some(Time::from_millis(step));
                assert_eq!(table.iter().count() as u64, publisher + 1);
                assert_eq!(table.get(publisher.into()).map(PublisherRecord::run_count), Some(2));
                assert_eq!((table.oldest(), table.remove_oldest(), table.get(publisher.into())), (used, used, None));
            }
            assert_eq!((table.bytes(), table), (0, RecordTable::default()));
        }
    }
}
