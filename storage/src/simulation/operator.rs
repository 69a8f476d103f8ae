//! Runs in which an operator recovers, removes nodes and wipes disks, at any time and on any node, among the random faults.
//!
//! Only the operator's own wipes may destroy a confirmed message: one that is still on some disk must stay on some disk. A command
//! that succeeds must also keep its promise. `WRS_SIM_SEEDS` and `WRS_SIM_LONG` apply as in `random`.

use std::collections::BTreeSet;

use super::checker::{self, ARCHIVE};
use super::disk::{CAPACITY, SimulatedDisk};
use super::world::World;
use super::{is_long, random, seeds};
use crate::partition::{Disk, Partition};
use crate::protocol::Founding;

pub(super) const SEEDS: u64 = 24;
const ROUNDS: usize = 6;

type Messages = BTreeSet<u64>;

/// The group and the archive in a directory, if a recovery could read them.
fn read(disk: &SimulatedDisk) -> Option<(Founding, Messages)> {
    let (founding, batches) = Partition::salvage(disk.clone(), ARCHIVE)?;
    Some((founding, batches.iter().flat_map(|batch| checker::ids(&batch.frames.0)).collect()))
}

/// The messages on a copy of a disk, including those in the files that were moved aside.
fn read_all(copy: &SimulatedDisk) -> Messages {
    let active = read(copy);
    let aside = copy.subdirectories().into_iter().filter_map(|directory| read(&directory));
    active.into_iter().chain(aside).flat_map(|(_, messages)| messages).collect()
}

pub(super) struct Operator {
    pub(super) world: World,
    /// The messages whose last copy the operator has destroyed.
    destroyed: Messages,
}

impl Operator {
    pub(super) fn new(world: World) -> Operator {
        Operator { world, destroyed: Messages::new() }
    }

    /// The confirmed messages that are on no disk, apart from those that the operator has destroyed.
    fn missing(&self, copy: fn(&SimulatedDisk) -> SimulatedDisk) -> Messages {
        let mut missing = &self.world.clients.checker.archived() - &self.destroyed;
        for node in self.world.nodes.values() {
            if !missing.is_empty() {
                missing = &missing - &read_all(&copy(&node.disk));
            }
        }
        missing
    }

    pub(super) fn assert_nothing_destroyed(&self) {
        assert_eq!(self.missing(SimulatedDisk::copy), Messages::new(), "these messages are on no disk");
    }

    fn destroy(&mut self, act: impl FnOnce(&mut World)) {
        self.assert_nothing_destroyed();
        act(&mut self.world);
        let missing = self.missing(SimulatedDisk::durable_copy);
        // Permitted by docs/durability.md#durable-channels: data is lost with the last disk that has it.
        self.destroyed.extend(missing);
    }

    /// Stops a node, and deletes the files whose names start with `prefix`.
    pub(super) fn wipe(&mut self, id: u64, prefix: &str) {
        let disk = self.world.node(id).disk.clone();
        disk.reset_trip();
        disk.set_capacity(CAPACITY);
        self.world.stop(id);
        self.destroy(|world| {
            world.note(&format!("wipe {prefix}* on {id}"));
            world.node(id).may_be_damaged = true;
            let names = disk.list().unwrap();
            for name in names.iter().filter(|name| name.starts_with(prefix)) {
                disk.remove(name).unwrap();
            }
            disk.sync_directory().unwrap();
        });
    }

    fn is_live(&self, id: u64) -> bool {
        self.world.process(id).is_some() && self.world.nodes[&id].member.session.is_some()
    }

    /// The archive in a node's files, if they belong to the current group.
    fn current_data(&self, id: u64) -> Option<Messages> {
        let found = read(&self.world.nodes[&id].disk.durable_copy());
        found.filter(|(founding, _)| Some(*founding) == self.world.founding).map(|(_, messages)| messages)
    }

    /// Returns whether the storage was recovered.
    pub(super) fn recover(&mut self, id: u64, discards_data: bool) -> bool {
        // Every node must know who is live.
        self.world.run_for(self.world.view_delay_max + 1);
        if !self.is_live(id) {
            return false;
        }
        let (before, has_data) = (self.world.founding, self.current_data(id).is_some());
        // Permitted by docs/spec/storage.md#recover-the-storage: a node with data may continue without the members that are down.
        let consulted = self.world.ids().into_iter().filter(|other| !has_data || self.is_live(*other));
        let held: Messages = consulted.filter_map(|other| self.current_data(other)).flatten().collect();
        let promised = &held & &self.world.clients.checker.expected();
        self.world.request_recovery(id, discards_data);
        self.world
            .run_until("the recovery ends", 60_000, |world| world.recovered.is_some() || world.process(id).is_none());
        self.world.note(&format!("the recovery on {id} returns {:?}", self.world.recovered));
        if self.world.founding == before {
            return false;
        }
        // A node whose session has expired still serves its own clients here, until it hears of the recovery.
        self.world.run_for(self.world.view_delay_max + self.world.network.delay_max + 1);
        let kept = read(&self.world.nodes[&id].disk.copy()).map(|(_, messages)| messages).unwrap_or_default();
        // Permitted by docs/spec/storage.md#recover-the-storage: `--discard-data` continues with what this node has.
        assert!(discards_data || promised.is_subset(&kept), "the recovery has left {:?} behind", &promised - &kept);
        self.world.clients.checker.expect_only(&kept);
        true
    }

