//! Keeps idle connections for a few seconds, so that the next request to the same server needs no handshake.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use smol::Timer;
use smol::channel::{Receiver, Sender, bounded};
use smol::future::poll_once;
use smol::io::AsyncReadExt;
use wrs_client::Stream;
use wrs_core::host::UrlRequest;

use super::filter::Filter;

/// How long an idle connection is kept, and how many are. Many servers close an idle connection after five seconds.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4);
const IDLE_MAX: usize = 256;
/// The longest idle time for a request that cannot be resent. Some servers close a connection after two seconds, and a request
/// that crosses the close is lost.
const FRESH_IDLE_MAX: Duration = Duration::from_secs(1);

pub(super) struct Pool {
    idle: RefCell<BTreeMap<Key, Vec<IdleConnection>>>,
    /// Signals that the pool is not empty.
    has_idle: (Sender<()>, Receiver<()>),
}

/// Requests with the same key may share a connection.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    is_tls: bool,
    host: String,
    port: u16,
    /// A pooled connection is not checked again, so it serves only requests with the filter that it has passed.
    filter: Filter,
}

impl Key {
    fn new(request: &UrlRequest, filter: Filter) -> Self {
        Key { is_tls: request.is_tls, host: request.host.clone(), port: request.port, filter }
    }
}

struct IdleConnection {
    since: Instant,
    stream: Stream,
}

impl Pool {
    pub(super) fn new() -> Self {
        Pool { idle: RefCell::default(), has_idle: bounded(1) }
    }

    /// Takes the most recently used connection to the request's server that is still open.
    pub(super) async fn take(&self, request: &UrlRequest, filter: Filter, may_resend: bool) -> Option<Stream> {
        loop {
            let mut stream = self.pop(request, filter, if may_resend { IDLE_TIMEOUT } else { FRESH_IDLE_MAX })?;
            // An idle connection has nothing to read, unless the server has closed it or is about to.
            if poll_once(stream.read(&mut [0])).await.is_none() {
                return Some(stream);
            }
        }
    }

    fn pop(&self, request: &UrlRequest, filter: Filter, idle_max: Duration) -> Option<Stream> {
        let mut idle = self.idle.borrow_mut();
        let IdleConnection { since, stream } = idle.get_mut(&Key::new(request, filter))?.pop()?;
        (since.elapsed() < idle_max).then_some(stream)
    }

    /// Keeps the connection of a finished request, or closes it if the pool is full.
    pub(super) fn put(&self, request: &UrlRequest, filter: Filter, stream: Stream) {
        let mut idle = self.idle.borrow_mut();
        if idle.values().map(Vec::len).sum::<usize>() < IDLE_MAX {
            let connection = IdleConnection { since: Instant::now(), stream };
            idle.entry(Key::new(request, filter)).or_default().push(connection);
            self.signal_idle();
        }
    }

    /// Closes connections when they expire. It never returns, and sets no timer while the pool is empty.
    pub(super) async fn evict_expired(&self) {
        while self.has_idle.1.recv().await.is_ok() {
            Timer::after(IDLE_TIMEOUT).await;
            let mut idle = self.idle.borrow_mut();
            for connections in idle.values_mut() {
                connections.retain(|connection| connection.since.elapsed() < IDLE_TIMEOUT);
            }
            idle.retain(|_, connections| !connections.is_empty());
            if !idle.is_empty() {
                self.signal_idle();
            }
        }
    }

    fn signal_idle(&self) {
        // A full channel means that the signal is already pending.
        let _ = self.has_idle.0.try_send(());
    }
}
