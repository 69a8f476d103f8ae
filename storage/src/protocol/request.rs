//! The requests that a shard sends to the storage leader, for durable histories and work queues.
//!
//! A *feed* is a channel that collects copies (*records*) of the messages of several *source* histories. A message *waits* until it is
//! copied. A *group* is either a set of tasks in a queue (named by a string), or a set of channels with one `Quota` (named by a number).
//!
//! The requests of one shard arrive in order, and so do the responses to it. A `ticket` is unique on its shard.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use super::{
    Blob, Cancellation, ChannelKey, Cursor, Failure, GroupRun, Import, Kind, Lease, LeaseKey, ListPosition, Message,
    Messages, Offer, RunOffer, ScheduleChange, ScheduleQuery, Settings, StrictKeys, TakeDetails, TaskList, TaskResult,
};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[expect(clippy::large_enum_variant, reason = "most are writes, and a box would cost each an allocation")]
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
    /// cancelled. The waiting requests of a channel are served in order.
    Take {
        ticket: u64,
        channel: ChannelKey,
        limit: u32,
        lease_ms: Option<u64>,
        waits: bool,
    },
    /// Makes a [`Request::Take`] stop waiting.
    CancelTake {
        ticket: u64,
        channel: ChannelKey,
    },
    /// `Response::DeadLetters` follows, in the order of their cursors.
    ListDead {
        ticket: u64,
        channel: ChannelKey,
        after: Option<Cursor>,
        limit: u32,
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
    /// `Response::Listed` follows. The leader must support this and the requests below.
    ListTasks {
        ticket: u64,
        channel: ChannelKey,
        list: TaskList,
        after: Option<ListPosition>,
        limit: u32,
    },
    /// `Response::Listed` follows, without a task if it is gone.
    GetTask {
        ticket: u64,
        channel: ChannelKey,
        task: Cursor,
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
    /// Like `ListTasks`, for one group. A page examines a limited number of tasks, so it can be empty although more follow.
    ListGroup {
        ticket: u64,
        channel: ChannelKey,
        list: TaskList,
        group: String,
        after: Option<ListPosition>,
        limit: u32,
    },
    /// The partition switches to storage format 3, unless it has it.
    UseFormat3,
    /// The partition switches to storage format 4, unless it has it.
    UseFormat4,
    /// Acknowledges tasks, and then leases up to `limit` in the same log entry. `Response::Acked` follows, without waiting for a task.
    /// An ack is safe to repeat, so this need not be a [`Write`].
    AckAndTake {
        ticket: u64,
        channel: ChannelKey,
        acks: Vec<Lease>,
        limit: u32,
        lease_ms: Option<u64>,
    },
    /// `Response::LastRuns` or `Response::LastRunStates` follows, in the same order. A schedule is given by its queue and its group.
    LastRuns {
        ticket: u64,
        schedules: Vec<(ChannelKey, String)>,
    },
    /// The partition switches to storage format 5, unless it has it.
    UseFormat5,
    /// The shard's clock, in milliseconds since 1970. The partition derives its wall clock from these reports.
    ReportClock(u64),
    /// Like `AckAndTake` if it has `acks`, and otherwise like `Take`. Without `acks`, a `limit` of 0 cancels the waiting takes of
    /// the same worker and channel. A leader of 0.11 lets them wait.
    TakeWith {
        ticket: u64,
        channel: ChannelKey,
        limit: u32,
        lease_ms: Option<u64>,
        waits: bool,
        acks: Option<Vec<Lease>>,
        details: TakeDetails,
    },
    /// Like `GetTask`, and also finds the record of a finished task.
    GetTaskOrRecord {
        ticket: u64,
        channel: ChannelKey,
        task: Cursor,
    },
    /// The partition switches to storage format 6, unless it has it.
    UseFormat6,
    /// Like `Read`, for a webhook whose cursor may be from before a restore or a recovery. The page has the surviving messages of that
    /// log under their old cursors, or else the gap that leads to the next log.
    ReadEarlierLog {
        ticket: u64,
        channel: ChannelKey,
        wanted: Wanted,
    },
    /// The partition switches to storage format 7, unless it has it.
    UseFormat7,
    /// `Response::Schedules` follows.
    Schedules {
        ticket: u64,
        query: ScheduleQuery,
    },
}

impl Request {
    /// Whether its response can have leases.
    pub fn is_take(&self) -> bool {
        matches!(self, Request::Take { .. } | Request::AckAndTake { .. } | Request::TakeWith { .. })
    }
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

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Operation {
    Append(Append),
    Ack(Lease),
    Nack {
        lease: Lease,
        delay_ms: Option<u64>,
        is_dead: bool,
    },
    Extend {
        lease: Lease,
        lease_ms: Option<u64>,
    },
    /// The worker has disconnected. Those of the leases that are still valid fail.
    Release(Vec<Lease>),
    /// Makes a dead letter ready again. `None` stands for all.
    Retry(Option<Cursor>),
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
    /// Like `Append`, and refused if the channel's group has no room. Every replica must support that.
    AppendWithin(Append, Quota),
    /// Adds tasks that belong to groups. Every replica must support this and the operations below.
    AppendGrouped(Append, Option<Quota>, Vec<GroupRun>),
    /// Like `Nack`. The error replaces the task's last one, and is dropped if it does not fit.
    NackWithError {
        lease: Lease,
        delay_ms: Option<u64>,
        is_dead: bool,
        error: String,
    },
    /// Ends a lease without using an attempt.
    GiveBack {
        lease: Lease,
        delay_ms: u64,
    },
    /// Deletes a task in any state.
    Cancel(Cursor),
    /// Does one step of deleting the tasks of a list. `Written::Cancelled` says how to continue.
    CancelAll(TaskList, Option<Cancellation>),
    /// Removes the marks of reported dead letters, given with their `TaskInfo::leases`.
    Reported(Vec<(Cursor, u64)>),
    /// Like `Append` or `AppendWithin`, and the messages wait until each feed has copied them. Every replica must support that.
    AppendForFeeds(Append, Option<Quota>, Feeds),
    /// With a feed's key in place of a channel's: the feed has the messages of these sources up to these cursors.
    Copied(Vec<(ChannelKey, Cursor)>),
    /// Like `CancelAll`, for the tasks of one group.
    CancelGroup(TaskList, String, Option<Cancellation>),
    /// Does one step of retrying the dead letters of a group, and continues like `CancelAll`.
    RetryGroup(String, Option<Cancellation>),
    /// Like `Append`, with any combination of options.
    AppendWith(Append, Box<AppendOptions>),
    /// Like `AppendWith`, for numbered keys and for retries.
    /// The options are shared, because a shard keeps a copy of each write until it has the result.
    AppendStrict(Append, #[serde(with = "super::shared")] Arc<(AppendOptions, StrictKeys)>),
    /// Adds tasks that replace a waiting one.
    Replace(Append, Box<Replacement>),
    /// Like `NackWithError`. An error or a stack replaces both of the task's last ones.
    NackWithFailure {
        lease: Lease,
        delay_ms: Option<u64>,
        is_dead: bool,
        error: Option<String>,
        failure: Failure,
    },
    /// Starts no lease until `Resume`. A queue that has never had a task is created with the settings.
    Pause(Settings),
    Resume,
    /// Ends a task's delay or backoff.
    Run(Cursor),
    /// Like `Replace` with an offer, which it supersedes in storage format 5.
    OfferRun(Append, Box<(RunOffer, Replacement)>),
    /// Like `NackWithFailure`. The error and the stack are dropped if the queue's group has no room for them.
    NackWithin {
        lease: Lease,
        delay_ms: Option<u64>,
        is_dead: bool,
        error: Option<String>,
        failure: Failure,
        quota: Quota,
    },
    /// Like `Ack`. The result is dropped unless this ack creates a record.
    AckWithResult(Lease, TaskResult),
    /// Adds tasks that differ in their delay, or in what they replace.
    AppendMixed(Append, Box<MixedTasks>),
    /// Adds tasks with any options. This and the operations below need storage format 7.
    AppendTasks(Append, Box<NewTasks>),
    /// Like `GiveBack`, on the wall clock. With `pauses`, the queue is paused until the task is due.
    Postpone {
        lease: Lease,
        wait: Wait,
        /// When it was requested, in milliseconds since 1970.
        time: u64,
        pauses: bool,
    },
    /// Like `NackWithin`, for a task that is due at a time in milliseconds since 1970.
    NackUntil {
        lease: Lease,
        at: u64,
        error: Option<String>,
        failure: Failure,
        quota: Option<Quota>,
    },
    /// Like `Pause`, for a duration from `time` on. It never shortens a pause.
    PauseFor {
        settings: Settings,
        duration_ms: u64,
        time: u64,
    },
    /// Changes a stored schedule. The write's channel is ignored.
    Schedule(Box<ScheduleChange>),
    /// Like `OfferRun`, for this revision of a stored schedule.
    OfferStoredRun(Append, Box<(RunOffer, Replacement, u64)>),
    /// Copies a part of a history from memory. It needs protocol version 14 on every node, but writes only rows of format 3.
    Import(Box<Import>),
}

/// How long a task waits before it is ready.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Wait {
    /// For this many milliseconds.
    For(u64),
    /// Until this time in milliseconds since 1970.
    Until(u64),
}

impl Default for Wait {
    fn default() -> Self {
        Wait::NONE
    }
}

impl Wait {
    pub const NONE: Wait = Wait::For(0);

    pub fn until(self) -> Option<u64> {
        if let Wait::Until(time) = self { Some(time) } else { None }
    }
}

/// The options of [`Operation::AppendTasks`]. Several tasks need room in the queue as if none of them replaced a task, unless all have the
/// same group and the same terms. A task that replaces one never needs room in its group.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct NewTasks {
    pub options: AppendOptions,
    pub strict: Option<StrictKeys>,
    /// One for each task.
    pub terms: Vec<Terms>,
    /// The group that the tasks without one count towards.
    pub owner: Option<String>,
    /// The append is refused if a stored schedule has one of these names, and the queue whose name is `queue`.
    pub forbidden_schedules: Vec<String>,
    pub queue: String,
}

/// When a task is due, and what it replaces.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Terms {
    pub wait: Wait,
    /// Present if the task is a replacement. See [`Replacement::identity`].
    pub identity: Option<u128>,
}

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct AppendOptions {
    /// Empty, or the digest of each message's own idempotency key. If any has been used, the result is `Refusal::KeyUsed`.
    pub keys: Vec<u128>,
    pub quota: Option<Quota>,
    pub groups: Vec<GroupRun>,
    pub feeds: Option<Feeds>,
    pub records: Option<Records>,
}

