//! A level-triggered poller for each shard.
//!
//! smol's reactor is shared by the process, rearms a socket after every event and wakes a task for it. A shard serves
//! thousands of sockets on one thread and needs none of that. Its executor also sleeps in this poller (ADR 3).
//!
//! Linux uses `epoll`, and other systems use `portable`. The `portable` feature selects the latter on Linux too, so
//! that it can be tested there.

#[cfg_attr(all(target_os = "linux", not(feature = "portable")), path = "poll/epoll.rs")]
#[cfg_attr(any(not(target_os = "linux"), feature = "portable"), path = "poll/portable.rs")]
mod system;

use std::io;

use socket2::Socket;
use wrs_core::config::Listener;
use wrs_core::id::ConnId;
use wrs_node::net::listen::Port;
use wrs_node::net::watch;

pub(crate) use system::{Events, Poll, Watched};

/// The keys of the listening sockets. The keys of connections start at 0.
const CLIENTS: usize = usize::MAX - 1;
const LINKS: usize = usize::MAX - 2;
/// The key of the first socket of `WRS_LISTEN`. The highest keys are reserved for those above and for the poller.
const FIRST_LISTENER: usize = usize::MAX - 4 - Listener::COUNT_MAX;

/// The index in `WRS_LISTEN` that a key stands for, if any.
pub(crate) fn listener(key: usize) -> Option<usize> {
    key.checked_sub(FIRST_LISTENER).filter(|index| *index < Listener::COUNT_MAX)
}

/// Returns the port that a key stands for, if it is the API port or the cluster port.
pub(crate) fn port(key: usize) -> Option<Port> {
    match key {
        CLIENTS => Some(Port::Clients),
        LINKS => Some(Port::Links),
        _ => None,
    }
}

/// A socket that is ready.
#[derive(Clone, Copy)]
pub(crate) struct Ready {
    /// The key under which it was registered.
    pub key: usize,
    /// Whether there is something to read or to accept.
    pub readable: bool,
    /// Whether a write would not block.
    pub writable: bool,
    /// Whether it has failed, or is closed in both directions.
    pub dead: bool,
}

impl watch::Watcher for Poll {
    type Socket = Watched;
    type Listener = Watched;

    fn watch(&self, socket: Socket, id: ConnId) -> io::Result<Watched> {
        self.add(socket, id.index as usize)
    }

    fn listen(&self, socket: Socket, port: Port) -> io::Result<Watched> {
        self.add(socket, if port == Port::Clients { CLIENTS } else { LINKS })
    }

    fn listen_on(&self, socket: Socket, index: usize) -> io::Result<Watched> {
        self.add(socket, FIRST_LISTENER + index)
    }
}
