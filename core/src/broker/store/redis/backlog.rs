//! Supplies a feed with the messages that it has yet to copy from its source channels in Redis. Each copy is a *record*. One shard of each
//! node writes a feed's records. The *link* is the node's connection to Redis.
//!
//! While the node owns the feed, the link sends pages of messages, with flow control. The shard reports each page that the feed confirms.

use std::collections::VecDeque;

use super::Redis;
use crate::base::id::ChannelId;
use crate::broker::bus::Bus;
use crate::broker::history::event::StoreEvent;
use crate::broker::history::page::Waiting;
use crate::broker::store::convert;
use crate::codec::frame;
use crate::model::feed::FeedKey;
use crate::peer_message::engine::{BacklogMessage, BacklogMessages};
use crate::redis::{BacklogRequest, Content};

#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// What the feed has yet to take.
    ready: VecDeque<Waiting>,
    /// The serial of each page, and the number of records up to its end.
    pages: VecDeque<(u64, u64)>,
    /// The records of all pages so far, and how many of them the feed has confirmed. It does so in order.
    records: u64,
    confirmed: u64,
    lag: u64,
}

impl Backlog {
    fn add(&mut self, BacklogMessages { source, lost, before, batches }: BacklogMessages) {
        let messages = batches.iter().map(|batch| frame::count(&batch.frames.0) as u64).sum::<u64>();
        self.records += messages + u64::from(lost != Some(0));
        let (name, before) = (source.to_string(), convert::cursor(before));
        let batches = batches.into_iter().map(|batch| (batch.time, batch.frames.0)).collect();
        self.ready.push_back(Waiting { name, lost, is_deleted: false, before, batches });
    }

    fn has_confirmed_page(&self) -> bool {
        self.pages.front().is_some_and(|(_, end)| *end <= self.confirmed)
    }
}

impl Redis {
    pub(in crate::broker::store) fn add_feed(&mut self, bus: &mut Bus, id: ChannelId, feed: FeedKey) {
        let is_writer = feed.0 % u64::from(bus.shards()) == u64::from(bus.shard().0);
        if let Some(name) = bus.catalogue.name_of(id).filter(|_| is_writer) {
            self.backlogs.insert(feed, Backlog::default());
            bus.send_to_engine(Content::Backlog(feed, BacklogRequest::Attach(name.clone())));
        }
    }

    pub(in crate::broker::store) fn remove_feed(&mut self, bus: &mut Bus, feed: FeedKey) {
        if self.backlogs.remove(&feed).is_some() {
            bus.send_to_engine(Content::Backlog(feed, BacklogRequest::Detach));
        }
    }

    pub(in crate::broker::store) fn remove_feeds(&mut self, bus: &mut Bus) {
        while let Some(&feed) = self.backlogs.keys().next() {
            self.remove_feed(bus, feed);
        }
    }

    pub(in crate::broker::store) fn on_backlog(&mut self, bus: &mut Bus, feed: FeedKey, message: BacklogMessage) {
        let Some(backlog) = self.backlogs.get_mut(&feed) else { return };
        match message {
            BacklogMessage::Lag(lag) => backlog.lag = lag,
            BacklogMessage::Page(serial, sources) => {
                for messages in sources {
                    backlog.add(messages);
                }
                backlog.pages.push_back((serial, backlog.records));
                bus.report_store(StoreEvent::Backlog);
            }
        }
    }

    pub(in crate::broker::store) fn take_backlog(&mut self, feed: FeedKey) -> Option<Waiting> {
        self.backlogs.get_mut(&feed)?.ready.pop_front()
    }

    pub(in crate::broker::store) fn confirm(&mut self, feed: FeedKey) {
        if let Some(backlog) = self.backlogs.get_mut(&feed) {
            backlog.confirmed += 1;
        }
    }

    pub(in crate::broker::store) fn is_behind(&self, feed: FeedKey) -> bool {
        self.backlogs.get(&feed).is_some_and(|backlog| backlog.has_confirmed_page() || !backlog.ready.is_empty())
    }

    pub(in crate::broker::store) fn lag(&self, feed: FeedKey) -> u64 {
        self.backlogs.get(&feed).map_or(0, |backlog| backlog.lag)
    }

    /// Tells the link of the confirmed pages. Returns whether the feed has yet to take messages.
    pub(in crate::broker::store) fn advance_backlog(&mut self, bus: &mut Bus, feed: FeedKey) -> bool {
        let Some(backlog) = self.backlogs.get_mut(&feed) else { return false };
        while backlog.has_confirmed_page()
            && let Some((serial, _)) = backlog.pages.pop_front()
        {
            bus.send_to_engine(Content::Backlog(feed, BacklogRequest::Copied(serial)));
        }
        !backlog.ready.is_empty()
    }
}
