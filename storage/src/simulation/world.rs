//! A cluster: its nodes, their links, and a control log that each node sees with a delay.

use std::collections::{BTreeMap, VecDeque};

use super::Rng;
use super::checker::Checker;
use super::clock_reports::ClockReports;
use super::disk::{SimulatedDisk, Trip};
use super::network::{self, Network, Packet, Payload};
use super::shard::{Clients, Load, Shard};
use crate::partition::{Partition, Sizes};
use crate::protocol::{
    BackupEvent, DiskStatus, ErasurePolicy, Founding, Health, Input, Leadership, Member, Output, Refusal, Response,
    Status, View,
};

pub(super) const SIZES: Sizes = Sizes {
    segment: 12 << 10,
    changes: 24 << 10,
    edits: 1_000,
    checkpoint_interval_ms: 1_000,
    checked_first: 0,
    first_scrub_ms: 0,
    scrub_interval_ms: 60_000,
    preallocation: 4 << 10,
    retained_log: 96 << 10,
    message: 2 << 10,
    backup_part: 4 << 10,
    block: 1 << 10,
    group_blocks: 3,
    table: 8 << 10,
    open_tables: 3,
    cache: 256 << 10,
    low_disk: 1 << 20,
    follower_reserve: 256 << 10,
    log_room: 64 << 10,
    reopen: 128 << 10,
};
/// The value for a healthy disk. See [`World::background_percent`].
pub(super) const BACKGROUND_PERCENT: u64 = 10;
/// A `max-storage` that no run reaches.
const BYTES_MAX: u64 = 1 << 40;
const CLIENT_INTERVAL_MS: u64 = 100;

pub(super) struct Process {
    pub(super) partition: Partition,
    pub(super) shard: Shard,
    pub(super) status: Status,
    pub(super) disk_status: DiskStatus,
    pub(super) is_ready: bool,
    session: u64,
    /// What its monotonic clock shows at the start of the simulation.
    clock_origin: u64,
    pub(super) inbox: Vec<Input>,
    /// The views that are on their way to it, with their times of arrival.
    pub(super) views: VecDeque<(u64, View)>,
    busy_until: u64,
    /// What it emits when its disk stops hanging.
    delayed: Vec<Output>,
    /// How many steps in a row had neither an input nor a deadline in the future.
    idle_steps: u32,
}

pub(super) struct Node {
    pub(super) disk: SimulatedDisk,
    pub(super) process: Option<Process>,
    pub(super) member: Member,
    /// Whether the test has damaged its files.
    pub(super) may_be_damaged: bool,
    /// What its wall clock shows at the start of the simulation. Without one, it reports no time.
    pub(super) wall_origin: Option<u64>,
}

pub(super) struct World {
    pub(super) now: u64,
    pub(super) rng: Rng,
    pub(super) nodes: BTreeMap<u64, Node>,
    pub(super) network: Network,
    pub(super) clients: Clients,
    pub(super) clock_reports: ClockReports,
    pub(super) sizes: Sizes,
    /// Each node's `WRS_MAX_STORAGE`, by its id.
    pub(super) bytes_max: fn(u64) -> u64,
    /// Whether any node has run on a disk with a lowered capacity.
    has_limited_disk: bool,
    pub(super) founding: Option<Founding>,
    pub(super) erasure: ErasurePolicy,
    /// The [`Node::wall_origin`] of new nodes.
    pub(super) wall_origin: Option<u64>,
    /// The longest time that the control log takes to reach a node.
    pub(super) view_delay_max: u64,
    /// The share of messages between partitions that is lost, as when a node's queue is full.
    pub(super) loss_percent: u64,
    /// The share of steps before which the checkpoints, merges and scrubs in progress run.
    pub(super) background_percent: u64,
    pub(super) log: Vec<String>,
    pub(super) recovered: Option<Result<(), String>>,
    pub(super) backup_event: Option<BackupEvent>,
    /// The responses to requests that a test has made in the name of another shard.
    pub(super) outside_responses: Vec<(Leadership, Response)>,
    sessions: u64,
    highest_id: u64,
    clients_at: u64,
}

