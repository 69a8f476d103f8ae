//! Delays that double with each failure.

use std::time::Duration;

/// The caller counts the failures, and adds jitter if it needs any.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Backoff {
    pub(crate) min: Duration,
    pub(crate) max: Duration,
}

impl Backoff {
    /// The delay after a failure that follows `earlier` others in a row.
    pub(crate) fn delay(self, earlier: u32) -> Duration {
        self.max.min(self.min.saturating_mul(2_u32.saturating_pow(earlier)))
    }

    /// Counts a failure, and returns the delay after it.
    pub(crate) fn next(self, failures: &mut u32) -> Duration {
        self.delay(std::mem::replace(failures, failures.saturating_add(1)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_doubles_up_to_its_limit() {
        let (backoff, mut failures) = (Backoff { min: Duration::from_secs(1), max: Duration::from_secs(5) }, 0);
        assert_eq!([(); 5].map(|()| backoff.next(&mut failures).as_secs()), [1, 2, 4, 5, 5]);
        failures = u32::MAX;
        assert_eq!((backoff.next(&mut failures), failures), (backoff.max, u32::MAX));
    }
}
