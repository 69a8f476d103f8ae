//! Stores how far the *consumers* of an in-memory history, its webhooks and feeds, have read. These offsets (for a feed: *positions*) are
//! replicated and moved with the history's log. A history is *served* once its primary shard has finished the handover.
//!
//! A feed gets its position just before the first message after the feed's creation, and the replica gets that position before the
//! message. Any node that has the message therefore knows that the feed may need it.

use std::ops::{Bound, RangeInclusive};

use super::Memory;
use super::retry_after::RetryAfter;
use crate::base::allowance::next_iteration;
use crate::base::boxed_map::BoxedMap;
use crate::base::cursor::Cursor;
use crate::base::id::ChannelId;
use crate::broker::bus::Bus;
use crate::broker::bus::interface::ShardAddr;
use crate::broker::history::event::{ConsumerEvent, Extent, Offset, StoreEvent};
use crate::broker::history::page::StoredBatch;
use crate::model::feed::FeedKey;
use crate::peer_message::{LinkMessage, WebhookOffset};
use crate::peer_message::{Ticket, Wanted};
use crate::webhook::Hook;
use crate::webhook::{ConsumerOffset, HookId};

fn of_channel(channel: ChannelId) -> RangeInclusive<(ChannelId, HookId)> {
    (channel, HookId(0))..=(channel, HookId(u64::MAX))
}

/// A feed's position shares the table of webhook offsets, because both have random 64-bit ids.
fn consumer(feed: FeedKey) -> HookId {
    HookId(feed.0)
}

impl Memory {
    /// Starts the history if necessary, and reports the offsets of its webhooks if it is served.
    pub(in crate::broker::store) fn list_offsets(&mut self, bus: &mut Bus, channel: ChannelId, ticket: Ticket) {
        self.request_queue(bus, channel);
        if self.committed(channel).is_some() {
            let offsets = self.webhook_offsets(bus, channel);
            bus.report_store(StoreEvent::Consumer(channel, ConsumerEvent::Offsets(ticket, offsets)));
        }
    }

    pub(in crate::broker::store) fn webhook_offsets(&self, bus: &Bus, channel: ChannelId) -> BoxedMap<HookId, Offset> {
        let offset = |(id, hook): (HookId, &Hook)| {
            let wait =
                self.retry_afters.get(channel, id).filter(|wait| wait.version == hook.version && wait.until > bus.now);
            let wait = wait.map(|wait| (wait.until, wait.status));
            (id, Offset { consumer_offset: self.offsets.get(&(channel, id)).copied(), wait })
        };
        bus.catalogue.hooks().of(channel).map(offset).collect()
    }

    pub(in crate::broker::store) fn read_next(
        &self,
        bus: &mut Bus,
        (channel, consumer): (ChannelId, HookId),
        ticket: Ticket,
        wanted: Wanted,
    ) {
        if let Some((committed, log)) = self.committed(channel).zip(self.log(channel)) {
            let page = Box::new(log.capped_page(ticket, &wanted, committed, bus.now));
            bus.report_store(StoreEvent::Consumer(channel, ConsumerEvent::Page(consumer, page)));
        }
    }

    /// The offset counts as stored once the replica has it.
    pub(in crate::broker::store) fn store_offset(
        &mut self,
        bus: &mut Bus,
        (channel, hook): (ChannelId, HookId),
        ticket: Ticket,
        offset: Offset,
    ) {
        let replica = self.replica(bus, channel);
        if let Some((until, status)) = offset.wait {
            let version = bus.catalogue.hooks().get(channel, hook).map_or(0, |hook| hook.version);
            self.retry_afters.set(bus, replica, channel, hook, RetryAfter { version, until, status });
        }
        self.offsets.extend(offset.consumer_offset.map(|consumer_offset| ((channel, hook), consumer_offset)));
        match replica.zip(offset.consumer_offset) {
            Some((to, consumer_offset)) => bus.send(LinkMessage::ReplicateOffset {
                to,
                primary: bus.addr(),
                channel,
                epoch: bus.epoch(),
                consumer_offset: WebhookOffset { hook, consumer_offset },
            }),
            None => bus.report_store(StoreEvent::Consumer(channel, ConsumerEvent::OffsetStored(hook, ticket))),
        }
    }

