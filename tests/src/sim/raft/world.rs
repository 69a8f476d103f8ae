//! The simulated cluster and its driver, which turns events into inputs and performs the resulting actions.
//!
//! The driver follows the contract in the documentation of `wrs_raft`, and injects faults at every step.

use std::collections::VecDeque;
use std::rc::Rc;

use wrs_raft::snapshot::Part;
use wrs_raft::{Action, Conf, Input, Message, NodeId, Raft, RecordId, Time};

use super::client::{Client, ReadRequest};
use super::history::History;
use super::node::{Node, SavedSnapshot, State};
use super::plan::{NODES, Plan};
use crate::sim::{Agenda, Clock, Coverage, Digest, Disk, DiskFaults, MICRO, Network, Outcome, Random, Spec, Violation};

/// The maximum number of entries in a checkpoint.
const CHECKPOINT_ENTRIES: u64 = 300;

/// A message in transit, with the snapshot that it refers to, if any.
#[derive(Clone, Debug)]
pub(crate) struct Packet {
    pub message: Message,
    pub snapshot: Option<Rc<SavedSnapshot>>,
}

/// A scheduled event. `boot` identifies a boot of the node, so that events from before a crash are ignored.
#[derive(Clone, Debug)]
pub(crate) enum Event {
    /// A message arrives.
    Arrive { to: usize, packet: Box<Packet> },
    /// A node's deadline may have passed.
    Timer { node: usize, boot: u32 },
    /// A sync completes. It covers the records up to `record`, and began while `segment` was the newest segment.
    Synced { node: usize, boot: u32, record: RecordId, segment: u64 },
    /// The application finishes applying the oldest batch of entries.
    Applied { node: usize, boot: u32 },
    /// A local snapshot of the application becomes durable.
    Saved { node: usize, boot: u32, saved: Rc<SavedSnapshot> },
    /// A snapshot chunk arrives with its Raft message, or a receiver reports the offset that it needs next.
    Part { to: usize, from: usize, message: Option<Rc<Message>>, part: Box<Part> },
    /// The retransmission timer of a chunk fires.
    Retry { node: usize, boot: u32, to: u64, timer_id: u64 },
    /// A snapshot that arrived in chunks becomes durable.
    Stored { node: usize, boot: u32, saved: Rc<SavedSnapshot>, message: Box<Message> },
    /// A node crashes.
    PowerCut { node: usize, boot: u32 },
    /// The sender of a snapshot learns whether it was delivered.
    Reported { node: usize, boot: u32, to: u64, delivered: bool },
    /// A delayed flush is due.
    Flush { node: usize, boot: u32 },
    /// A pause ends.
    Resume { node: usize, boot: u32 },
    /// A node restarts.
    Restart { node: usize, boot: u32 },
    /// A client starts its next request, or its current request times out.
    Client { client: usize, timer_id: u64 },
    /// The next fault action.
    Nemesis,
    /// All partitions heal, unless a newer one has started since.
    Heal { partition: u32 },
    /// A node is isolated in both directions.
    CutOff { node: usize },
}

impl Event {
    /// The node that must be running to handle the event. While that node is paused, the event is queued.
    fn node(&self) -> Option<usize> {
        match self {
            Event::Arrive { to, .. } | Event::Part { to, .. } => Some(*to),
            Event::Timer { node, .. }
            | Event::Synced { node, .. }
            | Event::Applied { node, .. }
            | Event::Saved { node, .. }
            | Event::Retry { node, .. }
            | Event::Stored { node, .. }
            | Event::Reported { node, .. }
            | Event::Flush { node, .. } => Some(*node),
            Event::Resume { .. }
            | Event::Restart { .. }
            | Event::Client { .. }
            | Event::Nemesis
            | Event::Heal { .. }
            | Event::PowerCut { .. }
            | Event::CutOff { .. } => None,
        }
    }

    fn code(&self) -> u64 {
        match self {
            Event::Arrive { to, packet } => 16 * (*to as u64 + 1) + packet.message.from.0,
            Event::Timer { .. } => 1,
            Event::Synced { .. } => 2,
            Event::Applied { .. } => 3,
            Event::Saved { .. } => 4,
            Event::Reported { .. } => 5,
            Event::Flush { .. } => 6,
            Event::Resume { .. } => 7,
            Event::Restart { .. } => 8,
            Event::Client { .. } => 9,
            Event::Nemesis => 10,
            Event::Heal { .. } => 11,
            Event::CutOff { .. } => 12,
            Event::Part { to, from, .. } => 256 * (*to as u64 + 1) + *from as u64,
            Event::Retry { .. } => 13,
            Event::Stored { .. } => 14,
            Event::PowerCut { .. } => 15,
        }
    }
}

