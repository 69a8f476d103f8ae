//! Ephemeral channels, which Pusher clients use without an entry in the catalogue, and messages between the adapters of different shards.

use bytes::Bytes;

use crate::base::id::{ChannelId, ClientId, ConnId};
use crate::broker::bus::interface::{ShardAddr, Tag};
use crate::broker::ephemeral;
use crate::broker::ephemeral::{EphemeralMessage, SubscribeEphemeral};
use crate::broker::{Broker, directory};
use crate::client_memory::Exhausted;
use crate::context::Cx;
use crate::peer_message::Unicast;
use crate::peer_message::ephemeral::EphemeralBroadcast;

impl Broker {
    /// `Notification::Subscribed` or `Notification::PresenceFull` follows.
    pub(crate) fn subscribe_ephemeral(&mut self, cx: &mut Cx, request: SubscribeEphemeral) -> Result<(), Exhausted> {
        self.session.ephemeral.subscribe(&mut self.shared.bus(cx), request)
    }

    pub(crate) fn unsubscribe_ephemeral(&mut self, cx: &mut Cx, client: ClientId, channel: ChannelId) {
        self.session.ephemeral.unsubscribe(&mut self.shared.bus(cx), client, channel);
    }

    pub(crate) fn publish_ephemeral(&mut self, cx: &mut Cx, message: EphemeralMessage) {
        self.session.ephemeral.publish(&mut self.shared.bus(cx), message);
    }

    /// Whether an ephemeral channel has subscribers on other shards or nodes, if this shard knows.
    pub(crate) fn has_other_subscribers(&mut self, cx: &mut Cx, channel: ChannelId) -> Option<bool> {
        directory::known_route(&self.shared.bus(cx), channel).map(|route| !route.is_empty())
    }

    /// Asks the shard that tracks the channel's subscribers (its directory) whether it has any. `Notification::Located` follows.
    pub(crate) fn locate(&mut self, cx: &mut Cx, tag: Tag, channel: ChannelId) {
        directory::look_up(&mut self.shared.bus(cx), tag, channel);
    }

    /// Sends frames to the subscribers on this shard, apart from one.
    pub(crate) fn deliver_here(&mut self, cx: &mut Cx, channel: ChannelId, except: ClientId, frames: &Bytes) {
        ephemeral::deliver_here(&mut self.shared.bus(cx), channel, except, frames);
    }

    /// Sends a `EphemeralEvent::Broadcast` to the shards with subscribers, and pauses `source` while they cannot keep up. Returns
    /// true if this shard is left out, in which case the caller handles the message itself.
    pub(crate) fn broadcast(
        &mut self,
        cx: &mut Cx,
        source: Option<ConnId>,
        channel: ChannelId,
        message: &EphemeralBroadcast,
    ) -> bool {
        ephemeral::broadcast_through_directory(&mut self.shared.bus(cx), source, channel, message)
    }

    /// Sends a message to the adapters of one shard, and pauses `source` while the peer cannot keep up.
    pub(crate) fn unicast(&mut self, cx: &mut Cx, source: Option<ConnId>, to: ShardAddr, message: impl Into<Unicast>) {
        self.shared.bus(cx).unicast(source, to, message);
    }
}
