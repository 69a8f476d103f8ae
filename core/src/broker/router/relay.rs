//! Chooses how a pub-sub message reaches other shards: directly, if this shard knows which of them have subscribers (the *route*), or
//! through the channel's *directory*, the shard that always knows the route.
//!
//! A publisher uses the same path for as long as it is connected, so its messages cannot overtake each other.

use bytes::Bytes;

use super::{Router, Sender};
use crate::base::id::{ConnId, FIRST_SHARD};
use crate::broker::router::table::SlotIndex;
use crate::effect::Actions;
use crate::peer_message::PeerId;
use crate::peer_message::directory::{DirectoryMessage, Relay, Relayed};

impl Router {
    /// Whether a publisher can rely on this shard's route for as long as it is connected. A multiplexed connection cannot: it
    /// may publish before, during and after its subscription.
    #[inline]
    pub(super) fn publishes_directly(&self, sender: &Sender) -> bool {
        self.membership.shard() == FIRST_SHARD
            || self.table.in_slot(sender.slot).is_some_and(|entry| {
                !sender.encoding.is_tagged() && entry.receivers.contains_key(&sender.client.serial)
                    || entry.is_routed_everywhere()
            })
            || self.membership.is_directory(sender.channel)
    }

    /// Sends a batch that this shard's subscribers already have to all others.
    #[inline(never)]
    pub(super) fn relay_to_others(&mut self, sender: Sender, frames: &Bytes, out: &mut Actions) {
        let Sender { channel, client: from, conn, .. } = sender;
        self.relay(Relay { channel, from, payload: Relayed::FramesForOthers(frames.clone()) }, Some(conn), out);
    }

    /// Sends a message to its channel's directory, which is another shard. Pauses `source` if the window is full.
    pub(crate) fn relay(&mut self, relay: Relay, source: Option<ConnId>, out: &mut Actions) {
        let (directory, weight) = (self.membership.directory(relay.channel), relay.weight());
        debug_assert!(directory != self.membership.shard(), "the directory publishes directly");
        self.send_within_node(directory, DirectoryMessage::Relay(relay).into(), None, out);
        self.charge(self.windows.relay_peer(directory), weight, source, out);
    }

    /// Returns a peer in a channel's route whose window is full.
    pub(crate) fn full_peer_of(&self, slot: SlotIndex) -> Option<PeerId> {
        let entry = self.table.in_slot(slot)?;
        let shards = entry
            .siblings
            .iter()
            .copied()
            .chain(entry.has_remote_subscribers.then_some(FIRST_SHARD))
            .map(PeerId::Shard);
        let nodes = entry.nodes.iter().flat_map(|nodes| &nodes.interested).map(|node| PeerId::Node(*node));
        shards.chain(nodes).find(|peer| self.windows.is_full(*peer))
    }
}
