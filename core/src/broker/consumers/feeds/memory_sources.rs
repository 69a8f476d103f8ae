//! Copies the histories in memory whose primary is this shard to one feed.
//!
//! A committed batch goes straight into the outbox. If that is full, its source is *behind*, and is later read from its log. The
//! feed's position in a source is stored with the log (see `replication/consumers`), and advances once the feed has the copies.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

use super::outbox::{Origin, Outbox};
use crate::base::cursor::{Cursor, Resume, Since};
use crate::base::id::ChannelId;
use crate::base::name::ChannelName;
use crate::base::time::Time;
use crate::broker::bus::Bus;
use crate::broker::bus::interface::ShardAddr;
use crate::broker::consumers::readers::position_of;
use crate::broker::history::page::{StoredBatch, batches};
use crate::broker::store::memory::Replication;
use crate::codec::source::Source;
use crate::model::feed::FeedKey;
use crate::peer_message::feeds::FeedMessage;
use crate::peer_message::{LIST_MAX, Ticket, Wanted};

/// How often replicas get the positions that have advanced. After a failover, what was copied since is copied again.
const SAVE_INTERVAL: Duration = Duration::from_millis(100);
/// The most messages of a source that is behind in one turn.
const TURN_MESSAGES: u64 = 256;

#[derive(Debug)]
pub(super) struct MemorySources {
    feed: FeedKey,
    /// The sources with records in the outbox, each with the position after them.
    queued: BTreeMap<ChannelId, Cursor>,
    behind: BTreeSet<ChannelId>,
    /// The source that had the last turn.
    last: Option<ChannelId>,
    /// The sources whose replica has an older position.
    unsaved: BTreeSet<ChannelId>,
    saved_at: Time,
}

impl MemorySources {
    pub(super) fn new(feed: FeedKey) -> Self {
        let (queued, behind, unsaved) = Default::default();
        MemorySources { feed, queued, behind, last: None, unsaved, saved_at: Time::ZERO }
    }

    /// The position after the last message that is in the outbox or in the feed. `None` if the feed has no position in the source.
    fn next(&self, replication: &Replication, source: ChannelId) -> Option<Cursor> {
        let stored = replication.position(source, self.feed)?;
        Some(self.queued.get(&source).filter(|it| it.edition == stored.edition).map_or(stored, |it| stored.max(*it)))
    }

    /// The committed messages of a source that are neither in the outbox nor in the feed.
    fn unqueued(&self, replication: &Replication, source: ChannelId) -> u64 {
        let waiting = || Some(replication.committed(source)?.saturating_sub(self.next(replication, source)?.offset));
        waiting().unwrap_or(0)
    }

    pub(super) fn on_committed(
        &mut self,
        bus: &Bus,
        replication: &Replication,
        outbox: &mut Outbox,
        source: ChannelId,
        batch: &StoredBatch,
    ) {
        let (Some(next), Some(name)) = (self.next(replication, source), bus.catalogue.name_of(source)) else { return };
        if next == batch.before && outbox.has_room(bus) {
            let origin = |cursor| Origin::Memory(source, cursor);
            let end = outbox.push_messages(bus, name.as_str(), (batch.before, batch.time), &batch.frames, origin);
            self.queued.insert(source, end);
        } else {
            self.check(replication, source);
        }
    }

    /// Notes whether a source is behind.
    pub(super) fn check(&mut self, replication: &Replication, source: ChannelId) {
        if self.unqueued(replication, source) > 0 {
            self.behind.insert(source);
        }
    }

    pub(super) fn is_behind(&self) -> bool {
        !self.behind.is_empty()
    }

    /// Copies the messages of an expired source that were committed since its last check, even if the outbox is full.
    pub(super) fn copy_rest(
        &mut self,
        bus: &Bus,
        replication: &Replication,
        outbox: &mut Outbox,
        source: (ChannelId, &ChannelName),
    ) {
        while outbox.has_reserve(bus) && self.copy_page(bus, replication, outbox, source) == Some(true) {}
    }

