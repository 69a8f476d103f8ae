//! The poller for Linux, which makes one system call per wait.
//!
//! The `polling` crate makes five: it sets a timer, rearms that and its notifier, waits, and reads the notifier.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use rustix::buffer::spare_capacity;
use rustix::event::Timespec;
use rustix::event::epoll::{self, EventData, EventFlags};
use rustix::io::Errno;
use socket2::Socket;
use wrs_core::time::Time;
use wrs_node::net::watch;
use wrs_node::shard::mesh;
use wrs_node::shard::timer::Timer;
use wrs_node::shard::waker::EventFdWaker;

use super::Ready;

/// The most events per wait. The remaining sockets come first in the next wait.
const EVENTS_MAX: usize = 1024;
/// The key of the waker, which no socket uses.
const WAKER: u64 = u64::MAX;
/// The key of the timer, just below those of the API port and the cluster port.
const TIMER: u64 = u64::MAX - 3;

/// The events of one wait.
pub(crate) struct Events(Vec<epoll::Event>);

impl Default for Events {
    fn default() -> Self {
        Events(Vec::with_capacity(EVENTS_MAX))
    }
}

impl Events {
    /// The sockets that are ready.
    pub(crate) fn iter(&self) -> impl Iterator<Item = Ready> {
        self.0.iter().map(|event| (event.data.u64(), event.flags)).filter(|(key, _)| ![WAKER, TIMER].contains(key)).map(
            |(key, flags)| {
                let dead = flags.intersects(EventFlags::ERR | EventFlags::HUP);
                let is = |flag| dead || flags.contains(flag);
                Ready { key: key as usize, readable: is(EventFlags::IN), writable: is(EventFlags::OUT), dead }
            },
        )
    }
}

/// A shard's poller. Clones share it.
#[derive(Clone)]
pub(crate) struct Poll {
    epoll: Arc<OwnedFd>,
    waker: Arc<EventFdWaker>,
    timer: Arc<Timer>,
}

impl Poll {
    /// Creates a poller without sockets.
    pub(crate) fn new() -> io::Result<Self> {
        let (epoll, waker) = (epoll::create(epoll::CreateFlags::CLOEXEC)?, EventFdWaker::new()?);
        epoll::add(&epoll, &waker.file, EventData::new_u64(WAKER), EventFlags::IN | EventFlags::ET)?;
        let timer = Arc::new(Timer::new()?);
        epoll::add(&epoll, &timer.file, EventData::new_u64(TIMER), EventFlags::IN | EventFlags::ET)?;
        Ok(Poll { epoll: Arc::new(epoll), waker, timer })
    }

    /// Registers a socket under a key, initially for reading or accepting.
    pub(super) fn add(&self, socket: Socket, key: usize) -> io::Result<Watched> {
        let (key, wanted) = (EventData::new_u64(key as u64), EventFlags::IN);
        epoll::add(&self.epoll, &socket, key, wanted)?;
        Ok(Watched { epoll: self.epoll.clone(), socket, key, wanted })
    }

    /// Waits for an event or a wakeup, but no longer than `until`. If that is `None`, it does not block.
    pub(crate) fn wait(&self, events: &mut Events, until: Option<Time>) -> io::Result<()> {
        events.0.clear();
        let timeout = match until {
            Some(until) if !self.waker.begin_wait() => self.timer.arm(until).map(|()| None)?,
            _ => Some(Timespec::default()),
        };
        let waited = epoll::wait(&self.epoll, spare_capacity(&mut events.0), timeout.as_ref());
        self.waker.end_wait();
        if events.0.iter().any(|event| event.data.u64() == TIMER) {
            self.timer.on_expired();
        }
        match waited {
            Ok(_) | Err(Errno::INTR) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

impl mesh::ShardWaker for Poll {
    fn ring(&self) {
        self.waker.ring();
    }
}

/// A registered socket. Closing it ends the registration, because a shard never duplicates a socket's descriptor.
pub(crate) struct Watched {
    epoll: Arc<OwnedFd>,
    socket: Socket,
    key: EventData,
    wanted: EventFlags,
}

impl watch::Watched for Watched {
    fn socket(&self) -> &Socket {
        &self.socket
    }

    fn want(&mut self, read: bool, write: bool) {
        let mut wanted = EventFlags::empty();
        wanted.set(EventFlags::IN, read);
        wanted.set(EventFlags::OUT, write);
        if std::mem::replace(&mut self.wanted, wanted) != wanted {
            let _ = epoll::modify(&self.epoll, &self.socket, self.key, wanted);
        }
    }
}
