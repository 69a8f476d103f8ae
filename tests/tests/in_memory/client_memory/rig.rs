//! A node of two shards whose event loop the test runs one iteration at a time. It checks the memory limit after every input.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use wrs_core::action::{Actions, Effect};
use wrs_core::boot::Boot;
use wrs_core::client_memory::ClientMemory;
use wrs_core::config::Config;
use wrs_core::host::Machine;
use wrs_core::id::{ConnId, ShardId};
use wrs_core::input::Input;
use wrs_core::time::Time;
use wrs_core::unstable::peer_message::first_eviction;
use wrs_tests::kit::client;
use wrs_tests::kit::shards::Shards;

pub(crate) const KIB: usize = 1 << 10;
pub(crate) const MIB: usize = 1 << 20;
/// `WRS_CLIENT_MEMORY` of the node.
pub(crate) const LIMIT: usize = 16 * MIB;
/// The size of one read.
pub(crate) const READ: usize = 64 * KIB;

/// The client's end of a connection.
#[derive(Default)]
pub(crate) struct Conn {
    shard: usize,
    /// What the client has written and the node has not read.
    pub unread: Bytes,
    /// What the node has sent.
    pub sent: Vec<Bytes>,
    pub is_paused: bool,
    /// Whether the node has ended its side.
    pub is_ended: bool,
}

pub(crate) struct Channel {
    pub id: String,
    pub token: String,
}

impl Channel {
    pub(crate) fn path(&self, resource: &str, query: &str) -> String {
        format!("/channels/{}{resource}?token={}{query}", self.id, self.token)
    }
}

pub(crate) struct Node {
    shards: Shards,
    pub memory: ClientMemory,
    pub conns: Vec<Conn>,
    /// Whether messages between the shards are held back.
    pub is_stalled: bool,
    /// The most that was charged after any input.
    pub peak: usize,
    pub now: Time,
}

pub(crate) fn request(method: &str, path: &str, body: &[u8]) -> Bytes {
    let head = format!("{method} {path} HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n\r\n", body.len());
    [head.as_bytes(), body].concat().into()
}

pub(crate) fn upgrade(path: &str, headers: &str) -> Bytes {
    client::upgrade(path, headers).into()
}

/// A client's frame with this first byte and a mask of zeros.
pub(crate) fn frame(first: u8, payload: &[u8]) -> Bytes {
    let mut bytes = Vec::new();
    client::frame(&mut bytes, first, payload, [0; 4]);
    bytes.into()
}

fn id(conn: usize) -> ConnId {
    ConnId { index: conn as u32, generation: 0 }
}

impl Node {
    pub(crate) fn new() -> Self {
        Node::with(|_| {})
    }

    pub(crate) fn with(change: impl FnOnce(&mut Config)) -> Self {
        let mut config = Config { shards: 2, clients_max: 100_000, ..Config::default() };
        change(&mut config);
        let boot = Boot::new(Arc::new(config), [7; 32], 8080, None);
        let memory = ClientMemory::new(LIMIT);
        let shards = Shards::new(&boot, |shard| shard.with_client_memory(memory.clone()));
        Node { shards, memory, conns: Vec::new(), is_stalled: false, peak: 0, now: Time::from_millis(1) }
    }

    fn handle(&mut self, shard: usize, input: Input<'_>) {
        let actions = self.shards.handle(shard, self.now, input);
        self.perform(shard, actions);
    }

    fn perform(&mut self, shard: usize, mut actions: Actions) {
        self.peak = self.peak.max(self.memory.used());
        assert!(self.peak <= LIMIT + READ, "{} bytes are charged", self.peak);
        for effect in actions.drain_effects() {
            match effect {
                Effect::Send { conn, bytes } => self.conns[conn.index as usize].sent.push(bytes),
                Effect::Pause { conn } => self.conns[conn.index as usize].is_paused = true,
                Effect::Resume { conn } => self.conns[conn.index as usize].is_paused = false,
                Effect::Finish { conn } | Effect::Close { conn } => self.conns[conn.index as usize].is_ended = true,
                Effect::Forward { peer, message } => self.shards.forward(shard, peer, message),
                _ => {}
            }
        }
    }

    fn deliver_messages(&mut self) {
        while !self.is_stalled
            && let Some((shard, input)) = self.shards.next_message()
        {
            self.handle(shard, input);
        }
    }

    /// Opens a connection on the next shard. The node reads `bytes` in the following iterations.
    pub(crate) fn open(&mut self, bytes: Bytes) -> usize {
        self.open_on(self.conns.len() % self.shards.len(), bytes)
    }

    pub(crate) fn open_on(&mut self, shard: usize, unread: Bytes) -> usize {
        let conn = self.conns.len();
        self.conns.push(Conn { shard, unread, ..Conn::default() });
        self.handle(shard, Input::Opened { conn: id(conn), from: IpAddr::from([192, 0, 2, 1]) });
        conn
    }

