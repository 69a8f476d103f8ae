//! The node processes of a run, and the event loop that drives them in virtual time.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use wrs_core::action::{Actions, Over};
use wrs_core::client_memory::ClientMemory;
use wrs_core::config::NodeAddress;
use wrs_core::id::{DialId, ShardId};
use wrs_core::shard::Shard;
use wrs_core::unstable::codec::deflate::Inflate;

use super::bursts::Burst;
use super::data_directory::{DataDirectory, DiskEvent, DiskHealth};
use super::flow::ReadSpeed;
use super::model::{EndReason, Model};
use super::net::{Chunk, End, TcpConnection};
use super::plan::{Aim, DNS_NAME, DOMAIN, Forming, NODE_PORT, Plan};
use super::single_node::strict::StrictModel;
use super::state::{Event, HostInput, Node, NodeStatus, ShardWorker, State, ip};
use crate::sim::{Agenda, Clock, Digest, LinkFaults, MILLI, Network, Random, SECOND};

/// A whole run.
pub struct World {
    pub(super) processes: Vec<Vec<Shard>>,
    /// The budget that the shards of each node share.
    pub(super) client_memory: Vec<ClientMemory>,
    pub(super) actions: Actions,
    pub(super) scratch: Vec<u8>,
    pub(super) buffer: Vec<u8>,
    /// The random channel clients that may still be connected. `api_clients` has those of the HTTP API.
    pub(super) channel_clients: Vec<usize>,
    pub(super) api_clients: Vec<usize>,
    /// Whether the initial nodes have formed one cluster.
    pub formed: bool,
    /// The slot whose node is not restarted when the cluster heals.
    pub(super) stays_down: Option<usize>,
    /// Whether random client actions and faults have stopped.
    pub is_random_phase_over: bool,
    /// For each slot, whether clients may use its node.
    pub accepts_clients: Vec<bool>,
    /// For each slot, whether its node has been a member. With a data directory, it is still one after a restart.
    pub(super) has_joined: Vec<bool>,
    pub(super) join_checks: Vec<Option<usize>>,
    /// The recorded clients that have new input, or whose connection has ended.
    pub(super) readable_clients: BTreeSet<usize>,
    /// Whether to report the next outgoing request to the stage.
    pub(super) awaits_call: bool,
    /// The state apart from the shards.
    pub state: State,
}

/// A trace ends with the run's digest. Equal digests on two commits show that a refactoring has not changed the run.
impl Drop for World {
    fn drop(&mut self) {
        if self.state.trace {
            eprintln!("digest {:016x}", self.state.digest.value());
        }
    }
}

impl World {
    /// Creates the world for a seed. No node is running yet.
    pub fn new(seed: u64, aim: Aim) -> World {
        let root = Random::new(seed);
        World::with_plan(Plan::of(seed, aim, &mut root.branch(1)), &root)
    }

    /// Creates the world for a given plan.
    pub(crate) fn with_plan(plan: Plan, root: &Random) -> World {
        let mut random = root.branch(2);
        let faults = LinkFaults { delay_min: plan.delay.0, delay_mean: plan.delay.1, ..LinkFaults::none(plan.delay.0) };
        let nodes = (0..plan.slots)
            .map(|slot| Node {
                status: NodeStatus::NeverStarted,
                pid: 0,
                clock: Clock::new(SECOND + random.below(1_000_000) * SECOND, plan.drift_ppm[slot]),
                paused_until: None,
                workers: Vec::new(),
                directory: (!plan.memory).then(|| DataDirectory::new(root.branch(100 + slot as u64))),
                draining: false,
                failed: None,
                last_fault_at: 0,
                started_at: 0,
                unhealthy_until: 0,
                evictions: 0,
                session: None,
                engine_requests: Vec::new(),
            })
            .collect();
        World {
            processes: (0..plan.slots).map(|_| Vec::new()).collect(),
            actions: Actions::new(),
            scratch: Vec::new(),
            buffer: Vec::new(),
            channel_clients: Vec::new(),
            api_clients: Vec::new(),
            formed: false,
            stays_down: None,
            is_random_phase_over: false,
            accepts_clients: vec![false; plan.slots],
            has_joined: vec![false; plan.slots],
            join_checks: vec![None; plan.slots],
            readable_clients: BTreeSet::new(),
            awaits_call: false,
            client_memory: vec![ClientMemory::new(0); plan.slots],
            state: State {
                network: Network::new(plan.slots, faults, root.branch(3)),
                model: Model {
                    strict: plan.alone.is_some().then(|| StrictModel::new(plan.config_of(0))),
                    ..Model::default()
                },
                storage: (0..plan.slots).map(|_| Default::default()).collect(),
                plan,
                agenda: Agenda::default(),
                random,
                digest: Digest::default(),
                nodes,
                connections: Vec::new(),
                refuse_until: 0,
                last_fault_at: 0,
                burst: Burst::default(),
                cluster_joins: 0,
                inflate: Inflate::new(),
                trace: std::env::var_os("WRS_SIM_TRACE").is_some(),
                link_bytes: 0,
                bandwidth: None,
                histories: None,
                endpoint: None,
                calls: None,
                pusher_presence: None,
                presence: None,
                recorded: Default::default(),
            },
        }
    }

