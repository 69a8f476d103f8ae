//! Debouncing in a work queue: a new task replaces the last one of its group, if that one has never been leased and has the same *identity*
//! (a digest of the task's name and user).

use super::groups::Replaceable;
use super::rows::{End, GroupId, Position, TaskState, state_key};
use crate::machine::header::Queue;
use crate::machine::map::Result;
use crate::machine::rows;
use crate::machine::update::Update;

/// A task that a new one would replace.
pub(super) struct Replaced {
    group: GroupId,
    task: Replaceable,
    pub(super) state: TaskState,
}

impl Queue {
    /// Returns the last task that has joined a group, if it was added with this identity and has never been leased.
    pub(super) fn find_replaced(
        &self,
        update: &Update,
        group: Option<GroupId>,
        identity: Option<u128>,
    ) -> Result<Option<Replaced>> {
        let (Some(group), Some(identity)) = (group, identity) else { return Ok(None) };
        let Some(task) = group.replaceable(update)? else { return Ok(None) };

        // Version 0.5 may have restored a backup, and added tasks without updating the group's row. It also
        // dropped the totals, so the row is trusted only if its task is among the newest ones, which the totals have counted.
        let is_outdated = task.offset + self.controls.totals.added <= self.last;
        if is_outdated || task.identity != identity {
            return Ok(None);
        }

        match rows::get::<TaskState>(update.map, &state_key(update.channel, task.offset))? {
            Some(state) if state.leases == 0 => Ok(Some(Replaced { group, task, state })),
            // The task is gone, or a worker has already received it.
            _ => Ok(None),
        }
    }

    /// Deletes `old`, and returns the position of the new task, which has `offset` and is due at `due`.
    ///
    /// The new task gets the earlier of the two due times, so continuous replacements cannot postpone it.
    pub(super) fn replace(&mut self, update: &mut Update, old: Replaced, offset: u64, due: u64) -> Result<Position> {
        self.remove_rows(update, old.task.offset, old.state, End::Replaced)?;
        old.group.on_replaced(update, old.task.offset, Replaceable { offset, ..old.task })?;

        Ok(match old.state.position {
            Position::Blocked { group, sequence, due: old_due } => {
                Position::Blocked { group, sequence, due: due.min(old_due) }
            }
            Position::Delayed { time: old_due, .. } if due < old_due => self.waiting_position(update, due),
            // The old task is ready, or is due no later than the new one.
            position => position,
        })
    }
}
