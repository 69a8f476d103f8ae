//! Decides how many leases a queue may start, from its pause, its concurrency and its rate.
//!
//! The rate is a leaky bucket. Each lease adds the rate's period to the bucket's level, and each millisecond of log time takes the
//! rate's count from it, so the arithmetic is exact. Log time never runs faster than real time, also across a change of the leader.

use serde::{Deserialize, Serialize};

use crate::protocol::{LeaseLimits, Rate};

/// How far leases may run ahead of the rate. Without that, the time of each commit would be lost. The manual promises 100 ms, and
/// the rest allows for responses that are delayed unevenly.
const BURST_MS: u64 = 80;

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub(super) struct Throttle {
    is_paused: bool,
    limits: LeaseLimits,
    /// The bucket's level at the log time `level_at`.
    level: u64,
    level_at: u64,
}

fn count(rate: Rate) -> u64 {
    rate.count.get().into()
}

fn period(rate: Rate) -> u64 {
    rate.period_ms.get().into()
}

impl Throttle {
    pub(super) fn is_paused(&self) -> bool {
        self.is_paused
    }

    pub(super) fn set_paused(&mut self, is_paused: bool) {
        self.is_paused = is_paused;
    }

    pub(super) fn limits(&self) -> LeaseLimits {
        self.limits
    }

    /// Whether the queue has a pause or a limit.
    pub(super) fn is_in_use(&self) -> bool {
        self.is_paused || self.limits != LeaseLimits::NONE
    }

    /// A new rate counts from the last lease. The burst of a high rate could otherwise hold a low one back for days.
    pub(super) fn set_limits(&mut self, limits: LeaseLimits) {
        if limits.rate != self.limits.rate && self.level > 0 {
            self.level = limits.rate.map_or(0, period);
        }
        self.limits = limits;
    }

    fn level(&self, rate: Rate, time: u64) -> u64 {
        self.level.saturating_sub(time.saturating_sub(self.level_at).saturating_mul(count(rate)))
    }

    /// Returns how many leases may start at `time`, while `leased` tasks have one.
    pub(super) fn allowance(&self, leased: u64, time: u64) -> u64 {
        if self.is_paused {
            return 0;
        }
        let by_concurrency =
            self.limits.concurrency.map_or(u64::MAX, |limit| u64::from(limit.get()).saturating_sub(leased));
        let by_rate = self.limits.rate.map_or(u64::MAX, |rate| {
            let room = (BURST_MS * count(rate)).checked_sub(self.level(rate, time));
            room.map_or(0, |room| room / period(rate) + 1)
        });
        by_concurrency.min(by_rate)
    }

    /// Returns when the rate allows the next lease, unless it does so at `time`.
    pub(super) fn next_lease(&self, time: u64) -> Option<u64> {
        let rate = self.limits.rate?;
        let excess = self.level(rate, time).saturating_sub(BURST_MS * count(rate));
        (excess > 0).then(|| time.saturating_add(excess.div_ceil(count(rate))))
    }

    pub(super) fn on_leased(&mut self, leases: u64, time: u64) {
        if let Some(rate) = self.limits.rate.filter(|_| leases > 0) {
            self.level = self.level(rate, time) + leases * period(rate);
            self.level_at = time;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn limits(count: u32, period_ms: u32) -> LeaseLimits {
        let rate = Rate { count: count.try_into().unwrap(), period_ms: period_ms.try_into().unwrap() };
        LeaseLimits { concurrency: None, rate: Some(rate) }
    }

    proptest! {
        #[test]
        fn a_worker_that_is_late_by_less_than_the_burst_gets_the_rate_and_no_more(
            count in prop_oneof![1..50u32, 1..=1_000_000u32],
            period_ms in prop_oneof![1..2_000u32, 1..u32::MAX],
            delays in prop::collection::vec(0..BURST_MS, 1..40),
        ) {
            let mut throttle = Throttle::default();
            throttle.set_limits(limits(count, period_ms));
            let (count, period_ms) = (u64::from(count), u64::from(period_ms));
            let (mut time, mut leases) = (0, Vec::new());
            for delay in delays {
                let allowed = throttle.allowance(0, time);
                prop_assert!(allowed > 0);
                throttle.on_leased(allowed, time);
                leases.push((time, allowed));
                let mut total = 0;
                for (start, started) in leases.iter().rev() {
                    total += started;
                    prop_assert!(total <= 1 + count * (time - start + BURST_MS) / period_ms);
                }
                prop_assert!(total >= count * time / period_ms);
                let next = throttle.next_lease(time).unwrap();
                prop_assert_eq!(throttle.allowance(0, next - 1), 0);
                time = next + delay;
            }
        }
    }

    #[test]
    fn a_new_rate_counts_from_the_last_lease() {
        let mut throttle = Throttle::default();
        throttle.set_limits(limits(1_000, 1_000));
        throttle.on_leased(throttle.allowance(0, 500), 500);
        throttle.set_limits(limits(1, 3_600_000));
        assert_eq!(throttle.next_lease(600), Some(3_600_500 - BURST_MS));
        throttle.set_limits(limits(1, 1_000));
        assert_eq!(throttle.next_lease(600), Some(1_500 - BURST_MS));
    }
}
