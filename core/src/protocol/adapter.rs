//! The interface of a protocol adapter.

use super::clients::ClientDetails;
use crate::auth::grant::Intent;
use crate::auth::identity::Identity;
use crate::auth::tokens::{Only, Permissions};
use std::sync::Arc;

use super::io::{AdapterTimer, Io};
use super::tasks::Task;
use crate::base::cursor::Cursor;
use crate::base::id::{ChannelId, ConnId, NodeSession};
use crate::broker::access::rights::Holder;
use crate::broker::bus::interface::{Key, Notification, Replay};
use crate::broker::consumers::readers::Backlog;
use crate::broker::router::Sender;
use crate::codec::frame::CloseCode;
use crate::model::name::ChannelName;
use crate::transport::ClientInfo;

/// The reason that goes with [`CloseCode::STREAM_CLOSED`].
pub(super) const STREAM_CLOSED: &str = "stream closed";

/// A change of the node's state that concerns all adapters.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum NodeEvent {
    /// The node accepts nothing new. Its connected clients are closed next.
    Draining,
    /// The drain is about to time out. Requests that wait for other nodes need a response now.
    LastCall,
    Stopped,
    /// The node cannot serve, and pending subscriptions must be refused. Its connected clients are closed next.
    Unavailable,
    /// The cluster has evicted the node. Its clients are closed and its pending requests fail next.
    Evicted,
    /// Another node has left the cluster.
    NodeEnded(NodeSession),
}

/// One protocol. An adapter owns its clients' protocol state, its pending requests, its encoding and its error texts.
pub(crate) trait Adapter {
    fn on_broker(&mut self, io: &mut Io, key: Key, notification: Notification);

    fn on_node(&mut self, io: &mut Io, event: NodeEvent);

    /// A timer that was set with [`Io::set_timer`] has fired. Its slot must be cleared.
    fn on_timer(&mut self, _io: &mut Io, _timer: AdapterTimer) {}

    /// Runs a task that was queued with [`Io::spawn`]. Returns its work, such as the bytes that it has encoded.
    fn on_task(&mut self, _io: &mut Io, _key: Key) -> usize {
        0
    }

    // For adapters with connected clients.

    /// Handles a client's input. Returns the number of bytes that were used.
    fn on_data(&mut self, _io: &mut Io, _conn: ConnId, bytes: &mut [u8]) -> usize {
        bytes.len()
    }

    /// Sends a page of the history to a subscriber that catches up. An adapter that uses [`Sink::Adapter`] encodes it itself.
    fn on_replay(&mut self, io: &mut Io, replay: &Replay) {
        io.replay(replay);
    }

    /// A client's connection has `unsent` bytes left after a write. Returns false if the client must be closed as too slow.
    fn on_flushed(&mut self, io: &mut Io, client: ClientInfo, unsent: usize) -> bool {
        match io.broker.subscriber_flushed(&mut io.cx, &client.sender, unsent) {
            Backlog::Accepted => {}
            Backlog::FellBehind => io.transport.set_steady(client.sender.conn, false),
            Backlog::CaughtUp => io.transport.set_steady(client.sender.conn, true),
            Backlog::TooSlow => return false,
        }
        true
    }

    /// A channel of the client on `conn` no longer exists.
    fn on_channel_removed(
        &mut self,
        io: &mut Io,
        conn: ConnId,
        _channel: ChannelId,
        code: CloseCode,
        reason: &'static str,
    ) {
        io.spawn(Task::Close(conn, code, reason));
    }

    /// A subscriber on `conn` has been given every message of a closed stream. `end` is the end's cursor.
    fn on_stream_end(&mut self, io: &mut Io, conn: ConnId, _subscriber: Key, _end: Cursor) {
        if let Some(client) = io.transport.client(conn) {
            self.close(io, client, CloseCode::STREAM_CLOSED, STREAM_CLOSED);
        }
    }

    /// The work of closing the client on `conn` beyond that for any client, in the unit of an `Allowance`.
    fn close_cost(&self, _conn: ConnId) -> usize {
        0
    }

