//! Task groups in an ordered work queue. At most `group_limit` tasks of a group are *active* (ready, delayed, parked, held or leased)
//! at a time. The others are *blocked*, and become active in order.
//!
//! A group has a row with the number of its active tasks. Its other tasks are in the blocked index, which no lease reads. A group
//! has blocked tasks only while it is at the limit.
//!
//! A scan of that index reads from every sorted run of the LSM store, whereas Bloom filters find a single row at once. From storage format
//! 4 on, the group's row therefore also lists its first blocked tasks, and the index is scanned only when that list is used up.

use serde::{Deserialize, Serialize};

use super::rows::{PARKED, Position, TaskState, state_key};
use crate::machine::features::Feature;
use crate::machine::group_id::GroupId;
use crate::machine::header::Queue;
use crate::machine::keys::{Key, Table};
use crate::machine::map::{Map, Result};
use crate::machine::rows;
use crate::machine::update::Update;
use crate::machine::wall_clock::Due;
use crate::protocol::ChannelKey;

/// What a task in a group is charged for its longer rows and for the group's row, in addition to the group's name.
const GROUP_CHARGE: u64 = 160;
/// The most blocked tasks that a group's row lists.
const UPCOMING_MAX: usize = 16;

fn upcoming_max() -> usize {
    crate::steps::scaled(if cfg!(test) { 3 } else { UPCOMING_MAX }, 2)
}

pub(super) fn group_charge(group: Option<&str>) -> u64 {
    group.map_or(0, |name| GROUP_CHARGE + name.len() as u64)
}

/// The last task that has joined a group, if it was added as a replacement.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Replaceable {
    pub(super) offset: u64,
    pub(super) identity: u128,
}

/// A task that joins the end of its group.
pub(super) struct Joining {
    pub(super) offset: u64,
    /// When its delay ends.
    pub(super) due: Due,
    /// The `size` and the `frame_bytes` of a new task whose state is plain. A retried dead letter has none.
    pub(super) sizes: Option<(u32, u64)>,
    /// Present if the task can be replaced.
    pub(super) identity: Option<u128>,
}

/// One of the first blocked tasks.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Upcoming {
    offset: u64,
    /// The sequence number and the sizes of a new task without a delay. They make up its whole state, which then need not be read.
    known: Option<(u64, (u32, u64))>,
}

#[derive(Deserialize)]
struct GroupRow {
    active: u32,
    #[serde(deserialize_with = "rows::trailing_or_default")]
    waiting: Waiting,
}

/// The part of a group's row that format 4 has added. The default, an empty and incomplete list, is correct for any older row.
#[derive(Default, Serialize, Deserialize)]
struct Waiting {
    upcoming: Vec<Upcoming>,
    /// Whether the group is known to have no other blocked tasks.
    is_complete: bool,
    replaceable: Option<Replaceable>,
}

impl GroupRow {
    fn require(update: &Update, group: GroupId) -> Result<Self> {
        rows::require(update.map, &group.key(update, Table::Active))
    }

    fn put(&self, update: &mut Update, group: GroupId) -> Result<()> {
        let key = group.key(update, Table::Active);
        match self.active {
            0 => update.map.remove(&key),
            active if update.has(Feature::StateHints) => update.put(&key, &(active, Some(&self.waiting))),
            active => update.put(&key, &active),
        }
    }
}

impl Waiting {
    fn push(&mut self, task: Upcoming) {
        self.is_complete &= self.upcoming.len() < upcoming_max();
        if self.is_complete {
            self.upcoming.push(task);
        }
    }

    fn pop(&mut self, update: &Update, group: GroupId) -> Result<Option<Upcoming>> {
        if self.upcoming.is_empty() && !self.is_complete {
            let limit = if update.has(Feature::StateHints) { upcoming_max() } else { 1 };
            let index = group.key(update, Table::Blocked);
            let blocked = rows::first::<u64>(update.map, &(index.clone()..index.with(PARKED)), limit)?;
            self.is_complete = blocked.len() < limit;
            self.upcoming.extend(blocked.into_iter().map(|(_, offset)| Upcoming { offset, known: None }));
        }
        Ok((!self.upcoming.is_empty()).then(|| self.upcoming.remove(0)))
    }
}

