//! The event loop of one shard. An iteration has the order and the limits of that in `runtime-smol`.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;

use bytes::Bytes;
use wrs_core::action::{Actions, Effect};
use wrs_core::host::Machine;
use wrs_core::id::ConnId;
use wrs_core::input::Input;
use wrs_core::shard::Shard;
use wrs_core::time::Time;

use super::sockets::{Client, Peer, Sockets};
use crate::counting::Tally;
use crate::million::meter::Meter;
use crate::million::queue::Queue;
use crate::million::time::{MILLISECOND, NEVER, Nanos, SECOND, wall_clock};
use crate::million::{Charges, Plan, Usage};

const MESSAGES_PER_ITERATION: usize = 4_096;
const READS_PER_ITERATION: usize = 1_024;
const READS_PER_LINK: usize = 16;
const ACCEPTS_PER_ITERATION: usize = 64;
const WRITES_PER_ITERATION: usize = 6_144;
/// The time that an iteration spends on the first input of new connections. Before its TLS handshake, the backend's looks like any other.
const NEWCOMER_TIME: Nanos = 2 * MILLISECOND;
const NEWCOMER_TIME_MAX: Nanos = 16 * MILLISECOND;

/// What a client's socket can report.
pub(crate) enum Arrival {
    Bytes(Vec<u8>),
    /// The client has shut down its sending side.
    Ended,
    Reset,
}

/// A result of an iteration. It takes effect when the iteration ends.
pub(crate) enum Output {
    Bytes(Peer, Bytes),
    /// The shard has shut down its sending side.
    Finished(Peer, ConnId),
    Closed(Peer),
    Accepted(Client, IpAddr),
    /// An effect that concerns no socket.
    Effect(Effect),
}

/// The input that has not been read from a link, with the times of its arrival. `None` is the end of the link.
type LinkInput = VecDeque<(Nanos, Option<Bytes>)>;

/// The state that ends with a node's process.
struct Process {
    shard: Shard,
    read_buffer: usize,
    inbox: Queue<Input<'static>>,
    arrivals: Queue<(ConnId, Arrival)>,
    links: BTreeMap<ConnId, LinkInput>,
    backlog: Queue<(Client, IpAddr)>,
    newcomers: VecDeque<(ConnId, Vec<u8>)>,
    /// What has arrived on the sockets that still wait in the inbox.
    unreported: BTreeMap<ConnId, Vec<Arrival>>,
    /// What has arrived on the sockets that the shard does not read.
    paused: BTreeMap<ConnId, Vec<Arrival>>,
    /// The second in which the shard was last told the wall clock.
    clock_second: Option<u64>,
}

impl Process {
    /// Makes held input readable. It precedes everything that has arrived on its socket since.
    fn release(&mut self, now: Nanos, conn: ConnId, held: Option<Vec<Arrival>>) {
        let at = now.min(self.arrivals.next_at().saturating_sub(1));
        held.into_iter().flatten().for_each(|arrival| self.arrivals.push(at, (conn, arrival)));
    }
}

pub(crate) struct Worker {
    process: Option<Process>,
    sockets: Sockets,
    actions: Actions,
    meter: Meter,
    charges: Charges,
    busy_until: Nanos,
    usage: Usage,
}

impl Worker {
    pub(crate) fn new(plan: &Plan) -> Self {
        Worker {
            process: None,
            sockets: Sockets::default(),
            actions: Actions::new(),
            meter: Meter::new(plan.clock),
            charges: plan.charges,
            busy_until: 0,
            usage: Usage::default(),
        }
    }

    pub(crate) fn start(&mut self, now: Nanos, read_buffer: usize, create: impl FnOnce() -> Shard) {
        let (cost, shard) = self.meter.measure(create);
        self.usage.cpu += cost;
        self.busy_until = now + cost;
        self.process = Some(Process {
            shard,
            read_buffer,
            inbox: Queue::default(),
            arrivals: Queue::default(),
            links: BTreeMap::new(),
            backlog: Queue::default(),
            newcomers: VecDeque::new(),
            unreported: BTreeMap::new(),
            paused: BTreeMap::new(),
            clock_second: None,
        });
    }

