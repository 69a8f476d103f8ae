//! Publishes that get a *receipt* (a confirmation with the cursor and the subscriber count), and requests that wait for replies.
//!
//! A publisher without a subscription does not count as a client. It has a client id, so that replies and refusals can reach it. The count
//! comes from the channel's *directory*, the shard of this node that tracks its subscribers, which is asked while the batch is on its way.

mod claims;
mod keyed;
mod retries;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use bytes::BytesMut;
use wrs_storage::protocol::Refusal;

use super::bridge::exports;
use crate::auth::admission::MessageRate;
use crate::auth::grant::Grant;
use crate::base::boxed_map::BoxedMap;
use crate::base::cursor::Cursor;
use crate::base::id::ShardAddr;
use crate::base::id::{ChannelId, ClientId, ConnId};
use crate::base::name::ChannelName;
use crate::base::serial_map::SerialMap;
use crate::base::time::Time;
use crate::broker::access::quotas;
use crate::broker::bus::interface::{AdapterId, Key, Notification, Sink, Tag};
use crate::broker::bus::{Bus, Deferred, Recipient};
use crate::broker::directory::forwarding::Recipients;
use crate::broker::directory::{forwarding, usage};
use crate::broker::history::NumberedBatch;
use crate::broker::history::request::Author;
use crate::broker::history::stream_end::{REFUSED_OFFSET, outcome_unknown};
use crate::broker::router::export::export;
use crate::broker::router::table::FirstHop;
use crate::broker::router::{BatchOptions, NewMessage, Sender};
use crate::codec::batch_keys::BatchKeys;
use crate::codec::encoding::Encoding;
use crate::codec::end::END_FRAME;
use crate::codec::frame;
use crate::codec::message::Kind;
use crate::codec::meta::MetaRef;
use crate::model::pattern::envelope::Envelope;
use crate::model::pattern::{Routing, To, envelope};
use crate::model::refusal::{PublishError, SizeLimit};
use crate::model::storage::StorageError;
use crate::model::task_options::Repeat;
use crate::peer_message::{LinkMessage, Ticket};
use crate::telemetry::metrics::Counter;
use claims::Claims;
use keyed::Keyed;
pub(in crate::broker) use keyed::Target;

/// A publisher without a subscription.
#[derive(Clone, Debug)]
pub(crate) struct Publisher {
    /// The tag's key comes from `Broker::next_key` or `Broker::next_requester`.
    pub(crate) tag: Tag,
    pub(crate) grant: Grant,
    /// The connection to pause while peers cannot keep up.
    pub(crate) conn: ConnId,
    pub(crate) from: IpAddr,
}

impl Publisher {
    fn check_quotas(&self, bus: &mut Bus, sizes: impl Iterator<Item = usize>) -> Result<(), PublishError> {
        quotas::check(bus, self.grant.channel(), self.grant.standing(), |_| self.grant.account(self.from), sizes)
    }

    /// Applies the checks that precede the routing of any batch. Returns false after it has reported a refusal.
    #[inline]
    fn admit<'m>(&self, bus: &mut Bus, messages: impl Iterator<Item = NewMessage<'m>> + Clone) -> bool {
        let channel = self.grant.channel();
        // A receipt from memory would break the promise of a durable namespace.
        if bus.is_conversion_due(channel) {
            refuse(bus, self.tag, PublishError::CONVERTING);
            return false;
        }
        if bus.router.exports.is_some() && exports::refuse_oversized(bus, self.tag, channel, messages.clone()) {
            return false;
        }
        let result = self.check_quotas(bus, messages.map(|message| message.payload.len()));
        result.map_err(|error| refuse(bus, self.tag, error)).is_ok()
    }
}

fn refuse(bus: &mut Bus, tag: Tag, error: PublishError) {
    bus.metrics().increase(Counter::MessagesRefused, 1);
    bus.notify(tag, Notification::Refused(error));
}

/// Interprets a store's response to a batch. A primary refuses one with a special cursor.
#[inline]
pub(super) fn end_or_error(
    bus: &Bus,
    channel: ChannelId,
    result: Result<Cursor, StorageError>,
) -> Result<Cursor, PublishError> {
    Err(match result {
        Ok(end) if end.offset != REFUSED_OFFSET => return Ok(end),
        Ok(end) if end == outcome_unknown() => StorageError::Refused(Refusal::OutcomeUnknown).into(),
        Ok(_) if bus.catalogue.feeds().is_feed(channel) => PublishError::Feed,
        Ok(_) => PublishError::Closed,
        Err(StorageError::Refused(Refusal::TooLarge))
            if let Some(limits) = bus.catalogue.channel(channel).and_then(|queue| queue.history) =>
        {
            PublishError::TooLargeForQueue(SizeLimit::new(limits.bytes))
        }
        Err(error) => error.into(),
    })
}

