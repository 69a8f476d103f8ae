//! Collects items for the shards of this node, so that each shard gets one message for all of its items.

use smallvec::SmallVec;

use super::Bus;
use crate::base::id::ShardId;
use crate::peer_message::NodeCommand;

#[derive(Debug)]
pub(in crate::broker) struct ShardLists<T> {
    /// Ordered by shard. No list is empty.
    lists: Vec<(ShardId, SmallVec<T, 1>)>,
}

impl<T> Default for ShardLists<T> {
    fn default() -> Self {
        ShardLists { lists: Vec::new() }
    }
}

impl<T> ShardLists<T> {
    pub(in crate::broker) fn is_empty(&self) -> bool {
        self.lists.is_empty()
    }

    #[inline]
    pub(in crate::broker) fn push(&mut self, shard: ShardId, item: T) {
        let at = self.lists.partition_point(|(other, _)| *other < shard);
        match self.lists.get_mut(at) {
            Some((other, list)) if *other == shard => list.push(item),
            _ => self.lists.insert(at, (shard, [item].into())),
        }
    }

    /// Takes each shard's items, in the order in which they were added.
    pub(in crate::broker) fn drain(&mut self) -> impl Iterator<Item = (ShardId, SmallVec<T, 1>)> {
        self.lists.drain(..)
    }

    pub(in crate::broker) fn send(&mut self, bus: &mut Bus, command: fn(SmallVec<T, 1>) -> NodeCommand) {
        for (shard, list) in self.drain() {
            bus.send_to_shard(shard, command(list));
        }
    }
}
