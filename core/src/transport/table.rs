//! The sessions of a shard, at the indexes that the host gave their sockets.

use super::session::Session;
use crate::base::id::ConnId;

/// A lookup finds nothing if the session is gone, or if its index belongs to a later one.
#[derive(Debug, Default)]
pub(super) struct Sessions {
    slots: Vec<Option<Box<Session>>>,
    count: usize,
}

impl Sessions {
    #[inline]
    pub(super) fn get(&self, conn: ConnId) -> Option<&Session> {
        self.slots.get(conn.index as usize)?.as_deref().filter(|session| session.conn == conn)
    }

    #[inline]
    pub(super) fn get_mut(&mut self, conn: ConnId) -> Option<&mut Session> {
        self.slots.get_mut(conn.index as usize)?.as_deref_mut().filter(|session| session.conn == conn)
    }

    /// Returns `None` after the last slot.
    pub(super) fn at(&self, index: usize) -> Option<Option<&Session>> {
        self.slots.get(index).map(Option::as_deref)
    }

    pub(super) fn take(&mut self, conn: ConnId) -> Option<Box<Session>> {
        let session = self.slots.get_mut(conn.index as usize)?.take_if(|session| session.conn == conn)?;
        self.count -= 1;
        Some(session)
    }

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

    pub(super) fn iter(&self) -> impl Iterator<Item = &Session> {
        self.slots.iter().flatten().map(|session| &**session)
    }
}
