//! The store of in-memory histories. Each has a log on its *primary* shard, which orders the messages, and on a *replica* on another node.
//! A change of the live nodes starts a new *epoch*, in which the logs may move.
//!
//! Three rules keep acknowledged messages from being lost or duplicated:
//! - A primary serves a history only when its replica has the same log and no other shard has one.
//! - No reader or publisher learns of a message that the replica does not have.
//! - A primary stops at once when the set of live nodes changes. The publishers' shards send uncommitted messages again.

mod audience;
mod backlog;
mod consumers;
mod handover;
mod latest;
mod limits;
mod messages;
mod pages;
mod primary;
mod progress;
mod retry_after;

use std::collections::VecDeque;

pub(super) use backlog::Backlog;
use pages::PageRequests;
use retry_after::RetryAfters;

use crate::base::boxed_map::BoxedMap;
use crate::base::id::ChannelId;
use crate::base::throttle::Throttle;
use crate::base::time::Time;
use crate::broker::bus::interface::ControlRequest;
use crate::broker::bus::lingering::Idle;
use crate::broker::bus::retired::Retired;
use crate::broker::bus::{Bus, StoreTimer, Timer};
use crate::broker::history::{Budget, ClusterReplication, Histories, HistoryLog, Keys, ShardAddr, ShardReplication};
use crate::model::feed::FeedKey;
use crate::peer_message::{LinkMessage, LogReport};
use crate::settings::Config;
use crate::webhook::{ConsumerOffset, HookId};

/// The logs of one shard, and the state of their replication.
#[derive(Debug)]
pub(in crate::broker::store) struct Memory {
    histories: Histories,
    /// The offsets of consumers, which are stored and moved with each log.
    offsets: BoxedMap<(ChannelId, HookId), ConsumerOffset>,
    retry_afters: RetryAfters,
    /// The deduplication state that has arrived ahead of the first chunk of a log transfer.
    arriving_records: BoxedMap<ChannelId, Keys>,
    /// The first batch of each sender that was returned because its channel was sealed, and has not arrived again.
    returned: BoxedMap<ChannelId, Vec<(ShardAddr, u64)>>,
    /// This shard's part in the node's memory budget.
    budget: Budget,
    pages: PageRequests,
    /// How far this shard's histories have moved in the current epoch.
    shard: ShardReplication,
    /// On shard 0: the same for the cluster.
    cluster: ClusterReplication,
    /// Deleted feeds whose positions are being removed, each with the last source that was visited.
    deleted_feeds: VecDeque<(FeedKey, Option<ChannelId>)>,
    /// Limits the warnings that eviction has removed a channel's latest message.
    eviction_log: Throttle<1, 60>,
    timer: Option<Time>,
}

/// A message about a history can arrive after its channel was deleted or has become durable.
fn is_in_memory(bus: &Bus, channel: ChannelId) -> bool {
    bus.catalogue.is(channel, |channel| channel.history.is_some() && channel.has_primary())
}

impl Memory {
    /// `is_alone`: the node serves from the start and has nobody to wait for.
    pub(in crate::broker::store) fn new(config: &Config, is_alone: bool) -> Self {
        let budget = Budget::new(config.history_bytes_max, config.shards);
        Memory {
            histories: Histories::new(budget.limit()),
            offsets: BoxedMap::new(),
            retry_afters: RetryAfters::default(),
            arriving_records: BoxedMap::new(),
            returned: BoxedMap::new(),
            budget,
            pages: PageRequests::default(),
            shard: ShardReplication::default(),
            cluster: if is_alone { ClusterReplication::alone() } else { ClusterReplication::default() },
            deleted_feeds: VecDeque::new(),
            eviction_log: Throttle::default(),
            timer: None,
        }
    }

    pub(super) fn log(&self, channel: ChannelId) -> Option<&HistoryLog> {
        self.histories.log(channel)
    }

    /// The committed offset of a history that this shard serves.
    fn committed(&self, channel: ChannelId) -> Option<u64> {
        match self.histories.primaries.get(&channel) {
            Some(primary) => primary.is_open().then_some(primary.committed),
            None => self.histories.idle_log(channel).map(|log| log.last),
        }
    }

    /// Starts a history if necessary. Returns its log if this shard serves it, and all its messages are committed.
    pub(super) fn settled_log(&mut self, bus: &mut Bus, channel: ChannelId) -> Option<&HistoryLog> {
        self.request_queue(bus, channel);
        self.log(channel).filter(|log| self.committed(channel) == Some(log.last))
    }

    /// The replica of a history that this shard serves.
    fn replica(&self, bus: &Bus, channel: ChannelId) -> Option<ShardAddr> {
        match self.histories.primaries.get(&channel) {
            Some(primary) => primary.replica.filter(|_| primary.is_open()),
            None => self.histories.idle_log(channel).and_then(|_| bus.membership().placement(channel)?.1),
        }
    }

