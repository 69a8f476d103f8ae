//! The invariant of records, checked after every step of a random run: they never displace work, the oldest go first, every loss is
//! counted, and all replicas decide alike. `simulation::task_records` adds faults.

use std::collections::{BTreeMap, VecDeque};

use super::cases::Store;
use super::{fails_with, keeping, messages, nack_with_error, replace};
use crate::machine::sessions::Outcome;
use crate::machine::{Command, Effect};
use crate::mutants::Mutant;
use crate::protocol::*;
use crate::simulation::{Rng, seeds};

const SEEDS: u64 = 8;
const STEPS: u64 = 150;
const CLOCK_OFFSET: u64 = 1_000_000;
/// No record or append of a run is charged more.
const CHARGE_MAX: u64 = 700;

#[derive(Clone, Copy)]
struct Queue {
    key: ChannelKey,
    keep_ms: u32,
}

struct Record {
    queue: ChannelKey,
    time: u64,
    info: TaskInfo,
}

struct Run {
    rng: Rng,
    /// Two replicas, of which the second restarts, and a store that gets the same commands without `keep`.
    stores: [Store; 3],
    queues: [Queue; 2],
    /// A source of revisions, channel keys, names and results.
    serial: u32,
    /// The last lease of each task, and how it has started.
    attempts: BTreeMap<Cursor, (Lease, Execution)>,
    leases: Vec<(ChannelKey, Lease)>,
    tasks: Vec<(ChannelKey, Cursor)>,
    /// The records that must exist, oldest first.
    records: VecDeque<Record>,
    has_format_6: bool,
}

impl Run {
    fn totals(&self) -> TaskRecordTotals {
        self.stores[0].machine.task_record_totals()
    }

    fn task(&self, queue: Queue, task: Cursor) -> Option<TaskInfo> {
        let store = &self.stores[0];
        store.machine.task(&store.map, queue.key, task, store.time).unwrap()
    }

    fn write(&mut self, queue: Queue, operation: impl Fn(Settings) -> Operation) -> Outcome {
        let [first, second, plain] = &mut self.stores;
        let expected = plain.write_to(queue.key, operation(keeping(0)));
        for store in [first, second] {
            assert_eq!(store.write_to(queue.key, operation(keeping(queue.keep_ms))), expected, "records affect work");
            assert_eq!(store.machine.totals(), plain.machine.totals());
        }
        expected
    }

    /// Makes a write that may end `task`, and checks what that does to the records.
    fn change(&mut self, queue: Queue, task: Option<Cursor>, operation: impl Fn(Settings) -> Operation) -> Outcome {
        let Store { time, bytes_max, .. } = self.stores[0];
        let room = bytes_max.saturating_sub(self.stores[0].machine.totals().bytes);
        let (before, info) = (self.totals(), task.and_then(|task| self.task(queue, task)));
        let outcome = self.write(queue, &operation);
        let (after, budget, operation) = (self.totals(), task_record_budget(bytes_max), operation(keeping(0)));
        if (after.evicted, after.skipped) != (before.evicted, before.skipped) {
            assert!(before.bytes + CHARGE_MAX > budget.min(room), "a record is lost although there is room");
            let is_full = operation.append().is_some() && room < CHARGE_MAX;
            assert!(is_full || after.bytes + 4 * CHARGE_MAX >= before.bytes, "one write evicts far more than it needs");
        }
        if let (Operation::Append(append @ Append { options: None, .. }), true) =
            (&operation, before.bytes <= room && outcome.is_ok())
        {
            assert!(after.bytes + u64::from(append.messages[0].size) <= room, "records keep the room of a task");
        }
        if operation.append().is_some() && room == 0 {
            assert_eq!(after.count, 0, "records stay while work is refused");
        }
        self.records.drain(..(after.evicted - before.evicted) as usize);
        let ended = info.filter(|info| queue.keep_ms > 0 && self.task(queue, info.cursor).is_none());
        assert!(after.skipped - before.skipped <= u64::from(ended.is_some()));
        if self.has_format_6 && after.skipped > before.skipped {
            assert!(after.bytes.min(budget) < CHARGE_MAX, "a new record is skipped while old ones stay");
        }
        if let Some(info) = ended.filter(|_| after.skipped == before.skipped) {
            assert!(after.bytes <= budget.min(room).max(before.bytes), "a record is stored without room");
            assert!(self.has_format_6 || after.bytes <= room, "a replica of the previous release skips this record");
            self.records.push_back(Record {
                queue: queue.key,
                time,
                info: self.expected_record(info, operation, time),
            });
        }
        outcome
    }

