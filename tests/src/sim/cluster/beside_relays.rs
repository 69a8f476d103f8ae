//! A cluster and relays on one engine, as the [`Servers`] of a stage. The cluster's nodes have the first numbers.

use wrs_core::access::Reload;

use super::servers::plan_nodes;
use super::world::World;
use crate::sim::shared::redis::Engine;
use crate::sim::shared::server::Server;
use crate::sim::shared::uplink::Uplink;
use crate::sim::stage::servers::{Endpoint, Failure, Servers, SlowEndpoint};
use crate::sim::stage::{Check, Relays};
use crate::sim::{MILLI, Random, SECOND};

/// The nodes have formed their cluster after this time.
const FORMING_TIME: u64 = 6 * SECOND;
/// The timers and packets of the engine's links are at most this late. Longer steps keep a webhook from catching up in time.
const STEP_MAX: u64 = 20 * MILLI;
/// It is added to the numbers of the relays' connections.
const FIRST_RELAY_CONNECTION: usize = usize::MAX / 2;

pub(crate) struct ClusterAndRelays {
    cluster: World,
    relays: Relays,
    /// The link from each running node to the engine.
    uplinks: Vec<Option<Uplink>>,
    engine_setting: String,
}

impl ClusterAndRelays {
    /// Starts nodes with these settings and the relays' engine.
    pub(crate) fn start(
        nodes: usize,
        mut settings: Vec<String>,
        mut relays: Relays,
        seed: u64,
    ) -> Result<Self, String> {
        let engine_setting = format!("WRS_ENGINE={}", relays.engine().urls());
        settings.push(engine_setting.clone());
        let mut cluster = World::with_plan(plan_nodes(nodes, &settings, seed)?, &Random::new(seed));
        cluster.state.calls = Some(Vec::new());
        cluster.run_until_input(relays.now())?;
        let mut servers =
            ClusterAndRelays { cluster, relays, uplinks: (0..nodes).map(|_| None).collect(), engine_setting };
        servers.heal();
        let formed = servers.now() + FORMING_TIME;
        while servers.now() < formed {
            servers.run_until_input(formed)?;
        }
        Ok(servers)
    }

    /// Its failures do not affect the links to the engine.
    pub(super) fn cluster(&mut self) -> &mut dyn Servers {
        &mut self.cluster
    }

    pub(super) fn engine(&mut self) -> &mut Engine {
        self.relays.engine()
    }

    /// Gives a node a healthy link to the engine, which is a new one if the node has exited.
    fn repair_uplink(&mut self, slot: usize) {
        // A new process must not inherit the link of one that has just exited.
        self.run_uplink(slot);
        let state = &mut self.cluster.state;
        let uplink = self.uplinks[slot].get_or_insert_with(|| {
            let started = state.local_time(slot).as_nanos() / MILLI;
            Uplink::start_at(
                started,
                &[&self.engine_setting],
                state.plan.shards[slot],
                Random::new(state.random.bits()),
            )
        });
        *uplink.faults() = self.relays.healthy_network();
    }

    /// The part that a server belongs to, and its number there.
    fn part_of_server(&mut self, server: usize) -> (&mut dyn Servers, usize) {
        match server.checked_sub(self.cluster.count()) {
            Some(relay) => (&mut self.relays, relay),
            None => (&mut self.cluster, server),
        }
    }

    fn part_of_connection(&mut self, connection: usize) -> (&mut dyn Servers, usize) {
        match connection.checked_sub(FIRST_RELAY_CONNECTION) {
            Some(connection) => (&mut self.relays, connection),
            None => (&mut self.cluster, connection),
        }
    }

    /// Does for a node's link what its host does. Returns whether anything has happened.
    fn run_uplink(&mut self, slot: usize) -> bool {
        let state = &mut self.cluster.state;
        let engine = self.relays.engine();
        let Some(uplink) = &mut self.uplinks[slot] else { return false };
        uplink.set_time(state.local_time(slot).as_nanos() / MILLI);
        let is_up = state.is_up(slot);
        let node = &mut state.nodes[slot];
        if is_up && node.paused_until.is_some() && node.engine_requests.is_empty() {
            return uplink.serve(engine);
        }
        if is_up && node.engine_requests.is_empty() && uplink.is_idle(engine) {
            return false;
        }
        let is_busy = uplink.exchange(&mut node.engine_requests, engine);
        if !is_up {
            uplink.break_all(engine);
            self.uplinks[slot] = None;
            return true;
        }
        for event in uplink.link.take_log(state.local_time(slot)) {
            state.print_trace(|| format!("node {slot}: {}", event.text(4)));
        }
        for (shard, message) in uplink.link.take_messages() {
            let shard = usize::from(shard.0);
            state.nodes[slot].workers[shard].peer_queues[shard].push_back(message);
            state.wake(slot, shard);
        }
        is_busy
    }

