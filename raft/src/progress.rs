//! The leader's replication progress and flow control for each peer. The semantics are those of etcd's `tracker/`.
//!
//! This module only tracks state and builds no messages. Indexes refer to the leader's log.

use core::fmt;
use std::collections::VecDeque;

use crate::confchange::Conf;
use crate::{Index, NodeId, Time};

/// The number of appends that may be in flight after a rejection.
const WINDOW_AFTER_REJECTION: usize = 16;
/// Once the reduced window has grown to this size, it is lifted.
const WINDOW_LIFTED_AT: usize = 1024;

/// The replication state of a peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum ProgressState {
    /// The peer's match index is unknown. The leader sends one append per heartbeat until one succeeds.
    #[default]
    Probe,
    /// The peer's log matches: messages are pipelined.
    Replicate,
    /// The peer needs entries that are compacted: nothing is sent until it has a snapshot.
    Snapshot,
}

/// The last index and the payload size of each unacknowledged append.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Inflights {
    messages: VecDeque<(Index, u64)>,
    bytes: u64,
}

impl Inflights {
    /// The number of appends in flight.
    #[must_use]
    pub fn count(&self) -> usize {
        self.messages.len()
    }

    /// The payload bytes in flight.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    fn add(&mut self, last: Index, bytes: u64) {
        self.messages.push_back((last, bytes));
        self.bytes += bytes;
    }

    fn free_to(&mut self, index: Index) {
        while let Some((last, bytes)) = self.messages.front() {
            if *last > index {
                break;
            }
            self.bytes -= bytes;
            self.messages.pop_front();
        }
    }

    fn clear(&mut self) {
        self.messages.clear();
        self.bytes = 0;
    }
}

/// Limits on the unacknowledged appends to one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InflightLimits {
    /// The maximum number of appends.
    pub messages: usize,
    /// The maximum payload bytes. An append is sent if the bytes already in flight are below this.
    pub bytes: u64,
}

/// The leader's view of one peer. On other nodes, it only records that the peer is a member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Progress {
    /// The match index: the peer's log is known to be durable and equal to the leader's up to here.
    pub matched: Index,
    /// The next index to send. Always above `matched`.
    pub next: Index,
    /// The highest commit index that was sent to the peer.
    pub sent_commit: Index,
    /// The replication state.
    pub state: ProgressState,
    /// In [`ProgressState::Snapshot`], the index of the snapshot; else 0.
    pub pending_snapshot: Index,
    /// Whether the peer has responded since the last quorum check.
    pub recent_active: bool,
    /// Whether appends are paused until an append or heartbeat response arrives.
    pub paused: bool,
    /// The appends in flight.
    pub inflights: Inflights,
    /// The reduced limit on appends in flight after a rejection. It grows with each acknowledgement. With 0, only the
    /// configured limit applies.
    pub window: usize,
    /// Whether the peer is a learner.
    pub learner: bool,
    /// Identifies the peer's membership by the index of the change that added it. Responses with another value belong
    /// to an earlier membership and are ignored.
    pub session: Index,
    /// The latest heartbeat round that the peer has acknowledged.
    pub acked_round: u64,
    /// When that round was sent.
    pub acked_at: Time,
}

impl Progress {
    pub(crate) fn new(next: Index, session: Index) -> Progress {
        Progress { next, session, recent_active: true, ..Progress::default() }
    }

    /// Resets the progress after a role change. `next` is the log's last index plus one. Keeps `learner` and `session`.
    pub(crate) fn reset(&mut self, next: Index) {
        let inflights = core::mem::take(&mut self.inflights);
        let Progress { learner, session, .. } = *self;
        *self = Progress { next, learner, session, inflights, ..Progress::default() };
        self.inflights.clear();
    }

    fn reset_state(&mut self, state: ProgressState) {
        self.paused = false;
        self.pending_snapshot = 0;
        self.state = state;
        self.inflights.clear();
    }

    pub(crate) fn become_probe(&mut self) {
        let from = match self.state {
            ProgressState::Snapshot => self.pending_snapshot.max(self.matched),
            ProgressState::Probe | ProgressState::Replicate => self.matched,
        };
        self.reset_state(ProgressState::Probe);
        self.next = from + 1;
        self.sent_commit = self.sent_commit.min(from);
    }

    pub(crate) fn become_replicate(&mut self) {
        self.reset_state(ProgressState::Replicate);
        self.next = self.matched + 1;
    }

    pub(crate) fn become_snapshot(&mut self, index: Index) {
        self.reset_state(ProgressState::Snapshot);
        self.pending_snapshot = index;
        self.next = index + 1;
        self.sent_commit = index;
    }

    pub(crate) fn is_full(&self, limits: InflightLimits) -> bool {
        let narrow = self.window > 0 && self.inflights.count() >= self.window;
        narrow || self.inflights.count() >= limits.messages || self.inflights.bytes >= limits.bytes
    }

