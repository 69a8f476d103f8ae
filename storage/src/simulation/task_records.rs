//! Records and results under the faults of [`random`], on nodes with different limits and with disks that fill up. Every finished
//! task has its record or is counted as lost, and all replicas agree on which. `machine::tests::task_records` checks each single step.

use std::collections::{BTreeMap, BTreeSet};

use super::backup_tests::back_up;
use super::client::{Client, Reply};
use super::disk::Trip;
use super::shard::Load;
use super::world::World;
use super::{is_long, random, seeds};
use crate::machine::tests::{keeping, messages};
use crate::protocol::*;

pub(super) const SEEDS: u64 = 2;
const QUEUE: ChannelKey = ChannelKey(0);

struct Run {
    world: World,
    client: Client,
    added: BTreeSet<Cursor>,
    held: Vec<Lease>,
    /// The result that each task has if one of its acks was in time.
    results: BTreeMap<Cursor, TaskResult>,
    cancelled: BTreeSet<Cursor>,
    records: Vec<TaskInfo>,
}

impl Run {
    fn new(seed: u64) -> Run {
        let (client, added, held, results, cancelled, records) = Default::default();
        let mut world = random::world(seed);
        world.clients.load = Load::Idle;
        Run { world, client, added, held, results, cancelled, records }
    }

    fn result(&mut self, lease: Lease) -> TaskResult {
        // Some exceed the smaller budgets.
        let digits = *self.world.rng.pick(&[1, 1, 50, 300, 1_500]);
        self.results.entry(lease.task).or_insert(TaskResult::Json(format!("{:digits$}", lease.task.offset))).clone()
    }

    fn act(&mut self) {
        match self.world.rng.below(10) {
            0..3 => self.client.write(QUEUE, Operation::Append(messages(keeping(86_400_000), 1, 8))),
            3 if let Some(task) = self.added.last() => self.client.write(QUEUE, Operation::Cancel(*task)),
            4..6 if let Some(lease) = self.held.pop() => {
                let result = self.result(lease);
                self.client.write(QUEUE, Operation::Ack(lease, Some(result)));
                self.client.write(QUEUE, Operation::Ack(lease, Some(TaskResult::Omitted)));
            }
            _ => {
                let acks = std::mem::take(&mut self.held);
                let results = acks.iter().map(|lease| Some(self.result(*lease))).collect();
                let (acks, details) = (Some(acks), TakeDetails { worker: Some("worker".to_owned()), results });
                self.client.query(|ticket| {
                    let (acks, details) = (acks.clone(), details.clone());
                    Request::Take { ticket, channel: QUEUE, limit: 2, lease_ms: None, waits: false, acks, details }
                });
            }
        }
    }

    fn exchange(&mut self) {
        for (reply, _) in self.client.exchange(&mut self.world, 200) {
            match reply {
                Reply::Written(_, Ok(Written::Appended(task))) => _ = self.added.insert(task),
                Reply::Written(Operation::Cancel(task), Ok(_)) => _ = self.cancelled.insert(task),
                // Permitted by docs/errors.md#error-codes: `no-task` for the cancel of a task that is gone.
                Reply::Written(Operation::Append(_), Err(Refusal::StorageFull))
                | Reply::Written(Operation::Cancel(_), Err(Refusal::NoTask))
                | Reply::Written(Operation::Ack(_, Some(_)), Ok(_)) => {}
                Reply::Written(operation, result) => panic!("{operation:?} has the result {result:?}"),
                Reply::Other(Response::Acked { acks, tasks, .. }) if acks.iter().all(Result::is_ok) => {
                    self.held.extend(tasks.iter().map(|(task, _)| task.lease));
                }
                Reply::Other(Response::Listed { tasks, next: None, .. }) => self.records = tasks,
                Reply::Other(other) => panic!("{other:?}"),
            }
        }
    }

    fn await_responses(&mut self) {
        let end = self.world.now + 60_000;
        while self.client.pending_writes() + self.client.pending_queries() > 0 {
            assert!(self.world.now < end, "a request has no response");
            self.exchange();
        }
    }

    fn list_records(&mut self) {
        let list = TaskList::Finished;
        self.client.query(|ticket| Request::ListTasks {
            ticket,
            channel: QUEUE,
            list,
            after: None,
            limit: 1_000,
            group: None,
        });
        self.await_responses();
    }

