//! The rate of each user's requests to backends, and the requests of each backend that wait or are in flight.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::base::boxed_map::BoxedMap;
use crate::base::throttle::Throttle;
use crate::base::time::Time;
use crate::broker::bus::Bus;
use crate::telemetry::event::Event;
use crate::webhook::Url;

/// The most requests in flight to one URL. Rechecks use at most half of them.
const IN_FLIGHT_MAX: usize = 64;
/// A user may cause one request in this time on average, and [`BURST`] at once.
const INTERVAL: Duration = Duration::from_millis(100);
const BURST: u32 = 30;
/// After this many requests in quick succession, a user's next ones gather channels before they start.
const PROMPT_REQUESTS: u32 = 4;
/// Idle users are removed once there are at least this many users.
const PRUNE_MIN: usize = 1_024;

/// When a user's request may start.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Pace {
    AtOnce,
    AfterGathering,
    Refused,
}

#[derive(Debug, Default)]
pub(super) struct UserRates {
    /// When each user has its whole burst again.
    full_at: BoxedMap<Arc<str>, Time>,
    prune_at: usize,
}

impl UserRates {
    /// Counts a request, unless it is refused.
    pub(super) fn take(&mut self, now: Time, user: &Arc<str>) -> Pace {
        if self.full_at.len() >= self.prune_at.max(PRUNE_MIN) {
            self.full_at.retain(|_, full_at| *full_at > now);
            self.prune_at = self.full_at.len() * 2;
        }
        let full_at = self.full_at.entry(user.clone()).or_insert(now);
        let used = full_at.since(now) + INTERVAL;
        if used > INTERVAL * BURST {
            return Pace::Refused;
        }
        *full_at = now + used;
        if used > INTERVAL * PROMPT_REQUESTS { Pace::AfterGathering } else { Pace::AtOnce }
    }
}

/// The requests to one URL, by their numbers.
#[derive(Debug, Default)]
pub(super) struct Backend {
    queued: BTreeSet<u64>,
    queued_rechecks: BTreeSet<u64>,
    sent: BTreeSet<u64>,
    sent_rechecks: BTreeSet<u64>,
    /// Whether the last event in the log is a failure.
    is_failing: bool,
    failures: Throttle,
}

impl Backend {
    pub(super) fn enqueue(&mut self, number: u64, is_recheck: bool) {
        if is_recheck { &mut self.queued_rechecks } else { &mut self.queued }.insert(number);
    }

    /// Takes the oldest request that may start, and counts it as sent.
    pub(super) fn start_next(&mut self) -> Option<u64> {
        if self.sent.len() + self.sent_rechecks.len() >= IN_FLIGHT_MAX {
            return None;
        }
        let recheck = self.queued_rechecks.first().filter(|_| self.sent_rechecks.len() < IN_FLIGHT_MAX / 2);
        let number = *recheck.into_iter().chain(self.queued.first()).min()?;
        if self.queued.remove(&number) { &mut self.sent } else { &mut self.sent_rechecks }.insert(number);
        self.queued_rechecks.remove(&number);
        Some(number)
    }

    pub(super) fn remove(&mut self, number: u64) {
        for set in [&mut self.queued, &mut self.queued_rechecks, &mut self.sent, &mut self.sent_rechecks] {
            set.remove(&number);
        }
    }

    pub(super) fn sent(&self) -> impl Iterator<Item = u64> {
        self.sent.iter().chain(&self.sent_rechecks).copied()
    }

    /// Logs the start and the end of failures. A backend that fails now and then is logged at a limited rate.
    pub(super) fn record_outcome(&mut self, bus: &mut Bus, url: &Url, failure: Option<&str>) {
        match failure {
            Some(reason) if !self.is_failing && self.failures.admit(bus.now).is_some() => {
                self.is_failing = true;
                bus.report(Event::AuthorizeFailed { host: url.authority(), reason: reason.to_owned() });
            }
            None if self.is_failing => {
                self.is_failing = false;
                bus.report(Event::AuthorizeRecovered { host: url.authority() });
            }
            _ => {}
        }
    }
}
