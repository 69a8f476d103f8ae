//! Supplies a feed with the messages that it has yet to copy from its *sources*: the in-memory histories that it collects, and whose
//! primary is this shard. Sources with waiting messages are read round-robin.
//!
//! The feed takes a committed batch at once. If it has no room, the source is *behind*, and is later read from its log. The
//! feed's position in a source is stored with the log (see `consumers`), and advances once the feed has the copies.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

use super::Memory;
use crate::base::boxed_map::BoxedMap;
use crate::base::cursor::{Cursor, Resume, Since};
use crate::base::id::ChannelId;
use crate::base::name::ChannelName;
use crate::base::time::Time;
use crate::broker::bus::Bus;
use crate::broker::bus::interface::ShardAddr;
use crate::broker::history::page::{StoredBatch, Waiting, after, batches};
use crate::broker::history::request::position_of;
use crate::model::feed::FeedKey;
use crate::peer_message::feeds::FeedMessage;
use crate::peer_message::{LIST_MAX, Ticket, Wanted};

/// How often replicas get the positions that have advanced. After a failover, what was copied since is copied again.
const SAVE_INTERVAL: Duration = Duration::from_millis(100);
/// The most messages that are read from one source before the next source is served.
const TURN_MESSAGES: usize = 256;

#[derive(Debug)]
pub(in crate::broker::store) struct Backlog {
    feed: FeedKey,
    /// The sources with messages that the feed has taken, each with the position after them.
    queued: BTreeMap<ChannelId, Cursor>,
    behind: BTreeSet<ChannelId>,
    /// The source that was read last.
    last: Option<ChannelId>,
    /// The sources whose replica has an older position.
    unsaved: BTreeSet<ChannelId>,
    saved_at: Time,
}

impl Backlog {
    pub(in crate::broker::store) fn new(feed: FeedKey) -> Self {
        let (queued, behind, unsaved) = Default::default();
        Backlog { feed, queued, behind, last: None, unsaved, saved_at: Time::ZERO }
    }

    /// The position after the last message that the feed has taken. `None` if the feed has no position in the source.
    fn next(&self, memory: &Memory, source: ChannelId) -> Option<Cursor> {
        let stored = memory.position(source, self.feed)?;
        let queued = self.queued.get(&source).filter(|queued| queued.log_id == stored.log_id);
        Some(queued.map_or(stored, |queued| stored.max(*queued)))
    }

    /// The committed messages of a source that the feed has not taken.
    fn unqueued(&self, memory: &Memory, source: ChannelId) -> u64 {
        let waiting = || Some(memory.committed(source)?.saturating_sub(self.next(memory, source)?.offset));
        waiting().unwrap_or(0)
    }

    /// Returns whether the feed takes a batch that was just committed.
    pub(in crate::broker::store) fn take_committed(
        &mut self,
        memory: &Memory,
        source: ChannelId,
        batch: &StoredBatch,
        has_room: bool,
    ) -> bool {
        let is_taken = has_room && self.next(memory, source) == Some(batch.before);
        if is_taken {
            self.queued.insert(source, after(batch.before, &batch.frames));
        } else {
            self.check(memory, source);
        }
        is_taken
    }

    /// Notes whether a source is behind.
    pub(in crate::broker::store) fn check(&mut self, memory: &Memory, source: ChannelId) {
        if self.unqueued(memory, source) > 0 {
            self.behind.insert(source);
        }
    }

    /// Whether the feed has taken messages of a source that it has not stored yet.
    pub(in crate::broker::store) fn has_queued(&self, source: ChannelId) -> bool {
        self.queued.contains_key(&source)
    }

    pub(in crate::broker::store) fn is_behind(&self) -> bool {
        !self.behind.is_empty()
    }

