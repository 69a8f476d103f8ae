//! Messages of this shard's clients until their channel's home has confirmed them.
//!
//! They are kept here because a home may die with what it has not given to its heir. After each change of the live nodes all that is
//! here is sent again, in order; the home knows what it has by the numbers. Each channel has a bound of its own, so that one whose
//! home stands still holds up no other: over it, the sockets that the messages came from wait.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::base::id::{ChannelId, ClientId, ConnId};

/// What a run weighs beside its frames, in bytes.
const WEIGHT: usize = 128;

/// Messages of one client that came together.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Batch {
    /// Who sent them.
    pub from: ClientId,
    /// What stands for the idempotency key that came with them.
    pub key: Option<u128>,
    /// Whole server frames, one after another.
    pub frames: Bytes,
}

/// What is under way on one channel.
#[derive(Debug, Default)]
struct Line {
    /// From the oldest that is not confirmed: its number, and the batch unless it is confirmed.
    batches: VecDeque<(u64, Option<Batch>)>,
    bytes: usize,
}

/// What is under way from one shard to the homes of all channels with a history.
#[derive(Debug)]
pub struct Outgoing {
    last: u64,
    lines: BTreeMap<ChannelId, Line>,
    /// Sockets that wait until there is room on their channel.
    paused: BTreeMap<ConnId, ChannelId>,
    line_bytes_max: usize,
    /// The bytes of all lines.
    bytes: usize,
}

impl Outgoing {
    /// Nothing under way; at most about `line_bytes_max` bytes of each channel shall be.
    pub fn new(line_bytes_max: usize) -> Self {
        Outgoing { last: 0, lines: BTreeMap::new(), paused: BTreeMap::new(), line_bytes_max, bytes: 0 }
    }

    /// Returns the memory that unconfirmed messages take.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds a batch. Returns its number, which is greater than all before it on this shard.
    pub fn add(&mut self, channel: ChannelId, batch: Batch) -> u64 {
        self.last += 1;
        let line = self.lines.entry(channel).or_default();
        line.bytes += WEIGHT + batch.frames.len();
        self.bytes += WEIGHT + batch.frames.len();
        line.batches.push_back((self.last, Some(batch)));
        self.last
    }

    /// A batch that is not confirmed, and up to which number all before it are.
    pub fn get(&self, channel: ChannelId, number: u64) -> Option<(&Batch, u64)> {
        let line = self.lines.get(&channel)?;
        let at = line.batches.binary_search_by_key(&number, |(number, _)| *number).ok()?;
        let (first, _) = line.batches.front()?;
        Some((line.batches.get(at)?.1.as_ref()?, first - 1))
    }

    /// A home has a batch for good. Returns who sent it; `None` if that was known.
    pub fn confirm(&mut self, channel: ChannelId, number: u64) -> Option<ClientId> {
        let line = self.lines.get_mut(&channel)?;
        let at = line.batches.binary_search_by_key(&number, |(number, _)| *number).ok()?;
        let batch = line.batches.get_mut(at)?.1.take()?;
        line.bytes = line.bytes.saturating_sub(WEIGHT + batch.frames.len());
        self.bytes -= WEIGHT + batch.frames.len();
        while line.batches.pop_front_if(|(_, batch)| batch.is_none()).is_some() {}
        if line.batches.is_empty() {
            self.lines.remove(&channel);
        }
        Some(batch.from)
    }

    /// Everything that is not confirmed, in order.
    pub fn open(&self) -> Vec<(ChannelId, u64)> {
        let lines = self.lines.iter();
        let open = |(number, batch): &(u64, Option<Batch>)| batch.is_some().then_some(*number);
        lines
            .flat_map(|(channel, line)| line.batches.iter().filter_map(open).map(|number| (*channel, number)))
            .collect()
    }

    /// Whether the sources of a channel shall pause.
    pub fn is_full(&self, channel: ChannelId) -> bool {
        self.lines.get(&channel).is_some_and(|line| line.bytes > self.line_bytes_max)
    }

