//! Replication, storage and durability: regression tests for bugs that other Raft libraries shipped. `README.md` lists
//! them by id.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing)]

use bytes::Bytes;
use wrs_raft::*;

use crate::common::group::*;

fn entries(first: Index, terms: &[Term]) -> Vec<Entry> {
    let entry = |(at, term): (usize, &Term)| Entry { term: *term, index: first + at as u64, ..Entry::default() };
    terms.iter().enumerate().map(entry).collect()
}

fn boot(count: u64, term: Term, terms: &[Term]) -> Boot {
    let mut boot = Boot::found(ids(1..=count));
    boot.hard.term = term;
    boot.entries = entries(2, terms);
    boot
}

fn append(prev_index: Index, prev_term: Term, commit: Index, terms: &[Term]) -> Body {
    Body::Append { prev_index, prev_term, commit, entries: entries(prev_index + 1, terms).into() }
}

/// An append that repeats a prefix of the log does not truncate it.
#[test]
fn r1_a_repeated_append_does_not_truncate() {
    let mut group = Group::new(3);
    for body in [append(1, 1, 1, &[2, 2, 2, 2]), append(1, 1, 1, &[2]), append(2, 2, 1, &[])] {
        let message = group.message(2, 1, 2, body);
        group.deliver(message).unwrap();
    }
    assert_eq!(group.status(1).last_index, 5);
    let acks: Vec<Body> = group.in_transit.iter().map(|message| message.body.clone()).collect();
    assert_eq!(acks, [5, 2, 2].map(|index| Body::Appended { index }), "each response covers only its own append");
}

/// An append from before the follower's snapshot is not a conflict.
#[test]
fn r2_an_append_below_the_snapshot_is_no_conflict() {
    let mut group = Group::led(3);
    for _ in 0..5 {
        group.propose(1, "x").unwrap();
    }
    group.settle();
    let meta = group.node(2).raft.snapshot_meta(7).unwrap();
    group.step(2, Input::SnapshotTaken { meta }).unwrap();
    assert_eq!(group.status(2).first_index, 8);
    let old = group.message(1, 2, group.status(1).term, append(2, 2, 7, &[2, 2]));
    group.deliver(old).unwrap();
    assert_eq!(group.in_transit.pop_front().unwrap().body, Body::Appended { index: 7 });
    assert_eq!(group.status(2).last_index, 7);
}

/// The commit index in a heartbeat never exceeds the receiver's match index.
#[test]
fn r2_a_heartbeat_commits_no_more_than_matches() {
    let mut group = Group::led(3);
    group.isolate(3);
    for _ in 0..3 {
        group.propose(1, "x").unwrap();
    }
    group.settle();
    let matched = group.status(1).progress.get(id(3)).unwrap().matched;
    assert!(group.status(1).commit > matched);
    group.lost.clear();
    group.advance(HEARTBEAT * 3);
    let beats: Vec<&Message> =
        group.lost.iter().filter(|m| m.to == id(3) && matches!(m.body, Body::Heartbeat { .. })).collect();
    assert!(!beats.is_empty());
    assert!(beats.iter().all(|m| matches!(m.body, Body::Heartbeat { commit, .. } if commit <= matched)));
}

/// A follower commits nothing beyond the last entry that the message itself verified.
#[test]
fn r3_commit_stops_at_what_the_message_verified() {
    let mut group = Group::new(3);
    group.add(config(1), boot(3, 2, &[2, 2, 2, 2]));
    let message = group.message(2, 1, 3, append(1, 1, 9, &[2]));
    group.deliver(message).unwrap();
    assert_eq!((group.status(1).commit, group.status(1).last_index), (2, 5));
}

/// An acknowledgement from before a removal does not count for the node that was added with the same id since.
#[test]
fn r4_a_response_from_an_earlier_membership_is_ignored() {
    let mut group = Group::led(3);
    group.propose(1, "a").unwrap();
    let term = group.status(1).term;
    let index = group.status(1).last_index;
    group.settle();
    group.change(1, ChangeKind::Remove, 3).unwrap();
    group.settle();
    group.join(3);
    group.isolate(3);
    group.change(1, ChangeKind::AddLearner, 3).unwrap();
    group.settle();
    let before = group.status(1).progress.get(id(3)).unwrap().clone();
    assert!(before.session > 0 && before.matched == 0);
    let late = group.message(3, 1, term, Body::Appended { index });
    assert_eq!(group.step(1, Input::Receive(late)), Err(Ignored::OtherSession));
    assert_eq!(group.status(1).progress.get(id(3)).unwrap().matched, 0);
    group.heal();
    group.advance(ELECTION);
    assert_eq!(group.status(3).last_index, group.status(1).last_index);
    // The new member also ignores a late heartbeat that was meant for the old one, instead of stopping.
    let commit = index;
    let late = group.message(1, 3, term, Body::Heartbeat { commit, round: 1 });
    assert_eq!(group.step(3, Input::Receive(late)), Err(Ignored::OtherSession));
}

