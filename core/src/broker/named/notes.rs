//! Finds the shards that messages about named channels go to.

use crate::base::id::{ChannelId, ConnId, Life, ShardId};
use crate::broker::bus::Bus;
use crate::broker::interface::{Key, ShardAddr};
use crate::broker::owner::home_of;
use crate::model::members::Members;
use crate::peer_message::directory::{Relay, Relayed, Route};
use crate::peer_message::named::Whisper;

/// The first protocol version with these messages.
pub(super) const SINCE: u8 = 3;

/// Every live node that supports named channels, and its number of shards.
pub(crate) fn nodes(members: &Members) -> impl Iterator<Item = (Life, u16)> {
    let members = members.iter().filter(|(_, member)| member.version >= SINCE);
    members.filter_map(|(_, member)| Some((member.life?, member.shards.max(1))))
}

/// Every shard of those nodes.
pub(crate) fn shards(members: &Members) -> impl Iterator<Item = ShardAddr> {
    nodes(members).flat_map(|(node, shards)| (0..shards).map(move |shard| (node, ShardId(shard))))
}

/// The other shards that may have subscribers according to a route, on the nodes of version `since` or later.
pub(in crate::broker) fn shards_in(bus: &Bus, route: &Route, since: u8) -> Vec<ShardAddr> {
    let (members, here) = (bus.members(), bus.life());
    let version = |node: Life| Some(members.get(members.node_of(node)?)?.version);
    let others = nodes(members).filter(|(node, _)| route.has_remote && *node != here && version(*node) >= Some(since));
    let remote = others.flat_map(|(node, shards)| (0..shards).map(move |shard| (node, ShardId(shard))));
    route.shards.iter().map(|shard| (here, *shard)).chain(remote).collect()
}

pub(super) fn owner_of(members: &Members, channel: ChannelId) -> Option<ShardAddr> {
    let owner = members.home(channel)?;
    nodes(members).find(|(node, _)| *node == owner).map(|(node, shards)| (node, home_of(channel, shards)))
}

/// Sends a message to the shards with subscribers on a channel. Returns true if this shard is the directory, and is left out.
pub(in crate::broker) fn broadcast_through_directory(
    bus: &mut Bus,
    source: Option<ConnId>,
    channel: ChannelId,
    message: &Whisper,
) -> bool {
    let (from, is_directory) = (bus.client(Key(0)), bus.membership().is_directory(channel));
    if is_directory {
        bus.broadcast(source, channel, from, message.clone());
    } else {
        let relay = Relay { channel, from, payload: Relayed::Broadcast(message.clone()) };
        bus.router.relay(relay, source, bus.out);
    }
    is_directory
}
