//! What the random runs of `option_pairs` are too small for in format 8: the switch, bounded steps, costs, limits and the stored bytes.

use std::sync::Arc;

use super::cases::{CHANNEL, Store};
use super::format_7::{EPOCH, grouped, new_tasks, plain, replacing};
use super::stored_schedules::{define, put, stored_offer};
use super::{QUEUE, fails_with, keeping, messages, nack};
use crate::machine::Command;
use crate::machine::keys::{Key, Space, Table};
use crate::machine::page::page_bytes;
use crate::machine::sessions::Outcome;
use crate::machine::update::STEP_ROWS;
use crate::mutants::Mutant;
use crate::protocol::*;

/// A number of tasks that needs several steps.
pub(super) const MANY: usize = 2 * STEP_ROWS + 10;

pub(crate) fn with_priorities(mut operation: Operation, priorities: &[i8]) -> Operation {
    if let Operation::Append(Append { options: Some(options), .. }) = &mut operation
        && priorities.iter().any(|priority| *priority != 0)
    {
        Arc::make_mut(options).priorities = priorities.into();
    }
    operation
}

pub(super) fn pause(group: &str, duration_ms: Option<u64>) -> Operation {
    Operation::Pause { settings: QUEUE, group: Some(group.to_owned()), duration_ms, time: EPOCH }
}

pub(super) fn cancel(group: &str) -> Operation {
    samples::cancel_group(group)
}

impl Store {
    pub(super) fn in_format_8() -> Store {
        let mut store = Store::in_format_7();
        store.apply(Some(Command::UseFormat(8)));
        store
    }

    fn group_list(&mut self, query: GroupQuery) -> GroupList {
        self.machine.task_groups(&mut self.map, CHANNEL, query, self.time).unwrap()
    }

    pub(super) fn groups(&mut self, query: GroupQuery) -> Vec<GroupInfo> {
        self.group_list(query).groups
    }

    pub(super) fn group(&mut self, name: &str) -> GroupInfo {
        self.groups(GroupQuery::Named(name.to_owned())).remove(0)
    }

    pub(super) fn as_of(&self) -> AsOf {
        self.machine.activity(&self.map, CHANNEL, &QueueStats::default(), 0, self.time).unwrap().as_of.unwrap()
    }

    pub(super) fn add_many(&mut self, settings: Settings, group: Option<&str>, count: usize) {
        self.add_tasks(settings, &vec![plain(group, Wait::NONE); count]).unwrap();
    }

    fn add_with_priority(&mut self, settings: Settings, group: Option<&str>, priority: i8) -> Outcome {
        self.write(with_priorities(new_tasks(messages(settings, 1, 1), &[plain(group, Wait::NONE)], None), &[priority]))
    }

    pub(super) fn has_rows(&self, table: Table) -> bool {
        self.map.rows.keys().any(|key| key.starts_with(&Key::table(CHANNEL, table)))
    }
}

#[test]
fn the_new_rules_wait_for_the_switch() {
    for (mut store, is_switched) in [(Store::in_format_7(), false), (Store::in_format_8(), true)] {
        let settings = grouped(true, 1, 0);
        store.add_tasks(settings, &[replacing("a", Wait::NONE)]).unwrap();
        let lease = store.lease(1)[0].lease;
        store.add_tasks(settings, &[replacing("a", Wait::NONE)]).unwrap();
        store.write(nack(lease, None, false)).unwrap();
        assert_eq!(store.counts(), [u64::from(!is_switched), 1, 0, 0]);
        store.pass(200);
        store.work(9);

        let of_user =
            new_tasks(Append { key: Some(1), ..messages(settings, 2, 1) }, &[plain(None, Wait::NONE); 2], Some("u"));
        store.write(of_user.clone()).unwrap();
        assert_eq!(store.counts()[0], if is_switched { 1 } else { 2 });
        assert_eq!(matches!(store.write(of_user), Ok(Written::Repeated(..))), is_switched);
        store.reopen();
        assert_eq!(store.has_rows(Table::GroupTotals), is_switched);
    }
}

