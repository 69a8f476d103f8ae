//! Fault injection: node crashes, drains, pauses and joins, network faults, disk faults, and garbage on the cluster port.

use super::data_directory::DiskHealth;
use super::net::{Chunk, End, TcpConnection};
use super::plan::Forming;
use super::state::{Event, HostInput, NodeStatus, ip};
use super::world::World;
use crate::sim::{MILLI, Partition, SECOND};

/// The maximum time that a restarted node takes to become a voter again, in nanoseconds.
pub(super) const SETTLING_TIME: u64 = 10 * SECOND;
/// The time that a resumed thread takes to catch up on its inputs.
const CATCH_UP_TIME: u64 = 50 * MILLI;

impl World {
    /// Whether the node in a slot counts as unavailable: it is down, stalled, stopping, recently started or has a faulty disk.
    fn is_unavailable(&self, slot: usize) -> bool {
        let now = self.state.now();
        let node = &self.state.nodes[slot];
        match node.status {
            NodeStatus::NeverStarted => false,
            NodeStatus::Down => true,
            NodeStatus::Up => {
                let hangs = node.workers.first().is_some_and(|first_shard| first_shard.stalled_until > now);
                hangs
                    || node.paused_until.is_some()
                    || node.draining
                    || node.failed.is_some()
                    || now < node.started_at + SETTLING_TIME
                    || now < node.unhealthy_until
            }
        }
    }

    /// The number of unavailable nodes.
    fn unavailable_count(&self) -> usize {
        (0..self.state.nodes.len()).filter(|slot| self.is_unavailable(*slot)).count()
    }

    /// Whether a majority of the seeds could be without state if this node restarted. They may bootstrap a second cluster if they
    /// reach no other seed (`docs/recovery.md`, "Two clusters instead of one").
    fn risks_second_cluster(&self, slot: usize) -> bool {
        let seeds = self.state.plan.nodes;
        let finds_others = match self.state.plan.forming {
            Forming::Given | Forming::Seeds => false,
            // The name resolves to all running nodes, so a single seed finds the others.
            Forming::Dns => seeds == 1,
            Forming::ByHand | Forming::Domain => true,
        };
        let unavailable = (0..seeds).filter(|slot| self.is_unavailable(*slot)).count();
        self.state.plan.memory && slot < seeds && !finds_others && unavailable + 1 > seeds / 2
    }

    fn started_count(&self) -> usize {
        self.state.nodes.iter().filter(|node| node.status != NodeStatus::NeverStarted).count()
    }

    /// Whether one more unavailable node would leave the cluster without a majority.
    pub(super) fn would_lose_majority(&self) -> bool {
        self.unavailable_count() + 1 > self.started_count().saturating_sub(1) / 2
    }

    /// Whether the plan allows one more node to become unavailable.
    pub(super) fn can_spare_one(&self) -> bool {
        self.state.plan.aim.harsh || !self.would_lose_majority()
    }

    /// Whether the plan allows this node to exit and lose its in-memory state.
    pub(super) fn may_exit(&self, slot: usize) -> bool {
        self.can_spare_one() && (self.state.plan.aim.harsh || !self.risks_second_cluster(slot))
    }

    pub(super) fn record_fault(&mut self, slots: &[usize]) {
        let now = self.state.now();
        self.state.last_fault_at = now;
        self.state.model.healthy_since = None;
        for slot in slots {
            self.state.nodes[*slot].last_fault_at = now;
        }
    }

    /// Records that more voters have lost their state than the cluster tolerates, so any channel may be lost or reappear.
    fn record_state_loss(&mut self) {
        // Permitted by docs/manage.md#channel-operations-in-a-cluster: a change is kept only while a majority runs.
        self.state.model.is_state_lost = true;
        for channel in &mut self.state.model.channels {
            channel.is_uncertain = true;
        }
    }

