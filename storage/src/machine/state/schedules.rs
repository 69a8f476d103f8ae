//! The state machine's checks and queries for schedules (recurring tasks). An *offer* is a node's request to add a schedule's due run.

use super::Machine;
use crate::machine::features::Feature;
use crate::machine::header::Content;
use crate::machine::map::{Map, Result};
use crate::machine::queue::{NamedRow, stored_schedules};
use crate::machine::sessions::Outcome;
use crate::protocol::{
    AppendOptions, ChannelKey, LastRun, RunState, ScheduleChange, ScheduleDefinition, SchedulePosition, ScheduleQuery,
    ScheduledRun, StoredSchedule, Written,
};

impl Machine {
    /// Returns the result of an offer that must be repeated, because it could repeat a run or meet a stored schedule if it were applied now.
    #[inline]
    pub(super) fn postpone_offer(&mut self, map: &mut dyn Map, options: &AppendOptions) -> Result<Option<Written>> {
        let is_postponed = match options.run.as_deref() {
            Some(ScheduledRun::Configured(_)) if self.take_over(map, options.group())? => {
                return Ok(Some(Written::TakenOver));
            }
            Some(ScheduledRun::Configured(_) | ScheduledRun::Stored(..)) => !self.schedule_import.start(map)?,
            // It would only see its queue's row.
            Some(ScheduledRun::InQueue(_)) => self.has(Feature::NamedSchedules),
            None => false,
        };
        Ok(is_postponed.then_some(Written::OfferAgain))
    }

    /// Removes the stored definition of a schedule that the configuration has too. Returns whether there was one.
    fn take_over(&mut self, map: &mut dyn Map, group: &str) -> Result<bool> {
        match group.strip_prefix(ScheduleDefinition::GROUP_PREFIX) {
            Some(name) if self.has(Feature::StoredSchedules) => {
                stored_schedules::remove(map, name, &mut self.totals.bytes)
            }
            _ => Ok(false),
        }
    }

    pub(super) fn change_schedule(
        &mut self,
        map: &mut dyn Map,
        change: ScheduleChange,
        bytes_max: u64,
    ) -> Result<Outcome> {
        let wall_time = self.clock().map(|reading| reading.offset.saturating_add(self.now.time));
        stored_schedules::change(map, change, wall_time, &mut self.totals.bytes, bytes_max)
    }

    /// Returns the last run of the schedule that has this queue and this group. `time` may be after the last entry.
    pub(crate) fn last_run(&self, map: &dyn Map, queue: ChannelKey, group: &str, time: u64) -> Result<LastRun> {
        self.describe_run(map, NamedRow::read(map, queue, group)?, time)
    }

    fn describe_run(&self, map: &dyn Map, row: Option<NamedRow>, time: u64) -> Result<LastRun> {
        let state = match row.and_then(|row| row.task) {
            Some((queue, offset)) if matches!(self.headers.get(map, queue)?.content, Content::Queue(_)) => {
                let task = self.task(map, queue, self.now.cursor(queue, offset), time)?;
                task.map_or(RunState::Finished, |task| RunState::Stored(task.status))
            }
            _ => RunState::Unknown,
        };
        Ok(LastRun { due: row.and_then(|row| row.last()), state })
    }

    /// Returns a page of stored schedules, and where to continue if there are more.
    pub(crate) fn schedules(
        &self,
        map: &dyn Map,
        query: &ScheduleQuery,
        time: u64,
    ) -> Result<(Vec<StoredSchedule>, Option<SchedulePosition>)> {
        let (mut schedules, next) = stored_schedules::query(map, query)?;
        for schedule in schedules.iter_mut().filter(|_| !matches!(query, ScheduleQuery::Due { .. })) {
            let row = NamedRow::get(map, &ScheduleDefinition::group(&schedule.definition.name))?;
            schedule.last = self.describe_run(map, row, time)?;
        }
        Ok((schedules, next))
    }
}
