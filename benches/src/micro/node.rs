//! An in-memory host for the microbenchmarks.
//!
//! It drives the shards and gives each connection a `Line`, as a runtime does. There are no sockets: every write is
//! counted and completes immediately.

use std::collections::VecDeque;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use wrs_core::action::{Actions, Over, Store};
use wrs_core::boot::Boot;
use wrs_core::config::Config;
use wrs_core::config::{NodeAddress, Options};
use wrs_core::host::{CallId, Host, PeerMessage, UrlRequest, UrlResponse, perform};
use wrs_core::id::{ConnId, DialId, ShardId};
use wrs_core::input::Input;
use wrs_core::shard::Shard;
use wrs_core::shared::Request;
use wrs_core::time::Time;
use wrs_core::unstable::codec::frame;
use wrs_core::unstable::codec::message::Kind;
use wrs_core::wire::line::Line;

use crate::backend;

/// Why a case cannot be set up.
pub type Failure = String;

const FROM: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
const PORT: u16 = 8080;
/// How far the clock advances with each read.
const TICK_NANOS: u64 = 1_000;
/// The fixed wall-clock time of the shards, since the Unix epoch.
pub(super) const SOME_DAY: std::time::Duration = std::time::Duration::from_secs(784_111_777);
const MASK: [u8; 4] = [0x9a, 0x02, 0xff, 0x41];

/// A connection, identified by its shard and its id there.
#[derive(Clone, Copy, Debug)]
pub struct Conn {
    shard: usize,
    id: ConnId,
}

/// A channel that can be joined.
#[derive(Clone, Debug)]
pub struct Channel {
    /// The channel's id, as it appears in a path.
    pub id: String,
    pub(super) token: String,
}

/// A client of a channel.
#[derive(Clone, Debug)]
pub struct Client {
    /// The client's connection.
    pub conn: Conn,
    /// The client id from the handshake response.
    pub id: String,
}

/// A shard, and the host that performs its actions.
struct Side {
    shard: Shard,
    actions: Actions,
    host: BenchHost,
}

/// The host of one shard: its connections and its pending output.
#[derive(Default)]
struct BenchHost {
    lines: Vec<Option<(ConnId, Line)>>,
    /// The connections with unsent output, without duplicates.
    dirty: Vec<ConnId>,
    marked: Vec<bool>,
    outgoing: VecDeque<(ShardId, PeerMessage)>,
    sends: u64,
    /// The outgoing requests without a response.
    calls: Vec<CallId>,
    storage_inputs: Vec<wrs_storage::protocol::Input>,
    engine_requests: Vec<Request>,
}

impl BenchHost {
    fn line(&mut self, id: ConnId) -> Option<&mut Line> {
        let (conn, line) = self.lines.get_mut(id.index as usize)?.as_mut()?;
        (*conn == id).then_some(line)
    }

    fn mark_dirty(&mut self, id: ConnId) {
        if let Some(marked) = self.marked.get_mut(id.index as usize)
            && !std::mem::replace(marked, true)
        {
            self.dirty.push(id);
        }
    }
}

impl Host for BenchHost {
    fn send(&mut self, conn: ConnId, bytes: Bytes) {
        self.sends += 1;
        if let Some(line) = self.line(conn) {
            line.push(bytes);
            self.mark_dirty(conn);
        }
    }

    fn truncate(&mut self, conn: ConnId) {
        if let Some(line) = self.line(conn) {
            line.truncate();
        }
    }

    fn finish(&mut self, conn: ConnId) {
        if let Some(line) = self.line(conn) {
            line.finish();
        }
    }

    fn close(&mut self, conn: ConnId) {
        if self.line(conn).is_some()
            && let Some(slot) = self.lines.get_mut(conn.index as usize)
        {
            *slot = None;
        }
    }

    fn read(&mut self, _: ConnId, _: bool) {}

    fn forward(&mut self, peer: ShardId, message: PeerMessage) {
        self.outgoing.push_back((peer, message));
    }

    fn dial(&mut self, _: DialId, _: NodeAddress, _: Over) {}

    fn resolve(&mut self, _: String) {}

    fn call_url(&mut self, call: CallId, _: UrlRequest) {
        self.calls.push(call);
    }

    fn store(&mut self, _: Store) {}

    fn storage(&mut self, input: Bytes) {
        self.storage_inputs.extend(wrs_storage::protocol::decode(&input));
    }

    fn storage_input(&mut self, input: wrs_core::unstable::StorageInput) {
        self.storage_inputs.push(*input.0);
    }

    fn engine(&mut self, request: Request) {
        self.engine_requests.push(request);
    }

    fn fail(&mut self, _: String) {}

    fn stop_listening(&mut self) {}

    fn stop(&mut self) {}
}

