//! The state of a run apart from the shards: nodes, connections, scheduled events, the model, and the simulated host.

use std::collections::VecDeque;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use bytes::Bytes;
use wrs_core::action::{Over, Store};
use wrs_core::config::NodeAddress;
use wrs_core::event::LogEvent;
use wrs_core::host::{CallId, Host, PeerMessage, UrlRequest, UrlResponse};
use wrs_core::id::{ConnId, DialId, ShardId};
use wrs_core::input::Input;
use wrs_core::time::Time;
use wrs_core::unstable::codec::deflate::Inflate;
use wrs_core::unstable::event::{Event as CoreEvent, fields_of};
use wrs_core::unstable::id::{ChannelId, NodeSession};
use wrs_core::unstable::members::NodeChange;
use wrs_core::unstable::peer_message::{Change, Observed, applied_changes, observe};
use wrs_core::wire::backlog::{Backlog, Held};

use super::bursts::Burst;
use super::data_directory::DataDirectory;
use super::endpoint::Endpoint;
use super::histories::HistoryRun;
use super::iteration::TimeoutSeries;
use super::model::Model;
use super::net::{Chunk, End, Socket, TcpConnection};
use super::plan::Plan;
use super::presence::PresenceRun;
use super::pusher_presence::PusherPresenceRun;
use super::storage_thread::StorageThread;
use crate::dropped;
use crate::sim::{Agenda, Clock, Digest, MICRO, MILLI, Network, Random, SECOND};

/// An event on the simulator's agenda.
#[derive(Clone, Debug)]
pub enum Event {
    /// The next chunk in one direction of a connection arrives.
    Arrive {
        /// The connection.
        conn_index: usize,
        /// The end that sent the chunk.
        from: usize,
    },
    /// A shard runs one iteration of its event loop.
    Iteration {
        /// The node's slot.
        slot: usize,
        /// The process in that slot.
        pid: u64,
        /// The shard.
        shard: usize,
    },
    /// A node resumes after a pause.
    Resume {
        /// The node's slot.
        slot: usize,
        /// The process in that slot.
        pid: u64,
    },
    /// A connection attempt reaches its target.
    Dial {
        /// The slot of the dialing node.
        slot: usize,
        /// The process in that slot.
        pid: u64,
        /// The node's id for the attempt.
        dial: DialId,
        /// The target address.
        address: NodeAddress,
        /// Whether the target is the cluster port or the HTTP API.
        over: Over,
    },
    /// A connection attempt times out.
    DialTimeout {
        /// The slot of the dialing node.
        slot: usize,
        /// The process in that slot.
        pid: u64,
        /// The node's id for the attempt.
        dial: DialId,
    },
    /// A DNS lookup completes.
    Resolve {
        /// The slot of the requesting node.
        slot: usize,
        /// The process in that slot.
        pid: u64,
        /// The host name.
        host: String,
    },
    /// A disk operation completes.
    Disk {
        /// The node's slot.
        slot: usize,
        /// The process in that slot.
        pid: u64,
    },
    /// A storage thread takes a step, if it is still due then.
    Storage {
        /// The node's slot.
        slot: usize,
    },
    /// A shard's outgoing HTTP request completes or fails.
    UrlResponse {
        /// The node's slot.
        slot: usize,
        /// The process in that slot.
        pid: u64,
        /// The shard.
        shard: usize,
        /// The shard's id for the request.
        call: CallId,
        /// The response, or the reason for the failure.
        outcome: Result<UrlResponse, String>,
    },
    /// A random client performs an action.
    ClientAction,
    /// A fault is due. If the plan has bursts, one starts first and `InjectFault` follows.
    FaultDue,
    /// A fault is injected immediately.
    InjectFault,
    /// A client performs one action of a burst.
    BurstAction,
    /// A slow burst starts, and lasts for this many nanoseconds.
    SlowBurst(u64),
    /// The network heals.
    HealNetwork,
    /// A stalled link resumes.
    ResumeLinks,
    /// Only the clock advances.
    Idle,
    /// A node starts or restarts.
    Start {
        /// The node's slot.
        slot: usize,
    },
    /// The simulator checks whether a started node has joined the cluster.
    CheckJoined {
        /// The node's slot.
        slot: usize,
        /// The process in that slot.
        pid: u64,
    },
    /// A disk recovers from a fault.
    HealDisk {
        /// The node's slot.
        slot: usize,
    },
}

