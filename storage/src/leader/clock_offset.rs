//! Derives the offset between log time (the replicated clock in the log entries) and the time of day, from the clocks that shards report.
//! The offset gives tasks the start and finish times that clients see.
//!
//! Log time stands still during an outage, so the offset grows. A delayed report yields an offset that is too small. The greatest offset is
//! therefore the most accurate, unless a clock was set back.

use super::proposals::Proposals;
use crate::machine::Command;

/// A report that is further behind than this shows that the clock was set back.
const DELAY_MAX_MS: u64 = 2_000;

#[derive(Default)]
pub(super) struct ClockOffset {
    /// The latest time that was reported since the last poll, in milliseconds since 1970.
    reported: Option<u64>,
    offset: u64,
    /// Whether `offset` has yet to be proposed.
    is_unproposed: bool,
}

impl ClockOffset {
    pub(super) fn on_report(&mut self, millis: u64) {
        self.reported = self.reported.max(Some(millis));
    }

    /// Puts a new offset before the queued commands. It never causes a log entry by itself. `time` is the log time.
    #[inline]
    pub(super) fn poll(&mut self, time: u64, proposals: &mut Proposals) {
        if let Some(offset) = self.reported.take().map(|millis| millis.saturating_sub(time))
            && !(self.offset.saturating_sub(DELAY_MAX_MS)..=self.offset).contains(&offset)
        {
            self.offset = offset;
            self.is_unproposed = true;
        }
        if self.is_unproposed && proposals.queued().next().is_some() {
            self.is_unproposed = false;
            proposals.prepend(Command::SetClockOffset(self.offset));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delayed_report_changes_nothing_and_a_clock_can_be_set_back() {
        let mut clock = ClockOffset::default();
        for (millis, expected) in [(9_100, Some(9_000)), (7_100, None), (9_101, Some(9_001)), (7_100, Some(7_000))] {
            let mut proposals = Proposals::default();
            clock.on_report(millis);
            clock.poll(100, &mut proposals);
            assert!(proposals.is_idle(), "a report alone costs no log entry");
            proposals.push(Command::UseFormat5);
            clock.poll(500, &mut proposals);
            assert_eq!(proposals.queued().next(), Some(&expected.map_or(Command::UseFormat5, Command::SetClockOffset)));
        }
    }
}
