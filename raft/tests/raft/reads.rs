//! Reads, leases, leadership transfer and snapshot installation: regression tests for bugs that other Raft libraries
//! shipped. `README.md` lists them by id.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing)]

use core::time::Duration;

use wrs_raft::*;

use crate::common::group::*;

fn read(token: u64) -> Input {
    Input::Read { token: ReadToken(token) }
}

/// The completed reads of a node, with their index or `None` if they failed.
fn reads(group: &mut Group, number: u64) -> Vec<(u64, Option<Index>)> {
    let outcomes = group.node(number).events.iter().filter_map(|action| match action {
        Action::ReadReady { token, index } => Some((token.0, Some(*index))),
        Action::ReadFailed { token, .. } => Some((token.0, None)),
        _ => None,
    });
    outcomes.collect()
}

/// A leader that has committed nothing in its term cannot know what was committed before it.
#[test]
fn l1_a_read_waits_for_the_first_commit_of_the_term() {
    let mut group = Group::new(3);
    let _ = group.step(1, Input::Campaign);
    while group.status(1).role != Role::Leader {
        let message = group.in_transit.pop_front().unwrap();
        let _ = group.deliver(message);
    }
    group.step(1, read(1)).unwrap();
    assert_eq!(reads(&mut group, 1), []);
    group.settle();
    assert_eq!(reads(&mut group, 1), [(1, Some(2))]);
}

/// This also applies to a single-node group, whose stored commit index may be below what it acknowledged before a
/// restart.
#[test]
fn l1_a_single_node_leader_waits_too() {
    let mut group = Group::led(1);
    group.propose(1, "x").unwrap();
    group.node(1).disk.boot.hard.commit = 1;
    group.restart(1);
    group.node(1).auto_sync = false;
    let _ = group.step(1, Input::Campaign);
    group.sync(1);
    assert_eq!(group.status(1).role, Role::Leader);
    group.step(1, read(1)).unwrap();
    assert_eq!(reads(&mut group, 1), []);
    group.sync(1);
    assert_eq!(reads(&mut group, 1), [(1, Some(4))]);
}

/// A late heartbeat response does not confirm a read that arrived after the heartbeat, even if the caller reuses a
/// token.
#[test]
fn l2_a_late_heartbeat_response_confirms_no_later_read() {
    let mut group = Group::led(3);
    group.advance(HEARTBEAT);
    group.step(1, read(7)).unwrap();
    let beats: Vec<Message> = group.in_transit.drain(..).filter(|m| matches!(m.body, Body::Heartbeat { .. })).collect();
    let mut echoes = Vec::new();
    for beat in beats {
        group.deliver(beat).unwrap();
        echoes.extend(group.in_transit.drain(..));
    }
    assert_eq!(echoes.len(), 2);
    group.deliver(echoes[0].clone()).unwrap();
    assert_eq!(reads(&mut group, 1), [(7, Some(2))]);
    // Reuse the token, then deliver the late response and a duplicate of the first one.
    group.isolate(1);
    group.step(1, read(7)).unwrap();
    group.settle();
    group.heal();
    for echo in [echoes[1].clone(), echoes[0].clone()] {
        group.deliver(echo).unwrap();
    }
    assert_eq!(reads(&mut group, 1).len(), 1, "no quorum was asked since the second read");
    group.advance(HEARTBEAT);
    assert_eq!(reads(&mut group, 1).len(), 2);
}

/// Concurrent reads share one heartbeat round, and a follower forwards its reads to the leader.
#[test]
fn reads_share_a_round_and_followers_forward_them() {
    let mut group = Group::led(3);
    let now = group.now;
    for token in 0..100 {
        group.node(1).raft.step(now, read(token)).unwrap();
    }
    group.flush(1);
    assert_eq!(group.in_transit.len(), 2);
    group.step(2, read(500)).unwrap();
    group.settle();
    assert_eq!(reads(&mut group, 1).len(), 100);
    assert_eq!(reads(&mut group, 2), [(500, Some(2))]);
}

