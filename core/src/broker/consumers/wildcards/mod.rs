//! Wildcard subscriptions: one subscription to all pub-sub channels whose names match a pattern (ADR 24).
//!
//! No state exists per channel. Each node has a table of the cluster's patterns, which starts empty in every epoch. A subscriber is
//! *connected* while every shard has its pattern and the store watches its namespace. It gets
//! `Open` when it is first connected, and `Gap` each further time, so a gap always comes after the messages that were lost.
//!
//! | Module | Contents |
//! |---|---|
//! | `patterns` | this shard's patterns, and their announcement |
//! | `versions` | on shard 0: the node's table |
//! | `delivery`, `backlog` | passes messages and events to the adapters, in bounded steps |
//! | `snapshots`, `walk` | the latest message of each matching history |
//! | `broker/directory/forwarding` | on the publisher's side: passes on the batches that match |

mod backlog;
mod delivery;
mod patterns;
mod snapshots;
mod versions;
mod walk;

use std::collections::BTreeSet;
use std::time::Duration;

use crate::base::allowance::next_iteration;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{ChannelId, FIRST_SHARD, ShardId};
use crate::base::name::{ChannelName, SEPARATOR};
use crate::base::time::{Time, earlier};
use crate::broker::bus::interface::{
    AdapterId, Batch, Key, MatchedContent, MatchedItem, Notification, Publication, ShardAddr, Tag, WildcardEvent,
    WildcardRefusal,
};
use crate::broker::bus::{Bus, Timer};
use crate::broker::directory::forwarding;
use crate::broker::history::event::WatchEvent;
use crate::broker::history::page::StoredBatch;
use crate::broker::history::stream_end::take_end_of_batch;
use crate::broker::store::HistoryStore;
use crate::client_memory::Charge;
use crate::model::wildcard_table::WildcardTable;
use crate::peer_message::wildcards::{Matched, Origin, WildcardCommand, WildcardMessage};
use crate::peer_message::{NodeCommand, PeerId};
use backlog::Backlog;
use delivery::Work;
use patterns::Patterns;
use snapshots::Snapshots;
use versions::Versions;

/// The most distinct patterns of a node's clients.
const PATTERNS_MAX: usize = 100_000;
/// The approximate memory of a subscription, and what each segment of its pattern adds to the table.
const SUBSCRIPTION_BYTES: usize = 768;
const SEGMENT_BYTES: usize = 256;
/// After a change of the live nodes, the snapshots start at random within this many milliseconds.
const SNAPSHOT_SPREAD_MS: u64 = 5_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Status {
    Pending,
    Connected,
    /// The subscription may be missing messages.
    Interrupted,
}

#[derive(Debug)]
struct Subscriber {
    adapter: AdapterId,
    pattern: ChannelName,
    /// `maxSnapshot`, if it wants snapshots.
    snapshot: Option<u64>,
    status: Status,
    /// Whether `Open` has left the backlog.
    is_open: bool,
    /// How often its adapter has restarted the snapshot.
    restarts: u32,
    _charge: Charge,
}

/// The wildcard subscriptions of one shard.
#[derive(Debug, Default)]
pub(in crate::broker) struct Wildcards {
    subscribers: BoxedMap<Key, Subscriber>,
    patterns: Patterns,
    /// The number of subscribers in each namespace.
    namespaces: BoxedMap<String, usize>,
    /// Subscribers that may have become connected.
    to_connect: BTreeSet<Key>,
    snapshots: Snapshots,
    versions: Versions,
    gathered: delivery::Gathered,
    backlog: Backlog,
    work: Work,
    timer: Option<Time>,
}

impl Wildcards {
    pub(in crate::broker) fn len(&self) -> usize {
        self.subscribers.len()
    }

    // Subscribers.

