//! Limits how often something is logged.

use std::time::Duration;

use super::time::Time;

/// Admits `LINES` lines in each period of `SECONDS`. A period starts with its first line.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Throttle<const LINES: u32 = 1, const SECONDS: u64 = 10> {
    period_end: Time,
    lines: u32,
    suppressed: u64,
}

impl<const LINES: u32, const SECONDS: u64> Throttle<LINES, SECONDS> {
    pub(crate) fn is_open(&self, now: Time) -> bool {
        now >= self.period_end || self.lines < LINES
    }

    /// Counts an occurrence. If it may be logged, returns how many were suppressed since the last line.
    pub(crate) fn admit(&mut self, now: Time) -> Option<u64> {
        if now >= self.period_end {
            self.period_end = now + Duration::from_secs(SECONDS);
            self.lines = 0;
        }
        if self.lines == LINES {
            self.suppress();
            return None;
        }
        self.lines += 1;
        Some(std::mem::take(&mut self.suppressed))
    }

    /// Like [`Throttle::admit`], but returns how many occurrences the line stands for.
    pub(crate) fn record(&mut self, now: Time) -> Option<u64> {
        self.admit(now).map(|suppressed| suppressed.saturating_add(1))
    }

    /// Counts an occurrence that is not logged for another reason.
    pub(crate) fn suppress(&mut self) {
        self.suppressed = self.suppressed.saturating_add(1);
    }
}

/// Occurrences that wait for their line, and the subject of the last. Unlike a [`Throttle`], it also reports the last of a burst.
#[derive(Debug)]
pub(crate) struct Unlogged<T> {
    pending: Option<(T, u64)>,
    throttle: Throttle,
}

impl<T> Default for Unlogged<T> {
    fn default() -> Self {
        Unlogged { pending: None, throttle: Throttle::default() }
    }
}

impl<T> Unlogged<T> {
    pub(crate) fn add(&mut self, last: T, count: u64) {
        self.pending = Some((last, count + self.pending.as_ref().map_or(0, |(_, before)| *before)));
    }

    pub(crate) fn take_due(&mut self, now: Time) -> Option<(T, u64)> {
        self.pending.take_if(|_| self.throttle.admit(now).is_some())
    }

    /// Takes them even if their line is not due, and starts a new period.
    pub(crate) fn take_now(&mut self, now: Time) -> Option<(T, u64)> {
        self.pending.as_ref()?;
        self.throttle = Throttle::default();
        self.take_due(now)
    }

    /// When the pending occurrences are due.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.pending.as_ref().map(|_| self.throttle.period_end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_line_of_a_period_counts_those_that_were_suppressed() {
        let mut throttle = Throttle::<2, 1>::default();
        let lines = [0, 1, 2, 999, 1_000, 1_001, 1_002].map(|millis| throttle.admit(Time::from_millis(millis)));
        assert_eq!(lines, [Some(0), Some(0), None, None, Some(2), Some(0), None]);
    }

    #[test]
    fn the_last_occurrences_of_a_burst_are_reported_when_the_period_ends() {
        let mut unlogged = Unlogged::default();
        let mut add = |subject| {
            unlogged.add(subject, 1);
            unlogged.take_due(Time::ZERO)
        };
        assert_eq!(["a", "b", "c"].map(&mut add), [Some(("a", 1)), None, None]);
        let due = unlogged.deadline().unwrap();
        assert_eq!(
            (due, unlogged.take_due(due), unlogged.deadline()),
            (Time::from_millis(10_000), Some(("c", 2)), None)
        );
    }
}
