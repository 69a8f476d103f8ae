//! Locally published batches that their channel's primary has not confirmed.
//!
//! A primary can fail before it has replicated a batch. All unconfirmed batches are therefore resent in order after
//! each epoch change, and the primary deduplicates them by sequence number. Each channel has its own limit, above which
//! its publishers are paused, so a stalled primary does not block other channels.
//!
//! The disk and Redis stores have no primary, and hold their pending batches themselves. Those only *reserve* their bytes of the limit
//! here.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;

use crate::base::boxed_map::BoxedMap;
use crate::base::id::{ChannelId, ClientId, ConnId};
use crate::base::lookup_map::LookupMap;

/// Memory charged per batch in addition to its frames, in bytes.
const BATCH_OVERHEAD: usize = 128;

/// Messages that one client published together.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Batch {
    /// The publisher.
    pub from: ClientId,
    /// The digest of the idempotency key, if any.
    pub key: Option<u128>,
    /// Complete server frames, concatenated.
    pub frames: Bytes,
}

/// A batch that counts towards its channel's backlog in [`Outgoing`].
#[derive(Debug)]
pub(in crate::broker) struct NumberedBatch {
    pub(in crate::broker) channel: ChannelId,
    pub(in crate::broker) number: u64,
    pub(in crate::broker) batch: Batch,
    /// The size of further copies that its store makes.
    pub(in crate::broker) copied_bytes: usize,
}

/// The unconfirmed batches of one channel.
#[derive(Debug, Default)]
struct Backlog {
    /// Sequence numbers and batches, starting at the oldest unconfirmed one. Confirmed batches are `None`.
    batches: VecDeque<(u64, Option<Batch>)>,
    /// The number of this backlog's first batch. Reservations with lower numbers were dropped.
    since: u64,
    reservations: usize,
    bytes: usize,
}

/// A shard's unconfirmed batches for all channels with a history.
#[derive(Debug)]
pub(crate) struct Outgoing {
    last: u64,
    backlogs: LookupMap<ChannelId, Backlog>,
    /// Connections paused until their channel's backlog shrinks.
    paused: BoxedMap<ConnId, ChannelId>,
    /// The paused connections by channel, so that a confirmation does not visit the connections of other channels.
    paused_by_channel: BoxedMap<ChannelId, BTreeSet<ConnId>>,
    backlog_bytes_max: usize,
    /// The total size of all backlogs.
    bytes: usize,
}

impl Outgoing {
    /// Creates an empty set with a soft limit of `backlog_bytes_max` per channel.
    pub(crate) fn new(backlog_bytes_max: usize) -> Self {
        let (backlogs, paused, paused_by_channel) = Default::default();
        Outgoing { last: 0, backlogs, paused, paused_by_channel, backlog_bytes_max, bytes: 0 }
    }

    /// Returns the memory that unconfirmed messages take.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the sequence number of the batch that was added last.
    pub(crate) fn last_number(&self) -> u64 {
        self.last
    }

    /// Adds a batch and returns its sequence number, which increases across the shard. Also returns the number up to which all batches of its
    /// channel are confirmed.
    pub(crate) fn add(&mut self, channel: ChannelId, batch: Batch) -> (u64, u64) {
        let (number, backlog) = self.charge(channel, batch.frames.len());
        if backlog.batches.is_empty() {
            // With many channels, most backlogs never get a second batch.
            backlog.batches.reserve_exact(1);
        }
        let first = backlog.batches.front().map_or(number, |(first, _)| *first);
        backlog.batches.push_back((number, Some(batch)));
        (number, first - 1)
    }

    /// Numbers a batch and counts it and its store's copies towards its channel's limit, until [`Outgoing::release`].
    pub(in crate::broker) fn reserve(
        &mut self,
        channel: ChannelId,
        batch: Batch,
        copied_bytes: usize,
    ) -> NumberedBatch {
        let (number, backlog) = self.charge(channel, batch.frames.len() + copied_bytes);
        backlog.reservations += 1;
        NumberedBatch { channel, number, batch, copied_bytes }
    }

