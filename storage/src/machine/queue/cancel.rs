//! Deletes tasks that have not been acknowledged.

use super::dead::Sweep;
use super::listing::TaskReader;
use super::rows::{Position, read_body};
use crate::machine::header::Queue;
use crate::machine::map::Result;
use crate::machine::sessions::Outcome;
use crate::machine::update::{Update, effort};
use crate::protocol::{Cancellation, Cursor, ListPosition, Refusal, TaskList, Written};

impl Queue {
    fn reader<'a>(&self, update: &'a Update) -> TaskReader<'a> {
        TaskReader { map: &*update.map, channel: update.channel, queue: *self, now: update.now }
    }

    pub(in crate::machine) fn cancel(&mut self, update: &mut Update, task: Cursor) -> Result<Outcome> {
        // The rows of a history or of a deleted channel are no tasks.
        let found = if self.size > 0 { self.reader(update).find(task)? } else { None };
        let Some((state, ..)) = found else { return Ok(Err(Refusal::NoTask)) };
        if !(mutant!(CancelSkipsLeased) && matches!(state.position, Position::Leased { .. })) {
            self.leave_sweep(update, state.position)?;
            self.delete(update, task.offset, state)?;
        }
        Ok(Ok(Written::Count(1)))
    }

    /// Does one step of deleting the tasks that were in a list at the first step.
    pub(in crate::machine) fn cancel_all(
        &mut self,
        update: &mut Update,
        list: TaskList,
        progress: Option<Cancellation>,
    ) -> Result<Outcome> {
        if matches!(list, TaskList::Dead | TaskList::Unreported) {
            return self.sweep(update, Sweep::Discard, None);
        }
        let (time, sequence) = progress.map_or((update.now.time, self.sequence), |it| (it.time, it.sequence));
        let (limit, mut after, mut count) = (update.budget, progress.map(|it| it.after), 0);
        for row in self.reader(update).index(list, after, limit + 1)? {
            let ListPosition([first, second, third]) = row.position;
            if list == TaskList::Ready && (first, second) > (time, sequence) && !mutant!(CancelsLaterTasks) {
                break;
            }
            if let Some(after) = after.filter(|_| update.budget == 0) {
                self.extra.numbers_leases |= list == TaskList::Leased;
                return Ok(Ok(Written::Cancelled(count, Cancellation { time, sequence, after })));
            }
            let (body, frame) = read_body(update.map, update.channel, row.offset)?;
            let state = self.reader(update).listed_state(list, &row, &body, &frame)?;
            let entered = match list {
                TaskList::Leased => state.extra.leased_at,
                TaskList::Blocked => third,
                _ => second,
            };
            if entered <= sequence || mutant!(CancelsLaterTasks) {
                self.delete(update, row.offset, state)?;
                count += 1;
            }
            update.spend(effort(frame.0.len()));
            after = Some(row.position);
        }
        Ok(Ok(Written::Count(count)))
    }
}
