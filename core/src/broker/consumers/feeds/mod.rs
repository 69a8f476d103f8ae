//! Feeds: channels that collect the messages and the occupancy of many other channels, their *sources* (ADR 23).
//!
//! Every shard has one [`Lane`] per feed. It takes the messages that the feed has yet to copy (its *backlog*) from the history store, and
//! publishes them to the feed as *records*. Occupancy is tracked in *rows*: an occupied source, or one user in it.
//!
//! | Module | Contents |
//! |---|---|
//! | `lane` | one feed on one shard, and the order of its parts' work |
//! | `record_buffer` | the records that the feed has not confirmed |
//! | `reporter` | on every shard: tracks the local subscribers of the sources |
//! | `aggregator` | where the reporter sends its rows: to the collectors, or to a store that keeps the occupancy itself |
//! | `collector` | at the feed's primary and its standby: the sum of those reports |
//! | `handover` | passes on what a former collector knew |
//! | `rows` | the set of subscribers that reporters and collectors keep |
//! | `listings` | requests for a page of the feed's occupancy |
//! | `markers` | on shard 0: finds out that sources in memory were lost |
//! | `expiry` | whether waiting messages keep a source from expiring |

mod aggregator;
mod collector;

pub(in crate::broker) mod expiry;
mod handover;
mod lane;
mod listings;
mod markers;

mod record_buffer;
mod reporter;
mod rows;

use std::time::Duration;

use crate::auth::identity::Identity;
use crate::base::allowance::next_iteration;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{ChannelId, NodeSession};
use crate::base::name::ChannelName;
use crate::base::time::{Time, earlier};
use crate::broker::bus::interface::{Key, ShardAddr, Tag};
use crate::broker::bus::retired::Retired;
use crate::broker::bus::{Bus, Timer};
use crate::broker::history::event::MarkerResult;
use crate::broker::history::page::StoredBatch;
use crate::broker::presence::Presence;
use crate::broker::router::Sender;
use crate::broker::store::HistoryStore;
use crate::model::feed::FeedKey;
use crate::model::members::Members;
use crate::model::occupancy::Row;
use crate::model::row_set::RowPage;
use crate::model::storage::StorageError;
use crate::peer_message::feeds::FeedMessage;
use crate::telemetry::metrics::Metrics;
use crate::users::namespaces::Namespaces;
use lane::Lane;
use listings::Listings;
use markers::{Markers, Witness};

/// How long records and changes are batched before they are sent.
const GATHER: Duration = Duration::from_millis(2);
/// How often a request is repeated that a shard may have ignored, and how often a blocked part tries again.
const REPEAT: Duration = Duration::from_millis(100);
/// How long a subscriber still counts after it has left, so that a reconnect causes no record.
const LINGER: Duration = Duration::from_secs(3);
/// Approximate memory of a row that has changed.
const CHANGE_BYTES: usize = 256;

/// The memory for one feed's pending changes at its primary. The node's shards share the same amount for their buffers and reports.
fn pending_bytes_max(bus: &Bus) -> usize {
    bus.env.memory.limit() / 32 / bus.catalogue.feeds().all().len().max(1)
}

/// The other parts of the broker that feeds use.
pub(in crate::broker) struct Parts<'a> {
    pub(in crate::broker) store: &'a mut HistoryStore,
    pub(in crate::broker) presence: &'a Presence,
    pub(in crate::broker) retired: &'a mut Retired,
    pub(in crate::broker) namespaces: &'a Namespaces,
}

/// The feeds of one shard.
#[derive(Debug, Default)]
pub(in crate::broker) struct Feeds {
    lanes: BoxedMap<FeedKey, Lane>,
    listings: Listings,
    witness: Witness,
    timer: Option<Time>,
}

impl Feeds {
    #[inline]
    pub(in crate::broker) fn is_empty(&self) -> bool {
        self.lanes.is_empty()
    }

    fn wake_at(&mut self, bus: &mut Bus, at: Option<Time>) {
        let at = earlier(self.timer, at);
        if at != self.timer {
            bus.set_timer(&mut self.timer, Timer::Feeds, at);
        }
    }

    fn wake_soon(&mut self, bus: &mut Bus) {
        self.wake_at(bus, Some(bus.now + GATHER));
    }

    fn wake_now(&mut self, bus: &mut Bus) {
        self.wake_at(bus, Some(next_iteration(bus.now)));
    }

