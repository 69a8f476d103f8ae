//! `GET /tunnels/{name}`: a WebSocket whose messages are the bytes of a TCP connection to a target in `WRS_TUNNELS`.
//!
//! Nothing is dropped. One side is not read while the other has too much unsent.

mod opening;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use super::adapter::{Adapter, NodeEvent};
use super::clients::ClientDetails;
use super::frames;
use super::io::Io;
use super::request::shutting_down;
use crate::auth::grant::Intent;
use crate::auth::identity::Identity;
use crate::auth::tokens::Permissions;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::ConnId;
use crate::broker::bus::interface::{AdapterId, Key, Notification};
use crate::codec::frame::{self, CloseCode, OpCode};
use crate::model::name::ChannelName;
use crate::settings;
use crate::transport::ClientInfo;
use crate::transport::websocket::{Incoming, Interrupt};
use opening::Opening;

pub(super) const ID: AdapterId = AdapterId(13);

/// One side is paused while the other has this many bytes unsent, until half of them are written.
const UNSENT_MAX: usize = 256 << 10;
const NOT_UTF8: &str = "the target sent invalid UTF-8";

#[derive(Debug)]
struct Tunnel {
    client: ClientInfo,
    target: ClientInfo,
    name: String,
    has_api_token: bool,
    /// Whether the target's bytes are sent in text frames.
    is_text: bool,
    /// Whether the target's bytes so far end inside a character.
    has_partial_character: bool,
    /// Whether the target has ended its output. The WebSocket is closed once that is written.
    is_ending: bool,
}

#[derive(Debug, Default)]
pub(super) struct Tunnels {
    openings: BoxedMap<Key, Opening>,
    /// The opening that each pending admission is for.
    admissions: BTreeMap<Key, Key>,
    tunnels: BoxedMap<Key, Tunnel>,
    /// Both connections of each tunnel.
    by_conn: BTreeMap<ConnId, Key>,
}

fn unsent(io: &Io, conn: ConnId) -> usize {
    io.transport.connection_state(conn).map_or(0, |state| state.unsent)
}

/// Pauses `source` if `sink` has too much unsent.
fn apply_backpressure(io: &mut Io, source: ConnId, sink: ConnId) {
    if unsent(io, sink) >= UNSENT_MAX {
        io.conns().hold_input(source);
    }
}

impl Tunnels {
    fn get(&self, conn: ConnId) -> Option<&Tunnel> {
        self.tunnels.get(self.by_conn.get(&conn)?)
    }

    fn get_mut(&mut self, conn: ConnId) -> Option<&mut Tunnel> {
        self.tunnels.get_mut(self.by_conn.get(&conn)?)
    }

    fn read_client(&mut self, io: &mut Io, conn: ConnId, target: ConnId, bytes: &mut [u8]) -> usize {
        let (mut incoming, mut data) = (Incoming::new(bytes), Vec::new());
        let interrupt = loop {
            let Some(mut reader) = io.transport.reader(io.cx.config, conn) else { return incoming.length() };
            match reader.next(io.cx.now, &mut incoming, |message| data.extend_from_slice(&message.payload)) {
                Ok(()) => {}
                Err(Interrupt::Ping(payload)) => frames::send_pong(io, conn, &payload),
                Err(interrupt) => break interrupt,
            }
        };
        if !data.is_empty() {
            io.conns().send(target, Bytes::from(data));
            apply_backpressure(io, conn, target);
        }
        frames::end_read(io, conn, &incoming, interrupt, |io, _, code| _ = self.release(io, conn, Some(code)))
    }

    fn read_target(&mut self, io: &mut Io, conn: ConnId, bytes: &[u8]) -> usize {
        let Some(tunnel) = self.get_mut(conn) else { return bytes.len() };
        let error = tunnel.is_text.then(|| std::str::from_utf8(bytes).err()).flatten();
        let (client, data) = (tunnel.client, error.and_then(|error| bytes.get(..error.valid_up_to())).unwrap_or(bytes));
        tunnel.has_partial_character = error.is_some();
        if !data.is_empty() {
            let mut out = BytesMut::with_capacity(frame::HEADER_BYTES_MAX + data.len());
            frame::encode(&mut out, if tunnel.is_text { OpCode::Text } else { OpCode::Binary }, data);
            io.conns().send(client.sender.conn, out.freeze());
            apply_backpressure(io, conn, client.sender.conn);
        }
        if error.is_some_and(|error| error.error_len().is_some()) {
            self.fail(io, conn, CloseCode::INVALID_DATA, NOT_UTF8);
            return bytes.len();
        }
        data.len()
    }

    /// Ends a tunnel apart from its WebSocket, which is returned. `code` is `None` if that is gone.
    fn release(&mut self, io: &mut Io, conn: ConnId, code: Option<CloseCode>) -> Option<ConnId> {
        let Tunnel { client, target, .. } = self.tunnels.remove(self.by_conn.get(&conn)?)?;
        self.by_conn.remove(&client.sender.conn);
        self.by_conn.remove(&target.sender.conn);
        io.release_client(client, code);
        io.broker.disconnect(&mut io.cx, &target.sender, target.from);
        // With this code, the target has the longest time to read what the client has sent.
        io.conns().finish_raw(target.sender.conn, CloseCode::STREAM_CLOSED);
        Some(client.sender.conn)
    }

