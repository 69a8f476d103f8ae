//! The pause of one task group, from storage format 8 on.
//!
//! A task of a paused group that would be ready is *parked* instead: it is in the blocked index, which no lease reads, but keeps its place
//! in the group. The tasks that are ready when a pause starts are parked in steps, and a lease parks those that it meets first. They also
//! return in steps. An *agenda* lists the pauses by the time at which they next have work to do.

use serde::{Deserialize, Serialize};

use super::census::members;
use super::listing::TaskReader;
use super::rows::{EXCLUSIVE, PARKED, Position, TaskState, state_key};
use crate::machine::census_cache::GroupTotals;
use crate::machine::group_id::GroupId;
use crate::machine::header::{PauseEnds, Queue};
use crate::machine::keys::{self, Key, Table};
use crate::machine::map::{Direction, Map, Result};
use crate::machine::rows;
use crate::machine::sessions::Outcome;
use crate::machine::update::Update;
use crate::machine::wall_clock::Due;
use crate::protocol::{ChannelKey, GroupInfo, LISTED_GROUPS_MAX, PAUSED_GROUPS_MAX, Refusal, Written};

/// The time in the agenda of a pause whose work is unfinished.
const AT_ONCE: Due = Due(0);

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Phase {
    /// The group's tasks from this offset on may still be ready.
    Parking(u64),
    Paused,
    /// The pause has ended, and some tasks are still parked.
    Resuming,
}

#[derive(Serialize, Deserialize)]
struct PauseRow {
    phase: Phase,
    ends: PauseEnds,
    /// The time of its row in the agenda.
    next_step: Option<Due>,
    /// A group without tasks has its name nowhere else.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "rows::trailing")]
    name: Option<String>,
}

fn key(channel: ChannelKey, group: GroupId) -> Key {
    group.key_in(Key::table(channel, Table::GroupPauses))
}

fn agenda_key(update: &Update, Due(due): Due, group: GroupId) -> Key {
    group.key_in(update.key(Table::PauseAgenda).with(due))
}

impl Queue {
    fn pause_row(&self, map: &dyn Map, channel: ChannelKey, group: GroupId) -> Result<Option<PauseRow>> {
        if self.paused_groups == 0 { Ok(None) } else { rows::get(map, &key(channel, group)) }
    }

    /// Returns the ends of a group's pause, if it is paused.
    pub(super) fn group_pause(&self, map: &dyn Map, channel: ChannelKey, group: GroupId) -> Result<Option<PauseEnds>> {
        Ok(self.pause_row(map, channel, group)?.filter(|row| row.phase != Phase::Resuming).map(|row| row.ends))
    }

    /// Returns where a task that would be ready goes instead, if its group is paused.
    #[inline]
    pub(super) fn parking_place(&mut self, update: &Update, state: &TaskState) -> Result<Option<Position>> {
        let Some(group) = state.turn_group() else { return Ok(None) };
        Ok(self.group_pause(update.map, update.channel, group)?.map(|_| {
            self.sequence += 1;
            Position::Blocked { group, sequence: self.sequence | PARKED, due: update.due_now() }
        }))
    }

    /// Pauses a group until `end` or without one, unless it is already paused for longer.
    pub(in crate::machine) fn pause_group(
        &mut self,
        update: &mut Update,
        (group, name): (GroupId, Option<String>),
        end: Option<Due>,
    ) -> Result<Outcome> {
        if end.is_some_and(|end| update.is_due(end)) {
            return Ok(Ok(Written::Done));
        }
        let new = PauseRow { phase: Phase::Parking(0), ends: PauseEnds::default(), next_step: None, name };
        let mut row = match self.pause_row(update.map, update.channel, group)? {
            Some(PauseRow { phase: Phase::Resuming, next_step, .. }) => PauseRow { next_step, ..new },
            Some(row) if row.ends.is_empty() => return Ok(Ok(Written::Done)),
            Some(row) => row,
            None if self.paused_groups >= PAUSED_GROUPS_MAX => return Ok(Err(Refusal::TooManyPausedGroups)),
            None => {
                self.paused_groups += 1;
                new
            }
        };
        match end {
            Some(end) => row.ends.add(end),
            None => row.ends = PauseEnds::default(),
        }
        self.start_census(update);
        self.step_pause(update, group, row).map(|()| Ok(Written::Done))
    }

    pub(in crate::machine) fn resume_group(&mut self, update: &mut Update, group: GroupId) -> Result<()> {
        let Some(row) = self.pause_row(update.map, update.channel, group)? else { return Ok(()) };
        self.step_pause(update, group, PauseRow { phase: Phase::Resuming, ends: PauseEnds::default(), ..row })
    }

