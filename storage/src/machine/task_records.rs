//! Stores the *records* of finished tasks, by which clients look up a task's outcome, within one byte budget that all queues share.
//!
//! Records never displace messages or tasks. Their bytes (their *charge*) count towards no channel, so they cause no refusal, and they only
//! use room that the channels leave free. Each decision follows from the storage limit in the log entry, so all replicas make the same one.
//!
//! That limit comes from one node's setting and from the disks. A lower limit therefore deletes nothing by itself. Only a write evicts
//! records, and while the channels have room, only in proportion to the write's size. Until the records fit again, each new one replaces
//! older ones.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::keys::{self, Key, Space};
use super::map::{Direction, Map, Result};
use super::rows;
use crate::protocol::{Append, ChannelKey, TaskRecordTotals, task_record_budget};

/// What a record is charged in addition to its value, for its key and its two index rows.
const RECORD_CHARGE: u64 = 160;
/// No message or task without a group is charged more in addition to its frame.
const MESSAGE_CHARGE_MAX: u64 = 128;
/// An eviction frees this fraction of the limit, so that many records share its scan.
const BATCHES_PER_LIMIT: u64 = 64;
const BATCH_BYTES_MAX: u64 = 64 << 10;
/// The bytes of records that an append evicts, at least, if the store has no room for it.
const REFUSAL_BYTES: u64 = 256 << 10;
/// The most records that one write evicts. That makes room for a task of the default maximum size.
const EVICTED_MAX: usize = 8_192;

/// The start of a record's row in each of the two indexes. Both keys end with its sequence number.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct IndexRow {
    channel: ChannelKey,
    offset: u64,
    charge: u64,
    /// The log time at which its task has ended.
    time: u64,
}

#[derive(Serialize, Deserialize)]
struct QueueIndexRow {
    record: IndexRow,
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "rows::trailing")]
    group_hash: Option<u32>,
}

/// A record as its queue's index lists it.
pub(super) struct ListedRecord {
    pub(super) sequence: u64,
    pub(super) offset: u64,
    /// A hash of its task's group, so that a search need not read the records of other groups. Records from before format 6 have none.
    pub(super) group_hash: Option<u32>,
}

pub(super) struct NewRecord {
    pub(super) channel: ChannelKey,
    pub(super) offset: u64,
    /// The value for [`record_key`].
    pub(super) value: Box<[u8]>,
    pub(super) group_hash: u32,
    /// The log time.
    pub(super) time: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
struct Summary {
    totals: TaskRecordTotals,
    last_sequence: u64,
}

/// The limit of the store, and what its channels are charged.
#[derive(Clone, Copy)]
pub(super) struct StoreUsage {
    pub(super) bytes: u64,
    pub(super) bytes_max: u64,
}

impl StoreUsage {
    fn room(self) -> u64 {
        self.bytes_max.saturating_sub(self.bytes)
    }
}

pub(super) struct TaskRecords {
    summary: Summary,
}

pub(super) fn record_key(channel: ChannelKey, offset: u64) -> Key {
    Key::new(Space::TaskRecords).with(channel.0).with(offset)
}

fn store_index() -> Key {
    Key::new(Space::TaskRecordsByAge)
}

fn queue_index(channel: ChannelKey) -> Key {
    Key::new(Space::TaskRecordsByQueue).with(channel.0)
}

/// The keys of all rows that belong to this module.
pub(super) const KEYS: Range<&[u8]> = &[Space::TaskRecordSummary as u8]..&[Space::TaskRecords as u8 + 1];

/// Returns a queue's newest records before a sequence number. `limit` is at least 1.
pub(super) fn newest(map: &dyn Map, channel: ChannelKey, before: u64, limit: usize) -> Result<Vec<ListedRecord>> {
    let mut found = Vec::new();
    let range = queue_index(channel)..queue_index(channel).with(before);
    rows::scan(map, &range, Direction::Backward, |key, QueueIndexRow { record, group_hash }, _| {
        let [sequence] = keys::suffix(key);
        found.push(ListedRecord { sequence, offset: record.offset, group_hash });
        Ok(found.len() < limit)
    })?;
    Ok(found)
}

impl TaskRecords {
    pub(super) fn open(map: &dyn Map) -> Result<Self> {
        Ok(TaskRecords { summary: rows::get(map, &Key::new(Space::TaskRecordSummary))?.unwrap_or_default() })
    }

    pub(super) fn flush(&self, map: &mut dyn Map) -> Result<()> {
        // A store in an earlier format must not get the row.
        if self.summary == Summary::default() {
            return Ok(());
        }
        rows::put(map, &Key::new(Space::TaskRecordSummary), &self.summary, &[])
    }

    pub(super) fn totals(&self) -> TaskRecordTotals {
        self.summary.totals
    }

    pub(super) fn is_empty(&self) -> bool {
        self.summary.totals.count == 0
    }

