//! The clients of a listener with a fixed channel: what they publish, and how messages are written to them.

use bytes::{BufMut, Bytes, BytesMut};

use super::handover::Handover;
use super::rejections::Reason;
use super::{ID, Listeners};
use crate::api::Response;
use crate::api::problem::Problem;
use crate::auth::grant::Grant;
use crate::base::id::ConnId;
use crate::base::time::Time;
use crate::broker::bus::interface::{Admitted, Batch, Key, Replay, Sink};
use crate::broker::router::{NewMessage, Sender};
use crate::codec::axon::{self, Outgoing};
use crate::codec::frame::{self, CloseCode, Fault};
use crate::codec::lines::{self, Splitter, Violation};
use crate::codec::message::Kind;
use crate::codec::meta::MetaRef;
use crate::codec::object;
use crate::codec::payload::Payload;
use crate::model::pattern::envelope;
use crate::model::refusal::PublishError;
use crate::protocol::io::{AdapterTimer, Io};
use crate::protocol::page_cache::{PageKey, SHARED_MIN};
use crate::settings::{AxonSocket, Protocol};
use crate::telemetry::metrics::Limit;
use crate::transport::{ClientInfo, ClientOptions};

const LINE_TOO_LONG: Fault = Fault { code: CloseCode::TOO_BIG, reason: "line too long" };
const WRONG_PROTOCOL: Fault = Fault { code: CloseCode::POLICY, reason: "wrong protocol" };

#[derive(Debug)]
pub(super) struct Client {
    pub(super) sender: Sender,
    pub(super) grant: Grant,
    listener: usize,
    pub(super) protocol: Protocol,
    splitter: Splitter,
    /// The client's input is not read while this is set.
    pub(super) handover: Option<Box<Handover>>,
    /// Set when its input has ended. It is closed with this code when `timer` fires.
    closing: Option<CloseCode>,
    /// For `closing`, or else for `handover`.
    timer: Option<Time>,
}

/// A batch in one protocol.
#[derive(Debug)]
pub(super) struct Encoded {
    frames: Bytes,
    protocol: Protocol,
    bytes: Bytes,
}

/// `length` is the total length of the batches.
fn encode(protocol: Protocol, batches: impl IntoIterator<Item = Bytes>, length: usize) -> Bytes {
    let Protocol::Axon(socket) = protocol else { return lines::encode(batches, length) };
    let mut out = BytesMut::with_capacity(length);
    for frames in batches {
        for message in object::messages(&frames, None, 0) {
            match socket {
                AxonSocket::Req | AxonSocket::Rep => axon::put_envelope(&mut out, message.body.payload),
                AxonSocket::Sub | AxonSocket::Pull => axon::put_message(&mut out, &message),
                // On an echo channel, these get their own messages.
                AxonSocket::Pub | AxonSocket::Push => {}
            }
        }
    }
    out.freeze()
}

impl Client {
    pub(super) fn transport(&self) -> &'static str {
        if self.protocol == Protocol::Lines { "lines" } else { "axon" }
    }

    pub(super) fn set_timer(&mut self, io: &mut Io, at: Option<Time>) {
        io.set_timer(&mut self.timer, ID, AdapterTimer::Client(Key::of(self.sender.client)), at);
    }

    /// Publishes the next line. Returns whether there was a complete one.
    fn read_line(&mut self, io: &mut Io, input: &mut &[u8]) -> Result<bool, Fault> {
        let line = self.splitter.next(input, io.cx.config.message_bytes_max).map_err(|violation| match violation {
            Violation::TooLong => LINE_TOO_LONG,
            Violation::WrongProtocol => WRONG_PROTOCOL,
        });
        let Some(line) = line? else { return Ok(false) };
        let kind = if std::str::from_utf8(line).is_ok() { Kind::Text } else { Kind::Binary };
        io.broker.publish(&mut io.cx, &self.sender, self.grant.permissions().only(), kind, Payload::Borrowed(line));
        Ok(true)
    }

    /// Like [`Client::read_line`]. A message of a socket that waits for a worker is left in `handover`.
    fn read_axon(&mut self, io: &mut Io, socket: AxonSocket, input: &mut &[u8]) -> Result<bool, Fault> {
        let Some(arguments) = axon::next(input, io.cx.config.message_bytes_max)? else { return Ok(false) };
        let message = match socket {
            AxonSocket::Req => Outgoing::request(&arguments)?,
            AxonSocket::Rep => Outgoing::reply(&arguments)?,
            _ => Outgoing::message(&arguments)?,
        };
        if message.payload.len() > io.cx.config.message_bytes_max {
            return Err(Fault::TOO_BIG);
        }
        if matches!(socket, AxonSocket::Push | AxonSocket::Req) {
            self.handover = Some(Handover::new(io, message)?);
        } else {
            let message = NewMessage {
                kind: message.kind,
                payload: &message.payload,
                meta: MetaRef { user: None, name: message.name },
            };
            io.broker.publish_message(
                &mut io.cx,
                &self.sender,
                (self.grant.permissions().only(), self.grant.standing()),
                message,
            );
        }
        Ok(true)
    }
}

impl Listeners {
    pub(super) fn start(&mut self, io: &mut Io, conn: ConnId, listener: usize, admitted: Admitted) {
        let protocol = self.listeners.get(listener).map_or(Protocol::Lines, |settings| settings.protocol);
        let (from, grant) = (admitted.request().from, admitted.request().grant.clone());
        let (sender, replay) = io.broker.activate(&mut io.cx, ID, admitted, Sink::Adapter(Some(conn)));
        let splitter = Splitter::default();
        let client = Client { sender, grant, listener, protocol, splitter, handover: None, closing: None, timer: None };
        self.clients.insert(Key::of(sender.client), client);
        io.conns().start_raw(ClientInfo { adapter: ID, sender, from }, ClientOptions::default());
        if let Some(replay) = replay {
            self.replay(io, &replay);
        }
    }

