//! Merges two multi-node clusters behind one `WRS_DOMAIN`: the one without channels moves into the other, node by node.
//!
//! This needs no extra consensus. A node that has found the other cluster at `WRS_DOMAIN` applies
//! [`Cluster::should_merge_into`] to decide which cluster moves. If it is its own, the node asks its leader to remove
//! it, as an operator would, and joins the other cluster as a new node. The last node joins like any single node
//! without channels. Both clusters are valid at all times: a channel that is created during the merge stays with the
//! remaining nodes, and a leader may fail at any point.
//!
//! Invariant: a node leaves only if a majority remains that has all of its data.

use std::cmp::Reverse;
use std::time::Duration;

use super::links::Link;
use super::since::Since;
use super::wire::{ControlMessage, Greeting};
use super::{Cluster, Directive};
use crate::base::id::{NodeId, NodeSession};
use crate::base::time::Time;
use crate::settings::NodeAddress;
use crate::telemetry::event::Event;

/// How long a node tries to leave for another cluster. This is longer than its lease plus its removal.
const MERGE_TIMEOUT: Duration = Duration::from_secs(20);
/// The interval between its removal requests.
const REQUEST_INTERVAL: Duration = Duration::from_millis(500);
/// How long a member that is not live must be unreachable before the others stop waiting for it.
const LOST_AFTER: Duration = Duration::from_secs(5);
/// The maximum number of dissolved clusters that this node remembers.
const DISSOLVED_MAX: usize = 8;

/// The state of this node's move to another cluster.
#[derive(Debug)]
pub(super) struct Merge {
    to: NodeAddress,
    since: Time,
    next_request: Time,
    lost: Since<NodeId>,
}

impl Cluster {
    /// Whether this multi-node cluster should merge into the one that sent `greeting`. It should if it has no channels
    /// and the other cluster has channels, or more nodes, or as many nodes and a lower id. Either side's information
    /// may be stale. If both clusters move, their nodes swap places and nothing is lost.
    pub(super) fn should_merge_into(&self, greeting: &Greeting) -> bool {
        let Some(own) = self.me.cluster else { return false };
        let nodes = u32::try_from(self.members.iter().count()).unwrap_or(u32::MAX);
        let (own, theirs) = ((nodes, Reverse(own)), (greeting.nodes, Reverse(greeting.cluster)));
        self.catalogue.data_count() == 0 && (greeting.channels > 0 || theirs > own)
    }

    /// Extends the timeouts of the merge by the duration of a stall of this node.
    pub(super) fn postpone_merge(&mut self, stall: Duration) {
        if let Some(merge) = &mut self.merge {
            merge.since = merge.since + stall;
            merge.lost.postpone(stall);
        }
    }

    /// Starts moving to the cluster of the node at `to`.
    pub(super) fn start_merge(&mut self, to: NodeAddress) {
        let settled = self.is_live() && self.lease.holds(self.now) && self.now >= self.next_join_attempt;
        if !settled || self.merge.is_some() {
            return;
        }
        self.output.push_back(Directive::Log(Event::ClusterYields { address: to.to_string() }));
        self.merge = Some(Merge { to, since: self.now, next_request: self.now, lost: Since::default() });
        self.tick_soon();
    }

    /// Takes the next step of the merge. Once all remaining members are live, each asks the leader to remove it.
    /// Unreachable members are removed first, so that the rest keep a majority.
    pub(super) fn tick_merge(&mut self) {
        let alone = self.is_alone();
        let has_data = self.catalogue.data_count() > 0;
        let Some(merge) = &mut self.merge else { return };
        let over = self.now.since(merge.since) >= MERGE_TIMEOUT || has_data;
        if over || self.group.is_none() || self.joining.is_some() || self.departures.is_leaving() {
            return self.cancel_merge();
        }
        let own = self.me.node;
        let offline: Vec<NodeId> = self
            .members
            .iter()
            .filter(|(node, member)| *node != own && member.session.is_none())
            .map(|(n, _)| n)
            .collect();
        let unlinked = offline.iter().copied().filter(|node| !self.links.is_in(*node, self.me.cluster));
        merge.lost.update(self.now, unlinked);
        if self.now < merge.next_request {
            return;
        }
        merge.next_request = self.now + REQUEST_INTERVAL;
        let mut to_remove: Vec<NodeId> = merge.lost.before(self.now - LOST_AFTER).collect();
        if alone {
            let to = merge.to.clone();
            self.cancel_merge();
            return self.start_join(to, None, false);
        }
        if offline.is_empty() {
            to_remove.push(own);
        }
        for node in to_remove {
            self.request_removal(node);
        }
    }

    /// Cancels the move to the other cluster.
    pub(super) fn cancel_merge(&mut self) {
        if self.merge.take().is_none() {
            return;
        }
        self.next_join_attempt = self.now + super::joining::JOIN_BACKOFF;
        if let Some(leadership) = &mut self.leadership {
            leadership.membership.cancel_removal(self.me.node);
        }
    }

    /// Joins the other cluster after this node's removal. The node accepts no changes until it has joined, so that no
    /// channel is lost in between.
    pub(super) fn join_merge_target(&mut self, merge: Merge) {
        self.start_join(merge.to, None, false);
        self.mark_join_requested();
    }

    /// Records the cluster as dissolved if this node is its last member.
    pub(super) fn record_dissolution(&mut self) {
        let Some(cluster) = self.me.cluster.filter(|_| self.is_alone()) else { return };
        if self.dissolved.len() >= DISSOLVED_MAX {
            self.dissolved.pop_front();
        }
        self.dissolved.push_back(cluster);
    }

    /// Tells a node that it is no longer a member, if its cluster dissolved while it was unreachable.
    pub(super) fn notify_if_dissolved(&mut self, session: NodeSession) {
        let theirs = self.links.get(session).and_then(Link::cluster);
        if theirs.is_some_and(|theirs| self.dissolved.contains(&theirs)) {
            self.post(session, &ControlMessage::Farewell { member: false });
        }
    }
}