/// A simulated cluster with its clients, its faults and the state of the checks.
pub struct World {
    pub(super) spec: Spec,
    pub(super) plan: Plan,
    pub(super) trace: bool,
    pub(super) agenda: Agenda<Event>,
    pub(super) network: Network,
    pub(super) nodes: Vec<Node>,
    pub(super) history: History,
    pub(super) clients: Vec<Client>,
    pub(super) read_requests: Vec<ReadRequest>,
    /// The source of the driver's random decisions.
    pub(super) random: Random,
    pub(super) workload_random: Random,
    pub(super) nemesis_random: Random,
    pub(super) action_count: u32,
    pub(super) partition: u32,
    pub(super) healing: bool,
    /// Whether clients have stopped starting new requests.
    pub(super) clients_stopped: bool,
    pub(super) events: u64,
    pub(super) digest: Digest,
    pub(super) violation: Option<Violation>,
    pub(super) coverage: Coverage,
    pub(super) next_incarnation: u64,
    /// Inputs that result from actions, each with its slot and boot. They are delivered within the same event.
    pub(super) inputs: VecDeque<(usize, u32, Input)>,
    buffer: Vec<Action>,
}

impl World {
    /// Creates the cluster for `spec`, and starts its initial voters.
    #[must_use]
    pub fn new(spec: &Spec, trace: bool) -> World {
        let plan = Plan::draw(spec);
        let root = Random::new(spec.seed);
        let conf = Conf::of_voters((1..=plan.initial_voters as u64).map(NodeId));
        let mut world = World {
            network: Network::new(NODES, plan.link.clone(), root.branch(2)),
            nodes: Vec::new(),
            history: History::bootstrapped(conf),
            clients: (0..plan.clients).map(|_| Client::default()).collect(),
            read_requests: Vec::new(),
            random: root.branch(3),
            workload_random: root.branch(4),
            nemesis_random: root.branch(5),
            agenda: Agenda::default(),
            action_count: 0,
            partition: 0,
            healing: false,
            clients_stopped: false,
            events: 0,
            digest: Digest::default(),
            violation: None,
            coverage: Coverage::default(),
            next_incarnation: 100,
            inputs: VecDeque::new(),
            buffer: Vec::new(),
            spec: spec.clone(),
            plan,
            trace,
        };
        let mut clocks = root.branch(6);
        for slot in 0..NODES {
            let id = slot as u64 + 1;
            let mut config = world.plan.config.clone();
            config.id = NodeId(id);
            config.in_memory = world.plan.in_memory[slot];
            let drift = world.plan.drift_ppm;
            let drift = if drift == 0 { 0 } else { clocks.below(2 * drift as u64 + 1) as i32 - drift };
            let clock = Clock::new(1 + clocks.below(1 << 40), drift);
            let disk = Disk::new(world.plan.disk.clone(), root.branch(100 + id));
            let store = Disk::new(DiskFaults { fail_ppm: 0, ..world.plan.disk.clone() }, root.branch(200 + id));
            world.nodes.push(Node::new(id, config, clock, disk, store));
            world.assign_incarnation(slot);
        }
        for slot in 0..world.plan.initial_voters {
            world.bootstrap(slot);
        }
        for client in 0..world.clients.len() {
            let at = world.workload_random.below(world.plan.election_timeout * 3);
            world.agenda.at(at, Event::Client { client, timer_id: 0 });
        }
        let first = world.plan.election_timeout * 2;
        world.agenda.at(first, Event::Nemesis);
        world
    }

    /// Records a violated invariant. Only the first violation is kept.
    pub(super) fn fail(&mut self, rule: &'static str, detail: String) {
        if self.violation.is_none() {
            if self.trace {
                println!("VIOLATION {rule}: {detail}");
            }
            self.violation = Some(Violation { rule, detail, event: self.events });
        }
    }

