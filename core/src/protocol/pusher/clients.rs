//! Pusher's client protocol: connecting, signing in, subscribing and unsubscribing.

use std::sync::Arc;

use ::http::StatusCode;
use bytes::{Bytes, BytesMut};

use super::codec::{ClientEvent, ServerEvent, USER_PREFIX, channel_id, is_signed, socket_id};
use super::events::is_cache_channel;
use super::subscribe_error::SubscribeError;
use super::users::user_key;
use super::{Closure, ID, Pusher, codec};
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{ChannelId, ClientId, ConnId};
use crate::base::scheduler::TASK_WORK_MIN;
use crate::broker::bus::interface::{Admitted, Key, Sink};
use crate::broker::ephemeral::{NamedEncoding, SubscribeEphemeral};
use crate::client_memory::{Charge, ClientMemory};
use crate::codec::encoding::Encoding;
use crate::codec::frame::{CloseCode, text_frame};
use crate::codec::{frame, handshake};
use crate::model::presence::{Member, PresenceSet};
use crate::protocol::adapter::Adapter;
use crate::protocol::frames;
use crate::protocol::io::Io;
use crate::protocol::refusals;
use crate::protocol::request::SHUTTING_DOWN;
use crate::protocol::sessions::outbound;
use crate::protocol::tasks::Task;
use crate::settings::PusherApp;
use crate::transport::websocket::{Incoming, Interrupt};
use crate::transport::{ClientInfo, ClientOptions};

/// The most subscriptions of one client.
const SUBSCRIPTIONS_MAX: usize = 4_096;
/// Approximate memory of a subscription, apart from the channel's name.
const SUBSCRIPTION_BYTES: usize = 192;

/// Clients do not reconnect after these.
const UNKNOWN_APP: Closure = Closure { code: CloseCode(4001), reason: "unknown app key" };
const TERMINATED: Closure = Closure { code: CloseCode(4009), reason: refusals::TERMINATED_BY_APP };

#[derive(Debug)]
pub(super) struct Subscription {
    pub(super) channel: ChannelId,
    /// The client's user, on a presence channel.
    pub(super) member: Option<Arc<Member>>,
}

#[derive(Debug)]
pub(super) struct PusherClient {
    pub(super) id: ClientId,
    /// The index of its app.
    pub(super) app: usize,
    /// `None` for a session of the HTTP fallback.
    websocket: Option<ConnId>,
    /// By channel name.
    pub(super) subscriptions: BoxedMap<String, Subscription>,
    /// Whether it has sent an event before its subscription was confirmed. Its later events then take the same way.
    pub(super) publishes_early: bool,
    /// The user that it has signed in as.
    pub(super) user: Option<String>,
    /// The `user_info` of its sign-in, as JSON.
    user_info: Option<String>,
    /// The memory of `subscriptions` and `user_info`.
    charge: Charge,
}

impl PusherClient {
    pub(super) fn new(id: ClientId, app: usize, websocket: Option<ConnId>, memory: &ClientMemory) -> Self {
        PusherClient {
            id,
            app,
            websocket,
            subscriptions: BoxedMap::new(),
            publishes_early: false,
            user: None,
            user_info: None,
            charge: memory.empty_charge(),
        }
    }

    pub(super) fn sink(&self) -> Sink {
        match self.websocket {
            Some(conn) => Sink::Direct { conn, encoding: Encoding::Frames },
            None => Sink::Adapter(None),
        }
    }

    /// Checks a subscription's name and signature. Returns the client's user on a presence channel.
    fn authorize(&self, app: &PusherApp, request: &codec::Subscribe) -> Result<Option<Arc<Member>>, SubscribeError> {
        let kind = codec::Kind::of(&request.channel).ok_or(SubscribeError::InvalidName)?;
        if self.subscriptions.len() >= SUBSCRIPTIONS_MAX {
            return Err(SubscribeError::TooManySubscriptions);
        }
        if kind == codec::Kind::User && request.channel.strip_prefix(USER_PREFIX) != self.user.as_deref() {
            return Err(SubscribeError::NotSignedIn);
        }
        let (id, data) = (socket_id(self.id), request.channel_data.as_deref());
        let signed = [&*id, ":", &request.channel, if data.is_some() { ":" } else { "" }, data.unwrap_or_default()];
        if kind.is_signed_for() && !is_signed(app, request.auth.as_deref().unwrap_or_default(), &signed) {
            return Err(SubscribeError::InvalidSignature);
        }
        let signed_in = || Some(Member { user: self.user.clone()?, info: self.user_info.clone() });
        let member = || data.map_or_else(signed_in, Member::read).map(Arc::new).ok_or(SubscribeError::NoMember);
        (kind == codec::Kind::Presence).then(member).transpose()
    }
}

