//! Full and hanging disks, and the space that the files take.

use super::checker::{QUEUE, SHORT, SHORT_SIZE};
use super::damage_tests::store_files;
use super::disk::{CAPACITY, Trip};
use super::is_long;
use super::shard::Load;
use super::world::World;
use crate::partition::Disk;
use crate::protocol::{ChannelKey, Health, Input, Request, ShardAddr};

#[test]
fn a_nearly_full_disk_refuses_only_appends() {
    let mut world = World::new(1, 1);
    world.run_for(3_000);
    let disk = world.node(1).disk.clone();
    disk.set_capacity(disk.used_bytes() + world.sizes.low_disk / 2);
    world.run_until("an append is refused", 3_000, |world| world.clients.checker.refused > 0);
    world.verify();
    disk.set_capacity(CAPACITY);
    world.wait_for_write(3_000);
}

#[test]
fn a_full_disk_closes_the_replica_until_there_is_room() {
    for (seed, is_restarted) in [(2, false), (3, true)] {
        let mut world = World::new(seed, 1);
        world.run_for(3_000);
        let disk = world.node(1).disk.clone();
        if is_restarted {
            world.stop(1);
            world.start(1);
        }
        disk.set_capacity(0);
        world.run_until("the disk is full", 10_000, |world| world.health(1) == Health::OutOfSpace);
        world.assert_unavailable(5_000);
        disk.set_capacity(CAPACITY);
        world.wait_for_write(3_000);
        world.verify();
    }
}

#[test]
fn a_partition_is_founded_once_the_disk_has_room() {
    let mut world = World::new(4, 1);
    world.node(1).disk.set_capacity(0);
    world.assert_unavailable(5_000);
    assert_eq!((world.health(1), world.founding), (Health::OutOfSpace, None));
    world.heal();
    world.wait_for_write(3_000);
}

const CHANNELS: u64 = 200;

fn filled(seed: u64, nodes: u64) -> World {
    let mut world = World::new(seed, nodes);
    // A follower with slow checkpoints would need a copy, which a nearly full disk does not get.
    world.background_percent = 100;
    world.clients.load = Load::Short(CHANNELS);
    world.run_until("the channels are filled", 60_000, |world| world.clients.checker.confirmed > 4 * CHANNELS);
    world.clients.load = Load::Idle;
    world.run_for(2_000);
    world
}

fn leave_free(world: &mut World, id: u64, bytes: u64) {
    let disk = world.node(id).disk.clone();
    disk.set_capacity(disk.used_bytes() + bytes);
}

/// Publishes until nothing more is accepted, and then deletes nearly all channels.
fn fill_up_and_delete(world: &mut World) {
    world.clients.load = Load::Short(CHANNELS);
    let refused = world.clients.checker.refused;
    world.run_until("appends are refused", 120_000, |world| world.clients.checker.refused > refused + 200);
    world.clients.load = Load::Idle;
    world.run_for(1_000);
    let shard = &mut world.node(1).process.as_mut().unwrap().shard;
    for number in 1..CHANNELS {
        shard.delete(ChannelKey(SHORT.0 + number));
    }
    world.clients.load = Load::Mixed;
}

#[test]
#[ignore = "long: scripts/test-long"]
fn deleting_channels_brings_writes_back() {
    let mut world = filled(5, 1);
    let free = world.sizes.low_disk + (256 << 10);
    leave_free(&mut world, 1, free);
    fill_up_and_delete(&mut world);
    world.wait_for_write(3_000);
}

#[test]
fn space_returns_after_a_deletion_without_further_writes() {
    let mut world = filled(12, 1);
    let table_bytes = |world: &World| {
        let disk = &world.nodes[&1].disk;
        store_files(disk).iter().map(|name| disk.open(name).unwrap().size().unwrap()).sum::<u64>()
    };
    let before = table_bytes(&world);
    let shard = &mut world.node(1).process.as_mut().unwrap().shard;
    for number in 0..CHANNELS {
        shard.delete(ChannelKey(SHORT.0 + number));
    }
    world.run_until("the space has returned", 5_000, |world| table_bytes(world) < before / 4);
}

