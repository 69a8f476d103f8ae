//! Publishes a request's messages to many in-memory histories at once, as a *multicast*. A *part* is one message for one channel.
//!
//! A receipt needs the cursor from the channel's *primary*, and the number of subscribers from its *directory*, the shard of this node that
//! also records its use. On the primary's node they are one shard, so each shard gets one message with all its parts, and sends one back.
//! A primary on another node gets an ordinary `Put`. All parts wait in `Outgoing`, so a failover repeats them like any other batch.

use std::net::IpAddr;

use bytes::Bytes;

use super::publishes::end_or_error;
use crate::auth::grant::Grant;
use crate::base::cursor::Cursor;
use crate::base::id::{ChannelId, ClientId, ConnId};
use crate::base::serial_map::SerialMap;
use crate::broker::access::quotas;
use crate::broker::bus::Bus;
use crate::broker::bus::interface::{AdapterId, Key, Notification, PartReceipt, Tag};
use crate::broker::bus::shard_lists::ShardLists;
use crate::broker::history::{Batch, NumberedBatch};
use crate::broker::router::{BatchOptions, NewMessage};
use crate::model::channel::Channel;
use crate::model::pattern::Routing;
use crate::model::refusal::PublishError;
use crate::model::storage::StorageError;
use crate::peer_message::multicast::{Part, PartResult, Parts};
use crate::peer_message::{NodeCommand, PeerId, Put};
use crate::telemetry::metrics::Counter;

/// A message that any number of parts share.
#[derive(Clone, Debug)]
pub(crate) struct EncodedMessage {
    key: Option<u128>,
    frames: Bytes,
    size: usize,
}

impl EncodedMessage {
    /// Only the idempotency keys of `options` apply.
    pub(crate) fn new(options: BatchOptions, NewMessage { kind, payload, meta }: NewMessage) -> Self {
        let mut frames = BatchOptions { frames_len: meta.encoded_len(payload.len()), ..options }.start_frames();
        meta.encode(&mut frames, kind.opcode(), payload);
        EncodedMessage { key: options.idempotency_key, frames: frames.freeze(), size: payload.len() }
    }
}

/// The parts that an adapter has collected. It must publish them before it handles anything else.
#[derive(Debug, Default)]
pub(crate) struct Multicast {
    parts: Vec<(ChannelId, Option<u128>, Bytes)>,
}

impl Multicast {
    /// Adds a part, unless a quota refuses it. The channel must [accept multicasts](accepts).
    pub(in crate::broker) fn add(
        &mut self,
        bus: &mut Bus,
        (grant, from): (&Grant, IpAddr),
        message: &EncodedMessage,
    ) -> Result<(), PublishError> {
        debug_assert!(grant.permissions().send, "the grant was not requested for publishing");
        quotas::check(bus, grant.channel(), grant.standing(), |_| grant.account(from), std::iter::once(message.size))
            .inspect_err(|_| bus.metrics().increase(Counter::MessagesRefused, 1))?;
        bus.metrics().message_in(Routing::PubSub, message.size);
        self.parts.push((grant.channel(), message.key, message.frames.clone()));
        Ok(())
    }
}

/// Whether a publish needs nothing but the channel's primary and directory. `Broker::authorize_as` grants no name whose conversion is due.
pub(in crate::broker) fn accepts(bus: &Bus, id: ChannelId, channel: &Channel) -> bool {
    debug_assert!(!bus.is_conversion_due(id), "the channel was not authorized by its name");
    channel.history.is_some()
        && channel.has_primary()
        && channel.feed.is_none()
        && !bus.common.fences.contains(id)
        && bus.router.exports.as_ref().is_none_or(|exports| exports.exported(bus.catalogue, id).is_none())
}

/// What is known about a part without a result.
#[derive(Debug)]
struct OpenPart {
    cursor: Option<Cursor>,
    clients: Option<u64>,
    /// The channel, if the part is in `Uncounted`.
    uncounted: Option<ChannelId>,
}

impl OpenPart {
    fn release_channel(&mut self, bus: &mut Bus) {
        if let Some(channel) = self.uncounted.take() {
            bus.common.uncounted.remove(channel);
        }
    }
}

#[derive(Debug)]
struct Pending {
    adapter: AdapterId,
    /// The number of the first part's batch. The others follow without gaps.
    first: u64,
    parts: Vec<Option<OpenPart>>,
}

impl Pending {
    /// Records what has become known about the part with this number. Returns its result, if it has one now.
    fn update(
        &mut self,
        bus: &mut Bus,
        number: u64,
        end: Option<Result<Cursor, PublishError>>,
        clients: Option<u64>,
    ) -> Option<PartReceipt> {
        let index = usize::try_from(number.checked_sub(self.first)?).ok()?;
        let slot = self.parts.get_mut(index)?;
        let part = slot.as_mut()?;
        part.clients = part.clients.or(clients);
        let result = match end.transpose() {
            Ok(cursor) => {
                part.cursor = part.cursor.or(cursor);
                Ok((part.cursor?, part.clients?))
            }
            Err(error) => {
                bus.metrics().increase(Counter::MessagesRefused, 1);
                Err(error)
            }
        };
        slot.take()?.release_channel(bus);
        Some(PartReceipt { index, result })
    }
}

