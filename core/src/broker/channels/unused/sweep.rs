//! Periodically deletes durable channels that a read has created and that never got a message. They have no timeout by default.
//! Each pass hands groups of candidates to an `Inspection`, which checks them in the whole cluster and deletes the unused ones.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::time::Duration;

use super::Parts;
use super::inspection::{CHANNELS_MAX, Inspection, is_candidate};
use crate::base::allowance::next_iteration;
use crate::base::id::ChannelId;
use crate::base::time::Time;
use crate::broker::bus::Bus;
use crate::broker::bus::interface::Description;
use crate::broker::directory::usage::SWEEP_AFTER;

/// The time between two passes.
const INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct Sweep {
    /// The channels that are not known to have had a message.
    channels: BTreeSet<ChannelId>,
    /// The last channel that the current pass has looked at.
    after: Option<ChannelId>,
    /// `None` without channels.
    next_step: Option<Time>,
    inspection: Option<Inspection>,
}

impl Sweep {
    /// Returns when [`Sweep::advance`] must be called.
    pub(super) fn add(&mut self, now: Time, channel: ChannelId) -> Time {
        self.channels.insert(channel);
        *self.next_step.get_or_insert(now + SWEEP_AFTER)
    }

    pub(super) fn remove(&mut self, channel: ChannelId) {
        self.channels.remove(&channel);
    }

    /// Forgets the channels that have had a message.
    pub(super) fn on_described(&mut self, description: &Description) {
        for (channel, _) in description.ends.iter().filter(|(_, end)| end.offset > 0) {
            self.remove(*channel);
        }
    }

    pub(super) fn inspection(&mut self) -> Option<&mut Inspection> {
        self.inspection.as_mut()
    }

    /// Does what is due. Returns when it must be called again.
    pub(super) fn advance(&mut self, bus: &mut Bus, parts: &mut Parts) -> Option<Time> {
        let now = bus.now;
        self.inspection.take_if(|inspection| inspection.deadline(now).is_none());
        if self.inspection.is_none() && self.next_step.is_some_and(|at| at <= now) {
            self.step(bus, parts);
        }
        self.inspection.as_ref().and_then(|inspection| inspection.deadline(now)).or(self.next_step)
    }

    fn step(&mut self, bus: &mut Bus, parts: &mut Parts) {
        let start = self.after.map_or(Bound::Unbounded, Bound::Excluded);
        let mut sample: Vec<_> =
            self.channels.range((start, Bound::Unbounded)).take(bus.scaled(CHANNELS_MAX)).copied().collect();
        // Without a lease, the queries would pile up.
        self.after = sample.last().copied().filter(|_| bus.is_epoch_open());
        self.next_step = match self.after {
            Some(_) => Some(next_iteration(bus.now)),
            None => (!self.channels.is_empty()).then(|| bus.now + INTERVAL),
        };
        sample.retain(|channel| self.after.is_some() && is_candidate(bus, parts.namespaces, *channel, SWEEP_AFTER));
        if !sample.is_empty() {
            self.inspection = Some(Inspection::start(bus, parts, sample, SWEEP_AFTER, CHANNELS_MAX));
        }
    }
}
