//! Proposals. The outcome of each is reported exactly once.

use std::collections::VecDeque;

use bytes::Bytes;

use super::{Action, ConfRefusal, DropReason, Ignored, Raft, Role};
use crate::confchange::{CHANGES_MAX, CONTEXT_BYTES_MAX, ConfChange};
use crate::entry::EntryKind;
use crate::log::Log;
use crate::message::Body;
use crate::{Index, Term, Ticket};

/// A proposal that was appended to the log and is not known to be committed.
#[derive(Clone, Copy, Debug, Hash)]
struct Proposal {
    ticket: Ticket,
    term: Term,
    first: Index,
    last: Index,
}

/// The proposals whose outcome has not been reported yet.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Proposals {
    /// Proposals in the log, in index order.
    open: VecDeque<Proposal>,
    /// Proposals that were fully or partly truncated from this log. Another node may still have them and restore them
    /// (paper, figure 8), so their outcome is known only once an entry is committed at their index.
    truncated: Vec<Proposal>,
}

impl Proposals {
    pub(super) fn len(&self) -> usize {
        self.open.len() + self.truncated.len()
    }

    /// Reports the outcomes that are decided by the entries that `log` has emitted for applying.
    #[inline]
    pub(super) fn settle(&mut self, log: &Log, out: &mut Vec<Action>) {
        if !self.open.is_empty() || !self.truncated.is_empty() {
            self.settle_pending(log, out);
        }
    }

    fn settle_pending(&mut self, log: &Log, out: &mut Vec<Action>) {
        let index = log.applying();
        if !self.truncated.is_empty() {
            self.truncated.retain(|proposal| !settle_truncated(proposal, log, index, out));
        }
        while let Some(Proposal { ticket, term, first, last }) = self.open.front().copied() {
            if last > index {
                break;
            }
            self.open.pop_front();
            out.push(Action::Committed { ticket, term, first, last });
        }
    }

    /// Marks the proposals that end at `index` or later as truncated. At most `max` truncated proposals are tracked.
    /// The oldest beyond that are reported as unknown.
    pub(super) fn truncate_from(&mut self, index: Index, max: usize, out: &mut Vec<Action>) {
        let keep = self.open.partition_point(|proposal| proposal.last < index);
        self.truncated.extend(self.open.drain(keep..));
        let beyond = self.truncated.len().saturating_sub(max);
        let forgotten = self.truncated.drain(..beyond);
        out.extend(forgotten.map(|Proposal { ticket, .. }| Action::Dropped { ticket, reason: DropReason::Unknown }));
    }

    pub(super) fn drop_all(&mut self, reason: DropReason, out: &mut Vec<Action>) {
        let all = self.truncated.drain(..).chain(self.open.drain(..));
        out.extend(all.map(|Proposal { ticket, .. }| Action::Dropped { ticket, reason }));
    }
}

/// Reports the outcome of a truncated proposal if the entries committed up to `index` decide it. Returns whether they
/// do.
fn settle_truncated(proposal: &Proposal, log: &Log, index: Index, out: &mut Vec<Action>) -> bool {
    let Proposal { ticket, term, first, last } = *proposal;
    if first > index {
        // A later leader may still restore the proposal.
        return false;
    }

    let reached = last.min(index);
    let dropped = |reason| Action::Dropped { ticket, reason };
    out.push(match (log.term(first), log.term(reached)) {
        (Some(there), _) if there != term => dropped(DropReason::Overwritten),
        (Some(_), Some(there)) if there == term && reached == last => Action::Committed { ticket, term, first, last },
        (Some(_), Some(there)) if there == term => return false,
        // Only a prefix of the proposal is committed, or the entries are no longer in the log.
        _ => dropped(DropReason::Unknown),
    });
    true
}

impl Raft {
    #[inline]
    pub(super) fn propose_one(&mut self, ticket: Ticket, payload: Bytes) -> Result<(), Ignored> {
        if let Err(reason) = self.may_propose(payload.len() as u64) {
            return match (reason, self.forward_to(reason)) {
                (_, Some(leader)) => {
                    self.send(leader, 0, Body::Propose { payloads: vec![payload] });
                    self.forwarded(ticket, leader)
                }
                (reason, None) => self.dropped(ticket, reason),
            };
        }
        let first = self.log.last_index() + 1;
        self.append_own(core::iter::once((EntryKind::Normal, payload)));
        self.accepted(Some(ticket), first);
        Ok(())
    }

    pub(super) fn propose_many(&mut self, ticket: Ticket, payloads: Vec<Bytes>) -> Result<(), Ignored> {
        match self.append_payloads(Some(ticket), payloads) {
            Ok(()) => Ok(()),
            Err((reason, payloads)) => match self.forward_to(reason) {
                Some(leader) => {
                    self.send(leader, 0, Body::Propose { payloads });
                    self.forwarded(ticket, leader)
                }
                None => self.dropped(ticket, reason),
            },
        }
    }

    /// Handles a proposal that a follower forwarded.
    pub(super) fn on_propose(&mut self, payloads: Vec<Bytes>) -> Result<(), Ignored> {
        self.append_payloads(None, payloads).map_err(|(reason, _)| Ignored::Proposal(reason))
    }