/// The multicasts of this shard whose adapters wait for results.
#[derive(Debug, Default)]
pub(in crate::broker) struct Multicasts {
    pending: SerialMap<Key, Pending>,
}

impl Multicasts {
    /// Pauses `conn` while peers cannot keep up.
    pub(in crate::broker) fn publish(&mut self, bus: &mut Bus, tag: Tag, conn: ConnId, multicast: Multicast) {
        let (from, epoch, first) = (bus.client(tag.key), bus.epoch(), bus.router.outgoing.last_number() + 1);
        // Otherwise the batches are sent when the next epoch opens.
        let is_open = bus.authority().is_open(epoch);
        let mut parts = Vec::with_capacity(multicast.parts.len());
        let mut by_directory = ShardLists::default();
        for (channel, key, frames) in multicast.parts {
            let directory = bus.membership().directory(channel);
            let is_primary = is_open && bus.membership().owner_address(channel) == Some((from.session, directory));
            let batch = Batch { from, key, frames };
            let is_primary = is_primary && !bus.router.outgoing.has_reservations(channel);
            let part = if is_primary {
                let frames = batch.frames.clone();
                let (number, confirmed) = bus.router.outgoing.add(channel, batch);
                Part { channel, number, put: Some(Put { from, number, confirmed, key, frames }) }
            } else {
                bus.common.uncounted.add(channel);
                Part { channel, number: bus.router.append_at_primary(channel, batch, Some(conn), bus.out), put: None }
            };
            by_directory.push(directory, part);
            bus.router.pause_for_backlog(conn, channel, bus.out);
            parts.push(Some(OpenPart { cursor: None, clients: None, uncounted: (!is_primary).then_some(channel) }));
        }
        for (shard, parts) in by_directory.drain() {
            let parts = Parts { key: tag.key.0, epoch, parts: parts.into_vec() };
            let message = NodeCommand::Multicast(Box::new(parts)).into();
            bus.router.send_message(PeerId::Shard(shard), message, Some(conn), bus.out);
        }
        self.pending.insert(tag.key, Pending { adapter: tag.adapter, first, parts });
    }

    /// Handles [`NodeCommand::MulticastResults`].
    pub(in crate::broker) fn on_results(&mut self, bus: &mut Bus, key: Key, results: Vec<PartResult>) {
        let mut pending = self.pending.get_mut(&key);
        let mut receipts = Vec::with_capacity(results.len());
        for PartResult { channel, number, clients, end } in results {
            // The channel may have been removed since, or a repetition of the batch may have been confirmed first.
            let end = end.filter(|_| bus.take_confirmed(channel, number).is_some());
            receipts
                .extend(pending.as_mut().and_then(|pending| pending.update(bus, number, end.map(Ok), Some(clients))));
        }
        if let Some(pending) = pending.filter(|_| !receipts.is_empty()) {
            bus.notify(Tag { adapter: pending.adapter, key }, Notification::Multicast(receipts));
        }
    }

    /// A primary has confirmed or refused a batch. Returns false if that is not a part of a pending multicast.
    #[inline]
    pub(in crate::broker) fn on_stored(
        &mut self,
        bus: &mut Bus,
        stored: &NumberedBatch,
        result: Result<Cursor, StorageError>,
    ) -> bool {
        let is_part = self.pending.get(&Key::of(stored.batch.from)).is_some();
        if is_part {
            let result = end_or_error(bus, stored.channel, result);
            self.settle(bus, stored.batch.from, stored.number, result);
        }
        is_part
    }

    /// Refuses the parts that a removed channel's primary has not confirmed. Call it while `Outgoing` still has them.
    pub(in crate::broker) fn on_channel_removed(&mut self, bus: &mut Bus, channel: ChannelId, error: PublishError) {
        for (number, from) in bus.router.outgoing.unconfirmed(channel) {
            self.settle(bus, from, number, Err(error));
        }
    }

    fn settle(&mut self, bus: &mut Bus, from: ClientId, number: u64, end: Result<Cursor, PublishError>) {
        let key = Key::of(from);
        if let Some(pending) = self.pending.get_mut(&key)
            && let Some(receipt) = pending.update(bus, number, Some(end), None)
        {
            bus.notify(Tag { adapter: pending.adapter, key }, Notification::Multicast(vec![receipt]));
        }
    }

    /// The adapter no longer waits for results.
    pub(in crate::broker) fn end(&mut self, bus: &mut Bus, key: Key) {
        for mut part in self.pending.remove(&key).into_iter().flat_map(|pending| pending.parts).flatten() {
            part.release_channel(bus);
        }
    }
}
