//! The responses that the storage leader sends to a shard. Nothing is sent before it is committed.
//!
//! A `ticket` is the id of the request. Existing variants cannot gain fields, so some variants exist only to encode another one with newer
//! fields. `Response::normalize` converts them back.

use serde::{Deserialize, Serialize};

use super::{
    AsOf, Blob, Cancellation, ChannelKey, Cursor, Execution, Failure, GroupList, LastRun, Lease, ListPosition, Offered,
    Overdue, Placement, Publisher, QueueActivity, QueueCounts, QueueStats, RunState, SchedulePosition, StoredSchedule,
    StoredTerms, TaskInfo,
};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Response {
    Written {
        number: u64,
        result: Result<Written, Refusal>,
    },
    Page {
        ticket: u64,
        page: Page,
    },
    /// New messages of a channel that the shard follows. They precede the `Written` of their append.
    Live {
        channel: ChannelKey,
        before: Cursor,
        batch: Batch,
    },
    /// The shard is too slow and no longer follows the channel. It reads again from its cursor.
    Behind {
        channel: ChannelKey,
    },
    Tasks {
        ticket: u64,
        tasks: Vec<Task>,
    },
    /// It keeps the positions of the later variants.
    Retired,
    Described {
        ticket: u64,
        description: Description,
    },
    /// The position of each webhook.
    Offsets {
        ticket: u64,
        offsets: Vec<(u64, Blob)>,
    },
    Sizes {
        ticket: u64,
        sizes: Vec<Size>,
    },
    /// The encoding of `Tasks` if any has a group. See [`Response::leased`] and [`Response::normalize`].
    GroupedTasks {
        ticket: u64,
        tasks: Vec<(Task, Option<String>)>,
    },
    /// `next` is present if there are more.
    Listed {
        ticket: u64,
        tasks: Vec<TaskInfo>,
        next: Option<ListPosition>,
    },
    /// The newest cursor and the state of each queue.
    QueuesDescribed {
        ticket: u64,
        queues: Vec<(Cursor, QueueStats)>,
    },
    /// Some queues that have unreported dead letters, in order and with their labels.
    Unreported {
        ticket: u64,
        queues: Vec<(ChannelKey, u128)>,
    },
    Waiting {
        ticket: u64,
        sources: Vec<Waiting>,
        /// How many messages of all sources wait for the feed.
        lag: u64,
    },
    IsAwaited {
        ticket: u64,
        is_awaited: bool,
    },
    FollowsAll {
        ticket: u64,
    },
    /// Like `Live`, for a shard that follows all histories.
    Appended {
        channel: ChannelKey,
        before: Cursor,
        batch: Batch,
    },
    /// The shard is too slow and no longer follows all histories.
    BehindAll,
    /// The result of each ack, and the leased tasks with their groups. See [`Task::with_groups`].
    Acked {
        ticket: u64,
        acks: Vec<Result<(), Refusal>>,
        tasks: Vec<(Task, Option<String>)>,
    },
    /// The encoding of `Listed` if any task has a failure. See [`Response::listed`].
    ListedWithFailures {
        ticket: u64,
        tasks: Vec<(TaskInfo, Failure)>,
        next: Option<ListPosition>,
    },
    /// The encoding of `QueuesDescribed` from storage format 4 on.
    QueuesWithActivity {
        ticket: u64,
        queues: Vec<(Cursor, QueueStats, QueueActivity)>,
    },
    /// The encoding of `LastRunStates` if no state is known. See [`Response::last_runs`].
    LastRuns {
        ticket: u64,
        runs: Vec<Option<u64>>,
    },
    /// The encoding of `Tasks`, or with `acks` of `Acked`, if any task has a field of storage format 5. See [`Response::leased`].
    DetailedTasks {
        ticket: u64,
        acks: Option<Vec<Result<(), Refusal>>>,
        tasks: Vec<(Task, TaskDetails)>,
    },
    LastRunStates {
        ticket: u64,
        runs: Vec<LastRun>,
    },
    /// The encoding of `Listed` if any task has an execution. See [`Response::listed`].
    ListedWithExecutions {
        ticket: u64,
        tasks: Vec<(TaskInfo, Failure, Execution)>,
        next: Option<ListPosition>,
    },
    /// The encoding of `QueuesDescribed` from storage format 5 on. See [`Response::queues`].
    QueuesWithStalls {
        ticket: u64,
        queues: Vec<(Cursor, QueueStats, QueueActivity, Option<u64>)>,
    },
    /// The encoding of `QueuesDescribed` from storage format 6 on, with `stalled_ms` and `failing_ms`. See [`Response::queues`].
    QueuesWithFailures {
        ticket: u64,
        queues: Vec<(Cursor, QueueStats, QueueActivity, [Option<u64>; 2])>,
    },
    /// Like `QueuesWithFailures` with `paused_until`, if any queue has that.
    QueuesWithPauses {
        ticket: u64,
        queues: Vec<(Cursor, QueueStats, QueueActivity, [Option<u64>; 3])>,
    },
    /// `next` is present if there may be more.
    Schedules {
        ticket: u64,
        schedules: Vec<StoredSchedule>,
        next: Option<SchedulePosition>,
    },
    Groups {
        ticket: u64,
        list: GroupList,
    },
    /// Like `DetailedTasks`, if any task has a priority.
    TasksWithPriorities {
        ticket: u64,
        acks: Option<Vec<Result<(), Refusal>>>,
        tasks: Vec<(Task, TaskDetails, i8)>,
    },
    /// The encoding of `Listed` if any task has a placement. See [`Response::listed`].
    ListedWithPlacements {
        ticket: u64,
        tasks: Vec<(TaskInfo, Failure, Execution, Placement)>,
        next: Option<ListPosition>,
    },
    /// The encoding of `QueuesDescribed` from storage format 8 on. See [`Response::queues`].
    QueuesAsOf {
        ticket: u64,
        queues: Vec<(Cursor, QueueStats, QueueActivity, ActivityDetails)>,
    },
}

