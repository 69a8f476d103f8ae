//! Backups of running replicas, and restores. `WRS_SIM_SEEDS` applies as in `random`.

use std::collections::BTreeSet;

use super::checker::{self, ARCHIVE};
use super::disk::{SimulatedDisk, Trip};
use super::shard::Load;
use super::world::World;
use super::{random, seeds};
use crate::machine::Machine;
use crate::machine::tests::{Rows, messages};
use crate::partition::{Partition, Restore, Restored};
use crate::protocol::*;

/// The id of the restored node.
pub(super) const RESTORED: u64 = 9;
const SEEDS: u64 = 6;

fn running(seed: u64, nodes: u64) -> World {
    let mut world = World::new(seed, nodes);
    world.wait_for_write(5_000);
    world.wait_for_full_group();
    world.run_for(2_000);
    world
}

/// Returns `None` if the node does not respond within 20 seconds.
fn request(world: &mut World, id: u64, command: BackupCommand) -> Option<BackupEvent> {
    world.backup_event = None;
    world.node(id).process.as_mut()?.inbox.push(Input::Backup { ticket: 1, command });
    world.try_until(20_000, |world| world.backup_event.is_some());
    world.backup_event.take()
}

/// The rows of a backup, if it succeeds. `meanwhile` runs before each part.
pub(super) fn back_up(world: &mut World, id: u64, mut meanwhile: impl FnMut(&mut World)) -> Option<Vec<Blob>> {
    let BackupEvent::Started { .. } = request(world, id, BackupCommand::Start)? else { return None };
    let mut parts = Vec::new();
    loop {
        meanwhile(world);
        let BackupEvent::Rows { rows, is_last } = request(world, id, BackupCommand::Next)? else { return None };
        parts.push(rows);
        if is_last {
            return Some(parts);
        }
    }
}

/// The restored files after a power loss.
pub(super) fn restore(
    world: &mut World,
    fill: impl FnOnce(Restore) -> Result<Restored, String>,
) -> (SimulatedDisk, Founding) {
    let disk = SimulatedDisk::new();
    let Restored { founding, .. } = fill(Restore::new(disk.clone(), world.rng.below(u64::MAX))).unwrap();
    (disk.durable_copy(), founding)
}

fn restore_rows(world: &mut World, parts: &[Blob]) -> (SimulatedDisk, Founding) {
    restore(world, |mut restore| {
        parts.iter().try_for_each(|rows| restore.add_rows(&rows.0))?;
        restore.finish(RESTORED)
    })
}

#[track_caller]
fn assert_holds(disk: &SimulatedDisk, confirmed: &BTreeSet<u64>) {
    let batches = Partition::salvage(disk.copy(), ARCHIVE).unwrap().1;
    let found: BTreeSet<u64> = batches.iter().flat_map(|batch| checker::ids(&batch.frames.0)).collect();
    assert_eq!(confirmed - &found, BTreeSet::new(), "these messages are not in the backup");
}

/// Replaces the cluster with one node on the restored files. The checker fails if a cursor names another message than before.
fn continue_from(world: &mut World, restored: (SimulatedDisk, Founding)) {
    replace_cluster(world, restored);
    resume(world);
}

pub(super) fn replace_cluster(world: &mut World, (disk, founding): (SimulatedDisk, Founding)) {
    for id in world.ids() {
        world.remove_node(id);
    }
    world.clients.retries.clear();
    world.clients.checker.expect_loss();
    world.founding = Some(founding);
    world.add_node_with(RESTORED, disk);
}

fn resume(world: &mut World) {
    world.wait_for_write(5_000);
    world.run_for(2_000);
    world.verify();
}

#[test]
pub(super) fn every_replica_backs_up_what_was_confirmed_while_writes_continue() {
    for (nodes, id) in [(1, 1), (3, 1), (3, 2), (3, 3)] {
        let mut world = running(id, nodes);
        let confirmed = world.clients.checker.archived();
        let parts = back_up(&mut world, id, |world| world.wait_for_write(2_000)).unwrap();
        assert!(parts.len() > 1 && !confirmed.is_empty());
        let mut rows = parts.iter().flat_map(|part| decode::<Vec<(Blob, Blob)>>(&part.0).unwrap());
        assert!(!rows.any(|(key, _)| crate::machine::is_session_row(&key.0)), "an older version could not restore it");
        assert_holds(&restore_rows(&mut world, &parts).0, &confirmed);
        world.verify();
    }
}

