//! Passes the results of requests to whoever waits for them: pages, receipts, and the responses of the store and of URLs.

use wrs_storage::protocol::QueueStats;

use crate::auth::admission::Verdict;
use crate::base::id::{ChannelId, NodeSession};
use crate::broker::Broker;
use crate::broker::bus::interface::Notification;
use crate::broker::channels::statistics::Purpose;
use crate::broker::clients::publishes::Sent;
use crate::broker::consumers::readers::Reader;
use crate::broker::directory::counts;
use crate::broker::history::page::after;
use crate::broker::store::disk::Completion;
use crate::context::Cx;
use crate::model::revocations::EngineRevocations;
use crate::peer_message::engine::EngineMessage;
use crate::peer_message::storage::StorageMessage;
use crate::peer_message::{Page, Ticket};
use crate::redis::Content;
use crate::telemetry::metrics::Gauge;
use crate::webhook::{CallId, UrlAnswer};

impl Broker {
    pub(crate) fn on_url_response(&mut self, cx: &mut Cx, call: CallId, response: Result<UrlAnswer, String>) {
        if call.is_authorization() {
            return self.rights.on_response(&mut self.shared.bus(cx), &self.namespaces, call.number(), response);
        }
        self.webhooks.on_response(&mut self.shared.bus(cx), &mut self.replication, &mut self.control, call, response);
    }

    pub(super) fn on_storage_message(&mut self, cx: &mut Cx, from: NodeSession, message: StorageMessage) {
        self.durable.on_message(&mut self.shared.bus(cx), from, message);
        self.complete_durable(cx);
    }

    #[inline(never)]
    pub(super) fn on_engine_message(&mut self, cx: &mut Cx, message: EngineMessage) {
        let bus = &mut self.shared.bus(cx);
        match message {
            EngineMessage::Revocations { entries, users } => {
                bus.common.engine_revocations = EngineRevocations::Loaded(entries);
                users.iter().for_each(|user| _ = self.users.on_revoked(bus, user));
                bus.send_to_engine(Content::RevocationsApplied);
            }
            EngineMessage::Revoked { ticket, outcome } => self.control.on_engine_result(bus, Ticket(ticket), outcome),
            EngineMessage::Connected(is_connected) => {
                bus.metrics().set_gauge(Gauge::EngineConnected, is_connected.into())
            }
            EngineMessage::History(message) => {
                self.durable.on_shared_history(bus, message);
                self.complete_durable(cx);
            }
        }
    }

    pub(super) fn on_page(
        &mut self,
        cx: &mut Cx,
        channel: ChannelId,
        epoch: u64,
        page: Box<Page>,
        counts: Option<QueueStats>,
    ) {
        let bus = &mut self.shared.bus(cx);
        match self.readers.on_page(bus, channel, epoch, page) {
            Some((Reader::Pending(key), page)) => self.subscriptions.on_first_page(bus, key, page),
            Some((Reader::Statistics(ticket), page)) => {
                self.statistics.on_queue_counts(ticket, channel, counts);
                self.statistics.on_history_end(bus, ticket, channel, Some(&page))
            }
            Some((Reader::Group | Reader::Subscriber(_) | Reader::Read(_), _)) | None => {}
        }
    }

    /// No primary will respond to a query. A pending subscription gets this verdict.
    pub(in crate::broker) fn on_query_dropped(
        &mut self,
        cx: &mut Cx,
        channel: ChannelId,
        reader: Reader,
        verdict: Verdict,
    ) {
        let bus = &mut self.shared.bus(cx);
        match reader {
            Reader::Statistics(ticket) => self.statistics.on_history_end(bus, ticket, channel, None),
            Reader::Pending(key) => self.subscriptions.settle(bus, &mut self.readers, key, verdict.into()),
            // Their adapters end them.
            Reader::Group | Reader::Subscriber(_) | Reader::Read(_) => {}
        }
    }

    /// Passes on the results of requests about durable histories.
    pub(super) fn complete_durable(&mut self, cx: &mut Cx) {
        while let Some(completion) = self.durable.next_completion(&mut self.shared.bus(cx)) {
            let bus = &mut self.shared.bus(cx);
            let epoch = bus.authority().opened();
            match completion {
                Completion::Stored { number, result, .. } if self.feeds.is_sending(number) => {
                    self.with_feeds(cx, |feeds, bus, parts| feeds.on_stored(bus, parts, number, result.map(drop)))
                }
                Completion::Waiting { feed, sources, lag } => self.feeds.on_waiting(bus, feed, &sources, lag),
                Completion::Copied { feed, is_written } => self.feeds.on_positions_written(bus, feed, is_written),
                Completion::Awaited { channel, asked, is_awaited } => {
                    self.finish_expiry(cx, channel, asked, is_awaited)
                }
                Completion::Stored { channel, number, result: Ok(end) } => {
                    let sent = self.publishes.on_stored(bus, channel, number, end);
                    self.send_receipts(cx, sent);
                }
                Completion::Stored { channel, number, result: Err(error) } => {
                    self.publishes.on_refused(bus, channel, number, error.into())
                }
                Completion::Page { channel, page, counts } => self.on_page(cx, channel, epoch, page, counts),
                Completion::Live { channel, live } => {
                    let has_webhooks = self.webhooks.sources().has(channel);
                    let reading = bus.local(channel).and_then(|local| local.reading.as_deref());
                    // A new epoch makes a group forget that it was following.
                    if reading.is_some_and(|reading| reading.followed != Ticket(0)) {
                        self.readers.on_live(bus, channel, epoch, &live);
                    } else if !has_webhooks {
                        self.durable.unfollow(bus, channel, u64::MAX);
                    }
                    if has_webhooks {
                        let end = after(live.before, &live.frames).offset;
                        self.webhooks.on_new_messages(bus, &mut self.replication, channel, end);
                    }
                }
                Completion::Unfollowed(_) if mutant!(SkipsGroupRestart) => {}
                Completion::Unfollowed(channel) => {
                    self.readers.restart_group(bus, channel);
                    self.webhooks.on_new_messages(bus, &mut self.replication, channel, u64::MAX);
                }
                Completion::Webhooks(source, response) => {
                    self.webhooks.on_source_response(bus, &mut self.replication, source, response)
                }
                Completion::Inspected { inspection, channel, is_closed } => {
                    let closed = is_closed.then_some(channel);
                    self.with_unused(cx, |unused, bus, parts| unused.on_inspected(bus, parts, inspection, closed))
                }
                Completion::Wildcards(event) => self.wildcards.on_storage(bus, &mut self.durable, event),
                Completion::Sizes(ticket, sizes) => self.statistics.on_sizes(ticket, sizes),
                Completion::ReadFailed(ticket) => {
                    if let Some((channel, reader)) = self.readers.fail_query(bus, ticket) {
                        self.on_query_dropped(cx, channel, reader, Verdict::Undecided);
                    }
                }
            }
        }
    }

    pub(in crate::broker) fn send_receipts(&mut self, cx: &mut Cx, sent: impl IntoIterator<Item = Sent>) {
        let bus = &mut self.shared.bus(cx);
        for Sent { tag, channel, cursor, clients } in sent {
            if counts::are_reported(bus) {
                let clients = clients.unwrap_or_else(|| counts::total(bus, channel));
                bus.notify(tag, Notification::Published { cursor, clients });
            } else {
                self.statistics.query(bus, &mut self.readers, Purpose::Receipt(tag, cursor), vec![channel]);
            }
        }
    }
}
