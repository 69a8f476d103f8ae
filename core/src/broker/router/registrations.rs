//! A channel's subscriber counts, and the pending acknowledgements of changes to its *route*: the shards and nodes that have subscribers.
//! They are kept on shard 0 and on the channel's *directory*, the shard that maintains the route. This module sends no messages.
//!
//! A shard or node in the route counts as one subscriber until it reports more. A channel with one subscriber on each therefore
//! needs no record and no reports, and its count is never 0 once a subscription is confirmed.

use std::collections::BTreeMap;

use crate::base::id::{NodeSession, ShardId};

/// Who waits until an addition to the route is acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::broker) enum Waiter {
    /// A shard that is about to have subscribers.
    Shard(ShardId),
    /// Shard 0, on behalf of other nodes.
    Remote,
}

/// The subscribers of shards or nodes beyond the first of each.
#[derive(Debug)]
struct Additional<K> {
    counts: BTreeMap<K, u64>,
    sum: u64,
}

impl<K> Default for Additional<K> {
    fn default() -> Self {
        Additional { counts: BTreeMap::new(), sum: 0 }
    }
}

impl<K: Ord> Additional<K> {
    fn set(&mut self, key: K, subscribers: u64) {
        // The limit keeps the sum from overflowing, whatever another node reports.
        let count = subscribers.saturating_sub(1).min(u32::MAX.into());
        let previous = if count > 0 { self.counts.insert(key, count) } else { self.counts.remove(&key) };
        self.sum = self.sum + count - previous.unwrap_or(0);
    }
}

#[derive(Debug, Default)]
pub(in crate::broker) struct Registrations {
    shards: Additional<ShardId>,
    /// The subscribers of all other nodes together beyond the first, as last reported to the directory.
    remote: u64,
    /// On shard 0.
    nodes: Additional<NodeSession>,
    unacknowledged: usize,
    /// At most one per shard and one per node, because each waits for its confirmation.
    waiters: Vec<Waiter>,
}

impl Registrations {
    pub(in crate::broker) fn is_empty(&self) -> bool {
        self.shards.sum == 0 && self.remote == 0 && self.nodes.sum == 0 && !self.is_waiting()
    }

    pub(in crate::broker) fn set_shard(&mut self, shard: ShardId, subscribers: u64) {
        self.shards.set(shard, subscribers);
    }

    pub(in crate::broker) fn set_node(&mut self, node: NodeSession, subscribers: u64) {
        self.nodes.set(node, subscribers);
    }

    /// Sets the number of subscribers on all other nodes. Returns whether the stored count has changed.
    pub(in crate::broker) fn set_remote(&mut self, subscribers: u64) -> bool {
        let additional = subscribers.saturating_sub(1);
        std::mem::replace(&mut self.remote, additional) != additional
    }

    pub(in crate::broker) fn additional_on_shards(&self) -> u64 {
        self.shards.sum
    }

    pub(in crate::broker) fn additional_remote(&self) -> u64 {
        self.remote
    }

    pub(in crate::broker) fn additional_on(&self, node: NodeSession) -> u64 {
        self.nodes.counts.get(&node).copied().unwrap_or(0)
    }

    pub(in crate::broker) fn is_waiting(&self) -> bool {
        self.unacknowledged > 0
    }

    /// Makes `waiter` wait for this many new acknowledgements, in addition to those that are already outstanding.
    pub(in crate::broker) fn wait(&mut self, waiter: Waiter, acknowledgements: usize) {
        self.unacknowledged += acknowledgements;
        self.waiters.push(waiter);
    }

    /// Records an acknowledgement. Returns the waiters if no more are outstanding.
    pub(in crate::broker) fn acknowledge(&mut self) -> Vec<Waiter> {
        self.unacknowledged = self.unacknowledged.saturating_sub(1);
        if self.is_waiting() { Vec::new() } else { std::mem::take(&mut self.waiters) }
    }
}
