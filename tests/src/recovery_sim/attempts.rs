//! Checks that every request of a queue's webhook uses an attempt, and that a failed task waits for its backoff.

use std::collections::BTreeMap;

use super::SECOND;
use super::plan::Failure;

const BACKOFF_MAX: u64 = 900 * SECOND;

#[derive(Default)]
struct Task {
    attempt: u64,
    backoff_until: u64,
}

/// The tasks of a queue with the default backoff, by cursor.
#[derive(Default)]
pub(super) struct Attempts(BTreeMap<String, Task>);

impl Attempts {
    pub(super) fn on_request(&mut self, now: u64, cursor: &str, attempt: u64) -> Result<(), String> {
        let task = self.0.entry(cursor.to_owned()).or_default();
        if std::mem::replace(&mut task.attempt, attempt) >= attempt {
            return Err(format!("task {cursor} has repeated attempt {attempt}"));
        }
        if now < task.backoff_until {
            return Err(format!("task {cursor} has arrived {} ms before its backoff ends", task.backoff_until - now));
        }
        Ok(())
    }

    /// Returns the end of the backoff.
    pub(super) fn on_failure(&mut self, now: u64, cursor: &str, failure: Failure) -> u64 {
        let task = self.0.get_mut(cursor).unwrap();
        let backoff = match failure {
            // Permitted by docs/workers.md#push-tasks-to-a-url: `Retry-After` replaces the backoff.
            Failure::RetryAfter(seconds) => seconds * SECOND,
            _ => BACKOFF_MAX.min(SECOND << (task.attempt - 1).min(10)),
        };
        task.backoff_until = now + backoff;
        task.backoff_until
    }
}
