//! What channels keep of their messages, so that readers resume exactly where they were.
//!
//! While a channel is served, two shards of two nodes have a [copy](struct@Copy) of its history: its *home* and its *heir*, the first and the
//! second in the order in which the nodes would serve it. The home numbers each message and gives it to the heir before anybody
//! hears of it. They differ only by what is on its way from one to the other, and nobody has seen that yet. So if either node dies,
//! the other has all that anybody has seen. A node alone has one copy and no heir.
//!
//! | room | what is in it |
//! |---|---|
//! | `copy` | messages with their numbers, and what is needed to know one that is sent again |
//! | `usage`, `budget` | memory: what a shard evicts at its limit, and how the shards of a node share `WRS_HISTORY_MEMORY` |
//! | `replication` | whether all histories of the cluster have their copies in the current epoch |
//! | `notice` | what shards and nodes tell each other about memory and replication |
//! | `keeper` | what the home does with its copy in one epoch: first get it where it belongs, then serve |
//! | `outgoing` | at the senders' shard: messages until their home has confirmed them |
//! | `reading` | at the readers' shard: how far they are, and who gets messages as they come |
//!
//! Nothing here sends anything. `shard/history.rs` is where these rooms meet.

mod budget;
mod copy;
mod keeper;
mod notice;
mod outgoing;
mod reading;
mod replication;
mod usage;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::base::id::{ChannelId, Life, ShardId};
use crate::base::time::Time;

pub(crate) use budget::Budget;
pub(crate) use notice::Notice;
pub(crate) use replication::{ClusterReplication, ShardReplication};
use usage::{Footprint, Usage, Victim};

pub use copy::{Copy, Origin, Run, Seen};
pub use keeper::{Keeper, Numbered, Repeat, Stage};
pub use outgoing::{Batch, Outgoing};
pub use reading::{Apart, Reading, Standing};

/// A shard of a node in one life.
pub type Place = (Life, ShardId);

/// A copy on its way to another shard.
#[derive(Clone, Copy, Debug)]
pub struct Move {
    /// To whom.
    pub to: Place,
    /// Whose history.
    pub channel: ChannelId,
    /// The number of the last message that was sent; `None` before the first piece.
    pub sent: Option<u64>,
}

/// The histories of one shard.
#[derive(Debug)]
pub struct Histories {
    /// Of channels that have their home or their heir here, or had it until the others have what they need.
    pub copies: BTreeMap<ChannelId, Copy>,
    /// Of channels that have their home here, once there was a question about them.
    pub keepers: BTreeMap<ChannelId, Keeper>,
    /// Copies that are arriving piece by piece.
    pub arriving: BTreeMap<ChannelId, Copy>,
    /// Copies that are leaving, one after another.
    pub moving: VecDeque<Move>,
    /// Channels whose home waits until a reader's shard has dealt with what it was sent.
    pub stalled: BTreeSet<ChannelId>,
    usage: Usage,
    bytes_max: usize,
    /// Idempotency keys that were evicted since the last [`Histories::take_evicted_keys`].
    evicted_keys: u64,
}

impl Histories {
    /// None yet. Together they take about `bytes_max` bytes at most.
    pub fn new(bytes_max: usize) -> Self {
        Histories {
            copies: BTreeMap::new(),
            keepers: BTreeMap::new(),
            arriving: BTreeMap::new(),
            moving: VecDeque::new(),
            stalled: BTreeSet::new(),
            usage: Usage::default(),
            bytes_max,
            evicted_keys: 0,
        }
    }

    /// Every copy that is whole.
    pub fn copies(&self) -> impl Iterator<Item = (ChannelId, &Copy)> {
        self.copies.iter().map(|(channel, copy)| (*channel, copy))
    }

    /// A channel's copy.
    pub fn copy(&self, channel: ChannelId) -> Option<&Copy> {
        self.copies.get(&channel)
    }

    /// Changes a channel's copy, and counts what that means for memory.
    pub fn change<T>(&mut self, channel: ChannelId, change: impl FnOnce(&mut Copy) -> T) -> Option<T> {
        let copy = self.copies.get_mut(&channel)?;
        let before = copy.footprint();
        let changed = change(copy);
        self.usage.update(channel, before, copy.footprint());
        Some(changed)
    }

    /// Puts a whole copy in place of what was there.
    pub fn insert(&mut self, channel: ChannelId, copy: Copy) {
        self.remove(channel);
        self.usage.update(channel, Footprint::default(), copy.footprint());
        self.copies.insert(channel, copy);
    }