    pub(in crate::broker) fn subscribe(
        &mut self,
        bus: &mut Bus,
        store: &mut HistoryStore,
        adapter: AdapterId,
        pattern: &ChannelName,
        snapshot: Option<u64>,
    ) -> Result<Key, WildcardRefusal> {
        let is_new = !self.patterns.contains(pattern) && !bus.router.wildcards.is_own(pattern);
        if is_new && bus.router.wildcards.own_len().max(self.patterns.len()) >= PATTERNS_MAX {
            return Err(WildcardRefusal::TooManyPatterns);
        }
        let bytes = SUBSCRIPTION_BYTES + SEGMENT_BYTES * pattern.as_str().split(SEPARATOR).count();
        if !bus.env.memory.has_room_for_subscriptions(bytes) {
            return Err(WildcardRefusal::MemoryExhausted);
        }
        let charge = bus.env.memory.try_charge(bytes).map_err(|_| WildcardRefusal::MemoryExhausted)?;
        let key = Key::of(bus.next_client());
        let subscriber = Subscriber {
            adapter,
            pattern: pattern.clone(),
            snapshot,
            status: Status::Pending,
            is_open: false,
            restarts: 0,
            _charge: charge,
        };
        self.subscribers.insert(key, subscriber);
        self.patterns.add(pattern, key);
        *self.namespaces.entry(pattern.namespace().to_owned()).or_default() += 1;
        store.watch(bus, pattern.namespace());
        self.to_connect.insert(key);
        self.schedule(bus);
        Ok(key)
    }

    pub(in crate::broker) fn unsubscribe(&mut self, bus: &mut Bus, store: &mut HistoryStore, key: Key) {
        let Some(Subscriber { pattern, .. }) = self.subscribers.remove(&key) else { return };
        self.patterns.remove(&pattern, key);
        self.to_connect.remove(&key);
        self.snapshots.remove(key);
        match self.namespaces.get_mut(pattern.namespace()) {
            Some(count @ 2..) => *count -= 1,
            _ => {
                self.namespaces.remove(pattern.namespace());
                store.unwatch(bus, pattern.namespace());
            }
        }

        self.schedule(bus);
    }

    /// The adapter has dropped messages of a subscriber. One that is interrupted gets its snapshot after the next `Gap`.
    pub(in crate::broker) fn restart_snapshot(&mut self, bus: &mut Bus, key: Key) {
        let Some(subscriber) = self.subscribers.get_mut(&key) else { return };
        subscriber.restarts = subscriber.restarts.wrapping_add(1);
        if let Some(names_max) = subscriber.snapshot {
            let tag = Tag { adapter: subscriber.adapter, key };
            self.snapshots.start(bus, tag, &subscriber.pattern, names_max, bus.now);
        }
    }

    pub(in crate::broker) fn continue_snapshot(&mut self, bus: &mut Bus, key: Key) {
        if self.subscribers.get(&key).is_some_and(|subscriber| subscriber.status == Status::Connected) {
            self.snapshots.request_step(bus.now, key);
            self.schedule(bus);
        }
    }

    fn interrupt(&mut self, is_affected: impl Fn(&str) -> bool) {
        for (key, subscriber) in &mut self.subscribers {
            if subscriber.status == Status::Connected && is_affected(subscriber.pattern.namespace()) {
                subscriber.status = Status::Interrupted;
                self.snapshots.suspend(*key);
            }
        }
    }

    fn connect(&mut self, bus: &mut Bus, store: &HistoryStore, key: Key) {
        let Some(subscriber) =
            self.subscribers.get_mut(&key).filter(|subscriber| subscriber.status != Status::Connected)
        else {
            return;
        };
        if !store.is_watching(subscriber.pattern.namespace()) || !self.patterns.is_known(&subscriber.pattern) {
            return;
        }

        let (event, delay) = match std::mem::replace(&mut subscriber.status, Status::Connected) {
            Status::Pending => (WildcardEvent::Open, 0),
            _ if bus.members().live_count() == 1 => (WildcardEvent::Gap, 0),
            _ => (WildcardEvent::Gap, bus.env.random.below(SNAPSHOT_SPREAD_MS)),
        };
        let tag = Tag { adapter: subscriber.adapter, key };
        if let Some(names_max) = subscriber.snapshot {
            self.snapshots.start(bus, tag, &subscriber.pattern, names_max, bus.now + Duration::from_millis(delay));
        }
        self.report(bus, key, event);
    }

