//! Credit-based flow control to sibling shards and, on shard 0, to other nodes.
//!
//! Client data counts against a peer's window until the peer has processed it. The source is paused when the window is
//! full and resumed when it is half empty, so no shard blocks on another. A shard that relays a message into a full
//! window withholds the credit for it, which propagates backpressure to the publisher.
//!
//! Messages to a channel's directory have windows of their own. Two directories that relay to each other could otherwise both
//! withhold the credit that the other waits for.

use std::collections::BTreeSet;

use crate::base::boxed_map::BoxedMap;
use crate::base::id::{ConnId, NodeSession, ShardId};
use crate::peer_message::PeerId;

/// Credit withheld from a peer for a message that was relayed into a full window.
#[derive(Clone, Copy, Debug)]
struct Withheld {
    source: PeerId,
    bytes: usize,
}

/// The flow control state for one peer.
#[derive(Debug, Default)]
struct Window {
    /// Bytes sent and not yet credited.
    in_flight: usize,
    /// Connections paused because this window is full.
    paused: BTreeSet<ConnId>,
    /// Bytes processed and not yet credited to the peer.
    owed: usize,
    /// Credit withheld while this window is full.
    withheld: Vec<Withheld>,
}

/// Credit to grant: the peer and the number of bytes.
pub(crate) type Credit = (PeerId, usize);

/// The flow control windows to all peers.
#[derive(Debug)]
pub(crate) struct Windows {
    /// One per shard, and then those of [`Windows::indirect_peer`].
    shards: Vec<Window>,
    shard_count: u16,
    nodes: BoxedMap<NodeSession, Window>,
    size: usize,
    /// The total bytes by which the windows exceed their size.
    excess: usize,
}

impl Windows {
    /// Creates a window of `size` bytes for each of `shards` shards. Windows to nodes are created on first use.
    pub(crate) fn new(shards: u16, size: usize) -> Self {
        let count = if shards > 1 { 2 * usize::from(shards) } else { shards.into() };
        let windows = (0..count).map(|_| Window::default()).collect();
        Windows { shards: windows, shard_count: shards, nodes: BoxedMap::new(), size, excess: 0 }
    }

    /// The peer that stands for the messages which a directory passes on for a sibling. It is not the address of a shard.
    pub(crate) fn indirect_peer(&self, shard: ShardId) -> PeerId {
        PeerId::Shard(ShardId(self.shard_count.saturating_add(shard.0)))
    }

    /// The inverse of [`Windows::indirect_peer`].
    pub(crate) fn indirect_shard(&self, peer: PeerId) -> Option<ShardId> {
        let PeerId::Shard(shard) = peer else { return None };
        shard.0.checked_sub(self.shard_count).map(ShardId)
    }

    fn window(&mut self, peer: PeerId) -> Option<&mut Window> {
        match peer {
            PeerId::Shard(shard) => self.shards.get_mut(usize::from(shard.0)),
            PeerId::Node(node_session) => Some(self.nodes.entry(node_session).or_default()),
        }
    }

    fn known(&self, peer: PeerId) -> Option<&Window> {
        match peer {
            PeerId::Shard(shard) => self.shards.get(usize::from(shard.0)),
            PeerId::Node(node_session) => self.nodes.get(&node_session),
        }
    }