    /// Frees the state of a primary that has nothing to do, now or soon, unless the shard has so few that restoring it would cost more.
    #[inline]
    fn free_if_idle(&mut self, bus: &mut Bus, channel: ChannelId) {
        if self.histories.primaries.len() > bus.idle_entries_max() {
            self.histories.set_idle_unless(channel, || bus.linger(Idle::Primary(channel)));
        }
    }

    pub(super) fn free_primary(&mut self, channel: ChannelId) {
        self.histories.end_lingering(channel);
    }

    /// The logs that this shard has for the channels after `after`, for their new primaries.
    pub(in crate::broker::store) fn inventory(
        &self,
        bus: &Bus,
        after: Option<ChannelId>,
    ) -> impl Iterator<Item = LogReport> {
        let addr = bus.addr();
        self.histories.logs.iter_after(after).map(move |(channel, log)| LogReport { channel, addr, end: log.end() })
    }

    /// Starts a history if necessary. Returns the queue for its requests while it is not served yet.
    ///
    /// Queued requests return their flow control credit at once, because the log may have to come from their sender. Their senders have
    /// their own limits.
    fn request_queue(&mut self, bus: &mut Bus, channel: ChannelId) -> Option<&mut Vec<LinkMessage>> {
        if self.histories.primaries.get(&channel).is_some_and(|primary| primary.is_open()) {
            return None;
        }
        self.start(bus, channel);
        if self.histories.idle_log(channel).is_some() {
            self.histories.wake(channel, self.replica(bus, channel));
        }
        let primary = self.histories.primaries.get_mut(&channel)?;
        (!primary.is_open()).then_some(&mut primary.waiting)
    }

    fn insert_log(&mut self, bus: &mut Bus, channel: ChannelId, mut log: HistoryLog) {
        log.keep_senders(bus.now);
        let needs_timer = log.oldest().is_some() || log.next_collection().is_some();
        if let Some(mut replaced) = self.histories.insert(channel, log) {
            bus.set_timer(&mut replaced.timer, Timer::Store(StoreTimer::Retention(channel)), None);
            self.record_usage(bus);
        }
        if needs_timer {
            self.arm_expiry(bus, channel, Time::ZERO);
        }
    }

    fn remove_log(&mut self, bus: &mut Bus, channel: ChannelId) {
        if let Some(mut log) = self.histories.remove(channel) {
            bus.set_timer(&mut log.timer, Timer::Store(StoreTimer::Retention(channel)), None);
            self.record_usage(bus);
        }
    }

    pub(in crate::broker::store) fn on_channel_removed(&mut self, bus: &mut Bus, channel: ChannelId) {
        self.remove_log(bus, channel);
        self.remove_offsets(channel);
        self.retry_afters.remove_channel(channel);
        self.histories.primaries.remove(&channel);
        self.histories.arriving.remove(&channel);
        self.arriving_records.remove(&channel);
        self.returned.remove(&channel);
        self.histories.stalled.remove(&channel);
        self.finish_move(bus, channel);
    }

    /// The node was evicted: its logs and what it knew about replication are void.
    pub(in crate::broker::store) fn reset(&mut self, bus: &mut Bus, retired: &mut Retired) {
        retired.add_logs(self.histories.take_logs());
        retired.add(std::mem::take(&mut self.offsets));
        self.on_epoch_ended(retired);
        self.retry_afters = RetryAfters::default();
        self.budget = Budget::new(bus.config.history_bytes_max, bus.config.shards);
        self.set_limit(bus, self.budget.limit());
        self.cluster = ClusterReplication::default();
        bus.request_control(ControlRequest::Replicated(0));
    }

    /// A new epoch begins, and no history is served.
    pub(in crate::broker::store) fn on_epoch_ended(&mut self, retired: &mut Retired) {
        retired.add(std::mem::take(&mut self.histories.primaries));
        self.histories.hold();
        self.arriving_records.clear();
        self.returned.clear();
        self.shard = ShardReplication::default();
    }

    /// Drops a log's sequence numbers of publishers on nodes that have left.
    pub(in crate::broker::store) fn forget_ended_publishers(&mut self, bus: &Bus, channel: ChannelId) {
        self.histories.change(channel, |log| log.forget_ended(|node| bus.members().node_of(node).is_some()));
    }

    /// A peer's window has room again.
    pub(in crate::broker::store) fn on_credit(&mut self, bus: &mut Bus) {
        self.send_logs(bus);
        for channel in std::mem::take(&mut self.histories.stalled) {
            self.commit(bus, channel);
        }
        self.pages.schedule(bus);
    }
}
