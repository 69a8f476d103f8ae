//! The application's backend: HTTP requests with the API token, on a pool of connections.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;

use crate::backend::request;
use crate::load::http::Response;
use crate::load::tokens::API_TOKEN;
use crate::million::servers::{Arrival, Client, Endpoint, Event, Servers};
use crate::million::time::{Nanos, SECOND};

/// The most connections to one node. Further requests wait for one of them, and that time counts towards their delay.
const CONNECTIONS_PER_NODE: usize = 5_000;
/// A connection that has been idle for this long is closed instead of reused, so that no request meets the server's timeout.
const IDLE_MAX: Nanos = 4 * SECOND;
const ADDRESS: [u8; 4] = [10, 1, 0, 1];

/// Why a request was sent.
#[derive(Clone, Copy)]
pub(crate) enum Purpose {
    /// The POST with this number in the ledger.
    Post(usize),
    /// The load balancer's health check of a node.
    Readiness(usize),
    /// An operator's request.
    Inspection,
}

/// The result of a request. Its status is 0 if the connection was lost.
pub(crate) struct Reply {
    pub purpose: Purpose,
    pub status: u16,
    pub body: Vec<u8>,
    /// When the request was sent, if its connection was open already.
    pub reused_at: Option<Nanos>,
}

struct Connection {
    node: usize,
    endpoint: Option<Endpoint>,
    purpose: Option<Purpose>,
    /// The request, until the connection is open.
    unsent: Vec<u8>,
    received: Vec<u8>,
    reused_at: Option<Nanos>,
}

#[derive(Default)]
struct Pool {
    size: usize,
    /// The idle connections, each with the time of its last response.
    idle: Vec<(u32, Nanos)>,
    waiting: VecDeque<(Purpose, Vec<u8>)>,
}

pub(crate) struct Backend {
    connections: BTreeMap<u32, Connection>,
    last_id: u32,
    pools: Vec<Pool>,
}

impl Backend {
    pub(crate) fn new(nodes: usize) -> Self {
        Backend { connections: BTreeMap::new(), last_id: 0, pools: (0..nodes).map(|_| Pool::default()).collect() }
    }

    /// Sends a GET, or a POST if there is a body.
    pub(crate) fn request(
        &mut self,
        servers: &mut Servers,
        now: Nanos,
        node: usize,
        purpose: Purpose,
        path: &str,
        body: &str,
    ) {
        let method = if body.is_empty() { "GET" } else { "POST" };
        self.pools[node].waiting.push_back((purpose, request(method, path, Some(API_TOKEN), body)));
        self.send_next(servers, now, node);
    }

    pub(crate) fn on_event(&mut self, servers: &mut Servers, now: Nanos, id: u32, event: Event) -> Option<Reply> {
        let connection = self.connections.get_mut(&id)?;
        let node = connection.node;
        let reply = match event {
            Event::Connected(endpoint) => {
                connection.endpoint = Some(endpoint);
                servers.send(now, endpoint, Arrival::Bytes(std::mem::take(&mut connection.unsent)));
                return None;
            }
            Event::Bytes(bytes) => {
                connection.received.extend_from_slice(&bytes);
                let Response { status, body, is_last, .. } = Response::parse(&connection.received)?;
                let (body, reused_at) = (body.to_vec(), connection.reused_at);
                let reply = connection.purpose.take().map(|purpose| Reply { purpose, status, body, reused_at });
                connection.received = Vec::new();
                if !is_last {
                    self.pools[node].idle.push((id, now));
                }
                reply
            }
            Event::Closed => {
                self.remove(id)?.purpose.map(|purpose| Reply { purpose, status: 0, body: Vec::new(), reused_at: None })
            }
        };
        self.send_next(servers, now, node);
        reply
    }

    /// Sends the oldest waiting request, if the pool allows it.
    fn send_next(&mut self, servers: &mut Servers, now: Nanos, node: usize) {
        if self.pools[node].waiting.is_empty() {
            return;
        }
        let idle = self.take_idle(servers, now, node);
        let pool = &mut self.pools[node];
        let Some((purpose, request)) =
            pool.waiting.pop_front_if(|_| idle.is_some() || pool.size < CONNECTIONS_PER_NODE)
        else {
            return;
        };
        // A client reacts to an iteration's output in advance, so a connection can become idle later than `now`.
        if let Some((id, since)) = idle
            && let Some(Connection { endpoint: Some(endpoint), purpose: slot, reused_at, .. }) =
                self.connections.get_mut(&id)
        {
            (*slot, *reused_at) = (Some(purpose), Some(now.max(since)));
            return servers.send(now.max(since), *endpoint, Arrival::Bytes(request));
        }
        pool.size += 1;
        self.last_id += 1;
        let connection = Connection {
            node,
            endpoint: None,
            purpose: Some(purpose),
            unsent: request,
            received: Vec::new(),
            reused_at: None,
        };
        self.connections.insert(self.last_id, connection);
        servers.connect(now, node, Client::Backend(self.last_id), IpAddr::from(ADDRESS));
    }

    fn take_idle(&mut self, servers: &mut Servers, now: Nanos, node: usize) -> Option<(u32, Nanos)> {
        while let Some((id, since)) = self.pools[node].idle.pop() {
            if now < since + IDLE_MAX && self.connections.contains_key(&id) {
                return Some((id, since));
            }
            if let Some(endpoint) = self.remove(id).and_then(|connection| connection.endpoint) {
                servers.send(now, endpoint, Arrival::Reset);
            }
        }
        None
    }

    fn remove(&mut self, id: u32) -> Option<Connection> {
        let connection = self.connections.remove(&id)?;
        self.pools[connection.node].size -= 1;
        Some(connection)
    }
}
