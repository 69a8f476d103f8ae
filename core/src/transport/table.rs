//! The table of a shard's connections. A `Session` is the state of one connection, stored at the index that the host gave its socket.
//!
//! *Emulated* connections, which a protocol adapter opens inside the shard, have no socket and use a separate range of indexes.

use super::session::Session;
use crate::base::id::ConnId;

/// The lowest index of an emulated connection. No host has this many sockets.
pub(super) const FIRST_EMULATED: u32 = 1 << 31;

type Slot = Option<Box<Session>>;

/// The sessions by connection id. A lookup finds nothing if the connection has closed, even if a later one has reused its index.
#[derive(Debug, Default)]
pub(super) struct Sessions {
    slots: Vec<Slot>,
    emulated: Vec<Slot>,
    count: usize,
}

/// The position in `emulated`. It is out of range for a socket.
#[inline]
fn emulated_index(conn: ConnId) -> usize {
    conn.index.wrapping_sub(FIRST_EMULATED) as usize
}

impl Sessions {
    #[inline]
    fn slot(&mut self, conn: ConnId) -> Option<&mut Slot> {
        self.slots.get_mut(conn.index as usize).or_else(|| {
            std::hint::cold_path();
            self.emulated.get_mut(emulated_index(conn))
        })
    }

    #[inline]
    pub(super) fn get(&self, conn: ConnId) -> Option<&Session> {
        let slot = self.slots.get(conn.index as usize).or_else(|| {
            std::hint::cold_path();
            self.emulated.get(emulated_index(conn))
        });
        slot?.as_deref().filter(|session| session.conn == conn)
    }

    #[inline]
    pub(super) fn get_mut(&mut self, conn: ConnId) -> Option<&mut Session> {
        self.slot(conn)?.as_deref_mut().filter(|session| session.conn == conn)
    }

    /// Like [`Sessions::get_mut`], but faster because it does not find emulated connections.
    #[inline(always)]
    pub(super) fn get_hosted(&mut self, conn: ConnId) -> Option<&mut Session> {
        self.slots.get_mut(conn.index as usize)?.as_deref_mut().filter(|session| session.conn == conn)
    }

    /// Returns the first slot from `index` on with its own index, or `None` after the last. Emulated connections come last.
    pub(super) fn at(&self, index: usize) -> Option<(usize, Option<&Session>)> {
        if let Some(slot) = self.slots.get(index) {
            return Some((index, slot.as_deref()));
        }
        let index = index.max(FIRST_EMULATED as usize);
        Some((index, self.emulated.get(index - FIRST_EMULATED as usize)?.as_deref()))
    }

    pub(super) fn take(&mut self, conn: ConnId) -> Option<Box<Session>> {
        let session = self.slot(conn)?.take_if(|session| session.conn == conn)?;
        self.count -= 1;
        Some(session)
    }

    pub(super) fn put(&mut self, session: Box<Session>) {
        if self.slot(session.conn).is_none() {
            self.grow(session.conn);
        }
        if let Some(slot) = self.slot(session.conn)
            && slot.replace(session).is_none()
        {
            self.count += 1;
        }
    }

    #[cold]
    fn grow(&mut self, conn: ConnId) {
        match conn.index < FIRST_EMULATED {
            true => self.slots.resize_with(conn.index as usize + 1, || None),
            false => self.emulated.resize_with(emulated_index(conn) + 1, || None),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub(super) fn len(&self) -> usize {
        self.count
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Session> {
        self.slots.iter().chain(&self.emulated).flatten().map(|session| &**session)
    }
}