/// The fields that the encoding of a [`QueueActivity`] lacks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ActivityDetails {
    stalled_ms: Option<u64>,
    failing_ms: Option<u64>,
    paused_until: Option<u64>,
    as_of: Option<AsOf>,
    paused_groups: u32,
}

/// The oldest messages of one source channel that a feed has yet to copy.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Waiting {
    pub source: ChannelKey,
    pub name: String,
    /// How many waiting messages before these are no longer stored.
    pub lost: u64,
    /// Whether that is because the source was deleted.
    pub is_deleted: bool,
    /// The cursor before the first message.
    pub before: Cursor,
    pub batches: Vec<Batch>,
}

impl Waiting {
    pub fn bytes(&self) -> usize {
        self.name.len() + self.batches.iter().map(|batch| batch.frames.0.len()).sum::<usize>()
    }
}

/// What a channel stores. A history's rows are deleted in batches, so it may slightly exceed its limits.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Size {
    pub messages: u64,
    /// As [`Settings::bytes`](super::Settings::bytes) counts them.
    pub bytes: u64,
}

impl Response {
    /// See `Request::Credit`.
    pub const CREDIT_STEP: u64 = 256 << 10;

    /// The response to a take, in the oldest form that keeps all fields of the tasks when it is encoded.
    pub fn leased(ticket: u64, acks: Option<Vec<Result<(), Refusal>>>, tasks: Vec<Task>) -> Self {
        if tasks.iter().any(|task| task.priority != 0) {
            let split = |task: Task| {
                let (priority, (task, details)) = (task.priority, Task { priority: 0, ..task }.split());
                (task, details, priority)
            };
            return Response::TasksWithPriorities { ticket, acks, tasks: tasks.into_iter().map(split).collect() };
        }
        if tasks.iter().any(|task| task.was_lease_lost) {
            return Response::DetailedTasks { ticket, acks, tasks: tasks.into_iter().map(Task::split).collect() };
        }
        match acks {
            Some(acks) => Response::Acked { ticket, acks, tasks: Task::split_groups(tasks) },
            None if tasks.iter().all(|task| task.group.is_none()) => Response::Tasks { ticket, tasks },
            None => Response::GroupedTasks { ticket, tasks: Task::split_groups(tasks) },
        }
    }

