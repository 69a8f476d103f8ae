//! The *census* of a work queue's groups. Each group has its `totals`, an index of its tasks, and a row in an index that orders the groups by
//! size. A task without a group is in the census of its owner, or else in none.

mod limits;
mod listing;
mod older_tasks;
mod totals;

use std::ops::Range;

pub(in crate::machine) use totals::CensusCache;
pub(super) use totals::GroupTotals;

use super::rows::{GroupId, Position, TaskState, scan_head};
use crate::machine::header::Queue;
use crate::machine::keys::{self, Table};
use crate::machine::map::{Direction, Result};
use crate::machine::rows;
use crate::machine::update::Update;

/// Returns the offsets of up to `limit` of a group's tasks.
pub(super) fn members(
    update: &mut Update,
    group: GroupId,
    offsets: Range<u64>,
    direction: Direction,
    limit: usize,
) -> Result<Vec<u64>> {
    update.flush_group(group)?;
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
        update.add_member(group, offset, state, name)?;
        update.spend(1);
        scan_head(update, offset, || update.key(Table::GroupsBySize))
    }

    #[inline]
    pub(super) fn remove_from_census(&self, update: &mut Update, offset: u64, state: &TaskState) -> Result<()> {
        self.count_without_census(update, offset, state, -1)?;
        let Some(group) = self.census_group(offset, state) else { return Ok(()) };
        update.remove_member(group, offset, state)?;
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
        update.move_member(group, state.position, to)
    }
}
