//! Crosses every pair of a queue's features in format 9. A random run uses both of them, and compares the machine with a small model of the
//! manual's rules after every operation. The model does not say whose turn it is, which `fair_groups` checks.

use std::collections::{BTreeMap, BTreeSet};

use super::cases::{CHANNEL, Store};
use super::fair_groups::LISTS;
use super::format_7::{grouped, new_tasks};
use super::format_8::with_priorities;
use super::{fails_with, messages, nack};
use crate::machine::keys::Space;
use crate::mutants::Mutant;
use crate::protocol::*;
use crate::simulation::{Rng, seeds};

const GROUPS: [&str; 2] = ["a", "b"];
/// The settings of [`grouped`].
const LEASE_MS: u64 = 1_000;
const BACKOFF_MS: u64 = 100;
const ATTEMPTS: u32 = 3;
const BYTES: u64 = 90;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Feature {
    At,
    Delay,
    Replace,
    Priority,
    Unordered,
    Pause,
    Cancel,
    Failure,
    Key,
}

use Feature::*;

const FEATURES: [Feature; 9] = [At, Delay, Replace, Priority, Unordered, Pause, Cancel, Failure, Key];

type Group = Option<&'static str>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Waiting,
    Leased { lease: Lease, expires: u64 },
    Dead,
}

#[derive(Clone, Copy, Debug)]
struct Known {
    group: Group,
    owner: Group,
    size: u64,
    priority: i8,
    is_exclusive: bool,
    is_timer: bool,
    /// Its identity, until it becomes a dead letter.
    identity: Option<u128>,
    state: State,
    /// The first time at which it may start.
    due: u64,
    /// Its place in an ordered group.
    joined: u64,
    attempts: u32,
    has_started: bool,
}

#[derive(Default)]
struct Model {
    is_unordered: bool,
    group_limit: usize,
    group_size: u64,
    now: u64,
    tasks: BTreeMap<u64, Known>,
    last: u64,
    joined: u64,
    /// The task of each group whose place a replacement can take.
    replaceable: BTreeMap<Group, u64>,
    /// When the pause of each group ends.
    pauses: BTreeMap<&'static str, u64>,
    keys: BTreeMap<u128, (u64, StoredTerms, Group)>,
    /// The dead letters that were retried since the last dialog opened.
    retried: BTreeSet<u64>,
}

impl Model {
    fn due(&self, wait: Wait) -> u64 {
        // Both clocks are rounded to milliseconds, and each adds one so that no wait ends early.
        match wait {
            Wait::For(0) => self.now,
            Wait::For(delay_ms) => self.now + delay_ms + 2,
            Wait::Until(time) => time + 1,
        }
    }

    fn turn(&self, task: &Known) -> Group {
        task.group.or(task.owner.filter(|_| self.is_unordered))
    }

    fn is_paused(&self, group: Group) -> bool {
        group.and_then(|group| self.pauses.get(group)).is_some_and(|end| *end > self.now)
    }

    fn pause(&mut self, group: &'static str, end: u64) {
        let latest = self.pauses.entry(group).or_default();
        *latest = end.max(*latest);
    }

    fn can_start(&self, task: &Known) -> bool {
        let turn = self.turn(task);
        let others = || self.tasks.values().filter(|other| self.turn(other) == turn && other.state != State::Dead);
        let has_place = if self.is_unordered {
            let leased = || others().filter(|other| other.state != State::Waiting);
            leased().count() < self.group_limit && !(task.is_exclusive && leased().any(|other| other.is_exclusive))
        } else {
            others().filter(|other| other.joined < task.joined).count() < self.group_limit
        };
        let is_held = self.with_identity(task).any(|(_, other)| other.joined < task.joined);
        let is_due = task.state == State::Waiting && task.due <= self.now;
        is_due && !is_held && !self.is_paused(turn) && (has_place || turn.is_none())
    }

