//! Tests of the leader's service, in which the test takes the place of Raft.

use bytes::Bytes;

use super::Leader;
use super::log_time::{DEADLINE_GAP_MS, HEARTBEAT_MS};
use super::responses::WINDOW;
use crate::machine::Machine;
use crate::machine::tests::{HISTORY, QUEUE, Rows, fails_with, messages, wanted};
use crate::mutants::Mutant;
use crate::protocol::*;

const CHANNEL: ChannelKey = ChannelKey(1);
/// The shard that writes, and two others.
const WRITER: ShardAddr = ShardAddr { session: 1, shard: 0 };
const A: ShardAddr = ShardAddr { session: 2, shard: 0 };
const B: ShardAddr = ShardAddr { session: 3, shard: 1 };

struct Node {
    leader: Leader,
    machine: Machine,
    rows: Rows,
    now: u64,
    number: u64,
    /// How many entries have been applied.
    entries: usize,
}

impl Node {
    fn new() -> Self {
        let machine = Machine::open(&Rows::new()).unwrap();
        Node {
            leader: Leader::new(500, &machine, u64::MAX),
            machine,
            rows: Rows::new(),
            now: 500,
            number: 0,
            entries: 0,
        }
    }

    fn append(&mut self, append: Append) {
        self.write(Operation::Append(append));
    }

    fn configure(&mut self, settings: Settings) {
        self.write(Operation::Configure { revision: self.number as u32 + 1, settings });
    }

    /// The offset of the oldest message that a reader gets.
    fn first(&self) -> u64 {
        self.machine.page(&self.rows, CHANNEL, &wanted(Start::Now), 0).unwrap().first
    }

    fn write(&mut self, operation: Operation) {
        self.number += 1;
        let write = Write { number: self.number, confirmed: 0, channel: CHANNEL, operation };
        self.leader.on_request(WRITER, Request::Write(write));
    }

    fn read(&mut self, shard: ShardAddr, ticket: u64, start: Start) {
        let wanted = Wanted { limit: PAGE_MESSAGES, ..wanted(start) };
        self.leader.on_request(shard, Request::Read { ticket, channel: CHANNEL, wanted });
    }

    fn take(&mut self, shard: ShardAddr, ticket: u64, limit: u32, waits: bool) {
        self.leader.on_request(shard, samples::take(ticket, CHANNEL, limit, waits));
    }

    fn take_as(&mut self, worker: &str, shard: ShardAddr, ticket: u64, limit: u32, waits: bool) {
        let details = TakeDetails { worker: Some(worker.to_owned()), results: Vec::new() };
        let take = Request::Take { ticket, channel: CHANNEL, limit, lease_ms: None, waits, acks: None, details };
        self.leader.on_request(shard, take);
    }

    fn poll(&mut self) {
        self.leader.poll(self.now, &mut self.machine, &mut self.rows).unwrap();
    }

    fn propose(&mut self) -> Vec<Bytes> {
        self.poll();
        std::iter::from_fn(|| self.leader.proposal(self.now).inspect(|_| self.leader.on_proposed())).collect()
    }

    fn apply(&mut self, entries: &[Bytes]) {
        self.entries += entries.len();
        for entry in entries {
            self.leader.apply(&mut self.machine, &mut self.rows, entry).unwrap();
        }
    }

    /// Commits and confirms everything, and polls only when the leader asks for it.
    fn settle(&mut self) -> Vec<(ShardAddr, Response)> {
        for _ in 0..100 {
            let entries = self.propose();
            self.apply(&entries);
            if let Some(round) = self.leader.read_request() {
                self.leader.on_read_index(round);
            }
            if self.leader.deadline().is_none_or(|deadline| deadline > self.now) {
                return self.leader.take_responses();
            }
        }
        panic!("the leader spins");
    }

