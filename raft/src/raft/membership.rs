//! Applies membership changes. As in etcd, a change takes effect when it is applied. For this to be safe, a node must
//! not campaign while a committed change is unapplied, and the commit index must be persisted with the entries that it
//! arrived with.

use super::{Action, Ignored, Raft, Role};
use crate::Index;
use crate::boot::BootError;
use crate::confchange::{Changed, Conf, ConfChange};
use crate::fatal::Fatal;
use crate::quorum::{self, VoteResult};

impl Raft {
    /// Activates the membership change at `index` ahead of [`Raft::applied`].
    pub(super) fn activate(&mut self, index: Index) -> Result<(), Ignored> {
        if index > self.log.applying() {
            self.stop(Fatal::Driver { reported: index });
            return Ok(());
        }
        if index <= self.activated {
            return Err(Ignored::NotNow);
        }
        self.activate_upto(index);
        Ok(())
    }

    /// Returns whether the recently active members would still form a quorum after `change`. Returns false if this node
    /// is not the leader.
    ///
    /// Call this before proposing to add or remove a voter. For example, a single-node group that adds an unreachable
    /// voter can no longer commit. New nodes should join as learners and be promoted once they have caught up.
    #[must_use]
    pub fn keeps_quorum(&self, change: &ConfChange) -> bool {
        let Ok(Changed { conf, .. }) = self.conf.after(change, self.log.last_index() + 1) else { return false };
        let is_active =
            |node| Some(node == self.config.id || self.progress.get(node).is_some_and(|peer| peer.recent_active));
        let quorum = quorum::joint_vote(&conf.voters, &conf.outgoing, is_active);
        self.role == Role::Leader && quorum == VoteResult::Won
    }

    /// Returns whether this node is the only member once the committed changes are applied, and remains so through the
    /// rest of its log. Unlike [`Raft::conf`], it is up to date directly after a restart.
    #[must_use]
    pub fn is_only_member(&self) -> bool {
        let has_no_others = |conf: &Conf| conf.members() == [self.config.id];
        let (mut conf, mut at) = (self.conf.clone(), self.activated);
        while let Some(entry) = self.log.next_conf(at, self.log.last_index()) {
            at = entry.index;
            if at > self.log.committed() && !has_no_others(&conf) {
                return false;
            }
            if let Some(Ok(changed)) = ConfChange::decode(&entry.payload).map(|change| conf.after(&change, at)) {
                conf = changed.conf;
            }
        }
        has_no_others(&conf)
    }

    /// Records that all entries up to `index` are applied, and activates the membership changes among them.
    #[inline]
    pub(super) fn applied(&mut self, index: Index) -> Result<(), Ignored> {
        if index > self.log.applying() {
            self.stop(Fatal::Driver { reported: index });
            return Ok(());
        }
        if index <= self.log.applied() {
            return Err(Ignored::NotNow);
        }
        self.activate_upto(index);
        let bytes = self.log.applied_to(index);
        self.release_uncommitted_bytes(bytes);
        self.after_applied();
        Ok(())
    }

    /// Subtracts the payload bytes of applied entries from the leader's uncommitted bytes.
    #[inline]
    pub(super) fn release_uncommitted_bytes(&mut self, bytes: u64) {
        self.uncommitted_bytes = self.uncommitted_bytes.saturating_sub(bytes);
    }

    /// Requests a snapshot if the log is too large, and leaves a joint configuration that has `auto_leave` set.
    ///
    /// Leaving is retried after every apply, so that neither a leadership transfer nor a leader change can lose it. Its
    /// entry has no payload, so no size limit rejects it.
    #[inline]
    pub(super) fn after_applied(&mut self) {
        if self.is_log_oversized() {
            self.want_snapshot();
        }
        let due = self.conf.auto_leave && self.log.applied() >= self.pending_conf_index;
        if due && self.role == Role::Leader {
            // This is rejected during a transfer. The next leader then retries, or this one does after its next entry.
            let _ = self.append_conf(None, &ConfChange::leave_joint());
        }
    }

    /// Asks the application for a newer snapshot, at most once per existing snapshot.
    pub(super) fn want_snapshot(&mut self) {
        let index = self.log.applied();
        if !self.snapshot_wanted && index > self.snapshot.index {
            self.snapshot_wanted = true;
            self.events.push(Action::SnapshotWanted { index });
        }
    }

    #[inline]
    pub(super) fn activate_upto(&mut self, index: Index) {
        if self.log.confs_are_applied() {
            self.activated = self.activated.max(index);
        } else {
            self.activate_pending(index);
        }
    }

    fn activate_pending(&mut self, index: Index) {
        while self.fatal.is_none() && self.activated < index {
            let next = self.log.next_conf(self.activated, index);
            let Some((at, payload)) = next.map(|entry| (entry.index, entry.payload.clone())) else {
                self.activated = index;
                return;
            };
            self.activated = at;
            let Some(change) = ConfChange::decode(&payload) else {
                return self.stop(Fatal::UnreadableConf { index: at });
            };
            match self.conf.after(&change, at) {
                Ok(Changed { conf, .. }) => self.switch_conf(conf, at),
                // Every node rejects it in the same way, because the result depends only on the log.
                Err(error) => {
                    let conf = Box::new(self.conf.clone());
                    self.events.push(Action::Configured { index: at, conf, refused: Some(error) });
                }
            }
        }
    }

    /// At startup, replays the membership changes between the snapshot and the applied index.
    pub(super) fn recover_conf(&mut self, applied: Index) -> Result<(), BootError> {
        self.activate_upto(applied);
        match self.fatal {
            Some(Fatal::UnreadableConf { index }) => Err(BootError::UnreadableConf { index }),
            _ => Ok(()),
        }
    }

    pub(super) fn switch_conf(&mut self, conf: Conf, index: Index) {
        self.progress.switch(&conf, self.log.last_index());
        self.conf = conf;
        self.confs.push_back((index, self.conf.clone()));
        let members = &self.conf;
        self.seen_incarnations.retain(|seen| members.stay(seen.node).is_some_and(|stay| stay.since == seen.since));
        self.events.push(Action::Configured { index, conf: Box::new(self.conf.clone()), refused: None });

        let own = self.progress.get(self.config.id);
        let votes = own.is_some_and(|progress| !progress.learner);
        if self.role != Role::Leader {
            if !votes && self.role != Role::Follower {
                // The candidate has learned during its campaign that it is not a voter.
                self.become_follower(self.term, None);
            }
            return;
        }
        if !votes {
            // The leader was removed or demoted. Its heartbeats would keep the voters from electing a successor.
            if self.config.step_down_on_removal {
                self.become_follower(self.term, None);
            }
            return;
        }

        if self.maybe_commit() {
            self.release_pending_reads();
            self.broadcast_append();
        } else {
            // Start replicating to new members without waiting for a heartbeat.
            let mut at = 0;
            while let Some(node) = self.progress.id_at(at) {
                at += 1;
                if node != self.config.id {
                    self.send_append(node, false);
                }
            }
        }
        // A quorum of the new configuration may already have acknowledged the pending reads.
        self.confirm_reads();
        if self.transferring_to.is_some_and(|to| !self.conf.is_voter(to)) {
            self.transferring_to = None;
        }
    }
}
