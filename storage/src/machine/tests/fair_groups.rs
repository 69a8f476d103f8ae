//! The groups of format 7: unordered queues, the sizes of groups, and timers. A random run compares the listings with a model after every
//! operation, and checks that they follow the rules of the manual.

use std::collections::{BTreeMap, BTreeSet};

use super::cases::{CHANNEL, Store};
use super::format_7::{EPOCH, HOUR_MS, NewTask, grouped, new_tasks, plain, replacing};
use super::{fails_with, messages, nack};
use crate::machine::Selection;
use crate::machine::keys::Space;
use crate::machine::update::STEP_ROWS;
use crate::mutants::Mutant;
use crate::protocol::*;
use crate::simulation::{Rng, seeds};

const SEEDS: u64 = 24;
const GROUPS: [Group; 4] = [None, Some("a"), Some("b"), Some("c")];
pub(super) const LISTS: [TaskList; 5] =
    [TaskList::Ready, TaskList::Delayed, TaskList::Leased, TaskList::Blocked, TaskList::Dead];

type Group = Option<&'static str>;

#[derive(Clone, Copy, Debug)]
struct Known {
    group: Group,
    /// The group whose size it counts towards.
    counted_in: Group,
    is_exclusive: bool,
    /// The time of the wall clock that it waits for.
    due: Option<u64>,
    /// Where it was last listed.
    list: TaskList,
    was_leased: bool,
    was_dead: bool,
}

#[derive(Clone, Default)]
struct Model {
    tasks: BTreeMap<u64, Known>,
    last: u64,
    /// The offset and the identity of the task that each group's next replacement looks at.
    replaceable: BTreeMap<Group, (u64, u128)>,
}

impl Model {
    /// Returns whether the task has replaced another.
    fn add(&mut self, (group, terms): (Group, Terms), owner: Group, now: u64, is_unordered: bool) -> bool {
        let Terms { wait, identity } = terms;
        let mut due = due_time(wait, now);
        let candidate = self.replaceable.get(&group).filter(|(_, other)| Some(*other) == identity);
        let is_replaced = |old: &Known| {
            !old.was_leased || wait.until().is_some() && !matches!(old.list, TaskList::Leased | TaskList::Dead)
        };
        let replaced = candidate.filter(|(offset, _)| self.tasks.get(offset).is_some_and(is_replaced));
        let old = replaced.and_then(|(offset, _)| self.tasks.remove(offset));
        if let Some(old) = old.filter(|_| wait.until().is_none()) {
            due = if old.due.is_some_and(|due| due < now) { old.due } else { old.due.min(due) };
        }

        self.last += 1;
        let (counted_in, is_exclusive, list) = (group.or(owner), identity.is_some(), TaskList::Blocked);
        self.tasks.insert(
            self.last,
            Known { group, counted_in, is_exclusive, due, list, was_leased: false, was_dead: false },
        );
        match identity {
            Some(identity) => _ = self.replaceable.insert(group, (self.last, identity)),
            None if !is_unordered => _ = self.replaceable.remove(&group),
            None => {}
        }
        old.is_some()
    }

    fn count(&self, matches: impl Fn(&Known) -> bool) -> u32 {
        self.tasks.values().filter(|task| matches(task)).count() as u32
    }
}

fn due_time(wait: Wait, now: u64) -> Option<u64> {
    match wait {
        Wait::For(delay_ms) => (delay_ms > 0).then_some(now + delay_ms + 1),
        Wait::Until(time) => (time >= now).then_some(time),
    }
}

impl Store {
    /// Returns all pages of a list.
    pub(super) fn listed(&self, list: TaskList, group: Option<&str>) -> Vec<TaskInfo> {
        let (mut tasks, mut after) = (Vec::new(), None);
        loop {
            let selection = (Selection::new(list, group), after);
            let (page, next) = self.machine.list_tasks(&self.map, CHANNEL, selection, 7, self.time).unwrap();
            tasks.extend(page);
            after = next;
            if after.is_none() {
                return tasks;
            }
        }
    }

