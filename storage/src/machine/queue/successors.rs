//! Ends the tasks that were replaced or cancelled while they ran, from storage format 8 on.
//!
//! Each group has a row for each identity, which names its *latest* task. Any other task with that identity is *superseded*: it may finish
//! its attempt, but is not retried. The latest task is its *successor*. Unless that is a timer, it inherits the attempts and the backoff.
//!
//! The runs of schedules have no such row, and neither has a task that has been a dead letter.

use serde::{Deserialize, Serialize};

use super::rows::{End, GroupId, Position, TaskState, state_key};
use crate::machine::header::Queue;
use crate::machine::keys::{Key, Table};
use crate::machine::map::Result;
use crate::machine::rows;
use crate::machine::update::Update;
use crate::machine::wall_clock::Due;

#[derive(Serialize, Deserialize)]
struct Latest {
    offset: u64,
    is_timer: bool,
}

/// Returns the key of the row that names the latest task of this one's group and identity.
fn latest_key(update: &Update, state: &TaskState) -> Option<Key> {
    let (identity, group) = state.terms.identity.zip(state.extra.group)?;
    Some(group.key(update, Table::LatestTasks).with(identity))
}

/// Returns the offset of the latest task with this group and identity.
pub(super) fn find_latest(update: &Update, group: GroupId, identity: u128) -> Result<Option<u64>> {
    let key = group.key(update, Table::LatestTasks).with(short_identity(identity));
    Ok(rows::get::<Latest>(update.map, &key)?.map(|latest| latest.offset))
}

/// Shortens an identity to the size that fits into a key.
pub(super) fn short_identity(identity: u128) -> u64 {
    (identity >> u64::BITS) as u64 ^ identity as u64
}

fn later(update: &Update, first: Due, second: Due) -> Due {
    std::cmp::max_by_key(first, second, |due| update.wall_clock.order(*due))
}

/// Makes a new task the latest of its identity, if it has one.
pub(super) fn set_latest(update: &mut Update, offset: u64, state: &TaskState, is_timer: bool) -> Result<()> {
    latest_key(update, state).map_or(Ok(()), |key| update.put(&key, &Latest { offset, is_timer }))
}

impl TaskState {
    /// Removes the row that names the task as the latest, if it is that.
    #[inline]
    pub(super) fn unset_latest(&self, update: &mut Update, offset: u64) -> Result<()> {
        match latest_key(update, self) {
            Some(key) if rows::get::<Latest>(update.map, &key)?.is_some_and(|latest| latest.offset == offset) => {
                update.map.remove(&key)
            }
            _ => Ok(()),
        }
    }

    /// Whether the task has been leased, or has replaced one that has.
    pub(super) fn has_started(&self) -> bool {
        self.leases > 0 || self.terms.has_inherited
    }

    pub(super) fn inherit(&mut self, old: &TaskState) {
        self.attempts = self.attempts.max(old.attempts);
        self.failed_at = old.failed_at;
        self.terms.has_inherited = true;
    }
}

impl Queue {
    /// Supersedes the latest task with the identity of `new`, which does not take its place. If that task waits for a retry, or if it waits
    /// and `new` is a timer, it is deleted. Returns when the new task is due.
    pub(super) fn supersede(
        &mut self,
        update: &mut Update,
        (group, identity): (GroupId, u128),
        new: &mut TaskState,
        (is_timer, due): (bool, Due),
    ) -> Result<Due> {
        if new.terms.identity.is_none() {
            return Ok(due);
        }
        let latest = match find_latest(update, group, identity)? {
            Some(offset) => Some(offset),
            // A task from before format 8 is known only as the last one of its group.
            None => self
                .replaceable(update, group, identity)?
                .map(|task| task.offset)
                .filter(|offset| *offset < self.grouping.first_offset),
        };
        let Some(offset) = latest else { return Ok(due) };
        let Some(mut old) = rows::get::<TaskState>(update.map, &state_key(update.channel, offset))? else {
            return Ok(due);
        };
        let backoff = match old.position {
            _ if old.terms.was_dead => return Ok(due),
            // Its successor joins the end of an ordered group, so continuous edits would keep the work from ever running.
            _ if old.leases == 0 && !is_timer => return Ok(due),
            Position::Dead { .. } => return Ok(due),
            Position::Leased { .. } => {
                old.terms.identity = new.terms.identity;
                return old.put(update, offset).map(|()| due);
            }
            Position::Delayed { due, .. } | Position::Blocked { due, .. } => due,
            Position::Ready { .. } => due,
        };
        self.delete(update, offset, old, End::Replaced)?;
        if is_timer {
            return Ok(due);
        }
        new.inherit(&old);
        Ok(later(update, due, backoff))
    }

    /// Moves a task whose lease has ended without an ack to `to`, or deletes it if it must not start again.
    pub(super) fn end_lease(
        &mut self,
        update: &mut Update,
        offset: u64,
        mut state: TaskState,
        to: Position,
    ) -> Result<()> {
        if state.terms.is_cancelled {
            return self.delete(update, offset, state, End::Cancelled);
        }
        let is_dead = matches!(to, Position::Dead { .. });
        if let Some(key) = latest_key(update, &state) {
            match rows::get::<Latest>(update.map, &key)? {
                Some(latest) if latest.offset == offset => {}
                // Otherwise continuous edits would keep a task that always fails from ever becoming a dead letter.
                Some(Latest { is_timer: false, .. }) if is_dead => {}
                latest => {
                    if let Some(successor) = latest.filter(|latest| !latest.is_timer) {
                        self.bequeath(update, &state, to, successor.offset)?;
                    }
                    return self.delete(update, offset, state, End::Replaced);
                }
            }
        }
        if is_dead && update.has_format_8 {
            state.unset_latest(update, offset)?;
            state.terms.was_dead |= state.terms.identity.take().is_some();
            self.sequence += 1;
            state.extra.entered_at = self.sequence;
        }
        self.relink(update, offset, state, to)
    }

    /// Gives the task at `offset` the attempts of `old`, and makes it wait at least as long as `old` would have at `retry`.
    fn bequeath(&mut self, update: &mut Update, old: &TaskState, retry: Position, offset: u64) -> Result<()> {
        let mut state: TaskState = rows::require(update.map, &state_key(update.channel, offset))?;
        update.spend(1);
        if let Position::Leased { .. } = state.position {
            state.attempts = state.attempts.max(old.attempts.saturating_add(1));
            return state.put(update, offset);
        }
        state.inherit(old);
        let Position::Delayed { due: backoff, .. } = retry else { return state.put(update, offset) };
        let to = match state.position {
            Position::Blocked { group, sequence, due } if !self.sharing.is_unordered && !state.position.is_parked() => {
                Position::Blocked { group, sequence, due: later(update, due, backoff) }
            }
            Position::Delayed { due, .. } => self.waiting_position(update, later(update, due, backoff)),
            _ => self.waiting_position(update, backoff),
        };
        self.relink(update, offset, state, to)
    }
}
