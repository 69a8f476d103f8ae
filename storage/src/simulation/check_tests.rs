//! The check with which a store opens, and the scrubs that repeat it.

use super::damage_tests::{Damage, damage_messages, files_with_contents, inflict, store_files};
use super::disk::Trip;
use super::seeds;
use super::shard::Load;
use super::world::World;
use crate::partition::Disk;
use crate::protocol::Health;

/// A stopped node whose background work will not run.
fn stopped_node(seed: u64) -> World {
    let mut world = World::new(seed, 1);
    world.run_for(10_000);
    world.clients.load = Load::Idle;
    world.stop(1);
    world.background_percent = 0;
    world
}

fn store_bytes(world: &World) -> u64 {
    let disk = &world.nodes[&1].disk;
    store_files(disk).iter().map(|name| disk.open(name).unwrap().size().unwrap()).sum()
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_node_serves_after_a_crash_before_it_has_read_its_store() {
    let mut world = World::new(1, 1);
    world.clients.load = Load::Short(2_000);
    world.run_for(15_000);
    world.crash(1, Trip::Kill);
    let (disk, stored) = (world.node(1).disk.clone(), store_bytes(&world));
    world.background_percent = 0;
    world.clients.load = Load::Idle;
    world.clients.retries.clear();
    disk.take_traffic();
    world.start(1);
    world.run_until("the node leads", 1_000, |world| world.leader().is_some());
    let read = disk.take_traffic().read;
    assert!(read < stored / 2, "{read} of {stored} bytes were read");
    assert!(!world.has_checked(1));

    world.heal();
    world.clients.load = Load::Mixed;
    world.wait_for_write(1_000);
    world.run_until("the store is checked", 10_000, |world| world.has_checked(1));
}

#[test]
fn a_small_store_is_checked_before_it_serves() {
    let mut world = stopped_node(3);
    world.sizes.checked_first = 1 << 20;
    damage_messages(&mut world, 1);
    world.start(1);
    world.run_until("the damage is found", 100, |world| world.health(1) == Health::Damaged);
    assert_eq!(world.count_log("is the leader"), 1);
}

#[test]
fn a_node_stops_serving_when_its_check_finds_damage() {
    let mut world = stopped_node(4);
    damage_messages(&mut world, 1);
    world.start(1);
    world.background_percent = 100;
    world.run_until("the damage is found", 3_000, |world| world.health(1) == Health::Damaged);
}

#[test]
#[ignore = "long: scripts/test-long"]
pub(super) fn a_scrub_finds_damage_on_an_idle_follower() {
    let mut world = World::new(5, 0);
    world.sizes.scrub_interval_ms = 10_000;
    world.start_together(3);
    world.run_for(8_000);
    world.verify();
    world.clients.load = Load::Idle;
    world.run_for(3_000);
    let id = world.follower();
    damage_messages(&mut world, id);
    world.run_until("the damage is found", 30_000, |world| world.count_log("found by a scrub") == 1);
    world.run_until("the replica is rebuilt", 10_000, |world| world.count_log("its files are lost or damaged") == 1);
    world.verify();
}

/// Scrubs run all the time, beside checkpoints and merges. The world fails if one reports damage.
#[test]
fn a_scrub_is_not_disturbed_by_checkpoints() {
    let mut world = World::new(6, 0);
    world.sizes.scrub_interval_ms = 0;
    world.sizes.changes = 2 << 10;
    world.background_percent = 2;
    world.start_together(1);
    world.run_for(20_000);
    let read = world.node(1).disk.take_traffic().read;
    assert!(read > 8 * store_bytes(&world), "the scrubs have read {read} bytes");
    assert_eq!(world.count_log("scrub"), 0);
    world.heal();
    world.verify();
}

/// Flips a few bits in the files of a stopped node. A cluster loses nothing. A single node loses nothing, or refuses its files.
fn flip_bits(seed: u64) {
    let nodes = [1, 1, 3][seed as usize % 3];
    let mut world = World::new(seed, nodes);
    world.wait_for_write(10_000);
    let duration = world.rng.below(3_000);
    world.run_for(duration);
    world.verify();
    world.clients.load = Load::Idle;
    let id = 1 + world.rng.below(nodes);
    world.stop(id);
    let disk = world.node(id).disk.clone();
    for _ in 0..=world.rng.below(3) {
        let names = if world.rng.chance(60) { store_files(&disk) } else { files_with_contents(&disk) };
        let name = &world.rng.pick(&names).clone();
        let offset = world.rng.pick(&disk.used_sectors(name)) + world.rng.below(512);
        inflict(&mut world, id, name, Damage::FlipBit(offset));
    }
    world.start(id);
    if nodes == 1 {
        world.run_for(20);
        world.background_percent = 100;
        world.run_until("the files are checked", 3_000, |world| world.has_checked(id));
    }
    // Permitted by docs/durability.md#durable-channels: a single replica loses its data if its disk is damaged.
    if nodes > 1 || world.health(id) == Health::Ready {
        world.clients.load = Load::Mixed;
        world.wait_for_write(10_000);
        world.verify();
    }
}

#[test]
fn flipped_bits_are_harmless_or_found() {
    let fails = |seed: &u64| std::panic::catch_unwind(|| flip_bits(*seed)).is_err();
    let failed: Vec<u64> = seeds(6).filter(fails).take(3).collect();
    assert_eq!(failed, [0; 0], "failed seeds");
}
