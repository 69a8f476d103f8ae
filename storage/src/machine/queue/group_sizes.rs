//! Limits the number of tasks in each group of a work queue. Tasks count in any state, as they do for the size of the queue.
//!
//! A queue counts its groups from its first `group_size` on. The tasks that it already has are then added in steps, newest first.
//! From format 8 on, the `census` replaces that count once it is complete, and a group's bytes are limited too.

use std::collections::BTreeMap;

use super::census::GroupTotals;
use super::rows::{GroupId, TaskState, state_key};
use super::unordered;
use super::waiting::TaskParts;
use crate::machine::header::Queue;
use crate::machine::keys::{self, Table};
use crate::machine::map::{Direction, Result};
use crate::machine::rows;
use crate::machine::update::Update;
use crate::protocol::{Message, Refusal, ScheduledRun};

fn size(update: &Update, group: GroupId) -> Result<u64> {
    Ok(rows::get(update.map, &group.key(update, Table::GroupSizes))?.unwrap_or(0))
}

fn change(update: &mut Update, state: &TaskState, difference: i64) -> Result<()> {
    let Some(group) = state.counted_in() else { return Ok(()) };
    let key = group.key(update, Table::GroupSizes);
    match size(update, group)?.saturating_add_signed(difference) {
        0 => update.map.remove(&key),
        size => update.put(&key, &size),
    }
}

impl Queue {
    /// Returns whether a group with these tasks and bytes takes no further task, once the queue has `added_bytes` more.
    pub(super) fn is_group_full(&self, tasks: u64, bytes: u64, added_bytes: u64) -> bool {
        let left = self.bytes_max.saturating_sub(self.bytes + added_bytes);
        self.sharing.group_size.is_some_and(|size_max| tasks >= size_max.get().into() || bytes > left)
    }

    /// Returns the number of a group's tasks, and their bytes as far as they are known.
    fn group_usage(&self, update: &Update, group: GroupId) -> Result<(u64, u64)> {
        let totals = update.has_format_8.then(|| GroupTotals::read(update.map, update.channel, group));
        let totals = totals.transpose()?.unwrap_or_default();
        Ok((if self.is_census_complete() { totals.tasks() } else { size(update, group)? }, totals.bytes))
    }

    /// Returns a refusal unless the groups have room for the tasks of an append. The run of a schedule needs none, nor does a task that
    /// replaces another.
    pub(super) fn check_groups(&self, update: &Update, parts: TaskParts, tasks: &[Message]) -> Result<Option<Refusal>> {
        if let Some(ScheduledRun::Configured(_) | ScheduledRun::Stored(..)) = parts.options.run.as_deref() {
            // In an unordered queue, a run that waits for a retry does not block the next one, so failing runs would pile up.
            let group = parts.expand().next().and_then(|(group, _)| group).filter(|_| self.sharing.is_unordered);
            let row = group.map(|group| unordered::GroupRow::read(update.map, update.channel, GroupId::of(group)));
            return Ok(row.transpose()?.is_some_and(|row| row.has_waiting_task()).then_some(Refusal::TaskGroupFull));
        }
        if self.sharing.group_size.is_none() {
            return Ok(None);
        }
        let (names_tasks, mut full) = (update.has_format_9 && tasks.len() > 1, 0_u128);
        let (mut usage, mut added_bytes) = (BTreeMap::new(), 0);
        // The identity that each group's next task would replace, once this append has changed it.
        let mut replaceable = BTreeMap::new();
        for (index, (task, (group, terms))) in (0..).zip(tasks.iter().zip(parts.expand())) {
            let size = if update.has_format_8 { u64::from(task.size) } else { 0 };
            let joined = group.filter(|_| terms.identity.is_some() || !self.sharing.is_unordered);
            let replaces = match joined.and_then(|group| replaceable.insert(group, terms.identity)) {
                Some(previous) => previous.is_some() && previous == terms.identity,
                None => self.find_replaced(update, group.map(GroupId::of), terms, parts)?.is_some(),
            };
            if let Some(group) = group.or(parts.options.owner.as_deref()).filter(|_| !replaces) {
                let (count, bytes) = match usage.get(group) {
                    Some(usage) => *usage,
                    None => self.group_usage(update, GroupId::of(group))?,
                };
                if self.is_group_full(count, bytes, added_bytes) {
                    match 1_u128.checked_shl(index) {
                        _ if !names_tasks => return Ok(Some(Refusal::TaskGroupFull)),
                        Some(bit) => full |= bit,
                        None => return Ok(Some(Refusal::TaskGroupsFull(full.to_le_bytes()))),
                    }
                    replaceable.remove(group);
                    continue;
                }
                usage.insert(group, (count + 1, bytes + size));
            }
            added_bytes += if replaces { 0 } else { size };
        }
        Ok((full > 0).then_some(Refusal::TaskGroupsFull(full.to_le_bytes())))
    }

    fn is_counted(&self, offset: u64) -> bool {
        (1..=offset).contains(&self.sharing.counted_from) && !self.is_census_complete()
    }

    #[inline]
    pub(super) fn count_new(&self, update: &mut Update, offset: u64, state: &TaskState) -> Result<()> {
        if self.is_counted(offset) { change(update, state, 1) } else { Ok(()) }
    }

    #[inline]
    pub(super) fn uncount(&self, update: &mut Update, offset: u64, state: &TaskState) -> Result<()> {
        if self.is_counted(offset) { change(update, state, -1) } else { Ok(()) }
    }

    /// Does a step of counting the tasks that are older than the queue's first `group_size`.
    pub(super) fn count_older_tasks(&mut self, update: &mut Update) -> Result<()> {
        if self.sharing.counted_from <= 1 || self.is_census_complete() {
            return Ok(());
        }
        let range = state_key(update.channel, 0)..state_key(update.channel, self.sharing.counted_from);
        let (mut older, limit) = (Vec::new(), update.budget.max(1));
        rows::scan(update.map, &range, Direction::Backward, |key, state: TaskState, _| {
            older.push((keys::suffix::<1>(key), state));
            Ok(older.len() < limit)
        })?;
        for ([offset], state) in &older {
            change(update, state, 1)?;
            self.sharing.counted_from = *offset;
        }
        update.spend(older.len());
        if older.len() < limit {
            self.sharing.counted_from = 1;
        } else {
            update.wake_at(update.now.time);
        }
        Ok(())
    }
}
