//! The messages between shards and the *partition*, the Raft group that stores all durable histories and work queues.
//!
//! They are encoded with postcard, on a node and between nodes. Postcard identifies variants and fields by their position, so
//! new variants go at the end and existing ones never change. [`Request`], [`Operation`] and [`Kind`] are the exceptions: `encoding` maps
//! them to fixed layouts.

mod append;
mod blob;
mod controls;
pub(crate) mod encoding;
mod import;
mod messages;
mod node;
mod offerer;
mod page_limit;
mod request;
mod response;
#[cfg(test)]
pub(crate) mod round_trips;
#[cfg(test)]
pub(crate) mod samples;
mod schedules;
mod strict_keys;
mod task_groups;
mod task_records;
mod tasks;

use std::num::NonZeroU32;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub use append::{
    Append, AppendOptions, Feeds, ForbiddenSchedules, Quota, Record, Records, ScheduledRun, StoredTerms, Target,
    TaskTerms, Terms, Wait,
};
pub use blob::Blob;
pub use controls::{
    AsOf, Failure, LeaseLimits, Offer, Offered, Overdue, QueueActivity, QueueTotals, Rate, RunOffer, Settlement,
};
pub use import::{Import, ImportedBatch, ImportedKey, ImportedState};
pub use messages::{Message, Messages};
pub use node::{
    BackupCommand, BackupError, BackupEvent, DiskStatus, ErasurePolicy, ErasureStage, ErasureStatus, Founding, Health,
    Input, Member, Output, Replica, Status, View,
};
pub use offerer::{CLOCK_STEP_MAX_MS, Offerer};
pub use page_limit::{PAGE_BYTES, PAGE_MESSAGES, PAGE_SCALE_MAX, PageLimit};
pub use request::{CancelKey, Cancelled, Nack, Operation, Pauses, Request, Start, Wanted, Write};
pub use response::{
    ActivityDetails, Batch, Description, Page, Refusal, Response, Resume, Size, Task, TaskDetails, Waiting, Written,
};
pub use schedules::{
    Deferral, SCHEDULES_MAX, ScheduleChange, ScheduleDefinition, SchedulePosition, ScheduleQuery, StoredSchedule,
};
pub use strict_keys::{KEY_AGE_MS, KEYS_MAX, NumberedKeys, PublisherRecord, SEQUENCE_LEAD_MAX, StrictKeys, Verdict};
pub use task_groups::{GroupInfo, GroupList, GroupQuery, LISTED_GROUPS_MAX, PAUSED_GROUPS_MAX};
pub use task_records::{Ending, Execution, TakeDetails, TaskRecordTotals, TaskResult, task_record_budget};
pub use tasks::{
    Cancellation, DeadReason, GroupRun, LastRun, ListPosition, Placement, QueueCounts, QueueOptions, QueueStats,
    RunState, TaskInfo, TaskList, TaskStatus,
};

/// The address of a shard. `session` identifies its node for one period of live membership in the cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug, Serialize, Deserialize)]
pub struct ShardAddr {
    pub session: u64,
    pub shard: u16,
}

/// A client of a shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Publisher {
    pub shard: ShardAddr,
    pub serial: u64,
}

/// Identifies a channel's data. It is drawn at random when the channel is created, because channel ids are reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct ChannelKey(pub u64);

/// The exclusive upper bound of [`Cursor::log`]: eight base-62 digits.
pub const LOG_IDS: u64 = 62u64.pow(8);

/// The position after a message, and the id of a task. Offsets start at 1.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Cursor {
    /// Differs between channels, and changes when the partition is recovered.
    pub log: u64,
    pub offset: u64,
}

/// One attempt at a task.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Lease {
    pub task: Cursor,
    /// Differs between the leases of a task. It is unguessable once the partition has a [`LeaseKey`].
    pub serial: u64,
}

/// The secret from which the partition derives [`Lease::serial`].
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseKey(pub [u8; 32]);

impl std::fmt::Debug for LeaseKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LeaseKey(..)")
    }
}

/// The most that the messages of one [`Append`] may have, as the sum of [`Message::size`]. Its log entry must fit into a Raft
/// message of 64 MiB, together with the entries before it.
pub const APPEND_BYTES_MAX: u64 = 63 << 20;

/// The settings of a channel. Only [`Operation::Configure`] changes them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Settings {
    /// The most messages or tasks.
    pub size: u64,
    /// The most bytes, as the sum of [`Message::size`].
    pub bytes: u64,
    pub kind: Kind,
}

impl Settings {
    #[inline]
    pub fn is_queue(&self) -> bool {
        matches!(self.kind, Kind::Queue(_))
    }

    pub fn keeps_records(&self) -> bool {
        matches!(self.kind, Kind::Queue(QueueSettings { keep_ms: 1.., .. }))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    History { ttl_ms: u64 },
    Queue(QueueSettings),
}

/// The settings of a work queue. Every append has a copy, so the durations are `u32`, and [`QueueOptions`] is flattened to save its padding.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct QueueSettings {
    pub lease_ms: u32,
    pub attempts: Option<u32>,
    pub backoff_ms: u32,
    /// See [`QueueOptions::group_limit`].
    pub group_limit: u32,
    /// See [`QueueOptions::report_as`].
    pub report_as: Option<u128>,
    pub limits: LeaseLimits,
    /// How long the record of a finished task is kept, or 0 if the queue keeps none.
    pub keep_ms: u32,
    pub is_unordered: bool,
    /// The most tasks in one group.
    pub group_size: Option<NonZeroU32>,
}

impl QueueSettings {
    /// Returns the settings of a queue without any option.
    pub const fn new(lease_ms: u32, attempts: Option<u32>, backoff_ms: u32) -> Self {
        QueueSettings {
            lease_ms,
            attempts,
            backoff_ms,
            group_limit: 1,
            report_as: None,
            limits: LeaseLimits::NONE,
            keep_ms: 0,
            is_unordered: false,
            group_size: None,
        }
    }

    pub fn options(&self) -> QueueOptions {
        QueueOptions { group_limit: self.group_limit, report_as: self.report_as }
    }
}

/// A leader in one term and one node session. Requests and responses are void under any other, so a shard repeats its pending
/// requests whenever this changes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Leadership {
    /// See [`Founding::generation`].
    pub generation: u64,
    pub term: u64,
    pub session: u64,
}

pub fn encode(message: &impl Serialize) -> Bytes {
    // A vector without spare capacity becomes `Bytes` without another allocation.
    let mut encoded = vec![0; encoded_len(message)];
    encode_into(message, &mut encoded);
    encoded.into()
}

/// Like [`encode`], into a buffer of [`encoded_len`] bytes.
pub fn encode_into(message: &impl Serialize, out: &mut [u8]) {
    let result = postcard::to_slice(message, out);
    debug_assert!(result.is_ok(), "{result:?}");
}

/// Returns the length of what [`encode`] returns, without encoding anything.
pub fn encoded_len(message: &impl Serialize) -> usize {
    let length = postcard::serialized_size(message);
    debug_assert!(length.is_ok(), "{length:?}");
    length.unwrap_or_default()
}

/// Returns `None` if the bytes are invalid or from a later version.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    match postcard::take_from_bytes(bytes) {
        Ok((message, [])) => Some(message),
        _ => None,
    }
}