    /// Whether an invariant has been violated, which ends the run.
    pub fn has_violation(&self) -> bool {
        self.state.model.violation.is_some()
    }

    /// Starts a process in a slot.
    pub fn start(&mut self, slot: usize) {
        let now = self.state.now();
        let count = usize::from(self.state.plan.shards[slot]);
        let local_time = self.state.local_time(slot);
        let node = &mut self.state.nodes[slot];
        if node.status == NodeStatus::Up {
            return;
        }
        node.pid += 1;
        self.join_checks[slot] = None;
        node.status = NodeStatus::Up;
        node.paused_until = None;
        node.draining = false;
        node.failed = None;
        node.last_fault_at = now;
        node.started_at = now;
        let node = &mut self.state.nodes[slot];
        node.workers = (0..count).map(|_| ShardWorker::new(count)).collect();
        let mut boot = self.state.plan.boot(slot, node.pid);
        boot.stored = node.directory.as_ref().map(DataDirectory::stored);
        self.state.print_trace(|| format!("node {slot} starts"));
        let siblings = boot.for_sibling();
        self.client_memory[slot] = ClientMemory::new(wrs_core::config::Options::default().client_memory(&boot.config));
        self.processes[slot].clear();
        for shard_index in 0..count {
            let boot = if shard_index == 0 { boot.clone() } else { siblings.clone() };
            match super::boot::shard(ShardId(shard_index as u16), boot, local_time) {
                Ok(shard) => self.processes[slot].push(shard.with_client_memory(self.client_memory[slot].clone())),
                Err(reason) => {
                    return self.state.model.record_violation(format!("node {slot} failed to start: {reason}"));
                }
            }
            self.state.wake(slot, shard_index);
        }
        if let Some(options) = self.state.plan.options.clone() {
            let shards = std::mem::take(&mut self.processes[slot]);
            self.processes[slot] = shards.into_iter().map(|shard| shard.with_options(&options)).collect();
            let since_epoch = std::time::Duration::from_nanos(super::plan::UNIX_START * SECOND + now);
            for shard_index in 0..count {
                self.handle_input(slot, shard_index, wrs_core::input::Input::Clock { since_epoch });
            }
        }
        let pid = self.state.nodes[slot].pid;
        self.state.agenda.after(700 * MILLI, Event::CheckJoined { slot, pid });
    }

    /// Ends a process. With `is_power_cut`, its disk may lose unsynced writes. With `is_silent`, its peers are not notified.
    pub fn stop(&mut self, slot: usize, is_power_cut: bool, is_silent: bool) {
        let state = &mut self.state;
        state.print_trace(|| format!("node {slot} ends (power {is_power_cut}, dark {is_silent})"));
        let workers = std::mem::take(&mut state.nodes[slot].workers);
        let endpoints: Vec<(usize, usize)> =
            workers.iter().flat_map(|worker| worker.sockets.iter().filter_map(|(_, endpoint)| *endpoint)).collect();
        // `close_end` returns each socket's index to its shard, so the shards' state must be in place.
        state.nodes[slot].workers = workers;
        for (conn_index, side) in endpoints {
            state.close_end(conn_index, side, is_silent);
        }
        let node = &mut state.nodes[slot];
        node.workers.clear();
        node.status = NodeStatus::Down;
        node.last_fault_at = state.agenda.now();
        if let Some(directory) = &mut node.directory {
            directory.crash(is_power_cut);
        }
        state.storage[slot].kill();
        self.processes[slot].clear();
        self.accepts_clients[slot] = false;
        state.model.node_died(slot, state.nodes[slot].pid);
    }

