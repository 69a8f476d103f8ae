//! Leader election: timers, campaigns, votes and role changes. See the dissertation, chapter 3 and section 9.6, and
//! etcd's `raft.go`.

use core::time::Duration;

use super::{Ignored, Raft, Role};
use crate::confchange::Stay;
use crate::entry::EntryId;
use crate::entry::EntryKind;
use crate::fatal::Fatal;
use crate::message::Body;
use crate::quorum::{self, VoteResult};
use crate::{Config, Incarnation, Index, NodeId, Term};

/// The kind of a campaign.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Campaign {
    /// A pre-vote, which checks whether an election could be won.
    Pre,
    /// A regular election.
    Election,
    /// An election for a leadership transfer. It skips the pre-vote and overrides leases.
    Transfer,
}

impl Raft {
    /// Handles expired timers.
    pub(super) fn tick(&mut self) {
        if self.log.is_compacting() {
            self.continue_compacting();
        }
        self.expire_reads();
        match self.role {
            Role::Leader => self.tick_leader(),
            Role::Follower | Role::PreCandidate | Role::Candidate => {
                if self.promotable() && self.now.since(self.election_since) >= self.election_after {
                    self.election_since = self.now;
                    // If the node may not campaign, it waits for another timeout.
                    let _ = self.try_campaign(self.campaign_kind());
                }
            }
        }
    }

    fn tick_leader(&mut self) {
        if self.now.since(self.election_since) >= self.config.election_timeout {
            self.election_since = self.now;
            if self.config.check_quorum {
                self.check_quorum();
            }
            // Abort a leadership transfer that has not completed within an election timeout.
            self.transferring_to = None;
        }
        if self.role == Role::Leader && self.now.since(self.heartbeat_since) >= self.config.heartbeat_interval {
            self.heartbeat_since = self.now;
            self.broadcast_heartbeat();
        }
    }

    /// Steps down if no quorum has responded within an election timeout (dissertation, section 6.2). Otherwise a leader
    /// that can send but not receive would keep its followers from electing another.
    fn check_quorum(&mut self) {
        let id = self.config.id;
        let active = |node| {
            let progress = self.progress.get(node).filter(|progress| !progress.learner)?;
            Some(node == id || progress.recent_active)
        };
        let quorum = quorum::joint_vote(&self.conf.voters, &self.conf.outgoing, active);
        if quorum != VoteResult::Won {
            self.become_follower(self.term, None);
        }
        for (node, progress) in self.progress.iter_mut() {
            if node != id {
                progress.recent_active = false;
            }
        }
    }

    fn campaign_kind(&self) -> Campaign {
        if self.config.pre_vote { Campaign::Pre } else { Campaign::Election }
    }

    pub(super) fn campaign_on_request(&mut self) -> Result<(), Ignored> {
        if self.config.lease_reads() && self.now < self.promised_until {
            return Err(Ignored::LeaderAlive);
        }
        self.try_campaign(self.campaign_kind())
    }

    /// Returns whether this node may become leader: it is a voter with the expected incarnation, and is not persisting
    /// a snapshot.
    pub(super) fn promotable(&self) -> bool {
        let voter = self.progress.get(self.config.id).is_some_and(|progress| !progress.learner);
        voter && self.log.pending_snapshot().is_none() && !self.has_wrong_incarnation()
    }

    /// Starts a campaign if this node is allowed to. It is not while a committed membership change is unapplied,
    /// because former voters could elect it under the old configuration.
    pub(super) fn try_campaign(&mut self, campaign: Campaign) -> Result<(), Ignored> {
        if self.role == Role::Leader || !self.promotable() || self.log.has_unapplied_conf() {
            return Err(Ignored::NotNow);
        }
        self.campaign(campaign);
        Ok(())
    }

    fn campaign(&mut self, campaign: Campaign) {
        let pre = campaign == Campaign::Pre;
        let term = if pre {
            self.become_pre_candidate();
            self.term + 1
        } else {
            self.become_candidate();
            self.term
        };
        let EntryId { term: last_term, index: last_index } = self.log.last_id();
        let index = self.log.committed();
        let committed = EntryId { term: self.log.term(index).unwrap_or(0), index };
        let voters: Vec<NodeId> = self.conf.all_voters().collect();
        // Send this node's membership, so that a voter that only knows an earlier incarnation of it accepts the
        // request.
        let stay = self.conf.stay(self.config.id).unwrap_or_default().since;
        for node in voters {
            let body = match (node == self.config.id, pre) {
                // The node's own vote counts only once it is durable, like any other.
                (true, true) => Body::PreVoteReply { granted: true },
                (true, false) => Body::VoteReply { granted: true },
                (false, true) => Body::PreVote { last_index, last_term, committed },
                (false, false) => {
                    Body::Vote { last_index, last_term, transfer: campaign == Campaign::Transfer, committed }
                }
            };
            self.send_at(node, term, stay, body);
        }
    }

