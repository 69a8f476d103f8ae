//! Makes room when a namespace or the cluster has reached its limit of channels: new creations wait while unused channels are deleted.
//!
//! The search goes round-robin through the names, one sample at a time. Of each sample, an `Inspection` deletes the unused channels that
//! were used least recently, and only as many as are needed. Creations are refused once a whole pass over the names has found nothing.

use std::collections::VecDeque;
use std::time::Duration;

use super::inspection::{CHANNELS_MAX, Inspection, is_candidate};
use super::{Parts, is_at_limit};
use crate::base::allowance::next_iteration;
use crate::base::id::ChannelId;
use crate::base::time::Time;
use crate::broker::bus::Bus;
use crate::broker::bus::control::Proposal;
use crate::model::name::ChannelName;

/// A channel stays for this long after its creation or its last use, so that its client can get to use it.
const IDLE_MIN: Duration = Duration::from_secs(1);
const WAIT_MAX: Duration = Duration::from_secs(4);
/// The most creations that wait. Further ones are submitted at once, and refused if there is no room.
const WAITING_MAX: usize = 4_096;
/// A sample has this many more channels than are needed.
const SAMPLE_SURPLUS: usize = 32;
/// The most names that one iteration of the event loop looks at.
const NAMES_PER_STEP: usize = 2_048;
/// After a pass that has found nothing, creations are refused at once for this long, plus `PAUSE_FACTOR` times as long as it took.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_FACTOR: u32 = 4;

#[derive(Debug)]
pub(super) struct Search {
    namespace: Option<String>,
    /// Oldest first, each with its deadline.
    waiting: VecDeque<(Time, Proposal)>,
    /// The last name that was looked at.
    after: Option<ChannelName>,
    /// How many names were looked at since a channel was last deleted, and when that began.
    seen: usize,
    since: Time,
    /// When the next step may run.
    next_step: Time,
    paused_until: Time,
    inspection: Option<Inspection>,
}

impl Search {
    pub(super) fn new(namespace: Option<String>) -> Self {
        let (waiting, after, seen, inspection) = Default::default();
        let [since, next_step, paused_until] = [Time::ZERO; 3];
        Search { namespace, waiting, after, seen, since, next_step, paused_until, inspection }
    }

    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(super) fn inspection(&mut self) -> Option<&mut Inspection> {
        self.inspection.as_mut()
    }

    pub(super) fn add(&mut self, bus: &mut Bus, parts: &mut Parts, proposal: Proposal) {
        if bus.now < self.paused_until || self.waiting.len() >= WAITING_MAX {
            return parts.control.submit(bus, proposal);
        }
        if self.waiting.is_empty() {
            self.seen = 0;
            self.since = bus.now;
        }
        self.waiting.push_back((bus.now + WAIT_MAX, proposal));
    }

    /// Does what is due. Returns when it must be called again.
    pub(super) fn advance(&mut self, bus: &mut Bus, parts: &mut Parts) -> Option<Time> {
        let now = bus.now;
        if let Some(ended) = self.inspection.take_if(|inspection| inspection.deadline(now).is_none()) {
            self.admit(bus, parts, ended.deleted());
        }
        while let Some((_, proposal)) = self.waiting.pop_front_if(|(deadline, _)| *deadline <= now) {
            parts.control.submit(bus, proposal);
        }
        if self.has_waiting() && self.inspection.is_none() && self.next_step <= now {
            self.step(bus, parts);
        }
        let (deadline, _) = self.waiting.front()?;
        // No step runs during an inspection, so its deadline takes precedence over that of the next step.
        let inspection_deadline = self.inspection.as_ref().and_then(|inspection| inspection.deadline(now));
        Some(inspection_deadline.unwrap_or(self.next_step).min(*deadline))
    }

    /// Passes on one creation for each channel that was deleted, unless others have taken the room.
    fn admit(&mut self, bus: &mut Bus, parts: &mut Parts, deleted: usize) {
        for _ in 0..deleted {
            self.seen = 0;
            self.since = bus.now;
            let namespace = self.namespace.as_deref();
            if let Some((_, proposal)) =
                self.waiting.pop_front_if(|(_, proposal)| !is_at_limit(bus, namespace, proposal))
            {
                parts.control.submit(bus, proposal);
            }
        }
    }

    fn step(&mut self, bus: &mut Bus, parts: &mut Parts) {
        let total = bus.catalogue.count_names(self.namespace.as_deref());
        let sample = self.sample(bus, parts, total.saturating_sub(self.seen).min(bus.scaled(NAMES_PER_STEP)));
        if !sample.is_empty() {
            self.inspection = Some(Inspection::start(bus, parts, sample, IDLE_MIN, self.waiting.len()));
        } else if self.seen < total {
            self.next_step = next_iteration(bus.now);
        } else {
            self.paused_until = bus.now + PAUSE_MIN + bus.now.since(self.since) * PAUSE_FACTOR;
            for (_, proposal) in std::mem::take(&mut self.waiting) {
                parts.control.submit(bus, proposal);
            }
        }
    }

    /// Returns the candidates among the next `count` names, or fewer.
    fn sample(&mut self, bus: &Bus, parts: &Parts, count: usize) -> Vec<ChannelId> {
        // A long search takes larger samples.
        let size = (self.waiting.len() + SAMPLE_SURPLUS).max(self.seen).min(CHANNELS_MAX);
        let namespace = self.namespace.as_deref();
        let after = self.after.clone();
        let names = bus.catalogue.names(namespace, after.as_ref()).chain(bus.catalogue.names(namespace, None));
        let mut sample = Vec::new();
        for (name, channel) in names.take(count) {
            self.after = Some(name.clone());
            self.seen += 1;
            sample.extend(is_candidate(bus, parts.namespaces, channel, IDLE_MIN).then_some(channel));
            if sample.len() == size {
                break;
            }
        }
        sample
    }
}
