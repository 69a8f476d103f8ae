//! The messages between a node's shards and its storage thread, which runs the node's replica of the *partition* (the Raft group of all
//! durable channels). Shard 0 relays the messages to and from other nodes.
//!
//! The *control log* is the log of the cluster's other Raft group, which holds its membership. A `ticket` matches a response to its
//! request.

use serde::{Deserialize, Serialize};

use super::{
    Blob, ChannelKey, Leadership, Operation, QueueCounts, Request, Response, ShardAddr, TaskRecordTotals, Write,
};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Input {
    /// The first input, and repeated whenever it changes.
    View(View),
    /// A shard's request, which is dropped unless this node has that leadership.
    Request { from: ShardAddr, leadership: Leadership, request: Request },
    /// Another node's [`Output::Peer`]. These arrive in order, and are lost when either session ends.
    Peer { session: u64, message: Blob },
    /// The operator wants to continue from what this node can read. Without `discards_data`, that is refused if another member may
    /// have more. [`Output::Recovered`] follows.
    Recover { ticket: u64, discards_data: bool },
    /// A step of the backup with this ticket. It concerns only this node.
    Backup { ticket: u64, command: BackupCommand },
    /// Equivalent to a [`Request::Write`] for each of `writes`, in order.
    Writes { from: ShardAddr, leadership: Leadership, writes: Vec<Write> },
    /// This node's link to the node with this session has closed, or is back. None of that node's requests arrives in between.
    Link { session: u64, is_up: bool },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum BackupCommand {
    /// Replaces any earlier backup. [`BackupEvent::Started`] follows once the rows include every write that is confirmed now.
    Start,
    /// [`BackupEvent::Rows`] follows.
    Next,
    Cancel,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum BackupEvent {
    /// The rows are fixed. `bytes` is an estimate of their size, or `None` in a cluster without a partition.
    Started {
        bytes: Option<u64>,
    },
    /// An encoded list of keys and values.
    Rows {
        rows: Blob,
        is_last: bool,
    },
    Failed(BackupError),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum BackupError {
    /// Another backup is in progress.
    Busy,
    /// The node has no open replica, or has closed it since the start.
    NoReplica,
    /// No rows were requested for too long.
    Idle,
    /// The store needs the disk space that the backup keeps it from reusing.
    DiskLow,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Output {
    /// In order. One message for all of them wakes the shard only once.
    Responses { to: ShardAddr, leadership: Leadership, responses: Vec<Response> },
    /// For the partition on the node with this session.
    Peer { session: u64, message: Blob },
    /// This node has created the files of a new group. Shard 0 proposes the founding to the control log until [`View::founding`] has this
    /// or a later generation.
    Founded(Founding),
    /// Sent when the leadership or the health changes, and at most once a second for other changes.
    Status(Status),
    /// Why the recovery failed, if it did.
    Recovered { ticket: u64, result: Result<(), String> },
    /// For the operator's log.
    Log { is_warning: bool, message: String },
    /// A sync has failed. The process must end.
    Fatal(String),
    /// Sent every second, so its absence shows that the thread is blocked.
    Disk(DiskStatus),
    /// The node is ready: its replica is a voter, it needs none, or waiting longer would not help. It is sent once per node id.
    Ready { node: u64 },
    /// Like [`Output::Peer`], but it is small, may overtake those, and may be lost.
    UrgentPeer { session: u64, message: Blob },
    /// Why a message could not be decoded, and was dropped.
    Undecodable(String),
    /// The result of an [`Input::Backup`].
    Backup { ticket: u64, event: BackupEvent },
    /// The time on which the nodes agree, in milliseconds since 1970. Only the leader sends it, about once a second and after each step of
    /// the clock.
    Clock { leadership: Leadership, millis: u64 },
    /// Writes that an erasure needs. Shard 0 sends them to the leader as its own. They may be lost, and their results do not matter.
    Submit(Vec<(ChannelKey, Operation)>),
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct DiskStatus {
    /// `None` if the file system does not report it.
    pub free_bytes: Option<u64>,
    pub is_low: bool,
    /// The time that syncs have taken since the process started.
    pub sync_micros: u64,
    /// How many sets of files the node keeps that are not part of the current group.
    pub unused_stores: u64,
    /// All zero unless the node has an open replica.
    pub task_records: TaskRecordTotals,
    /// The replica's storage format, or 0 unless the node has an open one.
    pub format: u32,
    pub erasure: ErasureStatus,
}

/// When a node erases deleted data from its replica's files.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct ErasurePolicy {
    /// `WRS_ERASE_WITHIN`, unless that is off.
    pub period_ms: Option<u64>,
    /// The number of the operator's latest request to erase now, until it is finished.
    pub request: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct ErasureStatus {
    /// The time of the oldest deletion whose data may be in the files, in milliseconds since 1970.
    pub oldest_deletion: Option<u64>,
    /// Present while the replica is erasing.
    pub stage: Option<ErasureStage>,
    /// The last [`ErasurePolicy::request`] that it has finished.
    pub finished_request: Option<u64>,
    /// The deleted channels that a feed had yet to finish copying during the last pass.
    pub awaited_sources: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ErasureStage {
    /// The replica waits for the entries of the leader.
    CatchingUp,
    /// Hidden messages and deleted channels are losing their rows.
    Trimming,
    Rewriting {
        percent: u64,
    },
    WaitingForBackup,
    /// This leader is bringing another replica up to date, which needs the log.
    WaitingForReplica,
    /// The disk has no room for one more table.
    WaitingForSpace,
}

/// The start of a Raft group, as recorded in the control log. The first of each generation wins.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Founding {
    /// From 1. Each recovery adds one.
    pub generation: u64,
    /// The random id of the group.
    pub group: u64,
    pub node: u64,
    /// A random number that distinguishes the founder's files from any earlier ones on that node.
    pub incarnation: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Member {
    pub node: u64,
    /// `None` while it is not live.
    pub session: Option<u64>,
    /// Whether it is shutting down.
    pub is_stopping: bool,
    /// Whether it is being removed from the cluster. That waits until the leader's [`Status::replicas`] no longer lists it.
    pub is_leaving: bool,
}

/// What the control plane knows.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct View {
    pub node: u64,
    pub session: u64,
    /// Whether this node has a lease and is not shutting down. Otherwise a leader hands over, if it can.
    pub is_serving: bool,
    pub members: Vec<Member>,
    pub founding: Option<Founding>,
    /// `WRS_MAX_STORAGE` in bytes.
    pub bytes_max: u64,
    pub erasure: ErasurePolicy,
    /// The time at which it was sent, in milliseconds since 1970.
    pub millis: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub enum Health {
    /// The node has no replica.
    #[default]
    Absent,
    /// The replica's files are being checked, or are being copied from the leader.
    Opening,
    Ready,
    OutOfSpace,
    Damaged,
    /// The files cannot be opened or written for another reason than space, such as their owner.
    Inaccessible,
}

/// A member of the Raft group.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Replica {
    pub node: u64,
    /// Whether it counts towards a majority now. A voter that is down or far behind does not.
    pub is_voter: bool,
    /// How many log entries it lacks. Only the leader knows.
    pub lag: u64,
}

/// The state of one node's part of the partition. A leader sends it to all nodes, so its encoding must not change.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Status {
    pub health: Health,
    /// Present while this node is the leader and accepts requests. Once it has ended, the same value never returns.
    pub leadership: Option<Leadership>,
    pub replicas: Vec<Replica>,
    /// The stored keys and values, which `WRS_MAX_STORAGE` limits.
    pub bytes: u64,
    /// The tasks of all queues.
    pub tasks: QueueCounts,
    /// Since the process started.
    pub syncs: u64,
    /// How many channels have data.
    pub channels: u64,
}
