//! The nodes, and the network that connects them to each other and to their clients.

mod disk;
mod settings;
mod sockets;
mod worker;

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use wrs_core::action::{Effect, Over};
use wrs_core::boot::Boot;
use wrs_core::client_memory::ClientMemory;
use wrs_core::event::Level;
use wrs_core::host::Machine;
use wrs_core::id::{DialId, ShardId};
use wrs_core::input::Input;
use wrs_core::shard::Shard;
use wrs_core::unstable::invariants::live_sessions;

use super::time::{LATENCY, NEVER, Nanos};
use super::{Plan, Usage};
use disk::Disk;
use sockets::Peer;
pub(crate) use sockets::{Client, Endpoint};
pub(crate) use worker::Arrival;
use worker::{Output, Worker};

const API_PORT: u16 = 8080;
/// The capacity that the lists of an iteration's results keep.
const IDLE_CAPACITY: usize = 16_384;

/// What a client observes on its connection.
pub(crate) enum Event {
    Connected(Endpoint),
    /// Whole WebSocket frames, or a part of an HTTP response.
    Bytes(Bytes),
    /// The connection was refused or has ended.
    Closed,
}

#[derive(Default)]
struct Node {
    disk: Disk,
    is_listening: bool,
    starts: u8,
    accepted: usize,
    stopped_shards: usize,
}

pub(crate) struct Servers {
    plan: Plan,
    nodes: Vec<Node>,
    /// The shards of all nodes.
    workers: Vec<Worker>,
    /// For each worker, a time that is no later than the start of its next iteration.
    wake_at: Vec<Nanos>,
    outputs: Vec<Output>,
    events: VecDeque<(Nanos, Client, Event)>,
    /// How often each warning or error was logged.
    warnings: BTreeMap<&'static str, u64>,
    failure: Option<String>,
}

impl Servers {
    /// Creates nodes that have not started yet.
    pub(crate) fn new(plan: &Plan) -> Self {
        Servers {
            plan: plan.clone(),
            nodes: (0..plan.nodes).map(|_| Node::default()).collect(),
            workers: (0..plan.nodes * plan.shards).map(|_| Worker::new(plan)).collect(),
            wake_at: vec![NEVER; plan.nodes * plan.shards],
            outputs: Vec::new(),
            events: VecDeque::new(),
            warnings: BTreeMap::new(),
            failure: None,
        }
    }

    /// Starts a node from its data directory.
    pub(crate) fn start(&mut self, now: Nanos, node: usize) -> Result<(), String> {
        let (config, options) = settings::load(&self.plan, node)?;
        let (memory, read_buffer) = (ClientMemory::new(options.client_memory(&config)), config.read_buffer_bytes);
        let state = &mut self.nodes[node];
        (state.is_listening, state.stopped_shards, state.starts) = (true, 0, state.starts.wrapping_add(1));
        let mut seed = [node as u8; 32];
        seed[0] = state.starts;
        let mut boot = Boot::new(Arc::new(config), seed, API_PORT, None);
        boot.stored = Some(state.disk.read().collect());
        for (shard, worker) in (0..).zip(self.workers_of(node)) {
            let sibling = boot.for_sibling();
            let own = std::mem::replace(&mut boot, sibling);
            let create = || Shard::new(ShardId(shard), own).with_client_memory(memory.clone()).with_options(&options);
            self.waking(worker, now).start(now, read_buffer, create);
        }
        Ok(())
    }

    /// Begins a graceful shutdown.
    pub(crate) fn stop(&mut self, now: Nanos, node: usize) {
        self.workers_of(node).for_each(|worker| self.post(now, worker, Input::Drain));
    }

    /// Ends a node's process. The kernel closes its sockets.
    pub(crate) fn kill(&mut self, now: Nanos, node: usize) {
        self.nodes[node].is_listening = false;
        for worker in self.workers_of(node) {
            // The output of the current iteration is already under way.
            let at = now.max(self.workers[worker].busy_until());
            self.workers[worker].kill().into_iter().for_each(|peer| self.hang_up(at, peer));
        }
    }