    /// Does all steps of a bulk operation, and returns the number of its tasks.
    pub(super) fn in_steps(&mut self, mut operation: Operation) -> u64 {
        let mut total = 0;
        loop {
            match self.write(operation.clone()).unwrap() {
                Written::Count(count) => return total + count,
                Written::Cancelled(count, next) => {
                    total += count;
                    operation.continue_after(next);
                }
                other => panic!("{other:?}"),
            }
        }
    }
}

struct Run {
    store: Store,
    rng: Rng,
    model: Model,
    is_unordered: bool,
    group_limit: u32,
    group_size: u32,
    leases: Vec<Lease>,
    /// How many leases the second group has had since the first has been waiting for its turn.
    passes: BTreeMap<(Group, Group), u32>,
    /// The groups that have lost a ready task. Their other ready tasks keep their rounds.
    uneven: BTreeSet<Group>,
}

impl Run {
    fn settings(&self) -> Settings {
        grouped(self.is_unordered, self.group_limit, self.group_size)
    }

    fn wait(&mut self) -> Wait {
        let (millis, now) = (self.rng.below(600), self.store.wall_time());
        *self.rng.pick(&[Wait::NONE, Wait::NONE, Wait::NONE, Wait::For(millis), Wait::Until(now + millis - 200)])
    }

    fn add(&mut self) {
        let (mut model, mut tasks, mut grown) = (self.model.clone(), Vec::<NewTask>::new(), BTreeSet::new());
        let owner = *self.rng.pick(&[None, Some("a")]);
        for _ in 0..=self.rng.below(4) {
            let group = *self.rng.pick(&GROUPS);
            // The manual leaves open whether a timer replaces a dead letter that has been retried.
            let is_open = model.replaceable.get(&group).and_then(|(offset, _)| model.tasks.get(offset));
            let wait = if is_open.is_some_and(|task| task.was_dead) { Wait::NONE } else { self.wait() };
            let terms = Terms { wait, identity: group.and(*self.rng.pick(&[None, None, Some(1), Some(1), Some(2)])) };
            for _ in 0..=self.rng.below(2) {
                if !model.add((group, terms), owner, self.store.wall_time(), self.is_unordered) {
                    grown.extend(group.or(owner));
                }
                tasks.push((group, terms));
            }
        }
        let is_full = |group: &&str| (1..model.count(|task| task.counted_in == Some(group))).contains(&self.group_size);
        let refusal = grown.iter().any(is_full).then_some(Refusal::TaskGroupFull);
        let operation = new_tasks(messages(self.settings(), tasks.len(), 1), &tasks, owner);
        let result = self.store.write(operation).map_err(|refusal| match refusal {
            Refusal::TaskGroupsFull(_) => Refusal::TaskGroupFull,
            other => other,
        });
        assert_eq!(result.err(), refusal, "{tasks:?}");
        if refusal.is_none() {
            self.model = model;
        }
    }

    fn lease(&mut self) {
        let (limit, ready) = (1 + self.rng.below(3) as u32, self.model.count(|task| task.list == TaskList::Ready));
        let tasks = self.store.lease(limit);
        assert!(tasks.len() as u32 == limit.min(ready), "{} of {ready} ready tasks", tasks.len());
        for Task { lease, .. } in tasks {
            self.leases.push(lease);
            let task = self.model.tasks.get_mut(&lease.task.offset).unwrap();
            (task.list, task.was_leased) = (TaskList::Leased, true);
            let served = task.group;
            self.passes.retain(|(waiting, _), _| *waiting != served);
            for waiting in GROUPS.into_iter().filter(|group| self.is_unordered && *group != served) {
                let is_even = !self.uneven.contains(&waiting) && !self.uneven.contains(&served);
                if is_even && self.model.count(|task| task.group == waiting && task.list == TaskList::Ready) > 0 {
                    let passes = self.passes.entry((waiting, served)).or_default();
                    *passes += 1;
                    assert!(*passes <= 2, "{served:?} passes {waiting:?} again");
                }
            }
        }
    }

