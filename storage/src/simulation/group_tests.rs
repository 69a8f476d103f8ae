//! Founding, failover, catch-up and changes of the membership.

use super::checker::{ARCHIVE, SHORT};
use super::disk::Trip;
use super::shard::Load;
use super::world::World;
use crate::partition::Disk;
use crate::protocol::{Health, Input, Request, ShardAddr, Start, Wanted};

fn running(seed: u64, nodes: u64) -> World {
    let mut world = World::new(seed, nodes);
    world.wait_for_write(5_000);
    world.wait_for_full_group();
    world
}

#[test]
fn a_single_node_leads_without_an_election_timeout() {
    let mut world = running(1, 1);
    world.crash(1, Trip::Kill);
    world.start(1);
    world.run_until("the node leads", 20, |world| world.leader().is_some());
}

#[test]
pub(super) fn the_first_receipt_survives_the_founder() {
    let mut world = World::new(2, 0);
    world.network.delay_max = 100;
    world.start_together(3);
    world.wait_for_write(10_000);
    world.remove_node(1);
    world.wait_for_write(10_000);
    world.verify();
}

#[test]
fn the_second_of_two_founders_joins_the_first() {
    let mut world = World::new(3, 2);
    // Node 2 believes that it is the only live member.
    let process = world.node(2).process.as_mut().unwrap();
    for (_, view) in &mut process.views {
        view.members[0].session = None;
    }
    world.run_until("node 2 has created files", 100, |world| !world.nodes[&2].disk.list().unwrap().is_empty());
    world.wait_for_write(5_000);
    assert_eq!(world.founding.unwrap().node, 1);
    world.verify();
}

#[test]
pub(super) fn a_write_whose_result_is_lost_is_applied_once() {
    let mut world = running(4, 3);
    let (leader, follower) = (world.leader().unwrap(), world.follower());
    // The other follower commits the write of this one's shard. It has no idempotency key.
    world.network.cut(leader, follower);
    world.clients.load = Load::Idle;
    let shard = &mut world.nodes.get_mut(&follower).unwrap().process.as_mut().unwrap().shard;
    shard.publish_new(&mut world.clients, &mut world.rng, ARCHIVE);
    world.run_for(1_000);
    world.crash(leader, Trip::Kill);
    world.run_for(8_000);
    world.heal();
    world.clients.load = Load::Mixed;
    world.wait_for_write(10_000);
    world.verify();
}

#[test]
fn writes_resume_when_the_leader_hangs_is_cut_off_or_dies() {
    let mut world = running(4, 3);
    let faults: [fn(&mut World, u64); 3] = [
        |world, id| world.node(id).disk.trip_after(0, Trip::Hang(60_000)),
        |world, id| world.isolate(id),
        |world, id| world.crash(id, Trip::Kill),
    ];
    for fault in faults {
        let leader = world.leader().unwrap();
        fault(&mut world, leader);
        world.run_until("another node leads", 8_000, |world| world.leader().is_some_and(|id| id != leader));
        world.wait_for_write(2_000);
        world.heal();
        world.run_for(1_000);
    }
    world.verify();
}

#[test]
pub(super) fn a_deposed_leader_serves_no_read() {
    let mut world = running(5, 3);
    world.isolate(1);
    world.expire_session(1);
    world.run_until("another node leads", 1_000, |world| world.leader().is_some_and(|id| id != 1));
    world.run_for(2_000);
    world.heal();
    world.verify();
}

#[test]
pub(super) fn a_deleted_channel_stays_deleted_after_a_failover() {
    let mut world = running(13, 3);
    world.clients.load = Load::Short(1);
    world.node(1).process.as_mut().unwrap().shard.delete(SHORT);
    world.run_until("the deletion is committed", 1_000, |world| world.clients.checker.refused > 0);
    world.run_for(100);
    world.crash(1, Trip::PowerLoss);
    let confirmed = world.clients.checker.confirmed;
    let refused = world.clients.checker.refused;
    world.run_until("the new leader refuses appends", 20_000, |world| world.clients.checker.refused > refused + 100);
    assert_eq!(world.clients.checker.confirmed, confirmed);
}