    #[inline]
    fn charge(&mut self, channel: ChannelId, bytes: usize) -> (u64, &mut Backlog) {
        self.last += 1;
        let backlog =
            self.backlogs.entry(channel).or_insert_with(|| Backlog { since: self.last, ..Backlog::default() });
        backlog.bytes += BATCH_OVERHEAD + bytes;
        self.bytes += BATCH_OVERHEAD + bytes;
        (self.last, backlog)
    }

    /// Whether a batch has not been dropped with its channel or with the node's session.
    pub(in crate::broker) fn is_reserved(&self, batch: &NumberedBatch) -> bool {
        self.backlogs.get(&batch.channel).is_some_and(|backlog| backlog.since <= batch.number)
    }

    /// Ends a reservation. Returns false if it was dropped before.
    pub(in crate::broker) fn release(&mut self, reserved: &NumberedBatch) -> bool {
        let NumberedBatch { channel, number, batch, copied_bytes } = reserved;
        let Some(backlog) = self.backlogs.get_mut(channel).filter(|backlog| backlog.since <= *number) else {
            return false;
        };
        let bytes = BATCH_OVERHEAD + batch.frames.len() + copied_bytes;
        backlog.reservations -= 1;
        backlog.bytes -= bytes;
        self.bytes -= bytes;
        if backlog.bytes == 0 {
            self.backlogs.remove(channel);
        }
        true
    }

    /// Returns an unconfirmed batch, and the number up to which all batches of its channel are confirmed.
    pub(crate) fn get(&self, channel: ChannelId, number: u64) -> Option<(&Batch, u64)> {
        let backlog = self.backlogs.get(&channel)?;
        let at = backlog.batches.binary_search_by_key(&number, |(number, _)| *number).ok()?;
        let (first, _) = backlog.batches.front()?;
        Some((backlog.batches.get(at)?.1.as_ref()?, first - 1))
    }

    /// Marks a batch as committed and returns it, unless it was confirmed before.
    pub(in crate::broker) fn take(&mut self, channel: ChannelId, number: u64) -> Option<Batch> {
        let backlog = self.backlogs.get_mut(&channel)?;
        let at = backlog.batches.binary_search_by_key(&number, |(number, _)| *number).ok()?;
        let batch = backlog.batches.get_mut(at)?.1.take()?;

        backlog.bytes = backlog.bytes.saturating_sub(BATCH_OVERHEAD + batch.frames.len());
        self.bytes -= BATCH_OVERHEAD + batch.frames.len();
        while backlog.batches.pop_front_if(|(_, batch)| batch.is_none()).is_some() {}
        if backlog.bytes == 0 {
            self.backlogs.remove(&channel);
        }
        Some(batch)
    }

    /// Turns a batch that its primary has not confirmed into a reservation.
    pub(in crate::broker) fn take_back(&mut self, channel: ChannelId, number: u64) -> Option<NumberedBatch> {
        let backlog = self.backlogs.get_mut(&channel)?;
        let at = backlog.batches.binary_search_by_key(&number, |(number, _)| *number).ok()?;
        let batch = backlog.batches.get_mut(at)?.1.take()?;
        while backlog.batches.pop_front_if(|(_, batch)| batch.is_none()).is_some() {}
        backlog.reservations += 1;
        Some(NumberedBatch { channel, number, batch, copied_bytes: 0 })
    }

    /// The inverse of [`Outgoing::take_back`]. Returns false if the reservation was dropped.
    pub(in crate::broker) fn put_back(&mut self, reserved: NumberedBatch) -> bool {
        let NumberedBatch { channel, number, batch, copied_bytes } = reserved;
        let Some(backlog) = self.backlogs.get_mut(&channel).filter(|backlog| backlog.since <= number) else {
            return false;
        };
        backlog.reservations -= 1;
        backlog.bytes -= copied_bytes;
        self.bytes -= copied_bytes;
        let at = backlog.batches.partition_point(|(other, _)| *other < number);
        match backlog.batches.get_mut(at) {
            Some((other, place)) if *other == number => *place = Some(batch),
            _ => backlog.batches.insert(at, (number, Some(batch))),
        }
        true
    }

    /// Returns whether this shard's store has batches of the channel.
    #[inline]
    pub(in crate::broker) fn has_reservations(&self, channel: ChannelId) -> bool {
        self.bytes > 0 && self.backlogs.get(&channel).is_some_and(|backlog| backlog.reservations > 0)
    }

