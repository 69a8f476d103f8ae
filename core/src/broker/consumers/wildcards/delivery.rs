//! Delivers the messages and events of wildcard subscriptions to the protocol adapters, with a work budget per event loop iteration.
//!
//! The work of a delivery grows with the subscribers, and one input can match thousands of channels. Once an iteration has used
//! its budget, everything waits in the backlog. A later iteration combines the waiting items of one pattern, so that the result is encoded
//! once and takes one write per subscriber.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use smallvec::SmallVec;

use super::backlog::Entry;
use super::{Status, Subscriber, Wildcards};
use crate::base::id::ConnId;
use crate::base::name::ChannelName;
use crate::base::time::Time;
use crate::broker::bus::Bus;
use crate::broker::bus::interface::{
    Key, MatchedBatch, MatchedContent, MatchedItem, Notification, Publication, Tag, WildcardEvent,
};
use crate::codec::frame;
use crate::peer_message::NodeCommand;
use crate::peer_message::wildcards::WildcardCommand;
use crate::telemetry::metrics::Counter;

/// The work of one write to a subscriber, measured in bytes.
const WRITE_COST: usize = 512;
/// About what an encoded message or event has apart from its payload and its names.
const ENVELOPE_BYTES: usize = 96;

/// The most items that are batched before a flush. An adapter remembers the publishers of many more items than this.
const GATHERED_MAX: usize = 256;

/// The items that wait for the end of the current input, by pattern.
#[derive(Debug, Default)]
pub(super) struct Gathered {
    items: BTreeMap<ChannelName, Vec<MatchedItem>>,
    count: usize,
}

/// The work that the deliveries of one iteration have done, measured in bytes written.
#[derive(Debug, Default)]
pub(super) struct Work {
    iteration: Time,
    spent: usize,
}

impl Work {
    /// Whether this iteration has budget left. The budget is 8 MiB, or a single delivery with the simulators' smallest step size.
    fn is_left(&self, bus: &Bus) -> bool {
        bus.now != self.iteration || self.spent < 2 * bus.step_size().pow(2)
    }

    fn spend(&mut self, now: Time, bytes: usize) {
        let before = if now == self.iteration { self.spent } else { 0 };
        *self = Work { iteration: now, spent: before.saturating_add(bytes) };
    }
}

fn messages(item: &MatchedItem) -> usize {
    match &item.content {
        MatchedContent::Messages(_, batch) => frame::count(&batch.frames),
        MatchedContent::Removed(_) => 0,
    }
}

/// About how many bytes a subscriber is sent for an item.
fn encoded_bytes(pattern: &ChannelName, item: &MatchedItem) -> usize {
    let envelope = ENVELOPE_BYTES + pattern.as_str().len() + item.name.as_str().len();
    match &item.content {
        MatchedContent::Messages(_, batch) => batch.frames.len() + messages(item) * envelope,
        MatchedContent::Removed(_) => envelope,
    }
}

impl Wildcards {
    /// Delivers an item to the subscribers of all patterns that match its name.
    pub(super) fn deliver(&mut self, bus: &mut Bus, item: &MatchedItem) {
        let mut patterns = SmallVec::<_, 2>::new();
        bus.router.wildcards.for_each_match(&item.name, |interest| {
            patterns.extend(self.patterns.contains(&interest.pattern).then(|| interest.pattern.clone()));
        });
        for pattern in patterns {
            if self.backlog.is_empty() && self.work.is_left(bus) {
                self.gather(bus, pattern, item);
                continue;
            }
            self.flush(bus);
            if self.backlog.is_overflowing(bus) {
                self.drop_backlog(bus);
            }
            if let MatchedContent::Messages(Some(Publication::Key(publisher)), _) = item.content
                && let Some(key) = self.patterns.keys(&pattern).next()
                && let Some(&Subscriber { adapter, .. }) = self.subscribers.get(&key)
            {
                bus.notify(Tag { adapter, key }, Notification::MatchedWaits(publisher, self.backlog.end()));
            }
            self.backlog.push(bus, Entry::Matched(pattern, item.clone()));
            self.schedule(bus);
        }
    }

    /// While this shard has further messages for itself, as after a read with many publishes, the items of a pattern share a write.
    fn gather(&mut self, bus: &mut Bus, pattern: ChannelName, item: &MatchedItem) {
        let last = self.gathered.items.get(&pattern).and_then(|items| items.last());
        self.spend(bus.now, &pattern, item, last.is_none_or(|last| !last.shares_write_with(item)));
        if self.gathered.count == 0 {
            if bus.router.inbox.is_empty() {
                return self.emit_matched(bus, pattern, Arc::new([item.clone()]));
            }
            bus.router.inbox.push_back(NodeCommand::Wildcards(WildcardCommand::Flush).into());
        }
        self.gathered.items.entry(pattern).or_default().push(item.clone());
        self.gathered.count += 1;
        if self.gathered.count >= GATHERED_MAX {
            self.flush(bus);
        }
    }

