//! Lost and damaged files, and the operator's recovery.

use super::checker::ARCHIVE;
use super::disk::{SimulatedDisk, Trip};
use super::shard::Load;
use super::stride;
use super::world::World;
use crate::partition::Disk;
use crate::protocol::Health;

pub(super) const STORE: &str = "store.manifest";

#[derive(Clone, Copy, Debug)]
pub(super) enum Damage {
    Delete,
    Truncate(u64),
    FlipBit(u64),
}

pub(super) fn inflict(world: &mut World, id: u64, name: &str, damage: Damage) {
    world.note(&format!("{damage:?} in {name} on {id}"));
    let bit = world.rng.below(8);
    let node = world.node(id);
    node.may_be_damaged = true;
    match damage {
        Damage::Delete => node.disk.remove(name).unwrap(),
        Damage::Truncate(size) => node.disk.open(name).unwrap().set_size(size).unwrap(),
        Damage::FlipBit(offset) => node.disk.flip_bit(name, offset, bit),
    }
}

/// Flips a bit in most of the long messages of a store, and leaves its structure intact.
pub(super) fn damage_messages(world: &mut World, id: u64) {
    let disk = world.node(id).disk.clone();
    for name in store_files(&disk) {
        let file = disk.open(&name).unwrap();
        for offset in disk.used_sectors(&name).into_iter().flat_map(|sector| [sector, sector + 256]) {
            let mut bytes = [0; 64];
            // Only the padding of messages has 64 equal bytes in a row that are neither 0x00 nor 0xFF.
            if file.read(offset, &mut bytes).is_ok() && bytes == [bytes[0]; 64] && !matches!(bytes[0], 0 | 0xFF) {
                inflict(world, id, &name, Damage::FlipBit(offset + 32));
            }
        }
    }
}

/// The manifest and the tables, or the file of version 0.4.
pub(super) fn store_files(disk: &SimulatedDisk) -> Vec<String> {
    disk.list().unwrap().into_iter().filter(|name| name.starts_with("store") || name.starts_with("table-")).collect()
}

/// All files but the marker of erasures, which is empty.
pub(super) fn files_with_contents(disk: &SimulatedDisk) -> Vec<String> {
    disk.list()
        .unwrap()
        .into_iter()
        .filter(|name| !name.starts_with("deleted-") && !name.starts_with("erased-"))
        .collect()
}

fn newest_segment(disk: &SimulatedDisk) -> String {
    disk.list().unwrap().into_iter().filter(|name| name.starts_with("log-")).max().unwrap()
}

fn wipe(world: &mut World, id: u64) {
    world.note(&format!("wipe {id}"));
    world.node(id).disk = SimulatedDisk::new();
    world.node(id).may_be_damaged = true;
}

fn recover(world: &mut World, id: u64) -> Result<(), String> {
    world.request_recovery(id, false);
    world.run_until("the recovery ends", 10_000, |world| world.recovered.is_some());
    world.recovered.clone().unwrap()
}

/// Ways to damage one file: where its metadata is, and throughout its contents.
fn damages(world: &mut World, disk: &SimulatedDisk, name: &str) -> Vec<Damage> {
    let (size, sectors) = (disk.open(name).unwrap().size().unwrap(), disk.used_sectors(name));
    let mut damages = vec![Damage::Delete];
    damages.extend([0, 100, sectors[sectors.len() / 2], sectors[sectors.len() - 1], size - 1].map(Damage::Truncate));
    // A table has its index, its filter and its root at the end.
    let edge = if name.starts_with("table-") { size.saturating_sub(160)..size } else { 0..320.min(size) };
    damages.extend(edge.step_by(stride(9)).map(Damage::FlipBit));
    damages.extend(sectors.iter().step_by(stride(5)).map(|sector| Damage::FlipBit(sector + world.rng.below(512))));
    damages
}

