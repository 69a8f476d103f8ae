//! The state of a run apart from the shards: nodes, connections, scheduled events, the model, and the simulated host.

use std::collections::VecDeque;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use bytes::Bytes;
use wrs_core::action::{Over, Store};
use wrs_core::config::NodeAddress;
use wrs_core::event::Event as CoreEvent;
use wrs_core::event::LogEvent;
use wrs_core::host::{CallId, Host, PeerMessage, UrlAnswer, UrlRequest};
use wrs_core::id::{ConnId, DialId, ShardId};
use wrs_core::input::Input;
use wrs_core::time::Time;
use wrs_core::unstable::catalogue::{Command, applied_commands};
use wrs_core::unstable::codec::deflate::Inflate;
use wrs_core::unstable::id::ChannelId;
use wrs_core::wire::backlog::{Backlog, Held};

use super::attendance::Attendance;
use super::backend::Backend;
use super::endpoint::Endpoint;
use super::kept::Kept;
use super::model::Model;
use super::net::{Chunk, End, Sock, Wire};
use super::plan::Plan;
use super::present::Present;
use super::rush::Rush;
use super::storage_thread::StorageThread;
use super::store::Directory;
use crate::dropped;
use crate::sim::{Agenda, Clock, Digest, MICRO, MILLI, Network, Random, SECOND};

/// An event on the simulator's agenda.
#[derive(Clone, Debug)]
pub enum Event {
    /// The next chunk in one direction of a connection arrives.
    Arrive {
        /// The connection.
        wire: usize,
        /// The end that sent the chunk.
        from: usize,
    },
    /// A shard runs one iteration of its event loop.
    Turn {
        /// The node's slot.
        slot: usize,
        /// The process in that slot.
        run: u64,
        /// The shard.
        shard: usize,
    },
    /// A node resumes after a pause.
    Resume {
        /// The node's slot.
        slot: usize,
        /// The process in that slot.
        run: u64,
    },
    /// A connection attempt reaches its target.
    Dial {
        /// The slot of the dialing node.
        slot: usize,
        /// The process in that slot.
        run: u64,
        /// The node's id for the attempt.
        dial: DialId,
        /// The target address.
        address: NodeAddress,
        /// Whether the target is the cluster port or the HTTP API.
        over: Over,
    },
    /// A connection attempt times out.
    DialFails {
        /// The slot of the dialing node.
        slot: usize,
        /// The process in that slot.
        run: u64,
        /// The node's id for the attempt.
        dial: DialId,
    },
    /// A DNS lookup completes.
    Resolve {
        /// The slot of the requesting node.
        slot: usize,
        /// The process in that slot.
        run: u64,
        /// The host name.
        host: String,
    },
    /// A disk operation completes.
    Disk {
        /// The node's slot.
        slot: usize,
        /// The process in that slot.
        run: u64,
    },
    /// A storage thread takes a step, if it is still due then.
    Storage {
        /// The node's slot.
        slot: usize,
    },
    /// A shard's outgoing HTTP request completes or fails.
    UrlAnswered {
        /// The node's slot.
        slot: usize,
        /// The process in that slot.
        run: u64,
        /// The shard.
        shard: usize,
        /// The shard's id for the request.
        call: CallId,
        /// The response, or the reason for the failure.
        outcome: Result<UrlAnswer, String>,
    },
    /// A random client performs an action.
    Act,
    /// A fault is due. If the plan has bursts, one starts first and `InjectFault` follows.
    Fault,
    /// A fault is injected immediately.
    Strike,
    /// A client performs one action of a burst.
    Rush,
    /// A slow burst starts, and lasts for this many nanoseconds.
    Await(u64),
    /// The network heals.
    Mend,
    /// A stalled link resumes.
    Unclog,
    /// A node starts or restarts.
    Start {
        /// The node's slot.
        slot: usize,
    },
    /// The simulator checks whether a started node has joined the cluster.
    Look {
        /// The node's slot.
        slot: usize,
        /// The process in that slot.
        run: u64,
    },
    /// A disk recovers from a fault.
    Room {
        /// The node's slot.
        slot: usize,
    },
}

