//! The ports of `WRS_LISTEN`. This file admits their connections, and `clients` serves those that have a fixed channel: `lines://`
//! and axon. A connection of `json://` is handed back, because it is a multiplexed client.

mod clients;
mod handover;
mod rejections;

use std::collections::BTreeMap;

use super::adapter::{Adapter, NodeEvent};
use super::clients::ClientDetails;
use super::io::{AdapterTimer, Io};
use super::request::{channel, is_queue};
use super::tasks::Task;
use crate::auth::grant::Grant;
use crate::auth::tokens::Permissions;
use crate::base::allowance::is_overdue;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{ChannelId, ConnId};
use crate::base::time::Time;
use crate::broker::bus::interface::{AdapterId, Key, Notification, Rejection, Replay, Subscribe, Subscribing, Tag};
use crate::broker::bus::outcomes::CreateError;
use crate::broker::channels::open::Opener;
use crate::codec::frame::CloseCode;
use crate::model::name::ChannelRef;
use crate::peer_message::RoomFor;
use crate::settings::{AxonSocket, Listener, Protocol};
use crate::transport::ClientInfo;
use crate::transport::raw::Accepted;
use clients::{Client, Encoded};
use rejections::{Reason, Rejections};

pub(super) const ID: AdapterId = AdapterId(7);

/// A connection that waits for its TLS handshake or for the broker.
#[derive(Debug)]
struct Pending {
    conn: ConnId,
    listener: usize,
    timer: Option<Time>,
}

#[derive(Default, Debug)]
pub(super) struct Listeners {
    listeners: Vec<Listener>,
    pending: BoxedMap<Key, Pending>,
    /// The pending connections whose TLS handshake is not complete. The broker does not know them yet.
    handshaking: BTreeMap<ConnId, Key>,
    clients: BoxedMap<Key, Client>,
    /// The client of each message that waits for its receipt.
    receipts: BTreeMap<Key, Key>,
    /// The batch that is being delivered to one subscriber after another.
    shared: Option<Encoded>,
    rejections: Rejections,
}

impl Listeners {
    pub(super) fn new(listeners: &[Listener]) -> Self {
        Listeners { listeners: listeners.to_vec(), ..Listeners::default() }
    }

    /// Returns true if the connection is ready, and is for the multiplexing adapter.
    pub(super) fn accepted(&mut self, io: &mut Io, accepted: Accepted) -> bool {
        let Accepted { conn, from, listener, is_last } = accepted;
        if !io.conns().opened_raw(conn, from) {
            return false;
        }
        let Some(settings) = self.listeners.get(listener) else {
            io.conns().abort(conn);
            return false;
        };
        if !settings.allows(from) {
            self.reject(io, conn, listener, Reason::Address);
        } else if is_last {
            io.conns().count_file_shortage(RoomFor::Other);
            self.reject(io, conn, listener, Reason::OpenFiles);
        } else if settings.is_tls() {
            let key = io.broker.next_key(&mut io.cx);
            self.handshaking.insert(conn, key);
            self.wait(io, key, Pending { conn, listener, timer: None });
        } else {
            return self.on_ready(io, conn, listener);
        }
        false
    }

    /// A connection's TLS handshake is complete. Returns the same as [`Listeners::accepted`].
    pub(super) fn secured(&mut self, io: &mut Io, conn: ConnId) -> bool {
        let pending = self.handshaking.get(&conn).copied().and_then(|key| self.take_pending(io, key));
        pending.is_some_and(|pending| self.on_ready(io, conn, pending.listener))
    }

    fn on_ready(&mut self, io: &mut Io, conn: ConnId, listener: usize) -> bool {
        let Some(channel) = self.listeners.get(listener).and_then(|settings| settings.channel.clone()) else {
            return true;
        };
        self.subscribe(io, conn, listener, channel);
        false
    }