    fn end(&mut self, io: &mut Io, conn: ConnId, code: CloseCode, reason: &str) {
        if let Some(websocket) = self.release(io, conn, Some(code)) {
            io.conns().close_websocket(websocket, code, reason, false);
        }
    }

    /// Like [`Tunnels::end`], and records why.
    fn fail(&mut self, io: &mut Io, conn: ConnId, code: CloseCode, reason: &str) {
        if let Some(tunnel) = self.get(conn) {
            io.record_close(tunnel.client, code, reason);
        }
        self.end(io, conn, code, reason);
    }

    fn end_if_written(&mut self, io: &mut Io, conn: ConnId) {
        match self.get(conn).filter(|tunnel| tunnel.is_ending && unsent(io, tunnel.client.sender.conn) == 0) {
            Some(tunnel) if tunnel.has_partial_character => self.fail(io, conn, CloseCode::INVALID_DATA, NOT_UTF8),
            Some(_) => self.end(io, conn, CloseCode::NORMAL, "the target closed the connection"),
            None => {}
        }
    }
}

impl Adapter for Tunnels {
    fn on_broker(&mut self, io: &mut Io, key: Key, notification: Notification) {
        self.on_admission(io, key, notification);
    }

    fn on_node(&mut self, io: &mut Io, event: NodeEvent) {
        while matches!(event, NodeEvent::Draining | NodeEvent::Unavailable)
            && let Some(key) = self.openings.keys().next().copied()
        {
            self.refuse(io, key, shutting_down());
        }
    }

    fn on_data(&mut self, io: &mut Io, conn: ConnId, bytes: &mut [u8]) -> usize {
        match self.get(conn).map(|tunnel| tunnel.target.sender.conn) {
            Some(target) if target != conn => self.read_client(io, conn, target, bytes),
            _ => self.read_target(io, conn, bytes),
        }
    }

    fn on_flushed(&mut self, io: &mut Io, flushed: ClientInfo, unsent: usize) -> bool {
        let conn = flushed.sender.conn;
        if let Some(Tunnel { client, target, .. }) = self.get(conn).filter(|_| unsent <= UNSENT_MAX / 2) {
            io.conns().release_input(if conn == target.sender.conn { client.sender.conn } else { target.sender.conn });
        }
        self.end_if_written(io, conn);
        true
    }

    fn rights_in_use(&self, _io: &Io, client: ClientInfo) -> Vec<(ChannelName, Intent)> {
        let tunnel = self.get(client.sender.conn).filter(|tunnel| !tunnel.has_api_token);
        tunnel
            .and_then(|tunnel| settings::Tunnel::right(&tunnel.name))
            .map(|name| (name, Intent::Connect))
            .into_iter()
            .collect()
    }

    fn review_rights(&mut self, io: &mut Io, client: ClientInfo) {
        if let Some((name, _)) = self.rights_in_use(io, client).pop() {
            io.broker.review_right(client.sender.conn.into(), &name, Permissions::ALL, Permissions::ALL);
        }
    }

    fn on_refresh(&mut self, io: &mut Io, client: ClientInfo, identity: &Arc<Identity>) -> bool {
        let right = self.rights_in_use(io, client).pop();
        right.is_none_or(|right| {
            io.broker.refresh_rights(client.sender.conn, identity, right, Permissions::ALL) == Some(Permissions::ALL)
        })
    }

    fn close(&mut self, io: &mut Io, client: ClientInfo, code: CloseCode, reason: &str) {
        let conn = client.sender.conn;
        match self.get_mut(conn) {
            // Only the target's end of file has this code.
            Some(tunnel) if code == CloseCode::NORMAL => {
                tunnel.is_ending = true;
                self.end_if_written(io, conn);
            }
            _ => self.end(io, conn, code, reason),
        }
    }

    fn on_disconnected(&mut self, io: &mut Io, client: ClientInfo) {
        let conn = client.sender.conn;
        match self.get(conn) {
            Some(tunnel) if tunnel.client.sender.conn == conn => _ = self.release(io, conn, None),
            Some(tunnel) if tunnel.is_ending => {}
            _ => self.fail(io, conn, CloseCode::INTERNAL, "the target reset the connection"),
        }
    }

    fn details(&self, io: &Io, client: ClientInfo) -> Option<ClientDetails> {
        let tunnel = self.get(client.sender.conn).filter(|tunnel| tunnel.client.sender.conn == client.sender.conn)?;
        Some(ClientDetails { transport: "tunnel", ..io.client_details(tunnel.client)? })
    }

    fn channels_of(&self, _io: &Io, client: ClientInfo) -> Vec<String> {
        let right = self.get(client.sender.conn).and_then(|tunnel| settings::Tunnel::right(&tunnel.name));
        right.iter().map(ToString::to_string).collect()
    }

    fn on_request_timeout(&mut self, io: &mut Io, key: Key) {
        self.time_out(io, key);
    }

    fn on_request_cancelled(&mut self, io: &mut Io, key: Key) {
        self.cancel(io, key);
    }
}