    /// Counts a vote or pre-vote response. Only the first response of each voter counts.
    pub(super) fn on_vote_response(&mut self, from: NodeId, granted: bool) {
        if !self.votes.iter().any(|(node, _)| *node == from) {
            self.votes.push((from, granted));
        }
        let response = |node| self.votes.iter().find(|(id, _)| *id == node).map(|(_, granted)| *granted);
        match quorum::joint_vote(&self.conf.voters, &self.conf.outgoing, response) {
            VoteResult::Won if self.role == Role::PreCandidate => self.campaign(Campaign::Election),
            VoteResult::Won => {
                self.become_leader();
                self.broadcast_append();
            }
            VoteResult::Lost => self.become_follower(self.term, None),
            VoteResult::Pending => {}
        }
    }

    /// Returns whether a leader was active so recently that vote requests must be ignored (dissertation, section
    /// 4.2.3).
    pub(super) fn has_active_leader(&self) -> bool {
        let silence = self.now.since(self.election_since);
        let hears = self.leader.is_some() && silence < self.config.election_timeout;
        (self.config.check_quorum && hears) || self.has_promised()
    }

    /// With lease reads, returns whether a leader's lease may still depend on this node. Unlike the leader check in
    /// [`Raft::has_active_leader`], this also holds after a restart and after the leader is forgotten.
    fn has_promised(&self) -> bool {
        self.config.lease_reads() && self.now < self.promised_until
    }

    /// Returns whether a lease may depend on an acknowledgement that this node sent before it restarted. That is
    /// impossible for an in-memory node, which never restarts as the same member, and for the only voter.
    pub(super) fn may_have_promised(&self) -> bool {
        let alone = !self.conf.is_joint() && self.conf.voters == [self.config.id];
        self.config.lease_reads() && !self.config.in_memory && !alone
    }

    pub(super) fn on_vote(
        &mut self,
        from: NodeId,
        term: Term,
        last: EntryId,
        committed: EntryId,
        transfer: bool,
    ) -> Result<(), Ignored> {
        if !transfer && self.has_promised() {
            return Err(Ignored::LeaderAlive);
        }

        // A node votes for only one candidate per term, so that a term has at most one leader. Learners vote too,
        // because the candidate may know of their promotion before they do.
        let free = self.vote.is_none() && self.leader.is_none() && self.may_vote();
        // A candidate whose log is behind this one may lack committed entries.
        let granted = (self.vote == Some(from) || free) && self.log.is_up_to_date(last);
        if granted {
            self.election_since = self.now;
            self.vote = Some(from);
            self.send_at(from, term, 0, Body::VoteReply { granted });
        } else {
            self.send(from, 0, Body::VoteReply { granted });
            self.send_committed(from, last.index);
            self.adopt_committed(committed);
        }
        Ok(())
    }

    pub(super) fn on_pre_vote(
        &mut self,
        from: NodeId,
        term: Term,
        last: EntryId,
        committed: EntryId,
    ) -> Result<(), Ignored> {
        if self.has_promised() {
            return Err(Ignored::LeaderAlive);
        }
        let free = self.vote.is_none() && self.leader.is_none();
        let free = (term > self.term || self.vote == Some(from) || free) && self.may_vote();
        let granted = free && self.log.is_up_to_date(last);
        // A grant carries the proposed term. A denial carries this node's term, so that the candidate learns it.
        let term = if granted { term } else { self.term };
        self.send_at(from, term, 0, Body::PreVoteReply { granted });
        if !granted {
            self.send_committed(from, last.index);
            self.adopt_committed(committed);
        }
        Ok(())
    }

    /// Returns whether this node may vote. A node that restarts with an old id and an empty log must not, because a
    /// lagging member may still use a configuration in which the two form a quorum. A new member must therefore receive
    /// the log before it is promoted to voter.
    pub(super) fn may_vote(&self) -> bool {
        self.log.last_index() > 0 && !self.has_wrong_incarnation()
    }

    /// Returns whether the configuration records a different incarnation for this node's id. The node has then lost its
    /// disk, and has not been removed and added again. It may have received the log again, but has lost its votes and
    /// acknowledgements.
    fn has_wrong_incarnation(&self) -> bool {
        let Config { id, incarnation, .. } = self.config;
        let named = |stay: Stay| stay.incarnation != Incarnation(0) && stay.incarnation != incarnation;
        incarnation != Incarnation(0) && self.conf.stay(id).is_some_and(named)
    }

