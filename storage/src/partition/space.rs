//! How much data a replica's disk can hold.
//!
//! The result is a limit for the stored bytes, like `WRS_MAX_STORAGE`. The state machine enforces it exactly, so it need not be
//! fresh. The store reuses the pages of deleted rows, so a deletion makes room although the file does not shrink.

use serde::{Deserialize, Serialize};

use super::sizes::Sizes;

/// A stored byte takes up to this many on disk, because the store rounds large rows up to a power of two.
const AMPLIFICATION: u64 = 2;

/// The pages that a reader has kept become reusable only after the checkpoint in progress and the one after it.
const CHECKPOINTS_UNTIL_REUSE: u8 = 2;

/// What a follower tells its leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Room {
    /// The most stored bytes that it can hold.
    pub(super) capacity: u64,
    pub(super) wants_compaction: bool,
}

pub(super) struct Space {
    /// The stored bytes at the last checkpoint.
    stored: u64,
    /// The stored bytes that fit into the store's file as it is.
    held: u64,
    /// The disk space that the store took at the last checkpoint.
    file: u64,
    /// How much the file has grown because a reader kept the pages of deleted rows, and is not yet part of `held`.
    retained: u64,
    /// How many more checkpoints are affected by such a reader.
    retaining_checkpoints: u8,
}

impl Space {
    /// `file` is the disk space that the store takes.
    pub(super) fn new(stored: u64, file: u64) -> Space {
        Space { stored, held: stored.max(file / AMPLIFICATION), file, retained: 0, retaining_checkpoints: 0 }
    }

    /// `stored` is `None` while deleted rows are still being removed.
    pub(super) fn on_checkpoint(&mut self, stored: Option<u64>, file: u64) {
        if self.retaining_checkpoints > 0 {
            self.retaining_checkpoints -= 1;
            self.retained += file.saturating_sub(self.file);
        }
        self.file = file;
        if let Some(stored) = stored {
            (self.stored, self.held) = (stored, self.held.min(file).max(stored));
        }
    }

    /// A backup, a copy or a scrub reads an earlier checkpoint, so the file grows instead of reusing pages.
    pub(super) fn retain(&mut self) {
        self.retaining_checkpoints = CHECKPOINTS_UNTIL_REUSE;
    }

    /// Counts that growth as room for data, up to what a restart would assume.
    pub(super) fn release(&mut self) {
        if self.retained > 0 && !mutant!(ForgetsRetainedSpace) {
            let reusable = self.held + std::mem::take(&mut self.retained) / AMPLIFICATION;
            self.held = self.held.max(reusable.min(self.file / AMPLIFICATION));
        }
    }

    pub(super) fn stored(&self) -> u64 {
        self.stored
    }

    pub(super) fn on_compacted(&mut self, file: u64) {
        *self = Space { held: self.stored, ..Space::new(self.stored, file) };
    }

    /// The most stored bytes that leave `reserve` of the disk. `available` is the free space plus the log, which is recycled.
    pub(super) fn capacity(&self, sizes: &Sizes, available: u64, reserve: u64) -> u64 {
        if available < sizes.log_room {
            return 0;
        }
        self.held.saturating_add(available / AMPLIFICATION).saturating_sub(reserve / AMPLIFICATION)
    }

    /// Compaction blocks the replica. It is the last resort for a disk without room for the log, and is repeated only after a
    /// quarter of the data has been deleted.
    pub(super) fn needs_compaction(&self, sizes: &Sizes, available: u64) -> bool {
        available < sizes.log_room && self.held - self.stored > (self.held / 4).max(sizes.preallocation)
    }
}