/// A shard input that is neither socket I/O nor a message from a sibling.
#[derive(Debug)]
pub enum Fact {
    /// A connection was accepted on the cluster port, or an outgoing one was established.
    Linked {
        /// The socket.
        conn: ConnId,
        /// The remote address.
        from: SocketAddr,
        /// The connection attempt, if the connection is outgoing.
        dial: Option<DialId>,
    },
    /// A connection was accepted on the API port.
    Opened {
        /// The socket.
        conn: ConnId,
        /// The remote address.
        from: IpAddr,
    },
    /// A connection attempt failed.
    DialFailed(DialId, String),
    /// A DNS lookup completed.
    Resolved(String, Result<Vec<IpAddr>, String>),
    /// The record with this number is on disk.
    Persisted(u64),
    /// The disk has failed.
    PersistFailed(String),
    /// The disk is full.
    StorePaused(String),
    /// The disk has free space again.
    Storing,
    /// The response to an outgoing HTTP request, or the reason for its failure.
    UrlAnswered(CallId, Result<UrlAnswer, String>),
    /// SIGTERM.
    Drain,
}

/// The state of a node slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Life {
    /// No process has run in it yet.
    Never,
    /// A process is running.
    Up,
    /// The process has stopped or was killed.
    Down,
}

/// The host's state for one shard.
#[derive(Debug, Default)]
pub struct Desk {
    /// The sockets by index: each one's generation, and its connection and side while it is in use.
    pub slab: Vec<(u32, Option<(usize, usize)>)>,
    pub(super) free: Vec<u32>,
    /// The sockets to flush, as connection and side.
    pub dirty: Vec<(usize, usize)>,
    /// The sockets to read, as connection and side.
    pub ready: Vec<(usize, usize)>,
    /// The connections that the shard has paused. Some may be closed by now.
    pub paused: Vec<ConnId>,
    /// The queue of messages from each sibling.
    pub parcels: Vec<VecDeque<PeerMessage>>,
    /// The other pending inputs, in order.
    pub facts: VecDeque<Fact>,
    /// The true time of the next iteration.
    pub turn_at: Option<u64>,
    /// The thread is stalled until this true time.
    pub late_until: u64,
    /// The end of the last lease that shard 0 has passed to it, by the node's clock.
    pub lease: Option<Time>,
    /// When it last received a lease after the previous one had expired, in true time.
    pub renewed_late: u64,
    /// Whether the shard accepts connections.
    pub listening: bool,
    /// Whether the shard has emitted `Stop`.
    pub stopped: bool,
    /// The start and the length of the current series of timeouts, to detect a busy loop.
    pub timeouts: (Time, u32),
    /// The bytes that wait because their sockets are full.
    pub backlog: Backlog,
    /// The memory that the backlog uses.
    pub held: Held,
    /// How many bytes of clients' messages it has sent to each sibling without getting credit for them.
    pub owed: Vec<usize>,
    /// Whether the current input has filled the window to a sibling.
    pub has_filled: bool,
    /// How many bytes of clients' messages wait for it from each sibling.
    pub waiting: Vec<usize>,
    /// The peak of `queued_bytes` for any sibling.
    pub most_waiting: usize,
}

impl Desk {
    /// Creates the state for one shard of a node that has `shards` shards.
    pub fn new(shards: usize) -> Desk {
        let held = Held::default();
        Desk {
            parcels: (0..shards).map(|_| VecDeque::new()).collect(),
            owed: vec![0; shards],
            waiting: vec![0; shards],
            backlog: Backlog::new(held.clone()),
            held,
            listening: true,
            ..Desk::default()
        }
    }

    /// Whether work is pending for the next iteration.
    pub fn is_busy(&self) -> bool {
        let told = !self.facts.is_empty() || self.parcels.iter().any(|queue| !queue.is_empty());
        told || !self.ready.is_empty() || !self.dirty.is_empty()
    }

