//! Operator requests to the cluster and their results.
//!
//! [`api`](crate::api) maps these types to HTTP and the control plane executes them, so neither depends on the other.

use std::fmt;

use serde::Serialize;

use crate::base::id::NodeId;
use crate::settings::NodeAddress;

/// A request to the control plane.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Operation {
    /// Returns the cluster's status.
    View,
    /// Joins the cluster of another node.
    Join {
        /// The other node's address.
        address: NodeAddress,
        /// Whether this node may discard its channels or leave its current cluster.
        force: bool,
    },
    /// Removes a node.
    Remove(NodeId),
    /// Recovers the cluster without its lost nodes.
    Recover,
}

/// This node's view of the cluster, and the result of the operation, if any.
#[derive(Clone, Debug)]
pub(crate) struct Standing {
    /// The body of `GET /cluster`.
    pub view: ClusterView,
    /// Why the node is not ready, if it is not.
    pub not_ready: Option<String>,
    /// A description of the completed operation.
    pub done: String,
}

/// The body of `GET /cluster`.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize)]
pub(crate) struct ClusterView {
    /// This node's id.
    pub id: String,
    /// The cluster's id, once the node is in one.
    pub cluster: Option<String>,
    /// This node's role.
    pub role: &'static str,
    /// The current Raft term.
    pub term: u64,
    /// The leader's id, if one is known.
    pub leader: Option<String>,
    /// The number of changes to the set of live nodes.
    pub epoch: u64,
    /// The highest log index known to be committed.
    pub committed: u64,
    /// The highest log index that this node has applied.
    pub applied: u64,
    /// Whether the node accepts traffic.
    pub ready: bool,
    /// This node's disk problem, if any. Changes fail with 503 on this node until it is resolved.
    pub disk: Option<String>,
    /// Why the node is not ready, and how to fix it.
    pub reason: Option<String>,
    /// The protocol version of the log, which is the newest that all members support.
    pub version: u8,
    /// The address of a node in another cluster that is not merged with this one, because both have channels.
    pub apart: Option<String>,
    /// All members.
    pub nodes: Vec<NodeView>,
    /// This node's links to other nodes.
    pub links: Vec<LinkView>,
}

/// A member of the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub(crate) struct NodeView {
    /// The node's id.
    pub id: String,
    /// The node's advertised address, or `None` if it has no cluster port.
    pub address: Option<String>,
    /// The node's Raft role.
    pub role: &'static str,
    /// Whether it is live.
    pub live: bool,
    /// The newest cluster protocol version that it supports.
    pub version: u8,
    /// The highest log index it has applied. Known only to the leader and to the node itself.
    pub applied: Option<u64>,
}

/// A link to another node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct LinkView {
    /// The other node's id.
    pub node: String,
    /// The remote address, while the link is up.
    pub address: Option<String>,
    /// Whether the link is up.
    pub up: bool,
    /// The link's uptime in seconds.
    pub seconds: Option<u64>,
    /// The round-trip time in microseconds.
    pub round_trip_us: Option<u64>,
    /// Bytes of client messages that the other node has not acknowledged.
    pub unacknowledged: u64,
}

/// A completed operation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Done {
    /// This node has joined the cluster.
    Joined,
    /// The node was removed.
    Removed,
    /// The cluster continues from this node's state. Changes stored only on the missing nodes are lost.
    Recovered {
        /// The voters that are missing.
        missing: Vec<NodeId>,
    },
}

impl fmt::Display for Done {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Done::Joined => f.write_str("Success: this node has joined the cluster."),
            Done::Removed => f.write_str("Success: the node was removed."),
            Done::Recovered { missing } => {
                f.write_str("Success: the cluster was recovered. Changes stored only on these nodes are lost:")?;
                missing.iter().try_for_each(|node| write!(f, " {node}"))
            }
        }
    }
}

/// Why an operation failed, with the HTTP status.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Refused {
    /// This node would lose its channels, revocations or stored schedules (409).
    WouldLoseChannels,
    /// This node would leave another cluster (409).
    WouldLeaveCluster,
    /// This node has an API token and no cluster secret (409).
    NoClusterSecret,
    /// Another such request is in progress (409).
    Busy,
    /// No cluster node responds at the address (502).
    Unreachable(String),
    /// The other node rejected the request (502).
    NotAccepted(JoinRefusal),
    /// The operation timed out (504).
    TimedOut,
    /// This node has joined the cluster but is not serving yet (504).
    NotServing,
    /// The member does not exist (404).
    NoSuchNode,
    /// This node is the only member of its cluster (409).
    Alone,
    /// The cluster has a leader and needs no recovery (409).
    HasLeader,
    /// The cluster has no leader (503).
    NoLeader,
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refused::WouldLoseChannels => f.write_str(
                "this node would lose its channels, revocations or stored schedules; use force to join anyway",
            ),
            Refused::WouldLeaveCluster => {
                f.write_str("this node would leave its current cluster; use force to join anyway")
            }
            Refused::NoClusterSecret => f.write_str(crate::settings::NEEDS_CLUSTER_SECRET),
            Refused::Busy => f.write_str("another join request is in progress"),
            Refused::Unreachable(why) => write!(f, "the address is unreachable: {why}"),
            Refused::NotAccepted(why) => write!(f, "the other node refused: {why}"),
            Refused::TimedOut => f.write_str("it timed out; check GET /cluster before you retry"),
            Refused::NotServing => {
                f.write_str("this node has joined the cluster but is not ready yet; wait for /readyz")
            }
            Refused::NoSuchNode => f.write_str("the node was not found"),
            Refused::Alone => f.write_str("the only node of a cluster cannot be removed"),
            Refused::HasLeader => f.write_str("the cluster has a leader and needs no recovery"),
            Refused::NoLeader => f.write_str("the cluster has no leader; retry later"),
        }
    }
}

/// A problem with the disk that holds the data directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DiskTrouble {
    /// The disk is full.
    Full,
    /// The disk rejects writes.
    Refuses,
    /// The disk is not responding.
    Silent,
}

impl fmt::Display for DiskTrouble {
    /// Completes a sentence that starts with "the disk".
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            DiskTrouble::Full => "is full",
            DiskTrouble::Refuses => "rejects writes",
            DiskTrouble::Silent => "is not responding",
        })
    }
}

/// Why a node may not join a cluster. This is reported to the operator who requested the join.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JoinRefusal {
    /// The node's `WRS_ID_LENGTH` differs from the cluster's.
    IdLength,
    /// The node has no protocol version in common with the cluster.
    Version,
    /// Without `WRS_CLUSTER_SECRET` only loopback addresses may join.
    NotLoopback,
    /// The contacted node is not in a cluster yet. Retry later.
    NoCluster,
    /// The cluster has no leader. Retry later.
    NoLeader,
    /// The cluster has reached its maximum size.
    Full,
}

impl fmt::Display for JoinRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            JoinRefusal::IdLength => "its WRS_ID_LENGTH is different",
            JoinRefusal::Version => {
                "its protocol version is incompatible, or it has durable channels and this node has no WRS_DATA_DIR"
            }
            JoinRefusal::NotLoopback => "only loopback addresses can join unless WRS_CLUSTER_SECRET is set",
            JoinRefusal::NoCluster => "it is not in a cluster yet",
            JoinRefusal::NoLeader => "its cluster has no leader",
            JoinRefusal::Full => "its cluster has reached the maximum number of nodes",
        })
    }
}
