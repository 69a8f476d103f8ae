//! The check with which a store opens, and the scrubs that repeat it.

use super::damage_tests::{Damage, STORE, damage_messages, inflict};
use super::disk::Trip;
use super::seeds;
use super::shard::Load;
use super::world::{BACKGROUND_PERCENT, World};
use crate::partition::Disk;
use crate::protocol::Health;

/// A stopped node whose background work will not run.
fn stopped_node(seed: u64, load: Load) -> World {
    let mut world = World::new(seed, 1);
    world.clients.load = load;
    world.run_for(30_000);
    world.stop(1);
    (world.sizes.segment, world.sizes.changes, world.background_percent) = (1 << 20, 1 << 20, 0);
    world
}

fn store_header(world: &World) -> impl PartialEq + use<> {
    world.nodes[&1].disk.durable_header(STORE)
}

#[test]
fn a_single_node_serves_before_its_check_and_leaves_the_store_unchanged() {
    let mut world = stopped_node(1, Load::Short(2_000));
    let (disk, header) = (world.node(1).disk.clone(), store_header(&world));
    let used = disk.used_sectors(STORE).len() as u64 * 512;
    disk.take_traffic();
    world.start(1);
    world.run_until("the node leads", 1_000, |world| world.leader().is_some());
    let read = disk.take_traffic().read;
    assert!(read < used / 2, "{read} of {used} bytes were read");

    world.clients.load = Load::Mixed;
    world.wait_for_write(1_000);
    world.run_for(5_000);
    assert!(!world.has_checked(1));
    world.stop(1);
    assert!(store_header(&world) == header, "the unchecked store was written");

    world.background_percent = BACKGROUND_PERCENT;
    world.start(1);
    world.run_until("a checkpoint is durable", 10_000, |world| world.has_checked(1) && store_header(world) != header);
    world.verify();
}

#[test]
fn appends_wait_for_the_check_when_the_changes_reach_their_limit() {
    let mut world = stopped_node(2, Load::Mixed);
    world.sizes.changes = 16 << 10;
    world.start(1);
    world.wait_for_write(1_000);
    assert!(!world.has_checked(1));
    super::checkpoint_tests::assert_only_reads_continue(&mut world);
    world.heal();
    world.wait_for_write(5_000);
    world.verify();
}

#[test]
fn the_check_comes_first_after_a_crash_and_in_a_cluster() {
    for nodes in [1, 3] {
        let mut world = World::new(3, nodes);
        world.wait_for_write(5_000);
        if nodes == 1 {
            world.crash(1, Trip::Kill)
        } else {
            world.stop(1)
        }
        world.background_percent = 0;
        world.start(1);
        world.run_until("the files are opened", 1_000, |world| world.health(1) == Health::Ready);
        assert!(world.has_checked(1));
    }
}

#[test]
fn a_node_stops_serving_when_its_check_finds_damage() {
    let mut world = stopped_node(4, Load::Mixed);
    world.clients.load = Load::Idle;
    damage_messages(&mut world, 1);
    let header = store_header(&world);
    world.start(1);
    world.run_until("the node leads", 1_000, |world| world.leader().is_some());
    world.background_percent = 100;
    world.run_until("the damage is found", 3_000, |world| world.health(1) == Health::Damaged);
    assert!(store_header(&world) == header, "the damaged store was written");
}

#[test]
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

/// A scrub starts, and reads only after several checkpoints. The world fails if it reports damage.
#[test]
fn a_scrub_is_not_disturbed_by_checkpoints() {
    let mut world = World::new(6, 0);
    (world.sizes.scrub_interval_ms, world.sizes.changes, world.background_percent) = (0, 2 << 10, 0);
    world.start_together(1);
    world.wait_for_write(1_000);
    let disk = world.node(1).disk.clone();
    let mut read = 0;
    for _ in 0..24 {
        world.run_for(1_000);
        disk.take_traffic();
        disk.run_background();
        read += disk.take_traffic().read;
    }
    assert!(read > disk.used_sectors(STORE).len() as u64 * 512, "the scrubs have read {read} bytes");
    assert_eq!(world.count_log("scrub"), 0);
    world.heal();
    world.verify();
}

/// Flips a few bits in the files of a stopped node. A cluster loses nothing. A single node loses nothing, or refuses its files.
fn flip_bits(seed: u64) {
    let nodes = [1, 1, 3][seed as usize % 3];
    let mut world = World::new(seed, nodes);
    world.wait_for_write(10_000);
    let duration = world.dice.below(3_000);
    world.run_for(duration);
    world.verify();
    world.clients.load = Load::Idle;
    let id = 1 + world.dice.below(nodes);
    world.stop(id);
    let disk = world.node(id).disk.clone();
    for _ in 0..=world.dice.below(3) {
        let any = world.dice.pick(&disk.list().unwrap()).clone();
        let name = if world.dice.chance(60) { STORE } else { &any };
        let offset = world.dice.pick(&disk.used_sectors(name)) + world.dice.below(512);
        inflict(&mut world, id, name, Damage::FlipBit(offset));
    }
    world.start(id);
    if nodes == 1 {
        world.run_for(20);
        world.background_percent = 100;
        world.run_until("the files are checked", 3_000, |world| world.has_checked(id));
    }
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