    /// Closes a client in an orderly way, and releases it with [`Io::release_client`].
    fn close(&mut self, _io: &mut Io, client: ClientInfo, _code: CloseCode, _reason: &str) {
        debug_assert!(false, "{client:?} belongs to an adapter without connected clients");
    }

    /// The node drains. Returns true if the adapter closes this client itself, at the latest at [`NodeEvent::LastCall`].
    fn defers_close(&mut self, _io: &mut Io, _conn: ConnId) -> bool {
        false
    }

    /// The channels that a client uses by the rights of its JWT. The default is for a client of a single channel.
    fn rights_in_use(&self, io: &Io, client: ClientInfo) -> Vec<(ChannelName, Intent)> {
        let intent = if client.sender.encoding.is_stream() { Intent::Subscribe } else { Intent::Connect };
        io.broker.channel_by_rights(&client.sender).map(|name| (name.clone(), intent)).into_iter().collect()
    }

    /// The rules of the namespaces have changed. Passes what a client uses by its JWT to `Broker::review_right`. The default is for a
    /// client of a single channel.
    fn review_rights(&mut self, io: &mut Io, client: ClientInfo) {
        let Sender { conn, channel, encoding, .. } = client.sender;
        let may_send = !encoding.is_stream() && io.transport.restriction(conn) != Some(Only::Receives);
        io.broker.review_grant(conn, channel, may_send);
    }

    /// How the broker refers to a client's subscription to a channel. The default is for a client of a single channel.
    fn subscription_to(&self, client: ClientInfo, channel: ChannelId) -> Option<(Holder, Sender)> {
        (client.sender.channel == channel).then(|| (client.sender.conn.into(), client.sender))
    }

    /// A client has a new JWT of the same user, which the broker already watches. The backend has responded for
    /// [`Adapter::rights_in_use`]. Returns false if the client must be closed.
    ///
    /// The default is for a client of a single channel, and checks its rights again.
    fn on_refresh(&mut self, io: &mut Io, client: ClientInfo, identity: &Arc<Identity>) -> bool {
        let conn = client.sender.conn;
        let Some(channel) = self.rights_in_use(io, client).pop() else { return true };
        let receive = io.transport.restriction(conn) != Some(Only::Sends);
        let needs = Permissions { receive, send: !receive };
        let Some(permissions) = io.broker.refresh_rights(conn, identity, channel, needs) else { return false };
        io.set_can_send(conn, permissions.send);
        if permissions.receive {
            io.broker.refresh_presence(&mut io.cx, &client.sender, identity);
        }
        permissions.includes(needs)
    }

    /// A client's JWT has expired or was revoked. Returns true if the client continues without it instead of being closed.
    fn log_out(&mut self, _io: &mut Io, _conn: ConnId) -> bool {
        false
    }

    /// A client's connection is gone.
    fn on_disconnected(&mut self, io: &mut Io, client: ClientInfo) {
        io.release_client(client, None);
    }

    // For the connection list.

    /// Returns `None` for a connection that is not a client of its own.
    fn details(&self, io: &Io, client: ClientInfo) -> Option<ClientDetails> {
        io.client_details(client)
    }

    /// The names or ids of a client's channels.
    fn channels_of(&self, io: &Io, client: ClientInfo) -> Vec<String> {
        io.channel_label(client.sender.channel).into_iter().collect()
    }

    /// Of the clients that the transport does not know as such, the one with the next higher key. [`Adapter::close`] takes it too.
    fn next_detached(&self, _io: &Io, _after: Key) -> Option<ClientInfo> {
        None
    }

    // For adapters that use `Io::defer`.

    /// The deadline of a pending request has passed.
    fn on_request_timeout(&mut self, _io: &mut Io, _key: Key) {}

    /// A pending request has ended without the adapter, which drops its state.
    fn on_request_cancelled(&mut self, _io: &mut Io, _key: Key) {}
}