    fn take_index(&mut self, wire: usize, side: usize) -> ConnId {
        let index = self.free.pop().unwrap_or_else(|| {
            self.slab.push((0, None));
            (self.slab.len() - 1) as u32
        });
        let slot = &mut self.slab[index as usize];
        slot.1 = Some((wire, side));
        ConnId { index, generation: slot.0 }
    }

    fn give_back(&mut self, id: ConnId) {
        let slot = &mut self.slab[id.index as usize];
        if slot.0 == id.generation && slot.1.is_some() {
            *slot = (slot.0 + 1, None);
            self.free.push(id.index);
        }
    }

    /// The connection and side of a socket, unless it has been closed.
    pub fn find(&self, id: ConnId) -> Option<(usize, usize)> {
        let (generation, at) = self.slab.get(id.index as usize)?;
        at.filter(|_| *generation == id.generation)
    }
}

/// A node slot, which outlives the processes that run in it.
#[derive(Debug)]
pub struct Node {
    /// Whether a process is running.
    pub life: Life,
    /// The id of the latest process in this slot. Ids count from 1, so it is also the number of starts.
    pub run: u64,
    /// The node's drifting clock.
    pub clock: Clock,
    /// The true time until which the process is paused.
    pub paused: Option<u64>,
    /// The host's state for each shard.
    pub desks: Vec<Desk>,
    /// The data directory, if the node has one.
    pub directory: Option<Directory>,
    /// Whether the node is expected to stop, after SIGTERM or a disk failure.
    pub draining: bool,
    /// The fatal error that the node has reported, if any.
    pub failed: Option<String>,
    /// The true time of the last fault that may have caused its eviction.
    pub trouble: u64,
    /// When its process started.
    pub started: u64,
    /// The true time until which it counts as unavailable because of a disk fault.
    pub ails_until: u64,
    /// How often a process in this slot was evicted from its cluster.
    pub evictions: u64,
}

/// The state of a run apart from the shards.
pub struct State {
    /// The run's plan.
    pub plan: Plan,
    /// The model that checks the guarantees.
    pub model: Model,
    /// The scheduled events, and the true time.
    pub agenda: Agenda<Event>,
    /// The random number generator.
    pub random: Random,
    /// A hash of the shards' inputs and outputs.
    pub digest: Digest,
    /// The node slots.
    pub nodes: Vec<Node>,
    /// The storage thread of each slot.
    pub(super) storage: Vec<StorageThread>,
    /// Every connection of the run, including closed ones.
    pub wires: Vec<Wire>,
    /// How often a node has become a member.
    pub entered: u64,
    /// The network between the nodes.
    pub network: Network,
    /// Connection attempts between nodes may be refused until this time.
    pub refuse_until: u64,
    /// The last time at which a fault was injected or still in effect.
    pub trouble: u64,
    /// The current burst of client activity.
    pub rush: Rush,
    pub(super) inflate: Inflate,
    /// Whether to print a trace (`WRS_SIM_TRACE`).
    pub trace: bool,
    /// The number of bytes that links have carried.
    pub link_bytes: u64,
    /// Bytes per second that each direction of a connection between nodes carries; `None` for no limit.
    pub bandwidth: Option<u64>,
    /// The state of a run about a channel's history.
    pub kept: Option<Box<Kept>>,
    /// The backend of a run about rights.
    pub backend: Option<Backend>,
    /// The URL of the run's work queue, if that has a webhook.
    pub(super) endpoint: Option<Endpoint>,
    /// The state of a run about a Pusher presence channel.
    pub present: Option<Box<Present>>,
    /// The users of a run about presence on channels of the catalogue.
    pub attendance: Option<Box<Attendance>>,
    /// The bytes that have arrived on each connection that a scenario reads by itself.
    pub recorded: std::collections::BTreeMap<usize, Vec<u8>>,
}

/// The IP address of a slot.
pub fn ip(slot: usize) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, 0, 0, slot as u8 + 1))
}

impl State {
    /// True time.
    pub fn now(&self) -> u64 {
        self.agenda.now()
    }

