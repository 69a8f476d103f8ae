//! Messages between shards, on one node or across nodes.
//!
//! The core sends and receives one type, `Message`. Within a node it is a value, which a host moves in an opaque
//! `PeerMessage`. It is encoded only for a link, with the tags in `table`. [`LinkMessage`], which can cross nodes, and `NodeCommand`, which
//! cannot, are two of its variants.
//!
//! A shard that plays both roles sends the same messages to itself, so behaviour does not depend on the number of
//! shards or nodes. Messages between nodes pass through shard 0 of each node, which has the links.
//!
//! Messages from one shard to another arrive in order. Those with client data count against a flow control window
//! ([`LinkMessage::data`]). The others are bounded by the number of connections that await their responses.
//!
//! Senders split every list at [`LIST_MAX`], which any message can carry. A message that its receiver would refuse is not encoded,
//! and is logged as `message-unsendable`.

pub(crate) mod bridge;
pub(crate) mod catalogue;
mod codec;
pub(crate) mod directory;
pub(crate) mod engine;
pub(crate) mod ephemeral;
pub(crate) mod feeds;
pub(crate) mod field;
#[cfg(feature = "instrumented")]
pub(crate) mod fuzzing;
mod history;
mod history_codec;
pub(crate) mod keys;
#[cfg(test)]
mod limit_tests;
mod link_message;
#[cfg(test)]
mod link_tests;
mod macros;
mod message;
pub(crate) mod multicast;
mod node_command;
pub(crate) mod operator;
mod parts;
pub(crate) mod positions;
pub(crate) mod presence;
pub(crate) mod records;
pub(crate) mod relay;
pub(crate) mod rights;
pub(crate) mod rows;
pub(crate) mod storage;
pub(crate) mod summary;
mod table;
pub(crate) mod watch;
mod webhooks;
pub(crate) mod wildcards;

use crate::base::id::{NodeSession, ShardId};

pub(crate) use field::LIST_MAX;
pub(crate) use history::HistoryNotice;
pub(crate) use message::Message;
pub use message::PeerMessage;
pub(crate) use table::{Broadcast, Unicast};
pub(crate) use webhooks::WebhookWait;

pub(crate) use history::{
    Key, Live, LogChunk, LogReport, Page, PageBatch, PageRequest, Put, ReplicatedBatch, SeenAt, Wanted,
};
pub use link_message::LinkMessage;
pub(crate) use link_message::{Address, Payload};
pub(crate) use node_command::{CrowdWork, NodeCommand, RateUse, RoomFor};
pub(crate) use parts::{
    Activity, AssignedBatch, AssignedMessage, AssignmentResult, AssignmentRule, Assignments, Count, LINK_LIST_MAX,
    Ledger, Step, SubscriptionRequest,
};
pub(crate) use webhooks::{HookState, REASON_BYTES_MAX, WebhookOffset};

/// The source or destination of a message: a sibling shard, or shard 0 of another node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) enum PeerId {
    /// A shard of this node.
    Shard(ShardId),
    /// Another node, identified by its current session.
    Node(NodeSession),
}

/// A request id, unique on the requesting shard. Exactly one response repeats it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct Ticket(pub u64);
