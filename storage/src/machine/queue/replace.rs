//! Debouncing in a work queue: a new task replaces the last one of its group, if that one has never been leased and has the same *identity*
//! (a digest of the task's name and user). In an unordered queue, the old task need not be the last one. A *timer* is a task with a due
//! time of its own. `successors` handles the tasks that cannot be replaced.
//!
//! Before format 9, a timer also replaces a task that waits again after a lease. In format 8, so does any task but a schedule's run.

use super::groups::Replaceable;
use super::rows::{End, Position, TaskState, state_key};
use super::successors::find_latest;
use super::unordered;
use super::waiting::TaskParts;
use crate::machine::features::Feature;
use crate::machine::group_id::GroupId;
use crate::machine::header::Queue;
use crate::machine::map::Result;
use crate::machine::rows;
use crate::machine::update::Update;
use crate::machine::wall_clock::Due;
use crate::protocol::{Terms, Wait};

/// A task that a new one would replace.
pub(super) struct Replaced {
    group: GroupId,
    task: Replaceable,
    pub(super) state: TaskState,
}

impl Queue {
    /// Returns the last task that has joined a group, if it was added with this identity. It may have left the queue since.
    pub(super) fn replaceable(&self, update: &Update, group: GroupId, identity: u128) -> Result<Option<Replaceable>> {
        let replaceable = if self.is_unordered {
            unordered::GroupRow::read(update.map, update.channel, group)?.replaceable
        } else {
            group.activity(update.map, update.channel)?.1
        };
        let Some(task) = replaceable else { return Ok(None) };

        // Version 0.5 may have restored a backup, and added tasks without updating the group's row. It also
        // dropped the totals, so the row is trusted only if its task is among the newest ones, which the totals have counted.
        let is_outdated = task.offset + self.totals.added <= self.last;
        if is_outdated || task.identity != identity {
            return Ok(None);
        }
        Ok(Some(task))
    }

    /// Returns the task of a group whose place a task with these terms takes.
    pub(super) fn find_replaced(
        &self,
        update: &Update,
        group: Option<GroupId>,
        Terms { wait, identity }: Terms,
        parts: TaskParts,
    ) -> Result<Option<Replaced>> {
        let (Some(group), Some(identity)) = (group, identity) else { return Ok(None) };
        let has_any_place = self.is_unordered && parts.supersedes(update);
        let latest = if has_any_place { find_latest(update, group, identity)? } else { None };
        let task = match latest {
            Some(offset) => Some(Replaceable { offset, identity }),
            None => self.replaceable(update, group, identity)?,
        };
        let Some(task) = task else { return Ok(None) };
        let is_waiting = |state: TaskState| !matches!(state.position, Position::Leased { .. } | Position::Dead { .. });
        let replaces_retry = |old: TaskState| {
            !update.has(Feature::Successors)
                && (wait.until().is_some() || parts.supersedes(update) && !old.terms.was_dead)
        };
        match rows::get::<TaskState>(update.map, &state_key(update.channel, task.offset))? {
            Some(state) if state.leases == 0 || replaces_retry(state) && is_waiting(state) => {
                Ok(Some(Replaced { group, task, state }))
            }
            // The task is gone, or a worker has already received it.
            _ => Ok(None),
        }
    }

    /// Makes a new task that takes no other's place wait for the latest one with its identity. A timer first deletes that task, unless
    /// it has started.
    pub(super) fn succeed(
        &mut self,
        update: &mut Update,
        identified: (GroupId, u128),
        (offset, new): (u64, &TaskState),
        wait: Wait,
    ) -> Result<()> {
        if wait.until().is_some()
            && let Some((latest, old)) = self.latest_task(update, identified, new)?.filter(|(_, old)| old.leases == 0)
        {
            self.delete(update, latest, old, End::Replaced)?;
        }
        self.follow_latest(update, identified, (offset, new))
    }

    /// Deletes `old`, and returns the position of the task `new`, which has `offset` and is due at `due`.
    ///
    /// A timer keeps its own due time. Any other task gets the earlier of the two, so continuous replacements cannot postpone it. In
    /// format 8, such a task instead inherits the attempts and the backoff of a task that has started.
    pub(super) fn replace(
        &mut self,
        update: &mut Update,
        old: Replaced,
        (offset, new): (u64, &mut TaskState),
        (wait, due): (Wait, Due),
    ) -> Result<Position> {
        self.remove_rows(update, old.task.offset, old.state, End::Replaced)?;
        let is_timer = wait.until().is_some();
        let inherits = !update.has(Feature::Successors) && !is_timer && old.state.has_started();
        if update.has(Feature::Successors) {
            self.follow_latest(update, (old.group, old.task.identity), (offset, new))?;
        } else if inherits {
            new.inherit(&old.state);
        }
        if update.has(Feature::Identities) {
            new.terms.first_offset = old.state.terms.first_offset.or(Some(old.task.offset));
        }
        let is_earlier = |old_due| update.wall_clock.log_time(due) < update.wall_clock.log_time(old_due);
        let wins = |old_due| is_timer || !inherits && is_earlier(old_due);
        let is_demoted = new.terms.priority < 0 && old.state.terms.priority >= 0;
        let position = match old.state.position {
            Position::Blocked { group, sequence, due: old_due }
                if !self.is_unordered && !old.state.position.is_active() =>
            {
                Position::Blocked { group, sequence, due: if wins(old_due) { due } else { old_due } }
            }
            Position::Delayed { due: old_due, .. } if wins(old_due) => self.waiting_position(update, due),
            _ if is_timer && !update.is_due(due) => self.waiting_position(update, due),
            // A task with a negative priority must follow those that have no rank.
            Position::Ready { .. } | Position::Blocked { .. } if is_demoted => {
                self.waiting_position(update, update.due_now())
            }
            // The old task is due already, or no later than the new one.
            position => position,
        };

        let task = Replaceable { offset, ..old.task };
        if self.is_unordered {
            return self.take_turn(update, (offset, new), Some(old.state.position), position, Some(task));
        }
        old.group.on_replaced(update, old.task.offset, task).map(|()| position)
    }
}
