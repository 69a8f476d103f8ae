//! Read-only accessors for the state of the control plane.

use super::{Cluster, Part};
use crate::base::id::NodeId;
use crate::link::Introduction;
use crate::model::members::Members;

impl Cluster {
    /// Returns the member table.
    pub(crate) fn members(&self) -> &Members {
        &self.members
    }

    /// Returns whether other nodes can link with this one.
    pub(crate) fn has_cluster_port(&self) -> bool {
        self.config.has_cluster_port()
    }

    /// Returns this node's id.
    pub(crate) fn node(&self) -> NodeId {
        self.me.node
    }

    /// Returns this node's current session.
    #[cfg(test)]
    pub(crate) fn life(&self) -> crate::base::id::NodeSession {
        self.me.life
    }

    /// Returns the identity that this node advertises to other nodes.
    pub(crate) fn introduction(&self) -> &Introduction {
        &self.me
    }

    /// Returns the id of this node's cluster.
    pub(crate) fn cluster(&self) -> Option<u64> {
        self.me.cluster
    }

    /// Returns the current leader, as far as this node knows.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.leader
    }

    /// Returns the latest term that this node knows of, or 0 before the first election.
    pub(crate) fn term(&self) -> u64 {
        self.group.as_ref().map_or(0, |group| group.raft.term())
    }

    /// Returns this node's role in its cluster.
    pub(crate) fn part(&self) -> Part {
        let Some(group) = &self.group else { return Part::Starting };
        let own = wrs_raft::NodeId(self.me.node.0);
        match group.raft.role() {
            wrs_raft::Role::Leader => Part::Leader,
            wrs_raft::Role::PreCandidate | wrs_raft::Role::Candidate => Part::Candidate,
            wrs_raft::Role::Follower if group.raft.conf().is_voter(own) => Part::Follower,
            wrs_raft::Role::Follower => Part::Learner,
        }
    }

    /// Returns the commit index known to this node, and its applied index.
    pub(crate) fn indexes(&self) -> (u64, u64) {
        self.group.as_ref().map_or((0, 0), |group| (group.raft.log().committed(), self.local_applied()))
    }

    /// Whether this node is the only member of its cluster. It then needs no Raft timers.
    pub(crate) fn is_alone(&self) -> bool {
        self.group.is_some() && self.members.iter().all(|(node, _)| node == self.me.node) && self.leader.is_some()
    }
}
