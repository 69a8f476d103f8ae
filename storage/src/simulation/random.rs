//! Runs with random faults. `WRS_SIM_SEEDS=FIRST..END` chooses the seeds, and `WRS_SIM_LONG=1` runs more of them.

use super::disk::{CAPACITY, Trip};
use super::shard::Load;
use super::world::World;
use super::{is_long, seeds};
use crate::partition::Disk;

pub(super) const SEEDS: u64 = 8;

/// The kinds of fault below this leave all files and members as they are.
const DISTURBANCES: u64 = 14;

/// Injects a fault that ends by itself or with [`repair_some`].
pub(super) fn disturb(world: &mut World) {
    inject_fault(world, DISTURBANCES);
}

fn inject_fault(world: &mut World, kinds: u64) {
    let ids = world.ids();
    let any = *world.rng.pick(&ids);
    let id = match world.leader() {
        Some(leader) if world.rng.chance(50) => leader,
        _ => any,
    };
    let disk = world.node(id).disk.clone();
    let writes = world.rng.below(40);
    match world.rng.below(kinds) {
        0..=2 => disk.trip_after(writes, Trip::PowerLoss),
        3 => disk.trip_after(writes, Trip::Kill),
        4 => disk.trip_after(writes, Trip::Hang(world.rng.below(6_000))),
        5 => disk.trip_after(writes, Trip::SyncFailure),
        6 => {
            for id in &ids {
                world.crash(*id, Trip::PowerLoss);
            }
        }
        7 => world.stop(id),
        8 => {
            world.node(id).member.is_stopping = true;
            world.publish_views();
        }
        9 => world.isolate(id),
        10 => world.network.cut(id, any),
        11 => world.expire_session(id),
        12 => {
            world.note(&format!("the disk of {id} fills up"));
            disk.set_capacity(disk.used_bytes() + *world.rng.pick(&[0, 8 << 10, 64 << 10, 512 << 10]));
        }
        13 => world.loss_percent = world.rng.below(20),
        14 | 15 if world.has_voters(3) && leaving(world).is_none() => lose_disk(world, id),
        16 | 17 if ids.len() < 5 && !ids.contains(&15) => world.add_node(ids[ids.len() - 1] + 1),
        18 if ids.len() > 1 && world.has_voters(ids.len().min(3)) && leaving(world).is_none() => {
            world.start_removal(id);
        }
        _ => world.network.heal(),
    }
}

/// Wipes or damages the files of a stopped node.
fn lose_disk(world: &mut World, id: u64) {
    world.node(id).disk.reset_trip();
    world.node(id).disk.set_capacity(CAPACITY);
    world.pause(id, 0);
    world.stop(id);
    world.note(&format!("{id} loses files"));
    world.node(id).may_be_damaged = true;
    let disk = world.node(id).disk.clone();
    let (names, percent) = (disk.list().unwrap(), *world.rng.pick(&[50, 100]));
    for name in names.iter().filter(|_| world.rng.chance(percent)) {
        disk.remove(name).unwrap();
    }
    disk.sync_directory().unwrap();
}

/// Restarts a node on the store that version 0.4 would have, so that the next faults hit its migration.
fn upgrade_some(world: &mut World) {
    let ids = world.ids();
    let (id, has_crashed) = (*world.rng.pick(&ids), world.rng.chance(50));
    world.node(id).disk.reset_trip();
    world.node(id).disk.set_capacity(CAPACITY);
    world.downgrade(id, has_crashed);
    world.start(id);
}

fn leaving(world: &World) -> Option<u64> {
    world.nodes.values().find(|node| node.member.is_leaving).map(|node| node.member.node)
}

pub(super) fn repair_some(world: &mut World) {
    for id in world.ids() {
        if world.rng.chance(50) {
            world.start(id);
            world.node(id).disk.set_capacity(CAPACITY);
            if world.node(id).member.session.is_none() {
                world.renew_session(id);
            }
        }
    }
    if world.rng.chance(25) {
        world.network.heal();
    }
}

