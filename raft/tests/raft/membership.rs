//! Membership changes: regression tests for bugs that other Raft libraries shipped. `README.md` lists them by id.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing)]

use bytes::Bytes;
use proptest::prelude::*;
use wrs_raft::*;

use crate::common::group::*;

fn refused(refusal: ConfRefusal) -> Result<(), Ignored> {
    Err(Ignored::Proposal(DropReason::Conf(refusal)))
}

/// Ongaro's counterexample of 2015: two leaders must not make different changes to the same configuration. A new leader
/// proposes no change until it has committed and applied an entry of its own term.
#[test]
fn m1_no_change_before_an_entry_of_the_leaders_term_is_committed() {
    let mut group = Group::led(3);
    // An entry of the old leader is on all nodes but not committed. It could have been a membership change.
    group.cut.extend([(id(2), id(1)), (id(3), id(1))]);
    group.propose(1, "x").unwrap();
    group.settle();
    group.isolate(1);
    for number in [2, 3] {
        group.step(number, Input::ForgetLeader).unwrap();
    }
    let _ = group.step(2, Input::Campaign);
    while group.status(2).role != Role::Leader {
        let message = group.in_transit.pop_front().unwrap();
        let _ = group.deliver(message);
    }
    group.in_transit.clear();
    assert_eq!(group.change(2, ChangeKind::Remove, 1), refused(ConfRefusal::Pending { until: 3 }));
    assert!(!group.status(2).conf_settled);
    group.advance(HEARTBEAT * 3);
    group.change(2, ChangeKind::Remove, 1).unwrap();
    group.settle();
    assert_eq!(group.status(3).conf.voters, ids([2, 3]));
}

/// One change at a time: the next waits until the one before is applied.
#[test]
fn m1_one_change_at_a_time() {
    let mut group = Group::led(3);
    group.change(1, ChangeKind::AddLearner, 4).unwrap();
    let until = group.status(1).last_index;
    assert_eq!(group.change(1, ChangeKind::AddLearner, 5), refused(ConfRefusal::Pending { until }));
    group.settle();
    group.change(1, ChangeKind::AddLearner, 5).unwrap();
}

/// A node that has acknowledged a second change knows that the first one is committed, even after a crash. It therefore
/// does not campaign with the configuration before the first.
#[test]
fn m2_a_restarted_node_does_not_campaign_under_a_configuration_two_changes_old() {
    let mut group = Group::led(3);
    group.node(2).auto_apply = false;
    group.isolate(3);
    group.change(1, ChangeKind::Remove, 3).unwrap();
    group.settle();
    let first = group.status(1).last_index;
    group.propose(1, "x").unwrap();
    group.settle();
    group.change(1, ChangeKind::Remove, 2).unwrap();
    group.settle();
    assert_eq!(group.status(1).conf, Conf::of_voters(ids([1])));
    assert!(group.status(2).last_index > first);
    // Node 2 restarts from its disk, and must know that the first change is committed.
    group.restart(2);
    group.node(2).auto_apply = false;
    group.heal();
    group.isolate(1);
    assert!(group.status(2).commit >= first, "the commit index is durable with the entries that it came with");
    assert_eq!(group.step(2, Input::Campaign), Err(Ignored::NotNow));
    group.propose(1, "y").unwrap();
    group.advance(ELECTION * 10);
    assert_eq!(group.leaders(), [1]);
}

/// A record with entries also holds the commit index that they arrived with.
#[test]
fn m2_the_commit_index_is_in_the_record_of_the_entries_it_came_with() {
    let mut group = Group::new(3);
    group.node(2).auto_sync = false;
    let entry = |index| Entry { term: 2, index, ..Entry::default() };
    let body = Body::Append { prev_index: 1, prev_term: 1, commit: 2, entries: vec![entry(2), entry(3)].into() };
    let message = group.message(1, 2, 2, body);
    group.deliver(message).unwrap();
    let record = group.node(2).disk.queue.back().unwrap();
    assert_eq!((record.entries.len(), record.hard.unwrap().commit), (2, 2));
}

