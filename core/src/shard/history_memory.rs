//! Keeps a shard's histories within their limits: expires what is old, and takes part in the node's memory budget.

use std::time::Duration;

use super::{Shard, Wake};
use crate::action::Actions;
use crate::base::id::{ChannelId, GATE, ShardId};
use crate::base::time::{Time, earlier};
use crate::broker::history::{Budget, Notice};
use crate::telemetry::event::ExtraEvent;
use crate::telemetry::metrics::{Counter, ExtraCounter, ExtraGauge, Gauge};

/// The pause before a history is checked again whose expired messages still wait for the replica.
const RETRY_EXPIRY_AFTER: Duration = Duration::from_millis(100);

impl Shard {
    /// Arms a history's timer for the next message, idempotency key or sender counter that expires.
    pub(super) fn wait_for_expiry(&mut self, channel: ChannelId, not_before: Time) {
        let ttl = self.retention(channel).map(|limits| Duration::from_millis(limits.ttl_ms));
        let Some(copy) = self.histories.copies.get_mut(&channel) else { return };
        let message = copy.oldest().zip(ttl).map(|(born, ttl)| born + ttl).filter(|at| *at < Time::MAX);
        if let Some(at) = earlier(message, copy.next_collection()).map(|at| at.max(not_before))
            && copy.timer.is_none_or(|armed| at < armed)
        {
            self.timers.set(&mut copy.timer, Wake::History(channel), Some(at));
        }
    }

    /// A history's timer has fired.
    pub(super) fn expire_messages(&mut self, now: Time, channel: ChannelId) {
        let ttl_ms = self.retention(channel).map_or(0, |limits| limits.ttl_ms);
        let next_message = self.histories.expire(channel, ttl_ms, now);
        // Unconfirmed batches are sent again when an epoch opens, and wait until the primary serves.
        let is_served =
            self.histories.keepers.get(&channel).is_none_or(|keeper| keeper.is_open() && keeper.open.is_empty());
        let stable_since = if is_served && self.router.may_decide(now) { self.rebalance.shard.opened() } else { now };
        self.histories.change(channel, |copy| {
            copy.timer = None;
            copy.keep_senders(stable_since);
            copy.expire_senders(now);
        });
        let is_blocked = next_message.is_some_and(|at| at <= now);
        self.wait_for_expiry(channel, if is_blocked { now + RETRY_EXPIRY_AFTER } else { now });
        self.note_history_usage();
    }

    /// Evicts what exceeds this shard's limit.
    pub(super) fn make_room(&mut self) {
        let messages = self.histories.make_room();
        self.router.metrics.add(Counter::HistoryEvicted, messages);
        self.router.metrics.add_extra(ExtraCounter::IdempotencyKeysEvicted, self.histories.take_evicted_keys());
        self.note_history_usage();
    }

    /// The histories have grown or shrunk. If shard 0 has to know, it is told at the end of this iteration of the event loop.
    pub(super) fn note_history_usage(&mut self) {
        let bytes = self.histories.bytes();
        self.router.metrics.set(Gauge::History, bytes as u64);
        if self.history_budget.is_report_due(bytes) {
            self.schedule_rebalance(Time::ZERO);
        }
    }

    pub(super) fn report_history_usage(&mut self, out: &mut Actions) {
        if let Some(bytes) = self.history_budget.report(self.histories.bytes()) {
            self.notify((self.router.life, GATE), Notice::Usage(bytes), out);
        }
    }

    /// On shard 0: a shard has reported its usage.
    pub(super) fn update_history_budget(&mut self, shard: ShardId, bytes: usize, out: &mut Actions) {
        if let Some(limit) = self.history_budget.update(shard, bytes) {
            for shard in (0..self.config.shards.max(1)).map(ShardId) {
                self.notify((self.router.life, shard), Notice::Limit(limit), out);
            }
        }
        self.check_history_headroom(out);
    }

    pub(super) fn set_history_limit(&mut self, bytes: usize) {
        self.histories.set_limit(bytes);
        self.make_room();
    }

    /// The node was evicted, and all its shards have dropped their histories.
    pub(super) fn reset_history_budget(&mut self) {
        self.history_budget = Budget::new(self.config.history_bytes_max, self.config.shards);
        self.set_history_limit(self.history_budget.limit());
    }

    /// On shard 0: warns when the failure of another node would evict messages here.
    pub(super) fn check_history_headroom(&mut self, out: &mut Actions) {
        let nodes = self.router.members.owners().count();
        if self.history_budget.check_headroom(nodes) {
            let (used, limit) = (self.history_budget.used() as u64, self.config.history_bytes_max as u64);
            out.log(ExtraEvent::HistoryMemoryLow { used: used.min(limit), limit, nodes: nodes as u64 });
        }
    }

    /// Updates the gauges that are computed on demand.
    pub(super) fn count_histories(&mut self) {
        let members = &self.router.members;
        let has_no_replica = members.owners().count() < 2 && members.iter().count() > 1;
        let single = if has_no_replica { self.histories.keepers.len() } else { self.rebalance.shard.single_copies() };
        self.router.metrics.set_extra(ExtraGauge::HistoriesSingleCopy, single as u64);
        self.router.metrics.set_extra(ExtraGauge::HistoryHeadroomLow, self.history_budget.is_headroom_low().into());
    }
}