/// A node that restarts with its old id and an empty disk is ignored, and no node stops because of it.
#[test]
fn r5_a_node_with_a_wiped_disk_is_refused() {
    let with_incarnation = |c: Config| Config { incarnation: Incarnation(c.id.0 * 10), ..c };
    let mut group = Group::with(3, with_incarnation);
    // Let node 3 lead before node 1, so that every node has seen its incarnation.
    group.lead(3);
    group.advance(ELECTION);
    group.step(3, Input::TransferLeader { to: id(1) }).unwrap();
    group.settle();
    group.propose(1, "a").unwrap();
    group.settle();
    group.advance(ELECTION);
    group.add(Config { incarnation: Incarnation(31), ..config(3) }, Boot::empty());
    group.advance(ELECTION * 5);
    assert_eq!((group.leaders(), group.status(3).last_index), (vec![1], 0));
    assert!(!group.status(1).progress.get(id(3)).unwrap().recent_active);
    let term = group.status(2).term;
    let vote = Message { incarnation: Incarnation(31), ..group.message(3, 2, term, Body::VoteReply { granted: true }) };
    assert_eq!(group.step(2, Input::Receive(vote)), Err(Ignored::OtherIncarnation));
    // Once it is removed and added again, it is a normal member.
    group.change(1, ChangeKind::Remove, 3).unwrap();
    group.settle();
    group.change(1, ChangeKind::AddLearner, 3).unwrap();
    group.advance(ELECTION);
    let session = group.status(1).progress.get(id(3)).unwrap().session;
    assert!(group.status(3).snapshot >= session, "its snapshot is from its current membership");
    assert_eq!(group.status(3).commit, group.status(1).commit);
}

/// Replaces the disk of founding member 3: removes it, and adds it again as a learner with the incarnation `named`.
/// Returns the last acknowledgement of its old incarnation, undelivered.
fn replaced(group: &mut Group, named: Incarnation) -> Message {
    group.propose(1, "a").unwrap();
    let late = group.in_transit.iter().position(|m| m.to == id(3)).unwrap();
    let append = group.in_transit.remove(late).unwrap();
    group.deliver(append).unwrap();
    let late = group.take(|m| m.from == id(3) && matches!(m.body, Body::Appended { .. })).unwrap();
    group.settle();
    group.change(1, ChangeKind::Remove, 3).unwrap();
    group.settle();
    group.add(Config { incarnation: Incarnation(31), ..config(3) }, Boot::empty());
    let change = ConfChange::of(Change::new(ChangeKind::AddLearner, id(3)).named(named));
    group.isolate(3);
    group.step(1, Input::ProposeConf { ticket: Ticket(0), change }).unwrap();
    group.settle();
    late
}

/// Memberships survive snapshots and restarts. A leader that starts from a snapshot takes neither progress nor an
/// incarnation from a message of a member's earlier incarnation. Found by the simulator (seed 103998, in which the
/// member was ignored forever).
#[test]
fn r4_memberships_survive_a_snapshot_and_a_restart() {
    for named in [Incarnation(0), Incarnation(31)] {
        let mut group = Group::with(3, |c| Config { incarnation: Incarnation(c.id.0 * 10), ..c });
        group.lead(1);
        let late = replaced(&mut group, named);
        let applied = group.status(1).applied;
        let meta = group.node(1).raft.snapshot_meta(applied).unwrap();
        let stay = meta.conf.stay(id(3)).unwrap();
        assert_eq!((stay.since, stay.incarnation), (applied, named));
        group.step(1, Input::SnapshotTaken { meta: meta.clone() }).unwrap();
        group.node(1).disk.boot.snapshot = *meta;
        group.node(1).disk.boot.entries.retain(|entry| entry.index > applied);
        group.restart(1);
        group.step(2, Input::ForgetLeader).unwrap();
        group.lead(1);
        assert_eq!(group.status(1).progress.get(id(3)).unwrap().session, stay.since);
        let term = group.status(1).term;
        for late in [Message { term, ..late.clone() }, Message { body: Body::HeartbeatEcho { round: 1 }, term, ..late }]
        {
            assert!(group.step(1, Input::Receive(late)).is_err());
        }
        group.heal();
        group.advance(ELECTION);
        let progress = group.status(1).progress.get(id(3)).unwrap().clone();
        assert!(progress.recent_active && progress.matched == group.status(1).last_index, "{named:?}: {progress}");
    }
}

