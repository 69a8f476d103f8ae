//! What a log remembers to recognize a client's retry: idempotency keys, and the records of publishers with numbered keys.
//!
//! Each kind has its own table and limits, so that neither displaces the other. A node can hold millions of logs, so a log without
//! either has no allocation for them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use wrs_storage::protocol::{KEY_AGE_MS, KEYS_MAX, NumberedKeys, PublisherRecord, StrictKeys, Verdict};

use crate::base::time::{Time, earlier};
use crate::peer_message::records::{RecordsPart, SentRecord};
use crate::peer_message::{Key, LINK_LIST_MAX};

pub(super) const KEY_AGE_MAX: Duration = Duration::from_millis(KEY_AGE_MS);
const _: () = assert!(KEYS_MAX < LINK_LIST_MAX, "a transfer has all keys in one list");

/// The memory that is charged for a key, for a record, and for each of a record's runs.
const KEY_BYTES: usize = 64;
const RECORD_BYTES: usize = 160;
const RUN_BYTES: usize = 32;

fn age_ms(time: Time, now: Time) -> u64 {
    u64::try_from(now.since(time).as_millis()).unwrap_or(u64::MAX)
}

/// The latest use of anything that a table has evicted before it expired.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Evicted(Option<Time>);

impl Evicted {
    fn note(&mut self, used: Time) {
        self.0 = self.0.max(Some(used));
    }

    fn age_ms(self, now: Time) -> Option<u64> {
        self.0.map(|used| age_ms(used, now))
    }

    fn expiry(self) -> Option<Time> {
        self.0.map(|used| used + KEY_AGE_MAX)
    }
}

/// Idempotency keys, each with the last offset of its batch.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct KeyTable {
    offsets: BTreeMap<u128, u64>,
    /// The keys, oldest first.
    ages: VecDeque<(Time, u128)>,
    evicted: Evicted,
}

impl KeyTable {
    fn oldest(&self) -> Option<Time> {
        self.ages.front().map(|(used, _)| *used)
    }

    /// Returns when the key was used.
    fn remove_oldest(&mut self) -> Option<Time> {
        let (used, key) = self.ages.pop_front()?;
        self.offsets.remove(&key);
        if self.ages.is_empty() {
            *self = KeyTable { evicted: self.evicted, ..KeyTable::default() };
        } else if self.ages.len() <= self.ages.capacity() / 4 {
            self.ages.shrink_to(self.ages.len() * 2);
        }
        Some(used)
    }