    /// Settles, and describes the responses to shards other than the writer.
    fn responses(&mut self) -> Vec<String> {
        let describe = |(shard, response): (ShardAddr, Response)| {
            let shard = if shard == A { "A" } else { "B" };
            match response {
                Response::Tasks { ticket, tasks } => {
                    format!("{shard}{ticket} {:?}", tasks.iter().map(|task| task.lease.task.offset).collect::<Vec<_>>())
                }
                Response::Page { ticket, .. } => format!("{shard}{ticket} page"),
                Response::Live { before, .. } => format!("{shard} live {}", before.offset),
                Response::Behind { .. } => format!("{shard} behind"),
                Response::FollowsAll { ticket } => format!("{shard}{ticket} follows all"),
                Response::Appended { before, .. } => format!("{shard} appended {}", before.offset),
                Response::BehindAll => format!("{shard} behind all"),
                other => panic!("{other:?}"),
            }
        };
        self.settle().into_iter().filter(|(shard, _)| *shard != WRITER).map(describe).collect()
    }
}

const NONE: [&str; 0] = [];

#[test]
fn writes_share_entries_and_keep_their_order_when_raft_refuses() {
    let mut node = Node::new();
    for _ in 0..3 {
        node.append(messages(HISTORY, 1, 100 << 10));
    }
    let refused = node.leader.proposal(node.now).unwrap();
    node.append(messages(HISTORY, 1, 300 << 10));
    assert_eq!(node.leader.deadline(), None);
    let entries = node.propose();
    assert_eq!((entries.len(), &entries[0], node.leader.take_responses()), (3, &refused, Vec::new()));
    node.apply(&entries);
    let end = |offset| Cursor { offset, ..node.machine.describe(&node.rows, CHANNEL).unwrap().end };
    let written = |number| (WRITER, Response::Written { number, result: Ok(Written::Appended(end(number))) });
    assert_eq!(node.leader.take_responses(), [1, 2, 3, 4].map(written));
}

#[test]
fn the_leaders_limits_travel_in_the_entry() {
    for bytes_max in [0, 100] {
        let mut node = Node::new();
        node.leader.set_bytes_max(bytes_max);
        node.append(messages(HISTORY, 1, 1));
        let entries = node.propose();
        node.leader.set_bytes_max(u64::MAX);
        node.apply(&entries);
        assert_eq!(node.settle(), [(WRITER, Response::Written { number: 1, result: Err(Refusal::StorageFull) })]);
    }
}

#[test]
fn reads_wait_for_a_round_that_started_after_them() {
    let mut node = Node::new();
    let served = |node: &mut Node| {
        node.poll();
        node.leader.take_responses().len()
    };
    node.read(A, 1, Start::Now);
    node.leader.on_request(B, Request::Describe { ticket: 1, channel: CHANNEL });
    node.leader.on_request(B, Request::ListOffsets { ticket: 2, channel: CHANNEL });
    let first = node.leader.read_request().unwrap();
    node.leader.on_request(A, Request::FindUnreported { ticket: 2, after: None });
    assert_eq!((served(&mut node), node.leader.read_request(), node.leader.deadline()), (0, None, None));
    node.leader.on_read_index(first);
    assert_eq!(served(&mut node), 3);
    let failed = node.leader.read_request().unwrap();
    node.leader.on_read_failed(failed);
    let last = node.leader.read_request().unwrap();
    node.leader.on_read_index(failed);
    assert_eq!(served(&mut node), 0);
    node.leader.on_read_index(last);
    assert_eq!((served(&mut node), node.leader.read_request()), (1, None));
}

#[test]
fn live_messages_precede_the_result_and_stop_after_unfollow() {
    let mut node = Node::new();
    node.read(WRITER, 1, Start::Now);
    let [(_, Response::Page { page, .. })] = &node.settle()[..] else { panic!() };
    node.append(messages(HISTORY, 2, 2));
    let batch = Batch { publisher: Publisher { shard: WRITER, serial: 7 }, time: 9, frames: Blob("xxxx".into()) };
    let live = Response::Live { channel: CHANNEL, before: page.end, batch };
    assert!(matches!(&node.settle()[..], [(_, first), (_, Response::Written { .. })] if *first == live));

    node.read(A, 1, Start::Now);
    node.leader.on_request(A, Request::Unfollow { ticket: 1, channel: CHANNEL });
    node.read(B, 5, Start::Now);
    node.leader.on_request(B, Request::Unfollow { ticket: 4, channel: CHANNEL });
    assert_eq!(node.responses(), ["A1 page", "B5 page"]);
    node.append(messages(HISTORY, 1, 2));
    assert_eq!(node.responses(), ["B live 2"]);
}