/// An incarnation that the configuration records is enforced after a restart, before that member has sent anything.
#[test]
fn r5_a_recorded_incarnation_survives_a_restart() {
    let named = |c: Config| Config { incarnation: Incarnation(c.id.0 * 10), ..c };
    let mut group = Group::with(3, named);
    group.lead(1);
    // Record the incarnations of the founding members.
    for number in 1..=3 {
        let update = Change::new(ChangeKind::Update, id(number)).named(Incarnation(number * 10));
        group.step(1, Input::ProposeConf { ticket: Ticket(0), change: ConfChange::of(update) }).unwrap();
        group.settle();
    }
    // A recorded incarnation cannot be changed.
    let update = Change::new(ChangeKind::Update, id(3)).named(Incarnation(99));
    group.step(1, Input::ProposeConf { ticket: Ticket(0), change: ConfChange::of(update) }).unwrap();
    group.settle();
    group.restart(1);
    group.isolate(2);
    group.add(Config { incarnation: Incarnation(31), ..config(3) }, Boot::empty());
    group.advance(ELECTION * 10);
    assert!(group.leaders().is_empty(), "the wrong incarnation does not count towards a quorum");
    let term = group.status(1).term;
    for body in [Body::VoteReply { granted: true }, Body::PreVoteReply { granted: true }, Body::Appended { index: 5 }] {
        let response = Message { incarnation: Incarnation(31), ..group.message(3, 1, term, body) };
        assert_eq!(group.step(1, Input::Receive(response)), Err(Ignored::OtherIncarnation));
    }
    let body = Body::Vote { last_index: 99, last_term: term, transfer: false, committed: EntryId::default() };
    let ask = Message { incarnation: Incarnation(31), ..group.message(3, 1, term + 1, body) };
    assert_eq!(group.step(1, Input::Receive(ask)), Err(Ignored::OtherIncarnation));
}

/// A node with an outdated configuration may know only an earlier membership of a peer. It still accepts that peer as
/// leader, and votes for it if the request carries a later membership. Otherwise a group of these two could not elect a
/// leader.
#[test]
fn r5_a_later_membership_is_accepted() {
    let mut group = Group::with(4, |c| Config { incarnation: Incarnation(c.id.0 * 10), ..c });
    group.lead(1);
    let update = Change::new(ChangeKind::Update, id(3)).named(Incarnation(30));
    group.step(1, Input::ProposeConf { ticket: Ticket(0), change: ConfChange::of(update) }).unwrap();
    group.settle();
    group.isolate(2);
    replaced(&mut group, Incarnation(31));
    group.cut.retain(|(from, to)| *from == id(2) || *to == id(2));
    group.advance(ELECTION);
    group.change(1, ChangeKind::AddVoter, 3).unwrap();
    group.settle();
    assert_eq!(group.status(2).conf.stay(id(3)).unwrap().incarnation, Incarnation(30));
    assert_eq!(group.status(3).conf.stay(id(3)).unwrap().incarnation, Incarnation(31));
    // Without node 1, node 3 needs the votes of nodes 2 and 4.
    group.heal();
    group.isolate(1);
    group.step(4, Input::ForgetLeader).unwrap();
    let _ = group.step(2, Input::ForgetLeader);
    group.campaign(3);
    assert_eq!((group.leaders().contains(&3), group.status(2).leader), (true, Some(id(3))));
    assert_eq!(group.status(2).conf, group.status(3).conf);
}

/// Messages from another cluster are ignored.
#[test]
fn r5_another_cluster_is_ignored() {
    let mut group = Group::with(3, |c| Config { cluster: ClusterId(1), ..c });
    let message = Message { cluster: ClusterId(2), ..group.message(2, 1, 9, Body::Heartbeat { commit: 0, round: 1 }) };
    assert_eq!(group.step(1, Input::Receive(message)), Err(Ignored::OtherCluster));
    assert_eq!(group.status(1).term, 1);
}

/// Many conflicting entries are found in a few steps, not one by one (Raft figure 7, etcd `probe_and_replicate.txt`).
#[test]
fn r6_many_conflicts_are_found_in_few_steps() {
    let mut long: Vec<Term> = vec![1; 300];
    long.extend(vec![2; 300]);
    long.extend(vec![3; 300]);
    let mut mine: Vec<Term> = vec![1; 300];
    mine.extend(vec![4; 20]);
    let mut group = Group::new(3);
    group.add(config(1), boot(3, 4, &mine));
    group.add(config(2), boot(3, 4, &long));
    group.add(config(3), boot(3, 4, &mine));
    group.cut_both(1, 2);
    group.lead(1);
    group.heal();
    let mut refusals = 0;
    group.now = group.now + HEARTBEAT;
    group.step(1, Input::Timeout).unwrap();
    while let Some(message) = group.in_transit.pop_front() {
        refusals += u32::from(matches!(message.body, Body::Rejected { .. }));
        let _ = group.deliver(message);
    }
    assert_eq!(group.terms(2), group.terms(1));
    assert!(refusals <= 4, "{refusals} refusals");
}

/// Raft figure 7: every follower's log converges to the leader's.
#[test]
fn figure_7_every_follower_log_becomes_the_leaders() {
    let leader = [1, 1, 4, 4, 5, 5, 6, 6, 6];
    let followers: [&[Term]; 6] = [
        &[1, 1, 4, 4, 5, 5, 6, 6],
        &[1, 1],
        &[1, 1, 4, 4, 5, 5, 6, 6, 6, 6],
        &[1, 1, 4, 4, 5, 5, 6, 6, 6, 7, 7],
        &[1, 1, 4, 4, 4, 4],
        &[1, 2, 2, 2, 3, 3, 3, 3, 3],
    ];
    let mut group = Group::with(7, |c| Config { check_quorum: false, ..c });
    group.add(config(1), boot(7, 7, &leader));
    for (at, terms) in followers.iter().enumerate() {
        group.add(config(at as u64 + 2), boot(7, 7, terms));
    }
    group.lead(1);
    group.advance(HEARTBEAT * 5);
    for number in 2..=7 {
        assert_eq!(group.terms(number), group.terms(1), "node {number}");
        assert_eq!(group.status(number).commit, group.status(1).commit);
    }
}