fn joint(changes: &[(ChangeKind, u64)], transition: Transition) -> Input {
    let changes = changes.iter().map(|(kind, node)| Change::new(*kind, id(*node))).collect();
    Input::ProposeConf { ticket: Ticket(0), change: ConfChange { transition, changes, context: Bytes::new() } }
}

/// If a leader fails before it auto-leaves a joint configuration, the next leader does so.
#[test]
fn m3_auto_leave_survives_a_change_of_leader() {
    let mut group = Group::led(3);
    let change = joint(&[(ChangeKind::Remove, 1), (ChangeKind::AddLearner, 4)], Transition::JointImplicit);
    group.node(1).auto_apply = false;
    group.step(1, change).unwrap();
    group.settle();
    group.advance(HEARTBEAT * 2);
    assert!(group.status(2).conf.is_joint() && !group.status(1).conf.is_joint());
    group.isolate(1);
    group.advance(ELECTION * 10);
    let leaders: Vec<u64> = group.leaders().into_iter().filter(|leader| *leader != 1).collect();
    assert_eq!(leaders.len(), 1);
    assert!((2..=3).all(|n| group.status(n).conf.voters == ids([2, 3]) && !group.status(n).conf.is_joint()));
}

/// All nodes ignore a second entry that leaves a joint configuration, and none stops.
#[test]
fn m3_a_duplicate_leave_is_ignored() {
    let mut group = Group::with(3, |c| Config { skip_conf_validation: true, ..c });
    group.lead(1);
    group.step(1, joint(&[(ChangeKind::AddLearner, 4)], Transition::JointExplicit)).unwrap();
    group.settle();
    for _ in 0..2 {
        group.step(1, joint(&[], Transition::Auto)).unwrap();
    }
    group.settle();
    group.advance(HEARTBEAT * 2);
    for number in 1..=3 {
        assert_eq!(group.node(number).raft.fatal(), None);
        assert_eq!(group.status(number).conf.learners, ids([4]));
        let refused = |action: &Action| matches!(action, Action::Configured { refused: Some(ConfError::NotJoint), .. });
        assert_eq!(group.node(number).events.iter().filter(|action| refused(action)).count(), 1);
    }
    group.propose(1, "x").unwrap();
}

/// A learner grants votes, because it may have been promoted without knowing it.
#[test]
fn m4_a_learner_votes_when_asked() {
    let mut group = Group::led(2);
    group.join(3);
    group.change(1, ChangeKind::AddLearner, 3).unwrap();
    group.advance(HEARTBEAT * 3);
    assert_eq!(group.status(3).conf.learners, ids([3]));
    let vote = Body::Vote { last_index: 99, last_term: 9, transfer: true, committed: EntryId::default() };
    let vote = group.message(2, 3, 9, vote);
    group.deliver(vote).unwrap();
    assert_eq!(group.in_transit.pop_front().unwrap().body, Body::VoteReply { granted: true });
}

/// A learner never campaigns: not on a timeout, on `Input::Campaign` or on `TimeoutNow`.
#[test]
fn m4_a_learner_never_campaigns() {
    let mut group = Group::led(2);
    group.join(3);
    group.change(1, ChangeKind::AddLearner, 3).unwrap();
    group.advance(HEARTBEAT * 3);
    assert_eq!(group.step(3, Input::Campaign), Err(Ignored::NotNow));
    let now = group.message(1, 3, group.status(3).term, Body::TimeoutNow);
    assert_eq!(group.deliver(now), Err(Ignored::NotNow));
    assert_eq!(group.step(1, Input::TransferLeader { to: id(3) }), Err(Ignored::NotNow));
    group.isolate(3);
    group.advance(ELECTION * 10);
    assert_eq!((group.status(3).role, group.node(3).raft.deadline()), (Role::Follower, None));
}

