//! Finds the destination shards of messages about ephemeral channels, which exist only while they have subscribers, as in Pusher.
//!
//! A channel's *directory* is the shard of each node that knows where it has subscribers. Its *owner* is one shard in the whole cluster.

use crate::base::id::{ChannelId, ConnId, NodeSession, ShardId};
use crate::broker::bus::Bus;
use crate::broker::bus::interface::{Key, ShardAddr};
use crate::broker::router::owner::owner_shard;
use crate::model::members::Members;
use crate::peer_message::directory::{IndirectPayload, IndirectPublish};
use crate::peer_message::ephemeral::EphemeralBroadcast;

/// Every live node, and its number of shards.
pub(crate) fn nodes(members: &Members) -> impl Iterator<Item = (NodeSession, u16)> {
    members.iter().filter_map(|(_, member)| Some((member.session?, member.shards.max(1))))
}

/// Every shard of those nodes.
pub(crate) fn shards(members: &Members) -> impl Iterator<Item = ShardAddr> {
    nodes(members).flat_map(|(node, shards)| (0..shards).map(move |shard| (node, ShardId(shard))))
}

pub(super) fn owner_of(members: &Members, channel: ChannelId) -> Option<ShardAddr> {
    let owner = members.owner_node(channel)?;
    nodes(members).find(|(node, _)| *node == owner).map(|(node, shards)| (node, owner_shard(channel, shards)))
}

/// Sends a message to the shards with subscribers on a channel. Returns true if this shard is the directory, in which case it does not
/// receive the message itself.
pub(in crate::broker) fn broadcast_through_directory(
    bus: &mut Bus,
    source: Option<ConnId>,
    channel: ChannelId,
    message: &EphemeralBroadcast,
) -> bool {
    let (from, is_directory) = (bus.client(Key(0)), bus.membership().is_directory(channel));
    if is_directory {
        bus.broadcast(source, channel, from, message.clone());
    } else {
        let publish = IndirectPublish { channel, from, payload: IndirectPayload::Broadcast(message.clone()) };
        bus.router.publish_indirectly(publish, source, bus.out);
    }
    is_directory
}
