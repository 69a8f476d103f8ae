//! How clients and their channels are described to operators.

use std::net::IpAddr;
use std::sync::Arc;

use super::io::Io;
use crate::auth::grant::Intent;
use crate::auth::identity::Identity;
use crate::base::id::ChannelId;
use crate::broker::access::rights::Holder;
use crate::broker::bus::interface::{AdapterId, Key};
use crate::broker::router::Sender;
use crate::codec::encoding::Encoding;
use crate::codec::frame::CloseCode;
use crate::model::name::{ChannelName, ChannelRef};
use crate::transport::ClientInfo;
use crate::transport::emulated::is_emulated;

/// The state of a client, apart from its channels.
#[derive(Debug)]
pub(crate) struct ClientDetails {
    pub(super) transport: &'static str,
    pub(super) address: IpAddr,
    pub(super) user: Option<Arc<str>>,
    /// When it connected, in seconds since 1970.
    pub(super) connected: u64,
    /// When its JWT expires, in seconds since 1970.
    pub(super) expires: Option<u64>,
    pub(super) unsent: usize,
    pub(super) skipped: u64,
}

/// How far a scan of a shard's clients has come.
#[derive(Clone, Copy, Debug)]
pub(super) enum ScanPosition {
    /// The next index in the table of connections.
    Connection(usize),
    /// The adapter whose detached clients come next, and the last key that it has returned.
    Detached(AdapterId, Key),
    End,
}

/// The clients of all adapters of one shard.
pub(super) trait Directory {
    /// Advances a scan by one position, and returns the client that is there.
    fn scan(&mut self, io: &Io, position: &mut ScanPosition) -> Option<ClientInfo>;

    /// See `Adapter::details`.
    fn details(&mut self, io: &Io, client: ClientInfo) -> Option<ClientDetails>;

    /// See `Adapter::channels_of`.
    fn channels_of(&mut self, io: &Io, client: ClientInfo) -> Vec<String>;

    /// See `Adapter::rights_in_use`. It adds the right that the state of a client of a single channel needs.
    fn rights_in_use(&mut self, io: &Io, client: ClientInfo) -> Vec<(ChannelName, Intent)>;

    /// See `Adapter::subscription_to`.
    fn subscription_to(&mut self, client: ClientInfo, channel: ChannelId) -> Option<(Holder, Sender)>;

    /// Replaces the JWT of a client. Returns false if the client is closing or is not that user's.
    fn refresh(&mut self, io: &mut Io, client: ClientInfo, identity: &Arc<Identity>) -> bool;

    /// Closes a client, and records that.
    fn disconnect(&mut self, io: &mut Io, client: ClientInfo, code: CloseCode, reason: &str);
}

impl Io<'_> {
    /// What the transport and the broker know about a client with a connection.
    pub(super) fn client_details(&self, client: ClientInfo) -> Option<ClientDetails> {
        let conn = client.sender.conn;
        let state = self.transport.connection_state(conn)?;
        let transport = match client.sender.encoding {
            _ if is_emulated(conn) => "sockjs",
            Encoding::Grpc { .. } => "grpc",
            Encoding::Lines { .. } if state.is_stream => "ndjson",
            _ if state.is_stream => "sse",
            _ => "websocket",
        };
        let identity = self.broker.identity_of(conn);
        Some(ClientDetails {
            transport,
            address: client.from,
            user: identity.map(|identity| identity.user().clone()),
            connected: state.connected.into(),
            expires: identity.map(|identity| identity.expires()),
            unsent: state.unsent,
            skipped: self.broker.skipped(conn),
        })
    }

    /// A channel's name, or its id if it has none. Returns `None` for an id that only an adapter uses.
    pub(super) fn channel_label(&self, channel: ChannelId) -> Option<String> {
        if let Some(name) =
            self.broker.catalogue().name_of(channel).or_else(|| self.services.removed_names.get(&channel))
        {
            return Some(name.as_str().to_owned());
        }
        let is_internal = channel.is_hashed() && self.broker.catalogue().get(channel).is_none();
        (!is_internal).then(|| channel.display(self.cx.config.id_length).to_string())
    }

    /// Drops the names of removed channels if no task can need them any more.
    #[inline]
    pub(super) fn forget_removed_names(&mut self) {
        let services = &mut *self.services;
        if !services.removed_names.is_empty() && services.is_idle() && !services.has_deferred_tasks() {
            services.removed_names.clear();
        }
    }

    /// Like [`Io::channel_label`], for a name or an id in any spelling. Returns `None` for other text.
    pub(super) fn parse_channel_label(&self, text: &str) -> Option<String> {
        match ChannelRef::parse(text, self.cx.config.id_length).ok()? {
            ChannelRef::Id(channel) => self.channel_label(channel),
            ChannelRef::Name(name) => Some(name.as_str().to_owned()),
        }
    }
}
