//! What format 6 changes, at sizes that cross the limits of an eviction and of a page. `task_records` checks random runs.

use super::cases::{CHANNEL, Store};
use super::{in_groups, keeping, messages, nack, replace};
use crate::machine::update::STEP_ROWS;
use crate::machine::{Command, Selection};
use crate::protocol::*;

const DAY_MS: u32 = 86_400_000;
const MINUTE_MS: u64 = 60_000;

impl Store {
    fn in_format(command: Command) -> Store {
        let mut store = Store::new();
        store.apply(Some(Command::SetLeaseKey(LeaseKey([7; 32]))));
        store.apply(Some(command));
        store
    }

    /// Adds tasks to a queue with `keep`, and returns the last one.
    fn add_kept(&mut self, count: usize, size: u32, group: Option<&str>) -> Cursor {
        let groups = vec![GroupRun { group: group.map(str::to_owned), count: count as u32 }];
        let outcome = self.write(in_groups(messages(keeping(DAY_MS), count, size), groups));
        let Ok(Written::Appended(last)) = outcome else { panic!("{outcome:?}") };
        last
    }

    fn fill_with_records(&mut self, count: u64, group: Option<&str>) {
        let last = self.add_kept(count as usize, 1, group);
        for offset in last.offset + 1 - count..=last.offset {
            self.write(Operation::Cancel(Cursor { offset, ..last })).unwrap();
        }
    }

    /// Finishes a task, and returns whether it has a record, and how many others that has evicted.
    fn finish(&mut self, task: Cursor) -> (bool, u64) {
        let before = self.machine.task_record_totals().evicted;
        self.write(Operation::Cancel(task)).unwrap();
        let record = self.machine.task_or_record(&self.map, CHANNEL, task, self.time).unwrap();
        (record.is_some(), self.machine.task_record_totals().evicted - before)
    }

    /// Returns the offsets of a group's records, and how many records each page has read.
    fn search(&self, group: &str) -> (Vec<u64>, Vec<usize>) {
        let (mut offsets, mut gets, mut after) = (Vec::new(), Vec::new(), None);
        loop {
            let (reads_before, gets_before) = (self.map.reads.get(), self.map.gets.get());
            let selection = Selection::new(TaskList::Finished, Some(group));
            let (tasks, next) = self.machine.list_tasks(&self.map, CHANNEL, (selection, after), 100, 0).unwrap();
            offsets.extend(tasks.iter().map(|task| task.cursor.offset));
            gets.push(self.map.gets.get() - gets_before);
            assert!(self.map.reads.get() - reads_before <= 2 * STEP_ROWS + 1);
            after = next;
            if after.is_none() {
                return (offsets, gets);
            }
        }
    }

    fn failing_minutes(&self) -> u64 {
        let (_, stats) = self.machine.describe_queue(&self.map, CHANNEL, self.time).unwrap();
        self.machine.activity(&self.map, CHANNEL, &stats, 0, self.time).unwrap().failing_ms.unwrap() / MINUTE_MS
    }

    /// Waits, fails a new task, and returns [`Store::failing_minutes`]. Its retry is a day later.
    fn fail_after(&mut self, minutes: u64) -> u64 {
        self.time += minutes * MINUTE_MS;
        self.add_kept(1, 1, None);
        let lease = self.lease(1)[0].lease;
        self.write(nack(lease, Some(DAY_MS.into()), false)).unwrap();
        self.failing_minutes()
    }
}

#[test]
fn after_the_room_has_shrunk_a_new_record_replaces_old_ones_only_in_format_6() {
    let mut store = Store::in_format(Command::UseFormat(5));
    store.fill_with_records(100, None);
    let [first, second, third] = [(); 3].map(|()| store.add_kept(1, 1, None));
    store.bytes_max = 4_000;
    assert_eq!(store.finish(first), (false, 2));
    store.apply(Some(Command::UseFormat(6)));
    assert_eq!(store.finish(second), (true, 2));
    // The tasks alone now exceed the limit.
    store.add_kept(20, 1, None);
    store.bytes_max = store.machine.totals().bytes - 1;
    assert_eq!(store.finish(third), (true, 2));
}

