//! Retries and discards the dead letters of a work queue: the tasks that have failed for good.
//!
//! Retrying or discarding all of them starts a new *epoch*, which empties the list at once. A *sweep* then moves or deletes the
//! rows of the old epoch in bounded steps. Until it reaches a retried task, that task counts as delayed.

use serde::{Deserialize, Serialize};

use super::groups::Joining;
use super::rows::{End, Position, StartTerms, TaskState, state_key};
use crate::machine::features::Feature;
use crate::machine::header::Queue;
use crate::machine::keys::{self, Table};
use crate::machine::map::Result;
use crate::machine::rows;
use crate::machine::sessions::Outcome;
use crate::machine::update::{Update, effort};
use crate::protocol::{Cursor, Refusal, Written};

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::machine) enum Sweep {
    Retry,
    Discard,
}

impl Queue {
    /// Retries or discards one dead letter, or all.
    pub(in crate::machine) fn sweep(
        &mut self,
        update: &mut Update,
        sweep: Sweep,
        task: Option<Cursor>,
    ) -> Result<Outcome> {
        let Some(task) = task else { return self.sweep_all(update, sweep).map(|count| Ok(Written::Count(count))) };
        if task != update.cursor(task.offset) || !(1..=self.last).contains(&task.offset) {
            return Ok(Err(Refusal::Foreign));
        }
        match rows::get(update.map, &state_key(update.channel, task.offset))? {
            Some(state @ TaskState { position: Position::Dead { epoch, .. }, .. }) if epoch == self.dead_epoch => {
                self.sweep_task(update, sweep, task.offset, state)?;
                Ok(Ok(Written::Count(1)))
            }
            _ => Ok(Err(Refusal::NotDead)),
        }
    }

    fn sweep_all(&mut self, update: &mut Update, sweep: Sweep) -> Result<u64> {
        let count = std::mem::take(&mut self.counts.dead);
        if count > 0 {
            update.put(&update.key(Table::Sweeps).with(self.dead_epoch), &sweep)?;
            self.dead_epoch += 1;
            if sweep == Sweep::Retry {
                self.counts.delayed += count;
            }
            self.continue_sweeps(update)?;
        }
        Ok(count)
    }

    pub(super) fn sweep_task(
        &mut self,
        update: &mut Update,
        sweep: Sweep,
        offset: u64,
        state: TaskState,
    ) -> Result<()> {
        match sweep {
            Sweep::Retry => {
                let task = Joining { offset, due: update.due_now(), sizes: None, identity: None };
                let position = self.join_group(update, state.extra.group, task)?;
                let retried_at =
                    (update.has(Feature::EntrySequences) && state.extra.group.is_some()).then_some(self.sequence);
                let terms = StartTerms { retried_at, ..state.terms };
                self.relink(update, offset, TaskState { attempts: 0, terms, ..state }, position)
            }
            Sweep::Discard => self.delete(update, offset, state, End::Cancelled),
        }
    }

    /// Updates the counts for a task that is about to leave `position`, if a sweep has yet to reach it there.
    pub(super) fn leave_sweep(&mut self, update: &Update, position: Position) -> Result<()> {
        if let Position::Dead { epoch, .. } = position
            && epoch != self.dead_epoch
            && rows::require::<Sweep>(update.map, &update.key(Table::Sweeps).with(epoch))? == Sweep::Retry
        {
            self.counts.delayed = self.counts.delayed.saturating_sub(1);
        }
        Ok(())
    }

    pub(super) fn continue_sweeps(&mut self, update: &mut Update) -> Result<()> {
        while let Some((key, sweep)) = rows::first(update.map, &update.key(Table::Sweeps).all(), 1)?.pop() {
            if update.budget == 0 {
                update.wake_at(update.now.time);
                break;
            }
            let [epoch] = keys::suffix(&key);
            let Some((_, offset)) = rows::first(update.map, &update.key(Table::Dead).with(epoch).all(), 1)?.pop()
            else {
                update.map.remove(&key)?;
                update.spend(1);
                continue;
            };
            let state: TaskState = rows::require(update.map, &state_key(update.channel, offset))?;
            self.leave_sweep(update, state.position)?;
            self.sweep_task(update, sweep, offset, state)?;
            update.spend(effort(state.frame_bytes as usize));
        }
        Ok(())
    }
}
