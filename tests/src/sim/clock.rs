//! A simulated monotonic clock with its own origin, drift and forward jumps.
//!
//! As the state machines require, it never runs backwards and keeps counting while the node is suspended, like
//! `CLOCK_BOOTTIME`. It uses only integer arithmetic.

/// A node's clock. It converts between *true* time, which is the event queue's, and the *local* time that the node
/// reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Clock {
    anchor_true: u64,
    anchor_local: u64,
    /// Local nanoseconds per 10^9 true ones.
    rate: u64,
}

const UNIT: u64 = 1_000_000_000;

fn scale(value: u64, by: u64, over: u64) -> u64 {
    if by == over { value } else { ((u128::from(value) * u128::from(by)) / u128::from(over)) as u64 }
}

impl Clock {
    /// Creates a clock that reads `origin` at true time 0, and runs fast by `drift_ppm` parts per million, or slow if
    /// that is negative.
    #[must_use]
    pub fn new(origin: u64, drift_ppm: i32) -> Clock {
        Clock { anchor_true: 0, anchor_local: origin, rate: Clock::rate_of(drift_ppm) }
    }

    fn rate_of(drift_ppm: i32) -> u64 {
        UNIT.saturating_add_signed(i64::from(drift_ppm) * 1_000)
    }

    /// The local time at the true time `now`.
    #[must_use]
    pub fn local(&self, now: u64) -> u64 {
        self.anchor_local + scale(now.saturating_sub(self.anchor_true), self.rate, UNIT)
    }

    /// The first true time at which the clock reads at least `local`, assuming no further jump or change of drift.
    #[must_use]
    pub fn true_at(&self, local: u64) -> u64 {
        let ahead = local.saturating_sub(self.anchor_local);
        let mut at = self.anchor_true.saturating_add(scale(ahead, UNIT, self.rate));
        while self.local(at) < local && at < u64::MAX {
            at += 1;
        }
        at
    }

    /// Changes the drift to `drift_ppm` parts per million, starting at `now`.
    pub fn drift(&mut self, now: u64, drift_ppm: i32) {
        self.anchor_local = self.local(now);
        self.anchor_true = now;
        self.rate = Clock::rate_of(drift_ppm);
    }

    /// Jumps forward by `span` nanoseconds at `now`.
    pub fn jump(&mut self, now: u64, span: u64) {
        self.anchor_local = self.local(now).saturating_add(span);
        self.anchor_true = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_and_true_time_conversions_are_inverse() {
        for drift in [-500, 0, 500, 20_000] {
            let mut clock = Clock::new(77, drift);
            clock.jump(1_000, 5_000);
            clock.drift(9_999, -drift);
            for local in [20_000, 123_456_789, 5_000_000_000] {
                let at = clock.true_at(local);
                assert!(clock.local(at) >= local);
                assert!(at == 0 || clock.local(at - 1) < local, "drift {drift} local {local}");
            }
        }
    }

    #[test]
    fn never_runs_backwards() {
        let mut clock = Clock::new(0, 300);
        let mut last = 0;
        for now in 0..1_000u64 {
            if now % 97 == 0 {
                clock.drift(now, if now % 2 == 0 { -100_000 } else { 100_000 });
            }
            assert!(clock.local(now) >= last);
            last = clock.local(now);
        }
    }
}
