//! The messages between a shard with webhooks and the link to Redis. They never leave the node.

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

/// From a shard. The link repeats all but a query until they have a result.
#[derive(Debug)]
pub(crate) enum PositionRequest {
    Claim(Claim),
    /// Changes the fields in one call. An empty value removes its field. A position with a ticket is confirmed.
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