/// A snapshot carries the configuration as of its index, not a later one.
#[test]
fn m5_a_snapshot_has_the_configuration_of_its_index() {
    let mut group = Group::led(3);
    let before = group.status(1).applied;
    group.change(1, ChangeKind::AddLearner, 4).unwrap();
    group.settle();
    let after = group.status(1).applied;
    let conf = |group: &mut Group, index| group.node(1).raft.snapshot_meta(index).unwrap().conf;
    assert_eq!(conf(&mut group, before).learners, []);
    assert_eq!(conf(&mut group, after).learners, ids([4]));
    // Metadata with the wrong configuration is rejected.
    let wrong =
        Box::new(SnapshotMeta { conf: conf(&mut group, after), ..*group.node(1).raft.snapshot_meta(before).unwrap() });
    assert_eq!(group.step(1, Input::SnapshotTaken { meta: wrong }), Err(Ignored::Malformed));
}

/// Installing a snapshot drops configurations that came after it in the log it replaces.
#[test]
fn m5_a_snapshot_drops_later_configurations() {
    let mut group = Group::led(3);
    group.isolate(1);
    group.change(1, ChangeKind::Remove, 2).unwrap();
    let term = group.status(1).term + 1;
    let meta = Box::new(SnapshotMeta { index: 9, term, conf: Conf::of_voters(ids(1..=3)) });
    let snapshot = group.message(2, 1, term, Body::Snapshot { meta });
    group.step(1, Input::Receive(snapshot)).unwrap();
    assert_eq!((group.status(1).last_index, group.status(1).applied), (9, 9));
    assert_eq!(group.status(1).conf, Conf::of_voters(ids(1..=3)));
    assert_eq!(group.node(1).raft.snapshot_meta(9).unwrap().conf, Conf::of_voters(ids(1..=3)));
    let dropped = Action::Dropped { ticket: Ticket(0), reason: DropReason::Unknown };
    assert!(group.node(1).events.contains(&dropped));
}

/// A node that was once the only voter, lost its disk and was added again rejects a snapshot from that time. With that
/// snapshot, it could elect itself with its own vote. Found by the simulator.
#[test]
fn r5_a_rejoining_node_rejects_snapshots_from_its_earlier_membership() {
    let mut group = Group::led(3);
    group.join(4);
    let meta = Box::new(SnapshotMeta { index: 5, term: 2, conf: Conf::of_voters(ids([4])) });
    let session = 9;
    let old = Message { session, ..group.message(1, 4, 2, Body::Snapshot { meta }) };
    assert_eq!(group.step(4, Input::Receive(old)), Err(Ignored::OtherSession));
    group.isolate(4);
    group.advance(ELECTION * 10);
    assert_eq!((group.leaders(), group.status(4).last_index), (vec![1], 0));
}

/// Membership changes that were applied before a restart do not keep the node from campaigning.
#[test]
fn a_restarted_node_campaigns_when_its_changes_are_in_force() {
    let mut group = Group::led(1);
    group.change(1, ChangeKind::AddLearner, 2).unwrap();
    group.settle();
    let applied = group.status(1).applied;
    let boot = Boot { applied, ..group.node(1).disk.boot.clone() };
    group.add(config(1), boot);
    assert_eq!(group.status(1).conf.learners, ids([2]));
    group.advance(ELECTION * 5);
    assert_eq!(group.leaders(), [1]);
}

/// A node accepts a snapshot whose configuration does not include it, because the change that adds it may follow. Until
/// then it does not campaign.
#[test]
fn m5_a_snapshot_without_this_node_does_no_harm() {
    let mut group = Group::led(3);
    let meta = Box::new(SnapshotMeta { index: 9, term: 2, conf: Conf::of_voters(ids([1, 2])) });
    let snapshot = group.message(1, 3, group.status(3).term, Body::Snapshot { meta });
    group.deliver(snapshot).unwrap();
    assert_eq!((group.status(3).last_index, group.node(3).raft.deadline()), (9, None));
    assert_eq!(group.step(3, Input::Campaign), Err(Ignored::NotNow));
}