    /// The time on a node's own clock.
    pub fn local(&self, slot: usize) -> Time {
        Time::from_nanos(self.nodes[slot].clock.local(self.now()))
    }

    /// Whether a process is running in a slot.
    pub fn is_up(&self, slot: usize) -> bool {
        self.nodes[slot].life == Life::Up
    }

    /// The slots that have a running process.
    pub fn up(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|slot| self.is_up(*slot)).collect()
    }

    /// Schedules an iteration of a shard after a short random delay.
    pub fn wake(&mut self, slot: usize, shard: usize) {
        let delay = 2 * MICRO + self.random.exponential(15 * MICRO);
        if self.plan.aim.lag_us > 0 && self.random.below(10) == 0 {
            let late = self.now() + self.random.below(self.plan.aim.lag_us * MICRO);
            let desk = &mut self.nodes[slot].desks[shard];
            desk.late_until = late.max(desk.late_until);
        }
        self.wake_at(slot, shard, self.now() + delay);
    }

    /// Schedules an iteration of a shard at `at`, unless an earlier one is scheduled. A pause or stall postpones it.
    pub fn wake_at(&mut self, slot: usize, shard: usize, at: u64) {
        let node = &mut self.nodes[slot];
        let at = node.paused.map_or(at, |until| at.max(until));
        let desk = &mut node.desks[shard];
        let at = at.max(desk.late_until);
        if desk.turn_at.is_none_or(|armed| at < armed) {
            desk.turn_at = Some(at);
            self.agenda.at(at, Event::Turn { slot, run: node.run, shard });
        }
    }

    /// Queues an input for a shard's next iteration.
    pub fn fact(&mut self, slot: usize, shard: usize, fact: Fact) {
        self.nodes[slot].desks[shard].facts.push_back(fact);
        self.wake(slot, shard);
    }

    /// Allocates a shard's socket for a connection that is about to be created.
    pub fn accept(&mut self, slot: usize, shard: usize, wire: usize, side: usize) -> (End, ConnId) {
        let id = self.nodes[slot].desks[shard].take_index(wire, side);
        (End::Shard { slot, shard, sock: Box::new(Sock::new(id)) }, id)
    }

    /// Sends a chunk from one end of a connection to the other.
    pub fn send(&mut self, wire: usize, side: usize, chunk: Chunk) {
        let now = self.now();
        let State { wires, network, random, agenda, bandwidth, .. } = self;
        let connection = &mut wires[wire];
        let pipe = &mut connection.pipes[side];
        let mut transmission = 0;
        if let Chunk::Data(bytes) = &chunk {
            pipe.flight_bytes += bytes.len();
            transmission = connection.route.and(*bandwidth).map_or(0, |rate| bytes.len() as u64 * SECOND / rate);
        }
        pipe.flight.push_back(chunk);
        if pipe.stalled {
            return;
        }
        let arrives = match connection.route {
            None => Some(now + 30 * MICRO + random.exponential(100 * MICRO)),
            Some((a, b)) => {
                let (from, to) = if side == 0 { (a, b) } else { (b, a) };
                let mut at = None;
                network.carry(now, from, to, |when| at = Some(when));
                at
            }
        };
        match arrives {
            Some(at) => {
                pipe.newest = at.max(pipe.newest) + transmission;
                pipe.scheduled += 1;
                agenda.at(pipe.newest, Event::Arrive { wire, from: side });
            }
            None => pipe.stalled = true,
        }
    }

    /// Schedules the chunks of each stalled connection whose route has healed.
    pub fn release(&mut self) {
        let now = self.now();
        let State { wires, network, agenda, .. } = self;
        for (wire, connection) in wires.iter_mut().enumerate() {
            let Some((a, b)) = connection.route else { continue };
            for side in 0..2 {
                let (from, to) = if side == 0 { (a, b) } else { (b, a) };
                let pipe = &mut connection.pipes[side];
                if !pipe.stalled || network.is_broken(from, to) {
                    continue;
                }
                pipe.stalled = false;
                for _ in pipe.scheduled..pipe.flight.len() {
                    pipe.scheduled += 1;
                    network.carry(now, from, to, |at| pipe.newest = at.max(pipe.newest));
                    agenda.at(pipe.newest, Event::Arrive { wire, from: side });
                }
            }
        }
    }

    /// Closes one end of a connection. If `is_silent` is set, the other end is not notified.
    pub fn drop_end(&mut self, wire: usize, side: usize, dark: bool) {
        let connection = &mut self.wires[wire];
        let end = std::mem::replace(&mut connection.ends[side], if dark { End::Dark } else { End::Gone });
        let chunk = match end {
            End::Shard { slot, shard, sock } => {
                self.nodes[slot].desks[shard].give_back(sock.id);
                let clean = sock.line.unsent() == 0 && sock.inbox.is_empty() && !sock.reset;
                if clean { Chunk::Fin } else { Chunk::Reset }
            }
            End::Program(_) | End::Stranger => Chunk::Reset,
            End::Gone | End::Dark => return,
        };
        if !dark && !matches!(self.wires[wire].ends[1 - side], End::Gone | End::Dark) {
            self.send(wire, side, chunk);
        }
    }

    /// Sends bytes from a client to its node.
    pub fn program_sends(&mut self, number: usize, bytes: Vec<u8>) {
        let client = &mut self.model.clients[number];
        client.sent += bytes.len() as u64;
        let wire = client.wire;
        self.send(wire, 0, Chunk::Data(bytes));
    }

    pub(super) fn mark(&mut self, wire: usize, side: usize) {
        let Some((slot, shard)) = self.wires[wire].ends[side].place() else { return };
        if let Some(sock) = self.wires[wire].ends[side].sock()
            && !std::mem::replace(&mut sock.dirty, true)
        {
            self.nodes[slot].desks[shard].dirty.push((wire, side));
        }
    }

    /// Schedules a read of a socket if it is readable.
    pub(super) fn list(&mut self, wire: usize, side: usize) {
        let Some((slot, shard)) = self.wires[wire].ends[side].place() else { return };
        if let Some(sock) = self.wires[wire].ends[side].sock()
            && sock.is_readable()
            && !std::mem::replace(&mut sock.listed, true)
        {
            self.nodes[slot].desks[shard].ready.push((wire, side));
            self.wake(slot, shard);
        }
    }

    /// Prints a line of the trace, if tracing is enabled.
    pub fn say(&self, what: impl FnOnce() -> String) {
        if self.trace {
            eprintln!("{:.6} {}", self.now() as f64 / 1e9, what());
        }
    }
}

