//! How two clusters of several nodes behind one `WRS_DOMAIN` become one: the one that has no channels gives way.
//!
//! This needs no agreement of its own. A node that has seen the other cluster at the service's address, and whose own
//! cluster gives way by the common rule, asks its leader to be removed, as an operator would, and joins the other
//! cluster as a new node. The last node is alone and without channels, and joins as such nodes do. So there are two
//! sound clusters at every moment: a channel that is created meanwhile is held by the nodes that have not gone, and a
//! leader may die at any point. Rule guarded: a node goes only if a majority remains that holds all that it held.

use std::cmp::Reverse;
use std::time::Duration;

use super::links::Since;
use super::wire::{ControlMessage, Greeting};
use super::{Cluster, Deed};
use crate::base::id::{Life, NodeId};
use crate::base::time::Time;
use crate::config::NodeAddress;
use crate::telemetry::event::Event;

/// How long a node tries to leave for another cluster. Longer than its lease lasts and its removal takes.
const YIELD_TIMEOUT: Duration = Duration::from_secs(20);
/// How often it asks to be removed.
const ASK_EVERY: Duration = Duration::from_millis(500);
/// How long a member that is not live has to be out of reach before the others stop waiting for it.
const LOST_AFTER: Duration = Duration::from_secs(5);
/// The most clusters that are remembered as having ended with this node.
const BYGONE_MAX: usize = 8;

/// This node is about to leave its cluster for another.
#[derive(Debug)]
pub(super) struct Yielding {
    to: NodeAddress,
    since: Time,
    next_ask: Time,
    lost: Since<NodeId>,
}

impl Cluster {
    /// Whether this cluster of several nodes gives way to the one that has introduced itself like this. It does if it
    /// has no channels and the other has some, or has more nodes, or has as many and the lower id. What each knows of
    /// the other may be old. If both give way, their nodes change places and nothing is lost.
    pub(super) fn gives_way(&self, greeting: &Greeting) -> bool {
        let Some(own) = self.me.cluster else { return false };
        let nodes = u32::try_from(self.members.iter().count()).unwrap_or(u32::MAX);
        let (own, theirs) = ((nodes, Reverse(own)), (greeting.nodes, Reverse(greeting.cluster)));
        self.data_count() == 0 && (greeting.channels > 0 || theirs > own)
    }

    /// Leaves a stall of this node out of the time that members have been out of reach.
    pub(super) fn postpone_yielding(&mut self, stall: Duration) {
        if let Some(yielding) = &mut self.yielding {
            yielding.since = yielding.since + stall;
            yielding.lost.postpone(stall);
        }
    }

    /// Begins to leave for the cluster of the node at this address.
    pub(super) fn begin_yielding(&mut self, to: NodeAddress) {
        let settled = self.is_live() && self.lease.holds(self.now) && self.now >= self.next_try;
        if !settled || self.yielding.is_some() {
            return;
        }
        self.deeds.push_back(Deed::Report(Event::ClusterYields { address: to.to_string() }));
        self.yielding = Some(Yielding { to, since: self.now, next_ask: self.now, lost: Since::default() });
        self.look_soon();
    }

    /// Goes on with leaving. The nodes ask the leader one after another to be removed, once all that are left are live.
    /// Members that are out of reach are removed first, so that a majority of the rest remains.
    pub(super) fn look_at_yielding(&mut self) {
        let alone = self.is_alone();
        let has_data = self.data_count() > 0;
        let Some(yielding) = &mut self.yielding else { return };
        let over = self.now.since(yielding.since) >= YIELD_TIMEOUT || has_data;
        if over || self.group.is_none() || self.joining.is_some() || self.leaving.is_some() {
            return self.stop_yielding();
        }
        let own = self.me.node;
        let away: Vec<NodeId> = self
            .members
            .iter()
            .filter(|(node, member)| *node != own && member.life.is_none())
            .map(|(n, _)| n)
            .collect();
        let unlinked = away.iter().copied().filter(|node| !self.links.is_in(*node, self.me.cluster));
        yielding.lost.are(self.now, unlinked);
        if self.now < yielding.next_ask {
            return;
        }
        yielding.next_ask = self.now + ASK_EVERY;
        let mut going: Vec<NodeId> = yielding.lost.before(self.now - LOST_AFTER).collect();
        if alone {
            let to = yielding.to.clone();
            self.stop_yielding();
            return self.begin_joining(to, None, false);
        }
        if away.is_empty() {
            going.push(own);
        }
        for node in going {
            self.ask_to_remove(node);
        }
    }

    /// Stops leaving for the other cluster.
    pub(super) fn stop_yielding(&mut self) {
        if self.yielding.take().is_none() {
            return;
        }
        self.next_try = self.now + super::joining::TRY_AGAIN_AFTER;
        if let Some(leading) = &mut self.leading {
            leading.comings.keep(self.me.node);
        }
    }

    /// This node has been removed, as it asked, and now joins the other cluster. It accepts no change until then, so
    /// that no channel is lost between the two.
    pub(super) fn go_where_it_yields_to(&mut self, yielding: Yielding) {
        self.begin_joining(yielding.to, None, false);
        self.has_asked_to_join();
    }

    /// Remembers that this node's cluster ends, if this node is the last one in it.
    pub(super) fn note_end_of_cluster(&mut self) {
        let Some(cluster) = self.me.cluster.filter(|_| self.is_alone()) else { return };
        if self.bygone.len() >= BYGONE_MAX {
            self.bygone.pop_front();
        }
        self.bygone.push_back(cluster);
    }

    /// Tells a node that was cut off while its cluster ended that it is no longer a member of anything.
    pub(super) fn tell_bygone(&mut self, life: Life) {
        let theirs = self.links.get(life).and_then(|linked| linked.introduction.cluster);
        if theirs.is_some_and(|theirs| self.bygone.contains(&theirs)) {
            self.post(life, &ControlMessage::Farewell { member: false });
        }
    }
}
