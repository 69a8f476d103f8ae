//! What a request asks for.

use super::{Allow, HookCall, PusherCall};
use crate::auth::tokens::PassId;
use crate::base::id::ChannelId;
use crate::config::NodeAddress;
use crate::pages::Page;

/// What a request asks for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Call {
    /// `POST /channels`.
    CreateChannel,
    /// `GET /channels`.
    ListChannels {
        /// The channels behind this one.
        after: Option<ChannelId>,
        /// At most so many.
        limit: Option<u32>,
    },
    /// `GET /channels/{id}`.
    GetChannel(ChannelId),
    /// `DELETE /channels/{id}`.
    DeleteChannel(ChannelId),
    /// `GET /channels/{id}/connect`: the WebSocket.
    Connect(ChannelId),
    /// `GET /channels/{id}/messages`: what is kept, or the next message.
    Read(ChannelId),
    /// `GET /channels/{id}/events`: Server-Sent Events.
    Events(ChannelId),
    /// `GET /channels/{id}/stream`: JSON objects, one a line.
    Stream(ChannelId),
    /// `POST /channels/{id}/messages`.
    Post(ChannelId),
    /// `POST /channels/{id}/requests`: a question that a worker answers.
    Ask(ChannelId),
    /// `/channels/{id}/hooks` and below, with `WRS_HOOKS` alone.
    Hooks(ChannelId, HookCall),
    /// `POST /channels/{id}/tokens`: a token that only listens, or only sends.
    CreateToken(ChannelId),
    /// `GET /channels/{id}/tokens`.
    ListTokens(ChannelId),
    /// `DELETE /channels/{id}/tokens/{token}`.
    RevokeToken(ChannelId, PassId),
    /// `GET /channels/create`, with `WRS_BROWSER_ONLY` alone.
    BrowserCreate,
    /// `GET /channels/{id}/delete`, with `WRS_BROWSER_ONLY` alone.
    BrowserDelete(ChannelId),
    /// What Pusher's clients and their backends ask, with `WRS_PUSHER_APP` alone.
    Pusher(PusherCall),
    /// `DELETE /reset`.
    Reset,
    /// `GET /cluster`.
    Cluster,
    /// `POST /cluster/join/{address}`.
    Join {
        /// A member of the cluster to join.
        address: NodeAddress,
        /// Even if this node loses channels or leaves another cluster.
        force: bool,
    },
    /// `DELETE /cluster/{id}`, the id as it was sent: hexadecimal digits, at most [`NODE_ID_DIGITS_MAX`].
    RemoveNode(String),
    /// `POST /cluster/recover`.
    Recover,
    /// A page, or the OpenAPI document.
    Page(Page),
    /// `GET /docs/{file}`: what the OpenAPI page needs. Which files there are is for the pages to say.
    DocsAsset(String),
    /// `GET /healthz`.
    Healthz,
    /// `GET /readyz`.
    Readyz,
    /// `GET /metrics`.
    Metrics,
    /// `OPTIONS`: answered by [`options`](super::options).
    Options(Allow),
}

/// The longest id of a node, in digits.
pub const NODE_ID_DIGITS_MAX: usize = 32;

impl Call {
    /// Whether what the nodes have agreed on must be known for the answer.
    pub fn is_about_channels(&self) -> bool {
        matches!(
            self,
            Call::CreateChannel
                | Call::BrowserCreate
                | Call::ListChannels { .. }
                | Call::GetChannel(_)
                | Call::DeleteChannel(_)
                | Call::BrowserDelete(_)
                | Call::Connect(_)
                | Call::Read(_)
                | Call::Events(_)
                | Call::Stream(_)
                | Call::Post(_)
                | Call::Ask(_)
                | Call::Hooks(..)
                | Call::CreateToken(_)
                | Call::ListTokens(_)
                | Call::RevokeToken(..)
                | Call::Pusher(_)
                | Call::Reset
        )
    }

    /// Whether it changes that.
    pub fn is_a_change(&self) -> bool {
        match self {
            Call::CreateChannel
            | Call::BrowserCreate
            | Call::DeleteChannel(_)
            | Call::BrowserDelete(_)
            | Call::CreateToken(_)
            | Call::RevokeToken(..)
            | Call::Reset => true,
            Call::Hooks(_, call) => !matches!(call, HookCall::List | HookCall::Get(_)),
            _ => false,
        }
    }
}