/// A response to a read from before a restart does not match a read after it.
#[test]
fn l2_a_read_response_from_before_a_restart_is_ignored() {
    let mut group = Group::led(3);
    group.step(2, read(1)).unwrap();
    group.settle();
    let asked = |group: &mut Group| match group.take(|m| matches!(m.body, Body::Read { .. })).unwrap().body {
        Body::Read { number } => number,
        body => panic!("{body:?}"),
    };
    group.step(2, read(2)).unwrap();
    let before = asked(&mut group);
    group.restart_as(2, |c| Config { seed: c.seed + 100, ..c });
    group.advance(HEARTBEAT * 2);
    group.step(2, read(3)).unwrap();
    let after = asked(&mut group);
    assert_ne!(before, after);
    let term = group.status(2).term;
    let late = group.message(1, 2, term, Body::ReadReply { number: before, index: Some(1) });
    assert_eq!(group.step(2, Input::Receive(late)), Err(Ignored::NotNow));
    assert_eq!(reads(&mut group, 2), []);
}

/// A read fails when leadership ends, when the leader does not respond, and when there is no leader.
#[test]
fn reads_that_cannot_be_served_fail() {
    let mut group = Group::led(3);
    group.isolate(1);
    group.step(1, read(1)).unwrap();
    group.step(2, read(2)).unwrap();
    group.advance(ELECTION * 3);
    assert_eq!(reads(&mut group, 1), [(1, None)]);
    assert_eq!(reads(&mut group, 2), [(2, None)]);
    let mut lonely = Group::new(3);
    assert_eq!(lonely.step(1, read(3)), Err(Ignored::NotNow));
    assert_eq!(reads(&mut lonely, 1), [(3, None)]);
}

/// A read that waited for removed voters is confirmed by the remaining ones, even if that is only the leader.
#[test]
fn a_read_does_not_wait_for_voters_who_were_removed() {
    let mut group = Group::led(2);
    group.node(1).auto_apply = false;
    group.change(1, ChangeKind::Remove, 2).unwrap();
    group.settle();
    group.isolate(2);
    group.step(1, read(1)).unwrap();
    assert_eq!(reads(&mut group, 1), []);
    let now = group.now;
    let index = group.status(1).applying;
    // The second read arrives in the same flush as the change, before a round was sent for it.
    group.node(1).raft.step(now, read(2)).unwrap();
    group.step(1, Input::Applied { index }).unwrap();
    assert_eq!(reads(&mut group, 1), [(1, Some(index)), (2, Some(index))]);
}

/// A deposed leader that does not know it serves no stale read.
#[test]
fn a_deposed_leader_confirms_no_read() {
    let mut group = Group::with(3, |c| Config { check_quorum: c.id != id(1), ..c });
    group.lead(1);
    group.isolate(1);
    group.advance(ELECTION * 5);
    let leader = group.leaders().into_iter().find(|leader| *leader != 1).unwrap();
    group.propose(leader, "new").unwrap();
    group.settle();
    assert_eq!(group.status(1).role, Role::Leader);
    group.step(1, read(1)).unwrap();
    group.advance(ELECTION);
    assert_eq!(reads(&mut group, 1), []);
    group.heal();
    group.advance(ELECTION);
    assert_eq!(reads(&mut group, 1), [(1, None)]);
}

fn leased() -> Group {
    let mut group = Group::with(3, |c| Config { reads: ReadMode::Lease { drift_ppm_max: 500 }, ..c });
    group.advance(ELECTION * 5);
    let leader = group.leaders()[0];
    if leader != 1 {
        group.step(leader, Input::TransferLeader { to: id(1) }).unwrap();
        group.advance(ELECTION);
    }
    assert_eq!(group.leaders(), [1]);
    group.advance(ELECTION);
    group
}

/// The lease starts when the acknowledged heartbeat was sent, and ends before another leader can be elected.
#[test]
fn l3_a_lease_ends_before_another_leader_can_be_elected() {
    let mut group = leased();
    group.step(1, read(1)).unwrap();
    assert_eq!(reads(&mut group, 1).len(), 1, "served without a round");
    group.in_transit.clear();
    group.isolate(1);
    let (mut served, begin) = (1, group.now);
    let mut token = 2;
    while !group.leaders().iter().any(|leader| *leader != 1) {
        group.advance(Duration::from_millis(5));
        let elected = group.leaders().iter().any(|leader| *leader != 1);
        let _ = group.step(1, read(token));
        token += 1;
        let now = reads(&mut group, 1).iter().filter(|(_, index)| index.is_some()).count();
        assert!(!elected || now == served, "served a read after another leader was elected");
        served = now;
    }
    assert!(served > 50, "{served} reads in {:?}", group.now.since(begin));
}