    /// Returns all unconfirmed batches, in order per channel.
    pub(crate) fn open(&self) -> Vec<(ChannelId, u64)> {
        let backlogs = self.backlogs.sorted().into_iter();
        let open = |(number, batch): &(u64, Option<Batch>)| batch.is_some().then_some(*number);
        backlogs
            .flat_map(|(channel, backlog)| backlog.batches.iter().filter_map(open).map(|number| (*channel, number)))
            .collect()
    }

    /// Returns whether a primary has yet to confirm a batch of the channel.
    pub(crate) fn awaits_primary(&self, channel: ChannelId) -> bool {
        self.backlogs.get(&channel).is_some_and(|backlog| !backlog.batches.is_empty())
    }

    /// Returns the number and the publisher of each unconfirmed batch of a channel.
    pub(crate) fn unconfirmed(&self, channel: ChannelId) -> Vec<(u64, ClientId)> {
        let batches = self.backlogs.get(&channel).into_iter().flat_map(|backlog| &backlog.batches);
        batches.filter_map(|(number, batch)| Some((*number, batch.as_ref()?.from))).collect()
    }

    /// Returns whether a channel's publishers must be paused.
    pub(crate) fn is_full(&self, channel: ChannelId) -> bool {
        self.bytes > self.backlog_bytes_max
            && self.backlogs.get(&channel).is_some_and(|backlog| backlog.bytes > self.backlog_bytes_max)
    }

    /// Marks a connection as paused until the channel's backlog shrinks. Returns `false` if it already was.
    pub(crate) fn pause(&mut self, conn: ConnId, channel: ChannelId) -> bool {
        let was_paused = self.is_paused(conn);
        self.forget(conn);
        self.paused.insert(conn, channel);
        self.paused_by_channel.entry(channel).or_default().insert(conn);
        !was_paused
    }

    /// Returns whether a backlog has paused the connection.
    pub(crate) fn is_paused(&self, conn: ConnId) -> bool {
        self.paused.contains_key(&conn)
    }

    /// Returns whether the connection is paused for a backlog that has yet to shrink.
    pub(crate) fn has_pause_cause(&self, conn: ConnId) -> bool {
        self.paused.get(&conn).is_some_and(|channel| !self.has_capacity(*channel))
    }

    fn has_capacity(&self, channel: ChannelId) -> bool {
        self.backlogs.get(&channel).is_none_or(|backlog| backlog.bytes <= self.backlog_bytes_max / 2)
    }

    /// Takes the channel's connections to resume, once its backlog is down to half the limit.
    pub(crate) fn resumed(&mut self, channel: ChannelId) -> Vec<ConnId> {
        if self.paused.is_empty() || !self.has_capacity(channel) {
            return Vec::new();
        }
        let mut conns = Vec::from_iter(self.paused_by_channel.remove(&channel).unwrap_or_default());
        conns.retain(|conn| {
            #[cfg(test)]
            tests::VISITED.set(tests::VISITED.get() + 1);
            self.paused.remove(conn).is_some()
        });
        conns
    }

    /// Removes a closed connection.
    pub(crate) fn forget(&mut self, conn: ConnId) {
        if let Some(channel) = self.paused.remove(&conn)
            && let Some(conns) = self.paused_by_channel.get_mut(&channel)
            && conns.remove(&conn)
            && conns.is_empty()
        {
            self.paused_by_channel.remove(&channel);
        }
    }

    /// Drops the batches of a deleted channel. Call [`Outgoing::resumed`] afterwards.
    pub(crate) fn remove(&mut self, channel: ChannelId) {
        self.bytes -= self.backlogs.remove(&channel).map_or(0, |backlog| backlog.bytes);
    }

