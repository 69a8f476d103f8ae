//! Virtual time.

use std::time::Duration;

/// A point in virtual time or a duration, in nanoseconds.
pub(crate) type Nanos = u64;

pub(crate) const MICROSECOND: Nanos = 1_000;
pub(crate) const MILLISECOND: Nanos = 1_000 * MICROSECOND;
pub(crate) const SECOND: Nanos = 1_000 * MILLISECOND;
pub(crate) const NEVER: Nanos = Nanos::MAX;
/// The one-way latency between any two machines.
pub(crate) const LATENCY: Nanos = 250 * MICROSECOND;

/// The wall clock at a virtual time, since the Unix epoch.
pub(crate) fn wall_clock(now: Nanos) -> Duration {
    Duration::from_secs(1_800_000_000) + Duration::from_nanos(now)
}

pub(crate) fn seconds(time: Nanos) -> f64 {
    time as f64 / SECOND as f64
}
