//! The requests that a shard sends to the storage leader, for durable histories and work queues.
//!
//! A *feed* is a channel that collects copies (*records*) of the messages of several *source* histories. A message *waits* until it is
//! copied. A *group* is either a set of tasks in a queue (named by a string), or a set of channels with one `Quota` (named by a number).
//!
//! The requests of one shard arrive in order, and so do the responses to it. A `ticket` is unique on its shard.

use serde::{Deserialize, Serialize};

use super::{
    Append, AsOf, Blob, Cancellation, ChannelKey, Cursor, Failure, GroupQuery, Import, Lease, LeaseKey, ListPosition,
    Quota, ScheduleChange, ScheduleQuery, Settings, TakeDetails, TaskList, TaskResult, Wait,
};

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Request {
    /// `Response::Written` follows after the commit.
    Write(Write),
    /// `Response::Page` follows.
    Read {
        ticket: u64,
        channel: ChannelKey,
        wanted: Wanted,
    },
    /// Stops `Response::Live`, unless a read with a later ticket has started it again.
    Unfollow {
        ticket: u64,
        channel: ChannelKey,
    },
    /// Leases up to `limit` tasks. Exactly one `Response::Tasks` follows. It is empty only if the request does not wait or was
    /// cancelled. The waiting requests of a channel are served in order. A `limit` of 0 cancels those of the same worker and channel.
    ///
    /// With `acks`, it first acknowledges these tasks in the same log entry, and `Response::Acked` follows without waiting for a task. An ack
    /// is safe to repeat, so this need not be a [`Write`].
    Take {
        ticket: u64,
        channel: ChannelKey,
        limit: u32,
        lease_ms: Option<u64>,
        waits: bool,
        acks: Option<Vec<Lease>>,
        details: TakeDetails,
    },
    /// Makes a [`Request::Take`] stop waiting.
    CancelTake {
        ticket: u64,
        channel: ChannelKey,
    },
    /// `Response::Described` follows.
    Describe {
        ticket: u64,
        channel: ChannelKey,
    },
    /// `Response::Offsets` follows.
    ListOffsets {
        ticket: u64,
        channel: ChannelKey,
    },
    /// The shard has processed responses with this sum of `Response::cost`. It is sent once the sum reaches
    /// `Response::CREDIT_STEP`.
    Credit {
        bytes: u64,
    },
    /// The partition adopts this key for all later leases, unless it has one. Every replica must support that.
    OfferLeaseKey(LeaseKey),
    /// `Response::Sizes` follows, in the same order. The leader must support that.
    Sizes {
        ticket: u64,
        channels: Vec<ChannelKey>,
    },
    /// `Response::Waiting` follows once any message waits for the feed. It has up to `limit` sources, starting after `after`. A
    /// later request of the shard for the same feed replaces this one, and `Unfollow` with the feed's key cancels it.
    Waiting {
        ticket: u64,
        feed: ChannelKey,
        after: ChannelKey,
        limit: u32,
    },
    /// `Response::IsAwaited` follows: whether the channel stores a message that waits for one of these feeds.
    IsAwaited {
        ticket: u64,
        channel: ChannelKey,
        feeds: Vec<ChannelKey>,
    },
    /// `Response::Listed` follows. For a `group`, a page examines a limited number of tasks, so it can be empty although more follow.
    ListTasks {
        ticket: u64,
        channel: ChannelKey,
        list: TaskList,
        group: Option<String>,
        after: Option<ListPosition>,
        limit: u32,
    },
    /// `Response::Listed` follows, without a task if it is gone.
    GetTask {
        ticket: u64,
        channel: ChannelKey,
        task: Cursor,
        /// Whether it also finds the record of a finished task.
        finds_record: bool,
    },
    /// `Response::QueuesDescribed` follows, in the same order.
    DescribeQueues {
        ticket: u64,
        channels: Vec<ChannelKey>,
    },
    /// `Response::Unreported` follows.
    FindUnreported {
        ticket: u64,
        after: Option<ChannelKey>,
    },
    /// `Response::FollowsAll` follows, and then `Response::Appended` for every history.
    FollowAll {
        ticket: u64,
    },
    UnfollowAll,
    /// `Response::LastRuns` or `Response::LastRunStates` follows, in the same order. A schedule is given by its queue and its group.
    LastRuns {
        ticket: u64,
        schedules: Vec<(ChannelKey, String)>,
    },
    /// The shard's clock, in milliseconds since 1970. The partition derives its wall clock from these reports.
    ReportClock(u64),
    /// Like `Read`, for a webhook whose cursor may be from before a restore or a recovery. The page has the surviving messages of that
    /// log under their old cursors, or else the gap that leads to the next log.
    ReadEarlierLog {
        ticket: u64,
        channel: ChannelKey,
        wanted: Wanted,
    },
    /// `Response::Schedules` follows.
    Schedules {
        ticket: u64,
        query: ScheduleQuery,
    },
    /// `Response::Groups` follows.
    Groups {
        ticket: u64,
        channel: ChannelKey,
        query: GroupQuery,
    },
    /// The partition switches to this storage format, unless it has it. Every node must support that.
    UseFormat(u32),
}