    /// Simulates `kill -9` or a power cut, and usually schedules a restart.
    pub fn kill(&mut self, slot: usize) {
        self.record_fault(&[slot]);
        let is_power_cut = self.state.random.below(3) == 0;
        let is_silent = is_power_cut && self.state.random.coin();
        let loses_majority = self.would_lose_majority();
        self.stop(slot, is_power_cut, is_silent);
        if self.state.plan.memory && loses_majority {
            self.record_state_loss();
        }
        let stays_down = self.state.random.below(6) == 0;
        if !stays_down {
            let soon = self.state.plan.aim.rush && self.state.random.below(3) == 0;
            let after = if soon {
                self.state.random.below(50 * MILLI)
            } else {
                50 * MILLI + self.state.random.exponential(2 * SECOND)
            };
            self.state.agenda.after(after, Event::Start { slot });
        }
        if is_silent { self.state.schedule_burst_at_eviction() } else { self.state.schedule_burst_after_kill() }
    }

    /// Sends SIGTERM, and schedules a restart.
    pub fn drain(&mut self, slot: usize) {
        self.record_fault(&[slot]);
        if self.state.plan.memory && self.would_lose_majority() {
            self.record_state_loss();
        }
        self.send_sigterm(slot);
        let after = 3 * SECOND + self.state.random.exponential(6 * SECOND);
        self.state.agenda.after(after, Event::Start { slot });
    }

    pub(super) fn send_sigterm(&mut self, slot: usize) {
        self.state.nodes[slot].draining = true;
        self.accepts_clients[slot] = false;
        for shard in 0..self.state.nodes[slot].workers.len() {
            self.state.queue_input(slot, shard, HostInput::Drain);
        }
    }

    fn pause(&mut self, slot: usize) {
        let max_ms = *self.state.random.pick(&[200, 2_000, 8_000, 60_000]).unwrap_or(&200);
        let span = MILLI + self.state.random.below(max_ms * MILLI);
        self.pause_for(slot, span);
        self.state.schedule_burst_at_eviction();
    }

    /// Sends SIGSTOP, and SIGCONT after `span`.
    pub(super) fn pause_for(&mut self, slot: usize, span: u64) {
        self.record_fault(&[slot]);
        let until = self.state.now() + span;
        self.record_client_stall(slot, None, until);
        self.state.print_trace(|| format!("node {slot} pauses until {:.3}", until as f64 / 1e9));
        let node = &mut self.state.nodes[slot];
        node.paused_until = Some(until);
        let pid = node.pid;
        self.state.agenda.at(until, Event::Resume { slot, pid });
    }

    /// Stalls a random shard's thread while the node's other shards keep running.
    fn hang(&mut self, slot: usize) {
        let shards = self.state.nodes[slot].workers.len();
        let shard = self.state.random.below(shards as u64) as usize;
        let max_ms = *self.state.random.pick(&[50, 1_000, 8_000]).unwrap_or(&50);
        // The first shard has the links, and a long stall of another one causes an eviction.
        let is_long = max_ms > 1_000;
        if shards < 2 || ((shard == 0 || is_long) && !self.can_spare_one()) {
            return;
        }
        self.record_fault(&[slot]);
        self.state.schedule_burst_at_eviction();
        let until = self.state.now() + self.state.random.below(max_ms * MILLI);
        self.state.print_trace(|| format!("shard {shard} of node {slot} hangs until {:.3}", until as f64 / 1e9));
        self.hang_until(slot, shard, until);
        if is_long {
            let node = &mut self.state.nodes[slot];
            node.unhealthy_until = node.unhealthy_until.max(until + SETTLING_TIME);
        }
    }

    /// Stalls a shard's thread until the given true time.
    pub(super) fn hang_until(&mut self, slot: usize, shard: usize, until: u64) {
        self.state.nodes[slot].workers[shard].stalled_until = until;
        self.record_client_stall(slot, Some(shard), until);
    }

    /// Records that the clients of a node, or of one of its shards, are not served until `until`.
    fn record_client_stall(&mut self, slot: usize, shard: Option<usize>, until: u64) {
        for client in self.state.model.clients.iter_mut().filter(|client| client.slot == slot && client.is_connected())
        {
            let owner = self.state.connections[client.conn_index].ends[1].owner();
            if shard.is_none_or(|shard| owner == Some((slot, shard))) {
                client.stalled_until = until + CATCH_UP_TIME;
            }
        }
    }

