//! Elections and liveness: regression tests for bugs that other Raft libraries shipped. `README.md` lists them by id.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing)]

use wrs_raft::*;

use crate::common::group::*;

/// A founding member whose log has entries with these terms, starting at index 2.
fn boot(count: u64, term: Term, terms: &[Term]) -> Boot {
    let mut boot = Boot::found(ids(1..=count));
    boot.hard.term = term;
    let entry = |(at, term): (usize, &Term)| Entry { term: *term, index: at as u64 + 2, ..Entry::default() };
    boot.entries = terms.iter().enumerate().map(entry).collect();
    boot
}

/// Raft figure 8: an entry of an earlier term on a majority is not committed by counting.
#[test]
fn e1_entries_of_earlier_terms_are_not_committed_by_counting() {
    let mut group = Group::new(5);
    group.add(config(1), boot(5, 3, &[2]));
    group.add(config(2), boot(5, 3, &[2]));
    group.add(config(5), boot(5, 3, &[3]));
    group.cut_both(1, 5);
    let _ = group.step(1, Input::Campaign);
    while group.status(1).role != Role::Leader {
        let message = group.in_transit.pop_front().unwrap();
        let _ = group.deliver(message);
    }
    group.in_transit.clear();
    let term = group.status(1).term;
    for peer in [2, 3, 4] {
        let ack = group.message(peer, 1, term, Body::Appended { index: 2 });
        group.deliver(ack).unwrap();
    }
    assert_eq!(group.status(1).commit, 1, "index 2 has term 2, and is on every node except 5");
    for peer in [2, 3] {
        let ack = group.message(peer, 1, term, Body::Appended { index: 3 });
        group.deliver(ack).unwrap();
    }
    assert_eq!(group.status(1).commit, 3, "an entry of its own term commits those before it");
}

/// A partitioned node does not depose the leader when it reconnects.
#[test]
fn e2_a_rejoining_node_does_not_disrupt() {
    let mut group = Group::led(3);
    let term = group.status(1).term;
    group.isolate(3);
    group.advance(ELECTION * 20);
    group.heal();
    group.advance(ELECTION * 5);
    assert_eq!((group.leaders(), group.status(3).term), (vec![1], term));
}

/// Pre-vote alone does not guarantee liveness: a leader that receives no responses must step down.
#[test]
fn e2_a_leader_that_hears_no_one_steps_down() {
    let mut group = Group::led(3);
    group.cut.extend([(id(2), id(1)), (id(3), id(1))]);
    group.advance(ELECTION * 10);
    assert_ne!(group.status(1).role, Role::Leader);
    let leaders = group.leaders();
    assert!(leaders == [2] || leaders == [3], "{leaders:?}");
}

/// Enabling pre-vote one node at a time does not deadlock the group.
#[test]
fn e3_pre_vote_on_some_nodes_does_not_deadlock() {
    for without in 0..8u64 {
        let mut group = Group::with(3, |c| Config { pre_vote: without & (1 << (c.id.0 - 1)) == 0, ..c });
        group.advance(ELECTION * 10);
        let leader = group.leaders()[0];
        let outsider = leader % 3 + 1;
        group.isolate(outsider);
        group.advance(ELECTION * 10);
        group.restart_as(outsider, |c| Config { pre_vote: !c.pre_vote, ..c });
        group.heal();
        group.advance(ELECTION * 20);
        let leaders = group.leaders();
        assert_eq!(leaders.len(), 1, "without pre-vote: {without:03b}");
        let terms: Vec<Term> = (1..=3).map(|n| group.status(n).term).collect();
        assert!(terms.iter().all(|term| *term == terms[0]), "without pre-vote: {without:03b}: {terms:?}");
        group.propose(leaders[0], "x").unwrap();
        group.settle();
        assert!((1..=3).all(|n| group.payloads(n) == ["x"]));
    }
}

/// One node has the most up-to-date log but an old term, and another has the highest term but a short log. The denied
/// pre-votes propagate the term.
#[test]
fn e4_pre_vote_split_heals() {
    let mut group = Group::new(3);
    group.add(config(1), boot(3, 1, &[1, 1, 1]));
    group.add(config(2), boot(3, 7, &[]));
    group.isolate(3);
    group.advance(ELECTION * 10);
    assert_eq!(group.leaders(), [1]);
    assert!(group.status(1).term > 7);
}

