//! Forwards published batches to the shards that have a matching wildcard subscription.
//!
//! One shard forwards each channel, so that its messages stay in order. With a history in memory that is the primary. Without a
//! history it is the shard of the publisher's node that the channel's name selects, because an absent channel has no id.

use bytes::Bytes;
use smallvec::SmallVec;

use super::indirect;
use crate::base::id::{ChannelId, ConnId, FIRST_SHARD, ShardId};
use crate::base::name::ChannelName;
use crate::broker::bus::Bus;
use crate::broker::bus::interface::ShardAddr;
use crate::model::members::mix;
use crate::peer_message::wildcards::{Matched, Origin, WildcardCommand, WildcardMessage};
use crate::peer_message::{NodeCommand, PeerId};

/// The shards of this node with a wildcard that matches a name, and shard 0 of the other nodes with one.
pub(in crate::broker) struct Recipients(SmallVec<ShardAddr, 4>);

impl Recipients {
    pub(in crate::broker) fn of(bus: &Bus, name: &ChannelName) -> Option<Self> {
        let mut recipients = SmallVec::<ShardAddr, 4>::new();
        bus.router.wildcards.for_each_match(name, |interest| {
            recipients.extend(interest.shards.iter().map(|shard| (bus.node_session(), *shard)));
            recipients.extend(interest.remote.iter().map(|(node, _)| (*node, FIRST_SHARD)));
        });
        recipients.sort_unstable();
        recipients.dedup();
        (!recipients.is_empty()).then_some(Recipients(recipients))
    }

    #[inline]
    pub(in crate::broker) fn of_channel<'a>(bus: &Bus<'a>, channel: ChannelId) -> Option<(&'a ChannelName, Self)> {
        if bus.router.wildcards.is_empty() {
            return None;
        }
        let name = bus.catalogue.channel(channel)?.name_for_wildcards()?;
        Some((name, Recipients::of(bus, name)?))
    }

    /// A next hop whose window is full.
    pub(in crate::broker) fn full_peer(&self, bus: &Bus) -> Option<PeerId> {
        let mut hops = self.0.iter().filter_map(|(node, shard)| bus.membership().toward(*node, *shard));
        hops.find(|hop| bus.router.windows.is_full(*hop))
    }

    /// Pauses `source` if a window is full.
    pub(in crate::broker) fn send(&self, bus: &mut Bus, source: Option<ConnId>, batch: Matched) {
        for (to, batch) in self.0.iter().zip(std::iter::repeat_n(Box::new(batch), self.0.len())) {
            bus.unicast(source, *to, WildcardMessage::Batch(batch));
            if *to == bus.addr() {
                // Charges nothing, because only the wildcard backlog counts towards this window. It still pauses `source` if that is full.
                bus.router.charge(PeerId::Shard(to.1), 0, source, bus.out);
            }
        }
    }
}

fn forwarder(bus: &Bus, name: &ChannelName) -> ShardId {
    let hash = name.as_str().bytes().fold(0, |hash: u64, byte| hash.wrapping_mul(31).wrapping_add(byte.into()));
    ShardId((mix(hash) % u64::from(bus.shards())) as u16)
}

/// Forwards a batch of a channel without a history. Returns the forwarding shard if that is another one, so that a receipt can wait for it.
pub(in crate::broker) fn publish(
    bus: &mut Bus,
    (name, recipients): (&ChannelName, Recipients),
    conn: ConnId,
    frames: Bytes,
) -> Option<ShardAddr> {
    let origin = Origin::Live(Some((bus.shard(), conn)));
    let (batch, shard) = (Matched { name: name.clone(), origin, time: bus.millis(), frames }, forwarder(bus, name));
    if shard == bus.shard() {
        recipients.send(bus, Some(conn), batch);
        return None;
    }
    let weight = batch.weight();
    bus.send_to_shard(shard, NodeCommand::Wildcards(WildcardCommand::Forward(Box::new(batch))));
    bus.router.charge(bus.router.windows.indirect_peer(shard), weight, Some(conn), bus.out);
    Some((bus.node_session(), shard))
}

/// Like [`publish`], for the batches that the router has published. The result is that of the last one.
#[inline(never)]
pub(in crate::broker) fn publish_pending(bus: &mut Bus) -> Option<ShardAddr> {
    let mut last = None;
    while let Some((channel, conn, frames)) = bus.router.published.pop_front() {
        last = Recipients::of_channel(bus, channel).and_then(|matched| publish(bus, matched, conn, frames));
    }
    last
}

/// Handles [`WildcardCommand::Forward`].
pub(in crate::broker) fn on_forward(bus: &mut Bus, from: ShardId, batch: &Matched) {
    let full = Recipients::of(bus, &batch.name).and_then(|recipients| {
        recipients.send(bus, None, batch.clone());
        recipients.full_peer(bus)
    });
    indirect::credit(bus, from, batch.weight(), full);
}

/// On shard 0: passes a batch from another node on to the siblings. Returns one whose window is full.
pub(in crate::broker) fn pass_to_siblings(bus: &mut Bus, batch: &Matched) -> Option<PeerId> {
    let mut recipients = Recipients::of(bus, &batch.name)?;
    recipients.0.retain(|(node, shard)| *node == bus.node_session() && *shard != FIRST_SHARD);
    recipients.send(bus, None, batch.clone());
    recipients.full_peer(bus)
}