/// A shard input that is neither socket I/O nor a message from a sibling.
#[derive(Debug)]
pub enum HostInput {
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
    StoreResumed,
    /// The response to an outgoing HTTP request, or the reason for its failure.
    UrlResponse(CallId, Result<UrlResponse, String>),
    /// SIGTERM.
    Drain,
}

/// The state of a node slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NodeStatus {
    /// No process has run in it yet.
    NeverStarted,
    /// A process is running.
    Up,
    /// The process has stopped or was killed.
    Down,
}

/// The host's state for one shard.
#[derive(Debug, Default)]
pub struct ShardWorker {
    /// The sockets by index: each one's generation, and its connection and side while it is in use.
    pub sockets: Vec<(u32, Option<(usize, usize)>)>,
    pub(super) free: Vec<u32>,
    /// The sockets to flush, as connection and side.
    pub dirty: Vec<(usize, usize)>,
    /// The sockets to read, as connection and side.
    pub ready: Vec<(usize, usize)>,
    /// The connections that the shard has paused. Some may be closed by now.
    pub paused: Vec<ConnId>,
    /// The queue of messages from each sibling.
    pub peer_queues: Vec<VecDeque<PeerMessage>>,
    /// The other pending inputs, in order.
    pub inputs: VecDeque<HostInput>,
    /// The true time of the next iteration.
    pub next_iteration_at: Option<u64>,
    /// The thread is stalled until this true time.
    pub stalled_until: u64,
    /// The end of the last lease that shard 0 has passed to it, by the node's clock.
    pub lease: Option<Time>,
    /// When it last received a lease after the previous one had expired, in true time.
    pub late_renewal_at: u64,
    /// Whether the shard accepts connections.
    pub listening: bool,
    /// Whether the shard has emitted `Stop`.
    pub stopped: bool,
    /// The current series of timeouts.
    pub timeouts: TimeoutSeries,
    /// The bytes that wait because their sockets are full.
    pub backlog: Backlog,
    /// The memory that the backlog uses.
    pub backlog_memory: Held,
    /// How many bytes of clients' messages it has sent to each sibling without getting credit for them.
    pub uncredited_bytes: Vec<usize>,
    /// Whether the current input has filled the window to a sibling.
    pub has_filled_window: bool,
    /// How many bytes of clients' messages wait for it from each sibling.
    pub queued_bytes: Vec<usize>,
    /// The peak of `queued_bytes` for any sibling.
    pub peak_queued_bytes: usize,
}

impl ShardWorker {
    /// Creates the state for one shard of a node that has `shards` shards.
    pub fn new(shards: usize) -> ShardWorker {
        let held = Held::default();
        ShardWorker {
            peer_queues: (0..shards).map(|_| VecDeque::new()).collect(),
            uncredited_bytes: vec![0; shards],
            queued_bytes: vec![0; shards],
            backlog: Backlog::new(held.clone()),
            backlog_memory: held,
            listening: true,
            ..ShardWorker::default()
        }
    }

    /// Whether work is pending for the next iteration.
    pub fn is_busy(&self) -> bool {
        let has_input = !self.inputs.is_empty() || self.peer_queues.iter().any(|queue| !queue.is_empty());
        has_input || !self.ready.is_empty() || !self.dirty.is_empty()
    }

    fn allocate_socket(&mut self, conn_index: usize, side: usize) -> ConnId {
        let index = self.free.pop().unwrap_or_else(|| {
            self.sockets.push((0, None));
            (self.sockets.len() - 1) as u32
        });
        let slot = &mut self.sockets[index as usize];
        slot.1 = Some((conn_index, side));
        ConnId { index, generation: slot.0 }
    }

    fn free_socket(&mut self, id: ConnId) {
        let slot = &mut self.sockets[id.index as usize];
        if slot.0 == id.generation && slot.1.is_some() {
            *slot = (slot.0 + 1, None);
            self.free.push(id.index);
        }
    }

    /// The connection and side of a socket, unless it has been closed.
    pub fn find(&self, id: ConnId) -> Option<(usize, usize)> {
        let (generation, endpoint) = self.sockets.get(id.index as usize)?;
        endpoint.filter(|_| *generation == id.generation)
    }
}

