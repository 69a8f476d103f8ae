//! The follower's handling of appends, heartbeats and snapshots, and log compaction. See the dissertation, section 3.5,
//! the paper, figure 13, and etcd's `handleAppendEntries` and the functions after it.

use super::{Action, DropReason, Ignored, Raft, check_chain};
use crate::confchange::Stay;
use crate::entry::Entries;
use crate::entry::EntryId;
use crate::fatal::Fatal;
use crate::message::{Body, Message, SnapshotMeta};
use crate::{Incarnation, Index, NUMBER_MAX, NodeId};

impl Raft {
    /// Rejects a message that is addressed to an earlier membership of this node.
    pub(super) fn check_session(&mut self, session: Index) -> Result<(), Ignored> {
        if session < self.session_seen {
            return Err(Ignored::OtherSession);
        }
        self.session_seen = session;
        Ok(())
    }

    /// Rejects votes, vote requests and acknowledgements from a member that has restarted with a different disk,
    /// because it has lost its votes and entries. They are accepted again once the member is removed and added again.
    ///
    /// Its other messages are accepted, because they do not depend on the lost state: a leader's messages depend only
    /// on its election, and a higher term is valid from any sender. Also, this node's configuration may be outdated and
    /// the member already added again. If all its messages were rejected, this node might never learn that.
    #[inline(always)]
    pub(super) fn check_incarnation(&mut self, message: &Message) -> Result<(), Ignored> {
        if message.incarnation == Incarnation(0) { Ok(()) } else { self.check_nonzero_incarnation(message) }
    }

    fn check_nonzero_incarnation(&mut self, message: &Message) -> Result<(), Ignored> {
        let Message { from, incarnation, session, term, .. } = *message;
        let Some(stay) = self.conf.stay(from) else { return Ok(()) };
        let recorded = Some(stay).filter(|stay| stay.incarnation != Incarnation(0));
        let known = recorded.or_else(|| self.seen_incarnations.iter().find(|seen| seen.node == from).copied());
        match known {
            Some(known) if known.incarnation == incarnation => Ok(()),
            Some(_) => match &message.body {
                Body::Vote { .. } | Body::PreVote { .. } if session <= stay.since => Err(Ignored::OtherIncarnation),
                Body::PreVoteReply { granted: true } => Err(Ignored::OtherIncarnation),
                Body::VoteReply { granted: true }
                | Body::Appended { .. }
                | Body::Rejected { .. }
                | Body::HeartbeatEcho { .. }
                    if term <= self.term =>
                {
                    Err(Ignored::OtherIncarnation)
                }
                _ => Ok(()),
            },
            None => {
                // Messages from an earlier incarnation may still be in flight. Unless the sender is a founding member,
                // take its incarnation only from a response that echoes its current membership.
                if stay.since == 0 || (message.body.is_answer() && session == stay.since) {
                    self.seen_incarnations.push(Stay { incarnation, ..stay });
                }
                Ok(())
            }
        }
    }

    #[inline]
    pub(super) fn on_append(
        &mut self,
        from: NodeId,
        session: Index,
        prev: EntryId,
        commit: Index,
        entries: Entries,
    ) -> Result<(), Ignored> {
        let newest = entries.last().map_or(0, |entry| entry.term);
        if check_chain(prev, &entries).is_err() || newest > self.term || prev.term > self.term {
            return Err(Ignored::Malformed);
        }
        // Entries up to the commit index, which include those in a snapshot, are known to match.
        if prev.index < self.log.committed() {
            self.send(from, session, Body::Appended { index: self.log.committed() });
            return Ok(());
        }

        let result = self.log.maybe_append(prev, entries);
        let Some(appended) = self.or_stop(result) else { return Ok(()) };
        let Some((matched, truncated)) = appended else {
            let hint = self.log.find_conflict_by_term(prev.index.min(self.log.last_index()), prev.term);
            let body = Body::Rejected { index: prev.index, hint_index: hint.index, hint_term: hint.term };
            self.send(from, session, body);
            return Ok(());
        };
        if let Some(truncated) = truncated {
            self.proposals.truncate_from(truncated, self.config.proposals_max, &mut self.events);
        }

        // Commit only what this message has verified. Later entries may be from another leader.
        let result = self.log.commit_to(commit.min(matched));
        if self.or_stop(result).is_some() {
            self.send(from, session, Body::Appended { index: matched });
        }
        Ok(())
    }

