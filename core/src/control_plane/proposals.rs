//! Tracks the changes, such as new channels, that this node's shards have proposed for the Raft log, until each has exactly one outcome.
//!
//! A node gives each change a sequence number. The log applies the numbers of each live session once and in order, and
//! ignores sessions that are not live, so a change can safely be resent. Its outcome is known unless a snapshot
//! replaces its entry or it times out.
//!
//! Invariant: the response is 503 if the change was definitely not made, and 504 if the outcome is unknown.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;

use super::codec::Logged;
use super::wire::Refusal;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{NodeSession, ShardId};
use crate::base::time::Time;
use crate::model::catalogue::Outcome;
use crate::peer_message::Ticket;

/// The maximum number of this node's changes in flight.
pub(super) const IN_FLIGHT_MAX: usize = 65_536;
/// The maximum number of changes in one message to the leader.
pub(super) const BATCH_MAX: usize = 1024;
const _: () = assert!(BATCH_MAX <= super::wire::CHANGES_MAX, "the leader would drop the batch");

/// A change that this node has not seen applied yet.
#[derive(Debug)]
struct Pending {
    seq: u64,
    proposer: (ShardId, Ticket),
    bytes: Bytes,
    /// What `bytes` decode to, until the entry is applied.
    decoded: Option<Logged>,
    /// How many times it was sent to a leader that may have appended it.
    sends: u32,
    since: Time,
}

/// A change that this node has applied, and that awaits confirmation from the other nodes.
#[derive(Debug)]
struct Applied {
    number: u64,
    proposer: (ShardId, Ticket),
    outcome: Option<Outcome>,
    since: Time,
}

/// The response to a proposal: the shard, its request id, and the outcome.
pub(super) type Response = (ShardId, Ticket, Outcome);

/// This node's changes in flight, and the last applied sequence number of each session.
#[derive(Debug, Default)]
pub(super) struct Proposals {
    last_seq: u64,
    /// The lowest sequence number that has yet to be sent.
    next_to_send: u64,
    pending: VecDeque<Pending>,
    applied: VecDeque<Applied>,
    /// The last applied sequence number of each live session. It is the same on all nodes.
    seen: BoxedMap<NodeSession, u64>,
    /// Every live node has applied all changes up to this number.
    confirmed: u64,
    responses: Vec<Response>,
}

impl Proposals {
    /// Allocates the next sequence number. The caller encodes the change with it and calls [`Proposals::add`]. Returns
    /// `None` if too many changes are in flight.
    pub(super) fn next_seq(&mut self) -> Option<u64> {
        if self.pending.len() + self.applied.len() >= IN_FLIGHT_MAX {
            return None;
        }
        self.last_seq += 1;
        Some(self.last_seq)
    }

    pub(super) fn add(&mut self, now: Time, seq: u64, proposer: (ShardId, Ticket), bytes: Bytes, decoded: Logged) {
        self.pending.push_back(Pending { seq, proposer, bytes, decoded: Some(decoded), sends: 0, since: now });
    }

    /// Returns what an entry of the log decodes to, if it is this node's oldest pending change.
    pub(super) fn take_decoded(&mut self, entry: &Bytes) -> Option<Logged> {
        self.pending.front_mut().filter(|change| change.bytes == entry)?.decoded.take()
    }

    /// Responds immediately that the change was not made.
    pub(super) fn refuse(&mut self, proposer: (ShardId, Ticket)) {
        self.responses.push((proposer.0, proposer.1, Outcome::NoLeader));
    }

    /// Returns the next changes to send, in order, and marks them as sent.
    pub(super) fn batch(&mut self) -> Vec<(u64, Bytes)> {
        let from = self.pending.partition_point(|change| change.seq < self.next_to_send);
        let batch: Vec<_> = self
            .pending
            .iter_mut()
            .skip(from)
            .take(BATCH_MAX)
            .map(|change| {
                change.sends = change.sends.saturating_add(1);
                (change.seq, change.bytes.clone())
            })
            .collect();
        self.next_to_send = batch.last().map_or(self.next_to_send, |(seq, _)| seq + 1);
        batch
    }

    pub(super) fn has_unsent(&self) -> bool {
        self.pending.back().is_some_and(|change| change.seq >= self.next_to_send)
    }

    /// Marks all changes for resending, because the leader or the link to it is new.
    pub(super) fn resend(&mut self) {
        self.next_to_send = 0;
    }

    /// Marks for resending the first change that no leader can have appended, and all later ones to preserve the order.
    pub(super) fn resend_unsent(&mut self) {
        if let Some(change) = self.pending.iter().find(|change| change.sends == 0) {
            self.next_to_send = self.next_to_send.min(change.seq);
        }
    }

    /// Handles a leader's rejection of these changes.
    pub(super) fn refused(&mut self, seqs: &[u64], why: Refusal) {
        for seq in seqs {
            let Ok(at) = self.pending.binary_search_by_key(seq, |change| change.seq) else { continue };
            let Some(change) = self.pending.get_mut(at) else { continue };
            if change.sends != 1 {
                // Another leader may have appended it.
                continue;
            }
            match why {
                Refusal::NotLeader => change.sends = 0,
                Refusal::Overloaded | Refusal::TooNew => {
                    let proposer = change.proposer;
                    self.pending.remove(at);
                    self.respond(proposer, if why == Refusal::TooNew { Outcome::TooNew } else { Outcome::NoLeader });
                }
            }
        }
    }