/// A node slot, which outlives the processes that run in it.
#[derive(Debug)]
pub struct Node {
    /// Whether a process is running.
    pub status: NodeStatus,
    /// The id of the latest process in this slot. Ids count from 1, so it is also the number of starts.
    pub pid: u64,
    /// The node's drifting clock.
    pub clock: Clock,
    /// The true time until which the process is paused.
    pub paused_until: Option<u64>,
    /// The host's state for each shard.
    pub workers: Vec<ShardWorker>,
    /// The data directory, if the node has one.
    pub directory: Option<DataDirectory>,
    /// Whether the node is expected to stop, after SIGTERM or a disk failure.
    pub draining: bool,
    /// The fatal error that the node has reported, if any.
    pub failed: Option<String>,
    /// The true time of the last fault that may have caused its eviction.
    pub last_fault_at: u64,
    /// When its process started.
    pub started_at: u64,
    /// The true time until which it counts as unavailable because of a disk fault or a stalled shard.
    pub unhealthy_until: u64,
    /// How often a process in this slot was evicted from its cluster.
    pub evictions: u64,
    /// The node session that shard 0 last announced to its siblings.
    pub session: Option<NodeSession>,
    /// What its shards have sent to the engine's link.
    pub(super) engine_requests: Vec<wrs_core::shared::Request>,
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
    pub connections: Vec<TcpConnection>,
    /// How often a node has become a member.
    pub cluster_joins: u64,
    /// The network between the nodes.
    pub network: Network,
    /// Connection attempts between nodes may be refused until this time.
    pub refuse_until: u64,
    /// The last time at which a fault was injected or still in effect.
    pub last_fault_at: u64,
    /// The current burst of client activity.
    pub burst: Burst,
    pub(super) inflate: Inflate,
    /// Whether to print a trace (`WRS_SIM_TRACE`).
    pub trace: bool,
    /// The number of bytes that links have carried.
    pub link_bytes: u64,
    /// Bytes per second that each direction of a connection between nodes carries; `None` for no limit.
    pub bandwidth: Option<u64>,
    /// The state of a run about a channel's history.
    pub histories: Option<Box<HistoryRun>>,
    /// The URL of the run's work queue, if that has a webhook.
    pub(super) endpoint: Option<Endpoint>,
    /// The outgoing requests of a `driven` run that its driver has yet to take.
    pub(super) calls: Option<Vec<super::driven::Call>>,
    /// The state of a run about a Pusher presence channel.
    pub pusher_presence: Option<Box<PusherPresenceRun>>,
    /// The users of a run about presence on channels of the catalogue.
    pub presence: Option<Box<PresenceRun>>,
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
    pub fn local_time(&self, slot: usize) -> Time {
        Time::from_nanos(self.nodes[slot].clock.local(self.now()))
    }

    /// Whether a process is running in a slot.
    pub fn is_up(&self, slot: usize) -> bool {
        self.nodes[slot].status == NodeStatus::Up
    }

