//! The offsets of a history's consumers, which are its webhooks and its feeds. They are stored and moved with each log.
//!
//! A feed gets its position just before the first message after the feed's creation, and the replica gets that position before the
//! message. Whoever has the message therefore knows that the feed may need it.

use std::ops::{Bound, RangeInclusive};

use super::Replication;
use crate::base::cursor::Cursor;
use crate::base::id::ChannelId;
use crate::broker::bus::{Bus, Deferred};
use crate::broker::history::page::StoredBatch;
use crate::model::feed::FeedKey;
use crate::peer_message::{Mail, MarkAt};
use crate::webhook::{HookId, Mark};

fn of_channel(channel: ChannelId) -> RangeInclusive<(ChannelId, HookId)> {
    (channel, HookId(0))..=(channel, HookId(u64::MAX))
}

/// Feeds and webhooks have random ids of the same size.
fn consumer(feed: FeedKey) -> HookId {
    HookId(feed.0)
}

impl Replication {
    pub(in crate::broker) fn offset(&self, channel: ChannelId, consumer: HookId) -> Option<Mark> {
        self.offsets.get(&(channel, consumer)).copied()
    }

    pub(in crate::broker) fn set_offset(&mut self, channel: ChannelId, consumer: HookId, offset: Mark) {
        self.offsets.insert((channel, consumer), offset);
    }

    pub(in crate::broker) fn remove_offset(&mut self, channel: ChannelId, consumer: HookId) {
        self.retry_afters.remove(channel, consumer);
        self.offsets.remove(&(channel, consumer));
    }

    pub(super) fn remove_offsets(&mut self, channel: ChannelId) {
        self.offsets.extract_if(of_channel(channel), |_, _| true).for_each(drop);
    }

    /// Handles `Mail::Marks`, which precedes a log.
    pub(in crate::broker) fn replace_offsets(&mut self, channel: ChannelId, offsets: Vec<MarkAt>) {
        self.remove_offsets(channel);
        self.offsets.extend(offsets.into_iter().map(|MarkAt { hook, mark }| ((channel, hook), mark)));
    }

    /// The offsets to send with a log. `None` if the history has no consumers.
    pub(super) fn offsets_to_send(&self, bus: &Bus, channel: ChannelId) -> Option<Vec<MarkAt>> {
        let (hooks, feeds) = (bus.catalogue.hooks(), bus.catalogue.feeds());
        let offsets =
            self.offsets.range(of_channel(channel)).map(|((_, hook), mark)| MarkAt { hook: *hook, mark: *mark });
        let exists = |it: &MarkAt| hooks.get(channel, it.hook).is_some() || feeds.has(FeedKey(it.hook.0));
        has_consumers(bus, channel).then(|| offsets.filter(exists).filter(|_| !mutant!(ForgetsMarks)).collect())
    }

    /// The position up to which a feed has the messages of this shard's log.
    pub(in crate::broker) fn position(&self, channel: ChannelId, feed: FeedKey) -> Option<Cursor> {
        let (at, log) = (self.offset(channel, consumer(feed))?.at, self.log(channel)?);
        // A history that was reset since has only messages that the feed needs.
        Some(if at.edition == log.edition { at } else { log.at(0) })
    }

    /// The committed messages of a served history that a feed does not have.
    pub(in crate::broker) fn awaited(&self, channel: ChannelId, feed: FeedKey) -> u64 {
        let ends = self.committed(channel).zip(self.position(channel, feed));
        ends.map_or(0, |(committed, position)| committed.saturating_sub(position.offset))
    }

    pub(in crate::broker) fn advance_position(&mut self, channel: ChannelId, feed: FeedKey, at: Cursor) {
        let log = self.histories.copy(channel).filter(|log| log.edition == at.edition);
        if let Some(offset) = log.and_then(|_| self.offsets.get_mut(&(channel, consumer(feed)))) {
            offset.at = if offset.at.edition == at.edition { offset.at.max(at) } else { at };
        }
    }

    /// Removes a deleted feed's positions in up to `count` channels after one. Returns the last of them, unless none was left.
    pub(in crate::broker) fn remove_positions(
        &mut self,
        feed: FeedKey,
        mut after: Option<ChannelId>,
        count: usize,
    ) -> Option<ChannelId> {
        for _ in 0..count {
            let start = after.map_or(Bound::Unbounded, |channel| Bound::Excluded((channel, HookId(u64::MAX))));
            let (&(channel, _), _) = self.offsets.range((start, Bound::Unbounded)).next()?;
            self.offsets.remove(&(channel, consumer(feed)));
            after = Some(channel);
        }
        after
    }

    /// At the primary, before a batch is appended at `end`: gives each feed a position if it has none.
    pub(super) fn start_feeds(&mut self, bus: &mut Bus, channel: ChannelId, end: Cursor) {
        let catalogue = bus.catalogue;
        for (_, feed) in catalogue.feeds_of(channel).filter(|(_, feed)| feed.events.message) {
            let (hook, mark) = (consumer(feed.key), Mark { turn: 0, at: end, next: None, failing_since: 0 });
            if self.offsets.contains_key(&(channel, hook)) {
                continue;
            }
            self.set_offset(channel, hook, mark);
            if let Some(to) = self.replica(bus, channel).filter(|_| !mutant!(KeepsPositionFromReplica)) {
                bus.send(Mail::Mark { to, home: bus.addr(), channel, epoch: bus.epoch(), mark: MarkAt { hook, mark } });
            }
        }
    }

    /// Passes the committed batch after offset `before` to the feeds. Retention may remove it before they could read the log.
    pub(super) fn offer_to_feeds(&self, bus: &mut Bus, channel: ChannelId, before: u64) {
        let log = self.offsets.range(of_channel(channel)).next().and_then(|_| self.log(channel));
        if let Some((log, batch)) = log.and_then(|log| Some((log, log.runs_behind(before).next()?))) {
            let batch = StoredBatch {
                before: log.at(before),
                time: batch.time,
                from: batch.from,
                frames: batch.frames.clone(),
            };
            bus.defer(Deferred::SourceCommitted(channel, Box::new(batch)));
        }
    }
}

pub(super) fn has_consumers(bus: &Bus, channel: ChannelId) -> bool {
    bus.catalogue.hooks().of(channel).next().is_some() || bus.catalogue.feeds_of(channel).next().is_some()
}
