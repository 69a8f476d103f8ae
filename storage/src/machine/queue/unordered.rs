//! Task groups in an *unordered* queue. They take turns, and a task that is delayed or waits for a retry blocks no other.
//!
//! The ready index is ordered by *rounds* instead of times. A group's ready tasks have consecutive rounds, from the one after the queue's
//! current round on. A lease therefore takes the first rows of that index as usual, and its cost does not depend on the number of groups.
//! Rounds are never rewritten, so the cancellation of a ready task does not move the later ones up.
//!
//! A ready or leased task has one of its group's `group_limit` *places*. An *exclusive* task, which was added as a replacement, also needs
//! the group's one exclusive place. A task that is due and lacks a place is blocked. After every change, no blocked task could get one.

use serde::{Deserialize, Serialize};

use super::groups::Replaceable;
use super::rows::{GroupId, Position, TaskState, state_key};
use crate::machine::header::Queue;
use crate::machine::keys::{self, Key, Table};
use crate::machine::map::{Map, Result};
use crate::machine::rows;
use crate::machine::update::Update;
use crate::protocol::{ChannelKey, TaskList};

/// Set in the sequence number of a blocked exclusive task. Those have their own range of the index, so that others can pass them.
pub(super) const EXCLUSIVE: u64 = 1 << 63;

/// A group has a row while it has tasks other than dead letters.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct GroupRow {
    ready: u64,
    leased: u64,
    delayed: u64,
    blocked_ordinary: u64,
    blocked_exclusive: u64,
    is_exclusive_place_taken: bool,
    /// The round of the last task that became ready.
    last_round: u64,
    /// The last exclusive task that was added.
    pub(super) replaceable: Option<Replaceable>,
}

fn key(channel: ChannelKey, group: GroupId) -> Key {
    group.key_in(Key::table(channel, Table::Active))
}

impl GroupRow {
    pub(super) fn read(map: &dyn Map, channel: ChannelKey, group: GroupId) -> Result<Self> {
        Ok(rows::get(map, &key(channel, group))?.unwrap_or_default())
    }

    fn write(&self, update: &mut Update, group: GroupId) -> Result<()> {
        let key = key(update.channel, group);
        if self.leased > 0 || self.has_waiting_task() { update.put(&key, self) } else { update.map.remove(&key) }
    }

    /// Returns the number of its tasks that are ready, leased or delayed, as `list` says.
    pub(super) fn len_of(&self, list: TaskList) -> u64 {
        match list {
            TaskList::Ready => self.ready,
            TaskList::Leased => self.leased,
            _ => self.delayed,
        }
    }

    pub(super) fn has_waiting_task(&self) -> bool {
        self.ready + self.delayed + self.blocked_ordinary + self.blocked_exclusive > 0
    }

    fn counter(&mut self, position: Position, is_exclusive: bool) -> Option<&mut u64> {
        match position {
            Position::Ready { .. } => Some(&mut self.ready),
            Position::Leased { .. } => Some(&mut self.leased),
            Position::Delayed { .. } => Some(&mut self.delayed),
            Position::Blocked { .. } if is_exclusive => Some(&mut self.blocked_exclusive),
            Position::Blocked { .. } => Some(&mut self.blocked_ordinary),
            Position::Dead { .. } => None,
        }
    }

    /// Counts a task at a position, or with `is_there` false no longer counts it.
    fn record(&mut self, position: Position, is_exclusive: bool, is_there: bool) {
        if let Some(count) = self.counter(position, is_exclusive) {
            *count = if is_there { *count + 1 } else { count.saturating_sub(1) };
        }
        if is_exclusive && matches!(position, Position::Ready { .. } | Position::Leased { .. }) {
            self.is_exclusive_place_taken = is_there;
        }
    }
}

impl Queue {
    fn has_place(&self, group: GroupId, row: &GroupRow, is_exclusive: bool) -> bool {
        let limit = self.extra.options.group_limit.max(1).into();
        let is_below_limit = group == GroupId::NONE || row.ready + row.leased < limit;
        is_below_limit && !(is_exclusive && row.is_exclusive_place_taken)
    }