    /// Processes the next event. Returns false if none is scheduled.
    pub fn step(&mut self) -> bool {
        let Some(event) = self.state.agenda.take() else { return false };
        self.state.model.now.time = self.state.now();
        match event {
            Event::Arrive { conn_index, from } => self.arrive(conn_index, from),
            Event::Iteration { slot, pid, shard } => self.run_iteration(slot, pid, shard),
            Event::Resume { slot, pid } => self.resume(slot, pid),
            Event::Dial { slot, pid, dial, address, over } => self.dial(slot, pid, dial, &address, over),
            Event::DialTimeout { slot, pid, dial } => {
                if self.is_current_process(slot, pid) {
                    self.state.queue_input(slot, 0, HostInput::DialFailed(dial, "connection timed out".to_owned()));
                }
            }
            Event::Resolve { slot, pid, host } => self.resolve(slot, pid, host),
            Event::Disk { slot, pid } => self.complete_disk_operation(slot, pid),
            Event::Storage { slot } => self.state.step_storage(slot),
            Event::UrlResponse { slot, pid, shard, call, outcome } => {
                if self.is_current_process(slot, pid) {
                    self.state.queue_input(slot, shard, HostInput::UrlResponse(call, outcome));
                }
            }
            Event::ClientAction if self.is_random_phase_over => {}
            Event::ClientAction => super::clients::random_action(self),
            Event::FaultDue if self.is_random_phase_over => {}
            Event::FaultDue if self.state.plan.aim.rush => {
                self.state.start_burst();
                let after = self.state.random.below(4 * MILLI);
                self.state.agenda.after(after, Event::InjectFault);
            }
            Event::FaultDue => super::nemesis::inject_and_reschedule(self),
            Event::InjectFault if self.is_random_phase_over => {}
            Event::InjectFault => super::nemesis::inject_and_reschedule(self),
            Event::BurstAction => super::bursts::burst_action(self),
            Event::SlowBurst(span) => self.state.start_slow_burst(span),
            Event::HealNetwork => {
                self.state.start_burst();
                self.heal_network_gradually();
                self.state.resume_stalled_connections();
            }
            Event::Idle => {}
            Event::ResumeLinks => self.state.resume_stalled_connections(),
            Event::Start { slot } if self.state.is_up(slot) => {
                // Retry once a draining node has exited. Otherwise its disk recovered before it noticed the failure, and it keeps
                // running.
                if self.state.nodes[slot].draining {
                    self.state.agenda.after(500 * MILLI, Event::Start { slot });
                }
            }
            Event::Start { slot } if self.stays_down == Some(slot) => {}
            Event::Start { slot } if self.is_any_node_discovering() => {
                self.state.agenda.after(500 * MILLI, Event::Start { slot });
            }
            Event::Start { slot } => self.start(slot),
            Event::CheckJoined { slot, pid } => self.check_joined(slot, pid),
            Event::HealDisk { slot } => {
                let had_failed =
                    self.state.nodes[slot].directory.as_ref().is_some_and(|disk| disk.health == DiskHealth::Breaks);
                self.heal_disk(slot);
                if had_failed && self.state.is_up(slot) && self.state.nodes[slot].failed.is_none() {
                    self.state.nodes[slot].draining = false;
                    self.accepts_clients[slot] = true;
                }
            }
        }
        true
    }

    pub(super) fn is_current_process(&self, slot: usize, pid: u64) -> bool {
        self.state.is_up(slot) && self.state.nodes[slot].pid == pid
    }

    fn resume(&mut self, slot: usize, pid: u64) {
        if !self.is_current_process(slot, pid)
            || self.state.nodes[slot].paused_until.is_none_or(|until| until > self.state.now())
        {
            return;
        }
        self.state.print_trace(|| format!("node {slot} resumes"));
        self.state.nodes[slot].paused_until = None;
        self.state.nodes[slot].last_fault_at = self.state.now();
        for shard in 0..self.state.nodes[slot].workers.len() {
            self.state.nodes[slot].workers[shard].next_iteration_at = None;
            self.state.wake(slot, shard);
        }
    }