    // The timer.

    /// Sets the timer if there is work.
    fn schedule(&mut self, bus: &mut Bus) {
        for (key, event) in self.snapshots.take_events() {
            self.report(bus, key, event);
        }
        let has_work = self.patterns.can_announce() || !self.to_connect.is_empty();
        let at =
            if bus.is_epoch_open() { earlier(has_work.then_some(bus.now), self.snapshots.deadline()) } else { None };
        let at = earlier(at, (!self.backlog.is_empty()).then_some(bus.now));
        let at = earlier(self.timer, at.map(|at| at.max(next_iteration(bus.now))));
        if at != self.timer {
            bus.set_timer(&mut self.timer, Timer::Wildcards, at);
        }
    }

    pub(in crate::broker) fn on_timer(&mut self, bus: &mut Bus, store: &mut HistoryStore) {
        self.timer = None;
        self.continue_backlog(bus);
        if !bus.is_epoch_open() {
            return self.schedule(bus);
        }
        self.patterns.announce(bus);
        for _ in 0..bus.step_size() {
            let Some(key) = self.to_connect.pop_first() else { break };
            self.connect(bus, store, key);
        }
        if backlog::full_window(bus).is_none() {
            self.snapshots.start_steps(bus, store);
        }
        self.schedule(bus);
    }

    // The cluster and the catalogue.

    /// The live nodes have changed, or this node was evicted.
    pub(in crate::broker) fn on_epoch_ended(&mut self, bus: &mut Bus) {
        bus.router.wildcards = WildcardTable::default();
        self.versions = Versions::default();
        self.patterns.restart();
        self.interrupt(|_| true);
    }

    /// An epoch is open, so the patterns can be announced.
    pub(in crate::broker) fn resume(&mut self, bus: &mut Bus) {
        self.schedule(bus);
    }

    /// Makes the adapters close the subscribers of some patterns.
    fn close(&self, bus: &mut Bus, is_affected: impl Fn(&ChannelName) -> bool) {
        for (&key, subscriber) in self.subscribers.iter().filter(|(_, subscriber)| is_affected(&subscriber.pattern)) {
            bus.notify(Tag { adapter: subscriber.adapter, key }, Notification::Wildcard(WildcardEvent::Unsupported));
        }
    }

    /// A namespace has a new channel, which may be in another store than the others.
    pub(in crate::broker) fn on_channel_created(&self, bus: &mut Bus, store: &mut HistoryStore, namespace: &str) {
        if self.namespaces.contains_key(namespace) {
            store.watch(bus, namespace);
        }
    }

    /// A channel's history is gone. It has an id if the channel has left the catalogue with it.
    pub(in crate::broker) fn on_channel_removed(
        &mut self,
        bus: &mut Bus,
        channel: Option<ChannelId>,
        name: &ChannelName,
    ) {
        if !self.subscribers.is_empty() {
            self.deliver(bus, &MatchedItem { name: name.clone(), content: MatchedContent::Removed(channel) });
        }
    }

    // Messages.

    fn deliver_batch(&mut self, bus: &mut Bus, name: &ChannelName, publisher: Option<Publication>, mut batch: Batch) {
        if batch.before.is_some() && take_end_of_batch(&mut batch.frames) && batch.frames.is_empty() {
            return;
        }
        self.deliver(bus, &MatchedItem { name: name.clone(), content: MatchedContent::Messages(publisher, batch) });
    }

    fn deliver_committed(&mut self, bus: &mut Bus, name: &ChannelName, batch: StoredBatch) {
        let StoredBatch { before, time, from, frames } = batch;
        let publisher = ((from.session, from.shard) == bus.addr()).then(|| Publication::Key(Key::of(from)));
        self.deliver_batch(bus, name, publisher, Batch { frames, before: Some(before), time, is_repeated: false });
    }

