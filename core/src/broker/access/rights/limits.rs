//! Per-user limits on requests to authorization backends, the users whose requests have timed out, and the logging of backend failures.

use std::sync::Arc;
use std::time::Duration;

use crate::base::boxed_map::BoxedMap;
use crate::base::throttle::Throttle;
use crate::base::time::Time;
use crate::broker::bus::Bus;
use crate::telemetry::event::Event;
use crate::webhook::Url;

/// A user may cause one request in this time on average, and [`BURST`] at once.
const INTERVAL: Duration = Duration::from_millis(100);
const BURST: u32 = 30;
/// After this many requests in quick succession, a user's next request waits briefly, so that it can ask about several channels.
const PROMPT_REQUESTS: u32 = 4;
/// Idle users are removed once there are at least this many users.
const PRUNE_MIN: usize = 1_024;

/// How long a timeout is remembered. It exceeds the longest backoff of `wrs.js`.
const TIMEOUT_MEMORY: Duration = Duration::from_secs(60);

/// When a user's request may start.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum RequestStart {
    AtOnce,
    AfterGathering,
    Refused,
}

/// A time for each user, which is forgotten once it has passed.
#[derive(Debug, Default)]
struct UserTimes {
    times: BoxedMap<Arc<str>, Time>,
    prune_at: usize,
}

impl UserTimes {
    fn entry(&mut self, now: Time, user: &Arc<str>) -> &mut Time {
        if self.times.len() >= self.prune_at.max(PRUNE_MIN) {
            self.times.retain(|_, time| *time > now);
            self.prune_at = self.times.len() * 2;
        }
        self.times.entry(user.clone()).or_insert(now)
    }
}

/// The users whose last request to one backend has timed out, or could not start.
#[derive(Debug, Default)]
pub(super) struct TimedOutUsers(UserTimes);

impl TimedOutUsers {
    pub(super) fn insert(&mut self, now: Time, user: &Arc<str>) {
        *self.0.entry(now, user) = now + TIMEOUT_MEMORY;
    }

    pub(super) fn remove(&mut self, user: &Arc<str>) {
        self.0.times.remove(user);
    }

    pub(super) fn contains(&self, now: Time, user: &Arc<str>) -> bool {
        self.0.times.get(user).is_some_and(|until| now < *until)
    }
}

/// When each user has its whole burst again.
#[derive(Debug, Default)]
pub(super) struct UserRates(UserTimes);

impl UserRates {
    /// Counts a request, unless it is refused.
    pub(super) fn take(&mut self, now: Time, user: &Arc<str>) -> RequestStart {
        let full_at = self.0.entry(now, user);
        let used = full_at.since(now) + INTERVAL;
        if used > INTERVAL * BURST {
            return RequestStart::Refused;
        }
        *full_at = now + used;
        if used > INTERVAL * PROMPT_REQUESTS { RequestStart::AfterGathering } else { RequestStart::AtOnce }
    }
}

/// What the log says about one backend.
#[derive(Debug, Default)]
pub(super) struct FailureLog {
    /// Whether the last event in the log is a failure.
    is_failing: bool,
    failures: Throttle,
}

impl FailureLog {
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
