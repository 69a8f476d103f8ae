//! A *link* connects a client's transport with its emulated connection, and translates between their frames.

use std::net::IpAddr;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use http::StatusCode;

use super::SockJs;
use crate::api::ErrorBody;
use crate::api::problem::Problem;
use crate::api::sockjs::Route;
use crate::base::id::ConnId;
use crate::base::time::Time;
use crate::broker::bus::interface::Key;
use crate::client_memory::{Charge, Exhausted};
use crate::codec::frame::{self, CloseCode, Fault, OpCode};
use crate::codec::sockjs::encode_messages;
use crate::effect::Effect;
use crate::protocol::io::Io;
use crate::protocol::request::{HttpRequest, SHUTTING_DOWN};
use crate::protocol::sessions::session;
use crate::transport::emulated::is_emulated;

/// How often a client that has to wait checks whether it may continue.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(5);
/// What a link is charged until it is admitted as a client, or else until it ends.
const OPENING_BYTES: usize = 2 << 10;
/// A client waits while this much of its input has not been handled.
const HELD_BYTES_MAX: usize = 64 << 10;

#[derive(Debug)]
enum State {
    /// The session's inbox is not confirmed yet. It holds the handshake.
    Waiting(Vec<u8>),
    Connecting(ConnId),
    Open(ConnId),
    Closed,
}

#[derive(Debug)]
pub(super) struct Link {
    state: State,
    from: IpAddr,
    /// The client's own WebSocket. `None` for a session.
    websocket: Option<ConnId>,
    charge: Charge,
}

impl Link {
    fn conn(&self) -> Option<ConnId> {
        if let State::Connecting(conn) | State::Open(conn) = self.state { Some(conn) } else { None }
    }
}

/// The last output that was translated. Subscribers of one channel get the same bytes.
#[derive(Default)]
struct Translated {
    frames: Bytes,
    line: Option<Result<Bytes, Exhausted>>,
    /// The translated output in a WebSocket frame.
    framed: Option<Bytes>,
}

/// A client's frame, with a mask that changes nothing.
fn client_frame(opcode: OpCode, payload: &[u8]) -> BytesMut {
    let mut out = BytesMut::with_capacity(frame::HEADER_BYTES_MAX + payload.len());
    frame::encode_header(&mut out, opcode, false, payload.len());
    if let Some(length) = out.get_mut(1) {
        *length |= 0x80;
    }
    out.put_u32(0);
    out.put_slice(payload);
    out
}

/// Returns the error if a response to a handshake is one.
fn parse_refusal(response: &[u8]) -> Option<ErrorBody> {
    let status = response.get(9..12).and_then(|digits| StatusCode::from_bytes(digits).ok());
    let body = memchr::memmem::find(response, b"\r\n\r\n").and_then(|end| response.get(end..)).unwrap_or_default();
    (status != Some(StatusCode::SWITCHING_PROTOCOLS))
        .then(|| ErrorBody::parse(status.unwrap_or(StatusCode::BAD_GATEWAY), body))
}

impl SockJs {
    /// Call [`SockJs::connect`] next.
    pub(super) fn add_link(
        &mut self,
        io: &mut Io,
        request: &HttpRequest,
        route: Route,
        websocket: Option<ConnId>,
    ) -> Result<Key, Problem> {
        let handshake = route.handshake(request.head);
        let charge = io.cx.env.memory.try_charge(OPENING_BYTES + handshake.len()).map_err(|_| io.memory_exhausted())?;
        let key = io.broker.next_key(&mut io.cx);
        self.links.insert(key, Link { state: State::Waiting(handshake), from: request.from, websocket, charge });
        Ok(key)
    }

    pub(super) fn connect(&mut self, io: &mut Io, key: Key) {
        let Some(link) = self.links.get_mut(&key) else { return };
        let State::Waiting(handshake) = &link.state else { return };
        let conn = io.conns().open_emulated(link.from);
        io.conns().feed(conn, handshake);
        link.state = State::Connecting(conn);
        self.by_conn.insert(conn, key);
    }

    /// Ends the emulated connection.
    pub(super) fn disconnect(&mut self, io: &mut Io, key: Key) {
        // The drain may end the client's transport first, which is not logged.
        if io.cx.is_draining() {
            self.record_close(io, key, io.drain_close_code(), SHUTTING_DOWN);
        }
        let Some(link) = self.links.get_mut(&key) else { return };
        if let Some(conn) = link.conn() {
            self.by_conn.remove(&conn);
            io.conns().closed(conn);
        }
        link.state = State::Closed;
    }

    pub(super) fn remove_link(&mut self, io: &mut Io, key: Key) {
        self.disconnect(io, key);
        self.links.remove(&key);
    }

    /// The client has closed its WebSocket. The link ends after the messages that it has sent before.
    pub(super) fn finish_link(&mut self, io: &mut Io, key: Key) {
        match self.links.get(&key) {
            Some(&Link { state: State::Open(conn), .. }) => {
                io.conns().feed(conn, &client_frame(OpCode::Close, &CloseCode::NORMAL.0.to_be_bytes()))
            }
            _ => self.remove_link(io, key),
        }
    }