#[test]
fn a_slow_shard_falls_behind_and_its_reads_wait_for_credit() {
    let mut node = Node::new();
    for shard in [A, B] {
        node.read(shard, 1, Start::Now);
    }
    node.settle();
    for offset in 0..6 {
        node.append(messages(HISTORY, 1, 1 << 20));
        let expected = match offset {
            0..4 => vec![format!("A live {offset}"), format!("B live {offset}")],
            4 => vec!["B live 4".into(), "A behind".into()],
            _ => vec!["B live 5".into()],
        };
        assert_eq!(node.responses(), expected);
        node.leader.on_request(B, Request::Credit { bytes: 1 << 20 });
    }
    for ticket in 2..5 {
        node.read(A, ticket, Start::Oldest);
    }
    node.read(B, 2, Start::Oldest);
    assert_eq!(node.responses(), ["B2 page"]);
    node.leader.on_request(A, Request::Credit { bytes: WINDOW });
    assert_eq!(node.responses(), ["A2 page", "A3 page"]);
}

#[test]
fn a_shard_follows_all_histories_until_it_stops_or_falls_behind() {
    let mut node = Node::new();
    for shard in [A, B] {
        node.leader.on_request(shard, Request::FollowAll { ticket: 1 });
    }
    node.append(messages(HISTORY, 1, 1 << 20));
    assert_eq!(node.responses(), ["A1 follows all", "B1 follows all", "A appended 0", "B appended 0"]);
    node.leader.on_request(B, Request::UnfollowAll);
    for _ in 0..5 {
        node.append(messages(HISTORY, 1, 1 << 20));
    }
    assert_eq!(node.responses(), ["A appended 1", "A appended 2", "A appended 3", "A behind all"]);
}

#[test]
fn many_reads_are_served_over_several_polls() {
    let mut node = Node::new();
    for ticket in 0..200 {
        node.read(A, ticket, Start::Now);
    }
    let round = node.leader.read_request().unwrap();
    node.leader.on_read_index(round);
    node.poll();
    assert_eq!((node.leader.take_responses().len(), node.settle().len()), (64, 136));
}

#[test]
fn waiting_takes_cost_no_entry_and_are_served_in_order_with_the_append() {
    let mut node = Node::new();
    for (shard, ticket, limit) in [(B, 1, 2), (A, 1, 1), (B, 2, 5), (A, 2, 1)] {
        node.take(shard, ticket, limit, true);
    }
    assert_eq!((node.responses(), node.entries, node.leader.deadline()), (Vec::new(), 0, None));
    node.append(messages(QUEUE, 4, 1));
    assert_eq!(node.responses(), ["B1 [1, 2]", "A1 [3]", "B2 [4]"]);
    assert_eq!(node.entries, 1);
    node.leader.on_request(A, Request::CancelTake { ticket: 2, channel: CHANNEL });
    node.leader.on_request(A, Request::CancelTake { ticket: 1, channel: CHANNEL });
    assert_eq!(node.responses(), ["A2 []"]);
}

#[test]
fn a_take_whose_lease_finds_nothing_keeps_its_place_unless_it_was_cancelled() {
    let mut node = Node::new();
    for ticket in 1..=3 {
        node.take(A, ticket, 1, true);
    }
    node.append(messages(Settings { size: 1, ..QUEUE }, 2, 1));
    let entries = node.propose();
    node.leader.on_request(A, Request::CancelTake { ticket: 2, channel: CHANNEL });
    assert_eq!(node.leader.take_responses(), []);
    node.apply(&entries);
    assert_eq!(node.responses(), ["A2 []"]);
    node.append(messages(QUEUE, 1, 1));
    assert_eq!(node.responses(), ["A1 [1]"]);
}