/// A change. It takes effect once, however often it is sent, and every repetition gets the first result.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Write {
    /// A shard numbers its writes from 1 without gaps, across all channels. It repeats the unconfirmed ones in order.
    pub number: u64,
    /// The shard has the results of all writes up to this number.
    pub confirmed: u64,
    pub channel: ChannelKey,
    pub operation: Operation,
}

/// What a [`Write`] does. The module `encoding` maps it to the layouts that logs and other nodes have.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Operation {
    Append(Append),
    /// The result is dropped unless this ack creates a record.
    Ack(Lease, Option<TaskResult>),
    Nack(Nack),
    Extend {
        lease: Lease,
        lease_ms: Option<u64>,
    },
    /// Ends a lease without using an attempt.
    Release {
        lease: Lease,
        wait: Wait,
        /// When it was requested, in milliseconds since 1970. If that is 0, a delay without a pause is on log time.
        time: u64,
        pauses: Pauses,
    },
    /// The worker has disconnected. Those of the leases that are still valid fail.
    Disconnect(Vec<Lease>),
    /// Makes one dead letter ready again, or all without a `task`. With a `group` or `as_of`, it does one step like `CancelAll`.
    Retry {
        task: Option<Cursor>,
        group: Option<String>,
        as_of: Option<AsOf>,
        progress: Option<Cancellation>,
    },
    /// Deletes a dead letter. `None` stands for all.
    Discard(Option<Cursor>),
    /// Stores a webhook's position, or removes it.
    SetOffset {
        consumer: u64,
        offset: Option<Blob>,
    },
    /// Deletes the channel's data. Later writes to it are refused.
    Delete,
    /// Refuses writes for a few minutes if the channel has never had any, so that it can be deleted without losing one. Every
    /// replica must support that.
    CloseIfEmpty,
    /// Replaces the channel's settings, unless it has a later revision. Every replica must support that.
    Configure {
        revision: u32,
        settings: Settings,
    },
    /// Makes the channel's data count towards a [`Quota`], if it has any. Every replica must support that.
    JoinGroup(u64),
    /// Deletes a task in any state.
    Cancel(Cursor),
    /// Does one step of deleting tasks. `Written::Cancelled` says how to continue.
    CancelAll {
        tasks: Cancelled,
        /// It spares the tasks that were not selected at this moment, or else at the first step.
        as_of: Option<AsOf>,
        progress: Option<Cancellation>,
    },
    /// Removes the marks of reported dead letters, given with their `TaskInfo::leases`.
    Reported(Vec<(Cursor, u64)>),
    /// With a feed's key in place of a channel's: the feed has the messages of these sources up to these cursors.
    Copied(Vec<(ChannelKey, Cursor)>),
    /// Starts no lease in the group, or else in the queue, for a duration from `time` on or until `Resume`. It never shortens a pause.
    Pause {
        /// A queue that has never had a task is created with them.
        settings: Settings,
        group: Option<String>,
        duration_ms: Option<u64>,
        time: u64,
    },
    /// Resumes a group, or else the queue.
    Resume(Option<String>),
    /// Ends a task's delay or backoff.
    Run(Cursor),
    /// Changes a stored schedule. The write's channel is ignored.
    Schedule(Box<ScheduleChange>),
    /// Copies a part of a history from memory. It writes only rows of format 3.
    Import(Box<Import>),
}

/// What a release pauses until its task is due. The first two variants are encoded like a `bool`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Pauses {
    Nothing,
    Queue,
    /// The group whose turns the task takes.
    Group,
}

/// The tasks that [`Operation::CancelAll`] deletes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Cancelled {
    /// The tasks of a list, or only those of one group.
    Listed(TaskList, Option<String>),
    /// All tasks of a group, apart from its leased tasks and its dead letters. The key needs storage format 9.
    Waiting(String, Option<Box<CancelKey>>),
}

