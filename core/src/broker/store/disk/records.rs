//! A fast path for durable feeds. A *feed* is a channel that collects copies (*records*) of other channels' messages. This prepares the
//! records of a published batch, so that one storage write appends both the batch and its records.
//!
//! The other feeds, and those that cannot take the records then, copy the messages later (see `backlog`).

use bytes::BytesMut;
use wrs_storage::protocol::{Append, Blob, ChannelKey, Feeds, Message, Record, Records, Target};

use super::operations;
use crate::base::id::ChannelId;
use crate::broker::bus::Bus;
use crate::codec::frame;
use crate::codec::source::Source;
use crate::model::feed::FeedKey;

/// The limits of a batch whose records are prepared. A larger batch is copied later, which costs little per message.
const MESSAGES_MAX: usize = 256;
const BYTES_MAX: u64 = 128 << 10;

fn record(message: &Message, source: Source) -> Option<Record> {
    let ([user, name, _], opcode, payload) = frame::annotated(&message.frame.0).next()?;
    let mut frame = BytesMut::new();
    source.encode(&mut frame, [user, name], opcode, payload);
    let cursor_at = u32::try_from(Source::cursor_position(&frame)?).ok()?;
    Some(Record { message: Message { size: message.size, frame: Blob(frame.freeze()) }, cursor_at })
}

fn target(bus: &Bus, (feed, key): (ChannelId, FeedKey), count: usize, bytes: u64) -> Option<Target> {
    let (channel, settings) = operations::channel(bus, feed)?;
    let is_grouped = bus.catalogue.is(feed, |channel| channel.queue_features().is_some());
    let fits = count as u64 <= settings.size && bytes <= settings.bytes && bus.catalogue.is_confirmed(feed);
    fits.then(|| Target { feed: ChannelKey(key.0), channel, settings, quota: operations::quota(bus, feed), is_grouped })
}

pub(super) fn prepare(bus: &Bus, append: &Append, feeds: &Feeds) -> Option<Records> {
    let (count, bytes) = (append.messages.len(), append.messages.iter().map(|message| u64::from(message.size)).sum());
    if append.closes || count > bus.scaled(MESSAGES_MAX) || bytes > BYTES_MAX {
        return None;
    }
    let own = bus.catalogue.feeds().all().iter().filter(|(_, feed)| feeds.keys.iter().any(|key| key.0 == feed.key.0));
    let mut records = Records {
        records: Default::default(),
        targets: own.filter_map(|(id, feed)| target(bus, (*id, feed.key), count, bytes)).collect(),
    };
    if records.targets.is_empty() {
        return None;
    }
    let source = Source { channel: &feeds.name, cursor: None, time: append.time };
    records.records = append.messages.iter().map(|message| record(message, source)).collect::<Option<_>>()?;
    Some(records)
}
