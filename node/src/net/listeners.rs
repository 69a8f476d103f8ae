//! The listening sockets of shard 0, and the pauses in accepting from them.
//!
//! Shard 0 accepts all connections and assigns each client to the least loaded shard. The kernel's hash of client
//! addresses would not keep the shards balanced, and neither would round-robin: if each client makes a short request
//! before its long-lived connection, one of two shards would get all long-lived connections. Links to other nodes stay
//! on shard 0.

use wrs_core::time::Time;

use crate::net::descriptors::Purpose;
use crate::net::listen::{Accepted, PAUSE, Port, accept_for};
use crate::net::watch::Watched;

/// A shard's listening sockets. Only shard 0 has any.
#[derive(Debug)]
pub struct Listeners<W> {
    clients: Option<Listener<W>>,
    links: Option<Listener<W>>,
    /// The sockets of `WRS_LISTEN`.
    extra: Vec<Listener<W>>,
}

#[derive(Debug)]
struct Listener<W> {
    watched: W,
    paused_until: Option<Time>,
}

impl<W: Watched> Listener<W> {
    fn accept(&mut self, now: Time, purpose: Purpose) -> Accepted {
        let accepted = accept_for(self.watched.socket(), purpose);
        let can_continue = accepted.exhausted.is_none();
        self.paused_until = (!can_continue).then_some(now + PAUSE);
        self.watched.want(can_continue, false);
        accepted
    }
}

impl<W: Watched> Listeners<W> {
    /// Creates an empty set, for a shard other than 0.
    pub fn none() -> Self {
        Listeners { clients: None, links: None, extra: Vec::new() }
    }

    /// Creates the set from the API port and the cluster port, if the node has one.
    pub fn new(clients: W, links: Option<W>) -> Self {
        let open = |watched| Some(Listener { watched, paused_until: None });
        Listeners { clients: open(clients), links: links.and_then(open), extra: Vec::new() }
    }

    /// Adds the next socket of `WRS_LISTEN`.
    pub(crate) fn add(&mut self, watched: W) {
        self.extra.push(Listener { watched, paused_until: None });
    }

    /// Accepts pending connections on a port, up to the limit per iteration. If the system is out of resources, the
    /// port is paused for [`PAUSE`].
    pub fn accept(&mut self, now: Time, port: Port) -> Accepted {
        let (listener, purpose) = match port {
            Port::Clients => (&mut self.clients, Purpose::Client),
            Port::Links => (&mut self.links, Purpose::Link),
        };
        // The event is for a listener that has since been closed.
        let Some(listener) = listener else { return Accepted::default() };
        listener.accept(now, purpose)
    }

    /// Does what [`Listeners::accept`] does, on a socket of `WRS_LISTEN`.
    pub(crate) fn accept_on(&mut self, now: Time, index: usize) -> Accepted {
        self.extra.get_mut(index).map(|listener| listener.accept(now, Purpose::Client)).unwrap_or_default()
    }

    /// Closes all listening sockets except the cluster port.
    pub fn close_to_clients(&mut self) {
        self.clients = None;
        self.extra.clear();
    }

    /// Returns when the earliest pause ends.
    pub fn deadline(&self) -> Option<Time> {
        [&self.clients, &self.links]
            .into_iter()
            .flatten()
            .chain(&self.extra)
            .filter_map(|listener| listener.paused_until)
            .min()
    }

    /// Resumes the listeners whose pause has ended, and returns how many there were.
    pub fn resume(&mut self, now: Time) -> usize {
        let mut count = 0;
        for listener in [&mut self.clients, &mut self.links].into_iter().flatten().chain(&mut self.extra) {
            if listener.paused_until.take_if(|until| *until <= now).is_some() {
                listener.watched.want(true, false);
                count += 1;
            }
        }
        count
    }
}
