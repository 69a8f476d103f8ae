//! Publishing without a subscription: batches with a receipt, and requests that wait for replies.
//!
//! Such a publisher does not count as a client. It has a client id, so that replies and refusals can reach it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::BytesMut;

use super::bus::{Bus, Recipient};
use super::interest;
use super::interface::{AdapterId, Key, Notification, Sink, Tag};
use super::router::{NewMessage, Sender};
use super::stream_end::REFUSED_OFFSET;
use super::table::Way;
use crate::auth::admission::MessageRate;
use crate::auth::grant::Grant;
use crate::base::cursor::Cursor;
use crate::base::id::{ChannelId, ClientId, ConnId};
use crate::base::time::Time;
use crate::model::pattern::envelope::Envelope;
use crate::model::pattern::{To, envelope};
use crate::model::refusal::PublishError;
use crate::peer::{Mail, Ticket};
use crate::telemetry::metrics::Counter;
use crate::wire::encoding::Form;
use crate::wire::end::END_FRAME;
use crate::wire::frame;
use crate::wire::message::Kind;
use crate::wire::meta::MetaRef;

/// A publisher without a subscription.
#[derive(Clone, Debug)]
pub(crate) struct Publisher {
    /// Its key comes from `Broker::next_key` or `Broker::next_requester`.
    pub(crate) tag: Tag,
    pub(crate) grant: Grant,
    /// The connection to pause while peers cannot keep up.
    pub(crate) conn: ConnId,
}

/// What a receipt waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    /// The primary's confirmation.
    Storage,
    /// The same for the batch with this number, which a subscriber has published.
    SubscriberStorage(u64),
    /// The owner's assignment of recipients to the messages of this client.
    Assignment(Key),
    /// Round trips to this many shards, after which every undeliverable reply has been reported.
    RoundTrips(usize),
}

#[derive(Debug)]
struct Pending {
    adapter: AdapterId,
    channel: ChannelId,
    stage: Stage,
}

/// A batch that only needs the subscriber count for its receipt.
pub(super) struct Sent {
    pub(super) tag: Tag,
    pub(super) channel: ChannelId,
    pub(super) cursor: Option<Cursor>,
}

#[derive(Debug, Default)]
pub(super) struct Publishes {
    pending: BTreeMap<Key, Pending>,
    /// The receipts in [`Stage::SubscriberStorage`], by the number of their batch.
    by_batch: BTreeMap<u64, Key>,
    /// The message rate of each connection, if `WRS_MAX_MESSAGE_RATE` is set.
    rates: BTreeMap<ConnId, MessageRate>,
}

fn open(bus: &mut Bus, publisher: &Publisher) -> Option<(Sender, Way)> {
    let Publisher { tag, ref grant, conn } = *publisher;
    debug_assert!(grant.permissions().send, "the grant was not requested for publishing");
    let channel = grant.channel();
    interest::record_use(bus, channel);
    let slot = bus.slot(channel)?;
    let way = bus.router.roster.at(slot)?.way;
    if !matches!(way, Way::Kept | Way::Plain(To::Everyone | To::Others)) {
        bus.common
            .recipients
            .insert(tag.key, Recipient { adapter: tag.adapter, sink: Sink::Adapter(None), added_to: None });
    }
    Some((Sender { client: bus.client(tag.key), conn, channel, slot, form: Form::Frames }, way))
}

/// Publishes a request. Its replies arrive as [`Notification::Messages`].
pub(super) fn send_request(bus: &mut Bus, publisher: &Publisher, meta: MetaRef, request: &[u8]) {
    if let Some((sender, _)) = open(bus, publisher) {
        bus.router.admit(sender.slot, sender.client.serial);
        let message = NewMessage { kind: Kind::Text, payload: request, meta };
        let result = bus.router.publish_message(bus.now, &sender, message, bus.out);
        bus.report_in_order(sender.client, result);
        bus.flush();
    }
}

