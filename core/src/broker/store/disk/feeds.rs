//! The requests of feeds to the partition.

use wrs_storage::protocol::{ChannelKey, Cursor, Operation, Request};

use super::tombstones::Step;
use super::{Durable, QueryFor, WriteFor};
use crate::base::id::ChannelId;
use crate::base::time::Time;
use crate::broker::bus::Bus;
use crate::model::feed::FeedKey;

impl Durable {
    /// `Completion::Waiting` follows once messages wait for the feed, unless the read with the returned ticket is cancelled.
    pub(in crate::broker) fn read_waiting(
        &mut self,
        bus: &mut Bus,
        feed: FeedKey,
        after: ChannelKey,
        limit: u32,
    ) -> u64 {
        let ticket = bus.next_ticket().0;
        self.query(
            bus,
            ticket,
            Request::Waiting { ticket, feed: ChannelKey(feed.0), after, limit },
            QueryFor::Feed(feed),
        );
        ticket
    }

    pub(in crate::broker) fn cancel_waiting(&mut self, bus: &mut Bus, feed: FeedKey, ticket: u64) {
        if self.session.finish_query(ticket).is_some() {
            self.session.notify(bus, Request::Unfollow { ticket, channel: ChannelKey(feed.0) });
        }
    }

    /// `Completion::Copied` follows.
    pub(in crate::broker) fn write_copied(&mut self, bus: &mut Bus, feed: FeedKey, copied: Vec<(ChannelKey, Cursor)>) {
        self.write_newer(bus, ChannelKey(feed.0), Operation::Copied(copied), WriteFor::Feed(feed));
    }

    /// `Completion::Awaited` follows. The channel had timed out at `asked`.
    pub(in crate::broker) fn query_awaited(&mut self, bus: &mut Bus, id: ChannelId, asked: Time, feeds: &[FeedKey]) {
        let (ticket, channel) = (bus.next_ticket().0, ChannelKey(bus.router.durable.get(&id).copied().unwrap_or(0)));
        let feeds = feeds.iter().map(|feed| ChannelKey(feed.0)).collect();
        self.query(bus, ticket, Request::IsAwaited { ticket, channel, feeds }, QueryFor::Expiry(id, asked));
    }

    /// A client has deleted the channel with this storage key, so its messages no longer wait for feeds.
    pub(in crate::broker) fn discard(&mut self, bus: &Bus, key: u64) {
        if bus.is_first_shard() {
            self.coordinator.tombstones().discard(bus.catalogue, key);
        }
    }

    pub(super) fn purge(&mut self, bus: &mut Bus, step: Step) {
        match step {
            Step::Delete(key) => self.write(bus, ChannelKey(key), Operation::Delete, WriteFor::Tombstone(key)),
            Step::Check(key) => {
                let feeds = bus.catalogue.feeds().all().iter().map(|(_, feed)| ChannelKey(feed.key.0)).collect();
                let (ticket, channel) = (bus.next_ticket().0, ChannelKey(key));
                self.query(bus, ticket, Request::IsAwaited { ticket, channel, feeds }, QueryFor::Tombstone(key));
            }
        }
    }

    pub(super) fn on_tombstone_checked(&mut self, bus: &mut Bus, key: u64, is_awaited: bool) {
        if self.coordinator.tombstones().on_checked(bus.now, key, is_awaited) {
            self.purge(bus, Step::Delete(key));
        }
    }
}
