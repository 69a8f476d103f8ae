//! One shard's part of a feed, which is a channel that collects the messages and the occupancy of other channels, its *sources*.
//!
//! A `Lane` copies the sources' messages to the `RecordBuffer`, and reports this shard's subscribers through the `Reporter`. On the feed's
//! primary and its standby, a `Collector` turns the reports of all shards into records. A *row* is an occupied source, or one user in it.

use std::sync::Arc;

use super::Parts;
use super::aggregator::Aggregator;
use super::collector::Collector;
use super::handover::Handover;
use super::markers::{MarkerWait, Markers, Witness};
use super::record_buffer::{Origin, RecordBuffer};
use super::reporter::Reporter;
use super::rows::Rows;
use crate::auth::identity::Identity;
use crate::base::id::ChannelId;
use crate::base::name::ChannelName;
use crate::base::time::{Time, earlier};
use crate::broker::bus::Bus;
use crate::broker::bus::interface::{Key, ShardAddr};
use crate::broker::bus::retired::Retired;
use crate::broker::history::event::MarkerResult;
use crate::broker::history::page::StoredBatch;
use crate::broker::store::{self, HistoryStore};
use crate::model::feed::Feed;
use crate::model::occupancy::{OccupancyPage, Row};
use crate::model::storage::StorageError;
use crate::peer_message::feeds::{Report, Watch};

#[derive(Debug)]
pub(super) struct Lane {
    id: ChannelId,
    name: String,
    feed: Arc<Feed>,
    /// Whether this shard knows its role in the current epoch.
    has_role: bool,
    buffer: RecordBuffer,

    /// `None` if the feed collects only messages.
    reporter: Option<Reporter>,
    /// `None` if there is no reporter, or this shard is neither the feed's primary nor its standby.
    collector: Option<Collector>,
    handover: Handover,
    /// `Some` on shard 0, for a durable feed of messages.
    markers: Option<Markers>,
    /// `Some` for such a feed on every shard.
    marker_wait: Option<MarkerWait>,
}

impl Lane {
    pub(super) fn new(bus: &Bus, store: &mut HistoryStore, id: ChannelId, feed: &Arc<Feed>) -> Self {
        let needs_markers = feed.events.message && store::outlasts_sources(bus, id);
        Lane {
            id,
            name: bus.catalogue.name_of(id).map(ChannelName::to_string).unwrap_or_default(),
            feed: Arc::clone(feed),
            has_role: false,
            buffer: RecordBuffer::new(bus, id),
            reporter: feed.events.follows_subscribers().then(|| Reporter::new(bus, id, feed)),
            collector: None,
            handover: Handover::default(),
            markers: (needs_markers && bus.is_first_shard()).then(Markers::default),
            marker_wait: needs_markers.then(|| MarkerWait::start(store, feed.key)),
        }
    }

    /// `None` if the feed collects only messages.
    pub(super) fn aggregator(&self) -> Option<&Aggregator> {
        self.reporter.as_ref().map(Reporter::aggregator)
    }

    pub(super) fn close(self, bus: &mut Bus, parts: &mut Parts) {
        parts.store.remove_feed(bus, self.feed.key);
        if let Some(aggregator) = self.aggregator() {
            aggregator.close(bus);
        }
        self.retire(parts.retired);
    }

    pub(super) fn retire(self, retired: &mut Retired) {
        if let Some(reporter) = self.reporter {
            reporter.retire(retired);
        }
        if let Some(collector) = self.collector {
            collector.retire(retired);
        }
        self.handover.retire(retired);
    }

    /// Whether this shard knows of subscribers that would get no `leave` if it stopped now.
    pub(super) fn is_handing_over(&self) -> bool {
        self.collector.is_some() || !self.handover.is_complete()
    }

    /// The epoch has ended. The records in the buffer are still sent.
    pub(super) fn suspend(&mut self) {
        self.has_role = false;
        if let Some(reporter) = &mut self.reporter {
            reporter.aggregator_mut().suspend();
        }
        if let Some(collector) = &mut self.collector {
            collector.suspend();
        }
    }

