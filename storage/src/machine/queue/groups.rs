//! Groups of tasks, of which only the first few are active.
//!
//! A group has a row with the number of its active tasks. Its other tasks are in the blocked index, which no lease reads. A group
//! has blocked tasks only while it is at the limit.

use super::rows::{GroupId, Position, TaskState, state_key};
use crate::machine::header::Queue;
use crate::machine::keys::Table;
use crate::machine::map::Result;
use crate::machine::rows;
use crate::machine::update::Update;

/// What a task in a group is charged for its longer rows and for the group's row, in addition to the group's name.
const GROUP_CHARGE: u64 = 160;

pub(in crate::machine) fn group_charge(group: Option<&str>) -> u64 {
    group.map_or(0, |name| GROUP_CHARGE + name.len() as u64)
}

impl Queue {
    /// Returns the position of a task that joins the end of its group, if it has one, and that may run from `due` on.
    pub(super) fn join_group(&mut self, update: &mut Update, group: Option<GroupId>, due: u64) -> Result<Position> {
        if let Some(group) = group {
            let key = group.key(update, Table::Active);
            let active: u32 = rows::get(update.map, &key)?.unwrap_or(0);
            if active >= self.extra.options.group_limit.max(1) + u32::from(mutant!(ExceedsGroupLimit)) {
                self.sequence += 1;
                let sequence = if mutant!(UnblocksNewest) { !self.sequence } else { self.sequence };
                return Ok(Position::Blocked { group, sequence, due });
            }
            update.put(&key, &(active + 1))?;
        }
        Ok(self.waiting_position(update, due))
    }

    /// Gives the place of a task that is no longer active to the group's next task.
    pub(super) fn leave_group(&mut self, update: &mut Update, group: GroupId) -> Result<()> {
        let blocked = group.key(update, Table::Blocked).all();
        let Some((key, offset)) = rows::first(update.map, &blocked, usize::from(self.extra.blocked > 0))?.pop() else {
            let key = group.key(update, Table::Active);
            return match rows::require::<u32>(update.map, &key)? {
                ..=1 => update.map.remove(&key),
                active => update.put(&key, &(active - 1)),
            };
        };
        let state: TaskState = rows::require(update.map, &state_key(update.channel, offset))?;
        let Position::Blocked { due, .. } = state.position else { return Err(rows::damaged(&key, "is not blocked")) };
        update.spend(1);
        let position = self.waiting_position(update, due.max(update.now.time));
        self.relink(update, offset, state, position)
    }
}
