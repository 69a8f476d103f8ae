//! Groups and the management of tasks at sizes that random runs do not reach, and their storage format.

use std::fmt::Write as _;

use super::cases::{CHANNEL, Store};
use super::{QUEUE, fails_with, in_groups, messages, nack, nack_with_error};
use crate::machine::update::STEP_ROWS;
use crate::machine::*;
use crate::mutants::Mutant;
use crate::protocol::*;

fn store() -> Store {
    let mut store = Store::new();
    store.apply(Some(Command::SetLeaseKey(LeaseKey([7; 32]))));
    store
}

fn add(store: &mut Store, settings: Settings, groups: impl IntoIterator<Item = (String, u32)>) -> Cursor {
    let runs: Vec<_> = groups.into_iter().map(|(group, count)| GroupRun { group: Some(group), count }).collect();
    let append = messages(settings, runs.iter().map(|run| run.count as usize).sum(), 1);
    let Ok(Written::Appended(end)) = store.write(in_groups(append, runs)) else { panic!() };
    end
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_group_with_100_000_tasks_does_not_delay_another() {
    let mut store = store();
    add(&mut store, QUEUE, [("large".into(), 100_000)]);
    add(&mut store, QUEUE, [("small".into(), 1)]);
    let groups: Vec<_> = store.lease(100).into_iter().map(|task| task.group.unwrap()).collect();
    assert_eq!(groups, ["large", "small"]);
}

/// The rows that leasing, acknowledging, listing, reading and cancelling touch, with ten tasks per group.
fn costs(groups: u64) -> Vec<usize> {
    let mut store = store();
    let end = add(&mut store, QUEUE, (0..groups).map(|group| (group.to_string(), 10)));
    let Ok(Written::Appended(plain)) = store.write(Operation::Append(messages(QUEUE, 1, 1))) else { panic!() };
    let mut costs = vec![store.map.touched()];
    let tasks = store.lease(10);
    costs.push(store.map.touched());
    store.write(Operation::Ack(tasks[0].lease, None)).unwrap();
    costs.push(store.map.touched());
    for list in [TaskList::Ready, TaskList::Blocked] {
        assert_eq!(store.machine.list_tasks(&store.map, CHANNEL, (list, None), 50, 0).unwrap().0.len(), 50);
        costs.push(store.map.touched());
    }
    for task in [end, Cursor { offset: end.offset - 9, ..end }, plain] {
        assert_eq!(store.write(Operation::Cancel(task)), Ok(Written::Count(1)));
        costs.push(store.map.touched());
    }
    costs.windows(2).map(|pair| pair[1] - pair[0]).collect()
}

#[test]
#[ignore = "long: scripts/test-long"]
fn the_rows_that_an_operation_touches_do_not_depend_on_the_size_of_the_queue() {
    assert_eq!(costs(100), costs(3_000));
}

#[test]
fn a_task_without_a_group_touches_one_row_fewer_than_in_format_1() {
    let cost = |mut store: Store| {
        store.append(messages(QUEUE, 100, 1)).unwrap();
        for task in store.lease(100) {
            store.write(Operation::Ack(task.lease, None)).unwrap();
        }
        store.map.touched()
    };
    assert_eq!(cost(store()) + 100, cost(Store::new()), "its first lease looks for no state");
}

const CANCELLED_LISTS: [TaskList; 4] = [TaskList::Ready, TaskList::Delayed, TaskList::Leased, TaskList::Blocked];

/// Cancels a list of three steps, while ten tasks enter it after each step.
fn cancel_all(list: TaskList) {
    let enter = |store: &mut Store, count: usize| {
        match list {
            TaskList::Blocked => _ = add(store, QUEUE, [("group".into(), count as u32)]),
            TaskList::Delayed => _ = store.append(Append { delay_ms: 9_000, ..messages(QUEUE, count, 1) }).unwrap(),
            _ => _ = store.append(messages(QUEUE, count, 1)).unwrap(),
        }
        while list == TaskList::Leased && !store.lease(1_000).is_empty() {}
    };
    let mut store = store();
    let count = 2 * STEP_ROWS + 100;
    enter(&mut store, count + usize::from(list == TaskList::Blocked));
    let mut progress = None;
    let mut counts = Vec::new();
    let last = loop {
        match store.write(Operation::CancelAll { tasks: Cancelled::Listed(list, None), as_of: None, progress }).unwrap()
        {
            Written::Cancelled(count, next) => {
                counts.push(count);
                progress = Some(next);
            }
            Written::Count(count) => break count,
            other => panic!("{other:?}"),
        }
        enter(&mut store, 10);
    };
    assert_eq!((counts, last), (vec![STEP_ROWS as u64; 2], 100));
    assert_eq!(store.machine.list_tasks(&store.map, CHANNEL, (list, None), 100, 0).unwrap().0.len(), 20);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn cancelling_all_takes_bounded_steps_and_spares_the_tasks_that_enter_meanwhile() {
    for list in CANCELLED_LISTS {
        cancel_all(list);
    }
}

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn the_test_of_cancelling_all_catches_its_mutant() {
    for list in CANCELLED_LISTS {
        assert!(fails_with(Mutant::CancelsLaterTasks, || cancel_all(list)), "{list:?}");
    }
}

/// A queue in which 2,500 tasks of group `b` surround three of `a` in a list.
fn with_two_groups(list: TaskList) -> Store {
    let group_limit = if list == TaskList::Blocked { 1 } else { 9_999 };
    let kind = Kind::Queue(QueueSettings { group_limit, ..QueueSettings::new(1_000, None, 0) });
    let mut store = store();
    if list == TaskList::Blocked {
        add(&mut store, Settings { kind, ..QUEUE }, [("a".into(), 1), ("b".into(), 1)]);
    }
    add(
        &mut store,
        Settings { kind, ..QUEUE },
        [("a", 1), ("b", 2_400), ("a", 2), ("b", 100)].map(|(name, count)| (name.into(), count)),
    );
    let is_leased = !matches!(list, TaskList::Ready | TaskList::Blocked);
    for Task { lease, .. } in (0..3).filter(|_| is_leased).flat_map(|_| store.lease(1_000)).collect::<Vec<_>>() {
        if list != TaskList::Leased {
            store.write(nack(lease, Some(9_000), list == TaskList::Dead)).unwrap();
        }
    }
    store
}

/// The sizes of the pages of a group.
fn pages(store: &Store, list: TaskList, group: &str) -> Vec<usize> {
    let selection = Selection::new(list, Some(group));
    let page = |after| store.machine.list_tasks(&store.map, CHANNEL, (selection, after), 1_000, 0).unwrap();
    let pages = std::iter::successors(Some(page(None)), |(_, next)| next.map(|next| page(Some(next))));
    pages.map(|(tasks, _)| tasks.len()).collect()
}

/// Runs an operation to its end, and returns the count of each step.
fn steps(store: &mut Store, mut operation: Operation) -> Vec<u64> {
    let mut counts = Vec::new();
    loop {
        match store.write(operation.clone()).unwrap() {
            Written::Cancelled(count, next) => {
                counts.push(count);
                operation.continue_after(next);
            }
            Written::Count(count) => return [counts, vec![count]].concat(),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_group_is_listed_and_cancelled_in_bounded_steps_and_other_groups_stay() {
    for list in [TaskList::Ready, TaskList::Delayed, TaskList::Leased, TaskList::Blocked, TaskList::Dead] {
        let mut store = with_two_groups(list);
        let expected = if list == TaskList::Blocked { vec![3] } else { vec![1, 0, 2] };
        assert_eq!(pages(&store, list, "a"), expected, "{list:?}");
        assert_eq!(steps(&mut store, samples::cancel_list(list, Some("none"))).iter().sum::<u64>(), 0);
        let counts = steps(&mut store, samples::cancel_list(list, Some("a")));
        assert!(counts.iter().map(|count| *count as usize).eq(expected), "{list:?}: {counts:?}");
        assert_eq!(["a", "b"].map(|group| pages(&store, list, group).iter().sum::<usize>()), [0, 2_500], "{list:?}");
    }
}

#[test]
fn a_position_in_another_group_does_not_widen_the_selection() {
    let store = with_two_groups(TaskList::Blocked);
    let selection = Selection::new(TaskList::Blocked, Some("a"));
    let count = |after| store.machine.list_tasks(&store.map, CHANNEL, (selection, Some(after)), 99, 0).unwrap().0.len();
    assert_eq!([0, u64::MAX].map(|number| count(ListPosition([number; 3]))), [3, 0]);
}

#[test]
fn a_dead_letter_that_fails_again_during_the_retry_of_its_group_stays_dead() {
    let mut store = with_two_groups(TaskList::Dead);
    let mut operation = samples::retry_group("b");
    let Ok(Written::Cancelled(first, next)) = store.write(operation.clone()) else { panic!() };
    add(&mut store, QUEUE, [("b".into(), 1)]);
    for Task { lease, .. } in [store.lease(1_000), store.lease(1_000)].concat() {
        store.write(nack(lease, None, true)).unwrap();
    }
    operation.continue_after(next);
    assert_eq!(first + steps(&mut store, operation).iter().sum::<u64>(), 2_500);
    assert_eq!(store.counts(), [2_500 - first, 0, 0, first + 1 + 3]);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_dead_letter_that_a_sweep_has_yet_to_reach_is_delayed_or_gone() {
    for (operation, status) in
        [(Operation::retry(None), Some(TaskStatus::Delayed { remaining_ms: 0 })), (Operation::Discard(None), None)]
    {
        let mut store = store();
        store.append(messages(QUEUE, 4 * STEP_ROWS, 1)).unwrap();
        let mut last = None;
        while let Some(Task { lease, .. }) = store.lease(1).pop() {
            store.write(nack(lease, None, true)).unwrap();
            last = Some(lease.task);
        }
        store.write(operation).unwrap();
        assert_eq!(store.machine.task(&store.map, CHANNEL, last.unwrap(), 0).unwrap().map(|task| task.status), status);
        assert_eq!(store.write(Operation::Cancel(last.unwrap())).is_ok(), status.is_some());
        let unswept = |store: &Store| {
            store.machine.list_tasks(&store.map, CHANNEL, (TaskList::Unswept, None), 1, 0).unwrap().0.len()
        };
        assert_eq!(unswept(&store), 1);
        for _ in 0..4 {
            store.apply(None);
        }
        assert_eq!(unswept(&store), 0);
        assert_eq!(store.counts(), [status.map_or(0, |_| 4 * STEP_ROWS as u64 - 1), 0, 0, 0]);
    }
}

#[test]
fn the_entries_and_rows_of_format_2_do_not_change() {
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let kind = Kind::Queue(QueueSettings { group_limit: 2, report_as: Some(9), ..QueueSettings::new(1_000, None, 0) });
    let mut store = store();
    let settings = Settings { size: 99, bytes: 99, kind };
    let mut text = String::new();
    let task = add(&mut store, settings, [("g".into(), 6)]);
    writeln!(text, "entry {}", hex(&store.last_entry)).unwrap();
    store.append(messages(settings, 1, 1)).unwrap();
    let tasks = store.lease(2);
    for operation in [
        nack_with_error(tasks[0].lease, None, true, "e".into()),
        Operation::release(tasks[1].lease, 5),
        Operation::Cancel(task),
        Operation::CancelAll {
            tasks: Cancelled::Listed(TaskList::Leased, None),
            as_of: None,
            progress: Some(Cancellation { time: 1, sequence: 2, after: ListPosition([3, 4, 5]) }),
        },
        Operation::Reported(vec![(task, 1)]),
    ] {
        store.write(operation).unwrap();
        writeln!(text, "entry {}", hex(&store.last_entry)).unwrap();
    }
    store.machine.flush(&mut store.map).unwrap();
    for (key, value) in &store.map.rows {
        writeln!(text, "{} {}", hex(key), hex(value)).unwrap();
    }
    assert!(text == include_str!("format-2.txt"), "\n{text}");
}