    /// A page of tasks, in the oldest form that keeps all their fields when it is encoded.
    pub fn listed(ticket: u64, tasks: Vec<TaskInfo>, next: Option<ListPosition>) -> Self {
        if tasks.iter().any(|task| task.placement != Placement::default()) {
            let split = |mut task: TaskInfo| {
                let (failure, execution) = (std::mem::take(&mut task.failure), std::mem::take(&mut task.execution));
                let placement = std::mem::take(&mut task.placement);
                (task, failure, execution, placement)
            };
            return Response::ListedWithPlacements { ticket, tasks: tasks.into_iter().map(split).collect(), next };
        }
        if tasks.iter().any(|task| task.execution != Execution::default()) {
            let split = |mut task: TaskInfo| {
                let (failure, execution) = (std::mem::take(&mut task.failure), std::mem::take(&mut task.execution));
                (task, failure, execution)
            };
            return Response::ListedWithExecutions { ticket, tasks: tasks.into_iter().map(split).collect(), next };
        }
        if tasks.iter().all(|task| task.failure == Failure::default()) {
            return Response::Listed { ticket, tasks, next };
        }
        let split = |task: TaskInfo| (TaskInfo { failure: Failure::default(), ..task }, task.failure);
        Response::ListedWithFailures { ticket, tasks: tasks.into_iter().map(split).collect(), next }
    }

    /// The states of queues, in the oldest form that keeps all of their activity when it is encoded.
    pub fn queues(ticket: u64, queues: Vec<(Cursor, QueueStats, QueueActivity)>) -> Self {
        if queues.iter().any(|(.., activity)| activity.as_of.is_some()) {
            let split = |(end, stats, activity): (_, _, QueueActivity)| {
                let QueueActivity { stalled_ms, failing_ms, paused_until, as_of, paused_groups, .. } = activity;
                (end, stats, activity, ActivityDetails { stalled_ms, failing_ms, paused_until, as_of, paused_groups })
            };
            return Response::QueuesAsOf { ticket, queues: queues.into_iter().map(split).collect() };
        }
        if queues.iter().all(|(.., activity)| activity.stalled_ms.is_none()) {
            return Response::QueuesWithActivity { ticket, queues };
        }
        if queues.iter().any(|(.., activity)| activity.paused_until.is_some()) {
            let split = |(end, stats, activity): (_, _, QueueActivity)| {
                (end, stats, activity, [activity.stalled_ms, activity.failing_ms, activity.paused_until])
            };
            return Response::QueuesWithPauses { ticket, queues: queues.into_iter().map(split).collect() };
        }
        if queues.iter().any(|(.., activity)| activity.failing_ms.is_some()) {
            let split = |(end, stats, activity): (_, _, QueueActivity)| {
                (end, stats, activity, [activity.stalled_ms, activity.failing_ms])
            };
            return Response::QueuesWithFailures { ticket, queues: queues.into_iter().map(split).collect() };
        }
        let queues = queues.into_iter().map(|(end, stats, activity)| (end, stats, activity, activity.stalled_ms));
        Response::QueuesWithStalls { ticket, queues: queues.collect() }
    }

    /// The last runs of schedules, in the oldest form that keeps their states when it is encoded.
    pub fn last_runs(ticket: u64, runs: Vec<LastRun>) -> Self {
        if runs.iter().all(|run| run.state == RunState::Unknown) {
            return Response::LastRuns { ticket, runs: runs.into_iter().map(|run| run.due).collect() };
        }
        Response::LastRunStates { ticket, runs }
    }