    fn expected_record(&self, task: TaskInfo, operation: Operation, time: u64) -> TaskInfo {
        let attempt = self.attempts.get(&task.cursor).filter(|(lease, _)| {
            matches!(task.status, TaskStatus::Leased { .. }) && operation.lease().is_none_or(|acked| acked == *lease)
        });
        let (ending, result) = match operation {
            Operation::Ack(_, None) => (Ending::Succeeded, None),
            Operation::Ack(_, Some(result)) => (Ending::Succeeded, Some(result)),
            Operation::Append(_) => (Ending::Replaced, None),
            _ => (Ending::Cancelled, None),
        };
        let start = attempt.map(|(_, start)| start.clone()).unwrap_or_default();
        let execution = Execution { finished_at: Some(CLOCK_OFFSET + time), result, ..start };
        TaskInfo { status: TaskStatus::Finished(ending), execution, ..task }
    }

    fn add(&mut self, queue: Queue, replaces: bool) {
        let size = *self.rng.pick(&[1, 40, 400]);
        let is_in_group = |task: &Cursor| self.task(queue, *task).is_some_and(|task| task.group.is_some());
        let last = self.tasks.iter().rev().map(|(_, task)| *task).take_while(|_| replaces).find(is_in_group);
        let outcome = self.change(queue, last, |settings| {
            if !replaces {
                return Operation::Append(messages(settings, 1, size));
            }
            let groups = vec![GroupRun { group: Some("g".to_owned()), count: 1 }];
            replace(messages(settings, 1, 1), groups, 0, None)
        });
        if let Ok(Written::Appended(task)) = outcome {
            self.tasks.push((queue.key, task));
        }
    }

    fn lease(&mut self, queue: Queue) {
        let worker = Some(self.serial.to_string());
        let details = TakeDetails { worker: worker.clone(), results: Vec::new() };
        let command = Command::Lease { id: 1, channel: queue.key, acks: None, limit: 2, lease_ms: None, details };
        let [first, second, plain] = self.stores.each_mut().map(|store| store.apply(Some(command.clone())));
        assert!(first == plain && second == plain, "records affect leases");
        let Some(Effect::Leased { tasks, .. }) = first else { panic!() };
        let start = Execution { started_at: Some(CLOCK_OFFSET + self.stores[0].time), worker, ..Execution::default() };
        for Task { lease, .. } in tasks {
            self.leases.push((queue.key, lease));
            self.attempts.insert(lease.task, (lease, start.clone()));
        }
    }

    /// Uses a recent lease or task, which may have ended already.
    fn settle(&mut self, queue: Queue) {
        let age = self.rng.below(3) as usize;
        let Some(&(_, lease)) = self.leases.iter().filter(|(key, _)| *key == queue.key).nth_back(age) else { return };
        let operation = match self.rng.below(12) {
            0..4 => Operation::Ack(lease, Some(TaskResult::Json(self.serial.to_string()))),
            4 => Operation::Ack(lease, Some(TaskResult::Omitted)),
            5 => Operation::Ack(lease, None),
            6 => Operation::Extend { lease, lease_ms: None },
            7 => nack_with_error(lease, None, age == 0, String::new()),
            8 => Operation::Discard(Some(lease.task)),
            _ => Operation::Cancel(self.rng.pick(&self.tasks).1),
        };
        let task = if let Operation::Cancel(task) = operation { task } else { lease.task };
        _ = self.change(queue, Some(task), |_| operation.clone());
    }

    fn wait(&mut self, millis: u64) {
        for store in &mut self.stores {
            store.time += millis;
            store.settle();
        }
        let Store { machine, map, time: now, .. } = &self.stores[0];
        self.records.retain(|Record { queue, time, info }| {
            let keep_ms = self.queues.iter().find(|known| known.key == *queue).map_or(0, |queue| queue.keep_ms.into());
            let exists = || machine.task_or_record(map, *queue, info.cursor, *now).unwrap().is_some();
            keep_ms > 0 && (now - time <= keep_ms || now - time < keep_ms + 1_000 && exists())
        });
    }