    fn bytes(&self, group: Group) -> u64 {
        let is_counted = |task: &&Known| group.is_none() || task.group.or(task.owner) == group;
        self.tasks.values().filter(is_counted).map(|task| task.size).sum()
    }

    fn is_full(&self, group: Group) -> bool {
        let count = self.tasks.values().filter(|task| task.group.or(task.owner) == group).count() as u64;
        group.is_some()
            && self.group_size > 0
            && (count >= self.group_size || self.bytes(group) > BYTES - self.bytes(None))
    }

    /// Returns the tasks with this one's group and identity, the oldest first.
    fn with_identity(&self, like: &Known) -> impl Iterator<Item = (u64, Known)> {
        let is_like =
            |task: &Known| like.identity.is_some() && (task.group, task.identity) == (like.group, like.identity);
        self.tasks.iter().filter(move |(_, task)| is_like(task)).map(|(offset, task)| (*offset, *task))
    }

    fn add(&mut self, mut new: Known) -> Result<u64, Refusal> {
        let waiting = self.with_identity(&new).last().filter(|(_, old)| !old.has_started);
        let in_place =
            waiting.filter(|(offset, _)| self.is_unordered || self.replaceable.get(&new.group) == Some(offset));
        if in_place.is_none() && self.is_full(new.group.or(new.owner)) {
            return Err(Refusal::TaskGroupFull);
        }
        if self.bytes(None) + new.size > BYTES + in_place.map_or(0, |(_, old)| old.size) {
            return Err(Refusal::QueueFull);
        }

        (self.last, self.joined) = (self.last + 1, self.joined + 1);
        new.joined = in_place.map_or(self.joined, |(_, old)| old.joined);
        if let Some((offset, old)) = waiting.filter(|_| in_place.is_some() || new.is_timer) {
            self.tasks.remove(&offset);
            new.due = if new.is_timer { new.due } else { old.due.min(new.due) };
        }
        if new.is_exclusive || !self.is_unordered {
            self.replaceable.insert(new.group, self.last);
        }
        self.tasks.insert(self.last, new);
        Ok(self.last)
    }

    /// Ends a lease without an ack. Without `retry`, the task has failed for good.
    fn end_lease(&mut self, offset: u64, retry: Option<u64>) {
        let task = self.tasks.get_mut(&offset).unwrap();
        match retry {
            Some(due) => (task.state, task.due) = (State::Waiting, due),
            None => (task.state, task.identity) = (State::Dead, None),
        }
    }

    fn fail(&mut self, offset: u64, time: u64) {
        let attempts = self.tasks[&offset].attempts;
        self.end_lease(offset, (attempts < ATTEMPTS).then(|| time + (BACKOFF_MS << (attempts - 1)) + 1));
    }

    fn leases(&self) -> Vec<(u64, Lease)> {
        let lease = |task: &Known| {
            if let State::Leased { lease, expires } = task.state { Some((expires, lease)) } else { None }
        };
        let mut leases = Vec::from_iter(self.tasks.values().filter_map(lease));
        leases.sort();
        leases
    }

    fn retry(&mut self, offset: u64) {
        self.retried.insert(offset);
        self.joined += 1;
        let task = self.tasks.get_mut(&offset).unwrap();
        (task.state, task.attempts, task.due, task.joined) = (State::Waiting, 0, self.now, self.joined);
        if !self.is_unordered {
            self.replaceable.remove(&task.group);
        }
    }
}

struct Run {
    store: Store,
    rng: Rng,
    model: Model,
    features: BTreeSet<Feature>,
    used: BTreeSet<Feature>,
    /// The list of each task, as last read.
    lists: BTreeMap<u64, TaskList>,
    /// When a dialog has counted the tasks, and those that have been in the same list since.
    dialog: Option<(AsOf, BTreeMap<u64, TaskList>)>,
}