    fn partition(&mut self) {
        let slots = self.state.plan.slots;
        let random = &mut self.state.random;
        let slot = random.below(slots as u64) as usize;
        let other = random.below(slots as u64) as usize;
        let sides: Vec<bool> = (0..slots).map(|_| random.coin()).collect();
        let partition = match random.below(7) {
            0 => Partition::Split(sides),
            1 | 2 => Partition::Isolate(slot),
            3 => Partition::Mute(slot),
            4 => Partition::Deafen(slot),
            5 => Partition::Bridge { sides, through: slot },
            _ if slot != other => Partition::Link { from: slot, to: other },
            _ => Partition::Isolate(slot),
        };
        let max_ms = *random.pick(&[300, 3_000, 10_000]).unwrap_or(&300);
        let span = random.below(max_ms * MILLI);
        self.state.print_trace(|| format!("{partition:?} for {} ms", span / MILLI));
        self.state.network.partition(&partition);
        self.state.schedule_burst_at_eviction();
        let all: Vec<usize> = (0..slots).collect();
        self.record_fault(&all);
        self.state.agenda.after(span, Event::HealNetwork);
    }

    /// Heals the network. In a run with bursts, some directions stay stalled a little longer.
    pub(super) fn heal_network_gradually(&mut self) {
        let slots = self.state.plan.slots;
        let (now, mut late) = (self.state.now(), Vec::new());
        for (from, to) in (0..slots * slots).map(|n| (n / slots, n % slots)) {
            if self.state.plan.aim.rush && self.state.network.is_broken(from, to) && self.state.random.below(4) == 0 {
                late.push((from, to, now + self.state.random.below(600 * MILLI)));
            }
        }
        self.state.network.heal();
        for (from, to, until) in late {
            self.state.network.clog(from, to, until);
        }
    }

    /// The open connections between nodes, or only those of one node.
    fn open_links(&self, slot: Option<usize>) -> Vec<usize> {
        let is_open = |link: &usize| {
            let link = &self.state.connections[*link];
            link.route.is_some_and(|(a, b)| slot.is_none_or(|slot| slot == a || slot == b))
                && link.ends.iter().all(|end| end.owner().is_some())
        };
        (0..self.state.connections.len()).filter(is_open).collect()
    }

    /// Makes one of a node's connections to other nodes lose all further data, in one direction or both.
    pub(super) fn drop_link(&mut self, slot: usize) {
        let links = self.open_links(Some(slot));
        let Some(link) = self.state.random.pick(&links).copied() else { return };
        let (a, b) = self.state.connections[link].route.unwrap_or_default();
        self.record_fault(&[a, b]);
        let spared = self.state.random.below(4) as usize;
        self.state.print_trace(|| format!("wire {link} is dropped silently"));
        for (side, pipe) in self.state.connections[link].pipes.iter_mut().enumerate() {
            pipe.is_dropped |= side != spared;
        }
    }

    /// Cuts a node off for `span`. TCP backs off meanwhile, so some of its connections stay silent until they time out.
    pub(super) fn pause_network(&mut self, slot: usize, span: u64) {
        self.record_fault(&(0..self.state.plan.slots).collect::<Vec<_>>());
        self.state.print_trace(|| format!("the network of node {slot} pauses for {} ms", span / MILLI));
        self.state.network.partition(&Partition::Isolate(slot));
        for link in self.open_links(Some(slot)) {
            let is_dropped = self.state.random.coin();
            for pipe in &mut self.state.connections[link].pipes {
                pipe.is_dropped |= is_dropped;
            }
        }
        self.state.agenda.after(span, Event::HealNetwork);
    }

    fn blip(&mut self, slot: usize) {
        let span = MILLI + self.state.random.below(self.state.plan.lease());
        if self.state.random.coin() { self.pause_for(slot, span) } else { self.pause_network(slot, span) }
    }

    /// Cuts every node off from all others for `span`.
    pub(super) fn start_outage(&mut self, span: u64) {
        let slots = self.state.plan.slots;
        self.record_fault(&(0..slots).collect::<Vec<_>>());
        self.state.print_trace(|| format!("no node reaches another for {} ms", span / MILLI));
        for (from, to) in (0..slots * slots).map(|n| (n / slots, n % slots)) {
            self.state.network.set_broken(from, to, from != to);
        }
        self.state.agenda.after(span, Event::HealNetwork);
    }