/// What a receipt waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    /// The store's confirmation.
    Storage,
    /// The store's confirmation for the batch with this number, which a subscriber has published.
    SubscriberStorage(u64),
    /// The owner's assignment of recipients to the messages of this client.
    Assignment(Key),
    /// Round trips to this many shards, after which every undeliverable reply has been reported, and the batch is on its way to
    /// the wildcards.
    RoundTrips(usize),
    /// Only the subscriber count.
    Count(Option<Cursor>),
}

impl Stage {
    /// Chooses what the receipt of a routed batch waits for. A receipt must not overtake an error about its batch, so it waits
    /// for whichever part can still refuse a message.
    #[inline]
    fn first(bus: &Bus, client: ClientId, is_subscriber: bool, first_hop: FirstHop, awaited_shards: usize) -> Self {
        if first_hop == FirstHop::Store {
            // A subscriber can have several batches in flight, which only their numbers tell apart.
            if is_subscriber { Stage::SubscriberStorage(bus.router.outgoing.last_number()) } else { Stage::Storage }
        } else if bus.router.pending_assignments.has_batch_from(client) {
            // The channel's owner may find no recipient.
            Stage::Assignment(Key::of(client))
        } else if awaited_shards > 0 {
            // Messages between two shards stay in order, so a round trip returns after any refusal.
            Stage::RoundTrips(awaited_shards)
        } else {
            Stage::Count(None)
        }
    }
}

/// The subscriber count of a receipt.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Count {
    /// This shard is the directory, and counts when the receipt is due.
    Here,
    Requested,
    Known(u64),
    /// The channel has a fence: it may be about to be deleted as unused. The count is requested if the fence is lifted, and otherwise the
    /// publish is refused.
    Held,
}

#[derive(Debug)]
struct Pending {
    adapter: AdapterId,
    channel: ChannelId,
    stage: Stage,
    count: Count,
    repeat: Option<Repeat>,
}

/// A batch whose receipt is due.
pub(in crate::broker) struct Sent {
    pub(in crate::broker) tag: Tag,
    pub(in crate::broker) channel: ChannelId,
    pub(in crate::broker) cursor: Option<Cursor>,
    /// `None` if this shard is the directory.
    pub(in crate::broker) clients: Option<u64>,
    pub(in crate::broker) repeat: Option<Repeat>,
}

#[derive(Debug, Default)]
pub(in crate::broker) struct Publishes {
    pending: SerialMap<Key, Pending>,
    /// The receipts in [`Stage::SubscriberStorage`], by the number of their batch.
    by_batch: BTreeMap<u64, Key>,
    /// The receipts in [`Stage::Assignment`], as pairs of the client's key and the receipt's key.
    by_client: BTreeSet<(Key, Key)>,
    /// The receipts in [`Count::Held`].
    held: BTreeSet<(ChannelId, Key)>,
    /// The message rate of each connection, if `WRS_MAX_MESSAGE_RATE` is set.
    rates: BoxedMap<ConnId, MessageRate>,
    keyed: Keyed,
    claims: Claims,
}

fn open(bus: &mut Bus, publisher: &Publisher) -> Option<(Sender, FirstHop)> {
    let Publisher { tag, ref grant, conn, from } = *publisher;
    debug_assert!(grant.permissions().send, "the grant was not requested for publishing");
    let channel = grant.channel();
    let slot = bus.begin_request(channel, tag.key)?;
    let first_hop = bus.router.table.at(slot)?.first_hop;
    quotas::add_request(bus, tag.key.0, grant, from);
    if !matches!(first_hop, FirstHop::Store | FirstHop::Plain(To::Everyone | To::Others)) {
        bus.common
            .recipients
            .insert(tag.key, Recipient { adapter: tag.adapter, sink: Sink::Adapter(None), added_to: None });
    }
    Some((Sender { client: bus.client(tag.key), conn, channel, slot, encoding: Encoding::Frames }, first_hop))
}

