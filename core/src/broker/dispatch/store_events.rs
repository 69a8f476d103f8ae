//! Passes each event of the history store to the feature that waits for it.

use wrs_storage::protocol::QueueStats;

use crate::auth::admission::Verdict;
use crate::base::id::ChannelId;
use crate::broker::Broker;
use crate::broker::bus::Deferred;
use crate::broker::bus::interface::Key;
use crate::broker::clients::subscriptions::Decision;
use crate::broker::consumers::readers::Reader;
use crate::broker::history::event::StoreEvent;
use crate::broker::store::FEED_WRITER;
use crate::context::Cx;
use crate::peer_message::Page;

impl Broker {
    pub(super) fn run_store_events(&mut self, cx: &mut Cx) {
        while let Some(event) = self.store.next_event(&mut self.shared.bus(cx)) {
            let is_page = matches!(event, StoreEvent::Page(..));
            self.on_store_event(cx, event);
            if is_page {
                // The page may admit a subscriber. Further events wait until its adapter has activated it, or it would miss live messages.
                return self.shared.common.defer(Deferred::StoreEvents);
            }
        }
    }

    pub(super) fn on_store_event(&mut self, cx: &mut Cx, event: StoreEvent) {
        let bus = &mut self.shared.bus(cx);
        match event {
            StoreEvent::Stored(stored, result, _) if Key::of(stored.batch.from) == FEED_WRITER => {
                self.session.feeds.on_stored(bus, &mut self.store, stored.number, result.map(drop))
            }
            StoreEvent::Stored(stored, result, _) if self.requests.multicasts.on_stored(bus, &stored, result) => {}
            StoreEvent::Stored(stored, result, repeat) => {
                let sent = self.requests.publishes.on_stored(bus, &stored, result, repeat);
                self.send_receipts(cx, sent);
            }
            StoreEvent::Page(channel, page, counts) => self.on_page(cx, channel, page, counts),
            StoreEvent::Translated(ticket, cursor) => self.clients.readers.on_translated(ticket, cursor),
            StoreEvent::ReadFailed(ticket, error) => {
                if let Some((channel, reader)) = self.clients.readers.fail_query(bus, ticket, error) {
                    let decision = Decision { error: Some(error), ..Verdict::Undecided.into() };
                    self.on_query_dropped(cx, channel, reader, decision);
                }
            }
            StoreEvent::Live(channel, batch) => self.clients.readers.on_live(bus, channel, batch),
            StoreEvent::Interrupted(channel) => self.clients.readers.restart_group(bus, channel),
            StoreEvent::Opened(caller, result, history) => self.on_opened(cx, caller, result, history),
            StoreEvent::Sizes(ticket, sizes) => self.requests.statistics.on_sizes(ticket, sizes),
            StoreEvent::Closed(ticket, channel, is_closed) => {
                self.with_unused(cx, |unused, bus, parts| unused.on_closed(bus, parts, ticket, channel, is_closed));
                self.session.fencing.advance(&mut self.shared.bus(cx));
            }
            StoreEvent::Copied(channel, key, error) => {
                self.changes.copies.on_copied(bus, &mut self.requests.control, channel, key, error)
            }
            StoreEvent::MayDeliver(channel) => {
                self.webhooks.open(bus, &mut self.store, channel);
                self.session.feeds.on_backlog(bus);
            }
            StoreEvent::Consumer(channel, event) => self.webhooks.on_event(bus, &mut self.store, channel, event),
            StoreEvent::Committed(channel, batch) => {
                self.session.feeds.on_committed(bus, &mut self.store, channel, &batch)
            }
            StoreEvent::Recorded(feed, records) => self.session.feeds.count_records(feed, records),
            StoreEvent::Marker(feed, result) => self.session.feeds.on_marker_result(bus, feed, result),
            StoreEvent::Backlog => self.session.feeds.on_backlog(bus),
            StoreEvent::Awaited(channel, asked, is_awaited) => self.finish_expiry(cx, channel, asked, is_awaited),
            StoreEvent::Watch(event) => self.clients.wildcards.on_store_event(bus, &mut self.store, event),
        }
    }

    fn on_page(&mut self, cx: &mut Cx, channel: ChannelId, page: Box<Page>, counts: Option<QueueStats>) {
        let bus = &mut self.shared.bus(cx);
        match self.clients.readers.on_page(bus, channel, page) {
            Some((Reader::Pending(key), page, translated)) => {
                self.clients.subscriptions.on_first_page(bus, key, page, translated)
            }
            Some((Reader::Statistics(ticket), page, _)) => {
                self.requests.statistics.on_history_end(bus, ticket, channel, Some(&page), counts)
            }
            Some((Reader::Group | Reader::Subscriber(_) | Reader::Read(_), ..)) | None => {}
        }
        self.schedule_resuming(cx);
    }
}