    pub(crate) fn is_running(&self, node: usize) -> bool {
        self.first_shard(node).is_some()
    }

    /// The smallest number of live nodes that a running node knows of.
    pub(crate) fn live_nodes(&self) -> usize {
        let shards = (0..self.nodes.len()).filter_map(|node| self.first_shard(node));
        shards.map(|shard| live_sessions(shard).count()).min().unwrap_or(0)
    }

    pub(crate) fn node_of(&self, endpoint: Endpoint) -> usize {
        endpoint.worker / self.plan.shards
    }

    /// The size of all data directories, which are part of this process's memory.
    pub(crate) fn disk_bytes(&self) -> u64 {
        self.nodes.iter().map(|node| node.disk.size()).sum()
    }

    /// Takes the usage of every shard since the last call, node by node.
    pub(crate) fn take_usage(&mut self) -> impl Iterator<Item = Usage> {
        self.workers.iter_mut().map(Worker::take_usage)
    }

    pub(crate) fn take_warnings(&mut self) -> BTreeMap<&'static str, u64> {
        std::mem::take(&mut self.warnings)
    }

    /// The reason for which a node has exited with an error.
    pub(crate) fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    /// Opens a client's connection.
    pub(crate) fn connect(&mut self, now: Nanos, node: usize, client: Client, from: IpAddr) {
        if self.nodes[node].is_listening {
            self.waking(self.workers_of(node).start, now + LATENCY).connect(now + LATENCY, client, from);
        } else {
            self.hang_up(now + LATENCY, Peer::Client(client));
        }
    }

    /// Sends something on a client's connection.
    pub(crate) fn send(&mut self, now: Nanos, to: Endpoint, arrival: Arrival) {
        self.waking(to.worker, now + LATENCY).receive(now + LATENCY, to.conn, arrival);
    }

    /// Takes the next event for a client, with the time at which the client observes it.
    pub(crate) fn take_event(&mut self) -> Option<(Nanos, Client, Event)> {
        let event = self.events.pop_front();
        if event.is_none() {
            self.events.shrink_to(IDLE_CAPACITY);
        }
        event
    }

    /// The start of the next iteration, and the worker that runs it.
    pub(crate) fn next_iteration(&self) -> (Nanos, usize) {
        self.wake_at.iter().copied().zip(0..).min().unwrap_or((NEVER, 0))
    }

    pub(crate) fn iterate(&mut self, now: Nanos, worker: usize) {
        if self.workers[worker].next_at() <= now {
            let mut outputs = std::mem::take(&mut self.outputs);
            let end = self.workers[worker].iterate(now, &mut outputs);
            outputs.drain(..).for_each(|output| self.deliver(end, worker, output));
            outputs.shrink_to(IDLE_CAPACITY);
            self.outputs = outputs;
            let node = worker / self.plan.shards;
            if self.nodes[node].stopped_shards == self.plan.shards {
                self.kill(end, node);
            }
        }
        self.wake_at[worker] = self.workers[worker].next_at();
    }

    fn workers_of(&self, node: usize) -> Range<usize> {
        node * self.plan.shards..(node + 1) * self.plan.shards
    }

    fn first_shard(&self, node: usize) -> Option<&Shard> {
        self.workers[self.workers_of(node).start].shard()
    }

    /// Returns a worker, for an input that arrives at this time.
    fn waking(&mut self, worker: usize, at: Nanos) -> &mut Worker {
        self.wake_at[worker] = self.wake_at[worker].min(at.max(self.workers[worker].busy_until()));
        &mut self.workers[worker]
    }

    fn post(&mut self, at: Nanos, worker: usize, input: Input<'static>) {
        self.waking(worker, at).post(at, input);
    }

    fn deliver(&mut self, now: Nanos, worker: usize, output: Output) {
        match output {
            Output::Bytes(peer, bytes) => self.transmit(now, peer, Some(bytes)),
            Output::Closed(peer) => self.hang_up(now, peer),
            Output::Finished(peer, conn) => {
                self.hang_up(now, peer);
                // The peer closes its side too, after its response to what it has received.
                self.send(now + 2 * LATENCY, Endpoint { worker, conn }, Arrival::Ended);
            }
            Output::Accepted(client, from) => self.assign(now, worker / self.plan.shards, client, from),
            Output::Effect(effect) => self.perform(now, worker, effect),
        }
    }

    /// Sends bytes to a peer, or the end of the connection.
    fn transmit(&mut self, now: Nanos, peer: Peer, bytes: Option<Bytes>) {
        let at = now + LATENCY;
        match peer {
            Peer::Client(client) => self.events.push_back((at, client, bytes.map_or(Event::Closed, Event::Bytes))),
            Peer::Node(to) => self.waking(to.worker, at).receive_on_link(at, to.conn, bytes),
        }
    }

    fn hang_up(&mut self, now: Nanos, peer: Peer) {
        self.transmit(now, peer, None);
    }

    /// Passes an accepted connection to the next shard, round-robin.
    fn assign(&mut self, now: Nanos, node: usize, client: Client, from: IpAddr) {
        let reserved = usize::from(self.first_shard(node).is_some_and(Machine::is_reserved_for_links));
        self.nodes[node].accepted += 1;
        let worker = self.workers_of(node).start + reserved + self.nodes[node].accepted % (self.plan.shards - reserved);
        let conn = self.workers[worker].reserve_socket();
        self.waking(worker, now).open(now, conn, Peer::Client(client), Input::Opened { conn, from });
        self.events.push_back((now, client, Event::Connected(Endpoint { worker, conn })));
    }

    fn perform(&mut self, now: Nanos, worker: usize, effect: Effect) {
        let (node, shard) = (worker / self.plan.shards, worker % self.plan.shards);
        match effect {
            Effect::Forward { peer, message } => {
                let input = Input::Peer { peer: ShardId(shard as u16), message };
                self.post(now, worker - shard + usize::from(peer.0), input);
            }
            Effect::Dial { dial, address, over } => self.dial(now, worker, dial, &address.host, over),
            Effect::Resolve { host } => {
                let addresses = host.parse().map(|address| vec![address]).map_err(|_| "unknown name".to_owned());
                self.post(now, worker, Input::Resolved { host, addresses });
            }
            Effect::Store(change) => {
                if let Some((at, confirmation)) = self.nodes[node].disk.apply(now, change) {
                    self.post(at, worker, confirmation);
                }
            }
            Effect::Log(event) if !matches!(event.level(), Level::Debug | Level::Info) => {
                *self.warnings.entry(event.name()).or_default() += 1;
            }
            Effect::Fail { why } => self.failure = Some(format!("node {node} has failed: {why}")),
            Effect::StopListening => self.nodes[node].is_listening = false,
            Effect::Stop => self.nodes[node].stopped_shards += 1,
            _ => {}
        }
    }

    fn dial(&mut self, now: Nanos, worker: usize, dial: DialId, host: &str, over: Over) {
        let is_target = |node: &usize| self.is_running(*node) && host.parse() == Ok(settings::address(*node).ip());
        let Some(target) = (0..self.nodes.len()).find(is_target).filter(|_| over == Over::Link) else {
            let why = "connection refused".to_owned();
            return self.post(now + 2 * LATENCY, worker, Input::DialFailed { dial, why });
        };
        let [near, far] = [worker, self.workers_of(target).start]
            .map(|worker| Endpoint { worker, conn: self.workers[worker].reserve_socket() });
        for (end, other, dial) in [(near, far, Some(dial)), (far, near, None)] {
            let input = Input::Linked { conn: end.conn, from: settings::address(self.node_of(other)), dial };
            self.waking(end.worker, now).open(now, end.conn, Peer::Node(other), input);
        }
    }
}
