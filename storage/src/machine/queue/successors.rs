//! Runs the tasks of one group and identity of `replace` in the order of their arrival, from storage format 9 on.
//!
//! Each identity has a row that names its *latest* task. A new task that cannot replace that one becomes its *successor*. Both then have a
//! row of [`Links`], so the tasks of an identity form a list, which usually has one or two of them. A task that is due while it has a
//! predecessor is *held*: it is in the blocked index, which no lease reads.
//!
//! A task leaves the list when it is deleted or becomes a dead letter. The runs of schedules are in no list.

use serde::{Deserialize, Serialize};

use super::rows::{HELD, Position, Stored, TaskState, state_key};
use crate::machine::features::Feature;
use crate::machine::group_id::GroupId;
use crate::machine::header::Queue;
use crate::machine::keys::{Key, Table};
use crate::machine::map::Result;
use crate::machine::rows;
use crate::machine::update::Update;

#[derive(Serialize, Deserialize)]
pub(super) struct Latest {
    pub(super) offset: u64,
    /// Only `superseded` reads it.
    pub(super) is_timer: bool,
}

/// The offsets of a task's neighbours. A task without any has no row.
#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
struct Links {
    predecessor: Option<u64>,
    successor: Option<u64>,
}

impl Links {
    fn read(update: &Update, offset: u64) -> Result<Self> {
        Ok(rows::get(update.map, &update.key(Table::Successors).with(offset))?.unwrap_or_default())
    }

    /// Changes the links of a task, and returns the old ones.
    fn change(update: &mut Update, offset: u64, change: impl FnOnce(&mut Links)) -> Result<Self> {
        let (key, old) = (update.key(Table::Successors).with(offset), Links::read(update, offset)?);
        let mut new = old;
        change(&mut new);
        match new {
            _ if new == old => {}
            Links { predecessor: None, successor: None } => update.map.remove(&key)?,
            _ => update.put(&key, &new)?,
        }
        Ok(old)
    }

    fn connect(update: &mut Update, predecessor: Option<u64>, successor: Option<u64>) -> Result<()> {
        if let Some(offset) = predecessor {
            Links::change(update, offset, |links| links.successor = successor)?;
        }
        if let Some(offset) = successor {
            Links::change(update, offset, |links| links.predecessor = predecessor)?;
        }
        Ok(())
    }
}

/// Returns the key of the row that names the latest task of this one's group and identity.
pub(super) fn latest_key(update: &Update, state: &TaskState) -> Option<Key> {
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

/// Makes a task the latest of its identity, if it has one.
pub(super) fn set_latest(update: &mut Update, offset: u64, state: &TaskState, is_timer: bool) -> Result<()> {
    latest_key(update, state).map_or(Ok(()), |key| update.put(&key, &Latest { offset, is_timer }))
}

/// Puts a task that format 8 has superseded at the start of its list, so that its retry precedes the newer tasks.
pub(super) fn restore_superseded(update: &mut Update, offset: u64, state: &TaskState) -> Result<()> {
    let Some(key) = latest_key(update, state) else { return Ok(()) };
    let Some(Latest { offset: mut first, .. }) = rows::get(update.map, &key)? else {
        return set_latest(update, offset, state, false);
    };
    if first == offset || Links::read(update, offset)? != Links::default() {
        return Ok(());
    }
    while let Some(predecessor) = Links::read(update, first)?.predecessor {
        first = predecessor;
    }
    Links::connect(update, Some(offset), Some(first))
}

impl Queue {
    /// Returns the latest task with the identity of `new`, unless it has been a dead letter.
    pub(super) fn latest_task(
        &self,
        update: &Update,
        (group, identity): (GroupId, u128),
        new: &TaskState,
    ) -> Result<Option<Stored>> {
        if new.terms.identity.is_none() {
            return Ok(None);
        }
        let latest = match find_latest(update, group, identity)? {
            Some(offset) => Some(offset),
            // A task from before format 8 is known only as the last one of its group.
            None => self
                .replaceable(update, group, identity)?
                .map(|task| task.offset)
                .filter(|offset| *offset < self.first_offset),
        };
        let Some(offset) = latest else { return Ok(None) };
        let state = rows::get::<TaskState>(update.map, &state_key(update.channel, offset))?;
        let is_alive = |state: &TaskState| !state.terms.was_dead && !matches!(state.position, Position::Dead { .. });
        Ok(state.filter(is_alive).map(|state| (offset, state)))
    }

    /// Makes a new task the successor of the latest one with its identity, if there is one.
    pub(super) fn follow_latest(
        &self,
        update: &mut Update,
        identified: (GroupId, u128),
        (offset, new): (u64, &TaskState),
    ) -> Result<()> {
        let Some((latest, mut old)) = self.latest_task(update, identified, new)? else { return Ok(()) };
        if old.terms.identity.is_none() {
            old.terms.identity = new.terms.identity;
            old.put(update, latest)?;
        }
        Links::connect(update, Some(latest), Some(offset))
    }

    /// Returns where a task that would be ready goes instead, if it has a predecessor.
    #[inline]
    pub(super) fn holding_place(
        &mut self,
        update: &Update,
        offset: u64,
        state: &TaskState,
    ) -> Result<Option<Position>> {
        let has_list = update.has(Feature::Successors) && state.terms.identity.is_some();
        let Some(group) = state.extra.group.filter(|_| has_list) else { return Ok(None) };
        Ok(Links::read(update, offset)?.predecessor.map(|_| {
            self.sequence += 1;
            Position::Blocked { group, sequence: self.sequence | HELD, due: update.due_now() }
        }))
    }

    /// Takes a task out of its list, and lets its successor start if that was held only by it.
    #[inline]
    pub(super) fn leave_successors(&mut self, update: &mut Update, offset: u64, state: &TaskState) -> Result<()> {
        let Some(key) = latest_key(update, state) else { return Ok(()) };
        let Links { predecessor, successor } = Links::change(update, offset, |links| *links = Links::default())?;
        Links::connect(update, predecessor, successor)?;
        if rows::get::<Latest>(update.map, &key)?.is_some_and(|latest| latest.offset == offset) {
            match predecessor {
                Some(predecessor) => set_latest(update, predecessor, state, false)?,
                None => update.map.remove(&key)?,
            }
        }
        let (None, Some(next)) = (predecessor, successor) else { return Ok(()) };
        let waiting: TaskState = rows::require(update.map, &state_key(update.channel, next))?;
        if !waiting.position.is_held() {
            return Ok(());
        }
        update.spend(1);
        let ready = self.waiting_position(update, update.due_now());
        self.relink(update, next, waiting, ready)
    }
}
