//! What the rest of the partition asks about a running replica: its log, its group and its totals.

use wrs_raft::{EntryId, NodeId};

use super::Replica;
#[cfg(test)]
use crate::machine::{self, StoreError};
use crate::partition::checkpoint::{Checkpoint, Position};
use crate::partition::context::Context;
use crate::partition::peer::{Holding, Inventory};
use crate::partition::service::Service;
use crate::protocol::{self, Leadership, Status};

impl Replica {
    pub(in crate::partition) fn last_checkpoint(&self) -> &Checkpoint {
        self.checkpoints.last()
    }

    pub(in crate::partition) fn holding(&self) -> Holding {
        let (log, incarnation) = (self.raft.log(), self.checkpoints.last().incarnation);
        Holding::Replica { incarnation, committed: log.committed(), last: (log.last_id().term, log.last_index()) }
    }

    pub(in crate::partition) fn inventory(&self) -> Inventory {
        let last = (self.raft.log().last_id().term, self.raft.log().last_index());
        let open = Some(self.checkpoints.last().incarnation);
        if self.election.term().is_some() { Inventory::Leading } else { Inventory::Data { last, open } }
    }

    /// Whether a majority of the voters is open. `open` gives the incarnation of another node's open replica.
    pub(in crate::partition) fn has_majority(&self, open: impl Fn(u64) -> Option<u64>) -> bool {
        let conf = self.raft.conf();
        let is_open = |node: &&NodeId| {
            node.0 == self.checkpoints.last().node
                || conf.stay(**node).is_some_and(|stay| open(node.0) == Some(stay.incarnation.0))
        };
        conf.voters.iter().filter(is_open).count() > conf.voters.len() / 2
    }

    /// Whether a leader's checkpoint lists this replica as a voter, and the replica has reached it.
    pub(in crate::partition) fn votes_at(&self, position: &Position) -> bool {
        let own = (self.checkpoints.last().node, self.checkpoints.last().incarnation, true);
        position.members.iter().any(|member| (member.node, member.incarnation, member.is_voter) == own)
            && self.raft.log().committed() >= position.index
    }

    /// Whether a leader's checkpoint shows that this replica has been removed.
    pub(in crate::partition) fn is_removed_at(&self, position: &Position) -> bool {
        let own = (self.checkpoints.last().node, self.checkpoints.last().incarnation);
        let is_listed = position.members.iter().any(|member| (member.node, member.incarnation) == own);
        !is_listed && position.index >= self.raft.log().committed()
    }

    /// Whether the log reaches a copy's position. Such a copy must not be installed, because acknowledged entries may follow.
    pub(in crate::partition) fn contains(&self, position: &Position) -> bool {
        let log = self.raft.log();
        position.index <= log.committed() || log.matches(EntryId { term: position.term, index: position.index })
    }

    pub(in crate::partition) fn term_and_vote(&self) -> (u64, Option<u64>) {
        (self.raft.term(), self.raft.vote().map(|node| node.0))
    }

    pub(in crate::partition) fn leader(&self) -> Option<u64> {
        self.raft.leader().map(|node| node.0)
    }

    pub(in crate::partition) fn leadership(&self) -> Option<Leadership> {
        self.election.service().map(Service::leadership)
    }

    /// Each member's node, and whether it counts towards a majority. A change counts once it is in a checkpoint, but a member that
    /// is removed, down or behind stops counting at once, so that the status never shows more voters than there are.
    pub(in crate::partition) fn members(&self, cx: &Context<'_>) -> impl Iterator<Item = (u64, bool)> {
        self.checkpoints.last().position.members.iter().map(move |member| {
            let is_present = match self.election.supervisor() {
                Some(supervisor) => supervisor.membership().is_complete(cx, &self.raft, member.node),
                None => cx.session_of(member.node).is_some(),
            };
            (member.node, member.is_voter && is_present && self.raft.conf().is_voter(NodeId(member.node)))
        })
    }

    pub(in crate::partition) fn describe(&self, cx: &Context<'_>, status: &mut Status) {
        let lag = |node| {
            let progress = if self.election.term().is_some() { self.raft.progress().get(NodeId(node)) } else { None };
            progress.map_or(0, |progress| self.raft.log().committed().saturating_sub(progress.matched))
        };
        status.replicas =
            self.members(cx).map(|(node, is_voter)| protocol::Replica { node, is_voter, lag: lag(node) }).collect();
        let totals = self.machine.totals();
        status.bytes = totals.bytes;
        status.channels = totals.channels;
        status.tasks = totals.tasks;
    }

    /// Whether the store is charged no bytes, and whether no channel has data.
    pub(in crate::partition) fn emptiness(&self) -> (bool, bool) {
        let totals = self.machine.totals();
        (totals.bytes == 0, totals.channels == 0)
    }

    pub(in crate::partition) fn erasure_status(&self, cx: &Context<'_>) -> protocol::ErasureStatus {
        self.erasure.status(cx, &self.store, self.is_log_needed())
    }

    pub(in crate::partition) fn format(&self) -> u32 {
        self.machine.format()
    }

    pub(in crate::partition) fn task_record_totals(&self) -> protocol::TaskRecordTotals {
        self.machine.task_record_totals()
    }
}

#[cfg(test)]
impl Replica {
    pub(in crate::partition) fn applied(&self) -> u64 {
        self.applied
    }

    pub(in crate::partition) fn is_checked(&self) -> bool {
        self.store.is_checked() && self.scrub.has_passed()
    }

    pub(in crate::partition) fn table_bytes(&self) -> u64 {
        self.store.table_bytes()
    }

    pub(in crate::partition) fn hidden_messages(&mut self, channel: protocol::ChannelKey) -> Result<u64, StoreError> {
        let rows = self.store.rows();
        let page = self.machine.page(&rows, channel, &machine::tests::wanted(protocol::Start::Now), 0)?;
        Ok(self.machine.size(&rows, channel)?.messages - (page.end.offset + 1 - page.first))
    }

    pub(in crate::partition) fn voters(&self) -> Vec<u64> {
        self.raft.conf().voters.iter().map(|node| node.0).collect()
    }

    pub(in crate::partition) fn rows(&mut self) -> Result<Vec<[Vec<u8>; 2]>, StoreError> {
        use crate::machine::{Direction, Map};

        let (mut rows, mut found) = (self.store.rows(), Vec::new());
        self.machine.flush(&mut rows)?;
        rows.scan(&[1], &[u8::MAX], Direction::Forward, &mut |key, value| {
            // Replicas drop expired rows at different times.
            if machine::expiry(key, value).is_none_or(|expiry| expiry > self.machine.time()) {
                found.push([key.to_vec(), value.to_vec()]);
            }
            true
        })?;
        Ok(found)
    }
}