    fn end_lease(&mut self, lease: Lease) {
        let (wait, now) = (self.wait(), self.store.wall_time());
        let (operation, wait) = match (self.rng.below(8), wait) {
            (0, _) => (nack(lease, None, self.rng.chance(30)), Wait::NONE),
            (1, _) => (Operation::Extend { lease, lease_ms: None }, Wait::NONE),
            (2 | 3, Wait::Until(_)) => (Operation::Nack(Nack { wait: Some(wait), ..Nack::new(lease) }), wait),
            (2 | 3, _) => (Operation::Release { lease, wait, time: now, pauses: Pauses::Nothing }, wait),
            _ => {
                self.model.tasks.remove(&lease.task.offset);
                (Operation::Ack(lease, None), Wait::NONE)
            }
        };
        match (self.store.write(operation), self.model.tasks.get_mut(&lease.task.offset)) {
            (Ok(_), Some(task)) => task.due = due_time(wait, now),
            (outcome, _) => assert!(matches!(outcome, Ok(_) | Err(Refusal::LeaseLost)), "{outcome:?}"),
        }
    }

    fn cancel_or_retry(&mut self, list: TaskList, group: Group, retries: bool) {
        let is_selected = |task: &Known| task.list == list && (group.is_none() || task.group == group);
        let operation = match (group.map(str::to_owned), retries) {
            (None, false) => samples::cancel_list(list, None),
            (None, true) => Operation::retry(None),
            (Some(group), false) => samples::cancel_list(list, Some(&group)),
            (Some(group), true) => samples::retry_group(&group),
        };
        assert_eq!(self.store.in_steps(operation), u64::from(self.model.count(is_selected)));
        for task in self.model.tasks.values().filter(|task| retries && !self.is_unordered && is_selected(task)) {
            self.model.replaceable.remove(&task.group);
        }
        self.model.tasks.retain(|_, task| retries || !is_selected(task));
    }

    fn step_clock(&mut self) {
        let on_log_time = |store: &Store| {
            let tasks = [TaskList::Leased, TaskList::Delayed].map(|list| store.listed(list, None)).concat();
            Vec::from_iter(tasks.into_iter().filter(|task| !matches!(task.status, TaskStatus::DelayedUntil(_))))
        };
        let before = on_log_time(&self.store);
        let step = *self.rng.pick(&[-300, 300, -(HOUR_MS as i64), HOUR_MS as i64]);
        self.store.set_clock(self.store.wall_time().saturating_add_signed(step));
        assert_eq!(on_log_time(&self.store), before, "a lease or a backoff follows the wall clock");
    }

    fn act(&mut self) {
        let (list, group) = (*self.rng.pick(&LISTS), *self.rng.pick(&GROUPS));
        match self.rng.below(100) {
            0..20 if self.model.tasks.len() < 30 => self.add(),
            0..45 => self.lease(),
            45..78 if !self.leases.is_empty() => {
                let lease = self.leases.swap_remove(self.rng.below(self.leases.len() as u64) as usize);
                self.end_lease(lease);
            }
            45..86 => self.store.pass(self.rng.below(400)),
            86..89 => self.step_clock(),
            89..92 => self.cancel_or_retry(list, group, false),
            92..94 => self.cancel_or_retry(TaskList::Dead, group, true),
            94..97 => {
                if let Some(task) = self.store.listed(list, group).first().map(|task| task.cursor)
                    && self.store.write(Operation::Run(task)).is_ok()
                {
                    self.model.tasks.get_mut(&task.offset).unwrap().due = None;
                }
            }
            97 | 98 => {
                self.group_size = *self.rng.pick(&[0, 3, 8]);
                self.store.write(Operation::Configure { revision: 1, settings: self.settings() }).unwrap();
            }
            _ => self.store.reopen(),
        }
    }