    /// Reads a connection once, unless it is paused.
    pub(crate) fn read(&mut self, conn: usize) {
        let Conn { shard, unread, is_paused, .. } = &mut self.conns[conn];
        if !*is_paused && !unread.is_empty() {
            let (shard, mut bytes) = (*shard, unread.split_to(unread.len().min(READ)).to_vec());
            self.handle(shard, Input::Received { conn: id(conn), bytes: &mut bytes });
            self.deliver_messages();
        }
    }

    /// Writes to a connection, and lets the node read once.
    pub(crate) fn write(&mut self, conn: usize, bytes: Bytes) {
        self.conns[conn].unread = bytes;
        self.read(conn);
    }

    /// One iteration of the event loop, `millis` after the last: reads each connection once and handles the timers.
    pub(crate) fn iterate(&mut self, millis: u64) {
        self.now = self.now + Duration::from_millis(millis);
        self.deliver_messages();
        for conn in 0..self.conns.len() {
            self.read(conn);
        }
        for shard in 0..self.shards.len() {
            if self.shards[shard].deadline().is_some_and(|at| at <= self.now) {
                self.handle(shard, Input::Timeout);
            }
        }
        self.deliver_messages();
    }

    /// Iterates every 10 ms for this long.
    pub(crate) fn run(&mut self, millis: u64) {
        for _ in 0..millis / 10 {
            self.iterate(10);
        }
    }

    /// Notifies the node that a client has read everything that was sent.
    pub(crate) fn flush(&mut self, conn: usize) {
        self.handle(self.conns[conn].shard, Input::Flushed { conn: id(conn), unsent: 0 });
        self.deliver_messages();
    }

    pub(crate) fn disconnect(&mut self, conn: usize) {
        self.handle(self.conns[conn].shard, Input::Closed { conn: id(conn) });
        self.deliver_messages();
    }

    /// Notifies the node that its host holds input of a connection.
    pub(crate) fn buffer_in_host(&mut self, conn: usize, bytes: usize) {
        let (shard, mut actions) = (self.conns[conn].shard, Actions::new());
        self.shards[shard].buffered(self.now, id(conn), bytes, &mut actions);
        self.perform(shard, actions);
    }

    /// Notifies a shard that the cluster has evicted the node.
    pub(crate) fn evict(&mut self, shard: usize) {
        self.handle(shard, Input::Peer { peer: ShardId(0), message: first_eviction() });
    }

    pub(crate) fn drain(&mut self) {
        for shard in 0..self.shards.len() {
            self.handle(shard, Input::Drain);
        }
    }

    /// Sends a request on a new connection and returns the response.
    pub(crate) fn request(&mut self, request: Bytes) -> String {
        let conn = self.open(request);
        self.now = self.now + Duration::from_millis(1);
        while !self.conns[conn].unread.is_empty() && !self.conns[conn].is_paused {
            self.read(conn);
        }
        self.text(conn)
    }

    pub(crate) fn create(&mut self, body: &str) -> Channel {
        let created = self.request(request("POST", "/channels", body.as_bytes()));
        let field = |name: &str| created.split(&format!("\"{name}\":\"")).nth(1)?.split('"').next().map(str::to_owned);
        Channel { id: field("id").expect(&created), token: field("token").expect(&created) }
    }

    /// Connects a WebSocket client, and forgets the response.
    pub(crate) fn join(&mut self, shard: usize, channel: &Channel, headers: &str) -> usize {
        let conn = self.open_on(shard, upgrade(&channel.path("/connect", ""), headers));
        self.read(conn);
        assert!(self.text(conn).starts_with("HTTP/1.1 101 "), "{}", self.text(conn));
        self.conns[conn].sent.clear();
        conn
    }

    /// Returns everything that was sent to a connection.
    pub(crate) fn text(&self, conn: usize) -> String {
        String::from_utf8_lossy(&self.conns[conn].sent.concat()).into_owned()
    }

    pub(crate) fn bytes_sent(&self, conn: usize) -> usize {
        self.conns[conn].sent.iter().map(Bytes::len).sum()
    }

    /// Returns the memory that the output to these connections takes: shared buffers count once.
    pub(crate) fn distinct_bytes(&self, conns: &[usize]) -> usize {
        let buffers = conns.iter().flat_map(|conn| &self.conns[*conn].sent);
        buffers.map(|bytes| (bytes.as_ptr(), bytes.len())).collect::<BTreeMap<_, _>>().values().sum()
    }

    /// Counts the connections whose output contains `text`.
    pub(crate) fn count(&self, conns: &[usize], text: &str) -> usize {
        conns.iter().filter(|conn| self.text(**conn).contains(text)).count()
    }
}
