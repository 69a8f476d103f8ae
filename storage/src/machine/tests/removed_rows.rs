//! Counts the removed rows that the machine's scans pass in the real store. No count may grow with the work that was done before.

use super::cases::CHANNEL;
use super::{HISTORY, QUEUE, fails_with, keeping, messages, nack, wanted};
use crate::machine::{Command, Effect, Entry, Machine, Map};
use crate::mutants::Mutant;
use crate::partition::store::tests::TestStore;
use crate::protocol::*;

const ROUNDS: u64 = 2_000;
const ROUNDS_PER_CHECKPOINT: u64 = 500;
/// What one entry or read may pass: the rows since an index's head was last scanned, and a few ranges.
const SKIPPED_MAX: u64 = 600;

struct Node {
    machine: Machine,
    store: TestStore,
    time: u64,
    number: u64,
    bytes_max: u64,
}

impl Node {
    fn new() -> Self {
        let mut store = TestStore::new();
        let machine = Machine::open(&store.rows()).unwrap();
        Node { machine, store, time: 0, number: 0, bytes_max: u64::MAX }
    }

    #[track_caller]
    fn counted<T>(&mut self, work: impl FnOnce(&mut Machine, &mut dyn Map) -> T) -> T {
        let before = self.store.skipped();
        let result = work(&mut self.machine, &mut self.store.rows());
        let skipped = self.store.skipped() - before;
        assert!(skipped <= SKIPPED_MAX, "it has passed {skipped} removed rows");
        result
    }

    fn apply(&mut self, command: Option<Command>) -> Option<Effect> {
        let entry = Entry::Commands { time: self.time, bytes_max: self.bytes_max, commands: Vec::from_iter(command) };
        let mut effects = Vec::new();
        self.counted(|machine, map| machine.apply_with_effects(map, entry, &mut effects).unwrap());
        effects.pop()
    }

    fn write(&mut self, channel: ChannelKey, operation: Operation) -> Written {
        self.number += 1;
        let write = Write { number: self.number, confirmed: self.number - 1, channel, operation };
        match self.apply(Some(Command::Write { from: ShardAddr::default(), write })) {
            Some(Effect::Written { result, .. }) => result.unwrap(),
            other => panic!("{other:?}"),
        }
    }

    fn lease(&mut self) -> Lease {
        match self.apply(Some(Command::Lease {
            id: 1,
            channel: CHANNEL,
            limit: 1,
            lease_ms: None,
            acks: None,
            details: TakeDetails::default(),
        })) {
            Some(Effect::Leased { tasks, .. }) => tasks[0].lease,
            other => panic!("{other:?}"),
        }
    }

    /// Each round has its own time, so that its index rows are not next to those of the round before.
    fn repeat(&mut self, mut work: impl FnMut(&mut Node, u64)) {
        for round in 1..=ROUNDS {
            self.time += 1;
            work(self, round);
            if round.is_multiple_of(ROUNDS_PER_CHECKPOINT) {
                self.machine.flush(&mut self.store.rows()).unwrap();
                self.store.checkpoint(self.time);
            }
        }
        self.machine = self.counted(|_, map| Machine::open(map).unwrap());
    }
}

fn work_through_a_queue() {
    let mut node = Node::new();
    node.write(CHANNEL, Operation::Append(messages(QUEUE, 1, 1)));
    // It stays at the head of its index.
    let held = node.lease();
    node.repeat(|node, _| {
        node.write(CHANNEL, Operation::Append(messages(QUEUE, 1, 1)));
        let lease = node.lease();
        node.write(CHANNEL, nack(lease, None, true));
        node.write(CHANNEL, Operation::retry(Some(lease.task)));
        let lease = node.lease();
        node.write(CHANNEL, Operation::release(lease, 60_000));
        node.write(CHANNEL, Operation::Ack(lease, None));
    });
    for list in [TaskList::Ready, TaskList::Delayed, TaskList::Leased, TaskList::Dead] {
        let (tasks, _) = node.counted(|machine, map| machine.list_tasks(map, CHANNEL, (list, None), 10, 0).unwrap());
        assert_eq!(tasks.len(), usize::from(list == TaskList::Leased));
    }
    node.write(CHANNEL, Operation::Ack(held, None));
    node.write(CHANNEL, Operation::Delete);
    node.apply(None);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_queue_does_not_scan_its_finished_tasks() {
    work_through_a_queue();
}

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn the_test_of_queue_scans_catches_its_mutant() {
    assert!(fails_with(Mutant::NeverScansIndexHeads, work_through_a_queue));
}

#[test]
#[ignore = "long: scripts/test-long"]
fn records_do_not_scan_those_that_were_evicted_or_have_expired() {
    let mut node = Node::new();
    // The queues take turns, and their records expire at different times.
    let finish_task = |node: &mut Node, round: u64| {
        let (queue, keep_ms) = [(CHANNEL, 1_000), (ChannelKey(1), 3_000)][round as usize % 2];
        let Written::Appended(task) = node.write(queue, Operation::Append(messages(keeping(keep_ms), 1, 1))) else {
            panic!()
        };
        node.write(queue, Operation::Cancel(task));
        node.time += 20;
    };
    node.repeat(finish_task);
    assert_eq!(node.machine.task_record_totals().evicted, 0);
    node.bytes_max = 20_000;
    node.repeat(finish_task);
    assert!(node.machine.task_record_totals().evicted > ROUNDS);
    node.counted(|machine, map| machine.list_tasks(map, CHANNEL, (TaskList::Finished, None), 1_000, 0).unwrap());
}

fn fire_timers() {
    let mut node = Node::new();
    let settings = Settings { kind: Kind::History { ttl_ms: 1 }, ..HISTORY };
    node.repeat(|node, round| {
        node.time += 100;
        node.write(ChannelKey(round), Operation::Append(messages(settings, 1, 1)));
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn finding_the_next_timer_does_not_scan_those_that_have_fired() {
    fire_timers();
}

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn the_test_of_timer_scans_catches_its_mutant() {
    assert!(fails_with(Mutant::KeepsRemovedSpans, fire_timers));
}

#[test]
fn a_history_does_not_scan_its_trimmed_messages() {
    let mut node = Node::new();
    node.repeat(|node, _| {
        // Each is large enough to be deleted on its own.
        let message = Message { size: 1 << 20, frame: Blob("x".into()) };
        let append = Append { messages: [message].into(), ..messages(Settings { size: 2, ..HISTORY }, 0, 0) };
        node.write(CHANNEL, Operation::Append(append));
    });
    let page = node.counted(|machine, map| machine.page(map, CHANNEL, &wanted(Start::Oldest), 0).unwrap());
    assert_eq!(page.first, ROUNDS - 1);
    node.write(CHANNEL, Operation::Delete);
    node.apply(None);
}