/// The reason in logs and metrics, the message, and the HTTP status for it.
type SignInError = (&'static str, &'static str, StatusCode);

const INVALID_SIGN_IN: SignInError = ("token-invalid", "The sign-in signature is invalid.", StatusCode::UNAUTHORIZED);
const SECOND_USER: SignInError =
    ("other-user", "This connection is already signed in as another user.", StatusCode::FORBIDDEN);

/// The approximate memory of a subscription.
fn subscription_bytes(name: &str, member: Option<&Member>) -> usize {
    SUBSCRIPTION_BYTES + name.len() + member.map_or(0, |member| SUBSCRIPTION_BYTES + member.text_bytes())
}

#[derive(Debug)]
struct PresenceEncoding;

impl NamedEncoding for PresenceEncoding {
    fn subscribed(&self, name: &str, members: Option<&PresenceSet>) -> Vec<u8> {
        members.map_or(ServerEvent::Subscribed(name), |members| ServerEvent::Joined(name, members)).write()
    }

    fn user_added(&self, name: &str, user: &Member) -> Vec<u8> {
        ServerEvent::Added(name, user).write()
    }

    fn user_removed(&self, name: &str, user: &Member) -> Vec<u8> {
        ServerEvent::Removed(name, user).write()
    }
}

impl Pusher {
    pub(super) fn open_websocket(
        &mut self,
        io: &mut Io,
        conn: ConnId,
        accept: &[u8; 28],
        app: Option<usize>,
        admitted: Admitted,
    ) {
        let (id, from, mut head) = (admitted.client(), admitted.request().from, BytesMut::new());
        handshake::encode_response(&mut head, accept, None, None, id);
        io.transport.date().add_to_head(&mut head);
        io.conns().send(conn, head.freeze());
        let (sender, _) =
            io.broker.activate(&mut io.cx, ID, admitted, Sink::Direct { conn, encoding: Encoding::Frames });
        let client = ClientInfo { adapter: ID, sender, from };
        io.conns().start_client(conn, client, ClientOptions { is_anonymous: true, ..Default::default() });
        match app {
            _ if io.is_too_late(conn) => self.close(io, client, io.drain_close_code(), SHUTTING_DOWN),
            None => {
                // The Java client reports `pusher:error`, but not a close code.
                let error = ServerEvent::Error(Some(UNKNOWN_APP.code.0), UNKNOWN_APP.reason);
                io.conns().send(conn, text_frame(&error.write()));
                io.record_close(client, UNKNOWN_APP.code, UNKNOWN_APP.reason);
                self.close(io, client, UNKNOWN_APP.code, UNKNOWN_APP.reason);
            }
            Some(app) => {
                self.clients.insert(Key::of(id), PusherClient::new(id, app, Some(conn), &io.cx.env.memory));
                self.send(io, Key::of(id), ServerEvent::Established(&socket_id(id)));
            }
        }
    }

    pub(super) fn read_websocket(&mut self, io: &mut Io, conn: ConnId, bytes: &mut [u8]) -> usize {
        let mut incoming = Incoming::new(bytes);
        let interrupt = loop {
            let Some(mut reader) = io.transport.reader(io.cx.config, conn) else { return incoming.length() };
            match reader
                .next(io.cx.now, &mut incoming, |message| (Key::of(message.sender.client), message.payload.to_vec()))
            {
                Ok((key, text)) => {
                    self.on_message(io, key, &text);
                    if let Some(resume) = self.busy_until(io)
                        && !incoming.is_empty()
                    {
                        if let Some(mut reader) = io.transport.reader(io.cx.config, conn) {
                            reader.wait_until(resume);
                        }
                        break Interrupt::End;
                    }
                }
                Err(Interrupt::Ping(payload)) => frames::send_pong(io, conn, &payload),
                Err(interrupt) => break interrupt,
            }
        };
        if let (Interrupt::Fault(_), Some(client)) = (&interrupt, io.transport.client(conn)) {
            io.note_user(conn, self.user_of(Key::of(client.sender.client)));
        }
        frames::end_read(io, conn, &incoming, interrupt, |io, client, code| self.release(io, client, Some(code)))
    }

