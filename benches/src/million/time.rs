//! Virtual time.

use std::time::Duration;

/// A point in virtual time or a duration, in nanoseconds.
pub type Nanos = u64;

pub const MICROSECOND: Nanos = 1_000;
pub const MILLISECOND: Nanos = 1_000 * MICROSECOND;
pub const SECOND: Nanos = 1_000 * MILLISECOND;
pub const NEVER: Nanos = Nanos::MAX;
/// The one-way latency between any two machines.
pub const LATENCY: Nanos = 250 * MICROSECOND;

/// The wall clock at a virtual time, since the Unix epoch.
pub fn wall_clock(now: Nanos) -> Duration {
    Duration::from_secs(1_800_000_000) + Duration::from_nanos(now)
}

pub fn seconds(time: Nanos) -> f64 {
    time as f64 / SECOND as f64
}
