//! `lines://` listeners: plain TCP, on which every line is a message of the listener's channel.

mod codec;
mod rejections;

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};

use super::adapter::{Adapter, NodeEvent};
use super::clients::ClientDetails;
use super::io::{AdapterTimer, Io};
use super::page_cache::{PageKey, SHARED_MIN};
use super::request::is_queue;
use super::tasks::Task;
use crate::auth::grant::Grant;
use crate::auth::tokens::{May, Only};
use crate::base::allowance::is_overdue;
use crate::base::id::{ChannelId, ConnId};
use crate::base::time::Time;
use crate::broker::interface::{
    AdapterId, Admitted, Batch, CreateError, Key, Notification, Rejection, Replay, Sink, Subscribe, Subscribing, Tag,
};
use crate::config::Listener;
use crate::model::name::ChannelRef;
use crate::model::pattern::envelope;
use crate::rest::{Answer, Problem};
use crate::telemetry::metrics::Limit;
use crate::transport::ClientInfo;
use crate::transport::raw::Accepted;
use crate::wire::frame::{self, CloseCode};
use crate::wire::message::Kind;
use crate::wire::payload::Payload;
use codec::{Splitter, Violation};
use rejections::{Reason, Rejections};

pub(super) const ID: AdapterId = AdapterId(7);

/// A connection that waits for its TLS handshake or for the broker.
#[derive(Debug)]
struct Pending {
    conn: ConnId,
    listener: usize,
    timer: Option<Time>,
}

#[derive(Debug)]
struct Client {
    conn: ConnId,
    listener: usize,
    only: Option<Only>,
    splitter: Splitter,
    /// Set when its input has ended. It is closed with this code when `timer` fires.
    closing: Option<CloseCode>,
    timer: Option<Time>,
}

#[derive(Default, Debug)]
pub(super) struct Lines {
    listeners: Vec<Listener>,
    pending: BTreeMap<Key, Pending>,
    /// The pending connections whose TLS handshake is not complete. The broker does not know them yet.
    handshaking: BTreeMap<ConnId, Key>,
    clients: BTreeMap<Key, Client>,
    /// A batch and its encoding, while it is delivered to one subscriber after another.
    shared: Option<(Bytes, Bytes)>,
    rejections: Rejections,
}

impl Lines {
    pub(super) fn new(listeners: &[Listener]) -> Self {
        Lines { listeners: listeners.to_vec(), ..Lines::default() }
    }

    pub(super) fn accepted(&mut self, io: &mut Io, accepted: Accepted) {
        let Accepted { conn, from, listener, is_last } = accepted;
        if !io.conns().opened_raw(conn, from) {
            return;
        }
        let Some(settings) = self.listeners.get(listener) else { return io.conns().abort(conn) };
        if !settings.allows(from) {
            self.reject(io, conn, listener, Reason::Address);
        } else if is_last {
            io.conns().count_file_shortage();
            self.reject(io, conn, listener, Reason::OpenFiles);
        } else if settings.is_tls() {
            let key = io.broker.next_key(&mut io.cx);
            self.handshaking.insert(conn, key);
            self.wait(io, key, Pending { conn, listener, timer: None });
        } else {
            self.subscribe(io, conn, listener);
        }
    }

    /// A connection's TLS handshake is complete.
    pub(super) fn secured(&mut self, io: &mut Io, conn: ConnId) {
        if let Some(pending) = self.handshaking.get(&conn).copied().and_then(|key| self.take_pending(io, key)) {
            self.subscribe(io, conn, pending.listener);
        }
    }

    fn subscribe(&mut self, io: &mut Io, conn: ConnId, listener: usize) {
        let (Some(settings), Some(from)) = (self.listeners.get(listener), io.transport.peer_address(conn)) else {
            return;
        };
        if !io.broker.is_serving(io.cx.now) {
            return self.reject(io, conn, listener, Reason::Broker(Rejection::Unavailable));
        }
        match settings.channel.clone() {
            ChannelRef::Id(channel) => self.subscribe_to(io, conn, listener, channel),
            ChannelRef::Name(name) => {
                let key = io.broker.next_key(&mut io.cx);
                self.wait(io, key, Pending { conn, listener, timer: None });
                io.broker.create_on_use(&mut io.cx, Tag { adapter: ID, key }, &name, from);
            }
        }
    }