/// The commit index is the highest index on a majority, in whatever order the acknowledgements arrive.
#[test]
fn r7_commit_needs_a_quorum_in_any_order() {
    let mut group = Group::led(5);
    let mut matched = [group.status(1).last_index; 5];
    group.isolate(1);
    for _ in 0..20 {
        group.propose(1, "x").unwrap();
    }
    let (last, term) = (group.status(1).last_index, group.status(1).term);
    matched[0] = last;
    for (peer, ahead) in [(2, 3), (3, 9), (2, 12), (5, 1), (4, 20), (5, 15), (3, 20)] {
        let index = matched[4] - matched[4] + 2 + ahead;
        matched[peer - 1] = matched[peer - 1].max(index);
        let ack = group.message(peer as u64, 1, term, Body::Appended { index });
        group.step(1, Input::Receive(ack)).unwrap();
        let mut sorted = matched;
        sorted.sort_unstable();
        assert_eq!(group.status(1).commit, sorted[2].max(2));
    }
}

/// A write that completes after its entries were truncated and rewritten does not mark them as durable (etcd's ABA
/// race).
#[test]
fn r8_a_late_write_does_not_mark_replaced_entries_durable() {
    let mut group = Group::new(5);
    group.node(1).auto_sync = false;
    let deliver = |group: &mut Group, from, term, entry_term| {
        let message = group.message(from, 1, term, append(1, 1, 1, &[entry_term]));
        group.deliver(message).unwrap();
    };
    deliver(&mut group, 2, 2, 2);
    deliver(&mut group, 3, 3, 3);
    deliver(&mut group, 2, 4, 2);
    let queue: Vec<RecordId> = group.node(1).disk.queue.iter().map(|record| record.id).collect();
    let now = group.now;
    for (done, record) in queue.iter().enumerate() {
        group.node(1).raft.step(now, Input::Persisted { record: *record }).unwrap();
        let stable = group.status(1).stable;
        assert_eq!(stable, if done + 1 == queue.len() { 2 } else { 1 }, "record {done}");
    }
}

/// A term is durable no later than the entries of that term.
#[test]
fn r8_no_record_holds_entries_of_a_term_it_does_not_know() {
    let mut group = Group::led(3);
    group.isolate(1);
    group.advance(ELECTION * 5);
    let leader = group.leaders().into_iter().find(|leader| *leader != 1).unwrap();
    group.node(1).auto_sync = false;
    group.propose(leader, "x").unwrap();
    group.heal();
    group.advance(HEARTBEAT * 3);
    let (mut known, mut seen) = (group.node(1).disk.boot.hard.term, 0);
    for record in &group.node(1).disk.queue {
        known = known.max(record.hard.map_or(0, |hard| hard.term));
        seen += record.entries.len();
        assert!(record.entries.iter().all(|entry| entry.term <= known));
    }
    assert!(seen >= 2);
}

/// A leader rejects appends in its own term, whether they are its own or another node's. Once deposed, it appends
/// nothing more.
#[test]
fn r9_a_leader_appends_only_its_own_entries_under_its_own_term() {
    let mut group = Group::led(3);
    group.node(1).auto_sync = false;
    group.propose(1, "x").unwrap();
    let (term, last) = (group.status(1).term, group.status(1).last_index);
    for from in [1, 2] {
        let echo = group.message(from, 1, term, append(last - 1, term, last, &[term]));
        assert_eq!(group.step(1, Input::Receive(echo)), Err(Ignored::Malformed));
    }
    assert_eq!((group.status(1).last_index, group.status(1).commit), (last, last - 1));
    let newer = group.message(2, 1, term + 1, Body::Heartbeat { commit: 0, round: 1 });
    group.step(1, Input::Receive(newer)).unwrap();
    let refused = group.propose(1, "y");
    assert_eq!(refused, Err(Ignored::Proposal(DropReason::NotLeader { leader: Some(id(2)) })));
    assert_eq!(group.status(1).last_index, last);
}

/// A leader sends entries in parallel with its own write, and counts itself only once that write is durable.
#[test]
fn a_leader_replicates_in_parallel_with_its_own_write() {
    let mut group = Group::led(3);
    group.node(1).auto_sync = false;
    group.cut_both(1, 3);
    group.propose(1, "x").unwrap();
    assert!(
        group.in_transit.iter().any(|message| matches!(message.body, Body::Append { .. })),
        "sent before the write"
    );
    group.settle();
    let last = group.status(1).last_index;
    assert_eq!(group.status(1).commit, last - 1, "one of two");
    group.sync(1);
    assert_eq!(group.status(1).commit, last);
}