#[test]
fn the_tasks_of_an_idle_queue_are_counted_in_steps() {
    let count = 3 * STEP_ROWS;
    let (mut store, settings) = (Store::in_format_7(), grouped(true, 4, count as u32));
    store.add_many(settings, Some("a"), count);
    store.add_many(settings, Some("b"), 2);
    store.apply(Some(Command::UseFormat(8)));
    store.reopen();
    store.apply(None);
    assert!(!store.group_list(GroupQuery::Largest(9)).is_complete);
    assert_eq!(store.add_tasks(settings, &[plain(Some("a"), Wait::NONE)]), Err(Refusal::TaskGroupFull));
    // The count has yet to reach this task.
    assert_eq!(store.work(1), [1]);
    store.reopen();
    assert!(store.settle() > 1);

    let GroupList { groups, is_complete, .. } = store.group_list(GroupQuery::Largest(9));
    let sizes = Vec::from_iter(groups.iter().map(|group| (&group.name[..], group.tasks(), group.bytes)));
    assert_eq!((sizes, is_complete), (vec![("a", count as u64 - 1, count as u64 - 1), ("b", 2, 2)], true));
    assert!(!store.has_rows(Table::GroupSizes));
}

#[test]
fn tasks_from_before_the_switch_are_superseded_paused_and_cancelled() {
    for is_unordered in [false, true] {
        let (mut store, settings) = (Store::in_format_7(), grouped(is_unordered, u32::MAX, 0));
        store.add_tasks(settings, &[replacing("edit", Wait::NONE)]).unwrap();
        let lease = store.lease(1)[0].lease;
        store.add_many(settings, Some("paused"), 3);
        store.add_many(settings, Some("gone"), 2 * MANY);
        store.write(pause("paused", None)).unwrap();
        assert_eq!(store.lease(1)[0].group.as_deref(), Some("gone"));
        assert_eq!(store.in_steps(cancel("gone")), 2 * MANY as u64 - 1);

        store.add_tasks(settings, &[replacing("edit", Wait::NONE)]).unwrap();
        store.write(nack(lease, None, false)).unwrap();
        store.pass(5_000);
        let [task] = store.lease(9).try_into().unwrap();
        assert!(task.lease.task != lease.task && task.attempt == 2);
        assert_eq!((store.group("paused").blocked, store.group("gone").tasks()), (3, 0));
    }
}

#[test]
fn a_cancellation_in_steps_leaves_only_later_tasks() {
    for is_unordered in [false, true] {
        let (mut store, settings) = (Store::in_format_8(), grouped(is_unordered, 4, 0));
        let timers = (0..MANY as u64).map(|index| plain(Some("a"), Wait::Until(EPOCH + index / 20)));
        store.add_tasks(settings, &Vec::from_iter(timers)).unwrap();
        let (mut operation, mut total, mut added) = (cancel("a"), 0, 0);
        let last = loop {
            match store.write(operation.clone()).unwrap() {
                Written::Cancelled(count, next) => {
                    assert!(count <= STEP_ROWS as u64);
                    total += count;
                    operation.continue_after(next);
                }
                written => break written,
            }
            store.pass(15);
            store.add_many(settings, Some("a"), 1);
            added += 1;
        };
        assert_eq!((last, store.group("a").tasks()), (Written::Count(MANY as u64 - total), added));
        assert!(added > 1);
    }
}

#[test]
fn cancelling_pausing_and_listing_cost_the_same_among_many_groups() {
    for is_unordered in [false, true] {
        let [few, many] = [100, 3_000].map(|groups| {
            let (mut store, names) =
                (Store::in_format_8(), Vec::from_iter((0..groups).map(|number| number.to_string())));
            let tasks = Vec::from_iter(names.iter().flat_map(|name| [plain(Some(name), Wait::NONE); 3]));
            store.add_tasks(grouped(is_unordered, 2, 0), &tasks).unwrap();
            store.reopen();
            let before = store.map.touched();
            assert_eq!(store.groups(GroupQuery::Largest(LISTED_GROUPS_MAX)).len(), 100);
            assert_eq!(store.in_steps(cancel("50")), 3);
            let lists = [TaskList::Blocked, TaskList::Delayed, TaskList::Ready];
            assert_eq!(lists.map(|list| store.in_steps(samples::cancel_list(list, Some("60")))), [1, 0, 2]);
            store.write(pause("70", None)).unwrap();
            store.map.touched() - before
        });
        assert_eq!(few, many);
    }
}

