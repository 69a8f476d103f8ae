//! *Exports* are the copies of published messages that the bridge sends to NATS or Redis. This file has the cases that need the catalogue:
//! the size checks for publishes with a receipt and for names without a channel, and the export of messages once they are stored.

use crate::base::id::ChannelId;
use crate::base::name::ChannelName;
use crate::broker::bus::Bus;
use crate::broker::bus::interface::{Notification, Tag};
use crate::broker::history::Batch;
use crate::broker::history::stream_end::take_end_of_batch;
use crate::broker::router::NewMessage;
use crate::broker::router::export::{BRIDGE, export};
use crate::codec::batch_keys::BatchKeys;
use crate::model::refusal::PublishError;
use crate::telemetry::metrics::Counter;

/// Refuses a whole request if one of its messages is too large for the bridge. Returns whether it has.
#[inline(never)]
pub(in crate::broker) fn refuse_oversized<'m>(
    bus: &mut Bus,
    tag: Tag,
    channel: ChannelId,
    mut messages: impl Iterator<Item = NewMessage<'m>>,
) -> bool {
    let Some(exports) = &bus.router.exports else { return false };
    let is_refused =
        messages.any(|message| !exports.fits(message.payload)) && exports.exported(bus.catalogue, channel).is_some();
    if is_refused {
        let error = exports.too_large();
        bus.metrics().increase(Counter::MessagesRefused, 1);
        bus.notify(tag, Notification::Refused(error));
    }
    is_refused
}

/// Exports a batch that the store has just confirmed. A history may refuse a batch, so it does not go out earlier. The end of a
/// stream stays in this cluster.
#[inline(never)]
pub(in crate::broker) fn on_stored(bus: &mut Bus, channel: ChannelId, batch: &Batch) {
    if let Some(name) = bus.router.exports.as_ref().and_then(|exports| exports.exported(bus.catalogue, channel))
        && batch.from.serial != BRIDGE
    {
        let mut frames = batch.frames.slice_ref(BatchKeys::split(&batch.frames).1);
        take_end_of_batch(&mut frames);
        export(name, batch.key, &frames, bus.out);
    }
}

/// Refuses the messages for a name that has no channel in this cluster, if one is too large for the bridge.
pub(in crate::broker) fn check_absent<'m>(
    bus: &mut Bus,
    name: &ChannelName,
    mut messages: impl Iterator<Item = NewMessage<'m>>,
) -> Result<(), PublishError> {
    let Some(exports) = bus.router.exports.as_ref().filter(|exports| exports.is_exported(name)) else { return Ok(()) };
    if messages.all(|message| exports.fits(message.payload)) {
        return Ok(());
    }
    let error = exports.too_large();
    bus.metrics().increase(Counter::MessagesRefused, 1);
    Err(error)
}
