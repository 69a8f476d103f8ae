//! Fault injection: node crashes, drains, pauses and joins, network faults, disk faults, and garbage on the cluster port.

use super::net::{Chunk, End, Wire};
use super::plan::Forming;
use super::state::{Event, Fact, Life, ip};
use super::store::Mood;
use super::world::World;
use crate::sim::{MILLI, Partition, SECOND};

/// The maximum time that a restarted node takes to become a voter again, in nanoseconds.
pub(super) const SETTLING: u64 = 10 * SECOND;
/// The time that a resumed thread takes to catch up on its inputs.
const WAKING: u64 = 50 * MILLI;

impl World {
    /// Whether the node in a slot counts as unavailable: it is down, stalled, stopping, recently started or has a faulty disk.
    fn is_away(&self, slot: usize) -> bool {
        let now = self.state.now();
        let node = &self.state.nodes[slot];
        match node.life {
            Life::Never => false,
            Life::Down => true,
            Life::Up => {
                let hangs = node.desks.first().is_some_and(|head| head.late_until > now);
                hangs
                    || node.paused.is_some()
                    || node.draining
                    || node.failed.is_some()
                    || now < node.started + SETTLING
                    || now < node.ails_until
            }
        }
    }

    /// The number of unavailable nodes.
    fn away(&self) -> usize {
        (0..self.state.nodes.len()).filter(|slot| self.is_away(*slot)).count()
    }

    /// Whether a majority of the seeds could be without state if this node restarted. They may bootstrap a second cluster if they
    /// reach no other seed (`docs/recovery.md`, "Two clusters instead of one").
    fn would_be_forgotten(&self, slot: usize) -> bool {
        let seeds = self.state.plan.nodes;
        let finds_others = match self.state.plan.forming {
            Forming::Given | Forming::Seeds => false,
            // The name resolves to all running nodes, so a single seed finds the others.
            Forming::Dns => seeds == 1,
            Forming::ByHand | Forming::Domain => true,
        };
        let away = (0..seeds).filter(|slot| self.is_away(*slot)).count();
        self.state.plan.memory && slot < seeds && !finds_others && away + 1 > seeds / 2
    }

    fn members_known(&self) -> usize {
        self.state.nodes.iter().filter(|node| node.life != Life::Never).count()
    }

    /// Whether one more unavailable node would leave the cluster without a majority.
    pub(super) fn one_too_many(&self) -> bool {
        self.away() + 1 > self.members_known().saturating_sub(1) / 2
    }

    /// Whether the plan allows one more node to become unavailable.
    pub(super) fn can_spare_one(&self) -> bool {
        self.state.plan.aim.harsh || !self.one_too_many()
    }

    /// Whether the plan allows this node to exit and lose its in-memory state.
    pub(super) fn may_end(&self, slot: usize) -> bool {
        self.can_spare_one() && (self.state.plan.aim.harsh || !self.would_be_forgotten(slot))
    }

    pub(super) fn trouble(&mut self, slots: &[usize]) {
        let now = self.state.now();
        self.state.trouble = now;
        self.state.model.calm = None;
        for slot in slots {
            self.state.nodes[*slot].trouble = now;
        }
    }

    /// Records that more voters have lost their state than the cluster tolerates, so any channel may be lost or reappear.
    fn memory_is_lost(&mut self) {
        self.state.model.loss = true;
        for channel in &mut self.state.model.channels {
            channel.vague = true;
        }
    }

    /// Simulates `kill -9` or a power cut, and usually schedules a restart.
    pub fn kill(&mut self, slot: usize) {
        self.trouble(&[slot]);
        let power = self.state.random.below(3) == 0;
        let dark = power && self.state.random.coin();
        let too_many = self.one_too_many();
        self.stop(slot, power, dark);
        if self.state.plan.memory && too_many {
            self.memory_is_lost();
        }
        let stays_away = self.state.random.below(6) == 0;
        if !stays_away {
            let soon = self.state.plan.aim.rush && self.state.random.below(3) == 0;
            let after = if soon {
                self.state.random.below(50 * MILLI)
            } else {
                50 * MILLI + self.state.random.exponential(2 * SECOND)
            };
            self.state.agenda.after(after, Event::Start { slot });
        }
        self.state.rush_at_the_end_of_a_lease();
    }

