//! The states that tests wait for, and the check that ends each of them.

use super::disk::CAPACITY;
use super::shard::Load;
use super::world::{BACKGROUND_PERCENT, World};
use crate::protocol::Health;

impl World {
    /// Whether `voters` running nodes are the whole group, according to each of their checkpoints.
    pub(super) fn has_voters(&self, voters: usize) -> bool {
        let replicas: Vec<_> = self.ids().into_iter().filter_map(|id| self.process(id)?.partition.inspect()).collect();
        let all: Vec<_> = replicas.iter().map(|replica| (replica.identity, true)).collect();
        all.len() == voters && replicas.iter().all(|replica| replica.members == all)
    }

    /// Whether a node has found its files to be intact or damaged.
    pub(super) fn has_checked(&self, id: u64) -> bool {
        let inspection = self.process(id).and_then(|process| process.partition.inspect());
        match self.health(id) {
            Health::Ready => inspection.is_some_and(|replica| replica.is_checked),
            health => health == Health::Damaged,
        }
    }

    pub(super) fn wait_for_full_group(&mut self) {
        let voters = self.nodes.len().min(3);
        self.run_until("every replica votes", 60_000, |world| world.leader().is_some() && world.has_voters(voters));
    }

    #[track_caller]
    pub(super) fn wait_for_write(&mut self, limit: u64) {
        let confirmed = self.clients.checker.confirmed;
        self.run_until("a write is confirmed", limit, |world| world.clients.checker.confirmed > confirmed);
    }

    /// Asserts that no client gets a receipt or a page, once the responses that are on their way have arrived.
    #[track_caller]
    pub(super) fn assert_unavailable(&mut self, duration: u64) {
        self.run_for(100);
        let progress = |world: &World| (world.clients.checker.confirmed, world.clients.checker.pages);
        let before = progress(self);
        self.run_for(duration);
        assert_eq!(progress(self), before, "the partition serves clients");
    }

    /// Ends every fault, and starts every node.
    pub(super) fn heal(&mut self) {
        self.note("heal");
        self.network.heal();
        self.background_percent = self.background_percent.max(BACKGROUND_PERCENT);
        self.loss_percent = 0;
        for id in self.ids() {
            let node = self.node(id);
            node.disk.reset_trip();
            node.disk.set_capacity(CAPACITY);
            node.member.is_stopping = false;
            self.pause(id, 0);
            self.start(id);
            if self.node(id).member.session.is_none() {
                self.renew_session(id);
            }
        }
        self.publish_views();
    }

    pub(super) fn start_drain(&mut self) {
        self.clients.load = Load::Drain;
        for process in self.nodes.values_mut().filter_map(|node| node.process.as_mut()) {
            process.shard.start_drain();
        }
    }

    /// Checks that nothing is lost, that every task ends, and that all replicas have the same rows.
    pub(super) fn verify(&mut self) {
        let load = std::mem::replace(&mut self.clients.load, Load::Idle);
        self.wait_for_full_group();
        self.run_until("all writes are confirmed", 30_000, |world| {
            let mut processes = world.nodes.values().filter_map(|node| node.process.as_ref());
            world.clients.retries.is_empty() && !processes.any(|process| process.shard.has_unconfirmed())
        });
        self.start_drain();
        let id = self.ids()[0];
        self.run_until("every task ends", 60_000, |world| world.process(id).unwrap().shard.has_drained());
        self.clients.checker.assert_nothing_lost(self.founding.unwrap().generation);
        self.clients.load = Load::Idle;
        self.run_until("the replicas have applied the same entries", 30_000, |world| {
            let replicas: Vec<_> =
                world.ids().into_iter().filter_map(|id| world.process(id)?.partition.inspect()).collect();
            replicas.iter().all(|replica| replica.applied == replicas[0].applied)
        });
        let processes = self.nodes.values_mut().filter_map(|node| node.process.as_mut());
        let rows: Vec<_> = processes.filter_map(|process| process.partition.rows()).collect();
        assert!(rows.iter().all(|found| *found == rows[0]), "the replicas have different rows");
        self.clients.load = load;
    }
}
