//! A connection on the ring. The ring receives ahead, so input can still arrive after a pause and must be buffered.

use std::io;

use socket2::Socket;
use wrs_core::id::ConnId;
use wrs_node::net::listen::Port;
use wrs_node::net::watch::{self, Watcher};

use crate::listen::{ListenerId, Listening};
use crate::ring::{BUFFER, EventKind, Ring, Watched};

/// A connection of a shard.
pub(crate) type Conn = wrs_node::shard::conn::Conn<RingSocket>;

/// What an event on a socket means for the shard.
pub(crate) enum Outcome {
    /// Bytes arrived.
    Bytes,
    /// Bytes arrived during a pause and were buffered.
    Kept,
    /// There is nothing to do.
    Nothing,
    /// The socket may be writable.
    Writable,
    /// The peer has closed its sending side.
    End,
    /// The socket has failed or was reset.
    Closed,
}

/// A socket on the ring, and the input that arrived before a pause took effect. That is at most what the shard's
/// receive buffers hold.
pub(crate) struct RingSocket {
    watched: Watched,
    /// The input that was buffered during a pause. It is `None` rather than empty.
    #[expect(clippy::box_collection, reason = "every socket has this field, but few use it")]
    kept: Option<Box<Vec<u8>>>,
}

impl Watcher for Ring {
    type Socket = RingSocket;
    type Listener = Listening;

    fn watch(&self, socket: Socket, id: ConnId) -> io::Result<RingSocket> {
        Ok(RingSocket { watched: Ring::watch(self, socket, id)?, kept: None })
    }

    fn listen(&self, socket: Socket, port: Port) -> io::Result<Listening> {
        Listening::new(self.clone(), socket, ListenerId::Main(port))
    }

    fn listen_on(&self, socket: Socket, index: usize) -> io::Result<Listening> {
        Listening::new(self.clone(), socket, ListenerId::Listener(index))
    }
}

impl watch::Watched for RingSocket {
    fn socket(&self) -> &Socket {
        self.watched.socket()
    }

    fn want(&mut self, read: bool, write: bool) {
        // An error means that the ring has failed. The next wait then fails too, which stops the shard.
        let _ = self.watched.want(read && self.kept.is_none(), write);
    }

    fn has_kept(&self) -> bool {
        self.kept.is_some()
    }

    fn kept_bytes(&self) -> usize {
        self.kept.as_ref().map_or(0, |kept| kept.len())
    }
}

/// Updates a connection for an event. `bytes` is the input that came with it.
pub(crate) fn on_event(conn: &mut Conn, kind: EventKind, bytes: &[u8]) -> Outcome {
    conn.watched.watched.on_event(kind);
    if (1..BUFFER).contains(&bytes.len()) {
        conn.watched.watched.caught_up();
    }
    let is_reading = conn.is_reading();
    let outcome = match kind {
        EventKind::Received { .. } if is_reading && conn.watched.kept.is_none() => Outcome::Bytes,
        EventKind::Received { .. } => {
            // These bytes were already in flight when reading was paused.
            conn.watched.kept.get_or_insert_default().extend_from_slice(bytes);
            Outcome::Kept
        }
        EventKind::Ended if is_reading => {
            conn.on_eof();
            // The shard usually closes the socket now. Otherwise the caller updates its interest.
            return Outcome::End;
        }
        // No read would report the error, so the socket is closed now.
        EventKind::Ready { dead: true } if !is_reading => return Outcome::Closed,
        // The flush that follows updates the interest.
        EventKind::Ready { .. } if conn.is_blocked() => return Outcome::Writable,
        EventKind::Closed => return Outcome::Closed,
        EventKind::Ended | EventKind::Stopped | EventKind::Ready { .. } | EventKind::Acceptable => Outcome::Nothing,
    };
    conn.watch();
    outcome
}

/// Takes up to `count` bytes of the input that was buffered during a pause. Returns nothing if there is none or reading
/// is still paused. Receiving resumes once the buffer is empty.
pub(crate) fn take_kept(conn: &mut Conn, count: usize) -> Vec<u8> {
    if !conn.is_reading() {
        return Vec::new();
    }
    let mut part = conn.watched.kept.take().map_or_else(Vec::new, |kept| *kept);
    conn.watched.kept = (part.len() > count).then(|| Box::new(part.split_off(count)));
    conn.watch();
    part
}
