//! Ensures that each *run* of a schedule (a recurring task) is added to its queue at most once. A node *offers* the latest due run, and the
//! stored row decides whether it is new. A *definition* is a digest of the schedule's expression and time zone. All times are in
//! milliseconds since 1970.
//!
//! In storage format 4, a schedule has only a `ScheduleRow` in its queue. In formats 5 and 6, that row is a partial copy of its `NamedRow`.
//! Format 7 no longer writes it, and can also store the definition of a schedule (`stored`).

mod import;
mod named;
pub(in crate::machine) mod stored;

use serde::{Deserialize, Serialize};

use crate::machine::group_id::GroupId;
use crate::machine::keys::{Key, Table};
use crate::machine::map::Result;
use crate::machine::rows;
use crate::machine::update::Update;
use crate::protocol::{ChannelKey, Offer};

pub(in crate::machine) use import::ScheduleImport;
pub(in crate::machine) use named::{AddedRun, NamedRow};

const SCHEDULE_CHARGE: u64 = 64;

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(in crate::machine) struct ScheduleRow {
    /// The due time of the last run that was added.
    last: Option<u64>,
    definition: u64,
    /// The definition starts with its first run after this time.
    since: u64,
}

fn key(channel: ChannelKey, group: &str) -> Key {
    GroupId::of(group).key_in(Key::table(channel, Table::Schedules))
}

impl ScheduleRow {
    /// Returns the row of a schedule with the definition of an offer that was made at `now`. The caller must store it.
    pub(in crate::machine) fn for_offer(update: &mut Update, group: &str, offer: Offer, now: u64) -> Result<Self> {
        let stored = rows::get(update.map, &key(update.channel, group))?;
        if stored.is_none() {
            update.charged += SCHEDULE_CHARGE;
        }
        Ok(ScheduleRow::with_offer(stored, offer, now))
    }

    fn with_offer(stored: Option<Self>, offer: Offer, now: u64) -> Self {
        let Offer { definition, since, resets, .. } = offer;
        let mut row = match stored {
            Some(row) if row.definition == definition => row,
            _ => ScheduleRow { last: stored.and_then(|row| row.last), definition, since },
        };
        if resets == Some(row.after()) {
            // The stored time is far ahead of the clock, and would suppress all runs until then.
            row.last = row.last.map(|last| last.min(now));
            row.since = now;
        }
        row
    }

    /// Only a run that is due after this time is added.
    pub(in crate::machine) fn after(&self) -> u64 {
        self.since.max(self.last.unwrap_or(0))
    }

    pub(in crate::machine) fn on_added(&mut self, due: u64) {
        self.last = Some(due);
    }

    pub(in crate::machine) fn put(&self, update: &mut Update, group: &str) -> Result<()> {
        update.put(&key(update.channel, group), self)
    }
}
