//! The node's health as one shard sees it: which shards serve clients, whether the disk works, and how often the cluster has evicted the
//! node. An eviction ends the *node session*, which is one period of the node's membership. *Siblings* are the node's other shards.

use std::collections::BTreeSet;

use crate::base::boxed_map::BoxedMap;
use crate::base::id::ShardId;
use crate::model::operator::DiskTrouble;
use crate::peer_message::PeerId;

#[derive(Debug, Default)]
pub(in crate::broker) struct Status {
    /// On shard 0: the shards that serve in this node session. On other shards: this one, once it does.
    serving: BTreeSet<ShardId>,
    /// On shard 0: whether the Redis link was instructed to renew the node's lease in Redis (the *engine*).
    renews_engine_lease: bool,
    /// The number of evictions that this shard has handled.
    evictions: u64,
    /// The number of evictions that each sibling has handled. Shards do not learn of an eviction at the same moment.
    siblings: BoxedMap<ShardId, u64>,
    /// Why the node cannot store changes now.
    disk_trouble: Option<DiskTrouble>,
}

impl Status {
    /// `is_alone`: the node serves from the start.
    pub(in crate::broker) fn new(is_alone: bool, shards: u16) -> Self {
        let serving = if is_alone { (0..shards.max(1)).map(ShardId).collect() } else { BTreeSet::new() };
        Status { serving, ..Status::default() }
    }

    /// Marks a shard as serving. Returns false if it already was.
    pub(in crate::broker) fn set_serving(&mut self, shard: ShardId) -> bool {
        self.serving.insert(shard)
    }

    /// The node was evicted, and no shard serves. The other fields are kept for the next node session.
    pub(in crate::broker) fn reset(&mut self) {
        self.serving.clear();
    }

    pub(in crate::broker) fn are_all_serving(&self, shards: u16) -> bool {
        self.serving.len() >= usize::from(shards.max(1))
    }

    /// Returns whether the value has changed.
    pub(in crate::broker) fn set_renews_engine_lease(&mut self, renews: bool) -> bool {
        std::mem::replace(&mut self.renews_engine_lease, renews) != renews
    }

    pub(in crate::broker) fn disk_trouble(&self) -> Option<DiskTrouble> {
        self.disk_trouble
    }

    pub(in crate::broker) fn set_disk_trouble(&mut self, trouble: Option<DiskTrouble>) {
        self.disk_trouble = trouble;
    }

    pub(in crate::broker) fn evictions(&self) -> u64 {
        self.evictions
    }

    /// A shard reports its number of evictions. Returns whether that includes an eviction that this shard has yet to handle.
    pub(in crate::broker) fn record_evictions(&mut self, here: ShardId, from: ShardId, count: u64) -> bool {
        self.siblings.insert(from, count);
        let is_new = count > self.evictions;
        if is_new {
            self.evictions = count;
            self.siblings.insert(here, count);
        }
        is_new
    }

    pub(in crate::broker) fn have_all_handled_evictions(&self, shards: u16) -> bool {
        (0..shards.max(1)).all(|shard| self.siblings.get(&ShardId(shard)).is_some_and(|count| *count >= self.evictions))
    }

    /// Whether a peer is a sibling that is still in a node session that has ended here.
    pub(in crate::broker) fn is_behind(&self, peer: PeerId) -> bool {
        let PeerId::Shard(shard) = peer else { return false };
        self.siblings.get(&shard).copied().unwrap_or_default() < self.evictions
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::NodeSession;

    #[test]
    fn a_sibling_that_has_not_handled_the_eviction_is_behind() {
        let (mut status, sibling) = (Status::default(), PeerId::Shard(ShardId(1)));
        assert!(!status.is_behind(sibling));
        assert!(status.record_evictions(ShardId(0), ShardId(0), 1));
        assert!(status.is_behind(sibling));
        assert!(!status.is_behind(PeerId::Node(NodeSession(7))), "its messages are dropped with the link");
        assert!(!status.have_all_handled_evictions(2), "its clients may still be connected");
        assert!(!status.record_evictions(ShardId(0), ShardId(1), 1));
        assert!(!status.is_behind(sibling));
        assert!(status.have_all_handled_evictions(2) && !status.have_all_handled_evictions(3));
    }
}
