//! A node that runs in memory, on a simulated clock. It has two shards by default.

use std::collections::{BTreeSet, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use wrs_core::access::Reload;
use wrs_core::action::{Actions, Effect};
use wrs_core::boot::Boot;
use wrs_core::bridge;
use wrs_core::client_memory::ClientMemory;
use wrs_core::config::{Config, HostFacts, Options};
use wrs_core::event::Level;
use wrs_core::host::{Accepted, CallId, Http2Event, Machine, PeerMessage, UrlRequest, UrlResponse};
use wrs_core::id::{ConnId, ShardId};
use wrs_core::input::Input;
use wrs_core::shard::Shard;
use wrs_core::shared;
use wrs_core::time::Time;
use wrs_core::unstable::codec::deflate::Inflate;
use wrs_core::unstable::invariants::must_be_read;
use wrs_core::unstable::peer_message::address_storage_output;
use wrs_storage::partition::Partition;
use wrs_storage::protocol;

use super::client::{Piece, Response, Stream, frame};
use super::shards::Shards;
use crate::dropped;
use crate::memory_disk::MemoryDisk;

/// The wall-clock time at which a node starts by default, in seconds since 1970.
pub const START: u64 = 1_700_000_000;

/// A connection to the node. Connections alternate between the shards.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Conn(usize, usize);

impl Conn {
    fn id(self) -> ConnId {
        ConnId { index: self.0 as u32, generation: 0 }
    }

    /// The shard that has the connection.
    pub fn shard(self) -> usize {
        self.1
    }
}

/// The values that distinguish a node from the others in a test.
#[derive(Clone, Copy)]
pub struct Identity {
    /// The number of its shards.
    pub shards: u16,
    /// The seed of its random numbers.
    pub key: [u8; 32],
    /// How long after [`START`] it starts.
    pub started: Duration,
}

#[derive(Default)]
struct Socket {
    received: Vec<u8>,
    /// While the client does not read: the bytes that have queued up since it stopped.
    unread: Option<usize>,
    needs_flush: bool,
    /// While the network delays the client's bytes: all that it has written, of which only the first has arrived.
    delayed: Option<Vec<u8>>,
    /// The node has ended its side.
    is_finished: bool,
    is_closed: bool,
    /// The node has discarded what was queued.
    is_truncated: bool,
    /// The connection of an HTTP/2 stream. A stream ends with its response, and a connection not before its streams.
    parent: Option<Conn>,
    /// The stream's trailers as header lines.
    trailers: String,
}

/// A TCP connection that a shard wants to open.
#[derive(Debug)]
pub struct Dial {
    shard: usize,
    attempt: u64,
    /// The host and the port.
    pub address: String,
}

/// An outgoing HTTP request, such as a webhook's.
#[derive(Debug)]
pub struct Call {
    shard: usize,
    /// The call's id on its shard.
    pub id: CallId,
    /// The request as the host would send it.
    pub request: UrlRequest,
}

/// The node, and the clients' ends of its connections.
pub struct Node {
    shards: Shards,
    sockets: Vec<Socket>,
    /// The indexes of the sockets that the node has paused.
    paused: BTreeSet<usize>,
    /// Whether messages between the shards are held back.
    pub holds_messages: bool,
    /// The shard whose incoming messages are held back, if any.
    pub holds_messages_to: Option<usize>,
    /// Whether clients stop before the last byte of each write, and never end their input.
    pub truncates_writes: bool,
    /// Whether new clients read nothing, until [`Node::resume_reading`].
    pub stalls_new_clients: bool,
    /// Whether the test provokes events of [`dropped`], which otherwise make it fail.
    pub may_drop_messages: bool,
    /// Whether the clients that read respond to WebSocket pings.
    pub responds_to_pings: bool,
    /// Whether clients keep their side open after the node has ended its own.
    pub keeps_clients_open: bool,
    pings: Vec<(Conn, Bytes)>,
    /// The budget of `WRS_CLIENT_MEMORY`.
    pub memory: ClientMemory,
    partition: Partition,
    storage_inputs: Vec<protocol::Input>,
    /// Whether the store of durable channels is stalled, as if its disk were hanging.
    pub holds_storage: bool,
    /// Whether the result of the next write sets `holds_storage`.
    pub holds_storage_after_write: bool,
    now: Time,
    /// The wall clock at [`Time::ZERO`].
    started: Duration,
    /// The names of all events that were logged.
    pub log: Vec<&'static str>,
    /// The lines of the default log as text, without their times.
    pub lines: Vec<String>,
    /// How often a shard has asked for `WRS_JWT_KEYS` to be loaded.
    pub key_requests: usize,
    /// The outgoing HTTP requests that have no response yet, oldest first.
    pub calls: VecDeque<Call>,
    /// The outgoing TCP connections that have no outcome yet, oldest first.
    pub dials: VecDeque<Dial>,
    /// What the shards have sent to the bridge.
    pub bridge_commands: Vec<bridge::Command>,
    /// What the shards have sent to the engine's link.
    pub engine_requests: Vec<shared::Request>,
    /// If set, it responds to those requests without delay.
    pub engine: Option<Box<dyn EngineHost>>,
    /// If set, it collects the buffers that the shards send.
    pub sent: Option<Vec<Bytes>>,
    /// The number of shards that have stopped.
    pub stopped: usize,
    /// False once a shard has closed its port.
    pub is_listening: bool,
}

/// A node's link, together with its engine.
pub trait EngineHost {
    /// Runs the requests and whatever is due, and returns the messages for the shards.
    fn run(&mut self, now: Time, requests: Vec<shared::Request>) -> Vec<(ShardId, PeerMessage)>;
}

impl Node {
    /// Starts a node with settings of the form `NAME=value`.
    pub fn start(settings: &[&str]) -> Node {
        Node::start_with(settings, |_| ())
    }

    /// Like [`Node::start`], and changes values that no setting reaches.
    pub fn start_with(settings: &[&str], change: impl FnOnce(&mut Config)) -> Node {
        Node::start_as(settings, Identity { shards: 2, key: [7; 32], started: Duration::ZERO }, change)
    }

    /// Like [`Node::start_with`], for one of several nodes.
    pub fn start_as(settings: &[&str], identity: Identity, change: impl FnOnce(&mut Config)) -> Node {
        let pairs = settings.iter().map(|setting| setting.split_once('=').unwrap());
        let variables = pairs.map(|(name, value)| (name.into(), value.into()));
        let (mut parsed, options) = Options::parse_os([], variables, &HostFacts::default()).unwrap();
        change(&mut parsed.config);
        let config = Arc::new(Config { shards: identity.shards, ..parsed.config });
        let boot = Boot::new(config, identity.key, 8080, Some(super::pages::fixed()));
        let memory = ClientMemory::new(options.client_memory(&boot.config));
        let shards = Shards::new(&boot, |shard| shard.with_client_memory(memory.clone()).with_options(&options));
        let mut node = Node {
            shards,
            sockets: Vec::new(),
            paused: BTreeSet::new(),
            holds_messages: false,
            holds_messages_to: None,
            truncates_writes: false,
            stalls_new_clients: false,
            may_drop_messages: false,
            responds_to_pings: false,
            keeps_clients_open: false,
            pings: Vec::new(),
            memory,
            partition: Partition::new(MemoryDisk::default(), 7),
            storage_inputs: Vec::new(),
            holds_storage: false,
            holds_storage_after_write: false,
            now: Time::ZERO,
            started: Duration::from_secs(START) + identity.started,
            lines: Vec::new(),
            key_requests: 0,
            calls: VecDeque::new(),
            dials: VecDeque::new(),
            bridge_commands: Vec::new(),
            engine_requests: Vec::new(),
            engine: None,
            sent: None,
            stopped: 0,
            is_listening: true,
            log: Vec::new(),
        };
        node.advance(Duration::ZERO);
        node
    }

    /// Moves the clock forward and runs the timers that are due.
    pub fn advance(&mut self, by: Duration) {
        self.now = self.now + by;
        let since_epoch = self.started + self.now.since(Time::ZERO);
        for shard in 0..self.shards.len() {
            self.handle(shard, Input::Clock { since_epoch });
        }
        self.settle();
    }

    /// Like [`Node::advance`], but runs each of the shards' timers at its own deadline.
    pub fn run_for(&mut self, duration: Duration) {
        let end = self.now + duration;
        while let Some(deadline) = self.shards.next_deadline().filter(|deadline| *deadline <= end) {
            self.advance(deadline.max(self.now).since(self.now));
        }
        self.advance(end.since(self.now));
    }

    /// The wall-clock time in seconds since 1970.
    pub fn seconds(&self) -> u64 {
        (self.started + self.now.since(Time::ZERO)).as_secs()
    }

    /// Steps the wall clock, but not the monotonic one.
    pub fn set_seconds(&mut self, seconds: u64) {
        self.started = Duration::from_secs(seconds) - self.now.since(Time::ZERO);
        self.advance(Duration::ZERO);
    }

    /// Passes new keys or namespaces to every shard.
    pub fn reload(&mut self, reload: &Reload) {
        for shard in 0..self.shards.len() {
            let mut actions = Actions::new();
            self.shards[shard].reload(self.now, reload.clone(), &mut actions);
            self.perform(shard, actions);
        }
        self.settle();
    }

    /// Responds to an outgoing request that was taken from [`Node::calls`].
    pub fn respond(&mut self, call: &Call, response: Result<UrlResponse, String>) {
        self.handle(call.shard, Input::UrlAnswered { call: call.id, answer: response });
        self.settle();
    }

    /// Starts the shutdown.
    pub fn drain(&mut self) {
        for shard in 0..self.shards.len() {
            self.handle(shard, Input::Drain);
        }
        self.settle();
    }

    /// Opens a connection. `is_last` says that the process is about to run out of file descriptors.
    pub fn open(&mut self, from: IpAddr, is_last: bool) -> Conn {
        let conn = self.add_client();
        let id = conn.id();
        let input = if is_last { Input::OpenedLast { conn: id, from } } else { Input::Opened { conn: id, from } };
        self.handle(conn.shard(), input);
        conn
    }

    /// Opens a connection on the given shard.
    pub fn open_on(&mut self, shard: usize, from: IpAddr) -> Conn {
        let conn = self.add_on(shard, Socket::default());
        self.handle(shard, Input::Opened { conn: conn.id(), from });
        conn
    }

    /// Opens an overflow connection on shard 0, which gets all of them on a server.
    pub fn open_overflow(&mut self, from: IpAddr) -> Conn {
        let conn = self.add_on(0, Socket::default());
        self.handle(0, Input::OpenedLast { conn: conn.id(), from });
        conn
    }

    /// Opens a connection to a listener.
    pub fn accept(&mut self, listener: usize, from: IpAddr, is_last: bool) -> Conn {
        let conn = self.add_client();
        let (mut accepted, mut actions) = (Accepted::new(conn.id(), from, listener), Actions::new());
        accepted.is_last = is_last;
        self.shards[conn.shard()].accepted(self.now, accepted, &mut actions);
        self.perform(conn.shard(), actions);
        self.settle();
        conn
    }

    fn conn(&self, index: usize) -> Conn {
        Conn(index, index % self.shards.len())
    }

    fn add_client(&mut self) -> Conn {
        self.sockets.push(Socket { unread: self.stalls_new_clients.then_some(0), ..Socket::default() });
        self.conn(self.sockets.len() - 1)
    }

    /// Adds a socket on the given shard.
    fn add_on(&mut self, shard: usize, socket: Socket) -> Conn {
        while self.sockets.len() % self.shards.len() != shard {
            self.sockets.push(Socket::default());
        }
        self.sockets.push(socket);
        self.conn(self.sockets.len() - 1)
    }

    fn call(&mut self, shard: usize, call: impl FnOnce(&mut Shard, Time, &mut Actions)) {
        let mut actions = Actions::new();
        call(&mut self.shards[shard], self.now, &mut actions);
        self.perform(shard, actions);
        self.settle();
    }

    /// A connection sends the preface of HTTP/2.
    pub fn start_http2(&mut self, conn: Conn) {
        self.call(conn.shard(), |shard, now, out| shard.http2(now, Http2Event::Connected { conn: conn.id() }, out));
    }

    /// Opens a stream on an HTTP/2 connection. Send its body with [`Node::write`] and [`Node::end_input`].
    pub fn open_stream(&mut self, conn: Conn, head: &http::request::Parts, has_body: bool) -> Conn {
        let stream = self.add_on(conn.shard(), Socket { parent: Some(conn), ..Socket::default() });
        let event = Http2Event::Stream { conn: conn.id(), stream: stream.id(), head, has_body };
        self.call(conn.shard(), |shard, now, out| shard.http2(now, event, out));
        stream
    }

    /// The client ends its sending side.
    pub fn end_input(&mut self, conn: Conn) {
        if !self.sockets[conn.0].is_closed && !self.truncates_writes {
            self.call(conn.shard(), |shard, now, out| shard.handle(now, Input::Ended { conn: conn.id() }, out));
        }
    }

    /// Accepts an outgoing connection that was taken from [`Node::dials`], and returns the other end.
    pub fn accept_dial(&mut self, dial: &Dial) -> Conn {
        let conn = self.add_on(dial.shard, Socket::default());
        let result = Ok((conn.id(), IpAddr::from([192, 0, 2, 99])));
        self.call(dial.shard, |shard, now, out| shard.connected(now, dial.attempt, result, out));
        conn
    }

    /// Sends bytes to the node.
    pub fn write(&mut self, conn: Conn, bytes: &[u8]) {
        let mut bytes = &bytes[..bytes.len() - usize::from(self.truncates_writes)];
        if let Some(delayed) = &mut self.sockets[conn.0].delayed {
            let arriving = usize::from(delayed.is_empty());
            delayed.extend_from_slice(bytes);
            bytes = &bytes[..arriving];
        }
        if !self.sockets[conn.0].is_closed {
            self.handle(conn.shard(), Input::Received { conn: conn.id(), bytes: &mut bytes.to_vec() });
            self.settle();
        }
    }

    /// Only the first byte that the client writes arrives, until [`Node::release`].
    pub fn delay_after_first_byte(&mut self, conn: Conn) {
        self.sockets[conn.0].delayed = Some(Vec::new());
    }

    /// The delayed bytes arrive.
    pub fn release(&mut self, conn: Conn) {
        let delayed = self.sockets[conn.0].delayed.take().unwrap();
        self.write(conn, &delayed[1..]);
    }

    /// Sends a WebSocket text message.
    pub fn write_text(&mut self, conn: Conn, text: &str) {
        let mut bytes = Vec::new();
        frame(&mut bytes, 0x81, text.as_bytes(), [1, 2, 3, 4]);
        self.write(conn, &bytes);
    }

    /// The client stops reading.
    pub fn stall(&mut self, conn: Conn) {
        self.sockets[conn.0].unread = Some(0);
    }

    /// The client reads again.
    pub fn resume_reading(&mut self, conn: Conn) {
        self.sockets[conn.0].unread = None;
        self.sockets[conn.0].needs_flush = true;
        self.settle();
    }

    /// Reports how many bytes the other end has acknowledged in total, and how many wait in the kernel.
    pub fn acknowledge(&mut self, conn: Conn, bytes: u64, unsent: u64) {
        self.call(conn.shard(), |shard, now, out| shard.acknowledged(now, conn.id(), bytes, unsent, out));
    }

    /// Whether the node has closed the socket, which drops what the client has not received.
    pub fn is_closed(&self, conn: Conn) -> bool {
        self.sockets[conn.0].is_closed
    }

    /// Reports to the shards how much the stalled clients have not read, as a host does after its writes.
    pub fn report_backlogs(&mut self) {
        let mut unsent = vec![0; self.shards.len()];
        for (index, socket) in
            self.sockets.iter().enumerate().filter(|(_, socket)| !socket.is_closed && !socket.is_truncated)
        {
            unsent[self.conn(index).shard()] += socket.unread.unwrap_or(0);
        }
        let most = unsent.iter().copied().max().unwrap_or(0);
        let node = unsent.iter().sum();
        for (index, shard) in unsent.into_iter().enumerate() {
            self.handle(index, Input::Backlog { shard, most, node });
        }
        self.settle();
    }

    /// Passes a message from the bridge's or the engine's link to a shard.
    pub fn send_to_shard(&mut self, shard: ShardId, message: PeerMessage) {
        self.shards.forward(shard.0.into(), shard, message);
        self.settle();
    }

    /// The connection breaks.
    pub fn disconnect(&mut self, conn: Conn) {
        if !std::mem::replace(&mut self.sockets[conn.0].is_closed, true) {
            self.handle(conn.shard(), Input::Closed { conn: conn.id() });
            self.settle();
        }
    }

    /// Whether the node has asked its host to stop reading the connection.
    pub fn is_paused(&self, conn: Conn) -> bool {
        self.paused.contains(&conn.0)
    }

    /// Whether the node has ended the connection.
    pub fn has_ended(&self, conn: Conn) -> bool {
        self.sockets[conn.0].is_finished || self.sockets[conn.0].is_closed
    }

    /// Everything that the node has sent on a connection.
    pub fn text(&self, conn: Conn) -> String {
        String::from_utf8_lossy(&self.sockets[conn.0].received).into_owned() + &self.sockets[conn.0].trailers
    }

    /// Removes and returns what the node has sent on a connection.
    pub fn take_received(&mut self, conn: Conn) -> Vec<u8> {
        std::mem::take(&mut self.sockets[conn.0].received)
    }

    /// Frees what the clients have received, so that a test can measure the node's own memory.
    pub fn forget_received(&mut self) {
        for socket in &mut self.sockets {
            socket.received = Vec::new();
        }
    }

    /// The complete responses and WebSocket frames that the node has sent on a connection.
    pub fn pieces(&self, conn: Conn) -> Vec<Piece> {
        let (mut stream, mut inflate) = (Stream::default(), Inflate::new());
        stream.feed(&self.sockets[conn.0].received);
        std::iter::from_fn(|| stream.next(&mut inflate).unwrap()).collect()
    }

    /// The last complete response on a connection.
    pub fn response(&self, conn: Conn) -> Option<Response> {
        self.pieces(conn).into_iter().rev().find_map(|piece| match piece {
            Piece::Response(response) => Some(response),
            Piece::Frame(..) => None,
        })
    }

    fn handle(&mut self, shard: usize, input: Input<'_>) {
        let actions = self.shards.handle(shard, self.now, input);
        self.perform(shard, actions);
    }

    fn perform(&mut self, shard: usize, mut actions: Actions) {
        let known_lines = self.lines.len();
        for effect in actions.drain_effects() {
            match effect {
                Effect::Send { conn, bytes } => {
                    let socket = &mut self.sockets[conn.index as usize];
                    socket.received.extend_from_slice(&bytes);
                    socket.unread = socket.unread.map(|unread| unread + bytes.len());
                    socket.needs_flush = true;
                    if let Some(sent) = &mut self.sent {
                        sent.push(bytes.clone());
                    }
                    let is_ping = matches!(bytes[..], [0x89, length, ..] if bytes.len() == 2 + usize::from(length));
                    if is_ping && self.responds_to_pings && socket.unread.is_none() {
                        self.pings.push((self.conn(conn.index as usize), bytes.slice(2..)));
                    }
                }
                Effect::Finish { conn } => {
                    let socket = &mut self.sockets[conn.index as usize];
                    socket.is_finished = true;
                    socket.needs_flush = true;
                }
                Effect::Truncate { conn } => self.sockets[conn.index as usize].is_truncated = true,
                Effect::Close { conn } => self.sockets[conn.index as usize].is_closed = true,
                Effect::Pause { conn } => _ = self.paused.insert(conn.index as usize),
                Effect::Resume { conn } => _ = self.paused.remove(&(conn.index as usize)),
                Effect::Forward { peer, message } => self.shards.forward(shard, peer, message),
                Effect::CallUrl { call, request } => self.calls.push_back(Call { shard, id: call, request: *request }),
                Effect::HangUp { call } => self.calls.retain(|other| (other.shard, other.id) != (shard, call)),
                Effect::StopListening => self.is_listening = false,
                Effect::Stop => self.stopped += 1,
                Effect::Storage(input) => self.storage_inputs.push(protocol::decode(&input).unwrap()),
                Effect::Connect { attempt, address, .. } => {
                    self.dials.push_back(Dial { shard, attempt, address: address.to_string() });
                }
                Effect::Bridge(command) => self.bridge_commands.push(command),
                Effect::Engine(request) => self.engine_requests.push(request),
                Effect::Trailers { conn, trailers } => {
                    let lines = trailers.iter().map(|(name, value)| format!("{name}: {}\r\n", value.to_str().unwrap()));
                    self.sockets[conn.index as usize].trailers = lines.collect();
                }
                Effect::LoadKeys => self.key_requests += 1,
                Effect::Log(event) => {
                    self.log.push(event.name());
                    self.lines.extend((event.level() > Level::Debug).then(|| event.text(4).to_string()));
                }
                _ => {}
            }
        }
        for line in &self.lines[known_lines..] {
            assert!(self.may_drop_messages || !dropped::is_reported_by(line), "shard {shard} logs {line}");
        }
        for conn in self.paused.iter().map(|index| self.conn(*index)).filter(|conn| conn.shard() == shard) {
            assert!(!must_be_read(&self.shards[shard], conn.id()), "{conn:?} stays paused without a cause");
        }
    }

    /// Runs until nothing is left to do at the present time. A client closes its side as soon as the node has.
    fn settle(&mut self) {
        loop {
            if let Some((shard, input)) = self.next_message() {
                self.handle(shard, input);
            } else if let Some(index) = self.sockets.iter().position(|socket| socket.needs_flush && !socket.is_closed) {
                let (conn, socket) = (self.conn(index), &mut self.sockets[index]);
                socket.needs_flush = false;
                let (unsent, hangs_up) = (socket.unread.unwrap_or(0), socket.is_finished && socket.unread.is_none());
                self.handle(conn.shard(), Input::Flushed { conn: conn.id(), unsent });
                if hangs_up && !self.sockets[index].is_closed && !self.keeps_clients_open {
                    self.hang_up(conn);
                }
            } else if let Some((conn, payload)) = self.pings.pop() {
                let mut pong = Vec::new();
                frame(&mut pong, 0x8A, &payload, [0; 4]);
                self.write(conn, &pong);
            } else if let Some(shard) = self.shards.first_due(self.now) {
                self.handle(shard, Input::Timeout);
            } else if !self.step_storage() && !self.step_engine() {
                return;
            }
        }
    }

    fn next_message(&mut self) -> Option<(usize, Input<'static>)> {
        if self.holds_messages {
            return None;
        }
        let stalled = self.holds_messages_to;
        self.shards.next_message_for(|shard| Some(shard) != stalled)
    }

    fn hang_up(&mut self, conn: Conn) {
        if let Some(parent) = self.sockets[conn.0].parent {
            self.sockets[conn.0].is_closed = true;
            self.sockets[parent.0].needs_flush = true;
            self.handle(conn.shard(), Input::Closed { conn: conn.id() });
        } else if !self.sockets.iter().any(|socket| socket.parent == Some(conn) && !socket.is_closed) {
            self.handle(conn.shard(), Input::Ended { conn: conn.id() });
        }
    }

    /// Returns false if the engine has nothing for the shards.
    fn step_engine(&mut self) -> bool {
        let Some(engine) = &mut self.engine else { return false };
        let messages = engine.run(self.now, std::mem::take(&mut self.engine_requests));
        let is_busy = !messages.is_empty();
        for (shard, message) in messages {
            self.shards.forward(shard.0.into(), shard, message);
        }
        is_busy
    }

    /// Returns false if the store has nothing to do.
    fn step_storage(&mut self) -> bool {
        let now = self.now.since(Time::ZERO).as_millis() as u64;
        let is_due = !self.storage_inputs.is_empty() || self.partition.deadline().is_some_and(|at| at <= now);
        let runs = is_due && !self.holds_storage;
        if runs {
            self.partition.step(now, self.storage_inputs.drain(..), &mut |output| {
                if let protocol::Output::Responses { responses, .. } = &output
                    && responses.iter().any(|response| matches!(response, protocol::Response::Written { .. }))
                {
                    self.holds_storage |= std::mem::take(&mut self.holds_storage_after_write);
                }
                let (shard, message) = address_storage_output(&output);
                self.shards.forward(shard.0.into(), shard, message);
            });
        }
        runs
    }
}
