//! The lifecycle of nodes: bootstrap, crashes, restarts, disk loss and rejoining.

use std::rc::Rc;

use wrs_raft::{Boot, Conf, HardState, Incarnation, NodeId, Raft, Stay, Time};

use super::app::App;
use super::history::ShadowLog;
use super::node::{SavedSnapshot, State, View};
use super::plan::NODES;
use super::wal::Wal;
use super::world::{Event, World};
use crate::sim::Crash;

impl World {
    /// Starts one of the initial voters.
    pub(super) fn bootstrap(&mut self, slot: usize) {
        let initial = Boot::found((1..=self.plan.initial_voters as u64).map(NodeId));
        let app = self.history.app.clone();
        let saved = SavedSnapshot { meta: initial.snapshot.clone(), app: app.clone(), is_local: true };
        self.new_disk(slot);
        let node = &mut self.nodes[slot];
        node.snapshots.push(Rc::new(saved));
        node.app = app;
        node.written = ShadowLog::bootstrapped();
        node.durable = ShadowLog::bootstrapped();
        node.durable_hard = initial.hard;
        self.start(slot, initial);
        let node = &mut self.nodes[slot];
        // After a restart, the initial configuration is known only from the disk, so persist it now.
        if let Some(checkpoint) = node.machine.as_ref().filter(|_| !node.config.in_memory).and_then(Raft::checkpoint) {
            node.wal.append(&mut node.disk, &checkpoint);
            node.wal.sync_now(&mut node.disk);
        }
    }

    /// Gives a node an empty disk, and with it a new incarnation.
    pub(super) fn new_disk(&mut self, slot: usize) {
        let node = &mut self.nodes[slot];
        if !(node.config.in_memory && node.lost_at > 0 && fault!(MemoryComesBack)) {
            node.config.incarnation = Incarnation(node.next_incarnation);
        }
        node.disk.wipe();
        node.wal = Wal::create(&mut node.disk, node.id, node.next_incarnation);
    }

    /// Assigns the node's next incarnation in advance, so that the operator can put it in a membership change.
    pub(super) fn assign_incarnation(&mut self, slot: usize) {
        self.next_incarnation += 1;
        self.nodes[slot].next_incarnation = self.next_incarnation;
    }

    /// Starts the state machine from `initial`. It must accept that state, and its log must end where the written log
    /// does.
    pub(super) fn start(&mut self, slot: usize, initial: Boot) {
        let now = self.agenda.now();
        let node = &mut self.nodes[slot];
        node.config.seed = self.random.bits();
        let base = initial.snapshot.index;
        match Raft::new(node.config.clone(), initial, Time::from_nanos(node.clock.local(now))) {
            Ok(machine) => {
                node.view = View {
                    term: machine.term(),
                    vote: machine.vote().map(|vote| vote.0),
                    is_leader: false,
                    commit: machine.log().committed(),
                    applied: machine.log().applied(),
                    first: machine.log().first_index(),
                    conf_index: base,
                };
                node.machine = Some(machine);
                node.state = State::Up;
                let last = node.written.last();
                let held = node.machine.as_ref().map_or(0, |machine| machine.log().last_index());
                self.coverage.hit("starts");
                if held != last {
                    self.fail("recovery", format!("node {} starts with {held} of {last} entries", slot + 1));
                }
                self.flush(slot);
            }
            Err(error) => self.fail("recovery", format!("node {} cannot start: {error}", slot + 1)),
        }
    }

    /// Whether the node may crash. An in-memory node loses its state in a crash, and Raft guarantees nothing once a
    /// majority has lost its state (see `Config::in_memory`).
    pub(super) fn may_crash(&self, slot: usize) -> bool {
        let node = &self.nodes[slot];
        !node.config.in_memory || node.stranger || self.may_lose_disk(slot)
    }

    /// Crashes a node if `may_crash` permits it. With `restarts`, it restarts after a random delay. An in-memory node
    /// loses its state instead, and has to rejoin.
    pub(super) fn crash(&mut self, slot: usize, restarts: bool) {
        if !self.nodes[slot].is_alive() || !self.may_crash(slot) {
            return;
        }
        if self.nodes[slot].config.in_memory {
            self.coverage.hit("memories lost");
            return self.lose_disk(slot);
        }
        self.stop(slot);
        if restarts {
            let delay = self.random.exponential(self.plan.downtime_mean);
            let boot = self.nodes[slot].boot;
            self.agenda.after(delay, Event::Restart { node: slot, boot });
        }
    }

