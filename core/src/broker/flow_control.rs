//! How much is under way between this shard and its peers: the other shards of its node, and at the gate other nodes.
//!
//! Every message with clients' data costs window bytes until the peer has dealt with it. Over the window the source is
//! paused, at half of it resumed; no shard ever waits for another. Whoever hands a message on to a peer whose window is
//! full keeps back the credit for it, so that the pressure reaches the true source.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::id::{ConnId, Life};
use crate::peer::PeerId;

/// Credit that is owed to a peer for a message that has not gone on yet.
#[derive(Clone, Copy, Debug)]
struct Kept {
    source: PeerId,
    bytes: usize,
}

/// What one peer may still be sent.
#[derive(Debug, Default)]
struct Window {
    /// Bytes sent and not yet credited.
    under_way: usize,
    /// Sockets that are paused because this window is full.
    paused: BTreeSet<ConnId>,
    /// Bytes dealt with and not yet credited to the other side.
    owed: usize,
    /// Credits kept back while it is full.
    kept: Vec<Kept>,
}

/// Credit to be given: to whom, and how many bytes.
pub type Credit = (PeerId, usize);

/// The windows to all peers.
#[derive(Debug)]
pub struct Windows {
    shards: Vec<Window>,
    nodes: BTreeMap<Life, Window>,
    size: usize,
    /// The bytes by which all windows together are over their size.
    excess: usize,
}

impl Windows {
    /// Windows of `size` bytes each, to `shards` shards and to no node.
    pub fn new(shards: u16, size: usize) -> Self {
        Windows { shards: (0..shards).map(|_| Window::default()).collect(), nodes: BTreeMap::new(), size, excess: 0 }
    }

    fn window(&mut self, peer: PeerId) -> Option<&mut Window> {
        match peer {
            PeerId::Shard(shard) => self.shards.get_mut(usize::from(shard.0)),
            PeerId::Node(life) => Some(self.nodes.entry(life).or_default()),
        }
    }

    fn known(&self, peer: PeerId) -> Option<&Window> {
        match peer {
            PeerId::Shard(shard) => self.shards.get(usize::from(shard.0)),
            PeerId::Node(life) => self.nodes.get(&life),
        }
    }

