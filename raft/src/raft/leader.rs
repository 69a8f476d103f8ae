//! The leader's side of log replication: appends and their responses, heartbeats, snapshots and leadership transfer.
//! See etcd's `stepLeader`.

use super::{Action, Ignored, Raft, Role};
use crate::entry::EntryId;
use crate::entry::{Entries, Entry, EntryKind};
use crate::message::Body;
use crate::progress::{Progress, ProgressState};
use crate::{Index, NodeId, quorum};

impl Raft {
    /// Appends entries to the leader's log. The leader counts towards their quorum only once they are durable.
    pub(super) fn append_own(&mut self, items: impl Iterator<Item = (EntryKind, bytes::Bytes)>) {
        let term = self.term;
        let first = self.log.last_index() + 1;
        let entry = |((kind, payload), index)| Entry { term, index, kind, payload };
        let entries: Entries = items.zip(first..).map(entry).collect();
        self.log.append(entries);

        if self.config.in_memory {
            // There is no write to wait for, so the next flush counts them.
            self.self_ack_pending = true;
        } else {
            self.send(self.config.id, 0, Body::Appended { index: self.log.last_index() });
        }
    }

    /// In memory mode, advances the leader's own match index to its last entry.
    pub(super) fn ack_own_entries(&mut self) {
        self.self_ack_pending = false;
        if self.role == Role::Leader {
            // This fails only if the leader is no longer a member, in which case it must not count.
            let _ = self.on_appended(self.config.id, 0, self.log.last_index());
        }
    }

    pub(super) fn broadcast_append(&mut self) {
        let mut at = 0;
        while let Some(node) = self.progress.id_at(at) {
            if node != self.config.id {
                self.send_append(node, true);
            }
            at += 1;
        }
    }

    /// Sends a peer its next entries or a snapshot. With `even_empty`, sends an append without entries if necessary,
    /// which carries the commit index. Returns false if nothing was sent.
    pub(super) fn send_append(&mut self, to: NodeId, even_empty: bool) -> bool {
        let limits = self.config.inflight_limits();
        let Some(progress) = self.progress.get_mut(to) else { return false };
        if progress.is_paused() || (!even_empty && progress.next > self.log.last_index()) {
            return false;
        }
        let prev_index = progress.next.saturating_sub(1);
        let Some(prev_term) = self.log.term(prev_index) else { return self.send_snapshot(to) };
        // While the window is full, only empty appends are sent. A response to one of them frees the window.
        let full = progress.state == ProgressState::Replicate && progress.is_full(limits);
        let entries = if full || progress.next > self.log.last_index() {
            Entries::none()
        } else {
            self.log.slice(progress.next, Index::MAX, self.config.append_bytes_max)
        };
        if entries.is_empty() && !even_empty {
            return false;
        }
        let commit = self.log.committed();
        progress.sent_entries(entries.len() as u64, entries.payload_bytes(), limits);
        progress.sent_commit = commit;
        let session = progress.session;
        self.send(to, session, Body::Append { prev_index, prev_term, commit, entries });
        true
    }

    fn send_snapshot(&mut self, to: NodeId) -> bool {
        let Some(progress) = self.progress.get_mut(to) else { return false };
        if !progress.recent_active || self.snapshot.index == 0 {
            return false;
        }
        if self.snapshot.index < progress.session && progress.matched == 0 {
            // The peer rejects snapshots from before its current membership (see `on_snapshot`). Each heartbeat
            // response triggers a retry.
            self.want_snapshot();
            return false;
        }

        progress.become_snapshot(self.snapshot.index);
        let session = progress.session;
        let meta = Box::new(self.snapshot.clone());
        self.send(to, session, Body::Snapshot { meta });
        if let Some(Action::Send(message)) = self.sends.pop() {
            self.sends.push(Action::SendSnapshot { to, message });
        }
        true
    }

    pub(super) fn broadcast_heartbeat(&mut self) {
        let round = self.reads.next_round(self.now);
        let mut at = 0;
        while let Some(node) = self.progress.id_at(at) {
            at += 1;
            if node == self.config.id {
                continue;
            }
            let Some(progress) = self.progress.get_mut(node) else { continue };
            // Cap the commit index at the peer's match index. Its later entries may be from another leader.
            let commit = progress.matched.min(self.log.committed());
            progress.sent_commit = commit;
            let session = progress.session;
            self.send(node, session, Body::Heartbeat { commit, round });
        }
    }

    /// Commits the highest index that a quorum has replicated, if that entry is from the current term. The index is
    /// recomputed from all voters on each call.
    #[inline]
    pub(super) fn maybe_commit(&mut self) -> bool {
        let matched = |node| self.progress.get(node).map(|progress| progress.matched);
        let index = quorum::joint_committed(&self.conf.voters, &self.conf.outgoing, matched);
        self.log.maybe_commit(EntryId { term: self.term, index })
    }

    /// Returns the peer's progress, if the response belongs to the peer's current membership. A peer that was removed
    /// and added again may no longer have the entries that it acknowledged before.
    #[inline]
    fn progress_of(&mut self, from: NodeId, session: Index) -> Result<&mut Progress, Ignored> {
        let own = from == self.config.id;
        let progress = self.progress.get_mut(from).ok_or(Ignored::UnknownPeer)?;
        if !own && progress.session != session {
            return Err(Ignored::OtherSession);
        }
        Ok(progress)
    }