/// Formats an input as one line of the trace.
pub(super) fn shown(input: &Input<'_>) -> String {
    let text = match input {
        Input::Received { conn, bytes } => {
            format!("Received {conn:?} {} {}", bytes.len(), bytes[..bytes.len().min(160)].escape_ascii())
        }
        Input::Peer { peer, message } => format!("from shard {}: {message:?}", peer.0),
        other => format!("{other:?}"),
    };
    text.chars().take(400).collect()
}

/// The simulated host, which performs one shard's actions.
pub(super) struct Hands<'a> {
    pub(super) slot: usize,
    pub(super) shard: usize,
    pub(super) state: &'a mut State,
}

impl Hands<'_> {
    fn find(&self, id: ConnId) -> Option<(usize, usize)> {
        self.state.nodes[self.slot].desks[self.shard].find(id)
    }

    fn say(&self, what: impl FnOnce() -> String) {
        if self.state.trace {
            eprintln!("      {}.{} {}", self.slot, self.shard, what());
        }
    }

    /// Invariant: each shard applies a channel's creation once. Changes that come from a snapshot have the number 0, and may
    /// repeat one.
    fn applied(&mut self, number: u64, to: usize, command: &Command) {
        let run = self.state.nodes[self.slot].run;
        let slot = self.slot;
        let told = |id: &ChannelId| (slot, run, to, id.bits());
        if let (Command::Create { id, .. }, true) = (command, number > 0)
            && !self.state.model.told.insert(told(id))
        {
            self.state.model.break_off(format!("node {} applied the creation of {id:?} twice", self.slot));
        }
        if let (Command::Delete { id, .. }, 0) = (command, number) {
            self.state.model.told.remove(&told(id));
        }
    }

    fn program(&self, wire: usize, side: usize) -> Option<usize> {
        match &self.state.wires[wire].ends[1 - side] {
            End::Program(number) => Some(*number),
            _ => self.state.model.client_of(wire).filter(|_| side == 1),
        }
    }
}

