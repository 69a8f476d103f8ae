//! What the shard may know of the control plane.

use super::{Cluster, Part};
use crate::base::id::{Life, NodeId};
use crate::base::time::Time;
use crate::gate::Introduction;
use crate::model::members::Members;

impl Cluster {
    /// Who is in the cluster.
    pub fn members(&self) -> &Members {
        &self.members
    }

    /// This node.
    pub fn node(&self) -> NodeId {
        self.me.node
    }

    /// Its present life.
    pub fn life(&self) -> Life {
        self.me.life
    }

    /// What this node tells others about itself.
    pub fn introduction(&self) -> &Introduction {
        &self.me
    }

    /// The cluster that this node is in.
    pub fn cluster(&self) -> Option<u64> {
        self.me.cluster
    }

    /// Whom this node takes for the leader.
    pub fn leader(&self) -> Option<NodeId> {
        self.leader
    }

    /// The term of the last election that this node has heard of; 0 before any.
    pub fn term(&self) -> u64 {
        self.group.as_ref().map_or(0, |group| group.raft.term())
    }

    /// What this node is in its cluster.
    pub fn part(&self) -> Part {
        let Some(group) = &self.group else { return Part::Starting };
        let own = wrs_raft::NodeId(self.me.node.0);
        match group.raft.role() {
            wrs_raft::Role::Leader => Part::Leader,
            wrs_raft::Role::PreCandidate | wrs_raft::Role::Candidate => Part::Candidate,
            wrs_raft::Role::Follower if group.raft.conf().is_voter(own) => Part::Follower,
            wrs_raft::Role::Follower => Part::Learner,
        }
    }

    /// Until when this node may decide and read.
    pub fn lease_until(&self) -> Time {
        self.lease.told()
    }

    /// Up to which index the log is committed, as far as this node knows, and up to which it is applied here.
    pub fn indexes(&self) -> (u64, u64) {
        self.group.as_ref().map_or((0, 0), |group| (group.raft.log().committed(), self.applied_here()))
    }

    /// Whether this node is the only one in its cluster. It needs no timers then.
    pub fn is_alone(&self) -> bool {
        self.group.is_some() && self.members.iter().all(|(node, _)| node == self.me.node) && self.leader.is_some()
    }
}
