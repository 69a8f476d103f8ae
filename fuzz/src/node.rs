//! An in-memory node for the targets that need whole shards. It has no sockets, and time advances only when a target requests it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use wrs_core::access::Reload;
use wrs_core::action::{Actions, Effect};
use wrs_core::boot::Boot;
use wrs_core::bridge::Command;
use wrs_core::config::{Config, Options};
use wrs_core::host::{Accepted, Machine};
use wrs_core::id::ConnId;
use wrs_core::input::Input;
use wrs_core::time::Time;
use wrs_core::unstable::metrics::Counter;
use wrs_tests::kit::shards::Shards;
use wrs_tests::kit::{client, pages};

/// The most inputs that one run may cause. Reaching it indicates an infinite loop.
const INPUTS_MAX: u32 = 100_000;
/// The size of the largest message.
pub(crate) const MESSAGE_BYTES_MAX: usize = 300;

/// The shards of a node, the messages between them, and their simulated connections.
pub(crate) struct Node {
    shards: Shards,
    /// The simulated time.
    pub now: Time,
    /// All bytes sent to each connection, keyed by shard and connection.
    pub sent: BTreeMap<(usize, ConnId), Vec<u8>>,
    /// The open connections.
    pub open: BTreeSet<(usize, ConnId)>,
    paused: BTreeSet<(usize, ConnId)>,
    waiting: BTreeMap<(usize, ConnId), Vec<u8>>,
    dirty: BTreeSet<(usize, ConnId)>,
    /// Connections whose client has stopped reading, with the number of bytes that it has read.
    stuck: BTreeMap<(usize, ConnId), usize>,
    /// What the shards have sent to the bridge.
    pub bridge_commands: Vec<Command>,
    /// The number of shards that have stopped.
    pub stopped: usize,
    inputs: u32,
}

fn boot(shards: u16) -> Boot {
    let config = Config {
        shards,
        message_bytes_max: MESSAGE_BYTES_MAX,
        send_buffer_bytes_max: 1_200,
        body_bytes_max: 200,
        header_bytes_max: 500,
        peer_window_bytes: 600,
        read_buffer_bytes: 4_096,
        list_chunk: 2,
        channels_max: 5,
        clients_max: 6,
        deflate: true,
        ..Config::default()
    };
    Boot::new(Arc::new(config), [3; 32], 8080, Some(pages::fixed()))
}

impl Node {
    /// Creates a node with 1 to 3 shards.
    pub(crate) fn new(shards: u16) -> Node {
        Node::with_options(shards, &Options::default())
    }

    /// Creates a node with the given options, such as listeners.
    pub(crate) fn with_options(shards: u16, options: &Options) -> Node {
        Node::with_boot(&boot(shards), options)
    }

    /// Creates a node with its own configuration, instead of the small limits that most targets use.
    pub(crate) fn with_boot(boot: &Boot, options: &Options) -> Node {
        Node {
            shards: Shards::new(boot, |shard| shard.with_options(options)),
            now: Time::from_millis(1),
            sent: BTreeMap::new(),
            open: BTreeSet::new(),
            paused: BTreeSet::new(),
            waiting: BTreeMap::new(),
            dirty: BTreeSet::new(),
            stuck: BTreeMap::new(),
            bridge_commands: Vec::new(),
            stopped: 0,
            inputs: 0,
        }
    }

    /// Passes one input to a shard. Its messages to other shards stay queued until `rest`.
    pub(crate) fn handle(&mut self, here: usize, input: Input<'_>) {
        self.inputs += 1;
        assert!(self.inputs < INPUTS_MAX, "the node does not become idle");
        let mut actions = self.shards.handle(here, self.now, input);
        for effect in actions.drain_effects() {
            self.perform(here, effect);
        }
    }

    fn perform(&mut self, here: usize, effect: Effect) {
        match effect {
            Effect::Send { conn, bytes } => self.send((here, conn), &bytes),
            Effect::Finish { conn } => drop(self.dirty.insert((here, conn))),
            Effect::Close { conn } => self.forget((here, conn)),
            Effect::Pause { conn } => drop(self.paused.insert((here, conn))),
            Effect::Resume { conn } => drop(self.paused.remove(&(here, conn))),
            Effect::Forward { peer, message } => {
                assert!(usize::from(peer.0) != here, "a shard forwards to itself");
                self.shards.forward(here, peer, message);
            }
            Effect::Bridge(command) => self.bridge_commands.push(command),
            Effect::Stop => self.stopped += 1,
            _ => {}
        }
    }

    fn send(&mut self, at: (usize, ConnId), bytes: &Bytes) {
        if self.open.contains(&at) {
            self.sent.entry(at).or_default().extend_from_slice(bytes);
            self.dirty.insert(at);
        }
    }

    fn forget(&mut self, at: (usize, ConnId)) {
        self.open.remove(&at);
        self.paused.remove(&at);
        self.waiting.remove(&at);
        self.dirty.remove(&at);
        self.stuck.remove(&at);
    }

    /// Accepts a connection on the HTTP port.
    pub(crate) fn open(&mut self, here: usize, conn: ConnId) {
        self.open.insert((here, conn));
        self.handle(here, Input::Opened { conn, from: IpAddr::from([127, 0, 0, 1]) });
    }

    /// Accepts a connection on a port of `WRS_LISTEN`.
    pub(crate) fn accept(&mut self, here: usize, conn: ConnId, listener: usize) {
        self.open.insert((here, conn));
        let mut actions = Actions::new();
        self.shards[here].accepted(self.now, Accepted::new(conn, IpAddr::from([127, 0, 0, 1]), listener), &mut actions);
        for effect in actions.drain_effects() {
            self.perform(here, effect);
        }
    }

