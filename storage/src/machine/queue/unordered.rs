//! Task groups in an *unordered* queue. They take turns, and a task that is delayed or waits for a retry blocks no other.
//!
//! The ready index is ordered by *rounds* instead of times. A group's ready tasks have consecutive rounds, from the one after the queue's
//! current round on. A lease therefore takes the first rows of that index as usual, and its cost does not depend on the number of groups.
//! Rounds are never rewritten, so the cancellation of a ready task does not move the later ones up.
//!
//! A ready, parked or leased task has one of its group's `group_limit` *places*. An *exclusive* task, which was added as a replacement,
//! also needs the group's one exclusive place. A task that is due and lacks a place is blocked. After every change, no blocked task could
//! get one. A task that is held for its predecessor (`successors`) needs no place yet, and the group's row does not count it.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::groups::Replaceable;
use super::rows::{EXCLUSIVE, Position, Stored, TaskState, state_key};
use crate::machine::features::Feature;
use crate::machine::group_id::GroupId;
use crate::machine::header::Queue;
use crate::machine::keys::{self, Key, Table};
use crate::machine::map::{Map, Result};
use crate::machine::rows;
use crate::machine::update::Update;
use crate::protocol::{ChannelKey, TaskList};

/// A group has a row while it has tasks other than dead letters.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct GroupRow {
    ready: u64,
    leased: u64,
    delayed: u64,
    blocked_ordinary: u64,
    blocked_exclusive: u64,
    is_exclusive_place_taken: bool,
    /// The round of the last task that became ready. From format 8 on, no ready task has a later one.
    last_round: u64,
    /// The last exclusive task that was added.
    pub(super) replaceable: Option<Replaceable>,
    /// [`GroupRow::write`] stores it from format 8 on.
    #[serde(skip_serializing, deserialize_with = "rows::trailing_or_default")]
    holders: Holders,
    /// The rounds that a pause has emptied before the group's remaining ready tasks. If the pause ends before it has parked those, the
    /// returning tasks get these rounds again. Otherwise the group would have no turn until the queue has passed them. It is stored from
    /// format 9 on.
    #[serde(skip_serializing, deserialize_with = "rows::trailing_or_default")]
    vacant_rounds: Range<u64>,
}

/// The part of a group's row that format 8 has added.
#[derive(Default, PartialEq, Eq, Serialize, Deserialize)]
struct Holders {
    parked: u64,
    /// The task that has the exclusive place, unless it is leased or has had that place since an earlier format.
    waiting_exclusive: Option<u64>,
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
        if self.leased == 0 && !self.has_waiting_task() {
            update.map.remove(&key)
        } else if !self.vacant_rounds.is_empty() && self.ready > 0 && self.holders.parked > 0 {
            update.put(&key, &(self, Some(&self.holders), Some(&self.vacant_rounds)))
        } else if update.has(Feature::GroupHolders) && self.holders != Holders::default() {
            update.put(&key, &(self, Some(&self.holders)))
        } else {
            update.put(&key, self)
        }
    }

    pub(super) fn waiting_exclusive(&self) -> Option<u64> {
        self.holders.waiting_exclusive
    }

    /// Whether the exclusive place is free, or can be taken from a task that waits.
    pub(super) fn can_start_exclusive(&self) -> bool {
        !self.is_exclusive_place_taken || self.holders.waiting_exclusive.is_some()
    }

    /// Counts two tasks of one group at the positions that they have exchanged.
    pub(super) fn exchange(update: &mut Update, moves: &[(Stored, Position); 2]) -> Result<()> {
        let [((_, first), _), _] = moves;
        let group = first.turn_group().unwrap_or(GroupId::NONE);
        let mut row = GroupRow::read(update.map, update.channel, group)?;
        for ((_, state), _) in moves {
            row.record(state.position, state.membership.is_exclusive, None);
        }
        for ((offset, state), to) in moves {
            row.record(*to, state.membership.is_exclusive, Some(*offset));
        }
        row.write(update, group)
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
        self.ready + self.delayed + self.blocked_ordinary + self.blocked_exclusive + self.holders.parked > 0
    }

    fn counter(&mut self, position: Position, is_exclusive: bool) -> Option<&mut u64> {
        match position {
            Position::Ready { .. } => Some(&mut self.ready),
            Position::Leased { .. } => Some(&mut self.leased),
            Position::Delayed { .. } => Some(&mut self.delayed),
            Position::Blocked { .. } if position.is_held() => None,
            Position::Blocked { .. } if position.is_parked() => Some(&mut self.holders.parked),
            Position::Blocked { .. } if is_exclusive => Some(&mut self.blocked_exclusive),
            Position::Blocked { .. } => Some(&mut self.blocked_ordinary),
            Position::Dead { .. } => None,
        }
    }

    /// Counts a task at a position, or without its `offset` no longer counts it.
    fn record(&mut self, position: Position, is_exclusive: bool, offset: Option<u64>) {
        let (is_there, is_leased) = (offset.is_some(), matches!(position, Position::Leased { .. }));
        if let Some(count) = self.counter(position, is_exclusive) {
            *count = if is_there { *count + 1 } else { count.saturating_sub(1) };
        }
        if is_exclusive && (is_leased || position.is_parked() || matches!(position, Position::Ready { .. })) {
            self.is_exclusive_place_taken = is_there;
            self.holders.waiting_exclusive = offset.filter(|_| !is_leased);
        }
    }
}