    fn evict(&mut self) {
        if let Some(used) = self.remove_oldest() {
            self.evicted.note(used);
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct UsedRecord {
    used: Time,
    record: PublisherRecord,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct RecordTable {
    /// The values are boxed, because most tables have one, and a node of the map has room for eleven.
    by_publisher: BTreeMap<u128, Box<UsedRecord>>,
    by_use: BTreeSet<(Time, u128)>,
    runs: usize,
    evicted: Evicted,
}

impl RecordTable {
    fn oldest(&self) -> Option<Time> {
        self.by_use.first().map(|(used, _)| *used)
    }

    /// Changes a publisher's record, which may be new.
    fn update(&mut self, publisher: u128, used: Time, change: impl FnOnce(&mut PublisherRecord)) {
        let new = || Box::new(UsedRecord { used, record: PublisherRecord::default() });
        let entry = self.by_publisher.entry(publisher).or_insert_with(new);
        if entry.used < used {
            self.by_use.remove(&(entry.used, publisher));
            entry.used = used;
        }
        self.by_use.insert((entry.used, publisher));
        self.runs -= entry.record.run_count();
        change(&mut entry.record);
        self.runs += entry.record.run_count();
    }

    /// Removes the record that has been unused for longest, and returns when it was used.
    fn remove_oldest(&mut self) -> Option<Time> {
        let (used, publisher) = self.by_use.pop_first()?;
        self.runs -= self.by_publisher.remove(&publisher)?.record.run_count();
        if self.by_use.is_empty() {
            *self = RecordTable { evicted: self.evicted, ..RecordTable::default() };
        }
        Some(used)
    }

    fn evict(&mut self) {
        if let Some(used) = self.remove_oldest() {
            self.evicted.note(used);
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Tables {
    keys: KeyTable,
    records: RecordTable,
}

impl Tables {
    fn next_expiry(&self) -> Option<Time> {
        let entry = earlier(self.keys.oldest(), self.records.oldest()).map(|used| used + KEY_AGE_MAX);
        // The time of an eviction matters for as long as the evicted entry would have lasted.
        entry.or_else(|| self.keys.evicted.expiry().max(self.records.evicted.expiry()))
    }

    fn expire(&mut self, now: Time) {
        let has_expired = |used: Time| used + KEY_AGE_MAX <= now;
        while self.keys.oldest().is_some_and(has_expired) {
            self.keys.remove_oldest();
        }
        while self.keys.offsets.len() > KEYS_MAX {
            self.keys.evict();
        }
        while self.records.oldest().is_some_and(has_expired) {
            self.records.remove_oldest();
        }
        while self.records.by_publisher.len() > KEYS_MAX {
            self.records.evict();
        }
    }
}

/// The keys and records of one log.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Keys(Option<Box<Tables>>);

impl Keys {
    pub(super) fn key_bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |tables| tables.keys.offsets.len() * KEY_BYTES)
    }

    pub(super) fn record_bytes(&self) -> usize {
        self.0
            .as_ref()
            .map_or(0, |tables| tables.records.by_publisher.len() * RECORD_BYTES + tables.records.runs * RUN_BYTES)
    }

    pub(super) fn find(&self, key: u128) -> Option<u64> {
        self.0.as_ref()?.keys.offsets.get(&key).copied()
    }

    /// Decides about a batch with strict keys. `key` is the digest of its ordinary key.
    pub(super) fn verdict(&self, strict: &StrictKeys, key: Option<u128>, now: Time) -> Verdict {
        let Some(tables) = self.0.as_deref() else { return strict.verdict(None, None, None) };
        let by_key = key.filter(|_| strict.needs_key_lookup()).and_then(|key| self.find(key));
        match &strict.numbered {
            Some(numbered) => {
                let record = tables.records.by_publisher.get(&numbered.publisher).map(|entry| &entry.record);
                strict.verdict(record, by_key, tables.records.evicted.age_ms(now))
            }
            None => strict.verdict(None, by_key, tables.keys.evicted.age_ms(now)),
        }
    }

    /// When [`Keys::expire`] has something to do.
    pub(super) fn next_expiry(&self) -> Option<Time> {
        self.0.as_ref()?.next_expiry()
    }

    pub(super) fn record(&mut self, key: u128, offset: u64, now: Time) {
        let table = &mut self.0.get_or_insert_default().keys;
        if table.offsets.insert(key, offset).is_some() {
            // The primary had evicted the key, and this replica had not.
            table.ages.retain(|(_, known)| *known != key);
        }
        table.ages.push_back((now, key));
    }

    /// Records the numbered keys of a batch that ends at the offset `last`.
    pub(super) fn record_numbered(&mut self, keys: &NumberedKeys, last: u64, now: Time) {
        self.0.get_or_insert_default().records.update(keys.publisher, now, |record| record.insert(keys, last));
    }

    /// Removes what has expired, and evicts what exceeds [`KEYS_MAX`].
    #[inline]
    pub(super) fn expire(&mut self, now: Time) {
        let Some(tables) = self.0.as_deref_mut() else { return };
        tables.expire(now);
        if tables.next_expiry().is_none_or(|expiry| expiry <= now) {
            self.0 = None;
        }
    }

    pub(super) fn evict_key(&mut self) {
        if let Some(tables) = self.0.as_deref_mut() {
            tables.keys.evict();
        }
    }

    pub(super) fn evict_record(&mut self) {
        if let Some(tables) = self.0.as_deref_mut() {
            tables.records.evict();
        }
    }

    /// The idempotency keys, for a transfer.
    pub(super) fn export(&self) -> Vec<Key> {
        let export = |&(since, key): &(Time, u128)| Key { key, offset: self.find(key).unwrap_or_default(), since };
        self.0.iter().flat_map(|tables| &tables.keys.ages).map(export).collect()
    }

    /// Everything else, in parts of at most `part_max` records.
    pub(crate) fn export_records(&self, now: Time, part_max: usize) -> Vec<RecordsPart> {
        let Some(Tables { keys, records }) = self.0.as_deref() else { return Vec::new() };
        let mut unsent = records.by_publisher.iter().peekable();
        let mut parts = Vec::new();
        let has_evicted = keys.evicted.0.is_some() || records.evicted.0.is_some();
        while unsent.peek().is_some() || has_evicted && parts.is_empty() {
            let sent = unsent.by_ref().take(part_max.max(1)).map(|(publisher, entry)| SentRecord {
                publisher: *publisher,
                age_ms: age_ms(entry.used, now),
                record: entry.record.clone(),
            });
            parts.push(RecordsPart {
                evicted_key_age_ms: keys.evicted.age_ms(now),
                evicted_record_age_ms: records.evicted.age_ms(now),
                records: sent.collect(),
            });
        }
        parts
    }

    pub(crate) fn import_records(&mut self, part: RecordsPart, now: Time) {
        let time = |age_ms| now - Duration::from_millis(age_ms);
        let tables = self.0.get_or_insert_default();
        tables.keys.evicted = Evicted(part.evicted_key_age_ms.map(time));
        tables.records.evicted = Evicted(part.evicted_record_age_ms.map(time));
        for SentRecord { publisher, age_ms, record } in part.records {
            tables.records.update(publisher, time(age_ms), |known| *known = record);
        }
    }
}
