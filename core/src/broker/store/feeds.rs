//! The store's interface for *feeds*: channels that collect copies (*records*) of the messages of other channels, their *sources*. A feed's
//! *backlog* is the messages that it has yet to copy.
//!
//! A feed repeats three steps: `take_backlog` when it has room, `confirm` for each record that it has stored, and `advance_backlog`.
//! A *local* feed has its sources in memory and on disk, and an entry in `HistoryStore::backlogs`. A *shared* feed has them only in Redis.
//!
//! | Source | Supplies its messages on | Implemented in |
//! |---|---|---|
//! | In memory | The source's primary shard | `memory/backlog` |
//! | On disk | The feed's owner shard | `disk/backlog` |
//! | In Redis | The node that the leases there select | `redis/backlog` |

use super::{HistoryStore, Kind, StoredOccupancy, memory};
use crate::base::cursor::Cursor;
use crate::base::id::{ChannelId, NodeSession};
use crate::base::name::ChannelName;
use crate::base::time::Time;
use crate::broker::bus::Bus;
use crate::broker::history::event::StoreEvent;
use crate::broker::history::page::{StoredBatch, Waiting};
use crate::model::feed::{Feed, FeedKey};
use crate::peer_message::engine::BacklogMessage;

/// Identifies a source in [`HistoryStore::confirm`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::broker) struct SourceId(Source);

