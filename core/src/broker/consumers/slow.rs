//! Applies a channel's `slow` and `sendBuffer` settings to subscribers that do not read fast enough.

use super::readers::{Backlog, CATCH_UP_BELOW, Readers, SendLimits, send_gap};
use crate::base::cursor::Gap;
use crate::broker::bus::interface::{Batch, Key, Notification, Tag};
use crate::broker::bus::{Bus, Recipient};
use crate::broker::router::table::Receiver;
use crate::broker::router::{Missed, Sender};
use crate::codec::encoding::Encoding;
use crate::effect::Effect;
use crate::model::channel::{Channel, Slow};

/// A client's connection has `unsent` bytes left after a write.
pub(in crate::broker) fn subscriber_flushed(
    bus: &mut Bus,
    readers: &mut Readers,
    sender: &Sender,
    unsent: usize,
) -> Backlog {
    let channel = sender.channel;
    let serial = sender.client.serial;
    let entry = bus.router.table.get(channel);
    let subscriber = entry.and_then(|entry| entry.receivers.get(&serial)).copied();
    let has_history = entry.is_some_and(|entry| entry.reading.is_some());
    // The settings do not apply to a client that only publishes.
    let settings = subscriber.and_then(|_| bus.catalogue.channel(channel));
    let limits = limits(settings, bus.config.send_buffer_bytes_max);
    // A subscriber that is being skipped catches up even if the setting has changed since.
    let skips =
        settings.is_some_and(|settings| settings.slow == Slow::Skip) || bus.router.skipping.contains(channel, serial);
    let Some(subscriber) = subscriber.filter(|_| skips && !has_history) else {
        return readers.subscriber_flushed(bus, sender, unsent, limits);
    };
    if unsent > limits.slow_above {
        bus.router.skipping.start(channel, serial, &bus.env.memory);
        return Backlog::FellBehind;
    }
    if unsent > limits.slow_above / 2 {
        return Backlog::Accepted;
    }
    match bus.router.skipping.stop(channel, serial) {
        Some(missed) => resume(bus, sender, subscriber, missed),
        None => Backlog::Accepted,
    }
}

fn limits(channel: Option<&Channel>, node_max: usize) -> SendLimits {
    let slow_above = channel.map_or(node_max, |channel| channel.send_buffer_bytes(node_max));
    let next_page_below = if slow_above < node_max { CATCH_UP_BELOW.min(slow_above / 2) } else { CATCH_UP_BELOW };
    SendLimits { slow_above, next_page_below }
}

/// Sends the gap and the newest message to a subscriber that has caught up.
fn resume(bus: &mut Bus, sender: &Sender, subscriber: Receiver, Missed { lost, newest }: Missed) -> Backlog {
    let Some((mut frames, time)) = newest else {
        return if lost == 0 { Backlog::CaughtUp } else { Backlog::TooSlow };
    };
    let (channel, key) = (sender.channel, Key::of(sender.client));
    if lost > 0 {
        send_gap(bus, channel, key, subscriber, Gap { lost: Some(lost), ..Gap::default() });
    }
    bus.metrics().messages_out(1, frames.len());
    if subscriber.encoding != Encoding::Held {
        bus.router.encoder.write_delayed(&channel, &mut frames, subscriber.encoding, time);
        bus.out.emit(Effect::Send { conn: subscriber.conn, bytes: frames });
    } else if let Some(&Recipient { adapter, .. }) = bus.common.recipients.get(&key) {
        let batch = Batch { frames, before: None, time, is_repeated: false };
        bus.notify(Tag { adapter, key }, Notification::Messages(batch));
    }
    Backlog::CaughtUp
}