impl Run {
    fn settings(&self) -> Settings {
        let Model { is_unordered, group_limit, group_size, .. } = self.model;
        Settings { bytes: BYTES, ..grouped(is_unordered, group_limit as u32, group_size as u32) }
    }

    fn uses(&mut self, feature: Feature, percent: u64) -> bool {
        let is_used = self.features.contains(&feature) && self.rng.chance(percent);
        self.used.extend(is_used.then_some(feature));
        is_used
    }

    fn wait(&mut self) -> Wait {
        let millis = self.rng.below(600);
        match () {
            () if self.uses(At, 30) => Wait::Until(self.model.now + millis - 200),
            () if self.uses(Delay, 30) => Wait::For(millis),
            () => Wait::NONE,
        }
    }

    fn add(&mut self) {
        let group = *self.rng.pick(&[None, Some("a"), Some("a"), Some("b")]);
        let owner = self.rng.pick(&[None, None, Some("a")]).filter(|_| group.is_none());
        let identity = (group.is_some() && self.uses(Replace, 60)).then(|| *self.rng.pick(&[1, 1, 1, 2]));
        let has_priority = (group.is_none() || self.model.is_unordered) && self.uses(Priority, 40);
        let priority = if has_priority { *self.rng.pick(&[-100, -1, 1, 100]) } else { 0 };
        let wait = self.wait();
        let (key, size) = (self.uses(Key, 40).then(|| self.rng.below(25).into()), 1 + self.rng.below(12));

        let append = Append { key, time: self.model.now, ..messages(self.settings(), 1, size as u32) };
        let operation = new_tasks(append, &[(group, Terms { wait, identity })], owner);
        let outcome = self.store.write(with_priorities(operation, &[priority]));
        let cursor = |offset| Cursor { offset, ..self.store.as_of().end };
        if let Some(&(offset, terms, stored_group)) = key.and_then(|key| self.model.keys.get(&key)) {
            let terms = StoredTerms { has_same_group: group == stored_group, ..terms };
            return assert_eq!(outcome, Ok(Written::Repeated(cursor(offset), Some(terms))));
        }
        let added = self.model.add(Known {
            group,
            owner,
            size,
            priority,
            is_exclusive: identity.is_some(),
            is_timer: wait.until().is_some(),
            identity,
            state: State::Waiting,
            due: self.model.due(wait),
            joined: 0,
            attempts: 0,
            has_started: false,
        });
        assert_eq!(outcome, added.map(|offset| Written::Appended(cursor(offset))));
        let terms = StoredTerms { at: wait.until(), priority, replaces: identity.is_some(), has_same_group: true };
        self.model.keys.extend(key.zip(added.ok()).map(|(key, offset)| (key, (offset, terms, group))));
    }

    fn lease(&mut self) {
        let (limit, model) = (1 + self.rng.below(2) as u32, &mut self.model);
        let tasks = self.store.lease(limit);
        assert_eq!(tasks.is_empty(), !model.tasks.values().any(|task| model.can_start(task)));
        for Task { lease, attempt, priority, .. } in tasks {
            let task = model.tasks[&lease.task.offset];
            assert!(model.can_start(&task), "{task:?} starts");
            let is_better = |other: &&Known| model.turn(other) == model.turn(&task) && other.priority > task.priority;
            let better = model.tasks.values().filter(is_better).find(|other| model.can_start(other));
            assert!(better.is_none(), "{task:?} passes {better:?}");
            assert_eq!((attempt, priority), (task.attempts + 1, task.priority));
            let state = State::Leased { lease, expires: model.now + LEASE_MS + 1 };
            model.tasks.insert(lease.task.offset, Known { state, attempts: attempt, has_started: true, ..task });
        }
    }

