//! Tracks which shards and nodes have reached the two barriers of an ownership handover. It sends no messages.
//!
//! An *epoch* is a period with one set of live nodes. A shard that learns of a new epoch stops making decisions as a channel owner, such as
//! round-robin assignments, and announces that on the paths that its decisions took. A shard that has received this from all others has
//! therefore received and used all assignments of the old epoch. It announces that too, on the paths that its messages took. A shard that
//! has received the second announcement from all others knows the final queue position of each of its subscribers, and can *seal* the old
//! epoch: report its state for the next owners.

use crate::base::boxed_map::BoxedMap;
use crate::base::id::{NodeSession, ShardId};
use crate::model::members::Members;
use crate::peer_message::Step;

/// A node session and an epoch in it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::broker) struct Position {
    pub(in crate::broker) node: NodeSession,
    pub(in crate::broker) epoch: u64,
}

impl Position {
    fn covers(self, other: Position) -> bool {
        self.node == other.node && self.epoch >= other.epoch
    }
}

#[derive(Debug, Default)]
pub(in crate::broker) struct Barriers {
    decide: Barrier,
    send: Barrier,
}

impl Barriers {
    pub(in crate::broker) fn of(&mut self, step: Step) -> &mut Barrier {
        match step {
            Step::Decide => &mut self.decide,
            Step::Send => &mut self.send,
        }
    }
}

#[derive(Debug, Default)]
pub(in crate::broker) struct Barrier {
    shards: BoxedMap<ShardId, Position>,
    /// On shard 0: the epoch of each other node, which may be ahead of this one.
    nodes: BoxedMap<NodeSession, u64>,
    /// What all other nodes have reached, according to shard 0.
    others: Option<Position>,
    /// On shard 0: the position last reported to the other nodes, and to this node's shards.
    reported_to_nodes: Option<Position>,
    reported_to_shards: Option<Position>,
}

impl Barrier {
    pub(in crate::broker) fn shard_reached(&mut self, shard: ShardId, position: Position) {
        self.shards.insert(shard, position);
    }

    pub(in crate::broker) fn node_reached(&mut self, node: NodeSession, epoch: u64, members: &Members) {
        self.nodes.insert(node, epoch);
        // A node that is not live here may become live by a change that this node has not applied yet.
        self.nodes.retain(|node, epoch| members.node_of(*node).is_some() || *epoch >= members.epoch());
    }

    pub(in crate::broker) fn others_reached(&mut self, position: Position) {
        self.others = Some(position);
    }

    fn is_reached_here(&self, own: Position, shards: u16) -> bool {
        (0..shards.max(1)).all(|shard| self.shards.get(&ShardId(shard)).is_some_and(|reached| reached.covers(own)))
    }

    /// On shard 0: true once per epoch, when all shards of this node have reached the barrier.
    pub(in crate::broker) fn take_node_report(&mut self, own: Position, shards: u16) -> bool {
        self.is_reached_here(own, shards) && self.reported_to_nodes.replace(own) != Some(own)
    }

    /// On shard 0: true once per epoch, when all other nodes have reached it.
    pub(in crate::broker) fn take_cluster_report(&mut self, own: Position, members: &Members) -> bool {
        let mut others = members.live_sessions().filter(|node| *node != own.node);
        others.all(|node| self.nodes.get(&node).is_some_and(|epoch| *epoch >= own.epoch))
            && self.reported_to_shards.replace(own) != Some(own)
    }

    pub(in crate::broker) fn is_passed(&self, own: Position, shards: u16) -> bool {
        self.is_reached_here(own, shards) && self.others.is_some_and(|others| others.covers(own))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::NodeId;
    use crate::model::members::{Member, NodeChange};
    use crate::settings::NodeAddress;

    fn members(count: u64) -> Members {
        let address = NodeAddress::parse("127.0.0.1:4000").unwrap();
        let member = Member { incarnation: 1, address, shards: 2, version: 1, session: None };
        let mut members = Members::new();
        for n in 1..=count {
            members.apply(&NodeChange::Join { node: NodeId(n), member: member.clone() });
            members.apply(&NodeChange::Live { node: NodeId(n), session: NodeSession(n) });
        }
        members
    }

    fn at(node: u64, epoch: u64) -> Position {
        Position { node: NodeSession(node), epoch }
    }

    #[test]
    fn a_shard_seals_when_its_siblings_and_all_other_nodes_have_stopped() {
        let (mut barrier, members) = (Barrier::default(), members(3));
        let own = at(1, members.epoch());
        barrier.shard_reached(ShardId(0), own);
        assert!(!barrier.take_node_report(own, 2), "the other shard still decides");
        barrier.shard_reached(ShardId(1), own);
        assert!(barrier.take_node_report(own, 2));
        assert!(!barrier.take_node_report(own, 2), "it is reported once");
        barrier.node_reached(NodeSession(2), own.epoch, &members);
        assert!(!barrier.take_cluster_report(own, &members), "a node is missing");
        barrier.node_reached(NodeSession(3), own.epoch + 1, &members);
        assert!(barrier.take_cluster_report(own, &members), "a node that is ahead has stopped deciding too");
        assert!(!barrier.is_passed(own, 2));
        barrier.others_reached(own);
        assert!(barrier.is_passed(own, 2));
        assert!(!barrier.is_passed(at(1, own.epoch + 1), 2), "the next epoch has its own barrier");
    }

    #[test]
    fn an_earlier_node_session_does_not_count() {
        let mut barrier = Barrier::default();
        barrier.shard_reached(ShardId(0), at(1, 9));
        barrier.others_reached(at(1, 9));
        assert!(!barrier.is_passed(at(2, 5), 1));
        barrier.shard_reached(ShardId(0), at(2, 5));
        barrier.others_reached(at(2, 5));
        assert!(barrier.is_passed(at(2, 5), 1));
    }

    #[test]
    fn a_dead_node_is_not_waited_for() {
        let (mut barrier, mut members) = (Barrier::default(), members(2));
        assert!(!barrier.take_cluster_report(at(1, members.epoch()), &members));
        members.apply(&NodeChange::Gone { session: NodeSession(2), closed: true });
        assert!(barrier.take_cluster_report(at(1, members.epoch()), &members));
    }
}