    /// Forgets a deleted source, and returns how many of its messages the feed will not get.
    pub(super) fn remove(&mut self, replication: &Replication, source: ChannelId) -> u64 {
        let lost = self.unqueued(replication, source);
        self.queued.remove(&source);
        self.behind.remove(&source);
        lost
    }

    /// The committed messages that the feed has not confirmed.
    pub(super) fn lag(&self, replication: &Replication) -> u64 {
        let sources = self.queued.keys().filter(|source| !self.behind.contains(source)).chain(&self.behind);
        sources.map(|source| replication.awaited(*source, self.feed)).sum()
    }

    /// The feed has a source's messages up to `cursor`.
    pub(super) fn on_stored(
        &mut self,
        replication: &mut Replication,
        source: ChannelId,
        cursor: Cursor,
        is_alone: bool,
    ) {
        replication.advance_position(source, self.feed, cursor);
        if self.queued.get(&source) == Some(&cursor) {
            self.queued.remove(&source);
        }
        if !is_alone {
            self.unsaved.insert(source);
        }
    }

    /// Gives the sources that are behind their turns while the outbox has room, and saves positions. Returns when to continue.
    pub(super) fn step(&mut self, bus: &mut Bus, replication: &Replication, outbox: &mut Outbox) -> Option<Time> {
        for _ in 0..bus.step_size() {
            let after = self.last.map_or(Bound::Unbounded, Bound::Excluded);
            let next = self.behind.range((after, Bound::Unbounded)).next().or(self.behind.first());
            let Some(&source) = next.filter(|_| outbox.has_room(bus)) else { break };
            self.last = Some(source);
            // A history that is not served is checked again when it is.
            let name = bus.catalogue.name_of(source);
            if name.and_then(|name| self.copy_page(bus, replication, outbox, (source, name))) != Some(true) {
                self.behind.remove(&source);
            }
        }
        if !self.unsaved.is_empty() && bus.now >= self.saved_at + SAVE_INTERVAL {
            self.save(bus, replication);
        }
        let continues = self.is_behind() && outbox.has_room(bus);
        if continues { Some(bus.now) } else { (!self.unsaved.is_empty()).then(|| self.saved_at + SAVE_INTERVAL) }
    }

    /// Returns whether more messages wait.
    fn copy_page(
        &mut self,
        bus: &Bus,
        replication: &Replication,
        outbox: &mut Outbox,
        (source, name): (ChannelId, &ChannelName),
    ) -> Option<bool> {
        let (committed, channel) = (replication.committed(source)?, name.as_str());
        let next = self.next(replication, source).filter(|next| next.offset < committed)?;
        let wanted = Wanted { limit: TURN_MESSAGES, ..position_of(Since::Cursor(next)) };
        let page = replication.log(source)?.page(Ticket(0), &wanted, committed, bus.now);
        let (origin, mut end) = (|cursor| Origin::Memory(source, cursor), page.before);
        if let Resume::Gap(Some(lost)) = page.resume {
            outbox.push_gap(origin(end), Source { channel, cursor: Some(end), time: bus.millis() }, lost);
        }
        for batch in batches(&page) {
            end = outbox.push_messages(bus, channel, (batch.before, batch.time), &batch.frames, origin);
        }
        self.queued.insert(source, end);
        Some(page.more)
    }

    fn save(&mut self, bus: &mut Bus, replication: &Replication) {
        self.saved_at = bus.now;
        let mut by_replica: BTreeMap<ShardAddr, Vec<(ChannelId, Cursor)>> = BTreeMap::new();
        for source in std::mem::take(&mut self.unsaved) {
            let replica = replication.replica(bus, source);
            if let Some((replica, position)) = replica.zip(replication.position(source, self.feed)) {
                by_replica.entry(replica).or_default().push((source, position));
            }
        }
        for (replica, positions) in by_replica {
            for chunk in positions.chunks(LIST_MAX) {
                bus.unicast(None, replica, FeedMessage::Positions(self.feed, chunk.to_vec()));
            }
        }
    }
}
