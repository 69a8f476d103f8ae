//! The *partition*, the Raft group that stores durable channels and work queues on disk: its record in the catalogue, its state, and
//! requests to it. A *founding* records the creation of that group. Each recovery founds it again, as a new *generation*.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use wrs_storage::protocol::{
    Cursor, Founding, GroupList, GroupQuery, Health, LastRun, Leadership, Lease, ListPosition, Operation, QueueStats,
    Refusal, RunOffer, ScheduleChange, ScheduleDefinition, SchedulePosition, ScheduleQuery, Size, Status,
    StoredSchedule, TakeDetails, Task, TaskInfo, TaskList, Written,
};

use super::members::Members;
use crate::base::error_code::ErrorCode;
use crate::base::id::{ChannelId, NodeId, NodeSession};
use crate::base::shared_map::SharedSet;

/// How many replicas the partition has in a cluster that is large enough.
pub(crate) const REPLICAS: usize = 3;

/// A change of the [`StorageState`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum StorageCommand {
    /// Records a Raft group, if it is the first of the next generation.
    Found(Founding),
    /// The partition has deleted the data with these keys.
    Purged(Vec<u64>),
    /// Earlier releases logged this and the following commands to keep out the nodes that could not read the partition's log. They
    /// change no state, and are only decoded.
    LeaseKeyOffered,
    Version8Used,
    Version9Used,
    Version10Used,
    Version11Used,
    Version12Used,
    /// The partition has storage format 7. This keeps out the nodes that cannot read it.
    Format7Used,
    /// The same for storage format 8.
    Format8Used,
    /// The same for storage format 9.
    Format9Used,
    /// Replaces the state with a snapshot's. It is never in the log.
    Replace(StorageState),
}

/// The replicated record of the partition.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct StorageState {
    pub(crate) founding: Option<Founding>,
    /// The keys of deleted channels whose data the partition may still have. No other data is ever deleted.
    pub(crate) tombstones: SharedSet<u64>,
    /// Whether the partition has storage format 7, and so may have stored schedules.
    pub(crate) has_format_7: bool,
    pub(crate) has_format_8: bool,
    pub(crate) has_format_9: bool,
}

impl StorageState {
    pub(crate) fn is_in_use(&self) -> bool {
        self.founding.is_some() || !self.tombstones.is_empty()
    }

    /// The current generation, or 0 before the first founding.
    pub(crate) fn generation(&self) -> u64 {
        self.founding.map_or(0, |founding| founding.generation)
    }

    pub(crate) fn apply(&mut self, command: &StorageCommand) {
        match command {
            // A restored backup of the control log can be several generations behind the partition's files.
            StorageCommand::Found(founding) if founding.generation > self.generation() => {
                self.founding = Some(*founding)
            }
            StorageCommand::Found(_)
            | StorageCommand::LeaseKeyOffered
            | StorageCommand::Version8Used
            | StorageCommand::Version9Used
            | StorageCommand::Version10Used
            | StorageCommand::Version11Used
            | StorageCommand::Version12Used => {}
            StorageCommand::Format7Used => self.has_format_7 = true,
            StorageCommand::Format8Used => self.has_format_8 = true,
            StorageCommand::Format9Used => self.has_format_9 = true,
            StorageCommand::Purged(keys) => {
                for key in keys {
                    self.tombstones.remove(key);
                }
            }
            StorageCommand::Replace(state) => self.clone_from(state),
        }
    }
}

/// What a node knows about the running partition.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub(crate) struct Overview {
    /// The state of this node's part.
    pub(crate) local: Status,
    /// The latest report of a leader. Its `leadership` is `None` once that has ended.
    pub(crate) leader: Status,
    /// Whether this node's storage thread is blocked.
    pub(crate) is_stalled: bool,
}

/// A member of the partition.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplicaState {
    pub(crate) node: NodeId,
    pub(crate) is_live: bool,
    /// Whether it counts towards a majority now.
    pub(crate) is_voter: bool,
    pub(crate) lag: u64,
}

