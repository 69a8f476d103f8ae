//! Power loss at each write. The default run tries every few writes, and `WRS_SIM_STRIDE=1` all of them.

use super::disk::Trip;
use super::shard::Load;
use super::stride;
use super::world::World;

/// Cuts a node's power at its first write after `prepare`, then at a later one, and so on until `is_over` comes first.
pub(super) fn at_each_write(
    every: u64,
    prepare: impl Fn(u64) -> (World, u64),
    is_over: impl Fn(&World) -> bool,
    then: impl Fn(&mut World, u64),
) {
    for writes in (0..).step_by(stride(every)) {
        let (mut world, id) = prepare(writes);
        world.node(id).disk.trip_after(writes, Trip::PowerLoss);
        world.run_until("the scenario ends", 60_000, |world| world.process(id).is_none() || is_over(world));
        if world.process(id).is_some() {
            return assert!(writes > 0, "the scenario writes nothing");
        }
        then(&mut world, id);
        world.heal();
        world.clients.load = Load::Mixed;
        world.wait_for_write(10_000);
        world.verify();
    }
}

fn with_short_segments(seed: u64, nodes: u64) -> World {
    let mut world = World::new(seed, 0);
    world.sizes.segment = 1 << 10;
    world.start_together(nodes);
    world
}

/// This scenario covers the founding, appends, checkpoints and the reuse of segments.
#[test]
pub(super) fn one_node_loses_power_at_each_write() {
    let crash_while_opening = |world: &mut World, id| {
        let (writes, trip) = (world.rng.below(30), *world.rng.pick(&[Trip::Kill, Trip::PowerLoss]));
        world.node(id).disk.trip_after(writes, trip);
        world.start(id);
        world.run_for(50);
        world.crash(id, Trip::PowerLoss);
    };
    let prepare = |seed| (with_short_segments(seed, 1), 1);
    at_each_write(3, prepare, |world| world.clients.checker.confirmed >= 10, crash_while_opening);
}

#[test]
pub(super) fn all_nodes_lose_power_at_each_write() {
    let prepare = |seed| {
        let mut world = with_short_segments(seed, 3);
        world.wait_for_write(5_000);
        (world, 1 + seed % 3)
    };
    let crash_all = |world: &mut World, _| {
        // The responses that have already left still arrive.
        world.run_for(3);
        for id in 1..=3 {
            world.crash(id, Trip::PowerLoss);
        }
    };
    at_each_write(10, prepare, |world| world.clients.checker.confirmed >= 10, crash_all);
}

#[test]
fn a_new_replica_loses_power_at_each_write() {
    let prepare = |seed| {
        let mut world = World::new(seed, 1);
        world.run_for(2_000);
        world.add_node(2);
        (world, 2)
    };
    at_each_write(7, prepare, |world| world.has_voters(2), |_, _| {});
}

#[test]
fn the_leader_loses_power_at_each_write_while_the_group_grows() {
    let prepare = |seed| {
        let mut world = World::new(seed, 1);
        world.run_for(1_000);
        for id in 2..=3 {
            world.add_node(id);
        }
        (world, 1)
    };
    at_each_write(11, prepare, |world| world.has_voters(3), |_, _| {});
}

#[test]
fn a_voter_loses_power_at_each_write_of_a_copy() {
    let prepare = |seed| {
        let mut world = with_short_segments(seed, 0);
        world.sizes.retained_log = 0;
        world.start_together(3);
        world.wait_for_write(5_000);
        world.stop(3);
        world.run_for(1_500);
        world.clients.load = Load::Idle;
        world.start(3);
        world.run_until("the copy starts", 5_000, |world| {
            world.count_log("copying the store to node 0000000000000003") == 2
        });
        (world, 3)
    };
    at_each_write(
        17,
        prepare,
        |world| world.count_log("node 3: received a copy") == 2 && world.has_voters(3),
        |_, _| {},
    );
}

#[test]
fn the_leader_loses_power_at_each_write_of_a_removal() {
    let prepare = |seed| {
        let mut world = World::new(seed, 2);
        world.wait_for_write(5_000);
        world.start_removal(2);
        (world, 1)
    };
    let finish = |world: &mut World, _| {
        world.heal();
        world.finish_removal(2);
    };
    at_each_write(3, prepare, |world| world.has_voters(1), finish);
}

#[test]
fn a_removed_replica_loses_power_at_each_write() {
    let prepare = |seed| {
        let mut world = World::new(seed, 2);
        world.wait_for_write(5_000);
        world.clients.load = Load::Idle;
        world.start_removal(2);
        (world, 2)
    };
    let finish = |world: &mut World, _| {
        world.heal();
        world.run_until("the files are deleted", 5_000, |world| world.nodes[&2].disk.used_bytes() == 0);
        world.finish_removal(2);
    };
    at_each_write(2, prepare, |world| world.count_log("its files are deleted") > 0, finish);
}

#[test]
fn a_recovery_loses_power_at_each_write() {
    let prepare = |seed| {
        let mut world = World::new(seed, 1);
        world.run_for(1_500);
        world.request_recovery(1, false);
        (world, 1)
    };
    at_each_write(5, prepare, |world| world.recovered == Some(Ok(())), |_, _| {});
}

#[test]
fn a_failed_sync_ends_the_process_before_any_response() {
    let mut world = World::new(1, 1);
    world.run_for(1_000);
    world.node(1).disk.trip_after(0, Trip::SyncFailure);
    world.run_until("the process ends", 2_000, |world| world.process(1).is_none());
    assert_eq!(world.count_log("fatal: cannot sync"), 1);
    world.heal();
    world.verify();
}

#[test]
fn writes_are_confirmed_and_kept_while_a_checkpoint_is_being_written() {
    let mut world = World::new(7, 0);
    world.sizes.segment = 1 << 20;
    world.sizes.changes = 1 << 20;
    world.start_together(1);
    world.run_for(3_000);
    world.background_percent = 0;
    world.run_for(2_000);
    let store = |world: &World| world.process(1).unwrap().partition.inspect().unwrap().saved;
    let before = store(&world);
    let confirmed = world.clients.checker.confirmed;
    world.run_for(3_000);
    assert!(world.clients.checker.confirmed > confirmed + 10);
    assert!(store(&world) == before, "the partition's thread has written the checkpoint");
    world.crash(1, Trip::PowerLoss);
    world.heal();
    world.wait_for_write(10_000);
    world.verify();
}
