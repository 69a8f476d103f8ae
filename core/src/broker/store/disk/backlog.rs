//! Supplies a feed with the messages that it has yet to copy from its durable source channels. This runs on the feed's owner shard. The
//! *partition* is the Raft group that stores durable channels.
//!
//! The partition knows which messages wait. A *cycle* reads some of them, waits until the feed has confirmed them all, and tells the
//! partition. A former owner finishes its cycle, which can only cause duplicates.

use std::collections::VecDeque;

use wrs_storage::protocol::{self as stored, ChannelKey, Operation, Request};

use super::{Disk, Query, Write, key_of};
use crate::base::id::ChannelId;
use crate::broker::bus::Bus;
use crate::broker::history::event::StoreEvent;
use crate::broker::history::page::Waiting;
use crate::broker::store::convert;
use crate::codec::frame;
use crate::model::feed::FeedKey;

/// The most sources of one read, which takes the storage thread a few milliseconds.
const READ_SOURCES: usize = 1_024;

#[derive(Debug, Default)]
pub(super) struct Backlog {
    is_owner: bool,
    /// The ticket of the pending read.
    read: Option<u64>,
    /// The key of the source that was read last.
    after: u64,
    /// What the feed has yet to take of this cycle.
    ready: VecDeque<Waiting>,
    /// The messages and gaps of this cycle that the feed has not confirmed.
    unconfirmed: u64,
    /// Each source's cursor after this cycle, until the partition has stored it.
    copied: Vec<(ChannelKey, stored::Cursor)>,
    is_writing: bool,
    /// The waiting messages according to the last read, and how many of them that read has taken.
    lag: u64,
    taken: u64,
}

impl Backlog {
    /// Whether the feed has all records of a cycle, and the partition is yet to be notified.
    fn is_confirmed(&self) -> bool {
        let is_copied = self.ready.is_empty() && self.unconfirmed == 0;
        is_copied && !self.copied.is_empty() && !self.is_writing
    }

    fn add(&mut self, stored::Waiting { source, name, lost, is_deleted, before, batches }: stored::Waiting) {
        let messages = batches.iter().map(|batch| frame::count(&batch.frames.0) as u64).sum::<u64>();
        self.unconfirmed += messages + u64::from(lost > 0 && !is_deleted);
        self.taken += lost + messages;
        self.copied.push((source, stored::Cursor { offset: before.offset + messages, ..before }));
        self.after = source.0;
        let batches = batches.into_iter().map(|batch| (batch.time, batch.frames.0)).collect();
        self.ready.push_back(Waiting { name, lost: Some(lost), is_deleted, before: convert::cursor(before), batches });
    }
}

impl Disk {
    pub(in crate::broker::store) fn set_feed_owner(&mut self, bus: &mut Bus, feed: FeedKey, is_owner: bool) {
        self.backlogs.entry(feed).or_default().is_owner = is_owner;
        if !is_owner {
            self.cancel_backlog_read(bus, feed);
        }
    }

    pub(in crate::broker::store) fn remove_feed(&mut self, bus: &mut Bus, feed: FeedKey) {
        self.cancel_backlog_read(bus, feed);
        self.backlogs.remove(&feed);
    }

    pub(in crate::broker::store) fn take_backlog(&mut self, feed: FeedKey) -> Option<Waiting> {
        self.backlogs.get_mut(&feed)?.ready.pop_front()
    }

    pub(in crate::broker::store) fn confirm(&mut self, feed: FeedKey) {
        if let Some(backlog) = self.backlogs.get_mut(&feed) {
            backlog.unconfirmed -= 1;
        }
    }

    pub(in crate::broker::store) fn has_confirmed_backlog(&self, feed: FeedKey) -> bool {
        self.backlogs.get(&feed).is_some_and(Backlog::is_confirmed)
    }

    pub(in crate::broker::store) fn lag(&self, feed: FeedKey) -> u64 {
        self.backlogs.get(&feed).filter(|backlog| backlog.is_owner).map_or(0, |backlog| backlog.lag)
    }