#[test]
pub(super) fn a_leader_hands_over_when_it_stops_or_its_disk_fills_up() {
    let mut world = running(6, 3);
    world.node(1).member.is_stopping = true;
    world.publish_views();
    world.run_until("another node leads", 500, |world| world.leader().is_some_and(|id| id != 1));
    let (leader, low_disk) = (world.leader().unwrap(), world.sizes.low_disk);
    let disk = world.node(leader).disk.clone();
    disk.set_capacity(disk.used_bytes() + low_disk / 2);
    world.run_until("the third node leads", 3_000, |world| world.leader().is_some_and(|id| id != leader && id != 1));
    world.heal();
    world.verify();
}

#[test]
pub(super) fn a_follower_catches_up_from_the_log_on_disk() {
    let mut world = World::new(7, 0);
    world.sizes.segment = 4 << 10;
    world.sizes.retained_log = 1 << 20;
    world.start_together(3);
    world.wait_for_write(5_000);
    world.stop(3);
    world.run_for(4_000);
    // The new leader must have kept its log too.
    world.stop(1);
    world.start(1);
    world.run_for(4_000);
    world.start(3);
    world.verify();
    assert_eq!(world.count_log("copying the store to node 0000000000000003"), 1, "only the first copy is needed");
}

#[test]
pub(super) fn a_rebuild_ends_although_producers_are_faster_than_the_link() {
    let mut world = World::new(8, 0);
    world.sizes.message = 256;
    world.sizes.retained_log = 192 << 10;
    world.start_together(1);
    world.run_for(10_000);
    world.network.delay_max = 300;
    world.clients.load = Load::Short(4);
    world.add_node(2);
    world.run_until("the new replica votes", 120_000, |world| {
        assert!(world.count_log("copying the store") <= 1, "the log was dropped during the rebuild");
        world.has_voters(2)
    });
    world.network.delay_max = 3;
    world.verify();
}

#[test]
pub(super) fn a_copy_that_loses_a_chunk_starts_again() {
    let is_chunk = |input: &Input| matches!(input, Input::Peer { message, .. } if message.0.len() > 1_000);
    let mut world = World::new(9, 1);
    world.run_for(5_000);
    world.clients.load = Load::Idle;
    world.add_node(2);
    let has_three_chunks =
        |world: &World| world.process(2).unwrap().inbox.iter().filter(|input| is_chunk(input)).count() >= 3;
    world.run_until("the copy starts", 2_000, |world| world.count_log("copying") == 1);
    world.pause(2, 50);
    world.run_until("three chunks have arrived", 50, has_three_chunks);
    let inbox = &mut world.node(2).process.as_mut().unwrap().inbox;
    inbox.remove((0..inbox.len()).filter(|at| is_chunk(&inbox[*at])).nth(1).unwrap());
    world.verify();
    assert_eq!(world.count_log("has stalled"), 1);
}

#[test]
fn a_cluster_shrinks_to_one_node_by_removing_its_leaders() {
    let mut world = running(10, 4);
    while world.nodes.len() > 1 {
        let leader = world.leader().unwrap();
        world.start_removal(leader);
        world.finish_removal(leader);
        world.wait_for_write(2_000);
        world.wait_for_full_group();
    }
    world.verify();
}

#[test]
#[ignore = "long: scripts/test-long"]
fn an_absent_voter_is_replaced_after_ten_minutes_and_deletes_its_files() {
    let mut world = running(11, 3);
    world.clients.load = Load::Idle;
    world.add_node(4);
    world.stop(3);
    world.run_for(590_000);
    assert_eq!(world.health(4), Health::Absent);
    world.run_until("the spare node votes", 20_000, |world| world.has_voters(3));
    world.start(3);
    world.run_until("the files are deleted", 3_000, |world| world.nodes[&3].disk.list().unwrap().is_empty());
    world.verify();
}

#[test]
fn a_flood_of_requests_ends_the_leadership_but_not_the_service() {
    let mut world = running(12, 1);
    let process = world.node(1).process.as_mut().unwrap();
    let leadership = process.status.leadership.unwrap();
    let from = ShardAddr { session: leadership.session, shard: 1 };
    let wanted = Wanted { start: Start::Now, before: None, limit: 0, newest: false, follow: false };
    let read =
        |ticket| Input::Request { from, leadership, request: Request::Read { ticket, channel: ARCHIVE, wanted } };
    process.inbox.extend((0..300_000).map(read));
    world.run_until("a new term starts", 1_000, |world| world.process(1).unwrap().status.leadership > Some(leadership));
    world.wait_for_write(2_000);
    world.verify();
}