    fn subscribe(&mut self, io: &mut Io, conn: ConnId, listener: usize, channel: ChannelRef) {
        if io.transport.peer_address(conn).is_none() {
            return;
        }
        if !io.broker.is_serving(io.cx.now) {
            return self.reject(io, conn, listener, Reason::Broker(Rejection::Unavailable));
        }
        match channel {
            ChannelRef::Id(channel) => self.subscribe_to(io, conn, listener, channel),
            ChannelRef::Name(name) => {
                let key = io.broker.next_key(&mut io.cx);
                self.wait(io, key, Pending { conn, listener, timer: None });
                io.broker.open(&mut io.cx, Tag { adapter: ID, key }, &name, Opener::NODE);
            }
        }
    }

    fn on_opened(&mut self, io: &mut Io, key: Key, result: Result<ChannelId, CreateError>) {
        let Some(Pending { conn, listener, .. }) = self.take_pending(io, key) else { return };
        match result {
            Ok(channel) => self.subscribe_to(io, conn, listener, channel),
            Err(CreateError::NoChannel) => self.reject(io, conn, listener, Reason::Broker(Rejection::NoChannel)),
            Err(_) => self.reject(io, conn, listener, Reason::NotCreated),
        }
    }

    fn subscribe_to(&mut self, io: &mut Io, conn: ConnId, listener: usize, channel: ChannelId) {
        let (Some(settings), Some(from)) = (self.listeners.get(listener), io.transport.peer_address(conn)) else {
            return;
        };
        let Listener { protocol, permissions, echo, pull, since, .. } = *settings;
        if let (Protocol::Axon(socket), Ok(found)) = (protocol, self::channel(io.broker, channel))
            && matches!(socket, AxonSocket::Req | AxonSocket::Rep) != found.pattern.has_requests()
        {
            return self.reject(io, conn, listener, Reason::WrongPattern);
        }
        let mut grant =
            Grant::configured(channel, Permissions { receive: permissions.receive, send: permissions.send });
        if is_queue(io.broker, channel) {
            let Some(publishes) = grant.publish_only() else {
                return self.reject(io, conn, listener, Reason::WorkQueue);
            };
            grant = publishes;
        }
        let request =
            Subscribe { grant, from, echo, pull, since: since.at(super::request::wall_clock(io)), once: false };
        match io.broker.subscribe(&mut io.cx, ID, request) {
            Some(Subscribing::Admitted(admitted)) => self.start(io, conn, listener, admitted),
            Some(Subscribing::Pending(key)) => self.wait(io, key, Pending { conn, listener, timer: None }),
            None => self.reject(io, conn, listener, Reason::Broker(Rejection::NoChannel)),
        }
    }

    /// Starts or restarts the timeout of a pending connection.
    fn wait(&mut self, io: &mut Io, key: Key, mut pending: Pending) {
        let config = io.cx.config;
        let timeout = if self.handshaking.contains_key(&pending.conn) {
            config.handshake_timeout
        } else {
            config.admission_timeout
        };
        io.set_timer(&mut pending.timer, ID, AdapterTimer::Handshake(key), Some(io.cx.now + timeout));
        self.pending.insert(key, pending);
    }

    fn take_pending(&mut self, io: &mut Io, key: Key) -> Option<Pending> {
        let mut pending = self.pending.remove(&key)?;
        self.handshaking.remove(&pending.conn);
        io.set_timer(&mut pending.timer, ID, AdapterTimer::Handshake(key), None);
        Some(pending)
    }

    fn reject_pending(&mut self, io: &mut Io, key: Key, reason: Reason) {
        io.broker.cancel(key);
        if let Some(pending) = self.take_pending(io, key) {
            self.reject(io, pending.conn, pending.listener, reason);
        }
    }

    fn reject(&mut self, io: &mut Io, conn: ConnId, listener: usize, reason: Reason) {
        self.record_rejection(io, conn, listener, reason);
        io.conns().abort(conn);
    }

