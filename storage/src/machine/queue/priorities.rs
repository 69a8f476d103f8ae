//! The priorities of tasks, from storage format 8 on.
//!
//! The ready index decides only whose turn it is: that of a group, or of the tasks without one. Just before a lease, the first task of that
//! index changes places with its group's best one, so a priority never takes another group's turn.
//!
//! The *rank index* finds that task. It orders the due tasks of each group by priority and then by age, but has only some of them:
//!
//! - those with a priority,
//! - those that have lost their place to another one,
//! - those that became due while the queue had a due task with a negative priority.
//!
//! Any other task has priority 0, and reaches the head of the ready index before every negative one of its group. A queue without
//! priorities therefore has no such rows.

use super::rows::{EXCLUSIVE, PARKED, Position, Stored, TaskState, read_body, state_key};
use super::unordered;
use crate::machine::group_id::GroupId;
use crate::machine::header::Queue;
use crate::machine::keys::{self, Key, Table};
use crate::machine::map::Result;
use crate::machine::rows;
use crate::machine::update::Update;

/// The lower bits of a rank are an offset. The priority is above them, and then [`EXCLUSIVE`].
const OFFSET_BITS: u32 = 55;

/// Returns a number that is lower for the task that runs first.
fn rank(offset: u64, state: &TaskState) -> u64 {
    u64::from(i8::MAX.abs_diff(state.terms.priority)) << OFFSET_BITS | state.terms.first_offset.unwrap_or(offset)
}

/// Exclusive tasks have a range of their own, because they must be passed over while one of them is leased.
fn rank_key(update: &Update, offset: u64, state: &TaskState) -> Key {
    let range = if state.membership.is_exclusive { EXCLUSIVE } else { 0 };
    state.turn_group().unwrap_or(GroupId::NONE).key(update, Table::Ranks).with(range | rank(offset, state))
}

fn read(update: &Update, offset: u64) -> Result<Stored> {
    Ok((offset, rows::require(update.map, &state_key(update.channel, offset))?))
}

impl Queue {
    /// Whether a task with this state is due, and priorities apply to it.
    fn can_rank(&self, state: &TaskState) -> bool {
        match state.position {
            Position::Ready { .. } => self.is_unordered || state.extra.group.is_none(),
            Position::Blocked { .. } => self.is_unordered && !state.position.is_held(),
            _ => false,
        }
    }

    /// Adds a task that is about to be linked to the rank index, if it belongs there.
    #[inline]
    pub(super) fn add_rank(&mut self, update: &mut Update, offset: u64, state: &mut TaskState) -> Result<()> {
        let (was_ranked, is_negative) = (state.terms.is_ranked, state.terms.priority < 0);
        let needs_rank = was_ranked || state.terms.priority != 0 || self.negative > 0;
        state.terms.is_ranked = needs_rank && self.can_rank(state);
        if !state.terms.is_ranked {
            return Ok(());
        }
        if let Position::Ready { time, .. } = &mut state.position
            && is_negative
            && !was_ranked
            && !self.is_unordered
        {
            // The end of its delay may precede tasks that have no rank.
            *time = update.now.time;
        }
        self.ranked += 1;
        self.negative += u32::from(is_negative);
        update.put(&rank_key(update, offset, state), &offset)
    }

    #[inline]
    pub(super) fn remove_rank(&mut self, update: &mut Update, offset: u64, state: &TaskState) -> Result<()> {
        if !state.terms.is_ranked {
            return Ok(());
        }
        self.ranked = self.ranked.saturating_sub(1);
        self.negative = self.negative.saturating_sub((state.terms.priority < 0).into());
        update.map.remove(&rank_key(update, offset, state))
    }

    /// Puts the task that must be leased next at the head of the ready index, and returns its earlier state. It returns `None` if there
    /// is no such task, or if parking the tasks of paused groups has used up the budget.
    pub(super) fn choose_next(&mut self, update: &mut Update) -> Result<Option<TaskState>> {
        while self.counts.ready > 0 && update.budget > 0 {
            let index = update.key(Table::Ready).all();
            let first = rows::first::<u64>(update.map, &index, 1)?.pop();
            let (key, offset) = first.ok_or_else(|| rows::damaged(&index.start, "lacks ready tasks"))?;
            let state = match rows::get(update.map, &state_key(update.channel, offset))? {
                Some(state) => state,
                None => {
                    let ((body, frame), [time, sequence]) =
                        (read_body(update.map, update.channel, offset)?, keys::suffix(&key));
                    TaskState::new(body.size, frame.0.len() as u64, Position::Ready { time, sequence })
                }
            };
            update.spend(1);
            if !self.park_task(update, offset, state)? {
                return self.give_turn_to_best(update, (offset, state)).map(Some);
            }
        }
        Ok(None)
    }

    fn give_turn_to_best(&mut self, update: &mut Update, head: Stored) -> Result<TaskState> {
        if self.ranked == 0 || !self.can_rank(&head.1) {
            return Ok(head.1);
        }
        let group = head.1.turn_group().unwrap_or(GroupId::NONE);
        let is_exclusive_possible = self.is_unordered && group != GroupId::NONE;
        let row = is_exclusive_possible.then(|| unordered::GroupRow::read(update.map, update.channel, group));
        let row = row.transpose()?;

        let mut best = (rank(head.0, &head.1), head.0);
        let ranges = [Some(0), row.as_ref().filter(|row| row.can_start_exclusive()).map(|_| EXCLUSIVE)];
        for start in ranges.into_iter().flatten() {
            let index = group.key(update, Table::Ranks);
            let range = index.clone().with(start)..index.with(start | !EXCLUSIVE);
            for (key, offset) in rows::first(update.map, &range, 1)? {
                let [rank] = keys::suffix(&key);
                best = best.min((rank & !EXCLUSIVE, offset));
            }
        }
        if best.1 == head.0 {
            return Ok(head.1);
        }

        let mut best = read(update, best.1)?;
        let holder = row.and_then(|row| row.waiting_exclusive()).filter(|holder| ![head.0, best.0].contains(holder));
        if let Some(holder) = holder.filter(|_| best.1.membership.is_exclusive) {
            // It needs the exclusive place first.
            self.exchange(update, read(update, holder)?, best)?;
            best = read(update, best.0)?;
        }
        self.exchange(update, head, best).map(|()| best.1)
    }

    /// Gives the position of `loser` to `winner`, and the reverse.
    fn exchange(&mut self, update: &mut Update, loser: Stored, winner: Stored) -> Result<()> {
        // A bulk operation must not take the loser for a task that was in that state before it.
        self.sequence += 1;
        let (sequence, range) = (self.sequence, if loser.1.membership.is_exclusive { EXCLUSIVE } else { 0 });
        let worse = match winner.1.position {
            Position::Ready { time, .. } => Position::Ready { time, sequence },
            Position::Blocked { group, due, .. } => {
                let range = if winner.1.position.is_parked() { PARKED } else { range };
                Position::Blocked { group, sequence: sequence | range, due }
            }
            _ => return Err(rows::damaged(&state_key(update.channel, winner.0), "has a rank, but is not due")),
        };
        let moves = [(loser, worse), (winner, loser.1.position)];
        for ((offset, state), _) in &moves {
            self.unlink_with_state(update, *offset, state)?;
        }
        if self.is_unordered {
            unordered::GroupRow::exchange(update, &moves)?;
        }
        for ((offset, mut state), to) in moves {
            state.terms.is_ranked = true;
            self.link_moved(update, offset, state, to)?;
        }
        Ok(())
    }
}
