//! What a request asks for, once its method and path are matched.

use super::inspection::PusherInspection;
use super::operator::OperatorCall;
use super::queue::QueueCall;
use super::revocations::RevocationCall;
use super::{Allow, HookCall, PusherCall};
use crate::auth::tokens::ScopedTokenId;
use crate::base::id::ChannelId;
use crate::base::name::{ChannelName, ChannelRef};
use crate::settings::NodeAddress;
use crate::web::Page;

/// An operation of the HTTP API with the parameters from its path. The rows of `routes::table` produce it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Route<'p> {
    /// The channel is a name only if that name does not exist or is unconfirmed. Any other name is resolved to its id.
    Channel(ChannelRef, ChannelCall),
    CreateChannel,
    /// The settings are in the query.
    CreateChannelByGet,
    PutChannel(ChannelName),
    ListChannels {
        after: Option<ChannelId>,
        limit: Option<u32>,
    },
    Reset,
    Multiplexed(Multiplexed),
    Batch,
    /// The channel's id or name, as it was sent.
    Presence(&'p str),
    /// The feed's id or name, as it was sent.
    Occupancy(&'p str),
    Queue(QueueCall<'p>),
    Pusher(PusherCall),
    InspectPusher(PusherInspection<'p>),
    Operator(OperatorCall),
    Revocations(RevocationCall),
    Recheck,
    ListNamespaces,
    Schedules(ScheduleCall<'p>),
    Cluster,
    Join {
        address: NodeAddress,
        /// Join even if this node loses channels or leaves another cluster.
        force: bool,
    },
    /// The node's id in hexadecimal, as it was sent.
    RemoveNode(&'p str),
    Recover,
    RecoverStorage,
    CanStop,
    Backup,
    Outbox,
    Page(Page),
    /// The name of a file that the OpenAPI page loads. It may not exist.
    DocsAsset(&'p str),
    Health,
    Readiness,
    Metrics,
    /// `OPTIONS` on a path that has these methods.
    Options(Allow),
}

/// An operation on one channel.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ChannelCall {
    Get,
    Update,
    Delete,
    DeleteByGet,
    Connect,
    /// A poll, or a stream if the `Accept` header asks for one.
    Read,
    Events,
    Stream,
    Publish,
    /// Ends the stream. It has the body, the permission and the limits of a publish.
    Close,
    /// Publishes a request and waits for the reply.
    Request,
    Hooks(HookCall),
    CreateToken,
    ListTokens,
    RevokeToken(ScopedTokenId),
}

/// A request about schedules, with the name as it was sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ScheduleCall<'p> {
    List,
    Get(&'p str),
    Put(&'p str),
    Delete(&'p str),
}

/// The transport of a connection for many channels.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Multiplexed {
    WebSocket,
    Events,
    Ndjson,
}

impl Route<'_> {
    /// Whether only the API token protects this route. The others are public, or check a channel's token or an app's key.
    #[inline]
    pub(crate) fn is_management(&self) -> bool {
        match self {
            Route::Channel(_, call) => {
                matches!(call, ChannelCall::Get | ChannelCall::Delete | ChannelCall::DeleteByGet)
            }
            Route::Multiplexed(_) | Route::Batch | Route::Presence(_) | Route::Occupancy(_) | Route::Queue(_) => false,
            Route::Pusher(_) | Route::Page(_) | Route::DocsAsset(_) => false,
            Route::Health | Route::Readiness | Route::Options(_) => false,
            _ => true,
        }
    }

    /// The channel that the body is a message for.
    pub(crate) fn publishes_to(&self) -> Option<&ChannelRef> {
        match self {
            Route::Channel(channel, ChannelCall::Publish | ChannelCall::Close | ChannelCall::Request) => Some(channel),
            _ => None,
        }
    }
}
