//! Tracks the dead letters that a work queue has yet to report to another channel. Each has a *mark*, which is a row in
//! `Table::Unreported`. A queue's *label* is its `report_as` option.
//!
//! A mark lasts until the report is confirmed, or until its task is no longer a dead letter.

use super::rows::{TaskState, state_key};
use crate::machine::header::{Header, Queue};
use crate::machine::keys::{self, Key, Space, Table};
use crate::machine::map::{Map, Result};
use crate::machine::rows;
use crate::machine::update::Update;
use crate::protocol::{ChannelKey, Cursor};

const MARK_CHARGE: u64 = 64;
/// The most queues in one response.
const QUEUES_MAX: usize = 256;

impl Queue {
    pub(super) fn mark_unreported(&mut self, update: &mut Update, offset: u64) -> Result<()> {
        if self.options.report_as.is_none() {
            return Ok(());
        }
        self.unreported += 1;
        update.charged += MARK_CHARGE;
        update.put(&update.key(Table::Unreported).with(offset), &offset)
    }

    pub(super) fn unmark(&mut self, update: &mut Update, offset: u64) -> Result<()> {
        let key = update.key(Table::Unreported).with(offset);
        if self.unreported == 0 || update.map.get(&key)?.is_none() {
            return Ok(());
        }
        self.unreported -= 1;
        update.refund(MARK_CHARGE);
        update.map.remove(&key)
    }

    /// Removes the marks of reported tasks, each given with its number of leases. If that number has changed, the task has become a dead
    /// letter again since it was listed, and keeps its new mark.
    pub(in crate::machine) fn on_reported(&mut self, update: &mut Update, reported: &[(Cursor, u64)]) -> Result<()> {
        for &(task, leases) in reported {
            let state = rows::get::<TaskState>(update.map, &state_key(update.channel, task.offset))?;
            if task == update.cursor(task.offset) && state.is_some_and(|state| state.leases == leases) {
                self.unmark(update, task.offset)?;
            }
        }
        Ok(())
    }
}

/// Updates the index of queues with unreported dead letters after a header has changed.
pub(in crate::machine) fn index_unreported(
    map: &mut dyn Map,
    channel: ChannelKey,
    old: &Header,
    new: &Header,
) -> Result<()> {
    let key = || Key::new(Space::Unreported).with(channel.0);
    match new.unreported_label() {
        label if label == old.unreported_label() => Ok(()),
        Some(label) => rows::put(map, &key(), &label, &[]),
        None => map.remove(&key()),
    }
}

pub(in crate::machine) fn find_unreported(map: &dyn Map, after: Option<ChannelKey>) -> Result<Vec<(ChannelKey, u128)>> {
    let mut range = Key::new(Space::Unreported).all();
    if let Some(after) = after {
        range.start = range.start.with(after.0).all().end;
    }
    let queue = |(key, label): (Vec<u8>, u128)| {
        let [channel] = keys::suffix(&key);
        (ChannelKey(channel), label)
    };
    Ok(rows::first(map, &range, QUEUES_MAX)?.into_iter().map(queue).collect())
}
