//! Memory accounting and eviction order for a shard's in-memory histories. Besides messages, a history holds three things that detect
//! retries: idempotency *keys*, a *record* of each publisher's numbered keys, and the batch numbers of each shard (*sender counters*).
//!
//! Messages, idempotency keys and the records of publishers are evicted from the history that has the most. Messages are guaranteed
//! half of the limit, keys a quarter and records an eighth, so none can displace the others. Sender counters are never evicted,
//! because that would allow duplicates.

use std::collections::BTreeSet;

use crate::base::id::ChannelId;

/// The average memory of one history in a [`BySize`], whose nodes are not full.
pub(super) const INDEX_ENTRY_BYTES: usize = 48;

/// Bytes of memory, by kind.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Footprint {
    pub(super) messages: usize,
    pub(super) keys: usize,
    pub(super) records: usize,
    /// Sender counters, and whatever else cannot be evicted.
    pub(super) senders: usize,
}

impl Footprint {
    pub(super) fn total(self) -> usize {
        self.messages + self.keys + self.records + self.senders
    }
}

/// What to evict next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Victim {
    Key(ChannelId),
    Record(ChannelId),
    Messages(ChannelId),
}

/// Non-empty histories, indexed by the base-2 logarithm of a size, so that most changes need no reordering.
#[derive(Debug, Default)]
struct BySize(Vec<BTreeSet<ChannelId>>);

impl BySize {
    #[inline]
    fn resize(&mut self, channel: ChannelId, before: usize, after: usize) {
        let (before, after) = (before.checked_ilog2(), after.checked_ilog2());
        if before != after {
            before.and_then(|class| self.class(class)).map(|channels| channels.remove(&channel));
            after.and_then(|class| self.class(class)).map(|channels| channels.insert(channel));
        }
    }

    fn class(&mut self, class: u32) -> Option<&mut BTreeSet<ChannelId>> {
        self.0.resize_with(self.0.len().max(class as usize + 1), BTreeSet::new);
        self.0.get_mut(class as usize)
    }

    fn largest(&self) -> Option<ChannelId> {
        self.0.iter().rev().find_map(BTreeSet::last).copied()
    }
}

/// The memory usage of all histories of a shard.
#[derive(Debug, Default)]
pub(super) struct Usage {
    sum: Footprint,
    by_messages: BySize,
    by_keys: BySize,
    by_records: BySize,
    /// Histories with only uncommitted messages. They are excluded from `by_messages` until they change.
    pinned: BTreeSet<ChannelId>,
}

impl Usage {
    pub(super) fn bytes(&self) -> usize {
        self.sum.total()
    }

    /// Records a change in a history's footprint.
    pub(super) fn update(&mut self, channel: ChannelId, before: Footprint, after: Footprint) {
        self.sum = Footprint {
            messages: (self.sum.messages + after.messages).saturating_sub(before.messages),
            keys: (self.sum.keys + after.keys).saturating_sub(before.keys),
            records: (self.sum.records + after.records).saturating_sub(before.records),
            senders: (self.sum.senders + after.senders).saturating_sub(before.senders),
        };
        let listed = if self.pinned.remove(&channel) { 0 } else { before.messages };
        self.by_messages.resize(channel, listed, after.messages);
        self.by_keys.resize(channel, before.keys, after.keys);
        self.by_records.resize(channel, before.records, after.records);
    }

    /// Records that a history currently has no evictable message.
    pub(super) fn pin(&mut self, channel: ChannelId, footprint: Footprint) {
        self.by_messages.resize(channel, footprint.messages, 0);
        self.pinned.insert(channel);
    }

    pub(super) fn pinned(&self) -> Vec<ChannelId> {
        self.pinned.iter().copied().collect()
    }

    /// Returns what to evict to fit into `limit` bytes, or `None` if eviction is unnecessary or impossible.
    pub(super) fn victim(&self, limit: usize) -> Option<Victim> {
        if self.bytes() <= limit {
            None
        } else if self.sum.records > limit / 8 {
            self.by_records.largest().map(Victim::Record)
        } else if self.sum.keys > limit / 4 {
            self.by_keys.largest().map(Victim::Key)
        } else if self.sum.messages > limit / 2 {
            self.by_messages.largest().map(Victim::Messages)
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn channel(number: u128) -> ChannelId {
        ChannelId::from_bits(number, 4)
    }

    fn usage(histories: &[(usize, usize, usize)]) -> Usage {
        let mut usage = Usage::default();
        for (number, (messages, keys, senders)) in (0..).zip(histories.iter().copied()) {
            usage.update(channel(number), Footprint::default(), Footprint { messages, keys, records: 0, senders });
        }
        usage
    }

    #[test]
    fn neither_keys_nor_counters_displace_messages() {
        assert_eq!(usage(&[(100, 0, 0), (0, 900, 0)]).victim(1_000), None);
        assert_eq!(usage(&[(200, 0, 0), (0, 900, 0)]).victim(1_000), Some(Victim::Key(channel(1))));
        assert_eq!(usage(&[(800, 0, 0), (10, 250, 0)]).victim(1_000), Some(Victim::Messages(channel(0))));
        assert_eq!(usage(&[(500, 0, 0), (0, 0, 5_000)]).victim(1_000), None);
    }

    #[test]
    fn histories_with_nothing_to_evict_are_not_visited() {
        let mut usage = usage(&[(600, 0, 0), (2_000, 0, 0), (0, 0, 128), (0, 0, 128)]);
        assert_eq!(usage.by_messages.0.iter().flatten().count(), 2);
        let large = Footprint { messages: 2_000, ..Footprint::default() };
        usage.pin(channel(1), large);
        assert_eq!(usage.victim(1_000), Some(Victim::Messages(channel(0))));
        usage.update(channel(1), large, large);
        assert_eq!(usage.victim(1_000), Some(Victim::Messages(channel(1))));
    }
}
