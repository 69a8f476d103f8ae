//! Detects a client's retried publish, so that its messages are stored only once. There are two kinds of idempotency keys. An ordinary key
//! is remembered by its digest. A *numbered* key is a publisher id with a sequence number, and one *record* per publisher covers all its
//! numbers.
//!
//! Each kind has its own table and limits, so that neither displaces the other. A node can hold millions of logs, so a log without
//! either has no allocation for them.

use std::time::Duration;

use wrs_storage::protocol::{ImportedKey, ImportedState, KEY_AGE_MS, KEYS_MAX, NumberedKeys, StrictKeys, Verdict};

use super::key_table::KeyTable;
use super::record_table::RecordTable;
use crate::base::time::{Time, earlier};
use crate::peer_message::records::{RecordsPart, SentRecord};
use crate::peer_message::{Key, LINK_LIST_MAX};

pub(super) const KEY_AGE_MAX: Duration = Duration::from_millis(KEY_AGE_MS);
const _: () = assert!(KEYS_MAX < LINK_LIST_MAX, "a transfer has all keys in one list");

fn age_ms(time: Time, now: Time) -> u64 {
    u64::try_from(now.since(time).as_millis()).unwrap_or(u64::MAX)
}

/// The latest time of use among the entries that a table has evicted before they expired.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Evicted(Option<Time>);

impl Evicted {
    fn note(&mut self, used: Option<Time>) {
        self.0 = self.0.max(used);
    }

    fn age_ms(self, now: Time) -> Option<u64> {
        self.0.map(|used| age_ms(used, now))
    }

    fn expiry(self) -> Option<Time> {
        self.0.map(|used| used + KEY_AGE_MAX)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Tables {
    /// `None` while there are no keys. The official client libraries use only numbered keys.
    keys: Option<Box<KeyTable>>,
    records: RecordTable,
    evicted_key: Evicted,
    evicted_record: Evicted,
}

impl Tables {
    fn oldest_key(&self) -> Option<Time> {
        self.keys.as_ref()?.oldest()
    }

    fn remove_oldest_key(&mut self) -> Option<Time> {
        let used = self.keys.as_mut()?.remove_oldest();
        self.keys.take_if(|keys| keys.oldest().is_none());
        used
    }

    fn evict_key(&mut self) {
        let used = self.remove_oldest_key();
        self.evicted_key.note(used);
    }

    fn evict_record(&mut self) {
        self.evicted_record.note(self.records.remove_oldest());
    }

    fn next_expiry(&self) -> Option<Time> {
        let entry = earlier(self.oldest_key(), self.records.oldest()).map(|used| used + KEY_AGE_MAX);
        // The time of an eviction matters for as long as the evicted entry would have lasted.
        entry.or_else(|| self.evicted_key.expiry().max(self.evicted_record.expiry()))
    }

    fn expire(&mut self, now: Time) {
        let has_expired = |used: Time| used + KEY_AGE_MAX <= now;
        while self.oldest_key().is_some_and(has_expired) {
            self.remove_oldest_key();
        }
        while self.keys.as_ref().is_some_and(|keys| keys.len() > KEYS_MAX) {
            self.evict_key();
        }
        while self.records.oldest().is_some_and(has_expired) {
            self.records.remove_oldest();
        }
        while self.records.len() > KEYS_MAX {
            self.evict_record();
        }
    }
}

/// The keys and records of one log.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Keys(Option<Box<Tables>>);

impl Keys {
    fn key_table(&self) -> Option<&KeyTable> {
        self.0.as_ref()?.keys.as_deref()
    }

    pub(super) fn key_bytes(&self) -> usize {
        self.key_table().map_or(0, KeyTable::bytes)
    }

    pub(super) fn record_bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |tables| tables.records.bytes())
    }

    /// The memory that remains after all keys and records are evicted.
    pub(super) fn fixed_bytes(&self) -> usize {
        self.0.as_deref().map_or(0, size_of_val)
    }

    pub(super) fn find(&self, key: u128) -> Option<u64> {
        self.key_table()?.find(key)
    }

    /// Decides whether a batch is new or a retry. With strict keys, the verdict is `Unknown` if an earlier attempt may have been forgotten.
    /// `key` is the digest of its ordinary key.
    pub(super) fn verdict(&self, strict: &StrictKeys, key: Option<u128>, now: Time) -> Verdict {
        let Some(tables) = self.0.as_deref() else { return strict.verdict(None, None, None) };
        let by_key = key.filter(|_| strict.needs_key_lookup()).and_then(|key| self.find(key));
        match &strict.numbered {
            Some(numbered) => {
                let record = tables.records.get(numbered.publisher);
                strict.verdict(record, by_key, tables.evicted_record.age_ms(now))
            }
            None => strict.verdict(None, by_key, tables.evicted_key.age_ms(now)),
        }
    }

    /// When [`Keys::expire`] has something to do.
    pub(super) fn next_expiry(&self) -> Option<Time> {
        self.0.as_ref()?.next_expiry()
    }

    pub(super) fn record(&mut self, key: u128, offset: u64, now: Time) {
        self.0.get_or_insert_default().keys.get_or_insert_default().insert(Key { key, offset, since: now });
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
            tables.evict_key();
        }
    }

    pub(super) fn evict_record(&mut self) {
        if let Some(tables) = self.0.as_deref_mut() {
            tables.evict_record();
        }
    }

    /// The idempotency keys, for a transfer.
    pub(super) fn export(&self) -> Vec<Key> {
        self.key_table().into_iter().flat_map(KeyTable::iter).copied().collect()
    }

    /// The keys and the records, for the store on disk.
    pub(crate) fn to_import(&self, now: Time) -> ImportedState {
        let key = |key: &Key| ImportedKey { digest: key.key, offset: key.offset, age_ms: age_ms(key.since, now) };
        let records = self.0.iter().flat_map(|tables| tables.records.iter());
        ImportedState {
            keys: self.key_table().into_iter().flat_map(KeyTable::iter).map(key).collect(),
            records: records.map(|entry| (entry.publisher, entry.record.clone())).collect(),
            ..ImportedState::default()
        }
    }

    /// The records and the eviction times, for a transfer, in parts of at most `part_max` records.
    pub(crate) fn export_records(&self, now: Time, part_max: usize) -> Vec<RecordsPart> {
        let Some(Tables { records, evicted_key, evicted_record, .. }) = self.0.as_deref() else { return Vec::new() };
        let mut unsent = records.iter().peekable();
        let mut parts = Vec::new();
        let has_evicted = evicted_key.0.is_some() || evicted_record.0.is_some();
        while unsent.peek().is_some() || has_evicted && parts.is_empty() {
            let sent = unsent.by_ref().take(part_max.max(1)).map(|entry| SentRecord {
                publisher: entry.publisher,
                age_ms: age_ms(entry.used, now),
                record: entry.record.clone(),
            });
            parts.push(RecordsPart {
                evicted_key_age_ms: evicted_key.age_ms(now),
                evicted_record_age_ms: evicted_record.age_ms(now),
                records: sent.collect(),
            });
        }
        parts
    }

    pub(crate) fn import_records(&mut self, part: RecordsPart, now: Time) {
        let time = |age_ms| now - Duration::from_millis(age_ms);
        let tables = self.0.get_or_insert_default();
        tables.evicted_key = Evicted(part.evicted_key_age_ms.map(time));
        tables.evicted_record = Evicted(part.evicted_record_age_ms.map(time));
        for SentRecord { publisher, age_ms, record } in part.records {
            tables.records.update(publisher, time(age_ms), |known| *known = record);
        }
    }
}