/// The options of tasks that each take the place of the last one that joined their group, if that is replaceable.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Replacement {
    /// All tasks must have the same group.
    pub options: AppendOptions,
    pub strict: Option<StrictKeys>,
    /// A digest of the tasks' name and user. A task replaces only one with the same identity.
    pub identity: u128,
    /// Before storage format 5, present if the task is a run of the schedule that owns the group.
    pub offer: Option<Offer>,
}

impl Replacement {
    pub fn group(&self) -> &str {
        GroupRun::expand(&self.options.groups).next().flatten().unwrap_or_default()
    }
}

/// The options of tasks that each have their own delay and identity. They need room as if none of them replaced a task.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MixedTasks {
    pub options: AppendOptions,
    pub strict: Option<StrictKeys>,
    /// One for each task.
    pub terms: Vec<TaskTerms>,
}

/// The [`Terms`] of storage format 6.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TaskTerms {
    pub delay_ms: u64,
    /// Present if the task is a replacement. See [`Replacement::identity`].
    pub identity: Option<u128>,
}

/// The records of an append's messages. A feed that can take them at once gets them in the same step, and no message waits for it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Records {
    /// One for each message.
    pub records: SmallVec<Record, 1>,
    /// Some of [`Feeds::keys`].
    pub targets: SmallVec<Target, 1>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Record {
    pub message: Message,
    /// Where the frame has room for the log id and the offset of its source's cursor, as little-endian 64-bit integers.
    pub cursor_at: u32,
}

