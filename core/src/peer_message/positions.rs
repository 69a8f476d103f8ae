//! The messages with which a shard stores its webhooks' *positions* in Redis: how far each has been delivered on a shared channel. They
//! pass between the shard and the node's link to Redis, and never leave the node.

use bytes::Bytes;

use crate::base::boxed_map::BoxedMap;
use crate::base::id::ChannelId;
use crate::webhook::HookId;

/// What is stored about the webhooks of a channel.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Field {
    Position(HookId),
    /// The result of its last request.
    Status(HookId),
    /// The generations that the positions can be in, each with the end of the one before it.
    Ancestry,
}

pub(crate) type Fields = BoxedMap<Field, Bytes>;

/// A shard's right to change the positions of a channel. It ends when any relay claims them again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Claim {
    pub(crate) channel: ChannelId,
    pub(crate) ticket: u64,
}

/// A request from a shard. The link retries every request except `Query` until it has a result.
#[derive(Debug)]
pub(crate) enum PositionRequest {
    Claim(Claim),
    /// Changes the fields in one call. An empty value removes its field. With a ticket, each position is acknowledged by `Stored`.
    Set(Claim, Fields, Option<u64>),
    /// Removes the fields of a deleted webhook.
    Remove(Claim, HookId),
    /// Removes all fields, and ends the claim.
    Clear(Claim),
    /// Reads the fields without a claim.
    Query(u64),
}

/// From the link.
#[derive(Clone, Debug)]
pub(crate) enum PositionMessage {
    Claimed(Claim, Fields),
    Stored(ChannelId, HookId, u64),
    /// Nothing more is changed under this claim.
    Lost(Claim),
    /// `None` if the query has failed.
    Fields(u64, Option<Fields>),
}