    fn arrive(&mut self, conn_index: usize, from: usize) {
        let state = &mut self.state;
        let connection = &mut state.connections[conn_index];
        let pipe = &mut connection.pipes[from];
        pipe.scheduled = pipe.scheduled.saturating_sub(1);
        let to = 1 - from;
        if let End::Client(client_index) = connection.ends[to] {
            if state.recorded.contains_key(&client_index) {
                self.readable_clients.insert(client_index);
            }
            let later = match state.model.clients[client_index].reading {
                ReadSpeed::Never => return,
                ReadSpeed::Slow => state.random.below(8) > 0,
                ReadSpeed::Prompt => false,
            };
            if later {
                // A slow reader leaves the chunk in its socket for a while.
                pipe.scheduled += 1;
                let later = 5 * MILLI + state.random.below(300 * MILLI);
                return state.agenda.after(later, Event::Arrive { conn_index, from });
            }
        }
        let Some(chunk) = pipe.in_flight.pop_front() else { return };
        if let Chunk::Data(bytes) = &chunk {
            pipe.in_flight_bytes -= bytes.len();
        }
        let is_link = connection.route.is_some();
        match (&mut connection.ends[to], chunk) {
            (End::Shard { socket, .. }, chunk) => {
                match chunk {
                    Chunk::Data(bytes) => {
                        if is_link {
                            state.link_bytes += bytes.len() as u64;
                        }
                        socket.inbox.extend(bytes);
                    }
                    Chunk::Fin => socket.fin = true,
                    Chunk::Reset => socket.reset = true,
                }
                state.schedule_read(conn_index, to);
            }
            (End::Client(client_index), Chunk::Data(bytes)) => {
                let client_index = *client_index;
                if state.model.strict.is_some() {
                    state.client_reads(client_index, &bytes);
                } else if let Some(recorded) = state.recorded.get_mut(&client_index) {
                    recorded.extend_from_slice(&bytes);
                } else if state.is_history_client(client_index) {
                    state.history_client_reads(client_index, &bytes);
                } else if state.is_presence_client(client_index) {
                    state.presence_client_reads(client_index, &bytes);
                }
                self.wake_blocked_writer(conn_index, from);
            }
            (End::Client(client_index), Chunk::Fin) if state.model.strict.is_some() => {
                let client_index = *client_index;
                state.client_reads_eof(client_index);
            }
            (End::Client(client_index), Chunk::Fin | Chunk::Reset) => {
                let client_index = *client_index;
                let client = &self.state.model.clients[client_index];
                if client.is_subscribed() {
                    self.state
                        .model
                        .record_violation(format!("the stream of client {client_index} ended without a close frame"));
                }
                self.state.model.record_end(client_index, EndReason::Aborted);
                self.state.end_history_client(client_index);
                self.state.end_presence_client(client_index);
                self.state.close_end(conn_index, to, false);
            }
            (End::Closed, Chunk::Data(_)) => {
                if !matches!(connection.ends[from], End::Closed | End::PoweredOff) {
                    state.send(conn_index, to, Chunk::Reset);
                }
            }
            (End::Closed | End::PoweredOff | End::GarbagePeer, _) => {}
        }
    }

    /// Wakes the shard at end `side` if its last write was blocked, because the other end has now read some data.
    pub(super) fn wake_blocked_writer(&mut self, conn_index: usize, side: usize) {
        let Some((slot, shard)) = self.state.connections[conn_index].ends[side].owner() else { return };
        if self.state.connections[conn_index].ends[side].socket().is_some_and(|socket| socket.blocked) {
            self.state.schedule_flush(conn_index, side);
            self.state.wake(slot, shard);
        }
    }

    /// Ends the process of a node whose shards have all stopped.
    ///
    /// Invariant: a node exits only after a drain or a fatal error, and has closed its prompt clients by then.
    pub(super) fn exit(&mut self, slot: usize) {
        let node = &mut self.state.nodes[slot];
        if !node.draining && node.failed.is_none() {
            self.state.model.record_violation(format!("node {slot} exited without a drain or a fatal error"));
        }
        if let Some(directory) = &mut self.state.nodes[slot].directory {
            while directory.complete().1.is_some() {}
        }
        // Permitted by docs/cluster.md#graceful-shutdown: a node exits after `drain-timeout`, whatever slow clients have read.
        let is_still_subscribed =
            |client: &&super::model::Client| client.slot == slot && client.is_subscribed() && client.is_prompt();
        if let Some(client) = self.state.model.clients.iter().find(is_still_subscribed) {
            let description = format!("node {slot} exited without closing client {}", client.id);
            self.state.model.record_violation(description);
        }
        self.check_stopped_node(slot);
        self.state.stop_storage(slot);
        self.stop(slot, false, false);
        self.state.last_fault_at = self.state.now();
    }

