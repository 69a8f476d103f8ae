//! The types that describe who runs a task of a work queue, and how the task has ended. A queue with the `keep` setting stores them in a
//! *record* of each finished task.

use serde::{Deserialize, Serialize};

/// The most bytes that the records of finished tasks take in a store whose limit is `bytes_max`.
pub fn task_record_budget(bytes_max: u64) -> u64 {
    bytes_max / 4
}

/// Why a task has left its queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Ending {
    Succeeded,
    /// This includes a discarded dead letter.
    Cancelled,
    Replaced,
}

/// What an ack adds to its task's record.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TaskResult {
    Json(String),
    /// The task had a result that could not be stored.
    Omitted,
}

impl TaskResult {
    pub fn bytes(&self) -> usize {
        match self {
            TaskResult::Json(json) => json.len(),
            TaskResult::Omitted => 0,
        }
    }
}

/// What a worker adds to its request for tasks.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct TakeDetails {
    pub worker: Option<String>,
    /// Empty, or one for each of the request's acks.
    pub results: Vec<Option<TaskResult>>,
}

impl TakeDetails {
    pub fn is_empty(&self) -> bool {
        self.worker.is_none() && self.results.is_empty()
    }
}

/// The last attempt of a leased task or a dead letter, or the end of a finished task. The times are in milliseconds since 1970.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Execution {
    pub started_at: Option<u64>,
    pub worker: Option<String>,
    pub finished_at: Option<u64>,
    pub result: Option<TaskResult>,
}

impl Execution {
    /// The length of its variable parts.
    pub fn bytes(&self) -> usize {
        self.worker.as_ref().map_or(0, String::len) + self.result.as_ref().map_or(0, TaskResult::bytes)
    }
}

/// The records of all queues.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct TaskRecordTotals {
    pub count: u64,
    pub bytes: u64,
    /// How many were deleted early to make room.
    pub evicted: u64,
    /// How many were never stored for lack of room.
    pub skipped: u64,
}