#[test]
#[ignore = "long: scripts/test-long"]
pub(super) fn a_replica_that_is_cut_off_waits_until_it_has_caught_up() {
    for is_leader in [false, true] {
        let mut world = running(4, 3);
        let id = if is_leader { world.leader().unwrap() } else { world.follower() };
        world.isolate(id);
        world.run_for(1_000);
        world.wait_for_write(15_000);
        world.run_for(1_000);
        let confirmed = world.clients.checker.archived();
        assert_eq!(request(&mut world, id, BackupCommand::Start), None);
        world.network.heal();
        world.wait_for_full_group();
        // A copy of the leader's store reopens the replica, which ends a backup.
        let parts = (0..3).find_map(|_| back_up(&mut world, id, |_| ())).unwrap();
        assert_holds(&restore_rows(&mut world, &parts).0, &confirmed);
    }
}

#[test]
pub(super) fn each_restore_has_new_cursors_and_can_grow() {
    let mut world = running(5, 1);
    let mut parts = back_up(&mut world, 1, |_| ()).unwrap();
    // The same backup twice, and then a backup of the restored group.
    for round in 0..3 {
        world.run_for(2_000);
        let restored = restore_rows(&mut world, &parts);
        replace_cluster(&mut world, restored);
        world.clients.checker.expect_same_tasks();
        resume(&mut world);
        if round == 1 {
            parts = back_up(&mut world, RESTORED, |_| ()).unwrap();
        }
    }
    for offset in 1..=2 {
        world.add_node(RESTORED + offset);
    }
    world.verify();
}

#[test]
fn the_files_of_a_killed_replica_are_restored_with_their_log() {
    let mut world = running(6, 3);
    let (id, recorded, confirmed) =
        (world.leader().unwrap(), world.founding.unwrap(), world.clients.checker.archived());
    world.run_for(20);
    world.crash(id, Trip::Kill);
    let source = world.node(id).disk.copy();
    // Any write to the source would trip it.
    source.trip_after(0, Trip::Kill);
    let other = Founding { group: 1, incarnation: 1, ..recorded };
    let refusal = Restore::new(SimulatedDisk::new(), 1).copy_from(source.clone(), other, RESTORED).unwrap_err();
    assert!(refusal.contains("another storage"), "{refusal}");
    let restored = restore(&mut world, |restore| restore.copy_from(source.clone(), recorded, RESTORED));
    assert!(source.tripped().is_none());
    assert_holds(&restored.0, &confirmed);
    continue_from(&mut world, restored);
}

#[test]
fn a_backup_ends_when_it_is_idle_or_the_disk_fills_up() {
    let mut world = running(7, 4);
    let failed = |error| Some(BackupEvent::Failed(error));
    assert_eq!(request(&mut world, 4, BackupCommand::Start), failed(BackupError::NoReplica));

    let mut world = running(7, 1);
    assert!(matches!(request(&mut world, 1, BackupCommand::Start), Some(BackupEvent::Started { .. })));
    let load = std::mem::replace(&mut world.clients.load, Load::Idle);
    world.run_for(61_000);
    assert_eq!(world.backup_event, failed(BackupError::Idle));
    assert_eq!(request(&mut world, 1, BackupCommand::Next), failed(BackupError::NoReplica));

    world.clients.load = load;
    assert!(matches!(request(&mut world, 1, BackupCommand::Start), Some(BackupEvent::Started { .. })));
    world.run_for(5_000);
    let (disk, low_disk) = (world.node(1).disk.clone(), world.sizes.low_disk);
    disk.set_capacity(disk.used_bytes() + low_disk / 2);
    world.run_for(1_100);
    assert_eq!(world.backup_event, failed(BackupError::DiskLow));
    world.heal();
    world.verify();
}

#[test]
pub(super) fn a_slow_backup_gives_way_to_publishers_and_its_space_is_reused() {
    let mut world = World::new(8, 1);
    world.clients.load = Load::Short(2);
    world.run_for(5_000);
    let (disk, low_disk) = (world.node(1).disk.clone(), world.sizes.low_disk);
    assert!(matches!(request(&mut world, 1, BackupCommand::Start), Some(BackupEvent::Started { .. })));
    world.run_for(5_000);
    disk.set_capacity(disk.used_bytes() + low_disk + (512 << 10));
    // Something else takes the room, up to what a backup must leave.
    world.run_for(2_000);
    assert_eq!(world.backup_event, None);
    let capacity = disk.used_bytes() + low_disk + (88 << 10);
    disk.set_capacity(capacity);
    world.run_until("the backup is aborted", 2_000, |world| world.backup_event.is_some());
    disk.set_capacity(capacity + (424 << 10));
    assert_eq!(world.backup_event, Some(BackupEvent::Failed(BackupError::DiskLow)));
    world.run_for(5_000);
    assert_eq!((world.clients.checker.refused, world.process(1).unwrap().disk_status.is_low), (0, false));

    let stored = |world: &World| world.process(1).unwrap().status.bytes;
    let before = stored(&world);
    world.clients.load = Load::Short(10_000);
    world.run_until("the disk is full", 60_000, |world| world.clients.checker.refused > 0);
    world.run_for(1_100);
    let added = stored(&world) - before;
    assert!(added > 192 << 10, "only {added} of the 256 KiB that the disk had room for are accepted");
}