    pub(super) fn on_rejected(
        &mut self,
        from: NodeId,
        session: Index,
        index: Index,
        hint: EntryId,
    ) -> Result<(), Ignored> {
        self.progress_of(from, session)?.recent_active = true;
        // Skip all entries whose term is above the hinted term, because none of them can match.
        let next = if hint.term > 0 { self.log.find_conflict_by_term(hint.index, hint.term).index } else { hint.index };
        let progress = self.progress_of(from, session)?;
        if !progress.maybe_decrease(index, next) {
            return Err(Ignored::NotNow);
        }
        if progress.state == ProgressState::Replicate {
            progress.become_probe();
            progress.narrow();
        }
        self.send_append(from, true);
        Ok(())
    }

    #[inline]
    pub(super) fn on_appended(&mut self, from: NodeId, session: Index, index: Index) -> Result<(), Ignored> {
        let first = self.log.first_index();
        let last = self.log.last_index();
        let own = from == self.config.id;
        let commit = self.log.committed();
        let progress = self.progress_of(from, session)?;
        progress.recent_active = true;
        if index > last {
            return Err(Ignored::Malformed);
        }

        // A response that does not advance the match index still ends probing.
        let ends_probe = progress.matched == index && progress.state == ProgressState::Probe;
        if !progress.maybe_update(index) && !ends_probe {
            return Ok(());
        }
        match progress.state {
            ProgressState::Probe => progress.become_replicate(),
            // Whichever snapshot the peer installed, it can now catch up from the log.
            ProgressState::Snapshot if progress.matched + 1 >= first => {
                progress.become_probe();
                progress.become_replicate();
            }
            ProgressState::Snapshot => {}
            ProgressState::Replicate => progress.free_inflights(index),
        }

        let behind = !own && progress.can_bump_commit(commit);
        if index > commit && self.maybe_commit() {
            self.release_pending_reads();
            self.broadcast_append();
        } else if behind {
            self.send_append(from, true);
        }

        if own {
            return Ok(());
        }
        if index < last {
            // The window has room again: send as much as fits.
            while self.send_append(from, false) {}
        } else if self.transferring_to == Some(from) {
            // It has caught up.
            self.send_timeout_now(from);
        }
        Ok(())
    }

    pub(super) fn on_heartbeat_response(&mut self, from: NodeId, session: Index, round: u64) -> Result<(), Ignored> {
        let last = self.log.last_index();
        let sent_at = self.reads.sent_at(round);
        let progress = self.progress_of(from, session)?;
        progress.recent_active = true;
        // The append that paused the peer may have been lost, in which case no append response would resume it.
        progress.paused = false;

        if round > progress.acked_round
            && let Some(sent_at) = sent_at
        {
            progress.acked_round = round;
            // A lease counts from when the heartbeat was sent, because the peer's promise may have started that early.
            progress.acked_at = sent_at;
        }

        // If all in-flight appends were lost, the response to this one frees the window, even if it is empty.
        if progress.matched < last || progress.state == ProgressState::Probe {
            self.send_append(from, true);
        }
        self.confirm_reads();
        Ok(())
    }

    pub(super) fn snapshot_sent(&mut self, to: NodeId, delivered: bool) -> Result<(), Ignored> {
        if self.role != Role::Leader {
            return Err(Ignored::NotNow);
        }
        let progress = self.progress.get_mut(to).ok_or(Ignored::NotNow)?;
        if progress.state != ProgressState::Snapshot {
            return Err(Ignored::NotNow);
        }

        if !delivered {
            progress.pending_snapshot = 0;
        }
        progress.become_probe();
        // Replication resumes with the peer's acknowledgement, or after a failure with the next heartbeat response.
        progress.paused = true;
        Ok(())
    }

    pub(super) fn unreachable(&mut self, peer: NodeId) -> Result<(), Ignored> {
        let leads = self.role == Role::Leader;
        let progress = self.progress.get_mut(peer).filter(|_| leads).ok_or(Ignored::NotNow)?;
        if progress.state == ProgressState::Replicate {
            progress.become_probe();
        }
        Ok(())
    }

    /// Starts a leadership transfer to `to` (dissertation, section 3.10), or forwards the request to the leader.
    pub(super) fn transfer_leader(&mut self, to: NodeId) -> Result<(), Ignored> {
        match (self.role, self.leader) {
            (Role::Leader, _) => {}
            (Role::Follower, Some(leader)) if leader != self.config.id => {
                self.send(leader, 0, Body::TransferLeader { to });
                return Ok(());
            }
            _ => return Err(Ignored::NotNow),
        }
        let last = self.log.last_index();
        let progress = self.progress.get(to).ok_or(Ignored::UnknownPeer)?;
        if progress.learner || self.transferring_to == Some(to) {
            return Err(Ignored::NotNow);
        }
        let caught_up = progress.matched == last;
        self.transferring_to = None;
        if to == self.config.id {
            return Err(Ignored::NotNow);
        }
        self.election_since = self.now;
        self.transferring_to = Some(to);
        if caught_up {
            self.send_timeout_now(to);
        } else {
            self.send_append(to, true);
        }
        Ok(())
    }

    fn send_timeout_now(&mut self, to: NodeId) {
        // Another leader can now be elected at any time, so the lease is revoked for the rest of this term.
        self.reads.revoke_lease();
        self.send(to, 0, Body::TimeoutNow);
    }
}