    /// Turns a variant that only exists for the encoding into the one that it stands for, which has the same cost.
    #[inline]
    pub fn normalize(self) -> Self {
        match self {
            Response::GroupedTasks { ticket, tasks } => Response::Tasks { ticket, tasks: Task::with_groups(tasks) },
            Response::DetailedTasks { ticket, acks, tasks } => {
                Response::with_whole_tasks(ticket, acks, tasks.into_iter().map(Task::join).collect())
            }
            Response::TasksWithPriorities { ticket, acks, tasks } => {
                let join = |(task, details, priority)| Task { priority, ..Task::join((task, details)) };
                Response::with_whole_tasks(ticket, acks, tasks.into_iter().map(join).collect())
            }
            Response::ListedWithPlacements { ticket, tasks, next } => {
                let join = |(task, failure, execution, placement)| TaskInfo { failure, execution, placement, ..task };
                Response::Listed { ticket, tasks: tasks.into_iter().map(join).collect(), next }
            }
            Response::QueuesAsOf { ticket, queues } => {
                let join = |(end, stats, activity, details)| {
                    let ActivityDetails { stalled_ms, failing_ms, paused_until, as_of, paused_groups } = details;
                    let activity =
                        QueueActivity { stalled_ms, failing_ms, paused_until, as_of, paused_groups, ..activity };
                    (end, QueueStats { activity: Some(activity), ..stats })
                };
                Response::QueuesDescribed { ticket, queues: queues.into_iter().map(join).collect() }
            }
            Response::ListedWithFailures { ticket, tasks, next } => {
                let tasks = tasks.into_iter().map(|(task, failure)| TaskInfo { failure, ..task }).collect();
                Response::Listed { ticket, tasks, next }
            }
            Response::QueuesWithActivity { ticket, queues } => {
                let join = |(end, stats, activity)| (end, QueueStats { activity: Some(activity), ..stats });
                Response::QueuesDescribed { ticket, queues: queues.into_iter().map(join).collect() }
            }
            Response::ListedWithExecutions { ticket, tasks, next } => {
                let join = |(task, failure, execution)| TaskInfo { failure, execution, ..task };
                Response::Listed { ticket, tasks: tasks.into_iter().map(join).collect(), next }
            }
            Response::QueuesWithStalls { ticket, queues } => {
                let join = |(end, stats, activity, stalled_ms)| {
                    (end, QueueStats { activity: Some(QueueActivity { stalled_ms, ..activity }), ..stats })
                };
                Response::QueuesDescribed { ticket, queues: queues.into_iter().map(join).collect() }
            }
            Response::QueuesWithFailures { ticket, queues } => {
                let join = |(end, stats, activity, [stalled_ms, failing_ms]): (_, _, _, [_; 2])| {
                    (end, QueueStats { activity: Some(QueueActivity { stalled_ms, failing_ms, ..activity }), ..stats })
                };
                Response::QueuesDescribed { ticket, queues: queues.into_iter().map(join).collect() }
            }
            Response::QueuesWithPauses { ticket, queues } => {
                let join = |(end, stats, activity, [stalled_ms, failing_ms, paused_until]): (_, _, _, [_; 3])| {
                    let activity = QueueActivity { stalled_ms, failing_ms, paused_until, ..activity };
                    (end, QueueStats { activity: Some(activity), ..stats })
                };
                Response::QueuesDescribed { ticket, queues: queues.into_iter().map(join).collect() }
            }
            Response::LastRuns { ticket, runs } => {
                let runs = runs.into_iter().map(|due| LastRun { due, state: RunState::Unknown }).collect();
                Response::LastRunStates { ticket, runs }
            }
            response => response,
        }
    }

    fn with_whole_tasks(ticket: u64, acks: Option<Vec<Result<(), Refusal>>>, tasks: Vec<Task>) -> Self {
        match acks {
            Some(acks) => Response::Acked { ticket, acks, tasks: Task::split_groups(tasks) },
            None => Response::Tasks { ticket, tasks },
        }
    }

