//! How a work queue's webhook waits out an outage of its endpoint: it pauses, and then probes with one task at a time.

use std::time::Duration;

use super::delivery::RETRY;
use crate::base::time::Time;

/// A webhook is disabled after an outage of this length.
const OUTAGE_MAX: Duration = Duration::from_secs(86_400);

#[derive(Clone, Copy, Debug)]
struct Outage {
    since: Time,
    pauses: u32,
    until: Time,
}

#[derive(Debug, Default)]
pub(crate) struct Pause {
    outage: Option<Outage>,
    /// Counts the pauses. The result of a request that was sent before the latest pause neither starts a pause nor ends the outage.
    round: u64,
}

impl Pause {
    /// The value to pass with the result of a request that is sent now.
    pub(crate) fn round(&self) -> u64 {
        self.round
    }

    /// When the current pause ends.
    pub(crate) fn until(&self, now: Time) -> Option<Time> {
        self.outage.map(|outage| outage.until).filter(|until| now < *until)
    }

    /// How many requests may be in flight.
    pub(crate) fn limit(&self, now: Time, concurrency: u32) -> u32 {
        self.outage.map_or(concurrency, |outage| u32::from(now >= outage.until))
    }

    pub(crate) fn on_available(&mut self, round: u64) {
        self.outage.take_if(|_| round == self.round);
    }

    /// Returns whether the outage has lasted so long that the webhook must be disabled.
    pub(crate) fn on_unavailable(&mut self, now: Time, round: u64, retry_after: Option<Duration>) -> bool {
        if round == self.round {
            let (since, mut pauses) = self.outage.map_or((now, 0), |outage| (outage.since, outage.pauses));
            let length = RETRY.next(&mut pauses);
            self.outage = Some(Outage { since, pauses, until: now + retry_after.unwrap_or(length).max(RETRY.min) });
            self.round += 1;
        } else if let Some((outage, wait)) = self.outage.as_mut().zip(retry_after) {
            outage.until = outage.until.max(now + wait);
        }
        self.outage.is_some_and(|outage| now.since(outage.since) >= OUTAGE_MAX)
    }
}
