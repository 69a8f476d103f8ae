//! The sockets of one shard. A socket accepts all output at once.

use std::collections::VecDeque;

use wrs_core::id::ConnId;

/// A server's end of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Endpoint {
    /// The index of the shard among those of all nodes.
    pub(super) worker: usize,
    pub(super) conn: ConnId,
}

/// A client's end of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Client {
    /// A user, with the number of their attempt to connect.
    User { index: u32, attempt: u32 },
    /// One of the backend's connections, by a number that is never reused.
    Backend(u32),
}

/// The other end of a socket.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Peer {
    Client(Client),
    Node(Endpoint),
}

pub(crate) struct Socket {
    pub peer: Peer,
    /// Whether nothing has arrived yet.
    pub is_new: bool,
    /// All bytes of output so far.
    pub sent: u64,
    /// The bytes that wait for the next write.
    pub unwritten: usize,
}

#[derive(Default)]
pub(crate) struct Sockets {
    /// Each socket with the generation of its slot.
    slots: Vec<(u32, Option<Socket>)>,
    free: Vec<u32>,
    /// The users' sockets with unwritten output.
    dirty: VecDeque<ConnId>,
    /// The other sockets with unwritten output. They do not wait behind a fan-out.
    urgent: Vec<ConnId>,
}

impl Sockets {
    /// Reserves the id of a socket that [`Sockets::open`] creates.
    pub(crate) fn reserve(&mut self) -> ConnId {
        let index = self.free.pop().unwrap_or_else(|| {
            self.slots.push((0, None));
            self.slots.len() as u32 - 1
        });
        let (generation, _) = &mut self.slots[index as usize];
        *generation += 1;
        ConnId { index, generation: *generation }
    }

    pub(crate) fn open(&mut self, conn: ConnId, peer: Peer) {
        self.slots[conn.index as usize].1 = Some(Socket { peer, is_new: true, sent: 0, unwritten: 0 });
    }

    pub(crate) fn get(&mut self, conn: ConnId) -> Option<&mut Socket> {
        let (generation, socket) = self.slots.get_mut(conn.index as usize)?;
        socket.as_mut().filter(|_| *generation == conn.generation)
    }

    pub(crate) fn close(&mut self, conn: ConnId) -> Option<Peer> {
        let peer = self.get(conn)?.peer;
        self.slots[conn.index as usize].1 = None;
        self.free.push(conn.index);
        Some(peer)
    }

    /// Closes all sockets. The generations continue, so an old id never names a socket of the next process.
    pub(crate) fn close_all(&mut self) -> Vec<Peer> {
        (self.dirty, self.urgent) = Default::default();
        self.free = (0..self.slots.len() as u32).rev().collect();
        self.slots.iter_mut().filter_map(|(_, socket)| Some(socket.take()?.peer)).collect()
    }

    /// Records output, and returns its recipient.
    pub(crate) fn send(&mut self, conn: ConnId, bytes: usize) -> Option<Peer> {
        let socket = self.get(conn)?;
        let (peer, was_clean) = (socket.peer, socket.unwritten == 0);
        socket.sent += bytes as u64;
        socket.unwritten += bytes;
        match peer {
            _ if !was_clean => {}
            Peer::Client(Client::User { .. }) => self.dirty.push_back(conn),
            _ => self.urgent.push(conn),
        }
        Some(peer)
    }

    pub(crate) fn has_output(&self) -> bool {
        !self.dirty.is_empty() || !self.urgent.is_empty()
    }

    /// Takes the sockets to write to next, including up to `users_max` of the users.
    pub(crate) fn take_dirty(&mut self, users_max: usize) -> Vec<ConnId> {
        let users = self.dirty.len().min(users_max);
        self.urgent.drain(..).chain(self.dirty.drain(..users)).collect()
    }
}