impl SourceId {
    pub(in crate::broker) fn is_in_memory(self) -> bool {
        matches!(self.0, Source::Memory(_))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Source {
    Memory(ChannelId),
    Disk,
    Redis,
}

/// Access to a feed's occupancy (who subscribes to its sources) in Redis. `None` if the shards of this cluster collect it.
pub(in crate::broker) fn occupancy(bus: &Bus, feed: ChannelId) -> Option<StoredOccupancy> {
    match Kind::of(bus.catalogue, feed) {
        Kind::Memory | Kind::Disk => None,
        Kind::Redis => StoredOccupancy::new(bus, feed),
    }
}

/// Whether a feed outlasts the memory of all nodes, and can have sources that do not.
pub(in crate::broker) fn outlasts_sources(bus: &Bus, feed: ChannelId) -> bool {
    Kind::of(bus.catalogue, feed) == Kind::Disk
}

/// Whether a channel's history ends with the last node that has a copy.
pub(in crate::broker) fn ends_with_nodes(bus: &Bus, channel: ChannelId) -> bool {
    Kind::of(bus.catalogue, channel) == Kind::Memory
}

/// Sources in any store.
impl HistoryStore {
    pub(in crate::broker) fn add_feed(&mut self, bus: &mut Bus, id: ChannelId, feed: &Feed) {
        match Kind::of(bus.catalogue, id) {
            Kind::Memory | Kind::Disk => _ = self.backlogs.insert(feed.key, memory::Backlog::new(feed.key)),
            Kind::Redis if feed.events.message => self.redis.add_feed(bus, id, feed.key),
            Kind::Redis => {}
        }
    }

    pub(in crate::broker) fn remove_feed(&mut self, bus: &mut Bus, feed: FeedKey) {
        self.backlogs.remove(&feed);
        self.memory.remove_positions(bus, feed);
        self.disk.remove_feed(bus, feed);
        self.redis.remove_feed(bus, feed);
        self.release_sources(bus, feed);
    }

    /// Takes the next part of a feed's backlog. If the feed has no room, this returns only what was already read from disk.
    pub(in crate::broker) fn take_backlog(
        &mut self,
        bus: &Bus,
        feed: FeedKey,
        has_room: bool,
    ) -> Option<(SourceId, Waiting)> {
        if let Some(waiting) = self.disk.take_backlog(feed) {
            return Some((SourceId(Source::Disk), waiting));
        }
        if !has_room {
            return None;
        }
        let Some(in_memory) = self.backlogs.get_mut(&feed) else {
            return Some((SourceId(Source::Redis), self.redis.take_backlog(feed)?));
        };
        let (source, waiting) = in_memory.take(bus, &self.memory)?;
        Some((SourceId(Source::Memory(source)), waiting))
    }

    /// The feed has stored the record for a source's message or gap that ends at `cursor`.
    pub(in crate::broker) fn confirm(&mut self, bus: &Bus, feed: FeedKey, source: SourceId, cursor: Cursor) {
        match (source.0, self.backlogs.get_mut(&feed)) {
            (Source::Memory(source), Some(backlog)) => backlog.confirm(bus, &mut self.memory, source, cursor),
            (Source::Memory(_), None) => {}
            (Source::Disk, _) => self.disk.confirm(feed),
            (Source::Redis, _) => self.redis.confirm(feed),
        }
    }

    /// Stores what a feed has confirmed, and reads ahead. Returns when to call this and [`HistoryStore::take_backlog`] again, unless
    /// [`StoreEvent::Backlog`] comes first.
    pub(in crate::broker) fn advance_backlog(&mut self, bus: &mut Bus, feed: FeedKey, has_room: bool) -> Option<Time> {
        let Some(in_memory) = self.backlogs.get_mut(&feed) else {
            let has_more = self.redis.advance_backlog(bus, feed);
            return (has_more && has_room).then_some(bus.now);
        };
        let has_more_from_disk = self.disk.advance_backlog(bus, feed);
        let next_save = in_memory.save(bus, &self.memory);
        if has_more_from_disk || has_room && in_memory.is_behind() { Some(bus.now) } else { next_save }
    }

    /// Whether a feed should continue at once instead of gathering messages.
    pub(in crate::broker) fn is_behind(&self, feed: FeedKey) -> bool {
        self.is_behind_in_memory(feed) || self.disk.has_confirmed_backlog(feed) || self.redis.is_behind(feed)
    }

    /// The number of messages that a feed has not confirmed.
    pub(in crate::broker) fn lag(&self, feed: FeedKey) -> u64 {
        self.backlogs.get(&feed).map_or(0, |backlog| backlog.lag(&self.memory))
            + self.disk.lag(feed)
            + self.redis.lag(feed)
    }

    pub(in crate::broker) fn on_backlog_message(&mut self, bus: &mut Bus, feed: FeedKey, message: BacklogMessage) {
        self.redis.on_backlog(bus, feed, message);
    }

    /// On a channel's owner: asks whether it stores messages that wait for these feeds. [`StoreEvent::Awaited`] follows.
    pub(in crate::broker) fn query_awaited(&mut self, bus: &mut Bus, channel: ChannelId, feeds: &[FeedKey]) {
        let is_awaited = match Kind::of(bus.catalogue, channel) {
            Kind::Memory => self.memory.is_awaited(bus, channel, feeds),
            Kind::Disk => return self.disk.query_awaited(bus, channel, feeds),
            // Its messages outlive the channel.
            Kind::Redis => false,
        };
        bus.report_store(StoreEvent::Awaited(channel, bus.now, is_awaited));
    }

    /// On a queue's owner: asks whether it is paused, or has tasks that wait for a webhook. [`StoreEvent::Awaited`] follows.
    pub(in crate::broker) fn query_must_not_expire(&mut self, bus: &mut Bus, queue: ChannelId) {
        self.disk.query_must_not_expire(bus, queue);
    }
}

/// Sources in memory, whose messages are lost unless the feed takes them in time.
impl HistoryStore {
    /// Whether there is a local feed.
    pub(in crate::broker) fn has_local_feeds(&self) -> bool {
        !self.backlogs.is_empty()
    }

    /// Whether a source in memory has messages that a feed has not taken.
    pub(in crate::broker) fn is_behind_in_memory(&self, feed: FeedKey) -> bool {
        self.backlogs.get(&feed).is_some_and(memory::Backlog::is_behind)
    }

    /// Takes the batch of a [`StoreEvent::Committed`] if it is next for a feed that has room. Otherwise it joins the backlog.
    pub(in crate::broker) fn take_committed(
        &mut self,
        feed: FeedKey,
        (source, batch): (ChannelId, &StoredBatch),
        has_room: bool,
    ) -> Option<SourceId> {
        let is_taken = self.backlogs.get_mut(&feed)?.take_committed(&self.memory, source, batch, has_room);
        is_taken.then_some(SourceId(Source::Memory(source)))
    }

    /// Takes the next part of what a source has for a feed, if it would be lost with the source.
    pub(in crate::broker) fn take_rest(
        &mut self,
        bus: &Bus,
        feed: FeedKey,
        (source, name): (ChannelId, &ChannelName),
    ) -> Option<(SourceId, Waiting)> {
        let waiting = self.backlogs.get_mut(&feed)?.take_page(bus, &self.memory, source, name)?;
        Some((SourceId(Source::Memory(source)), waiting))
    }

    /// Forgets a deleted source before its history is removed. Returns how many of its messages the feed will not get.
    pub(in crate::broker) fn remove_source(&mut self, feed: FeedKey, source: ChannelId) -> u64 {
        self.backlogs.get_mut(&feed).map_or(0, |backlog| backlog.remove(&self.memory, source))
    }

    /// A history that this shard has started to serve may have messages that wait.
    pub(super) fn check_backlogs(&mut self, source: ChannelId) {
        for backlog in self.backlogs.values_mut() {
            backlog.check(&self.memory, source);
        }
    }

    /// Lists the nodes that may have a durable feed's messages in memory (see `consumers/feeds/markers`). [`StoreEvent::Marker`] follows.
    pub(in crate::broker) fn list_markers(&mut self, bus: &mut Bus, feed: FeedKey) {
        self.disk.list_markers(bus, feed);
    }

    /// Stores a node's marker with this epoch, or removes it. [`StoreEvent::Marker`] follows.
    pub(in crate::broker) fn set_marker(
        &mut self,
        bus: &mut Bus,
        feed: FeedKey,
        node: NodeSession,
        epoch: Option<u64>,
    ) {
        self.disk.set_marker(bus, feed, node, epoch);
    }
}

/// Sources on disk.
impl HistoryStore {
    /// Says whether this shard owns a feed of messages in the current epoch.
    pub(in crate::broker) fn set_feed_owner(&mut self, bus: &mut Bus, feed: FeedKey, is_owner: bool) {
        if self.backlogs.contains_key(&feed) {
            self.disk.set_feed_owner(bus, feed, is_owner);
        }
    }

    /// Keeps [`HistoryStore::lag`] current while a feed refuses records.
    pub(in crate::broker) fn refresh_lag(&mut self, bus: &mut Bus, feed: FeedKey) {
        self.disk.refresh_lag(bus, feed);
    }
}