    /// Breaks a connection between nodes at a random byte, possibly after garbage.
    fn cut_link(&mut self) {
        let links = self.open_links(None);
        let Some(link) = self.state.random.pick(&links).copied() else { return };
        let (a, b) = self.state.connections[link].route.unwrap_or_default();
        self.record_fault(&[a, b]);
        self.state.print_trace(|| format!("wire {link} is cut"));
        let side = self.state.random.below(2) as usize;
        for side in [side, 1 - side] {
            let all = self.state.connections[link].pipes[side].in_flight_bytes;
            // Garbage follows only complete frames, because detecting corruption within a message is left to TCP and TLS.
            let is_at_frame_boundary =
                self.state.connections[link].ends[side].socket().is_some_and(|socket| socket.send_queue.unsent() == 0);
            let garbage = is_at_frame_boundary && self.state.random.below(3) == 0;
            let keep = if garbage { all } else { self.state.random.below(all as u64 + 1) as usize };
            let mut garbage_bytes = vec![0; 1 + self.state.random.below(40) as usize];
            for byte in &mut garbage_bytes {
                *byte = self.state.random.bits() as u8;
            }
            let pipe = &mut self.state.connections[link].pipes[side];
            let mut left = keep;
            for chunk in &mut pipe.in_flight {
                if let Chunk::Data(bytes) = chunk {
                    bytes.truncate(left);
                    left -= bytes.len();
                }
            }
            pipe.in_flight_bytes = keep;
            if garbage {
                self.state.send(link, side, Chunk::Data(garbage_bytes));
            }
            self.state.send(link, side, Chunk::Reset);
        }
    }

    fn stall_link(&mut self) {
        let slots = self.state.plan.slots as u64;
        let from = self.state.random.below(slots) as usize;
        let to = self.state.random.below(slots) as usize;
        let span = self.state.random.below(4 * SECOND);
        self.state.print_trace(|| format!("from node {from} to {to} nothing comes for {} ms", span / MILLI));
        self.record_fault(&[from, to]);
        let until = self.state.now() + span;
        self.state.network.clog(from, to, until);
    }

    /// Injects a fault into one disk, or a temporary fault into all of them, as with shared storage.
    fn inject_disk_fault(&mut self, slot: usize) {
        let is_single_node = self.state.running_slots().len() == 1;
        let random = &mut self.state.random;
        let reserve = *random.pick(&[0, 300, 256 << 10]).unwrap_or(&0);
        let health = *random
            .pick(&[DiskHealth::Breaks, DiskHealth::Hangs, DiskHealth::Full(reserve)])
            .unwrap_or(&DiskHealth::Hangs);
        let all = health != DiskHealth::Breaks && (random.below(4) == 0 || is_single_node);
        if !all && !self.can_spare_one() {
            return;
        }
        let breaks = health == DiskHealth::Breaks;
        // The fault may be brief, or long enough for an eviction.
        let longest = *self.state.random.pick(&[500, 3_000, 20_000]).unwrap_or(&500);
        let duration = self.state.random.below(longest * MILLI);
        let after = if breaks { 3 * SECOND + self.state.random.exponential(5 * SECOND) } else { duration };
        let mut slots = if all { self.state.running_slots() } else { vec![slot] };
        // A broken disk stays broken, since its node is expected to stop.
        let nodes = &self.state.nodes;
        slots.retain(|slot| nodes[*slot].directory.as_ref().is_none_or(|disk| disk.health != DiskHealth::Breaks));
        self.record_fault(&slots);
        for slot in slots {
            self.state.print_trace(|| format!("the disk of node {slot}: {health:?} for {} ms", after / MILLI));
            self.state.nodes[slot].unhealthy_until = u64::MAX;
            self.set_disk_health(slot, health);
            self.state.agenda.after(after, Event::HealDisk { slot });
            if breaks {
                self.state.nodes[slot].draining = true;
                self.accepts_clients[slot] = false;
                self.state.agenda.after(after + 8 * SECOND, Event::Start { slot });
            }
        }
        // A node with a failing disk is evicted as soon as its lease has ended, like a killed one.
        self.state.schedule_burst_after_kill();
    }

    pub(super) fn set_disk_health(&mut self, slot: usize, health: DiskHealth) {
        let node = &mut self.state.nodes[slot];
        let pid = node.pid;
        let next_delay = node.directory.as_mut().and_then(|directory| directory.set_health(health));
        if let (Some(delay), NodeStatus::Up) = (next_delay, node.status) {
            self.state.agenda.after(delay, Event::Disk { slot, pid });
        }
    }