#[test]
fn tasks_without_groups_and_priorities_touch_no_further_row() {
    for settings in [QUEUE, grouped(true, u32::MAX, 0)] {
        let [old, new] = [Store::in_format_7(), Store::in_format_8()].map(|mut store| {
            let before = store.map.touched();
            store.append(Append { key: Some(1), ..messages(settings, 100, 1) }).unwrap();
            assert_eq!(store.work(100).len(), 100);
            store.map.touched() - before
        });
        assert_eq!(old, new);
    }
}

#[test]
fn a_priority_gets_only_its_own_groups_turn_and_keeps_the_order_of_the_others() {
    for (settings, group) in [(grouped(true, 4, 0), Some("a")), (grouped(true, u32::MAX, 0), Some("a")), (QUEUE, None)]
    {
        let (mut store, count) = (Store::in_format_8(), MANY as u64);
        store.add_many(settings, Some("first"), 1);
        store.add_many(settings, group, MANY);
        for priority in [-1, 1, 2, 1] {
            store.add_with_priority(settings, group, priority).unwrap();
        }
        let before = store.map.touched();
        assert_eq!(store.work(4), [1, count + 4, count + 3, count + 5]);
        assert!(store.map.touched() - before < 400);
        assert_eq!(store.work(MANY + 9), Vec::from_iter(2..=count + 2));
    }
}

#[test]
fn groups_take_turns_despite_priorities_and_after_a_pause() {
    let (mut store, settings) = (Store::in_format_8(), grouped(true, u32::MAX, 0));
    for priority in [0, 9, -9].repeat(20) {
        store.add_with_priority(settings, Some("a"), priority).unwrap();
    }
    store.add_many(settings, Some("b"), 200);
    let turns = |store: &mut Store| {
        let tasks = store.lease(20);
        ["a", "b"].map(|name| tasks.iter().filter(|task| task.group.as_deref() == Some(name)).count())
    };
    assert_eq!(turns(&mut store), [10, 10]);
    store.write(pause("a", None)).unwrap();
    assert_eq!(turns(&mut store), [0, 20]);
    store.write(Operation::Resume(Some("a".to_owned()))).unwrap();
    assert_eq!(turns(&mut store), [10, 10]);
}

#[test]
fn continuous_edits_do_not_postpone_a_task_with_a_priority() {
    let (mut store, settings) = (Store::in_format_8(), grouped(true, 1, 0));
    let edit = with_priorities(new_tasks(messages(settings, 1, 1), &[replacing("a", Wait::NONE)], None), &[5]);
    store.write(edit.clone()).unwrap();
    store.add_with_priority(settings, Some("a"), 5).unwrap();
    store.write(edit).unwrap();
    assert_eq!(store.work(9), [3, 2]);
}

#[test]
fn continuous_edits_do_not_postpone_a_task_that_has_failed() {
    for is_unordered in [false, true] {
        let (mut store, settings) = (Store::in_format_8(), grouped(is_unordered, 1, 0));
        let edit = |identity| (Some("a"), Terms { wait: Wait::For(300), identity: Some(identity) });
        store.add_tasks(settings, &[replacing("a", Wait::NONE)]).unwrap();
        let lease = store.lease(1)[0].lease;
        store.write(nack(lease, None, false)).unwrap();
        let (identity, mut runs) = (replacing("a", Wait::NONE).1.identity.unwrap(), 0);
        for _ in 0..30 {
            // The two kinds of edit get odd and even offsets.
            store.add_tasks(settings, &[edit(identity + (1 << 8)), edit(identity)]).unwrap();
            store.pass(100);
            runs += store.work(9).into_iter().filter(|offset| offset % 2 == 1).count();
        }
        assert!(runs >= 5, "{runs}");
    }
}

#[test]
fn a_record_has_the_priority() {
    let mut store = Store::in_format_8();
    let Ok(Written::Appended(task)) = store.add_with_priority(keeping(9_000), None, -7) else { panic!() };
    store.work(1);
    let record = store.machine.task_or_record(&store.map, CHANNEL, task, store.time).unwrap().unwrap();
    assert_eq!((record.status, record.placement.priority), (TaskStatus::Finished(Ending::Succeeded), -7));
    assert_eq!(&record.frame.0[..], b"x");
}