impl World {
    /// Starts nodes with the ids from 1 to `nodes`.
    pub(super) fn new(seed: u64, nodes: u64) -> World {
        crate::steps::set_key_limit(None);
        let mut world = World {
            now: 0,
            rng: Rng::new(seed),
            nodes: BTreeMap::new(),
            network: Network::default(),
            clients: Clients {
                groups: Default::default(),
                checker: Checker::default(),
                load: Load::Mixed,
                retries: Vec::new(),
                evicts_keys: false,
                resizes: false,
                now: 0,
                retries_at: 0,
            },
            clock_reports: ClockReports::default(),
            sizes: SIZES,
            bytes_max: |_| BYTES_MAX,
            has_limited_disk: false,
            founding: None,
            erasure: ErasurePolicy::default(),
            wall_origin: None,
            view_delay_max: 20,
            loss_percent: 0,
            background_percent: BACKGROUND_PERCENT,
            log: Vec::new(),
            recovered: None,
            backup_event: None,
            outside_responses: Vec::new(),
            sessions: 0,
            highest_id: 0,
            clients_at: 0,
        };
        world.network.delay_max = 3;
        world.start_together(nodes);
        world
    }

    /// Starts the first nodes. All of them are live when the first durable channel is created.
    pub(super) fn start_together(&mut self, nodes: u64) {
        for id in 1..=nodes {
            self.add_node(id);
        }
        for process in self.nodes.values_mut().filter_map(|node| node.process.as_mut()) {
            process.views.drain(..process.views.len() - 1);
            process.views[0].0 = self.now;
        }
    }

    pub(super) fn node(&mut self, id: u64) -> &mut Node {
        self.nodes.get_mut(&id).unwrap()
    }

    pub(super) fn ids(&self) -> Vec<u64> {
        self.nodes.keys().copied().collect()
    }

    pub(super) fn process(&self, id: u64) -> Option<&Process> {
        self.nodes.get(&id)?.process.as_ref()
    }

    pub(super) fn health(&self, id: u64) -> Health {
        self.process(id).map_or(Health::Absent, |process| process.status.health)
    }

    /// The node that reports the newest leadership.
    pub(super) fn leader(&self) -> Option<u64> {
        self.nodes.keys().filter_map(|id| Some((self.process(*id)?.status.leadership?, *id))).max().map(|(_, id)| id)
    }

    pub(super) fn follower(&self) -> u64 {
        self.ids().into_iter().find(|id| Some(*id) != self.leader()).unwrap()
    }

    pub(super) fn count_log(&self, text: &str) -> usize {
        self.log.iter().filter(|line| line.contains(text)).count()
    }

    pub(super) fn note(&mut self, text: &str) {
        self.log.push(format!("{:>7} {text}", self.now));
    }

    /// An id that no node has had, as long as there is one.
    pub(super) fn unused_id(&self) -> Option<u64> {
        Some(self.highest_id + 1).filter(|id| network::node_of(*id) == *id)
    }

    pub(super) fn add_node(&mut self, id: u64) {
        self.add_node_with(id, SimulatedDisk::new());
    }

    pub(super) fn add_node_with(&mut self, id: u64, disk: SimulatedDisk) {
        self.highest_id = self.highest_id.max(id);
        let member = Member { node: id, session: None, is_stopping: false, is_leaving: false };
        self.nodes
            .insert(id, Node { disk, process: None, member, may_be_damaged: false, wall_origin: self.wall_origin });
        self.start(id);
    }

    pub(super) fn start_removal(&mut self, id: u64) {
        self.note(&format!("{id} is leaving"));
        self.node(id).member.is_leaving = true;
        self.publish_views();
    }

    /// Whether the leader no longer lists a node, which the core waits for before it removes the node from the cluster.
    pub(super) fn has_left(&self, id: u64) -> bool {
        let leader = self.leader().and_then(|leader| self.process(leader));
        let is_listed = |process: &Process| process.status.replicas.iter().any(|replica| replica.node == id);
        leader.is_some_and(|process| !is_listed(process))
    }

    pub(super) fn finish_removal(&mut self, id: u64) {
        self.run_until("the node has left the group", 60_000, |world| world.has_left(id));
        self.remove_node(id);
    }

    pub(super) fn remove_node(&mut self, id: u64) {
        self.crash(id, Trip::Kill);
        self.nodes.remove(&id);
        self.publish_views();
    }

    /// Has no effect on a running node.
    pub(super) fn start(&mut self, id: u64) {
        if self.process(id).is_some() {
            return;
        }
        self.note(&format!("start {id}"));
        let disk = self.node(id).disk.clone();
        let process = Process {
            partition: Partition::with_sizes(Box::new(disk), self.rng.below(u64::MAX), self.sizes),
            shard: Shard::new(0),
            status: Status::default(),
            disk_status: DiskStatus::default(),
            is_ready: false,
            session: 0,
            // The clocks of two starts differ by up to two years.
            clock_origin: self.rng.below(1 << 36),
            inbox: Vec::new(),
            views: VecDeque::new(),
            busy_until: 0,
            delayed: Vec::new(),
            idle_steps: 0,
        };
        self.node(id).process = Some(process);
        self.node(id).member.is_stopping = false;
        self.renew_session(id);
    }

