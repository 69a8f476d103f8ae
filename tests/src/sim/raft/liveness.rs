//! The liveness phase, which detects a cluster that is safe but stuck.
//!
//! First a random *core* is healed, and must elect a leader and commit. The core has a quorum in every configuration
//! that may be in force. The other nodes are isolated or only partly connected. Then all nodes are healed, and must
//! converge.

use wrs_raft::{Conf, NodeId, Raft};

use super::check::holds_quorum;
use super::client::NO_CLIENT;
use super::history::ProposalOutcome;
use super::node::{Node, State};
use super::plan::NODES;
use super::world::{Event, World};
use crate::sim::{DiskFaults, LinkFaults, MICRO};

/// The number of election timeouts after which a cluster without progress counts as stuck.
const STALL_TIMEOUTS: u64 = 40;
/// The maximum length of a wait in election timeouts, even if the cluster makes progress.
const WAIT_TIMEOUTS_MAX: u64 = 2_000;
/// The number of events in the liveness phase that counts as a message storm.
const EVENTS_MAX: u64 = 600_000;

/// Limits a wait. A peer that is far behind may need a long time, so the wait continues while some log makes progress.
#[derive(Default)]
struct ProgressTimeout {
    elapsed: u64,
    stalled: u64,
    best_progress: u64,
}

impl ProgressTimeout {
    /// Whether to keep waiting. Call it once per election timeout.
    fn keep_waiting(&mut self, world: &World) -> bool {
        let logs: u64 = world.nodes.iter().map(|node| node.durable.last() + node.app.applied).sum();
        self.stalled = if logs > self.best_progress { 0 } else { self.stalled + 1 };
        self.best_progress = self.best_progress.max(logs);
        self.elapsed += 1;
        world.violation.is_none() && self.stalled <= STALL_TIMEOUTS && self.elapsed <= WAIT_TIMEOUTS_MAX
    }
}

impl World {
    /// Checks that a healed core commits, and then that the fully healed cluster converges and becomes idle.
    pub(super) fn check_liveness(&mut self) {
        let Some(core) = self.draw_core() else {
            // Permitted by docs/cluster.md#recover-from-the-loss-of-a-majority: no changes are accepted without a majority.
            self.coverage.hit("liveness not owed");
            return;
        };
        self.coverage.hit("liveness checked");
        self.heal(&core);
        if !self.core_commits() {
            return self.fail("a healed core commits", self.describe(&core));
        }
        // Heal all links, and start every node that has an intact disk.
        let all: Vec<bool> = self.nodes.iter().map(|node| node.is_intact()).collect();
        self.network.heal();
        self.start_all(&all);
        self.clients_stopped = true;
        if !self.run_while_progressing(|world| world.joint_is_left() && world.has_converged()) {
            return self.fail("all nodes converge", self.describe(&all));
        }
        self.check_idle();
    }

    /// Checks that an idle group causes no more events than its heartbeats explain.
    fn check_idle(&mut self) {
        // Let the messages in transit arrive first.
        let until = self.agenda.now() + 10 * self.plan.election_timeout;
        while self.agenda.next_at().is_some_and(|at| at < until) && self.violation.is_none() {
            self.step();
        }
        let from = self.events;
        let until = self.agenda.now() + 4 * self.plan.election_timeout;
        while self.agenda.next_at().is_some_and(|at| at < until) && self.violation.is_none() {
            self.step();
        }
        let beats = 4 * self.plan.election_timeout / self.plan.config.heartbeat_interval.as_nanos() as u64;
        let bound = 500 + beats * NODES as u64 * 6;
        if self.events - from > bound {
            self.fail("an idle group is quiet", format!("{} events, at most {bound}", self.events - from));
        }
    }

    /// Proposes to the newest leader once per election timeout. Returns whether one of the proposals was reported as
    /// committed.
    fn core_commits(&mut self) -> bool {
        let first = self.history.attempts.len();
        let is_committed = |world: &World| {
            let probes = world.history.attempts.get(first..).unwrap_or_default();
            probes.iter().any(|attempt| attempt.client == NO_CLIENT && attempt.outcome == ProposalOutcome::Committed)
        };
        let mut timeout = ProgressTimeout::default();
        while timeout.keep_waiting(self) {
            if self.run_until(1, is_committed) {
                return true;
            }
            if let Some(leader) = self.newest_leader(&[true; NODES]) {
                self.burst(leader, 1, 20);
                self.drain_inputs();
            }
        }
        false
    }

    /// Runs until `done` holds, or returns `false` if progress stops.
    ///
    /// Proposes entries where necessary, because the outcome of a truncated proposal is known only once another entry
    /// is committed at its index.
    fn run_while_progressing(&mut self, done: impl Fn(&World) -> bool + Copy) -> bool {
        let mut timeout = ProgressTimeout::default();
        while timeout.keep_waiting(self) {
            if self.run_until(1, done) {
                return true;
            }
            let open = self.history.attempts.iter().filter(|attempt| attempt.outcome == ProposalOutcome::Pending);
            let highest = open.map(|attempt| attempt.accepted_at).max().unwrap_or(0);
            if let (true, Some((leader, _))) = (highest > self.history.committed.last(), self.leader_conf()) {
                self.burst(leader, 1, 20);
                self.drain_inputs();
            }
        }
        false
    }