#[test]
#[ignore = "long: scripts/test-long"]
pub(super) fn a_damaged_file_of_a_single_node_is_harmless_or_refused() {
    let mut world = World::new(1, 1);
    world.run_for(8_000);
    world.verify();
    world.clients.load = Load::Idle;
    let rows = world.node(1).process.as_mut().unwrap().partition.rows();
    world.stop(1);
    world.background_percent = 100;
    let (intact, mut outcomes) = (world.node(1).disk.copy(), [0; 2]);
    for name in files_with_contents(&intact) {
        for damage in damages(&mut world, &intact, &name) {
            world.node(1).disk = intact.copy();
            inflict(&mut world, 1, &name, damage);
            world.start(1);
            world.run_until("the files are checked", 3_000, |world| world.has_checked(1));
            if world.health(1) == Health::Ready {
                assert!(world.node(1).process.as_mut().unwrap().partition.rows() == rows, "the rows have changed");
                world.run_until("the node leads", 1_000, |world| world.leader().is_some());
            } else {
                // Permitted by docs/durability.md#durable-channels: a single replica loses its data if its disk is damaged.
                assert!(
                    store_files(&intact).contains(&name) || name == newest_segment(&intact),
                    "{name} is not needed"
                );
                world.run_for(100);
                assert_eq!((world.health(1), world.leader()), (Health::Damaged, None));
            }
            outcomes[usize::from(world.health(1) == Health::Damaged)] += 1;
            world.crash(1, Trip::Kill);
        }
    }
    assert!(outcomes.iter().all(|count| *count > 10), "{outcomes:?}");
}

#[test]
pub(super) fn a_damaged_replica_is_rebuilt() {
    let mut world = World::new(2, 3);
    world.run_for(2_000);
    for damage in [Damage::Delete, Damage::Truncate(100), Damage::FlipBit(0)] {
        for is_store in [true, false] {
            world.run_until("every replica votes", 5_000, |world| world.leader().is_some() && world.has_voters(3));
            let id = if is_store { world.leader().unwrap() } else { world.follower() };
            world.stop(id);
            let name = if is_store { STORE.to_owned() } else { newest_segment(&world.node(id).disk) };
            inflict(&mut world, id, &name, damage);
            world.start(id);
            world.run_until("the damage is found", 1_000, |world| world.health(id) == Health::Damaged);
            assert!(!world.node(id).disk.list().unwrap().is_empty(), "the files are deleted before they are replaced");
        }
    }
    world.verify();
    assert_eq!(world.count_log("its files are lost or damaged"), 6);
}

#[test]
pub(super) fn a_log_that_lost_unapplied_entries_is_damaged() {
    let mut world = World::new(3, 0);
    // A segment without its first record is unreadable anyway.
    world.sizes.segment = 1 << 20;
    world.start_together(3);
    world.wait_for_write(5_000);
    world.isolate(1);
    world.clients.load = Load::Short(1);
    world.run_for(1_000);
    world.stop(1);
    let disk = world.node(1).disk.clone();
    let name = newest_segment(&disk);
    inflict(&mut world, 1, &name, Damage::Truncate(disk.used_sectors(&name).pop().unwrap()));
    world.start(1);
    world.run_until("the damage is found", 1_000, |world| world.health(1) == Health::Damaged);
}

#[test]
pub(super) fn damage_to_an_open_store_never_yields_wrong_bytes() {
    let mut world = World::new(4, 0);
    world.sizes.cache = 0;
    world.start_together(1);
    world.run_for(5_000);
    world.verify();
    world.clients.load = Load::Idle;
    world.run_for(2_000);
    damage_messages(&mut world, 1);
    world.start_drain();
    world.run_until("the damage is found", 5_000, |world| world.health(1) == Health::Damaged);
}

#[test]
fn a_stale_and_a_wiped_node_wait_for_the_third() {
    let mut world = World::new(5, 3);
    world.wait_for_write(5_000);
    world.stop(1);
    world.run_for(3_000);
    world.wait_for_write(5_000);
    for id in 2..=3 {
        world.stop(id);
    }
    wipe(&mut world, 2);
    for id in 1..=2 {
        world.start(id);
    }
    world.assert_unavailable(30_000);
    assert_eq!(world.leader(), None);
    world.start(3);
    world.wait_for_write(10_000);
    world.verify();
}

/// An operator who restarts the nodes one by one relies on the reported voters.
#[test]
fn the_leader_can_be_stopped_as_soon_as_a_rebuilt_replica_is_reported_as_a_voter() {
    for (seed, delay) in (0..).zip((890..940).step_by(10)) {
        let mut world = World::new(seed, 3);
        world.wait_for_write(5_000);
        world.wait_for_full_group();
        world.clients.load = Load::Idle;
        world.background_percent = 10;
        for id in 1..=3 {
            world.stop(id);
        }
        wipe(&mut world, 2);
        for id in [1, 3] {
            world.start(id);
        }
        world.run_until("a node leads", 10_000, |world| world.leader().is_some());
        // The leader's periodic report must be able to fall between the removal of the old replica and its checkpoint.
        world.run_for(delay);
        world.start(2);
        world.run_until("the leader reports three current voters", 20_000, |world| {
            let Some(leader) = world.leader().and_then(|id| world.process(id)) else { return false };
            let current = leader.status.replicas.iter().filter(|replica| replica.is_voter && replica.lag == 0);
            current.count() == 3
        });
        // The report reaches an operator through the same links as the leader's earlier messages.
        world.run_for(world.network.delay_max);
        world.stop(world.leader().unwrap());
        world.clients.load = Load::Mixed;
        world.wait_for_write(10_000);
    }
}