#[test]
fn a_take_for_no_tasks_cancels_only_the_waiting_takes_of_its_worker() {
    let mut node = Node::new();
    node.take_as("stopping", A, 1, 1, true);
    node.take_as("other", A, 2, 1, true);
    node.take(A, 3, 1, true);
    assert_eq!(node.responses(), NONE);
    node.take_as("stopping", B, 1, 0, false);
    let mut responses = node.responses();
    responses.sort();
    assert_eq!(responses, ["A1 []", "B1 []"]);
    node.append(messages(QUEUE, 3, 1));
    assert_eq!(node.responses(), ["A2 [1]", "A3 [2]"]);
    // Its empty response would claim that no task is ready.
    node.take_as("stopping", A, 4, 1, false);
    node.take_as("stopping", B, 2, 0, false);
    assert_eq!(node.responses(), ["B2 []", "A4 [3]"]);
}

#[test]
fn a_stopping_worker_still_gets_the_tasks_whose_lease_is_proposed() {
    let mut node = Node::new();
    node.take_as("stopping", A, 1, 1, true);
    node.append(messages(QUEUE, 1, 1));
    let entries = node.propose();
    node.take_as("stopping", B, 1, 0, false);
    assert_eq!(node.leader.take_responses(), [(B, Response::Tasks { ticket: 1, tasks: Vec::new() })]);
    node.apply(&entries);
    assert_eq!(node.responses(), ["A1 [1]"]);
}

#[test]
fn a_take_that_does_not_wait_is_empty_only_if_no_task_is_ready() {
    let mut node = Node::new();
    node.take(A, 1, 1, false);
    assert_eq!((node.responses(), node.entries), (vec!["A1 []".into()], 0));
    node.append(messages(QUEUE, 2, 200 << 10));
    node.append(Append { delay_ms: 100, ..messages(QUEUE, 1, 1) });
    node.settle();
    // The first take claims both tasks, but only one fits.
    for (ticket, limit) in [(2, 0), (3, 2), (4, 2), (5, 2)] {
        node.take(A, ticket, limit, false);
    }
    let round = node.leader.read_request().unwrap();
    node.leader.on_read_index(round);
    assert_eq!(node.responses(), ["A2 []", "A3 [1]", "A4 [2]", "A5 []"]);
    node.now += 101;
    node.take(A, 6, 1, false);
    let round = node.leader.read_request().unwrap();
    node.leader.on_read_index(round);
    assert_eq!(node.responses(), ["A6 [3]"]);
}

#[test]
fn takes_of_a_shard_without_room_wait_and_let_others_pass() {
    let mut node = Node::new();
    for ticket in 1..=4 {
        node.take(A, ticket, 1, true);
    }
    node.take(B, 1, 1, true);
    node.append(messages(QUEUE, 5, 1 << 20));
    assert_eq!(node.responses(), ["A1 [1]", "A2 [2]", "B1 [3]"]);
    node.leader.on_request(A, Request::Credit { bytes: WINDOW });
    assert_eq!(node.responses(), ["A3 [4]", "A4 [5]"]);
}

#[test]
fn time_entries_come_at_deadlines_and_every_ten_seconds_until_then() {
    let mut node = Node::new();
    node.take(A, 1, 1, true);
    for delay_ms in [25_000, 25_001] {
        node.append(Append { delay_ms, ..messages(QUEUE, 1, 1) });
    }
    node.settle();
    let mut pauses = Vec::new();
    while node.machine.totals().tasks.delayed > 0 {
        let deadline = node.leader.deadline().unwrap();
        pauses.push(deadline - std::mem::replace(&mut node.now, deadline));
        let entries = node.propose();
        assert_eq!((entries.len(), node.propose().len(), node.leader.deadline()), (1, 0, None));
        node.apply(&entries);
        assert_eq!(node.responses().len(), usize::from(pauses.len() == 3));
    }
    assert_eq!(pauses, [HEARTBEAT_MS, HEARTBEAT_MS, 5_001, DEADLINE_GAP_MS]);
}

