//! The messages with which a shard stores its webhooks' *positions* in Redis: how far each has been delivered on a shared channel. They
//! pass between the shard and the node's link to Redis, and never leave the node.
//!
//! A channel has one hash of [`Field`]s. Any relay can read it, but only the shard with the latest [`Claim`] can write. A former owner
//! therefore cannot overwrite the positions of its successor.

use bytes::Bytes;

use super::Ticket;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::ChannelId;
use crate::webhook::HookId;

/// A field of a channel's hash.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Field {
    /// How far a webhook has been delivered.
    Position(HookId),
    /// The result of a webhook's last request.
    Status(HookId),
    /// Where the history continued under a new log id after each Redis failover. It translates the positions from before a failover.
    Ancestry,
}

pub(crate) type Fields = BoxedMap<Field, Bytes>;

/// A shard's right to write a channel's hash, like a fencing token. The next claim by any relay ends it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Claim {
    pub(crate) channel: ChannelId,
    /// Distinguishes this claim from the shard's earlier ones.
    pub(crate) id: Ticket,
}

/// A request from a shard. The link retries every request except `Query` until it has a result.
#[derive(Debug)]
pub(crate) enum PositionRequest {
    /// Takes over the hash. The response is `Claimed` or `Lost`.
    Claim(Claim),
    /// Changes fields atomically. An empty value removes its field. With a `receipt`, each position is acknowledged by `Stored`.
    Set { claim: Claim, fields: Fields, receipt: Option<Ticket> },
    /// Removes the fields of a deleted webhook.
    Remove(Claim, HookId),
    /// Removes all fields, and ends the claim.
    Clear(Claim),
    /// Reads the hash without a claim. The response is one `Queried`.
    Query(Ticket),
}

/// A response from the link.
#[derive(Clone, Debug)]
pub(crate) enum PositionMessage {
    /// The shard may now write. The hash had these fields.
    Claimed(Claim, Fields),
    /// Redis has the position that was set with this `receipt`.
    Stored { channel: ChannelId, webhook: HookId, receipt: Ticket },
    /// Another relay owns the webhooks now, so nothing more is written under this claim.
    Lost(Claim),
    /// The fields of the hash, or `None` if the query has failed.
    Queried(Ticket, Option<Fields>),
}