    /// Returns the number of bytes that were used.
    pub(super) fn read(&mut self, io: &mut Io, conn: ConnId, bytes: &[u8]) -> usize {
        let Some(info) = io.transport.client(conn) else { return bytes.len() };
        let key = Key::of(info.sender.client);
        let Some(client) = self.clients.get_mut(&key).filter(|client| client.closing.is_none()) else {
            return bytes.len();
        };
        let (mut input, listener, was_waiting) = (bytes, client.listener, client.handover.is_some());
        let result = loop {
            if input.is_empty() || client.handover.is_some() || !io.conns().is_within_rate(conn) {
                break Ok(());
            }
            let read = match client.protocol {
                Protocol::Axon(socket) => client.read_axon(io, socket, &mut input),
                Protocol::Lines | Protocol::Json => client.read_line(io, &mut input),
            };
            match read {
                Ok(true) => io.conns().count_message(conn),
                other => break other.map(drop),
            }
        };
        io.broker.flush(&mut io.cx);
        let Err(fault) = result else {
            if !was_waiting && client.handover.is_some() {
                self.begin_handover(io, key);
            }
            return bytes.len() - input.len();
        };
        match fault {
            WRONG_PROTOCOL => self.record_rejection(io, conn, listener, Reason::WrongProtocol),
            Fault { code, reason } => {
                if code == CloseCode::TOO_BIG {
                    io.limit_reached(Limit::MessageSize);
                }
                io.record_close(info, code, reason);
            }
        }
        self.close_later(io, key, fault.code);
        bytes.len()
    }

    pub(super) fn deliver(&mut self, io: &mut Io, key: Key, batch: &Batch) {
        let Some(&Client { sender, protocol, .. }) = self.clients.get(&key) else { return };
        let bytes = match self.shared.take() {
            Some(known) if std::ptr::eq(&*known.frames, &*batch.frames) && known.protocol == protocol => known.bytes,
            _ => encode(protocol, [batch.frames.clone()], batch.frames.len()),
        };
        self.shared =
            batch.is_repeated.then(|| Encoded { frames: batch.frames.clone(), protocol, bytes: bytes.clone() });
        io.conns().deliver(sender.conn, bytes);
    }

    pub(super) fn replay(&mut self, io: &mut Io, replay: &Replay) {
        let Some(&Client { protocol, .. }) = self.clients.get(&Key::of(replay.client)) else { return };
        let (conn, length) = (replay.subscriber.conn, replay.page.frames.len());
        io.transport.set_steady(conn, replay.is_live);
        let encode = || encode(protocol, replay.batches().map(|batch| batch.frames), length);
        let bytes = if length < SHARED_MIN || replay.skips_any() {
            encode()
        } else {
            let key = PageKey::Listener(protocol, replay.page.before);
            io.cached_page(replay.channel, length, key, |_| Response::body("", encode())).0.body
        };
        let count: usize = replay.batches().map(|batch| frame::count(&batch.frames)).sum();
        io.broker.metrics_mut().messages_out(count as u64, bytes.len());
        // The write is needed even if it is empty, because its `Input::Flushed` requests the next page.
        io.conns().deliver(conn, bytes);
    }

    /// A message has reached nobody. `key` is that of its client or of its receipt.
    pub(super) fn on_refused(&mut self, io: &mut Io, key: Key, refusal: PublishError) {
        let key = self.receipts.get(&key).copied().unwrap_or(key);
        let Some(client) = self.clients.get(&key) else { return };
        let conn = client.sender.conn;
        if client.handover.is_some() {
            return self.on_handover_refused(io, key, refusal);
        }
        io.record_refusal(conn, None, &Problem::from(refusal));
        if client.protocol == Protocol::Lines {
            let mut line = BytesMut::new();
            envelope::error_message(&mut line, refusal.code().as_str(), &refusal.message());
            line.put_u8(b'\n');
            io.conns().send(conn, line.freeze());
        }
    }

    pub(super) fn on_client_timer(&mut self, io: &mut Io, key: Key) {
        let Some(client) = self.clients.get_mut(&key) else { return };
        client.timer = None;
        match (client.closing, io.transport.client(client.sender.conn)) {
            (Some(code), Some(info)) => self.close_now(io, info, code),
            _ => self.on_handover_timer(io, key),
        }
    }

    /// Closes a client after the current input, so that it still receives what its last lines have caused on this shard.
    pub(super) fn close_later(&mut self, io: &mut Io, key: Key, code: CloseCode) {
        if let Some(client) = self.clients.get_mut(&key) {
            client.closing.get_or_insert(code);
            client.set_timer(io, Some(io.cx.now));
        }
    }

    pub(super) fn close_now(&mut self, io: &mut Io, info: ClientInfo, code: CloseCode) {
        self.release(io, info, Some(code));
        if code == CloseCode::TOO_SLOW {
            io.conns().abort_stream(info.sender.conn);
        } else {
            io.conns().finish_raw(info.sender.conn, code);
        }
    }

    pub(super) fn release(&mut self, io: &mut Io, info: ClientInfo, code: Option<CloseCode>) {
        let key = Key::of(info.sender.client);
        self.end_attempt(io, key);
        if let Some(mut client) = self.clients.remove(&key) {
            client.set_timer(io, None);
        }
        io.release_client(info, code);
    }
}
