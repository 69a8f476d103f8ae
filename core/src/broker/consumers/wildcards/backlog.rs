//! The messages and events that wait for this shard's wildcard subscribers, in the order in which they are delivered.
//!
//! A flow control *window* limits the unprocessed bytes sent to a shard. The backlog counts towards the window that this shard has for
//! sending to itself. While that window is full, senders get no credit and primaries commit nothing that matches, so publishers are paused
//! as they are for a slow shard.

use std::collections::VecDeque;

use crate::base::id::ConnId;
use crate::base::name::ChannelName;
use crate::broker::bus::Bus;
use crate::broker::bus::interface::{Key, MatchedContent, MatchedItem, Publication, WildcardEvent};
use crate::client_memory::Charge;
use crate::peer_message::PeerId;

/// The approximate memory of an entry, apart from its messages.
const ENTRY_BYTES: usize = 192;
/// The backlog overflows at this many times the size of a window. Durable messages and removals have no backpressure.
const WINDOWS_MAX: usize = 4;
/// The backlog never overflows below this many bytes.
const BYTES_MIN: usize = 256 << 10;

#[derive(Debug)]
pub(super) enum Entry {
    /// For all subscribers of this pattern.
    Matched(ChannelName, MatchedItem),
    /// For one subscriber, with the number of its snapshot restarts when the event was queued.
    Event(Key, u32, WildcardEvent),
}

impl Entry {
    /// The size of its messages.
    pub(super) fn frame_bytes(&self) -> usize {
        match self {
            Entry::Matched(_, MatchedItem { content: MatchedContent::Messages(_, batch), .. }) => batch.frames.len(),
            Entry::Event(.., WildcardEvent::Latest(values)) => {
                values.iter().map(|(_, batch)| ENTRY_BYTES + batch.frames.len()).sum()
            }
            Entry::Matched(..) | Entry::Event(..) => 0,
        }
    }

    fn bytes(&self) -> usize {
        ENTRY_BYTES + self.frame_bytes()
    }
}

#[derive(Debug, Default)]
pub(super) struct Backlog {
    entries: VecDeque<Entry>,
    /// The position of the first entry. Positions are not reused.
    first: u64,
    bytes: usize,
    /// The size of the entries that were taken since [`Backlog::release`].
    taken: usize,
    charge: Option<Charge>,
}

/// The shard's window to itself, if it is full.
pub(super) fn full_window(bus: &Bus) -> Option<PeerId> {
    Some(PeerId::Shard(bus.shard())).filter(|own| bus.router.windows.is_full(*own))
}

impl Backlog {
    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Whether it must be emptied before it takes another message.
    pub(super) fn is_overflowing(&self, bus: &Bus) -> bool {
        self.bytes > BYTES_MIN
            && (self.bytes > WINDOWS_MAX * bus.config.peer_window_bytes
                || !bus.env.memory.has_room_for_subscriptions(0))
    }

    pub(super) fn push(&mut self, bus: &mut Bus, entry: Entry) {
        self.bytes += entry.bytes();
        self.charge.get_or_insert_with(|| bus.env.memory.empty_charge()).resize(self.bytes);
        bus.router.windows.sent(PeerId::Shard(bus.shard()), entry.bytes());
        self.entries.push_back(entry);
    }

    /// The position that the next entry gets.
    pub(super) fn end(&self) -> u64 {
        self.first + self.entries.len() as u64
    }

    /// Records the connection that has published the messages at a position, if they still wait.
    pub(super) fn set_publisher(&mut self, position: u64, conn: ConnId) {
        let entry = position.checked_sub(self.first).and_then(|index| self.entries.get_mut(index as usize));
        if let Some(Entry::Matched(_, MatchedItem { content: MatchedContent::Messages(publisher, _), .. })) = entry {
            *publisher = Some(Publication::Connection(conn));
        }
    }

    /// Removes the first entry. Call [`Backlog::release`] after a series of these calls.
    pub(super) fn pop(&mut self) -> Option<Entry> {
        let entry = self.entries.pop_front()?;
        self.first += 1;
        self.bytes -= entry.bytes();
        self.taken += entry.bytes();
        Some(entry)
    }

    /// Frees the memory and the window of the entries that were taken.
    pub(super) fn release(&mut self, bus: &mut Bus) {
        if self.taken > 0 {
            bus.give_credit([(PeerId::Shard(bus.shard()), std::mem::take(&mut self.taken))]);
        }
        if self.is_empty() {
            *self = Backlog { first: self.first, ..Backlog::default() };
        } else if let Some(charge) = &mut self.charge {
            charge.resize(self.bytes);
        }
    }
}