    /// The nodes that something has been sent to or come from.
    pub fn nodes(&self) -> impl Iterator<Item = Life> + '_ {
        self.nodes.keys().copied()
    }

    /// Counts so many bytes of clients' data as under way to `peer`. True: the window is full, pause the source.
    pub fn sent(&mut self, peer: PeerId, bytes: usize) -> bool {
        let size = self.size;
        let Some(window) = self.window(peer) else { return false };
        window.under_way += bytes;
        let over = window.under_way.saturating_sub(size);
        self.excess += over.min(bytes);
        over > 0
    }

    /// Returns the bytes in transit beyond the size of their windows. Each source adds one read before it is paused.
    pub(crate) fn excess(&self) -> usize {
        self.excess
    }

    /// Whether the window to `peer` is full.
    pub fn is_full(&self, peer: PeerId) -> bool {
        self.known(peer).is_some_and(|window| window.under_way > self.size)
    }

    /// Remembers that a socket is paused until the window to `peer` is half empty. False: it was so already.
    pub fn pause(&mut self, peer: PeerId, conn: ConnId) -> bool {
        self.window(peer).is_some_and(|window| window.paused.insert(conn))
    }

    /// Whether a socket is still paused because some window is full.
    pub fn is_paused(&self, conn: ConnId) -> bool {
        self.shards.iter().chain(self.nodes.values()).any(|window| window.paused.contains(&conn))
    }

    /// Forgets a socket.
    pub fn forget(&mut self, conn: ConnId) {
        for window in self.shards.iter_mut().chain(self.nodes.values_mut()) {
            window.paused.remove(&conn);
        }
    }

    /// A message of `bytes` from `peer` has been dealt with: says what credit to give once a quarter of a window is owed.
    pub fn dealt(&mut self, peer: PeerId, bytes: usize) -> Option<Credit> {
        if mutant!(ForgetsCredit) && matches!(peer, PeerId::Node(_)) {
            return None;
        }
        let quarter = self.size / 4;
        let owed = &mut self.window(peer)?.owed;
        *owed += bytes;
        (*owed > quarter).then(|| (peer, std::mem::take(owed)))
    }

    /// A message of `bytes` from `source` was handed on to `peer`, whose window is full: its credit waits for that.
    pub fn keep_back(&mut self, peer: PeerId, source: PeerId, bytes: usize) {
        if let Some(window) = self.window(peer) {
            window.kept.push(Kept { source, bytes });
        }
    }

    /// `peer` has dealt with `bytes`: says which sockets may go on, and which credits are due.
    pub fn credited(&mut self, peer: PeerId, bytes: usize) -> (Vec<ConnId>, Vec<Credit>) {
        let half = self.size / 2;
        self.excess -= self.known(peer).map_or(0, |window| window.under_way.saturating_sub(self.size).min(bytes));
        let Some(window) = self.window(peer) else { return Default::default() };
        window.under_way = window.under_way.saturating_sub(bytes);
        if window.under_way > half {
            return Default::default();
        }
        let (resumed, kept) = (std::mem::take(&mut window.paused), std::mem::take(&mut window.kept));
        self.release(resumed, kept)
    }

    /// A node's life has ended: whatever waited for it waits no longer.
    pub fn remove_node(&mut self, life: Life) -> (Vec<ConnId>, Vec<Credit>) {
        let Some(window) = self.nodes.remove(&life) else { return Default::default() };
        self.excess -= window.under_way.saturating_sub(self.size);
        self.release(window.paused, window.kept)
    }

    fn release(&mut self, resumed: BTreeSet<ConnId>, kept: Vec<Kept>) -> (Vec<ConnId>, Vec<Credit>) {
        let credits = kept.into_iter().filter_map(|kept| self.dealt(kept.source, kept.bytes)).collect();
        (resumed.into_iter().filter(|conn| !self.is_paused(*conn)).collect(), credits)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::ShardId;

    const ONE: PeerId = PeerId::Shard(ShardId(1));
    const TWO: PeerId = PeerId::Shard(ShardId(2));

    #[test]
    fn a_full_window_pauses_and_half_of_it_resumes() {
        let conn = ConnId { index: 1, generation: 0 };
        for peer in [ONE, PeerId::Node(Life(9))] {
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
        let (mut windows, node) = (Windows::new(2, 1_000), PeerId::Node(Life(9)));
        for (peer, bytes) in [(ONE, 900), (ONE, 300), (ONE, 50), (node, 1_400)] {
            windows.sent(peer, bytes);
        }
        assert_eq!(windows.excess(), 650);
        windows.credited(ONE, 600);
        assert_eq!(windows.excess(), 400);
        windows.remove_node(Life(9));
        assert_eq!(windows.excess(), 0);
    }

    #[test]
    fn a_credit_kept_back_is_paid_when_the_later_leg_is_free() {
        let mut windows = Windows::new(3, 1_000);
        assert!(windows.sent(TWO, 2_128));
        windows.keep_back(TWO, ONE, 700);
        assert!(windows.credited(TWO, 1_000).1.is_empty());
        assert_eq!(windows.credited(TWO, 1_128).1, [(ONE, 700)]);
    }

    #[test]
    fn what_waited_for_a_node_that_has_gone_waits_no_longer() {
        let (mut windows, node) = (Windows::new(2, 1_000), PeerId::Node(Life(9)));
        let conn = ConnId { index: 1, generation: 0 };
        assert!(windows.sent(node, 2_128));
        windows.pause(node, conn);
        windows.keep_back(node, ONE, 700);
        assert_eq!(windows.remove_node(Life(9)), (vec![conn], vec![(ONE, 700)]));
        assert!(!windows.is_full(node));
    }
}