/// The shards of a node.
pub struct Node {
    sides: Vec<Side>,
    now: Time,
    read: Vec<u8>,
    scratch: Vec<u8>,
    /// The total bytes written to all connections.
    written: u64,
    /// The output since recording started, or `None` if it is not being recorded.
    seen: Option<Vec<u8>>,
}

impl Node {
    /// Creates a node with `shards` shards, and with compression if `deflate` is set.
    pub fn new(shards: u16, deflate: bool) -> Self {
        Self::of(Config { shards, deflate, clients_max: 1 << 20, ..Config::default() })
    }

    /// A node with these settings.
    pub fn of(config: Config) -> Self {
        Self::with_options(config, None)
    }

    /// Creates a node with these settings, and with those that only `Options` can express.
    pub fn with_options(config: Config, options: Option<&Options>) -> Self {
        let shards = config.shards;
        let config = Arc::new(config);
        let read = vec![0; config.read_buffer_bytes];
        let boot = Boot::new(config, [7; 32], PORT, None);
        let side = |here| Side {
            shard: options.into_iter().fold(Shard::new(ShardId(here), boot.clone()), Shard::with_options),
            actions: Actions::new(),
            host: BenchHost::default(),
        };
        let sides = (0..shards).map(side).collect();
        let mut node = Node { sides, now: Time::ZERO, read, scratch: Vec::new(), written: 0, seen: None };
        // Set the clock as a real server does, so that the cost of the `Date` header is counted.
        for here in 0..usize::from(shards) {
            node.handle(here, Input::Clock { since_epoch: SOME_DAY });
        }
        node
    }

    /// Bytes written on all connections so far.
    pub fn written(&self) -> u64 {
        self.written
    }

    /// The number of sends to all connections so far.
    pub fn sends(&self) -> u64 {
        self.sides.iter().map(|side| side.host.sends).sum()
    }

    fn handle(&mut self, shard: usize, input: Input<'_>) {
        if let Some(Side { shard, actions, host }) = self.sides.get_mut(shard) {
            shard.handle(self.now, input, actions);
            perform(actions, host);
        }
    }

    /// A new connection at the first free index of a shard.
    pub fn open(&mut self, shard: usize) -> Conn {
        let Some(host) = self.sides.get_mut(shard).map(|side| &mut side.host) else {
            return Conn { shard, id: ConnId { index: 0, generation: 0 } };
        };
        let index = host.lines.iter().position(Option::is_none).unwrap_or(host.lines.len());
        let id = ConnId { index: index as u32, generation: host.sends as u32 };
        let line = Some((id, Line::plain()));
        match host.lines.get_mut(index) {
            Some(slot) => *slot = line,
            None => {
                host.lines.push(line);
                host.marked.push(false);
            }
        }
        self.handle(shard, Input::Opened { conn: id, from: FROM });
        Conn { shard, id }
    }

    /// Responds to all outgoing requests of shard 0 with this body.
    pub fn respond_to_calls(&mut self, body: &str) {
        while let Some(call) = self.sides.first_mut().and_then(|side| side.host.calls.pop()) {
            let response = Ok(UrlResponse { status: 200, retry_after: None, body: body.into() });
            self.handle(0, Input::UrlAnswered { call, answer: response });
            self.finish_turn();
        }
    }

    pub(super) fn now(&self) -> Time {
        self.now
    }

    /// Moves the clock forward, and runs the timers of shard 0 that are due.
    pub(super) fn advance(&mut self, by: std::time::Duration) {
        self.now = self.now + by;
        self.handle(0, Input::Timeout);
        self.finish_turn();
    }

    /// Ends an iteration of shard 0 in which it has read several connections.
    pub(super) fn run_due_timers(&mut self) {
        if self.sides.first().and_then(|side| side.shard.deadline()).is_some_and(|at| at <= self.now) {
            self.advance(std::time::Duration::ZERO);
        }
    }

    /// What shard 0 has sent to the storage thread and to the engine's link.
    pub(super) fn store_requests(&mut self) -> Option<(&mut Vec<wrs_storage::protocol::Input>, &mut Vec<Request>)> {
        self.sides.first_mut().map(|side| (&mut side.host.storage_inputs, &mut side.host.engine_requests))
    }

    /// Passes the messages of a store to their shards.
    pub(super) fn deliver(&mut self, messages: Vec<(ShardId, PeerMessage)>) {
        for (peer, message) in messages {
            self.handle(usize::from(peer.0), Input::Peer { peer, message });
        }
        self.finish_turn();
    }

    /// Records what is written until [`Node::take_recording`].
    pub(super) fn record(&mut self) {
        self.seen = Some(Vec::new());
    }

    pub(super) fn take_recording(&mut self) -> Vec<u8> {
        self.seen.take().unwrap_or_default()
    }