    pub(super) fn on_heartbeat(
        &mut self,
        from: NodeId,
        session: Index,
        commit: Index,
        round: u64,
    ) -> Result<(), Ignored> {
        if commit > self.log.last_index() && self.conf.members().is_empty() {
            // An uninitialized node has not lost any entries. The heartbeat was meant for an earlier member with this
            // id.
            return Err(Ignored::OtherSession);
        }
        let result = self.log.commit_to(commit);
        if self.or_stop(result).is_some() {
            if self.config.lease_reads() {
                self.promised_until = self.now + self.config.election_timeout;
            }
            self.send(from, session, Body::HeartbeatEcho { round });
        }
        Ok(())
    }

    pub(super) fn on_snapshot(&mut self, from: NodeId, session: Index, meta: &SnapshotMeta) -> Result<(), Ignored> {
        let sound = meta.index > 0 && meta.index < NUMBER_MAX && meta.term > 0 && meta.term <= self.term;
        if !sound || meta.conf.check().is_err() {
            return Err(Ignored::Malformed);
        }

        // Two different committed entries at one index mean that the logs have diverged.
        let known = if meta.index <= self.log.committed() { self.log.term(meta.index) } else { None };
        if known.is_some_and(|term| term != meta.term) {
            self.stop(Fatal::Diverged { index: meta.index });
            return Ok(());
        }
        if self.log.last_index() == 0 && meta.index < session {
            // A rejoining member must not replay the configurations of its earlier membership, because it may have been
            // a quorum in one of them. It needs a snapshot from its current membership.
            return Err(Ignored::OtherSession);
        }

        let index = if self.restore(meta) { self.log.last_index() } else { self.log.committed() };
        self.send(from, session, Body::Appended { index });
        Ok(())
    }

    /// Replaces the log with a snapshot. Returns false if the log already contains the snapshot's last entry.
    ///
    /// Unlike etcd, this accepts a snapshot whose configuration does not include this node. The change that adds the
    /// node may follow in the log, and a rejected snapshot would be resent forever. Until that change, the node neither
    /// campaigns nor counts towards a quorum.
    fn restore(&mut self, meta: &SnapshotMeta) -> bool {
        // A delayed or duplicate snapshot must not roll back committed entries.
        if meta.index <= self.log.committed() {
            return false;
        }
        let id = EntryId { term: meta.term, index: meta.index };
        if self.log.matches(id) {
            // The log already contains the entry, so only the commit index advances.
            let result = self.log.commit_to(meta.index);
            return self.or_stop(result).is_none();
        }

        // The log ends before the snapshot or conflicts with it, so none of its entries can be kept.
        self.proposals.drop_all(DropReason::Unknown, &mut self.events);
        self.snapshot = meta.clone();
        self.snapshot_wanted = false;
        self.log.restore(Box::new(meta.clone()));

        // Use the snapshot's configuration. Any later changes were discarded with the log.
        self.activated = id.index;
        self.confs.clear();
        self.switch_conf(meta.conf.clone(), id.index);
        true
    }

    /// Records a snapshot that the application has taken, and compacts the log except for the configured tail.
    pub(super) fn snapshot_taken(&mut self, meta: SnapshotMeta) -> Result<(), Ignored> {
        if meta.index <= self.snapshot.index || self.snapshot_meta(meta.index).as_deref() != Some(&meta) {
            return Err(Ignored::Malformed);
        }
        while self.confs.get(1).is_some_and(|(from, _)| *from <= meta.index) {
            self.confs.pop_front();
        }
        let upto = meta.index.saturating_sub(self.config.log_tail_entries);
        self.snapshot = meta;
        self.snapshot_wanted = false;
        // It does not matter if there is nothing to compact.
        let _ = self.compact(upto);
        self.drop_oversized_tail();
        Ok(())
    }

    /// Whether the log exceeds its limit, and no compaction is about to shrink it.
    #[inline]
    pub(super) fn is_log_oversized(&self) -> bool {
        self.log.bytes() > self.config.log_bytes_max && !self.log.is_compacting()
    }

    fn drop_oversized_tail(&mut self) {
        if self.is_log_oversized() {
            let _ = self.compact(self.snapshot.index);
        }
    }

    #[cold]
    pub(super) fn continue_compacting(&mut self) {
        if self.log.continue_compacting() {
            self.report_compacted();
            self.drop_oversized_tail();
        }
    }

    fn report_compacted(&mut self) {
        self.events.push(Action::Compacted { upto: self.log.first_index() - 1 });
    }

    pub(super) fn compact(&mut self, upto: Index) -> Result<(), Ignored> {
        if !self.log.compact(upto.min(self.snapshot.index)) {
            return Err(Ignored::NotNow);
        }
        self.report_compacted();
        Ok(())
    }
}