/// The leader of two nodes removes itself. It commits the change and steps down, and the other node leads alone.
#[test]
fn m6_the_leader_of_two_can_remove_itself() {
    let mut group = Group::led(2);
    group.change(1, ChangeKind::Remove, 1).unwrap();
    group.settle();
    assert_eq!((group.status(1).role, group.status(1).leader), (Role::Follower, None));
    assert_eq!(group.node(1).raft.deadline(), None, "it never campaigns again");
    group.advance(ELECTION * 10);
    assert_eq!((group.leaders(), group.status(2).conf.voters.clone()), (vec![2], ids([2])));
    group.propose(2, "x").unwrap();
    group.settle();
    assert_eq!(group.payloads(2), ["x"]);
}

/// A removed node with a longer log than the remaining member denies its vote, but reports that its removal is
/// committed. Its vote is then no longer needed. Found by the simulator.
#[test]
fn m6_a_removed_node_does_not_lock_the_group() {
    let mut group = Group::led(2);
    group.change(1, ChangeKind::Remove, 1).unwrap();
    // Node 2 has the change and node 1 has one more entry. Node 2 does not learn that the change is committed.
    group.propose(1, "tail").unwrap();
    let change = group.take(|m| matches!(&m.body, Body::Append { entries, .. } if entries.len() == 1)).unwrap();
    group.deliver(change).unwrap();
    let response = group.take(|m| m.to == id(1) && matches!(m.body, Body::Appended { .. })).unwrap();
    group.in_transit.clear();
    group.deliver(response).unwrap();
    group.in_transit.clear();
    assert!(group.status(1).last_index > group.status(2).last_index);
    assert_eq!((group.status(1).conf.voters.clone(), group.status(2).conf.voters.len()), (ids([2]), 2));
    group.advance(ELECTION * 10);
    assert_eq!((group.leaders(), group.status(2).conf.voters.clone()), (vec![2], ids([2])));
}

/// A candidate that learns of its removal during its campaign does not become leader. Found by the simulator.
#[test]
fn m6_a_candidate_that_learns_of_its_removal_does_not_lead() {
    let mut group = Group::with(3, |c| Config { pre_vote: false, ..c });
    group.lead(1);
    group.cut.insert((id(1), id(3)));
    group.change(1, ChangeKind::Remove, 3).unwrap();
    group.settle();
    let entry = group.node(1).raft.log().entry(3).unwrap().clone();
    // Node 3 holds the change, does not know that it is committed, and campaigns.
    let body = Body::Append { prev_index: 2, prev_term: 2, commit: 2, entries: vec![entry].into() };
    let append = group.message(1, 3, 2, body);
    group.step(3, Input::Receive(append)).unwrap();
    let _ = group.step(3, Input::Campaign);
    let term = group.status(3).term;
    assert_eq!(group.status(3).role, Role::Candidate);
    let commit_notice = group.message(1, 3, 0, Body::Committed { index: 3, term: 2 });
    group.step(3, Input::Receive(commit_notice)).unwrap();
    assert_eq!((group.status(3).role, group.status(3).conf.voters.clone()), (Role::Follower, ids([1, 2])));
    for peer in [1, 2] {
        let grant = group.message(peer, 3, term, Body::VoteReply { granted: true });
        let _ = group.step(3, Input::Receive(grant));
    }
    assert_eq!(group.status(3).role, Role::Follower);
}

/// If the applied index at startup is above the stored commit index, the next record persists it, because the
/// application's state may be older at the next start. Found by the simulator (seed 2003234).
#[test]
fn m2_the_applied_index_is_persisted_as_committed() {
    let mut group = Group::led(3);
    group.change(1, ChangeKind::AddLearner, 4).unwrap();
    group.settle();
    let applied = group.status(2).applied;
    let disk = &mut group.node(2).disk;
    disk.boot.hard.commit = applied - 1;
    disk.boot.applied = applied;
    group.restart(2);
    group.node(2).disk.boot.applied = 0;
    group.flush(2);
    assert_eq!(group.node(2).disk.boot.hard.commit, applied);
}