    pub(super) fn on_message(&mut self, io: &mut Io, key: Key, text: &[u8]) {
        match ClientEvent::read(text) {
            None => self.send(
                io,
                key,
                ServerEvent::Error(None, "Invalid message. Expected a JSON object in the Pusher protocol."),
            ),
            Some(ClientEvent::Ping) => self.send(io, key, ServerEvent::Pong),
            Some(ClientEvent::Subscribe(request)) => {
                self.scheduler.spend(io.cx.now, TASK_WORK_MIN);
                self.subscribe(io, key, request);
            }
            Some(ClientEvent::Unsubscribe(name)) => {
                self.scheduler.spend(io.cx.now, TASK_WORK_MIN);
                self.unsubscribe(io, key, &name);
            }
            Some(ClientEvent::Event { event, channel, data }) => {
                self.publish_client_event(io, key, &channel, &event, data)
            }
            Some(ClientEvent::SignIn { auth, user_data, user }) => {
                self.scheduler.spend(io.cx.now, TASK_WORK_MIN);
                self.sign_in(io, key, &auth, &user_data, user);
            }
            Some(ClientEvent::Pong | ClientEvent::Other) => {}
        }
    }

    fn sign_in(&mut self, io: &mut Io, key: Key, auth: &str, user_data: &str, user: String) {
        let Some(client) = self.clients.get_mut(&key) else { return };
        let app = io
            .cx
            .config
            .pusher
            .get(client.app)
            .filter(|app| is_signed(app, auth, &[&socket_id(client.id), "::user::", user_data]));
        // An honest client gets here too: after a reconnect, pusher-js can send a signature for its previous socket id.
        let Some(app) = app else { return self.reject_sign_in(io, key, INVALID_SIGN_IN) };
        match &client.user {
            None => {
                self.users.add(user_key(app, &user), key);
                client.user = Some(user);
                client.user_info = codec::read_user_info(user_data);
                client.charge.resize(client.charge.bytes() + client.user_info.as_ref().map_or(0, String::len));
            }
            Some(current) if *current == user => {}
            Some(_) => return self.reject_sign_in(io, key, SECOND_USER),
        }
        self.send(io, key, ServerEvent::SignedIn(user_data));
    }

    fn reject_sign_in(&mut self, io: &mut Io, key: Key, error: SignInError) {
        let (reason, why, status) = error;
        self.record_refusal(io, key, None, reason, status, why);
        self.send_auth_error(io, key, why);
    }

    /// The error has no code, because Pusher's code for it, 4009, tells clients to stop for good.
    fn send_auth_error(&mut self, io: &mut Io, key: Key, why: &str) {
        self.send_frames(io, key, &text_frame(&ServerEvent::Error(None, why).write()));
    }

    fn subscribe(&mut self, io: &mut Io, key: Key, request: codec::Subscribe) {
        let (config, name) = (io.cx.config, request.channel.as_str());
        let Some(client) = self.clients.get_mut(&key) else { return };
        let (Some(app), Some(namespace)) = (config.pusher.get(client.app), self.namespaces.get(client.app)) else {
            return;
        };
        if client.subscriptions.contains_key(name) {
            return self.send(io, key, ServerEvent::Error(None, &format!("Existing subscription to channel {name}")));
        }
        let member = match client.authorize(app, &request) {
            Ok(member) => member,
            Err(error) => return self.reject_subscription(io, key, name, error),
        };
        let (channel, bytes) = (channel_id(app, name), subscription_bytes(name, member.as_deref()));
        let (id, sink) = (client.id, client.sink());
        let subscription = SubscribeEphemeral {
            client: id,
            adapter: ID,
            sink,
            channel,
            namespace,
            name,
            member: member.clone(),
            encoding: Some(&PresenceEncoding),
            bytes,
        };
        if io.broker.subscribe_ephemeral(&mut io.cx, subscription).is_err() {
            let problem = io.memory_exhausted();
            return self.reject_subscription(io, key, name, SubscribeError::MemoryExhausted(problem));
        }
        if let Some(member) = &member {
            self.users.add(user_key(app, &member.user), key);
        }
        client.charge.resize(client.charge.bytes() + bytes);
        client.subscriptions.insert(request.channel, Subscription { channel, member });
    }