    /// Delivers what is gathered. It must precede every other notification.
    pub(super) fn flush(&mut self, bus: &mut Bus) {
        for (pattern, items) in std::mem::take(&mut self.gathered).items {
            self.emit_matched(bus, pattern, items.into());
        }
    }

    pub(in crate::broker) fn set_publisher(&mut self, position: u64, conn: ConnId) {
        self.backlog.set_publisher(position, conn);
    }

    /// Reports an event to one subscriber, after everything that waits for it. Call [`Wildcards::schedule`] afterwards.
    pub(super) fn report(&mut self, bus: &mut Bus, key: Key, event: WildcardEvent) {
        let Some(restarts) = self.subscribers.get(&key).map(|subscriber| subscriber.restarts) else { return };
        if self.backlog.is_empty() {
            self.emit_event(bus, key, event);
        } else {
            self.backlog.push(bus, Entry::Event(key, restarts, event));
        }
    }

    /// Delivers as much of the backlog as this iteration allows.
    pub(super) fn continue_backlog(&mut self, bus: &mut Bus) {
        let mut joined: BTreeMap<ChannelName, Vec<MatchedItem>> = BTreeMap::new();
        while self.work.is_left(bus)
            && let Some(entry) = self.backlog.pop()
        {
            let bytes = entry.frame_bytes();
            match entry {
                Entry::Matched(pattern, item) => {
                    let last = joined.get(&pattern).and_then(|items| items.last());
                    self.spend(bus.now, &pattern, &item, last.is_none_or(|last| !last.shares_write_with(&item)));
                    joined.entry(pattern).or_default().push(item);
                }
                Entry::Event(key, restarts, event) => {
                    self.work.spend(bus.now, WRITE_COST + bytes);
                    let Some(subscriber) = self.subscribers.get(&key) else { continue };
                    // The adapter has reported a gap since, which the snapshot does not cover.
                    let is_stale = restarts != subscriber.restarts && matches!(event, WildcardEvent::Synced { .. });
                    if let Some((pattern, items)) = joined.remove_entry(&subscriber.pattern) {
                        self.emit_matched(bus, pattern, items.into());
                    }
                    if !is_stale {
                        self.emit_event(bus, key, event);
                    }
                }
            }
        }
        for (pattern, items) in joined {
            self.emit_matched(bus, pattern, items.into());
        }
        self.backlog.release(bus);
    }

    fn spend(&mut self, now: Time, pattern: &ChannelName, item: &MatchedItem, is_new_write: bool) {
        let each = encoded_bytes(pattern, item) + if is_new_write { WRITE_COST } else { 0 };
        self.work.spend(now, WRITE_COST + each.saturating_mul(self.patterns.subscriber_count(pattern)));
    }

    fn emit_matched(&self, bus: &mut Bus, pattern: ChannelName, items: Arc<[MatchedItem]>) {
        let open = self.patterns.keys(&pattern).filter_map(|key| {
            let subscriber = self.subscribers.get(&key).filter(|subscriber| subscriber.is_open)?;
            Some(Tag { adapter: subscriber.adapter, key })
        });
        for tags in open.collect::<Vec<_>>().chunk_by(|one, next| one.adapter == next.adapter) {
            let Some(first) = tags.first() else { continue };
            let recipients = tags.iter().map(|tag| tag.key).collect();
            let matched = MatchedBatch { pattern: pattern.clone(), items: Arc::clone(&items), recipients };
            bus.notify(*first, Notification::Matched(Box::new(matched)));
        }
    }

    fn emit_event(&mut self, bus: &mut Bus, key: Key, event: WildcardEvent) {
        self.flush(bus);
        if let Some(subscriber) = self.subscribers.get_mut(&key) {
            subscriber.is_open |= matches!(event, WildcardEvent::Open);
            bus.notify(Tag { adapter: subscriber.adapter, key }, Notification::Wildcard(event));
        }
    }

    /// Drops what waits. The subscribers that it was for get a gap.
    #[cold]
    fn drop_backlog(&mut self, bus: &mut Bus) {
        let mut patterns = BTreeSet::new();
        let mut keys = Vec::new();
        let mut opened = Vec::new();
        let mut dropped = 0;
        while let Some(entry) = self.backlog.pop() {
            match entry {
                Entry::Matched(pattern, item) => {
                    dropped += messages(&item) * self.patterns.subscriber_count(&pattern);
                    patterns.insert(pattern);
                }
                Entry::Event(key, _, WildcardEvent::Open) => opened.push(key),
                Entry::Event(key, ..) => keys.push(key),
            }
        }
        self.backlog.release(bus);
        bus.metrics().increase(Counter::WildcardMessagesDropped, dropped as u64);
        for key in opened {
            self.emit_event(bus, key, WildcardEvent::Open);
        }
        keys.extend(patterns.iter().flat_map(|pattern| self.patterns.keys(pattern)));
        for key in keys {
            if let Some(subscriber) =
                self.subscribers.get_mut(&key).filter(|subscriber| subscriber.status == Status::Connected)
            {
                subscriber.status = Status::Interrupted;
                self.snapshots.suspend(key);
                self.to_connect.insert(key);
            }
        }
    }
}
