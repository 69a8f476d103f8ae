//! A cluster in memory, without delays. A test can stop a shard or a node, and counts the peer messages.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde_json::Value;
use wrs_core::access::Reload;
use wrs_core::action::{Actions, Effect, Over};
use wrs_core::boot::Boot;
use wrs_core::bridge::Command;
use wrs_core::config::{Config, NodeAddress, Options, PusherApp, Secret};
use wrs_core::host::{Machine, PeerMessage};
use wrs_core::id::{ConnId, DialId, ShardId};
use wrs_core::input::Input;
use wrs_core::shard::Shard;
use wrs_core::time::Time;
use wrs_core::unstable::codec::deflate::Inflate;
use wrs_core::unstable::control_plane::Founders;
use wrs_core::unstable::id::NodeId;
use wrs_core::unstable::members::Member;
use wrs_core::unstable::metrics::Counter;
use wrs_core::unstable::peer_message::{Observed, observe};
use wrs_core::unstable::settings::PROTOCOL;

use super::client::{Piece, Response, Stream, frame, upgrade};
use super::node::START;
use super::shards::Shards;

const NODE_PORT: u16 = 4000;

/// A node, and a shard of it.
pub type At = (usize, usize);

/// A client's connection.
#[derive(Clone, Copy, Debug)]
pub struct Conn(At, ConnId);

enum Event {
    Peer(ShardId, PeerMessage),
    Linked(ConnId, SocketAddr, Option<DialId>),
    Received(ConnId, Bytes),
    Flushed(ConnId),
}

/// The nodes, their links, and the clients' ends of their connections.
pub struct Cluster {
    nodes: Vec<Shards>,
    now: Time,
    events: VecDeque<(At, Event)>,
    /// Shards that do not run, and the events that wait for them.
    stopped: BTreeMap<At, Vec<Event>>,
    /// Pairs of shards, and the messages that are on their way from the first to the second.
    held: BTreeMap<(At, At), Vec<Event>>,
    /// The deadline of each running shard that has one.
    deadlines: BTreeSet<(Time, At)>,
    /// The other end of each link.
    links: BTreeMap<ConnId, Conn>,
    received: BTreeMap<ConnId, Stream>,
    paused: BTreeSet<ConnId>,
    /// The clients that do not read, and the bytes that have queued up for each.
    stalled: BTreeMap<ConnId, usize>,
    /// The names of the events that each node has logged.
    log: BTreeMap<usize, Vec<&'static str>>,
    /// The shards that have drained.
    drained: BTreeSet<At>,
    /// The clients that were written to, in order.
    writes: Vec<ConnId>,
    /// The commands for the bridge of each node.
    bridge_commands: BTreeMap<usize, Vec<Command>>,
    last_conn: u32,
    lease_messages: u64,
}

/// The Pusher app of every cluster.
pub fn pusher_app() -> PusherApp {
    PusherApp::parse("3:k:s").unwrap()
}

fn ip(node: usize) -> IpAddr {
    IpAddr::from([10, 0, 0, node as u8 + 1])
}

fn address(node: usize) -> NodeAddress {
    NodeAddress { host: ip(node).to_string(), port: Some(NODE_PORT) }
}

impl Cluster {
    /// Starts `nodes` nodes with `shards` shards each, and waits until all are ready.
    pub fn start(nodes: usize, shards: usize) -> Self {
        Self::with(nodes, shards, Config::default())
    }

    /// Like [`Cluster::start`], with a configuration.
    pub fn with(nodes: usize, shards: usize, config: Config) -> Self {
        Self::with_options(nodes, shards, config, &Options::default(), 1)
    }

