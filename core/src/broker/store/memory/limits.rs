//! Keeps a shard's in-memory histories within each channel's `size`, `bytes` and `ttl`, and within the node's `WRS_HISTORY_MEMORY`.

use std::time::Duration;

use super::Memory;
use crate::base::allowance::next_iteration;
use crate::base::id::ChannelId;
use crate::base::time::{Time, earlier};
use crate::broker::bus::{Bus, StoreTimer, Timer};
use crate::broker::history::HistoryLog;
use crate::broker::router::Router;
use crate::model::channel::Retention;
use crate::telemetry::event::Event;
use crate::telemetry::metrics::{Counter, Gauge};

/// The pause before a history is checked again whose expired messages still wait for the replica.
const RETRY_EXPIRY_AFTER: Duration = Duration::from_millis(100);
/// The most messages that one iteration removes from a history. It exceeds any batch, so only lowered limits need several steps.
const TRIM_STEP: usize = 32_768;

/// Arms a log's timer for the next message, idempotency key or sender counter that expires.
pub(super) fn arm_log_expiry(
    bus: &mut Bus,
    channel: ChannelId,
    log: &mut HistoryLog,
    limits: Option<Retention>,
    not_before: Time,
) {
    let ttl = limits.map(|limits| Duration::from_millis(limits.ttl_ms));
    let message = log.oldest().zip(ttl).map(|(born, ttl)| born + ttl).filter(|at| *at < Time::MAX);
    if let Some(at) = earlier(message, log.next_collection()).map(|at| at.max(not_before))
        && log.timer.is_none_or(|armed| at < armed)
    {
        bus.set_timer(&mut log.timer, Timer::Store(StoreTimer::Retention(channel)), Some(at));
    }
}

/// Applies a channel's limits to its committed messages. Returns whether trimming continues in a later iteration.
pub(super) fn trim_log(
    bus: &mut Bus,
    channel: ChannelId,
    log: &mut HistoryLog,
    limits: Retention,
    committed: u64,
) -> bool {
    let continues = log.trim(limits, bus.now, committed, bus.scaled(TRIM_STEP));
    if continues {
        bus.set_timer(&mut log.timer, Timer::Store(StoreTimer::Retention(channel)), Some(next_iteration(bus.now)));
    }
    continues
}

impl Memory {
    pub(super) fn arm_expiry(&mut self, bus: &mut Bus, channel: ChannelId, not_before: Time) {
        if let Some(log) = self.histories.logs.get_mut(&channel) {
            arm_log_expiry(bus, channel, log, bus.retention(channel), not_before);
        }
    }

    /// At the primary: applies the limits of the channel and of the node.
    pub(super) fn trim(&mut self, bus: &mut Bus, channel: ChannelId) {
        let Some(limits) = bus.retention(channel) else { return };
        let committed = self.histories.committed(channel);
        self.histories.change(channel, |log| trim_log(bus, channel, log, limits, committed));
        self.evict(bus);
    }

    /// A history's timer has fired, or its limits have changed.
    pub(in crate::broker::store) fn apply_limits(&mut self, bus: &mut Bus, channel: ChannelId) {
        let (now, limits, committed) = (bus.now, bus.retention(channel), self.histories.committed(channel));
        let primary = self.histories.primaries.get(&channel);
        let is_primary = primary.is_some() || self.histories.idle_log(channel).is_some();
        // Unconfirmed batches are sent again when an epoch opens or resumes, and wait until the primary serves.
        let is_served = primary.is_none_or(|primary| primary.is_open() && primary.open.is_empty());
        let is_stable = is_served && bus.router.may_decide(now);
        let stable_since = if is_stable { self.shard.opened().max(bus.last_outage()) } else { now };
        self.histories.change(channel, |log| {
            bus.set_timer(&mut log.timer, Timer::Store(StoreTimer::Retention(channel)), None);
            if limits.is_some_and(|limits| is_primary && trim_log(bus, channel, log, limits, committed)) {
                return;
            }
            let ttl_ms = limits.map_or(0, |limits| limits.ttl_ms);
            log.expire(ttl_ms, now, committed);
            log.keep_senders(stable_since);
            log.expire_senders(now);
            let is_blocked = log.oldest().is_some_and(|born| born + Duration::from_millis(ttl_ms) <= now);
            arm_log_expiry(bus, channel, log, limits, if is_blocked { now + RETRY_EXPIRY_AFTER } else { now });
        });
        if is_primary { self.evict(bus) } else { self.record_usage(bus) }
    }

    /// Evicts what exceeds this shard's limit.
    pub(super) fn evict(&mut self, bus: &mut Bus) {
        let evicted = self.histories.make_room();
        if evicted > 0 {
            self.report_eviction(bus, evicted);
        }
        bus.metrics().increase(Counter::IdempotencyKeysEvicted, self.histories.take_evicted_keys());
        self.record_usage(bus);
    }

    #[cold]
    fn report_eviction(&mut self, bus: &mut Bus, messages: u64) {
        let emptied = self.histories.take_emptied();
        bus.metrics().increase(Counter::HistoryEvicted, messages);
        bus.metrics().increase(Counter::LatestValuesEvicted, emptied);
        if emptied > 0 && self.eviction_log.admit(bus.now).is_some() {
            bus.out.log(Event::LatestValueEvicted { limit: bus.config.history_bytes_max as u64 });
        }
    }

    /// The histories have grown or shrunk. If shard 0 has to know, it gets a report at the end of this iteration.
    pub(super) fn record_usage(&mut self, bus: &mut Bus) {
        let bytes = self.histories.bytes();
        bus.metrics().set_gauge(Gauge::History, bytes as u64);
        if self.budget.is_report_due(bytes) {
            self.schedule(bus, Time::ZERO);
        }
    }

    pub(super) fn set_limit(&mut self, bus: &mut Bus, bytes: usize) {
        self.histories.set_limit(bytes);
        self.evict(bus);
    }

    /// On shard 0: warns when the failure of another node would evict messages here.
    pub(super) fn check_headroom(&mut self, bus: &mut Bus) {
        let nodes = bus.members().owners().count();
        if self.budget.check_headroom(nodes) {
            let (used, limit) = (self.budget.used() as u64, bus.config.history_bytes_max as u64);
            bus.out.log(Event::HistoryMemoryLow { used: used.min(limit), limit, nodes: nodes as u64 });
        }
    }

    /// Updates the gauges that are computed on demand.
    pub(in crate::broker::store) fn update_gauges(&self, router: &mut Router) {
        let has_no_replica =
            router.membership.members().owners().count() < 2 && router.membership.members().iter().count() > 1;
        let single = if has_no_replica { self.histories.primaries() } else { self.shard.unreplicated_count() };
        router.metrics.set_gauge(Gauge::HistoriesSingleCopy, single as u64);
        let is_replicating =
            router.membership.is_first_shard() && !self.cluster.is_complete(router.membership.members().epoch());
        router.metrics.set_gauge(Gauge::HistoriesReplicating, is_replicating.into());
        router.metrics.set_gauge(Gauge::HistoryHeadroomLow, self.budget.is_headroom_low().into());
    }
}
