//! What a work queue reports about its task groups. All of it needs storage format 8.

use serde::{Deserialize, Serialize};

use super::{AsOf, QueueCounts};

/// The most groups of one queue that can be paused at a time.
pub const PAUSED_GROUPS_MAX: u32 = 10_000;
/// The most groups in one [`GroupList`].
pub const LISTED_GROUPS_MAX: u32 = 100;

/// The groups that a request asks for.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum GroupQuery {
    /// Up to this many, by their number of tasks. Full groups have precedence.
    Largest(u32),
    /// Exactly this one, even if it is empty.
    Named(String),
    /// Up to this many of those that are paused, even if they are empty.
    Paused(u32),
    /// Up to `limit` of the paused groups that follow the group `after`, in a fixed order. A shorter list is the last. It needs cluster
    /// protocol 15.
    PausedAfter { after: Option<String>, limit: u32 },
}

/// The state of a group. It includes the tasks that the user of that name has added without a group.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct GroupInfo {
    pub name: String,
    pub counts: QueueCounts,
    pub blocked: u64,
    /// As [`Settings::bytes`](super::Settings::bytes) counts them, without errors and stacks.
    pub bytes: u64,
    /// Whether another task would get `Refusal::TaskGroupFull`.
    pub is_full: bool,
    pub is_paused: bool,
    /// When the pause ends by itself, in milliseconds since 1970.
    pub paused_until: Option<u64>,
}

impl GroupInfo {
    /// Returns the number of its tasks in all states.
    pub fn tasks(&self) -> u64 {
        let QueueCounts { ready, delayed, leased, dead } = self.counts;
        ready + delayed + leased + dead + self.blocked
    }
}

/// The response to a [`GroupQuery`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct GroupList {
    pub groups: Vec<GroupInfo>,
    /// It is false while the tasks from before format 8 are being counted.
    pub is_complete: bool,
    pub as_of: AsOf,
}