    /// An update of a webhook restarts the day of failures after which it is disabled. The primary and the replica both apply this.
    pub(in crate::broker::store) fn forget_failures(&mut self, channel: ChannelId, consumer: HookId) {
        if let Some(consumer_offset) = self.offsets.get_mut(&(channel, consumer)) {
            consumer_offset.failing_since = 0;
        }
    }

    pub(in crate::broker::store) fn query_extent(
        &mut self,
        bus: &mut Bus,
        channel: ChannelId,
        to: ShardAddr,
        ticket: Ticket,
    ) {
        let epoch = bus.epoch();
        if let Some(queue) = self.request_queue(bus, channel) {
            return queue.push(LinkMessage::QueryHooks { channel, epoch, from: to, ticket });
        }
        let extent = self.log(channel).map(|log| (log.first(), log.at(self.committed(channel).unwrap_or(0))));
        bus.report_store(StoreEvent::Consumer(channel, ConsumerEvent::Extent(to, ticket, extent.map(Extent::new))));
    }

    /// Messages may have been committed.
    pub(super) fn report_to_webhooks(&self, bus: &mut Bus, channel: ChannelId) {
        if bus.catalogue.hooks().of(channel).next().is_some() {
            let committed = self.committed(channel).unwrap_or(0);
            bus.report_store(StoreEvent::Consumer(channel, ConsumerEvent::Advanced(committed)));
        }
    }

    pub(in crate::broker::store) fn remove_offset(&mut self, channel: ChannelId, consumer: HookId) {
        self.retry_afters.remove(channel, consumer);
        self.offsets.remove(&(channel, consumer));
    }

    pub(super) fn remove_offsets(&mut self, channel: ChannelId) {
        self.offsets.extract_if(of_channel(channel), |_, _| true).for_each(drop);
    }

    /// Handles `LinkMessage::Offsets`, which precedes a log.
    pub(in crate::broker::store) fn replace_offsets(&mut self, channel: ChannelId, offsets: Vec<WebhookOffset>) {
        self.remove_offsets(channel);
        self.offsets.extend(
            offsets.into_iter().map(|WebhookOffset { hook, consumer_offset }| ((channel, hook), consumer_offset)),
        );
    }

    /// The offsets to send with a log. `None` if the history has no consumers.
    pub(super) fn offsets_to_send(&self, bus: &Bus, channel: ChannelId) -> Option<Vec<WebhookOffset>> {
        let hooks = bus.catalogue.hooks();
        let feeds = bus.catalogue.feeds();
        let offsets = self
            .offsets
            .range(of_channel(channel))
            .map(|((_, hook), consumer_offset)| WebhookOffset { hook: *hook, consumer_offset: *consumer_offset });
        let exists =
            |entry: &WebhookOffset| hooks.get(channel, entry.hook).is_some() || feeds.has(FeedKey(entry.hook.0));
        has_consumers(bus, channel).then(|| offsets.filter(exists).collect())
    }

    /// The position up to which a feed has the messages of this shard's log.
    pub(in crate::broker::store) fn position(&self, channel: ChannelId, feed: FeedKey) -> Option<Cursor> {
        let (at, log) = (self.offsets.get(&(channel, consumer(feed)))?.at, self.log(channel)?);
        // A history that was reset since has only messages that the feed needs.
        Some(if at.log_id == log.log_id { at } else { log.at(0) })
    }

    /// The committed messages of a served history that a feed does not have.
    pub(in crate::broker::store) fn awaited(&self, channel: ChannelId, feed: FeedKey) -> u64 {
        let ends = self.committed(channel).zip(self.position(channel, feed));
        ends.map_or(0, |(committed, position)| committed.saturating_sub(position.offset))
    }