    fn on_created(&mut self, io: &mut Io, key: Key, result: Result<ChannelId, CreateError>) {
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
        let Listener { may, echo, pull, since, .. } = *settings;
        let mut grant = Grant::configured(channel, May { receive: may.receive, send: may.send });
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
        let timeout =
            if self.handshaking.contains_key(&pending.conn) { config.handshake_timeout } else { config.seat_timeout };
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
            let reason = if is_handshaking { Reason::TlsTimeout } else { Reason::Broker(Rejection::Unavailable) };
            self.reject_pending(io, key, reason);
        }
    }

    fn start(&mut self, io: &mut Io, conn: ConnId, listener: usize, admitted: Admitted) {
        let (from, only) = (admitted.request().from, admitted.request().grant.permissions().only());
        let (sender, replay) = io.broker.activate(&mut io.cx, ID, admitted, Sink::Adapter(Some(conn)));
        let client = Client { conn, listener, only, splitter: Splitter::default(), closing: None, timer: None };
        self.clients.insert(Key::of(sender.client), client);
        io.conns().start_raw(ClientInfo { adapter: ID, sender, from }, Default::default());
        if let Some(replay) = replay {
            self.on_replay(io, &replay);
        }
    }

    fn deliver(&mut self, io: &mut Io, key: Key, batch: &Batch) {
        let lines = match self.shared.take() {
            Some((frames, lines)) if std::ptr::eq(&*frames, &*batch.frames) => lines,
            _ => codec::encode([batch.frames.clone()], batch.frames.len()),
        };
        self.shared = batch.is_repeated.then(|| (batch.frames.clone(), lines.clone()));
        if let Some(client) = self.clients.get(&key) {
            io.conns().deliver(client.conn, lines);
        }
    }

    /// Closes a client after the current input, so that it still receives what its last lines have caused on this shard.
    fn close_later(&mut self, io: &mut Io, key: Key, code: CloseCode) {
        if let Some(client) = self.clients.get_mut(&key) {
            client.closing.get_or_insert(code);
            io.set_timer(&mut client.timer, ID, AdapterTimer::Client(key), Some(io.cx.now));
        }
    }

    fn close_now(&mut self, io: &mut Io, info: ClientInfo, code: CloseCode) {
        self.release(io, info, Some(code));
        if code == CloseCode::TOO_SLOW {
            io.conns().abort_stream(info.sender.conn);
        } else {
            io.conns().finish_raw(info.sender.conn, code);
        }
    }

    fn release(&mut self, io: &mut Io, info: ClientInfo, code: Option<CloseCode>) {
        let key = Key::of(info.sender.client);
        if let Some(mut client) = self.clients.remove(&key) {
            io.set_timer(&mut client.timer, ID, AdapterTimer::Client(key), None);
        }
        io.release_client(info, code);
    }
}

impl Adapter for Lines {
    fn on_broker(&mut self, io: &mut Io, key: Key, notification: Notification) {
        match notification {
            Notification::Created(result) => self.on_created(io, key, result),
            Notification::Messages(batch) => self.deliver(io, key, &batch),
            Notification::Refused(refusal) => {
                if let Some(client) = self.clients.get(&key) {
                    io.record_refusal(client.conn, None, &Problem::from(refusal));
                    let mut line = BytesMut::new();
                    envelope::error_message(&mut line, refusal.code(), refusal.reason());
                    line.put_u8(b'\n');
                    io.conns().send(client.conn, line.freeze());
                }
            }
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
            AdapterTimer::Client(key) => {
                if let Some(&Client { conn, closing: Some(code), .. }) = self.clients.get(&key)
                    && let Some(info) = io.transport.client(conn)
                {
                    self.close_now(io, info, code);
                }
            }
            AdapterTimer::Step | AdapterTimer::Retry => debug_assert!(false, "{timer:?} is never set"),
        }
    }

    fn on_data(&mut self, io: &mut Io, conn: ConnId, bytes: &mut [u8]) -> usize {
        let Some(info @ ClientInfo { sender, .. }) = io.transport.client(conn) else { return bytes.len() };
        let key = Key::of(sender.client);
        let Some(client) = self.clients.get_mut(&key).filter(|client| client.closing.is_none()) else {
            return bytes.len();
        };
        let (mut input, listener) = (&*bytes, client.listener);
        let violation = loop {
            if input.is_empty() || !io.conns().is_within_rate(conn) {
                break None;
            }
            match client.splitter.next(&mut input, io.cx.config.message_bytes_max) {
                Ok(Some(line)) => {
                    io.conns().count_message(conn);
                    let kind = if std::str::from_utf8(line).is_ok() { Kind::Text } else { Kind::Binary };
                    io.broker.publish(&mut io.cx, &sender, client.only, kind, Payload::Borrowed(line));
                }
                Ok(None) => break None,
                Err(violation) => break Some(violation),
            }
        };
        io.broker.flush(&mut io.cx);
        match violation {
            None => return bytes.len() - input.len(),
            Some(Violation::TooLong) => {
                io.limit_reached(Limit::MessageSize);
                io.record_close(info, CloseCode::TOO_BIG, "line too long");
                self.close_later(io, key, CloseCode::TOO_BIG);
            }
            Some(Violation::WrongProtocol) => {
                self.record_rejection(io, conn, listener, Reason::WrongProtocol);
                self.close_later(io, key, CloseCode::POLICY);
            }
        }
        bytes.len()
    }

    fn on_replay(&mut self, io: &mut Io, replay: &Replay) {
        let (conn, length) = (replay.subscriber.conn, replay.page.frames.len());
        io.transport.set_steady(conn, replay.is_live);
        let encode = || codec::encode(replay.batches().map(|batch| batch.frames), length);
        let lines = if length < SHARED_MIN || replay.skips_any() {
            encode()
        } else {
            let key = PageKey::Adapter(ID, replay.page.before);
            io.cached_page(replay.channel, length, key, |_| Answer::body("", encode())).0.body
        };
        let count: usize = replay.batches().map(|batch| frame::count(&batch.frames)).sum();
        io.broker.metrics_mut().messages_out(count as u64, lines.len());
        // The write is needed even if it is empty, because its `Input::Flushed` requests the next page.
        io.conns().deliver(conn, lines);
    }

    fn close(&mut self, io: &mut Io, client: ClientInfo, code: CloseCode, _reason: &str) {
        if code == CloseCode::NORMAL {
            self.close_later(io, Key::of(client.sender.client), code);
        } else {
            self.close_now(io, client, code);
        }
    }

    fn details(&self, io: &Io, client: ClientInfo) -> Option<ClientDetails> {
        Some(ClientDetails { transport: "lines", ..io.client_details(client)? })
    }

    fn on_disconnected(&mut self, io: &mut Io, client: ClientInfo) {
        self.release(io, client, None);
    }
}