    /// Gives a running node a new session, as when it regains its lease.
    pub(super) fn renew_session(&mut self, id: u64) {
        self.sessions += 1;
        let node = self.nodes.get_mut(&id).unwrap();
        let session = network::session(id, self.sessions);
        let Some(process) = &mut node.process else { return };
        std::mem::replace(&mut process.shard, Shard::new(session)).end(&mut self.clients);
        process.session = session;
        node.member.session = Some(session);
        self.publish_views();
        // A node knows its own session before anybody can use it.
        let now = self.now;
        for (at, _) in &mut self.node(id).process.as_mut().unwrap().views {
            *at = now;
        }
    }

    /// The control plane notices that a node is gone.
    pub(super) fn expire_session(&mut self, id: u64) {
        self.note(&format!("session of {id} expires"));
        self.node(id).member.session = None;
        self.publish_views();
    }

    fn end_process(&mut self, id: u64) -> Option<Partition> {
        let process = self.node(id).process.take()?;
        self.clients.checker.on_leadership(id, process.status.leadership, None);
        process.shard.end(&mut self.clients);
        Some(process.partition)
    }

    /// The control plane does not notice it.
    pub(super) fn crash(&mut self, id: u64, trip: Trip) {
        self.note(&format!("{trip:?} on {id}"));
        let disk = self.node(id).disk.clone();
        disk.trip_now(trip);
        drop(self.end_process(id));
        disk.close_directory();
        if trip == Trip::PowerLoss {
            disk.lose_power(&mut self.rng);
        }
        disk.reset_trip();
    }

    /// Stops a node cleanly.
    pub(super) fn stop(&mut self, id: u64) {
        self.note(&format!("stop {id}"));
        let now = self.now + self.process(id).map_or(0, |process| process.clock_origin);
        if let Some(partition) = self.end_process(id) {
            partition.stop(now, &mut |_| {});
        }
        let trip = self.node(id).disk.tripped().filter(|trip| *trip == Trip::PowerLoss);
        self.crash(id, trip.unwrap_or(Trip::Kill));
        self.expire_session(id);
    }

    /// Blocks a node's storage thread.
    pub(super) fn pause(&mut self, id: u64, duration: u64) {
        self.note(&format!("pause {id} for {duration}"));
        let until = self.now + duration;
        if let Some(process) = &mut self.node(id).process {
            process.busy_until = until;
        }
    }

    pub(super) fn isolate(&mut self, id: u64) {
        self.note(&format!("isolate {id}"));
        for other in self.ids() {
            self.network.cut(id, other);
            self.network.cut(other, id);
        }
    }

    pub(super) fn request_recovery(&mut self, id: u64, discards_data: bool) {
        self.recovered = None;
        self.node(id).process.as_mut().unwrap().inbox.push(Input::Recover { ticket: 1, discards_data });
    }

    /// Sends the state of the control log to every running node.
    pub(super) fn publish_views(&mut self) {
        let members: Vec<Member> = self.nodes.values().map(|node| node.member).collect();
        for (id, node) in &mut self.nodes {
            let Some(process) = &mut node.process else { continue };
            let is_serving = node.member.session.is_some() && !node.member.is_stopping;
            let (session, members, founding) = (process.session, members.clone(), self.founding);
            let (bytes_max, millis) = ((self.bytes_max)(*id), node.wall_origin.unwrap_or(0) + self.now);
            let view =
                View { node: *id, session, is_serving, members, founding, bytes_max, erasure: self.erasure, millis };
            process.views.push_back((self.now + self.rng.below(self.view_delay_max + 1), view));
        }
    }

    pub(super) fn run_for(&mut self, duration: u64) {
        self.try_until(duration, |_| false);
    }

    #[track_caller]
    pub(super) fn run_until(&mut self, what: &str, limit: u64, is_done: impl FnMut(&World) -> bool) {
        assert!(self.try_until(limit, is_done), "not within {limit} ms: {what}");
    }

    pub(super) fn try_until(&mut self, limit: u64, mut is_done: impl FnMut(&World) -> bool) -> bool {
        let end = self.now + limit;
        while !is_done(self) {
            if self.now >= end {
                return false;
            }
            self.now = self.next_event().clamp(self.now, end);
            self.advance();
        }
        true
    }