    fn append_payloads(
        &mut self,
        ticket: Option<Ticket>,
        payloads: Vec<Bytes>,
    ) -> Result<(), (DropReason, Vec<Bytes>)> {
        if payloads.is_empty() {
            return Err((DropReason::Malformed, payloads));
        }
        let bytes = payloads.iter().map(|payload| payload.len() as u64).sum();
        if let Err(reason) = self.may_propose(bytes) {
            return Err((reason, payloads));
        }
        let first = self.log.last_index() + 1;
        self.append_own(payloads.into_iter().map(|payload| (EntryKind::Normal, payload)));
        self.accepted(ticket, first);
        Ok(())
    }

    /// Checks that a proposal with `bytes` of payload may be appended, and if so counts them towards the limit.
    fn may_propose(&mut self, bytes: u64) -> Result<(), DropReason> {
        if self.role != Role::Leader {
            return Err(DropReason::NotLeader { leader: self.leader });
        }
        if self.progress.get(self.config.id).is_none() {
            return Err(DropReason::Removed);
        }
        if let Some(to) = self.transferring_to {
            return Err(DropReason::Transferring { to });
        }
        // Any size is accepted if nothing is pending. An empty entry always passes the size limit, which auto-leave
        // relies on.
        let full = self.uncommitted_bytes > 0 && bytes > 0;
        if full && self.uncommitted_bytes.saturating_add(bytes) > self.config.uncommitted_bytes_max {
            return Err(DropReason::Overloaded);
        }
        // Truncated proposals do not count, because their outcome may depend on this proposal filling their index.
        if self.proposals.open.len() >= self.config.proposals_max {
            return Err(DropReason::Overloaded);
        }
        self.uncommitted_bytes = self.uncommitted_bytes.saturating_add(bytes);
        Ok(())
    }

    #[inline]
    fn accepted(&mut self, ticket: Option<Ticket>, first: Index) {
        let (term, last) = (self.term, self.log.last_index());
        if let Some(ticket) = ticket {
            self.proposals.open.push_back(Proposal { ticket, term, first, last });
            self.events.push(Action::Accepted { ticket, term, first, last });
        }
        self.broadcast_append();
    }

    fn forward_to(&self, reason: DropReason) -> Option<crate::NodeId> {
        match reason {
            DropReason::NotLeader { leader } if self.config.forward_proposals && self.role == Role::Follower => leader,
            _ => None,
        }
    }

    fn forwarded(&mut self, ticket: Ticket, leader: crate::NodeId) -> Result<(), Ignored> {
        self.events.push(Action::Dropped { ticket, reason: DropReason::Forwarded { leader } });
        Ok(())
    }

    fn dropped(&mut self, ticket: Ticket, reason: DropReason) -> Result<(), Ignored> {
        self.events.push(Action::Dropped { ticket, reason });
        Err(Ignored::Proposal(reason))
    }

    pub(super) fn propose_conf(&mut self, ticket: Ticket, change: ConfChange) -> Result<(), Ignored> {
        match self.append_conf(Some(ticket), &change) {
            Ok(()) => Ok(()),
            Err(reason) => match self.forward_to(reason) {
                Some(leader) => {
                    self.send(leader, 0, Body::ProposeConf { change: Box::new(change) });
                    self.forwarded(ticket, leader)
                }
                None => self.dropped(ticket, reason),
            },
        }
    }

    /// Handles a membership change that a follower forwarded.
    pub(super) fn on_propose_conf(&mut self, change: &ConfChange) -> Result<(), Ignored> {
        self.append_conf(None, change).map_err(Ignored::Proposal)
    }

    /// Appends a membership change. If the change is rejected, appends an empty entry instead, as etcd does.
    pub(super) fn append_conf(&mut self, ticket: Option<Ticket>, change: &ConfChange) -> Result<(), DropReason> {
        if change.changes.len() > CHANGES_MAX || change.context.len() > CONTEXT_BYTES_MAX {
            return Err(DropReason::Malformed);
        }
        let refusal = if self.role == Role::Leader { self.validate_conf(change) } else { None };
        let item = match refusal {
            Some(_) => (EntryKind::Normal, Bytes::new()),
            None => (EntryKind::Conf, change.encode()),
        };
        self.may_propose(item.1.len() as u64)?;
        let first = self.log.last_index() + 1;
        if refusal.is_none() {
            self.pending_conf_index = first;
        }
        self.append_own(core::iter::once(item));
        self.accepted(if refusal.is_none() { ticket } else { None }, first);
        match refusal {
            Some(refusal) => Err(DropReason::Conf(refusal)),
            None => Ok(()),
        }
    }

    fn validate_conf(&self, change: &ConfChange) -> Option<ConfRefusal> {
        if self.config.skip_conf_validation {
            None
        } else if self.pending_conf_index > self.log.applied() {
            // Only one change may be in progress, because majorities that are two changes apart need not overlap.
            Some(ConfRefusal::Pending { until: self.pending_conf_index })
        } else if self.conf.is_joint() && !change.changes.is_empty() {
            Some(ConfRefusal::MustLeaveJoint)
        } else if !self.conf.is_joint() && change.changes.is_empty() {
            Some(ConfRefusal::NotJoint)
        } else {
            None
        }
    }
}