    fn end_lease(&mut self, lease: Lease) {
        let (offset, time) = (lease.task.offset, self.model.now);
        let operation = if self.uses(Failure, 45) {
            self.model.fail(offset, time);
            self.rng.pick(&[nack(lease, None, false), Operation::Disconnect(vec![lease])]).clone()
        } else if self.uses(Failure, 15) {
            self.model.end_lease(offset, None);
            nack(lease, None, true)
        } else if self.rng.chance(30) {
            let (wait, pauses) = (self.wait(), self.uses(Pause, 40));
            let (due, turn) = (self.model.due(wait), self.model.turn(&self.model.tasks[&offset]));
            let operation = if pauses {
                Operation::Release { lease, wait, time, pauses: Pauses::Group }
            } else {
                Operation::Release { lease, wait, time, pauses: if pauses { Pauses::Queue } else { Pauses::Nothing } }
            };
            match turn {
                Some(group) if pauses => self.model.pause(group, due),
                None if pauses => return assert_eq!(self.store.write(operation), Err(Refusal::NoGroup)),
                _ => {}
            }
            self.model.tasks.get_mut(&offset).unwrap().attempts -= 1;
            self.model.end_lease(offset, Some(due));
            operation
        } else {
            self.model.tasks.remove(&offset);
            Operation::Ack(lease, None)
        };
        self.store.write(operation).unwrap();
    }

    fn pass(&mut self, millis: u64) {
        self.model.now += millis;
        self.store.pass(millis);
        for (expires, lease) in self.model.leases() {
            if expires <= self.model.now {
                self.model.fail(lease.task.offset, expires);
            }
        }
    }

    fn pause_or_resume(&mut self, group: &'static str) {
        let operation = if self.rng.chance(50) {
            self.model.pauses.remove(group);
            Operation::Resume(Some(group.to_owned()))
        } else {
            let duration_ms = self.rng.chance(70).then(|| self.rng.below(800));
            self.model.pause(group, duration_ms.map_or(u64::MAX, |millis| self.model.due(Wait::For(millis))));
            Operation::Pause {
                settings: self.settings(),
                group: Some(group.to_owned()),
                duration_ms,
                time: self.model.now,
            }
        };
        self.store.write(operation).unwrap();
    }

    fn cancel_group(&mut self, group: &'static str, as_of: Option<AsOf>) {
        let operation =
            Operation::CancelAll { tasks: Cancelled::Waiting(group.to_owned(), None), as_of, progress: None };
        let before = self.model.tasks.len();
        self.model.tasks.retain(|offset, task| {
            if as_of.is_some_and(|as_of| *offset > as_of.end.offset || self.model.retried.contains(offset)) {
                return true;
            }
            task.group != Some(group) || task.state != State::Waiting
        });
        assert_eq!(self.store.in_steps(operation), (before - self.model.tasks.len()) as u64);
    }

    /// Confirms a dialog's bulk action.
    fn confirm(&mut self, as_of: AsOf, counted: &BTreeMap<u64, TaskList>) {
        let (list, group) = (*self.rng.pick(&LISTS), *self.rng.pick(&[None, Some("a")]));
        let is_counted = |(offset, task): &(&u64, &Known)| {
            counted.get(offset) == Some(&list) && (group.is_none() || task.group == group)
        };
        let counted = Vec::from_iter(self.model.tasks.iter().filter(is_counted).map(|(offset, _)| *offset));
        let group = group.map(str::to_owned);
        if list == TaskList::Dead && self.rng.chance(70) {
            assert_eq!(
                self.store.in_steps(Operation::Retry { task: None, group, as_of: Some(as_of), progress: None }),
                counted.len() as u64
            );
            return counted.into_iter().for_each(|offset| self.model.retry(offset));
        }
        let count = self.store.in_steps(Operation::CancelAll {
            tasks: Cancelled::Listed(list, group),
            as_of: Some(as_of),
            progress: None,
        });
        let is_gone = |offset: &u64| {
            let task = Cursor { offset: *offset, ..as_of.end };
            self.store.machine.task(&self.store.map, CHANNEL, task, self.store.time).unwrap().is_none()
        };
        let gone = Vec::from_iter(counted.iter().copied().filter(is_gone));
        assert_eq!(count, gone.len() as u64, "the dialog has not counted a task");
        // These features can move a waiting task within its list, which spares it too.
        let can_move = [Replace, Priority, Pause].iter().any(|feature| self.features.contains(feature));
        assert!(gone == counted || can_move && !matches!(list, TaskList::Leased | TaskList::Dead));
        self.model.tasks.retain(|offset, _| !gone.contains(offset));
    }

