//! The runs of a cron expression around the present, which all due schedules with that expression share.
//!
//! Parsing an expression and searching for its runs costs more than storing a task. Schedules that are due together mostly have the same
//! few expressions, so each is evaluated once. All times are in milliseconds since 1970.

use std::ops::Range;
use std::sync::Arc;

use wrs_storage::protocol::ScheduleDefinition;

use crate::base::boxed_map::BoxedMap;
use crate::base::cron::Timetable;
use crate::users::schedules::stored_timetable;

/// The most expressions in a [`RunTimesCache`].
const CACHED_MAX: usize = 1_024;

/// A timetable that remembers the runs which an offer needs.
#[derive(Clone, Debug)]
pub(super) struct RunTimes {
    timetable: Arc<Timetable>,
    /// The last two runs and the next two. A past run that does not exist is 0, and a future one is `u64::MAX`.
    runs: [u64; 4],
}

impl RunTimes {
    pub(super) fn new(timetable: Arc<Timetable>) -> Self {
        RunTimes { timetable, runs: [0; 4] }
    }

    pub(super) fn timetable(&self) -> &Arc<Timetable> {
        &self.timetable
    }

    /// From the latest past run to the next one, as of the last call of [`RunTimes::move_to`].
    pub(super) fn period(&self) -> Range<u64> {
        let [_, latest, next, _] = self.runs;
        latest..next
    }

    pub(super) fn move_to(&mut self, now: u64) {
        if !self.period().contains(&now) {
            let (latest, next) = (self.timetable.latest(now), self.timetable.next(now));
            let previous = latest.and_then(|latest| self.timetable.latest(latest.saturating_sub(1)));
            let following = next.and_then(|next| self.timetable.next(next));
            self.runs =
                [previous.unwrap_or(0), latest.unwrap_or(0), next.unwrap_or(u64::MAX), following.unwrap_or(u64::MAX)];
        }
    }

    /// Like [`Timetable::next`].
    pub(super) fn next(&self, time: u64) -> Option<u64> {
        let [previous, later @ ..] = self.runs;
        match later.into_iter().find(|run| *run > time) {
            Some(run) if previous <= time => (run != u64::MAX).then_some(run),
            _ => self.timetable.next(time),
        }
    }
}

/// The times of the stored schedules that were due recently, by the digest of their expression and time zone.
#[derive(Debug, Default)]
pub(super) struct RunTimesCache(BoxedMap<u64, RunTimes>);

impl RunTimesCache {
    /// Returns `None` if this version cannot evaluate the definition.
    pub(super) fn get(&mut self, definition: &ScheduleDefinition, now: u64) -> Option<RunTimes> {
        if !self.0.contains_key(&definition.digest) {
            if self.0.len() >= CACHED_MAX {
                self.0.clear();
            }
            self.0.insert(definition.digest, RunTimes::new(stored_timetable(definition)?));
        }
        let times = self.0.get_mut(&definition.digest)?;
        times.move_to(now);
        Some(times.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remembered_runs_are_those_of_the_timetable() {
        const HOUR_MS: u64 = 3_600_000;
        let timetable = Arc::new(Timetable::parse("0 1,2,4,8 * * *").unwrap());
        let mut times = RunTimes::new(timetable.clone());
        for now in [0, HOUR_MS, 27 * HOUR_MS, 26 * HOUR_MS - 1] {
            for time in (1..50).flat_map(|hour| [hour * HOUR_MS - 1, hour * HOUR_MS]) {
                assert_eq!(times.next(time), timetable.next(time), "{time} before {now}");
            }
            times.move_to(now);
            assert_eq!(times.period(), timetable.latest(now).unwrap_or(0)..timetable.next(now).unwrap());
        }
    }
}