impl Publishes {
    /// Counts messages towards a connection's rate limit. Returns when they may be published, if not now.
    pub(super) fn delay(&mut self, bus: &mut Bus, conn: ConnId, messages: impl FnOnce() -> usize) -> Option<Time> {
        let limit = bus.config.message_rate_max;
        if limit == 0 {
            return None;
        }
        let rate = self.rates.entry(conn).or_default();
        let until = rate.wait(bus.now, limit);
        (0..messages()).for_each(|_| rate.count(until.unwrap_or(bus.now), limit));
        bus.router.metrics.add(Counter::RateLimited, u64::from(until.is_some()));
        until
    }

    pub(super) fn forget_connection(&mut self, conn: ConnId) {
        self.rates.remove(&conn);
    }

    pub(super) fn publish<'m>(
        &mut self,
        bus: &mut Bus,
        publisher: &Publisher,
        idempotency_key: Option<u128>,
        meta: MetaRef<'m>,
        messages: impl Iterator<Item = (Kind, &'m [u8])>,
    ) -> Option<Sent> {
        let (sender, way) = open(bus, publisher)?;
        let messages = messages.map(|(kind, payload)| NewMessage { kind, payload, meta });
        self.send(bus, publisher.tag, sender, way, idempotency_key, messages)
    }

    /// Appends the last messages of a closable channel and its end in one batch.
    pub(super) fn close_stream<'m>(
        &mut self,
        bus: &mut Bus,
        publisher: &Publisher,
        idempotency_key: Option<u128>,
        meta: MetaRef<'m>,
        messages: impl Iterator<Item = (Kind, &'m [u8])>,
    ) {
        let Some((sender, way)) = open(bus, publisher) else { return };
        debug_assert!(way == Way::Kept && bus.catalogue.extras(sender.channel).closable, "the channel is not closable");
        bus.flush();
        let Some(pattern) = bus.router.roster.at(sender.slot).map(|local| local.pattern) else { return };
        let mut frames = BytesMut::new();
        for (kind, payload) in messages {
            bus.router.metrics.message_in(pattern, payload.len());
            meta.encode(&mut frames, kind.opcode(), payload);
        }
        frames.extend_from_slice(END_FRAME);
        bus.router.keep(sender, idempotency_key, frames.freeze(), bus.out);
        let Tag { adapter, key } = publisher.tag;
        self.pending.insert(key, Pending { adapter, channel: sender.channel, stage: Stage::Storage });
    }

    /// Publishes a message as a subscriber, with a receipt for `tag`.
    pub(super) fn publish_as(
        &mut self,
        bus: &mut Bus,
        tag: Tag,
        sender: &Sender,
        idempotency_key: Option<u128>,
        message: NewMessage,
    ) -> Option<Sent> {
        let way = bus.router.roster.at(sender.slot)?.way;
        self.send(bus, tag, *sender, way, idempotency_key, std::iter::once(message))
    }