#[test]
fn a_large_group_is_paused_and_resumed_in_steps_and_keeps_its_order() {
    for is_unordered in [false, true] {
        let (mut store, settings) = (Store::in_format_8(), grouped(is_unordered, u32::MAX, 0));
        store.add_many(settings, Some("a"), 2 * MANY);
        store.write(pause("a", Some(500))).unwrap();
        assert!(store.lease(1).is_empty() && store.group("a").counts.ready > 0);
        store.settle();
        let group = store.group("a");
        assert_eq!((group.blocked, group.paused_until), (2 * MANY as u64, Some(EPOCH + 501)));
        store.reopen();
        store.time += 502;
        assert!(store.settle() > 1);
        assert_eq!(store.work(3 * MANY), Vec::from_iter(1..=2 * MANY as u64));
        assert!(!store.map.rows.keys().any(|key| Space::Data.contains(key)));
    }
}

#[test]
fn paused_groups_are_limited_and_leave_nothing_behind() {
    let mut store = Store::in_format_8();
    for number in 0..PAUSED_GROUPS_MAX {
        store.write(pause(&number.to_string(), Some(500))).unwrap();
    }
    assert_eq!(store.write(pause("more", None)), Err(Refusal::TooManyPausedGroups));
    assert_eq!(store.write(pause("0", Some(600))), Ok(Written::Done));
    store.pass(700);
    assert!(!store.map.rows.keys().any(|key| Space::Data.contains(key)));
    assert_eq!(store.write(pause("more", None)), Ok(Written::Done));
}

#[test]
fn one_append_cannot_give_a_group_more_than_half_of_the_bytes() {
    let (mut store, settings) = (Store::in_format_8(), Settings { bytes: 100, ..grouped(true, 1, 999) });
    assert_eq!(store.add_tasks(settings, &[plain(Some("a"), Wait::NONE); 52]), Err(Refusal::TaskGroupFull));
    store.add_many(settings, Some("a"), 51);
    store.add_many(settings, Some("b"), 25);
}

#[test]
fn a_newer_run_of_a_schedule_does_not_end_a_running_one() {
    let mut store = Store::in_format_8();
    store.write(put("s", 10, 5)).unwrap();
    store.write(stored_offer("s", 1, 10, 5, 12)).unwrap();
    let lease = store.lease(1)[0].lease;
    store.write(stored_offer("s", 1, 10, 5, 22)).unwrap();
    store.write(nack(lease, Some(0), false)).unwrap();
    assert_eq!(store.work(9), [1, 2]);
}

#[test]
fn a_large_task_shortens_only_the_lease_that_reaches_it() {
    let (mut store, settings) = (Store::in_format_8(), grouped(true, u32::MAX, 0));
    let mut large = messages(settings, 1, 1);
    large.messages[0].frame = Blob(vec![0; page_bytes()].into());
    store.write(with_priorities(new_tasks(large, &[plain(None, Wait::NONE)], None), &[-1])).unwrap();
    store.add_many(settings, None, 30);
    store.write(pause("other", None)).unwrap();
    assert_eq!([20; 3].map(|limit| store.lease(limit).len()), [20, 10, 1]);
}

#[test]
fn a_counted_cancellation_of_a_group_spares_dead_letters_that_were_retried_since() {
    for is_unordered in [false, true] {
        let (mut store, settings) = (Store::in_format_8(), grouped(is_unordered, u32::MAX, 0));
        store.add_many(settings, Some("a"), 2 * MANY);
        while let Some(task) = store.lease(1).pop() {
            store.write(nack(task.lease, None, true)).unwrap();
        }
        store.add_many(settings, Some("a"), 1);
        let as_of = Some(store.as_of());
        // The retry has reached only some of them, and two of those are leased.
        store.write(Operation::retry(None)).unwrap();
        let leased = store.lease(3);
        assert_eq!(
            store.in_steps(Operation::CancelAll {
                tasks: Cancelled::Waiting("a".to_owned(), None),
                as_of,
                progress: None
            }),
            0
        );
        for task in leased {
            store.write(nack(task.lease, Some(0), false)).unwrap();
        }
        assert_eq!(store.group("a").tasks(), 2 * MANY as u64);
    }
}