    fn reject_subscription(&mut self, io: &mut Io, key: Key, name: &str, error: SubscribeError) {
        let why = error.message();
        self.record_refusal(io, key, Some(name), error.reason(), error.status(), &why);
        self.send(io, key, ServerEvent::Refused(name, error.pusher_type(), &why, error.status().as_u16()));
        // The Java client ignores `pusher:subscription_error`.
        if error.is_auth_error() {
            self.send_auth_error(io, key, &why);
        }
    }

    pub(super) fn on_subscribed(&mut self, io: &mut Io, key: Key, channel: ChannelId) {
        if self.sessions.with_inbox(channel) == Some(key) {
            self.greet_session(io, key);
        } else if is_cache_channel(io.broker, channel) {
            self.send_last_event(io, key, channel);
        } else {
            self.watchers.on_subscribed(io, key);
        }
    }

    pub(super) fn on_presence_full(&mut self, io: &mut Io, key: Key, name: &str) {
        if self.unsubscribe(io, key, name) {
            self.reject_subscription(io, key, name, SubscribeError::PresenceFull);
        }
    }

    /// Returns whether the client was subscribed.
    fn unsubscribe(&mut self, io: &mut Io, key: Key, name: &str) -> bool {
        let Some(client) = self.clients.get_mut(&key) else { return false };
        let Some(Subscription { channel, member }) = client.subscriptions.remove(name) else { return false };
        client.charge.shrink(subscription_bytes(name, member.as_deref()));
        if let (Some(member), Some(app)) = (member, io.cx.config.pusher.get(client.app)) {
            self.users.remove(user_key(app, &member.user), key);
        }
        io.broker.unsubscribe_ephemeral(&mut io.cx, client.id, channel);
        true
    }

    pub(super) fn unsubscribe_all(&mut self, io: &mut Io, key: Key) {
        while let Some(name) = self.clients.get(&key).and_then(|client| client.subscriptions.keys().next().cloned()) {
            self.unsubscribe(io, key, &name);
        }
    }

    /// Removes a client here and at the broker.
    pub(super) fn release(&mut self, io: &mut Io, info: ClientInfo, code: Option<CloseCode>) {
        let key = Key::of(info.sender.client);
        self.unsubscribe_all(io, key);
        if let Some(PusherClient { app, user: Some(user), .. }) = self.clients.remove(&key)
            && let Some(app) = io.cx.config.pusher.get(app)
        {
            self.users.remove(user_key(app, &user), key);
        }
        io.release_client(info, code);
    }

    /// Closes all connections of a user on this shard.
    pub(super) fn terminate_user(&mut self, io: &mut Io, user: ChannelId) {
        for key in self.users.connections(user) {
            match self.clients.get(&key).map(|client| client.websocket) {
                Some(Some(conn)) => io.spawn(Task::Close(conn, TERMINATED.code, TERMINATED.reason)),
                Some(None) => self.close_session(io, key, TERMINATED),
                None => debug_assert!(false, "{key:?} is in the user index, but is not a client"),
            }
        }
    }

    pub(super) fn send(&mut self, io: &mut Io, key: Key, message: ServerEvent<'_>) {
        self.record_error(io, key, None, &message);
        self.send_frames(io, key, &text_frame(&message.write()));
    }

    /// Sends WebSocket frames to one client, in the encoding of its transport and after everything that was published before.
    pub(super) fn send_frames(&mut self, io: &mut Io, key: Key, frames: &Bytes) {
        io.broker.flush(&mut io.cx);
        match self.clients.get(&key).map(|client| client.websocket) {
            Some(Some(conn)) => io.conns().send(conn, frames.clone()),
            Some(None) => {
                let lines = outbound::encode(&io.cx.env.memory, frame::own(frames).map(|(_, text)| text));
                self.queue_lines(io, key, lines);
            }
            None => {}
        }
    }
}