    fn send<'m>(
        &mut self,
        bus: &mut Bus,
        tag: Tag,
        sender: Sender,
        way: Way,
        idempotency_key: Option<u128>,
        messages: impl Iterator<Item = NewMessage<'m>>,
    ) -> Option<Sent> {
        let (mut origins, is_subscriber) = (BTreeSet::new(), Key::of(sender.client) != tag.key);
        let has_envelopes = matches!(way, Way::Envelopes(_));
        if has_envelopes || is_subscriber && way != Way::Kept {
            for message in messages {
                let result = bus.router.publish_message(bus.now, &sender, message, bus.out);
                bus.report_in_order(sender.client, result);
                if has_envelopes && let Ok(Envelope::Reply(reply)) = envelope::parse(message.payload) {
                    origins.extend(ClientId::parse(reply.origin()).map(|origin| (origin.life, origin.shard)));
                }
            }
            origins.remove(&bus.addr());
        } else {
            bus.router.post_messages(bus.now, sender, way, idempotency_key, messages, bus.out);
        }
        bus.flush();
        let channel = sender.channel;
        let stage = match way {
            Way::Kept if is_subscriber => {
                let number = bus.router.outgoing.last_number();
                self.by_batch.insert(number, tag.key);
                Stage::SubscriberStorage(number)
            }
            Way::Kept => Stage::Storage,
            _ if bus.router.asks.has_of(sender.client) => Stage::Assignment(Key::of(sender.client)),
            _ if origins.is_empty() => return Some(Sent { tag, channel, cursor: None }),
            _ => {
                for to in &origins {
                    bus.send(Mail::Trip { to: *to, home: bus.addr(), ticket: Ticket(tag.key.0) });
                }
                Stage::RoundTrips(origins.len())
            }
        };
        self.pending.insert(tag.key, Pending { adapter: tag.adapter, channel, stage });
        None
    }

    /// The adapter no longer waits for a receipt or for replies.
    pub(super) fn end(&mut self, bus: &mut Bus, key: Key, channel: ChannelId) {
        if let Some(Pending { stage: Stage::SubscriberStorage(number), .. }) = self.pending.remove(&key) {
            self.by_batch.remove(&number);
        }
        if bus.common.recipients.remove(&key).is_some() {
            bus.router.dismiss(channel, key.0);
        }
    }

    fn take(&mut self, key: Key, cursor: Option<Cursor>) -> Option<Sent> {
        let Pending { adapter, channel, .. } = self.pending.remove(&key)?;
        Some(Sent { tag: Tag { adapter, key }, channel, cursor })
    }

    /// Handles `Mail::Kept`.
    pub(super) fn on_stored(&mut self, bus: &mut Bus, channel: ChannelId, number: u64, end: Cursor) -> Option<Sent> {
        if end.offset == REFUSED_OFFSET {
            self.on_refused(bus, channel, number, PublishError::Closed);
            return None;
        }
        let (_, key) = self.confirm(bus, channel, number)?;
        self.take(key, Some(end))
    }

    /// The primary has refused a batch. A publisher without a receipt gets one error per message.
    #[cold]
    pub(super) fn on_refused(&mut self, bus: &mut Bus, channel: ChannelId, number: u64, error: PublishError) {
        let messages = bus.router.outgoing.get(channel, number).map_or(0, |(batch, _)| frame::count(&batch.frames));
        let Some((publisher, key)) = self.confirm(bus, channel, number) else { return };
        match self.take(key, None) {
            Some(Sent { tag, .. }) => {
                bus.router.metrics.add(Counter::MessagesRefused, 1);
                bus.notify(tag, Notification::Refused(error));
            }
            None => (0..messages).for_each(|_| bus.refuse(publisher, error)),
        }
    }

    /// Stops resending a batch. Returns its publisher, and the key that its receipt would have.
    #[inline]
    fn confirm(&mut self, bus: &mut Bus, channel: ChannelId, number: u64) -> Option<(ClientId, Key)> {
        let publisher = bus.router.outgoing.confirm(channel, number);
        let resumed = bus.router.outgoing.resumed(channel);
        bus.unthrottle(resumed);
        let key = self.by_batch.remove(&number);
        publisher.map(|publisher| (publisher, key.unwrap_or(Key::of(publisher))))
    }

    pub(super) fn on_round_trip(&mut self, ticket: Ticket) -> Option<Sent> {
        let Stage::RoundTrips(missing) = &mut self.pending.get_mut(&Key(ticket.0))?.stage else { return None };
        *missing = missing.saturating_sub(1);
        if *missing == 0 { self.take(Key(ticket.0), None) } else { None }
    }

    /// Returns the batches whose messages all have their recipients now.
    pub(super) fn take_assigned(&mut self, bus: &Bus) -> Vec<Sent> {
        let is_done = |_: &Key, pending: &mut Pending| matches!(pending.stage, Stage::Assignment(client) if !bus.router.asks.has_of(bus.client(client)));
        let sent = |(key, Pending { adapter, channel, .. })| Sent { tag: Tag { adapter, key }, channel, cursor: None };
        self.pending.extract_if(.., is_done).map(sent).collect()
    }
}
