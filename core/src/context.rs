//! What every layer of a shard needs while it handles an input.

use crate::base::lookup_map::HashKey;
use crate::base::random::Random;
use crate::base::time::Time;
use crate::client_memory::ClientMemory;
use crate::effect::Actions;
use crate::settings::Config;
use crate::telemetry::event::{Event, LimitLog};
use crate::telemetry::metrics::{Limit, Metrics};
use crate::telemetry::undecodable::{Undecodable, UndecodableLog};

/// How far a shard is in shutting down.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Phase {
    Serving,
    /// The shard still serves, but reports that it is not ready (`WRS_DRAIN_DELAY`).
    Stopping,
    /// The shard refuses new clients, closes its clients in batches, and still serves the others.
    ClosingInBatches,
    /// The shard accepts nothing new.
    Draining,
}

/// State of a shard that belongs to no single layer.
pub(crate) struct Env {
    pub(crate) random: Random,
    pub(crate) hash_key: HashKey,
    /// The node's budget for memory that is held for clients.
    pub(crate) memory: ClientMemory,
    pub(crate) phase: Phase,
    /// The shards of a stopping node that have only their last batch of clients left.
    pub(crate) shards_at_last_batch: u16,
    /// Whether the node's unsent output is a large part of `WRS_MAX_UNSENT`. The transport sets it.
    pub(crate) has_large_backlog: bool,
    limit_log: LimitLog,
    undecodable_log: UndecodableLog,
}

impl Env {
    pub(crate) fn new(random: Random, hash_key: HashKey, memory: ClientMemory) -> Self {
        let (limit_log, undecodable_log) = Default::default();
        Env {
            random,
            hash_key,
            memory,
            phase: Phase::Serving,
            shards_at_last_batch: 0,
            has_large_backlog: false,
            limit_log,
            undecodable_log,
        }
    }
}

/// The context of one input.
pub(crate) struct Cx<'a> {
    pub(crate) now: Time,
    pub(crate) config: &'a Config,
    pub(crate) env: &'a mut Env,
    pub(crate) out: &'a mut Actions,
}

impl Cx<'_> {
    #[inline]
    pub(crate) fn reborrow(&mut self) -> Cx<'_> {
        Cx { now: self.now, config: self.config, env: self.env, out: self.out }
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.env.phase == Phase::Draining
    }

    /// Whether the time of `WRS_DRAIN_TIMEOUT` is running.
    pub(crate) fn has_drain_deadline(&self) -> bool {
        matches!(self.env.phase, Phase::ClosingInBatches | Phase::Draining)
    }

    pub(crate) fn report(&mut self, event: Event) {
        self.out.log(event);
    }

    /// Counts a message from another node that is dropped, and logs it at a limited rate.
    #[cold]
    pub(crate) fn drop_undecodable(&mut self, metrics: &mut Metrics, message: Undecodable) {
        if let Some(event) = self.env.undecodable_log.record(self.now, metrics, message) {
            self.report(event);
        }
    }

    /// Counts a rejection by a limit, and logs it at a limited rate.
    pub(crate) fn limit_reached(&mut self, metrics: &mut Metrics, limit: Limit) {
        metrics.count_limit(limit);
        if let Some(event) = self.env.limit_log.record(self.now, limit) {
            self.report(event);
        }
    }

    /// Like [`Cx::limit_reached`], but logs `event`.
    pub(crate) fn limit_reached_as(&mut self, metrics: &mut Metrics, limit: Limit, event: Event) {
        metrics.count_limit(limit);
        if self.env.limit_log.record(self.now, limit).is_some() {
            self.report(event);
        }
    }
}