#[test]
#[ignore = "long: scripts/test-long"]
fn one_write_evicts_a_limited_number_of_records() {
    let mut store = Store::in_format(Command::UseFormat(6));
    store.fill_with_records(50_000, None);
    let [large, huge] = [1 << 20, 2 << 20].map(|size| store.add_kept(1, size, None));
    store.add_kept(3, 1 << 20, None);
    store.bytes_max = 9 << 20;
    assert_eq!(store.finish(large), (true, 8_192));
    assert_eq!((store.finish(huge), store.machine.task_record_totals().skipped), ((false, 8_192), 1));
    // Each new record replaces twice its size until the rest fits. From then on, one eviction makes room for several.
    let mut evictions = Vec::new();
    for _ in 0..3_000 {
        let task = store.add_kept(1, 2_000, None);
        let (is_stored, evicted) = store.finish(task);
        assert!(is_stored && evicted < 30, "{evicted}");
        evictions.push(evicted);
    }
    assert!(!evictions[..1_000].contains(&0) && evictions[2_900..].contains(&0));
    assert!(store.machine.task_record_totals().bytes <= task_record_budget(store.bytes_max));
}

#[test]
fn a_search_for_a_group_reads_only_its_records_and_those_of_format_5() {
    let mut store = Store::in_format(Command::UseFormat(5));
    store.fill_with_records(1, Some("ada"));
    store.fill_with_records(10, Some("bob"));
    store.apply(Some(Command::UseFormat(6)));
    store.fill_with_records(1, Some("ada"));
    store.fill_with_records(STEP_ROWS as u64, None);
    store.fill_with_records(STEP_ROWS as u64, Some("bob"));
    store.fill_with_records(1, Some("ada"));
    assert_eq!(store.search("ada"), (vec![13 + 2 * STEP_ROWS as u64, 12, 1], vec![1, 0, 12]));
    assert_eq!(store.search("eve"), (vec![], vec![0, 0, 11]));
    assert_eq!(store.search("bob").0.len(), STEP_ROWS + 10);
}

#[test]
fn a_queue_is_failing_until_a_task_succeeds_or_no_attempt_fails_for_an_hour() {
    let mut store = Store::in_format(Command::UseFormat(5));
    assert_eq!([1, 5].map(|minutes| store.fail_after(minutes)), [0, 0]);
    store.apply(Some(Command::UseFormat(6)));
    assert_eq!([1, 5, 60].map(|minutes| store.fail_after(minutes)), [0, 5, 65]);
    store.reopen();
    store.time += 60 * MINUTE_MS;
    assert_eq!(store.failing_minutes(), 65);
    store.time += 1;
    assert_eq!(store.failing_minutes(), 0);
    assert_eq!([0, 5].map(|minutes| store.fail_after(minutes)), [0, 5]);
    store.add_kept(1, 1, None);
    let lease = store.lease(1)[0].lease;
    store.write(Operation::Ack(lease, None)).unwrap();
    assert_eq!([1, 5].map(|minutes| store.fail_after(minutes)), [0, 5]);
}

#[test]
fn mixed_tasks_leave_the_same_rows_as_single_appends() {
    let [mut joined, mut single] = [Command::UseFormat(5), Command::UseFormat(6)].map(Store::in_format);
    let (mut groups, mut terms) = (Vec::new(), Vec::new());
    for number in 0..105 {
        let group = [Some("a"), Some("a"), Some("b"), None, Some("a")][number % 5];
        let identity = group.and([Some(1), Some(1), Some(1), None, Some(2), Some(2), Some(1)][number % 7]);
        let delay_ms = [MINUTE_MS, 0, 5][number % 3];
        GroupRun::push(&mut groups, group);
        terms.push(Terms { wait: Wait::For(delay_ms), identity });

        let append = Append { delay_ms, ..messages(keeping(DAY_MS), 1, 1) };
        let groups = vec![GroupRun { group: group.map(str::to_owned), count: 1 }];
        let operation = match identity {
            Some(identity) => replace(append, groups, identity, None),
            None => in_groups(append, groups),
        };
        single.write(operation).unwrap();
    }
    let options = AppendOptions { groups, terms: TaskTerms::Each(terms), ..AppendOptions::NONE };
    joined.write(Operation::Append(messages(keeping(DAY_MS), 105, 1).with(options))).unwrap();
    assert_eq!(joined.machine.format(), 6);
    assert!(single.machine.size(&single.map, CHANNEL).unwrap().messages < 105, "no task was replaced");
    assert_eq!(joined.machine.task_record_totals(), single.machine.task_record_totals());
    assert_eq!(joined.backup(), single.backup());
}