    /// The slots that have a running process.
    pub fn running_slots(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|slot| self.is_up(*slot)).collect()
    }

    /// Schedules an iteration of a shard after a short random delay.
    pub fn wake(&mut self, slot: usize, shard: usize) {
        let delay = 2 * MICRO + self.random.exponential(15 * MICRO);
        if self.plan.aim.lag_us > 0 && self.random.below(10) == 0 {
            let stall_end = self.now() + self.random.below(self.plan.aim.lag_us * MICRO);
            let worker = &mut self.nodes[slot].workers[shard];
            worker.stalled_until = stall_end.max(worker.stalled_until);
        }
        self.wake_at(slot, shard, self.now() + delay);
    }

    /// Schedules an iteration of a shard at `at`, unless an earlier one is scheduled. A pause or stall postpones it.
    pub fn wake_at(&mut self, slot: usize, shard: usize, at: u64) {
        let node = &mut self.nodes[slot];
        let at = node.paused_until.map_or(at, |until| at.max(until));
        let worker = &mut node.workers[shard];
        let at = at.max(worker.stalled_until);
        if worker.next_iteration_at.is_none_or(|scheduled| at < scheduled) {
            worker.next_iteration_at = Some(at);
            self.agenda.at(at, Event::Iteration { slot, pid: node.pid, shard });
        }
    }

    /// Queues an input for a shard's next iteration.
    pub fn queue_input(&mut self, slot: usize, shard: usize, input: HostInput) {
        self.nodes[slot].workers[shard].inputs.push_back(input);
        self.wake(slot, shard);
    }

    /// Allocates a shard's socket for a connection that is about to be created.
    pub fn accept(&mut self, slot: usize, shard: usize, conn_index: usize, side: usize) -> (End, ConnId) {
        let id = self.nodes[slot].workers[shard].allocate_socket(conn_index, side);
        (End::Shard { slot, shard, socket: Box::new(Socket::new(id)) }, id)
    }

    /// Sends a chunk from one end of a connection to the other.
    pub fn send(&mut self, conn_index: usize, side: usize, chunk: Chunk) {
        let now = self.now();
        let State { connections, network, random, agenda, bandwidth, .. } = self;
        let connection = &mut connections[conn_index];
        let pipe = &mut connection.pipes[side];
        let mut transmission = 0;
        if let Chunk::Data(bytes) = &chunk {
            pipe.in_flight_bytes += bytes.len();
            transmission = connection.route.and(*bandwidth).map_or(0, |rate| bytes.len() as u64 * SECOND / rate);
        }
        pipe.in_flight.push_back(chunk);
        if pipe.stalled || pipe.is_dropped {
            return;
        }
        let arrives = match connection.route {
            None => Some(now + 30 * MICRO + random.exponential(100 * MICRO)),
            Some((a, b)) => {
                let (from, to) = if side == 0 { (a, b) } else { (b, a) };
                let mut at = None;
                network.transmit(now, from, to, |when| at = Some(when));
                at
            }
        };
        match arrives {
            Some(at) => {
                pipe.last_arrival_at = at.max(pipe.last_arrival_at) + transmission;
                pipe.scheduled += 1;
                agenda.at(pipe.last_arrival_at, Event::Arrive { conn_index, from: side });
            }
            None => pipe.stalled = true,
        }
    }

    /// Schedules the chunks of each stalled connection whose route has healed.
    pub fn resume_stalled_connections(&mut self) {
        let now = self.now();
        let State { connections, network, agenda, .. } = self;
        for (conn_index, connection) in connections.iter_mut().enumerate() {
            let Some((a, b)) = connection.route else { continue };
            for (side, pipe) in connection.pipes.iter_mut().enumerate() {
                let (from, to) = if side == 0 { (a, b) } else { (b, a) };
                if !pipe.stalled || pipe.is_dropped || network.is_broken(from, to) {
                    continue;
                }
                pipe.stalled = false;
                for _ in pipe.scheduled..pipe.in_flight.len() {
                    pipe.scheduled += 1;
                    network.transmit(now, from, to, |at| pipe.last_arrival_at = at.max(pipe.last_arrival_at));
                    agenda.at(pipe.last_arrival_at, Event::Arrive { conn_index, from: side });
                }
            }
        }
    }

    /// Closes one end of a connection. If `is_silent` is set, the other end is not notified.
    pub fn close_end(&mut self, conn_index: usize, side: usize, is_silent: bool) {
        let connection = &mut self.connections[conn_index];
        let end = std::mem::replace(&mut connection.ends[side], if is_silent { End::PoweredOff } else { End::Closed });
        let chunk = match end {
            End::Shard { slot, shard, socket } => {
                self.nodes[slot].workers[shard].free_socket(socket.id);
                let clean = socket.send_queue.unsent() == 0 && socket.inbox.is_empty() && !socket.reset;
                if clean { Chunk::Fin } else { Chunk::Reset }
            }
            End::Client(_) | End::GarbagePeer => Chunk::Reset,
            End::Closed | End::PoweredOff => return,
        };
        if !is_silent && !matches!(self.connections[conn_index].ends[1 - side], End::Closed | End::PoweredOff) {
            self.send(conn_index, side, chunk);
        }
    }

    /// Sends bytes from a client to its node.
    pub fn client_sends(&mut self, client_index: usize, bytes: Vec<u8>) {
        let client = &mut self.model.clients[client_index];
        client.bytes_sent += bytes.len() as u64;
        let conn_index = client.conn_index;
        self.send(conn_index, 0, Chunk::Data(bytes));
    }

    pub(super) fn schedule_flush(&mut self, conn_index: usize, side: usize) {
        let Some((slot, shard)) = self.connections[conn_index].ends[side].owner() else { return };
        if let Some(socket) = self.connections[conn_index].ends[side].socket()
            && !std::mem::replace(&mut socket.dirty, true)
        {
            self.nodes[slot].workers[shard].dirty.push((conn_index, side));
        }
    }

    /// Schedules a read of a socket if it is readable.
    pub(super) fn schedule_read(&mut self, conn_index: usize, side: usize) {
        let Some((slot, shard)) = self.connections[conn_index].ends[side].owner() else { return };
        if let Some(socket) = self.connections[conn_index].ends[side].socket()
            && socket.is_readable()
            && !std::mem::replace(&mut socket.is_read_scheduled, true)
        {
            self.nodes[slot].workers[shard].ready.push((conn_index, side));
            self.wake(slot, shard);
        }
    }

    /// Prints a line of the trace, if tracing is enabled.
    pub fn print_trace(&self, line: impl FnOnce() -> String) {
        if self.trace {
            eprintln!("{:.6} {}", self.now() as f64 / 1e9, line());
        }
    }
}

