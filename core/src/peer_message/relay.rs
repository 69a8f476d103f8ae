//! The requests that relays send each other through the engine, and their responses. They are encoded as JSON, and use names
//! because channel ids differ between relays. A relay logs and drops what it cannot decode.

use serde::{Deserialize, Serialize};

use super::operator::{Failure, Operation};
use super::rights::RecheckCounts;
use crate::base::id::{FIRST_SHARD, NodeSession, ShardId};

/// Names a request among those of all relays.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct RequestId {
    pub(crate) from: NodeSession,
    pub(crate) number: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum RelayRequest {
    Recheck {
        user: Option<String>,
        channel: Option<String>,
    },
    /// An operation on one client of this shard.
    Connection {
        shard: u16,
        operation: Operation,
    },
    /// The history of a shared channel was erased, so the node deletes its entry.
    Delete {
        channel: String,
    },
    /// The node responds once its catalogue has this revision of a channel's definition.
    Definition {
        channel: String,
        revision: u64,
    },
}

impl RelayRequest {
    /// The shard that performs it, if the node has that one.
    pub(crate) fn shard(&self) -> ShardId {
        if let RelayRequest::Connection { shard, .. } = self { ShardId(*shard) } else { FIRST_SHARD }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum RelayResponse {
    Done,
    /// The node does not have what the request is about.
    Absent,
    /// The node cannot perform the request now.
    Refused,
    Rechecked(RecheckCounts),
    Failed(Failure),
    /// The account has too many requests waiting. Only the sender's own node responds with this.
    TooMany,
}

/// The nodes that a request is for.
#[derive(Clone, Debug)]
pub(crate) enum Recipients {
    /// Every node with a lease, including the sender unless it is listed here.
    AllExcept(Vec<NodeSession>),
    One(NodeSession),
}

/// The responses of all recipients that are still alive, or `None` if one has not responded in time.
pub(crate) type Responses = Option<Vec<RelayResponse>>;