impl Queue {
    fn has_place(&self, group: GroupId, row: &GroupRow, is_exclusive: bool) -> bool {
        let limit = self.options.group_limit.max(1).into();
        let is_below_limit = group == GroupId::NONE || row.ready + row.leased + row.holders.parked < limit;
        is_below_limit && !(is_exclusive && row.is_exclusive_place_taken)
    }

    /// Returns the position of a task that is due: its group's next turn, or the end of the blocked tasks.
    fn next_turn(
        &mut self,
        update: &Update,
        group: GroupId,
        row: &mut GroupRow,
        (offset, state): (u64, &TaskState),
    ) -> Result<Position> {
        if let Some(held) = self.holding_place(update, offset, state)? {
            return Ok(held);
        }
        let is_exclusive = state.membership.is_exclusive;
        self.sequence += 1;
        if !self.has_place(group, row, is_exclusive) {
            let sequence = self.sequence | if is_exclusive { EXCLUSIVE } else { 0 };
            return Ok(Position::Blocked { group, sequence, due: update.due_now() });
        }
        if let Some(parked) = self.parking_place(update, state)? {
            return Ok(parked);
        }
        // The current round takes no more tasks, so it ends. The upper bound gives back the turns of cancelled tasks.
        let first = self.round + 1;
        row.vacant_rounds.start = row.vacant_rounds.start.max(first);
        if state.position.is_parked()
            && let Some(round) = row.vacant_rounds.next()
        {
            return Ok(Position::Ready { time: round, sequence: self.sequence });
        }
        // A task with a negative priority must still follow all ready tasks of its group, as `priorities` explains.
        let follows_all = state.terms.priority < 0 && row.ready > 0;
        let round = (row.last_round + 1).clamp(first, if follows_all { u64::MAX } else { first + row.ready });
        row.last_round =
            if update.has(Feature::GroupHolders) && row.ready > 0 { round.max(row.last_round) } else { round };
        Ok(Position::Ready { time: round, sequence: self.sequence })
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
            self.unlink_with_state(update, offset, &state)?;
            row.record(state.position, is_exclusive, None);
            let position = self.next_turn(update, group, row, (offset, &state))?;
            row.record(position, is_exclusive, Some(offset));
            self.link_moved(update, offset, state, position)?;
        }
    }

    /// Moves a task within its group's row, and returns its actual position. A task that becomes ready gets its round here, or is
    /// blocked. The caller must have removed the index row of `from`, and adds the new one.
    pub(super) fn take_turn(
        &mut self,
        update: &mut Update,
        (offset, state): (u64, &TaskState),
        from: Option<Position>,
        to: Position,
        replaceable: Option<Replaceable>,
    ) -> Result<Position> {
        let (group, is_exclusive) = (state.turn_group().unwrap_or(GroupId::NONE), state.membership.is_exclusive);
        let mut row = GroupRow::read(update.map, update.channel, group)?;
        row.replaceable = replaceable.or(row.replaceable);
        if let Some(from) = from {
            row.record(from, is_exclusive, None);
        }
        let to = match (from, to) {
            // A replacement keeps the turn of the old task.
            _ if from == Some(to) => to,
            // A task that returns from a pause keeps its place.
            (Some(from), Position::Ready { .. }) if from.is_parked() && replaceable.is_none() => {
                self.next_turn(update, group, &mut row, (offset, state))?
            }
            (_, Position::Ready { .. }) => {
                self.unblock(update, group, &mut row)?;
                self.next_turn(update, group, &mut row, (offset, state))?
            }
            (Some(Position::Ready { time: round, .. }), _) if to.is_parked() && update.has(Feature::VacantRounds) => {
                row.vacant_rounds = 0..row.vacant_rounds.end.max(round + 1);
                to
            }
            (Some(Position::Ready { time: round, .. }), Position::Leased { .. }) => {
                self.round = round;
                to
            }
            _ => to,
        };
        row.record(to, is_exclusive, Some(offset));
        // A task that stays blocked has no index row at this point, and frees no place.
        if !matches!(to, Position::Blocked { .. }) {
            self.unblock(update, group, &mut row)?;
        }
        row.write(update, group).map(|()| to)
    }

    /// Calls [`Queue::take_turn`] for an existing task, if the queue is unordered.
    #[inline]
    pub(super) fn on_moved(
        &mut self,
        update: &mut Update,
        offset: u64,
        state: &TaskState,
        to: Position,
    ) -> Result<Position> {
        if self.is_unordered { self.take_turn(update, (offset, state), Some(state.position), to, None) } else { Ok(to) }
    }

    /// Takes a deleted task out of its group's row.
    pub(super) fn leave_turns(&mut self, update: &mut Update, state: &TaskState) -> Result<()> {
        let group = state.turn_group().unwrap_or(GroupId::NONE);
        let mut row = GroupRow::read(update.map, update.channel, group)?;
        row.record(state.position, state.membership.is_exclusive, None);
        self.unblock(update, group, &mut row)?;
        row.write(update, group)
    }
}