    /// Ends the process, and returns the peers of its connections.
    pub(crate) fn kill(&mut self) -> Vec<Peer> {
        let mut peers = self.sockets.close_all();
        if let Some(mut process) = self.process.take() {
            peers.extend(std::iter::from_fn(|| process.backlog.pop(NEVER)).map(|(client, _)| Peer::Client(client)));
        }
        peers
    }

    pub(crate) fn shard(&self) -> Option<&Shard> {
        self.process.as_ref().map(|process| &process.shard)
    }

    pub(crate) fn busy_until(&self) -> Nanos {
        self.busy_until
    }

    pub(crate) fn take_usage(&mut self) -> Usage {
        std::mem::take(&mut self.usage)
    }

    pub(crate) fn reserve_socket(&mut self) -> ConnId {
        self.sockets.reserve()
    }

    /// Opens a reserved socket, and reports it to the shard with `input`.
    pub(crate) fn open(&mut self, at: Nanos, conn: ConnId, peer: Peer, input: Input<'static>) {
        let Some(process) = &mut self.process else { return };
        self.sockets.open(conn, peer);
        match peer {
            Peer::Client(_) => {
                process.unreported.insert(conn, Vec::new());
                process.inbox.push(at, input);
            }
            Peer::Node(_) => {
                process.links.insert(conn, LinkInput::new());
                // The report overtakes the inbox, because the shard must know a link before its first bytes.
                process.inbox.push(at.min(process.inbox.next_at().saturating_sub(1)), input);
            }
        }
    }

    pub(crate) fn post(&mut self, at: Nanos, input: Input<'static>) {
        if let Some(process) = &mut self.process {
            process.inbox.push(at, input);
        }
    }

    pub(crate) fn connect(&mut self, at: Nanos, client: Client, from: IpAddr) {
        if let Some(process) = &mut self.process {
            process.backlog.push(at, (client, from));
        }
    }

    pub(crate) fn receive(&mut self, at: Nanos, conn: ConnId, arrival: Arrival) {
        if let Some(process) = &mut self.process {
            process.arrivals.push(at, (conn, arrival));
        }
    }

    /// Adds bytes to a link's input, or its end.
    pub(crate) fn receive_on_link(&mut self, at: Nanos, conn: ConnId, bytes: Option<Bytes>) {
        if let Some(input) = self.process.as_mut().and_then(|process| process.links.get_mut(&conn)) {
            input.push_back((at, bytes));
        }
    }

    /// The start of the next iteration.
    pub(crate) fn next_at(&self) -> Nanos {
        let Some(process) = &self.process else { return NEVER };
        if self.sockets.has_output() || !process.newcomers.is_empty() {
            return self.busy_until;
        }
        let links = process.links.values().filter_map(|input| Some(input.front()?.0));
        let queues = [process.inbox.next_at(), process.arrivals.next_at(), process.backlog.next_at()];
        let deadline = process.shard.deadline().map_or(NEVER, Time::as_nanos);
        links.chain(queues).fold(deadline, Nanos::min).max(self.busy_until)
    }

    /// Runs an iteration, and returns the time at which it ends.
    pub(crate) fn iterate(&mut self, now: Nanos, outputs: &mut Vec<Output>) -> Nanos {
        let Worker { process: Some(process), sockets, actions, meter, charges, .. } = self else { return now };
        let mut iteration =
            Iteration { now, process, sockets, actions, meter, charges, outputs, usage: Usage::default() };
        iteration.run();
        let mut usage = iteration.usage;
        // An iteration without any cost would stop the clock.
        usage.cpu = usage.cpu.max(1);
        (usage.longest_iteration, usage.counts.iterations) = (usage.cpu, 1);
        self.usage.add(&usage);
        self.busy_until = now + usage.cpu;
        self.busy_until
    }
}

struct Iteration<'a> {
    now: Nanos,
    process: &'a mut Process,
    sockets: &'a mut Sockets,
    actions: &'a mut Actions,
    meter: &'a mut Meter,
    charges: &'a Charges,
    outputs: &'a mut Vec<Output>,
    usage: Usage,
}