    pub(in crate::broker) fn on_timer(&mut self, bus: &mut Bus, parts: &mut Parts) {
        self.timer = None;
        let mut next = self.listings.step(bus);
        for lane in self.lanes.values_mut() {
            next = earlier(next, lane.step(bus, parts));
        }

        self.wake_at(bus, next.map(|at| at.max(next_iteration(bus.now))));
    }

    // The catalogue and the cluster.

    /// Adds and removes lanes to match the catalogue. Call it also when an epoch has opened.
    pub(in crate::broker) fn follow_catalogue(&mut self, bus: &mut Bus, parts: &mut Parts) {
        let catalogue = bus.catalogue;
        for (_, lane) in self.lanes.extract_if(.., |key, _| !catalogue.feeds().has(*key)) {
            lane.close(bus, parts);
        }
        for (id, feed) in catalogue.feeds().all() {
            self.lanes.entry(feed.key).or_insert_with(|| {
                parts.store.add_feed(bus, *id, feed);
                Lane::new(bus, parts.store, *id, feed)
            });
        }
        self.wake_now(bus);
    }

    pub(in crate::broker) fn on_epoch_ended(&mut self, bus: &Bus, store: &HistoryStore, ended: &[NodeSession]) {
        self.witness.on_epoch_ended(bus, store, ended);
        for lane in self.lanes.values_mut() {
            lane.suspend();
        }
    }

    /// Whether a stopping node has to wait for this shard, because another node can take over what it knows.
    pub(in crate::broker) fn is_handing_over(&self, members: &Members, own: NodeSession) -> bool {
        self.lanes.values().any(|lane| lane.is_handing_over())
            && members.live_sessions().any(|other| other != own && !members.stopping().contains(&other))
    }

    /// Whether a feed has yet to store messages that only this shard's memory has.
    pub(in crate::broker) fn awaits_messages_in_memory(&self, store: &HistoryStore) -> bool {
        self.lanes.values().any(|lane| lane.awaits_messages_in_memory(store))
    }

    /// Whether this node may have a stored marker.
    pub(in crate::broker) fn has_markers(&self) -> bool {
        self.lanes.values().filter_map(Lane::markers).any(Markers::has_own)
    }

    /// Starts to remove the markers of this node, which stops without losing a message.
    pub(in crate::broker) fn release_markers(&mut self, bus: &mut Bus, waits_for_others: bool) {
        for markers in self.lanes.values_mut().filter_map(Lane::markers_mut) {
            markers.release(waits_for_others);
        }
        self.wake_now(bus);
    }

    pub(in crate::broker) fn are_markers_released(&self) -> bool {
        self.lanes.values().filter_map(Lane::markers).all(Markers::is_done)
    }

    pub(in crate::broker) fn on_marker_result(&mut self, bus: &mut Bus, feed: FeedKey, result: MarkerResult) {
        if let Some(lane) = self.lanes.get_mut(&feed) {
            lane.on_marker_result(bus, &self.witness, result);
            self.wake_now(bus);
        }
    }

    /// The state for the next node session.
    pub(in crate::broker) fn successor(self, retired: &mut Retired) -> Self {
        for lane in self.lanes.into_values() {
            lane.retire(retired);
        }
        Feeds { lanes: BoxedMap::default(), witness: Witness::default(), ..self }
    }

    /// The store still has the channel's log. `expired` is the channel's name unless a client has deleted it.
    pub(in crate::broker) fn on_channel_removed(
        &mut self,
        bus: &mut Bus,
        store: &mut HistoryStore,
        channel: ChannelId,
        expired: Option<&ChannelName>,
    ) {
        if !self.lanes.is_empty() {
            for lane in self.lanes.values_mut() {
                lane.remove_source(bus, store, channel, expired);
            }
            self.wake_soon(bus);
        }
    }

    pub(in crate::broker) fn update_metrics(&self, store: &HistoryStore, metrics: &mut Metrics) {
        metrics.set_feeds(self.lanes.values().map(|lane| lane.metrics(store)).collect());
    }

    // Messages.

    /// This shard, as a source's primary, has committed a batch.
    pub(in crate::broker) fn on_committed(
        &mut self,
        bus: &mut Bus,
        store: &mut HistoryStore,
        source: ChannelId,
        batch: &StoredBatch,
    ) {
        for lane in self.lanes.values_mut() {
            lane.on_committed(bus, store, source, batch);
        }
        self.wake_soon(bus);
    }

    /// A feed has stored or refused the batch with this number.
    pub(in crate::broker) fn on_stored(
        &mut self,
        bus: &mut Bus,
        store: &mut HistoryStore,
        number: u64,
        result: Result<(), StorageError>,
    ) {
        if let Some(lane) = self.lanes.values_mut().find(|lane| lane.is_sending(number)) {
            let is_behind = lane.on_stored(bus, store, result);
            if is_behind { self.wake_now(bus) } else { self.wake_soon(bus) }
        }
    }

