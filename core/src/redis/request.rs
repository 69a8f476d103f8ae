//! What a shard asks of the link.

use std::sync::Arc;

use bytes::Bytes;
use wrs_storage::protocol::{Publisher, Wanted};

use super::rows::RowsRequest;
use crate::base::id::{ChannelId, NodeSession, ShardId};
use crate::base::name::ChannelName;
use crate::model::channel::Retention;
use crate::model::definition::Edit;
use crate::model::feed::FeedKey;
use crate::model::revocations::Revocation;
use crate::peer_message::engine::FollowId;
use crate::peer_message::positions::PositionRequest;
use crate::peer_message::relay::{Recipients, RelayRequest, RelayResponse, RequestId};
use crate::peer_message::watch::WatchRequest;

/// A shared channel. Only its name is the same on all relays.
#[derive(Clone, Debug)]
pub(crate) struct History {
    pub(crate) channel: ChannelId,
    pub(crate) name: ChannelName,
    pub(crate) limits: Retention,
}

#[derive(Debug)]
pub(crate) struct Append {
    pub(crate) history: History,
    /// The number of the router's batch.
    pub(crate) number: u64,
    pub(crate) publisher: Publisher,
    /// The digest of its idempotency key.
    pub(crate) key: Option<u128>,
    /// They share their memory with the router's batch, which counts towards `WRS_CLIENT_MEMORY`.
    pub(crate) frames: Bytes,
}

#[derive(Debug)]
pub(crate) struct Read {
    pub(crate) history: History,
    pub(crate) ticket: u64,
    pub(crate) wanted: Wanted,
    /// Whether it waits through an outage.
    pub(crate) persists: bool,
}

#[derive(Debug)]
pub(crate) struct Revoke {
    pub(crate) ticket: u64,
    pub(crate) user: Arc<str>,
    /// `None` lifts the user's revocation.
    pub(crate) revocation: Option<Revocation>,
}

/// A change of a shared feed or a webhook.
#[derive(Debug)]
pub(crate) struct Define {
    pub(crate) ticket: u64,
    pub(crate) name: ChannelName,
    pub(crate) edit: Edit,
}

#[derive(Debug)]
pub(crate) enum BacklogRequest {
    /// The shard writes the records of the feed with this name whenever the node owns it.
    Attach(ChannelName),
    Detach,
    /// The feed has stored the records of the page with this serial.
    Copied(u64),
}

#[derive(Debug)]
pub(crate) struct Ask {
    pub(crate) ticket: u64,
    pub(crate) to: Recipients,
    pub(crate) request: RelayRequest,
}

#[derive(Debug)]
pub(crate) struct Erase {
    pub(crate) ticket: u64,
    pub(crate) name: ChannelName,
}

#[derive(Debug)]
pub(crate) enum Content {
    Append(Append),
    Read(Read),
    Unfollow(ChannelName, FollowId),
    /// The shard has handled messages with this cost.
    Credit(usize),
    Watch(WatchRequest),
    Rows(RowsRequest),
    Define(Define),
    Backlog(FeedKey, BacklogRequest),
    Positions(ChannelName, PositionRequest),
    Revoke(Revoke),
    /// The shard has applied the last update of the revocations.
    RevocationsApplied,
    /// From shard 0: the session that holds the node's lease.
    Session(NodeSession),
    /// From shard 0: all subscriptions have been rechecked since this term of the lease began.
    Rechecked(u64),
    Ask(Ask),
    Respond(RequestId, RelayResponse),
    Erase(Erase),
}

/// A message from a shard to the link. Pass it to [`Link::push`](super::Link::push).
#[derive(Debug)]
pub struct Request(Box<(ShardId, Content)>);

impl Request {
    pub(crate) fn new(shard: ShardId, content: Content) -> Self {
        Request(Box::new((shard, content)))
    }

    pub(super) fn into_parts(self) -> (ShardId, Content) {
        *self.0
    }
}