    /// Forgets a deleted source, and returns how many of its messages the feed will not get.
    pub(in crate::broker::store) fn remove(&mut self, memory: &Memory, source: ChannelId) -> u64 {
        let lost = self.unqueued(memory, source);
        self.queued.remove(&source);
        self.behind.remove(&source);
        lost
    }

    /// The committed messages that the feed has not confirmed.
    pub(in crate::broker::store) fn lag(&self, memory: &Memory) -> u64 {
        let sources = self.queued.keys().filter(|source| !self.behind.contains(source)).chain(&self.behind);
        sources.map(|source| memory.awaited(*source, self.feed)).sum()
    }

    /// The feed has a source's messages up to `cursor`.
    pub(in crate::broker::store) fn confirm(
        &mut self,
        bus: &Bus,
        memory: &mut Memory,
        source: ChannelId,
        cursor: Cursor,
    ) {
        memory.advance_position(source, self.feed, cursor);
        if self.queued.get(&source) == Some(&cursor) {
            self.queued.remove(&source);
        }
        if bus.members().owners().nth(1).is_some() {
            self.unsaved.insert(source);
        }
    }

    /// Takes a page of the next source that is behind, in round-robin order.
    pub(in crate::broker::store) fn take(&mut self, bus: &Bus, memory: &Memory) -> Option<(ChannelId, Waiting)> {
        for _ in 0..bus.step_size() {
            let after = self.last.map_or(Bound::Unbounded, Bound::Excluded);
            let source = *self.behind.range((after, Bound::Unbounded)).next().or(self.behind.first())?;
            self.last = Some(source);
            // A history that is not served is checked again when it is.
            self.behind.remove(&source);
            if let Some(waiting) =
                bus.catalogue.name_of(source).and_then(|name| self.take_page(bus, memory, source, name))
            {
                return Some((source, waiting));
            }
        }
        None
    }

    pub(in crate::broker::store) fn take_page(
        &mut self,
        bus: &Bus,
        memory: &Memory,
        source: ChannelId,
        name: &ChannelName,
    ) -> Option<Waiting> {
        // The feed gets the rest from the disk.
        if bus.catalogue.is(source, |source| source.storage_key().is_some()) {
            return None;
        }
        let committed = memory.committed(source)?;
        let next = self.next(memory, source).filter(|next| next.offset < committed)?;
        let wanted = Wanted { limit: bus.scaled(TURN_MESSAGES) as u64, ..position_of(Since::Cursor(next)) };
        let page = memory.log(source)?.page(Ticket(0), &wanted, committed, bus.now);
        self.queued.insert(source, after(page.before, &page.frames));
        self.behind.extend(page.more.then_some(source));
        let lost = if let Resume::Gap(Some(lost)) = page.resume { lost } else { 0 };
        let batches = batches(&page).map(|batch| (batch.time, batch.frames)).collect();
        Some(Waiting { name: name.to_string(), lost: Some(lost), is_deleted: false, before: page.before, batches })
    }

    /// Sends the positions that have advanced to the replicas, if that is due. Otherwise returns when it will be.
    pub(in crate::broker::store) fn save(&mut self, bus: &mut Bus, memory: &Memory) -> Option<Time> {
        let due = (!self.unsaved.is_empty()).then(|| self.saved_at + SAVE_INTERVAL)?;
        if bus.now < due {
            return Some(due);
        }
        self.saved_at = bus.now;
        let mut by_replica: BoxedMap<ShardAddr, Vec<(ChannelId, Cursor)>> = BoxedMap::new();
        for source in std::mem::take(&mut self.unsaved) {
            let replica = memory.replica(bus, source);
            if let Some((replica, position)) = replica.zip(memory.position(source, self.feed)) {
                by_replica.entry(replica).or_default().push((source, position));
            }
        }
        for (replica, positions) in by_replica {
            for chunk in positions.chunks(LIST_MAX) {
                bus.unicast(None, replica, FeedMessage::Positions(self.feed, chunk.to_vec()));
            }
        }
        None
    }
}
