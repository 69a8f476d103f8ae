//! Nodes that start on the files of version 0.4.

use super::checkpoint_tests::assert_only_reads_continue;
use super::damage_tests::damage_messages;
use super::disk::Trip;
use super::power_tests::at_each_write;
use super::shard::Load;
use super::world::World;
use crate::partition::store::tests::downgrade;
use crate::partition::{Disk, MigrationRoom};
use crate::protocol::Health;

impl World {
    /// Ends a node's process, and gives it the store that version 0.4 would have left.
    pub(super) fn downgrade(&mut self, id: u64, has_crashed: bool) {
        if has_crashed {
            self.crash(id, Trip::Kill);
        } else {
            self.stop(id);
        }
        self.note(&format!("downgrade {id}"));
        downgrade(&self.node(id).disk, has_crashed);
    }

    /// Checks the room as a starting node does, which must not write anything.
    pub(super) fn migration_room(&self, id: u64) -> Option<MigrationRoom> {
        let disk = &self.nodes[&id].disk;
        disk.trip_after(0, Trip::Kill);
        let room = MigrationRoom::with_sizes(Box::new(disk.clone()), &self.sizes).unwrap();
        assert_eq!(disk.tripped(), None, "the check has written");
        disk.reset_trip();
        room
    }

    fn is_migrated(&self, id: u64) -> bool {
        !self.nodes[&id].disk.list().unwrap().iter().any(|name| name.starts_with("store.redb"))
    }
}

fn old_node(seed: u64, duration: u64) -> World {
    let mut world = World::new(seed, 1);
    world.run_for(duration);
    world.downgrade(1, seed.is_multiple_of(2));
    world
}

#[test]
fn a_node_loses_power_at_each_write_of_its_migration() {
    let prepare = |seed| {
        let mut world = old_node(seed, 3_000);
        world.start(1);
        (world, 1)
    };
    at_each_write(13, prepare, |world| world.is_migrated(1), |_, _| {});
}

#[test]
fn a_cluster_is_upgraded_node_by_node() {
    let mut world = World::new(1, 3);
    world.run_for(4_000);
    for id in 1..=3 {
        world.downgrade(id, id == 2);
        world.start(id);
        world.run_until("the store is migrated", 10_000, |world| world.is_migrated(id));
        world.wait_for_write(10_000);
    }
    assert_eq!(world.count_log("copying the store"), 2, "a replica was rebuilt");
    world.verify();
}

#[test]
fn a_single_node_serves_before_the_check_of_its_old_file_and_leaves_it_unchanged() {
    let mut world = old_node(2, 5_000);
    world.sizes.changes = 16 << 10;
    world.background_percent = 0;
    world.start(1);
    world.wait_for_write(1_000);
    assert_only_reads_continue(&mut world);
    world.stop(1);
    let names = super::damage_tests::files_with_contents(&world.node(1).disk);
    assert_eq!(Vec::from_iter(names.iter().filter(|name| !name.starts_with("log"))), ["store.redb"]);
    world.heal();
    world.run_until("the store is migrated", 20_000, |world| world.is_migrated(1));
    world.verify();
}

#[test]
fn a_damaged_old_file_is_not_migrated() {
    let mut world = old_node(3, 8_000);
    world.clients.load = Load::Idle;
    damage_messages(&mut world, 1);
    world.background_percent = 100;
    world.start(1);
    world.run_until("the damage is found", 3_000, |world| world.health(1) == Health::Damaged);
    assert!(world.node(1).disk.open("store.redb").is_ok());
}

#[test]
fn a_disk_that_fills_up_during_a_migration_loses_nothing() {
    for pages in [0, 2, 5, 20] {
        let mut world = old_node(pages, 5_000);
        let disk = world.node(1).disk.clone();
        world.start(1);
        world.run_until("the migration starts", 5_000, |_| disk.open("store.redb.old").is_ok());
        disk.set_capacity(disk.used_bytes() + pages * 4_096);
        world.run_for(3_000);
        world.heal();
        world.run_until("the store is migrated", 40_000, |world| world.is_migrated(1));
        world.verify();
    }
}

/// Migrates a store under load, with this much free space. Returns how many appends were refused.
fn migrate_under_load(free: fn(MigrationRoom) -> u64) -> u64 {
    let mut world = World::new(4, 1);
    world.clients.load = Load::Short(200);
    world.run_for(15_000);
    world.downgrade(1, false);
    world.sizes.table = 32 << 10;
    let disk = world.node(1).disk.clone();
    disk.set_capacity(disk.used_bytes() + free(world.migration_room(1).unwrap()));
    world.start(1);
    world.run_until("the store is migrated", 30_000, |world| world.is_migrated(1));
    world.run_for(2_000);
    world.wait_for_write(1_000);
    assert_eq!(world.count_log("waits for") + world.count_log("is closed until"), 0);
    world.clients.checker.refused
}

#[test]
#[ignore = "long: scripts/test-long"]
pub(super) fn no_append_is_refused_with_the_recommended_room() {
    assert_eq!(migrate_under_load(|room| room.recommended), 0);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn appends_give_way_to_a_migration_that_has_only_the_required_room() {
    assert!(migrate_under_load(|room| room.required) > 0);
}