    /// Simulates a disconnect by the client.
    pub fn lose(&mut self, conn: Conn) {
        if let Some(side) = self.sides.get_mut(conn.shard) {
            side.host.close(conn.id);
        }
        self.handle(conn.shard, Input::Closed { conn: conn.id });
        self.finish_turn();
    }

    /// Runs one iteration of the event loop: reads `bytes` from one connection, and writes all resulting output.
    pub fn turn(&mut self, conn: Conn, bytes: &[u8]) {
        self.now = self.now + std::time::Duration::from_nanos(TICK_NANOS);
        // This copy takes the place of the kernel's. It is needed because frames are unmasked in place.
        let mut read = std::mem::take(&mut self.read);
        for part in bytes.chunks(read.len().max(1)) {
            if let Some(room) = read.get_mut(..part.len()) {
                room.copy_from_slice(part);
                self.handle(conn.shard, Input::Received { conn: conn.id, bytes: room });
            }
        }
        self.read = read;
        self.finish_turn();
    }

    /// Delivers messages between shards and flushes connections, until nothing is left to do.
    fn finish_turn(&mut self) {
        loop {
            let mut quiet = true;
            for here in 0..self.sides.len() {
                quiet &= !self.hand_over(here);
                quiet &= !self.flush(here);
            }
            if quiet {
                return;
            }
        }
    }

    /// Delivers one shard's messages to its siblings. Returns whether there were any.
    fn hand_over(&mut self, here: usize) -> bool {
        let mut any = false;
        while let Some((to, message)) = self.sides.get_mut(here).and_then(|side| side.host.outgoing.pop_front()) {
            self.handle(usize::from(to.0), Input::Peer { peer: ShardId(here as u16), message });
            any = true;
        }
        any
    }

    /// Writes the pending output of one shard's connections. Returns whether there was any.
    fn flush(&mut self, here: usize) -> bool {
        let Some(host) = self.sides.get_mut(here).map(|side| &mut side.host) else { return false };
        let mut dirty = std::mem::take(&mut host.dirty);
        let any = !dirty.is_empty();
        for id in dirty.drain(..) {
            let Some(host) = self.sides.get_mut(here).map(|side| &mut side.host) else { continue };
            if let Some(marked) = host.marked.get_mut(id.index as usize) {
                *marked = false;
            }
            let Some(line) = host.line(id) else { continue };
            while line.unsent() > 0 {
                let piece = line.piece(&mut self.scratch);
                let count = piece.len();
                if let Some(seen) = &mut self.seen {
                    seen.extend_from_slice(piece);
                }
                self.written += count as u64;
                line.wrote(count);
            }
            self.handle(here, Input::Flushed { conn: id, unsent: 0 });
        }
        if let Some(side) = self.sides.get_mut(here)
            && side.host.dirty.is_empty()
        {
            side.host.dirty = dirty;
        }
        any
    }

    /// Runs one iteration, and returns the output of all connections as text.
    pub fn ask(&mut self, conn: Conn, bytes: &[u8]) -> String {
        String::from_utf8_lossy(&self.exchange(conn, bytes)).into_owned()
    }

    /// Runs one iteration, and returns the output of all connections as bytes.
    pub fn exchange(&mut self, conn: Conn, bytes: &[u8]) -> Vec<u8> {
        self.record();
        self.turn(conn, bytes);
        self.take_recording()
    }

    /// Creates a channel over a connection.
    pub fn create(&mut self, conn: Conn, pattern: &str) -> Result<Channel, Failure> {
        self.create_by(conn, &create_request(pattern))
    }

    /// Creates a channel that keeps its newest `size` messages, over a connection of its own.
    pub fn create_with_history(&mut self, size: usize) -> Result<Channel, Failure> {
        let conn = self.open(0);
        let history = format!("{{\"size\":{size},\"bytes\":\"64MiB\",\"ttl\":\"1h\"}}");
        let channel = self.create_by(conn, &post(&format!("{{\"pattern\":\"pub-sub\",\"history\":{history}}}")));
        self.lose(conn);
        channel
    }

    fn create_by(&mut self, conn: Conn, request: &[u8]) -> Result<Channel, Failure> {
        let response = self.ask(conn, request);
        let member = |name: &str| {
            let (_, rest) = response.split_once(&format!("\"{name}\":\""))?;
            Some(rest.split_once('"')?.0.to_owned())
        };
        match (member("id"), member("token")) {
            (Some(id), Some(token)) => Ok(Channel { id, token }),
            _ => Err(format!("no channel was created: {response}")),
        }
    }