    fn step(&mut self) {
        self.serial += 1;
        let (index, revision) = (self.rng.below(2) as usize, self.serial);
        let queue = self.queues[index];
        match self.rng.below(200) {
            roll @ 0..60 => self.add(queue, roll < 20),
            60..90 => self.lease(queue),
            90..174 => self.settle(queue),
            174..186 => {
                let millis = self.rng.below(1_500);
                self.wait(millis);
            }
            186..192 => self.stores[1].reopen(),
            192..197 => {
                let bytes_max =
                    self.stores[0].machine.totals().bytes + *self.rng.pick(&[0, 800, 4_000, 12_000, 1 << 30]);
                self.stores.iter_mut().for_each(|store| store.bytes_max = bytes_max);
            }
            197..199 => {
                self.queues[index].keep_ms = *self.rng.pick(&[0, 1_000, 60_000]);
                self.write(self.queues[index], |settings| Operation::Configure { revision, settings }).unwrap();
                self.wait(0);
            }
            _ => {
                self.write(queue, |_| Operation::Delete).unwrap();
                self.queues[index].key = ChannelKey(revision.into());
                self.wait(0);
            }
        }
    }

    fn switch_to_format_6(&mut self) {
        self.has_format_6 = true;
        for store in &mut self.stores {
            store.apply(Some(Command::UseFormat(6)));
            store.apply(Some(Command::SetClockOffset(CLOCK_OFFSET)));
        }
    }

    fn check_lists(&self) {
        let Store { machine, map, time, .. } = &self.stores[0];
        for queue in self.queues {
            let page = |after| machine.list_tasks(map, queue.key, (TaskList::Finished, after), 3, *time).unwrap();
            let pages = std::iter::successors(Some(page(None)), |(_, next)| next.map(|next| page(Some(next))));
            let expected = self.records.iter().rev().filter(|record| record.queue == queue.key);
            assert_eq!(
                Vec::from_iter(pages.flat_map(|(records, _)| records)),
                Vec::from_iter(expected.map(|record| record.info.clone()))
            );
        }
    }
}

fn run(seed: u64) {
    let mut rng = Rng::new(seed);
    let bytes_max = *rng.pick(&[3_000, 8_000, 1 << 30]);
    let stores = [(); 3].map(|()| {
        let mut store = Store::new();
        store.bytes_max = bytes_max;
        store.apply(Some(Command::SetLeaseKey(LeaseKey([7; 32]))));
        store.apply(Some(Command::SetClockOffset(CLOCK_OFFSET)));
        store
    });
    let queues = [(0, 2_000), (1, 60_000)].map(|(key, keep_ms)| Queue { key: ChannelKey(key), keep_ms });
    let (attempts, leases, tasks, records) = Default::default();
    let mut run = Run { rng, stores, queues, serial: 1, attempts, leases, tasks, records, has_format_6: false };
    for step in 0..STEPS {
        // A third of the runs never switch.
        if step == seed % 3 * STEPS / 2 {
            run.switch_to_format_6();
        }
        let before = run.totals();
        run.step();
        assert_eq!(run.totals().count, run.records.len() as u64);
        if run.totals() != before {
            run.check_lists();
        }
    }
    run.check_lists();
    let [backup, ..] = run.stores.each_mut().map(Store::backup);
    assert!(run.stores[0].map.rows == run.stores[1].map.rows, "the replicas have different rows");
    assert!(backup.keys().all(|key| key[0] < 15), "a backup has records");
    run.wait(61_000);
    assert_eq!((run.totals().count, run.totals().bytes), (0, 0));
    assert!(run.stores[0].map.rows.keys().all(|key| key[0] < 16), "rows of records remain");
}

#[test]
fn records_never_displace_work_and_every_loss_is_counted() {
    let failed = seeds(SEEDS).find(|seed| std::panic::catch_unwind(|| run(*seed)).is_err());
    assert_eq!(failed, None, "a failed seed");
}

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn every_mutant_of_records_is_caught() {
    use Mutant::*;
    for mutant in [
        ChargesRecords,
        RecordsIgnoreBudget,
        RecordsIgnoreRoom,
        RecordsNeverYield,
        EvictsNewestRecords,
        LowerLimitEvictsAll,
        HidesSkippedRecords,
        ForgetsRecordTotals,
        ExpiresRecordsEarly,
        ForgetsRecordTimer,
        KeepsRecordsOfDeletedQueues,
        ExportsTaskRecords,
        CreditsLateAckToNewWorker,
        ExtensionForgetsWorker,
        SkipsRecordsAfterShrink,
        UsesFormat6Early,
        LeavesFormat6,
    ] {
        let seed = (0..500).find(|seed| fails_with(mutant, || run(*seed)));
        // The same seed must pass without it.
        run(seed.unwrap_or_else(|| panic!("{mutant:?} survives")));
    }
}
