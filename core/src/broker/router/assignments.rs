//! Batches that wait for a round-robin assignment, and replies queued after them.
//!
//! The publisher's shard holds the only copy of a batch until the channel's owner has assigned it, so a message is
//! either still here or was forwarded exactly once. Pending requests are repeated when ownership changes. Replies need
//! no assignment. They wait only to preserve their publisher's message order.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use crate::base::id::{ChannelId, ClientId, ConnId};
use crate::peer_message::AssignmentRule;

/// Memory charged per batch in addition to its frames, in bytes.
const BATCH_OVERHEAD: usize = 128;

#[cfg(test)]
thread_local! {
    /// The calls of [`PendingAssignments::has_batch_from`].
    pub(in crate::broker) static LOOKUPS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

/// What a batch is waiting for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Awaited {
    /// An assignment for each message.
    Assignment(AssignmentRule),
    /// The publisher's earlier messages. The list has the recipient of each reply.
    Earlier(Vec<ClientId>),
}

/// A batch of consecutive messages from one client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct WaitingBatch {
    /// The channel they were published to.
    pub channel: ChannelId,
    /// The publisher.
    pub from: ClientId,
    /// What the batch is waiting for.
    pub awaited: Awaited,
    /// Complete server frames, concatenated.
    pub frames: Bytes,
}

#[derive(Debug)]
struct Pending {
    batch: WaitingBatch,
    count: usize,
    /// The number of the same publisher's next batch.
    next: Option<u64>,
}

/// A shard's pending batches, indexed by number.
#[derive(Debug)]
pub(crate) struct PendingAssignments {
    /// Starts at the oldest pending batch. Completed batches are `None`.
    batches: VecDeque<Option<Pending>>,
    /// The number of the first entry.
    first: u64,
    /// The newest pending batch of each publisher, by serial number.
    newest: BTreeMap<u64, u64>,
    bytes: usize,
    bytes_max: usize,
    messages: usize,
    messages_max: usize,
    /// Connections paused until the backlog shrinks.
    paused: BTreeSet<ConnId>,
    /// Whether assignment requests are suspended until the next epoch opens.
    is_suspended: bool,
}

impl PendingAssignments {
    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// Creates an empty list with soft limits of `bytes_max` bytes and `messages_max` messages.
    pub(crate) fn new(bytes_max: usize, messages_max: usize) -> Self {
        PendingAssignments {
            batches: VecDeque::new(),
            first: 1,
            newest: BTreeMap::new(),
            bytes: 0,
            bytes_max,
            messages: 0,
            messages_max,
            paused: BTreeSet::new(),
            is_suspended: false,
        }
    }

    fn get_mut(&mut self, number: u64) -> Option<&mut Option<Pending>> {
        let at = number.checked_sub(self.first).and_then(|at| usize::try_from(at).ok())?;
        self.batches.get_mut(at)
    }

    /// Adds a batch of `count` messages and returns its number.
    pub(crate) fn add(&mut self, batch: WaitingBatch, count: usize) -> u64 {
        let number = self.first + self.batches.len() as u64;
        self.bytes += BATCH_OVERHEAD + batch.frames.len();
        self.messages += count;
        let before = self.newest.insert(batch.from.serial, number);
        if let Some(Some(before)) = before.and_then(|before| self.get_mut(before)) {
            before.next = Some(number);
        }
        self.batches.push_back(Some(Pending { batch, count, next: None }));
        number
    }

    /// Returns a batch with its assignment kind and message count, or `None` if it is not awaiting assignment.
    pub(crate) fn awaited(&self, number: u64) -> Option<(&WaitingBatch, AssignmentRule, usize)> {
        let at = number.checked_sub(self.first).and_then(|at| usize::try_from(at).ok())?;
        let pending = self.batches.get(at)?.as_ref()?;
        match pending.batch.awaited {
            Awaited::Assignment(kind) => Some((&pending.batch, kind, pending.count)),
            Awaited::Earlier(_) => None,
        }
    }

    /// Removes an assigned batch. Returns it, followed by its publisher's replies that were waiting only for it.
    pub(crate) fn take(&mut self, number: u64) -> Vec<WaitingBatch> {
        let mut batches = Vec::with_capacity(1);
        let mut next = self.awaited(number).map(|_| number);
        while let Some(number) = next {
            let Some(Pending { batch, count, next: following }) = self.get_mut(number).and_then(Option::take) else {
                break;
            };
            self.bytes = self.bytes.saturating_sub(BATCH_OVERHEAD + batch.frames.len());
            self.messages = self.messages.saturating_sub(count);
            if self.newest.get(&batch.from.serial) == Some(&number) {
                self.newest.remove(&batch.from.serial);
            }
            batches.push(batch);
            next = following.filter(|following| self.awaited(*following).is_none());
        }
        while self.batches.pop_front_if(|batch| batch.is_none()).is_some() {
            self.first += 1;
        }
        batches
    }

    /// Returns the numbers of the batches that await assignment, in order.
    pub(crate) fn unassigned(&self) -> Vec<u64> {
        let numbers = self.first..self.first + self.batches.len() as u64;
        numbers.filter(|number| self.awaited(*number).is_some()).collect()
    }

    /// Returns whether a local client has a pending batch.
    pub(crate) fn has_batch_from(&self, client: ClientId) -> bool {
        #[cfg(test)]
        LOOKUPS.set(LOOKUPS.get() + 1);
        self.newest.contains_key(&client.serial)
    }

    /// Returns the memory that the waiting messages take.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether publishers must be paused.
    pub(crate) fn is_full(&self) -> bool {
        self.bytes > self.bytes_max || self.messages >= self.messages_max
    }

