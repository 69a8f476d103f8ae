//! How clients and their channels are described to operators.

use std::net::IpAddr;
use std::sync::Arc;

use super::io::Io;
use crate::base::id::ChannelId;
use crate::broker::interface::{AdapterId, Key};
use crate::transport::ClientInfo;
use crate::wire::encoding::Form;
use crate::wire::frame::CloseCode;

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

    /// Closes a client, and records that.
    fn disconnect(&mut self, io: &mut Io, client: ClientInfo, code: CloseCode, reason: &str);
}

impl Io<'_> {
    /// What the transport and the broker know about a client with a connection.
    pub(super) fn client_details(&self, client: ClientInfo) -> Option<ClientDetails> {
        let conn = client.sender.conn;
        let state = self.transport.connection_state(conn)?;
        let transport = match client.sender.form {
            Form::Lines { .. } if state.is_stream => "ndjson",
            _ if state.is_stream => "sse",
            _ => "websocket",
        };
        Some(ClientDetails {
            transport,
            address: client.from,
            user: None,
            connected: state.connected.into(),
            expires: None,
            unsent: state.unsent,
            skipped: 0,
        })
    }

    /// A channel's name, or its id if it has none. Returns `None` for an id that only an adapter uses.
    pub(super) fn channel_label(&self, channel: ChannelId) -> Option<String> {
        let is_internal = channel.is_named() && self.broker.catalogue().get(channel).is_none();
        (!is_internal).then(|| channel.display(self.cx.config.id_length).to_string())
    }

    /// Like [`Io::channel_label`], for a name or an id in any spelling. Returns `None` for other text.
    pub(super) fn parse_channel_label(&self, text: &str) -> Option<String> {
        self.channel_label(ChannelId::parse(text, self.cx.config.id_length)?)
    }
}
