//! The poller for any system, built on the `polling` crate that smol's reactor also uses.
//!
//! This is the only module in this crate that uses `unsafe`. `Poller::add_with_mode` requires that a source is deleted
//! before it is closed. [`Watched`] guarantees that, because it owns the socket and deletes the registration on drop.
#![allow(unsafe_code)]

use std::io;
use std::sync::Arc;
use std::time::Duration;

use polling::{Event, PollMode, Poller};
use socket2::Socket;
use wrs_core::time::Time;
use wrs_node::net::watch;
use wrs_node::process::clock;
use wrs_node::shard::mesh::ShardWaker;

use super::Ready;

/// The events of one wait.
#[derive(Default)]
pub(crate) struct Events(polling::Events);

impl Events {
    /// The sockets that are ready.
    pub(crate) fn iter(&self) -> impl Iterator<Item = Ready> {
        self.0.iter().map(|event| Ready {
            key: event.key,
            readable: event.readable,
            writable: event.writable,
            dead: event.is_err().unwrap_or(false) || event.is_interrupt(),
        })
    }
}

/// A shard's poller. Clones share it.
#[derive(Clone)]
pub(crate) struct Poll(Arc<Poller>);

impl Poll {
    /// Creates a poller without sockets. Fails if the system does not support level-triggered polling.
    pub(crate) fn new() -> io::Result<Self> {
        let poller = Poller::new()?;
        if !poller.supports_level() {
            return Err(io::Error::new(
                io::ErrorKind::Unsupported,
                "this system does not support level-triggered polling",
            ));
        }
        Ok(Poll(Arc::new(poller)))
    }

    /// Registers a socket under a key, initially for reading or accepting.
    pub(super) fn add(&self, socket: Socket, key: usize) -> io::Result<Watched> {
        // SAFETY: `Watched` owns the socket and deletes it from the poller in its `drop`, which runs before the socket's.
        unsafe { self.0.add_with_mode(&socket, Event::readable(key), PollMode::Level)? };
        Ok(Watched { poll: self.clone(), socket, key, wanted: (true, false) })
    }

    /// Waits for an event or a wakeup, but no longer than `until`. If that is `None`, it does not block.
    pub(crate) fn wait(&self, events: &mut Events, until: Option<Time>) -> io::Result<()> {
        events.0.clear();
        let timeout =
            (until != Some(Time::MAX)).then(|| until.map_or(Duration::ZERO, |until| until.since(clock::now())));
        match self.0.wait(&mut events.0, timeout) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok(()),
            result => result.map(drop),
        }
    }
}

impl ShardWaker for Poll {
    /// Ends the current or the next wait. It is cheap if a wakeup is already pending.
    fn ring(&self) {
        // This fails only if the shard has stopped.
        let _ = self.0.notify();
    }
}

/// A socket and its registration with a poller.
pub(crate) struct Watched {
    poll: Poll,
    socket: Socket,
    key: usize,
    /// The interest in reading and writing. Events repeat as long as the socket is ready.
    wanted: (bool, bool),
}

impl watch::Watched for Watched {
    fn socket(&self) -> &Socket {
        &self.socket
    }

    fn want(&mut self, read: bool, write: bool) {
        if std::mem::replace(&mut self.wanted, (read, write)) != (read, write) {
            let event = Event::new(self.key, read, write);
            let _ = self.poll.0.modify_with_mode(&self.socket, event, PollMode::Level);
        }
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        // An error means that the socket was no longer registered.
        let _ = self.poll.0.delete(&self.socket);
    }
}