/// Writes to a channel that the clients do not use, from a shard of its own.
fn write(world: &mut World, id: u64, number: u64, operation: Operation) {
    let process = world.node(id).process.as_mut().unwrap();
    let leadership = process.status.leadership.unwrap();
    let request = Request::Write(Write { number, confirmed: number - 1, channel: ChannelKey(0), operation });
    process.inbox.push(Input::Request {
        from: ShardAddr { session: leadership.session, shard: 1 },
        leadership,
        request,
    });
    world.run_for(2_000);
}

#[test]
pub(super) fn a_task_is_cancelled_by_its_cursor_from_before_a_restore() {
    for (nodes, is_from_files) in [(1, false), (3, false), (1, true), (3, true)] {
        let mut world = World::new(9, nodes);
        world.wait_for_write(5_000);
        world.wait_for_full_group();
        let (leader, recorded) = (world.leader().unwrap(), world.founding.unwrap());
        let append = Append { delay_ms: 1 << 30, ..messages(crate::machine::tests::QUEUE, 1, 1) };
        write(&mut world, leader, 1, Operation::Append(append));
        let restored = if is_from_files {
            world.crash(leader, Trip::Kill);
            let source = world.node(leader).disk.copy();
            restore(&mut world, |restore| restore.copy_from(source, recorded, RESTORED))
        } else {
            let parts = back_up(&mut world, leader, |_| ()).unwrap();
            restore_rows(&mut world, &parts)
        };
        continue_from(&mut world, restored);
        world.clients.load = Load::Idle;
        let delayed = |world: &World| world.process(RESTORED).unwrap().status.tasks.delayed;
        world.run_for(2_000);
        assert_eq!(delayed(&world), 1);
        let first_generation = Machine::open(&Rows::new()).unwrap().describe(&Rows::new(), ChannelKey(0)).unwrap().end;
        write(&mut world, RESTORED, 1, Operation::Cancel(Cursor { offset: 1, ..first_generation }));
        assert_eq!(delayed(&world), 0, "{nodes} nodes, from files: {is_from_files}");
    }
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_backup_among_random_faults_fails_or_is_complete() {
    let mut completed = 0;
    for seed in seeds(SEEDS) {
        let mut world = random::world(seed);
        world.start_together([3, 1, 3][seed as usize % 3]);
        world.wait_for_write(10_000);
        for _ in 0..3 {
            random::disturb(&mut world);
            world.run_for(1_000);
            random::repair_some(&mut world);
            let (ids, confirmed) = (world.ids(), world.clients.checker.archived());
            let id = *world.rng.pick(&ids);
            let disturb = |world: &mut World| {
                if world.rng.chance(10) {
                    random::disturb(world);
                }
            };
            if let Some(parts) = back_up(&mut world, id, disturb) {
                assert_holds(&restore_rows(&mut world, &parts).0, &confirmed);
                completed += 1;
            }
        }
        world.heal();
        world.wait_for_write(45_000);
        world.verify();
    }
    assert!(completed > 0);
}

#[test]
fn a_backup_starts_the_checkpoint_that_it_needs() {
    let mut world = super::checkpoint_tests::with_limit(12, 3, |_| {});
    world.wait_for_full_group();
    for id in 1..=3 {
        world.run_for(2_000);
        let confirmed = world.clients.checker.archived();
        let parts = back_up(&mut world, id, |_| {}).unwrap();
        assert_holds(&restore_rows(&mut world, &parts).0, &confirmed);
    }
}

#[test]
fn a_restore_refuses_keys_that_no_version_writes() {
    let add = |key: &[u8]| {
        // An empty record, and its checksum.
        let row = (Blob(key.to_vec().into()), Blob(crc32fast::hash(key).to_le_bytes().to_vec().into()));
        Restore::new(SimulatedDisk::new(), 1).add_rows(&encode(&vec![row]))
    };
    for (key, problem) in [
        (&[][..], "is empty"),
        (&[0, 1], "starts with a reserved byte"),
        (&[255], "starts with a reserved byte"),
        (&[255, 0, 7], "starts with a reserved byte"),
        (&[5; 35], "is too long"),
        (&[3; 8], "names no channel"),
        (&[3; 10], "names no channel"),
        (&[5; 9], "names no table of a channel"),
    ] {
        let error = add(key).unwrap_err();
        assert!(error.ends_with(&format!("the backup has a row whose key {problem}")), "{key:?}: {error}");
    }
    for key in [&[3; 9][..], &[5; 10], &[5; 34], &[254]] {
        assert_eq!(add(key), Ok(()), "{key:?}");
    }
}
