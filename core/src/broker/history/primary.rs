//! The state of a *primary*, the shard that orders the messages of an in-memory history, in one *epoch*: a period in which the set of live
//! nodes does not change. Each epoch starts with a *handover*, which moves the log to the primary and its replica.
//!
//! Before the primary serves, its replica must have an identical log and all other shards must have dropped theirs.
//! Otherwise a later handover could mistake a stale log for the newest. A message is then *committed* once the replica
//! has it, and only then delivered and confirmed. This state is discarded at each epoch change, but the logs remain.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::ShardAddr;
use crate::base::cursor::Cursor;
use crate::peer_message::{LinkMessage, Ticket};

/// The primary's progress through the handover.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Stage {
    /// Waiting to receive the log.
    Fetching,
    /// Waiting until the replica has an identical log.
    SendingToReplica,
    /// Waiting for these shards to drop their logs.
    Dropping(BTreeSet<ShardAddr>),
    /// Serving.
    Open,
}

/// A batch that has offsets but is not committed yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Numbered {
    /// The offset of its last message.
    pub last: u64,
    /// The publisher's shard.
    pub addr: ShardAddr,
    /// The batch's sequence number on that shard.
    pub number: u64,
}

/// A retry of a batch that is not committed yet.
pub(crate) type Repeat = Numbered;

/// The primary's state for one history in one epoch.
#[derive(Debug)]
pub(crate) struct PrimaryState {
    /// The replica, or `None` on a single node.
    pub replica: Option<ShardAddr>,
    /// The progress of the handover.
    pub stage: Stage,
    /// The shards that had a log at the start of the epoch, and the end of each log.
    pub logs: BTreeMap<ShardAddr, Cursor>,
    /// The committed offset. Clients may see messages up to it.
    pub committed: u64,
    /// The offset up to which the replica has the messages.
    pub copied: u64,
    /// Uncommitted batches, in order.
    pub open: VecDeque<Numbered>,
    /// Retries of uncommitted batches.
    pub repeats: Vec<Repeat>,
    /// The shards that receive each committed message, with the latest request by which each subscribed.
    pub followers: BTreeMap<ShardAddr, Ticket>,
    /// Peer messages that arrived before the primary began serving, and batches that wait until the end of the
    /// stream is committed.
    pub waiting: Vec<LinkMessage>,
}

impl PrimaryState {
    /// Creates a primary at the start of its handover.
    pub(crate) fn new(replica: Option<ShardAddr>, logs: BTreeMap<ShardAddr, Cursor>) -> Self {
        PrimaryState {
            replica,
            stage: Stage::Fetching,
            logs,
            committed: 0,
            copied: 0,
            open: VecDeque::new(),
            repeats: Vec::new(),
            followers: BTreeMap::new(),
            waiting: Vec::new(),
        }
    }

    /// Returns whether the primary is serving.
    pub(crate) fn is_open(&self) -> bool {
        self.stage == Stage::Open
    }

    /// Returns whether the primary serves, and has neither subscribers nor uncommitted batches.
    pub(super) fn is_idle(&self) -> bool {
        self.is_settled() && self.followers.is_empty()
    }

    /// Returns whether the primary serves, and has no uncommitted batches.
    pub(super) fn is_settled(&self) -> bool {
        self.is_open() && self.open.is_empty() && self.repeats.is_empty() && self.waiting.is_empty()
    }

    /// Returns whether the replica's log ended at `end` when the epoch began, or there is no replica.
    pub(crate) fn replica_has(&self, end: Cursor) -> bool {
        self.replica.is_none_or(|replica| self.logs.get(&replica) == Some(&end))
    }

    /// Returns the shards other than the primary and the replica that have a log.
    pub(crate) fn others(&self, primary: ShardAddr) -> BTreeSet<ShardAddr> {
        self.logs.keys().copied().filter(|shard| *shard != primary && Some(*shard) != self.replica).collect()
    }

    /// Returns whether the replica has the oldest uncommitted batch.
    pub(crate) fn replica_has_next_batch(&self) -> bool {
        self.open.front().is_some_and(|batch| batch.last <= self.copied)
    }

    /// Removes and returns the retries whose batches are now committed.
    pub(crate) fn committed_repeats(&mut self) -> Vec<Repeat> {
        let committed = self.committed;
        self.repeats.extract_if(.., |repeat| repeat.last <= committed).collect()
    }
}