    /// Does a step of the pauses that have work to do, and makes the queue wake for the others.
    pub(super) fn continue_group_pauses(&mut self, update: &mut Update) -> Result<()> {
        for Due(first) in std::iter::successors(Some(AT_ONCE), |due| due.next_clock()) {
            while self.paused_groups > 0 {
                let agenda = update.key(Table::PauseAgenda);
                let range = agenda.clone().with(first)..agenda.all().end;
                let Some((entry, ())) = rows::first(update.map, &range, 1)?.pop() else { return Ok(()) };
                let ([due, _, _], group) = (keys::suffix(&entry), GroupId::at_end_of(&entry));
                if !update.is_due(Due(due)) || update.budget == 0 {
                    self.wake_when(update, Due(due));
                    break;
                }
                update.spend(1);
                self.step_pause(update, group, rows::require(update.map, &key(update.channel, group))?)?;
            }
        }
        Ok(())
    }

    /// Does a step of parking a group's tasks or of returning them, and stores the pause until it has ended and none is parked.
    fn step_pause(&mut self, update: &mut Update, group: GroupId, mut row: PauseRow) -> Result<()> {
        let (key, next_end) = (key(update.channel, group), row.ends.iter().find(|end| !update.is_due(*end)));
        if next_end.is_none() && !row.ends.is_empty() {
            (row.phase, row.ends) = (Phase::Resuming, PauseEnds::default());
        }
        if let Some(due) = row.next_step {
            update.map.remove(&agenda_key(update, due, group))?;
        }
        // The moves below ask whether the group is paused.
        update.put(&key, &row)?;
        match row.phase {
            Phase::Parking(from) => row.phase = self.park(update, group, from)?,
            Phase::Resuming if self.unpark(update, group)? => {
                self.paused_groups -= 1;
                return update.map.remove(&key);
            }
            Phase::Resuming | Phase::Paused => {}
        }
        row.next_step = if row.phase == Phase::Paused { next_end } else { Some(AT_ONCE) };
        if let Some(due) = row.next_step {
            update.put(&agenda_key(update, due, group), &())?;
            self.wake_when(update, due);
        }
        update.put(&key, &row)
    }

    /// Parks some of a group's ready tasks, and returns the next phase.
    fn park(&mut self, update: &mut Update, group: GroupId, from: u64) -> Result<Phase> {
        if !self.is_census_complete() {
            return Ok(Phase::Parking(from));
        }
        let mut ready = update.group_totals(group)?.counts.ready;
        let end = if ready > 0 { u64::MAX } else { from };
        for offset in members(update, group, from..end, Direction::Forward, update.budget + 1)? {
            if ready == 0 {
                break;
            }
            if update.budget == 0 {
                return Ok(Phase::Parking(offset));
            }
            update.spend(1);
            let state: TaskState = rows::require(update.map, &state_key(update.channel, offset))?;
            if let Position::Ready { .. } = state.position {
                ready -= 1;
                self.park_task(update, offset, state)?;
            }
        }
        Ok(Phase::Paused)
    }

    /// Parks a ready task if its group is paused, and returns whether it has.
    pub(super) fn park_task(&mut self, update: &mut Update, offset: u64, state: TaskState) -> Result<bool> {
        let Some(parked) = self.parking_place(update, &state)? else { return Ok(false) };
        self.relink(update, offset, state, parked).map(|()| true)
    }

    /// Makes some of a group's parked tasks ready, and returns whether none is left.
    fn unpark(&mut self, update: &mut Update, group: GroupId) -> Result<bool> {
        let index = group.key(update, Table::Blocked);
        let range = index.clone().with(PARKED)..index.with(EXCLUSIVE);
        for (_, offset) in rows::first(update.map, &range, update.budget + 1)? {
            if update.budget == 0 {
                return Ok(false);
            }
            update.spend(1);
            let state = rows::require(update.map, &state_key(update.channel, offset))?;
            let ready = self.waiting_position(update, update.due_now());
            self.relink(update, offset, state, ready)?;
        }
        Ok(true)
    }
}

impl TaskReader<'_> {
    /// Returns up to `limit` of the paused groups that follow `after`, in the order of their ids.
    pub(super) fn paused_groups(&self, after: Option<&str>, limit: u32) -> Result<Vec<GroupInfo>> {
        let (all, mut groups) = (Key::table(self.channel, Table::GroupPauses).all(), Vec::new());
        let start = after.map_or(all.start, |name| key(self.channel, GroupId::of(name)).all().end);
        rows::scan(self.map, &(start..all.end), Direction::Forward, |key, row: PauseRow, _| {
            if row.phase != Phase::Resuming {
                let group = GroupId::at_end_of(key);
                let mut totals = GroupTotals::read(self.map, self.channel, group)?;
                totals.name = totals.name.or(row.name);
                groups.extend(self.group_info(group, totals)?);
            }
            Ok(groups.len() < limit.min(LISTED_GROUPS_MAX) as usize)
        })?;
        Ok(groups)
    }
}
