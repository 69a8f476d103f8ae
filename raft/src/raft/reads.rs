//! Linearizable reads with ReadIndex or a leader lease. See the dissertation, section 6.4.
//!
//! The leader numbers its heartbeat rounds. A read waits until a quorum has acknowledged a round that was sent after
//! the read arrived. Messages carry no ids that callers choose, so a late response cannot be mistaken for the response
//! to another read.

use core::time::Duration;
use std::collections::VecDeque;

use super::{Action, Ignored, Raft, ReadMode, Role};
use crate::message::Body;
use crate::{Index, NodeId, ReadToken, Time, quorum};

/// The number of rounds whose send time is kept for leases. A response to an older round does not extend the lease.
const ROUNDS_KEPT: usize = 64;

/// The origin of a read request.
#[derive(Clone, Copy, Debug, Hash)]
enum Origin {
    Local(ReadToken),
    Peer { node: NodeId, number: u64 },
}

#[derive(Clone, Debug, Hash)]
struct PendingRead {
    origin: Origin,
    index: Index,
    round: u64,
}

/// A read that this follower forwarded to its leader.
#[derive(Clone, Debug, Hash)]
struct Forwarded {
    number: u64,
    token: ReadToken,
    since: Time,
}

#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Reads {
    /// The latest heartbeat round in this leader's term.
    round: u64,
    rounds: VecDeque<(u64, Time)>,
    /// Reads that wait for a quorum to acknowledge a round, in round order.
    waiting: VecDeque<PendingRead>,
    /// Reads that wait until this leader has committed an entry in its term.
    deferred: Vec<Origin>,
    /// Whether a read has arrived since the last round was sent.
    needs_round: bool,
    lease_revoked: bool,
    forwarded: VecDeque<Forwarded>,
    next_number: u64,
}

impl Reads {
    pub(super) fn len(&self) -> usize {
        self.waiting.len() + self.deferred.len() + self.forwarded.len()
    }

    /// Returns whether a read waits for a round that has not been sent yet.
    #[inline]
    pub(super) fn needs_round(&self) -> bool {
        self.needs_round
    }

    /// Sets the request number of the next forwarded read.
    pub(super) fn set_next_number(&mut self, number: u64) {
        self.next_number = number;
    }

    pub(super) fn next_round(&mut self, now: Time) -> u64 {
        self.round += 1;
        self.needs_round = false;
        if self.rounds.len() >= ROUNDS_KEPT {
            self.rounds.pop_front();
        }
        self.rounds.push_back((self.round, now));
        self.round
    }

    /// Returns when `round` was sent, or `None` if it was never sent or is too old.
    pub(super) fn sent_at(&self, round: u64) -> Option<Time> {
        self.rounds.iter().rev().find(|(number, _)| *number == round).map(|(_, at)| *at)
    }

    pub(super) fn revoke_lease(&mut self) {
        self.lease_revoked = true;
    }

    pub(super) fn on_elected(&mut self) {
        self.round = 0;
        self.rounds.clear();
        self.lease_revoked = false;
    }

    /// Fails the local reads when leadership ends. Reads forwarded by peers are dropped, and fail on those peers.
    pub(super) fn on_step_down(&mut self, out: &mut Vec<Action>) {
        let origins = self.waiting.drain(..).map(|waiting| waiting.origin).chain(self.deferred.drain(..));
        out.extend(origins.filter_map(|origin| match origin {
            Origin::Local(token) => Some(Action::ReadFailed { token, leader: None }),
            Origin::Peer { .. } => None,
        }));
        self.needs_round = false;
    }

    /// Fails the reads that were forwarded to the previous leader.
    pub(super) fn leader_changed(&mut self, leader: Option<NodeId>, out: &mut Vec<Action>) {
        out.extend(self.forwarded.drain(..).map(|Forwarded { token, .. }| Action::ReadFailed { token, leader }));
    }

    pub(super) fn fail_all(&mut self, leader: Option<NodeId>, out: &mut Vec<Action>) {
        self.on_step_down(out);
        self.leader_changed(leader, out);
    }

    pub(super) fn deadline(&self, timeout: Duration) -> Option<Time> {
        self.forwarded.front().map(|forwarded| forwarded.since + timeout)
    }
}

impl Raft {
    pub(super) fn read(&mut self, token: ReadToken) -> Result<(), Ignored> {
        match (self.role, self.leader) {
            _ if self.reads.len() >= self.config.reads_max => {}
            (Role::Leader, _) => return self.leader_read(Origin::Local(token)),
            // A follower's commit index may be stale, so it asks the leader for the index to read at.
            (Role::Follower, Some(leader)) => {
                let number = self.reads.next_number;
                self.reads.next_number += 1;
                self.reads.forwarded.push_back(Forwarded { number, token, since: self.now });
                self.send(leader, 0, Body::Read { number });
                return Ok(());
            }
            _ => {}
        }
        self.events.push(Action::ReadFailed { token, leader: self.leader });
        Err(Ignored::NotNow)
    }

    pub(super) fn on_read(&mut self, node: NodeId, number: u64) -> Result<(), Ignored> {
        if self.role != Role::Leader || self.reads.len() >= self.config.reads_max {
            self.send(node, 0, Body::ReadReply { number, index: None });
            return Err(Ignored::NotNow);
        }
        self.leader_read(Origin::Peer { node, number })
    }

