//! The liveness phase, which detects a cluster that is safe but stuck.
//!
//! First a random *core* is healed, and must elect a leader and commit. The core has a quorum in every configuration
//! that may be in force. The other nodes are isolated or only partly connected. Then all nodes are healed, and must
//! converge.

use wrs_raft::{Conf, NodeId, Raft};

use super::check::holds_quorum;
use super::client::NOBODY;
use super::history::Fate;
use super::node::{Node, State};
use super::plan::NODES;
use super::world::{Event, World};
use crate::sim::{DiskFaults, LinkFaults, MICRO};

/// The number of election timeouts after which a cluster without progress counts as stuck.
const STILL_TIMEOUTS: u64 = 40;
/// The maximum length of a wait in election timeouts, even if the cluster makes progress.
const ALL_TIMEOUTS: u64 = 2_000;
/// The number of events in the liveness phase that counts as a message storm.
const EVENTS_MAX: u64 = 600_000;

/// Limits a wait. A peer that is far behind may need a long time, so the wait continues while some log makes progress.
#[derive(Default)]
struct Patience {
    all: u64,
    still: u64,
    held: u64,
}

impl Patience {
    /// Whether to keep waiting. Call it once per election timeout.
    fn lasts(&mut self, world: &World) -> bool {
        let logs: u64 = world.nodes.iter().map(|node| node.durable.last() + node.app.applied).sum();
        self.still = if logs > self.held { 0 } else { self.still + 1 };
        self.held = self.held.max(logs);
        self.all += 1;
        world.violation.is_none() && self.still <= STILL_TIMEOUTS && self.all <= ALL_TIMEOUTS
    }
}

impl World {
    /// Checks that a healed core commits, and then that the fully healed cluster converges and becomes idle.
    pub(super) fn live(&mut self) {
        let Some(core) = self.draw_core() else {
            self.coverage.hit("liveness not owed");
            return;
        };
        self.coverage.hit("liveness checked");
        self.heal(&core);
        if !self.core_commits() {
            return self.fail("a healed core commits", self.picture(&core));
        }
        // Heal all links, and start every node that has an intact disk.
        let all: Vec<bool> = self.nodes.iter().map(|node| node.is_intact()).collect();
        self.network.mend();
        self.wake_all(&all);
        self.quiet = true;
        if !self.run_on(|world| world.joint_is_left() && world.settled()) {
            return self.fail("all nodes converge", self.picture(&all));
        }
        self.check_idle();
    }

    /// Checks that an idle group causes no more events than its heartbeats explain.
    fn check_idle(&mut self) {
        // Let the messages in transit arrive first.
        let until = self.agenda.now() + 10 * self.plan.election;
        while self.agenda.next_at().is_some_and(|at| at < until) && self.violation.is_none() {
            self.turn();
        }
        let from = self.events;
        let until = self.agenda.now() + 4 * self.plan.election;
        while self.agenda.next_at().is_some_and(|at| at < until) && self.violation.is_none() {
            self.turn();
        }
        let beats = 4 * self.plan.election / self.plan.config.heartbeat_interval.as_nanos() as u64;
        let bound = 500 + beats * NODES as u64 * 6;
        if self.events - from > bound {
            self.fail("an idle group is quiet", format!("{} events, at most {bound}", self.events - from));
        }
    }

    /// Proposes to the newest leader once per election timeout. Returns whether one of the proposals was reported as
    /// committed.
    fn core_commits(&mut self) -> bool {
        let first = self.history.attempts.len();
        let told = |world: &World| {
            let probes = world.history.attempts.get(first..).unwrap_or_default();
            probes.iter().any(|attempt| attempt.client == NOBODY && attempt.fate == Fate::Committed)
        };
        let mut patience = Patience::default();
        while patience.lasts(self) {
            if self.run_until(1, told) {
                return true;
            }
            if let Some(leader) = self.led(&[true; NODES]) {
                self.burst(leader, 1, 20);
                self.drain();
            }
        }
        false
    }

