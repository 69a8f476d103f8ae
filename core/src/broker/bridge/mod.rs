//! A shard's part of the bridge to NATS or Redis. The node's link is in [`crate::bridge`].
//!
//! The shard that accepts a message exports it (`exports`, and `router/export` on the hot path). A channel's owner subscribes at
//! the link and publishes what arrives (`imports`). A channel's first subscribers wait for that subscription (`waits`).

pub(super) mod exports;
mod imports;
mod waits;

use bytes::Bytes;

use super::bus::Bus;
use super::interface::{Key, ShardAddr};
use super::named;
use super::readers::send_gap;
use crate::base::id::{ChannelId, ClientId};
use crate::model::refusal::PublishError;
use crate::peer::PeerId;
use crate::peer::bridge::{BridgeMessage, LinkMetrics};
use crate::telemetry::metrics::{ExtraCounter, ExtraGauge};

pub(super) use imports::Imports;
pub(super) use waits::Waits;

/// Handles a message from the link, or from this shard to itself.
pub(super) fn on_local_message(bus: &mut Bus, imports: &mut Imports, encoded: Bytes) {
    match BridgeMessage::decode(encoded) {
        Some(BridgeMessage::Batch { name, key, frames }) => imports.on_batch(bus, &name, key, frames),
        Some(BridgeMessage::Subscribed(name)) => imports.on_subscribed(bus, &name),
        Some(BridgeMessage::PayloadMax(bytes)) => {
            bus.router.exports.iter_mut().for_each(|exports| exports.set_payload_max(bytes as usize))
        }
        Some(BridgeMessage::Metrics(LinkMetrics { is_connected, sent, received, dropped })) => {
            let metrics = &mut bus.router.metrics;
            metrics.set_extra(ExtraGauge::BridgeConnected, is_connected.into());
            metrics.add_extra(ExtraCounter::BridgeSent, sent);
            metrics.add_extra(ExtraCounter::BridgeReceived, received);
            metrics.add_extra(ExtraCounter::BridgeDropped, dropped);
        }
        Some(BridgeMessage::TooLarge(serial)) => bus.refuse(bus.client(Key(serial)), PublishError::TooLargeForBridge),
        other => debug_assert!(false, "{other:?} is not a local message"),
    }
}

/// Handles a message from any shard of the cluster. Returns a channel whose subscribers need not wait any longer.
pub(super) fn on_unicast(bus: &mut Bus, imports: &mut Imports, from: ShardAddr, encoded: Bytes) -> Option<ChannelId> {
    match BridgeMessage::decode(encoded)? {
        BridgeMessage::Query(name) => imports.on_query(bus, from, name),
        BridgeMessage::Ready(name) => return bus.catalogue.find(name.as_str()),
        // It comes from a later version.
        _ => {}
    }
    None
}

/// Handles a message to all shards with subscribers. Returns a peer whose window is now full.
pub(super) fn on_broadcast(bus: &mut Bus, channel: ChannelId, from: ClientId, encoded: &Bytes) -> Option<PeerId> {
    if BridgeMessage::decode(encoded.clone()) == Some(BridgeMessage::Gap) {
        report_gap_here(bus, channel);
    }
    named::relay(bus, channel, from, encoded)
}

/// Tells this shard's subscribers that messages may be missing. Those whose encoding cannot say so stay connected.
fn report_gap_here(bus: &mut Bus, channel: ChannelId) {
    let subscribers = bus.router.roster.get(channel).into_iter().flat_map(|local| local.receivers.iter());
    for (key, subscriber) in subscribers.map(|(serial, it)| (Key(*serial), *it)).collect::<Vec<_>>() {
        send_gap(bus, channel, key, subscriber, None, None);
    }
}