    /// Clusters with different ids, from 1, also have different keys.
    pub fn with_options(nodes: usize, shards: usize, config: Config, options: &Options, id: u8) -> Self {
        let config = Config {
            shards: shards as u16,
            node_port: NODE_PORT,
            seeds: if nodes > 1 { (0..nodes).map(address).collect() } else { Vec::new() },
            cluster_secret: Some(Secret::new("a secret of this test cluster")),
            pusher: vec![pusher_app()],
            ..config
        };
        let member = |node: usize| {
            let (incarnation, shards) = (node as u64 + 1, config.shards);
            (
                NodeId(incarnation),
                Member { incarnation, address: address(node), shards, version: PROTOCOL, session: None },
            )
        };
        let common = Boot::new(Arc::new(config.clone()), [0; 32], 8080, None);
        let start_node = |node: usize| {
            let founders =
                Founders { cluster: id.into(), own: member(node).0, members: (0..nodes).map(member).collect() };
            let boot = Boot {
                config: Arc::new(Config { node_address: Some(address(node)), ..config.clone() }),
                key: [node as u8 + 1 + 100 * (id - 1); 32],
                founders: (nodes > 1).then_some(founders),
                ..common.clone()
            };
            Shards::new(&boot, |shard| shard.with_options(options))
        };
        let mut cluster = Cluster {
            nodes: (0..nodes).map(start_node).collect(),
            now: Time::from_millis(1_000),
            events: VecDeque::new(),
            stopped: BTreeMap::new(),
            held: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            links: BTreeMap::new(),
            received: BTreeMap::new(),
            paused: BTreeSet::new(),
            stalled: BTreeMap::new(),
            log: BTreeMap::new(),
            drained: BTreeSet::new(),
            writes: Vec::new(),
            bridge_commands: BTreeMap::new(),
            last_conn: 0,
            lease_messages: 0,
        };
        for at in cluster.shards() {
            cluster.handle(at, Input::Clock { since_epoch: Duration::from_secs(START) });
        }
        for _ in 0..300 {
            cluster.advance(Duration::from_millis(100));
            if (0..nodes).all(|node| cluster.request((node, 0), "GET /readyz", "").status == 200) {
                return cluster;
            }
        }
        panic!("the cluster does not become ready");
    }

    /// All shards of all nodes.
    pub fn shards(&self) -> Vec<At> {
        (0..self.nodes.len()).flat_map(|node| (0..self.nodes[node].len()).map(move |shard| (node, shard))).collect()
    }

    /// The messages between shards and between nodes so far, apart from those of Raft and leases.
    pub fn peer_messages(&self) -> u64 {
        let sent = self
            .nodes
            .iter()
            .flat_map(|shards| shards.iter())
            .map(|shard| shard.metrics().counter(Counter::PeerMessages));
        sent.sum::<u64>() - self.lease_messages
    }

    /// Moves the clock forward, and runs the timers on the way.
    pub fn advance(&mut self, by: Duration) {
        let end = self.now + by;
        while let Some((due, _)) = self.next_deadline().filter(|(due, _)| *due <= end) {
            self.now = self.now.max(due);
            self.settle();
        }
        self.now = end;
    }

    /// Pauses a shard. Its events are queued until [`Cluster::resume`].
    pub fn stop(&mut self, at: At) {
        self.stopped.entry(at).or_default();
        self.deadlines.retain(|(_, of)| *of != at);
    }

    /// Lets a paused shard run again.
    pub fn resume(&mut self, at: At) {
        self.events.extend(self.stopped.remove(&at).into_iter().flatten().map(|event| (at, event)));
        self.handle(at, Input::Timeout);
        self.settle();
    }

    /// Delays the messages from a shard to a sibling until [`Cluster::release`], so that those of other shards overtake them.
    pub fn hold(&mut self, from: At, to: At) {
        self.held.entry((from, to)).or_default();
    }

    /// Delivers all delayed messages.
    pub fn release(&mut self) {
        for ((_, to), events) in std::mem::take(&mut self.held) {
            self.events.extend(events.into_iter().map(|event| (to, event)));
        }
        self.settle();
    }

    /// Starts a node's shutdown. Once it has exited, it is silent.
    pub fn drain(&mut self, node: usize) {
        for shard in (0..self.nodes[node].len()).rev() {
            self.handle((node, shard), Input::Drain);
        }
        self.settle();
    }

    /// Whether all shards of a node have drained.
    pub fn has_exited(&self, node: usize) -> bool {
        (0..self.nodes[node].len()).all(|shard| self.drained.contains(&(node, shard)))
    }

    /// The names of the events that a node has logged.
    pub fn log(&self, node: usize) -> &[&'static str] {
        self.log.get(&node).map_or(&[], Vec::as_slice)
    }