    /// Sends SIGTERM, and schedules a restart.
    pub fn drain(&mut self, slot: usize) {
        self.trouble(&[slot]);
        if self.state.plan.memory && self.one_too_many() {
            self.memory_is_lost();
        }
        self.state.nodes[slot].draining = true;
        self.open[slot] = false;
        for here in 0..self.state.nodes[slot].desks.len() {
            self.state.fact(slot, here, Fact::Drain);
        }
        let after = 3 * SECOND + self.state.random.exponential(6 * SECOND);
        self.state.agenda.after(after, Event::Start { slot });
    }

    fn pause(&mut self, slot: usize) {
        let most = *self.state.random.pick(&[200, 2_000, 8_000, 60_000]).unwrap_or(&200);
        let span = MILLI + self.state.random.below(most * MILLI);
        self.pause_for(slot, span);
        self.state.rush_at_the_end_of_a_lease();
    }

    /// Sends SIGSTOP, and SIGCONT after `span`.
    pub(super) fn pause_for(&mut self, slot: usize, span: u64) {
        self.trouble(&[slot]);
        let until = self.state.now() + span;
        self.freeze(slot, None, until);
        self.state.say(|| format!("node {slot} pauses until {:.3}", until as f64 / 1e9));
        let node = &mut self.state.nodes[slot];
        node.paused = Some(until);
        let run = node.run;
        self.state.agenda.at(until, Event::Resume { slot, run });
    }

    /// Stalls a random shard's thread while the node's other shards keep running.
    fn hang(&mut self, slot: usize) {
        let shards = self.state.nodes[slot].desks.len();
        let shard = self.state.random.below(shards as u64) as usize;
        if shards < 2 || shard == 0 && !self.can_spare_one() {
            return;
        }
        self.trouble(&[slot]);
        let most = *self.state.random.pick(&[50, 1_000, 8_000]).unwrap_or(&50);
        self.state.rush_at_the_end_of_a_lease();
        let until = self.state.now() + self.state.random.below(most * MILLI);
        self.state.say(|| format!("shard {shard} of node {slot} hangs until {:.3}", until as f64 / 1e9));
        self.hang_until(slot, shard, until);
    }

    /// Stalls a shard's thread until the given true time.
    pub(super) fn hang_until(&mut self, slot: usize, shard: usize, until: u64) {
        self.state.nodes[slot].desks[shard].late_until = until;
        self.freeze(slot, Some(shard), until);
    }

    /// Records that the clients of a node, or of one of its shards, are not served until `until`.
    fn freeze(&mut self, slot: usize, shard: Option<usize>, until: u64) {
        for client in self.state.model.clients.iter_mut().filter(|client| client.slot == slot && client.lasts()) {
            let place = self.state.wires[client.wire].ends[1].place();
            if shard.is_none_or(|shard| place == Some((slot, shard))) {
                client.frozen_until = until + WAKING;
            }
        }
    }

    fn partition(&mut self) {
        let slots = self.state.plan.slots;
        let random = &mut self.state.random;
        let place = random.below(slots as u64) as usize;
        let other = random.below(slots as u64) as usize;
        let sides: Vec<bool> = (0..slots).map(|_| random.coin()).collect();
        let partition = match random.below(7) {
            0 => Partition::Split(sides),
            1 | 2 => Partition::Isolate(place),
            3 => Partition::Mute(place),
            4 => Partition::Deafen(place),
            5 => Partition::Bridge { sides, through: place },
            _ if place != other => Partition::Link { from: place, to: other },
            _ => Partition::Isolate(place),
        };
        let most = *random.pick(&[300, 3_000, 10_000]).unwrap_or(&300);
        let span = random.below(most * MILLI);
        self.state.say(|| format!("{partition:?} for {} ms", span / MILLI));
        self.state.network.partition(&partition);
        self.state.rush_at_the_end_of_a_lease();
        let all: Vec<usize> = (0..slots).collect();
        self.trouble(&all);
        self.state.agenda.after(span, Event::Mend);
    }