/// D3: a failed write stops the node permanently, and every open proposal is reported as dropped.
#[test]
fn d3_a_failed_write_is_terminal() {
    let mut group = Group::led(3);
    group.node(1).auto_sync = false;
    group.propose(1, "x").unwrap();
    let record = group.node(1).disk.queue.back().unwrap().id;
    group.node(1).events.clear();
    group.in_transit.clear();
    group.step(1, Input::PersistFailed { record }).unwrap();
    let ticket = Ticket(u64::from(b'x'));
    let expected_events = [Action::Dropped { ticket, reason: DropReason::Stopped }, Action::Fatal(Fatal::WriteFailed)];
    assert_eq!(group.node(1).events, expected_events);
    assert_eq!(group.step(1, Input::Persisted { record }), Err(Ignored::Stopped));
    assert_eq!(group.propose(1, "y"), Err(Ignored::Stopped));
    assert_eq!(group.node(1).raft.deadline(), None);
    assert!(group.in_transit.is_empty());
    assert_eq!(group.node(1).events.len(), 3, "the later proposal is dropped too: {:?}", group.node(1).events);
    group.advance(ELECTION * 5);
    assert_eq!(group.leaders().len() - usize::from(group.leaders().contains(&1)), 1, "the other nodes elect a leader");
}

/// D4: a repeated append is acknowledged no earlier than the write that holds its entries.
#[test]
fn d4_no_acknowledgement_above_what_is_durable() {
    let mut group = Group::new(3);
    group.node(1).auto_sync = false;
    for body in [append(1, 1, 1, &[2, 2]), append(1, 1, 1, &[2, 2]), append(3, 2, 3, &[])] {
        let message = group.message(2, 1, 2, body);
        group.deliver(message).unwrap();
        assert!(group.in_transit.is_empty(), "nothing is durable yet");
    }
    let first = group.node(1).disk.queue.front().unwrap().id;
    let now = group.now;
    group.node(1).raft.step(now, Input::Persisted { record: first }).unwrap();
    group.flush(1);
    assert_eq!(group.in_transit.len(), 3);
}

/// D5: it is harmless if a crash lowers the commit index, even below the applied index.
#[test]
fn d5_the_commit_index_may_fall_back_over_a_restart() {
    let mut group = Group::led(3);
    for _ in 0..3 {
        group.propose(1, "x").unwrap();
    }
    group.settle();
    let commit = group.status(2).commit;
    group.node(2).disk.boot.hard.commit = 1;
    group.restart(2);
    assert_eq!(group.status(2).commit, 1);
    group.advance(HEARTBEAT * 2);
    assert_eq!(group.status(2).commit, commit);
    let boot = Boot { applied: 4, ..group.node(2).disk.boot.clone() };
    group.add(config(2), boot);
    assert_eq!((group.status(2).applied, group.status(2).commit >= 4), (4, true));
    let beyond = Boot { applied: 99, ..group.node(2).disk.boot.clone() };
    let error = Raft::new(config(2), beyond, group.now).unwrap_err();
    assert_eq!(error, BootError::Applied { applied: 99 });
}

/// A node whose log has lost acknowledged entries stops with `Fatal::LogLost`, and the other nodes continue.
#[test]
fn a_lost_log_is_fatal_and_typed() {
    let mut group = Group::led(3);
    group.propose(1, "x").unwrap();
    group.settle();
    group.node(2).disk.boot.entries.clear();
    group.node(2).disk.boot.hard.commit = 1;
    group.restart(2);
    group.advance(HEARTBEAT * 3);
    assert_eq!(group.node(2).raft.fatal(), Some(Fatal::LogLost { commit: 3, last: 1 }));
    assert_eq!(group.leaders(), [1]);
}

/// A leader that still has a truncated entry may restore it (Raft figure 8), so its outcome is not reported until an
/// entry is committed at its index. Found by the simulator.
#[test]
fn a_truncated_proposal_is_not_dropped_while_it_may_be_restored() {
    let mut group = Group::led(3);
    group.cut.extend([(id(2), id(1)), (id(3), id(1)), (id(1), id(3))]);
    group.propose(1, "a").unwrap();
    group.settle();
    let term = group.status(1).term;
    group.node(1).events.clear();
    // Node 3's first entry replaces the proposal on node 1, but is not committed.
    group.isolate(1);
    let other = group.message(3, 1, term + 1, append(2, term, 2, &[term + 1]));
    group.step(1, Input::Receive(other)).unwrap();
    assert_eq!(group.terms(1), [2, term + 1]);
    assert!(
        !group.node(1).events.iter().any(|action| matches!(action, Action::Dropped { .. })),
        "the outcome is still unknown"
    );
    // Node 2 still has the proposal and restores it.
    let payload = Bytes::from_static(b"a");
    let back = Entry { term, index: 3, kind: EntryKind::Normal, payload };
    let body = Body::Append { prev_index: 2, prev_term: term, commit: 3, entries: vec![back].into() };
    let again = group.message(2, 1, term + 2, body);
    group.step(1, Input::Receive(again)).unwrap();
    let reported: Vec<&Action> =
        group.nodes[&id(1)].events.iter().filter(|a| matches!(a, Action::Committed { .. })).collect();
    assert_eq!(reported, [&Action::Committed { ticket: Ticket(u64::from(b'a')), term, first: 3, last: 3 }]);
}