    /// Adds and cancels tasks, and returns the last one.
    fn finish(&mut self, count: usize, size: u32) -> Cursor {
        self.client.write(QUEUE, Operation::Append(messages(keeping(86_400_000), count, size)));
        self.await_responses();
        let last = *self.added.last().unwrap();
        for offset in last.offset + 1 - count as u64..=last.offset {
            self.client.write(QUEUE, Operation::Cancel(Cursor { offset, ..last }));
        }
        self.await_responses();
        last
    }

    fn check(&self, is_roomy: bool) {
        for record in &self.records {
            let expected = match self.cancelled.contains(&record.cursor) {
                true => (TaskStatus::Finished(Ending::Cancelled), None),
                false => (TaskStatus::Finished(Ending::Succeeded), Some(&self.results[&record.cursor])),
            };
            assert_eq!((record.status, record.execution.result.as_ref()), expected);
        }
        let finished = BTreeSet::from_iter(self.results.keys().chain(&self.cancelled)).len() as u64;
        for id in self.world.ids() {
            let TaskRecordTotals { count, bytes, evicted, skipped } =
                self.world.process(id).unwrap().partition.inspect().unwrap().task_records;
            assert_eq!((count, count + evicted + skipped), (self.records.len() as u64, finished));
            assert!(bytes <= task_record_budget((self.world.bytes_max)(3)));
            // Permitted by docs/spec/queues.md#space-for-records: records are evicted or skipped without room, and counted.
            assert!(!is_roomy || count == finished, "a record is lost although there was room");
        }
    }
}

pub(super) fn run(seed: u64) {
    let mut run = Run::new(seed);
    let has_small_limits = seed % 3 < 2;
    if has_small_limits {
        run.world.bytes_max = |node| 3_000 * (1 + node);
    }
    run.world.start_together([3, 1, 3, 3][seed as usize % 4]);
    for round in 0..4 {
        if round == seed % 5 {
            run.client.use_format(Request::UseFormat(6));
        }
        for _ in 0..20 {
            run.act();
            run.exchange();
        }
        random::repair_some(&mut run.world);
        random::disturb(&mut run.world);
    }
    random::calm(&mut run.world);
    run.await_responses();
    run.list_records();
    run.world.verify();
    run.check(!has_small_limits && run.world.count_log("fills up") == 0);
}

/// Lowers the limit far below the stored records, and switches to format 6 between faults.
pub(super) fn shrink(seed: u64) {
    let mut run = Run::new(seed);
    run.world.start_together([3, 1, 3, 3][seed as usize % 4]);
    run.finish(40, 1_000);
    run.world.bytes_max = |node| 3_000 * (1 + node);
    run.world.publish_views();
    for has_format_6 in [false, true] {
        if has_format_6 {
            run.client.use_format(Request::UseFormat(6));
        }
        random::disturb(&mut run.world);
        run.exchange();
        random::calm(&mut run.world);
        let task = run.finish(2, 300);
        run.list_records();
        assert!(run.records.len() > 20, "the old records have gone at once");
        assert_eq!(run.records[0].cursor == task, has_format_6, "whether the newest task has a record");
    }
    // A restart replays the entries from before and after the switch.
    let listed = run.records.clone();
    run.world.ids().into_iter().for_each(|id| run.world.crash(id, Trip::PowerLoss));
    random::calm(&mut run.world);
    run.list_records();
    assert_eq!(run.records, listed);
    run.world.verify();
}

#[test]
fn new_records_replace_old_ones_after_the_room_has_shrunk() {
    let fails = |seed: &u64| std::panic::catch_unwind(|| shrink(*seed)).is_err();
    let failed: Vec<u64> = seeds(if is_long() { 8 * SEEDS } else { SEEDS }).filter(fails).take(3).collect();
    assert_eq!(failed, [0; 0], "failed seeds");
}

/// Each part of a backup stands for the same number of bytes that were read.
#[test]
pub(super) fn a_backup_does_not_read_the_records() {
    let mut run = Run::new(1);
    run.world.sizes.backup_part = 4 << 10;
    run.world.start_together(1);
    run.finish(100, 1_000);
    run.list_records();
    assert!(!run.records.is_empty());
    assert_eq!(back_up(&mut run.world, 1, |_| ()).unwrap().len(), 1);
}

#[test]
fn records_and_results_hold_through_faults() {
    let fails = |seed: &u64| std::panic::catch_unwind(|| run(*seed)).is_err();
    let failed: Vec<u64> = seeds(if is_long() { 8 * SEEDS } else { SEEDS }).filter(fails).take(3).collect();
    assert_eq!(failed, [0; 0], "failed seeds");
}
