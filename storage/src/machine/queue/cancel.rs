//! Cancels the tasks of a work queue, and retries the dead letters of a task group. A bulk operation runs in *steps*: each write handles a
//! bounded number of tasks, and returns a `Cancellation` from which the next write continues.

use super::dead::Sweep;
use super::listing::{Selection, TaskReader};
use super::rows::{End, TaskState, read_body};
use super::unordered::EXCLUSIVE;
use crate::machine::header::Queue;
use crate::machine::map::Result;
use crate::machine::sessions::Outcome;
use crate::machine::update::{Update, effort};
use crate::protocol::{Cancellation, Cursor, ListPosition, Refusal, TaskList, Written};

impl Queue {
    pub(super) fn reader<'a>(&self, update: &'a Update) -> TaskReader<'a> {
        TaskReader {
            map: &*update.map,
            channel: update.channel,
            queue: *self,
            now: update.now,
            clock: update.wall_clock,
        }
    }

    pub(super) fn find_state(&self, update: &Update, task: Cursor) -> Result<Option<TaskState>> {
        // A history or a deleted channel has size 0 here, and its rows must not be read as tasks.
        let found = if self.size > 0 { self.reader(update).find(task)? } else { None };
        Ok(found.map(|(state, ..)| state))
    }

    pub(in crate::machine) fn cancel(&mut self, update: &mut Update, task: Cursor) -> Result<Outcome> {
        let Some(state) = self.find_state(update, task)? else { return Ok(Err(Refusal::NoTask)) };
        self.leave_sweep(update, state.position)?;
        self.delete(update, task.offset, state, End::Cancelled)?;
        Ok(Ok(Written::Count(1)))
    }

    /// Does one step of deleting the tasks that were selected at the first step.
    pub(in crate::machine) fn cancel_all(
        &mut self,
        update: &mut Update,
        selection: Selection,
        progress: Option<Cancellation>,
    ) -> Result<Outcome> {
        match (selection.list, selection.group) {
            (TaskList::Dead | TaskList::Unreported, None) => self.sweep(update, Sweep::Discard, None),
            (TaskList::Unreported | TaskList::Unswept | TaskList::Finished, _) => Ok(Ok(Written::Count(0))),
            _ => self.step(update, selection, Sweep::Discard, progress),
        }
    }

    /// Does one step of retrying the dead letters of a group.
    pub(in crate::machine) fn retry_group(
        &mut self,
        update: &mut Update,
        group: &str,
        progress: Option<Cancellation>,
    ) -> Result<Outcome> {
        self.step(update, Selection::new(TaskList::Dead, Some(group)), Sweep::Retry, progress)
    }

    /// Cancels or retries the next batch of selected tasks. The time at which a task became a dead letter is not stored, so its last lease
    /// decides whether it became one after the first step.
    fn step(
        &mut self,
        update: &mut Update,
        selection: Selection,
        sweep: Sweep,
        progress: Option<Cancellation>,
    ) -> Result<Outcome> {
        let (time, sequence) =
            progress.map_or((update.now.time, self.sequence), |progress| (progress.time, progress.sequence));
        let list = selection.list;
        let limit = update.budget;
        let mut after = progress.map(|progress| progress.after);
        let mut count = 0;
        let is_judged_by_lease = matches!(list, TaskList::Leased | TaskList::Dead);

        for row in self.reader(update).index(selection, after, limit + 1)? {
            let ListPosition([first, second, third]) = row.position;
            if list == TaskList::Ready && !self.sharing.is_unordered && (first, second) > (time, sequence) {
                break;
            }
            if update.budget == 0
                && let Some(after) = after
            {
                self.extra.numbers_leases |= is_judged_by_lease;
                return Ok(Ok(Written::Cancelled(count, Cancellation { time, sequence, after })));
            }

            after = Some(row.position);
            if !self.reader(update).is_selected(selection, &row)? {
                update.spend(1);
                continue;
            }

            let (body, frame) = read_body(update.map, update.channel, row.offset)?;
            let state = self.reader(update).listed_state(list, &row, &body, &frame)?;
            let entered = match list {
                _ if is_judged_by_lease => state.extra.leased_at,
                TaskList::Blocked => third & !EXCLUSIVE,
                _ => second,
            };
            // A task that has entered the list since the first step stays.
            if entered <= sequence {
                self.sweep_task(update, sweep, row.offset, state)?;
                count += 1;
            }
            update.spend(effort(frame.0.len()));
        }
        Ok(Ok(Written::Count(count)))
    }
}