    /// Reduces the window after a pipelined append was rejected, which means that the link loses or reorders messages.
    /// Retransmitting a full window at once would only cause more rejections.
    pub(crate) fn narrow(&mut self) {
        self.window = WINDOW_AFTER_REJECTION;
    }

    fn widen(&mut self) {
        if self.window > 0 {
            self.window = if self.window >= WINDOW_LIFTED_AT { 0 } else { self.window + 1 };
        }
    }

    /// Records that an append with `entries` entries and `bytes` payload bytes was sent.
    pub(crate) fn sent_entries(&mut self, entries: u64, bytes: u64, limits: InflightLimits) {
        match self.state {
            ProgressState::Replicate => {
                if entries > 0 {
                    self.next += entries;
                    self.inflights.add(self.next - 1, bytes);
                }
                self.paused = self.is_full(limits);
            }
            ProgressState::Probe => self.paused |= entries > 0,
            ProgressState::Snapshot => {}
        }
    }

    /// Whether sending `commit` now could advance the peer's commit index.
    pub(crate) fn can_bump_commit(&self, commit: Index) -> bool {
        commit > self.sent_commit && self.sent_commit < self.next.saturating_sub(1)
    }

    /// Advances the match index to `index`. Returns false if it was already there or beyond.
    pub(crate) fn maybe_update(&mut self, index: Index) -> bool {
        if index <= self.matched {
            return false;
        }
        self.matched = index;
        self.next = self.next.max(index + 1);
        self.paused = false;
        self.widen();
        true
    }

    /// Decreases the next index after the peer rejected an append at `rejected`. Returns false if the rejection is
    /// stale.
    pub(crate) fn maybe_decrease(&mut self, rejected: Index, hint: Index) -> bool {
        if self.state == ProgressState::Replicate {
            if rejected <= self.matched {
                return false;
            }
            self.next = self.matched + 1;
            self.sent_commit = self.sent_commit.min(self.matched);
            return true;
        }

        if self.next != rejected.saturating_add(1) {
            return false;
        }
        self.next = rejected.min(hint.saturating_add(1)).max(self.matched + 1);
        self.sent_commit = self.sent_commit.min(self.next - 1);
        self.paused = false;
        true
    }

    pub(crate) fn free_inflights(&mut self, index: Index) {
        self.inflights.free_to(index);
    }

    /// Whether appends to the peer are paused.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        self.paused || self.state == ProgressState::Snapshot
    }
}

impl fmt::Display for Progress {
    /// Formats one line as etcd does. It does not show whether the window is full, because the limits are in `Config`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = match self.state {
            ProgressState::Probe => "StateProbe",
            ProgressState::Replicate => "StateReplicate",
            ProgressState::Snapshot => "StateSnapshot",
        };
        write!(f, "{state} match={} next={}", self.matched, self.next)?;
        if self.learner {
            f.write_str(" learner")?;
        }
        if self.is_paused() {
            f.write_str(" paused")?;
        }
        if self.pending_snapshot > 0 {
            write!(f, " pendingSnap={}", self.pending_snapshot)?;
        }
        if !self.recent_active {
            f.write_str(" inactive")?;
        }
        if self.inflights.count() > 0 {
            write!(f, " inflight={}", self.inflights.count())?;
        }
        Ok(())
    }
}

/// The [`Progress`] of every member, ascending by id.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ProgressMap {
    peers: Vec<(NodeId, Progress)>,
}

impl ProgressMap {
    /// The progress of `node`, if it is a member.
    #[must_use]
    pub fn get(&self, node: NodeId) -> Option<&Progress> {
        self.peers.iter().find(|(id, _)| *id == node).map(|(_, progress)| progress)
    }

    pub(crate) fn get_mut(&mut self, node: NodeId) -> Option<&mut Progress> {
        self.peers.iter_mut().find(|(id, _)| *id == node).map(|(_, progress)| progress)
    }

    /// Every member and its progress, ascending by id.
    pub fn iter(&self) -> impl Iterator<Item = (NodeId, &Progress)> {
        self.peers.iter().map(|(id, progress)| (*id, progress))
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (NodeId, &mut Progress)> {
        self.peers.iter_mut().map(|(id, progress)| (*id, progress))
    }

    /// Returns the member at a position in id order. This lets a loop send to each member without borrowing the map.
    pub(crate) fn id_at(&self, at: usize) -> Option<NodeId> {
        self.peers.get(at).map(|(id, _)| *id)
    }

    /// Tracks exactly the members of `conf`. New and re-added members are probed starting at `last`, the leader's last
    /// index. All others keep their progress.
    pub(crate) fn switch(&mut self, conf: &Conf, last: Index) {
        let mut peers = Vec::new();
        for id in conf.members() {
            let since = conf.stay(id).unwrap_or_default().since;
            let kept = self.get(id).filter(|progress| progress.session == since).cloned();
            let mut progress = kept.unwrap_or_else(|| Progress::new(last.max(1), since));
            progress.learner = conf.is_learner(id);
            peers.push((id, progress));
        }
        self.peers = peers;
    }
}
