//! The sessions of a shard, at the indexes that the adapter gave their sockets.

use crate::base::id::ConnId;
use crate::transport::session::Session;

/// A table of sessions. One is taken out while it is worked on, so that the rest of the shard can be used beside it.
#[derive(Debug, Default)]
pub(super) struct Sessions {
    slots: Vec<Option<Box<Session>>>,
    count: usize,
}

impl Sessions {
    pub(super) fn new() -> Self {
        Self::default()
    }

    /// A session to look at; `None` if it is gone, or if its index belongs to another by now.
    pub(super) fn get(&self, conn: ConnId) -> Option<&Session> {
        self.slots.get(conn.index as usize)?.as_deref().filter(|session| session.conn == conn)
    }

    /// A session where it stands; `None` if it is gone, or if its index belongs to another by now.
    #[inline]
    pub(super) fn get_mut(&mut self, conn: ConnId) -> Option<&mut Session> {
        self.slots.get_mut(conn.index as usize)?.as_deref_mut().filter(|session| session.conn == conn)
    }

    /// Takes a session out; `None` if it is gone, or if its index belongs to another by now.
    pub(super) fn take(&mut self, conn: ConnId) -> Option<Box<Session>> {
        let slot = self.slots.get_mut(conn.index as usize)?;
        let session = slot.take_if(|session| session.conn == conn)?;
        self.count -= 1;
        Some(session)
    }

    /// Puts one in, or back.
    pub(super) fn put(&mut self, session: Box<Session>) {
        let index = session.conn.index as usize;
        if index >= self.slots.len() {
            self.slots.resize_with(index + 1, || None);
        }
        if let Some(slot) = self.slots.get_mut(index)
            && slot.replace(session).is_none()
        {
            self.count += 1;
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub(super) fn len(&self) -> usize {
        self.count
    }

    /// Whose sockets have not taken everything, and how many bytes each owes.
    pub(super) fn debts(&self) -> Vec<(usize, ConnId)> {
        let sessions = self.slots.iter().flatten().filter(|session| session.unsent > 0);
        sessions.map(|session| (session.unsent, session.conn)).collect()
    }

    /// Who is there, in order of index.
    pub(super) fn conns(&self) -> Vec<ConnId> {
        self.slots.iter().flatten().map(|session| session.conn).collect()
    }
}
