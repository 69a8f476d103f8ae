//! Sends any [`Message`] to its next hop. It stays a value between shards, and is encoded only for another node.

use std::cell::LazyCell;

use super::Router;
use crate::base::id::{ChannelId, ClientId, ConnId, NodeSession, ShardId};
use crate::broker::router::table::SlotIndex;
use crate::effect::{Actions, Effect};
use crate::peer_message::{Broadcast, Message, PeerId, PeerMessage};
use crate::telemetry::event::Event;
use crate::telemetry::metrics::Counter;

impl Router {
    /// Sends a message to a peer, which may be this shard. Pauses `source` if the peer's window is full.
    #[inline]
    pub(crate) fn send_message(&mut self, peer: PeerId, message: Message, source: Option<ConnId>, out: &mut Actions) {
        match (peer, message) {
            (_, Message::Link(link_message)) => self.forward(peer, link_message, source, out),
            (PeerId::Shard(shard), message) => self.send_within_node(shard, message, source, out),
            (PeerId::Node(node), message) => match message.into_link_message() {
                Some(link_message) => self.forward(peer, link_message, source, out),
                None => self.report_unsendable(node, out),
            },
        }
    }

    #[cold]
    fn report_unsendable(&mut self, node_session: NodeSession, out: &mut Actions) {
        self.metrics.increase(Counter::MessageUnsendable, 1);
        out.log(Event::MessageUnsendable { session: node_session });
    }

    pub(super) fn send_within_node(
        &mut self,
        shard: ShardId,
        message: Message,
        source: Option<ConnId>,
        out: &mut Actions,
    ) {
        if shard == self.membership.shard() {
            return self.inbox.push_back(message);
        }
        let weight = message.weight();
        self.metrics.increase(Counter::PeerMessages, 1);
        out.emit(Effect::Forward { peer: shard, message: PeerMessage(message) });
        if let Some(weight) = weight {
            self.charge(PeerId::Shard(shard), weight, source, out);
        }
    }

    /// Counts a sent message's `weight`, in bytes, towards a flow control window. Pauses `source` if the window is full.
    pub(in crate::broker) fn charge(
        &mut self,
        window: PeerId,
        weight: usize,
        source: Option<ConnId>,
        out: &mut Actions,
    ) {
        let is_full = self.windows.sent(window, weight);
        self.metrics.increase(Counter::PeerBytes, weight as u64);
        if let Some(conn) = source.filter(|conn| is_full && self.windows.pause(window, *conn)) {
            self.metrics.increase(Counter::Paused, 1);
            out.emit(Effect::Pause { conn });
        }
    }

    /// Like [`Router::send_out`], for a broadcast. It is encoded at most once for all other nodes.
    pub(crate) fn broadcast(
        &mut self,
        slot: SlotIndex,
        (channel, from): (ChannelId, ClientId),
        body: &Broadcast,
        source: Option<ConnId>,
        out: &mut Actions,
    ) {
        let message = LazyCell::new(|| body.to_link_message(channel, from));
        let to_sibling = |router: &mut Router, shard: ShardId, out: &mut Actions| {
            router.send_within_node(shard, Message::Broadcast { channel, from, body: body.clone() }, source, out)
        };
        self.send_along_route(slot, to_sibling, || (*message).clone(), source, out);
    }

    /// Like [`Router::relay_to_peers`], for a broadcast.
    pub(crate) fn relay_broadcast(
        &mut self,
        slot: SlotIndex,
        (channel, from): (ChannelId, ClientId),
        body: &Broadcast,
        out: &mut Actions,
    ) -> Option<PeerId> {
        let message = LazyCell::new(|| body.to_link_message(channel, from));
        let to_sibling = |router: &mut Router, shard: ShardId, out: &mut Actions| {
            router.send_within_node(shard, Message::Broadcast { channel, from, body: body.clone() }, None, out)
        };
        self.relay_on_first_shard(slot, from.session, to_sibling, || (*message).clone(), out)
    }
}
