//! A node or a cluster as the [`Servers`] of a stage.

use std::time::Duration;

use wrs_core::access::Reload;
use wrs_core::config::Config;
use wrs_core::host::{Machine, perform};
use wrs_core::input::Input;
use wrs_core::unstable::batch::OWN_CLIENT;

use super::clients::WINDOW_PROMPT;
use super::data_directory::DiskHealth;
use super::driven::{self, Call};
use super::flow::ReadSpeed;
use super::net::End;
use super::plan::{Aim, Plan, pick};
use super::state::{Event, SimHost};
use super::world::World;
use crate::sim::stage::servers::{CALLS, Endpoint, Failure, Servers, SlowEndpoint};
use crate::sim::stage::{Check, Stage};
use crate::sim::{MICRO, MILLI, Partition, Random};

/// Starts nodes with the default timings, on links and disks that take time. `settings` have the form `NAME=value`.
pub(crate) fn start_nodes(count: usize, settings: &[String], seed: u64) -> Result<World, String> {
    driven::form(plan_nodes(count, settings, seed)?)
}

pub(super) fn plan_nodes(count: usize, settings: &[String], seed: u64) -> Result<Plan, String> {
    let root = Random::new(seed);
    let random = &mut root.branch(8);
    let aim = Aim { lag_us: pick(random, &[0, 500, 4_000]), ..Aim::default() };
    let drawn = Plan::of(seed, aim, &mut root.branch(1));
    let Config { startup_delay_max, list_chunk, snapshot_length, .. } = drawn.config;
    let plan = driven::plan(drawn, count, settings)?;
    let plan = Plan {
        shards: (0..count).map(|_| pick(random, &[1, 1, 2, 2, 3])).collect(),
        config: Config { startup_delay_max, list_chunk, snapshot_length, ..plan.config },
        ..plan
    };
    wrs_storage::steps::set_small(false);
    Ok(plan)
}

/// Starts nodes with the default limits, whose packets to each other take `latency`. `protocol` is the version of their peer protocol.
pub(crate) fn start_distant_nodes(
    count: usize,
    settings: &[String],
    latency: u64,
    protocol: u8,
    seed: u64,
) -> Check<World> {
    let root = Random::new(seed);
    let random = &mut root.branch(7);
    let plan = driven::plan(Plan::of(seed, Aim::default(), &mut root.branch(1)), count, settings)?;
    driven::form(Plan {
        shards: (0..count).map(|_| random.between(1, 2) as u16).collect(),
        delay: (latency + 100 * MICRO, 100 * MICRO),
        config: Config { protocol, ..plan.config },
        ..plan
    })
}

/// Starts three or four nodes with drifting clocks, and with the small buffers, windows and timeouts of a random plan.
/// Of the `settings`, only the options and the API token apply.
pub(super) fn start_with_small_limits(seed: u64, settings: &[String], has_disks: bool) -> Check<Stage> {
    let root = Random::new(seed);
    let random = &mut root.branch(7);
    let aim = Aim { lag_us: pick(random, &[0, 0, 4_000]), ..Aim::default() };
    let (drawn, nodes) = (Plan::of(seed, aim, &mut root.branch(1)), pick(random, &[3, 3, 4]));
    let plan = driven::plan(drawn.clone(), nodes, settings)?;
    let (auth, snapshot_length) = (plan.config.auth.clone(), pick(random, &[4, 20]));
    let plan = Plan {
        shards: (0..nodes).map(|_| pick(random, &[1, 2, 3])).collect(),
        drift_ppm: (0..nodes).map(|_| random.below(20_001) as i32 - 10_000).collect(),
        memory: !has_disks,
        link_window: drawn.link_window,
        config: Config { auth, snapshot_length, channels_max: 1_000, ..drawn.config },
        ..plan
    };
    wrs_storage::steps::set_small(false);
    let world = driven::form(plan).map_err(|reason| format!("seed {seed}: {reason}"))?;
    Ok(Stage::new(Box::new(world), root.branch(11)))
}

impl World {
    fn is_client_open(&self, client: usize) -> bool {
        let ends = &self.state.connections[self.state.model.clients[client].conn_index].ends;
        matches!(ends[0], End::Client(_))
    }

    /// The other nodes may not notice a power cut. The clients do, as they would behind a load balancer.
    fn kill_and_notify_clients(&mut self, slot: usize) {
        for client in self.state.recorded.keys().copied().collect::<Vec<_>>() {
            let client = &self.state.model.clients[client];
            if client.slot == slot {
                self.state.close_end(client.conn_index, 1, false);
            }
        }
        let is_power_cut = self.state.random.coin();
        self.stop(slot, is_power_cut, is_power_cut);
    }
}

impl Servers for World {
    fn count(&self) -> usize {
        self.state.plan.slots
    }

    fn now(&self) -> u64 {
        self.state.now()
    }