/// A leader that can reach only one follower does not keep the connected majority from electing a new leader.
#[test]
fn e5_a_half_connected_leader_is_replaced() {
    let mut group = Group::led(5);
    for peer in [3, 4, 5] {
        group.cut_both(1, peer);
    }
    for _ in 0..20 {
        // Reads and appends can refresh a lease, as heartbeats do.
        let _ = group.step(1, Input::Read { token: ReadToken(1) });
        let _ = group.propose(1, "stuck");
        group.advance(ELECTION / 2);
    }
    let leaders = group.leaders();
    assert_eq!(leaders.len(), 1);
    assert_ne!(leaders, [1]);
    group.propose(leaders[0], "x").unwrap();
    group.settle();
    assert_eq!(group.payloads(5), ["x"]);
}

/// The term and the vote are in one record, and no vote is sent before it is durable.
#[test]
fn e6_a_vote_is_durable_before_it_is_given() {
    let mut group = Group::new(3);
    group.node(2).auto_sync = false;
    let ask = |transfer| Body::Vote { last_index: 9, last_term: 1, transfer, committed: EntryId::default() };
    let vote = group.message(1, 2, 2, ask(false));
    group.deliver(vote).unwrap();
    assert!(group.in_transit.is_empty());
    let record = group.node(2).disk.queue.back().cloned().unwrap();
    assert_eq!(record.hard, Some(HardState { term: 2, vote: Some(id(1)), commit: 1 }));
    assert!(record.sync);
    group.sync(2);
    assert_eq!(group.in_transit.pop_front().unwrap().body, Body::VoteReply { granted: true });
    group.restart(2);
    let other = group.message(3, 2, 2, ask(false));
    group.deliver(other).unwrap();
    assert_eq!(group.in_transit.pop_front().unwrap().body, Body::VoteReply { granted: false }, "one vote in a term");
}

/// A candidate's own vote counts only once it is durable.
#[test]
fn e6_a_candidate_counts_itself_when_durable() {
    let mut group = Group::with(1, |c| Config { pre_vote: false, ..c });
    group.node(1).auto_sync = false;
    group.campaign(1);
    assert_eq!(group.status(1).role, Role::Candidate);
    group.sync(1);
    assert_eq!(group.status(1).role, Role::Leader);
}

/// A candidate requests no votes before its own vote and its log are durable. If a crash lost both, votes granted for
/// the longer log could elect it in the same term with the shorter one. Found by the simulator. etcd sends the requests
/// earlier.
#[test]
fn e6_a_candidate_requests_votes_once_its_own_is_durable() {
    let mut group = Group::with(3, |c| Config { pre_vote: false, ..c });
    group.node(1).auto_sync = false;
    let entry = Entry { term: 2, index: 2, ..Entry::default() };
    let body = Body::Append { prev_index: 1, prev_term: 1, commit: 1, entries: vec![entry].into() };
    let append = group.message(2, 1, 2, body);
    group.deliver(append).unwrap();
    let _ = group.step(1, Input::Campaign);
    assert_eq!(group.status(1).role, Role::Candidate);
    assert!(group.in_transit.is_empty(), "neither the entry nor the vote is durable");
    group.sync(1);
    let asked =
        group.in_transit.iter().filter(|m| matches!(m.body, Body::Vote { last_index: 2, last_term: 2, .. })).count();
    assert_eq!(asked, 2);
}

/// A candidate that steps down for the leader of its term keeps its vote.
#[test]
fn e6_a_vote_survives_stepping_down_in_its_term() {
    let mut group = Group::with(3, |c| Config { pre_vote: false, check_quorum: false, ..c });
    let _ = group.step(1, Input::Campaign);
    let term = group.status(1).term;
    let heartbeat = group.message(2, 1, term, Body::Heartbeat { commit: 0, round: 1 });
    group.deliver(heartbeat).unwrap();
    assert_eq!((group.status(1).role, group.status(1).vote), (Role::Follower, Some(id(1))));
    group.in_transit.clear();
    let _ = group.step(1, Input::ForgetLeader);
    let vote = group.message(
        3,
        1,
        term,
        Body::Vote { last_index: 9, last_term: 1, transfer: true, committed: EntryId::default() },
    );
    group.deliver(vote).unwrap();
    assert_eq!(group.in_transit.pop_front().unwrap().body, Body::VoteReply { granted: false });
}

