//! Client requests for a page of a feed's occupancy. Each *row* is an occupied channel that the feed follows, or one user in it.
//!
//! The feed's primary responds only while it knows all rows, so a request to it is repeated until it has a response. A store that keeps the
//! occupancy itself (Redis) is asked only once.

use super::REPEAT;
use super::aggregator::Aggregator;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::ChannelId;
use crate::base::time::Time;
use crate::broker::bus::Bus;
use crate::broker::bus::interface::{Key, Notification, Tag};
use crate::broker::store::StoredOccupancy;
use crate::model::occupancy::{OccupancyPage, Occupant, Row};
use crate::model::row_set::RowPage;

#[derive(Debug)]
struct Listing {
    tag: Tag,
    feed: ChannelId,
    aggregator: Aggregator,
    after: Option<Row>,
    limit: usize,
    /// A peer message holds only part of a large page.
    rows: Vec<(Row, Occupant)>,
}

impl Listing {
    /// The row after which the next part of the page starts.
    fn position(&self) -> Option<&Row> {
        self.rows.last().map(|(row, _)| row).or(self.after.as_ref())
    }

    fn ask(&self, bus: &mut Bus, ticket: u64) {
        let account = bus.common.quotas.account(self.tag.key.0);
        self.aggregator.request_page(bus, account, self.feed, ticket, self.position(), self.limit - self.rows.len());
    }
}

#[derive(Debug, Default)]
pub(super) struct Listings {
    /// By the ticket of the request for their next part.
    pending: BoxedMap<u64, Listing>,
    tickets: BoxedMap<Key, u64>,
    repeated_at: Time,
}

impl Listings {
    pub(super) fn start(&mut self, bus: &mut Bus, tag: Tag, feed: ChannelId, after: Option<Row>, limit: usize) {
        let Some(key) = bus.catalogue.channel(feed).and_then(|channel| channel.feed.as_ref()).map(|feed| feed.key)
        else {
            return;
        };
        let aggregator = Aggregator::new(bus, feed, key);
        self.ask(bus, Listing { tag, feed, aggregator, after, limit, rows: Vec::new() });
    }

    fn ask(&mut self, bus: &mut Bus, listing: Listing) {
        let ticket = bus.next_ticket().0;
        listing.ask(bus, ticket);
        self.tickets.insert(listing.tag.key, ticket);
        self.pending.insert(ticket, listing);
    }

    pub(super) fn cancel(&mut self, key: Key) {
        self.tickets.remove(&key).and_then(|ticket| self.pending.remove(&ticket));
    }

    pub(super) fn on_rows(&mut self, bus: &mut Bus, ticket: u64, rows: Vec<(Row, Occupant)>, more: bool) {
        let Some(mut listing) = self.pending.remove(&ticket) else { return };
        listing.rows.extend(rows);
        if more && listing.rows.len() < listing.limit {
            return self.ask(bus, listing);
        }
        self.tickets.remove(&listing.tag.key);
        bus.notify(listing.tag, Notification::Occupancy(OccupancyPage { rows: listing.rows, more }));
    }

    /// Handles the response of a store, which has no page while it is unavailable.
    pub(super) fn on_page(&mut self, bus: &mut Bus, ticket: u64, page: Option<RowPage>) {
        let Some(listing) = self.pending.get(&ticket) else { return };
        let Some(page) = page else {
            bus.notify(listing.tag, Notification::ListUnavailable);
            return self.cancel(listing.tag.key);
        };
        let page = StoredOccupancy::read_page(bus, &page, listing.position(), listing.limit - listing.rows.len());
        self.on_rows(bus, ticket, page.rows, page.more);
    }

    /// Returns when to repeat the requests again.
    pub(super) fn step(&mut self, bus: &mut Bus) -> Option<Time> {
        if !self.pending.is_empty() && bus.now >= self.repeated_at + REPEAT {
            self.repeated_at = bus.now;
            for (ticket, listing) in self.pending.iter().filter(|(_, listing)| listing.aggregator.has_collectors()) {
                listing.ask(bus, *ticket);
            }
        }
        (!self.pending.is_empty()).then(|| self.repeated_at + REPEAT)
    }
}
