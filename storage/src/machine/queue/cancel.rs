//! Cancels the tasks of a work queue, and retries the dead letters of a task group. A bulk operation runs in *steps*: each write handles a
//! bounded number of tasks, and returns a `Cancellation` from which the next write continues.
//!
//! An operation on a group reads the group's own index once the `census` is complete. Any other reads the index of its list.

use super::census::members;
use super::dead::Sweep;
use super::listing::{Selection, TaskReader};
use super::rows::{EXCLUSIVE, End, PARKED, Position, TaskState, read_body, state_key};
use crate::machine::features::Feature;
use crate::machine::group_id::GroupId;
use crate::machine::header::Queue;
use crate::machine::map::{Direction, Result};
use crate::machine::rows;
use crate::machine::sessions::Outcome;
use crate::machine::update::{Update, effort};
use crate::protocol::{AsOf, Cancellation, Cursor, ListPosition, Refusal, TaskList, Written};

/// The first number in the position of a step that has read a group's own index. The others are the range of offsets that remains.
const IN_GROUP: u64 = u64::MAX;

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

    /// Does one step of deleting or retrying the tasks that have been in a list since `as_of`, or else since the first step.
    pub(in crate::machine) fn sweep_list(
        &mut self,
        update: &mut Update,
        selection: Selection,
        sweep: Sweep,
        as_of: Option<AsOf>,
        progress: Option<Cancellation>,
    ) -> Result<Outcome> {
        match selection.list {
            _ if as_of.is_some_and(|as_of| as_of.end != update.cursor(as_of.end.offset)) => Ok(Err(Refusal::Foreign)),
            TaskList::Dead | TaskList::Unreported if selection.group.is_none() && as_of.is_none() => {
                self.sweep(update, sweep, None)
            }
            TaskList::Unreported | TaskList::Unswept | TaskList::Finished => Ok(Ok(Written::Count(0))),
            _ => self.step(update, selection, sweep, as_of, progress),
        }
    }

    /// Does one step of deleting the waiting tasks of a group. Without `Feature::Successors`, it also marks the leased ones, so that they
    /// do not start again.
    pub(in crate::machine) fn cancel_group(
        &mut self,
        update: &mut Update,
        group: GroupId,
        as_of: Option<AsOf>,
        progress: Option<Cancellation>,
    ) -> Result<Outcome> {
        if as_of.is_some_and(|as_of| as_of.end != update.cursor(as_of.end.offset)) {
            return Ok(Err(Refusal::Foreign));
        }
        if self.size == 0 {
            return Ok(Ok(Written::Count(0)));
        }
        let progress = self.progress_in_group(update, as_of, progress);
        if !self.is_census_complete() {
            self.start_census(update);
            self.continue_census(update)?;
            return Ok(Ok(Written::Cancelled(0, progress)));
        }
        self.step_in_group(update, group, Sweep::Discard, progress, |queue, update, offset, mut state| {
            let is_dead = matches!(state.position, Position::Dead { .. });
            match state.position {
                // It may have been counted as a dead letter, and those stay.
                _ if as_of.is_some_and(|as_of| is_dead || state.terms.retried_at > Some(as_of.sequence)) => Ok(false),
                Position::Leased { .. } if update.has(Feature::Successors) => Ok(false),
                Position::Leased { .. } => {
                    state.terms.is_cancelled = true;
                    state.put(update, offset).map(|()| false)
                }
                // A task that a retry of all dead letters has yet to reach counts as delayed.
                Position::Dead { epoch, .. } => {
                    Ok(epoch != queue.dead_epoch && queue.find_state(update, update.cursor(offset))?.is_some())
                }
                _ => Ok(true),
            }
        })
    }

    /// Returns the progress of an operation that reads a group's own index. One that has read the index of a list so far starts over.
    fn progress_in_group(&self, update: &Update, as_of: Option<AsOf>, progress: Option<Cancellation>) -> Cancellation {
        let (last, sequence) = as_of.map_or((self.last, self.sequence), |as_of| (as_of.end.offset, as_of.sequence));
        let after = ListPosition([IN_GROUP, 0, last.saturating_add(1)]);
        match progress {
            Some(progress @ Cancellation { after: ListPosition([IN_GROUP, ..]), .. }) => progress,
            Some(progress) => Cancellation { after, ..progress },
            None => Cancellation { time: update.now.time, sequence, after },
        }
    }

    /// Cancels or retries the next batch of a group's tasks for which `selects` returns `true`.
    ///
    /// A cancellation starts with the newest task. Each deletion would otherwise unblock a task that a worker could lease between two
    /// steps.
    fn step_in_group(
        &mut self,
        update: &mut Update,
        group: GroupId,
        sweep: Sweep,
        progress: Cancellation,
        selects: impl Fn(&Queue, &mut Update, u64, TaskState) -> Result<bool>,
    ) -> Result<Outcome> {
        let (ListPosition([_, start, end]), mut count) = (progress.after, 0);
        let direction = if sweep == Sweep::Retry { Direction::Forward } else { Direction::Backward };
        for offset in members(update, group, start..end, direction, update.budget + 1)? {
            if update.budget == 0 {
                let (start, end) = if sweep == Sweep::Retry { (offset, end) } else { (start, offset + 1) };
                let after = ListPosition([IN_GROUP, start, end]);
                return Ok(Ok(Written::Cancelled(count, Cancellation { after, ..progress })));
            }
            update.spend(1);
            let state: TaskState = rows::require(update.map, &state_key(update.channel, offset))?;
            // The index also has the tasks that the user of this name has added without a group.
            if state.extra.group == Some(group) && selects(self, update, offset, state)? {
                self.leave_sweep(update, state.position)?;
                self.sweep_task(update, sweep, offset, state)?;
                update.spend(effort(state.frame_bytes as usize) - 1);
                count += 1;
            }
        }
        Ok(Ok(Written::Count(count)))
    }

    /// Returns the queue's sequence number at which a task has entered a list, if it is in that list.
    fn entered(&self, state: &TaskState, list: TaskList) -> Option<u64> {
        match (list, state.position) {
            (TaskList::Ready, Position::Ready { sequence, .. })
            | (TaskList::Delayed, Position::Delayed { sequence, .. }) => Some(sequence),
            (TaskList::Blocked, Position::Blocked { sequence, .. }) => Some(sequence & !(EXCLUSIVE | PARKED)),
            (TaskList::Leased, Position::Leased { .. }) => Some(state.extra.entered_at),
            (TaskList::Dead, Position::Dead { epoch, .. }) if epoch == self.dead_epoch => Some(state.extra.entered_at),
            _ => None,
        }
    }

    /// Cancels or retries the next batch of selected tasks. Before format 8, the time at which a task became a dead letter is not stored,
    /// so its last lease decides whether it became one after the first step.
    fn step(
        &mut self,
        update: &mut Update,
        selection: Selection,
        sweep: Sweep,
        as_of: Option<AsOf>,
        progress: Option<Cancellation>,
    ) -> Result<Outcome> {
        let (last, first_sequence) =
            as_of.map_or((u64::MAX, self.sequence), |as_of| (as_of.end.offset, as_of.sequence));
        let (time, sequence) =
            progress.map_or((update.now.time, first_sequence), |progress| (progress.time, progress.sequence));
        let list = selection.list;
        // A task that has entered the list since then stays. So does a replacement, although it has the position of an older task.
        let is_affected = |queue: &Queue, offset: u64, state: &TaskState| {
            offset <= last && queue.entered(state, list).is_some_and(|entered| entered <= sequence)
        };
        if let Some(group) = selection.group.filter(|_| self.is_census_complete()) {
            let progress = self.progress_in_group(update, as_of, progress);
            return self.step_in_group(update, group, sweep, progress, |queue, _, offset, state| {
                Ok(is_affected(queue, offset, &state))
            });
        }
        let limit = update.budget;
        let mut after = progress.map(|progress| progress.after);
        let mut count = 0;
        let is_judged_by_lease = matches!(list, TaskList::Leased | TaskList::Dead);

        for row in self.reader(update).index(selection, after, limit + 1)? {
            let ListPosition([first, second, _]) = row.position;
            if list == TaskList::Ready && !self.is_unordered && (first, second) > (time, sequence) {
                break;
            }
            if update.budget == 0
                && let Some(after) = after
            {
                self.numbers_leases |= is_judged_by_lease;
                return Ok(Ok(Written::Cancelled(count, Cancellation { time, sequence, after })));
            }

            after = Some(row.position);
            if !self.reader(update).is_selected(selection, &row)? {
                update.spend(1);
                continue;
            }

            let (body, frame) = read_body(update.map, update.channel, row.offset)?;
            let state = self.reader(update).listed_state(list, &row, &body, &frame)?;
            if is_affected(self, row.offset, &state) {
                self.sweep_task(update, sweep, row.offset, state)?;
                count += 1;
            }
            update.spend(effort(frame.0.len()));
        }
        Ok(Ok(Written::Count(count)))
    }
}
