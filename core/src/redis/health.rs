//! Reports the state of the engine to shard 0, which has the metrics.

use std::time::Duration;

use super::connections::primary::Primary;
use super::state::context::Context;
use crate::base::id::FIRST_SHARD;
use crate::model::engine_memory::EngineMemory;
use crate::peer_message::engine::{EngineMessage, Health, Refusals};

/// A primary that accepts connections but completes no calls fails every 5 seconds, and must not look healthy in between.
const FAILURE_AGE_MAX: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct HealthReporter {
    reported: Health,
}

impl HealthReporter {
    /// Sends a report if anything has changed.
    pub(super) fn report(&mut self, cx: &mut Context) {
        let memories = cx.topology.owners().filter_map(Primary::memory);
        let health = Health {
            is_unavailable: !cx.topology.is_connected() || cx.has_failed_within(FAILURE_AGE_MAX),
            memory_percent: memories.map(EngineMemory::percent).max().unwrap_or(0),
        };
        let refusals = cx.topology.take_refusals();
        if health != self.reported || refusals != Refusals::default() {
            self.reported = health;
            cx.outgoing.send(FIRST_SHARD, EngineMessage::Health(health, refusals));
        }
    }
}