    fn on_batch(&mut self, bus: &mut Bus, Matched { name, origin, time, frames }: Matched) {
        match origin {
            Origin::Live(publisher) => {
                let publisher = publisher.filter(|(shard, _)| *shard == bus.shard());
                let batch = Batch { frames, before: None, time, is_repeated: false };
                self.deliver_batch(bus, &name, publisher.map(|(_, conn)| Publication::Connection(conn)), batch);
            }
            // It could arrive after a later message from the next primary.
            Origin::Committed { epoch, .. } if epoch != bus.epoch() => {}
            Origin::Committed { channel, before, from, .. } => {
                // A batch must not arrive after the removal of its channel has been reported.
                if bus.catalogue.name_of(channel) == Some(&name) {
                    self.deliver_committed(bus, &name, StoredBatch { before, time, from, frames });
                }
            }
        }
    }

    /// Returns a peer whose window is full, if the message was passed on or has to wait.
    pub(in crate::broker) fn on_message(
        &mut self,
        bus: &mut Bus,
        from: ShardAddr,
        message: WildcardMessage,
    ) -> Option<PeerId> {
        match message {
            WildcardMessage::Batch(batch) => {
                let (node, _) = from;
                let full = if node == bus.node_session() { None } else { forwarding::pass_to_siblings(bus, &batch) };
                self.on_batch(bus, *batch);
                return full.or_else(|| backlog::full_window(bus));
            }
            // The sender starts over in the next epoch.
            WildcardMessage::Announce(epoch, ..) if epoch != bus.epoch() => {}
            WildcardMessage::Announce(_, ticket, changes) => self.versions.on_announce(bus, from, ticket, &changes),
            WildcardMessage::Announced(ticket) => self.to_connect.extend(self.patterns.on_announced(ticket)),
            WildcardMessage::Read(..) | WildcardMessage::Values(..) => debug_assert!(false, "it is for the store"),
        }
        self.schedule(bus);
        None
    }

    pub(in crate::broker) fn on_command(&mut self, bus: &mut Bus, from: ShardId, command: WildcardCommand) {
        match command {
            WildcardCommand::Table(epoch, _) | WildcardCommand::Applied(epoch) if epoch != bus.epoch() => {}
            WildcardCommand::Table(epoch, table) => {
                bus.router.wildcards = table;
                bus.send_to_shard(FIRST_SHARD, NodeCommand::Wildcards(WildcardCommand::Applied(epoch)));
            }
            WildcardCommand::Applied(_) => self.versions.on_applied(bus),
            WildcardCommand::Forward(batch) => forwarding::on_forward(bus, from, &batch),
            WildcardCommand::Flush => self.flush(bus),
            WildcardCommand::Published => _ = forwarding::publish_pending(bus),
        }
    }

    pub(in crate::broker) fn on_store_event(&mut self, bus: &mut Bus, store: &mut HistoryStore, event: WatchEvent) {
        match event {
            WatchEvent::Appended(history, batch) => {
                let catalogue = bus.catalogue;
                return history.name(catalogue).map_or((), |name| self.deliver_committed(bus, name, batch));
            }
            WatchEvent::Watching => {
                let waiting = self.subscribers.iter().filter(|(_, subscriber)| subscriber.status != Status::Connected);
                self.to_connect.extend(waiting.map(|(key, _)| *key));
            }
            WatchEvent::Interrupted(namespaces) => self.interrupt(|namespace| namespaces.contains(namespace)),
            WatchEvent::Ended(namespaces) => self.close(bus, |pattern| namespaces.contains(pattern.namespace())),
            WatchEvent::Removed(name) => self.on_channel_removed(bus, None, &name),
            WatchEvent::Names(step, names) => self.snapshots.on_names(bus, store, step, names),
            WatchEvent::Latest(step, values, again) => self.snapshots.on_values(bus, step, values, again),
        }
        self.schedule(bus);
    }
}