impl Overview {
    /// The leader, if its node is live.
    pub(crate) fn leadership(&self, members: &Members) -> Option<Leadership> {
        self.leader.leadership.filter(|leadership| members.node_of(NodeSession(leadership.session)).is_some())
    }

    /// The leader's report. Without a leader, this node's own is the only one after a restart.
    pub(crate) fn group_status(&self) -> &Status {
        if self.leader.replicas.is_empty() { &self.local } else { &self.leader }
    }

    /// Whether the partition may hold data although the catalogue has no channel: stored schedules, or channels that the catalogue has
    /// lost. The data of deleted channels does not count, but its size cannot be told from that of schedules until it is purged.
    pub(crate) fn may_outlive_channels(&self, storage: &StorageState) -> bool {
        let has_report = !self.leader.replicas.is_empty();
        let has_orphans = self.leader.channels > storage.tombstones.len() as u64;
        storage.founding.is_some() && (has_orphans || storage.has_format_7 && (!has_report || self.leader.bytes > 0))
    }

    /// A replica on a node that is not live does not vote, whatever the last leader has reported.
    pub(crate) fn replicas(&self, members: &Members) -> impl Iterator<Item = ReplicaState> {
        self.group_status().replicas.iter().map(move |replica| {
            let node = NodeId(replica.node);
            let is_live = members.get(node).is_some_and(|member| member.session.is_some());
            ReplicaState { node, is_live, is_voter: replica.is_voter && is_live, lag: replica.lag }
        })
    }

    /// Whether this node's replica has a fault that an operator must fix.
    pub(crate) fn is_faulty(&self) -> bool {
        self.is_stalled || self.has_unusable_replica()
    }

    pub(crate) fn has_unusable_replica(&self) -> bool {
        matches!(self.local.health, Health::OutOfSpace | Health::Damaged | Health::Inaccessible)
    }
}

/// A request about a durable channel. Exactly one [`StorageResponse`] follows.
#[derive(Clone, Debug)]
pub(crate) enum StorageRequest {
    /// Leases up to `limit` tasks. One that `waits` gets its response when a task is ready, or when it is cancelled.
    Take {
        limit: u32,
        lease_ms: Option<u64>,
        waits: bool,
        /// It acknowledges these first, with the same sync, and cannot wait. [`StorageResponse::Acked`] follows.
        acks: Option<Vec<Lease>>,
        details: TakeDetails,
    },
    Write(Operation),
    /// Does a step of cancelling a group, unless a cancellation with this idempotency key has finished. Every node must support that.
    CancelOnce {
        group: String,
        key: u128,
        progress: Option<wrs_storage::protocol::Cancellation>,
    },
    /// Pauses a group, or else the whole queue. Without a duration, that lasts until it is resumed.
    Pause {
        group: Option<String>,
        duration_ms: Option<u64>,
    },
    /// Offers a run of the schedule that has this group. `frame` is its task.
    Offer {
        offer: RunOffer,
        /// The time on which the nodes agree.
        time: u64,
        /// Present if the schedule is a stored one.
        revision: Option<u64>,
        group: String,
        frame: Bytes,
    },
    ListTasks {
        list: TaskList,
        group: Option<String>,
        after: Option<ListPosition>,
        limit: u32,
    },
    /// [`StorageResponse::Listed`] follows, without a task if it is gone.
    GetTask {
        task: Cursor,
        /// Whether it also finds the record of a finished task.
        finds_record: bool,
    },
    DescribeQueue,
    Groups(GroupQuery),
    /// Gives the partition the channel's current settings.
    Configure,
    /// Asks what these durable channels store.
    Sizes(Vec<ChannelId>),
}

impl StorageRequest {
    /// Returns a request for tasks that has no acks.
    pub(crate) fn take(limit: u32, lease_ms: Option<u64>, waits: bool, worker: Option<String>) -> Self {
        StorageRequest::Take {
            limit,
            lease_ms,
            waits,
            acks: None,
            details: TakeDetails { worker, results: Vec::new() },
        }
    }
}