#[test]
#[ignore = "long: scripts/test-long"]
pub(super) fn small_followers_keep_room_for_deletes() {
    let mut world = filled(7, 3);
    let free = 2 * world.sizes.follower_reserve;
    for id in 2..=3 {
        leave_free(&mut world, id, free);
    }
    fill_up_and_delete(&mut world);
    world.wait_for_write(3_000);
    assert_eq!(world.count_log("is closed until"), 0);
    world.verify();
}

#[test]
#[ignore = "long: scripts/test-long"]
fn one_small_follower_does_not_stop_writes() {
    let mut world = filled(8, 3);
    leave_free(&mut world, 3, 0);
    world.clients.load = Load::Short(CHANNELS);
    world.run_for(3_000);
    assert_eq!(world.clients.checker.refused, 0);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn replicas_without_room_for_the_log_recover_after_a_deletion_and_reads_continue() {
    let mut world = filled(9, 3);
    // Something else has filled the disks, so that the deleted data is all the room there is.
    world.sizes.low_disk = 400 << 10;
    world.sizes.log_room = 400 << 10;
    world.sizes.follower_reserve = 400 << 10;
    for id in 1..=3 {
        world.stop(id);
        leave_free(&mut world, id, 256 << 10);
    }
    for id in 1..=3 {
        world.start(id);
    }
    world.run_for(3_000);
    let confirmed = world.clients.checker.confirmed;
    fill_up_and_delete(&mut world);
    assert_eq!(world.clients.checker.confirmed, confirmed);
    let pages = world.clients.checker.pages;
    world.run_until("a read is served", 2_000, |world| world.clients.checker.pages > pages);
    world.wait_for_write(5_000);
    assert_eq!(world.count_log("is closed until"), 0);
}

#[test]
pub(super) fn a_hanging_disk_does_not_shorten_a_lease() {
    let mut world = World::new(10, 1);
    world.clients.load = Load::Idle;
    world.run_for(500);
    let World { nodes, clients, rng, .. } = &mut world;
    let process = nodes.get_mut(&1).unwrap().process.as_mut().unwrap();
    let leadership = process.status.leadership.unwrap();
    let request = Request::Take {
        ticket: 1,
        channel: QUEUE,
        limit: 1,
        lease_ms: Some(10_000),
        waits: true,
        acks: None,
        details: Default::default(),
    };
    process.shard.publish_new(clients, rng, QUEUE);
    process.inbox.push(Input::Request {
        from: ShardAddr { session: leadership.session, shard: 1 },
        leadership,
        request,
    });
    let leased = |world: &World| world.process(1).unwrap().status.tasks.leased;
    world.node(1).disk.trip_after(8, Trip::Hang(25_000));
    world.run_until("the task is leased", 2_000, |world| leased(world) == 1);
    world.run_for(30_000);
    assert_eq!((world.count_log("pause 1"), leased(&world)), (1, 1));
    world.run_until("the lease expires", 8_000, |world| leased(world) == 0);
}

#[test]
fn files_that_cannot_be_opened_are_not_reported_as_a_full_disk() {
    let mut world = World::new(11, 1);
    world.wait_for_write(1_000);
    world.stop(1);
    world.node(1).disk.set_denied(true);
    world.start(1);
    world.run_until("it is reported", 100, |world| world.health(1) == Health::Inaccessible);
    world.node(1).disk.set_denied(false);
    world.wait_for_write(3_000);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn disk_use_levels_off() {
    let channels = if is_long() { 40 } else { 10 };
    let mut world = World::new(6, 0);
    world.sizes.segment = 64 << 10;
    world.start_together(1);
    world.clients.load = Load::Short(channels);
    // The machine deletes rows in batches, so a history holds up to 32 more than it shows. A publish has two messages on average.
    let publishes = channels * (SHORT_SIZE + 32) / 2;
    let mut peak_until = |retentions: u64| {
        let mut peak = 0;
        world.run_until("the messages are written", 600_000, |world| {
            peak = peak.max(world.nodes[&1].disk.used_bytes());
            world.clients.checker.confirmed >= retentions * publishes
        });
        peak
    };
    let (early, late) = (peak_until(4), peak_until(12));
    assert!(late <= early + early / 4, "{early} bytes have grown to {late}");
}