    /// Runs until `done` holds, or returns `false` if progress stops.
    ///
    /// Proposes entries where necessary, because the outcome of a truncated proposal is known only once another entry
    /// is committed at its index.
    fn run_on(&mut self, done: impl Fn(&World) -> bool + Copy) -> bool {
        let mut patience = Patience::default();
        while patience.lasts(self) {
            if self.run_until(1, done) {
                return true;
            }
            let open = self.history.attempts.iter().filter(|attempt| attempt.fate == Fate::Open);
            let highest = open.map(|attempt| attempt.accepted).max().unwrap_or(0);
            if let (true, Some((leader, _))) = (highest > self.history.committed.last(), self.conf_now()) {
                self.burst(leader, 1, 20);
                self.drain();
            }
        }
        false
    }

    /// Runs until `done` holds, for about `timeouts` election timeouts at most. Returns `false` on a timeout.
    fn run_until(&mut self, timeouts: u64, done: impl Fn(&World) -> bool) -> bool {
        let until = self.agenda.now() + timeouts * self.plan.election;
        let limit = self.spec.events + EVENTS_MAX;
        while self.violation.is_none() {
            if self.events.is_multiple_of(32) || self.agenda.len() < 8 {
                if done(self) {
                    return true;
                }
                if self.agenda.now() > until {
                    return false;
                }
            }
            if self.events > limit {
                self.fail("there is no message storm", self.picture(&[true; NODES]));
            }
            if !self.turn() {
                return done(self);
            }
        }
        true
    }

    /// Picks a set of nodes with a quorum in every configuration that may be in force. Returns `None` if too few nodes
    /// can vote, in which case Raft does not guarantee liveness (see "Guarantees" in the documentation of `wrs_raft`).
    fn draw_core(&mut self) -> Option<Vec<bool>> {
        let confs = self.confs_in_force();
        // A node that is down may have become a voter again before its disk recorded its new incarnation. It would
        // restart as a stranger, so it cannot be in the core.
        let knows_itself = |node: &Node| {
            let stay = self.history.conf_at(node.durable_hard.commit).stay(NodeId(node.id));
            node.is_alive() || stay.is_none_or(|stay| [0, node.config.incarnation.0].contains(&stay.incarnation.0))
        };
        let intact: Vec<bool> = self.nodes.iter().map(|node| node.can_vote() && knows_itself(node)).collect();
        let enough = |core: &[bool]| confs.iter().all(|conf| holds_quorum(conf, |id: NodeId| core[id.0 as usize - 1]));
        if !enough(&intact) {
            return None;
        }
        let mut order: Vec<usize> = (0..NODES).filter(|slot| intact[*slot]).collect();
        self.random.shuffle(&mut order);
        let mut core = vec![false; NODES];
        for slot in order {
            if !enough(&core) {
                core[slot] = true;
            }
        }
        // Sometimes include more nodes than necessary.
        for slot in 0..NODES {
            core[slot] |= intact[slot] && self.random.below(4) == 0;
        }
        Some(core)
    }

    fn heal(&mut self, core: &[bool]) {
        self.healing = true;
        let delay = self.plan.link.delay_min.max(20 * MICRO);
        self.network.faults = LinkFaults { ordered: false, delay_mean: delay, ..LinkFaults::none(delay) };
        self.network.mend_core(core);
        self.leak(core);
        for node in &mut self.nodes {
            let sync = node.disk.faults.sync_min;
            node.disk.faults = DiskFaults { sync_mean: sync, ..DiskFaults::none(sync) };
            node.crash_in = None;
        }
        self.plan.batch_ppm = 0;
        self.plan.think_mean = self.plan.think_mean.max(self.plan.election / 8);
        self.wake_all(core);
    }

