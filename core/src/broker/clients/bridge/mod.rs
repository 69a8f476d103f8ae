//! A shard's part of the bridge to NATS or Redis. The node's link is in [`crate::bridge`].
//!
//! The shard that accepts a message exports it (`exports`, and `router/export` on the hot path). A channel's owner subscribes at
//! the link and publishes what arrives (`imports`). A channel's first subscribers wait for that subscription (`waits`).

pub(in crate::broker) mod exports;
mod imports;
mod waits;

use crate::base::cursor::Gap;
use crate::base::id::ChannelId;
use crate::broker::bus::Bus;
use crate::broker::bus::interface::Key;
use crate::broker::consumers::readers::send_gap;
use crate::peer_message::bridge::{BridgeMessage, LinkMetrics};
use crate::telemetry::metrics::{Counter, Gauge};

pub(in crate::broker) use imports::Imports;
pub(in crate::broker) use waits::Waits;

/// Handles a message from the link, or from this shard to itself.
pub(in crate::broker) fn on_message(bus: &mut Bus, imports: &mut Imports, message: BridgeMessage) {
    match message {
        BridgeMessage::Batch { name, key, frames } => imports.on_batch(bus, &name, key, frames),
        BridgeMessage::Subscribed(name) => imports.on_subscribed(bus, &name),
        BridgeMessage::PayloadMax(bytes) => {
            if let Some(exports) = &mut bus.router.exports {
                exports.set_payload_max(bytes as usize);
            }
        }
        BridgeMessage::Metrics(LinkMetrics { is_connected, sent, received, dropped }) => {
            let metrics = bus.metrics();
            metrics.set_gauge(Gauge::BridgeConnected, is_connected.into());
            metrics.increase(Counter::BridgeSent, sent);
            metrics.increase(Counter::BridgeReceived, received);
            metrics.increase(Counter::BridgeDropped, dropped);
        }
    }
}

/// Tells this shard's subscribers that messages may be missing. Those whose encoding cannot say so stay connected.
pub(in crate::broker) fn report_gap_here(bus: &mut Bus, channel: ChannelId) {
    let subscribers = bus.router.table.get(channel).into_iter().flat_map(|entry| entry.receivers.iter());
    for (key, subscriber) in subscribers.map(|(serial, subscriber)| (Key(*serial), *subscriber)).collect::<Vec<_>>() {
        send_gap(bus, channel, key, subscriber, Gap::default());
    }
}