/// A leader ignores late vote responses and requests to campaign.
#[test]
fn e7_a_leader_ignores_late_votes_and_campaigns() {
    let mut group = Group::led(3);
    let before = group.status(1);
    for (term, body) in [
        (before.term + 1, Body::PreVoteReply { granted: true }),
        (before.term, Body::PreVoteReply { granted: false }),
        (before.term, Body::VoteReply { granted: true }),
        (before.term, Body::VoteReply { granted: false }),
        (before.term, Body::TimeoutNow),
    ] {
        let message = group.message(2, 1, term, body);
        assert_eq!(group.deliver(message), Err(Ignored::NotNow));
    }
    assert_eq!(group.step(1, Input::Campaign), Err(Ignored::NotNow));
    assert_eq!(group.status(1), before);
}

/// Any response with a higher term makes a leader step down.
#[test]
fn e8_a_higher_term_in_a_response_deposes_the_leader() {
    for body in [
        Body::Appended { index: 0 },
        Body::Rejected { index: 5, hint_index: 1, hint_term: 1 },
        Body::HeartbeatEcho { round: 0 },
        Body::VoteReply { granted: false },
        Body::PreVoteReply { granted: false },
        Body::ReadReply { number: 0, index: None },
    ] {
        let mut group = Group::led(3);
        let message = group.message(2, 1, group.status(1).term + 3, body.clone());
        let _ = group.deliver(message);
        assert_eq!(group.status(1).role, Role::Follower, "{body:?}");
    }
}

/// A node that has forgotten its leader grants votes immediately.
#[test]
fn forgetting_the_leader_lets_another_be_elected_at_once() {
    let mut group = Group::led(3);
    group.isolate(1);
    group.campaign(2);
    assert_ne!(group.status(2).role, Role::Leader, "node 3 heard node 1 just now");
    group.step(3, Input::ForgetLeader).unwrap();
    group.campaign(2);
    assert_eq!(group.status(2).role, Role::Leader);
}

/// A candidate with an older log is not elected (Raft section 5.4.1).
#[test]
fn the_newest_log_wins() {
    let mut group = Group::new(3);
    group.add(config(1), boot(3, 2, &[1, 1, 1]));
    group.add(config(2), boot(3, 2, &[2]));
    group.add(config(3), boot(3, 2, &[]));
    group.isolate(3);
    group.advance(ELECTION * 10);
    assert_eq!(group.leaders(), [2]);
    assert_eq!(group.terms(1), group.terms(2));
}

/// A run is deterministic for a given seed.
#[test]
fn the_same_inputs_produce_the_same_actions() {
    let run = || {
        let mut group = Group::new(5);
        group.advance(ELECTION * 5);
        group.isolate(group.leaders()[0]);
        group.advance(ELECTION * 5);
        (1..=5)
            .map(|n| (group.status(n), group.node(n).disk.boot.clone(), group.node(n).events.clone()))
            .collect::<Vec<_>>()
    };
    assert_eq!(run(), run());
}

/// A candidate that cannot win does not keep others from campaigning: only a granted vote or a leader resets the
/// election timer. Found by the simulator (seed 3020239).
#[test]
fn a_denied_vote_does_not_reset_the_election_timer() {
    let mut group = Group::new(3);
    group.add(config(1), boot(3, 3, &[2, 3]));
    let due = group.node(1).raft.deadline().unwrap();
    group.now = group.now + ELECTION / 2;
    let body = Body::Vote { last_index: 1, last_term: 1, transfer: false, committed: EntryId::default() };
    let ask = group.message(2, 1, 9, body);
    group.deliver(ask).unwrap();
    assert_eq!((group.status(1).term, group.status(1).vote), (9, None));
    assert_eq!(group.node(1).raft.deadline(), Some(due));
    let body = Body::Vote { last_index: 9, last_term: 3, transfer: false, committed: EntryId::default() };
    let ask = group.message(3, 1, 9, body);
    group.deliver(ask).unwrap();
    assert_eq!(group.status(1).vote, Some(id(3)));
    assert!(group.node(1).raft.deadline().unwrap() >= due + ELECTION / 2);
}