/// The idempotency key of a cancellation. Its last step stores the key, and a step that finds it returns `Written::Done`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CancelKey {
    pub digest: u128,
    /// A queue that has never had a task is created with them, because it must remember the key.
    pub settings: Settings,
}

/// A worker's report of a failed attempt.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Nack {
    pub lease: Lease,
    /// Replaces the backoff.
    pub wait: Option<Wait>,
    /// Whether the task becomes a dead letter at once. `wait` then has no effect.
    pub is_dead: bool,
    /// An error or a stack replaces both of the task's last ones. Each is dropped if it does not fit.
    pub error: Option<String>,
    /// Only logs from before storage format 4 lack it.
    pub failure: Option<Failure>,
    /// The error and the stack count towards it.
    pub quota: Option<Quota>,
}

impl Nack {
    /// Returns a nack that reports nothing, and leaves the task to its backoff.
    pub fn new(lease: Lease) -> Self {
        Nack { lease, wait: None, is_dead: false, error: None, failure: None, quota: None }
    }
}

impl Operation {
    /// Returns a retry of one dead letter, or of all.
    pub fn retry(task: Option<Cursor>) -> Self {
        Operation::Retry { task, group: None, as_of: None, progress: None }
    }

    /// Returns a release that pauses nothing, and has no time yet.
    pub fn release(lease: Lease, delay_ms: u64) -> Self {
        Operation::Release { lease, wait: Wait::For(delay_ms), time: 0, pauses: Pauses::Nothing }
    }

    /// The group of tasks that it names.
    pub fn group(&self) -> Option<&str> {
        match self {
            Operation::CancelAll { tasks: Cancelled::Waiting(group, _), .. } => Some(group),
            Operation::CancelAll { tasks: Cancelled::Listed(_, group), .. }
            | Operation::Retry { group, .. }
            | Operation::Pause { group, .. }
            | Operation::Resume(group) => group.as_deref(),
            _ => None,
        }
    }

    /// Whether it deletes only dead letters.
    pub fn discards(&self) -> bool {
        matches!(self, Operation::Discard(_) | Operation::CancelAll { tasks: Cancelled::Listed(TaskList::Dead, _), .. })
    }

    #[inline]
    pub fn append(&self) -> Option<&Append> {
        if let Operation::Append(append) = self { Some(append) } else { None }
    }

    /// The length of an ack's result, a schedule or an import, and 0 for any other operation.
    pub fn result_bytes(&self) -> usize {
        match self {
            Operation::Ack(_, Some(result)) => result.bytes(),
            Operation::Schedule(change) => super::encoded_len(change),
            Operation::Import(import) => super::encoded_len(import),
            _ => 0,
        }
    }

    /// Turns an operation that works in steps into the step after the one that has returned `next`.
    pub fn continue_after(&mut self, next: Cancellation) {
        if let Operation::CancelAll { progress, .. } | Operation::Retry { progress, .. } = self {
            *progress = Some(next);
        }
    }

    /// The lease of an operation that ends or extends one.
    pub fn lease(&self) -> Option<Lease> {
        match self {
            Operation::Ack(lease, _)
            | Operation::Nack(Nack { lease, .. })
            | Operation::Extend { lease, .. }
            | Operation::Release { lease, .. } => Some(*lease),
            _ => None,
        }
    }

    pub(crate) fn lease_mut(&mut self) -> Option<&mut Lease> {
        match self {
            Operation::Ack(lease, _)
            | Operation::Nack(Nack { lease, .. })
            | Operation::Extend { lease, .. }
            | Operation::Release { lease, .. } => Some(lease),
            _ => None,
        }
    }
}

/// Where a read starts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Start {
    After(Cursor),
    /// After a cursor that matches no log.
    Invalid,
    Now,
    Oldest,
    /// With this many of the newest messages.
    Last(u64),
    /// With the messages that are at most this many milliseconds old.
    Age(u64),
}

/// The messages that a read of a history asks for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Wanted {
    pub start: Start,
    /// Only messages before this one.
    pub before: Option<Cursor>,
    /// An encoded [`PageLimit`](super::PageLimit).
    pub limit: u64,
    /// Whether to return the newest of them rather than the oldest, if there are more.
    pub newest: bool,
    /// Whether the shard gets `Response::Live` from then on, if the page reaches the end.
    pub follow: bool,
}
