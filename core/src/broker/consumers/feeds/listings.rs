//! Requests for a page of a feed's occupancy.
//!
//! The feed's primary responds only while it knows all rows, so a request is repeated until it has a response.

use std::collections::BTreeMap;

use super::REPEAT;
use crate::base::id::ChannelId;
use crate::base::time::Time;
use crate::broker::bus::Bus;
use crate::broker::bus::interface::{Key, Notification, Tag};
use crate::model::occupancy::{OccupancyPage, Occupant, Row};
use crate::peer_message::feeds::FeedMessage;

#[derive(Debug)]
struct Listing {
    tag: Tag,
    feed: ChannelId,
    after: Option<Row>,
    limit: usize,
    /// A peer message holds only part of a large page.
    rows: Vec<(Row, Occupant)>,
}

impl Listing {
    fn ask(&self, bus: &mut Bus, ticket: u64) {
        let feed = bus.catalogue.channel(self.feed).and_then(|channel| channel.feed.as_ref());
        let primary = bus.membership().placement(self.feed).map(|(primary, _)| primary);
        if let Some((feed, primary)) = feed.zip(primary).filter(|(_, to)| bus.router.has_room_toward(*to)) {
            let after = self.rows.last().map(|(row, _)| row).or(self.after.as_ref()).cloned().map(Box::new);
            bus.unicast(None, primary, FeedMessage::List(feed.key, ticket, after, self.limit - self.rows.len()));
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Listings {
    /// By the ticket of the request for their next part.
    pending: BTreeMap<u64, Listing>,
    tickets: BTreeMap<Key, u64>,
    repeated_at: Time,
}

impl Listings {
    pub(super) fn start(&mut self, bus: &mut Bus, tag: Tag, feed: ChannelId, after: Option<Row>, limit: usize) {
        self.ask(bus, Listing { tag, feed, after, limit, rows: Vec::new() });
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

    /// Returns when to repeat the requests again.
    pub(super) fn step(&mut self, bus: &mut Bus) -> Option<Time> {
        if !self.pending.is_empty() && bus.now >= self.repeated_at + REPEAT {
            self.repeated_at = bus.now;
            self.pending.iter().for_each(|(ticket, listing)| listing.ask(bus, *ticket));
        }
        (!self.pending.is_empty()).then(|| self.repeated_at + REPEAT)
    }
}
