//! The types with which operators control and observe a work queue: limits, totals, failures and schedules.
//!
//! A *schedule* adds a task at recurring times, its *runs*. A node *offers* each due run, and the store adds it unless it already has.

use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};

use super::Cursor;

/// The moment at which a queue's tasks were counted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AsOf {
    /// The cursor of the newest task.
    pub end: Cursor,
    /// The queue's sequence number, which increases whenever a task enters a state.
    pub sequence: u64,
}

/// The limits on the start of new leases.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct LeaseLimits {
    /// The most leases that are valid at a time.
    pub concurrency: Option<NonZeroU32>,
    pub rate: Option<Rate>,
}

impl LeaseLimits {
    pub const NONE: Self = LeaseLimits { concurrency: None, rate: None };
}

/// `count` leases, evenly spaced over each period.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Rate {
    pub count: NonZeroU32,
    pub period_ms: NonZeroU32,
}

/// What has happened in a queue since its creation, or since the store got format 4.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct QueueTotals {
    pub added: u64,
    pub succeeded: u64,
    /// Failed attempts, of which a task can have several.
    pub failed: u64,
    pub dead: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct QueueActivity {
    pub is_paused: bool,
    /// How many requests for tasks are waiting, on all shards.
    pub waiting_workers: u64,
    pub totals: QueueTotals,
    /// How long a task has waited for a worker while no lease has started and no task has succeeded. It is present from storage
    /// format 5 on, and encoded by `Response::QueuesWithStalls`.
    #[serde(skip)]
    pub stalled_ms: Option<u64>,
    /// For how long every attempt has failed. It is present from storage format 6 on, and encoded by `Response::QueuesWithFailures`.
    #[serde(skip)]
    pub failing_ms: Option<u64>,
    /// When the pause ends by itself, in milliseconds since 1970. It is encoded by `Response::QueuesWithPauses`.
    #[serde(skip)]
    pub paused_until: Option<u64>,
    /// When the counts were read. It is present from storage format 8 on, and encoded by `Response::QueuesAsOf`.
    #[serde(skip)]
    pub as_of: Option<AsOf>,
    /// The number of paused groups. It is encoded like `as_of`.
    #[serde(skip)]
    pub paused_groups: u32,
}

/// When and where a task's attempt has failed.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Failure {
    /// Milliseconds since 1970. Only a nack reports a time, so an expired lease has none.
    pub time: Option<u64>,
    pub stack: Option<String>,
}

/// A request to add the latest due run of a schedule. All times are in milliseconds since 1970.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Offer {
    pub due: u64,
    /// A digest of the schedule's expression and time zone.
    pub definition: u64,
    /// When the node began to offer this definition.
    pub since: u64,
    /// An [`Offered::after`] that is too far in the future. If the queue still stores that time, the queue resets it to the append's time.
    ///
    /// The queue cannot decide that by itself, because an offer that was delayed also has an old time.
    pub resets: Option<u64>,
}

/// The result of an [`Offer`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Offered {
    /// The run was added if it is due after this time.
    pub after: u64,
    /// Whether the run has replaced an earlier one that never started.
    pub has_replaced: bool,
}

/// An [`Offer`] in storage format 5.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RunOffer {
    pub run: Offer,
    /// The definition's next two runs. By these, a later edit finds out whether it has passed over one run, or several.
    pub upcoming: [u64; 2],
    /// The response to an [`Overdue`] result.
    pub settlement: Option<Settlement>,
}

/// The result of an offer with a new definition, if a run of the stored one was due before that edit. The schedule is unchanged.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Overdue {
    pub due: u64,
    /// Whether no further run was due before the edit.
    pub is_latest: bool,
}

/// What becomes of an overdue run. Only the offering node can decide that, because the partition does not know the expression.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Settlement {
    pub due: u64,
    /// Whether the new definition has this run too. The offer's run is then added if it is that one or a later one.
    pub is_kept: bool,
}
