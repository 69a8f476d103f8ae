//! The last events of cache channels, within a limit in bytes and in time.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;

use crate::base::boxed_map::BoxedMap;
use crate::base::id::ChannelId;
use crate::base::time::Time;

/// How long an event is cached.
const TTL: Duration = Duration::from_secs(30 * 60);
/// The limit for the events that a node stores. Channels are spread evenly over its shards, and so is the limit.
const STORED_BYTES_MAX: usize = 64 << 20;
/// The limit for the copies that a node's shards keep of channels to which their own clients subscribe.
const COPIED_BYTES_MAX: usize = 16 << 20;
/// Approximate memory of an entry in addition to its frame.
const ENTRY_BYTES: usize = 256;

#[derive(Debug)]
struct Entry {
    /// When the event was published, in milliseconds since 1970.
    time: u64,
    expires: Time,
    frame: Bytes,
}

/// One shard's part of a node's limit.
#[derive(Clone, Copy, Debug)]
pub(super) struct CacheLimit {
    bytes: usize,
    /// Whether the newest event stays even if it alone exceeds the limit.
    keeps_newest: bool,
}

impl CacheLimit {
    /// For the node's store of last events.
    pub(super) fn store(shards: u16) -> Self {
        CacheLimit { bytes: STORED_BYTES_MAX / usize::from(shards.max(1)), keeps_newest: true }
    }

    /// For a shard's copies, which save it from querying the stores for each new subscriber.
    pub(super) fn copies(shards: u16) -> Self {
        CacheLimit { bytes: COPIED_BYTES_MAX / usize::from(shards.max(1)), keeps_newest: false }
    }
}

/// How much longer an event is cached that was published at `time`. Both arguments are in milliseconds since 1970.
pub(super) fn time_to_live(time: u64, now: u64) -> Duration {
    TTL.saturating_sub(Duration::from_millis(now.saturating_sub(time)))
}

/// One event per channel. The oldest is evicted first.
#[derive(Debug, Default)]
pub(super) struct EventCache {
    entries: BoxedMap<ChannelId, Entry>,
    by_expiry: BTreeSet<(Time, ChannelId)>,
    bytes: usize,
}

impl EventCache {
    /// Caches an event, unless a later one of its channel is cached.
    pub(super) fn insert(&mut self, now: Time, channel: ChannelId, time: u64, frame: &[u8], limit: CacheLimit) {
        self.insert_for(now, TTL, channel, time, frame, limit);
    }

    /// Like [`EventCache::insert`], for an event that has only `ttl` left.
    pub(super) fn insert_for(
        &mut self,
        now: Time,
        ttl: Duration,
        channel: ChannelId,
        time: u64,
        frame: &[u8],
        limit: CacheLimit,
    ) {
        if self.entries.get(&channel).is_some_and(|known| known.time > time) {
            return;
        }
        self.remove(channel);
        let size = frame.len() + ENTRY_BYTES;
        if size > limit.bytes && !limit.keeps_newest {
            return;
        }
        while let Some(&(expires, oldest)) = self.by_expiry.first()
            && (self.bytes + size > limit.bytes || expires <= now)
        {
            self.remove(oldest);
        }
        self.bytes += size;
        self.by_expiry.insert((now + ttl, channel));
        // Copied, because a slice would keep the whole receive buffer of a link alive.
        self.entries.insert(channel, Entry { time, expires: now + ttl, frame: Bytes::copy_from_slice(frame) });
    }

    pub(super) fn remove(&mut self, channel: ChannelId) {
        if let Some(old) = self.entries.remove(&channel) {
            self.by_expiry.remove(&(old.expires, channel));
            self.bytes -= old.frame.len() + ENTRY_BYTES;
        }
    }

    /// The publication time and the frame of a channel's last event.
    pub(super) fn get(&self, now: Time, channel: ChannelId) -> Option<(u64, Bytes)> {
        let entry = self.entries.get(&channel).filter(|entry| entry.expires > now)?;
        Some((entry.time, entry.frame.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn channel(n: u8) -> ChannelId {
        ChannelId::of_hash([n; 12])
    }

    #[test]
    fn the_latest_event_is_cached_until_it_expires() {
        let (mut cache, now) = (EventCache::default(), Time::from_millis(1));
        cache.insert(now, channel(1), 5, b"b", CacheLimit::store(1));
        cache.insert(now, channel(1), 4, b"a", CacheLimit::store(1));
        assert_eq!(cache.get(now, channel(1)), Some((5, Bytes::from_static(b"b"))), "the older event arrived later");
        assert_eq!((cache.get(now, channel(2)), cache.get(now + TTL, channel(1))), (None, None));
    }

    #[test]
    fn the_limits_hold_for_the_node_with_any_number_of_shards() {
        let frame = vec![0; 400 << 10];
        for shards in [1, 4, 64] {
            let (mut store, mut copies) = (EventCache::default(), EventCache::default());
            for n in 0..200 {
                store.insert(Time::from_millis(n.into()), channel(n), 1, &frame, CacheLimit::store(shards));
                copies.insert(Time::from_millis(n.into()), channel(n), 1, &frame, CacheLimit::copies(shards));
            }
            assert!(store.bytes * usize::from(shards) <= STORED_BYTES_MAX);
            assert!(copies.bytes * usize::from(shards) <= COPIED_BYTES_MAX);
            let has = |n| store.get(Time::from_millis(200), channel(n)).is_some();
            assert_eq!((has(0), has(199)), (false, true), "the oldest is evicted first");
        }
    }

    #[test]
    fn an_event_larger_than_a_shards_part_is_stored_but_not_copied() {
        let (mut store, mut copies, now) = (EventCache::default(), EventCache::default(), Time::ZERO);
        for frame in [vec![1], vec![2; 1 << 20]] {
            store.insert(now, channel(1), 1, &frame, CacheLimit::store(64));
            copies.insert(now, channel(1), 1, &frame, CacheLimit::copies(64));
        }
        assert_eq!(store.get(now, channel(1)).map(|(_, frame)| frame.len()), Some(1 << 20));
        assert_eq!(copies.get(now, channel(1)), None, "the outdated copy is removed");
    }
}