/// Passes a batch to the router. Returns the other shards that must have handled it before its receipt: those that get one of its
/// replies, and the one that passes it on to wildcards.
#[inline]
fn route<'m>(
    bus: &mut Bus,
    sender: Sender,
    is_subscriber: bool,
    first_hop: FirstHop,
    options: BatchOptions,
    messages: impl Iterator<Item = NewMessage<'m>> + Clone,
) -> BTreeSet<ShardAddr> {
    let mut shards = BTreeSet::new();
    let has_envelopes = matches!(first_hop, FirstHop::Envelopes(_));
    // Each envelope has its own recipient. Without a store, a subscriber's messages take the same path as those without a receipt.
    if has_envelopes || is_subscriber && first_hop != FirstHop::Store {
        for message in messages {
            let result = bus.router.publish_message(bus.now, &sender, message, bus.out);
            bus.report_in_order(sender.client, result);
            if has_envelopes && let Ok(Envelope::Reply(reply)) = envelope::parse(message.payload) {
                shards.extend(ClientId::parse(reply.origin()).map(|origin| (origin.session, origin.shard)));
            }
        }
        shards.remove(&bus.addr());
    } else {
        let frames_len = messages.clone().map(|message| message.meta.encoded_len(message.payload.len())).sum();
        let options = BatchOptions { frames_len, ..options };
        bus.router.post_messages(bus.now, sender, first_hop, options, messages, bus.out);
    }
    bus.flush();
    if !bus.router.published.is_empty() {
        shards.extend(forwarding::publish_pending(bus));
    }
    shards
}

/// Publishes a request. Its replies arrive as [`Notification::Messages`].
pub(in crate::broker) fn send_request(bus: &mut Bus, publisher: &Publisher, meta: MetaRef, request: &[u8]) {
    if let Some((sender, _)) = open(bus, publisher) {
        usage::record(bus, sender.channel);
        bus.router.admit(sender.slot, sender.client.serial);
        let message = NewMessage { kind: Kind::Text, payload: request, meta };
        let result = publisher
            .check_quotas(bus, std::iter::once(request.len()))
            .and_then(|()| bus.router.publish_message(bus.now, &sender, message, bus.out));
        bus.report_in_order(sender.client, result);
        bus.flush();
    }
}

impl Publishes {
    /// Counts messages towards a connection's rate limit. Returns when they may be published, if not now.
    pub(in crate::broker) fn delay(
        &mut self,
        bus: &mut Bus,
        conn: ConnId,
        messages: impl FnOnce() -> usize,
    ) -> Option<Time> {
        let limit = bus.config.message_rate_max;
        if limit == 0 {
            return None;
        }
        let rate = self.rates.entry(conn).or_default();
        let until = rate.wait(bus.now, limit);
        for _ in 0..messages() {
            rate.count(until.unwrap_or(bus.now), limit);
        }
        bus.metrics().increase(Counter::RateLimited, u64::from(until.is_some()));
        until
    }

    pub(in crate::broker) fn forget_connection(&mut self, conn: ConnId) {
        self.rates.remove(&conn);
    }

