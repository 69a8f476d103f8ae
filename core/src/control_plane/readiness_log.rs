//! Decides when a node that is not ready logs the reason: after a short delay, and then periodically.

use std::time::Duration;

use super::directive::NotReady;
use crate::base::time::Time;

/// How long a node may be unready before it logs the reason. This is longer than a start or an election takes.
const LOG_DELAY: Duration = Duration::from_secs(5);
/// The interval at which that log line is repeated.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// What a node has logged since it stopped being ready.
#[derive(Debug, Default)]
pub(super) struct ReadinessLog {
    /// When the reason is examined next. `None` while the node is ready.
    next_check: Option<Time>,
    /// The last explanation, and when it was logged.
    logged: Option<(String, Time)>,
}

impl ReadinessLog {
    /// Records that the node is not ready. Returns whether to examine the reason now, and if so schedules the next check.
    pub(super) fn take_check(&mut self, now: Time) -> bool {
        let next_check = self.next_check.get_or_insert(now + LOG_DELAY);
        if now < *next_check {
            return false;
        }
        *next_check = now + LOG_DELAY;
        true
    }

    /// Returns whether to log this explanation now, and if so remembers it.
    pub(super) fn take_line(&mut self, now: Time, reason: NotReady, explanation: &str) -> bool {
        let is_due = self.logged.as_ref().is_none_or(|(last, at)| {
            // The explanation changes as the seed nodes start, and the last line in the log must not be an outdated one.
            let is_outdated = reason == NotReady::Forming && last != explanation;
            is_outdated || now.since(*at) >= LOG_INTERVAL
        });
        if is_due {
            self.logged = Some((explanation.to_owned(), now));
        }
        is_due
    }

    /// Records that the node no longer waits to become ready. Returns whether it had logged the wait.
    pub(super) fn end_wait(&mut self) -> bool {
        self.next_check = None;
        self.logged.take().is_some()
    }
}