/// Formats an input as one line of the trace.
pub(super) fn describe_input(input: &Input<'_>) -> String {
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
pub(super) struct SimHost<'a> {
    pub(super) slot: usize,
    pub(super) shard: usize,
    pub(super) state: &'a mut State,
}

impl SimHost<'_> {
    fn find(&self, id: ConnId) -> Option<(usize, usize)> {
        self.state.nodes[self.slot].workers[self.shard].find(id)
    }

    fn print_trace(&self, line: impl FnOnce() -> String) {
        if self.state.trace {
            eprintln!("      {}.{} {}", self.slot, self.shard, line());
        }
    }

    /// Invariant: each shard applies a channel's creation once, and each entry that creates a shared feed once. Changes that come
    /// from a snapshot have the number 0, and may repeat one.
    fn check_applied(&mut self, log_index: u64, to: usize, change: &Change) {
        let (slot, pid, model) = (self.slot, self.state.nodes[self.slot].pid, &mut self.state.model);
        let key = |id: &ChannelId, entry| (slot, pid, to, id.bits(), entry);
        let (id, entry) = match (change, log_index) {
            (Change::Create(id), 1..) => (id, 0),
            (Change::CreateSharedFeed(id), 1..) => (id, log_index),
            (Change::Delete(id), 0) => {
                model.applied_creations.remove(&key(id, 0));
                return;
            }
            _ => return,
        };
        if !model.applied_creations.insert(key(id, entry)) {
            model.record_violation(format!("node {slot} applied the creation of {id:?} twice"));
        }
    }

    /// Records the sessions and leases that shard 0 passes to a sibling. Those of a node with one shard cannot be observed.
    fn record_lease(&mut self, message: &PeerMessage) {
        let node = &mut self.state.nodes[self.slot];
        match (observe(message), node.session) {
            (Observed::Session(session), _) => node.session = Some(session),
            (Observed::Lease(until), Some(session)) if until < Time::MAX => {
                let end = if until == Time::ZERO { 0 } else { node.clock.true_at(until.as_nanos()) };
                self.state.model.lease_ends.insert(session, end);
            }
            _ => {}
        }
    }

    /// Invariant: a node is not evicted before its lease has ended, even if its process has.
    fn check_eviction(&mut self, session: NodeSession) {
        let now = self.state.now();
        let model = &mut self.state.model;
        model.evicted_at.entry(session).or_insert(now);
        if let Some(left) = model.lease_ends.get(&session).and_then(|end| end.checked_sub(now)) {
            model.record_violation(format!("{session:?} was evicted {} ms before its lease ended", left / MILLI));
        }
    }

    fn peer_client(&self, conn_index: usize, side: usize) -> Option<usize> {
        match &self.state.connections[conn_index].ends[1 - side] {
            End::Client(client_index) => Some(*client_index),
            _ => self.state.model.client_of(conn_index).filter(|_| side == 1),
        }
    }
}

