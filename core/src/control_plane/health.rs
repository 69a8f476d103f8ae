//! Lets the cluster continue without an *unhealthy* node: one that is connected, but whose disk fails or that has a stalled shard thread.
//!
//! Such a node tells the leader, which stops renewing its lease and evicts it like a silent node. A leader transfers leadership first.
//! Both happen only if the healthy nodes form a majority. The node becomes live again once it has recovered.

use wrs_raft::quorum::{self, VoteResult};

use super::Cluster;
use super::convert::raft_id;
use super::group::Group;
use crate::base::id::NodeId;

/// Whether the voters that satisfy `counts` form a majority.
fn is_majority(group: &Group, counts: impl Fn(NodeId) -> bool) -> bool {
    let conf = group.raft.conf();
    let vote = |node: wrs_raft::NodeId| Some(counts(NodeId(node.0)));
    quorum::joint_vote(&conf.voters, &conf.outgoing, vote) == VoteResult::Won
}

impl Cluster {
    /// Records whether a shard of this node has stopped responding. Returns whether that has changed.
    pub(crate) fn set_has_stalled_shard(&mut self, has_stalled_shard: bool) -> bool {
        std::mem::replace(&mut self.has_stalled_shard, has_stalled_shard) != has_stalled_shard
    }

    /// Whether this node has no reason to ask for its eviction, or to give up leadership.
    pub(super) fn is_healthy(&self) -> bool {
        self.disk_health.failure().is_none() && !(self.has_stalled_shard && self.is_dispensable())
    }

    /// Whether the other nodes can continue without this one, and lose no data. A stalled shard does not replicate its channel histories,
    /// so after another node's departure it may have the only copy of some. The cluster must then wait. An evicted node has no copies.
    fn is_dispensable(&self) -> bool {
        !self.is_live() || (self.has_spare_copies() && self.do_others_form_majority())
    }

    /// Whether the other live nodes could evict this one.
    pub(crate) fn do_others_form_majority(&self) -> bool {
        let Some(group) = &self.group else { return false };
        let stays = |node: NodeId| {
            node != self.me.node && self.members.get(node).is_some_and(|member| member.session.is_some())
        };
        is_majority(group, stays)
    }

    /// As leader: whether the voters that are healthy and satisfy `counts` form a majority.
    pub(super) fn has_healthy_majority(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        let (Some(group), Some(leadership)) = (&self.group, &self.leadership) else { return false };
        let works = |node: NodeId| match self.links.session_of(node) {
            _ if node == self.me.node => self.is_healthy(),
            Some(session) => leadership.is_healthy(session),
            None => false,
        };
        is_majority(group, |node| works(node) && counts(node))
    }

    /// Transfers leadership if this leader is unhealthy, once a majority of the voters have shown that they are healthy.
    pub(super) fn step_down_if_unhealthy(&mut self) {
        let (Some(group), Some(leadership)) = (&self.group, &self.leadership) else { return };
        let entry = self.disk_health.failed_at_entry().unwrap_or(0).max(leadership.start);
        let has_stored = |node| group.raft.progress().get(raft_id(node)).is_some_and(|peer| peer.matched >= entry);
        let shown = !self.is_healthy() && self.has_healthy_majority(has_stored);
        // Continue a started transfer: this leader has given up its lease for it, and gets no new one while it leads.
        let begun = leadership.is_stepping_down && group.raft.lease_until().is_none();
        if !(shown || begun) {
            return;
        }
        if let Some(leadership) = &mut self.leadership {
            leadership.is_stepping_down = true;
        }
        self.transfer_leadership();
    }
}