    /// Remembers that a socket is paused until there is room. False: it was so already.
    pub fn pause(&mut self, conn: ConnId, channel: ChannelId) -> bool {
        self.paused.insert(conn, channel).is_none()
    }

    /// Whether a socket is paused here.
    pub fn is_paused(&self, conn: ConnId) -> bool {
        self.paused.contains_key(&conn)
    }

    /// The sockets of a channel that may go on, if there is room now.
    pub fn resumed(&mut self, channel: ChannelId) -> Vec<ConnId> {
        let has_room = self.lines.get(&channel).is_none_or(|line| line.bytes <= self.line_bytes_max / 2);
        if self.paused.is_empty() || !has_room {
            return Vec::new();
        }
        self.paused.extract_if(.., |_, of| *of == channel).map(|(conn, _)| conn).collect()
    }

    /// Forgets a socket.
    pub fn forget(&mut self, conn: ConnId) {
        self.paused.remove(&conn);
    }

    /// A channel has gone, and with it what was under way. Says who sent it.
    pub fn remove(&mut self, channel: ChannelId) -> Vec<ClientId> {
        let line = self.lines.remove(&channel).unwrap_or_default();
        self.bytes -= line.bytes;
        line.batches.into_iter().filter_map(|(_, batch)| Some(batch?.from)).collect()
    }

    /// Forgets all of it; numbers go on. Says which sockets may.
    pub fn clear(&mut self) -> Vec<ConnId> {
        self.lines.clear();
        self.bytes = 0;
        std::mem::take(&mut self.paused).into_keys().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::{Life, ShardId};

    fn channel(number: u128) -> ChannelId {
        ChannelId::from_bits(number, 4)
    }

    fn batch(serial: u64, bytes: usize) -> Batch {
        let from = ClientId { life: Life(1), shard: ShardId(0), serial };
        Batch { from, key: None, frames: Bytes::from(vec![0; bytes]) }
    }

    #[test]
    fn what_is_not_confirmed_is_kept_in_order() {
        let mut outgoing = Outgoing::new(1_000);
        let numbers: Vec<u64> =
            [1, 2, 1, 1].map(|number| outgoing.add(channel(number), batch(number as u64, 1))).into();
        assert_eq!(numbers, [1, 2, 3, 4]);
        assert_eq!(outgoing.confirm(channel(1), 3).map(|from| from.serial), Some(1));
        assert_eq!(outgoing.confirm(channel(1), 3), None, "a second word is no news");
        assert_eq!(outgoing.get(channel(1), 4).map(|(_, heard)| heard), Some(0));
        assert_eq!(outgoing.open(), [(channel(1), 1), (channel(1), 4), (channel(2), 2)]);
        assert!(outgoing.confirm(channel(1), 1).is_some() && outgoing.get(channel(1), 1).is_none());
        assert_eq!(outgoing.get(channel(1), 4).map(|(_, heard)| heard), Some(3));
        assert_eq!(outgoing.remove(channel(1)).len(), 1);
        assert_eq!(outgoing.open(), [(channel(2), 2)]);
        assert_eq!(outgoing.bytes(), WEIGHT + 1);
    }

    #[test]
    fn a_channel_that_stands_still_pauses_its_own_sources_alone() {
        let conn = |index| ConnId { index, generation: 0 };
        let mut outgoing = Outgoing::new(1_000);
        let numbers = [500, 500, 100].map(|bytes| outgoing.add(channel(1), batch(1, bytes)));
        outgoing.add(channel(2), batch(2, 500));
        assert!(outgoing.is_full(channel(1)) && !outgoing.is_full(channel(2)));
        assert!(outgoing.pause(conn(1), channel(1)) && !outgoing.pause(conn(1), channel(1)));
        outgoing.pause(conn(2), channel(2));
        outgoing.confirm(channel(1), numbers[0]);
        assert!(outgoing.resumed(channel(1)).is_empty());
        outgoing.confirm(channel(1), numbers[1]);
        assert_eq!(outgoing.resumed(channel(1)), [conn(1)]);
        assert!(outgoing.is_paused(conn(2)));
        assert_eq!(outgoing.clear(), [conn(2)]);
    }
}
