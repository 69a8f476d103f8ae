//! Deduplicates retried publishes that have *numbered keys*: a publisher id and a sequence number. There is one *record* per publisher and
//! channel, with the sequences that may still be retried. A key's *floor* is the lowest sequence that its publisher may still retry.
//!
//! A publisher has one row of its own, which is cached. That row holds the record of the channel that the publisher has used last, and its
//! highest sequence on any channel. A record gets a separate row only when its publisher switches to another channel. So a publisher that
//! stays on one channel touches no row. One that switches writes one row, and reads none unless it has unconfirmed messages or retries.
//!
//! No log entry removes these rows. They count as absent once they have expired, and the store drops them when it merges. They are
//! not charged, because a message must never be refused for its key. An append leaves at most two of them, for five minutes.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use serde::{Deserialize, Serialize};

use super::clock::after;
use super::keys::{Key, Space};
use super::map::{Map, Result};
use super::rows;
use crate::protocol::{ChannelKey, KEY_AGE_MS, NumberedKeys, PublisherRecord};

/// The memory of the cached publishers, which is enough for about 80,000.
pub(super) const PUBLISHER_BYTES_MAX: usize = 16 << 20;
/// The approximate memory of a cached publisher, and of each run in its record.
const PUBLISHER_BYTES: usize = 160;
const RUN_BYTES: usize = 48;

/// Both kinds of rows start with `expires`, which [`expiry`] relies on.
#[derive(Default, Serialize, Deserialize)]
struct RecordRow {
    expires: u64,
    record: PublisherRecord,
}

/// A publisher's row expires with its newest record, so a publisher without this row has no record.
#[derive(Serialize, Deserialize)]
struct PublisherRow {
    latest: RecordRow,
    /// The channel of `latest`. That channel's own row is outdated, if it has one.
    channel: ChannelKey,
    /// No record has a higher sequence or floor.
    highest: u64,
}

struct Cached {
    row: PublisherRow,
    is_changed: bool,
}

impl Cached {
    fn bytes(&self) -> usize {
        PUBLISHER_BYTES + RUN_BYTES * self.row.latest.record.run_count()
    }

    fn write(&mut self, map: &mut dyn Map, publisher: u128) -> Result<()> {
        if std::mem::take(&mut self.is_changed) {
            rows::put(map, &publisher_key(publisher), &self.row, &[])?;
        }
        Ok(())
    }
}

fn publisher_key(publisher: u128) -> Key {
    Key::new(Space::Publishers).with_wide(publisher)
}

fn record_key(publisher: u128, channel: ChannelKey) -> Key {
    Key::new(Space::Records).with_wide(publisher).with(channel.0)
}

/// Returns the log time from which the machine treats a row as absent, or `None` if the row never expires. Rewriting a row never
/// lowers that time.
pub(crate) fn expiry(key: &[u8], value: &[u8]) -> Option<u64> {
    if !Space::Records.contains(key) && !Space::Publishers.contains(key) {
        return None;
    }
    let (expires, _) = rows::decode(key, value).ok()?;
    Some(expires)
}

/// All records, with a write-back cache of the publishers' own rows. No result depends on what is cached.
pub(super) struct Publishers {
    cached: BTreeMap<u128, Cached>,
    bytes: usize,
    bytes_max: usize,
}

impl Publishers {
    pub(super) fn new(bytes_max: usize) -> Self {
        Publishers { cached: BTreeMap::new(), bytes: 0, bytes_max }
    }

    /// Returns the publisher's record in a channel at the log time `now`, as far as it matters for these keys.
    pub(super) fn find(
        &mut self,
        map: &mut dyn Map,
        channel: ChannelKey,
        now: u64,
        keys: &NumberedKeys,
    ) -> Result<PublisherRecord> {
        let row = &self.load(map, keys.publisher)?.row;
        if now >= row.latest.expires {
            return Ok(PublisherRecord::default());
        }
        if row.channel == channel {
            return Ok(row.latest.record.clone());
        }

        // Keys above all earlier ones are new, and their floor discards whatever the record holds.
        let lowest = keys.sequences.iter().copied().fold(keys.floor, u64::min);
        if lowest > row.highest {
            return Ok(PublisherRecord::default());
        }
        let stored = rows::get::<RecordRow>(map, &record_key(keys.publisher, channel))?;
        // An expired row remains until the store drops it.
        let current = stored.filter(|stored| now < stored.expires);
        Ok(current.unwrap_or_default().record)
    }

    /// Stores the record that [`Publishers::find`] has returned, after the same keys were added to it.
    pub(super) fn insert(
        &mut self,
        map: &mut dyn Map,
        channel: ChannelKey,
        now: u64,
        keys: &NumberedKeys,
        record: PublisherRecord,
    ) -> Result<()> {
        let cached = self.load(map, keys.publisher)?;
        let old = &cached.row;
        let mut highest = keys.sequences.iter().copied().fold(keys.floor, u64::max);
        if now < old.latest.expires {
            highest = highest.max(old.highest);
            if old.channel != channel {
                rows::put(map, &record_key(keys.publisher, old.channel), &old.latest, &[])?;
            }
        }
        let old_bytes = cached.bytes();
        let latest = RecordRow { expires: after(now, KEY_AGE_MS), record };
        *cached = Cached { row: PublisherRow { latest, channel, highest }, is_changed: true };
        let new_bytes = cached.bytes();
        self.bytes = self.bytes + new_bytes - old_bytes;
        Ok(())
    }

    /// An unknown publisher gets a row that has expired.
    fn load(&mut self, map: &mut dyn Map, publisher: u128) -> Result<&mut Cached> {
        while self.bytes > self.bytes_max {
            // Publishers are random numbers, so evicting the neighbour is random eviction.
            let neighbour = self.cached.range(..publisher).next_back().or(self.cached.last_key_value());
            let Some((&victim, _)) = neighbour else {
                debug_assert!(false, "an empty cache counts {} bytes", self.bytes);
                break;
            };
            if let Some(mut evicted) = self.cached.remove(&victim) {
                self.bytes -= evicted.bytes();
                evicted.write(map, victim)?;
            }
        }
        match self.cached.entry(publisher) {
            Entry::Occupied(entry) => Ok(entry.into_mut()),
            Entry::Vacant(entry) => {
                let unknown = PublisherRow { latest: RecordRow::default(), channel: ChannelKey(0), highest: 0 };
                let row = rows::get(map, &publisher_key(publisher))?.unwrap_or(unknown);
                let cached = entry.insert(Cached { row, is_changed: false });
                self.bytes += cached.bytes();
                Ok(cached)
            }
        }
    }

    /// Writes the changed rows, and forgets those that have expired by `time`.
    pub(super) fn flush(&mut self, map: &mut dyn Map, time: u64) -> Result<()> {
        for (publisher, cached) in &mut self.cached {
            cached.write(map, *publisher)?;
        }
        self.cached.retain(|_, cached| time < cached.row.latest.expires);
        self.bytes = self.cached.values().map(Cached::bytes).sum();
        Ok(())
    }
}