    fn act(&mut self) {
        let (group, leases) = (*self.rng.pick(&GROUPS), self.model.leases());
        match self.rng.below(100) {
            0..32 => self.add(),
            32..52 => self.lease(),
            52..74 if !leases.is_empty() => {
                let (_, lease) = *self.rng.pick(&leases);
                self.end_lease(lease);
            }
            52..82 => {
                let millis = self.rng.below(350);
                self.pass(millis);
            }
            82..88 if self.uses(Pause, 100) => self.pause_or_resume(group),
            88..91 if self.uses(Cancel, 100) => self.cancel_group(group, None),
            91..99 if self.uses(Cancel, 100) => match self.dialog.clone().filter(|_| self.rng.chance(70)) {
                Some((as_of, _)) if self.rng.chance(25) => self.cancel_group(group, Some(as_of)),
                Some((as_of, counted)) => self.confirm(as_of, &counted),
                None => {
                    self.dialog = Some((self.store.as_of(), self.lists.clone()));
                    self.model.retried.clear();
                }
            },
            99 => self.store.reopen(),
            _ => {}
        }
    }

    fn compare(&mut self) {
        let (model, mut groups) = (&self.model, BTreeMap::new());
        self.lists.clear();
        for list in LISTS {
            for TaskInfo { cursor, attempts, placement, .. } in self.store.listed(list, None) {
                let task = model.tasks.get(&cursor.offset).expect("the task has ended");
                let is_right = match (list, task.state) {
                    (TaskList::Ready, State::Waiting) => model.can_start(task),
                    (TaskList::Delayed, State::Waiting) => task.due > model.now,
                    (TaskList::Blocked, State::Waiting) => placement.due.is_some() == (task.due > model.now),
                    (TaskList::Leased, State::Leased { .. }) | (TaskList::Dead, State::Dead) => true,
                    _ => false,
                };
                assert!(is_right, "{task:?} is {list:?} at {}", model.now);
                assert_eq!((attempts, placement.priority), (task.attempts, task.priority));
                self.lists.insert(cursor.offset, list);
                *groups.entry((task.group.or(task.owner), list as u8)).or_insert(0) += 1;
            }
        }
        assert!(self.lists.keys().eq(model.tasks.keys()), "a task is lost");
        if let Some((_, counted)) = &mut self.dialog {
            counted.retain(|offset, list| self.lists.get(offset) == Some(list));
        }

        let (mut largest, mut paused) = (Vec::new(), Vec::new());
        for name in GROUPS {
            let [ready, delayed, leased, blocked, dead] =
                LISTS.map(|list| groups.get(&(Some(name), list as u8)).copied().unwrap_or(0));
            let [info] = self.store.groups(GroupQuery::Named(name.to_owned())).try_into().unwrap();
            assert_eq!((info.counts, info.blocked), (QueueCounts { ready, delayed, leased, dead }, blocked));
            let expected = (model.bytes(Some(name)), model.is_full(Some(name)), model.is_paused(Some(name)));
            assert_eq!((info.bytes, info.is_full, info.is_paused), expected);
            paused.extend(info.is_paused.then(|| info.clone()));
            largest.extend((info.tasks() > 0).then_some(info));
        }
        for (query, expected) in [(GroupQuery::Largest(9), largest), (GroupQuery::Paused(9), paused)] {
            let listed = self.store.groups(query);
            assert!(listed.is_sorted_by_key(|info| !info.tasks()) && listed.len() == expected.len());
            assert!(listed.iter().all(|info| expected.contains(info)));
        }
    }