/// An overwritten proposal is reported as such, and a committed one is reported exactly once.
#[test]
fn the_outcome_of_every_proposal_is_reported() {
    let mut group = Group::led(3);
    group.isolate(1);
    group.propose(1, "a").unwrap();
    group.advance(ELECTION * 5);
    group.node(1).events.clear();
    group.heal();
    group.advance(ELECTION);
    let overwritten = Action::Dropped { ticket: Ticket(u64::from(b'a')), reason: DropReason::Overwritten };
    assert!(group.node(1).events.contains(&overwritten));
    let leader = group.leaders()[0];
    group.propose(leader, "b").unwrap();
    group.settle();
    let done =
        |action: &Action| matches!(action, Action::Committed { ticket, .. } if *ticket == Ticket(u64::from(b'b')));
    assert_eq!(group.node(leader).events.iter().filter(|action| done(action)).count(), 1);
}

/// The outcome of a truncated proposal is known only once an entry is committed at its index. If such proposals counted
/// towards the leader's limit, that might never happen. They are still bounded: the oldest are reported as unknown.
/// Found by the simulator (seed 50005312).
#[test]
fn truncated_proposals_do_not_block_new_ones() {
    let mut group = Group::with(3, |c| Config { proposals_max: 1, ..c });
    group.lead(1);
    for payload in ["a", "b"] {
        group.isolate(1);
        // Put other proposals first, so that this one's index is far beyond the later commit index.
        let others = group.message(2, 1, 0, Body::Propose { payloads: vec![Bytes::from_static(b"x"); 20] });
        group.step(1, Input::Receive(others)).unwrap();
        group.propose(1, payload).unwrap();
        group.advance(ELECTION * 5);
        group.heal();
        group.advance(ELECTION);
        let leader = group.leaders()[0];
        group.step(leader, Input::TransferLeader { to: id(1) }).unwrap();
        group.advance(ELECTION);
        assert_eq!((group.leaders(), group.status(1).proposals_pending), (vec![1], 1));
        group.propose(1, "c").unwrap();
        group.settle();
        assert_eq!(group.status(1).proposals_pending, 1);
    }
    for _ in 0..30 {
        group.propose(1, "c").unwrap();
        group.settle();
    }
    let drop_reasons = |payload: u8| {
        let fates = group.nodes[&id(1)].events.iter().filter_map(|action| match action {
            Action::Dropped { ticket, reason } if ticket.0 == u64::from(payload) => Some(*reason),
            _ => None,
        });
        fates.collect::<Vec<_>>()
    };
    assert_eq!((drop_reasons(b'a'), drop_reasons(b'b')), (vec![DropReason::Unknown], vec![DropReason::Overwritten]));
}

/// The number of appends in flight is limited, and replication resumes when responses arrive.
#[test]
fn a_silent_peer_gets_no_more_than_the_window() {
    let limits = |c: Config| Config { inflight_messages_max: 4, uncommitted_bytes_max: 1 << 20, ..c };
    let mut group = Group::with(3, limits);
    group.lead(1);
    group.cut.insert((id(3), id(1)));
    for _ in 0..50 {
        group.propose(1, "x").unwrap();
        group.settle();
    }
    let peer = group.status(1).progress.get(id(3)).unwrap().clone();
    assert_eq!(peer.inflights.count(), 4);
    group.heal();
    group.advance(HEARTBEAT * 3);
    assert_eq!(group.status(3).last_index, group.status(1).last_index);
}

/// A leader without a quorum drops proposals at the limit instead of using more memory.
#[test]
fn an_overloaded_leader_drops_proposals() {
    let limits = |c: Config| Config { uncommitted_bytes_max: 10, check_quorum: false, ..c };
    let mut group = Group::with(3, limits);
    group.lead(1);
    group.isolate(1);
    for _ in 0..10 {
        group.propose(1, "x").unwrap();
    }
    assert_eq!(group.propose(1, "x"), Err(Ignored::Proposal(DropReason::Overloaded)));
    group.heal();
    group.advance(HEARTBEAT * 3);
    group.propose(1, "x").unwrap();
}

/// With a permanently dead follower, snapshots still bound the leader's memory over a million proposals.
#[test]
fn a_dead_follower_does_not_grow_the_memory_over_a_million_proposals() {
    let mut group = Group::led(3);
    group.isolate(3);
    group.advance(ELECTION * 3);
    for number in [1, 2] {
        group.node(number).remembers = false;
    }
    let (mut entries, mut bytes) = (0, 0);
    for round in 0..4_000u64 {
        let payloads = vec![Bytes::from_static(b"0123456789abcdef"); 250];
        group.step(1, Input::ProposeMany { ticket: Ticket(round), payloads }).unwrap();
        group.settle();
        group.lost.clear();
        if round % 10 == 0 {
            for number in [1, 2] {
                let applied = group.status(number).applied;
                let meta = group.node(number).raft.snapshot_meta(applied).unwrap();
                group.step(number, Input::SnapshotTaken { meta }).unwrap();
            }
        }
        let status = group.status(1);
        entries = entries.max(status.last_index + 1 - status.first_index);
        bytes = bytes.max(status.log_bytes);
        let dead = status.progress.get(id(3)).unwrap();
        assert!(dead.inflights.count() <= 256 && dead.inflights.bytes() <= 16 << 20);
        assert_eq!((status.proposals_pending, status.messages_held, status.records_pending), (0, 0, 0));
    }
    assert_eq!(group.status(2).commit, 1_000_002);
    assert!(entries <= 2_501 && bytes <= 2_501 * (16 + ENTRY_OVERHEAD_BYTES), "{entries} entries, {bytes} bytes");
}