/// How a feed stores records.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Target {
    /// As in [`Feeds::keys`].
    pub feed: ChannelKey,
    /// The channel that has its records.
    pub channel: ChannelKey,
    pub settings: Settings,
    pub quota: Option<Quota>,
    /// Whether the records are tasks in the group that has the source's name.
    pub is_grouped: bool,
}

/// The feeds of a source.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Feeds {
    /// The source's name.
    pub name: String,
    pub keys: Vec<ChannelKey>,
}

/// The limit for the stored bytes of all channels in a quota group.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Quota {
    /// Any number but 0.
    pub group: u64,
    pub bytes_max: u64,
}

impl Operation {
    pub fn append(&self) -> Option<&Append> {
        match self {
            Operation::Append(append)
            | Operation::AppendWithin(append, _)
            | Operation::AppendGrouped(append, ..)
            | Operation::AppendForFeeds(append, ..)
            | Operation::AppendWith(append, _)
            | Operation::AppendStrict(append, _)
            | Operation::AppendMixed(append, _)
            | Operation::AppendTasks(append, _)
            | Operation::OfferStoredRun(append, _)
            | Operation::Replace(append, _)
            | Operation::OfferRun(append, _) => Some(append),
            _ => None,
        }
    }

    pub fn append_options(&self) -> Option<&AppendOptions> {
        match self {
            Operation::AppendWith(_, options) => Some(options),
            Operation::AppendStrict(_, options) => Some(&options.0),
            _ => None,
        }
    }

    pub fn append_options_mut(&mut self) -> Option<&mut AppendOptions> {
        match self {
            Operation::AppendWith(_, options) => Some(options),
            Operation::AppendStrict(_, options) => Some(&mut Arc::make_mut(options).0),
            _ => None,
        }
    }

