//! Messages to and from a channel's *directory*, the shard of each node that knows where the channel has subscribers.
//!
//! That knowledge is the channel's *route*. A shard without subscribers has no route, so the directory *relays* what it publishes.

use bytes::Bytes;

use super::ephemeral::EphemeralBroadcast;
use super::field::{QUEUE_OVERHEAD, Tagged, struct_fields};
use crate::base::id::{ChannelId, ClientId, ShardId};
use crate::base::time::Time;

/// Where a channel has subscribers, as seen from one shard.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(crate) struct Route {
    /// The other shards of this node that have some.
    pub(crate) shards: Vec<ShardId>,
    /// Whether other nodes have some.
    pub(crate) has_remote: bool,
}

impl Route {
    pub(crate) fn is_empty(&self) -> bool {
        self.shards.is_empty() && !self.has_remote
    }
}

/// A change of a [`Route`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Change {
    /// Whether this shard has subscribers now.
    Shard(ShardId, bool),
    /// Whether other nodes have subscribers now.
    Remote(bool),
}

impl Change {
    /// Whether it adds a destination. The directory waits until such a change is acknowledged.
    pub(crate) fn is_addition(self) -> bool {
        matches!(self, Change::Shard(_, true) | Change::Remote(true))
    }
}

/// What an indirect publish contains, and who receives it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum IndirectPayload {
    /// Frames for all subscribers.
    Frames(Bytes),
    /// Frames that the sender has already delivered to its own subscribers.
    FramesForOthers(Bytes),
    Broadcast(EphemeralBroadcast),
}

/// A message that a shard without a route publishes through the directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct IndirectPublish {
    pub(crate) channel: ChannelId,
    pub(crate) from: ClientId,
    pub(crate) payload: IndirectPayload,
}

impl IndirectPublish {
    /// The message's cost in a flow control window: the payload and a fixed queue overhead.
    pub(crate) fn weight(&self) -> usize {
        match &self.payload {
            IndirectPayload::Frames(frames) | IndirectPayload::FramesForOthers(frames) => QUEUE_OVERHEAD + frames.len(),
            IndirectPayload::Broadcast(message) => message.weight(),
        }
    }
}

/// What one node reports about one channel.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Usage {
    pub(crate) channel: ChannelId,
    /// The node's subscribers, if their number has changed.
    pub(crate) clients: Option<u64>,
    /// The last use in nanoseconds: a time within a node, and an age between nodes.
    pub(crate) active: u64,
}

/// What a shard or a node knows about the use of a channel.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LocalUse {
    pub(crate) has_waiters: bool,
    /// The nanoseconds since the last use.
    pub(crate) age: Option<u64>,
}

struct_fields! {
    Usage { channel, clients, active }
    LocalUse { has_waiters, age }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum DirectoryMessage {
    /// From the directory: acknowledges a shard's interest, and gives it the route.
    Registered(ChannelId, Route),
    /// From the directory, to the shards with subscribers.
    Changed(ChannelId, Change),
    /// To the directory: acknowledges an addition.
    ChangeApplied(ChannelId),
    /// To the directory: asks for the route once. The numbers are the requester's adapter and key.
    Lookup(ChannelId, u8, u64),
    /// The response to `Lookup`.
    Found(ChannelId, u8, u64, Route),
    /// From shard 0: asks for `Synced`, which shows that the shard has handled all earlier messages.
    Sync,
    Synced,

    /// To the directory.
    Publish(IndirectPublish),
    /// From the directory: flow control credit for indirect publishes.
    Credit(usize),

    /// To the directory: the sender now has this many subscribers.
    Subscribers(ChannelId, u64),
    /// From shard 0 to the directory: other nodes now have this many subscribers together.
    RemoteSubscribers(ChannelId, u64),
    /// To the directory: a request has used the channel at this time. With a key, it asks for `Counted`.
    Used(ChannelId, Time, Option<u64>),
    /// The key of `Used`, and the channel's subscribers in the whole cluster.
    Counted(u64, u64),
    /// From shard 0 to the directory: a node has joined, and needs the counts of these channels.
    ReportAgain(Vec<ChannelId>),
    /// From a directory to shard 0, which reports it to the other nodes. At most [`LIST_MAX`](super::field::LIST_MAX).
    Usage(Vec<Usage>),
}

impl DirectoryMessage {
    /// Whether it is void once the node's session ends. A lookup always needs its response, and a window its credit.
    pub(crate) fn ends_with_session(&self) -> bool {
        !matches!(self, Self::Lookup(..) | Self::Found(..) | Self::Credit(_))
    }
}