    /// Connects some outside nodes to one core node each, possibly in only one direction. With pre-vote and
    /// check-quorum enabled, they must not disrupt the core.
    fn leak(&mut self, core: &[bool]) {
        let careful = self.plan.config.pre_vote && self.plan.config.check_quorum && !self.plan.flip;
        if !careful || self.random.coin() {
            return;
        }
        let inside: Vec<usize> = (0..NODES).filter(|slot| core[*slot]).collect();
        for outside in (0..NODES).filter(|slot| !core[*slot]) {
            let Some(bridge) = self.random.pick(&inside).copied() else { return };
            let (hears, heard) = (self.random.coin(), self.random.coin());
            self.network.set_broken(bridge, outside, !hears);
            self.network.set_broken(outside, bridge, !heard);
            self.coverage.hit("half connected");
        }
    }

    /// Starts and resumes every node of `core`.
    fn wake_all(&mut self, core: &[bool]) {
        for slot in (0..NODES).filter(|slot| core[*slot]) {
            match self.nodes[slot].state {
                State::Down => self.restart(slot),
                State::Paused => {
                    let life = self.nodes[slot].life;
                    self.happen(Event::Resume { node: slot, life });
                }
                State::Unborn | State::Up | State::Lost { .. } => {}
            }
        }
    }

    /// The leader with the highest term in `core`, if there is one.
    fn led(&self, core: &[bool]) -> Option<usize> {
        let leaders = (0..NODES).filter(|slot| core[*slot] && self.nodes[*slot].leads());
        leaders.max_by_key(|slot| self.nodes[*slot].view.term)
    }

    /// The slot and configuration of the newest leader.
    fn conf_now(&self) -> Option<(usize, &Conf)> {
        let leader = self.led(&[true; NODES])?;
        Some((leader, self.nodes[leader].machine.as_ref()?.conf()))
    }

    /// Whether the leader has left any joint configuration with `auto_leave`. Leaving the others is the operator's job.
    fn joint_is_left(&self) -> bool {
        self.conf_now().is_some_and(|(_, conf)| !conf.is_joint() || !conf.auto_leave)
    }

    /// Whether every running member has applied the committed log, and has reported the outcome of all its proposals
    /// and reads. Strangers are exempt.
    fn settled(&self) -> bool {
        let Some((leader, conf)) = self.conf_now() else { return false };
        let committed = self.nodes[leader].view.commit;
        let mut members = conf.members().into_iter().map(|id| &self.nodes[id.0 as usize - 1]);
        if !members.all(|node| !node.is_alive() || node.stranger || node.app.applied >= committed) {
            return false;
        }
        let told = |node: (usize, u32)| {
            let place = &self.nodes[node.0];
            // A node that has crashed or was removed may never learn the outcome of its proposals.
            place.life != node.1 || !place.is_alive() || place.stranger || !conf.contains(NodeId(place.id))
        };
        let open = self.history.attempts.iter().any(|attempt| attempt.fate == Fate::Open && !told(attempt.node));
        let reads = |machine: &Raft| machine.status().reads_pending > 0;
        let asked = self.nodes.iter().any(|node| {
            conf.contains(NodeId(node.id))
                && !node.stranger
                && (!node.reads.is_empty() || node.machine.as_ref().is_some_and(reads))
        });
        !open && !asked
    }

    fn picture(&self, core: &[bool]) -> String {
        let mut text = format!("committed {}", self.history.committed.last());
        for (slot, node) in self.nodes.iter().enumerate() {
            let Some(machine) = &node.machine else { continue };
            let status = machine.status();
            text += &format!(
                "; {}{}: {:?} term {} leader {:?} last {} commit {} applied {}/{} held {} records {} proposals {} reads {} {}",
                slot + 1,
                if core[slot] { "*" } else { "" },
                status.role,
                status.term,
                status.leader.map(|leader| leader.0),
                status.last_index,
                status.commit,
                status.applied,
                node.app.applied,
                status.messages_held,
                status.records_pending,
                status.proposals_pending,
                status.reads_pending,
                status.conf
            );
            for (id, progress) in status.progress.iter().filter(|(_, progress)| progress.matched < status.commit) {
                text += &format!(" [{id}: {progress}, session {}, snapshot {}]", progress.session, status.snapshot);
            }
        }
        text
    }
}
