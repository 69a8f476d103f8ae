//! The relays of [`crate::sim::shared`] as [`Servers`].

use std::collections::BTreeMap;

use wrs_core::access::Reload;

use super::Check;
use super::servers::{CALLS, Endpoint, Failure, Outcome, Servers, SlowEndpoint};
use crate::kit::node::{Call, Conn};
use crate::sim::shared::redis::{Engine, Kind};
use crate::sim::shared::relay::{Fleet, Relay};
use crate::sim::shared::uplink::Faults;
use crate::sim::{MILLI, Random};

/// The relays' timers and packets are at most this many milliseconds late.
const STEP_MAX: u64 = 50;

struct Server {
    /// The index of its latest process in the fleet.
    process: usize,
    is_alive: bool,
    frozen_until: Option<u64>,
}

struct Connection {
    process: usize,
    /// `None` until the relay has accepted it, which a frozen one does not do.
    conn: Option<Conn>,
    unsent: Vec<u8>,
    received: Vec<u8>,
    has_ended: bool,
}

pub(crate) struct Relays {
    fleet: Fleet<Engine>,
    settings: Vec<String>,
    /// The milliseconds that a packet takes to or from the engine.
    latency: u64,
    random: Random,
    servers: Vec<Server>,
    connections: BTreeMap<usize, Connection>,
    connections_opened: usize,
    /// The responses that are not yet due, each with its time and its process.
    responses: Vec<(u64, usize, Call, Outcome)>,
    /// Whether to report the next outgoing request.
    awaits_call: bool,
}

impl Relays {
    /// `settings` have the form `NAME=value`.
    pub(crate) fn start(count: usize, engine: Kind, latency: u64, settings: Vec<String>, random: Random) -> Self {
        let fleet = Fleet::new(Engine::new(engine));
        let (servers, connections, connections_opened, responses, awaits_call) = Default::default();
        let mut relays = Relays {
            fleet,
            settings,
            latency,
            random,
            servers,
            connections,
            connections_opened,
            responses,
            awaits_call,
        };
        relays.servers = (0..count).map(|_| relays.start_process()).collect();
        for _ in 0..40 {
            relays.fleet.settle();
            relays.fleet.advance(STEP_MAX);
        }
        relays
    }

    pub(crate) fn engine(&mut self) -> &mut Engine {
        &mut self.fleet.engine
    }

    pub(crate) fn healthy_network(&self) -> Faults {
        Faults { latency: self.latency, ..Faults::default() }
    }

    /// Runs until nothing more happens at the present time, and returns the connections with input.
    pub(crate) fn settle(&mut self) -> Vec<usize> {
        self.deliver_requests();
        self.deliver_responses();
        self.fleet.settle();
        let mut ready = self.collect_input();
        if self.awaits_call && self.fleet.relays.iter().any(|relay| relay.is_running() && !relay.node.calls.is_empty())
        {
            self.awaits_call = false;
            ready.push(CALLS);
        }
        ready
    }

    /// If all relays are frozen, when the first one continues. Nothing happens until then.
    pub(crate) fn frozen_until(&self) -> Option<u64> {
        self.servers.iter().map(|server| server.frozen_until).min().flatten()
    }

    pub(crate) fn advance(&mut self, millis: u64) {
        self.fleet.advance(millis);
        let now = self.now();
        for server in 0..self.count() {
            if self.servers[server].frozen_until.take_if(|until| *until <= now).is_some() {
                self.relay(server).resume();
            }
        }
    }

    fn start_process(&mut self) -> Server {
        let settings: Vec<_> = self.settings.iter().map(String::as_str).collect();
        let process = self.fleet.add(&settings, self.random.between(1, 2) as u16, Random::new(self.random.bits()));
        *self.fleet.relays[process].faults() = self.healthy_network();
        Server { process, is_alive: true, frozen_until: None }
    }

    fn relay(&mut self, server: usize) -> &mut Relay {
        &mut self.fleet.relays[self.servers[server].process]
    }

    /// Lets the running relays accept their connections, and read them.
    fn deliver_requests(&mut self) {
        for connection in self.connections.values_mut().filter(|connection| !connection.unsent.is_empty()) {
            let relay = &mut self.fleet.relays[connection.process];
            if relay.is_running() && !connection.has_ended {
                let conn = *connection.conn.get_or_insert_with(|| relay.node.open([192, 0, 2, 1].into(), false));
                relay.write(conn, &std::mem::take(&mut connection.unsent));
            }
        }
    }

    fn deliver_responses(&mut self) {
        let now = self.now();
        for (process, relay) in self.fleet.relays.iter_mut().enumerate().filter(|(_, relay)| relay.is_running()) {
            for (.., call, outcome) in self.responses.extract_if(.., |(time, to, ..)| *time <= now && *to == process) {
                relay.node.respond(&call, outcome);
            }
        }
    }

