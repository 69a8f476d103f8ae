//! Reduces delivery latency after the live nodes have changed (a new *epoch*): a *wake-up* tells the shards with subscribers that a
//! channel's history has its first batch of the epoch.
//!
//! A history's primary forgets in each epoch which shards it sends to, and the shards register again at a limited rate
//! (`consumers/readers/resuming`). A wake-up makes them register for one channel at once. It only saves time, so a node that ignores it
//! loses no message.

use bytes::Bytes;

use crate::base::cursor::{Cursor, LogId};
use crate::base::id::{ChannelId, NodeSession};
use crate::broker::bus::Bus;
use crate::broker::bus::interface::Key;
use crate::peer_message::{LinkMessage, Live, NodeCommand};

/// On shard 0: handles [`NodeCommand::FirstBatch`] from a primary of this node.
pub(in crate::broker) fn wake_cluster(bus: &mut Bus, channel: ChannelId) {
    let nodes = bus.router.table.get(channel).and_then(|entry| entry.nodes.as_deref());
    let may_be_interested =
        |node: &NodeSession| !bus.authority().knows_routes() || nodes.is_some_and(|it| it.interested.contains(node));
    let others = bus.members().live_sessions().filter(|node| *node != bus.node_session());
    for to in others.filter(may_be_interested).collect::<Vec<_>>() {
        let (before, from) = (Cursor { log_id: LogId::of_bits(0), offset: 0 }, bus.client(Key(0)));
        let live = Box::new(Live { to, shards: Vec::new(), before, time: 0, from, frames: Bytes::new() });
        bus.send(LinkMessage::Live { channel, epoch: bus.epoch(), live });
    }
    wake_node(bus, channel);
}

/// Whether a message from another node is a wake-up: a batch for no shard.
pub(in crate::broker) fn is_wake_up(live: &Live) -> bool {
    live.shards.is_empty()
}

/// On shard 0: wakes the shards of this node that have subscribers.
pub(in crate::broker) fn wake_node(bus: &mut Bus, channel: ChannelId) {
    let Some(entry) = bus.router.table.get(channel) else { return };
    let own = entry.is_announced().then_some(bus.shard());
    for shard in entry.siblings.iter().copied().chain(own).collect::<Vec<_>>() {
        bus.send_to_shard(shard, NodeCommand::WakeGroup(channel));
    }
}