    /// Runs the safety phase, the liveness phase and the linearizability check.
    #[must_use]
    pub fn run(mut self) -> Outcome {
        while self.events < self.spec.events && self.violation.is_none() {
            if !self.step() {
                break;
            }
        }
        if self.violation.is_none() {
            self.check_liveness();
        }
        if self.violation.is_none() {
            self.check_linearizability();
        }
        self.count_coverage();
        Outcome {
            events: self.events,
            digest: self.digest.value(),
            actions: self.action_count,
            violation: self.violation,
            coverage: self.coverage,
        }
    }

    pub(super) fn count_coverage(&mut self) {
        let terms = self.nodes.iter().map(|node| node.view.term).max().unwrap_or(0);
        self.coverage.add("terms", terms);
        self.coverage.add("committed", self.history.committed.last());
        self.coverage.add("membership changes", self.history.conf_changes);
    }

    /// Processes the next event. Returns `false` if there is none.
    pub(super) fn step(&mut self) -> bool {
        let Some(event) = self.agenda.take() else { return false };
        self.events += 1;
        self.digest.add(self.agenda.now());
        self.digest.add(event.code());
        if let Some(slot) = event.node()
            && self.nodes[slot].state == State::Paused
        {
            self.nodes[slot].inbox.push(event);
            return true;
        }
        self.handle_event(event);
        self.drain_inputs();
        true
    }

    pub(super) fn drain_inputs(&mut self) {
        while let Some((slot, boot, input)) = self.inputs.pop_front() {
            if self.nodes[slot].boot == boot {
                self.handle_input(slot, input);
            }
        }
    }

    pub(super) fn is_current_boot(&self, node: usize, boot: u32) -> bool {
        self.nodes[node].boot == boot && self.nodes[node].is_alive()
    }

    pub(super) fn handle_event(&mut self, event: Event) {
        if self.trace {
            self.trace_event(&event);
        }
        match event {
            Event::Arrive { to, packet } => self.on_arrival(to, *packet),
            Event::Timer { node, boot } if self.is_current_boot(node, boot) => self.on_timer(node),
            Event::Synced { node, boot, record, segment } if self.is_current_boot(node, boot) => {
                self.on_synced(node, record, segment)
            }
            Event::Applied { node, boot } if self.is_current_boot(node, boot) => {
                self.nodes[node].apply_due = false;
                self.apply_next(node);
            }
            Event::Saved { node, boot, saved } if self.is_current_boot(node, boot) => {
                self.on_snapshot_saved(node, saved)
            }
            Event::Part { to, from, message, part } => self.on_part(to, from, message, *part),
            Event::Retry { node, boot, to, timer_id } if self.is_current_boot(node, boot) => {
                self.on_retry_timer(node, to, timer_id)
            }
            Event::Stored { node, boot, saved, message } if self.is_current_boot(node, boot) => {
                self.on_snapshot_stored(node, saved, *message);
            }
            Event::Reported { node, boot, to, delivered } if self.is_current_boot(node, boot) => {
                self.handle_input(node, Input::SnapshotSent { to: NodeId(to), delivered });
            }
            Event::Flush { node, boot } if self.is_current_boot(node, boot) => {
                self.nodes[node].dirty = false;
                self.flush(node);
            }
            Event::Resume { node, boot } if self.nodes[node].boot == boot => self.resume(node),
            Event::Restart { node, boot } if self.nodes[node].boot == boot => self.restart(node),
            Event::PowerCut { node, boot } if self.is_current_boot(node, boot) => self.cut_power(node),
            Event::Client { client, timer_id } => self.on_client_timer(client, timer_id),
            Event::Nemesis => self.run_nemesis(),
            Event::CutOff { node } => self.cut_off(node),
            Event::Heal { partition } if self.partition == partition && !self.healing => self.network.heal(),
            _ => {}
        }
    }

    pub(super) fn trace_event(&self, event: &Event) {
        let now = self.agenda.now() / MICRO;
        match event {
            Event::Arrive { to, packet } => {
                println!("{} {now}us  {}: arrives {:?}", self.events, to + 1, packet.message);
            }
            Event::Client { .. } => {}
            event => println!("{} {now}us  {event:?}", self.events),
        }
    }

    // Inputs.

