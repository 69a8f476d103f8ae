//! Records and results under the faults of [`random`], on nodes with different limits and with disks that fill up. Every finished
//! task has its record or is counted as lost, and all replicas agree on which. `machine::tests::task_records` checks each single step.

use std::collections::{BTreeMap, BTreeSet};

use super::client::{Client, Reply};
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
                self.client.write(QUEUE, Operation::AckWithResult(lease, result));
                self.client.write(QUEUE, Operation::AckWithResult(lease, TaskResult::Omitted));
            }
            _ => {
                let acks = std::mem::take(&mut self.held);
                let results = acks.iter().map(|lease| Some(self.result(*lease))).collect();
                let (acks, details) = (Some(acks), TakeDetails { worker: Some("worker".to_owned()), results });
                self.client.query(|ticket| {
                    let (acks, details) = (acks.clone(), details.clone());
                    Request::TakeWith { ticket, channel: QUEUE, limit: 2, lease_ms: None, waits: false, acks, details }
                });
            }
        }
    }

    fn exchange(&mut self) {
        for (reply, _) in self.client.exchange(&mut self.world, 200) {
            match reply {
                Reply::Written(_, Ok(Written::Appended(task))) => _ = self.added.insert(task),
                Reply::Written(Operation::Cancel(task), Ok(_)) => _ = self.cancelled.insert(task),
                Reply::Written(Operation::Append(_), Err(Refusal::StorageFull))
                | Reply::Written(Operation::Cancel(_), Err(Refusal::NoTask))
                | Reply::Written(Operation::AckWithResult(..), Ok(_)) => {}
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
            assert!(!is_roomy || count == finished, "a record is lost although there was room");
        }
    }
}

pub(super) fn run(seed: u64) {
    let (client, added, held, results, cancelled, records) = Default::default();
    let mut run = Run { world: random::world(seed), client, added, held, results, cancelled, records };
    let has_small_limits = seed % 3 < 2;
    if has_small_limits {
        run.world.bytes_max = |node| 3_000 * (1 + node);
    }
    run.world.clients.load = Load::Idle;
    run.world.start_together([3, 1, 3, 3][seed as usize % 4]);
    for _ in 0..4 {
        for _ in 0..20 {
            run.act();
            run.exchange();
        }
        random::repair_some(&mut run.world);
        random::disturb(&mut run.world);
    }
    random::calm(&mut run.world);
    run.await_responses();
    let list = TaskList::Finished;
    run.client.query(|ticket| Request::ListTasks { ticket, channel: QUEUE, list, after: None, limit: 1_000 });
    run.await_responses();
    run.world.verify();
    run.check(!has_small_limits && run.world.count_log("fills up") == 0);
}

#[test]
fn records_and_results_hold_through_faults() {
    let fails = |seed: &u64| std::panic::catch_unwind(|| run(*seed)).is_err();
    let failed: Vec<u64> = seeds(if is_long() { 8 * SEEDS } else { SEEDS }).filter(fails).take(3).collect();
    assert_eq!(failed, [0; 0], "failed seeds");
}
