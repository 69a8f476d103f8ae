//! The state machine's notion of time. *Log time* is the clock that the leader puts into each log entry, so all replicas see the same one.
//! A *generation* is the period between two restores or recoveries, and gives every channel a new *log id*, the prefix of its cursors.

use serde::{Deserialize, Serialize};

use crate::protocol::{ChannelKey, Cursor, LOG_IDS};

/// A point in log time. Every moment of an earlier generation is in the past, so a recovery ends all leases and fires all
/// timers without rewriting a row.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(super) struct Moment {
    pub(super) generation: u64,
    /// In milliseconds.
    pub(super) time: u64,
}

impl Moment {
    /// Returns the moment at another time in the same generation.
    pub(super) fn at(self, time: u64) -> Self {
        Moment { time, ..self }
    }

    /// Returns whether a cursor may be from an earlier generation. A restored backup does not know the logs that came after it, so
    /// any other log may be an earlier one of this channel.
    pub(super) fn may_have_replaced(self, channel: ChannelKey, cursor: Cursor) -> bool {
        self.generation > 1 && cursor != self.cursor(channel, cursor.offset)
    }

    /// Returns the cursor of an offset in this generation.
    pub(super) fn cursor(self, channel: ChannelKey, offset: u64) -> Cursor {
        Cursor { log: log_id(channel, self.generation), offset }
    }
}

/// Returns when a duration has certainly passed. Log time is rounded down, so this adds a millisecond.
pub(super) fn after(time: u64, millis: u64) -> u64 {
    if millis == 0 { time } else { time.saturating_add(millis).saturating_add(1) }
}

/// Returns [`Cursor::log`]. It is part of the storage format, because clients keep their cursors.
pub(super) fn log_id(channel: ChannelKey, generation: u64) -> u64 {
    // SplitMix64, so that an id does not resemble those of other channels and generations.
    let mut bits = channel.0.wrapping_add(generation.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    (bits ^ (bits >> 31)) % LOG_IDS
}
