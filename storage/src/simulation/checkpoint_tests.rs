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