    /// Handles a scheduled crash, unless the liveness phase has begun.
    pub(super) fn cut_power(&mut self, slot: usize) {
        if !self.healing {
            self.coverage.hit("power cuts");
            self.crash(slot, true);
        }
    }

    /// Ends a node's process if it is running. A random part of its unsynced writes survives.
    fn stop(&mut self, slot: usize) {
        let node = &mut self.nodes[slot];
        if !node.is_alive() {
            return;
        }
        self.coverage.hit("crashes");
        let crash = match self.random.below(4) {
            0 => Crash::LoseAll,
            1 => Crash::KeepAll,
            2 => Crash::Prefix,
            _ => Crash::Sectors,
        };
        node.disk.crash(crash);
        node.transfers.crash(crash);
        node.clear_volatile_state();
        node.state = State::Down;
    }

    /// Restarts a node from its disk, or with an empty disk if it has lost its own. Recovery may fail only on a
    /// corrupted disk.
    pub(super) fn restart(&mut self, slot: usize) {
        match self.nodes[slot].state {
            State::Down => {}
            State::Lost { removed: true } => return self.join(slot),
            State::Lost { .. } if fault!(MemoryComesBack) && self.nodes[slot].config.in_memory => {
                return self.join(slot);
            }
            State::Lost { removed: false } if self.is_listed_with_old_incarnation(slot) => {
                return self.join_as_stranger(slot);
            }
            State::NeverStarted | State::Up | State::Paused | State::Lost { removed: false } => return,
        }
        if self.plan.changes_election_options && self.random.coin() && !self.healing {
            let config = &mut self.nodes[slot].config;
            config.pre_vote = self.random.coin();
            config.check_quorum = self.random.coin();
        }
        let node = &mut self.nodes[slot];
        let had_state = node.durable_hard.term > 0;
        let mut initial = match node.wal.recover(&mut node.disk) {
            // The bootstrap record has no id that recovery could be told to expect. So corruption can also show as an
            // empty log on a disk that had state.
            Ok(recovered) if node.is_corrupted && had_state && recovered.boot.hard.term == 0 => {
                self.coverage.hit("rot found");
                return self.lose_disk(slot);
            }
            Ok(recovered) => recovered.boot,
            Err(_) if node.is_corrupted => {
                self.coverage.hit("rot found");
                return self.lose_disk(slot);
            }
            Err(error) => return self.fail("recovery", format!("node {}: {error}", slot + 1)),
        };
        // Some unsynced records may have survived the crash.
        while let Some(record) = self.nodes[slot].unsynced.pop_front() {
            if record.id <= initial.record {
                self.note_durable(slot, &record);
            }
        }
        self.check_recovered(slot, &initial);
        let node = &mut self.nodes[slot];
        let last = initial.entries.last().map_or(initial.snapshot.index, |entry| entry.index);
        // Restore the snapshot that the log refers to, or sometimes a newer local one. That is not an option with
        // `apply_before_persisted`, where a snapshot may be ahead of the log.
        let newer = !node.config.apply_before_persisted && self.random.coin();
        let usable = |saved: &&Rc<SavedSnapshot>| {
            saved.meta.index == initial.snapshot.index
                || (newer && saved.is_local && (initial.snapshot.index..=last).contains(&saved.meta.index))
        };
        let newest = node.snapshots.iter().filter(usable).max_by_key(|saved| saved.meta.index).cloned();
        if newest.is_none() && initial.snapshot.index > 0 {
            return self
                .fail("snapshots exist", format!("node {} has no snapshot at {}", slot + 1, initial.snapshot.index));
        }
        node.app = newest.map(|saved| saved.app.clone()).unwrap_or_default();
        initial.applied = node.app.applied;
        node.written = node.durable.clone();
        node.durable_hard = initial.hard;
        self.start(slot, initial);
    }

