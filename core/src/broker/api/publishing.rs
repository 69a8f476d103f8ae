//! Publishes messages. A `Sender` is the handle of a connected client, and a `Publisher` is a request that gets a receipt.

use std::net::IpAddr;

use wrs_storage::protocol::APPEND_BYTES_MAX;

use crate::auth::account::Standing;
use crate::auth::grant::Grant;
use crate::auth::tokens::Restriction;
use crate::base::id::{ChannelId, ConnId};
use crate::base::time::Time;
use crate::broker::access::quotas::{self, Headroom};
use crate::broker::bus::interface::{Key, Tag};
use crate::broker::clients::multicast::{self, EncodedMessage, Multicast};
use crate::broker::clients::publishes;
use crate::broker::clients::publishes::Publisher;
use crate::broker::router::{BatchOptions, NewMessage, Sender};
use crate::broker::{Broker, store};
use crate::codec::message::Kind;
use crate::codec::meta::{MetaRef, NAME_BYTES_MAX, USER_BYTES_MAX};
use crate::codec::payload::Payload;
use crate::context::Cx;
use crate::model::pattern::Pattern;
use crate::model::refusal::PublishError;
use crate::telemetry::metrics::Counter;

impl Broker {
    /// Publishes a message of an active client without a JWT. `only` restricts it to sending or to receiving. Call [`Broker::flush`] after
    /// the last message of a read from its socket.
    ///
    /// Returns whether the message was accepted. Otherwise the client has been notified.
    #[inline(always)]
    pub(crate) fn publish(
        &mut self,
        cx: &mut Cx,
        sender: &Sender,
        only: Option<Restriction>,
        kind: Kind,
        payload: Payload,
    ) -> bool {
        let result = match only {
            Some(Restriction::Receives) => Err(PublishError::MayNotSend),
            _ if self.shared.common.quotas.limits_messages() || payload.len() > quotas::SIZE_DEFAULT => {
                self.publish_within_quotas(cx, sender, kind, payload)
            }
            _ => {
                self.report_overdue_use(cx, sender);
                self.shared.router.publish_payload(cx.now, sender, kind, payload, cx.out)
            }
        };
        if result.is_err() || !self.shared.router.refused.is_empty() {
            self.shared.bus(cx).report_in_order(sender.client, result);
        }
        result.is_ok()
    }

    #[inline(always)]
    fn report_overdue_use(&mut self, cx: &mut Cx, sender: &Sender) {
        if self.clients.publisher_reports.awaits_messages() {
            self.clients.publisher_reports.on_message(&mut self.shared.bus(cx), sender.channel);
        }
    }

    #[inline(never)]
    fn publish_within_quotas(
        &mut self,
        cx: &mut Cx,
        sender: &Sender,
        kind: Kind,
        payload: Payload,
    ) -> Result<(), PublishError> {
        let is_anonymous = self.shared.common.quotas.is_anonymous(sender.client.serial);
        let standing = if is_anonymous { Standing::Anonymous } else { Standing::Trusted };
        quotas::check_subscriber(&mut self.shared.bus(cx), sender, standing, payload.len())?;
        self.report_overdue_use(cx, sender);
        self.shared.router.publish_payload(cx.now, sender, kind, payload, cx.out)
    }

    /// Like [`Broker::publish`], with metadata, which may be empty.
    pub(crate) fn publish_message(
        &mut self,
        cx: &mut Cx,
        sender: &Sender,
        (only, standing): (Option<Restriction>, Standing),
        message: NewMessage,
    ) -> bool {
        let result = match only {
            Some(Restriction::Receives) => Err(PublishError::MayNotSend),
            _ => quotas::check_subscriber(&mut self.shared.bus(cx), sender, standing, message.payload.len()).and_then(
                |()| {
                    self.report_overdue_use(cx, sender);
                    self.shared.router.publish_message(cx.now, sender, message, cx.out)
                },
            ),
        };
        self.shared.bus(cx).report_in_order(sender.client, result);
        result.is_ok()
    }

