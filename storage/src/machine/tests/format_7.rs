//! The wall clock of format 7: timers, pauses and the conversion of stored delays. `fair_groups` and `stored_schedules` test the rest.

use std::num::NonZeroU32;

use super::cases::{CHANNEL, Store};
use super::stored_schedules::{put, stored_offer};
use super::{QUEUE, fails_with, in_groups, messages, nack, unhex};
use crate::machine::sessions::Outcome;
use crate::machine::update::STEP_ROWS;
use crate::machine::{ClockReading, Command, Effect, Entry, generation_entry};
use crate::mutants::Mutant;
use crate::protocol::*;

/// What the wall clock shows at the start.
pub(crate) const EPOCH: u64 = 1_800_000_000_000;
pub(super) const HOUR_MS: u64 = 3_600_000;

/// A queue with leases of a second, three attempts and a backoff of 100 ms. A `group_size` of 0 is no limit.
pub(crate) fn grouped(is_unordered: bool, group_limit: u32, group_size: u32) -> Settings {
    let group_size = NonZeroU32::new(group_size);
    let kind =
        Kind::Queue(QueueSettings { group_limit, is_unordered, group_size, ..QueueSettings::new(1_000, Some(3), 100) });
    Settings { kind, ..QUEUE }
}

/// The group and the terms of a task.
pub(crate) type NewTask<'a> = (Option<&'a str>, Terms);

pub(crate) fn new_tasks(append: Append, tasks: &[NewTask], owner: Option<&str>) -> Operation {
    let mut options = AppendOptions { owner: owner.map(str::to_owned), ..AppendOptions::NONE };
    for (group, _) in tasks {
        GroupRun::push(&mut options.groups, *group);
    }
    options.terms = TaskTerms::new(tasks.iter().map(|(_, terms)| *terms).collect(), &options.groups);
    Operation::Append(append.with(options))
}

pub(super) fn plain(group: Option<&str>, wait: Wait) -> NewTask<'_> {
    (group, Terms { wait, identity: None })
}

pub(super) fn replacing(group: &str, wait: Wait) -> NewTask<'_> {
    (Some(group), Terms { wait, identity: Some(1) })
}

impl Store {
    pub(super) fn in_format_7() -> Store {
        let mut store = Store::new();
        store.apply(Some(Command::SetLeaseKey(LeaseKey([7; 32]))));
        store.set_clock(EPOCH);
        store
    }

    /// Steps the wall clock to this time, and does the work that is then due.
    pub(super) fn set_clock(&mut self, time: u64) {
        self.apply(Some(Command::SetClock(Some(ClockReading { offset: time - self.time, error_ms: Some(0) }))));
        self.settle();
    }

    pub(super) fn wall_time(&self) -> u64 {
        self.machine.clock().unwrap().offset + self.time
    }

    pub(super) fn pass(&mut self, millis: u64) {
        self.time += millis;
        self.settle();
    }

    pub(super) fn add_tasks(&mut self, settings: Settings, tasks: &[NewTask]) -> Outcome {
        self.write(new_tasks(messages(settings, tasks.len(), 1), tasks, None))
    }

    /// Adds a task, and returns its status.
    fn add_one(&mut self, settings: Settings, task: NewTask) -> TaskStatus {
        let Ok(Written::Appended(task)) = self.add_tasks(settings, &[task]) else { panic!() };
        self.status(task)
    }

    fn status(&self, task: Cursor) -> TaskStatus {
        self.machine.task(&self.map, CHANNEL, task, self.time).unwrap().unwrap().status
    }

    /// Returns whether the queue is paused, and until when.
    fn pause(&self) -> (bool, Option<u64>) {
        let activity = self.machine.activity(&self.map, CHANNEL, &QueueStats::default(), 0, self.time).unwrap();
        (activity.is_paused, activity.paused_until)
    }

