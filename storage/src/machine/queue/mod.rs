//! Work queues.
//!
//! A task has a body, which never changes, and a row in exactly one of five indexes: ready, delayed, leased, blocked or dead. From its
//! first lease on, or if it belongs to a group or to an unordered queue, it also has a state, which names that row.

mod cancel;
mod census;
mod dead;
mod errors;
mod finished;
mod group_pauses;
mod groups;
mod leases;
mod listing;
mod pauses;
mod priorities;
mod receipts;
mod replace;
mod reports;
mod rows;
mod schedules;
mod successors;
mod superseded;
mod unordered;
mod waiting;

pub(super) use dead::Sweep;
pub(super) use errors::ErrorRoom;
pub(crate) use listing::Selection;
pub(super) use listing::TaskReader;
pub(super) use receipts::RECEIPT_CHARGE;
pub(super) use reports::{find_unreported, index_unreported};
pub(crate) use schedules::stored::disable_schedules;
pub(super) use schedules::{AddedRun, NamedRow, ScheduleImport, ScheduleRow, stored as stored_schedules};
pub(super) use waiting::TaskParts;

use super::header::Queue;
use super::map::Result;
use super::update::Update;

impl Queue {
    /// Does a step of the work that is due, and sets the timer for the rest.
    pub(super) fn on_timer(&mut self, update: &mut Update) -> Result<()> {
        self.expire_leases(update)?;
        self.promote_delayed(update)?;
        self.end_pause_if_due(update);
        self.count_older_tasks(update)?;
        self.continue_census(update)?;
        self.continue_group_pauses(update)?;
        self.expire_receipts(update)?;
        self.keep_time_for_rate(update);
        self.continue_sweeps(update)?;
        self.expire_records(update)
    }
}
