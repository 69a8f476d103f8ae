//! The status of a node, for operators, tests and transcripts.

use super::Role;
use crate::confchange::Conf;
use crate::fatal::Fatal;
use crate::progress::ProgressMap;
use crate::{Incarnation, Index, NodeId, Term};

/// A copy of a node's observable state, returned by [`Raft::status`](crate::Raft::status).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// This node.
    pub id: NodeId,
    /// The incarnation of its disk.
    pub incarnation: Incarnation,
    /// The node's term.
    pub term: Term,
    /// The candidate that it voted for in this term.
    pub vote: Option<NodeId>,
    /// The node's role.
    pub role: Role,
    /// The leader, if known.
    pub leader: Option<NodeId>,
    /// The target of the leadership transfer in progress.
    pub transferring_to: Option<NodeId>,
    /// The first index in the log.
    pub first_index: Index,
    /// The last index.
    pub last_index: Index,
    /// The term of the last entry.
    pub last_term: Term,
    /// The index up to which entries are durable on this node.
    pub stable: Index,
    /// The index up to which entries are committed.
    pub commit: Index,
    /// The index up to which entries were handed to the application.
    pub applying: Index,
    /// The index up to which the application has applied.
    pub applied: Index,
    /// The index of the newest snapshot, 0 if none.
    pub snapshot: Index,
    /// The active configuration.
    pub conf: Conf,
    /// Whether this leader has applied all membership changes in its log.
    pub conf_settled: bool,
    /// The replication progress of every member. Empty unless this node is the leader.
    pub progress: ProgressMap,
    /// On a leader, the payload bytes that are not applied.
    pub uncommitted_bytes: u64,
    /// The total size of the entries in the log, in bytes.
    pub log_bytes: u64,
    /// Proposals whose outcome has not been reported yet.
    pub proposals_pending: usize,
    /// Pending reads.
    pub reads_pending: usize,
    /// Records that are being written.
    pub records_pending: usize,
    /// Messages that wait for a record.
    pub messages_held: usize,
    /// The error that stopped the node, if any.
    pub fatal: Option<Fatal>,
}
