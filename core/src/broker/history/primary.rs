//! The primary's state for one history in one epoch.
//!
//! Before the primary serves, its replica must have an identical log and all other shards must have dropped theirs.
//! Otherwise a later handover could mistake a stale log for the newest. A message is then *committed* once the replica
//! has it, and only then delivered and confirmed. This state is discarded at each epoch change, but the logs remain.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::Place;
use crate::base::cursor::Cursor;
use crate::peer_message::{LinkMessage, Ticket};

/// The primary's progress through the handover.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Stage {
    /// Waiting to receive the log.
    Fetching,
    /// Waiting until the replica has an identical log.
    Giving,
    /// Waiting for these shards to drop their logs.
    Dropping(BTreeSet<Place>),
    /// Serving.
    Open,
}

/// A batch that has offsets but is not committed yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Numbered {
    /// The offset of its last message.
    pub last: u64,
    /// The publisher's shard.
    pub place: Place,
    /// The batch's sequence number on that shard.
    pub number: u64,
}

/// A retry of a batch that is not committed yet.
pub(crate) type Repeat = Numbered;

/// The primary's state for one history in one epoch.
#[derive(Debug)]
pub(crate) struct PrimaryState {
    /// The replica, or `None` on a single node.
    pub heir: Option<Place>,
    /// The progress of the handover.
    pub stage: Stage,
    /// The shards that had a log at the start of the epoch, and the end of each log.
    pub copies: BTreeMap<Place, Cursor>,
    /// The committed offset. Clients may see messages up to it.
    pub released: u64,
    /// The offset up to which the replica has the messages.
    pub copied: u64,
    /// Uncommitted batches, in order.
    pub open: VecDeque<Numbered>,
    /// Retries of uncommitted batches.
    pub repeats: Vec<Repeat>,
    /// The shards that receive each committed message, with the latest request by which each subscribed.
    pub followers: BTreeMap<Place, Ticket>,
    /// Peer messages that arrived before the primary began serving, and batches that wait until the end of the
    /// stream is committed.
    pub waiting: Vec<LinkMessage>,
}

impl PrimaryState {
    /// Creates a primary at the start of its handover.
    pub(crate) fn new(replica: Option<Place>, copies: BTreeMap<Place, Cursor>) -> Self {
        PrimaryState {
            heir: replica,
            stage: Stage::Fetching,
            copies,
            released: 0,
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
    pub(crate) fn heir_has(&self, end: Cursor) -> bool {
        self.heir.is_none_or(|replica| self.copies.get(&replica) == Some(&end))
    }

    /// Returns the shards other than the primary and the replica that have a log.
    pub(crate) fn others(&self, primary: Place) -> BTreeSet<Place> {
        self.copies.keys().copied().filter(|shard| *shard != primary && Some(*shard) != self.heir).collect()
    }

    /// Returns whether the replica has the oldest uncommitted batch.
    pub(crate) fn has_copied(&self) -> bool {
        self.open.front().is_some_and(|batch| batch.last <= self.copied)
    }

    /// Removes and returns the retries whose batches are now committed.
    pub(crate) fn released_repeats(&mut self) -> Vec<Repeat> {
        let committed = self.released;
        self.repeats.extract_if(.., |repeat| repeat.last <= committed).collect()
    }
}
