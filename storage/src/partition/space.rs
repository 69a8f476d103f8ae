//! How much data a replica's disk can hold.
//!
//! The result is a limit for the stored bytes, like `WRS_MAX_STORAGE`. The state machine enforces it exactly, so it need not be
//! fresh. Deleted rows count as room once the store has returned their space to the disk.

use serde::{Deserialize, Serialize};

use super::sizes::Sizes;

/// Free space is divided by this factor, since a stored byte can take more than one on disk. The capacity is computed again after each
/// checkpoint, from the space that is left then.
const AMPLIFICATION: u64 = 2;

/// The disk capacity that a follower reports to its leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Room {
    /// The most stored bytes that it can hold.
    pub(super) capacity: u64,
    /// Always false. It is part of the encoding on links.
    wants_compaction: bool,
}

impl Room {
    pub(super) fn new(capacity: u64) -> Room {
        Room { capacity, wants_compaction: false }
    }
}

/// The disk space that merges need beside tables of this size: a partly consumed table of each input.
pub(super) fn merge_room(table_bytes: u64) -> u64 {
    table_bytes / 16
}

/// The most stored bytes that leave `reserve` of the disk. `stored` is their number at the last checkpoint. `available` is the
/// free space plus the log, which is recycled.
pub(super) fn capacity(sizes: &Sizes, stored: u64, available: u64, reserve: u64) -> u64 {
    if available < sizes.log_room {
        return 0;
    }
    stored.saturating_add(available / AMPLIFICATION).saturating_sub(reserve / AMPLIFICATION)
}