    /// Runs until `done` holds, for about `timeouts` election timeouts at most. Returns `false` on a timeout.
    fn run_until(&mut self, timeouts: u64, done: impl Fn(&World) -> bool) -> bool {
        let until = self.agenda.now() + timeouts * self.plan.election_timeout;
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
                self.fail("there is no message storm", self.describe(&[true; NODES]));
            }
            if !self.step() {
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
        let knows_incarnation = |node: &Node| {
            let stay = self.history.conf_at(node.durable_hard.commit).stay(NodeId(node.id));
            node.is_alive() || stay.is_none_or(|stay| [0, node.config.incarnation.0].contains(&stay.incarnation.0))
        };
        let intact: Vec<bool> = self.nodes.iter().map(|node| node.can_vote() && knows_incarnation(node)).collect();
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
        self.network.heal_core(core);
        self.connect_partially(core);
        for node in &mut self.nodes {
            let sync = node.disk.faults.sync_min;
            node.disk.faults = DiskFaults { sync_mean: sync, ..DiskFaults::none(sync) };
            node.crash_in = None;
        }
        self.plan.batch_ppm = 0;
        self.plan.think_mean = self.plan.think_mean.max(self.plan.election_timeout / 8);
        self.start_all(core);
    }

    /// Connects some outside nodes to one core node each, possibly in only one direction. With pre-vote and
    /// check-quorum enabled, they must not disrupt the core.
    fn connect_partially(&mut self, core: &[bool]) {
        let resists_disruption =
            self.plan.config.pre_vote && self.plan.config.check_quorum && !self.plan.changes_election_options;
        if !resists_disruption || self.random.coin() {
            return;
        }
        let inside: Vec<usize> = (0..NODES).filter(|slot| core[*slot]).collect();
        for outside in (0..NODES).filter(|slot| !core[*slot]) {
            let Some(bridge) = self.random.pick(&inside).copied() else { return };
            let (can_receive, can_send) = (self.random.coin(), self.random.coin());
            self.network.set_broken(bridge, outside, !can_receive);
            self.network.set_broken(outside, bridge, !can_send);
            self.coverage.hit("half connected");
        }
    }

    /// Starts and resumes every node of `core`.
    fn start_all(&mut self, core: &[bool]) {
        for slot in (0..NODES).filter(|slot| core[*slot]) {
            match self.nodes[slot].state {
                State::Down => self.restart(slot),
                State::Paused => {
                    let boot = self.nodes[slot].boot;
                    self.handle_event(Event::Resume { node: slot, boot });
                }
                State::NeverStarted | State::Up | State::Lost { .. } => {}
            }
        }
    }

    /// The leader with the highest term in `core`, if there is one.
    fn newest_leader(&self, core: &[bool]) -> Option<usize> {
        let leaders = (0..NODES).filter(|slot| core[*slot] && self.nodes[*slot].is_leader());
        leaders.max_by_key(|slot| self.nodes[*slot].view.term)
    }

    /// The slot and configuration of the newest leader.
    fn leader_conf(&self) -> Option<(usize, &Conf)> {
        let leader = self.newest_leader(&[true; NODES])?;
        Some((leader, self.nodes[leader].machine.as_ref()?.conf()))
    }

    /// Whether the leader has left any joint configuration with `auto_leave`. Leaving the others is the operator's job.
    fn joint_is_left(&self) -> bool {
        self.leader_conf().is_some_and(|(_, conf)| !conf.is_joint() || !conf.auto_leave)
    }

    /// Whether every running member has applied the committed log, and has reported the outcome of all its proposals
    /// and reads. Strangers are exempt.
    fn has_converged(&self) -> bool {
        let Some((leader, conf)) = self.leader_conf() else { return false };
        let committed = self.nodes[leader].view.commit;
        let mut members = conf.members().into_iter().map(|id| &self.nodes[id.0 as usize - 1]);
        // Permitted by docs/cluster.md#replace-a-disk: a node that has lost its disk catches up only once it has replaced its former self.
        if !members.all(|node| !node.is_alive() || node.stranger || node.app.applied >= committed) {
            return false;
        }
        let is_exempt = |node: (usize, u32)| {
            let proposer = &self.nodes[node.0];
            // Permitted by docs/errors.md#status-codes: an outcome can stay unknown, here to a node that has crashed or was removed.
            proposer.boot != node.1 || !proposer.is_alive() || proposer.stranger || !conf.contains(NodeId(proposer.id))
        };
        let open = self
            .history
            .attempts
            .iter()
            .any(|attempt| attempt.outcome == ProposalOutcome::Pending && !is_exempt(attempt.node));
        let reads = |machine: &Raft| machine.status().reads_pending > 0;
        let has_pending_reads = self.nodes.iter().any(|node| {
            conf.contains(NodeId(node.id))
                && !node.stranger
                && (!node.reads.is_empty() || node.machine.as_ref().is_some_and(reads))
        });
        !open && !has_pending_reads
    }

    fn describe(&self, core: &[bool]) -> String {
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
