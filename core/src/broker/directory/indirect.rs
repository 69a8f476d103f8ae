//! Forwards pub-sub messages for shards that do not know where a channel has subscribers (its *route*). This runs on the channel's
//! *directory*, the shard of each node that always knows the route.

use crate::base::id::{FIRST_SHARD, ShardId};
use crate::broker::bus::Bus;
use crate::broker::bus::interface::{BrokerEvent, EphemeralEvent};
use crate::codec::frame;
use crate::model::pattern::Routing;
use crate::peer_message::directory::{IndirectPayload, IndirectPublish};
use crate::peer_message::{LinkMessage, PeerId};

/// Delivers an indirect publish here, and forwards it. Returns a peer whose window is now full.
pub(in crate::broker) fn forward(bus: &mut Bus, origin: ShardId, message: IndirectPublish) -> Option<PeerId> {
    let IndirectPublish { channel, from, payload } = message;
    let slot = bus.router.table.find(channel)?;
    let is_for_others = matches!(payload, IndirectPayload::FramesForOthers(_));
    // The origin is skipped below. It is never shard 0, which has its own route, so other nodes still get the message.
    debug_assert!(!is_for_others || origin != FIRST_SHARD, "shard 0 publishes directly");
    let is_left_out = is_for_others && bus.router.table.at(slot)?.siblings.remove(&origin);
    match payload {
        IndirectPayload::Broadcast(message) => {
            bus.router.broadcast(slot, (channel, from), &message.clone().into(), None, bus.out);
            if bus.router.table.in_slot(slot).is_some_and(|entry| entry.is_announced()) {
                bus.emit(BrokerEvent::Ephemeral(EphemeralEvent::Broadcast(channel, message)));
            }
        }
        IndirectPayload::Frames(frames) | IndirectPayload::FramesForOthers(frames) => {
            if !is_for_others {
                // The sender did not know whether the channel exists.
                for (_, text) in frame::own(&frames) {
                    bus.metrics().message_in(Routing::PubSub, text.len());
                }
            }
            bus.router.fan_out(slot, &frames, frame::count(&frames), from, true, bus.out);
            let publish = || LinkMessage::Publish { channel, from, back: true, frames: frames.clone() };
            bus.router.send_out(slot, publish, None, bus.out);
        }
    }
    let full = bus.router.full_peer_of(slot);
    bus.router.table.at(slot)?.siblings.extend(is_left_out.then_some(origin));
    full
}

/// Returns `weight` bytes of flow control credit to `origin` for an indirect publish, or delays that until the window to `full` has drained.
pub(in crate::broker) fn credit(bus: &mut Bus, origin: ShardId, weight: usize, full: Option<PeerId>) {
    let source = bus.router.windows.indirect_peer(origin);
    match full {
        Some(next) => bus.router.windows.withhold_credit(next, source, weight),
        None => {
            let credit = bus.router.windows.record_processed(source, weight);
            bus.give_credit(credit);
        }
    }
}