    /// Like [`Broker::publish_message`] on one of several subscriptions of a connection, except that it returns the refusal of a
    /// quota.
    pub(crate) fn publish_granted(
        &mut self,
        cx: &mut Cx,
        sender: &Sender,
        (grant, from): (&Grant, IpAddr),
        message: NewMessage,
    ) -> Result<(), PublishError> {
        let (bus, size) = (&mut self.shared.bus(cx), std::iter::once(message.payload.len()));
        quotas::check(bus, sender.channel, grant.standing(), |_| grant.account(from), size).inspect_err(|_| {
            bus.metrics().increase(Counter::MessagesRefused, 1);
            // The error must not overtake the echoes of earlier messages.
            bus.flush();
        })?;
        self.report_overdue_use(cx, sender);
        let result = self.shared.router.publish_message(cx.now, sender, message, cx.out);
        self.shared.bus(cx).report_in_order(sender.client, result);
        Ok(())
    }

    /// Adds further messages to one that was just accepted. It may stop before `next` has run out. `next` gets the size
    /// of the largest message that it may return.
    #[inline]
    pub(crate) fn publish_more<'m>(&mut self, cx: &mut Cx, mut next: impl FnMut(usize) -> Option<(Kind, &'m [u8])>) {
        // Quotas are checked for each message, in `publish`.
        if self.shared.common.quotas.limits_messages() {
            return;
        }
        self.shared.router.extend_batch(|| next(quotas::SIZE_DEFAULT), cx.out);
        if !self.shared.router.refused.is_empty() {
            self.shared.bus(cx).report_refusals();
        }
    }

    /// Sends the messages that were published since the last call.
    #[inline]
    pub(crate) fn flush(&mut self, cx: &mut Cx) {
        self.shared.router.flush(cx.out);
        if !self.shared.router.refused.is_empty() {
            self.shared.bus(cx).report_refusals();
        }
    }

    /// Applies `WRS_MAX_MESSAGE_RATE` to a [`Publisher`]. Returns when it may publish its messages, if not now.
    pub(crate) fn delay_publish(
        &mut self,
        cx: &mut Cx,
        conn: ConnId,
        messages: impl FnOnce() -> usize,
    ) -> Option<Time> {
        self.requests.publishes.delay(&mut self.shared.bus(cx), conn, messages)
    }

    /// `Notification::Published` or `Notification::Refused` follows. Call [`Broker::end_publish`] afterwards.
    pub(crate) fn publish_batch<'m>(
        &mut self,
        cx: &mut Cx,
        publisher: &Publisher,
        options: BatchOptions,
        messages: impl Iterator<Item = NewMessage<'m>> + Clone,
    ) {
        let sent = self.requests.publishes.publish(&mut self.shared.bus(cx), publisher, options, messages);
        self.send_receipts(cx, sent);
    }

    /// Whether a publish to a channel can be a part of a multicast.
    pub(crate) fn accepts_multicast(&mut self, cx: &mut Cx, id: ChannelId) -> bool {
        let bus = &self.shared.bus(cx);
        bus.catalogue.is(id, |channel| multicast::accepts(bus, id, channel))
    }

    /// After [`Broker::accepts_multicast`]: adds a part, unless a quota refuses it.
    pub(crate) fn add_to_multicast(
        &mut self,
        cx: &mut Cx,
        multicast: &mut Multicast,
        publisher: (&Grant, IpAddr),
        message: &EncodedMessage,
    ) -> Result<(), PublishError> {
        multicast.add(&mut self.shared.bus(cx), publisher, message)
    }

    /// `Notification::Multicast` follows, until every part has its result. Call [`Broker::end_multicast`] afterwards.
    pub(crate) fn publish_multicast(&mut self, cx: &mut Cx, tag: Tag, conn: ConnId, multicast: Multicast) {
        self.requests.multicasts.publish(&mut self.shared.bus(cx), tag, conn, multicast);
    }

    pub(crate) fn end_multicast(&mut self, cx: &mut Cx, key: Key) {
        self.requests.multicasts.end(&mut self.shared.bus(cx), key);
    }

    /// Whether [`Broker::publish_message`] could overtake messages of this connection whose idempotency keys are being checked.
    #[inline]
    pub(crate) fn has_waiting_publishes(&self, conn: ConnId) -> bool {
        self.requests.publishes.has_waiting(conn)
    }

    /// Whether [`Broker::prefers_batches`] can hold for any channel, for messages that are not pipelined.
    #[inline]
    pub(crate) fn may_prefer_batches(&self) -> bool {
        store::may_prefer_batches(&self.shared.catalogue)
    }

    /// Whether a batch costs much less than its single messages. A message that `is_pipelined` would wait for the receipt of the
    /// one before it.
    pub(crate) fn prefers_batches(&self, id: ChannelId, is_pipelined: bool, has_keys: bool) -> bool {
        let (catalogue, router) = (&self.shared.catalogue, &self.shared.router);
        let Some(channel) = catalogue.channel(id) else { return false };
        let is_possible = channel.history.is_some() || channel.pattern == Pattern::PubSub;
        // The bridge takes one key for a batch, and has its own limit for a message.
        let is_exported = || router.exports.as_ref().is_some_and(|exports| exports.exported(catalogue, id).is_some());
        is_possible
            && (is_pipelined || store::prefers_batches(catalogue, id))
            && !((is_pipelined || has_keys) && is_exported())
    }

    /// How many messages, and of what size, the quotas would accept from a publisher now.
    pub(crate) fn headroom(&self, cx: &Cx, grant: &Grant, from: IpAddr) -> Headroom {
        let name = self.shared.catalogue.name_of(grant.channel());
        quotas::headroom((&self.shared.common.quotas, cx.config), cx.now, name, grant.standing(), || {
            grant.account(from)
        })
    }

    /// Returns the messages of a batch that the store has refused to their publisher's rate.
    pub(crate) fn refund_messages(&mut self, cx: &mut Cx, publisher: &Publisher, messages: usize) {
        quotas::refund(&mut self.shared.bus(cx), &publisher.grant, publisher.from, messages);
    }

    /// The size up to which no job or task of a publisher is too large for a channel.
    pub(crate) fn job_size_max(&self, cx: &Cx, grant: &Grant, from: IpAddr) -> u64 {
        let size_max = self.headroom(cx, grant, from).size_max(cx.config);
        let queue = self.shared.catalogue.channel(grant.channel()).filter(|channel| channel.queue().is_some());
        let Some(limits) = queue.and_then(|queue| queue.history) else { return size_max };
        // The store counts a task's user and name towards its size.
        let room = limits.bytes.min(APPEND_BYTES_MAX).saturating_sub((USER_BYTES_MAX + NAME_BYTES_MAX) as u64);
        size_max.min(room)
    }

    /// Whether the bridge may export a batch, with the digest of its key.
    pub(crate) fn has_exports(&self) -> bool {
        self.shared.router.exports.is_some()
    }

    /// Like [`Broker::publish_batch`] on a closable channel, and ends its stream after the messages. There may be none.
    pub(crate) fn close_stream<'m>(
        &mut self,
        cx: &mut Cx,
        publisher: &Publisher,
        options: BatchOptions,
        messages: impl Iterator<Item = NewMessage<'m>> + Clone,
    ) {
        self.requests.publishes.close_stream(&mut self.shared.bus(cx), publisher, options, messages);
    }

    /// Publishes messages as a subscriber. `Notification::Published` follows for the publisher, unless the subscriber gets
    /// `Notification::Refused` first. Call [`Broker::end_publish`] afterwards.
    pub(crate) fn publish_as<'m>(
        &mut self,
        cx: &mut Cx,
        (publisher, sender): (&Publisher, &Sender),
        options: BatchOptions,
        messages: impl Iterator<Item = NewMessage<'m>> + Clone,
    ) {
        let sent = self.requests.publishes.publish_as(&mut self.shared.bus(cx), (publisher, sender), options, messages);
        self.send_receipts(cx, sent);
    }

    /// The key for a [`Publisher`] that receives replies.
    pub(crate) fn next_requester(&mut self, cx: &mut Cx, grant: &Grant) -> Option<Key> {
        let bus = &mut self.shared.bus(cx);
        let slot = bus.slot(grant.channel())?;
        Some(Key::of(self.clients.subscriptions.next_client(bus, slot)))
    }

    /// Replies arrive as `Notification::Messages` until [`Broker::end_publish`].
    pub(crate) fn send_request(&mut self, cx: &mut Cx, publisher: &Publisher, meta: MetaRef, request: &[u8]) {
        publishes::send_request(&mut self.shared.bus(cx), publisher, meta, request);
    }

    pub(crate) fn end_publish(&mut self, cx: &mut Cx, publisher: &Publisher) {
        self.requests.publishes.end(&mut self.shared.bus(cx), publisher.tag.key, publisher.grant.channel());
    }
}
