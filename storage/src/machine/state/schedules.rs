//! The state machine's checks and queries for schedules (recurring tasks). An *offer* is a node's request to add a schedule's due run.

use super::Machine;
use crate::machine::header::Content;
use crate::machine::map::{Map, Result};
use crate::machine::queue::NamedRow;
use crate::machine::summary::FORMAT_5;
use crate::protocol::{ChannelKey, LastRun, Operation, RunState};

impl Machine {
    /// Returns whether the operation is an offer that could repeat a run if it were applied now.
    #[inline]
    pub(super) fn postpones_offer(&mut self, map: &mut dyn Map, operation: &Operation) -> Result<bool> {
        match operation {
            Operation::OfferRun(..) => Ok(!self.schedule_import.start(map)?),
            // This kind of offer is from format 4, and would only see its queue's row.
            Operation::Replace(_, replacement) => Ok(replacement.offer.is_some() && self.format >= FORMAT_5),
            _ => Ok(false),
        }
    }

    /// Returns the last run of the schedule that has this queue and this group. `time` may be after the last entry.
    pub(crate) fn last_run(&self, map: &dyn Map, queue: ChannelKey, group: &str, time: u64) -> Result<LastRun> {
        let row = NamedRow::read(map, queue, group)?;
        let state = match row.and_then(|row| row.task) {
            Some((queue, offset)) if matches!(self.headers.get(map, queue)?.content, Content::Queue(_)) => {
                let task = self.task(map, queue, self.now.cursor(queue, offset), time)?;
                task.map_or(RunState::Finished, |task| RunState::Stored(task.status))
            }
            _ => RunState::Unknown,
        };
        Ok(LastRun { due: row.and_then(|row| row.last()), state })
    }
}
