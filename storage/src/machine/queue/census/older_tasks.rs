//! Adds the tasks that a queue had before `Feature::Census` to its census. That runs in steps, newest first.
//!
//! Until the census is complete, a queue with a `group_size` keeps one number for each group instead, which format 7 stores. It has
//! counted its existing tasks in the same way when it got that setting. A complete census deletes those numbers.

use crate::machine::group_id::GroupId;
use crate::machine::header::Queue;
use crate::machine::keys::{self, Table};
use crate::machine::map::{Direction, Result};
use crate::machine::queue::rows::{Stored, TaskState, read_body, state_key};
use crate::machine::rows;
use crate::machine::update::{Update, effort};

/// Returns as many tasks before an offset as the budget allows, newest first, and whether they are all.
fn tasks_before(update: &Update, offset: u64) -> Result<(Vec<Stored>, bool)> {
    let range = state_key(update.channel, 0)..state_key(update.channel, offset);
    let (mut tasks, limit) = (Vec::new(), update.budget.max(1));
    rows::scan(update.map, &range, Direction::Backward, |key, state, _| {
        let [offset] = keys::suffix(key);
        tasks.push((offset, state));
        Ok(tasks.len() < limit)
    })?;
    let are_all = tasks.len() < limit;
    Ok((tasks, are_all))
}

/// Returns the number of a group's tasks while the census is incomplete.
pub(super) fn size_without_census(update: &Update, group: GroupId) -> Result<u64> {
    Ok(rows::get(update.map, &group.key(update, Table::GroupSizes))?.unwrap_or(0))
}

impl Queue {
    /// Starts the census, unless it has started. The store must have `Feature::Census`.
    #[inline]
    pub(in crate::machine) fn start_census(&mut self, update: &mut Update) {
        if self.first_offset == 0 {
            self.first_offset = self.last + 1;
            self.census_from = if self.size == 0 { 1 } else { self.last + 1 };
            if self.size > 0 {
                update.wake_at(update.now.time);
            }
        }
    }

    pub(in crate::machine) fn is_census_complete(&self) -> bool {
        self.census_from == 1
    }

    /// Does a step of adding the older tasks to the census.
    pub(in crate::machine::queue) fn continue_census(&mut self, update: &mut Update) -> Result<()> {
        if self.census_from <= 1 {
            return Ok(());
        }
        let (older, mut is_complete) = tasks_before(update, self.census_from)?;
        for (index, (offset, state)) in older.into_iter().enumerate() {
            if index > 0 && update.budget == 0 {
                is_complete = false;
                break;
            }
            let name = match state.extra.group {
                Some(group) if update.group_totals(group)?.name.is_none() => {
                    update.spend(effort(state.frame_bytes as usize));
                    read_body(update.map, update.channel, offset)?.0.into_group()
                }
                _ => None,
            };
            self.census_from = offset;
            self.add_to_census(update, offset, &state, name.as_deref())?;
            update.spend(1);
        }
        if is_complete || self.is_census_complete() {
            self.census_from = 1;
            let sizes = update.key(Table::GroupSizes).all();
            return update.map.remove_range(&sizes.start, &sizes.end);
        }
        update.wake_at(update.now.time);
        Ok(())
    }

    /// Adds a task to the number of its group, or subtracts it, unless the census is complete.
    #[inline]
    pub(in crate::machine::queue) fn count_without_census(
        &self,
        update: &mut Update,
        offset: u64,
        state: &TaskState,
        difference: i64,
    ) -> Result<()> {
        let is_counted = !self.is_census_complete() && (1..=offset).contains(&self.counted_from);
        let Some(group) = state.counted_in().filter(|_| is_counted) else { return Ok(()) };
        let key = group.key(update, Table::GroupSizes);
        match size_without_census(update, group)?.saturating_add_signed(difference) {
            0 => update.map.remove(&key),
            size => update.put(&key, &size),
        }
    }

    /// Does a step of counting the tasks that are older than the queue's first `group_size`.
    pub(in crate::machine::queue) fn count_older_tasks(&mut self, update: &mut Update) -> Result<()> {
        if self.counted_from <= 1 || self.is_census_complete() {
            return Ok(());
        }
        let (older, are_all) = tasks_before(update, self.counted_from)?;
        for (offset, state) in &older {
            self.counted_from = *offset;
            self.count_without_census(update, *offset, state, 1)?;
        }
        update.spend(older.len());
        if are_all {
            self.counted_from = 1;
        } else {
            update.wake_at(update.now.time);
        }
        Ok(())
    }
}
