//! A relay's process: a node in memory with its link. It can be stopped, killed and stalled.

use std::time::Duration;

use wrs_core::host::PeerMessage;
use wrs_core::id::ShardId;
use wrs_core::shared::Request;
use wrs_core::time::Time;

use super::server::Server;
use super::trace::{self, trace};
use super::uplink::{Faults, Uplink};
use crate::kit::node::{Conn, EngineHost, Identity, Node, START};
use crate::sim::random::Random;

/// How long a host waits for the link's writes after the shards have stopped, in milliseconds.
const STOP_TIMEOUT: u64 = 2_000;
/// With [`Fleet::has_small_limits`], the sources of a feed must be in slots that are multiples of this.
pub const SLOT_STRIDE: u16 = 1_024;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Running,
    /// The node's clock stands at this time.
    Stalled(u64),
    /// The shards have stopped at this time, and only the link runs.
    Flushing(u64),
    Ended,
}

pub struct Relay {
    pub node: Node,
    uplink: Uplink,
    shards: usize,
    state: State,
    /// The milliseconds since its start.
    age: u64,
    /// What clients have written during a stall. `None` ends the connection.
    unread: Vec<(Conn, Option<Vec<u8>>)>,
}

impl Relay {
    /// Starts a relay `started` milliseconds after [`START`]. The settings must include `WRS_ENGINE`.
    fn start(settings: &[&str], shards: u16, started: u64, list_chunk: Option<usize>, mut random: Random) -> Self {
        let key = [0; 32].map(|_| random.bits() as u8);
        let mut node =
            Node::start_as(settings, Identity { shards, key, started: Duration::from_millis(started) }, |config| {
                config.list_chunk = list_chunk.unwrap_or(config.list_chunk)
            });
        node.responds_to_pings = true;
        let uplink = Uplink::new(settings, shards, random);
        Relay { node, uplink, shards: shards.into(), state: State::Running, age: 0, unread: Vec::new() }
    }

    /// Makes the link's pages and batches tiny.
    #[must_use]
    pub fn with_small_limits(mut self) -> Self {
        self.uplink.link = self.uplink.link.with_small_limits();
        self
    }

    pub fn faults(&mut self) -> &mut Faults {
        self.uplink.faults()
    }

    pub fn has_delayed_packets(&self) -> bool {
        self.uplink.has_delayed_packets()
    }

    pub fn is_running(&self) -> bool {
        self.state == State::Running
    }

    pub fn has_ended(&self) -> bool {
        self.state == State::Ended
    }

    /// Sends a client's bytes.
    pub fn write(&mut self, conn: Conn, bytes: &[u8]) {
        match self.state {
            State::Running => self.node.write(conn, bytes),
            _ => self.unread.push((conn, Some(bytes.to_vec()))),
        }
    }

    /// Breaks a client's connection.
    pub fn disconnect(&mut self, conn: Conn) {
        match self.state {
            State::Running => self.node.disconnect(conn),
            _ => self.unread.push((conn, None)),
        }
    }

    /// Breaks one of the link's connections.
    pub fn break_connection(&mut self, server: &mut dyn Server) {
        self.uplink.break_one(server);
    }

    /// `SIGTERM`.
    pub fn stop(&mut self) {
        assert!(self.is_running());
        self.node.drain();
    }

    /// `SIGKILL`.
    pub fn kill(&mut self, server: &mut dyn Server) {
        self.uplink.break_all(server);
        self.state = State::Ended;
    }

    /// `SIGSTOP`.
    pub fn stall(&mut self) {
        assert!(self.is_running());
        self.state = State::Stalled(self.age);
    }

    /// `SIGCONT`.
    pub fn resume(&mut self) {
        let State::Stalled(since) = self.state else { return };
        self.state = State::Running;
        self.node.advance(Duration::from_millis(self.age - since));
        for (conn, bytes) in std::mem::take(&mut self.unread) {
            match bytes {
                Some(bytes) => self.node.write(conn, &bytes),
                None => self.node.disconnect(conn),
            }
        }
    }

    pub fn advance(&mut self, millis: u64) {
        self.age += millis;
        self.uplink.set_time(self.age);
        if self.is_running() {
            self.node.advance(Duration::from_millis(millis));
        }
    }

