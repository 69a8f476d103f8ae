//! The fields of the messages between shards about subscriptions, assignments and epochs.
//!
//! In push-pull and fan-in-out, a channel's *owner* shard *assigns* each message to one subscriber, round-robin. An *epoch* is a period
//! with a fixed set of live nodes. When it ends (is *sealed*), the shards report their state to the channels' new owners.

use bytes::Bytes;

use super::LogReport;
use crate::base::id::{ChannelId, ClientId, NodeSession, ShardId};
use crate::base::time::Time;
use crate::model::pattern::queue::Assignment;

/// The maximum number of entries in one list of a [`LinkMessage`](super::LinkMessage), such as the channels of a statistics query or the
/// messages of a batch. Longer lists are split over several messages.
pub(crate) const LINK_LIST_MAX: usize = 16_384;

/// One message of a batch, and its recipient on the destination shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AssignedMessage {
    /// The recipient's serial number.
    pub serial: u64,
    /// The recipient's new queue position, or 0 if the message needed no assignment.
    pub position: u64,
    /// The offset of its frame in the batch, in bytes.
    pub start: usize,
    /// The offset of the frame's end.
    pub end: usize,
}

impl AssignedMessage {
    /// Returns its frame, which is empty if the range lies outside the batch.
    pub fn frame(&self, batch: &Bytes) -> Bytes {
        batch.get(self.start..self.end).map_or_else(Bytes::new, |frame| batch.slice_ref(frame))
    }
}

/// The messages of a batch whose recipients are on one shard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AssignedBatch {
    /// The epoch of their assignments. `None` for replies, which need no assignment, and whose publisher is notified if
    /// the recipient has disconnected.
    pub epoch: Option<u64>,
    /// At least one message. Those for the same client are in delivery order.
    pub messages: Vec<AssignedMessage>,
    /// Complete server frames. They may include messages for other shards.
    pub frames: Bytes,
}

/// A subscription, as its shard reports it to the channel's new owner.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SubscriptionRequest {
    /// The subscriber.
    pub client: ClientId,
    /// The channel.
    pub channel: ChannelId,
    /// The queue position that the previous owner gave it, if it is in the round-robin queue.
    pub position: Option<u64>,
}

/// The state that a shard or node reports at the end of an epoch. Each entry goes only to the peers that need it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ledger {
    /// The sender's subscriptions, for the channels' new owners.
    pub subscriptions: Vec<SubscriptionRequest>,
    /// The channels on which it has subscribers, for nodes that have just become live.
    pub interests: Vec<ChannelId>,
    /// The sender's logs, for the new primaries. Between nodes they are sent separately, in `LinkMessage::Logs`.
    pub logs: Vec<LogReport>,
}

impl Ledger {
    /// Returns whether it has no entries.
    pub fn is_empty(&self) -> bool {
        self.subscriptions.is_empty() && self.interests.is_empty() && self.logs.is_empty()
    }
}

/// The two activities that stop, in this order, before an epoch is sealed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// Owners make assignments.
    Decide,
    /// Publishers' shards deliver the messages that were assigned.
    Send,
}

/// A channel's statistics on one shard or node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Activity {
    /// The number of connected clients.
    pub clients: u64,
    /// The time of the last message from a current or former client. Encoded as an age between nodes, which share no
    /// clock.
    pub active: Time,
}

/// The number of messages in a batch, from 1 to [`LINK_LIST_MAX`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Count(pub usize);

/// The rule by which the messages of a batch are assigned.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AssignmentRule {
    /// Push-pull: to the head of the queue, or back to the publisher if nobody else is in it.
    Pull,
    /// A fan-in-out request: to the head of the queue, and never to the publisher.
    Request,
    /// Like `Request`, but all messages or none, because they have one receipt.
    WholeRequest,
}

/// The owner's decision about a batch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AssignmentResult {
    /// The recipient of each message. Polls take one each, so the last messages can have none.
    Assigned(Assignments),
    /// The queue is empty, so the publisher gets the messages back.
    Back,
    /// Nobody but the publisher is in the queue.
    Nobody,
    /// The channel no longer exists.
    Gone,
}

/// Round-robin assignments, in the order in which they were made.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Assignments {
    /// The recipients' shards.
    shards: Vec<(NodeSession, ShardId)>,
    /// For each message: an index into `shards`, the recipient's serial number, and its new queue position.
    entries: Vec<(usize, u64, u64)>,
    /// The publisher's new queue position, if it was skipped.
    pub passed: Option<u64>,
}

impl Assignments {
    /// Builds assignments from decoded fields. Returns `None` if an index into `shards` is out of range.
    pub fn read(
        shards: Vec<(NodeSession, ShardId)>,
        entries: Vec<(usize, u64, u64)>,
        passed: Option<u64>,
    ) -> Option<Self> {
        entries.iter().all(|(at, ..)| *at < shards.len()).then_some(Assignments { shards, entries, passed })
    }

    /// Appends an assignment.
    pub fn push(&mut self, assignment: Assignment) {
        let Assignment { client: ClientId { session: node_session, shard, serial }, position, passed } = assignment;
        let at = self.shards.iter().position(|other| *other == (node_session, shard)).unwrap_or_else(|| {
            self.shards.push((node_session, shard));
            self.shards.len() - 1
        });
        self.entries.push((at, serial, position));
        self.passed = passed.or(self.passed);
    }

    /// Repeats the last `round` assignments `times` times. Each repetition raises the queue positions by `positions`.
    pub fn repeat(&mut self, round: usize, times: usize, positions: u64) {
        let start = self.entries.len().saturating_sub(round);
        for before in start..start + round * times {
            if let Some(&(at, serial, position)) = self.entries.get(before) {
                self.entries.push((at, serial, position.saturating_add(positions)));
            }
        }
        self.passed = self.passed.map(|passed| passed.saturating_add(positions * times as u64));
    }

    /// Returns the period with which the recipients repeat, or the number of assignments if they do not.
    pub fn round(&self) -> usize {
        let mut receivers = self.entries.iter().map(|(at, serial, _)| (at, serial));
        let (all, first) = (receivers.clone(), receivers.next());
        match receivers.position(|receiver| Some(receiver) == first) {
            Some(between) if receivers.zip(all.skip(1)).all(|(one, before)| one == before) => between + 1,
            _ => self.entries.len(),
        }
    }

    /// Removes all assignments, and reserves space for `count` new ones.
    pub fn clear(&mut self, count: usize) {
        self.shards.clear();
        self.entries.clear();
        self.entries.reserve(count);
        self.passed = None;
    }

    /// Returns the recipients' shards.
    pub fn shards(&self) -> &[(NodeSession, ShardId)] {
        &self.shards
    }

    /// Returns each assignment as an index into [`Assignments::shards`], a serial number and a new queue position.
    pub fn entries(&self) -> &[(usize, u64, u64)] {
        &self.entries
    }

    /// Iterates over the recipients and their new queue positions.
    pub fn iter(&self) -> impl Iterator<Item = (ClientId, u64)> + '_ {
        self.entries.iter().filter_map(|(at, serial, position)| {
            let (node_session, shard) = *self.shards.get(*at)?;
            Some((ClientId { session: node_session, shard, serial: *serial }, *position))
        })
    }
}