/// A learner that is unaware of its promotion may have the longest log. No other node can then win, and it does not
/// campaign. It learns of its promotion from the vote request that it denies. Found by the simulator (seed 9452).
#[test]
fn m4_a_learner_learns_of_its_promotion_from_a_vote_request() {
    let mut group = Group::led(2);
    group.join(3);
    group.change(1, ChangeKind::AddLearner, 3).unwrap();
    group.advance(HEARTBEAT * 3);
    group.change(1, ChangeKind::AddVoter, 3).unwrap();
    group.propose(1, "tail").unwrap();
    let change = group.status(1).last_index - 1;
    let appends: Vec<Message> = std::iter::from_fn(|| group.take(|m| m.to == id(3))).collect();
    let to_2 = group.take(|m| m.to == id(2)).unwrap();
    group.in_transit.clear();
    for append in appends.into_iter().chain([to_2]) {
        group.deliver(append).unwrap();
    }
    let response = group.take(|m| m.from == id(2)).unwrap();
    group.in_transit.clear();
    group.deliver(response).unwrap();
    assert_eq!(group.status(1).commit, change);
    group.in_transit.clear();
    let beat = group.message(1, 2, group.status(1).term, Body::Heartbeat { commit: change, round: 9 });
    group.deliver(beat).unwrap();
    group.in_transit.clear();
    let (knows, promoted) = (group.status(2), group.status(3));
    assert_eq!((knows.last_index, knows.commit, knows.conf.voters), (change, change, ids([1, 2, 3])));
    assert_eq!((promoted.last_index, promoted.commit, promoted.conf.learners), (change + 1, change - 1, ids([3])));
    group.isolate(1);
    group.advance(ELECTION * 10);
    assert_eq!(group.status(3).role, Role::Leader);
}

/// The last voter cannot be removed, because an empty group could never commit.
#[test]
fn m6_the_last_voter_stays() {
    let mut group = Group::led(1);
    group.change(1, ChangeKind::Remove, 1).unwrap();
    group.settle();
    let refused =
        |action: &Action| matches!(action, Action::Configured { refused: Some(ConfError::RemovedAllVoters), .. });
    assert!(group.node(1).events.iter().any(refused));
    group.propose(1, "x").unwrap();
    assert_eq!(group.payloads(1), ["x"]);
}

/// Demoting the leader makes it step down, and it follows as a learner.
#[test]
fn m6_a_demoted_leader_steps_down() {
    let mut group = Group::led(3);
    group.step(1, joint(&[(ChangeKind::AddLearner, 1)], Transition::JointImplicit)).unwrap();
    group.settle();
    group.advance(ELECTION * 5);
    let leader = group.leaders();
    assert!(leader == [2] || leader == [3]);
    assert_eq!(group.status(1).conf.learners, ids([1]));
    group.propose(leader[0], "x").unwrap();
    group.settle();
    assert_eq!(group.payloads(1), ["x"]);
}

/// A caller can ask whether a change would leave the group without a quorum.
#[test]
fn m7_keeps_quorum_detects_a_change_that_loses_the_quorum() {
    let mut group = Group::led(1);
    let add = |node| ConfChange::single(ChangeKind::AddVoter, id(node));
    assert!(!group.node(1).raft.keeps_quorum(&add(2)), "node 2 is unreachable");
    group.join(2);
    group.change(1, ChangeKind::AddLearner, 2).unwrap();
    group.advance(ELECTION * 2);
    assert!(group.node(1).raft.keeps_quorum(&add(2)));
    group.change(1, ChangeKind::AddVoter, 2).unwrap();
    group.settle();
    group.join(3);
    group.change(1, ChangeKind::AddLearner, 3).unwrap();
    group.advance(ELECTION * 2);
    group.change(1, ChangeKind::AddVoter, 3).unwrap();
    group.settle();
    group.isolate(3);
    group.advance(ELECTION);
    group.advance(HEARTBEAT * 5);
    let remove = ConfChange::single(ChangeKind::Remove, id(2));
    assert!(!group.node(1).raft.keeps_quorum(&remove), "1 and 3 cannot form a quorum while 3 is down");
}