    /// Compares the lists with the model, and notes where each task is.
    fn read_lists(&mut self) {
        let (now, group, mut offsets) = (self.store.wall_time(), *self.rng.pick(&GROUPS[1..]), Vec::new());
        let (_, QueueStats { counts, blocked, .. }) =
            self.store.machine.describe_queue(&self.store.map, CHANNEL, self.store.time).unwrap();
        for (list, count) in LISTS.into_iter().zip([counts.ready, counts.delayed, counts.leased, blocked, counts.dead])
        {
            let tasks = self.store.listed(list, None);
            assert_eq!(tasks.len() as u64, count, "{list:?}");
            let of_group = tasks.iter().filter(|task| task.group.as_deref() == group);
            assert!(of_group.eq(&self.store.listed(list, group)), "{list:?} of {group:?}");
            for TaskInfo { cursor, status, .. } in tasks {
                offsets.push(cursor.offset);
                let task = self.model.tasks.get_mut(&cursor.offset).expect("the task has ended");
                assert!(task.list != TaskList::Ready || list == TaskList::Ready, "{task:?} is {status:?}");
                task.list = list;
                task.was_dead |= list == TaskList::Dead;
                if self.is_unordered || list != TaskList::Blocked {
                    task.due.take_if(|due| *due < now || list == TaskList::Dead);
                    assert_eq!(if let TaskStatus::DelayedUntil(due) = status { Some(due) } else { None }, task.due);
                }
            }
        }
        offsets.sort_unstable();
        assert!(offsets.iter().eq(self.model.tasks.keys()), "a task is lost");
    }

    fn check_places(&self, group: Group) {
        let has_place = |task: &Known| {
            let waits_in_place = task.list == TaskList::Delayed && !self.is_unordered;
            task.group == group && (matches!(task.list, TaskList::Ready | TaskList::Leased) || waits_in_place)
        };
        let is_exclusive = |task: &Known| task.is_exclusive && self.is_unordered;
        let (taken, exclusive) =
            (self.model.count(has_place), self.model.count(|task| has_place(task) && is_exclusive(task)));
        let limit = group.map_or(u32::MAX, |_| self.group_limit);
        assert!(taken <= limit && exclusive <= 1, "{group:?} has {taken} places, and {exclusive} exclusive ones");
        for task in self.model.tasks.values().filter(|task| task.group == group && task.list == TaskList::Blocked) {
            assert!(taken == limit || is_exclusive(task) && exclusive == 1, "{task:?} could run");
        }
    }

    fn step(&mut self, act: impl FnOnce(&mut Run)) {
        let ready =
            Vec::from_iter(self.model.tasks.clone().into_iter().filter(|(_, task)| task.list == TaskList::Ready));
        act(self);
        self.store.settle();
        self.read_lists();
        let lost = ready.iter().filter(|(offset, _)| !self.model.tasks.contains_key(offset));
        self.uneven.extend(lost.map(|(_, task)| task.group));
        for group in GROUPS {
            self.check_places(group);
            if self.model.count(|task| task.group == group && task.list == TaskList::Ready) == 0 {
                self.uneven.remove(&group);
                self.passes.retain(|(waiting, _), _| *waiting != group);
            }
        }
        self.passes.retain(|(waiting, served), _| !self.uneven.contains(waiting) && !self.uneven.contains(served));
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        #[cfg(feature = "instrumented")]
        crate::steps::set_small(false);
    }
}

fn run(seed: u64) {
    #[cfg(feature = "instrumented")]
    crate::steps::set_small(seed % 2 == 1);
    let mut rng = Rng::new(seed);
    let mut run = Run {
        store: Store::in_format_7(),
        model: Model::default(),
        is_unordered: !seed.is_multiple_of(3),
        group_limit: *rng.pick(&[1, 2, 3, u32::MAX]),
        group_size: *rng.pick(&[0, 0, 5]),
        rng,
        leases: Vec::new(),
        passes: BTreeMap::new(),
        uneven: BTreeSet::new(),
    };
    run.store.write(Operation::Configure { revision: 1, settings: run.settings() }).unwrap();
    let empty = run.store.machine.totals();
    for _ in 0..250 {
        run.step(Run::act);
    }
    for list in [TaskList::Blocked].into_iter().chain(LISTS) {
        run.step(|run| run.cancel_or_retry(list, None, false));
    }
    run.store.set_clock(EPOCH + 1_000 * HOUR_MS);
    assert!(!run.store.map.rows.keys().any(|key| Space::Data.contains(key) || Space::Alarms.contains(key)));
    assert_eq!(run.store.machine.totals(), empty);
}

