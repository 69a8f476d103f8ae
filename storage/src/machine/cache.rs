//! A write-back cache of each channel's header and idempotency keys, so that an ordinary append reads nothing from the disk. Replicas must
//! agree, so no result depends on what is cached.

use std::collections::HashMap;

use super::header::Header;
use super::header_row;
use super::key_log::KeyLog;
use super::map::{Map, Result};
use super::spans::Spans;
use crate::protocol::ChannelKey;

/// The memory of the cached channels. One takes about 680 bytes, and 2 more for each idempotency key.
pub(super) const CHANNEL_BYTES_MAX: usize = 124 << 20;
/// A flush evicts the channels that have had no write and no timer for this long.
const IDLE_MS: u64 = 300_000;

/// The state of a channel that is kept in memory.
pub(super) struct Channel {
    pub(super) header: Header,
    pub(super) key_log: KeyLog,
    pub(super) spans: Spans,
}

struct Slot {
    key: ChannelKey,
    channel: Channel,
    /// The log time of its last use.
    used: u64,
    is_changed: bool,
}

impl Slot {
    fn bytes(&self) -> usize {
        size_of::<Slot>() + self.channel.key_log.heap_bytes() + self.channel.spans.heap_bytes()
    }

    fn write(&mut self, map: &mut dyn Map) -> Result<()> {
        if std::mem::take(&mut self.is_changed) {
            header_row::write(map, self.key, &self.channel.header, &self.channel.key_log)?;
        }
        Ok(())
    }
}

pub(super) struct HeaderCache {
    slots: Vec<Slot>,
    /// Each channel's index in `slots`. Nothing iterates over it, so its hash order does not change a seeded run.
    indexes: HashMap<ChannelKey, usize>,
    bytes: usize,
    bytes_max: usize,
    /// The state of the generator that picks what to evict.
    random: u64,
}

impl HeaderCache {
    pub(super) fn new(bytes_max: usize) -> Self {
        HeaderCache { slots: Vec::new(), indexes: HashMap::new(), bytes: 0, bytes_max, random: 0 }
    }

    #[cfg(test)]
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn get(&self, map: &dyn Map, key: ChannelKey) -> Result<Header> {
        match self.indexes.get(&key).and_then(|index| self.slots.get(*index)) {
            Some(slot) => Ok(slot.channel.header),
            None => Ok(header_row::read(map, key)?.0),
        }
    }

    /// Calls `change` on a channel at the log time `time`. `change` returns its result, and whether it has changed the header.
    pub(super) fn update<T>(
        &mut self,
        map: &mut dyn Map,
        key: ChannelKey,
        time: u64,
        change: impl FnOnce(&mut dyn Map, &mut Channel) -> Result<(T, bool)>,
    ) -> Result<T> {
        let slot = match self.indexes.get(&key).and_then(|index| self.slots.get_mut(*index)) {
            Some(slot) => {
                self.bytes -= slot.bytes();
                slot
            }
            None => {
                let (header, key_log) = header_row::read(map, key)?;
                let channel = Channel { header, key_log, spans: Spans::default() };
                self.indexes.insert(key, self.slots.len());
                self.slots.push_mut(Slot { key, channel, used: time, is_changed: false })
            }
        };
        let (result, is_changed) = change(map, &mut slot.channel)?;
        // A key can replace another one without changing the header.
        slot.is_changed |= is_changed || slot.channel.key_log.len() > 0;
        slot.used = time;
        self.bytes += slot.bytes();
        while self.bytes > self.bytes_max && self.slots.len() > 1 {
            // Unlike LRU, random eviction still gets hits when more channels than fit are used in a cycle.
            self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            self.evict(map, (self.random >> 33) as usize % self.slots.len())?;
        }
        Ok(result)
    }

    fn evict(&mut self, map: &mut dyn Map, index: usize) -> Result<()> {
        let mut evicted = self.slots.swap_remove(index);
        self.indexes.remove(&evicted.key);
        if let Some(moved) = self.slots.get(index) {
            self.indexes.insert(moved.key, index);
        }
        self.bytes -= evicted.bytes();
        evicted.write(map)
    }

    /// Writes the changed headers, and evicts the channels that are idle at the log time `time`.
    pub(super) fn flush(&mut self, map: &mut dyn Map, time: u64) -> Result<()> {
        // The map inserts faster in the order of its keys.
        let mut changed: Vec<_> =
            self.slots.iter_mut().filter(|slot| slot.is_changed).map(|slot| (slot.key, slot)).collect();
        changed.sort_unstable_by_key(|(key, _)| *key);
        for (_, slot) in changed {
            slot.write(map)?;
        }
        for index in (0..self.slots.len()).rev() {
            if self.slots.get(index).is_some_and(|slot| time.saturating_sub(slot.used) > IDLE_MS) {
                self.evict(map, index)?;
            }
        }
        self.slots.shrink_to(2 * self.slots.len());
        self.indexes.shrink_to(2 * self.slots.len());
        Ok(())
    }
}