    /// Returns the position of a task that is due: its group's next turn, or the end of the blocked tasks.
    fn next_turn(&mut self, update: &Update, group: GroupId, row: &mut GroupRow, is_exclusive: bool) -> Position {
        self.sequence += 1;
        if !self.has_place(group, row, is_exclusive) {
            let sequence = self.sequence | if is_exclusive { EXCLUSIVE } else { 0 };
            return Position::Blocked { group, sequence, due: update.due_now() };
        }
        // The current round takes no more tasks, so it ends. The upper bound gives back the turns of cancelled tasks.
        let first = self.sharing.round + 1;
        row.last_round = (row.last_round + 1).clamp(first, first + row.ready);
        Position::Ready { time: row.last_round, sequence: self.sequence }
    }

    /// Gives the group's free places to the tasks that have been blocked for longest.
    fn unblock(&mut self, update: &mut Update, group: GroupId, row: &mut GroupRow) -> Result<()> {
        loop {
            let index = group.key(update, Table::Blocked);
            let mut oldest = None;
            for (count, start) in [(row.blocked_ordinary, 0), (row.blocked_exclusive, EXCLUSIVE)] {
                if count > 0 && self.has_place(group, row, start == EXCLUSIVE) {
                    let range = index.clone().with(start)..index.clone().all().end;
                    let first = rows::first::<u64>(update.map, &range, 1)?.pop();
                    let (key, offset) = first.ok_or_else(|| rows::damaged(&index, "lacks blocked tasks"))?;
                    let [sequence] = keys::suffix(&key);
                    oldest = oldest.into_iter().chain([(sequence & !EXCLUSIVE, offset)]).min();
                }
            }
            let Some((_, offset)) = oldest else { return Ok(()) };
            let state: TaskState = rows::require(update.map, &state_key(update.channel, offset))?;
            let is_exclusive = state.membership.is_exclusive;
            update.spend(1);
            self.unlink(update, offset, state.position)?;
            row.record(state.position, is_exclusive, false);
            let position = self.next_turn(update, group, row, is_exclusive);
            row.record(position, is_exclusive, true);
            self.link_with_state(update, offset, TaskState { position, ..state })?;
        }
    }

    /// Moves a task within its group's row, and returns its actual position. A task that becomes ready gets its round here, or is
    /// blocked. The caller must have removed the index row of `from`, and adds the new one.
    pub(super) fn take_turn(
        &mut self,
        update: &mut Update,
        state: &TaskState,
        from: Option<Position>,
        to: Position,
        replaceable: Option<Replaceable>,
    ) -> Result<Position> {
        let (group, is_exclusive) = (state.extra.group.unwrap_or(GroupId::NONE), state.membership.is_exclusive);
        let mut row = GroupRow::read(update.map, update.channel, group)?;
        row.replaceable = replaceable.or(row.replaceable);
        if let Some(from) = from {
            row.record(from, is_exclusive, false);
        }
        let to = match (from, to) {
            // A replacement keeps the turn of the old task.
            _ if from == Some(to) => to,
            (_, Position::Ready { .. }) => {
                self.unblock(update, group, &mut row)?;
                self.next_turn(update, group, &mut row, is_exclusive)
            }
            (Some(Position::Ready { time: round, .. }), Position::Leased { .. }) => {
                self.sharing.round = round;
                to
            }
            _ => to,
        };
        row.record(to, is_exclusive, true);
        // A task that stays blocked has no index row at this point, and frees no place.
        if !matches!(to, Position::Blocked { .. }) {
            self.unblock(update, group, &mut row)?;
        }
        row.write(update, group).map(|()| to)
    }

    /// Calls [`Queue::take_turn`] for an existing task, if the queue is unordered.
    #[inline]
    pub(super) fn on_moved(&mut self, update: &mut Update, state: &TaskState, to: Position) -> Result<Position> {
        if self.sharing.is_unordered { self.take_turn(update, state, Some(state.position), to, None) } else { Ok(to) }
    }

    /// Takes a deleted task out of its group's row.
    pub(super) fn leave_turns(&mut self, update: &mut Update, state: &TaskState) -> Result<()> {
        let group = state.extra.group.unwrap_or(GroupId::NONE);
        let mut row = GroupRow::read(update.map, update.channel, group)?;
        row.record(state.position, state.membership.is_exclusive, false);
        self.unblock(update, group, &mut row)?;
        row.write(update, group)
    }
}