    /// Heals the network. In a run with bursts, some directions stay stalled a little longer.
    pub(super) fn mend_one_way(&mut self) {
        let slots = self.state.plan.slots;
        let (now, mut late) = (self.state.now(), Vec::new());
        for (from, to) in (0..slots * slots).map(|n| (n / slots, n % slots)) {
            if self.state.plan.aim.rush && self.state.network.is_broken(from, to) && self.state.random.below(4) == 0 {
                late.push((from, to, now + self.state.random.below(600 * MILLI)));
            }
        }
        self.state.network.mend();
        for (from, to, until) in late {
            self.state.network.clog(from, to, until);
        }
    }

    /// Breaks a connection between nodes at a random byte, possibly after garbage.
    fn cut(&mut self) {
        let links: Vec<usize> = (0..self.state.wires.len())
            .filter(|wire| {
                let wire = &self.state.wires[*wire];
                wire.route.is_some() && wire.ends.iter().all(|end| end.place().is_some())
            })
            .collect();
        let Some(wire) = self.state.random.pick(&links).copied() else { return };
        let (a, b) = self.state.wires[wire].route.unwrap_or_default();
        self.trouble(&[a, b]);
        self.state.say(|| format!("wire {wire} is cut"));
        let side = self.state.random.below(2) as usize;
        for side in [side, 1 - side] {
            let all = self.state.wires[wire].pipes[side].flight_bytes;
            // Garbage follows only complete frames, because detecting corruption within a message is left to TCP and TLS.
            let whole = self.state.wires[wire].ends[side].sock().is_some_and(|sock| sock.line.unsent() == 0);
            let garbage = whole && self.state.random.below(3) == 0;
            let keep = if garbage { all } else { self.state.random.below(all as u64 + 1) as usize };
            let mut noise = vec![0; 1 + self.state.random.below(40) as usize];
            for byte in &mut noise {
                *byte = self.state.random.bits() as u8;
            }
            let pipe = &mut self.state.wires[wire].pipes[side];
            let mut left = keep;
            for chunk in &mut pipe.flight {
                if let Chunk::Data(bytes) = chunk {
                    bytes.truncate(left);
                    left -= bytes.len();
                }
            }
            pipe.flight_bytes = keep;
            if garbage {
                self.state.send(wire, side, Chunk::Data(noise));
            }
            self.state.send(wire, side, Chunk::Reset);
        }
    }

    fn stall(&mut self) {
        let slots = self.state.plan.slots as u64;
        let from = self.state.random.below(slots) as usize;
        let to = self.state.random.below(slots) as usize;
        let span = self.state.random.below(4 * SECOND);
        self.state.say(|| format!("from node {from} to {to} nothing comes for {} ms", span / MILLI));
        self.trouble(&[from, to]);
        let until = self.state.now() + span;
        self.state.network.clog(from, to, until);
    }

    /// Injects a fault into one disk, or a temporary fault into all of them, as with shared storage.
    fn harm_disks(&mut self, slot: usize) {
        let alone = self.state.up().len() == 1;
        let random = &mut self.state.random;
        let room = *random.pick(&[0, 300, 256 << 10]).unwrap_or(&0);
        let mood = *random.pick(&[Mood::Breaks, Mood::Hangs, Mood::Full(room)]).unwrap_or(&Mood::Hangs);
        let all = mood != Mood::Breaks && (random.below(4) == 0 || alone);
        if !all && !self.can_spare_one() {
            return;
        }
        let breaks = mood == Mood::Breaks;
        // The fault may be brief, or long enough for an eviction.
        let longest = *self.state.random.pick(&[500, 3_000, 20_000]).unwrap_or(&500);
        let spell = self.state.random.below(longest * MILLI);
        let after = if breaks { 3 * SECOND + self.state.random.exponential(5 * SECOND) } else { spell };
        let mut slots = if all { self.state.up() } else { vec![slot] };
        // A broken disk stays broken, since its node is expected to stop.
        let nodes = &self.state.nodes;
        slots.retain(|slot| nodes[*slot].directory.as_ref().is_none_or(|disk| disk.mood != Mood::Breaks));
        self.trouble(&slots);
        for slot in slots {
            self.state.say(|| format!("the disk of node {slot}: {mood:?} for {} ms", after / MILLI));
            self.state.nodes[slot].ails_until = u64::MAX;
            self.disk_becomes(slot, mood);
            self.state.agenda.after(after, Event::Room { slot });
            if breaks {
                self.state.nodes[slot].draining = true;
                self.open[slot] = false;
                self.state.agenda.after(after + 8 * SECOND, Event::Start { slot });
            }
        }
        self.state.rush_at_the_end_of_a_lease();
    }

