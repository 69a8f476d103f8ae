//! Simulated clocks. Each node's clock has its own offset and drift.

use std::time::Duration;

use crate::base::time::Time;

/// Converts true time to a node's local time.
pub(super) fn local_time(now: Time, drift_ppm: i64, offset: Duration) -> Time {
    let nanos = i128::from(now.as_nanos());
    let here = nanos + nanos * i128::from(drift_ppm) / 1_000_000;
    Time::from_nanos(here as u64) + offset
}

/// Converts a node's local time to true time.
pub(super) fn true_time(here: Time, drift_ppm: i64, offset: Duration) -> Time {
    if here == Time::MAX {
        return here;
    }
    let nanos = i128::from((here - offset).as_nanos());
    Time::from_nanos((nanos * 1_000_000 / i128::from(1_000_000 + drift_ppm)) as u64)
}
