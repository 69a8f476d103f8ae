//! The states of tasks, and the types with which they are grouped, listed and cancelled.

use serde::{Deserialize, Serialize};

use super::{Blob, Cursor, Ending, Execution, Failure, QueueActivity};

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum DeadReason {
    Nack,
    Expired,
    Disconnected,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct QueueCounts {
    pub ready: u64,
    pub delayed: u64,
    pub leased: u64,
    pub dead: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct QueueOptions {
    /// How many tasks of one group can be active. It never changes.
    pub group_limit: u32,
    /// If present, new dead letters are marked as [`TaskList::Unreported`], and `Response::Unreported` has this label.
    pub report_as: Option<u128>,
}

impl Default for QueueOptions {
    fn default() -> Self {
        QueueOptions { group_limit: 1, report_as: None }
    }
}

/// The group of consecutive tasks of an append. Tasks after the last run have no group.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct GroupRun {
    pub group: Option<String>,
    pub count: u32,
}

impl GroupRun {
    /// Adds one task to `runs`.
    pub fn push(runs: &mut Vec<GroupRun>, group: Option<&str>) {
        match runs.last_mut().filter(|run| run.group.as_deref() == group) {
            Some(run) => run.count += 1,
            None => runs.push(GroupRun { group: group.map(str::to_owned), count: 1 }),
        }
    }

    /// Iterates over the group of each task, without end.
    pub fn expand(runs: &[GroupRun]) -> impl Iterator<Item = Option<&str>> {
        let groups = runs.iter().flat_map(|run| std::iter::repeat_n(run.group.as_deref(), run.count as usize));
        groups.chain(std::iter::repeat(None))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TaskList {
    Ready,
    Delayed,
    Leased,
    Blocked,
    Dead,
    /// The dead letters that wait for `Operation::Reported`.
    Unreported,
    /// The former dead letters that a retry or a discard of all has yet to reach. It cannot be cancelled.
    Unswept,
    /// The records of finished tasks, newest first. It cannot be cancelled.
    Finished,
}

/// A place in a [`TaskList`], which stays valid when its task leaves. For dead letters it is their cursor's log and offset, and 0.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ListPosition(pub [u64; 3]);

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TaskStatus {
    Ready,
    Delayed {
        remaining_ms: u64,
    },
    Leased {
        remaining_ms: u64,
    },
    Blocked,
    Dead(DeadReason),
    /// Only its record is left.
    Finished(Ending),
    /// Delayed until this time in milliseconds since 1970. It needs storage format 7.
    DelayedUntil(u64),
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TaskInfo {
    pub cursor: Cursor,
    pub status: TaskStatus,
    pub attempts: u32,
    /// How often it was leased. Unlike the attempts, this is never reset.
    pub leases: u64,
    /// Milliseconds since 1970.
    pub time: u64,
    pub group: Option<String>,
    /// The last error that a nack gave.
    pub error: Option<String>,
    pub frame: Blob,
    /// On links, it is encoded by `Response::ListedWithFailures`.
    #[serde(skip)]
    pub failure: Failure,
    /// Set from storage format 5 on, and encoded by `Response::ListedWithExecutions`.
    #[serde(skip)]
    pub execution: Execution,
    /// Set from storage format 8 on, and encoded by `Response::ListedWithPlacements`.
    #[serde(skip)]
    pub placement: Placement,
}

/// What decides when a task starts, apart from its status.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Placement {
    pub priority: i8,
    /// The future time in milliseconds since 1970 before which a blocked task does not start.
    pub due: Option<u64>,
}

impl TaskInfo {
    /// The length of its variable parts.
    pub fn bytes(&self) -> usize {
        self.frame.0.len()
            + self.execution.bytes()
            + [&self.group, &self.error, &self.failure.stack].into_iter().flatten().map(String::len).sum::<usize>()
    }
}

/// The progress of cancelling or retrying the tasks of a list.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Cancellation {
    /// The log time and the queue's sequence number at the first step. Tasks that have entered the list since then stay.
    pub time: u64,
    pub sequence: u64,
    pub after: ListPosition,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct QueueStats {
    pub counts: QueueCounts,
    pub blocked: u64,
    /// How long the next task has been ready.
    pub oldest_ready_ms: Option<u64>,
    /// Present from storage format 4 on. On links, it is encoded by `Response::QueuesWithActivity`.
    #[serde(skip)]
    pub activity: Option<QueueActivity>,
}

/// The last run that a schedule has added.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct LastRun {
    pub due: Option<u64>,
    pub state: RunState,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub enum RunState {
    /// No run was added in storage format 5, or its queue has been deleted.
    #[default]
    Unknown,
    Stored(TaskStatus),
    /// The task has left its queue.
    Finished,
}
