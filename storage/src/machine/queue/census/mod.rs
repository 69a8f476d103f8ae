//! The *census* of a work queue's groups. Each group has its totals, an index of its tasks, and a row in an index that orders the groups by
//! size. A task without a group is in the census of its owner, or else in none.

mod limits;
mod listing;
mod older_tasks;

use std::ops::Range;

use super::rows::{Position, TaskState, scan_head};
use crate::machine::census_cache::{GroupTotals, TaskChange};
use crate::machine::group_id::GroupId;
use crate::machine::header::Queue;
use crate::machine::keys::{self, Table};
use crate::machine::map::{Direction, Result};
use crate::machine::rows;
use crate::machine::update::Update;

impl GroupTotals {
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
}

impl Update<'_> {
    pub(super) fn group_totals(&mut self, group: GroupId) -> Result<&GroupTotals> {
        self.census.totals(self.map, self.channel, group)
    }
}

/// Returns the offsets of up to `limit` of a group's tasks.
pub(super) fn members(
    update: &mut Update,
    group: GroupId,
    offsets: Range<u64>,
    direction: Direction,
    limit: usize,
) -> Result<Vec<u64>> {
    update.census.flush_group(update.map, update.channel, group)?;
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
    /// Returns the group in whose census a task is.
    #[inline]
    fn census_group(&self, offset: u64, state: &TaskState) -> Option<GroupId> {
        state.counted_in().filter(|_| (1..=offset).contains(&self.census_from))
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
        update.census.change(update.map, (update.channel, group), TaskChange::Added(offset), |totals| {
            totals.name = totals.name.take().or_else(|| name.map(str::to_owned));
            *totals.count(state.position) += 1;
            totals.bytes += u64::from(state.size);
        })?;
        update.spend(1);
        scan_head(update, offset, || update.key(Table::GroupsBySize))
    }

    #[inline]
    pub(super) fn remove_from_census(&self, update: &mut Update, offset: u64, state: &TaskState) -> Result<()> {
        self.count_without_census(update, offset, state, -1)?;
        let Some(group) = self.census_group(offset, state) else { return Ok(()) };
        update.census.change(update.map, (update.channel, group), TaskChange::Removed(offset), |totals| {
            totals.uncount(state.position);
            totals.bytes = totals.bytes.saturating_sub(state.size.into());
        })?;
        update.spend(1);
        scan_head(update, offset, || group.key(update, Table::Members))?;
        scan_head(update, offset, || update.key(Table::GroupsBySize))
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
        update.census.change(update.map, (update.channel, group), TaskChange::Moved, |totals| {
            totals.uncount(state.position);
            *totals.count(to) += 1;
        })
    }
}