    fn disk_becomes(&mut self, slot: usize, mood: Mood) {
        let node = &mut self.state.nodes[slot];
        let run = node.run;
        let begins = node.directory.as_mut().and_then(|directory| directory.becomes(mood));
        if let (Some(delay), Life::Up) = (begins, node.life) {
            self.state.agenda.after(delay, Event::Disk { slot, run });
        }
    }

    /// Repairs a node's disk if it is faulty.
    pub(super) fn mend_disk(&mut self, slot: usize) {
        if self.state.nodes[slot].directory.as_ref().is_some_and(|directory| directory.mood != Mood::Works) {
            self.trouble(&[slot]);
            self.state.nodes[slot].ails_until = self.state.now() + SETTLING;
            self.disk_becomes(slot, Mood::Works);
        }
    }

    /// Connects to a node's cluster port and sends garbage.
    fn stranger(&mut self) {
        let up = self.state.up();
        let Some(slot) = self.state.random.pick(&up).copied() else { return };
        let wire = self.state.wires.len();
        let (far, conn) = self.state.accept(slot, 0, wire, 1);
        self.state.wires.push(Wire::new([End::Stranger, far], 10_000, None));
        let from = std::net::SocketAddr::new(ip(200), 5_000);
        self.state.fact(slot, 0, Fact::Linked { conn, from, dial: None });
        let mut bytes = match self.state.random.below(3) {
            0 => b"GET / HTTP/1.1\r\nHost: a\r\n\r\n".to_vec(),
            1 => b"wrs-link".to_vec(),
            _ => Vec::new(),
        };
        for _ in 0..self.state.random.below(60) {
            bytes.push(self.state.random.bits() as u8);
        }
        self.state.send(wire, 0, Chunk::Data(bytes));
        if self.state.random.coin() {
            self.state.send(wire, 0, Chunk::Fin);
        }
    }
}

/// Injects a fault and schedules the next one.
pub fn strike(world: &mut World) {
    let mean = world.state.plan.nemesis.mean_ms * MILLI;
    let next = mean / 10 + world.state.random.exponential(mean);
    world.state.agenda.after(next, Event::Fault);
    fault(world);
}

/// Injects a random fault, unless that would make too many nodes unavailable.
pub fn fault(world: &mut World) {
    let n = world.state.plan.nemesis.clone();
    let weights = [n.crash, n.drain, n.pause, n.partition, n.cut, n.stall, n.stranger, n.newcomer, n.disk, n.refuse];
    if weights.iter().all(|weight| *weight == 0) {
        return;
    }
    let up: Vec<usize> = world
        .state
        .up()
        .into_iter()
        .filter(|slot| !world.state.nodes[*slot].draining && world.state.nodes[*slot].paused.is_none())
        .collect();
    let Some(slot) = world.state.random.pick(&up).copied() else { return };
    if world.state.plan.aim.hang && world.state.random.below(3) == 0 {
        return world.hang(slot);
    }
    match world.state.random.weighted(&weights) {
        0 if world.may_end(slot) => world.kill(slot),
        1 if world.may_end(slot) => world.drain(slot),
        2 if world.can_spare_one() => world.pause(slot),
        3 => world.partition(),
        4 => world.cut(),
        5 => world.stall(),
        6 => world.stranger(),
        7 => {
            let new = (0..world.state.nodes.len()).find(|slot| world.state.nodes[*slot].life == Life::Never);
            if let Some(slot) = new.filter(|_| !world.somebody_looks_around()) {
                world.trouble(&[]);
                world.start(slot);
            }
        }
        8 => world.harm_disks(slot),
        9 => {
            world.trouble(&[]);
            world.state.refuse_until = world.state.now() + world.state.random.below(2 * SECOND);
        }
        _ => {}
    }
}