    /// Takes a copy out.
    pub fn remove(&mut self, channel: ChannelId) -> Option<Copy> {
        let copy = self.copies.remove(&channel)?;
        self.usage.update(channel, copy.footprint(), Footprint::default());
        Some(copy)
    }

    /// Bytes of memory that all copies take.
    pub fn bytes(&self) -> usize {
        self.usage.bytes()
    }

    /// Changes the limit that [`Histories::make_room`] enforces.
    pub(crate) fn set_limit(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
    }

    /// Evicts the oldest messages and idempotency keys of the largest histories until all fit into memory. Returns how many messages
    /// were evicted.
    pub fn make_room(&mut self) -> u64 {
        let mut evicted = 0;
        while let Some(victim) = self.usage.victim(self.bytes_max) {
            let is_known = match victim {
                Victim::Key(channel) => self.change(channel, Copy::drop_oldest_key).map(|()| self.evicted_keys += 1),
                Victim::Messages(channel) => self.evict_messages(channel).map(|count| evicted += count),
            };
            // `copies` is public, so a copy can be taken out behind the accounting.
            if is_known.is_none() {
                break;
            }
        }
        evicted
    }

    fn evict_messages(&mut self, channel: ChannelId) -> Option<u64> {
        let released = self.released(channel);
        let (count, footprint) = self.change(channel, |copy| (copy.drop_oldest(released), copy.footprint()))?;
        if count == 0 {
            self.usage.pin(channel, footprint);
        }
        Some(count)
    }

    /// How many idempotency keys were evicted before their time since the last call.
    pub(crate) fn take_evicted_keys(&mut self) -> u64 {
        std::mem::take(&mut self.evicted_keys)
    }

    /// Up to which message readers may have seen a history. An heir does not know, and need not.
    fn released(&self, channel: ChannelId) -> u64 {
        self.keepers.get(&channel).map_or(u64::MAX, |keeper| keeper.released)
    }

    /// Another epoch begins: nobody is served, and nothing moves, until all have said what they have.
    pub fn hold(&mut self) {
        self.keepers.clear();
        self.arriving.clear();
        self.moving.clear();
        self.stalled.clear();
        for channel in self.usage.pinned() {
            self.change(channel, |_| ());
        }
    }

    /// Senders whose lives have ended ask for nothing again.
    pub fn forget_ended(&mut self, is_live: impl Fn(Life) -> bool) {
        for (channel, copy) in &mut self.copies {
            let before = copy.footprint();
            copy.forget_ended(&is_live);
            self.usage.update(*channel, before, copy.footprint());
        }
    }

    /// Lets go what is too old in one history. Returns when to look again.
    pub fn expire(&mut self, channel: ChannelId, ttl_ms: u64, now: Time) -> Option<Time> {
        let released = self.released(channel);
        self.change(channel, |copy| {
            copy.expire(ttl_ms, now, released);
            copy.oldest().map(|born| born + std::time::Duration::from_millis(ttl_ms))
        })?
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::base::cursor::Edition;
    use crate::base::id::ClientId;
    use crate::wire::frame::{self, OpCode};

    #[test]
    fn memory_is_taken_from_the_largest_and_its_oldest_messages() {
        let mut histories = Histories::new(20_000);
        let channel = |n: u128| ChannelId::from_bits(n, 4);
        for (number, messages) in [(1, 3), (2, 60), (3, 5)] {
            histories.insert(channel(number), Copy::new(Edition::of_bits(number as u64)));
            for count in 1..=messages {
                let from = ClientId { life: Life(1), shard: ShardId(0), serial: 1 };
                let origin = Origin { place: (Life(1), ShardId(0)), number: count, heard: count - 1, key: None };
                let mut frames = BytesMut::new();
                frame::encode(&mut frames, OpCode::Binary, &[0; 1_000]);
                let appended = histories.change(channel(number), |copy| {
                    copy.append(&origin, from, &frames, Time::ZERO, 0).map(|run| run.first)
                });
                assert_eq!(appended.flatten(), Some(count));
            }
        }
        let gone = histories.make_room();
        assert!(gone > 40 && histories.bytes() <= 20_000, "{gone} went, {} bytes are left", histories.bytes());
        let first = |number| histories.copy(channel(number)).map(Copy::first);
        assert_eq!([first(1), first(2), first(3)], [Some(1), Some(gone + 1), Some(1)]);
        let sum: usize = histories.copies().map(|(_, copy)| copy.bytes()).sum();
        assert_eq!(sum, histories.bytes());
        assert!([1, 2, 3].iter().all(|number| histories.remove(channel(*number)).is_some()));
        assert_eq!(histories.bytes(), 0);
    }
}
