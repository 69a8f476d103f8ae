//! The monotonic clock, which all deadlines use and which is read after each wait, and the wall clock.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use wrs_core::input::Input;
use wrs_core::time::Time;

/// Returns the monotonic time. On Linux it is `CLOCK_BOOTTIME`, which keeps running while the machine is suspended.
#[cfg(any(target_os = "linux", target_os = "android"))]
pub fn now() -> Time {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    Time::from_nanos((now.tv_sec as u64).saturating_mul(1_000_000_000).saturating_add(now.tv_nsec as u64))
}

/// Returns the monotonic time. On Linux it is `CLOCK_BOOTTIME`, which keeps running while the machine is suspended.
#[cfg(not(any(target_os = "linux", target_os = "android")))]
pub fn now() -> Time {
    use std::sync::OnceLock;
    use std::time::Instant;
    static START: OnceLock<Instant> = OnceLock::new();
    Time::ZERO + Duration::from_secs(1) + START.get_or_init(Instant::now).elapsed()
}

/// Reports the wall-clock time to a shard at most once per second. It never wakes an idle shard.
#[derive(Debug, Default)]
pub struct WallClock {
    /// The monotonic time at which the last reported second ends.
    next_second: Time,
}

impl WallClock {
    /// Returns `Input::Clock` if a new second has begun. Pass it to the shard before the iteration's other inputs.
    pub fn poll(&mut self, now: Time) -> Option<Input<'static>> {
        if now < self.next_second {
            return None;
        }
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        // The shard takes this for the time at `now`. If the thread was preempted since, its clock would be ahead, and timers early.
        let since_epoch = since_epoch.saturating_sub(self::now().since(now));
        self.next_second = now + (Duration::from_secs(1) - Duration::from_nanos(since_epoch.subsec_nanos().into()));
        Some(Input::Clock { since_epoch })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wall_clock_is_reported_once_per_second() {
        let (mut wall, start) = (WallClock::default(), now());
        let Some(Input::Clock { since_epoch }) = wall.poll(start) else { panic!("the first poll reports the time") };
        assert!(since_epoch > Duration::from_secs(1_700_000_000));
        let left = Duration::from_secs(1) - Duration::from_nanos(since_epoch.subsec_nanos().into());
        assert!(wall.poll(start + left - Duration::from_nanos(1)).is_none(), "still the same second");
        assert!(wall.poll(start + left).is_some(), "the next second has begun");
    }
}