    /// Ends a cycle or starts the next. Returns whether the feed has yet to take messages of the current one.
    pub(in crate::broker::store) fn advance_backlog(&mut self, bus: &mut Bus, feed: FeedKey) -> bool {
        let Some(backlog) = self.backlogs.get_mut(&feed) else { return false };
        let has_ready = !backlog.ready.is_empty();
        if backlog.is_confirmed() {
            backlog.is_writing = true;
            let copied = Operation::Copied(backlog.copied.clone());
            self.cancel_backlog_read(bus, feed);
            self.write(bus, ChannelKey(feed.0), copied, Write::Confirm(feed));
        } else if backlog.copied.is_empty() {
            self.read_backlog(bus, feed, bus.scaled(READ_SOURCES) as u32);
        }
        has_ready
    }

    /// Updates `lag` with a read that asks for zero sources.
    pub(in crate::broker::store) fn refresh_lag(&mut self, bus: &mut Bus, feed: FeedKey) {
        if self.backlogs.get(&feed).is_some_and(|backlog| backlog.unconfirmed > 0) {
            self.read_backlog(bus, feed, 0);
        }
    }

    /// Starts a read, unless one is pending. The partition holds its response until there are messages for the feed.
    fn read_backlog(&mut self, bus: &mut Bus, feed: FeedKey, limit: u32) {
        if let Some(backlog) = self.backlogs.get_mut(&feed).filter(|backlog| backlog.is_owner && backlog.read.is_none())
        {
            let ticket = *backlog.read.insert(bus.next_ticket().0);
            let after = ChannelKey(backlog.after);
            self.query(
                bus,
                ticket,
                Request::Waiting { ticket, feed: ChannelKey(feed.0), after, limit },
                Query::Backlog(feed),
            );
        }
    }

    fn cancel_backlog_read(&mut self, bus: &mut Bus, feed: FeedKey) {
        if let Some(ticket) = self.backlogs.get_mut(&feed).and_then(|backlog| backlog.read.take())
            && self.session.finish_query(ticket).is_some()
        {
            self.session.notify(bus, Request::Unfollow { ticket, channel: ChannelKey(feed.0) });
        }
    }

    pub(super) fn on_backlog(&mut self, bus: &mut Bus, feed: FeedKey, sources: Vec<stored::Waiting>, lag: u64) {
        let Some(backlog) = self.backlogs.get_mut(&feed) else {
            return debug_assert!(false, "a read has outlived its feed");
        };
        backlog.read = None;
        backlog.lag = lag;
        for waiting in sources {
            backlog.add(waiting);
        }
        bus.report_store(StoreEvent::Backlog);
    }

    /// The partition has stored the positions of a cycle, or was unavailable.
    pub(super) fn on_confirmed(&mut self, bus: &mut Bus, feed: FeedKey, is_written: bool) {
        let Some(backlog) = self.backlogs.get_mut(&feed) else { return };
        backlog.is_writing = false;
        if is_written {
            backlog.copied.clear();
            backlog.lag = backlog.lag.saturating_sub(std::mem::take(&mut backlog.taken));
        }
        bus.report_store(StoreEvent::Backlog);
    }

    pub(in crate::broker::store) fn query_awaited(&mut self, bus: &mut Bus, channel: ChannelId, feeds: &[FeedKey]) {
        self.query_feeds(bus, key_of(bus, channel), feeds.iter().copied(), Query::Awaited(channel, bus.now));
    }

    /// Asks whether messages with a storage key wait for any of these feeds.
    pub(super) fn query_feeds(
        &mut self,
        bus: &mut Bus,
        channel: ChannelKey,
        feeds: impl Iterator<Item = FeedKey>,
        purpose: Query,
    ) {
        let (ticket, feeds) = (bus.next_ticket().0, feeds.map(|feed| ChannelKey(feed.0)).collect());
        self.query(bus, ticket, Request::IsAwaited { ticket, channel, feeds }, purpose);
    }
}