    fn pause_for(&mut self, duration_ms: u64) {
        self.write(Operation::Pause {
            settings: QUEUE,
            group: None,
            duration_ms: Some(duration_ms),
            time: self.wall_time(),
        })
        .unwrap();
    }
}

#[test]
fn timers_follow_the_wall_clock_and_a_ready_task_stays_ready() {
    let mut store = Store::in_format_7();
    assert_eq!(store.add_one(QUEUE, plain(None, Wait::Until(EPOCH + 900))), TaskStatus::DelayedUntil(EPOCH + 900));
    assert_eq!(store.add_one(QUEUE, plain(None, Wait::For(500))), TaskStatus::DelayedUntil(EPOCH + 501));
    store.set_clock(EPOCH - HOUR_MS);
    store.pass(10_000);
    let mut store = Store::restored(store.backup());
    store.time = store.machine.time();
    store.machine.apply(&mut store.map, &generation_entry(2)).unwrap();
    store.set_clock(EPOCH + 500);
    assert_eq!(store.counts(), [0, 2, 0, 0]);
    store.pass(2);
    assert_eq!(store.counts(), [1, 1, 0, 0]);
    store.set_clock(EPOCH + HOUR_MS);
    assert_eq!(store.add_one(QUEUE, plain(None, Wait::Until(0))), TaskStatus::Ready);
    store.set_clock(EPOCH - HOUR_MS);
    assert_eq!(store.work(9), [2, 1, 3]);
}

#[test]
fn a_delay_starts_no_earlier_than_any_correct_clock_shows() {
    let mut store = Store::in_format_7();
    let mut add = |error_ms, time| {
        store.apply(Some(Command::SetClock(Some(ClockReading { offset: EPOCH, error_ms }))));
        let append = Append { time, delay_ms: 99, ..messages(QUEUE, 1, 1) };
        let Ok(Written::Appended(task)) = store.write(Operation::Append(append)) else { panic!() };
        store.status(task)
    };
    assert_eq!(add(Some(700), EPOCH - HOUR_MS), TaskStatus::DelayedUntil(EPOCH + 800));
    assert_eq!(add(Some(0), EPOCH + 300), TaskStatus::DelayedUntil(EPOCH + 400));
    assert_eq!(add(Some(0), EPOCH + HOUR_MS), TaskStatus::DelayedUntil(EPOCH + 2_100));
    assert_eq!(add(None, EPOCH), TaskStatus::Delayed { remaining_ms: 100 });
    store.set_clock(EPOCH + HOUR_MS);
    assert_eq!(store.counts(), [3, 1, 0, 0]);
}

#[test]
fn a_timer_waits_until_the_time_is_known() {
    let mut store = Store::new();
    assert_eq!(store.add_one(QUEUE, plain(None, Wait::Until(0))), TaskStatus::DelayedUntil(0));
    store.pass(HOUR_MS);
    store.set_clock(EPOCH);
    assert_eq!(store.counts(), [1, 0, 0, 0]);
}

#[test]
fn more_timers_than_a_step_become_ready_in_the_order_of_both_clocks() {
    let mut store = Store::in_format_7();
    store.add_tasks(QUEUE, &[plain(None, Wait::NONE)]).unwrap();
    let lease = store.lease(1)[0].lease;
    store.write(Operation::release(lease, 150)).unwrap();
    store.add_tasks(QUEUE, &[plain(None, Wait::Until(EPOCH + 200))]).unwrap();
    store.add_tasks(QUEUE, &[plain(None, Wait::Until(EPOCH + 100)); 2 * STEP_ROWS]).unwrap();
    store.time += 300;
    assert!(store.settle() > 1);
    assert_eq!(store.work(3 * STEP_ROWS), Vec::from_iter((3..3 + 2 * STEP_ROWS as u64).chain([1, 2])));
}