    /// The bytes that this response counts towards the flow control window from the leader to a shard.
    pub fn cost(&self) -> u64 {
        const OVERHEAD: usize = 128;
        // A shard credits what the leader has counted, so all versions must agree on the costs.
        const QUEUE_COST: usize = 72;
        let frames: usize = match self {
            Response::Page { page, .. } => page.batches.iter().map(|batch| batch.frames.0.len()).sum(),
            Response::Live { batch, .. } | Response::Appended { batch, .. } => batch.frames.0.len(),
            Response::Tasks { tasks, .. } => tasks.iter().map(|task| task.frame.0.len()).sum(),
            Response::Retired => 0,
            Response::GroupedTasks { tasks, .. } | Response::Acked { tasks, .. } => {
                tasks.iter().map(|(task, _)| task.frame.0.len()).sum()
            }
            Response::DetailedTasks { tasks, .. } => tasks.iter().map(|(task, _)| task.frame.0.len()).sum(),
            Response::Listed { tasks, .. } => tasks.iter().map(TaskInfo::bytes).sum(),
            Response::ListedWithFailures { tasks, .. } => {
                tasks.iter().map(|(task, failure)| task.bytes() + failure.stack.as_ref().map_or(0, String::len)).sum()
            }
            Response::ListedWithExecutions { tasks, .. } => {
                let stack = |failure: &Failure| failure.stack.as_ref().map_or(0, String::len);
                tasks.iter().map(|(task, failure, execution)| task.bytes() + stack(failure) + execution.bytes()).sum()
            }
            Response::ListedWithPlacements { tasks, .. } => {
                let stack = |failure: &Failure| failure.stack.as_ref().map_or(0, String::len);
                tasks
                    .iter()
                    .map(|(task, failure, execution, _)| task.bytes() + stack(failure) + execution.bytes())
                    .sum()
            }
            Response::TasksWithPriorities { tasks, .. } => tasks.iter().map(|(task, ..)| task.frame.0.len()).sum(),
            Response::Groups { list, .. } => list.groups.iter().map(|group| QUEUE_COST + group.name.len()).sum(),
            Response::QueuesAsOf { queues, .. } => queues.len() * QUEUE_COST,
            Response::QueuesWithFailures { queues, .. } => queues.len() * QUEUE_COST,
            Response::QueuesWithPauses { queues, .. } => queues.len() * QUEUE_COST,
            Response::QueuesWithStalls { queues, .. } => queues.len() * QUEUE_COST,
            Response::Schedules { schedules, .. } => schedules.iter().map(|stored| stored.definition.bytes()).sum(),
            Response::QueuesDescribed { queues, .. } => queues.len() * QUEUE_COST,
            Response::QueuesWithActivity { queues, .. } => queues.len() * QUEUE_COST,
            Response::Sizes { sizes, .. } => size_of_val(&sizes[..]),
            Response::Waiting { sources, .. } => sources.iter().map(|source| OVERHEAD + source.bytes()).sum(),
            Response::Written { .. }
            | Response::IsAwaited { .. }
            | Response::Behind { .. }
            | Response::BehindAll
            | Response::FollowsAll { .. }
            | Response::Described { .. }
            | Response::Unreported { .. }
            | Response::LastRuns { .. }
            | Response::LastRunStates { .. }
            | Response::Offsets { .. } => 0,
        };
        (OVERHEAD + frames) as u64
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Written {
    /// The cursor after the last message.
    Appended(Cursor),
    /// How many dead letters were retried or discarded, or how many tasks were cancelled.
    Count(u64),
    Done,
    /// A step has deleted or retried this many tasks, and more may remain. See `Operation::continue_after`.
    Cancelled(u64, Cancellation),
    /// Like `Appended`. Each bit stands for one of `Records::targets`, and is set if that feed has the records.
    Recorded(Cursor, u64),
    Offered(Offered),
    Overdue(Overdue),
    /// The partition is switching to storage format 5, and has not looked at the offer.
    OfferAgain,
    /// The stored schedule of an offer has changed, or is gone. Nothing was added.
    Outdated,
    /// The offer was for a schedule from the configuration, which has erased the stored definition of its name. Offer it again.
    TakenOver,
    /// From storage format 8 on, it replaces `Appended` if an earlier append to a queue had the same key. It has the terms of the task
    /// at the cursor. They are absent if the key is numbered, and so names the same request, or if it is from an earlier format.
    Repeated(Cursor, Option<StoredTerms>),
}

/// Why a write changed nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Refusal {
    Closed,
    QueueFull,
    StorageFull,
    /// A task is larger than its queue's `bytes`.
    TooLarge,
    LeaseLost,
    /// The lease or cursor belongs to another channel or was never issued, or a recovery has made the cursor ambiguous.
    Foreign,
    /// The task is not a dead letter.
    NotDead,
    Deleted,
    NotEmpty,
    /// The append exceeds its `Quota`.
    GroupFull,
    /// The task to cancel does not exist.
    NoTask,
    /// One of `AppendOptions::keys` belongs to a stored message. See also `Verdict::PartlyKnown`.
    KeyUsed,
    /// An earlier attempt at the append may have been stored.
    OutcomeUnknown,
    /// The task to run is leased, or is a dead letter.
    NotWaiting,
    /// A task's group has reached the queue's `group_size`, or holds more bytes than the queue has left.
    TaskGroupFull,
    /// One of `AppendOptions::forbidden_schedules` exists.
    ScheduleName,
    /// There are [`SCHEDULES_MAX`](super::SCHEDULES_MAX) stored schedules.
    TooManySchedules,
    /// The queue has [`PAUSED_GROUPS_MAX`](super::PAUSED_GROUPS_MAX) paused groups.
    TooManyPausedGroups,
    /// The task of a release with `Pauses::Group` takes the turns of no group.
    NoGroup,
    /// From storage format 9 on, it replaces `TaskGroupFull` if the append has several tasks. It has a bit for each of the first 128, in
    /// little-endian order. Without the tasks whose bits are set, the groups have room for those.
    TaskGroupsFull([u8; 16]),
}

/// Consecutive messages that were published together.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Batch {
    pub publisher: Publisher,
    /// Milliseconds since 1970.
    pub time: u64,
    /// The messages' frames, concatenated.
    pub frames: Blob,
}

