//! Released items of a history's log that the core no longer uses.

use std::collections::BTreeMap;

use crate::base::id::ClientId;
use crate::base::time::Time;
use crate::broker::history::{HistoryLog, Origin, Run};

/// The deduplication state for one publishing shard.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Seen {
    /// The highest sequence number received.
    pub newest: u64,
    /// The last offset of each batch whose confirmation the shard may not have received, by sequence number.
    pub offsets: BTreeMap<u64, u64>,
}

impl HistoryLog {
    /// Appends a new batch and assigns its offsets. Returns `None` if it is empty.
    pub fn append(&mut self, origin: &Origin, from: ClientId, frames: &[u8], born: Time, time: u64) -> Option<Run> {
        self.append_batch(origin, from, frames, born, time).cloned()
    }
}