    /// Drops all batches without resetting the numbering. Returns the connections to resume.
    pub(crate) fn clear(&mut self) -> Vec<ConnId> {
        self.backlogs = LookupMap::default();
        self.bytes = 0;
        self.paused_by_channel.clear();
        std::mem::take(&mut self.paused).keys().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::{NodeSession, ShardId};

    thread_local! {
        /// The paused connections that [`Outgoing::resumed`] has looked at.
        pub(super) static VISITED: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
    }

    fn channel(number: u128) -> ChannelId {
        ChannelId::from_bits(number, 4)
    }

    fn batch(serial: u64, bytes: usize) -> Batch {
        let from = ClientId { session: NodeSession(1), shard: ShardId(0), serial };
        Batch { from, key: None, frames: Bytes::from(vec![0; bytes]) }
    }

    #[test]
    fn a_reservation_counts_towards_the_limit_and_does_not_outlive_its_channel() {
        let mut outgoing = Outgoing::new(1_000);
        let [first, second] = [600, 600].map(|bytes| outgoing.reserve(channel(1), batch(1, 1), bytes));
        assert!(outgoing.is_full(channel(1)) && outgoing.open().is_empty());
        assert!(outgoing.release(&first) && !outgoing.is_full(channel(1)));
        outgoing.remove(channel(1));
        let third = outgoing.reserve(channel(1), batch(1, 1), 0);
        assert!(!outgoing.is_reserved(&second) && !outgoing.release(&second), "the id belongs to a new channel");
        assert!(outgoing.release(&third) && outgoing.bytes() == 0 && outgoing.backlogs.is_empty());
    }

    #[test]
    fn unconfirmed_batches_are_retained_in_order() {
        let mut outgoing = Outgoing::new(1_000);
        let numbers: Vec<u64> =
            [1, 2, 1, 1].map(|number| outgoing.add(channel(number), batch(number as u64, 1)).0).into();
        assert_eq!(numbers, [1, 2, 3, 4]);
        assert_eq!(outgoing.take(channel(1), 3).map(|batch| batch.from.serial), Some(1));
        assert!(outgoing.take(channel(1), 3).is_none(), "a duplicate confirmation is ignored");
        assert_eq!(outgoing.get(channel(1), 4).map(|(_, confirmed)| confirmed), Some(0));
        assert_eq!(outgoing.open(), [(channel(1), 1), (channel(1), 4), (channel(2), 2)]);
        assert!(outgoing.take(channel(1), 1).is_some() && outgoing.get(channel(1), 1).is_none());
        assert_eq!(outgoing.get(channel(1), 4).map(|(_, confirmed)| confirmed), Some(3));
        assert_eq!(outgoing.unconfirmed(channel(1)), [(4, batch(1, 1).from)]);
        outgoing.remove(channel(1));
        assert_eq!(outgoing.open(), [(channel(2), 2)]);
        assert_eq!(outgoing.bytes(), BATCH_OVERHEAD + 1);
    }

    #[test]
    fn stalled_channel_pauses_only_its_own_publishers() {
        let conn = |index| ConnId { index, generation: 0 };
        let mut outgoing = Outgoing::new(1_000);
        let numbers = [500, 500, 100].map(|bytes| outgoing.add(channel(1), batch(1, bytes)).0);
        outgoing.add(channel(2), batch(2, 500));
        assert!(outgoing.is_full(channel(1)) && !outgoing.is_full(channel(2)));
        assert!(outgoing.pause(conn(1), channel(1)) && !outgoing.pause(conn(1), channel(1)));
        outgoing.pause(conn(2), channel(2));
        outgoing.take(channel(1), numbers[0]);
        assert!(outgoing.resumed(channel(1)).is_empty());
        outgoing.take(channel(1), numbers[1]);
        assert_eq!(outgoing.resumed(channel(1)), [conn(1)]);
        assert!(outgoing.is_paused(conn(2)));
        assert_eq!(outgoing.clear(), [conn(2)]);
    }

    #[test]
    fn a_confirmation_visits_only_the_paused_connections_of_its_channel() {
        let conn = |index| ConnId { index, generation: 0 };
        let mut outgoing = Outgoing::new(1_000);
        for index in 0..1_000 {
            outgoing.pause(conn(index), channel(1));
        }
        // One connection moves on to another channel, and one closes.
        assert!(!outgoing.pause(conn(0), channel(2)));
        outgoing.forget(conn(1));
        VISITED.set(0);
        assert!(outgoing.resumed(channel(3)).is_empty());
        assert_eq!((outgoing.resumed(channel(2)), VISITED.get()), (vec![conn(0)], 1));
        assert_eq!(outgoing.resumed(channel(1)), (2..1_000).map(conn).collect::<Vec<_>>());
        assert!(outgoing.paused.is_empty() && outgoing.paused_by_channel.is_empty());
    }
}
