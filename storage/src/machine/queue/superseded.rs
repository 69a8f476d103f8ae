//! The rules of storage format 8 for a task that was replaced or cancelled after it had started. They apply only to the log entries before
//! the switch to format 9, which keeps such a task (`successors`).
//!
//! Any task other than the latest of its identity is *superseded*: it may finish its attempt, but is not retried. Unless the latest task is
//! a timer, it inherits the attempts and the backoff.

use super::rows::{End, Position, TaskState, state_key};
use super::successors::{Latest, latest_key};
use crate::machine::group_id::GroupId;
use crate::machine::header::Queue;
use crate::machine::map::Result;
use crate::machine::rows;
use crate::machine::update::Update;
use crate::machine::wall_clock::Due;

fn later(update: &Update, first: Due, second: Due) -> Due {
    std::cmp::max_by_key(first, second, |due| update.wall_clock.order(*due))
}

impl TaskState {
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
        identified: (GroupId, u128),
        new: &mut TaskState,
        (is_timer, due): (bool, Due),
    ) -> Result<Due> {
        let Some((offset, mut old)) = self.latest_task(update, identified, new)? else { return Ok(due) };
        let backoff = match old.position {
            // Its successor joins the end of an ordered group, so continuous edits would keep the work from ever running.
            _ if old.leases == 0 && !is_timer => return Ok(due),
            Position::Leased { .. } => {
                old.terms.identity = new.terms.identity;
                return old.put(update, offset).map(|()| due);
            }
            Position::Delayed { due, .. } | Position::Blocked { due, .. } => due,
            Position::Ready { .. } | Position::Dead { .. } => due,
        };
        self.delete(update, offset, old, End::Replaced)?;
        if is_timer {
            return Ok(due);
        }
        new.inherit(&old);
        Ok(later(update, due, backoff))
    }

    /// Returns how a task ends instead of moving to `to` after its lease, if it must not start again.
    pub(super) fn end_instead(
        &mut self,
        update: &mut Update,
        offset: u64,
        state: &TaskState,
        to: Position,
    ) -> Result<Option<End<'static>>> {
        if state.terms.is_cancelled {
            return Ok(Some(End::Cancelled));
        }
        let Some(key) = latest_key(update, state) else { return Ok(None) };
        match rows::get::<Latest>(update.map, &key)? {
            Some(latest) if latest.offset == offset => return Ok(None),
            // Otherwise continuous edits would keep a task that always fails from ever becoming a dead letter.
            Some(Latest { is_timer: false, .. }) if matches!(to, Position::Dead { .. }) => return Ok(None),
            Some(Latest { is_timer: false, offset: successor }) => self.bequeath(update, state, to, successor)?,
            _ => {}
        }
        Ok(Some(End::Replaced))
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
            Position::Blocked { group, sequence, due } if !self.is_unordered && !state.position.is_parked() => {
                Position::Blocked { group, sequence, due: later(update, due, backoff) }
            }
            Position::Delayed { due, .. } => self.waiting_position(update, later(update, due, backoff)),
            _ => self.waiting_position(update, backoff),
        };
        self.relink(update, offset, state, to)
    }
}
