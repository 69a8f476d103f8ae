//! What operators see of Pusher's clients: their rows in the connection list, and their refusals.

use std::sync::Arc;

use ::http::StatusCode;

use super::Pusher;
use super::codec::{Kind, ServerEvent};
use crate::broker::bus::interface::Key;
use crate::codec::frame::CloseCode;
use crate::protocol::clients::ClientDetails;
use crate::protocol::io::Io;
use crate::telemetry::refusals::Subject;
use crate::transport::ClientInfo;

impl Pusher {
    /// The user that a client has signed in as, or else that of its first presence subscription.
    pub(super) fn user_of(&self, key: Key) -> Option<Arc<str>> {
        let client = self.clients.get(&key)?;
        let member = || {
            client
                .subscriptions
                .values()
                .find_map(|subscription| subscription.member.as_ref())
                .map(|member| &*member.user)
        };
        client.user.as_deref().or_else(member).map(Arc::from)
    }

    /// Returns `None` for the streaming response of a fallback session, because the session is the client.
    pub(super) fn client_details(&self, io: &Io, client: ClientInfo) -> Option<ClientDetails> {
        let key = Key::of(client.sender.client);
        let details = match self.sessions.get(key) {
            Some(session) => ClientDetails {
                transport: "pusher-http",
                address: session.client().from,
                user: None,
                connected: session.connected(),
                expires: None,
                unsent: session.unsent(),
                skipped: 0,
            },
            None if self.watchers.channel_of(key).is_some() => io.client_details(client)?,
            None if client.sender.encoding.is_stream() => return None,
            None => ClientDetails { transport: "pusher", ..io.client_details(client)? },
        };
        Some(ClientDetails { user: self.user_of(key), ..details })
    }

    fn subject(&self, io: &Io, key: Key, channel: Option<&str>) -> Option<Subject> {
        let client = self.clients.get(&key)?;
        let address = match client.sink().conn() {
            Some(conn) => io.transport.client(conn)?.from,
            None => self.sessions.get(key)?.client().from,
        };
        let channel = channel.filter(|name| Kind::of(name).is_some()).map(str::to_owned);
        Some(Subject { address, client: Some(client.id), user: self.user_of(key), channel })
    }

    /// Records a message to a client if it is a `pusher:error`. `reject_subscription` records a refused subscription.
    pub(super) fn record_error(&self, io: &mut Io, key: Key, channel: Option<&str>, message: &ServerEvent<'_>) {
        let (reason, status, detail) = match *message {
            ServerEvent::Error(Some(4301), detail) => ("may-not-send", StatusCode::FORBIDDEN, detail),
            ServerEvent::Error(_, detail) => ("malformed", StatusCode::BAD_REQUEST, detail),
            _ => return,
        };
        self.record_refusal(io, key, channel, reason, status, detail);
    }

    pub(super) fn record_refusal(
        &self,
        io: &mut Io,
        key: Key,
        channel: Option<&str>,
        reason: &'static str,
        status: StatusCode,
        detail: &str,
    ) {
        if let Some(subject) = self.subject(io, key, channel) {
            io.record_status(subject, reason, status, detail.to_owned());
        }
    }

    /// Records that a fallback session is closed.
    pub(super) fn record_closure(&self, io: &mut Io, key: Key, code: CloseCode, reason: &str) {
        if let Some(subject) = self.subject(io, key, None) {
            io.record_close_of(subject, code, reason);
        }
    }
}
