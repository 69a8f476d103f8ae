//! The requests that a shard sends to the node's link to Redis (the *engine*), which stores shared channels.
//!
//! A `ticket` identifies a request in its response. An `account` is the user or anonymous address whose limits it counts towards. A *row*
//! is one entry in a presence or occupancy set.

use std::sync::Arc;

use bytes::Bytes;
use wrs_storage::protocol::{Publisher, Wanted};

use crate::auth::account::Account;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{ChannelId, NodeSession, ShardId};
use crate::base::name::ChannelName;
use crate::base::time::Time;
use crate::model::channel::Retention;
use crate::model::definition::Edit;
use crate::model::feed::FeedKey;
use crate::model::revocations::Revocation;
use crate::model::row_set::RowSet;
use crate::peer_message::engine::{FollowId, OpenCaller};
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
    /// The frames share their memory with the router's batch, which counts towards `WRS_CLIENT_MEMORY`.
    pub(crate) frames: Bytes,
    /// Whose share of the engine's memory it uses. `None` for the API token and for feeds.
    pub(crate) account: Option<Account>,
    /// From this time on, the engine refuses it.
    pub(crate) deadline: Option<Time>,
}

#[derive(Debug)]
pub(crate) struct Read {
    pub(crate) history: History,
    pub(crate) ticket: u64,
    pub(crate) wanted: Wanted,
    /// Whether it waits through an outage.
    pub(crate) persists: bool,
    /// Whether clients get the page. The reads of webhooks continue while the node may have missed a ban.
    pub(crate) is_for_clients: bool,
    /// The account that the read is charged to. `None` for the API token, and for a read that serves several clients.
    pub(crate) account: Option<Account>,
}

/// Asks whether a channel exists.
#[derive(Debug)]
pub(crate) struct Open {
    pub(crate) caller: OpenCaller,
    pub(crate) name: ChannelName,
    pub(crate) limits: Retention,
    /// Whether an absent channel is created.
    pub(crate) creates: bool,
    /// Whose request it is. `None` if no limits per user apply.
    pub(crate) account: Option<Account>,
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

/// The most requests of one account that wait for other relays. A further one gets [`RelayResponse::TooMany`].
pub(crate) const ASKS_PER_ACCOUNT: usize = 8;

#[derive(Debug)]
pub(crate) struct Ask {
    pub(crate) ticket: u64,
    pub(crate) to: Recipients,
    pub(crate) request: RelayRequest,
    /// `None` for the operator and for the node itself.
    pub(crate) account: Option<Account>,
}

#[derive(Debug)]
pub(crate) struct Erase {
    pub(crate) ticket: u64,
    pub(crate) name: ChannelName,
}

/// Where the records about a feed's occupancy go.
#[derive(Debug)]
pub(crate) struct FeedHistory {
    pub(crate) history: History,
    /// Whether the feed has `occupied` and `vacated` records.
    pub(crate) shows_sources: bool,
}

/// A row of the shard, or its removal.
#[derive(Debug)]
pub(crate) struct RowChange {
    pub(crate) key: Bytes,
    pub(crate) serial: u64,
    pub(crate) value: Option<Bytes>,
}

#[derive(Debug)]
pub(crate) enum RowsRequest {
    /// Opens a set. The shard receives all its rows and then their changes, in messages that name the channel and `sync_id`.
    Follow { set: RowSet, channel: ChannelId, sync_id: u64 },
    /// Opens the set of a feed's occupancy, or replaces the feed's settings.
    OpenFeed(RowSet, FeedHistory),
    /// The shard must have opened the set.
    Write(RowSet, Vec<RowChange>),
    /// Closes a set, and removes the shard's rows from it.
    Close(RowSet),
    /// Closes all sets of the shard.
    CloseAll,
    /// Asks for the page after a position, or for the first page. The read is charged to `account`.
    List { set: RowSet, ticket: u64, after: Option<Bytes>, limit: usize, account: Option<Account> },
}

#[derive(Debug)]
pub(crate) enum Content {
    Append(Append),
    Read(Read),
    Open(Open),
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
    /// The shard has applied a list of leases.
    LeasesApplied,
    /// The shard has drained, and handles no more messages.
    ShardStopped,
    /// From shard 0: the node serves in this session, which therefore holds its lease.
    Session {
        session: NodeSession,
        delivers_webhooks: bool,
    },
    /// From shard 0: the node has lost its cluster and closed its clients. Its lease is not renewed until the next `Session`.
    NotServing,
    /// From shard 0: all subscriptions have been rechecked since this term of the lease began.
    Rechecked(u64),
    /// From shard 0: the limits of each shared namespace, at the start and after a reload.
    Retentions(BoxedMap<String, Retention>),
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