/// A lease may depend on a node that has just restarted, so the node does not vote for one election timeout.
#[test]
fn l3_a_restarted_node_keeps_the_promise_it_may_have_made() {
    let mut group = leased();
    group.restart(2);
    let term = group.status(2).term + 1;
    for body in [
        Body::Vote { last_index: 99, last_term: 9, transfer: false, committed: EntryId::default() },
        Body::PreVote { last_index: 99, last_term: 9, committed: EntryId::default() },
    ] {
        let vote = group.message(3, 2, term, body);
        assert_eq!(group.step(2, Input::Receive(vote)), Err(Ignored::LeaderAlive));
    }
    assert_eq!(group.step(2, Input::Campaign), Err(Ignored::LeaderAlive));
}

/// Once a leadership transfer starts, the lease is revoked and reads need a quorum again.
#[test]
fn l3_a_transfer_revokes_the_lease() {
    let mut group = leased();
    group.isolate(1);
    group.step(1, Input::TransferLeader { to: id(2) }).unwrap();
    group.step(1, read(1)).unwrap();
    assert_eq!(reads(&mut group, 1).len(), 0);
    group.settle();
    group.heal();
    group.advance(HEARTBEAT * 12);
    assert_eq!(group.leaders(), [1], "the offer was lost");
    let before = reads(&mut group, 1).len();
    group.step(1, read(2)).unwrap();
    assert_eq!(reads(&mut group, 1).len(), before, "the offer may still arrive");
    group.settle();
    assert_eq!(reads(&mut group, 1).len(), before + 1);
}

/// With lease reads, a follower ignores `ForgetLeader`, and the settings require `check_quorum`.
#[test]
fn l3_leases_require_check_quorum_and_ignore_forget_leader() {
    let mut group = leased();
    assert_eq!(group.step(2, Input::ForgetLeader), Err(Ignored::NotNow));
    let reads = ReadMode::Lease { drift_ppm_max: 0 };
    let config = Config { reads, check_quorum: false, ..config(1) };
    assert_eq!(config.check(), Err(ConfigError::LeaseWithoutCheckQuorum));
}

/// A transfer blocks proposals, bypasses pre-vote and the leader check, and needs no timeout.
#[test]
fn l4_leadership_is_handed_over_at_once() {
    let mut group = Group::led(3);
    group.step(1, Input::TransferLeader { to: id(3) }).unwrap();
    assert_eq!(group.propose(1, "x"), Err(Ignored::Proposal(DropReason::Transferring { to: id(3) })));
    group.settle();
    assert_eq!(group.leaders(), [3], "no time has passed");
}

/// A target that lags is caught up first.
#[test]
fn l4_the_target_is_caught_up_first() {
    let mut group = Group::led(3);
    group.isolate(3);
    for _ in 0..5 {
        group.propose(1, "x").unwrap();
    }
    group.settle();
    group.step(1, Input::TransferLeader { to: id(3) }).unwrap();
    assert!(!group.in_transit.iter().any(|message| message.body == Body::TimeoutNow));
    group.heal();
    group.advance(HEARTBEAT * 2);
    assert_eq!(group.leaders(), [3]);
    assert_eq!(group.payloads(3).len(), 5);
}

/// A transfer that does not complete is aborted after an election timeout.
#[test]
fn l4_a_transfer_times_out() {
    let mut group = Group::led(3);
    group.isolate(3);
    group.step(1, Input::TransferLeader { to: id(3) }).unwrap();
    group.advance(ELECTION + HEARTBEAT);
    assert_eq!(group.status(1).transferring_to, None);
    group.propose(1, "x").unwrap();
    group.settle();
    assert_eq!(group.payloads(1), ["x"]);
}