    /// Does what a host does, and lets the engine run the calls that have arrived. Returns whether anything has happened.
    pub fn exchange(&mut self, server: &mut dyn Server) -> bool {
        if self.is_running()
            && self.node.stopped == 0
            && self.node.engine_requests.is_empty()
            && self.uplink.is_idle(server)
        {
            return false;
        }
        match self.state {
            State::Ended => return false,
            State::Stalled(_) => return self.uplink.serve(server),
            State::Running if self.node.stopped == self.shards => self.state = State::Flushing(self.age),
            State::Running | State::Flushing(_) => {}
        }
        let mut is_busy = self.uplink.exchange(&mut self.node.engine_requests, server);
        if matches!(self.state, State::Flushing(_)) {
            let now = self.uplink.now();
            self.uplink.link.stop(now);
            is_busy |= self.uplink.exchange(&mut Vec::new(), server);
        }
        let now = self.uplink.now();
        for event in self.uplink.link.take_log(now) {
            self.node.log.push(event.name());
            self.node.lines.push(event.text(4).to_string());
        }
        let messages = self.uplink.link.take_messages();
        if let State::Flushing(since) = self.state {
            if !self.uplink.link.has_writes() || self.age - since >= STOP_TIMEOUT {
                self.kill(server);
            }
            return is_busy;
        }
        for (shard, message) in messages {
            self.node.send_to_shard(shard, message);
            is_busy = true;
        }
        is_busy
    }
}

/// Relays on one engine, with a common clock.
pub struct Fleet<S> {
    pub engine: S,
    pub relays: Vec<Relay>,
    /// Whether the pages, batches and steps of new relays have only a few items.
    pub has_small_limits: bool,
    /// The milliseconds since [`START`].
    now: u64,
}

impl<S: Server> Fleet<S> {
    pub fn new(mut engine: S) -> Self {
        engine.set_time(START * 1_000);
        Fleet { engine, relays: Vec::new(), has_small_limits: false, now: 0 }
    }

    pub fn now(&self) -> u64 {
        self.now
    }

    /// Starts a relay with these settings and `WRS_ENGINE`, and returns its index.
    pub fn add(&mut self, settings: &[&str], shards: u16, random: Random) -> usize {
        let engine = format!("WRS_ENGINE={}", self.engine.urls());
        let list_chunk = self.has_small_limits.then_some(2);
        let mut relay = Relay::start(&[settings, &[&engine]].concat(), shards, self.now, list_chunk, random);
        if self.has_small_limits {
            relay.uplink.link = relay.uplink.link.with_small_limits().with_slot_stride(SLOT_STRIDE);
        }
        self.relays.push(relay);
        self.relays.len() - 1
    }

    /// Moves the clocks forward, and runs the nodes' timers.
    pub fn advance(&mut self, millis: u64) {
        self.now += millis;
        trace!("@ {} ms", self.now);
        self.engine.set_time(START * 1_000 + self.now);
        for relay in &mut self.relays {
            relay.advance(millis);
        }
    }

    /// Runs until nothing more happens at the present time.
    pub fn settle(&mut self) {
        for _ in 0..10_000 {
            let mut is_busy = false;
            for (index, relay) in self.relays.iter_mut().enumerate() {
                let has_worked = relay.exchange(&mut self.engine);
                if *trace::IS_ON && (has_worked || !relay.node.lines.is_empty()) {
                    trace!("^ relay {index} {:?}", std::mem::take(&mut relay.node.lines));
                }
                is_busy |= has_worked;
            }
            if !is_busy {
                return;
            }
        }
        panic!("the link and the engine never become idle");
    }
}

/// An engine of its own for one node, on a network without faults.
struct OwnEngine<S>(Uplink, S);

/// Starts a node whose shared channels are in an engine that responds at once.
pub fn start_with_engine(settings: &[&str], server: impl Server + 'static) -> Node {
    let engine = format!("WRS_ENGINE={}", server.urls());
    let Relay { mut node, uplink, .. } = Relay::start(&[settings, &[&engine]].concat(), 2, 0, None, Random::new(0));
    node.engine = Some(Box::new(OwnEngine(uplink, server)));
    node.responds_to_pings = false;
    node.advance(Duration::ZERO);
    node
}

impl<S: Server> EngineHost for OwnEngine<S> {
    fn run(&mut self, now: Time, mut requests: Vec<Request>) -> Vec<(ShardId, PeerMessage)> {
        let (OwnEngine(uplink, server), millis) = (self, now.since(Time::ZERO).as_millis() as u64);
        uplink.set_time(millis);
        server.set_time(START * 1_000 + millis);
        while uplink.exchange(&mut requests, server) {}
        uplink.link.take_messages()
    }
}