/// Ends all faults and long delays, and waits for a stable leader. A test can then check how long something takes.
pub(super) fn calm(world: &mut World) {
    world.network.delay_max = 3;
    world.background_percent = 100;
    world.heal();
    let leadership = |world: &World| world.process(world.leader()?)?.status.leadership;
    let is_stable = (0..10).any(|_| {
        world.wait_for_full_group();
        let first = leadership(world);
        !world.try_until(3_000, |world| leadership(world) != first)
    });
    assert!(is_stable, "the leader keeps changing");
}

/// A cluster with random sizes and delays, and no nodes yet.
pub(super) fn world(seed: u64) -> World {
    let mut world = World::new(seed, 0);
    world.network.delay_max = *world.rng.pick(&[0, 3, 40]);
    world.view_delay_max = *world.rng.pick(&[0, 20, 600]);
    world.sizes.retained_log = *world.rng.pick(&[0, 32 << 10, 1 << 20]);
    world.sizes.segment = *world.rng.pick(&[2 << 10, 12 << 10]);
    world.sizes.changes = *world.rng.pick(&[4 << 10, 64 << 10]);
    world.background_percent = *world.rng.pick(&[1, 10, 100]);
    world.sizes.checkpoint_interval_ms = [1_000, 60_000][(seed / 6 % 2) as usize];
    world.sizes.scrub_interval_ms = [0, 60_000, 60_000, 60_000, 60_000][(seed % 5) as usize];
    world.sizes.table = [2 << 10, 8 << 10][(seed / 2 % 2) as usize];
    world
}

pub(super) fn run(seed: u64) {
    let mut world = world(seed);
    world.erasure.period_ms = (seed % 5 >= 3).then_some(8_000);
    if seed % 4 == 2 {
        world.clients.evicts_keys = true;
        crate::steps::set_key_limit(Some(1 + seed / 4 % 8));
    }
    world.start_together([1, 3, 3, 2, 3, 4][seed as usize % 6]);
    for round in 0..12 {
        if seed % 7 == 3 && round % 4 == 3 {
            upgrade_some(&mut world);
        }
        inject_fault(&mut world, 20);
        let duration = *world.rng.pick(&[20, 300, 1_500, 5_000]);
        let duration = world.rng.below(duration);
        world.run_for(duration);
        if let Some(id) = leaving(&world).filter(|id| world.has_left(*id)) {
            world.remove_node(id);
        }
        repair_some(&mut world);
    }
    world.heal();
    // Reopening after a full disk, and a transfer that has lost a message, wait longer than an election.
    let is_delayed = world.count_log("is closed until") + world.count_log("copying") > 0;
    // Permitted by docs/spec/storage.md#replicas: a replica is unavailable while it is out of space or being copied.
    world.wait_for_write(if is_delayed { 45_000 } else { 10_000 });
    if let Some(id) = leaving(&world) {
        // A leader that retains no log cannot continue from a copy, unless nothing was written during it.
        let load = world.clients.load;
        if world.sizes.retained_log == 0 {
            world.clients.load = Load::Idle;
        }
        world.finish_removal(id);
        world.clients.load = load;
    }
    world.verify();
}

#[test]
#[ignore = "long: scripts/test-long"]
fn random_faults_lose_nothing() {
    let fails = |seed: &u64| std::panic::catch_unwind(|| run(*seed)).is_err();
    let failed: Vec<u64> = seeds(if is_long() { 4 * SEEDS } else { SEEDS }).filter(fails).take(3).collect();
    assert_eq!(failed, [0; 0], "failed seeds");
}

/// The leader once sent copies of its store forever to a replica that had all of their entries in its log.
#[test]
fn a_replica_that_discards_a_copy_continues_from_its_position() {
    run(2_973);
}