    pub(super) fn on_read_reply(&mut self, number: u64, index: Option<Index>) -> Result<(), Ignored> {
        let at = self.reads.forwarded.iter().position(|forwarded| forwarded.number == number);
        let Some(Forwarded { token, .. }) = at.and_then(|at| self.reads.forwarded.remove(at)) else {
            return Err(Ignored::NotNow);
        };
        self.events.push(match index {
            Some(index) => Action::ReadReady { token, index },
            None => Action::ReadFailed { token, leader: self.leader },
        });
        Ok(())
    }

    pub(super) fn expire_reads(&mut self) {
        while let Some(forwarded) = self.reads.forwarded.front() {
            if self.now.since(forwarded.since) < self.config.election_timeout {
                break;
            }
            let token = forwarded.token;
            self.reads.forwarded.pop_front();
            self.events.push(Action::ReadFailed { token, leader: self.leader });
        }
    }

    fn leader_read(&mut self, origin: Origin) -> Result<(), Ignored> {
        // A new leader knows the full commit index only after it has committed an entry in its own term.
        if self.log.term(self.log.committed()) != Some(self.term) {
            self.reads.deferred.push(origin);
            return Ok(());
        }
        if self.is_alone() || self.holds_lease() {
            self.complete_read(origin, self.log.committed());
            return Ok(());
        }

        // Only the next round can show that this node was still the leader when the read arrived.
        let waiting = PendingRead { origin, index: self.log.committed(), round: self.reads.round + 1 };
        self.reads.waiting.push_back(waiting);
        self.reads.needs_round = true;
        Ok(())
    }

    fn is_alone(&self) -> bool {
        !self.conf.is_joint() && self.conf.voters == [self.config.id]
    }

    /// Returns whether the lease is valid, so that no other leader can have been elected.
    fn holds_lease(&self) -> bool {
        self.lease_until().is_some_and(|until| self.now < until)
    }

    /// Returns when the leader lease expires, which may be in the past. No other leader can be elected before then.
    ///
    /// The lease starts when the latest heartbeat that a quorum has acknowledged was *sent*, and lasts for an election
    /// timeout minus twice the drift. A membership change may shorten it. Returns [`Time::MAX`] if this node is the
    /// only voter.
    ///
    /// Returns `None` without [`ReadMode::Lease`], or if this node is not the leader, has no acknowledgement from a
    /// quorum yet, or is transferring leadership.
    #[must_use]
    pub fn lease_until(&self) -> Option<Time> {
        let ReadMode::Lease { drift_ppm_max } = self.config.reads else { return None };
        // The target of a transfer is elected without waiting for the lease to expire.
        let given_up = self.reads.lease_revoked || self.transferring_to.is_some();
        if self.role != Role::Leader || given_up {
            return None;
        }
        if self.is_alone() {
            return Some(Time::MAX);
        }

        let own = self.config.id;
        let sent = |node| {
            let at = if node == own { self.now } else { self.progress.get(node)?.acked_at };
            Some(at.as_nanos())
        };
        let since = Time::from_nanos(quorum::joint_committed(&self.conf.voters, &self.conf.outgoing, sent));

        // The lease must end before the followers' promises do, even if this clock is slow and theirs are fast.
        let parts = 1_000_000u32.saturating_sub(drift_ppm_max.saturating_mul(2));
        let length = self.config.election_timeout.mul_f64(f64::from(parts) / 1e6);
        (since > Time::ZERO).then(|| since + length)
    }

    /// Sends one heartbeat round for all reads that have arrived since the last round.
    pub(super) fn send_read_round(&mut self) {
        if self.reads.needs_round && self.role == Role::Leader {
            self.broadcast_heartbeat();
            // If this node alone is a quorum in both halves of a joint configuration, no responses are needed.
            self.confirm_reads();
        }
    }

    /// Completes the reads whose round a quorum has acknowledged.
    pub(super) fn confirm_reads(&mut self) {
        if self.reads.waiting.is_empty() {
            return;
        }
        let own = self.config.id;
        let acked_round = |node| {
            let round = if node == own { self.reads.round } else { self.progress.get(node)?.acked_round };
            Some(round)
        };
        let confirmed = quorum::joint_committed(&self.conf.voters, &self.conf.outgoing, acked_round);
        while let Some(PendingRead { origin, index, round }) = self.reads.waiting.front() {
            if *round > confirmed {
                break;
            }
            let (origin, index) = (*origin, *index);
            self.reads.waiting.pop_front();
            self.complete_read(origin, index);
        }
    }

    /// Starts the reads that were waiting for this leader's first commit in its term.
    pub(super) fn release_pending_reads(&mut self) {
        if !self.reads.deferred.is_empty() && self.log.term(self.log.committed()) == Some(self.term) {
            for origin in core::mem::take(&mut self.reads.deferred) {
                // The read cannot be deferred again.
                let _ = self.leader_read(origin);
            }
        }
    }

    fn complete_read(&mut self, origin: Origin, index: Index) {
        match origin {
            Origin::Local(token) => self.events.push(Action::ReadReady { token, index }),
            Origin::Peer { node, number } => self.send(node, 0, Body::ReadReply { number, index: Some(index) }),
        }
    }
}