    pub(super) fn on_arrival(&mut self, to: usize, packet: Packet) {
        if !self.nodes[to].is_alive() {
            return;
        }
        if let Some(saved) = packet.snapshot {
            let saved = SavedSnapshot { is_local: false, ..(*saved).clone() };
            self.nodes[to].snapshots.push(Rc::new(saved));
        }
        let from = packet.message.from.0;
        let is_response = packet.message.body.is_answer();
        self.handle_input(to, Input::Receive(packet.message));
        if is_response {
            self.check_peer(to, from);
        }
    }

    pub(super) fn on_timer(&mut self, slot: usize) {
        let now = self.agenda.now();
        let node = &mut self.nodes[slot];
        if node.timer_at > now {
            // This timer has been superseded. Handling it would schedule a duplicate, and timers would multiply.
            return;
        }
        node.timer_at = u64::MAX;
        let local = Time::from_nanos(node.clock.local(now));
        let due = node.machine.as_ref().and_then(Raft::deadline).is_some_and(|at| at <= local);
        if due {
            self.handle_input(slot, Input::Timeout);
        } else {
            self.set_timer(slot);
        }
    }

    pub(super) fn set_timer(&mut self, slot: usize) {
        let now = self.agenda.now();
        let node = &mut self.nodes[slot];
        let Some(at) = node.machine.as_ref().and_then(Raft::deadline) else { return };
        // Wait at least a microsecond, so that a deadline in the past cannot stop simulated time.
        let at = node.clock.true_at(at.as_nanos()).max(now + MICRO);
        if at < node.timer_at {
            node.timer_at = at;
            let boot = node.boot;
            self.agenda.at(at, Event::Timer { node: slot, boot });
        }
    }

    /// Passes an input to a node's state machine. The flush follows immediately, or is delayed to batch later inputs.
    pub(super) fn handle_input(&mut self, slot: usize, input: Input) {
        let now = self.agenda.now();
        let batch = self.plan.batch_ppm;
        let node = &mut self.nodes[slot];
        let Some(machine) = node.machine.as_mut() else { return };
        // An input that has no effect needs no special handling.
        let _ = machine.step(Time::from_nanos(node.clock.local(now)), input);
        if node.dirty {
            return;
        }
        if self.random.chance(batch) {
            node.dirty = true;
            let boot = node.boot;
            let delay = self.random.below(200 * MICRO);
            self.agenda.after(delay, Event::Flush { node: slot, boot });
            return;
        }
        self.flush(slot);
    }

    /// Collects, checks and performs the state machine's actions. The node may crash between any two of them.
    pub(super) fn flush(&mut self, slot: usize) {
        let mut actions = std::mem::take(&mut self.buffer);
        let Some(machine) = self.nodes[slot].machine.as_mut() else { return };
        machine.flush(&mut actions);
        self.check_written(slot, &actions);
        self.track_in_memory_log(slot, &actions);
        self.check_node(slot, &actions);
        let mut crashed = false;
        for action in actions.drain(..) {
            if self.violation.is_some() {
                break;
            }
            if let Some(left) = self.nodes[slot].crash_in {
                if left == 0 && self.may_crash(slot) {
                    crashed = true;
                    break;
                }
                self.nodes[slot].crash_in = left.checked_sub(1);
            }
            if self.trace {
                println!("      {}: {action:?}", slot + 1);
            }
            self.check_action(slot, &action);
            self.perform(slot, action);
            if !self.nodes[slot].is_alive() {
                break;
            }
        }
        actions.clear();
        self.buffer = actions;
        if crashed {
            self.coverage.hit("crashes between actions");
            self.crash(slot, true);
        } else if self.nodes[slot].is_alive() {
            self.set_timer(slot);
            self.checkpoint(slot);
            if self.nodes[slot].snapshot_wanted {
                self.take_snapshot(slot);
            }
        }
    }

    /// Starts a new log segment if the current one is full and the state machine can provide a checkpoint.
    pub(super) fn checkpoint(&mut self, slot: usize) {
        let node = &mut self.nodes[slot];
        let Some(machine) = node.machine.as_ref().filter(|_| node.wal.is_full()) else { return };
        if machine.log().last_index() > machine.snapshot().index + CHECKPOINT_ENTRIES {
            // The checkpoint would hold too many entries, so take a snapshot first.
            return self.take_snapshot(slot);
        }
        if let Some(record) = machine.checkpoint() {
            let salt = self.random.bits();
            node.wal.begin_segment(&mut node.disk, &record, salt);
            node.sync_wanted = true;
            self.coverage.hit("segments");
            self.sync(slot);
        }
    }
}
