//! The node processes of a run, and the event loop that drives them in virtual time.

use std::net::{IpAddr, SocketAddr};

use wrs_core::action::{Actions, Over};
use wrs_core::client_memory::ClientMemory;
use wrs_core::config::NodeAddress;
use wrs_core::id::{DialId, ShardId};
use wrs_core::shard::Shard;
use wrs_core::unstable::codec::deflate::Inflate;

use super::alone::strict::Exact;
use super::flow::Reading;
use super::model::{Model, Why};
use super::net::{Chunk, End, Wire};
use super::plan::{Aim, DNS_NAME, DOMAIN, Forming, NODE_PORT, Plan};
use super::rush::Rush;
use super::state::{Desk, Event, Fact, Life, Node, State, ip};
use super::store::{Directory, Mood, Told};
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
    pub(super) members: Vec<usize>,
    pub(super) users: Vec<usize>,
    /// Whether the initial nodes have formed one cluster.
    pub formed: bool,
    /// The slot whose node is not restarted when the cluster heals.
    pub(super) stays_away: Option<usize>,
    /// Whether random client actions and faults have stopped.
    pub quiet: bool,
    /// For each slot, whether clients may use its node.
    pub open: Vec<bool>,
    /// For each slot, whether its node has been a member. With a data directory, it is still one after a restart.
    pub(super) belongs: Vec<bool>,
    pub(super) looks: Vec<Option<usize>>,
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
        World::of(Plan::of(seed, aim, &mut root.branch(1)), &root)
    }

    /// Creates the world for a given plan.
    pub(super) fn of(plan: Plan, root: &Random) -> World {
        let mut random = root.branch(2);
        let faults = LinkFaults { delay_min: plan.delay.0, delay_mean: plan.delay.1, ..LinkFaults::none(plan.delay.0) };
        let nodes = (0..plan.slots)
            .map(|slot| Node {
                life: Life::Never,
                run: 0,
                clock: Clock::new(SECOND + random.below(1_000_000) * SECOND, plan.drift_ppm[slot]),
                paused: None,
                desks: Vec::new(),
                directory: (!plan.memory).then(|| Directory::new(root.branch(100 + slot as u64))),
                draining: false,
                failed: None,
                trouble: 0,
                started: 0,
                ails_until: 0,
                evictions: 0,
            })
            .collect();
        World {
            processes: (0..plan.slots).map(|_| Vec::new()).collect(),
            actions: Actions::new(),
            scratch: Vec::new(),
            buffer: Vec::new(),
            members: Vec::new(),
            users: Vec::new(),
            formed: false,
            stays_away: None,
            quiet: false,
            open: vec![false; plan.slots],
            belongs: vec![false; plan.slots],
            looks: vec![None; plan.slots],
            client_memory: vec![ClientMemory::new(0); plan.slots],
            state: State {
                network: Network::new(plan.slots, faults, root.branch(3)),
                model: Model { exact: plan.alone.is_some().then(|| Exact::new(plan.config_of(0))), ..Model::default() },
                storage: (0..plan.slots).map(|_| Default::default()).collect(),
                plan,
                agenda: Agenda::default(),
                random,
                digest: Digest::default(),
                nodes,
                wires: Vec::new(),
                refuse_until: 0,
                trouble: 0,
                rush: Rush::default(),
                entered: 0,
                inflate: Inflate::new(),
                trace: std::env::var_os("WRS_SIM_TRACE").is_some(),
                link_bytes: 0,
                bandwidth: None,
                kept: None,
                backend: None,
                endpoint: None,
                present: None,
                attendance: None,
                recorded: Default::default(),
            },
        }
    }

    /// Whether an invariant has been violated, which ends the run.
    pub fn is_broken(&self) -> bool {
        self.state.model.broken.is_some()
    }

    /// Starts a process in a slot.
    pub fn start(&mut self, slot: usize) {
        let now = self.state.now();
        let count = usize::from(self.state.plan.shards[slot]);
        let local = self.state.local(slot);
        let node = &mut self.state.nodes[slot];
        if node.life == Life::Up {
            return;
        }
        node.run += 1;
        self.looks[slot] = None;
        node.life = Life::Up;
        node.paused = None;
        node.draining = false;
        node.failed = None;
        node.trouble = now;
        node.started = now;
        let node = &mut self.state.nodes[slot];
        node.desks = (0..count).map(|_| Desk::new(count)).collect();
        let mut boot = self.state.plan.boot(slot, node.run);
        boot.stored = node.directory.as_ref().map(Directory::stored);
        self.state.say(|| format!("node {slot} starts"));
        let siblings = boot.for_sibling();
        self.client_memory[slot] = ClientMemory::new(ClientMemory::default_limit(&boot.config));
        self.processes[slot].clear();
        for here in 0..count {
            let boot = if here == 0 { boot.clone() } else { siblings.clone() };
            match super::seam::shard(ShardId(here as u16), boot, local) {
                Ok(shard) => self.processes[slot].push(shard.with_client_memory(self.client_memory[slot].clone())),
                Err(why) => return self.state.model.break_off(format!("node {slot} failed to start: {why}")),
            }
            self.state.wake(slot, here);
        }
        if let Some(options) = self.state.plan.options.clone() {
            let shards = std::mem::take(&mut self.processes[slot]);
            self.processes[slot] = shards.into_iter().map(|shard| shard.with_options(&options)).collect();
            let since_epoch = std::time::Duration::from_nanos(super::plan::UNIX_START * SECOND + now);
            for here in 0..count {
                self.tell(slot, here, wrs_core::input::Input::Clock { since_epoch });
            }
        }
        let run = self.state.nodes[slot].run;
        self.state.agenda.after(700 * MILLI, Event::Look { slot, run });
    }

    /// Ends a process. With `is_power_cut`, its disk may lose unsynced writes. With `is_silent`, its peers are not notified.
    pub fn stop(&mut self, slot: usize, power: bool, dark: bool) {
        let state = &mut self.state;
        state.say(|| format!("node {slot} ends (power {power}, dark {dark})"));
        let desks = std::mem::take(&mut state.nodes[slot].desks);
        let held: Vec<(usize, usize)> =
            desks.iter().flat_map(|desk| desk.slab.iter().filter_map(|(_, at)| *at)).collect();
        // `close_end` returns each socket's index to its shard, so the shards' state must be in place.
        state.nodes[slot].desks = desks;
        for (wire, side) in held {
            state.drop_end(wire, side, dark);
        }
        let node = &mut state.nodes[slot];
        node.desks.clear();
        node.life = Life::Down;
        node.trouble = state.agenda.now();
        if let Some(directory) = &mut node.directory {
            directory.crash(power);
        }
        state.storage[slot].kill();
        self.processes[slot].clear();
        self.open[slot] = false;
        state.model.node_died(slot, state.nodes[slot].run);
    }

    /// Processes the next event. Returns false if none is scheduled.
    pub fn step(&mut self) -> bool {
        let Some(event) = self.state.agenda.take() else { return false };
        self.state.model.at.time = self.state.now();
        match event {
            Event::Arrive { wire, from } => self.arrive(wire, from),
            Event::Turn { slot, run, shard } => self.turn(slot, run, shard),
            Event::Resume { slot, run } => self.resume(slot, run),
            Event::Dial { slot, run, dial, address, over } => self.dial(slot, run, dial, &address, over),
            Event::DialFails { slot, run, dial } => {
                if self.is_run(slot, run) {
                    self.state.fact(slot, 0, Fact::DialFailed(dial, "connection timed out".to_owned()));
                }
            }
            Event::Resolve { slot, run, host } => self.resolve(slot, run, host),
            Event::Disk { slot, run } => self.disk(slot, run),
            Event::Storage { slot } => self.state.step_storage(slot),
            Event::UrlAnswered { slot, run, shard, call, outcome } => {
                if self.is_run(slot, run) {
                    self.state.fact(slot, shard, Fact::UrlAnswered(call, outcome));
                }
            }
            Event::Act if self.quiet => {}
            Event::Act => super::program::act(self),
            Event::Fault if self.quiet => {}
            Event::Fault if self.state.plan.aim.rush => {
                self.state.rush();
                let after = self.state.random.below(4 * MILLI);
                self.state.agenda.after(after, Event::Strike);
            }
            Event::Fault => super::nemesis::strike(self),
            Event::Strike if self.quiet => {}
            Event::Strike => super::nemesis::strike(self),
            Event::Rush => super::rush::act(self),
            Event::Await(span) => self.state.rush_slowly(span),
            Event::Mend => {
                self.state.rush();
                self.mend_one_way();
                self.state.release();
            }
            Event::Unclog => self.state.release(),
            Event::Start { slot } if self.state.is_up(slot) => {
                // Retry once a draining node has exited. Otherwise its disk recovered before it noticed the failure, and it keeps
                // running.
                if self.state.nodes[slot].draining {
                    self.state.agenda.after(500 * MILLI, Event::Start { slot });
                }
            }
            Event::Start { slot } if self.stays_away == Some(slot) => {}
            Event::Start { slot } if self.somebody_looks_around() => {
                self.state.agenda.after(500 * MILLI, Event::Start { slot });
            }
            Event::Start { slot } => self.start(slot),
            Event::Look { slot, run } => self.look_at(slot, run),
            Event::Room { slot } => {
                let broke = self.state.nodes[slot].directory.as_ref().is_some_and(|disk| disk.mood == Mood::Breaks);
                self.mend_disk(slot);
                if broke && self.state.is_up(slot) && self.state.nodes[slot].failed.is_none() {
                    self.state.nodes[slot].draining = false;
                    self.open[slot] = true;
                }
            }
        }
        true
    }

    pub(super) fn is_run(&self, slot: usize, run: u64) -> bool {
        self.state.is_up(slot) && self.state.nodes[slot].run == run
    }

    fn resume(&mut self, slot: usize, run: u64) {
        if !self.is_run(slot, run) || self.state.nodes[slot].paused.is_none_or(|until| until > self.state.now()) {
            return;
        }
        self.state.say(|| format!("node {slot} goes on"));
        self.state.nodes[slot].paused = None;
        self.state.nodes[slot].trouble = self.state.now();
        for here in 0..self.state.nodes[slot].desks.len() {
            self.state.nodes[slot].desks[here].turn_at = None;
            self.state.wake(slot, here);
        }
    }

    fn arrive(&mut self, wire: usize, from: usize) {
        let state = &mut self.state;
        let connection = &mut state.wires[wire];
        let pipe = &mut connection.pipes[from];
        pipe.scheduled = pipe.scheduled.saturating_sub(1);
        let to = 1 - from;
        if let End::Program(number) = connection.ends[to] {
            let later = match state.model.clients[number].reading {
                Reading::Never => return,
                Reading::Slow => state.random.below(8) > 0,
                Reading::Prompt => false,
            };
            if later {
                // A slow reader leaves the chunk in its socket for a while.
                pipe.scheduled += 1;
                let later = 5 * MILLI + state.random.below(300 * MILLI);
                return state.agenda.after(later, Event::Arrive { wire, from });
            }
        }
        let Some(chunk) = pipe.flight.pop_front() else { return };
        if let Chunk::Data(bytes) = &chunk {
            pipe.flight_bytes -= bytes.len();
        }
        let link = connection.route.is_some();
        match (&mut connection.ends[to], chunk) {
            (End::Shard { sock, .. }, chunk) => {
                match chunk {
                    Chunk::Data(bytes) => {
                        if link {
                            state.link_bytes += bytes.len() as u64;
                        }
                        sock.inbox.extend(bytes);
                    }
                    Chunk::Fin => sock.fin = true,
                    Chunk::Reset => sock.reset = true,
                }
                state.list(wire, to);
            }
            (End::Program(number), Chunk::Data(bytes)) => {
                let number = *number;
                if state.model.exact.is_some() {
                    state.program_reads(number, &bytes);
                } else if let Some(recorded) = state.recorded.get_mut(&number) {
                    recorded.extend_from_slice(&bytes);
                } else if state.is_kepts(number) {
                    state.kept_reads(number, &bytes);
                } else if state.is_presents(number) {
                    state.present_reads(number, &bytes);
                }
                self.room_again(wire, from);
            }
            (End::Program(number), Chunk::Fin) if state.model.exact.is_some() => {
                let number = *number;
                state.program_reads_the_end(number);
            }
            (End::Program(number), Chunk::Fin | Chunk::Reset) => {
                let number = *number;
                let client = &self.state.model.clients[number];
                if client.is_there() {
                    self.state.model.break_off(format!("the stream of client {number} ended without a close frame"));
                }
                self.state.model.end(number, Why::Cut);
                self.state.kept_ends(number);
                self.state.present_ends(number);
                self.state.drop_end(wire, to, false);
            }
            (End::Gone, Chunk::Data(_)) => {
                if !matches!(connection.ends[from], End::Gone | End::Dark) {
                    state.send(wire, to, Chunk::Reset);
                }
            }
            (End::Gone | End::Dark | End::Stranger, _) => {}
        }
    }

    /// Wakes the shard at end `side` if its last write was blocked, because the other end has now read some data.
    pub(super) fn room_again(&mut self, wire: usize, side: usize) {
        let Some((slot, shard)) = self.state.wires[wire].ends[side].place() else { return };
        if self.state.wires[wire].ends[side].sock().is_some_and(|sock| sock.blocked) {
            self.state.mark(wire, side);
            self.state.wake(slot, shard);
        }
    }

    /// Ends the process of a node whose shards have all stopped.
    ///
    /// Invariant: a node exits only after a drain or a fatal error, and has closed its prompt clients by then.
    pub(super) fn exit(&mut self, slot: usize) {
        let node = &mut self.state.nodes[slot];
        if !node.draining && node.failed.is_none() {
            self.state.model.break_off(format!("node {slot} exited without a drain or a fatal error"));
        }
        if let Some(directory) = &mut self.state.nodes[slot].directory {
            while directory.done().1.is_some() {}
        }
        let told = |client: &&super::model::Client| client.slot == slot && client.is_there() && client.is_prompt();
        if let Some(client) = self.state.model.clients.iter().find(told) {
            let what = format!("node {slot} exited without closing client {}", client.id);
            self.state.model.break_off(what);
        }
        self.check_end(slot);
        self.state.stop_storage(slot);
        self.stop(slot, false, false);
        self.state.trouble = self.state.now();
    }

    fn dial(&mut self, slot: usize, run: u64, dial: DialId, address: &NodeAddress, over: Over) {
        if !self.is_run(slot, run) {
            return;
        }
        let timeout = self.state.plan.config.dial_timeout.as_nanos() as u64;
        let target = match over {
            Over::Link if address.host == DNS_NAME => {
                let places = self.state.plan.nodes as u64;
                Some(self.state.random.below(places) as usize)
            }
            Over::Link => address.host.strip_prefix("10.0.0.").and_then(|n| n.parse::<usize>().ok()).map(|n| n - 1),
            Over::Api if address.host == DOMAIN => self.somebody_who_listens(),
            // Any other name resolves to the dialing node itself.
            Over::Api => Some(slot),
        };
        let target = target.filter(|target| {
            *target < self.state.nodes.len() && (over == Over::Api || address.port == Some(NODE_PORT))
        });
        let refused = self.state.now() < self.state.refuse_until && self.state.random.coin();
        let Some(target) = target.filter(|target| self.state.is_up(*target) && !refused) else {
            return self.state.fact(slot, 0, Fact::DialFailed(dial, "connection refused".to_owned()));
        };
        let network = &self.state.network;
        if slot != target && (network.is_broken(slot, target) || network.is_broken(target, slot)) {
            return self.state.agenda.after(timeout, Event::DialFails { slot, run, dial });
        }
        let wire = self.state.wires.len();
        let listening: Vec<usize> = match over {
            Over::Link => vec![0],
            Over::Api => {
                let desks = &self.state.nodes[target].desks;
                (0..desks.len()).filter(|shard| desks[*shard].listening).collect()
            }
        };
        let Some(shard) = self.state.random.pick(&listening).copied() else {
            return self.state.fact(slot, 0, Fact::DialFailed(dial, "connection refused".to_owned()));
        };
        let window = self.state.plan.link_window;
        let (near, near_id) = self.state.accept(slot, 0, wire, 0);
        let (far, far_id) = self.state.accept(target, shard, wire, 1);
        let route = (slot != target).then_some((slot, target));
        self.state.wires.push(Wire::new([near, far], window, route));
        let ephemeral = 40_000 + (wire % 20_000) as u16;
        let here = SocketAddr::new(ip(slot), ephemeral);
        let there = SocketAddr::new(ip(target), NODE_PORT);
        self.state.say(|| format!("wire {wire}: node {slot} reaches node {target} over {over:?}"));
        match over {
            Over::Link => self.state.fact(target, 0, Fact::Linked { conn: far_id, from: here, dial: None }),
            Over::Api => self.state.fact(target, shard, Fact::Opened { conn: far_id, from: here.ip() }),
        }
        self.state.fact(slot, 0, Fact::Linked { conn: near_id, from: there, dial: Some(dial) });
    }

    /// Whether a node is still looking for its cluster behind the load balancer.
    ///
    /// Two such nodes could form a cluster of their own, and two clusters that both have channels do not merge
    /// (`docs/cluster.md`, "Discovery through the public address"). Once there are clients, nodes therefore start one at a time.
    pub(super) fn somebody_looks_around(&self) -> bool {
        self.formed
            && self.state.plan.forming == Forming::Domain
            && self.state.up().into_iter().any(|slot| !self.open[slot])
    }

    /// Picks a listening node at random, as the load balancer does.
    fn somebody_who_listens(&mut self) -> Option<usize> {
        let up: Vec<usize> = self
            .state
            .up()
            .into_iter()
            .filter(|slot| self.state.nodes[*slot].desks.iter().any(|desk| desk.listening))
            .collect();
        self.state.random.pick(&up).copied()
    }

    fn resolve(&mut self, slot: usize, run: u64, host: String) {
        if !self.is_run(slot, run) {
            return;
        }
        let addresses: Result<Vec<IpAddr>, String> = match host.as_str() {
            DNS_NAME => Ok((0..self.state.plan.slots)
                .filter(|n| *n < self.state.plan.nodes || self.state.is_up(*n))
                .map(ip)
                .collect()),
            _ => Err("no such name".to_owned()),
        };
        self.state.fact(slot, 0, Fact::Resolved(host, addresses));
    }

    fn disk(&mut self, slot: usize, run: u64) {
        if !self.is_run(slot, run) {
            return;
        }
        let Some(directory) = &mut self.state.nodes[slot].directory else { return };
        let (told, next) = directory.done();
        if let Some(delay) = next {
            self.state.agenda.after(delay, Event::Disk { slot, run });
        }
        match told {
            Some(Told::Persisted(record)) => self.state.fact(slot, 0, Fact::Persisted(record)),
            Some(Told::Failed(why)) => self.state.fact(slot, 0, Fact::PersistFailed(why)),
            Some(Told::Paused(why)) => self.state.fact(slot, 0, Fact::StorePaused(why)),
            Some(Told::Storing) => self.state.fact(slot, 0, Fact::Storing),
            None => {}
        }
    }
}
