//! Runs in which nodes run out of file descriptors and disk space, while clients change the limits of a history.
//!
//! Each run checks two invariants. After the cause ends, service returns without an operator. After a quiet period, nothing is
//! stored beyond what the limits allow.

use super::checker::{RESIZED, SHORT};
use super::disk::{CAPACITY, Trip};
use super::shard::Load;
use super::world::World;
use super::{is_long, random, seeds};
use crate::partition::Disk;
use crate::protocol::Health;

pub(super) const SEEDS: u64 = 6;
/// A closed replica is reopened within 30 s, and may then need an election.
const RETURN_MS: u64 = 45_000;
/// The quiet period covers a checkpoint, and the survey of the tables after it.
const QUIET_MS: u64 = 180_000;
/// A history deletes its rows in batches of this many.
const TRIM_BATCH: u64 = 32;

fn exhaust(world: &mut World, id: u64) {
    let disk = world.node(id).disk.clone();
    if world.rng.chance(70) {
        let limit = world.rng.below(disk.open_files() as u64 + 3);
        world.note(&format!("{id} can open {limit} files"));
        disk.set_open_files_max(Some(limit as usize));
    } else {
        world.note(&format!("the disk of {id} fills up"));
        disk.set_capacity(disk.used_bytes() + *world.rng.pick(&[0, 8 << 10, 64 << 10, 512 << 10]));
    }
}

fn relieve(world: &mut World, id: u64) {
    world.note(&format!("{id} has all resources"));
    world.node(id).disk.set_open_files_max(None);
    world.node(id).disk.set_capacity(CAPACITY);
}

fn run_round(world: &mut World) {
    let ids = world.ids();
    let id = *world.rng.pick(&ids);
    match world.rng.below(8) {
        0 => ids.iter().for_each(|id| exhaust(world, *id)),
        1 => {
            world.crash(id, Trip::PowerLoss);
            world.start(id);
        }
        _ => exhaust(world, id),
    }
    let duration = *world.rng.pick(&[300, 1_500, 5_000]);
    let duration = world.rng.below(duration);
    world.run_for(duration);
    for id in ids {
        assert!(world.process(id).is_some(), "service does not return: the process of node {id} has ended");
        if world.rng.chance(60) {
            relieve(world, id);
        }
    }
}

fn assert_service_returns(world: &mut World) {
    // Permitted by docs/spec/limits.md#reserved-file-descriptors: a replica reopens within 30 seconds after a shortage.
    world.run_until("service returns", RETURN_MS, |world| {
        world.ids().into_iter().all(|id| !matches!(world.health(id), Health::OutOfSpace | Health::Inaccessible))
    });
    world.wait_for_write(RETURN_MS);
    world.verify();
}

/// Upgrades a node from version 0.4 on a disk that stays small.
fn upgrade_on_small_disk(world: &mut World) {
    let (id, has_crashed) = (1 + world.rng.below(world.nodes.len() as u64), world.rng.chance(50));
    world.downgrade(id, has_crashed);
    // As on a real disk, a table must be much larger than a page.
    world.sizes.table = 32 << 10;
    let disk = world.node(id).disk.clone();
    disk.set_capacity(disk.used_bytes() + world.rng.below(3 * world.sizes.log_room));
    // A node without the required room does not start. It gets exactly what it asks for.
    if let Some(room) = world.migration_room(id).filter(|room| room.free < room.required) {
        disk.set_capacity(disk.used_bytes() + room.required);
    }
    world.start(id);
}

/// Describes what a node stores beyond its limits, if anything.
fn excess(world: &mut World, id: u64) -> Option<String> {
    let (sizes, node) = (world.sizes, world.node(id));
    let (names, partition) = (node.disk.list().unwrap(), &mut node.process.as_mut().unwrap().partition);
    if let Some(name) = names.iter().find(|name| name.starts_with("store.redb") || name.starts_with("incoming")) {
        return Some(name.clone());
    }
    let Some(rows) = partition.rows() else { return Some("a closed replica".to_owned()) };
    let row_bytes: u64 = rows.iter().map(|[key, value]| (key.len() + value.len()) as u64).sum();
    let file_sizes = |prefix| {
        let names = names.iter().filter(move |name| name.starts_with(prefix));
        names.map(|name| node.disk.open(name).unwrap().size().unwrap())
    };
    let (table_bytes, listed_bytes) = (file_sizes("table-").sum(), partition.inspect().unwrap().table_bytes);
    // Permitted by docs/spec/storage.md#erase-deleted-data: deleted data stays in tables and logs, and a history keeps hidden messages.
    let limits = [
        ("tables that the manifest does not list", table_bytes, listed_bytes),
        // Half of a table may be garbage, and the small blocks of a simulation have large indexes.
        ("tables", table_bytes, 3 * row_bytes + 2 * sizes.table + (8 << 10)),
        ("older segments", file_sizes("log-").rev().skip(1).sum(), sizes.retained_log.min(4 * sizes.segment)),
        ("messages beyond a fixed limit", partition.hidden_messages(SHORT), TRIM_BATCH),
        // The batch for a limit on bytes is estimated from the average size.
        ("messages beyond a changed limit", partition.hidden_messages(RESIZED), 2 * TRIM_BATCH),
    ];
    limits
        .iter()
        .find(|(_, found, limit)| found > limit)
        .map(|(what, found, limit)| format!("{what}: {found} > {limit}"))
}

fn assert_nothing_stays_beyond_limits(world: &mut World) {
    let end = world.now + QUIET_MS;
    loop {
        world.run_for(1_000);
        let Some((id, excess)) = world.ids().into_iter().find_map(|id| Some((id, excess(world, id)?))) else { return };
        assert!(world.now < end, "after a quiet period, node {id} stores {excess}");
    }
}

pub(super) fn run(seed: u64) {
    let mut world = random::world(seed);
    world.clients.resizes = seed.is_multiple_of(2);
    world.start_together([1, 3, 3, 1, 2][seed as usize % 5]);
    for _ in 0..8 {
        run_round(&mut world);
    }
    for id in world.ids() {
        relieve(&mut world, id);
    }
    world.background_percent = 100;
    assert_service_returns(&mut world);
    world.clients.load = Load::Idle;
    assert_nothing_stays_beyond_limits(&mut world);
    for node in world.nodes.values() {
        assert!(node.disk.open_files_peak() <= world.sizes.open_files_max(), "more files were open than are reserved");
    }
    if seed.is_multiple_of(3) {
        upgrade_on_small_disk(&mut world);
        assert_nothing_stays_beyond_limits(&mut world);
    }
}

#[test]
#[ignore = "long: scripts/test-long"]
fn service_and_space_return_after_a_shortage() {
    let fails = |seed: &u64| std::panic::catch_unwind(|| run(*seed)).is_err();
    let failed: Vec<u64> = seeds(if is_long() { 4 * SEEDS } else { SEEDS }).filter(fails).take(3).collect();
    assert_eq!(failed, [0; 0], "failed seeds");
}