    fn dial(&mut self, slot: usize, pid: u64, dial: DialId, address: &NodeAddress, over: Over) {
        if !self.is_current_process(slot, pid) {
            return;
        }
        let timeout = self.state.plan.config.dial_timeout.as_nanos() as u64;
        let target = match over {
            Over::Link if address.host == DNS_NAME => {
                let nodes = self.state.plan.nodes as u64;
                Some(self.state.random.below(nodes) as usize)
            }
            Over::Link => address.host.strip_prefix("10.0.0.").and_then(|n| n.parse::<usize>().ok()).map(|n| n - 1),
            Over::Api if address.host == DOMAIN => self.pick_listening_node(),
            // Any other name resolves to the dialing node itself.
            Over::Api => Some(slot),
        };
        let target = target.filter(|target| {
            *target < self.state.nodes.len() && (over == Over::Api || address.port == Some(NODE_PORT))
        });
        let refused = self.state.now() < self.state.refuse_until && self.state.random.coin();
        let Some(target) = target.filter(|target| self.state.is_up(*target) && !refused) else {
            return self.state.queue_input(slot, 0, HostInput::DialFailed(dial, "connection refused".to_owned()));
        };
        let network = &self.state.network;
        if slot != target && (network.is_broken(slot, target) || network.is_broken(target, slot)) {
            return self.state.agenda.after(timeout, Event::DialTimeout { slot, pid, dial });
        }
        let conn_index = self.state.connections.len();
        let listening: Vec<usize> = match over {
            Over::Link => vec![0],
            Over::Api => {
                let workers = &self.state.nodes[target].workers;
                (0..workers.len()).filter(|shard| workers[*shard].listening).collect()
            }
        };
        let Some(shard) = self.state.random.pick(&listening).copied() else {
            return self.state.queue_input(slot, 0, HostInput::DialFailed(dial, "connection refused".to_owned()));
        };
        let window = self.state.plan.link_window;
        let (near, near_id) = self.state.accept(slot, 0, conn_index, 0);
        let (far, far_id) = self.state.accept(target, shard, conn_index, 1);
        let route = (slot != target).then_some((slot, target));
        self.state.connections.push(TcpConnection::new([near, far], window, route));
        let ephemeral = 40_000 + (conn_index % 20_000) as u16;
        let source = SocketAddr::new(ip(slot), ephemeral);
        let destination = SocketAddr::new(ip(target), NODE_PORT);
        self.state.print_trace(|| format!("wire {conn_index}: node {slot} reaches node {target} over {over:?}"));
        match over {
            Over::Link => {
                self.state.queue_input(target, 0, HostInput::Linked { conn: far_id, from: source, dial: None })
            }
            Over::Api => self.state.queue_input(target, shard, HostInput::Opened { conn: far_id, from: source.ip() }),
        }
        self.state.queue_input(slot, 0, HostInput::Linked { conn: near_id, from: destination, dial: Some(dial) });
    }

    /// Whether a node is still looking for its cluster behind the load balancer.
    ///
    /// Two such nodes could form a cluster of their own, and two clusters that both have channels do not merge
    /// (`docs/spec/cluster.md`, "Discovery through the public address"). Once there are clients, nodes therefore start one at a time.
    pub(super) fn is_any_node_discovering(&self) -> bool {
        self.formed
            && self.state.plan.forming == Forming::Domain
            && self.state.running_slots().into_iter().any(|slot| !self.accepts_clients[slot])
    }

    /// Picks a listening node at random, as the load balancer does.
    fn pick_listening_node(&mut self) -> Option<usize> {
        let up: Vec<usize> = self
            .state
            .running_slots()
            .into_iter()
            .filter(|slot| self.state.nodes[*slot].workers.iter().any(|worker| worker.listening))
            .collect();
        self.state.random.pick(&up).copied()
    }

    fn resolve(&mut self, slot: usize, pid: u64, host: String) {
        if !self.is_current_process(slot, pid) {
            return;
        }
        let addresses: Result<Vec<IpAddr>, String> = match host.as_str() {
            DNS_NAME => Ok((0..self.state.plan.slots)
                .filter(|n| *n < self.state.plan.nodes || self.state.is_up(*n))
                .map(ip)
                .collect()),
            _ => Err("no such name".to_owned()),
        };
        self.state.queue_input(slot, 0, HostInput::Resolved(host, addresses));
    }

    fn complete_disk_operation(&mut self, slot: usize, pid: u64) {
        if !self.is_current_process(slot, pid) {
            return;
        }
        let Some(directory) = &mut self.state.nodes[slot].directory else { return };
        let (event, next) = directory.complete();
        if let Some(delay) = next {
            self.state.agenda.after(delay, Event::Disk { slot, pid });
        }
        match event {
            Some(DiskEvent::Persisted(record)) => self.state.queue_input(slot, 0, HostInput::Persisted(record)),
            Some(DiskEvent::Failed(reason)) => self.state.queue_input(slot, 0, HostInput::PersistFailed(reason)),
            Some(DiskEvent::Paused(reason)) => self.state.queue_input(slot, 0, HostInput::StorePaused(reason)),
            Some(DiskEvent::Resumed) => self.state.queue_input(slot, 0, HostInput::StoreResumed),
            None => {}
        }
    }
}
