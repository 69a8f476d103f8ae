//! The *census* of a work queue's groups, from storage format 8 on. Each group has a row with its totals, an index of its tasks, and a row
//! in an index that orders the groups by size. A task without a group is in the census of its owner, or else in none.
//!
//! The tasks that a queue had before that format are added in steps, newest first.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::listing::TaskReader;
use super::rows::{GroupId, Position, TaskState, read_body, scan_head, state_key};
use crate::machine::header::Queue;
use crate::machine::keys::{self, Key, Table};
use crate::machine::map::{Direction, Map, Result};
use crate::machine::rows;
use crate::machine::update::{Update, effort};
use crate::protocol::{ChannelKey, GroupInfo, GroupQuery, LISTED_GROUPS_MAX, QueueCounts};

/// A group has this row while it has tasks.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct GroupTotals {
    /// Format 7 has stored only the digest of an owner, so the name is unknown until the group gets another task.
    pub(super) name: Option<String>,
    pub(super) counts: QueueCounts,
    blocked: u64,
    pub(super) bytes: u64,
}

impl GroupTotals {
    pub(super) fn read(map: &dyn Map, channel: ChannelKey, group: GroupId) -> Result<Self> {
        Ok(rows::get(map, &group.key_in(Key::table(channel, Table::GroupTotals)))?.unwrap_or_default())
    }

    pub(super) fn tasks(&self) -> u64 {
        let QueueCounts { ready, delayed, leased, dead } = self.counts;
        ready + delayed + leased + dead + self.blocked
    }

    fn count(&mut self, position: Position) -> &mut u64 {
        match position {
            Position::Ready { .. } => &mut self.counts.ready,
            Position::Delayed { .. } => &mut self.counts.delayed,
            Position::Leased { .. } => &mut self.counts.leased,
            Position::Dead { .. } => &mut self.counts.dead,
            Position::Blocked { .. } => &mut self.blocked,
        }
    }

    fn uncount(&mut self, position: Position) {
        let count = self.count(position);
        debug_assert!(*count > 0, "a task is missing from its group's totals");
        *count = count.saturating_sub(1);
    }

    /// Stores the totals of a group that had `old_tasks` before the task at `offset` was added or removed.
    fn write_resized(&self, update: &mut Update, group: GroupId, old_tasks: u64, offset: u64) -> Result<()> {
        let (key, by_size) = (group.key(update, Table::GroupTotals), update.key(Table::GroupsBySize));
        let size_key = |tasks: u64| group.key_in(by_size.clone().with(!tasks));
        if old_tasks > 0 {
            update.map.remove(&size_key(old_tasks))?;
        }
        if self.tasks() > 0 {
            update.put(&size_key(self.tasks()), &())?;
            update.put(&key, self)?;
        } else {
            update.map.remove(&key)?;
        }
        update.spend(1);
        scan_head(update, offset, || by_size)
    }
}

/// Returns the offsets of up to `limit` of a group's tasks.
pub(super) fn members(
    update: &Update,
    group: GroupId,
    offsets: Range<u64>,
    direction: Direction,
    limit: usize,
) -> Result<Vec<u64>> {
    let (index, mut found) = (group.key(update, Table::Members), Vec::new());
    if !offsets.is_empty() {
        let range = index.clone().with(offsets.start)..index.with(offsets.end);
        rows::scan(update.map, &range, direction, |key, (), _| {
            found.extend(keys::suffix::<1>(key));
            Ok(found.len() < limit)
        })?;
    }
    Ok(found)
}

impl Queue {
    /// Starts the census, unless it has started. The store must have format 8.
    #[inline]
    pub(in crate::machine) fn start_census(&mut self, update: &mut Update) {
        if self.grouping.first_offset == 0 {
            self.grouping.first_offset = self.last + 1;
            self.grouping.census_from = if self.size == 0 { 1 } else { self.last + 1 };
            if self.size > 0 {
                update.wake_at(update.now.time);
            }
        }
    }

    pub(in crate::machine) fn is_census_complete(&self) -> bool {
        self.grouping.census_from == 1
    }

    /// Returns the group in whose census a task is.
    #[inline]
    fn census_group(&self, offset: u64, state: &TaskState) -> Option<GroupId> {
        state.counted_in().filter(|_| (1..=offset).contains(&self.grouping.census_from))
    }

    /// `name` is that of the task's group, or else of its owner.
    pub(super) fn add_to_census(
        &self,
        update: &mut Update,
        offset: u64,
        state: &TaskState,
        name: Option<&str>,
    ) -> Result<()> {
        let Some(group) = self.census_group(offset, state) else { return Ok(()) };
        let mut totals = GroupTotals::read(update.map, update.channel, group)?;
        let old_tasks = totals.tasks();
        totals.name = totals.name.or_else(|| name.map(str::to_owned));
        *totals.count(state.position) += 1;
        totals.bytes += u64::from(state.size);
        update.put(&group.key(update, Table::Members).with(offset), &())?;
        totals.write_resized(update, group, old_tasks, offset)
    }