impl Iteration<'_> {
    fn run(&mut self) {
        let second = self.now / SECOND;
        if self.process.clock_second.replace(second) != Some(second) {
            self.handle(Input::Clock { since_epoch: wall_clock(self.now) });
        }
        self.read_inbox();
        for conn in self.process.links.keys().copied().collect::<Vec<_>>() {
            self.read_link(conn);
        }
        for _ in 0..READS_PER_ITERATION {
            let Some((conn, arrival)) = self.process.arrivals.pop(self.now) else { break };
            self.read_client(conn, arrival);
        }
        self.serve_newcomers();
        self.run_timers();
        self.write();
        for _ in 0..ACCEPTS_PER_ITERATION {
            let Some((client, from)) = self.process.backlog.pop(self.now) else { break };
            self.usage.cpu += self.charges.accept();
            self.outputs.push(Output::Accepted(client, from));
        }
    }

    fn read_inbox(&mut self) {
        self.usage.longest_inbox_wait = self.now.saturating_sub(self.process.inbox.next_at());
        for _ in 0..MESSAGES_PER_ITERATION {
            let Some(input) = self.process.inbox.pop(self.now) else { break };
            self.usage.counts.messages += u64::from(matches!(input, Input::Peer { .. }));
            if let Input::Opened { conn, .. } = input {
                let held = self.process.unreported.remove(&conn);
                self.process.release(self.now, conn, held);
            }
            self.handle(input);
        }
    }

    fn read_link(&mut self, conn: ConnId) {
        let (now, size) = (self.now, self.process.read_buffer);
        for _ in 0..READS_PER_LINK {
            let Some(input) = self.process.links.get_mut(&conn) else { return };
            let mut buffer = Vec::new();
            while let Some((_, Some(bytes))) = input.front_mut().filter(|(at, _)| *at <= now && buffer.len() < size) {
                buffer.extend_from_slice(&bytes.split_to(bytes.len().min(size - buffer.len())));
                if bytes.is_empty() {
                    input.pop_front();
                }
            }
            if buffer.is_empty() {
                if input.front().is_some_and(|(at, _)| *at <= now) {
                    self.close(conn);
                    self.handle(Input::Closed { conn });
                }
                return;
            }
            self.usage.cpu += self.charges.link_transfer(buffer.len());
            self.handle(Input::Received { conn, bytes: &mut buffer });
        }
    }

    fn read_client(&mut self, conn: ConnId, arrival: Arrival) {
        if let Some(held) = self.process.unreported.get_mut(&conn) {
            return held.push(arrival);
        }
        let Some(socket) = self.sockets.get(conn) else { return };
        let is_new = std::mem::take(&mut socket.is_new);
        match (arrival, self.process.paused.get_mut(&conn)) {
            (Arrival::Reset, _) => {
                self.close(conn);
                self.handle(Input::Closed { conn });
            }
            (arrival, Some(held)) => held.push(arrival),
            (Arrival::Ended, None) => self.handle(Input::Ended { conn }),
            (Arrival::Bytes(bytes), None) if is_new => self.process.newcomers.push_back((conn, bytes)),
            (Arrival::Bytes(bytes), None) => self.receive(conn, bytes, false),
        }
    }

    fn serve_newcomers(&mut self) {
        let end = self.usage.cpu + (self.usage.cpu / 4).clamp(NEWCOMER_TIME, NEWCOMER_TIME_MAX);
        while self.usage.cpu < end
            && let Some((conn, bytes)) = self.process.newcomers.pop_front()
        {
            if self.sockets.get(conn).is_some() {
                self.receive(conn, bytes, true);
            }
        }
    }

    fn receive(&mut self, conn: ConnId, mut bytes: Vec<u8>, is_first: bool) {
        self.usage.cpu +=
            self.charges.client_transfer(bytes.len()) + u64::from(is_first) * self.charges.new_connection();
        self.handle(Input::Received { conn, bytes: &mut bytes });
    }

    fn run_timers(&mut self) {
        let now = Time::from_nanos(self.now);
        if self.process.shard.deadline().is_none_or(|deadline| deadline > now) {
            return;
        }
        let mut due = Vec::new();
        self.call(|shard, _| shard.due(now, &mut due));
        for conn in due {
            if let Some(sent) = self.sockets.get(conn).map(|socket| socket.sent) {
                self.call(|shard, actions| shard.acknowledged(now, conn, sent, 0, actions));
            }
        }
        self.handle(Input::Timeout);
    }

    fn write(&mut self) {
        for conn in self.sockets.take_dirty(WRITES_PER_ITERATION) {
            let Some(socket) = self.sockets.get(conn) else { continue };
            let bytes = std::mem::take(&mut socket.unwritten);
            self.usage.cpu += match socket.peer {
                Peer::Client(_) => self.charges.client_transfer(bytes),
                Peer::Node(_) => {
                    self.usage.counts.link_bytes += bytes as u64;
                    self.charges.link_transfer(bytes)
                }
            };
            self.handle(Input::Flushed { conn, unsent: 0 });
        }
    }

    fn handle(&mut self, input: Input<'_>) {
        let now = Time::from_nanos(self.now);
        self.call(|shard, actions| shard.handle(now, input, actions));
    }

    /// Makes a measured call into the core.
    fn call(&mut self, call: impl FnOnce(&mut Shard, &mut Actions)) {
        let before = Tally::so_far();
        let (cost, ()) = self.meter.measure(|| call(&mut self.process.shard, self.actions));
        let allocated = Tally::so_far().since(before);
        self.usage.cpu += cost;
        self.usage.counts.calls += 1;
        self.usage.counts.allocations += allocated.allocations;
        self.usage.counts.allocated_bytes += allocated.bytes;
        if !self.actions.is_empty() {
            let mut actions = std::mem::take(self.actions);
            actions.drain_effects().for_each(|effect| self.apply(effect));
            *self.actions = actions;
        }
    }

    fn apply(&mut self, effect: Effect) {
        let output = match effect {
            Effect::Send { conn, bytes } => self.sockets.send(conn, bytes.len()).map(|peer| Output::Bytes(peer, bytes)),
            Effect::Finish { conn } => self.sockets.get(conn).map(|socket| Output::Finished(socket.peer, conn)),
            Effect::Close { conn } => self.close(conn).map(Output::Closed),
            Effect::Pause { conn } => {
                self.process.paused.entry(conn).or_default();
                None
            }
            Effect::Resume { conn } => {
                let held = self.process.paused.remove(&conn);
                self.process.release(self.now, conn, held);
                None
            }
            effect => Some(Output::Effect(effect)),
        };
        self.outputs.extend(output);
    }

    fn close(&mut self, conn: ConnId) -> Option<Peer> {
        self.process.links.remove(&conn);
        self.process.paused.remove(&conn);
        self.sockets.close(conn)
    }
}

#[cfg(test)]
mod tests {
    use wrs_core::boot::Boot;
    use wrs_core::config::Config;
    use wrs_core::id::ShardId;

    use super::*;

    #[test]
    fn a_request_waits_until_its_connection_has_passed_a_long_inbox() {
        let (mut worker, config) = (Worker::new(&Plan::new(1, 1)), Config { shards: 1, ..Config::default() });
        worker
            .start(0, config.read_buffer_bytes, || Shard::new(ShardId(0), Boot::new(config.into(), [0; 32], 80, None)));
        (0..MESSAGES_PER_ITERATION).for_each(|_| worker.post(1, Input::Timeout));
        let conn = worker.reserve_socket();
        worker.open(1, conn, Peer::Client(Client::Backend(1)), Input::Opened { conn, from: [127, 0, 0, 1].into() });
        worker.receive(2, conn, Arrival::Bytes(crate::backend::request("GET", "/missing", None, "")));

        let mut outputs = Vec::new();
        let end = worker.iterate(2, &mut outputs);
        worker.iterate(end, &mut outputs);
        assert!(
            outputs.iter().any(|output| matches!(output, Output::Bytes(_, bytes) if bytes.starts_with(b"HTTP/1.1 ")))
        );
    }
}