    /// If this node is not a voter, sends its commit index to a denied candidate, capped at the candidate's last index.
    /// A removed node may have a longer log than all remaining members, and be the only one to know that its removal is
    /// committed.
    pub(super) fn send_committed(&mut self, to: NodeId, last_index: Index) {
        let index = self.log.committed().min(last_index);
        if self.conf.is_voter(self.config.id) || self.conf.members().is_empty() {
            return;
        }
        if index > 0
            && let Some(term) = self.log.term(index)
        {
            self.send(to, 0, Body::Committed { index, term });
        }
    }

    /// Adopts the commit index of a denied candidate. It may show that this node, whose log is longer, has been
    /// promoted to voter and must become the leader.
    fn adopt_committed(&mut self, committed: EntryId) {
        // It does not matter if the commit index does not advance.
        let _ = self.on_committed(committed);
    }

    /// Advances the commit index to an entry that another node reports as committed, if this log contains it.
    pub(super) fn on_committed(&mut self, id: EntryId) -> Result<(), Ignored> {
        if self.role == Role::Leader || id.index <= self.log.committed() || !self.log.matches(id) {
            return Err(Ignored::NotNow);
        }
        let result = self.log.commit_to(id.index);
        self.or_stop(result);
        Ok(())
    }

    // Roles.

    fn reset(&mut self, term: Term) {
        // The vote is kept within a term, so that a node that steps down cannot vote a second time.
        if self.term != term {
            self.term = term;
            self.vote = None;
            self.session_seen = 0;
        }
        self.leader = None;

        self.election_since = self.now;
        self.heartbeat_since = self.now;
        let spread = u64::try_from(self.config.election_spread().as_nanos()).unwrap_or(u64::MAX);
        self.election_after = self.config.election_timeout + Duration::from_nanos(self.random.below(spread));

        self.transferring_to = None;
        // The responses to a pre-vote or to an earlier election must not count in the next one.
        self.votes.clear();

        let last = self.log.last_index();
        for (node, progress) in self.progress.iter_mut() {
            progress.reset(last + 1);
            if node == self.config.id {
                progress.matched = last;
            }
        }
        self.pending_conf_index = 0;
        self.uncommitted_bytes = 0;
        self.reads.on_step_down(&mut self.events);
    }

    pub(super) fn become_follower(&mut self, term: Term, leader: Option<NodeId>) {
        if term != self.term || leader != self.leader {
            self.reads.leader_changed(leader, &mut self.events);
        }
        self.reset(term);
        self.role = Role::Follower;
        self.leader = leader;
    }

    fn become_candidate(&mut self) {
        self.reads.leader_changed(None, &mut self.events);
        self.reset(self.term + 1);
        self.vote = Some(self.config.id);
        self.role = Role::Candidate;
    }

    /// A pre-vote changes neither the term nor the vote.
    fn become_pre_candidate(&mut self) {
        self.reads.leader_changed(None, &mut self.events);
        self.votes.clear();
        self.leader = None;
        self.role = Role::PreCandidate;
    }

    fn become_leader(&mut self) {
        self.reset(self.term);
        self.role = Role::Leader;
        self.leader = Some(self.config.id);
        if let Some(own) = self.progress.get_mut(self.config.id) {
            own.become_replicate();
            own.recent_active = true;
        }

        // The log may contain an unapplied membership change, so allow no new one until the whole log is applied.
        self.pending_conf_index = self.log.last_index();
        self.reads.on_elected();
        // Append a no-op entry in the new term, so that entries from earlier terms can be committed.
        self.append_own(core::iter::once((EntryKind::Normal, bytes::Bytes::new())));
    }

    /// Records a message from the current term's leader, and resets the election timer.
    #[inline]
    pub(super) fn follow(&mut self, leader: NodeId) {
        if self.role != Role::Follower {
            self.become_follower(self.term, Some(leader));
            return;
        }
        self.election_since = self.now;
        if self.leader != Some(leader) {
            self.reads.leader_changed(Some(leader), &mut self.events);
            self.leader = Some(leader);
        }
    }

    pub(super) fn forget_leader(&mut self) -> Result<(), Ignored> {
        if self.role != Role::Follower || self.config.lease_reads() || self.leader.is_none() {
            return Err(Ignored::NotNow);
        }
        self.reads.leader_changed(None, &mut self.events);
        self.leader = None;
        Ok(())
    }

    /// Stops the node if `result` is an error.
    pub(super) fn or_stop<T>(&mut self, result: Result<T, Fatal>) -> Option<T> {
        result.map_err(|fatal| self.stop(fatal)).ok()
    }
}