    /// Starts a node with an empty disk, either for the first time or after it has lost its disk.
    pub(super) fn join(&mut self, slot: usize) {
        self.coverage.hit("joins");
        self.new_disk(slot);
        let node = &mut self.nodes[slot];
        node.snapshots.clear();
        node.transfers.wipe();
        node.app = App::default();
        node.unsynced.clear();
        node.written = ShadowLog::default();
        let lost_log = std::mem::take(&mut node.durable);
        node.durable_hard = HardState::default();
        node.is_corrupted = false;
        node.is_rejoining = node.config.in_memory && node.lost_at > 0;
        if !std::mem::take(&mut node.stranger) {
            node.lost_log = lost_log;
        }
        self.start(slot, Boot::empty());
    }

    /// Whether the group still lists this node under the incarnation of a disk that it has lost.
    pub(super) fn is_listed_with_old_incarnation(&self, slot: usize) -> bool {
        let (id, next_incarnation) = (NodeId(slot as u64 + 1), self.nodes[slot].next_incarnation);
        let known = |conf: &Conf| conf.stay(id).is_none_or(|stay| ![0, next_incarnation].contains(&stay.incarnation.0));
        let member = self.history.confs.last().is_some_and(|(_, conf)| conf.contains(id));
        // The group can detect the new incarnation only if every configuration that may be in force specifies the old
        // one.
        member && self.confs_in_force().iter().all(known)
    }

    /// Starts a node that has lost its disk before the group has removed it, as a hasty operator would.
    pub(super) fn join_as_stranger(&mut self, slot: usize) {
        self.coverage.hit("strangers");
        self.join(slot);
        self.nodes[slot].stranger = true;
    }

    /// Destroys a node's disk, or the state of an in-memory node.
    pub(super) fn lose_disk(&mut self, slot: usize) {
        self.stop(slot);
        self.coverage.hit("disks lost");
        let removed = !self.history.confs.last().is_some_and(|(_, conf)| conf.contains(NodeId(slot as u64 + 1)));
        let newest = self.nodes.iter().map(|node| node.written.last()).max().unwrap_or(0);
        self.assign_incarnation(slot);
        let node = &mut self.nodes[slot];
        node.clear_volatile_state();
        node.state = State::Lost { removed };
        node.lost_at = newest.max(self.history.committed.last());
        // Keep `durable` until the node rejoins, because its earlier acknowledgements still count.
        node.unsynced.clear();
        let returns =
            self.is_listed_with_old_incarnation(slot) || (fault!(MemoryComesBack) && self.nodes[slot].config.in_memory);
        if !removed && returns && self.random.coin() {
            let delay = self.random.exponential(self.plan.downtime_mean);
            let boot = self.nodes[slot].boot;
            self.agenda.after(delay, Event::Restart { node: slot, boot });
        }
    }

    pub(super) fn resume(&mut self, slot: usize) {
        let node = &mut self.nodes[slot];
        if node.state != State::Paused {
            return;
        }
        node.state = State::Up;
        for event in std::mem::take(&mut node.inbox) {
            if self.violation.is_none() {
                self.handle_event(event);
                self.drain_inputs();
            }
        }
    }

    /// Updates the nodes after a membership change has been committed. Marks lost nodes that have been removed, and
    /// schedules the start of those that have been added again.
    pub(super) fn on_conf_committed(&mut self) {
        let Some((_, conf)) = self.history.confs.last() else { return };
        for slot in 0..NODES {
            let id = NodeId(slot as u64 + 1);
            let stay = conf.stay(id);
            let node = &mut self.nodes[slot];
            if node.is_rejoining && node.is_alive() && !node.stranger && conf.is_voter(id) {
                node.is_rejoining = false;
                self.coverage.hit("voters again after losing all");
            }
            match (node.state, stay) {
                (State::Up | State::Paused | State::Down, stay) if node.stranger => {
                    let own = |stay: Stay| [Incarnation(0), node.config.incarnation].contains(&stay.incarnation);
                    node.stranger = !stay.is_none_or(own);
                }
                (State::Lost { removed: false }, None) => node.state = State::Lost { removed: true },
                // The node lost its disk again after the change was proposed, so it was added with an obsolete
                // incarnation.
                (State::Lost { removed: true }, Some(stay))
                    if ![0, node.next_incarnation].contains(&stay.incarnation.0) =>
                {
                    node.state = State::Lost { removed: false };
                }
                (State::Lost { removed: true }, Some(_)) => {
                    let boot = node.boot;
                    self.agenda.after(self.plan.election_timeout / 8, Event::Restart { node: slot, boot });
                }
                _ => {}
            }
        }
    }
}
