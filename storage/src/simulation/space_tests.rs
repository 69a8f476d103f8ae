//! Full disks, and the space that the files take.

use super::checker::{SHORT, SHORT_SIZE};
use super::disk::CAPACITY;
use super::is_long;
use super::shard::Load;
use super::world::World;
use crate::protocol::{ChannelKey, Health};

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
    world.node(1).disk.set_capacity(8 << 10);
    world.assert_unavailable(5_000);
    assert_eq!((world.health(1), world.founding), (Health::OutOfSpace, None));
    world.heal();
    world.wait_for_write(3_000);
}

#[test]
fn deleting_channels_frees_a_full_disk() {
    const CHANNELS: u64 = 200;
    let mut world = World::new(5, 0);
    world.sizes.low_disk = 512 << 10;
    world.start_together(1);
    world.clients.load = Load::Short(CHANNELS);
    world.run_until("the channels are filled", 60_000, |world| world.clients.checker.confirmed > 4 * CHANNELS);
    let disk = world.node(1).disk.clone();
    disk.set_capacity(disk.used_bytes() + world.sizes.low_disk / 2);
    world.run_until("an append is refused", 3_000, |world| world.clients.checker.refused > 0);
    world.clients.load = Load::Idle;
    let shard = &mut world.node(1).process.as_mut().unwrap().shard;
    (1..CHANNELS).for_each(|number| shard.delete(ChannelKey(SHORT.0 + number)));
    world.run_until("the space is free", 60_000, |world| world.count_log("enough free space") > 0);
    assert!(world.count_log("compacting") > 0);
    world.clients.load = Load::Mixed;
    world.wait_for_write(3_000);
}

#[test]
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
