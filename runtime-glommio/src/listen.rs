//! Registers shard 0's listening sockets with its ring. Each registration reports one event and must then be renewed.

use std::io;

use socket2::Socket;
use wrs_node::net::listen::Port;
use wrs_node::net::watch::Watched;

use crate::ring::{Event, EventKind, Ring};

/// The key of the API port. Listening sockets have their own key space.
const CLIENTS: usize = 0;
/// The key of the cluster port.
const LINKS: usize = 1;
/// The key of the first socket of `WRS_LISTEN`.
const FIRST_LISTENER: usize = 2;

/// Identifies a listening socket.
#[derive(Clone, Copy)]
pub(crate) enum ListenerId {
    /// The API port or the cluster port.
    Main(Port),
    /// A socket of `WRS_LISTEN`, by index.
    Listener(usize),
}

/// Returns the listener that has a pending connection, or `None` if the event belongs to a connection.
pub(crate) fn listener(event: &Event) -> Option<ListenerId> {
    matches!(event.kind, EventKind::Acceptable).then(|| match event.key() {
        CLIENTS => ListenerId::Main(Port::Clients),
        LINKS => ListenerId::Main(Port::Links),
        key => ListenerId::Listener(key - FIRST_LISTENER),
    })
}

/// A registered listening socket.
pub(crate) struct Listening {
    ring: Ring,
    socket: Socket,
    key: usize,
}

impl Listening {
    /// Registers a listening socket for its first connection.
    pub(crate) fn new(ring: Ring, socket: Socket, id: ListenerId) -> io::Result<Self> {
        let key = match id {
            ListenerId::Main(Port::Clients) => CLIENTS,
            ListenerId::Main(Port::Links) => LINKS,
            ListenerId::Listener(index) => FIRST_LISTENER + index,
        };
        ring.await_connection(&socket, key)?;
        Ok(Listening { ring, socket, key })
    }
}

impl Watched for Listening {
    fn socket(&self) -> &Socket {
        &self.socket
    }

    fn want(&mut self, read: bool, _write: bool) {
        if read {
            // An error means that the ring has failed. The next wait then fails too, which stops the shard.
            let _ = self.ring.await_connection(&self.socket, self.key);
        }
    }
}
