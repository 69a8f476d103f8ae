//! The peers that have yet to respond to one request.
//!
//! A peer is awaited until it responds or its node ends. The request then completes with the responses that it has, so this type suits
//! requests about state that ends with its node, such as its clients. It has no timeout.
//!
//! Other requests have other rules. Fencing, wildcards and feeds fail or start again in a new epoch. Statistics count an ended node as a
//! use, and an operator's query reports it as missing. Withdrawals wait until it has stopped lingering.

use std::collections::BTreeSet;

use super::id::{NodeSession, ShardId};

/// A node, or one of its shards.
pub(crate) trait Peer: Copy + Ord {
    fn node(self) -> NodeSession;
}

impl Peer for NodeSession {
    fn node(self) -> NodeSession {
        self
    }
}

impl Peer for (NodeSession, ShardId) {
    fn node(self) -> NodeSession {
        let (node, _) = self;
        node
    }
}

#[derive(Debug)]
pub(crate) struct PendingPeers<P>(BTreeSet<P>);

impl<P: Peer> FromIterator<P> for PendingPeers<P> {
    fn from_iter<I: IntoIterator<Item = P>>(peers: I) -> Self {
        PendingPeers(peers.into_iter().collect())
    }
}

impl<P: Peer> PendingPeers<P> {
    /// Whether the request is complete.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn contains(&self, peer: P) -> bool {
        self.0.contains(&peer)
    }

    /// In ascending order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = P> {
        self.0.iter().copied()
    }

    pub(crate) fn add(&mut self, peer: P) {
        self.0.insert(peer);
    }

    /// A peer has sent its last response. One that is not awaited changes nothing.
    pub(crate) fn on_response(&mut self, peer: P) {
        self.0.remove(&peer);
    }

    /// Stops waiting for all peers on the nodes that have ended.
    pub(crate) fn on_nodes_ended(&mut self, has_ended: impl Fn(NodeSession) -> bool) {
        self.0.retain(|peer| !has_ended(peer.node()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shard(node: u64, shard: u16) -> (NodeSession, ShardId) {
        (NodeSession(node), ShardId(shard))
    }

    #[test]
    fn a_request_is_complete_when_every_peer_has_responded() {
        let mut pending = PendingPeers::from_iter([shard(1, 0)]);
        pending.add(shard(1, 1));
        pending.on_response(shard(1, 0));
        assert!(!pending.contains(shard(1, 0)) && pending.contains(shard(1, 1)));
        assert!(!pending.is_empty());
        pending.on_response(shard(1, 1));
        assert!(pending.is_empty());
    }

    #[test]
    fn a_repeated_or_unexpected_response_does_not_count_for_another_peer() {
        let mut pending = PendingPeers::from_iter([shard(1, 0), shard(2, 0)]);
        for peer in [shard(1, 0), shard(1, 0), shard(2, 1), shard(3, 0)] {
            pending.on_response(peer);
        }
        assert!(pending.iter().eq([shard(2, 0)]));
    }

    #[test]
    fn the_end_of_a_node_ends_the_wait_for_all_its_shards_and_no_others() {
        let mut pending = PendingPeers::from_iter([shard(1, 0), shard(2, 0), shard(2, 1), shard(3, 1)]);
        pending.on_nodes_ended(|node| node == NodeSession(2));
        assert!(pending.iter().eq([shard(1, 0), shard(3, 1)]));
    }

    #[test]
    fn the_end_of_the_last_awaited_node_completes_a_request() {
        let mut pending = PendingPeers::from_iter([NodeSession(1), NodeSession(2)]);
        pending.on_response(NodeSession(1));
        pending.on_nodes_ended(|node| node == NodeSession(1));
        assert!(!pending.is_empty());
        pending.on_nodes_ended(|node| node == NodeSession(2));
        assert!(pending.is_empty());
    }

    #[test]
    fn each_peer_is_listed_once_in_ascending_order() {
        let pending = PendingPeers::from_iter([shard(2, 0), shard(1, 1), shard(2, 0), shard(1, 0)]);
        assert!(pending.iter().eq([shard(1, 0), shard(1, 1), shard(2, 0)]));
    }
}