impl GroupId {
    /// Returns the number of the group's active tasks, and the task that a replacement may take the place of.
    pub(super) fn activity(self, map: &dyn Map, channel: ChannelKey) -> Result<(u64, Option<Replaceable>)> {
        let row = rows::get::<GroupRow>(map, &self.key_in(Key::table(channel, Table::Active)))?;
        Ok(row.map_or((0, None), |row| (row.active.into(), row.waiting.replaceable)))
    }

    /// Notes that `new` has taken the place of the task with the offset `old`.
    pub(super) fn on_replaced(self, update: &mut Update, old: u64, new: Replaceable) -> Result<()> {
        let mut row = GroupRow::require(update, self)?;
        if let Some(last) = row.waiting.upcoming.last_mut().filter(|last| last.offset == old) {
            *last = Upcoming { offset: new.offset, known: None };
        }
        row.waiting.replaceable = Some(new);
        row.put(update, self)
    }

    pub(super) fn on_blocked_deleted(self, update: &mut Update, offset: u64) -> Result<()> {
        let mut row = GroupRow::require(update, self)?;
        let Some(index) = row.waiting.upcoming.iter().position(|upcoming| upcoming.offset == offset) else {
            return Ok(());
        };
        row.waiting.upcoming.remove(index);
        row.put(update, self)
    }
}

impl Queue {
    /// Returns the position of a task that joins the end of its group, if it has one.
    pub(super) fn join_group(
        &mut self,
        update: &mut Update,
        group: Option<GroupId>,
        task: Joining,
    ) -> Result<Position> {
        let Joining { offset, due, sizes, identity } = task;
        let Some(group) = group.filter(|_| !self.is_unordered) else {
            return Ok(self.waiting_position(update, due));
        };
        let new = || GroupRow { active: 0, waiting: Waiting { is_complete: true, ..Waiting::default() } };
        let mut row = rows::get(update.map, &group.key(update, Table::Active))?.unwrap_or_else(new);
        let is_blocked = row.active >= self.options.group_limit.max(1);
        // A task that is blocked beyond the listed ones does not change the row, unless a replaceable task is involved.
        let is_changed =
            !is_blocked || row.waiting.is_complete || row.waiting.replaceable.is_some() || identity.is_some();

        let position = if is_blocked {
            self.sequence += 1;
            let sequence = self.sequence;
            let known = if update.is_due(due) { Some(sequence).zip(sizes) } else { None };
            row.waiting.push(Upcoming { offset, known });
            Position::Blocked { group, sequence, due }
        } else {
            row.active += 1;
            self.waiting_position(update, due)
        };

        if is_changed {
            row.waiting.replaceable = identity.map(|identity| Replaceable { offset, identity });
            row.put(update, group)?;
        }
        Ok(position)
    }

    /// Gives the place of a task that is no longer active to the group's next task.
    pub(super) fn leave_group(&mut self, update: &mut Update, group: GroupId) -> Result<()> {
        let mut row = GroupRow::require(update, group)?;
        let next = if self.blocked > 0 { row.waiting.pop(update, group)? } else { None };
        row.active = row.active.saturating_sub(next.is_none().into());
        row.put(update, group)?;
        let Some(Upcoming { offset, known }) = next else { return Ok(()) };
        let key = state_key(update.channel, offset);
        let state = match known {
            Some((sequence, (size, frame_bytes))) => {
                TaskState::new(size, frame_bytes, Position::Blocked { group, sequence, due: Due(0) })
                    .in_group(Some(group))
            }
            None => rows::require(update.map, &key)?,
        };
        let Position::Blocked { due, .. } = state.position else { return Err(rows::damaged(&key, "is not blocked")) };
        update.spend(1);
        let position = self.waiting_position(update, if update.is_due(due) { update.due_now() } else { due });
        self.relink(update, offset, state, position)
    }
}