    /// Repairs a node's disk if it is faulty.
    pub(super) fn heal_disk(&mut self, slot: usize) {
        if self.state.nodes[slot].directory.as_ref().is_some_and(|directory| directory.health != DiskHealth::Works) {
            self.record_fault(&[slot]);
            self.state.nodes[slot].unhealthy_until = self.state.now() + SETTLING_TIME;
            self.set_disk_health(slot, DiskHealth::Works);
        }
    }

    /// Connects to a node's cluster port and sends garbage.
    fn send_garbage_to_cluster_port(&mut self) {
        let up = self.state.running_slots();
        let Some(slot) = self.state.random.pick(&up).copied() else { return };
        let conn_index = self.state.connections.len();
        let (far, conn) = self.state.accept(slot, 0, conn_index, 1);
        self.state.connections.push(TcpConnection::new([End::GarbagePeer, far], 10_000, None));
        let from = std::net::SocketAddr::new(ip(200), 5_000);
        self.state.queue_input(slot, 0, HostInput::Linked { conn, from, dial: None });
        let mut bytes = match self.state.random.below(3) {
            0 => b"GET / HTTP/1.1\r\nHost: a\r\n\r\n".to_vec(),
            1 => b"wrs-link".to_vec(),
            _ => Vec::new(),
        };
        for _ in 0..self.state.random.below(60) {
            bytes.push(self.state.random.bits() as u8);
        }
        self.state.send(conn_index, 0, Chunk::Data(bytes));
        if self.state.random.coin() {
            self.state.send(conn_index, 0, Chunk::Fin);
        }
    }
}

/// Injects a fault and schedules the next one.
pub fn inject_and_reschedule(world: &mut World) {
    let mean = world.state.plan.nemesis.mean_ms * MILLI;
    let next = mean / 10 + world.state.random.exponential(mean);
    world.state.agenda.after(next, Event::FaultDue);
    inject_fault(world);
}

/// Injects a random fault, unless that would make too many nodes unavailable.
pub fn inject_fault(world: &mut World) {
    let nemesis = world.state.plan.nemesis.clone();
    let weights = [
        nemesis.crash,
        nemesis.drain,
        nemesis.pause,
        nemesis.partition,
        nemesis.cut,
        nemesis.stall,
        nemesis.stranger,
        nemesis.newcomer,
        nemesis.disk,
        nemesis.refuse,
        nemesis.drop,
        nemesis.blip,
        nemesis.outage,
    ];
    if weights.iter().all(|weight| *weight == 0) {
        return;
    }
    let up: Vec<usize> = world
        .state
        .running_slots()
        .into_iter()
        .filter(|slot| !world.state.nodes[*slot].draining && world.state.nodes[*slot].paused_until.is_none())
        .collect();
    let Some(slot) = world.state.random.pick(&up).copied() else { return };
    if world.state.plan.aim.hang && world.state.random.below(3) == 0 {
        return world.hang(slot);
    }
    match world.state.random.weighted(&weights) {
        0 if world.may_exit(slot) => world.kill(slot),
        1 if world.may_exit(slot) => world.drain(slot),
        2 if world.can_spare_one() => world.pause(slot),
        3 => world.partition(),
        4 => world.cut_link(),
        5 => world.stall_link(),
        6 => world.send_garbage_to_cluster_port(),
        7 => {
            let new =
                (0..world.state.nodes.len()).find(|slot| world.state.nodes[*slot].status == NodeStatus::NeverStarted);
            if let Some(slot) = new.filter(|_| !world.is_any_node_discovering()) {
                world.record_fault(&[]);
                world.start(slot);
            }
        }
        8 => world.inject_disk_fault(slot),
        9 => {
            world.record_fault(&[]);
            world.state.refuse_until = world.state.now() + world.state.random.below(2 * SECOND);
        }
        10 => world.drop_link(slot),
        11 if world.can_spare_one() => world.blip(slot),
        12 => {
            let span = world.state.random.below(3 * world.state.plan.config.self_eviction_delay().as_nanos() as u64);
            world.start_outage(span);
        }
        _ => {}
    }
}