    fn step_due_at(process: &Process) -> Option<u64> {
        let deadline = process.partition.deadline().map(|at| at.saturating_sub(process.clock_origin));
        let due = if process.inbox.is_empty() && process.delayed.is_empty() { deadline } else { Some(0) };
        due.map(|at| at.max(process.busy_until))
    }

    fn next_event(&self) -> u64 {
        let processes = self.nodes.values().filter_map(|node| node.process.as_ref());
        let times =
            processes.flat_map(|process| [World::step_due_at(process), process.views.front().map(|(at, _)| *at)]);
        times.chain([self.network.next_arrival()]).flatten().fold(self.clients_at, u64::min)
    }

    fn deliver_arrivals(&mut self) {
        while let Some(packet) = self.network.receive(self.now) {
            self.deliver(packet);
        }
    }

    fn advance(&mut self) {
        self.deliver_arrivals();
        let is_clients_turn = self.now >= self.clients_at;
        if is_clients_turn {
            self.clients_at = self.now + 1 + self.rng.below(2 * CLIENT_INTERVAL_MS);
        }
        for id in self.ids() {
            let Node { process: Some(process), wall_origin, .. } = self.nodes.get_mut(&id).unwrap() else { continue };
            if let Some(millis) = wall_origin.map(|origin| origin + self.now)
                && process.shard.report_clock(self.now, millis)
            {
                self.clock_reports.on_sent(process.session, millis, self.now);
            }
            while let Some((_, view)) = process.views.pop_front_if(|(at, _)| *at <= self.now) {
                process.inbox.push(Input::View(view));
            }
            if is_clients_turn {
                process.shard.tick(self.now, &mut self.clients, &mut self.rng);
            }
            for (from, leadership, request) in process.shard.take_requests() {
                let payload = Payload::Partition(Input::Request { from, leadership, request });
                self.network.send(
                    self.now,
                    &mut self.rng,
                    Packet { from: from.session, to: leadership.session, payload },
                );
            }
            if World::step_due_at(process).is_some_and(|at| at <= self.now) {
                self.step(id);
            }
        }
    }

    fn deliver(&mut self, packet: Packet) {
        let session_of = |session| self.nodes.get(&network::node_of(session)).and_then(|node| node.member.session);
        // A node's own shards always reach its partition.
        let is_linked = session_of(packet.from) == Some(packet.from) && session_of(packet.to) == Some(packet.to);
        let node = self.nodes.get_mut(&network::node_of(packet.to));
        let process = node.and_then(|node| node.process.as_mut()).filter(|process| process.session == packet.to);
        let Some(process) = process.filter(|_| is_linked || packet.from == packet.to) else { return };
        match packet.payload {
            Payload::Partition(input) => process.inbox.push(input),
            Payload::Leadership(leadership) => process.shard.on_leadership(leadership),
            Payload::Response(from, response) => {
                process.shard.on_response(self.now, &mut self.clients, &mut self.rng, from, response);
            }
        }
    }

    fn step(&mut self, id: u64) {
        let Node { disk, process: Some(process), .. } = self.nodes.get_mut(&id).unwrap() else { return };
        let (now, mut outputs) = (self.now + process.clock_origin, std::mem::take(&mut process.delayed));
        let is_idle = process.inbox.is_empty() && process.partition.deadline().is_some_and(|at| at < now);
        process.idle_steps = if is_idle { process.idle_steps + 1 } else { 0 };
        assert!(process.idle_steps < 100, "node {id} spins");
        if self.rng.chance(self.background_percent) {
            disk.run_background();
        }
        let has_view = process.inbox.iter().any(|input| matches!(input, Input::View(_)));
        self.clock_reports.on_step(&process.inbox, self.now);
        process.partition.discount_stall(now);
        process.partition.step(now, process.inbox.drain(..), &mut |output| match disk.tripped() {
            None | Some(Trip::SyncFailure) => outputs.push(output),
            Some(Trip::Hang(_)) => process.delayed.push(output),
            Some(Trip::Kill | Trip::PowerLoss) => {}
        });
        process.busy_until = self.now + 1;
        self.has_limited_disk |= disk.was_limited();
        let tripped = disk.tripped();
        for output in outputs {
            self.on_output(id, output);
        }
        if has_view {
            self.announce_leadership(id);
        }
        match tripped {
            Some(Trip::Hang(duration)) => {
                self.node(id).disk.reset_trip();
                self.pause(id, duration);
            }
            Some(trip @ (Trip::Kill | Trip::PowerLoss)) => {
                // Its own clients see what it has sent before.
                self.deliver_arrivals();
                self.crash(id, trip);
            }
            Some(Trip::SyncFailure) => {}
            None => self.check_reported_voters(id),
        }
    }