/// How a page continues from the reader's cursor.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Resume {
    /// The reader has no cursor.
    New,
    Exact,
    /// This many messages are no longer stored. `None` if the cursor is from another log.
    Gap(Option<u64>),
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Page {
    pub resume: Resume,
    /// The cursor before the first message.
    pub before: Cursor,
    /// The cursor after the newest message of the history.
    pub end: Cursor,
    /// The offset of the oldest stored message, or the next offset if there is none.
    pub first: u64,
    /// Whether the message before `end` is the end of the stream.
    pub is_closed: bool,
    /// Whether there is more than fits.
    pub more: bool,
    /// Whether [`Response::Live`] follows.
    pub follows: bool,
    pub batches: Vec<Batch>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Task {
    pub lease: Lease,
    /// From 1.
    pub attempt: u32,
    /// Milliseconds since 1970.
    pub time: u64,
    pub frame: Blob,
    /// On links, it is encoded by [`Response::GroupedTasks`].
    #[serde(skip)]
    pub group: Option<String>,
    /// Whether its last attempt ended because the lease expired or the worker disconnected. It is set from storage format 5 on, and
    /// encoded by [`Response::DetailedTasks`].
    #[serde(skip)]
    pub was_lease_lost: bool,
    /// It is encoded by [`Response::TasksWithPriorities`].
    #[serde(skip)]
    pub priority: i8,
}

/// The fields that the encoding of a [`Task`] lacks.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TaskDetails {
    group: Option<String>,
    was_lease_lost: bool,
}

impl Task {
    fn split(self) -> (Task, TaskDetails) {
        let details = TaskDetails { group: self.group, was_lease_lost: self.was_lease_lost };
        (Task { group: None, was_lease_lost: false, ..self }, details)
    }

    fn join((task, TaskDetails { group, was_lease_lost }): (Task, TaskDetails)) -> Task {
        Task { group, was_lease_lost, ..task }
    }

    /// Moves each task's group beside it, where it is encoded.
    fn split_groups(tasks: Vec<Task>) -> Vec<(Task, Option<String>)> {
        tasks.into_iter().map(|task| (Task { group: None, ..task }, task.group)).collect()
    }

    /// Reverses `split_groups`.
    pub fn with_groups(tasks: Vec<(Task, Option<String>)>) -> Vec<Task> {
        tasks.into_iter().map(|(task, group)| Task { group, ..task }).collect()
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Description {
    /// The cursor after the newest message or task.
    pub end: Cursor,
    pub is_closed: bool,
    pub counts: QueueCounts,
}
