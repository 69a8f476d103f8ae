//! Drives a schedule (a recurring task): decides when a node *offers* a due run to the queue, which adds each run at most once. A
//! *definition* is a digest of the schedule's expression and time zone. All times are in milliseconds since 1970, on the clock that the nodes agree on.

use super::{Offer, Offered, Overdue, RunOffer, Settlement};

/// A clock that steps back by up to this much repeats no run. A stored time that is further ahead is reset.
pub const CLOCK_STEP_MAX_MS: u64 = 3_600_000;

/// One definition of a schedule, for as long as the node leads the partition.
///
/// Each `next_run` returns the definition's first run after a time.
#[derive(Debug)]
pub struct Offerer {
    definition: u64,
    since: u64,
    /// The queue adds no run up to this time. It is unknown until an offer has its result.
    covered: Option<u64>,
    /// A run of the previous definition that was due but not added before the edit, and whether this definition has that run too.
    overdue: Option<(Overdue, bool)>,
}

impl Offerer {
    pub fn new(definition: u64, now: u64) -> Self {
        Offerer { definition, since: now, covered: None, overdue: None }
    }

    /// Returns the offer to make, if any, while `due` is the latest past run. An offer without a result is returned again.
    pub fn next(&self, due: u64, now: u64, next_run: impl Fn(u64) -> Option<u64>) -> Option<RunOffer> {
        let resets = self.covered.filter(|covered| covered.saturating_sub(now) > CLOCK_STEP_MAX_MS);
        if resets.is_none() && self.covered.is_some_and(|covered| due <= covered) {
            return None;
        }

        let due = match self.overdue {
            // The later runs before the edit belong to neither definition. A run after the edit supersedes the overdue one.
            Some((overdue, true)) if overdue.is_latest && due <= self.since => overdue.due,
            // The clock may have stepped back since the edit.
            Some((overdue, true)) => due.max(overdue.due),
            _ => due,
        };
        let next = next_run(now).unwrap_or(u64::MAX);
        Some(RunOffer {
            run: Offer { due, definition: self.definition, since: self.since, resets },
            upcoming: [next, next_run(next).unwrap_or(u64::MAX)],
            settlement: self.overdue.map(|(overdue, is_kept)| Settlement { due: overdue.due, is_kept }),
        })
    }

    pub fn on_offered(&mut self, offer: Offer, result: Offered) {
        self.covered = Some(result.after.max(offer.due));
        self.overdue = None;
    }

    /// Returns whether the overdue run is missed, because this definition does not have it.
    pub fn on_overdue(&mut self, overdue: Overdue, next_run: impl Fn(u64) -> Option<u64>) -> bool {
        let is_kept = next_run(overdue.due.saturating_sub(1)) == Some(overdue.due);
        self.overdue = Some((overdue, is_kept));
        !is_kept
    }

    /// Makes an offer even if no run is due.
    pub fn offer_again(&mut self) {
        self.covered = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overdue_run_is_offered_after_the_clock_has_stepped_back() {
        let next_run = |time| Some((time / 1_500 + 1) * 1_500);
        let mut offerer = Offerer::new(1, 14_900);
        assert!(!offerer.on_overdue(Overdue { due: 12_000, is_latest: false }, next_run));
        assert_eq!(offerer.next(13_500, 14_950, next_run).unwrap().run.due, 13_500);
        assert_eq!(offerer.next(10_500, 11_000, next_run).unwrap().run.due, 12_000);
    }
}