    /// Whether applying it switches the store to format 4.
    pub fn needs_version_10(&self) -> bool {
        let has_limits = |settings: &Settings| matches!(settings.kind, Kind::QueueWithLimits { .. });
        match self {
            Operation::Replace(..)
            | Operation::NackWithFailure { .. }
            | Operation::Pause(_)
            | Operation::Resume
            | Operation::Run(_) => true,
            Operation::Configure { settings, .. } => has_limits(settings),
            _ => self.append().is_some_and(|append| has_limits(&append.settings)),
        }
    }

    /// Whether applying it switches the store to format 5.
    pub fn needs_version_11(&self) -> bool {
        let has_keep = |settings: &Settings| matches!(settings.kind, Kind::QueueWithKeep { .. });
        match self {
            Operation::OfferRun(..) | Operation::NackWithin { .. } | Operation::AckWithResult(..) => true,
            Operation::Configure { settings, .. } | Operation::Pause(settings) => has_keep(settings),
            _ => self.append().is_some_and(|append| has_keep(&append.settings)),
        }
    }

    /// Whether applying it switches the store to format 6.
    pub fn needs_version_12(&self) -> bool {
        matches!(self, Operation::AppendMixed(..))
    }

    /// Whether applying it switches the store to format 7.
    #[inline]
    pub fn needs_version_13(&self) -> bool {
        let has_groups = |settings: &Settings| matches!(settings.kind, Kind::QueueWithGroups { .. });
        match self {
            Operation::AppendTasks(..)
            | Operation::Postpone { .. }
            | Operation::NackUntil { .. }
            | Operation::PauseFor { .. }
            | Operation::Schedule(_)
            | Operation::OfferStoredRun(..) => true,
            Operation::Configure { settings, .. } | Operation::Pause(settings) => has_groups(settings),
            _ => {
                let records = self.append_options().and_then(|options| options.records.as_ref());
                self.append().is_some_and(|append| has_groups(&append.settings))
                    || records.is_some_and(|records| records.targets.iter().any(|feed| has_groups(&feed.settings)))
            }
        }
    }

    /// The length of an ack's result, a schedule or an import, and 0 for any other operation.
    pub fn result_bytes(&self) -> usize {
        match self {
            Operation::AckWithResult(_, result) => result.bytes(),
            Operation::Schedule(change) => super::encoded_len(change),
            Operation::Import(import) => super::encoded_len(import),
            _ => 0,
        }
    }

    /// Turns an operation that works in steps into the step after the one that has returned `next`.
    pub fn continue_after(&mut self, next: Cancellation) {
        if let Operation::CancelAll(_, progress)
        | Operation::CancelGroup(_, _, progress)
        | Operation::RetryGroup(_, progress) = self
        {
            *progress = Some(next);
        }
    }

    /// The lease of an operation that ends or extends one.
    pub fn lease(&self) -> Option<Lease> {
        match self {
            Operation::Ack(lease)
            | Operation::AckWithResult(lease, _)
            | Operation::Nack { lease, .. }
            | Operation::Extend { lease, .. }
            | Operation::NackWithError { lease, .. }
            | Operation::NackWithFailure { lease, .. }
            | Operation::NackWithin { lease, .. }
            | Operation::NackUntil { lease, .. }
            | Operation::Postpone { lease, .. }
            | Operation::GiveBack { lease, .. } => Some(*lease),
            _ => None,
        }
    }

    pub(crate) fn lease_mut(&mut self) -> Option<&mut Lease> {
        match self {
            Operation::Ack(lease)
            | Operation::AckWithResult(lease, _)
            | Operation::Nack { lease, .. }
            | Operation::Extend { lease, .. }
            | Operation::NackWithError { lease, .. }
            | Operation::NackWithFailure { lease, .. }
            | Operation::NackWithin { lease, .. }
            | Operation::NackUntil { lease, .. }
            | Operation::Postpone { lease, .. }
            | Operation::GiveBack { lease, .. } => Some(lease),
            _ => None,
        }
    }
}

/// Adds messages or tasks: all of them, or none.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Append {
    /// The first write creates the channel with these.
    pub settings: Settings,
    /// The publisher's serial number on the sending shard.
    pub publisher: u64,
    /// The digest of the idempotency key.
    pub key: Option<u128>,
    /// When it was requested, in milliseconds since 1970.
    pub time: u64,
    /// How long tasks wait before they are ready.
    pub delay_ms: u64,
    /// Whether the last message is the end of the stream. It has an offset, and retention never removes it. On a stream that has
    /// ended, an end without other messages gets the first one's result.
    pub closes: bool,
    pub messages: Messages,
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