/// A snapshot whose last entry conflicts with the log replaces all of it.
#[test]
fn s1_a_snapshot_over_a_conflicting_tail_discards_the_log() {
    let mut group = Group::new(3);
    let mut boot = Boot::found(ids(1..=3));
    boot.hard.term = 2;
    boot.entries = (2..=9).map(|index| Entry { term: 2, index, ..Entry::default() }).collect();
    group.add(config(3), boot);
    let meta = Box::new(SnapshotMeta { index: 5, term: 3, conf: Conf::of_voters(ids(1..=3)) });
    let snapshot = group.message(1, 3, 3, Body::Snapshot { meta });
    group.deliver(snapshot).unwrap();
    let status = group.status(3);
    assert_eq!((status.first_index, status.last_index, status.commit, status.applied), (6, 5, 5, 5));
    assert_eq!(group.in_transit.pop_front().unwrap().body, Body::Appended { index: 5 });
}

/// A snapshot that matches the log keeps the entries after it.
#[test]
fn s1_a_snapshot_that_fits_the_log_keeps_the_tail() {
    let mut group = Group::new(3);
    let mut boot = Boot::found(ids(1..=3));
    boot.hard.term = 2;
    boot.entries = (2..=9).map(|index| Entry { term: 2, index, ..Entry::default() }).collect();
    group.add(config(3), boot);
    let meta = Box::new(SnapshotMeta { index: 5, term: 2, conf: Conf::of_voters(ids(1..=3)) });
    let snapshot = group.message(1, 3, 3, Body::Snapshot { meta });
    group.deliver(snapshot).unwrap();
    assert_eq!((group.status(3).last_index, group.status(3).commit), (9, 5));
}

/// A snapshot at the leader's very last index leaves the follower replicating.
#[test]
fn s2_a_snapshot_at_the_last_index_resumes_replication() {
    let mut group = Group::led(3);
    group.isolate(3);
    group.propose(1, "x").unwrap();
    group.settle();
    let applied = group.status(1).applied;
    let meta = group.node(1).raft.snapshot_meta(applied).unwrap();
    group.step(1, Input::SnapshotTaken { meta }).unwrap();
    assert_eq!(group.status(1).first_index, applied + 1);
    group.heal();
    group.advance(HEARTBEAT * 3);
    let peer = group.status(1).progress.get(id(3)).unwrap().clone();
    assert_eq!((peer.state, peer.matched), (ProgressState::Replicate, applied));
    group.propose(1, "y").unwrap();
    group.settle();
    assert_eq!(group.payloads(3), ["y"]);
}

/// A stale snapshot rolls nothing back, and one that conflicts with a committed entry stops the node.
#[test]
fn s3_a_stale_snapshot_rolls_nothing_back() {
    let mut group = Group::led(3);
    for _ in 0..5 {
        group.propose(1, "x").unwrap();
    }
    group.settle();
    let before = group.status(3);
    let conf = Conf::of_voters(ids(1..=3));
    let meta = Box::new(SnapshotMeta { index: 4, term: 2, conf: conf.clone() });
    let stale = group.message(1, 3, before.term, Body::Snapshot { meta });
    group.deliver(stale).unwrap();
    assert_eq!((group.status(3).applied, group.status(3).last_index), (before.applied, before.last_index));
    let meta = Box::new(SnapshotMeta { index: 4, term: 1, conf });
    let other = group.message(1, 3, before.term, Body::Snapshot { meta });
    group.deliver(other).unwrap();
    assert_eq!(group.node(3).raft.fatal(), Some(Fatal::Diverged { index: 4 }));
}

/// If a snapshot arrives while entries are being applied, late `Applied` inputs are harmless, and the snapshot counts
/// as applied only once it is durable.
#[test]
fn s3_a_snapshot_does_not_race_with_an_apply_in_progress() {
    let mut group = Group::led(3);
    group.node(3).auto_apply = false;
    group.propose(1, "x").unwrap();
    group.settle();
    group.advance(HEARTBEAT);
    group.node(3).auto_sync = false;
    let (term, handed) = (group.status(3).term, group.status(3).applying);
    let meta = Box::new(SnapshotMeta { index: 20, term, conf: Conf::of_voters(ids(1..=3)) });
    let snapshot = group.message(1, 3, term, Body::Snapshot { meta });
    group.in_transit.clear();
    group.deliver(snapshot).unwrap();
    assert!(group.in_transit.is_empty(), "not durable yet");
    assert_eq!(group.step(3, Input::Campaign), Err(Ignored::NotNow));
    group.step(3, Input::Applied { index: handed }).unwrap();
    assert_eq!(group.status(3).applied, handed);
    group.sync(3);
    assert_eq!((group.status(3).applied, group.node(3).raft.fatal()), (20, None));
    assert_eq!(group.step(3, Input::Applied { index: handed }), Err(Ignored::NotNow));
}