    #[inline]
    pub(super) fn remove_from_census(&self, update: &mut Update, offset: u64, state: &TaskState) -> Result<()> {
        let Some(group) = self.census_group(offset, state) else { return Ok(()) };
        let mut totals = GroupTotals::read(update.map, update.channel, group)?;
        let (old_tasks, index) = (totals.tasks(), group.key(update, Table::Members));
        totals.uncount(state.position);
        totals.bytes = totals.bytes.saturating_sub(state.size.into());
        update.map.remove(&index.clone().with(offset))?;
        scan_head(update, offset, || index)?;
        totals.write_resized(update, group, old_tasks, offset)
    }

    /// Counts a task at `to` instead of the position in its state.
    #[inline]
    pub(super) fn move_in_census(
        &self,
        update: &mut Update,
        offset: u64,
        state: &TaskState,
        to: Position,
    ) -> Result<()> {
        let is_moved = std::mem::discriminant(&state.position) != std::mem::discriminant(&to);
        let Some(group) = self.census_group(offset, state).filter(|_| is_moved) else { return Ok(()) };
        let mut totals = GroupTotals::read(update.map, update.channel, group)?;
        totals.uncount(state.position);
        *totals.count(to) += 1;
        update.put(&group.key(update, Table::GroupTotals), &totals)
    }

    /// Does a step of adding the tasks from before format 8.
    pub(super) fn continue_census(&mut self, update: &mut Update) -> Result<()> {
        if self.grouping.census_from <= 1 {
            return Ok(());
        }
        let range = state_key(update.channel, 0)..state_key(update.channel, self.grouping.census_from);
        let (mut older, limit) = (Vec::new(), update.budget.max(1));
        rows::scan(update.map, &range, Direction::Backward, |key, state: TaskState, _| {
            older.push((keys::suffix::<1>(key), state));
            Ok(older.len() < limit)
        })?;
        let mut is_complete = older.len() < limit;
        for (index, ([offset], state)) in older.into_iter().enumerate() {
            if index > 0 && update.budget == 0 {
                is_complete = false;
                break;
            }
            let name = match state.extra.group {
                Some(group) if GroupTotals::read(update.map, update.channel, group)?.name.is_none() => {
                    update.spend(effort(state.frame_bytes as usize));
                    read_body(update.map, update.channel, offset)?.0.into_group()
                }
                _ => None,
            };
            self.grouping.census_from = offset;
            self.add_to_census(update, offset, &state, name.as_deref())?;
            update.spend(1);
        }
        if is_complete || self.is_census_complete() {
            self.grouping.census_from = 1;
            // The totals replace the sizes that format 7 has counted.
            let sizes = update.key(Table::GroupSizes).all();
            return update.map.remove_range(&sizes.start, &sizes.end);
        }
        update.wake_at(update.now.time);
        Ok(())
    }
}

impl TaskReader<'_> {
    /// It reads three rows for each group that it returns, however many groups there are.
    pub(in crate::machine) fn groups(&self, query: GroupQuery) -> Result<Vec<GroupInfo>> {
        let limit = match query {
            GroupQuery::Named(name) => {
                let group = GroupId::of(&name);
                let totals = GroupTotals::read(self.map, self.channel, group)?;
                return Ok(Vec::from_iter(self.group_info(group, GroupTotals { name: Some(name), ..totals })?));
            }
            GroupQuery::Paused(limit) => return self.paused_groups(limit.min(LISTED_GROUPS_MAX) as usize),
            GroupQuery::Largest(limit) => limit.min(LISTED_GROUPS_MAX) as usize,
        };
        let mut groups = Vec::new();
        for (key, ()) in rows::first(self.map, &Key::table(self.channel, Table::GroupsBySize).all(), limit)? {
            let group = GroupId::at_end_of(&key);
            groups.extend(self.group_info(group, GroupTotals::read(self.map, self.channel, group)?)?);
        }
        Ok(groups)
    }

    pub(super) fn group_info(&self, group: GroupId, totals: GroupTotals) -> Result<Option<GroupInfo>> {
        let is_full = self.queue.is_group_full(totals.tasks(), totals.bytes, 0);
        let GroupTotals { name: Some(name), counts, blocked, bytes } = totals else { return Ok(None) };
        let pause = self.queue.group_pause(self.map, self.channel, group)?;
        let paused_until = pause.and_then(|ends| ends.wall_time(self.clock));
        Ok(Some(GroupInfo { name, counts, blocked, bytes, is_full, is_paused: pause.is_some(), paused_until }))
    }
}
