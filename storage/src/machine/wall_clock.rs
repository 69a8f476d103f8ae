//! Converts log time (the replicated clock in the log entries) to the time of day, for the start and finish times of tasks. The result is
//! only shown to clients, and no deadline depends on it.

use super::keys::{Key, Space};
use super::map::{Map, Result};
use super::rows;

#[derive(Clone, Copy)]
pub(super) struct WallClock {
    /// The milliseconds since 1970 minus the log time, once a leader has set it.
    offset: Option<u64>,
}

impl WallClock {
    pub(super) fn open(map: &dyn Map) -> Result<Self> {
        Ok(WallClock { offset: rows::get(map, &Key::new(Space::WallClock))? })
    }

    pub(super) fn set_offset(&mut self, map: &mut dyn Map, offset: u64) -> Result<()> {
        self.offset = Some(offset);
        rows::put(map, &Key::new(Space::WallClock), &offset, &[])
    }

    /// Returns the milliseconds since 1970 at a log time.
    pub(super) fn at(self, time: u64) -> Option<u64> {
        self.offset.map(|offset| offset.saturating_add(time))
    }
}