/// An operator can manually restart the survivor of a group that has lost its quorum, with a new cluster id.
#[test]
fn m8_a_lost_quorum_is_recovered_by_hand() {
    let mut group = Group::led(3);
    group.propose(1, "a").unwrap();
    group.settle();
    let boot = group.node(2).disk.boot.clone().force_voters(ids([2]));
    group.nodes.clear();
    group.add(Config { cluster: ClusterId(2), ..config(2) }, boot);
    group.advance(ELECTION * 5);
    group.propose(2, "b").unwrap();
    assert_eq!(group.payloads(2), ["a", "b"]);
    let old = Message { cluster: ClusterId(1), ..group.message(1, 2, 9, Body::Heartbeat { commit: 0, round: 1 }) };
    assert_eq!(group.step(2, Input::Receive(old)), Err(Ignored::OtherCluster));
}

/// A node joins as a learner, receives a snapshot because the log is compacted, and is promoted.
#[test]
fn a_node_joins_catches_up_and_is_promoted() {
    let mut group = Group::led(3);
    for _ in 0..10 {
        group.propose(1, "x").unwrap();
    }
    group.settle();
    let applied = group.status(1).applied;
    let meta = group.node(1).raft.snapshot_meta(applied).unwrap();
    group.step(1, Input::SnapshotTaken { meta }).unwrap();
    group.join(4);
    group.change(1, ChangeKind::AddLearner, 4).unwrap();
    group.advance(HEARTBEAT * 5);
    assert_eq!(group.status(4).commit, group.status(1).commit);
    assert!(group.status(4).snapshot > applied, "a node rejects a snapshot from before it was added");
    group.change(1, ChangeKind::AddVoter, 4).unwrap();
    group.advance(HEARTBEAT * 5);
    assert_eq!(group.status(4).conf.voters, ids(1..=4));
    group.isolate(1);
    group.isolate(2);
    group.heal();
    group.step(1, Input::TransferLeader { to: id(4) }).unwrap();
    group.settle();
    assert_eq!(group.leaders(), [4]);
}

fn any_change() -> impl Strategy<Value = Change> {
    let kind = prop_oneof![Just(ChangeKind::AddVoter), Just(ChangeKind::AddLearner), Just(ChangeKind::Remove)];
    (kind, 1u64..6).prop_map(|(kind, node)| Change::new(kind, NodeId(node)))
}

proptest! {
    /// etcd `quick_test.go`: entering and leaving a joint configuration does what the simple changes do one by one.
    #[test]
    fn joint_is_the_sum_of_simple_changes(
        setup in proptest::collection::vec(any_change(), 0..5),
        changes in proptest::collection::vec(any_change(), 1..8),
    ) {
        let mut conf = Conf::of_voters(ids([1]));
        for change in setup {
            conf = conf.simple(&[change], 0).map_or(conf, |changed| changed.conf);
        }
        // Apply the changes one at a time, and compare only if each of them is valid.
        let mut one_by_one = Some(conf.clone());
        for change in &changes {
            one_by_one = one_by_one.and_then(|conf| conf.simple(std::slice::from_ref(change), 0).ok().map(|changed| changed.conf));
        }
        let joint = conf.enter_joint(false, &changes, 0);
        if let (Ok(joint), Some(one_by_one)) = (joint, one_by_one) {
            joint.conf.check().unwrap();
            prop_assert_eq!(joint.conf.leave_joint().unwrap().conf, one_by_one);
        }
    }

    /// A membership change round-trips through its encoding, and decoding arbitrary bytes does not panic.
    #[test]
    fn changes_round_trip(changes in proptest::collection::vec(any_change(), 0..5), noise in proptest::collection::vec(any::<u8>(), 0..40)) {
        let change = ConfChange { transition: Transition::JointExplicit, changes, context: Bytes::from(noise.clone()) };
        prop_assert_eq!(ConfChange::decode(&change.encode()).unwrap(), change);
        if let Some(decoded) = ConfChange::decode(&Bytes::from(noise)) {
            prop_assert_eq!(ConfChange::decode(&decoded.encode()).unwrap(), decoded);
        }
    }
}
