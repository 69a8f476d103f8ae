//! Emulated connections, through which a protocol adapter, such as that of SockJS, acts as a client of its own shard.
//!
//! Such a connection has no socket. The adapter feeds its input, and gets the actions for it in place of the host. Every check and
//! limit of a real connection therefore applies to it.

use std::net::IpAddr;

use super::session::{Role, Session};
use super::table::FIRST_EMULATED;
use super::{Connections, Transport, TransportEvent};
use crate::base::id::ConnId;

/// Allocates the ids of emulated connections.
#[derive(Debug, Default)]
pub(super) struct Emulated {
    free: Vec<ConnId>,
    allocated: u32,
}

impl Emulated {
    pub(super) fn len(&self) -> usize {
        self.allocated as usize - self.free.len()
    }

    fn allocate(&mut self) -> ConnId {
        self.free.pop().unwrap_or_else(|| {
            self.allocated += 1;
            ConnId { index: FIRST_EMULATED + self.allocated - 1, generation: 0 }
        })
    }

    pub(super) fn release(&mut self, conn: ConnId) {
        self.free.push(ConnId { generation: conn.generation.wrapping_add(1), ..conn });
    }
}

pub(crate) fn is_emulated(conn: ConnId) -> bool {
    conn.index >= FIRST_EMULATED
}

impl Transport {
    /// The bytes that were fed to a connection and that wait to be handled.
    pub(crate) fn held_input(&self, conn: ConnId) -> usize {
        self.sessions.get(conn).map_or(0, |session| session.held.len())
    }
}

impl Connections<'_> {
    /// Opens an emulated connection for a client at `from`. End it with [`Connections::closed`].
    pub(crate) fn open_emulated(&mut self, from: IpAddr) -> ConnId {
        let conn = self.state.emulated.allocate();
        let mut session = Box::new(Session::new(self.cx.now, conn, from));
        session.role = Role::Emulated;
        session.connected = self.state.seconds;
        self.put_back(session);
        conn
    }

    /// Adds input, which is handled after the current event. The caller limits [`Transport::held_input`].
    pub(crate) fn feed(&mut self, conn: ConnId, bytes: &[u8]) {
        if let Some(session) = self.state.sessions.get_mut(conn) {
            session.held.extend_from_slice(bytes);
            self.emit(TransportEvent::Readable(conn));
        }
    }
}