#[test]
fn a_timer_replaces_any_task_that_waits() {
    for settings in [grouped(false, 1, 0), grouped(true, u32::MAX, 0)] {
        let mut store = Store::in_format_7();
        let set = |store: &mut Store, wait| (store.add_one(settings, replacing("t", wait)), store.counts());
        let only_timer = |time| (TaskStatus::DelayedUntil(time), [0, 1, 0, 0]);
        for time in [EPOCH + 500, EPOCH + 900, EPOCH + 200] {
            assert_eq!(set(&mut store, Wait::Until(time)), only_timer(time));
        }
        assert_eq!(set(&mut store, Wait::For(5_000)), only_timer(EPOCH + 200), "a delay postpones nothing");

        let release = |lease| Operation::Release { lease, wait: Wait::For(50), time: 0, pauses: Pauses::Nothing };
        let fail = |lease| nack(lease, None, false);
        for ending in [release, fail] {
            assert_eq!(set(&mut store, Wait::Until(0)), (TaskStatus::Ready, [1, 0, 0, 0]));
            let lease = store.lease(1)[0].lease;
            store.write(ending(lease)).unwrap();
            assert_eq!(set(&mut store, Wait::Until(EPOCH + 700)), only_timer(EPOCH + 700));
        }
        set(&mut store, Wait::Until(0));
        store.lease(1);
        assert_eq!(set(&mut store, Wait::Until(0)), (TaskStatus::Blocked, [0, 0, 1, 0]), "a running task stays");
    }
}

#[test]
fn a_pause_ends_by_itself_and_shortens_no_other() {
    let mut store = Store::in_format_7();
    store.pause_for(999);
    store.pause_for(10);
    store.append(messages(QUEUE, 1, 1)).unwrap();
    store.reopen();
    store.pass(1_000);
    assert_eq!((store.pause(), store.lease(1).len()), ((true, Some(EPOCH + 1_000)), 0));
    store.time += 1;
    assert_eq!((store.apply(None), store.pause()), (Some(Effect::Ready(CHANNEL)), (false, None)));

    let (lease, wait) = (store.lease(1)[0].lease, Wait::Until(EPOCH + HOUR_MS));
    store.write(Operation::Release { lease, wait, time: 0, pauses: Pauses::Queue }).unwrap();
    assert_eq!(store.pause(), (true, Some(EPOCH + HOUR_MS)));
    store.write(Operation::Resume(None)).unwrap();
    assert_eq!(
        store.write(Operation::Release { lease, wait, time: 0, pauses: Pauses::Queue }),
        Err(Refusal::LeaseLost)
    );
    assert_eq!(store.pause(), (false, None));

    store.pause_for(10);
    store.write(samples::pause(QUEUE)).unwrap();
    store.pause_for(10);
    store.set_clock(EPOCH + 2 * HOUR_MS);
    assert_eq!(store.pause(), (true, None));
}

#[test]
fn a_pause_outlasts_one_that_only_seems_longer_while_the_clock_is_in_doubt() {
    let mut store = Store::in_format_7();
    store.pause_for(5_000);
    store.apply(Some(Command::SetClock(Some(ClockReading { offset: EPOCH, error_ms: None }))));
    store.pause_for(999);
    store.set_clock(EPOCH + HOUR_MS);
    assert_eq!(store.pause(), (true, Some(EPOCH + HOUR_MS + 1_000)));
    store.pass(1_000);
    assert_eq!(store.pause(), (false, None));
}