/// A request about schedules, which outlive their queues. Exactly one [`StorageResponse`] follows.
#[derive(Debug)]
pub(crate) enum ScheduleRequest {
    /// Asks for the last runs of the schedules that have these queues and groups.
    LastRuns(Vec<(ChannelId, String)>),
    Query(ScheduleQuery),
    /// Creates or replaces a schedule that adds its runs to this queue.
    Put(ChannelId, ScheduleDefinition),
    Change(ScheduleChange),
}

#[derive(Debug)]
pub(crate) enum StorageResponse {
    Tasks(Vec<Task>),
    Acked { acks: Vec<Result<(), Refusal>>, tasks: Vec<Task> },
    LastRuns(Vec<LastRun>),
    Schedules { schedules: Vec<StoredSchedule>, next: Option<SchedulePosition> },
    Written(Written),
    Listed { tasks: Vec<TaskInfo>, next: Option<ListPosition> },
    Queue(QueueStats),
    Groups(GroupList),
    Sizes(Vec<Size>),
    Failed(StorageError),
}

/// Why a request has failed. It had no effect, unless it is unconfirmed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum StorageError {
    Refused(Refusal),
    /// The partition has no leader that responds.
    Unavailable,
    /// The messages exceed [`APPEND_BYTES_MAX`](wrs_storage::protocol::APPEND_BYTES_MAX).
    TooLargeToReplicate,
    /// The engine of the shared channels is unreachable, or refuses the call.
    EngineUnavailable,
    /// The request needs this relay's lease, and the recheck that follows a new one. The engine may be healthy.
    RelayWithoutLease,
    /// The engine is reachable, but too many of this relay's requests wait for it.
    RelayOverloaded,
    /// The engine has reached its `maxmemory`.
    EngineFull,
    /// The engine is nearly full, and the publisher's account has used its share of the rest.
    EngineShareUsed,
    /// The engine, or a history that has since moved to the disk, may have stored the messages.
    Unconfirmed,
}

impl StorageError {
    /// The machine-readable error code.
    pub(crate) fn code(self) -> ErrorCode {
        match self {
            StorageError::Unavailable
            | StorageError::EngineUnavailable
            | StorageError::RelayWithoutLease
            | StorageError::RelayOverloaded => ErrorCode::StorageUnavailable,
            StorageError::EngineFull | StorageError::EngineShareUsed => ErrorCode::StorageFull,
            StorageError::Unconfirmed => ErrorCode::NotConfirmed,
            StorageError::TooLargeToReplicate => ErrorCode::TooLarge,
            StorageError::Refused(Refusal::Closed) => ErrorCode::Closed,
            StorageError::Refused(Refusal::QueueFull) => ErrorCode::QueueFull,
            StorageError::Refused(Refusal::TaskGroupFull | Refusal::TaskGroupsFull(_)) => ErrorCode::GroupFull,
            StorageError::Refused(Refusal::ScheduleName) => ErrorCode::Forbidden,
            StorageError::Refused(Refusal::TooManySchedules) => ErrorCode::TooManySchedules,
            StorageError::Refused(Refusal::TooManyPausedGroups) => ErrorCode::TooManyPausedGroups,
            StorageError::Refused(Refusal::NoGroup) => ErrorCode::Malformed,
            StorageError::Refused(Refusal::StorageFull | Refusal::GroupFull) => ErrorCode::StorageFull,
            StorageError::Refused(Refusal::TooLarge) => ErrorCode::TaskTooLarge,
            StorageError::Refused(Refusal::LeaseLost) => ErrorCode::LeaseLost,
            StorageError::Refused(Refusal::Foreign) => ErrorCode::UnknownTask,
            StorageError::Refused(Refusal::NotDead) => ErrorCode::NotDead,
            StorageError::Refused(Refusal::NotWaiting) => ErrorCode::NotWaiting,
            StorageError::Refused(Refusal::NoTask) => ErrorCode::NoTask,
            StorageError::Refused(Refusal::Deleted) => ErrorCode::NoChannel,
            // The broker handles these itself, so no client gets them.
            StorageError::Refused(Refusal::NotEmpty | Refusal::KeyUsed) => ErrorCode::Conflict,
            StorageError::Refused(Refusal::OutcomeUnknown) => ErrorCode::OutcomeUnknown,
        }
    }