    /// Queues bytes from a client. `rest` delivers them, unless the connection is paused.
    pub(crate) fn receive(&mut self, here: usize, conn: ConnId, bytes: &[u8]) {
        if self.open.contains(&(here, conn)) {
            self.waiting.entry((here, conn)).or_default().extend_from_slice(bytes);
        }
    }

    /// Disconnects a client if `gone` is set, and otherwise half-closes its connection.
    pub(crate) fn end(&mut self, here: usize, conn: ConnId, gone: bool) {
        if !self.open.contains(&(here, conn)) {
            return;
        }
        if gone {
            self.forget((here, conn));
            self.handle(here, Input::Closed { conn });
        } else {
            self.handle(here, Input::Ended { conn });
        }
    }

    /// Makes a client stop reading. Everything sent to it, including earlier bytes, counts as unsent.
    pub(crate) fn clog(&mut self, here: usize, conn: ConnId) {
        self.stuck.insert((here, conn), 0);
    }

    /// Lets a stalled client read `bytes` more. Once it has caught up, it reads normally again.
    pub(crate) fn drip(&mut self, here: usize, conn: ConnId, bytes: usize) {
        let at = (here, conn);
        let Some(taken) = self.stuck.get_mut(&at) else { return };
        *taken += bytes;
        if *taken >= self.sent.get(&at).map_or(0, Vec::len) {
            self.stuck.remove(&at);
        }
        if self.open.contains(&at) {
            self.dirty.insert(at);
        }
    }

    /// Runs the node until it is idle, without advancing time. Client input arrives in reads of `step` bytes.
    pub(crate) fn rest(&mut self, step: usize) {
        loop {
            if let Some((here, input)) = self.shards.next_message() {
                self.handle(here, input);
                continue;
            }
            if let Some(at) = self.waiting.keys().find(|at| !self.paused.contains(at)).copied() {
                let mut bytes = self.waiting.remove(&at).unwrap_or_default();
                let behind = bytes.split_off(step.min(bytes.len()));
                if !behind.is_empty() {
                    self.waiting.insert(at, behind);
                }
                self.handle(at.0, Input::Received { conn: at.1, bytes: &mut bytes });
                continue;
            }
            if let Some(at) = self.dirty.pop_first() {
                let sent = self.sent.get(&at).map_or(0, Vec::len);
                let unsent = self.stuck.get(&at).map_or(0, |taken| sent.saturating_sub(*taken));
                self.handle(at.0, Input::Flushed { conn: at.1, unsent });
                continue;
            }
            match self.shards.first_due(self.now) {
                Some(here) => self.handle(here, Input::Timeout),
                None => return,
            }
        }
    }

    /// Advances time, and fires each deadline on the way.
    pub(crate) fn wait(&mut self, time: Duration, step: usize) {
        let until = self.now + time;
        loop {
            self.rest(step);
            match self.shards.next_deadline() {
                Some(at) if at <= until => self.now = self.now.max(at),
                _ => break,
            }
        }
        self.now = until;
        self.rest(step);
    }

    /// Passes new keys or namespaces to every shard.
    pub(crate) fn reload(&mut self, reload: &Reload) {
        for here in 0..self.shards() {
            let mut actions = Actions::new();
            self.shards[here].reload(self.now, reload.clone(), &mut actions);
            for effect in actions.drain_effects() {
                self.perform(here, effect);
            }
        }
    }

    /// The sum of a counter over all shards.
    pub(crate) fn counter(&self, counter: Counter) -> u64 {
        self.shards.iter().map(|shard| shard.metrics().counter(counter)).sum()
    }

    /// The number of shards.
    pub(crate) fn shards(&self) -> usize {
        self.shards.len()
    }

    /// Drains the node, and checks that it stops within the drain timeout and leaves no connection open.
    pub(crate) fn stop(&mut self, step: usize) {
        for here in 0..self.shards() {
            self.handle(here, Input::Drain);
        }
        self.wait(Duration::from_secs(11), step);
        assert_eq!(self.stopped, self.shards(), "shards that have stopped");
        assert!(self.open.is_empty(), "connections outlive the node");
    }

    /// Creates a channel and returns its id and token, or `None` if the request is refused.
    pub(crate) fn create(&mut self, body: &str) -> Option<(String, String)> {
        let conn = ConnId { index: 1_000, generation: 0 };
        self.open(0, conn);
        let head = "POST /channels HTTP/1.1\r\nHost: a\r\nConnection: close\r\n";
        self.receive(0, conn, format!("{head}Content-Length: {}\r\n\r\n{body}", body.len()).as_bytes());
        self.rest(4_096);
        let response = self.sent.remove(&(0, conn)).unwrap_or_default();
        self.end(0, conn, true);
        let response = String::from_utf8(response).expect("JSON is text");
        let part = |name: &str| {
            let (_, rest) = response.split_once(&format!("\"{name}\":\""))?;
            rest.split('"').next().map(str::to_owned)
        };
        Some((part("id")?, part("token")?))
    }
}

/// A WebSocket handshake for a channel, with additional header lines in `fields`.
pub(crate) fn handshake(id: &str, token: &str, fields: &str) -> Vec<u8> {
    upgrade(&format!("/channels/{id}/connect?token={token}"), fields)
}

/// A WebSocket handshake with further header lines.
pub(crate) fn upgrade(target: &str, fields: &str) -> Vec<u8> {
    client::upgrade(target, fields).into_bytes()
}

/// A client's text frame.
pub(crate) fn text_frame(text: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    client::frame(&mut bytes, 0x81, text, [0; 4]);
    bytes
}
