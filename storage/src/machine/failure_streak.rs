//! Tracks for how long every task attempt in a work queue has failed. The queue's statistics report that as `failing_ms`.
//!
//! Other metrics miss this case. With a high `attempts` limit, a broken worker produces no dead letter for hours, and the queue does not
//! count as stalled, because new leases keep starting.

use serde::{Deserialize, Serialize};

/// A streak ends after this long without a failure. It is four times the longest backoff, which leaves time for slow attempts.
const GAP_MAX_MS: u64 = 3_600_000;

/// The log times of the first and the latest failed attempt since a queue's last success. The default is no streak.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub(super) struct FailureStreak {
    first: u64,
    latest: u64,
}

impl FailureStreak {
    pub(super) fn on_failure(&mut self, time: u64) {
        *self = FailureStreak { first: if self.is_active(time) { self.first } else { time }, latest: time };
    }

    /// The time since the latest failure does not count, because a retry may be running that will succeed.
    pub(super) fn duration_ms(self, time: u64) -> u64 {
        if self.is_active(time) { self.latest.saturating_sub(self.first) } else { 0 }
    }

    fn is_active(self, time: u64) -> bool {
        self != FailureStreak::default() && time.saturating_sub(self.latest) <= GAP_MAX_MS
    }
}