    /// Runs the relays, the links and the engine until nothing more happens at the present time. Returns the relays' connections with input.
    fn settle(&mut self) -> Vec<usize> {
        let mut ready = Vec::new();
        loop {
            // The marker `CALLS` is the largest number, so the saturating addition leaves it unchanged.
            ready.extend(self.relays.settle().into_iter().map(|number| number.saturating_add(FIRST_RELAY_CONNECTION)));
            let mut is_busy = false;
            for slot in 0..self.cluster.count() {
                is_busy |= self.run_uplink(slot);
            }
            if !is_busy {
                return ready;
            }
        }
    }
}

impl Servers for ClusterAndRelays {
    fn count(&self) -> usize {
        self.cluster.count() + self.relays.count()
    }

    fn now(&self) -> u64 {
        self.cluster.now()
    }

    fn run_until_input(&mut self, time: u64) -> Result<Vec<usize>, String> {
        let ready = self.settle();
        if !ready.is_empty() {
            return Ok(ready);
        }
        let thaws = self.cluster.state.nodes.iter().map(|node| node.paused_until).chain([self.relays.frozen_until()]);
        let next = thaws.min().flatten().unwrap_or(0).max(self.now() + STEP_MAX);
        let ready = self.cluster.run_until_input(time.min(next))?;
        let millis = (self.now() - self.relays.now()) / MILLI;
        if millis > 0 {
            self.relays.advance(millis);
        }
        Ok(ready)
    }

    fn connect(&mut self, server: usize) -> Option<usize> {
        let first = if server < self.cluster.count() { 0 } else { FIRST_RELAY_CONNECTION };
        let (part, server) = self.part_of_server(server);
        Some(first + part.connect(server)?)
    }

    fn send(&mut self, connection: usize, bytes: Vec<u8>) {
        let (part, connection) = self.part_of_connection(connection);
        part.send(connection, bytes);
    }

    fn receive(&mut self, connection: usize) -> Option<Vec<u8>> {
        let (part, connection) = self.part_of_connection(connection);
        part.receive(connection)
    }

    fn disconnect(&mut self, connection: usize) {
        let (part, connection) = self.part_of_connection(connection);
        part.disconnect(connection);
    }

    fn serve_calls(&mut self, endpoint: &mut Endpoint) {
        self.cluster.serve_calls(endpoint);
        self.relays.serve_calls(endpoint);
    }

    fn serve_calls_later(&mut self, endpoint: &mut SlowEndpoint) -> Check {
        self.cluster.serve_calls_later(endpoint)?;
        self.relays.serve_calls_later(endpoint)
    }

    fn reload(&mut self, server: usize, reload: &Reload) {
        let (part, server) = self.part_of_server(server);
        part.reload(server, reload);
    }

    fn fail(&mut self, server: usize, failure: Failure, span: u64) {
        if matches!(failure, Failure::PauseReplication | Failure::Failover) {
            return self.relays.fail(0, failure, span);
        }
        // Half of a node's network failures also affect its link to the engine.
        if let Some(Some(uplink)) = self.uplinks.get_mut(server)
            && self.cluster.state.random.coin()
        {
            match failure {
                Failure::Isolate => uplink.faults().is_stalled = true,
                Failure::Partition => uplink.faults().is_cut_off = true,
                Failure::BreakLink => uplink.break_one(self.relays.engine()),
                _ => {}
            }
        }
        let (part, server) = self.part_of_server(server);
        part.fail(server, failure, span);
    }

    fn has_exited(&self, server: usize) -> bool {
        match server.checked_sub(self.cluster.count()) {
            Some(relay) => self.relays.has_exited(relay),
            None => self.cluster.has_exited(server),
        }
    }

    fn restart(&mut self, server: usize) {
        if server < self.cluster.count() && self.has_exited(server) {
            self.repair_uplink(server);
        }
        let (part, server) = self.part_of_server(server);
        part.restart(server);
    }

    fn heal(&mut self) {
        (0..self.cluster.count()).for_each(|slot| self.repair_uplink(slot));
        Servers::heal(&mut self.cluster);
        self.relays.heal();
    }
}