#[test]
fn random_operations_follow_the_rules_of_groups_and_timers() {
    let fails = |seed: &u64| std::panic::catch_unwind(|| run(*seed)).is_err();
    assert_eq!(Vec::from_iter(seeds(SEEDS).filter(fails).take(3)), [0; 0], "failed seeds");
}

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn each_mutant_fails_a_random_run() {
    use Mutant::*;
    for mutant in [
        IgnoresTurns,
        StaysInFirstRound,
        DelayedTasksTakePlaces,
        SharesExclusivePlace,
        NeverUnblocksAfterDelete,
        IgnoresOwners,
        RefusesReplacements,
        NeverCountsOlderTasks,
        KeepsEndedTasksCounted,
        TimerKeepsEarlierTime,
        TimerSparesRetries,
        BackoffFollowsWallClock,
    ] {
        assert!((0..SEEDS).any(|seed| fails_with(mutant, || run(seed))), "{mutant:?} survives");
    }
}

#[test]
fn a_later_group_size_counts_the_stored_tasks_in_steps() {
    let (mut store, size) = (Store::in_format_7(), 2 * STEP_ROWS + 10);
    let task = plain(Some("a"), Wait::NONE);
    store.add_tasks(grouped(true, 9, 0), &vec![task; size]).unwrap();
    let settings = grouped(true, 9, size as u32);
    store.write(Operation::Configure { revision: 1, settings }).unwrap();
    // The count has yet to reach this task.
    assert_eq!(store.work(1), [1]);
    store.reopen();
    store.settle();
    assert_eq!([(); 2].map(|()| store.add_tasks(settings, &[task]).err()), [None, Some(Refusal::TaskGroupFull)]);
}

/// Returns a queue in which each of many groups has these tasks.
fn with_groups(settings: Settings, groups: u64, tasks: impl Fn(&str) -> Vec<NewTask>) -> Store {
    let (mut store, names) = (Store::in_format_7(), Vec::from_iter((0..groups).map(|number| number.to_string())));
    store.add_tasks(settings, &Vec::from_iter(names.iter().flat_map(|name| tasks(name)))).unwrap();
    store
}

#[test]
fn a_lease_costs_the_same_among_many_groups() {
    let [few, many] = [100, 10_000].map(|groups| {
        let mut store = with_groups(grouped(true, 1, 9), groups, |name| vec![plain(Some(name), Wait::NONE); 2]);
        let before = store.map.touched();
        assert_eq!(store.work(100).len(), 100);
        store.map.touched() - before
    });
    assert!(many <= 2 * few, "100 leases and acks touch {few} rows, or {many}");
}

#[test]
fn a_backlog_and_its_retries_do_not_delay_another_group() {
    let (mut store, settings) = (Store::in_format_7(), grouped(true, u32::MAX, 0));
    store.add_tasks(settings, &vec![plain(Some("big"), Wait::NONE); 50_000]).unwrap();
    for Task { lease, .. } in store.lease(100) {
        store.write(nack(lease, None, false)).unwrap();
    }
    // The retries wait at first, and are then ready.
    for (millis, delayed) in [(0, 100), (500, 0)] {
        store.pass(millis);
        assert_eq!(store.counts()[1], delayed);
        let Ok(Written::Appended(task)) = store.add_tasks(settings, &[plain(Some("small"), Wait::NONE)]) else {
            panic!()
        };
        assert!(store.work(2).contains(&task.offset));
    }
}

#[test]
fn cancelling_a_timer_costs_the_same_among_many() {
    for settings in [grouped(false, 1, 0), grouped(true, u32::MAX, 0)] {
        let [few, many] = [100, 3_000].map(|timers| {
            let mut store = with_groups(settings, timers, |name| vec![replacing(name, Wait::Until(EPOCH + HOUR_MS))]);
            let before = store.map.touched();
            let lists = [TaskList::Blocked, TaskList::Ready, TaskList::Delayed, TaskList::Delayed];
            let counts = lists.map(|list| store.in_steps(samples::cancel_list(list, Some("50"))));
            assert_eq!(counts, [0, 0, 1, 0]);
            store.map.touched() - before
        });
        assert_eq!(few, many);
    }
}