#[test]
fn stored_delays_keep_what_is_left_when_the_nodes_first_agree() {
    let mut store = Store::new();
    let queues = STEP_ROWS as u64 / 2;
    let delayed = |delay_ms| Append { delay_ms, ..messages(QUEUE, 1, 1) };
    for channel in (1..queues).map(|number| ChannelKey(1_000 + number)).chain([ChannelKey(u64::MAX)]) {
        store.write_to(channel, Operation::Append(delayed(5_000))).unwrap();
    }
    for (group, delay_ms) in [("a", 0), ("a", 9_000), ("b", 0), ("b", 500)] {
        let groups = vec![GroupRun { group: Some(group.to_owned()), count: 1 }];
        store.write(in_groups(delayed(delay_ms), groups)).unwrap();
    }
    store.apply(Some(Command::SetClock(Some(ClockReading { offset: EPOCH - HOUR_MS, error_ms: None }))));
    store.pass(1_000);
    store.apply(Some(Command::SetClock(Some(ClockReading { offset: EPOCH - 1_000, error_ms: Some(0) }))));
    store.apply(None);
    store.reopen();
    assert!(store.settle() > 1, "the queues get their alarms in steps");

    store.set_clock(EPOCH - HOUR_MS);
    assert_eq!(store.work(9), [1, 3, 4], "a delay that had ended is not converted");
    store.set_clock(EPOCH + 4_001);
    assert_eq!(store.counts(), [0, queues + 1, 0, 0]);
    store.set_clock(EPOCH + 4_002);
    assert_eq!(store.counts(), [queues, 1, 0, 0]);
    store.set_clock(EPOCH + 8_001);
    assert_eq!(store.work(9), [0; 0]);
    store.pass(1);
    assert_eq!(store.work(9), [2]);
}

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn each_mutant_of_the_conversion_fails() {
    for mutant in [Mutant::ConvertsInDoubt, Mutant::ConvertsEndedDelays, Mutant::NeverArmsConvertedQueues] {
        assert!(fails_with(mutant, stored_delays_keep_what_is_left_when_the_nodes_first_agree), "{mutant:?} survives");
    }
}

#[test]
fn a_deleted_queue_has_no_alarm() {
    let mut store = Store::in_format_7();
    store.add_one(QUEUE, plain(None, Wait::For(10)));
    store.write(Operation::Delete).unwrap();
    assert!(!store.machine.has_alarms());
}

/// Data directories hold these bytes. Once they are released, a change needs a new format version.
#[test]
fn the_storage_format_is_stable() {
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let (mut store, settings) = (Store::in_format_7(), grouped(true, 2, 9));
    let mut text = format!("entry {}\n", hex(&store.last_entry));
    store.add_tasks(settings, &[plain(Some("a"), Wait::NONE); 3]).unwrap();
    let [first, second] = store.lease(2).try_into().unwrap();
    let tasks = [replacing("b", Wait::NONE), (Some("b"), Terms { wait: Wait::NONE, identity: Some(2) })];
    store.write(new_tasks(messages(settings, 2, 1), &tasks, None)).unwrap();
    // The file has these tasks in a newer layout than they need, which must be read as the same entry.
    let stored = include_str!("format-7.txt").lines().nth(1).unwrap();
    assert_eq!(Entry::decode(&unhex(&stored["entry ".len()..])).unwrap(), Entry::decode(&store.last_entry).unwrap());
    text += &format!("{stored}\n");
    let deferral = Deferral { until: 9, refused: Offer { due: 1, definition: 2, since: 3, resets: None }, reported: 4 };
    for operation in [
        new_tasks(messages(settings, 1, 1), &[plain(None, Wait::Until(EPOCH + 5))], Some("user")),
        Operation::Release { lease: first.lease, wait: Wait::For(7), time: EPOCH, pauses: Pauses::Queue },
        Operation::Nack(Nack { wait: Some(Wait::Until(EPOCH + 9)), ..Nack::new(second.lease) }),
        Operation::Pause { settings, group: None, duration_ms: Some(30), time: EPOCH },
        put("s", 10, 5),
        stored_offer("s", 1, 10, 5, 12),
        Operation::Schedule(Box::new(ScheduleChange::Defer("s".to_owned(), 1, deferral))),
        Operation::Schedule(Box::new(ScheduleChange::Delete("t".to_owned()))),
    ] {
        store.write(operation).unwrap();
        text += &format!("entry {}\n", hex(&store.last_entry));
    }
    store.reopen();
    for (key, value) in &store.map.rows {
        text += &format!("{} {}\n", hex(key), hex(value));
    }
    assert!(text == include_str!("format-7.txt"), "\n{text}");
}