    /// Removes a node as the command does: it waits for the node to leave the group, and gives up after a while.
    pub(super) fn remove(&mut self, id: u64) {
        let voters = self.world.nodes.len().min(3);
        let was_whole = self.world.has_voters(voters);
        self.world.start_removal(id);
        if !self.world.try_until(5_000, |world| world.has_left(id)) {
            self.world.node(id).member.is_leaving = false;
            return self.world.publish_views();
        }
        self.destroy(|world| world.remove_node(id));
        let copies = self.world.ids().into_iter().filter(|other| self.current_data(*other).is_some()).count();
        assert!(!was_whole || copies >= self.world.nodes.len().min(3), "the removal has left {copies} copies");
    }

    /// Replaces every disk in turn, and only waits for each node to be ready.
    pub(super) fn replace_disks(&mut self) {
        self.world.heal();
        if !self.world.try_until(5_000, |world| world.leader().is_some() && world.has_voters(3)) {
            return;
        }
        let destroyed = self.destroyed.clone();
        let expected = self.world.clients.checker.expected();
        for mut id in self.world.ids() {
            self.wipe(id, "");
            // A node that has lost its whole data directory returns under a new id, and replaces the old member.
            if let Some(new) = self.world.unused_id().filter(|_| self.world.rng.chance(30)) {
                self.world.remove_node(std::mem::replace(&mut id, new));
                self.world.add_node(new);
            }
            self.world.start(id);
            self.world.run_until("the node is ready", 120_000, |world| world.process(id).unwrap().is_ready);
        }
        assert!((&self.destroyed - &destroyed).is_disjoint(&expected), "replacing the disks has lost messages");
        self.world.wait_for_write(20_000);
    }

    fn act(&mut self) {
        let ids = self.world.ids();
        let id = *self.world.rng.pick(&ids);
        match self.world.rng.below(20) {
            0..=5 => {
                let prefix = *self.world.rng.pick(&["", "", "", "log-", "store"]);
                self.wipe(id, prefix);
            }
            6..=7 => {
                for other in ids.iter().filter(|other| **other != id) {
                    self.wipe(*other, "");
                }
                self.world.stop(id);
                let other = *self.world.rng.pick(&ids);
                self.world.start(other);
                self.recover(other, false);
            }
            8..=13 => {
                let discards_data = self.world.rng.chance(15);
                self.recover(id, discards_data);
            }
            14..=17 if ids.len() > 1 => self.remove(id),
            18 => self.replace_disks(),
            _ => {
                if let Some(id) = self.world.unused_id()
                    && ids.len() < 5
                {
                    self.world.add_node(id);
                }
            }
        }
    }

    /// Follows the manual: starts every node, waits, recovers wherever that is accepted, and only then discards data.
    fn restore_service(&mut self) {
        self.world.heal();
        let is_delayed = self.world.count_log("is closed until") > 0;
        self.world.run_for(if is_delayed { 32_000 } else { 1_000 });
        for _ in 0..3 {
            let confirmed = self.world.clients.checker.confirmed;
            if self.world.try_until(12_000, |world| world.clients.checker.confirmed > confirmed) {
                return;
            }
            let ids = self.world.ids();
            if self.world.leader().is_none() && !ids.iter().any(|id| self.recover(*id, false)) {
                let is_lost = ids.iter().all(|id| self.current_data(*id).is_none());
                assert!(!is_lost || self.recover(ids[0], true), "a recovery that discards data is refused");
            }
        }
        self.world.wait_for_write(10_000);
    }
}

pub(super) fn run(seed: u64) {
    let mut world = random::world(seed);
    // Without any retained log, a copy cannot catch up while the clients write.
    world.sizes.retained_log = world.sizes.retained_log.max(32 << 10);
    world.start_together([3, 4, 3, 5, 2, 3, 1][seed as usize % 7]);
    let mut operator = Operator::new(world);
    operator.world.wait_for_write(20_000);
    for _ in 0..ROUNDS {
        if operator.world.rng.chance(40) {
            random::disturb(&mut operator.world);
        }
        operator.act();
        random::repair_some(&mut operator.world);
        let duration = *operator.world.rng.pick(&[20, 300, 1_500]);
        let duration = operator.world.rng.below(duration);
        operator.world.run_for(duration);
    }
    operator.restore_service();
    operator.world.verify();
    operator.assert_nothing_destroyed();
}

#[test]
#[ignore = "long: scripts/test-long"]
fn operator_commands_destroy_nothing() {
    let fails = |seed: &u64| std::panic::catch_unwind(|| run(*seed)).is_err();
    let failed: Vec<u64> = seeds(if is_long() { 4 * SEEDS } else { SEEDS }).filter(fails).take(3).collect();
    assert_eq!(failed, [0; 0], "failed seeds");
}