    /// Stores a record, or counts it as skipped.
    pub(super) fn insert(
        &mut self,
        map: &mut dyn Map,
        NewRecord { channel, offset, value, group_hash, time }: NewRecord,
        usage: StoreUsage,
        replaces_records: bool,
    ) -> Result<()> {
        let charge = RECORD_CHARGE + value.len() as u64;
        if !self.admit(map, charge, usage, replaces_records)? {
            self.summary.totals.skipped += 1;
            return Ok(());
        }

        self.summary.last_sequence += 1;
        self.summary.totals.count += 1;
        self.summary.totals.bytes += charge;

        let sequence = self.summary.last_sequence;
        let record = IndexRow { channel, offset, charge, time };
        rows::put(map, &store_index().with(sequence), &record, &[])?;
        let listed = QueueIndexRow { record, group_hash: replaces_records.then_some(group_hash) };
        rows::put(map, &queue_index(channel).with(sequence), &listed, &[])?;
        map.insert_owned(&record_key(channel, offset), value)
    }

    /// Evicts older records for a new one, and returns whether that fits.
    fn admit(&mut self, map: &mut dyn Map, charge: u64, usage: StoreUsage, replaces_records: bool) -> Result<bool> {
        let budget = task_record_budget(usage.bytes_max);
        let limit = budget.min(usage.room());
        let stored = self.summary.totals.bytes;
        // After the limit was lowered, new records still replace old ones while the total shrinks. Format 5 allows that only while
        // the old ones fit beside the channels, and its logs must replay with the same result.
        let allowed = if replaces_records { limit.max(stored) } else { budget.max(stored).min(usage.room()) };
        if charge > budget.min(allowed) {
            return Ok(false);
        }
        self.make_room(map, charge, limit)?;
        Ok(self.summary.totals.bytes + charge <= allowed)
    }

    /// Evicts the records whose room an append needs.
    pub(super) fn yield_to(&mut self, map: &mut dyn Map, append: &Append, usage: StoreUsage) -> Result<()> {
        let charge: u64 = append.messages.iter().map(|message| MESSAGE_CHARGE_MAX + message.frame.0.len() as u64).sum();
        if charge > usage.room() {
            // The records may be what fills the disk, and a retry succeeds once their space has returned.
            return self.evict(map, REFUSAL_BYTES.max(charge));
        }
        self.make_room(map, charge, usage.room())
    }

    fn make_room(&mut self, map: &mut dyn Map, charge: u64, limit: u64) -> Result<()> {
        match (self.summary.totals.bytes + charge).saturating_sub(limit) {
            0 => Ok(()),
            excess if excess <= charge => self.evict(map, excess.max((limit / BATCHES_PER_LIMIT).min(BATCH_BYTES_MAX))),
            // The records were over the limit before this write. They shrink in steps, so that no write takes long.
            excess => self.evict(map, excess.min(2 * charge)),
        }
    }

    /// Deletes the oldest records of the store, until they amount to `bytes`.
    fn evict(&mut self, map: &mut dyn Map, bytes: u64) -> Result<()> {
        let mut oldest = Vec::new();
        let mut freed = 0;
        rows::scan(map, &store_index().all(), Direction::Forward, |key, row: IndexRow, _| {
            let [sequence] = keys::suffix(key);
            oldest.push((sequence, row));
            freed += row.charge;
            Ok(freed < bytes && oldest.len() < EVICTED_MAX)
        })?;
        self.summary.totals.evicted += oldest.len() as u64;
        self.remove(map, &oldest)
    }

    /// Deletes the records of a queue whose tasks have ended before the log time `before`, and takes them from `budget`. Returns the
    /// time of the oldest one that remains.
    pub(super) fn expire(
        &mut self,
        map: &mut dyn Map,
        channel: ChannelKey,
        before: u64,
        budget: &mut usize,
    ) -> Result<Option<u64>> {
        let (mut expired, mut remaining) = (Vec::new(), None);
        rows::scan(map, &queue_index(channel).all(), Direction::Forward, |key, row: IndexRow, _| {
            let [sequence] = keys::suffix(key);
            if row.time < before && expired.len() < *budget {
                expired.push((sequence, row));
            } else {
                remaining = Some(row.time);
            }
            Ok(remaining.is_none())
        })?;
        *budget -= expired.len();
        self.remove(map, &expired)?;
        Ok(remaining)
    }

    /// Removes records that are in order, and are the oldest of their queues.
    fn remove(&mut self, map: &mut dyn Map, records: &[(u64, IndexRow)]) -> Result<()> {
        let totals = &mut self.summary.totals;
        let mut last_of_queue = BTreeMap::new();
        for (sequence, row) in records {
            totals.count = totals.count.saturating_sub(1);
            totals.bytes = totals.bytes.saturating_sub(row.charge);
            last_of_queue.insert(row.channel, *sequence);
            map.remove(&record_key(row.channel, row.offset))?;
            // The sequence numbers have no gaps, so the store joins these removals into ranges.
            map.remove(&store_index().with(*sequence))?;
        }
        // One queue's numbers do have gaps. Single removals would leave a marker each for later scans to pass.
        last_of_queue.into_iter().try_for_each(|(channel, last)| {
            map.remove_range(&queue_index(channel), &queue_index(channel).with(last + 1))
        })
    }
}
