//! When checkpoints are taken, what they write, and what must not wait for one.

use super::disk::Trip;
use super::shard::Load;
use super::world::World;
use crate::partition::{Inspection, Sizes};

const NEVER: u64 = 1 << 30;

/// A cluster in which only `limit` starts a checkpoint.
pub(super) fn with_limit(seed: u64, nodes: u64, limit: fn(&mut Sizes)) -> World {
    let mut world = World::new(seed, 0);
    world.sizes = Sizes { segment: NEVER, changes: NEVER, edits: NEVER, checkpoint_interval_ms: NEVER, ..world.sizes };
    limit(&mut world.sizes);
    world.start_together(nodes);
    world.wait_for_write(5_000);
    world
}

fn inspect(world: &World, id: u64) -> Inspection {
    world.process(id).unwrap().partition.inspect().unwrap()
}

#[test]
fn a_long_log_without_a_checkpoint_survives_a_power_loss() {
    let mut world = with_limit(1, 1, |_| {});
    let saved = inspect(&world, 1).saved;
    world.run_for(15_000);
    assert_eq!(inspect(&world, 1).saved, saved);
    world.crash(1, Trip::PowerLoss);
    world.heal();
    world.verify();
}

#[test]
pub(super) fn each_limit_starts_a_checkpoint() {
    let limits: [fn(&mut Sizes); 4] = [
        |sizes| sizes.edits = 100,
        |sizes| sizes.segment = 8 << 10,
        |sizes| sizes.changes = 8 << 10,
        |sizes| sizes.checkpoint_interval_ms = 5_000,
    ];
    for limit in limits {
        let mut world = with_limit(2, 1, limit);
        let applied = inspect(&world, 1).applied;
        world.run_until("a checkpoint is durable", 15_000, |world| inspect(world, 1).saved > applied);
    }
}

#[test]
fn a_nearly_full_disk_gets_checkpoints_within_seconds() {
    let mut world = with_limit(3, 1, |_| {});
    let (disk, applied) = (world.node(1).disk.clone(), inspect(&world, 1).applied);
    disk.set_capacity(disk.used_bytes() + world.sizes.low_disk / 2);
    world.run_until("a checkpoint is durable", 5_000, |world| inspect(world, 1).saved > applied);
}

#[test]
pub(super) fn a_follower_is_ready_only_with_the_entries_after_the_checkpoint() {
    let mut world = with_limit(4, 3, |_| {});
    world.wait_for_full_group();
    world.run_for(2_000);
    let (leader, id) = (world.leader().unwrap(), world.follower());
    world.stop(id);
    world.run_for(10_000);
    world.clients.load = Load::Idle;
    let applied = inspect(&world, leader).applied;
    world.run_for(3_000);
    world.start(id);
    world.run_until("the node is ready", 10_000, |world| world.process(id).unwrap().is_ready);
    assert!(inspect(&world, id).applied >= applied);
}

/// Asserts that publishers come to a stop, while pages are still served.
pub(super) fn assert_only_reads_continue(world: &mut World) {
    world.run_for(15_000);
    let (confirmed, pages) = (world.clients.checker.confirmed, world.clients.checker.pages);
    world.run_for(3_000);
    assert_eq!(world.clients.checker.confirmed, confirmed, "appends are not held back");
    assert!(world.clients.checker.pages > pages, "no read is served");
}

#[test]
#[ignore = "long: scripts/test-long"]
pub(super) fn a_late_checkpoint_holds_writes_back_but_no_read_or_heartbeat() {
    let limits: [fn(&mut Sizes); 2] = [|sizes| sizes.segment = 4 << 10, |sizes| sizes.changes = 8 << 10];
    for (nodes, limit) in [1, 3].into_iter().zip(limits) {
        let mut world = with_limit(5, nodes, limit);
        world.wait_for_full_group();
        let leadership = |world: &World| world.process(world.leader().unwrap()).unwrap().status.leadership;
        let before = leadership(&world);
        world.background_percent = 0;
        assert_only_reads_continue(&mut world);
        assert_eq!(leadership(&world), before);
        world.heal();
        world.wait_for_write(1_000);
        world.verify();
    }
}

#[test]
fn followers_with_late_checkpoints_slow_the_leader_down() {
    let mut world = with_limit(6, 3, |sizes| sizes.changes = 4 << 10);
    world.wait_for_full_group();
    let leader = world.leader().unwrap();
    let disk = world.node(leader).disk.clone();
    world.background_percent = 0;
    let applied_after = |world: &mut World, duration| {
        world.try_until(duration, |_| {
            disk.run_background();
            false
        });
        inspect(world, leader).applied
    };
    assert_eq!(applied_after(&mut world, 10_000), applied_after(&mut world, 5_000));
    assert_eq!(world.leader(), Some(leader));
    world.heal();
    world.wait_for_write(1_000);
    world.verify();
}
