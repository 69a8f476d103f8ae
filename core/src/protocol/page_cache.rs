//! Large pages of messages or users in encoded form, shared by all readers of a shard that want the same page in the same encoding.
//!
//! A thousand long polls for one message therefore hold one response body, and a thousand stalled readers of one history hold one
//! copy of each page. An entry is evicted when no connection holds it any more, or when the cache is full.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;

use crate::api::{Excerpt, Response};
use crate::base::cursor::Cursor;
use crate::base::id::ChannelId;
use crate::client_memory::{Charge, ClientMemory};
use crate::codec::encoding::Encoding;
use crate::model::presence::{PresenceChange, PresencePart};
use crate::settings::Protocol;

/// Pages of fewer bytes are encoded for each reader.
pub(super) const SHARED_MIN: usize = 8 << 10;
/// The caches of all shards together may take this fraction of `WRS_CLIENT_MEMORY`, and each at least its newest page.
const SHARE: usize = 8;
/// How often unused entries are evicted.
pub(super) const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// Identifies a page and its encoding. The messages at a cursor never change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum PageKey {
    /// The messages after a cursor, for a stream or a WebSocket.
    Stream(Cursor, Encoding),
    /// A page for a multiplexed connection whose adapter encodes its messages. An event stream has the index of the channel
    /// and its `id` before the page, because it repeats the cursors of all its channels with each message.
    Multiplexed { before: Cursor, encoding: Encoding, label: String, id: Option<(usize, Bytes)> },
    /// A part of a presence list. Equal users are mostly the same allocation, so comparing them is fast.
    Presence(Encoding, PresencePart),
    /// A page for the clients of a listener.
    Listener(Protocol, Cursor),
    /// A JSON response with messages of a history, and its field `evicted`.
    Json(Excerpt, u64),
    /// A JSON response like `Json`, with the end of a closed stream.
    ClosedJson(Excerpt, u64),
    /// A JSON response with these frames of a channel without a history, received at this time.
    Live(u64, Bytes),
}

/// A page's channel, offset, and length before it is encoded.
type Slot = (ChannelId, u64, usize);

#[derive(Debug)]
struct Entry {
    key: PageKey,
    encoded: Response,
}

impl Entry {
    fn bytes(&self) -> usize {
        let source = match &self.key {
            PageKey::Live(_, frames) => frames.len(),
            // Changes may hold the last references to their states.
            PageKey::Presence(_, part @ PresencePart::Changes(_)) => {
                part.len() * size_of::<PresenceChange>() + part.text_bytes()
            }
            PageKey::Presence(_, part) => part.len() * size_of::<PresenceChange>(),
            _ => 0,
        };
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
}

impl PageCache {
    pub(super) fn new(memory: &ClientMemory, shards: u16) -> Self {
        let bytes_max = memory.limit() / SHARE / usize::from(shards.max(1));
        let (entries, ages) = Default::default();
        PageCache { entries, ages, charge: memory.empty_charge(), bytes_max }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.ages.is_empty()
    }

    /// Returns the encoded page, and the number of bytes that had to be encoded for this call.
    pub(super) fn get_or_insert(
        &mut self,
        channel: ChannelId,
        length: usize,
        key: PageKey,
        encode: impl FnOnce() -> Response,
    ) -> (Response, usize) {
        let offset = match &key {
            PageKey::Stream(before, _)
            | PageKey::Multiplexed { before, .. }
            | PageKey::Listener(_, before)
            | PageKey::Json(Excerpt { before, .. }, _)
            | PageKey::ClosedJson(Excerpt { before, .. }, _) => before.offset,
            PageKey::Live(time, _) => *time,
            PageKey::Presence(_, part) => part.len() as u64,
        };
        let slot = (channel, offset, length);
        if let Some(entry) = self.entries.get(&slot).and_then(|entries| entries.iter().find(|entry| entry.key == key)) {
            return (entry.encoded.clone(), 0);
        }
        let encoded = encode();
        if length >= SHARED_MIN {
            self.insert(slot, Entry { key, encoded: encoded.clone() });
        }
        let bytes = encoded.body.len();
        (encoded, bytes)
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

    /// Evicts the pages that no connection holds.
    pub(super) fn evict_unused(&mut self) {
        for _ in 0..self.ages.len() {
            if let Some((slot, entry)) = self.pop_oldest().filter(|(_, entry)| !entry.encoded.body.is_unique()) {
                self.insert(slot, entry);
            }
        }
    }
}