    pub(in crate::broker) fn publish<'m>(
        &mut self,
        bus: &mut Bus,
        publisher: &Publisher,
        options: BatchOptions,
        messages: impl Iterator<Item = NewMessage<'m>> + Clone,
    ) -> Option<Sent> {
        let (sender, first_hop) = open(bus, publisher)?;
        if !publisher.admit(bus, messages.clone()) {
            return None;
        }
        let grant = &publisher.grant;
        let author = Author { is_backend: !grant.is_by_rights(), is_restricted: grant.check_manager().is_err() };
        self.send_once(bus, publisher.tag, sender, first_hop, BatchOptions { author, ..options }, messages)
    }

    /// Sends a batch, after a check of its idempotency keys if it needs one. A history checks the keys itself. An echo needs no check,
    /// because it reaches only its sender, whose retry needs the echo again.
    #[inline]
    fn send_once<'m>(
        &mut self,
        bus: &mut Bus,
        tag: Tag,
        sender: Sender,
        first_hop: FirstHop,
        options: BatchOptions,
        messages: impl Iterator<Item = NewMessage<'m>> + Clone,
    ) -> Option<Sent> {
        let needs_check = !matches!(first_hop, FirstHop::Store | FirstHop::Plain(To::Sender));
        match needs_check && (options.has_keys() || self.has_waiting(sender.conn)) {
            true => self.publish_once(bus, tag, Target::Channel(sender), options, messages),
            false => self.send(bus, tag, sender, first_hop, options, messages),
        }
    }

    /// Appends the last messages of a closable channel and its end in one batch.
    pub(in crate::broker) fn close_stream<'m>(
        &mut self,
        bus: &mut Bus,
        publisher: &Publisher,
        options: BatchOptions,
        messages: impl Iterator<Item = NewMessage<'m>> + Clone,
    ) {
        let Some((sender, first_hop)) = open(bus, publisher) else { return };
        if !publisher.admit(bus, messages.clone()) {
            return;
        }
        // `closable` may have been turned off since the request was checked.
        debug_assert!(first_hop == FirstHop::Store, "the channel has no history");
        bus.flush();
        let Some(pattern) = bus.router.table.at(sender.slot).map(|entry| entry.pattern) else { return };
        let mut frames = options.start_frames();
        for NewMessage { kind, payload, meta } in messages {
            bus.metrics().message_in(pattern, payload.len());
            meta.encode(&mut frames, kind.opcode(), payload);
        }
        frames.extend_from_slice(END_FRAME);
        bus.router.store(sender, options, frames.freeze(), bus.out);
        let Tag { adapter, key } = publisher.tag;
        let count = self.request_count(bus, sender.channel, key);
        self.pending
            .insert(key, Pending { adapter, channel: sender.channel, stage: Stage::Storage, count, repeat: None });
    }

    /// Publishes messages as a subscriber, with one receipt for the publisher.
    pub(in crate::broker) fn publish_as<'m>(
        &mut self,
        bus: &mut Bus,
        (publisher, sender): (&Publisher, &Sender),
        options: BatchOptions,
        messages: impl Iterator<Item = NewMessage<'m>> + Clone,
    ) -> Option<Sent> {
        let first_hop = bus.router.table.at(sender.slot)?.first_hop;
        debug_assert_eq!(sender.channel, publisher.grant.channel());
        if !publisher.admit(bus, messages.clone()) {
            return None;
        }
        self.send_once(bus, publisher.tag, *sender, first_hop, options, messages)
    }

    /// Records the use of a channel, and asks its directory for the count.
    #[inline]
    fn request_count(&mut self, bus: &mut Bus, channel: ChannelId, receipt: Key) -> Count {
        if bus.common.fences.contains(channel) {
            usage::record(bus, channel);
            self.held.insert((channel, receipt));
            return Count::Held;
        }
        if usage::record_publish(bus, channel, Some(receipt)) { Count::Requested } else { Count::Here }
    }

    fn take_held(&mut self, channel: ChannelId) -> Vec<Key> {
        let held = self.held.extract_if((channel, Key(0))..=(channel, Key(u64::MAX)), |_| true);
        held.map(|(_, key)| key).collect()
    }

    /// The channel's fence is lifted. Returns the receipts that have waited only for that.
    pub(in crate::broker) fn release_held(&mut self, bus: &mut Bus, channel: ChannelId) -> Vec<Sent> {
        let keys = self.take_held(channel);
        let release = |key| {
            let count = self.request_count(bus, channel, key);
            let pending = self.pending.get_mut(&key)?;
            pending.count = count;
            let Stage::Count(cursor) = pending.stage else { return None };
            self.take(key, cursor)
        };
        keys.into_iter().filter_map(release).collect()
    }

    /// The fenced channel was deleted, so the publishes that have waited for it are refused.
    pub(in crate::broker) fn refuse_held(&mut self, bus: &mut Bus, channel: ChannelId, error: PublishError) {
        for key in self.take_held(channel) {
            if let Some(Pending { adapter, .. }) = self.remove(key) {
                refuse(bus, Tag { adapter, key }, error);
            }
        }
    }

    /// The node session has ended, so it is unknown whether the fenced channels stay. The adapters have ended their requests.
    pub(in crate::broker) fn reset(&mut self, bus: &mut Bus) {
        self.held.clear();
        self.claims.on_nodes_ended(bus, |_| true);
        self.claims.retries.reset(bus);
    }

    fn remove(&mut self, key: Key) -> Option<Pending> {
        let pending = self.pending.remove(&key)?;
        match pending.stage {
            Stage::SubscriberStorage(number) => _ = self.by_batch.remove(&number),
            Stage::Assignment(client) => _ = self.by_client.remove(&(client, key)),
            _ => {}
        }
        Some(pending)
    }

    /// Routes a batch. Returns it if its receipt is due at once, and otherwise records what the receipt waits for.
    fn send<'m>(
        &mut self,
        bus: &mut Bus,
        tag: Tag,
        sender: Sender,
        first_hop: FirstHop,
        options: BatchOptions,
        messages: impl Iterator<Item = NewMessage<'m>> + Clone,
    ) -> Option<Sent> {
        if options.is_receipt_first
            && first_hop == FirstHop::Plain(To::Everyone)
            && bus.membership().is_directory(sender.channel)
            && !bus.common.fences.contains(sender.channel)
            && Recipients::of_channel(bus, sender.channel).is_none()
        {
            // The backend can prepare its next request while this shard writes to the subscribers.
            usage::on_use(bus, sender.channel, bus.now);
            let (frames, count) = bus.router.encode_batch(bus.now, sender.slot, &options, messages, bus.out)?;
            bus.defer(Deferred::Publish(sender, frames, count));
            return Some(Sent { tag, channel: sender.channel, cursor: None, clients: None, repeat: None });
        }
        let channel = sender.channel;
        // A subscriber has one key for its subscription, and another for each receipt.
        let is_subscriber = Key::of(sender.client) != tag.key;

        // The directory needs the previous use, which publishing replaces.
        let count = bus.membership().is_directory(channel).then(|| self.request_count(bus, channel, tag.key));
        let awaited_shards = route(bus, sender, is_subscriber, first_hop, options, messages);
        // A request to another shard follows the batch, so its response shows that the directory has passed the batch on.
        let count = count.unwrap_or_else(|| self.request_count(bus, channel, tag.key));

        let stage = Stage::first(bus, sender.client, is_subscriber, first_hop, awaited_shards.len());
        match stage {
            Stage::Count(_) if count == Count::Here => {
                return Some(Sent { tag, channel, cursor: None, clients: None, repeat: None });
            }
            // These responses carry the key of the receipt.
            Stage::Count(_) | Stage::Storage => {}
            // These responses name only the batch or the client, so the receipt needs an index.
            Stage::SubscriberStorage(number) => _ = self.by_batch.insert(number, tag.key),
            Stage::Assignment(client) => _ = self.by_client.insert((client, tag.key)),
            Stage::RoundTrips(_) => {
                for to in &awaited_shards {
                    bus.send(LinkMessage::Barrier { to: *to, origin: bus.addr(), ticket: Ticket(tag.key.0) });
                }
            }
        }
        self.pending.insert(tag.key, Pending { adapter: tag.adapter, channel, stage, count, repeat: None });
        None
    }

    /// Passes messages for an absent channel to the bridge and to the wildcards that match its name. Returns whether a receipt follows.
    pub(in crate::broker) fn publish_absent<'m>(
        &mut self,
        bus: &mut Bus,
        (tag, conn): (Tag, ConnId),
        name: &ChannelName,
        messages: impl Iterator<Item = NewMessage<'m>>,
    ) -> bool {
        let is_exported = bus.router.exports.as_ref().is_some_and(|exports| exports.is_exported(name));
        let recipients = Recipients::of(bus, name);
        if !is_exported && recipients.is_none() {
            return false;
        }
        let mut frames = BytesMut::new();
        for NewMessage { kind, payload, meta } in messages {
            bus.metrics().message_in(Routing::PubSub, payload.len());
            meta.encode(&mut frames, kind.opcode(), payload);
        }
        if is_exported {
            export(name, None, &frames, bus.out);
        }
        let Some(matched) = recipients.map(|recipients| (name, recipients)) else { return false };
        let Some(to) = forwarding::publish(bus, matched, conn, frames.freeze()) else { return false };
        bus.send(LinkMessage::Barrier { to, origin: bus.addr(), ticket: Ticket(tag.key.0) });
        let (channel, stage, count) = (ChannelId::NONE, Stage::RoundTrips(1), Count::Known(0));
        self.pending.insert(tag.key, Pending { adapter: tag.adapter, channel, stage, count, repeat: None });
        true
    }

    /// The adapter no longer waits for a receipt or for replies.
    pub(in crate::broker) fn end(&mut self, bus: &mut Bus, key: Key, channel: ChannelId) {
        if !self.end_keyed(bus, key, channel) {
            return;
        }
        self.remove(key);
        if !self.held.is_empty() {
            self.held.remove(&(channel, key));
        }
        if bus.common.recipients.remove(&key).is_some() {
            bus.router.dismiss(channel, key.0);
        }
        quotas::remove_client(bus, key.0);
        bus.end_request(channel, key);
    }

    /// A batch is published. Returns it unless its count is still missing.
    fn take(&mut self, key: Key, cursor: Option<Cursor>) -> Option<Sent> {
        let pending = self.pending.remove(&key)?;
        let clients = match pending.count {
            Count::Here => None,
            Count::Known(clients) => Some(clients),
            Count::Requested | Count::Held => {
                self.pending.insert(key, Pending { stage: Stage::Count(cursor), ..pending });
                return None;
            }
        };
        let Pending { adapter, channel, repeat, .. } = pending;
        Some(Sent { tag: Tag { adapter, key }, channel, cursor, clients, repeat })
    }

    /// The directory has sent the count for a receipt.
    pub(in crate::broker) fn on_counted(&mut self, key: Key, clients: u64) -> Option<Sent> {
        let pending = self.pending.get_mut(&key)?;
        pending.count = Count::Known(clients);
        let Stage::Count(cursor) = pending.stage else { return None };
        self.take(key, cursor)
    }

    /// The store has confirmed or refused a batch.
    pub(in crate::broker) fn on_stored(
        &mut self,
        bus: &mut Bus,
        stored: &NumberedBatch,
        result: Result<Cursor, StorageError>,
        repeat: Option<Repeat>,
    ) -> Option<Sent> {
        let NumberedBatch { channel, number, ref batch, .. } = *stored;
        let key = self.by_batch.remove(&number).unwrap_or(Key::of(batch.from));
        let error = match end_or_error(bus, channel, result) {
            Ok(end) => {
                if bus.router.exports.is_some() {
                    exports::on_stored(bus, channel, batch);
                }
                if repeat.is_some() {
                    self.pending.get_mut(&key)?.repeat = repeat;
                }
                return self.take(key, Some(end));
            }
            Err(error) => error,
        };
        if matches!(result, Ok(_) | Err(StorageError::Refused(_)))
            && BatchKeys::split(&batch.frames).0.are_per_message()
        {
            let adapter = self.pending.remove(&key)?.adapter;
            // That refusal says how to split the batch.
            let names_tasks = matches!(result, Err(StorageError::Refused(Refusal::TaskGroupsFull(_))));
            bus.notify(
                Tag { adapter, key },
                if names_tasks { Notification::Refused(error) } else { Notification::BatchRefused },
            );
            return None;
        }
        // A publisher without a receipt gets one error per message.
        match self.pending.remove(&key) {
            Some(Pending { adapter, .. }) => refuse(bus, Tag { adapter, key }, error),
            None => {
                for _ in 0..frame::count(BatchKeys::split(&batch.frames).1) {
                    bus.refuse(batch.from, error);
                }
            }
        }
        None
    }

    /// The channel of a request was removed, so its store will not confirm anything.
    pub(in crate::broker) fn on_channel_removed(&mut self, bus: &mut Bus, key: Key, error: PublishError) {
        if self.pending.get(&key).is_some_and(|pending| pending.stage == Stage::Storage)
            && let Some(Pending { adapter, .. }) = self.pending.remove(&key)
        {
            refuse(bus, Tag { adapter, key }, error);
        }
    }

    pub(in crate::broker) fn on_round_trip(&mut self, ticket: Ticket) -> Option<Sent> {
        let Stage::RoundTrips(missing) = &mut self.pending.get_mut(&Key(ticket.0))?.stage else { return None };
        *missing = missing.saturating_sub(1);
        if *missing == 0 { self.take(Key(ticket.0), None) } else { None }
    }

    /// A batch of this client was assigned. Returns its receipts if all its messages have their recipients now.
    pub(in crate::broker) fn take_assigned(&mut self, bus: &Bus, client: ClientId) -> Vec<Sent> {
        if self.by_client.is_empty() || bus.router.pending_assignments.has_batch_from(client) {
            return Vec::new();
        }
        let own = (Key::of(client), Key(0))..=(Key::of(client), Key(u64::MAX));
        let done: Vec<_> = self.by_client.extract_if(own, |_| true).collect();
        done.into_iter().filter_map(|(_, key)| self.take(key, None)).collect()
    }
}