    pub(in crate::broker::store) fn advance_position(&mut self, channel: ChannelId, feed: FeedKey, at: Cursor) {
        let log = self.histories.log(channel).filter(|log| log.log_id == at.log_id);
        if let Some(offset) = log.and_then(|_| self.offsets.get_mut(&(channel, consumer(feed)))) {
            offset.at = if offset.at.log_id == at.log_id { offset.at.max(at) } else { at };
        }
    }

    /// Whether a history stores messages that wait for one of these feeds, or may do so because its log is on its way here.
    pub(in crate::broker::store) fn is_awaited(
        &mut self,
        bus: &mut Bus,
        channel: ChannelId,
        feeds: &[FeedKey],
    ) -> bool {
        self.request_queue(bus, channel);
        self.committed(channel).zip(self.log(channel)).is_none_or(|(committed, log)| {
            log.first() <= committed && feeds.iter().any(|feed| self.awaited(channel, *feed) > 0)
        })
    }

    /// Removes a deleted feed's positions, in steps.
    pub(in crate::broker::store) fn remove_positions(&mut self, bus: &mut Bus, feed: FeedKey) {
        self.deleted_feeds.push_back((feed, None));
        self.schedule(bus, next_iteration(bus.now));
    }

    pub(super) fn continue_removing_positions(&mut self, bus: &mut Bus) {
        for _ in 0..bus.step_size() {
            let Some((feed, after)) = self.deleted_feeds.front_mut() else { return };
            let start = after.map_or(Bound::Unbounded, |channel| Bound::Excluded((channel, HookId(u64::MAX))));
            *after = self.offsets.range((start, Bound::Unbounded)).next().map(|((channel, _), _)| *channel);
            match *after {
                Some(channel) => _ = self.offsets.remove(&(channel, consumer(*feed))),
                None => _ = self.deleted_feeds.pop_front(),
            }
        }
        self.schedule(bus, next_iteration(bus.now));
    }

    /// At the primary, before a batch is appended at `end`: gives each feed a position if it has none.
    pub(super) fn start_feeds(&mut self, bus: &mut Bus, channel: ChannelId, end: Cursor) {
        let catalogue = bus.catalogue;
        for (_, feed) in catalogue.feeds_of(channel).filter(|(_, feed)| feed.events.message) {
            let hook = consumer(feed.key);
            if self.offsets.contains_key(&(channel, hook)) {
                continue;
            }

            let consumer_offset = ConsumerOffset { turn: 0, at: end, next: None, failing_since: 0 };
            self.offsets.insert((channel, hook), consumer_offset);
            // After a failover, the feed continues from the replica's position.
            if let Some(to) = self.replica(bus, channel) {
                bus.send(LinkMessage::ReplicateOffset {
                    to,
                    primary: bus.addr(),
                    channel,
                    epoch: bus.epoch(),
                    consumer_offset: WebhookOffset { hook, consumer_offset },
                });
            }
        }
    }

    /// Passes the committed batch after offset `before` to the feeds. Retention may remove it before they could read the log.
    pub(super) fn offer_to_feeds(&self, bus: &mut Bus, channel: ChannelId, before: u64) {
        let log = self.offsets.range(of_channel(channel)).next().and_then(|_| self.log(channel));
        if let Some((log, batch)) = log.and_then(|log| Some((log, log.batches_after(before).next()?))) {
            let batch = StoredBatch {
                before: log.at(before),
                time: batch.time,
                from: batch.from,
                frames: batch.frames.clone(),
            };
            bus.report_store(StoreEvent::Committed(channel, batch));
        }
    }
}

pub(super) fn has_consumers(bus: &Bus, channel: ChannelId) -> bool {
    bus.catalogue.hooks().of(channel).next().is_some() || bus.catalogue.feeds_of(channel).next().is_some()
}