/// On a link that reorders messages, retransmissions stay proportional to the missing entries. Found by the simulator
/// (seed 4001271, in which rejecting and resending a window of small appends multiplied the messages).
#[test]
fn rejections_on_a_reordering_link_do_not_multiply_messages() {
    let mut group = Group::with(2, |c| Config { append_bytes_max: 1, ..c });
    group.lead(1);
    group.isolate(2);
    for _ in 0..1000 {
        group.propose(1, "x").unwrap();
    }
    group.in_transit.clear();
    group.heal();
    group.step(1, Input::Unreachable { peer: id(2) }).unwrap();
    group.now = group.now + HEARTBEAT;
    group.step(1, Input::Timeout).unwrap();
    // Deliver the messages in a deterministic, scrambled order.
    let mut delivered = 0;
    while !group.in_transit.is_empty() {
        let at = (delivered * 7_919) % group.in_transit.len();
        let message = group.in_transit.remove(at).unwrap();
        let _ = group.deliver(message);
        delivered += 1;
        assert!(delivered < 60_000, "{:?}", group.status(1).progress.get(id(2)));
    }
    group.advance(ELECTION);
    assert_eq!(group.status(2).last_index, group.status(1).last_index);
}

/// A log that exceeds its size limit requests one snapshot, and then keeps no tail that would exceed the limit.
#[test]
fn a_log_that_outgrows_its_limit_asks_for_a_snapshot() {
    let mut group = Group::with(1, |c| Config { log_bytes_max: 1000, log_tail_entries: u64::MAX, ..c });
    group.node(1).snapshots_when_wanted = false;
    group.lead(1);
    for _ in 0..100 {
        group.propose(1, "0123456789abcdef").unwrap();
    }
    let recount = |group: &Group| {
        let log = group.nodes[&id(1)].raft.log();
        log.slice(log.first_index(), log.last_index(), u64::MAX).iter().map(Entry::size_bytes).sum::<u64>()
    };
    assert_eq!(group.status(1).log_bytes, recount(&group));
    let wanted = |group: &Group| {
        let events = &group.nodes[&id(1)].events;
        events.iter().filter(|action| matches!(action, Action::SnapshotWanted { .. })).count()
    };
    assert_eq!(wanted(&group), 1);
    let index = group.status(1).applied;
    let meta = group.node(1).raft.snapshot_meta(index).unwrap();
    group.step(1, Input::SnapshotTaken { meta }).unwrap();
    assert_eq!((group.status(1).log_bytes, group.status(1).first_index), (0, index + 1));
    for _ in 0..100 {
        group.propose(1, "0123456789abcdef").unwrap();
    }
    assert_eq!((wanted(&group), group.status(1).log_bytes), (2, recount(&group)));
}

/// Proposes entries of 16 bytes, each in a run of its own.
fn grow_log(group: &mut Group, entries: u64) {
    for node in group.nodes.values_mut() {
        (node.remembers, node.snapshots_when_wanted) = (false, false);
    }
    for _ in 0..entries {
        group.propose(1, "0123456789abcdef").unwrap();
        group.settle();
    }
}

fn take_snapshot(group: &mut Group) -> Index {
    let index = group.status(1).applied;
    let meta = group.node(1).raft.snapshot_meta(index).unwrap();
    group.step(1, Input::SnapshotTaken { meta }).unwrap();
    index
}

/// A long log is freed in steps while entries are appended. Its tail is kept unless that alone exceeds the limit, and it
/// requests no further snapshot meanwhile.
#[test]
fn a_long_log_is_compacted_in_steps() {
    const STEP: u64 = 4096;
    let size = 16 + ENTRY_OVERHEAD_BYTES;
    for (log_tail_entries, kept) in [(100, 100), (2 * STEP, 0), (u64::MAX, 0)] {
        let mut group =
            Group::with(1, |c| Config { log_bytes_max: 200 * size, log_tail_entries, in_memory: true, ..c });
        group.lead(1);
        grow_log(&mut group, 5 * STEP);
        group.node(1).remembers = true;
        group.node(1).events.clear();
        let mut first = group.status(1).first_index;
        let index = take_snapshot(&mut group);
        while group.node(1).raft.is_compacting() {
            let freed = group.status(1).first_index - first;
            assert!((1..=2 * STEP).contains(&freed), "{freed} entries in one step");
            first += freed;
            group.propose(1, "0123456789abcdef").unwrap();
            assert_eq!(group.nodes[&id(1)].raft.deadline(), Some(group.now));
            group.step(1, Input::Timeout).unwrap();
        }
        let Status { first_index, last_index, log_bytes, .. } = group.status(1);
        assert!(first_index - first <= 2 * STEP);
        assert_eq!((first_index, log_bytes), (index + 1 - kept, (last_index + 1 - first_index) * size));
        let events = &group.node(1).events;
        assert!(events.iter().any(|action| matches!(action, Action::Compacted { upto } if *upto == index - kept)));
        assert!(!events.iter().any(|action| matches!(action, Action::SnapshotWanted { .. })));
    }
}

