//! Counts and logs the storage messages that are dropped because they cannot be decoded.

use crate::base::time::Time;
use crate::broker::bus::Bus;
use crate::telemetry::event::{Event, LIMIT_SILENCE};
use crate::telemetry::metrics::Counter;

/// A sender repeats what is not answered, so the first drop is logged at once and later ones in one line per [`LIMIT_SILENCE`].
#[derive(Debug, Default)]
pub(super) struct Undecodable {
    silent_until: Time,
    /// The number of drops without a line, and the reason for the last of them.
    unlogged: Option<(u64, String)>,
}

impl Undecodable {
    pub(super) fn add(&mut self, bus: &mut Bus, reason: String) {
        bus.metrics().increase(Counter::StorageUndecodable, 1);
        self.unlogged = Some((self.unlogged.as_ref().map_or(0, |(times, _)| *times) + 1, reason));
    }

    /// Writes the line if it is due. Otherwise returns when it will be.
    pub(super) fn log(&mut self, bus: &mut Bus) -> Option<Time> {
        if let Some((times, reason)) = self.unlogged.take_if(|_| self.silent_until <= bus.now) {
            self.silent_until = bus.now + LIMIT_SILENCE;
            bus.out.log(Event::StorageUndecodable { reason, times });
        }
        self.unlogged.is_some().then_some(self.silent_until)
    }
}
