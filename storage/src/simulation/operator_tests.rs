//! The situations in which an operator's command once lost data, and what the command reports.

use super::disk::Trip;
use super::operator::Operator;
use super::world::World;
use crate::partition::Disk;
use crate::protocol::{Blob, Health, Input};

fn running(seed: u64, nodes: u64) -> Operator {
    let mut world = World::new(seed, nodes);
    world.wait_for_write(5_000);
    world.wait_for_full_group();
    world.run_for(2_000);
    Operator::new(world)
}

#[track_caller]
fn assert_refused(operator: &mut Operator, id: u64, discards_data: bool, reason: &str) {
    assert!(!operator.recover(id, discards_data));
    let refusal = operator.world.recovered.clone().unwrap().unwrap_err();
    assert!(refusal.contains(reason), "{refusal}");
}

fn is_ready(world: &World, id: u64) -> bool {
    world.process(id).is_some_and(|process| process.is_ready)
}

#[test]
fn an_empty_node_does_not_recover_while_the_last_replica_is_down_blocked_or_damaged() {
    let mut operator = running(1, 3);
    for id in 2..=3 {
        operator.wipe(id, "");
    }
    operator.world.stop(1);
    for id in 2..=3 {
        operator.world.start(id);
    }
    assert_refused(&mut operator, 2, false, "0001 is down");
    operator.world.start(1);
    operator.world.pause(1, 11_000);
    assert_refused(&mut operator, 2, true, "0001 has not responded");
    operator.wipe(1, "log-");
    operator.world.start(1);
    assert_refused(&mut operator, 2, false, "0001 has newer data");
    assert!(operator.recover(1, false));
    operator.world.verify();
}

#[test]
fn an_empty_node_recovers_once_every_member_has_reported_that_it_has_no_data() {
    let mut operator = running(2, 3);
    for id in 1..=2 {
        operator.wipe(id, "");
    }
    operator.wipe(3, "store");
    operator.world.heal();
    assert_refused(&mut operator, 1, false, "0003 has files that are damaged");
    operator.wipe(3, "");
    operator.world.heal();
    assert!(operator.recover(1, false));
    operator.world.verify();
}

#[test]
fn a_working_storage_is_not_recovered_even_between_two_leaders() {
    let mut operator = running(3, 4);
    for id in 1..=4 {
        assert_refused(&mut operator, id, true, "it is working");
    }
    // An election takes more round trips than the recovery's poll.
    operator.world.network.delay_max = 300;
    for id in 3..=4 {
        for id in 1..=3 {
            operator.world.stop(id);
        }
        for id in 2..=3 {
            operator.world.start(id);
        }
        assert_refused(&mut operator, id, true, "electing a leader");
    }
}

/// The manual's way back to files that were moved aside.
#[test]
pub(super) fn discarded_data_is_moved_aside_and_can_be_recovered() {
    let mut operator = running(4, 3);
    let before = operator.world.clients.checker.archived();
    for id in 2..=3 {
        operator.wipe(id, "");
    }
    operator.world.heal();
    operator.world.run_for(5_000);
    assert!(operator.recover(2, true));
    operator.world.verify();
    operator.assert_nothing_destroyed();
    assert_eq!(operator.world.process(1).unwrap().disk_status.unused_stores, 1);

    for id in 1..=3 {
        operator.world.stop(id);
    }
    let old = operator.world.node(1).disk.subdirectories().remove(0);
    for id in 1..=3 {
        operator.wipe(id, "");
    }
    operator.world.node(1).disk = old;
    operator.world.heal();
    assert!(operator.recover(1, false));
    assert!(before.is_subset(&operator.world.clients.checker.expected()));
    operator.world.verify();
}

#[test]
fn moving_files_aside_survives_a_power_loss_at_each_write() {
    let mut source = running(5, 1);
    source.world.stop(1);
    let foreign = source.world.node(1).disk.copy();
    let names: Vec<String> =
        super::damage_tests::files_with_contents(&foreign).into_iter().filter(|name| name != "log.spare").collect();
    for writes in 0.. {
        let mut world = World::new(writes, 0);
        world.add_node_with(2, foreign.copy());
        world.node(2).disk.trip_after(writes, Trip::PowerLoss);
        world.run_until("it leads or fails", 5_000, |world| world.process(2).is_none() || world.leader().is_some());
        let has_failed = world.process(2).is_none();
        world.heal();
        world.wait_for_write(5_000);
        let aside = world.node(2).disk.subdirectories();
        assert_eq!(aside.iter().map(|directory| directory.list().unwrap()).collect::<Vec<_>>(), [&names[..]]);
        if !has_failed {
            return assert!(writes > 10);
        }
    }
}