    /// Records the sequence number of a log entry from `session`. Returns false if the entry is a duplicate.
    pub(super) fn is_new(&mut self, session: NodeSession, seq: u64) -> bool {
        let last = self.seen.entry(session).or_insert(0);
        let new = seq > *last;
        *last = seq.max(*last);
        new
    }

    /// Records that this session's change `seq` was applied at index `number`. Earlier
    /// changes that are still pending can no longer be applied, so they are rejected.
    pub(super) fn applied(&mut self, now: Time, seq: u64, number: u64) {
        while let Some(change) = self.pending.pop_front_if(|change| change.seq < seq) {
            self.refuse(change.proposer);
        }
        let Some(change) = self.pending.pop_front_if(|change| change.seq == seq) else { return };
        self.applied.push_back(Applied { number, proposer: change.proposer, outcome: None, since: now });
    }

    /// Records the outcome of applying a change.
    pub(super) fn outcome(&mut self, number: u64, outcome: Outcome) {
        // Search for it, because several changes may have been passed to the shard before it applied the first.
        let at = self.applied.partition_point(|applied| applied.number < number);
        if let Some(applied) = self.applied.get_mut(at).filter(|applied| applied.number == number) {
            applied.outcome = Some(outcome);
        }
    }

    /// Responds to the changes up to index `number`, which every live node has applied.
    pub(super) fn confirm(&mut self, number: u64) {
        self.confirmed = self.confirmed.max(number);
        let is_done = |applied: &mut Applied| applied.number <= number && applied.outcome.is_some();
        while let Some(Applied { proposer, outcome: Some(outcome), .. }) = self.applied.pop_front_if(is_done) {
            self.responses.push((proposer.0, proposer.1, outcome));
        }
    }

    pub(super) fn confirmed(&self) -> u64 {
        self.confirmed
    }

    /// Forgets the sequence number of a session that has ended.
    pub(super) fn forget(&mut self, session: NodeSession) {
        self.seen.remove(&session);
    }

    /// Handles the end of this node's session through the log. Pending changes will never be applied, so they are
    /// rejected. Sequence numbers restart.
    pub(super) fn session_ended(&mut self) {
        for change in std::mem::take(&mut self.pending) {
            self.refuse(change.proposer);
        }
        self.session_abandoned();
    }

    /// Handles this node ending its own session. The outcome of the changes that it has sent is unknown.
    pub(super) fn session_abandoned(&mut self) {
        for change in std::mem::take(&mut self.pending) {
            self.respond(change.proposer, if change.sends == 0 { Outcome::NoLeader } else { Outcome::Unknown });
        }
        for applied in std::mem::take(&mut self.applied) {
            self.respond(applied.proposer, Outcome::Unknown);
        }
        self.last_seq = 0;
        self.next_to_send = 0;
    }

    /// Handles a snapshot that replaced log entries. `seen` is the last sequence number of each session in it.
    pub(super) fn restored(&mut self, seen: BoxedMap<NodeSession, u64>, own: NodeSession) {
        let last = seen.get(&own).copied().unwrap_or(0);
        while let Some(change) = self.pending.pop_front_if(|change| change.seq <= last) {
            self.respond(change.proposer, Outcome::Unknown);
        }
        self.seen = seen;
    }

    /// Fails the changes that have waited for `limit`. Their outcome is unknown, unless they were never sent.
    pub(super) fn time_out(&mut self, now: Time, limit: Duration) {
        let late = |since: Time| now.since(since) >= limit;
        while let Some(change) = self.pending.pop_front_if(|change| late(change.since)) {
            self.respond(change.proposer, if change.sends == 0 { Outcome::NoLeader } else { Outcome::Unknown });
        }
        while let Some(applied) = self.applied.pop_front_if(|applied| late(applied.since)) {
            self.respond(applied.proposer, Outcome::Unknown);
        }
    }

    /// Extends the timeouts of all changes by the duration of a stall of this node.
    pub(super) fn postpone(&mut self, stall: Duration) {
        for change in &mut self.pending {
            change.since = change.since + stall;
        }
        for change in &mut self.applied {
            change.since = change.since + stall;
        }
    }

    /// When the oldest change will have waited for `limit`.
    pub(super) fn deadline(&self, limit: Duration) -> Option<Time> {
        let pending = self.pending.front().map(|change| change.since + limit);
        pending.into_iter().chain(self.applied.front().map(|applied| applied.since + limit)).min()
    }

    /// Queues the response to a proposal.
    pub(super) fn respond(&mut self, proposer: (ShardId, Ticket), outcome: Outcome) {
        self.responses.push((proposer.0, proposer.1, outcome));
    }

    /// Queues the responses that were still undelivered when this node reset.
    pub(super) fn requeue_responses(&mut self, responses: Vec<Response>) {
        self.responses.extend(responses);
    }

    /// Removes and returns the queued responses.
    pub(super) fn take_responses(&mut self) -> Vec<Response> {
        std::mem::take(&mut self.responses)
    }

    /// Returns the last applied sequence number of each live session.
    pub(super) fn seen(&self) -> &BoxedMap<NodeSession, u64> {
        &self.seen
    }
}