    /// A client stops reading.
    pub fn stall(&mut self, conn: Conn) {
        self.stalled.insert(conn.1, 0);
    }

    /// Removes and returns what the shards of a node have sent to the bridge.
    pub fn take_bridge_commands(&mut self, node: usize) -> Vec<Command> {
        self.bridge_commands.remove(&node).unwrap_or_default()
    }

    /// Passes a message from the bridge to a shard.
    pub fn send_from_bridge(&mut self, at: At, message: PeerMessage) {
        self.events.push_back((at, Event::Peer(ShardId(at.1 as u16), message)));
        self.settle();
    }

    /// Passes new keys or namespaces to every shard.
    pub fn reload(&mut self, reload: &Reload) {
        for at in self.shards() {
            self.call(at, |shard, now, actions| shard.reload(now, reload.clone(), actions));
        }
        self.settle();
    }

    /// Opens a connection to a shard.
    pub fn open(&mut self, at: At) -> Conn {
        let conn = self.next_conn();
        self.handle(at, Input::Opened { conn, from: IpAddr::from([192, 0, 2, 1]) });
        Conn(at, conn)
    }

    /// Disconnects a client.
    pub fn close(&mut self, Conn(at, conn): Conn) {
        self.handle(at, Input::Closed { conn });
        self.settle();
    }

    /// Sends bytes to the node.
    pub fn write(&mut self, Conn(at, conn): Conn, bytes: &[u8]) {
        self.events.push_back((at, Event::Received(conn, Bytes::copy_from_slice(bytes))));
        self.settle();
    }

    /// Sends a WebSocket text message.
    pub fn write_text(&mut self, conn: Conn, text: &str) {
        let mut bytes = Vec::new();
        frame(&mut bytes, 0x81, text.as_bytes(), [1, 2, 3, 4]);
        self.write(conn, &bytes);
    }

    /// Sends a request on a new connection. `line` is its method and target.
    pub fn send(&mut self, at: At, line: &str, body: &str) -> Conn {
        let (conn, length) = (self.open(at), body.len());
        self.write(conn, format!("{line} HTTP/1.1\r\nHost: a\r\nContent-Length: {length}\r\n\r\n{body}").as_bytes());
        conn
    }

    /// Sends a request and returns its response, which must arrive without any time passing.
    pub fn request(&mut self, at: At, line: &str, body: &str) -> Response {
        let conn = self.send(at, line, body);
        let response = self.response(conn).unwrap_or_else(|| panic!("{line} on {at:?} has no response"));
        self.close(conn);
        response
    }

    /// Opens a WebSocket. The handshake must succeed.
    pub fn websocket(&mut self, at: At, target: &str) -> Conn {
        let conn = self.open(at);
        self.write(conn, upgrade(target, "").as_bytes());
        assert_eq!(self.response(conn).map(|response| response.status), Some(101), "{target}");
        conn
    }

    /// Takes the next response on a connection, if it is complete.
    pub fn response(&mut self, conn: Conn) -> Option<Response> {
        match self.next_piece(conn)? {
            Piece::Response(response) => Some(response),
            frame => panic!("{frame:?} is not a response"),
        }
    }

    /// The messages that a WebSocket has received since the last call. Each must be JSON.
    pub fn messages(&mut self, conn: Conn) -> Vec<Value> {
        let parse = |piece| match piece {
            Piece::Frame(_, payload) => serde_json::from_slice(&payload).unwrap(),
            response => panic!("{response:?} is not a message"),
        };
        std::iter::from_fn(|| self.next_piece(conn)).map(parse).collect()
    }

    /// Whether the node has asked its host to stop reading the connection.
    pub fn is_paused(&self, conn: Conn) -> bool {
        self.paused.contains(&conn.1)
    }

    /// Whether the last write to `first` came before the last one to `second`.
    pub fn was_written_before(&self, first: Conn, second: Conn) -> bool {
        let last = |conn: Conn| self.writes.iter().rposition(|written| *written == conn.1).unwrap();
        last(first) < last(second)
    }

    fn next_piece(&mut self, conn: Conn) -> Option<Piece> {
        self.received.get_mut(&conn.1)?.next(&mut Inflate::new()).unwrap()
    }