    /// Empties the queue, and checks that no row is left.
    fn finish(&mut self) {
        for group in GROUPS {
            self.store.write(Operation::Resume(Some(group.to_owned()))).unwrap();
        }
        self.store.settle();
        // Each cancellation can unblock a task, and spares that.
        while LISTS.map(|list| self.store.in_steps(samples::cancel_list(list, None))) != [0; 5] {}
        self.store.pass(2 * KEY_AGE_MS);
        assert!(!self.store.map.rows.keys().any(|key| Space::Data.contains(key)));
        assert_eq!(self.store.machine.header(&self.store.map, CHANNEL).charged, 0);
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        #[cfg(feature = "instrumented")]
        crate::steps::set_small(false);
    }
}

fn pairs() -> Vec<[Feature; 2]> {
    FEATURES
        .into_iter()
        .flat_map(|first| FEATURES.into_iter().filter(move |second| first < *second).map(move |second| [first, second]))
        .collect()
}

/// The first seed of each pair has only those two features. Later ones add others.
fn run(seed: u64) {
    let (pairs, mut rng) = (pairs(), Rng::new(seed));
    let (round, pair) = (seed as usize / pairs.len(), pairs[seed as usize % pairs.len()]);
    #[cfg(feature = "instrumented")]
    crate::steps::set_small(rng.chance(50));
    let features = BTreeSet::from_iter(
        FEATURES.into_iter().filter(|feature| pair.contains(feature) || round > 0 && rng.chance(70)),
    );
    let store = Store::in_format_9();
    let model = Model {
        is_unordered: features.contains(&Unordered),
        group_limit: *rng.pick(&[1, 2, 99]),
        group_size: *rng.pick(&[0, 6, 99]),
        now: store.wall_time(),
        ..Model::default()
    };
    let mut run = Run { store, rng, model, features, used: [Unordered].into(), lists: BTreeMap::new(), dialog: None };
    for _ in 0..200 {
        run.act();
        run.store.settle();
        run.compare();
    }
    assert!(round > 0 || pair.iter().all(|feature| run.used.contains(feature)), "{pair:?} is not crossed");
    run.finish();
}

#[test]
fn every_pair_of_features_follows_the_manual() {
    let fails = |seed: &u64| std::panic::catch_unwind(|| run(*seed)).is_err();
    assert_eq!(Vec::from_iter(seeds(2 * pairs().len() as u64).filter(fails).take(3)), [0; 0], "failed seeds");
}

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn each_mutant_fails_a_pair() {
    use Mutant::*;
    let survives =
        |mutant: &Mutant| !(0..20 * pairs().len() as u64).rev().any(|seed| fails_with(*mutant, || run(seed)));
    let mutants = [
        ReplacesStartedTasks,
        TimersDeleteStartedTasks,
        DeletesReplacedTasksAfterFailure,
        CancelsRunningTasks,
        SuccessorsDoNotWait,
        DeadLettersHoldSuccessors,
        ForgetsPredecessorOfDeletedTask,
        PrioritiesStartHeldTasks,
        ReplacesOnlyLastOfGroup,
        KeepsMovedTimers,
        CancelsTasksOfOwners,
        CancelsLaterReplacements,
        CancelsLaterDeadLetters,
        CancelsLaterLeases,
        RepeatsForgetTerms,
        OwnersTakeNoTurns,
        IgnoresGroupBytes,
        IgnoresPriorities,
        NegativePrioritiesPassOthers,
        PrioritiesWaitForExclusivePlace,
        LeasesPausedGroups,
        GroupPausesNeverEnd,
    ];
    assert_eq!(Vec::from_iter(mutants.into_iter().filter(survives)), [], "survivors");
}