#[test]
pub(super) fn files_from_an_earlier_cluster_do_not_become_its_storage() {
    let mut source = running(6, 1);
    source.world.stop(1);
    // The node with the lowest id starts the group.
    for holder in 2..=3 {
        let mut world = World::new(holder, 0);
        world.add_node(5 - holder);
        world.add_node_with(holder, source.world.node(1).disk.copy());
        world.start_together(0);
        world.wait_for_write(5_000);
        world.verify();
        assert_eq!(world.node(holder).disk.subdirectories().len(), 1);
    }
}

#[test]
fn a_node_without_a_replica_is_ready_at_once_if_it_needs_none() {
    let mut world = running(7, 4).world;
    world.stop(4);
    world.start(4);
    world.run_until("the node is ready", 200, |world| is_ready(world, 4));
    assert_eq!(world.health(4), Health::Absent);
}

/// The replica that has just been promoted may not know that yet, and could then not elect another leader.
#[test]
fn a_spare_node_is_not_ready_before_the_new_voter_knows_of_its_vote() {
    let mut operator = running(13, 4);
    let world = &mut operator.world;
    world.remove_node(3);
    world.run_until("node 4 is promoted", 5_000, |world| world.count_log("0004 becomes a voter") == 1);
    world.pause(4, 3_000);
    world.add_node(5);
    world.run_for(2_000);
    assert!(!is_ready(world, 5));
    world.run_until("the node is ready", 3_000, |world| is_ready(world, 5));
    operator.wipe(1, "");
    operator.world.wait_for_write(10_000);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_node_is_ready_in_the_end_if_the_storage_needs_an_operator() {
    let faults: [fn(&mut Operator); 2] = [
        |operator| operator.wipe(2, ""),
        |operator| operator.world.nodes[&3].disk.set_capacity(operator.world.sizes.low_disk / 2),
    ];
    for fault in faults {
        let mut operator = running(8, 3);
        operator.wipe(3, "");
        fault(&mut operator);
        for id in 2..=3 {
            operator.world.start(id);
        }
        operator.world.run_for(15_000);
        assert!(!is_ready(&operator.world, 3));
        operator.world.run_until("the node is ready", 10_000, |world| is_ready(world, 3));
        assert!(operator.world.count_log("node 3: this node is ready without a working replica") == 1);
    }
}

#[test]
fn a_replica_stays_while_no_other_node_can_take_it() {
    let mut operator = running(9, 4);
    operator.world.stop(4);
    operator.remove(3);
    assert!(operator.world.nodes.contains_key(&3) && operator.world.has_voters(3));
    operator.world.start(4);
    operator.remove(3);
    assert!(!operator.world.nodes.contains_key(&3));
    operator.world.verify();
}

#[test]
fn a_voter_that_is_down_or_blocked_is_not_reported_as_one() {
    let mut world = running(10, 3).world;
    let voters =
        |world: &World| world.process(1).unwrap().status.replicas.iter().filter(|replica| replica.is_voter).count();
    assert_eq!(voters(&world), 3);
    world.stop(3);
    world.run_until("two voters are reported", 100, |world| voters(world) == 2);
    world.start(3);
    world.run_until("three voters are reported", 1_000, |world| voters(world) == 3);
    world.pause(2, 60_000);
    world.run_until("two voters are reported", 7_000, |world| voters(world) == 2);
}

#[test]
fn a_change_of_the_leader_is_logged() {
    let mut world = running(11, 3).world;
    world.stop(1);
    world.run_until("the change is logged", 2_000, |world| world.count_log("is the leader in term 3") == 2);
}

#[test]
#[should_panic = "node 1: a replica's message from node session 0000000000000007 is malformed"]
fn an_undecodable_message_is_reported() {
    let mut world = World::new(12, 1);
    world.run_for(100);
    let message = Blob(vec![0xFF; 3].into());
    world.node(1).process.as_mut().unwrap().inbox.push(Input::Peer { session: 7, message });
    world.run_for(100);
}