    fn next_conn(&mut self) -> ConnId {
        self.last_conn += 1;
        ConnId { index: self.last_conn, generation: 0 }
    }

    /// Runs until nothing is left to do at the present time.
    fn settle(&mut self) {
        loop {
            self.deliver_events();
            let Some((_, at)) = self.next_deadline().filter(|(due, _)| *due <= self.now) else { return };
            self.handle(at, Input::Timeout);
        }
    }

    fn next_deadline(&self) -> Option<(Time, At)> {
        self.deadlines.first().copied()
    }

    fn deliver_events(&mut self) {
        while let Some((at, event)) = self.events.pop_front() {
            if let Some(waiting) = self.stopped.get_mut(&at) {
                waiting.push(event);
                continue;
            }
            match event {
                Event::Peer(peer, message) => self.handle(at, Input::Peer { peer, message }),
                Event::Linked(conn, from, dial) => self.handle(at, Input::Linked { conn, from, dial }),
                Event::Received(conn, bytes) => self.handle(at, Input::Received { conn, bytes: &mut bytes.to_vec() }),
                Event::Flushed(conn) => {
                    self.handle(at, Input::Flushed { conn, unsent: self.stalled.get(&conn).copied().unwrap_or(0) })
                }
            }
        }
    }

    fn handle(&mut self, at: At, input: Input<'_>) {
        self.call(at, |shard, now, actions| shard.handle(now, input, actions));
    }

    fn call(&mut self, at: At, call: impl FnOnce(&mut Shard, Time, &mut Actions)) {
        let mut actions = Actions::new();
        let shard = &mut self.nodes[at.0][at.1];
        if let Some(due) = shard.deadline() {
            self.deadlines.remove(&(due, at));
        }
        call(shard, self.now, &mut actions);
        self.deadlines.extend(shard.deadline().map(|due| (due, at)));
        for effect in actions.drain_effects() {
            match effect {
                Effect::Send { conn, bytes } => {
                    self.events.push_back((at, Event::Flushed(conn)));
                    if let Some(Conn(other, far)) = self.links.get(&conn) {
                        self.events.push_back((*other, Event::Received(*far, bytes)));
                    } else if let Some(unsent) = self.stalled.get_mut(&conn) {
                        *unsent += bytes.len();
                    } else {
                        self.received.entry(conn).or_default().feed(&bytes);
                        self.writes.push(conn);
                    }
                }
                Effect::Forward { peer, message } => {
                    // Each renewal is acknowledged.
                    self.lease_messages += 2 * u64::from(matches!(observe(&message), Observed::Lease(_)));
                    let (to, event) = ((at.0, peer.0.into()), Event::Peer(ShardId(at.1 as u16), message));
                    match self.held.get_mut(&(at, to)) {
                        Some(held) => held.push(event),
                        None => self.events.push_back((to, event)),
                    }
                }
                Effect::Dial { dial, address: to, over: Over::Link } => {
                    let node = (0..self.nodes.len()).find(|node| address(*node).host == to.host).unwrap();
                    let (near, far) = (Conn(at, self.next_conn()), Conn((node, 0), self.next_conn()));
                    self.links.extend([(near.1, far), (far.1, near)]);
                    self.events.push_back((far.0, Event::Linked(far.1, (ip(at.0), 40_000).into(), None)));
                    self.events.push_back((at, Event::Linked(near.1, (ip(node), NODE_PORT).into(), Some(dial))));
                }
                Effect::Bridge(command) => self.bridge_commands.entry(at.0).or_default().push(command),
                Effect::Log(event) => {
                    assert!(!crate::dropped::is_event(&event), "{at:?} logs {}", event.text(4));
                    self.log.entry(at.0).or_default().push(event.name());
                }
                Effect::Stop => {
                    self.drained.insert(at);
                    if self.has_exited(at.0) {
                        (0..self.nodes[at.0].len()).for_each(|shard| self.stop((at.0, shard)));
                    }
                }
                Effect::Pause { conn } => _ = self.paused.insert(conn),
                Effect::Resume { conn } => _ = self.paused.remove(&conn),
                _ => {}
            }
        }
    }
}
