//! Large pages of messages in encoded form, shared by all readers of a shard that want the same page in the same encoding.
//!
//! A thousand long polls for one message therefore hold one response body, and a thousand stalled readers of one history hold one
//! copy of each page. An entry is evicted when no connection holds it any more, or when the cache is full.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;

use super::{Shard, Wake};
use crate::base::cursor::Cursor;
use crate::base::id::ChannelId;
use crate::base::time::Time;
use crate::broker::encoding::Form;
use crate::client_memory::{Charge, ClientMemory};
use crate::rest::{Answer, Excerpt};

/// Pages of fewer bytes are encoded for each reader.
pub(super) const SHARED_MIN: usize = 8 << 10;
/// The caches of all shards together may take this fraction of `WRS_CLIENT_MEMORY`, and each at least its newest page.
const SHARE: usize = 8;
/// How often unused entries are evicted.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// Identifies a page and its encoding. The messages at a cursor never change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum PageKey {
    /// The messages after a cursor, for a stream or a WebSocket.
    Stream(Cursor, Form),
    /// A JSON response with messages of a history.
    Json(Excerpt),
    /// A JSON response with these frames of a channel without a history, received at this time.
    Live(u64, Bytes),
}

/// A page's channel, offset, and length before it is encoded.
type Slot = (ChannelId, u64, usize);

#[derive(Debug)]
struct Entry {
    key: PageKey,
    encoded: Answer,
}

impl Entry {
    fn bytes(&self) -> usize {
        let source = if let PageKey::Live(_, frames) = &self.key { frames.len() } else { 0 };
        self.encoded.body.len() + source
    }
}

/// The encoded pages of one shard.
#[derive(Debug)]
pub(super) struct PageCache {
    /// The entries of a slot, oldest first.
    entries: BTreeMap<Slot, VecDeque<Entry>>,
    /// The slot of each entry, oldest first.
    ages: VecDeque<Slot>,
    charge: Charge,
    bytes_max: usize,
    timer: Option<Time>,
}

impl PageCache {
    pub(super) fn new(memory: &ClientMemory, shards: u16) -> Self {
        let bytes_max = memory.limit() / SHARE / usize::from(shards.max(1));
        let (entries, ages) = Default::default();
        PageCache { entries, ages, charge: memory.empty_charge(), bytes_max, timer: None }
    }

    fn get(&self, slot: Slot, key: &PageKey) -> Option<&Answer> {
        self.entries.get(&slot)?.iter().find(|entry| entry.key == *key).map(|entry| &entry.encoded)
    }

    fn insert(&mut self, slot: Slot, entry: Entry) {
        self.charge.resize(self.charge.bytes() + entry.bytes());
        self.entries.entry(slot).or_default().push_back(entry);
        self.ages.push_back(slot);
        while self.charge.bytes() > self.bytes_max && self.ages.len() > 1 {
            self.pop_oldest();
        }
    }

    fn pop_oldest(&mut self) -> Option<(Slot, Entry)> {
        let slot = self.ages.pop_front()?;
        let entries = self.entries.get_mut(&slot)?;
        let entry = entries.pop_front()?;
        if entries.is_empty() {
            self.entries.remove(&slot);
        }
        self.charge.shrink(entry.bytes());
        Some((slot, entry))
    }

    fn evict_unused(&mut self) {
        for _ in 0..self.ages.len() {
            if let Some((slot, entry)) = self.pop_oldest().filter(|(_, entry)| !entry.encoded.body.is_unique()) {
                self.insert(slot, entry);
            }
        }
    }
}

impl Shard {
    /// Returns a page of `length` bytes of frames in encoded form, and the number of bytes that had to be encoded for this call.
    pub(super) fn encoded_page(
        &mut self,
        (channel, length): (ChannelId, usize),
        key: PageKey,
        encode: impl FnOnce(&mut Self) -> Answer,
    ) -> (Answer, usize) {
        let offset = match &key {
            PageKey::Stream(before, _) | PageKey::Json(Excerpt { before, .. }) => before.offset,
            PageKey::Live(time, _) => *time,
        };
        let slot = (channel, offset, length);
        if let Some(encoded) = self.page_cache.get(slot, &key) {
            return (encoded.clone(), 0);
        }
        let encoded = encode(self);
        if length >= SHARED_MIN {
            self.page_cache.insert(slot, Entry { key, encoded: encoded.clone() });
            self.schedule_page_cache(self.router.scribe.now);
        }
        let bytes = encoded.body.len();
        (encoded, bytes)
    }

    /// Evicts the pages that no connection holds.
    pub(super) fn page_cache_is_due(&mut self, now: Time) {
        self.page_cache.timer = None;
        self.page_cache.evict_unused();
        self.schedule_page_cache(now);
    }

    fn schedule_page_cache(&mut self, now: Time) {
        if self.page_cache.timer.is_none() && !self.page_cache.ages.is_empty() {
            self.timers.set(&mut self.page_cache.timer, Wake::PageCache, Some(now + SWEEP_INTERVAL));
        }
    }
}