#[test]
fn a_moment_of_another_log_is_refused() {
    let mut store = Store::in_format_8();
    store.add_many(QUEUE, Some("a"), 1);
    let AsOf { end, sequence } = store.as_of();
    let as_of = AsOf { end: Cursor { log: end.log + 1, ..end }, sequence };
    for operation in [
        Operation::CancelAll { tasks: Cancelled::Listed(TaskList::Ready, None), as_of: Some(as_of), progress: None },
        Operation::CancelAll { tasks: Cancelled::Waiting("a".to_owned(), None), as_of: Some(as_of), progress: None },
    ] {
        assert_eq!(store.write(operation), Err(Refusal::Foreign));
    }
}

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn each_mutant_of_the_switch_and_the_steps_fails() {
    let tests: [(Mutant, fn()); 8] = [
        (Mutant::EditsPostponeRetries, continuous_edits_do_not_postpone_a_task_that_has_failed),
        (
            Mutant::CancelsRetriedDeadLetters,
            a_counted_cancellation_of_a_group_spares_dead_letters_that_were_retried_since,
        ),
        (Mutant::UsesFormat8Early, the_new_rules_wait_for_the_switch),
        (Mutant::NeverVisitsOlderQueues, the_tasks_of_an_idle_queue_are_counted_in_steps),
        (Mutant::CancellationSkipsBetweenSteps, a_cancellation_in_steps_leaves_only_later_tasks),
        (Mutant::ScansQueueForGroup, cancelling_pausing_and_listing_cost_the_same_among_many_groups),
        (Mutant::LeasesUnparkedTasks, a_large_group_is_paused_and_resumed_in_steps_and_keeps_its_order),
        (Mutant::SupersedesRuns, a_newer_run_of_a_schedule_does_not_end_a_running_one),
    ];
    for (mutant, test) in tests {
        assert!(fails_with(mutant, test), "{mutant:?} survives");
    }
}

/// Data directories hold these bytes. Once they are released, a change needs a new format version.
#[test]
fn the_storage_format_is_stable() {
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let queue =
        QueueSettings { is_unordered: true, group_limit: 2, keep_ms: 9_000, ..QueueSettings::new(1_000, Some(3), 100) };
    let (mut store, settings) = (Store::in_format_8(), Settings { kind: Kind::Queue(queue), ..QUEUE });
    let mut text = format!("entry {}\n", hex(&store.last_entry));
    for priority in [3, 0, 0, -3] {
        store.add_with_priority(settings, Some("a"), priority).unwrap();
    }
    let ([first, second], as_of) = (store.lease(2).try_into().unwrap(), store.as_of());
    let timer = new_tasks(Append { key: Some(1), ..messages(settings, 1, 1) }, &[replacing("b", Wait::Until(5))], None);
    let progress = Some(Cancellation { time: 1, sequence: 2, after: ListPosition([3, 4, 5]) });
    for operation in [
        with_priorities(timer.clone(), &[7]),
        new_tasks(messages(settings, 1, 1), &[plain(None, Wait::NONE)], Some("user")),
        Operation::Ack(first.lease, None),
        Operation::Release { lease: second.lease, wait: Wait::For(7), time: EPOCH, pauses: Pauses::Group },
        pause("b", None),
        Operation::Resume(Some("c".to_owned())),
        Operation::CancelAll { tasks: Cancelled::Waiting("c".to_owned(), None), as_of: Some(as_of), progress },
        Operation::CancelAll {
            tasks: Cancelled::Listed(TaskList::Dead, Some("a".to_owned())),
            as_of: Some(as_of),
            progress: None,
        },
        Operation::Retry { task: None, group: None, as_of: Some(as_of), progress: None },
        timer,
        define("s", 2, 1, 9_000),
    ] {
        store.write(operation).unwrap();
        text += &format!("entry {}\n", hex(&store.last_entry));
    }
    store.add_with_priority(settings, Some("d"), 0).unwrap();
    let task = store.lease(9).into_iter().find(|task| task.group.as_deref() == Some("d")).unwrap();
    store.write(nack(task.lease, None, true)).unwrap();
    store.write(Operation::retry(None)).unwrap();
    store.reopen();
    for (key, value) in &store.map.rows {
        text += &format!("{} {}\n", hex(key), hex(value));
    }
    assert!(text == include_str!("format-8.txt"), "\n{text}");
}
