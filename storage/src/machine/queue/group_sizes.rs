//! Limits the number of tasks in each group of a work queue. Tasks count in any state, as they do for the size of the queue.
//!
//! A queue counts its groups from its first `group_size` on. The tasks that it already has are then added in steps, newest first.

use std::collections::BTreeMap;

use super::rows::{GroupId, TaskState, state_key};
use super::unordered;
use super::waiting::TaskParts;
use crate::machine::header::Queue;
use crate::machine::keys::{self, Table};
use crate::machine::map::{Direction, Result};
use crate::machine::rows;
use crate::machine::update::Update;
use crate::protocol::ScheduledRun;

fn size(update: &Update, group: GroupId) -> Result<u64> {
    Ok(rows::get(update.map, &group.key(update, Table::GroupSizes))?.unwrap_or(0))
}

fn change(update: &mut Update, state: &TaskState, difference: i64) -> Result<()> {
    let Some(group) = state.extra.group.or(state.membership.owner) else { return Ok(()) };
    let key = group.key(update, Table::GroupSizes);
    match size(update, group)?.saturating_add_signed(difference) {
        0 => update.map.remove(&key),
        size => update.put(&key, &size),
    }
}

impl Queue {
    /// Returns whether the groups have room for the `count` tasks of an append. The run of a schedule needs none, nor does a task that
    /// replaces another.
    pub(super) fn groups_have_room(&self, update: &Update, parts: TaskParts, count: usize) -> Result<bool> {
        if let Some(ScheduledRun::Configured(_) | ScheduledRun::Stored(..)) = parts.options.run.as_deref() {
            // In an unordered queue, a run that waits for a retry does not block the next one, so failing runs would pile up.
            let group = parts.expand().next().and_then(|(group, _)| group).filter(|_| self.sharing.is_unordered);
            let row = group.map(|group| unordered::GroupRow::read(update.map, update.channel, GroupId::of(group)));
            return Ok(!row.transpose()?.is_some_and(|row| row.has_waiting_task()));
        }
        let Some(size_max) = self.sharing.group_size else { return Ok(true) };
        let mut added = BTreeMap::<&str, u64>::new();
        // The identity that each group's next task would replace, once this append has changed it.
        let mut replaceable = BTreeMap::new();
        for (group, terms) in parts.expand().take(count) {
            let joined = group.filter(|_| terms.identity.is_some() || !self.sharing.is_unordered);
            let replaces = match joined.and_then(|group| replaceable.insert(group, terms.identity)) {
                Some(previous) => previous.is_some() && previous == terms.identity,
                None => self.find_replaced(update, group.map(GroupId::of), terms)?.is_some(),
            };
            if let Some(group) = group.or(parts.options.owner.as_deref()).filter(|_| !replaces) {
                *added.entry(group).or_default() += 1;
            }
        }
        for (group, count) in added {
            if size(update, GroupId::of(group))? + count > size_max.get().into() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn is_counted(&self, offset: u64) -> bool {
        (1..=offset).contains(&self.sharing.counted_from)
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
        if self.sharing.counted_from <= 1 {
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