    /// Determines this shard's role. The standby is the shard that would hold the feed's replica, because it succeeds a failed primary.
    fn take_role(&mut self, bus: &mut Bus, parts: &mut Parts) {
        let Some((primary, standby)) = bus.membership().placement(self.id) else { return };
        let is_primary = primary == bus.addr();
        let is_standby = standby == Some(bus.addr());
        self.has_role = true;
        parts.store.set_feed_owner(bus, self.feed.key, is_primary && self.feed.events.message);

        let is_collector = is_primary || is_standby;
        if is_collector && self.aggregator().is_some_and(Aggregator::has_collectors) {
            self.collector.get_or_insert_with(|| Collector::new(bus, &self.feed)).take_role(bus, primary, standby);
        } else if let Some(collector) = self.collector.take() {
            let collectors: Vec<_> = [primary].into_iter().chain(standby).collect();
            collector.resign(&collectors, &mut self.handover, parts.retired);
            // The feed may be full for longer than this node runs.
            self.handover.add_changes(self.buffer.changed_rows());
        }
    }

    /// Does a bounded step of each part's work. Returns when the next one is due.
    pub(super) fn step(&mut self, bus: &mut Bus, parts: &mut Parts) -> Option<Time> {
        if !self.has_role && bus.is_epoch_open() {
            self.take_role(bus, parts);
        }
        let is_settled = !self.buffer.has_changes();
        let primary = self.aggregator().and_then(Aggregator::primary);
        let handover = self.handover.step(bus, self.feed.key, primary);
        let reports = self.reporter.as_mut().and_then(|reporter| reporter.step(bus, parts.presence, is_settled));
        let changes = self.collector.as_mut().and_then(|collector| collector.step(bus, &mut self.buffer));
        for _ in 0..bus.step_size() {
            let Some((source, waiting)) = parts.store.take_backlog(bus, self.feed.key, self.buffer.has_room(bus))
            else {
                break;
            };
            self.buffer.push_waiting(bus, source, &waiting);
        }
        let markers = self.step_markers(bus, parts);
        let (next_batch, has_room) = (self.buffer.send(bus), self.buffer.has_room(bus));
        let deadlines = [
            handover,
            reports,
            changes,
            markers,
            next_batch,
            parts.store.advance_backlog(bus, self.feed.key, has_room),
        ];
        deadlines.into_iter().fold(None, earlier)
    }

    fn step_markers(&mut self, bus: &mut Bus, parts: &mut Parts) -> Option<Time> {
        let (feed, mut deadline) = (self.feed.key, None);
        if let Some(wait) = &mut self.marker_wait {
            // A namespace shows that before the first message. A channel with its own settings does not.
            let is_expected = || self.markers.is_some() && parts.namespaces.has_source_in_memory(&self.feed);
            let has_messages = || self.buffer.had_source_in_memory() || parts.store.is_behind_in_memory(feed);
            wait.request_if(bus, feed, || parts.store.awaits_marker(feed) || has_messages() || is_expected());
            deadline = wait.step(bus, parts.store, feed, &self.name);
        }
        let markers = self.markers.as_mut().and_then(|markers| markers.step(bus, parts.store, feed, &self.buffer));
        earlier(deadline, markers)
    }

    pub(super) fn on_marked(&mut self) {
        if let Some(wait) = &mut self.marker_wait {
            wait.on_marked();
        }
    }

    pub(super) fn markers(&self) -> Option<&Markers> {
        self.markers.as_ref()
    }

    pub(super) fn markers_mut(&mut self) -> Option<&mut Markers> {
        self.markers.as_mut()
    }

    pub(super) fn on_marker_result(&mut self, bus: &Bus, witness: &Witness, result: MarkerResult) {
        if let Some(markers) = &mut self.markers {
            markers.on_result(bus, witness, &mut self.buffer, result);
        }
    }

    /// Whether the feed has yet to store messages that only this shard's memory has.
    pub(super) fn awaits_messages_in_memory(&self, store: &HistoryStore) -> bool {
        store.is_behind_in_memory(self.feed.key) || self.buffer.has_records_from_memory()
    }

    /// The feed's name, its records, its lost messages, and the messages that wait for it.
    pub(super) fn metrics(&self, store: &HistoryStore) -> (String, [u64; 3]) {
        let (stored, lost) = self.buffer.totals();
        (self.name.clone(), [stored, lost, store.lag(self.feed.key)])
    }