    /// Connects a new WebSocket client to a channel. `query` is appended after the token, and `fields` are additional
    /// headers.
    pub fn join(&mut self, shard: usize, channel: &Channel, query: &str, fields: &str) -> Result<Client, Failure> {
        let conn = self.open(shard);
        let response = self.ask(conn, &connect_request(channel, query, fields));
        let id = response.split("\r\n").find_map(|line| {
            let (name, value) = line.split_once(": ")?;
            name.eq_ignore_ascii_case("wrs-client-id").then(|| value.to_owned())
        });
        match id {
            Some(id) if response.starts_with("HTTP/1.1 101 ") => Ok(Client { conn, id }),
            _ => Err(format!("did not join: {response}")),
        }
    }

    /// Opens a connection on `/connect`, with the tokens of these channels.
    pub fn multiplex(&mut self, shard: usize, channels: &[Channel]) -> Result<Conn, Failure> {
        let tokens: Vec<String> = channels.iter().map(|channel| format!("token={}", channel.token)).collect();
        let conn = self.open(shard);
        let response = self.ask(conn, &upgrade_request(&format!("/connect?{}", tokens.join("&")), ""));
        if response.starts_with("HTTP/1.1 101 ") { Ok(conn) } else { Err(format!("did not connect: {response}")) }
    }

    /// Adds a subscription to a multiplexed connection.
    pub fn subscribe(&mut self, conn: Conn, channel: &Channel) -> Result<(), Failure> {
        let operation = format!(r#"{{"op":"subscribe","channel":"{}"}}"#, channel.id);
        let response = self.ask(conn, &masked(Kind::Text, operation.as_bytes()));
        if response.contains(r#""event":"open""#) { Ok(()) } else { Err(format!("did not subscribe: {response}")) }
    }

    /// Subscribes a new Pusher client on a shard to a public channel.
    pub fn join_pusher(&mut self, shard: usize, channel: &str) -> Result<(), Failure> {
        let conn = self.open(shard);
        self.turn(conn, &upgrade_request(&format!("/app/{}?protocol=7", backend::pusher_app().key), ""));
        let response = self.ask(conn, &masked(Kind::Text, backend::pusher_command("subscribe", channel).as_bytes()));
        if response.contains("subscription_succeeded") { Ok(()) } else { Err(format!("did not subscribe: {response}")) }
    }

    /// Subscribes to a channel over SSE, on a new connection.
    pub fn listen(&mut self, shard: usize, channel: &Channel) -> Result<Conn, Failure> {
        let (conn, Channel { id, token }) = (self.open(shard), channel);
        let request = format!("GET /channels/{id}/events?token={token} HTTP/1.1\r\nHost: 127.0.0.1:8080\r\n\r\n");
        let response = self.ask(conn, request.as_bytes());
        if response.starts_with("HTTP/1.1 200 ") { Ok(conn) } else { Err(format!("no events: {response}")) }
    }

    /// Creates a channel with this pattern, and connects one client to `shard` for each of `queries`.
    pub fn room<'q>(
        &mut self,
        pattern: &str,
        shard: usize,
        queries: impl IntoIterator<Item = &'q str>,
        fields: &str,
    ) -> Result<(Channel, Vec<Client>), Failure> {
        let conn = self.open(0);
        let channel = self.create(conn, pattern)?;
        self.lose(conn);
        let clients: Result<_, _> =
            queries.into_iter().map(|query| self.join(shard, &channel, query, fields)).collect();
        Ok((channel, clients?))
    }
}

/// `POST /channels` as a client library sends it.
pub fn create_request(pattern: &str) -> Vec<u8> {
    post(&format!("{{\"pattern\":\"{pattern}\"}}"))
}

fn post(body: &str) -> Vec<u8> {
    let head = "POST /channels HTTP/1.1\r\nHost: 127.0.0.1:8080\r\nContent-Type: application/json\r\nAccept: */*";
    format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).into_bytes()
}

/// The handshake as a client library sends it.
pub fn connect_request(channel: &Channel, query: &str, fields: &str) -> Vec<u8> {
    let Channel { id, token } = channel;
    upgrade_request(&format!("/channels/{id}/connect?token={token}{query}"), fields)
}

pub(crate) fn upgrade_request(target: &str, fields: &str) -> Vec<u8> {
    format!(
        "GET {target} HTTP/1.1\r\nHost: 127.0.0.1:8080\r\nUpgrade: websocket\r\n\
         Connection: Upgrade\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n{fields}\r\n"
    )
    .into_bytes()
}

/// Encodes a message as a single masked client frame.
pub fn masked(kind: Kind, payload: &[u8]) -> Vec<u8> {
    let mut header = BytesMut::new();
    frame::encode_header(&mut header, kind.opcode(), false, payload.len());
    if let Some(length) = header.get_mut(1) {
        *length |= 0x80;
    }
    let mut payload = payload.to_vec();
    frame::unmask(&mut payload, MASK, 0);
    [&header[..], &MASK, &payload].concat()
}