/// The entries that a received snapshot replaces are freed in steps too.
#[test]
fn a_replaced_log_is_freed_in_steps() {
    let mut group = Group::with(3, |c| Config { log_tail_entries: 0, ..c });
    group.lead(1);
    grow_log(&mut group, 3 * 4096 + 100);
    group.isolate(3);
    grow_log(&mut group, 10);
    let index = take_snapshot(&mut group);
    group.advance(HEARTBEAT);
    group.heal();
    while group.status(3).first_index <= index {
        group.now = group.now + HEARTBEAT;
        group.step(1, Input::Timeout).unwrap();
        group.settle();
    }
    let steps = (0..10).position(|_| !group.node(3).raft.is_compacting() || group.step(3, Input::Timeout).is_err());
    assert_eq!(steps, Some(3));
}

/// The log's size is correct after a truncation.
#[test]
fn the_log_size_is_correct_after_a_truncation() {
    let mut group = Group::new(3);
    group.add(config(1), boot(3, 2, &[2, 2, 2, 2]));
    let message = group.message(2, 1, 3, append(2, 2, 1, &[3]));
    group.deliver(message).unwrap();
    assert_eq!((group.status(1).last_index, group.status(1).log_bytes), (3, 2 * ENTRY_OVERHEAD_BYTES));
}

/// While the disk is stalled, responses are held up to a limit, and further ones are dropped.
#[test]
fn a_stalled_disk_holds_no_more_than_the_limit() {
    let mut group = Group::with(3, |c| Config { held_messages_max: 10, ..c });
    group.node(1).auto_sync = false;
    for _ in 0..100 {
        let message = group.message(2, 1, 2, append(1, 1, 1, &[2]));
        group.deliver(message).unwrap();
    }
    assert_eq!((group.status(1).messages_held, group.in_transit.len()), (10, 0));
    group.sync(1);
    assert_eq!(group.in_transit.len(), 10);
}

/// In-memory nodes that apply immediately agree without any writes or reports. Only a snapshot, which replaces the
/// application's state, produces a record.
#[test]
fn in_memory_nodes_write_nothing_and_agree() {
    let settings = |c: Config| Config { in_memory: true, apply_at_once: true, ..c };
    let mut group = Group::with(3, settings);
    for number in 1..=3 {
        group.node(number).auto_apply = false;
    }
    group.lead(1);
    group.propose(1, "a").unwrap();
    group.settle();
    group.add(settings(config(4)), Boot::empty());
    group.node(4).auto_apply = false;
    group.change(1, ChangeKind::AddLearner, 4).unwrap();
    group.advance(HEARTBEAT * 5);
    group.propose(1, "b").unwrap();
    group.settle();
    for number in 1..=3 {
        let status = group.status(number);
        assert_eq!((group.payloads(number), status.applied, status.stable), (vec!["a".into(), "b".into()], 5, 5));
        assert_eq!((group.node(number).disk.boot.record, group.node(number).disk.queue.len()), (RecordId(0), 0));
    }
    assert_eq!((group.status(4).applied, group.status(4).snapshot), (5, 4));
    assert_eq!(group.node(4).disk.boot.record, RecordId(1), "the snapshot, and nothing else");
    group.isolate(1);
    group.advance(ELECTION * 10);
    assert_eq!(group.leaders().iter().filter(|leader| **leader != 1).count(), 1);
}

/// A single in-memory node commits a proposal in the same flush that accepts it. `Accepted` must still come first.
#[test]
fn accepted_is_reported_before_committed() {
    for (in_memory, apply_at_once) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut group = Group::with(1, |c| Config { in_memory, apply_at_once, ..c });
        group.node(1).auto_apply = !apply_at_once;
        group.lead(1);
        group.propose(1, "a").unwrap();
        group.settle();
        let summarize = |action: &Action| match action {
            Action::Accepted { first, .. } => Some(("accepted", *first)),
            Action::Committed { first, .. } => Some(("committed", *first)),
            _ => None,
        };
        let order: Vec<_> = group.node(1).events.iter().filter_map(summarize).collect();
        assert_eq!(order, [("accepted", 3), ("committed", 3)], "{in_memory} {apply_at_once}");
    }
}

/// Several inputs before one flush make one record.
#[test]
fn inputs_before_one_flush_share_one_record() {
    let mut group = Group::led(3);
    let now = group.now;
    let raft = &mut group.node(1).raft;
    for number in 0..10 {
        raft.step(now, Input::Propose { ticket: Ticket(number), payload: Bytes::from_static(b"x") }).unwrap();
    }
    let mut out = Vec::new();
    raft.flush(&mut out);
    let records: Vec<&Record> =
        out.iter().filter_map(|a| if let Action::Persist(r) = a { Some(r) } else { None }).collect();
    assert_eq!((records.len(), records[0].entries.len()), (1, 10));
}