    /// The store has written records without the buffer.
    pub(super) fn count_records(&mut self, records: u64) {
        self.buffer.count_stored(records);
    }

    // Messages.

    pub(super) fn on_committed(&mut self, bus: &Bus, store: &mut HistoryStore, source: ChannelId, batch: &StoredBatch) {
        if let Some(name) = bus.catalogue.name_of(source)
            && let Some(id) = store.take_committed(self.feed.key, (source, batch), self.buffer.has_room(bus))
        {
            self.buffer.push_messages(bus, name.as_str(), (batch.before, batch.time), &batch.frames, id);
        }
    }

    /// The messages of an `expired` source that were committed since its last check are copied even if the buffer is full.
    pub(super) fn remove_source(
        &mut self,
        bus: &Bus,
        store: &mut HistoryStore,
        source: ChannelId,
        expired: Option<&ChannelName>,
    ) {
        while let Some(name) = expired.filter(|_| self.buffer.has_reserve(bus))
            && let Some((id, waiting)) = store.take_rest(bus, self.feed.key, (source, name))
        {
            self.buffer.push_waiting(bus, id, &waiting);
        }
        self.buffer.count_lost(store.remove_source(self.feed.key, source));
    }

    pub(super) fn is_sending(&self, number: u64) -> bool {
        self.buffer.is_sending(number)
    }

    /// Handles the result of the buffer's batch. Returns whether a backlog remains, so that the next batch should be sent at once.
    pub(super) fn on_stored(
        &mut self,
        bus: &mut Bus,
        store: &mut HistoryStore,
        result: Result<(), StorageError>,
    ) -> bool {
        let feed = self.feed.key;
        let was_limited = self.buffer.finish(bus, result, |origin| match origin {
            Origin::Source(source, cursor) => store.confirm(bus, feed, source, cursor),
            Origin::Change | Origin::Loss => {}
        });
        if result.is_err() {
            store.refresh_lag(bus, feed);
        }
        was_limited || store.is_behind(feed)
    }

    // Subscribers.

    pub(super) fn add_subscriber(&mut self, bus: &Bus, key: Key, source: &ChannelName, identity: Option<&Identity>) {
        if let Some(reporter) = &mut self.reporter {
            reporter.add(bus, key, source, identity);
        }
    }

    /// Returns when the subscriber stops counting, if it was one of a source.
    pub(super) fn remove_subscriber(&mut self, now: Time, key: Key) -> Option<Time> {
        self.reporter.as_mut()?.remove(now, key)
    }

    pub(super) fn on_watch(&mut self, bus: &Bus, from: ShardAddr, watch: Watch) {
        if let Some(reporter) = &mut self.reporter {
            reporter.aggregator_mut().on_watch(bus, from, watch);
        }
    }

    /// Handles a shard's report. Rows from a former collector are forwarded if this shard is no longer the primary.
    pub(super) fn on_report(&mut self, bus: &Bus, from: ShardAddr, report: &Report) {
        match &mut self.collector {
            Some(collector) if !report.is_inherited() => collector.on_report(bus, from, report),
            Some(collector) if collector.is_primary() => collector.inherit(bus.now, report),
            _ if report.is_inherited() => {
                let mut rows = Rows::new(bus.env.memory.empty_charge());
                for (row, _) in &report.changed {
                    rows.insert_without_holder(row);
                }
                self.handover.add_rows(rows);
            }
            _ => {}
        }
    }

    pub(super) fn on_changed(&mut self, bus: &Bus, rows: &[Row]) {
        match self.collector.as_mut().filter(|collector| collector.is_primary()) {
            Some(collector) => collector.on_changed(bus, rows),
            None => self.handover.add_changes(rows.iter().cloned()),
        }
    }

    pub(super) fn on_overflow(&mut self, bus: &mut Bus, round: u64) {
        if let Some(collector) = &mut self.collector {
            collector.on_overflow(bus, round);
        }
    }

    pub(super) fn page(&self, bus: &Bus, after: Option<&Row>, limit: usize) -> Option<OccupancyPage> {
        self.collector.as_ref()?.page(bus, after, limit)
    }
}
