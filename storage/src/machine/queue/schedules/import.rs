//! Migrates the state of schedules (recurring tasks) from rows in each queue (storage format 4) to rows keyed by the schedule's name
//! (format 5). A schedule may have moved between queues, so the import visits every channel, a bounded number per log entry.
//!
//! The import starts when a run is first offered in format 5. A backup of wrs 0.10 or earlier lacks the import's progress, so the import is
//! repeated after restoring one.

use serde::{Deserialize, Serialize};

use super::ScheduleRow;
use super::named::NamedRow;
use crate::machine::group_id::GroupId;
use crate::machine::keys::{Key, Space, Table};
use crate::machine::map::{Map, Result};
use crate::machine::update::step_rows;
use crate::machine::{inventory, rows};
use crate::protocol::ChannelKey;

/// How many rows of a step's budget one channel uses. It costs two scans, each of which may load a block from every run of the store.
const CHANNEL_ROWS: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::machine) enum ScheduleImport {
    Unneeded,
    /// The channels from this one on are left.
    Running(ChannelKey),
    Done,
}

impl ScheduleImport {
    pub(in crate::machine) fn open(map: &dyn Map) -> Result<Self> {
        Ok(rows::get(map, &Key::new(Space::ScheduleImport))?.unwrap_or(ScheduleImport::Unneeded))
    }

    pub(in crate::machine) fn is_running(self) -> bool {
        matches!(self, ScheduleImport::Running(_))
    }

    /// Does the first step, unless that has happened. Returns whether the import is done.
    pub(in crate::machine) fn start(&mut self, map: &mut dyn Map) -> Result<bool> {
        if *self == ScheduleImport::Unneeded {
            *self = ScheduleImport::Running(ChannelKey(0));
            self.step(map)?;
        }
        Ok(!self.is_running())
    }

    pub(in crate::machine) fn step(&mut self, map: &mut dyn Map) -> Result<()> {
        let mut budget = step_rows();
        while let ScheduleImport::Running(first) = *self
            && budget > 0
        {
            let channel = inventory::next_channel(map, Space::Data, first)?;
            if let Some(channel) = channel {
                let found = rows::first::<ScheduleRow>(map, &Key::table(channel, Table::Schedules).all(), usize::MAX)?;
                budget = budget.saturating_sub(CHANNEL_ROWS + found.len());
                for (key, row) in found {
                    NamedRow::import(map, GroupId::at_end_of(&key), row)?;
                }
            }
            let next = channel.and_then(|channel| channel.0.checked_add(1));
            *self = next.map_or(ScheduleImport::Done, |next| ScheduleImport::Running(ChannelKey(next)));
        }
        rows::put(map, &Key::new(Space::ScheduleImport), self, &[])
    }
}