impl Host for Hands<'_> {
    fn send(&mut self, id: ConnId, bytes: Bytes) {
        let Some((wire, side)) = self.find(id) else { return };
        self.state.digest.add(bytes.len() as u64);
        self.say(|| format!("to wire {wire}: {} {}", bytes.len(), bytes[..bytes.len().min(160)].escape_ascii()));
        if let Some(number) = self.program(wire, side) {
            self.state.digest.add_bytes(&bytes);
            let now = self.state.now();
            self.state.model.clients[number].flow.queue(now, bytes.len());
            self.state.queued(number, &bytes);
        }
        let State { wires, nodes, .. } = &mut *self.state;
        if let Some(sock) = wires[wire].ends[side].sock() {
            sock.line.push_shared(bytes, &mut nodes[self.slot].desks[self.shard].backlog);
        }
        self.state.mark(wire, side);
    }

    fn truncate(&mut self, id: ConnId) {
        let Some((wire, side)) = self.find(id) else { return };
        if let Some(sock) = self.state.wires[wire].ends[side].sock() {
            sock.line.truncate();
        }
        if let Some(number) = self.program(wire, side) {
            self.state.model.clients[number].flow.truncated = true;
        }
    }

    fn finish(&mut self, id: ConnId) {
        let Some((wire, side)) = self.find(id) else { return };
        if let Some(sock) = self.state.wires[wire].ends[side].sock() {
            sock.line.finish();
        }
        self.state.mark(wire, side);
    }

    fn close(&mut self, id: ConnId) {
        let Some((wire, side)) = self.find(id) else { return };
        self.say(|| format!("close wire {wire}"));
        if let Some(number) = self.program(wire, side) {
            let unsent = self.state.wires[wire].ends[side].sock().map_or(0, |s| s.line.unsent());
            let node = &self.state.nodes[self.slot];
            let stops = node.draining || node.failed.is_some();
            self.state.model.check_cut(number, unsent);
            self.state.model.closed_by_node(stops, number, unsent);
        }
        self.state.drop_end(wire, side, false);
    }

    fn read(&mut self, id: ConnId, wanted: bool) {
        let Some((wire, side)) = self.find(id) else { return };
        self.say(|| format!("read wire {wire}: {wanted}"));
        if let Some(sock) = self.state.wires[wire].ends[side].sock() {
            sock.reads = wanted;
        }
        let paused = &mut self.state.nodes[self.slot].desks[self.shard].paused;
        paused.retain(|other| *other != id);
        if !wanted {
            paused.push(id);
        }
        self.state.list(wire, side);
    }

    fn forward(&mut self, peer: ShardId, message: PeerMessage) {
        let (from, to) = (self.shard, usize::from(peer.0));
        self.say(|| format!("to shard {to}: {}", format!("{message:?}").chars().take(400).collect::<String>()));
        if to == from || to >= self.state.nodes[self.slot].desks.len() {
            return self
                .state
                .model
                .break_off(format!("shard {from} of node {} forwarded a message to invalid sibling {to}", self.slot));
        }
        for (number, command) in applied_commands(&message) {
            self.applied(number, to, &command);
            if matches!(command, Command::Node(_)) {
                self.state.rush();
            }
        }
        let bytes = message.data().unwrap_or(0);
        let window = self.state.plan.config.peer_window_bytes;
        let desks = &mut self.state.nodes[self.slot].desks;
        desks[from].owed[to] += bytes;
        desks[from].has_filled |= bytes > 0 && desks[from].owed[to] > window;
        desks[to].waiting[from] += bytes;
        desks[to].most_waiting = desks[to].most_waiting.max(desks[to].waiting[from]);
        desks[to].parcels[from].push_back(message);
        self.state.wake(self.slot, to);
    }

    fn dial(&mut self, dial: DialId, address: NodeAddress, over: Over) {
        self.say(|| format!("dial {dial:?} {address} {over:?}"));
        let run = self.state.nodes[self.slot].run;
        let delay = 100 * MICRO + self.state.random.exponential(500 * MICRO);
        self.state.agenda.after(delay, Event::Dial { slot: self.slot, run, dial, address, over });
    }

    fn resolve(&mut self, host: String) {
        self.say(|| format!("resolve {host}"));
        let run = self.state.nodes[self.slot].run;
        let delay = 100 * MICRO + self.state.random.exponential(5_000 * MICRO);
        self.state.agenda.after(delay, Event::Resolve { slot: self.slot, run, host });
    }

    fn call_url(&mut self, call: CallId, request: UrlRequest) {
        self.say(|| format!("{call:?}: {}", request.bytes.concat().escape_ascii()));
        self.state.url_called((self.slot, self.shard), call, &request);
    }

    fn store(&mut self, store: Store) {
        self.say(|| format!("{store:?}").chars().take(200).collect());
        let slot = self.slot;
        let run = self.state.nodes[self.slot].run;
        match &mut self.state.nodes[slot].directory {
            Some(directory) => {
                if let Some(delay) = directory.store(store) {
                    self.state.agenda.after(delay, Event::Disk { slot, run });
                }
            }
            None => self.state.model.break_off(format!("node {slot} wrote to disk without a data directory")),
        }
    }

    fn storage(&mut self, message: Bytes) {
        self.state.send_to_storage(self.slot, &message);
    }

    fn fail(&mut self, why: String) {
        self.say(|| format!("fails: {why}"));
        if why.contains("the log contains a change") {
            self.state.model.break_off(format!("node {} failed on an unreadable log entry: {why}", self.slot));
        }
        self.state.nodes[self.slot].failed.get_or_insert(why);
    }

    fn log(&mut self, event: LogEvent) {
        // In these runs, a node can be older than the membership says, so its link cannot carry every message.
        let is_mixed = self.state.plan.aim.upgrade || self.state.plan.aim.straggler;
        let is_expected = is_mixed && event.name() == "message-unsendable";
        if dropped::is_event(&event) && !is_expected {
            self.state.model.break_off(format!(
                "node {} must not drop messages, but logged {}",
                self.slot,
                event.text(4)
            ));
        }
    }

    fn report(&mut self, event: CoreEvent) {
        self.say(|| event.text(4).to_string());
        self.log(event.clone().into());
        match event {
            CoreEvent::ChannelDeleted { channel, timed_out: true } => {
                self.state.model.timed_out(&channel.display(4).to_string());
            }
            CoreEvent::DrainTimedOut => self.state.check_who_holds_up(self.slot, self.shard),
            CoreEvent::LifeEnded { life } => {
                self.state.nodes[self.slot].evictions += 1;
                self.state.model.lives_over.insert(format!("{:016x}", life.0));
                self.state.rush();
            }
            CoreEvent::LeaderChanged { .. } => self.state.rush(),
            CoreEvent::ClusterEntered { .. } => self.state.entered += 1,
            CoreEvent::LinkUp { .. } => {
                self.state.rush();
                // A node whose link has come up will soon become live.
                self.state.rush_slowly(40 * MILLI);
            }
            _ => {}
        }
    }

    fn stop_listening(&mut self) {
        self.state.nodes[self.slot].desks[self.shard].listening = false;
    }

    fn stop(&mut self) {
        self.say(|| "stop".to_owned());
        if std::mem::replace(&mut self.state.nodes[self.slot].desks[self.shard].stopped, true) {
            self.state.model.break_off(format!("shard {} of node {} stopped twice", self.shard, self.slot));
        }
    }
}