    pub(super) fn close_link(&mut self, io: &mut Io, key: Key, code: CloseCode, reason: &str) {
        match self.links.get(&key).map(|link| link.websocket) {
            Some(Some(conn)) => self.close_websocket(io, key, conn, code, reason),
            Some(None) => session::close_unrecorded(self, io, key, code, reason),
            None => {}
        }
    }

    pub(super) fn record_close(&self, io: &mut Io, key: Key, code: CloseCode, reason: &str) {
        if let Some(client) = self.links.get(&key).and_then(|link| io.transport.client(link.conn()?)) {
            io.record_close(client, code, reason);
        }
    }

    /// Passes on a message of the client.
    pub(super) fn feed_message(&self, io: &mut Io, key: Key, text: &[u8]) -> Result<(), Fault> {
        let Some(&Link { state: State::Open(conn), .. }) = self.links.get(&key) else {
            return Err(Fault::protocol("a message was sent before the session was open"));
        };
        io.conns().feed(conn, &client_frame(OpCode::Text, text));
        Ok(())
    }

    pub(super) fn busy_until(&self, io: &Io, key: Key) -> Option<Time> {
        let is_busy = match self.links.get(&key)?.state {
            State::Open(conn) => io.transport.held_input(conn) >= HELD_BYTES_MAX || io.broker.is_throttled(Some(conn)),
            State::Waiting(_) | State::Connecting(_) => true,
            State::Closed => false,
        };
        is_busy.then(|| io.cx.now + RETRY_INTERVAL)
    }

    /// Reports what waits for the client, as a host does after a write.
    pub(super) fn report_unsent(&self, io: &mut Io, key: Key, unsent: usize) {
        if let Some(conn) = self.links.get(&key).and_then(Link::conn) {
            io.conns().flushed(conn, unsent);
        }
    }

    /// Performs the actions on emulated connections. Returns whether there were any.
    pub(in crate::protocol) fn perform(&mut self, io: &mut Io) -> bool {
        let actions: Vec<Effect> = io.cx.out.extract(|effect| effect.conn().is_some_and(is_emulated)).collect();
        let mut translated = Translated::default();
        for action in &actions {
            match *action {
                Effect::Send { conn, ref bytes } => _ = self.on_output(io, conn, bytes, &mut translated),
                Effect::Truncate { conn } => _ = self.truncate(io, conn),
                Effect::Close { conn } => {
                    if let Some(key) = self.by_conn.get(&conn).copied() {
                        self.close_link(io, key, CloseCode::GOING_AWAY, "");
                    }
                }
                // A close frame comes before the end, and `busy_until` asks whether it is paused.
                _ => {}
            }
        }
        !actions.is_empty()
    }

    fn truncate(&mut self, io: &mut Io, conn: ConnId) -> Option<()> {
        let key = *self.by_conn.get(&conn)?;
        match self.links.get(&key)?.websocket {
            Some(websocket) => io.conns().truncate(websocket),
            None => session::truncate(self, key),
        }
        Some(())
    }

    fn on_output(&mut self, io: &mut Io, conn: ConnId, bytes: &Bytes, translated: &mut Translated) -> Option<()> {
        let key = *self.by_conn.get(&conn)?;
        let link = self.links.get_mut(&key)?;
        if let State::Connecting(_) = link.state {
            let refusal = parse_refusal(bytes);
            link.state = State::Open(conn);
            link.charge.resize(if refusal.is_some() { OPENING_BYTES } else { 0 });
            self.send_line(io, key, Ok(Bytes::from_static(b"o\n")), &mut None);
            if let Some(refusal) = refusal {
                self.close_link(io, key, refusal.close_code(), &refusal.detail);
            }
            return Some(());
        }
        if !std::ptr::eq(&translated.frames[..], &bytes[..]) {
            let line = encode_messages(bytes).map(|line| io.cx.env.memory.try_share(line.into()));
            *translated = Translated { frames: bytes.clone(), line, framed: None };
        }
        // Even an empty page of a history needs a report, because that requests the next one.
        self.send_line(io, key, translated.line.clone().unwrap_or(Ok(Bytes::new())), &mut translated.framed);
        match frame::own(bytes).next()? {
            (OpCode::Ping, payload) => io.conns().feed(conn, &client_frame(OpCode::Pong, payload)),
            (OpCode::Close, payload) => {
                let (code, reason) = payload.split_first_chunk()?;
                self.close_link(io, key, CloseCode(u16::from_be_bytes(*code)), &String::from_utf8_lossy(reason));
            }
            _ => {}
        }
        Some(())
    }

    /// `framed` keeps the line's WebSocket frame for the next client.
    fn send_line(&mut self, io: &mut Io, key: Key, line: Result<Bytes, Exhausted>, framed: &mut Option<Bytes>) {
        match (self.links.get(&key).and_then(|link| link.websocket), line) {
            (Some(conn), Ok(line)) => super::websocket::send_line(io, conn, &line, framed),
            (Some(_), Err(Exhausted)) => {
                io.memory_exhausted();
                self.record_close(io, key, CloseCode::TOO_SLOW, Exhausted::REASON);
                self.close_link(io, key, CloseCode::TOO_SLOW, Exhausted::REASON);
            }
            (None, line) => {
                if !line.as_ref().is_ok_and(Bytes::is_empty) {
                    session::queue(self, io, key, line);
                }
                self.report_unsent(io, key, self.sessions.get(key).map_or(0, |session| session.unsent()));
            }
        }
    }
}