    /// Iterates over the nodes that have a window.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = NodeSession> + '_ {
        self.nodes.keys().copied()
    }

    /// Charges client data to the window of `peer`. Returns `true` if it is full and the source must be paused.
    pub(crate) fn sent(&mut self, peer: PeerId, bytes: usize) -> bool {
        let size = self.size;
        let Some(window) = self.window(peer) else { return false };
        window.in_flight += bytes;
        let over = window.in_flight.saturating_sub(size);
        self.excess += over.min(bytes);
        over > 0
    }

    /// Returns the bytes in transit beyond the size of their windows. Each source adds one read before it is paused.
    pub(crate) fn excess(&self) -> usize {
        self.excess
    }

    /// Returns whether the window to `peer` is full.
    pub(crate) fn is_full(&self, peer: PeerId) -> bool {
        self.known(peer).is_some_and(|window| window.in_flight > self.size)
    }

    /// Marks a connection as paused until the window to `peer` is half empty. Returns `false` if it already was.
    pub(crate) fn pause(&mut self, peer: PeerId, conn: ConnId) -> bool {
        self.window(peer).is_some_and(|window| window.paused.insert(conn))
    }

    /// Returns whether any window has paused the connection.
    pub(crate) fn is_paused(&self, conn: ConnId) -> bool {
        self.shards.iter().chain(self.nodes.values()).any(|window| window.paused.contains(&conn))
    }

    /// Returns whether the connection is paused for a window that is still more than half full.
    pub(crate) fn has_pause_cause(&self, conn: ConnId) -> bool {
        let mut windows = self.shards.iter().chain(self.nodes.values());
        windows.any(|window| window.paused.contains(&conn) && window.in_flight > self.size / 2)
    }

    /// Removes a closed connection.
    pub(crate) fn forget(&mut self, conn: ConnId) {
        for window in self.shards.iter_mut().chain(self.nodes.values_mut()) {
            window.paused.remove(&conn);
        }
    }

    /// Records that `bytes` from `peer` were processed. Returns the credit to grant once it exceeds a quarter window.
    pub(crate) fn record_processed(&mut self, peer: PeerId, bytes: usize) -> Option<Credit> {
        let quarter = self.size / 4;
        let owed = &mut self.window(peer)?.owed;
        *owed += bytes;
        (*owed > quarter).then(|| (peer, std::mem::take(owed)))
    }

    /// Withholds credit for `bytes` from `source` until the full window to `peer` has drained.
    pub(crate) fn withhold_credit(&mut self, peer: PeerId, source: PeerId, bytes: usize) {
        if let Some(window) = self.window(peer) {
            window.withheld.push(Withheld { source, bytes });
        }
    }

    /// Applies credit from `peer`. Returns the connections to resume and the credit that is now due.
    pub(crate) fn credited(&mut self, peer: PeerId, bytes: usize) -> (Vec<ConnId>, Vec<Credit>) {
        let half = self.size / 2;
        self.excess -= self.known(peer).map_or(0, |window| window.in_flight.saturating_sub(self.size).min(bytes));
        let Some(window) = self.window(peer) else { return Default::default() };
        window.in_flight = window.in_flight.saturating_sub(bytes);
        if window.in_flight > half {
            return Default::default();
        }
        let (resumed, withheld) = (std::mem::take(&mut window.paused), std::mem::take(&mut window.withheld));
        self.release(resumed, withheld)
    }

    /// Removes the window of an ended node session. Returns the connections to resume and the credit that is now due.
    pub(crate) fn remove_node(&mut self, node_session: NodeSession) -> (Vec<ConnId>, Vec<Credit>) {
        let Some(window) = self.nodes.remove(&node_session) else { return Default::default() };
        self.excess -= window.in_flight.saturating_sub(self.size);
        self.release(window.paused, window.withheld)
    }

    fn release(&mut self, resumed: BTreeSet<ConnId>, withheld: Vec<Withheld>) -> (Vec<ConnId>, Vec<Credit>) {
        let credits = withheld
            .into_iter()
            .filter_map(|withheld| self.record_processed(withheld.source, withheld.bytes))
            .collect();
        (resumed.into_iter().filter(|conn| !self.is_paused(*conn)).collect(), credits)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: PeerId = PeerId::Shard(ShardId(1));
    const TWO: PeerId = PeerId::Shard(ShardId(2));

    #[test]
    fn source_pauses_when_window_is_full_and_resumes_at_half() {
        let conn = ConnId { index: 1, generation: 0 };
        for peer in [ONE, PeerId::Node(NodeSession(9))] {
            let mut windows = Windows::new(2, 1_000);
            assert!(!windows.sent(peer, 628));
            assert!(windows.sent(peer, 628));
            assert!(windows.pause(peer, conn));
            assert!(!windows.pause(peer, conn));
            assert!(windows.credited(peer, 628).0.is_empty());
            assert!(windows.is_paused(conn));
            assert_eq!(windows.credited(peer, 628).0, [conn]);
            assert!(!windows.is_paused(conn));
        }
    }

    #[test]
    fn bytes_beyond_the_windows_are_counted() {
        let (mut windows, node) = (Windows::new(2, 1_000), PeerId::Node(NodeSession(9)));
        for (peer, bytes) in [(ONE, 900), (ONE, 300), (ONE, 50), (node, 1_400)] {
            windows.sent(peer, bytes);
        }
        assert_eq!(windows.excess(), 650);
        windows.credited(ONE, 600);
        assert_eq!(windows.excess(), 400);
        windows.remove_node(NodeSession(9));
        assert_eq!(windows.excess(), 0);
    }

    #[test]
    fn withheld_credit_is_granted_when_the_next_hop_drains() {
        let mut windows = Windows::new(3, 1_000);
        assert!(windows.sent(TWO, 2_128));
        windows.withhold_credit(TWO, ONE, 700);
        assert!(windows.credited(TWO, 1_000).1.is_empty());
        assert_eq!(windows.credited(TWO, 1_128).1, [(ONE, 700)]);
    }

    #[test]
    fn removing_a_node_resumes_sources_and_grants_credit() {
        let (mut windows, node) = (Windows::new(2, 1_000), PeerId::Node(NodeSession(9)));
        let conn = ConnId { index: 1, generation: 0 };
        assert!(windows.sent(node, 2_128));
        windows.pause(node, conn);
        windows.withhold_credit(node, ONE, 700);
        assert_eq!(windows.remove_node(NodeSession(9)), (vec![conn], vec![(ONE, 700)]));
        assert!(!windows.is_full(node));
    }
}
