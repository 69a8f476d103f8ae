//! Shared by the WebSocket adapters: handles everything that is not a data message, such as pings, close frames and protocol errors.

use super::io::Io;
use crate::base::id::ConnId;
use crate::codec::frame::CloseCode;
use crate::transport::ClientInfo;
use crate::transport::websocket::{Incoming, Interrupt};

/// Responds to a ping, after the messages that came before it.
pub(super) fn send_pong(io: &mut Io, conn: ConnId, payload: &[u8]) {
    io.broker.flush(&mut io.cx);
    io.conns().send_pong(conn, payload);
}

/// Ends a read, and returns how many bytes of `incoming` were used. `release` is called if the client is closed.
#[inline]
pub(super) fn end_read(
    io: &mut Io,
    conn: ConnId,
    incoming: &Incoming,
    interrupt: Interrupt,
    release: impl FnOnce(&mut Io, ClientInfo, CloseCode),
) -> usize {
    io.broker.flush(&mut io.cx);
    if let Interrupt::End = interrupt {
        if !incoming.is_empty() {
            io.conns().pause_for_rate(conn, incoming);
        }
        return incoming.used();
    }
    if let (Some((code, reason)), Some(client)) = (io.conns().close_cause(&interrupt), io.transport.client(conn)) {
        if let Interrupt::Fault(_) = interrupt {
            io.record_close(client, code, reason);
        }
        release(io, client, code);
        io.conns().close_websocket(conn, code, reason, matches!(interrupt, Interrupt::Close(_)));
    }
    incoming.length()
}