    /// Marks a connection as paused until the backlog shrinks. Returns `false` if it already was.
    pub(crate) fn pause(&mut self, conn: ConnId) -> bool {
        self.paused.insert(conn)
    }

    /// Returns whether this backlog has paused the connection.
    pub(crate) fn is_paused(&self, conn: ConnId) -> bool {
        self.paused.contains(&conn)
    }

    /// Returns whether the connection is paused for this backlog, and the backlog has yet to shrink.
    pub(crate) fn has_pause_cause(&self, conn: ConnId) -> bool {
        self.is_paused(conn) && !self.has_capacity()
    }

    fn has_capacity(&self) -> bool {
        self.bytes <= self.bytes_max / 2 && self.messages <= self.messages_max / 2
    }

    /// Takes the connections to resume, once the backlog is down to half its limits.
    pub(crate) fn resumed(&mut self) -> BTreeSet<ConnId> {
        if self.has_capacity() { std::mem::take(&mut self.paused) } else { BTreeSet::new() }
    }

    /// Removes a closed connection.
    pub(crate) fn forget(&mut self, conn: ConnId) {
        self.paused.remove(&conn);
    }

    /// Returns whether assignment requests are suspended.
    pub(crate) fn is_suspended(&self) -> bool {
        self.is_suspended
    }

    /// Suspends or resumes assignment requests.
    pub(crate) fn set_suspended(&mut self, is_suspended: bool) {
        self.is_suspended = is_suspended;
    }

    /// Drops all batches without resetting the numbering. Returns the connections to resume.
    pub(crate) fn clear(&mut self) -> BTreeSet<ConnId> {
        self.first += self.batches.len() as u64;
        self.batches.clear();
        self.newest.clear();
        self.bytes = 0;
        self.messages = 0;
        std::mem::take(&mut self.paused)
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::base::id::{NodeSession, ShardId};
    use crate::codec::frame::{self, OpCode};

    fn client(serial: u64) -> ClientId {
        ClientId { session: NodeSession(1), shard: ShardId(0), serial }
    }

    /// Returns a batch of `count` messages of `bytes` bytes each.
    fn batch(serial: u64, awaited: Awaited, count: usize, bytes: usize) -> WaitingBatch {
        let mut frames = BytesMut::new();
        for _ in 0..count {
            frame::encode(&mut frames, OpCode::Binary, &vec![0; bytes]);
        }
        WaitingBatch { channel: ChannelId::from_bits(1, 4), from: client(serial), awaited, frames: frames.freeze() }
    }

    fn add(pending: &mut PendingAssignments, batch: WaitingBatch) -> u64 {
        let count = frame::count(&batch.frames);
        pending.add(batch, count)
    }

    fn pull(serial: u64) -> WaitingBatch {
        batch(serial, Awaited::Assignment(AssignmentRule::Pull), 1, 1)
    }

    fn replies(serial: u64) -> WaitingBatch {
        batch(serial, Awaited::Earlier(vec![client(9)]), 1, 1)
    }

    #[test]
    fn batches_are_taken_once_in_any_order() {
        let mut pending = PendingAssignments::new(1_000_000, 100);
        let numbers: Vec<u64> = (0..3).map(|_| add(&mut pending, pull(1))).collect();
        assert_eq!((numbers, pending.unassigned()), (vec![1, 2, 3], vec![1, 2, 3]));
        assert_eq!(pending.take(2).len(), 1);
        assert!(pending.take(2).is_empty() && pending.take(0).is_empty() && pending.take(4).is_empty());
        assert_eq!(pending.unassigned(), [1, 3]);
        assert!(pending.has_batch_from(client(1)) && !pending.has_batch_from(client(2)));
        pending.take(1);
        pending.take(3);
        assert!(pending.is_empty() && !pending.has_batch_from(client(1)));
        assert_eq!(add(&mut pending, pull(1)), 4);
        pending.clear();
        assert_eq!(add(&mut pending, pull(1)), 5);
    }

    #[test]
    fn replies_wait_for_earlier_messages_of_their_publisher() {
        let mut pending = PendingAssignments::new(1_000_000, 100);
        let first = add(&mut pending, pull(1));
        add(&mut pending, pull(2));
        add(&mut pending, replies(1));
        add(&mut pending, replies(1));
        let last = add(&mut pending, pull(1));
        add(&mut pending, replies(1));
        assert_eq!(pending.unassigned(), [first, 2, last]);
        assert!(pending.take(3).is_empty(), "replies are never assigned");
        assert_eq!(pending.take(first), [pull(1), replies(1), replies(1)]);
        assert_eq!(pending.take(last), [pull(1), replies(1)]);
        assert!(!pending.has_batch_from(client(1)) && pending.has_batch_from(client(2)));
    }

    #[test]
    fn sources_pause_at_the_limit_and_resume_at_half() {
        let conn = ConnId { index: 1, generation: 0 };
        let mut pending = PendingAssignments::new(1_000, 100);
        let big = || batch(1, Awaited::Assignment(AssignmentRule::Pull), 2, 200);
        add(&mut pending, big());
        assert!(!pending.is_full());
        add(&mut pending, big());
        assert!(pending.is_full());
        assert!(pending.pause(conn));
        assert!(pending.resumed().is_empty());
        pending.take(1);
        assert!(pending.resumed().is_empty(), "half of it is {} bytes", pending.bytes_max / 2);
        pending.take(2);
        assert_eq!(pending.resumed().into_iter().collect::<Vec<_>>(), [conn]);
        let mut pending = PendingAssignments::new(1_000_000, 4);
        add(&mut pending, batch(1, Awaited::Assignment(AssignmentRule::Pull), 3, 1));
        assert!(!pending.is_full());
        add(&mut pending, pull(1));
        assert!(pending.is_full());
    }
}
