//! The state machine's notion of time. *Log time* is the clock that the leader puts into each log entry, so all replicas see the same one.
//! A *generation* is the period between two restores or recoveries, and gives every channel a new *log id*, the prefix of its cursors.

use serde::{Deserialize, Serialize};

use crate::protocol::{ChannelKey, Cursor};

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
        Cursor { log: channel.log(self.generation), offset }
    }
}

/// Returns when a duration has certainly passed. Log time is rounded down, so this adds a millisecond.
pub(super) fn after(time: u64, millis: u64) -> u64 {
    if millis == 0 { time } else { time.saturating_add(millis).saturating_add(1) }
}