    fn collect_input(&mut self) -> Vec<usize> {
        let mut ready = Vec::new();
        for (number, connection) in self.connections.iter_mut().filter(|(_, connection)| !connection.has_ended) {
            let relay = &mut self.fleet.relays[connection.process];
            let bytes = connection.conn.map(|conn| relay.node.take_received(conn)).unwrap_or_default();
            connection.has_ended = relay.has_ended() || connection.conn.is_some_and(|conn| relay.node.has_ended(conn));
            if connection.has_ended || !bytes.is_empty() {
                connection.received.extend(bytes);
                ready.push(*number);
            }
        }
        ready
    }
}

impl Servers for Relays {
    fn count(&self) -> usize {
        self.servers.len()
    }

    fn now(&self) -> u64 {
        self.fleet.now() * MILLI
    }

    fn run_until_input(&mut self, time: u64) -> Result<Vec<usize>, String> {
        let ready = self.settle();
        if ready.is_empty() {
            let next = time.min(self.frozen_until().unwrap_or(self.now() + STEP_MAX * MILLI));
            self.advance(next.saturating_sub(self.now()).div_ceil(MILLI));
        }
        Ok(ready)
    }

    fn connect(&mut self, server: usize) -> Option<usize> {
        let Server { process, is_alive: true, .. } = self.servers[server] else { return None };
        if !self.fleet.relays[process].node.is_listening {
            return None;
        }
        self.connections_opened += 1;
        let connection = Connection { process, conn: None, unsent: Vec::new(), received: Vec::new(), has_ended: false };
        self.connections.insert(self.connections_opened, connection);
        Some(self.connections_opened)
    }

    fn send(&mut self, connection: usize, bytes: Vec<u8>) {
        self.connections.get_mut(&connection).unwrap().unsent.extend(bytes);
    }

    fn receive(&mut self, connection: usize) -> Option<Vec<u8>> {
        let Connection { received, has_ended, .. } = self.connections.get_mut(&connection)?;
        (!received.is_empty() || !*has_ended).then(|| std::mem::take(received))
    }

    fn disconnect(&mut self, connection: usize) {
        if let Some(Connection { process, conn: Some(conn), has_ended: false, .. }) =
            self.connections.remove(&connection)
        {
            self.fleet.relays[process].disconnect(conn);
        }
    }

    fn serve_calls(&mut self, endpoint: &mut Endpoint) {
        for relay in self.fleet.relays.iter_mut().filter(|relay| relay.is_running()) {
            for call in std::mem::take(&mut relay.node.calls) {
                relay.node.respond(&call, endpoint(&call.request));
            }
        }
    }

    fn serve_calls_later(&mut self, endpoint: &mut SlowEndpoint) -> Check {
        self.awaits_call = true;
        for (process, relay) in self.fleet.relays.iter_mut().enumerate().filter(|(_, relay)| relay.is_running()) {
            for call in std::mem::take(&mut relay.node.calls) {
                let (time, outcome) = endpoint(&call.request)?;
                self.responses.push((time, process, call, outcome));
            }
        }
        Ok(())
    }

    fn script_reply_bytes(&self) -> Option<usize> {
        Some(self.fleet.engine.script_reply_bytes)
    }

    fn reload(&mut self, server: usize, reload: &Reload) {
        self.relay(server).node.reload(reload);
    }

    fn fail(&mut self, server: usize, failure: Failure, span: u64) {
        let until = self.now() + span;
        let server = &mut self.servers[server];
        let Fleet { engine, relays, .. } = &mut self.fleet;
        let relay = &mut relays[server.process];
        match failure {
            Failure::Fill => engine.is_full = true,
            Failure::PauseReplication => (0..engine.primaries()).for_each(|primary| engine.pause_replication(primary)),
            Failure::Failover => {
                (0..engine.primaries()).for_each(|primary| engine.fail_over(primary, self.random.coin()))
            }
            _ if !relay.is_running() || !server.is_alive || !relay.node.is_listening => {}
            Failure::Kill => {
                server.is_alive = false;
                relay.kill(engine);
            }
            Failure::Stop => relay.stop(),
            Failure::Freeze => {
                server.frozen_until = Some(until);
                relay.stall();
            }
            Failure::Isolate if self.random.coin() => relay.faults().is_cut_off = true,
            Failure::Isolate => relay.faults().is_stalled = true,
            Failure::BreakLink => relay.break_connection(engine),
            Failure::Partition | Failure::HangShard | Failure::HangSibling | Failure::HangStorage => {
                panic!("relays have no {failure:?}")
            }
        }
    }

    fn has_exited(&self, server: usize) -> bool {
        self.fleet.relays[self.servers[server].process].has_ended()
    }

    fn restart(&mut self, server: usize) {
        if self.has_exited(server) {
            self.servers[server] = self.start_process();
        }
    }

    fn heal(&mut self) {
        let engine = &mut self.fleet.engine;
        engine.is_full = false;
        (0..engine.primaries()).for_each(|primary| engine.resume_replication(primary));
        for server in 0..self.count() {
            *self.relay(server).faults() = self.healthy_network();
            self.restart(server);
        }
    }
}