    fn run_until_input(&mut self, time: u64) -> Result<Vec<usize>, String> {
        while self.now() < time && self.readable_clients.is_empty() && !self.has_violation() {
            if self.state.agenda.next_at().is_none_or(|at| at > time) {
                self.state.agenda.at(time, Event::Idle);
            }
            self.step();
            if self.awaits_call && self.state.calls.as_ref().is_some_and(|calls| !calls.is_empty()) {
                self.awaits_call = false;
                self.readable_clients.insert(CALLS);
            }
            // The caller hosts the links to the engine.
            if self.state.nodes.iter().any(|node| !node.engine_requests.is_empty()) {
                break;
            }
        }
        let ready = std::mem::take(&mut self.readable_clients).into_iter().collect();
        self.state.model.violation.clone().map_or(Ok(ready), Err)
    }

    fn connect_as_forwarder(&mut self, server: usize) -> Option<usize> {
        let client = self.connect_from(OWN_CLIENT, server, 0, ReadSpeed::Prompt, WINDOW_PROMPT)?;
        self.state.recorded.insert(client, Vec::new());
        Some(client)
    }

    fn connect(&mut self, server: usize) -> Option<usize> {
        let shard = self.state.random.below(self.state.plan.shards[server].into()) as usize;
        let client = self.connect_at(server, shard, true)?;
        self.state.recorded.insert(client, Vec::new());
        Some(client)
    }

    fn send(&mut self, connection: usize, bytes: Vec<u8>) {
        if self.is_client_open(connection) {
            self.state.client_sends(connection, bytes);
        }
    }

    fn receive(&mut self, connection: usize) -> Option<Vec<u8>> {
        let bytes = std::mem::take(self.state.recorded.get_mut(&connection)?);
        (!bytes.is_empty() || self.is_client_open(connection)).then_some(bytes)
    }

    fn disconnect(&mut self, connection: usize) {
        if self.is_client_open(connection) {
            self.state.disconnect(connection);
        }
    }

    fn serve_calls(&mut self, endpoint: &mut Endpoint) {
        for Call { slot, pid, shard, id, request } in self.state.calls.replace(Vec::new()).unwrap_or_default() {
            let delay = self.state.random.below(50 * MILLI);
            let outcome = endpoint(&request);
            self.state.agenda.after(delay, Event::UrlResponse { slot, pid, shard, call: id, outcome });
        }
    }

    fn serve_calls_later(&mut self, endpoint: &mut SlowEndpoint) -> Check {
        self.awaits_call = true;
        for Call { slot, pid, shard, id, request } in self.state.calls.replace(Vec::new()).unwrap_or_default() {
            let (time, outcome) = endpoint(&request)?;
            self.state.agenda.at(time, Event::UrlResponse { slot, pid, shard, call: id, outcome });
        }
        Ok(())
    }

    fn reload(&mut self, slot: usize, reload: &Reload) {
        for shard in 0..self.processes[slot].len() {
            self.processes[slot][shard].reload(self.state.local_time(slot), reload.clone(), &mut self.actions);
            perform(&mut self.actions, &mut SimHost { slot, shard, state: &mut self.state });
            self.state.wake(slot, shard);
        }
    }

    fn fail(&mut self, slot: usize, failure: Failure, span: u64) {
        let until = self.now() + span;
        match failure {
            _ if self.has_exited(slot) => {}
            Failure::Kill => self.kill_and_notify_clients(slot),
            Failure::Stop => self.send_sigterm(slot),
            Failure::Freeze => self.pause_for(slot, span),
            Failure::Isolate => {
                for other in (0..self.count()).filter(|other| *other != slot) {
                    self.state.network.set_broken(slot, other, true);
                    self.state.network.set_broken(other, slot, true);
                }
            }
            Failure::Partition => {
                let to = (slot + 1) % self.count();
                let kinds = [Partition::Mute(slot), Partition::Deafen(slot), Partition::Link { from: slot, to }];
                self.state.network.partition(self.state.random.pick(&kinds).unwrap());
            }
            Failure::BreakLink => self.drop_link(slot),
            Failure::HangShard => self.hang_until(slot, 0, until),
            Failure::HangSibling if self.state.plan.shards[slot] == 1 => {}
            Failure::HangSibling => {
                let shard = self.state.random.between(1, u64::from(self.state.plan.shards[slot]) - 1);
                self.hang_until(slot, shard as usize, until);
            }
            Failure::HangStorage => self.state.storage[slot].hang_until(until),
            Failure::Fill => self.set_disk_health(slot, DiskHealth::Full(0)),
            Failure::PauseReplication | Failure::Failover => panic!("nodes have no {failure:?}"),
        }
    }

    fn kill_process(&mut self, slot: usize) {
        self.stop(slot, false, false);
    }

    fn set_clock(&mut self, slot: usize, since_epoch: Duration) {
        for shard in 0..self.processes[slot].len() {
            self.handle_input(slot, shard, Input::Clock { since_epoch });
        }
    }

    fn has_exited(&self, server: usize) -> bool {
        !self.state.is_up(server)
    }

    fn restart(&mut self, server: usize) {
        self.start(server);
    }

    fn heal(&mut self) {
        self.state.network.heal();
        self.state.resume_stalled_connections();
        for slot in 0..self.count() {
            self.heal_disk(slot);
            self.start(slot);
        }
    }
}