#[test]
fn unfinished_work_continues_at_once() {
    let mut node = Node::new();
    node.append(Append { delay_ms: 100, ..messages(QUEUE, 3_000, 1) });
    node.settle();
    node.now += 101;
    node.settle();
    assert_eq!((node.machine.totals().tasks.ready, node.entries, node.leader.deadline()), (3_000, 4, None));
}

#[test]
fn time_without_a_leader_does_not_count() {
    let mut node = Node::new();
    node.now += 7_000;
    node.append(Append { delay_ms: 5_000, ..messages(QUEUE, 1, 1) });
    node.settle();
    node.now = 1 << 35;
    node.leader = Leader::new(node.now, &node.machine, u64::MAX);
    node.take(A, 1, 1, true);
    node.now += 5_000;
    assert_eq!(node.responses(), NONE);
    node.now += 1;
    assert_eq!(node.responses(), ["A1 [1]"]);
}

#[test]
fn the_shards_of_an_ended_session_get_nothing() {
    let mut node = Node::new();
    node.leader.set_sessions(&[WRITER.session, A.session]);
    for shard in [A, B] {
        node.take(shard, 1, 1, true);
    }
    node.read(A, 2, Start::Now);
    node.leader.set_sessions(&[]);
    node.take(A, 3, 1, true);
    node.append(messages(QUEUE, 3, 1));
    assert!(matches!(&node.settle()[..], [(B, Response::Tasks { ticket: 1, .. })]));
    assert_eq!(node.machine.totals().tasks, QueueCounts { ready: 2, leased: 1, ..QueueCounts::default() });
}

#[test]
fn a_node_gets_no_task_while_its_link_is_closed_and_keeps_its_leases_and_its_turn() {
    let mut node = Node::new();
    for (shard, ticket) in [(A, 1), (A, 2), (B, 1)] {
        node.take(shard, ticket, 1, true);
    }
    node.append(messages(QUEUE, 1, 1));
    assert_eq!(node.responses(), ["A1 [1]"]);
    node.take(A, 3, 1, false);
    node.leader.on_link(A.session, false);
    node.append(messages(QUEUE, 2, 1));
    assert_eq!(node.responses(), ["B1 [2]"]);
    assert_eq!(node.machine.totals().tasks, QueueCounts { ready: 1, leased: 2, ..QueueCounts::default() });
    node.leader.on_link(A.session, true);
    let responses = node.responses();
    assert!(responses.contains(&"A2 [3]".to_owned()), "{responses:?}");
}

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn the_mutants_of_closed_links_fail() {
    for mutant in [Mutant::LeasesOverClosedLinks, Mutant::SleepsAfterReconnect] {
        assert!(fails_with(mutant, a_node_gets_no_task_while_its_link_is_closed_and_keeps_its_leases_and_its_turn));
    }
}

#[test]
fn a_queue_that_exceeds_its_limit_ends_the_leadership() {
    let mut writes = Node::new();
    let mut reads = Node::new();
    let append = messages(HISTORY, 1, 1 << 20);
    // One is admitted, and the others wait.
    for _ in 0..1 + 255 {
        writes.append(append.clone());
    }
    for ticket in 0..1 << 18 {
        reads.read(A, ticket, Start::Now);
    }
    for mut node in [writes, reads] {
        assert!(!node.leader.is_overloaded());
        node.append(append.clone());
        for ticket in 0..2 {
            node.read(A, ticket, Start::Now);
        }
        assert!(node.leader.is_overloaded());
    }
}

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn these_tests_catch_mutants() {
    assert!(fails_with(Mutant::ReadsWithoutIndex, reads_wait_for_a_round_that_started_after_them));
    assert!(fails_with(Mutant::StampsOwnClock, time_without_a_leader_does_not_count));
}

#[test]
fn no_entry_is_encoded_while_16_mib_are_unapplied() {
    let mut node = Node::new();
    // Large writes would wait for admission.
    for _ in 0..3_000 {
        node.append(messages(HISTORY, 1, 7 << 10));
    }
    let entries = node.propose();
    // The limit also counts each command's size in memory, which varies between builds.
    assert!((14 << 20..=16 << 20).contains(&entries.iter().map(Bytes::len).sum::<usize>()));
    assert_eq!(node.propose().len(), 0);
    node.apply(&entries[..1]);
    assert_eq!(node.propose().len(), 1);
}

