//! What operators may ask of the cluster, and what they are told.
//!
//! These are words alone: [`rest`](crate::rest) makes requests and answers of them, the control plane does what they say. So
//! neither has to know the other.

use std::fmt;

use serde::Serialize;

use crate::base::id::NodeId;
use crate::config::NodeAddress;

/// What is asked of the control plane.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Operation {
    /// How does the cluster stand?
    View,
    /// Join the cluster of whoever is at this address, whatever is lost by that if forced.
    Join {
        /// The address.
        address: NodeAddress,
        /// Whether this node's channels, or its cluster, may be given up.
        force: bool,
    },
    /// Remove a node.
    Remove(NodeId),
    /// Go on without those that are lost.
    Recover,
}

/// How the cluster stands, as this node sees it; and what was done, if anything was.
#[derive(Debug)]
pub struct Standing {
    /// What `GET /cluster` shows.
    pub view: ClusterView,
    /// Why the node takes no traffic, if it takes none.
    pub not_ready: Option<String>,
    /// What was done.
    pub done: String,
}

/// The cluster as `GET /cluster` shows it.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize)]
pub struct ClusterView {
    /// This node's id.
    pub id: String,
    /// The cluster's id, once the node is in one.
    pub cluster: Option<String>,
    /// This node's role.
    pub role: &'static str,
    /// The term of its leader.
    pub term: u64,
    /// The leader's id, if one is known.
    pub leader: Option<String>,
    /// Counts the changes of the set of live nodes.
    pub epoch: u64,
    /// Up to where the log is known to be agreed on.
    pub committed: u64,
    /// Up to where this node has applied it.
    pub applied: u64,
    /// Whether the node takes traffic.
    pub ready: bool,
    /// What is wrong with this node's disk, if anything is: until that is over, changes get 503 here.
    pub disk: Option<String>,
    /// Why it takes none, and what helps.
    pub reason: Option<String>,
    /// The version of the protocol that the log is written in: the newest that all members speak.
    pub version: u8,
    /// Where a node of another cluster is that holds channels, as this one does, so that the two stay apart.
    pub apart: Option<String>,
    /// All members.
    pub nodes: Vec<NodeView>,
    /// This node's links to others.
    pub links: Vec<LinkView>,
}

/// A member of the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct NodeView {
    /// Its id.
    pub id: String,
    /// Where the others dial it, if it has said so.
    pub address: Option<String>,
    /// Its role.
    pub role: &'static str,
    /// Whether it counts as live.
    pub live: bool,
    /// The newest version of the cluster's protocol that it speaks.
    pub version: u8,
    /// Up to where it has applied the log; known to the leader, and to a node of itself.
    pub applied: Option<u64>,
}

/// A link to another node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct LinkView {
    /// The other node's id.
    pub node: String,
    /// The other end, while the link is up.
    pub address: Option<String>,
    /// Whether it is up.
    pub up: bool,
    /// For how many seconds it has been.
    pub seconds: Option<u64>,
    /// How long an answer takes, in microseconds.
    pub round_trip_us: Option<u64>,
    /// Bytes of clients' messages that the other node is not known to have.
    pub unacknowledged: u64,
}

/// What an operator asked for is done.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Done {
    /// This node is a member of that cluster.
    Joined,
    /// That node is a member no more.
    Removed,
    /// The cluster goes on from this node's state; what only these nodes knew is lost.
    Recovered {
        /// The voters that are not there.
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

/// Why what an operator asked for is not done.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Refused {
    /// This node would lose its channels; 409.
    WouldLoseChannels,
    /// This node would leave another cluster; 409.
    WouldLeaveCluster,
    /// Another such request is under way; 409.
    Busy,
    /// Nobody, or nobody of a cluster, answers there; 502.
    Unreachable(String),
    /// It answers, and refuses; 502.
    NotAccepted(JoinRefusal),
    /// It was not done in time; 504.
    TimedOut,
    /// This node is a member of that cluster, and does not serve there yet; 504.
    NotServing,
    /// There is no such member; 404.
    NoSuchNode,
    /// This node is the only one of its cluster; 409.
    Alone,
    /// There is nothing to recover: the cluster has a leader; 409.
    HasLeader,
    /// The cluster has no leader now; 503.
    NoLeader,
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refused::WouldLoseChannels => f.write_str("this node would lose its channels; use force to join anyway"),
            Refused::WouldLeaveCluster => {
                f.write_str("this node would leave its current cluster; use force to join anyway")
            }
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

/// What is wrong with the disk that the data directory is on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskTrouble {
    /// There is no room on it.
    Full,
    /// It refuses what it is given.
    Refuses,
    /// It does not answer.
    Silent,
}

impl fmt::Display for DiskTrouble {
    /// What follows on "the disk".
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            DiskTrouble::Full => "is full",
            DiskTrouble::Refuses => "rejects writes",
            DiskTrouble::Silent => "is not responding",
        })
    }
}

/// Why a node may not join a cluster. Whoever asked for it is told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinRefusal {
    /// Its `WRS_ID_LENGTH` is another.
    IdLength,
    /// It speaks no version that the cluster speaks.
    Version,
    /// Without `WRS_CLUSTER_SECRET` only loopback addresses may join.
    NotLoopback,
    /// The node that was asked is in no cluster yet; ask again.
    NoCluster,
    /// The cluster has no leader now; ask again.
    NoLeader,
    /// The cluster has as many nodes as it may.
    Full,
}

impl fmt::Display for JoinRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            JoinRefusal::IdLength => "its WRS_ID_LENGTH is different",
            JoinRefusal::Version => "its protocol version is incompatible",
            JoinRefusal::NotLoopback => "only loopback addresses can join unless WRS_CLUSTER_SECRET is set",
            JoinRefusal::NoCluster => "it is not in a cluster yet",
            JoinRefusal::NoLeader => "its cluster has no leader",
            JoinRefusal::Full => "its cluster has reached the maximum number of nodes",
        })
    }
}
