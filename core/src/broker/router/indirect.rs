//! The two paths on which a pub-sub message reaches other shards. A *direct* publish goes to each shard with subscribers, and needs the
//! list of those shards, the *route*. An *indirect* publish goes to the channel's *directory*, the shard that always has the route.
//!
//! A publisher uses the same path for as long as it is connected, so its messages cannot overtake each other.

use bytes::Bytes;

use super::{Router, Sender};
use crate::base::id::{ConnId, FIRST_SHARD};
use crate::broker::router::table::{ChannelEntry, SlotIndex};
use crate::effect::Actions;
use crate::peer_message::PeerId;
use crate::peer_message::directory::{DirectoryMessage, IndirectPayload, IndirectPublish};

/// Whether a publisher's own subscription keeps a copy of the route on its shard for as long as it is connected. That of a multiplexed
/// connection does not, because it may publish before it subscribes and after it unsubscribes.
#[inline]
fn keeps_route(sender: &Sender, entry: &ChannelEntry) -> bool {
    let is_multiplexed = sender.encoding.is_tagged();
    !is_multiplexed && entry.receivers.contains_key(&sender.client.serial)
}

impl Router {
    /// Whether this shard has the route for as long as a publisher is connected. Shard 0 and the directory always have it.
    #[inline]
    pub(super) fn publishes_directly(&self, sender: &Sender) -> bool {
        let has_lasting_copy = |entry| keeps_route(sender, entry) || entry.is_routed_everywhere();
        self.membership.shard() == FIRST_SHARD
            || self.table.in_slot(sender.slot).is_some_and(has_lasting_copy)
            || self.membership.is_directory(sender.channel)
    }

    /// Publishes a batch that this shard has already delivered to its own subscribers.
    #[inline(never)]
    pub(super) fn publish_to_others_indirectly(&mut self, sender: Sender, frames: &Bytes, out: &mut Actions) {
        let Sender { channel, client: from, conn, .. } = sender;
        let payload = IndirectPayload::FramesForOthers(frames.clone());
        self.publish_indirectly(IndirectPublish { channel, from, payload }, Some(conn), out);
    }

    /// Sends a message to its channel's directory, which is another shard. Pauses `source` if the window is full.
    pub(crate) fn publish_indirectly(&mut self, publish: IndirectPublish, source: Option<ConnId>, out: &mut Actions) {
        let (directory, weight) = (self.membership.directory(publish.channel), publish.weight());
        debug_assert!(directory != self.membership.shard(), "the directory publishes directly");
        self.send_within_node(directory, DirectoryMessage::Publish(publish).into(), None, out);
        self.charge(self.windows.indirect_peer(directory), weight, source, out);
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