/// Limits that each keep 3 messages of 10 bytes, if the others are 100 ms old.
const LOW_LIMITS: [Settings; 3] = [
    Settings { size: 3, ..HISTORY },
    Settings { bytes: 30, ..HISTORY },
    Settings { kind: Kind::History { ttl_ms: 99 }, ..HISTORY },
];

#[test]
#[ignore = "long: scripts/test-long"]
fn a_limit_that_is_lowered_and_raised_at_once_brings_no_message_back() {
    // The deletion takes more than one round.
    const COUNT: u64 = 20_000;
    for low in LOW_LIMITS {
        let mut node = Node::new();
        node.leader.on_request(WRITER, Request::UseFormat(6));
        node.append(messages(HISTORY, COUNT as usize, 10));
        node.settle();
        node.now += 100;
        node.append(messages(HISTORY, 3, 10));
        node.configure(low);
        node.configure(HISTORY);
        node.append(messages(HISTORY, 5, 10));
        assert_eq!(node.settle().len(), 4, "each write has one result");
        assert_eq!(node.first(), COUNT + 1, "{low:?}");
    }
}

/// Lowers and raises the limits of a long history, and restarts before its rows are deleted.
fn raise_in_format_5(low: Settings) {
    const COUNT: u64 = 20_000;
    let mut node = Node::new();
    node.leader.on_request(WRITER, Request::UseFormat(5));
    node.append(messages(HISTORY, COUNT as usize, 10));
    node.settle();
    node.now += 100;
    node.append(messages(HISTORY, 3, 10));
    node.configure(low);
    node.configure(HISTORY);
    node.append(messages(HISTORY, 5, 10));
    let entries = node.propose();
    node.apply(&entries);
    assert_eq!(node.leader.take_responses().len(), 4, "no write waits for the deletion");

    node.machine.flush(&mut node.rows).unwrap();
    node.machine = Machine::open(&node.rows).unwrap();
    assert!(node.machine.size(&node.rows, CHANNEL).unwrap().messages > COUNT / 2, "the rows are gone already");
    assert_eq!(node.first(), COUNT + 1, "{low:?}");

    let rows = node.rows.iter().map(|(key, value)| (Blob(key.clone().into()), Blob(value.clone().into())));
    let backup = crate::machine::Export::default().convert(rows.collect()).unwrap();
    let restored: Rows = backup.into_iter().map(|(key, value)| (key.0.to_vec(), value.0.to_vec())).collect();
    let machine = Machine::open(&restored).unwrap();
    assert_eq!(machine.page(&restored, CHANNEL, &wanted(Start::Now), 0).unwrap().first, COUNT + 1);

    node.settle();
    assert_eq!((node.first(), node.machine.size(&node.rows, CHANNEL).unwrap().messages), (COUNT + 1, 8));
}

#[test]
#[ignore = "long: scripts/test-long"]
fn in_format_5_a_raised_limit_delays_no_write() {
    LOW_LIMITS.into_iter().for_each(raise_in_format_5);
}

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn the_test_of_raised_limits_catches_its_mutant() {
    assert!(fails_with(Mutant::ForgetsRemovedMessages, || raise_in_format_5(LOW_LIMITS[0])));
}

#[test]
fn a_raised_limit_does_not_show_the_rows_that_wait_for_their_deletion() {
    for (low, is_in_flight) in LOW_LIMITS.into_iter().flat_map(|low| [(low, false), (low, true)]) {
        let mut node = Node::new();
        node.leader.on_request(WRITER, Request::UseFormat(6));
        node.append(messages(low, 3, 10));
        node.settle();
        node.now += 100;
        node.append(messages(low, 3, 10));
        let mut entries = if is_in_flight { node.propose() } else { Vec::new() };
        node.configure(HISTORY);
        entries.extend(node.propose());
        node.apply(&entries);
        node.settle();
        assert_eq!(node.first(), 4, "{low:?}");
    }
}
