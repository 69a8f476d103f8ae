//! The state of a schedule (a recurring task), by which each due *run* that a node *offers* is added to the queue at most once. From
//! storage format 5 on, the state is stored under the schedule's name, so it survives a move to another queue and the deletion of its
//! queue.
//!
//! A *definition* is a digest of the schedule's expression and time zone. `group` is the task group of its runs, which names the schedule.
//!
//! # Invariant
//!
//! No run is added unless it is due after [`ScheduleRow::after`], and the step that adds a run moves that time to the run's. The time is
//! the later of the last added run and the start of the current definition. Offers can therefore be repeated, delayed or made by
//! several nodes, and no run is added twice. There are two exceptions:
//!
//! - An edit starts a new definition, and would pass over a run that was due under the old one but not yet added. `upcoming` detects
//!   that *overdue* run. The row then stays unchanged until an offer *settles* it, which lets it be added or gives it up.
//! - An offer can name a time that is far in the future, and reset it. That only follows the correction of a wrong clock.

use serde::{Deserialize, Serialize};

use super::{SCHEDULE_CHARGE, ScheduleRow};
use crate::machine::group_id::GroupId;
use crate::machine::keys::{Key, Space};
use crate::machine::map::{Map, Result};
use crate::machine::rows;
use crate::machine::sessions::Outcome;
use crate::machine::update::Update;
use crate::protocol::{ChannelKey, Offered, Overdue, Refusal, RunOffer, Settlement, Written};

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(in crate::machine) struct NamedRow {
    times: ScheduleRow,
    /// The next two due times of the definition. An imported row has none until its first offer.
    upcoming: Option<[u64; 2]>,
    /// The queue and the offset of the last run's task. An imported row has none.
    pub(in crate::machine) task: Option<(ChannelKey, u64)>,
}

/// The task of a run that was added.
pub(in crate::machine) struct AddedRun {
    pub(in crate::machine) offset: u64,
    pub(in crate::machine) has_replaced: bool,
}

fn key(group: GroupId) -> Key {
    group.key_in(Key::new(Space::Schedules))
}

impl NamedRow {
    /// Returns the state of a schedule whose queue is `channel`. That queue's row counts too, because it may not be imported yet.
    pub(in crate::machine) fn read(map: &dyn Map, channel: ChannelKey, group: &str) -> Result<Option<Self>> {
        let named = rows::get::<NamedRow>(map, &key(GroupId::of(group)))?;
        let in_queue = rows::get(map, &super::key(channel, group))?;
        Ok(in_queue.map(|in_queue| NamedRow::merge(named, in_queue)).or(named))
    }

    /// Like [`NamedRow::read`], for a schedule that has never had a row in a queue.
    pub(in crate::machine) fn get(map: &dyn Map, group: &str) -> Result<Option<Self>> {
        rows::get(map, &key(GroupId::of(group)))
    }

    pub(super) fn erase(map: &mut dyn Map, group: &str) -> Result<()> {
        map.remove(&key(GroupId::of(group)))
    }

    /// Adds what a queue's row knows about a schedule.
    pub(super) fn import(map: &mut dyn Map, group: GroupId, in_queue: ScheduleRow) -> Result<()> {
        let merged = NamedRow::merge(rows::get(map, &key(group))?, in_queue);
        rows::put(map, &key(group), &merged, &[])
    }

    /// The result has the greatest `last`, and the definition of the row that was in use more recently.
    fn merge(named: Option<NamedRow>, in_queue: ScheduleRow) -> NamedRow {
        let imported = NamedRow { times: in_queue, upcoming: None, task: None };
        let Some(named) = named else { return imported };
        let recent = if in_queue.after() > named.times.after() { imported } else { named };
        let NamedRow { times: ScheduleRow { last, .. }, task, .. } =
            if in_queue.last > named.times.last { imported } else { named };
        NamedRow { times: ScheduleRow { last, ..recent.times }, task, ..recent }
    }

    pub(in crate::machine) fn last(&self) -> Option<u64> {
        self.times.last
    }

    /// Returns the first run that was due but not added before an offer's definition replaced this one.
    fn overdue(&self, offer: &RunOffer) -> Option<Overdue> {
        if self.times.definition == offer.run.definition {
            return None;
        }
        let [due, following] = self.upcoming?;
        let edited = offer.run.since;
        (self.times.after() < due && due <= edited).then_some(Overdue { due, is_latest: edited < following })
    }

    fn put(&self, update: &mut Update, group: &str) -> Result<()> {
        update.put(&key(GroupId::of(group)), self)?;
        if update.wall_clock.has_wall_delays() {
            return Ok(());
        }
        // The queue's row is from format 4. Formats 5 and 6 still write and charge it, so every replica must.
        if update.map.get(&super::key(update.channel, group))?.is_none() {
            update.charged += SCHEDULE_CHARGE;
        }
        self.times.put(update, group)
    }

    /// Calls `add_task` if the run of an offer that was made at `now` is new, and records that in the same step. The queues' rows must have
    /// been imported.
    pub(in crate::machine) fn offer(
        update: &mut Update,
        group: &str,
        offer: &RunOffer,
        now: u64,
        add_task: impl FnOnce(&mut Update) -> Result<std::result::Result<AddedRun, Refusal>>,
    ) -> Result<Outcome> {
        let stored = rows::get::<NamedRow>(update.map, &key(GroupId::of(group)))?;
        // The overdue run that this offer may add, although it is not after the start of the new definition.
        let catch_up = match (stored.and_then(|row| row.overdue(offer)), offer.settlement) {
            (None, _) => None,
            (Some(overdue), Some(Settlement { due, is_kept })) if due == overdue.due => is_kept.then_some(due),
            (Some(overdue), _) => return Ok(Ok(Written::Overdue(overdue))),
        };

        // The upcoming runs of an earlier definition no longer apply.
        let is_edit = stored.is_none_or(|row| row.times.definition != offer.run.definition);
        let mut row = NamedRow {
            times: ScheduleRow::with_offer(stored.map(|row| row.times), offer.run, now),
            upcoming: if is_edit { None } else { stored.and_then(|row| row.upcoming) },
            task: stored.and_then(|row| row.task),
        };
        let due = offer.run.due;
        let after = catch_up.map_or(row.times.after(), |due| due - 1);
        // A node whose clock is behind offers times that are already covered.
        let [next, _] = offer.upcoming;
        if next > after {
            row.upcoming = Some(offer.upcoming);
        }

        let mut outcome = Ok(Offered { after, has_replaced: false });
        if due > after {
            match add_task(update)? {
                Ok(AddedRun { offset, has_replaced }) => {
                    row.times.on_added(due);
                    row.task = Some((update.channel, offset));
                    outcome = Ok(Offered { after, has_replaced });
                }
                // The earlier definition stays, so that the next leader finds the overdue run too.
                Err(refusal) if catch_up.is_some() => return Ok(Err(refusal)),
                // The refused run stays the first upcoming one, so an edit finds it overdue.
                Err(refusal) => {
                    row.upcoming = Some([due, next]);
                    outcome = Err(refusal);
                }
            }
        }
        row.put(update, group)?;
        Ok(outcome.map(Written::Offered))
    }
}