    /// The backlog of a feed may have changed.
    pub(in crate::broker) fn on_backlog(&mut self, bus: &mut Bus) {
        if !self.lanes.is_empty() {
            self.wake_now(bus);
        }
    }

    // Subscribers.

    /// A client has started, or has a new token. Polls and publishers do not count.
    pub(in crate::broker) fn add_subscriber(&mut self, bus: &mut Bus, sender: &Sender, identity: Option<&Identity>) {
        let entry = bus.router.table.get(sender.channel);
        if sender.client.is_once() || !entry.is_some_and(|entry| entry.receivers.contains_key(&sender.client.serial)) {
            return;
        }
        let catalogue = bus.catalogue;
        for (source, feed) in catalogue.feeds_of(sender.channel).filter(|(_, feed)| feed.events.follows_subscribers()) {
            let shows_users = feed.events.presence && catalogue.is(sender.channel, |channel| channel.presence);
            if let Some(lane) = self.lanes.get_mut(&feed.key) {
                let identity = if shows_users { identity } else { None };
                lane.add_subscriber(bus, Key::of(sender.client), source, identity);
                self.wake_soon(bus);
            }
        }
    }

    #[inline]
    pub(in crate::broker) fn remove_subscriber(&mut self, bus: &mut Bus, sender: &Sender) {
        if !self.lanes.is_empty() {
            let key = Key::of(sender.client);
            let until = self.lanes.values_mut().filter_map(|lane| lane.remove_subscriber(bus.now, key)).min();
            self.wake_at(bus, until);
        }
    }

    /// [`Notification::Occupancy`](crate::broker::bus::interface::Notification::Occupancy) follows, unless the listing is cancelled.
    pub(in crate::broker) fn list(
        &mut self,
        bus: &mut Bus,
        tag: Tag,
        feed: ChannelId,
        after: Option<Row>,
        limit: usize,
    ) {
        self.listings.start(bus, tag, feed, after, limit);
        self.wake_at(bus, Some(bus.now + REPEAT));
    }

    pub(in crate::broker) fn on_occupancy_page(&mut self, bus: &mut Bus, ticket: u64, page: Option<RowPage>) {
        self.listings.on_page(bus, ticket, page);
    }

    /// The store has written records about occupancy for this node.
    pub(in crate::broker) fn count_records(&mut self, feed: FeedKey, records: u64) {
        if let Some(lane) = self.lanes.get_mut(&feed) {
            lane.count_records(records);
        }
    }

    pub(in crate::broker) fn cancel_listing(&mut self, key: Key) {
        self.listings.cancel(key);
    }

    pub(in crate::broker) fn on_message(&mut self, bus: &mut Bus, from: ShardAddr, message: FeedMessage) {
        match message {
            FeedMessage::Positions(..) => debug_assert!(false, "it is for the store"),
            FeedMessage::Listed(ticket, rows, more) => return self.listings.on_rows(bus, ticket, rows, more),
            FeedMessage::List(feed, ticket, after, limit) => {
                let page = self.lanes.get(&feed).and_then(|lane| lane.page(bus, after.as_deref(), limit));
                if let Some(page) = page {
                    bus.unicast(None, from, FeedMessage::Listed(ticket, page.rows, page.more));
                }
                return;
            }
            FeedMessage::Watch(feed, watch) => {
                if let Some(lane) = self.lanes.get_mut(&feed) {
                    lane.on_watch(bus, from, watch);
                }
            }
            FeedMessage::Report(feed, report) => {
                if let Some(lane) = self.lanes.get_mut(&feed) {
                    lane.on_report(bus, from, &report);
                }
            }
            FeedMessage::Changed(feed, rows) => {
                if let Some(lane) = self.lanes.get_mut(&feed) {
                    lane.on_changed(bus, &rows);
                }
            }
            FeedMessage::SourceInMemory(feed) => {
                if let Some(markers) = self.lanes.get_mut(&feed).and_then(Lane::markers_mut) {
                    markers.on_source_in_memory(from);
                }
            }
            FeedMessage::Marked(feed) => {
                if let Some(lane) = self.lanes.get_mut(&feed) {
                    lane.on_marked();
                }
            }
            FeedMessage::Overflow(feed, round) => {
                if let Some(lane) = self.lanes.get_mut(&feed) {
                    lane.on_overflow(bus, round);
                }
            }
        }
        self.wake_now(bus);
    }
}