    /// The human-readable error message.
    pub(crate) fn reason(self) -> &'static str {
        match self {
            StorageError::Unavailable => {
                "durable channels are unavailable, and nothing was written; GET /cluster shows the state of the storage"
            }
            StorageError::TooLargeToReplicate => {
                "a durable channel accepts at most 63 MiB in one message or batch; nothing was written"
            }
            StorageError::EngineUnavailable => "shared channels are unavailable (WRS_ENGINE), and nothing was written",
            StorageError::RelayWithoutLease => {
                "this relay has no lease, after a stall or an outage of the engine, or is rechecking its subscriptions for a new one; nothing was written"
            }
            StorageError::RelayOverloaded => {
                "too many requests for shared channels are waiting on this relay; nothing was written"
            }
            StorageError::EngineFull => {
                "the engine of the shared channels has reached its maxmemory; nothing was written"
            }
            StorageError::EngineShareUsed => {
                "the engine is near its maxmemory, and this user or address has used its share; nothing was written"
            }
            StorageError::Unconfirmed => {
                "the store did not confirm the messages, which may or may not have been published"
            }
            StorageError::Refused(Refusal::Closed) => "the stream is closed",
            StorageError::Refused(Refusal::QueueFull) => {
                "the queue has reached its \"size\" or \"bytes\", which dead letters count towards; nothing was added"
            }
            StorageError::Refused(Refusal::TaskGroupFull | Refusal::TaskGroupsFull(_)) => {
                "the group has reached the queue's \"groupSize\" or its share of \"bytes\", which dead letters count towards; nothing was added"
            }
            StorageError::Refused(Refusal::ScheduleName) => {
                "the name or the group of a schedule requires the API token, or the queue's own token"
            }
            StorageError::Refused(Refusal::TooManySchedules) => {
                "there are 100,000 stored schedules, which is the limit"
            }
            StorageError::Refused(Refusal::TooManyPausedGroups) => {
                "the queue has 10,000 paused groups, which is the limit; nothing was changed"
            }
            StorageError::Refused(Refusal::NoGroup) => {
                "the task has no group to pause, and is still leased; release it without \"pause\", or pause the whole queue"
            }
            StorageError::Refused(Refusal::StorageFull) => {
                "the storage has reached WRS_MAX_STORAGE, or its disk is nearly full; nothing was written"
            }
            StorageError::Refused(Refusal::GroupFull) => {
                "the namespace has reached its \"maxStorage\"; nothing was written"
            }
            StorageError::Refused(Refusal::TooLarge) => "the task is larger than the queue's \"bytes\"",
            StorageError::Refused(Refusal::LeaseLost) => "the lease has ended, and another worker may have the task",
            StorageError::Refused(Refusal::Foreign) => {
                "the lease, cursor or \"asOf\" does not belong to this channel, or is from before a recovery; list the tasks to get their cursors"
            }
            StorageError::Refused(Refusal::NotDead) => "the task is not a dead letter",
            StorageError::Refused(Refusal::NotWaiting) => {
                "the task is already running, or is a dead letter that must be retried"
            }
            StorageError::Refused(Refusal::NoTask) => "the task does not exist, or is already finished",
            StorageError::Refused(Refusal::Deleted) => "the channel was deleted",
            StorageError::Refused(Refusal::NotEmpty) => "the channel has had messages",
            StorageError::Refused(Refusal::KeyUsed) => "the batch has a message that is already stored",
            StorageError::Refused(Refusal::OutcomeUnknown) => {
                "the channel no longer knows whether an earlier attempt with this key was stored, so this one was not"
            }
        }
    }
}