/// A failed snapshot transfer is retried.
#[test]
fn a_failed_snapshot_is_tried_again() {
    let mut group = Group::led(3);
    group.isolate(3);
    for _ in 0..3 {
        group.propose(1, "x").unwrap();
    }
    group.settle();
    let applied = group.status(1).applied;
    let meta = group.node(1).raft.snapshot_meta(applied).unwrap();
    group.step(1, Input::SnapshotTaken { meta }).unwrap();
    group.heal();
    group.node(1).snapshots_arrive = false;
    group.advance(HEARTBEAT * 10);
    let offers = |group: &mut Group| {
        group.node(1).events.iter().filter(|action| matches!(action, Action::SendSnapshot { .. })).count()
    };
    let failed = offers(&mut group);
    assert!((3..=10).contains(&failed), "{failed} offers in ten heartbeats");
    group.node(1).snapshots_arrive = true;
    group.advance(HEARTBEAT * 3);
    assert_eq!(offers(&mut group), failed + 1);
    assert_eq!(group.status(3).commit, group.status(1).commit);
}

/// A driver that reports an index or a record that it was never given stops the node with `Fatal::Driver`.
#[test]
fn an_out_of_range_report_from_the_driver_is_fatal() {
    for input in
        [Input::Applied { index: 99 }, Input::Persisted { record: RecordId(99) }, Input::Activate { index: 99 }]
    {
        let mut group = Group::led(1);
        group.step(1, input).unwrap();
        assert_eq!(group.node(1).raft.fatal(), Some(Fatal::Driver { reported: 99 }));
    }
}

/// `lease_until` exposes the lease that the leader's own reads use, so that it can grant leases to others.
#[test]
fn l3_a_leader_reports_when_its_lease_expires() {
    let mut group = leased();
    let timeout = group.node(1).raft.config().election_timeout;
    let at = group.now;
    group.advance(Duration::from_millis(350));
    let until = group.node(1).raft.lease_until().unwrap();
    assert!(until > at && until <= group.now + timeout.mul_f64(0.999));
    assert_eq!(group.node(2).raft.lease_until(), None, "the node is not the leader");
    group.isolate(1);
    group.advance(Duration::from_millis(300));
    assert_eq!(group.node(1).raft.lease_until(), Some(until), "no follower responds any more");
    group.heal();
    group.advance(Duration::from_millis(300));
    group.step(1, Input::TransferLeader { to: id(2) }).unwrap();
    assert_eq!(group.node(1).raft.lease_until(), None, "a leadership transfer is in progress");

    let mut alone = Group::with(1, |c| Config { reads: ReadMode::Lease { drift_ppm_max: 500 }, ..c });
    let _ = alone.step(1, Input::Campaign);
    alone.settle();
    assert_eq!(alone.status(1).role, Role::Leader, "a single voter elects itself");
    assert_eq!(alone.node(1).raft.lease_until(), Some(Time::MAX));
}

/// The randomized election timeout is between the configured minimum and maximum.
#[test]
fn an_election_timeout_is_drawn_from_its_range() {
    let settings = |c: Config| Config { election_timeout_max: Some(c.election_timeout.mul_f64(1.25)), ..c };
    for seed in 0..50 {
        let group = Group::with(3, |c| settings(Config { seed, ..c }));
        let after = group.nodes[&id(1)].raft.deadline().unwrap().since(Time::ZERO);
        assert!((Duration::from_millis(1000)..=Duration::from_millis(1250)).contains(&after), "{after:?}");
    }
    let wrong = Config { election_timeout_max: Some(Duration::from_millis(1)), ..config(1) };
    assert_eq!(wrong.check(), Err(ConfigError::Timeouts));
}