    fn record_rejection(&mut self, io: &mut Io, conn: ConnId, listener: usize, reason: Reason) {
        if let Some(settings) = self.listeners.get(listener) {
            self.rejections.record(io, conn, settings, reason);
        }
    }

    fn on_pending_timeout(&mut self, io: &mut Io, key: Key) {
        let Some(pending) = self.pending.remove(&key) else { return };
        // After a stall of this node, the response may be waiting to be read.
        let is_extended = pending.timer.is_some_and(|at| is_overdue(io.cx.now, at))
            && io.transport.extend_after_stall(&io.cx, pending.conn);
        let is_handshaking = self.handshaking.contains_key(&pending.conn);
        self.wait(io, key, pending);
        if !is_extended {
            let reason =
                if is_handshaking { Reason::TlsTimeout } else { Reason::Broker(io.broker.cause_of_timeout(key)) };
            self.reject_pending(io, key, reason);
        }
    }
}

impl Adapter for Listeners {
    fn on_broker(&mut self, io: &mut Io, key: Key, notification: Notification) {
        match notification {
            Notification::Opened(result) => self.on_opened(io, key, result.map(|opened| opened.id)),
            Notification::Messages(batch) => self.deliver(io, key, &batch),
            Notification::Refused(refusal) => self.on_refused(io, key, refusal),
            Notification::Published { .. } => self.on_published(io, key),
            Notification::Admitted(admitted) => {
                match self.take_pending(io, key).filter(|pending| io.transport.contains(pending.conn)) {
                    Some(pending) => self.start(io, pending.conn, pending.listener, admitted),
                    None => io.broker.abandon(&mut io.cx, admitted),
                }
            }
            Notification::Rejected(rejection) => self.reject_pending(io, key, Reason::Broker(rejection)),
            Notification::CatchingUp => {
                if let Some(pending) = self.pending.remove(&key) {
                    self.wait(io, key, pending);
                }
            }
            other => debug_assert!(false, "{other:?} is not for a client of a listener"),
        }
    }

    fn on_node(&mut self, io: &mut Io, event: NodeEvent) {
        if matches!(event, NodeEvent::Draining | NodeEvent::Unavailable) {
            for key in self.pending.keys().copied() {
                io.broker.cancel(key);
                io.spawn(Task::Adapter(Tag { adapter: ID, key }));
            }
        }
    }

    fn on_task(&mut self, io: &mut Io, key: Key) -> usize {
        if self.pending.contains_key(&key) {
            self.reject_pending(io, key, Reason::Broker(Rejection::Unavailable));
        }
        0
    }

    fn on_timer(&mut self, io: &mut Io, timer: AdapterTimer) {
        match timer {
            AdapterTimer::Handshake(key) => self.on_pending_timeout(io, key),
            AdapterTimer::Client(key) => self.on_client_timer(io, key),
            AdapterTimer::Step | AdapterTimer::Retry => debug_assert!(false, "{timer:?} is never set"),
        }
    }

    fn on_data(&mut self, io: &mut Io, conn: ConnId, bytes: &mut [u8]) -> usize {
        self.read(io, conn, bytes)
    }

    fn on_replay(&mut self, io: &mut Io, replay: &Replay) {
        self.replay(io, replay);
    }

    fn close(&mut self, io: &mut Io, client: ClientInfo, code: CloseCode, _reason: &str) {
        if code == CloseCode::NORMAL {
            self.close_later(io, Key::of(client.sender.client), code);
        } else {
            self.close_now(io, client, code);
        }
    }

    fn details(&self, io: &Io, client: ClientInfo) -> Option<ClientDetails> {
        let transport = self.clients.get(&Key::of(client.sender.client))?.transport();
        Some(ClientDetails { transport, ..io.client_details(client)? })
    }

    fn on_disconnected(&mut self, io: &mut Io, client: ClientInfo) {
        self.release(io, client, None);
    }
}