#[test]
pub(super) fn a_founder_without_files_waits_for_the_operator() {
    let mut world = World::new(6, 1);
    world.run_for(2_000);
    world.stop(1);
    wipe(&mut world, 1);
    world.start(1);
    world.assert_unavailable(10_000);
    assert_eq!((world.health(1), world.node(1).disk.list().unwrap().len()), (Health::Damaged, 0));
    world.clients.checker.expect_loss();
    assert_eq!(recover(&mut world, 1), Ok(()));
    world.wait_for_write(2_000);
    world.verify();
}

#[test]
pub(super) fn a_recovery_keeps_the_whole_log_of_the_last_replica() {
    let mut world = World::new(7, 3);
    world.run_for(2_500);
    // No replica has recorded that the last entry is committed.
    world.clients.load = Load::Idle;
    world.run_for(100);
    let World { nodes, clients, rng, .. } = &mut world;
    nodes.get_mut(&1).unwrap().process.as_mut().unwrap().shard.publish_new(clients, rng, ARCHIVE);
    world.wait_for_write(1_000);
    world.clients.load = Load::Mixed;
    for id in 1..=3 {
        world.crash(id, Trip::PowerLoss);
    }
    for id in 2..=3 {
        wipe(&mut world, id);
    }
    world.heal();
    world.assert_unavailable(5_000);
    assert_eq!(recover(&mut world, 2), Err("node 0000000000000001 has newer data; recover there".to_owned()));
    assert_eq!(recover(&mut world, 1), Ok(()));
    world.wait_for_write(10_000);
    world.verify();
}

#[test]
fn an_incomplete_last_write_is_logged() {
    let mut world = World::new(8, 0);
    world.sizes.segment = 1 << 20;
    world.start_together(1);
    world.run_for(2_000);
    world.crash(1, Trip::Kill);
    world.start(1);
    world.wait_for_write(1_000);
    assert_eq!(world.count_log("the log is truncated"), 0);
    world.crash(1, Trip::Kill);
    let disk = world.node(1).disk.clone();
    let (name, mut sector) = (newest_segment(&disk), [0; 512]);
    let start = disk.used_sectors(&name).pop().unwrap();
    disk.open(&name).unwrap().read(start, &mut sector).unwrap();
    let last_byte = start + sector.iter().rposition(|byte| *byte != 0).unwrap() as u64;
    inflict(&mut world, 1, &name, Damage::FlipBit(last_byte));
    world.start(1);
    world.run_until("it is logged", 100, |world| world.count_log("the log is truncated") == 1);
}

#[test]
fn a_recovery_needs_the_store_but_not_the_log() {
    let mut world = World::new(9, 1);
    world.run_for(2_000);
    world.stop(1);
    let intact = world.node(1).disk.copy();
    inflict(&mut world, 1, STORE, Damage::Truncate(100));
    world.start(1);
    world.run_for(100);
    assert!(recover(&mut world, 1).unwrap_err().contains("restore a backup"));

    world.stop(1);
    world.node(1).disk = intact.copy();
    inflict(&mut world, 1, &newest_segment(&intact), Damage::FlipBit(600));
    world.start(1);
    world.assert_unavailable(2_000);
    assert_eq!(recover(&mut world, 1), Ok(()));
    world.wait_for_write(2_000);
    world.verify();
}

#[test]
pub(super) fn two_recoveries_of_one_backup_have_different_cursors() {
    let mut world = World::new(10, 1);
    world.run_for(1_000);
    world.stop(1);
    let backup = world.node(1).disk.copy();
    let founding = world.founding;
    for _ in 0..2 {
        world.node(1).disk = backup.copy();
        world.founding = founding;
        world.clients.load = Load::Idle;
        world.clients.retries.clear();
        world.clients.checker.expect_loss();
        world.start(1);
        world.run_for(100);
        assert_eq!(recover(&mut world, 1), Ok(()));
        world.run_for(100);
        world.clients.load = Load::Mixed;
        world.run_for(2_000);
        world.verify();
        world.stop(1);
    }
}