    fn check_reported_voters(&self, id: u64) {
        let Some(process) = self.process(id) else { return };
        let Some(inspection) = process.partition.inspect() else { return };
        for replica in process.status.replicas.iter().filter(|replica| replica.is_voter) {
            assert!(inspection.voters.contains(&replica.node), "node {id} reports {replica:?}, which does not vote");
        }
    }

    /// The clients accept `StorageFull`, because only the world knows whether it has a cause.
    fn check_refusals(&self, id: u64, responses: &[Response]) {
        let is_full =
            |response: &Response| matches!(response, Response::Written { result: Err(Refusal::StorageFull), .. });
        // Permitted by docs/errors.md#error-codes: `storage-full` if a disk or `max-storage` is full.
        let may_be_full = self.has_limited_disk || (self.bytes_max)(id) < BYTES_MAX;
        assert!(may_be_full || !responses.iter().any(is_full), "node {id} refuses a write although there is room");
    }

    fn announce_leadership(&mut self, id: u64) {
        let Some(leadership) = self.process(id).and_then(|process| process.status.leadership) else { return };
        for to in self.nodes.values().filter_map(|node| node.member.session) {
            let packet = Packet { from: leadership.session, to, payload: Payload::Leadership(leadership) };
            self.network.send(self.now, &mut self.rng, packet);
        }
    }

    fn on_output(&mut self, id: u64, output: Output) {
        let Some(own_session) = self.process(id).map(|process| process.session) else { return };
        if let Output::Responses { responses, .. } = &output {
            self.check_refusals(id, responses);
        }
        match output {
            Output::Responses { to, leadership, responses } if to.shard != 0 => {
                self.outside_responses.extend(responses.into_iter().map(|response| (leadership, response)))
            }
            Output::Responses { to, leadership, responses } => {
                for payload in responses.into_iter().map(|response| Payload::Response(leadership, response)) {
                    let packet = Packet { from: leadership.session, to: to.session, payload };
                    self.network.send(self.now, &mut self.rng, packet);
                }
            }
            Output::Peer { .. } | Output::UrgentPeer { .. }
                if self.loss_percent > 0 && self.rng.chance(self.loss_percent) => {}
            Output::Peer { session, message } | Output::UrgentPeer { session, message } => {
                let payload = Payload::Partition(Input::Peer { session: own_session, message });
                self.network.send(self.now, &mut self.rng, Packet { from: own_session, to: session, payload });
            }
            Output::Founded(founding) => {
                if self.founding.is_none_or(|recorded| recorded.generation < founding.generation) {
                    self.founding = Some(founding);
                    self.publish_views();
                }
            }
            Output::Status(status) => self.on_status(id, status),
            Output::Recovered { result, .. } => self.recovered = Some(result),
            Output::Backup { event, .. } => self.backup_event = Some(event),
            Output::Log { message, .. } => self.note(&format!("node {id}: {message}")),
            Output::Disk(status) => self.node(id).process.as_mut().unwrap().disk_status = status,
            // The clocks of schedules are tested with real shards, in `punctuality_simulation`.
            Output::Clock { .. } => {}
            Output::Submit(writes) => self.node(id).process.as_mut().unwrap().shard.submit(writes),
            Output::Ready { .. } => self.node(id).process.as_mut().unwrap().is_ready = true,
            Output::Undecodable(reason) => panic!("node {id}: {reason}"),
            Output::Fatal(message) => {
                self.note(&format!("node {id}: fatal: {message}"));
                // Permitted by docs/disks.md#disk-failures: a failed sync terminates the process.
                assert!(self.node(id).disk.take_sync_failure(), "node {id} ends without a failed sync: {message}");
                self.crash(id, Trip::PowerLoss);
            }
        }
    }

    fn on_status(&mut self, id: u64, status: Status) {
        let (node, health, leadership) = (self.node(id), status.health, status.leadership);
        // Permitted by docs/spec/storage.md#replicas: a replica whose file is corrupt or missing is `damaged`.
        assert!(health != Health::Damaged || node.may_be_damaged, "node {id} is damaged");
        let previous = std::mem::replace(&mut node.process.as_mut().unwrap().status, status);
        if (previous.health, previous.leadership) != (health, leadership) {
            self.note(&format!("node {id}: {health:?}, {leadership:?}"));
        }
        if previous.leadership != leadership {
            self.clients.checker.on_leadership(id, previous.leadership, leadership);
            self.announce_leadership(id);
        }
    }
}

impl Drop for World {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{}\nfailed at {}", self.log[self.log.len().saturating_sub(80)..].join("\n"), self.now);
        }
    }
}