impl Host for SimHost<'_> {
    fn send(&mut self, id: ConnId, bytes: Bytes) {
        let Some((conn_index, side)) = self.find(id) else { return };
        self.state.digest.add(bytes.len() as u64);
        self.print_trace(|| {
            format!("to wire {conn_index}: {} {}", bytes.len(), bytes[..bytes.len().min(160)].escape_ascii())
        });
        if let Some(client_index) = self.peer_client(conn_index, side) {
            self.state.digest.add_bytes(&bytes);
            let now = self.state.now();
            self.state.model.clients[client_index].flow.queue(now, bytes.len());
            self.state.check_queued_bytes(client_index, &bytes);
        }
        let State { connections, nodes, .. } = &mut *self.state;
        if let Some(socket) = connections[conn_index].ends[side].socket() {
            socket.send_queue.push_shared(bytes, &mut nodes[self.slot].workers[self.shard].backlog);
        }
        self.state.schedule_flush(conn_index, side);
    }

    fn truncate(&mut self, id: ConnId) {
        let Some((conn_index, side)) = self.find(id) else { return };
        if let Some(socket) = self.state.connections[conn_index].ends[side].socket() {
            socket.send_queue.truncate();
        }
        if let Some(client_index) = self.peer_client(conn_index, side) {
            self.state.model.clients[client_index].flow.truncated = true;
        }
    }

    fn finish(&mut self, id: ConnId) {
        let Some((conn_index, side)) = self.find(id) else { return };
        if let Some(socket) = self.state.connections[conn_index].ends[side].socket() {
            socket.send_queue.finish();
        }
        self.state.schedule_flush(conn_index, side);
    }

    fn close(&mut self, id: ConnId) {
        let Some((conn_index, side)) = self.find(id) else { return };
        self.print_trace(|| format!("close wire {conn_index}"));
        if let Some(client_index) = self.peer_client(conn_index, side) {
            let unsent =
                self.state.connections[conn_index].ends[side].socket().map_or(0, |socket| socket.send_queue.unsent());
            let node = &self.state.nodes[self.slot];
            let is_stopping = node.draining || node.failed.is_some();
            self.state.model.check_socket_close(client_index, unsent);
            self.state.model.closed_by_node(is_stopping, client_index, unsent);
        }
        self.state.close_end(conn_index, side, false);
    }

    fn read(&mut self, id: ConnId, wanted: bool) {
        let Some((conn_index, side)) = self.find(id) else { return };
        self.print_trace(|| format!("read wire {conn_index}: {wanted}"));
        if let Some(socket) = self.state.connections[conn_index].ends[side].socket() {
            socket.is_reading = wanted;
        }
        let paused = &mut self.state.nodes[self.slot].workers[self.shard].paused;
        paused.retain(|other| *other != id);
        if !wanted {
            paused.push(id);
        }
        self.state.schedule_read(conn_index, side);
    }

    fn forward(&mut self, peer: ShardId, message: PeerMessage) {
        let (from, to) = (self.shard, usize::from(peer.0));
        self.print_trace(|| format!("to shard {to}: {}", format!("{message:?}").chars().take(400).collect::<String>()));
        if to == from || to >= self.state.nodes[self.slot].workers.len() {
            return self.state.model.record_violation(format!(
                "shard {from} of node {} forwarded a message to invalid sibling {to}",
                self.slot
            ));
        }
        for (log_index, change) in applied_changes(&message) {
            self.check_applied(log_index, to, &change);
            match change {
                Change::Node(NodeChange::Gone { session, closed: false }) => self.check_eviction(session),
                Change::Node(NodeChange::Closed(session)) => {
                    self.state.model.closed_at.entry(session).or_insert(self.state.agenda.now());
                }
                _ => {}
            }
            if matches!(change, Change::Node(_)) {
                self.state.start_burst();
            }
        }
        self.record_lease(&message);
        let bytes = message.weight();
        let window = self.state.plan.config.peer_window_bytes;
        let workers = &mut self.state.nodes[self.slot].workers;
        workers[from].uncredited_bytes[to] += bytes;
        workers[from].has_filled_window |= bytes > 0 && workers[from].uncredited_bytes[to] > window;
        workers[to].queued_bytes[from] += bytes;
        workers[to].peak_queued_bytes = workers[to].peak_queued_bytes.max(workers[to].queued_bytes[from]);
        workers[to].peer_queues[from].push_back(message);
        self.state.wake(self.slot, to);
    }

    fn dial(&mut self, dial: DialId, address: NodeAddress, over: Over) {
        self.print_trace(|| format!("dial {dial:?} {address} {over:?}"));
        let pid = self.state.nodes[self.slot].pid;
        let delay = 100 * MICRO + self.state.random.exponential(500 * MICRO);
        self.state.agenda.after(delay, Event::Dial { slot: self.slot, pid, dial, address, over });
    }

    fn resolve(&mut self, host: String) {
        self.print_trace(|| format!("resolve {host}"));
        let pid = self.state.nodes[self.slot].pid;
        let delay = 100 * MICRO + self.state.random.exponential(5_000 * MICRO);
        self.state.agenda.after(delay, Event::Resolve { slot: self.slot, pid, host });
    }

    fn call_url(&mut self, call: CallId, request: UrlRequest) {
        self.print_trace(|| format!("{call:?}: {}", request.bytes.concat().escape_ascii()));
        self.state.on_url_request((self.slot, self.shard), call, &request);
    }

    fn store(&mut self, store: Store) {
        self.print_trace(|| format!("{store:?}").chars().take(200).collect());
        let slot = self.slot;
        let pid = self.state.nodes[self.slot].pid;
        match &mut self.state.nodes[slot].directory {
            Some(directory) => {
                if let Some(delay) = directory.store(store) {
                    self.state.agenda.after(delay, Event::Disk { slot, pid });
                }
            }
            None => self.state.model.record_violation(format!("node {slot} wrote to disk without a data directory")),
        }
    }

    fn storage(&mut self, message: Bytes) {
        self.state.send_to_storage(self.slot, &message);
    }

    fn engine(&mut self, request: wrs_core::shared::Request) {
        self.state.nodes[self.slot].engine_requests.push(request);
    }

    fn fail(&mut self, reason: String) {
        self.print_trace(|| format!("fails: {reason}"));
        if reason.contains("the log contains a change") {
            self.state
                .model
                .record_violation(format!("node {} failed on an unreadable log entry: {reason}", self.slot));
        }
        self.state.nodes[self.slot].failed.get_or_insert(reason);
    }

    fn log(&mut self, event: LogEvent) {
        // Permitted by docs/spec/monitoring.md#dropped-messages-between-nodes: nodes that are configured inconsistently drop what a
        // link cannot carry.
        let is_expected = self.state.plan.aim.uneven_limits && event.name() == "message-unsendable";
        if dropped::is_event(&event) && !is_expected {
            self.state.model.record_violation(format!(
                "node {} must not drop messages, but logged {}",
                self.slot,
                event.text(4)
            ));
        }
        self.print_trace(|| event.text(4).to_string());
        match *fields_of(&event) {
            CoreEvent::ChannelDeleted { channel, timed_out: true } => {
                self.state.model.record_expiry(&channel.display(4).to_string());
            }
            CoreEvent::DrainTimedOut => self.state.check_drain_timeout(self.slot, self.shard),
            CoreEvent::SessionEnded { session } => {
                self.state.nodes[self.slot].evictions += 1;
                self.state.model.ended_sessions.insert(format!("{:016x}", session.0));
                self.state.start_burst();
            }
            CoreEvent::LeaderChanged { .. } | CoreEvent::LeaderLost { .. } => self.state.start_burst(),
            CoreEvent::ClusterEntered { .. } => self.state.cluster_joins += 1,
            CoreEvent::LinkUp { .. } => {
                self.state.start_burst();
                // A node whose link has come up will soon become live.
                self.state.start_slow_burst(40 * MILLI);
            }
            _ => {}
        }
    }

    fn stop_listening(&mut self) {
        self.state.nodes[self.slot].workers[self.shard].listening = false;
    }

    fn stop(&mut self) {
        self.print_trace(|| "stop".to_owned());
        if std::mem::replace(&mut self.state.nodes[self.slot].workers[self.shard].stopped, true) {
            self.state.model.record_violation(format!("shard {} of node {} stopped twice", self.shard, self.slot));
        }
    }
}
