//! A queue that is paused, limited and edited at random, under the faults of [`random`].

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;

use super::client::{Client, Reply};
use super::shard::Load;
use super::world::World;
use super::{is_long, random, seeds};
use crate::machine::tests::{in_groups, messages, replace};
use crate::protocol::*;

pub(super) const SEEDS: u64 = 6;
const QUEUE: ChannelKey = ChannelKey(0);
const LEASE_MS: u64 = 1_500;
const WORKERS: usize = 4;
/// Producers stop after this many tasks, so that a run can end.
const TASKS_MAX: usize = 150;

fn limits(concurrency: u32, per_second: u32) -> LeaseLimits {
    let rate = NonZeroU32::new(per_second).map(|count| Rate { count, period_ms: 1_000.try_into().unwrap() });
    LeaseLimits { concurrency: NonZeroU32::new(concurrency), rate }
}

fn settings(limits: LeaseLimits) -> Settings {
    let kind = Kind::Queue(QueueSettings { limits, ..QueueSettings::new(LEASE_MS as u32, None, 0) });
    Settings { size: 1 << 30, bytes: 1 << 40, kind }
}

/// A task that has a receipt.
struct Added {
    group: Option<String>,
    identity: Option<u128>,
    was_leased: bool,
}

/// What follows from the responses so far.
#[derive(Default)]
struct Checker {
    is_paused: bool,
    limits: LeaseLimits,
    tasks: BTreeMap<Cursor, Added>,
    acked: BTreeSet<Cursor>,
    /// The tasks that a new leader has leased before it has repeated their receipts.
    leased_early: BTreeSet<Cursor>,
    /// No lease that is still to arrive has started before this time.
    earliest_start: u64,
    /// The leases that no worker has ended, and until when they are certainly valid.
    held: BTreeMap<Lease, u64>,
    /// The earliest start of each lease since the rate has changed.
    starts: Vec<u64>,
    leases: u64,
    confirmed_nacks: u64,
    stats: Option<QueueStats>,
}

impl Checker {
    fn on_written(&mut self, operation: Operation, result: Result<Written, Refusal>) {
        match (operation, result) {
            (Operation::Pause { .. }, Ok(_)) => self.is_paused = true,
            (Operation::Resume(None), Ok(_)) => self.is_paused = false,
            (
                Operation::Configure {
                    settings: Settings { kind: Kind::Queue(QueueSettings { limits, .. }), .. }, ..
                },
                Ok(_),
            ) => {
                if std::mem::replace(&mut self.limits, limits).rate != limits.rate {
                    self.starts.clear();
                }
            }
            (Operation::Append(append), Ok(Written::Appended(task))) => {
                let AppendOptions { groups, terms, .. } = append.options();
                let identity = if let TaskTerms::Shared(terms) = terms { terms.identity } else { None };
                self.on_added(task, groups[0].group.clone(), identity);
            }
            (Operation::Nack(_), Ok(_)) => self.confirmed_nacks += 1,
            // Permitted by docs/errors.md#error-codes: `queue-full`, `lease-lost`, `no-task` and `not-waiting`.
            (Operation::Append(_), Err(Refusal::StorageFull | Refusal::QueueFull))
            | (Operation::Nack(_), Err(Refusal::LeaseLost))
            | (Operation::Run(_), Ok(_) | Err(Refusal::NoTask | Refusal::NotWaiting))
            | (Operation::Ack(_, None), Ok(_)) => {}
            (operation, result) => panic!("{operation:?} has the result {result:?}"),
        }
    }

    fn on_added(&mut self, task: Cursor, group: Option<String>, identity: Option<u128>) {
        self.tasks.insert(task, Added { group, identity, was_leased: false });
        if self.leased_early.remove(&task) {
            self.check_order(task);
        }
    }

    fn on_lease(&mut self, now: u64, lease: Lease) {
        self.leases += 1;
        self.held.insert(lease, self.earliest_start + LEASE_MS);
        // Permitted by docs/groups.md#groups: a late ack of an expired lease finishes the task, and so ends its newer lease too.
        let is_valid = |(held, until): &(&Lease, &u64)| **until > now && !self.acked.contains(&held.task);
        let valid = self.held.iter().filter(is_valid).count() as u32;
        assert!(self.limits.concurrency.is_none_or(|limit| valid <= limit.get()), "{valid} leases are valid");
        self.starts.push(self.earliest_start);
        if let Some(rate) = self.limits.rate {
            for (further, start) in (0..).zip(self.starts.iter().rev()) {
                // Permitted by docs/queue-operations.md#limit-concurrency-and-rate: the rate has a tolerance of one lease and 100 ms.
                assert!(
                    further * 1_000 <= u64::from(rate.count.get()) * (now - start + 100),
                    "{lease:?} exceeds {rate:?}"
                );
            }
        }
        if self.tasks.contains_key(&lease.task) {
            self.check_order(lease.task);
        } else {
            self.leased_early.insert(lease.task);
        }
    }

    fn check_order(&mut self, leased: Cursor) {
        self.tasks.get_mut(&leased).unwrap().was_leased = true;
        let group = &self.tasks[&leased].group;
        for (earlier, _) in self.tasks.range(..leased).filter(|(_, task)| group.is_some() && task.group == *group) {
            assert!(self.has_ended(*earlier), "{leased:?} overtakes {earlier:?}");
        }
    }

    /// Whether a task was acknowledged, or may have been replaced by the next one in its group.
    fn has_ended(&self, cursor: Cursor) -> bool {
        let task = &self.tasks[&cursor];
        let next = || self.tasks.range(cursor..).skip(1).find(|(_, next)| next.group == task.group);
        // Permitted by docs/groups.md#replace-a-waiting-task: the next task deletes one that has never been leased.
        let is_replaceable = task.identity.is_some() && !task.was_leased;
        self.acked.contains(&cursor) || is_replaceable && next().is_some_and(|(_, next)| next.identity == task.identity)
    }
}

struct Run {
    world: World,
    client: Client,
    checker: Checker,
    revision: u32,
    /// The limit for the queue's bytes.
    bytes: u64,
}

impl Run {
    fn configure(&mut self, limits: LeaseLimits) {
        self.revision += 1;
        let settings = Settings { bytes: self.bytes, ..settings(limits) };
        self.client.write(QUEUE, Operation::Configure { revision: self.revision, settings });
    }

    fn add(&mut self, group: Option<&str>, identity: Option<u128>, delay_ms: u64) {
        let append = Append { delay_ms, ..messages(settings(LeaseLimits::NONE), 1, 8) };
        let groups = vec![GroupRun { group: group.map(str::to_owned), count: 1 }];
        let operation = match identity.filter(|_| group.is_some()) {
            None => in_groups(append, groups),
            Some(identity) => replace(append, groups, identity, None),
        };
        self.client.write(QUEUE, operation);
    }

    fn take(&mut self, limit: u32, waits: bool) {
        self.client.query(|ticket| samples::take(ticket, QUEUE, limit, waits));
    }

    fn exchange(&mut self) {
        // A new leader can start a lease before it repeats the confirmation of a resume.
        self.client.send(&mut self.world);
        // Permitted by docs/errors.md#status-codes: an unconfirmed write may have taken effect.
        let may_have_resumed =
            self.client.uncertain_writes().any(|operation| matches!(operation, Operation::Resume(None)));
        for (reply, made_at) in self.client.exchange(&mut self.world, 50) {
            let checker = &mut self.checker;
            // The other responses need no log entry, so they may overtake a lease.
            let tasks = match reply {
                Reply::Other(Response::Tasks { tasks, .. }) if tasks.is_empty() => continue,
                Reply::Other(Response::QueuesDescribed { queues, .. }) => {
                    checker.stats = Some(queues[0].1);
                    continue;
                }
                Reply::Written(operation, result) => {
                    checker.on_written(operation, result);
                    Vec::new()
                }
                Reply::Other(Response::Tasks { tasks, .. }) => tasks,
                Reply::Other(Response::Acked { acks, tasks, .. }) if acks == [Ok(()); 2] => Task::with_groups(tasks),
                Reply::Other(other) => panic!("{other:?}"),
            };
            checker.earliest_start = checker.earliest_start.max(made_at);
            for task in tasks {
                assert!(!checker.is_paused || may_have_resumed, "{:?} starts during a pause", task.lease);
                checker.on_lease(self.world.now, task.lease);
            }
        }
        let may_lack_receipt = self.client.uncertain_writes().any(|operation| operation.append().is_some());
        assert!(self.checker.leased_early.is_empty() || may_lack_receipt, "a leased task has no receipt");
    }

    /// Lets an operator, a producer or a worker do one thing.
    fn act(&mut self) {
        let (rng, tasks) = (&mut self.world.rng, &self.checker.tasks);
        match rng.below(100) {
            0 => self.client.write(QUEUE, samples::pause(settings(LeaseLimits::NONE))),
            1..5 => self.client.write(QUEUE, Operation::Resume(None)),
            5 => {
                let new = limits(rng.below(4) as u32, *rng.pick(&[0, 1, 2, 30]));
                self.configure(new);
            }
            6..10 => {
                if let Some(task) = tasks.keys().nth_back(rng.below(6) as usize) {
                    self.client.write(QUEUE, Operation::Run(*task));
                }
            }
            10..35 if tasks.len() < TASKS_MAX => {
                let (group, identity) =
                    (*rng.pick(&[None, Some("a"), Some("b")]), *rng.pick(&[None, Some(0), Some(0), Some(1)]));
                let delay_ms = *rng.pick(&[0, 0, 100]);
                self.add(group, identity, delay_ms);
            }
            roll @ 35..65 if self.client.pending_queries() < WORKERS => self.take(1 + roll as u32 % 3, roll < 55),
            roll @ 65.. => {
                let Some((lease, _)) = self.checker.held.pop_first() else { return };
                if roll < 85 {
                    self.checker.acked.insert(lease.task);
                    let limit = roll as u32 % 3;
                    self.client.query(|ticket| Request::Take {
                        ticket,
                        channel: QUEUE,
                        acks: Some(vec![lease; 2]),
                        limit,
                        lease_ms: None,
                        waits: false,
                        details: TakeDetails::default(),
                    });
                } else if roll < 98 {
                    let failure = Failure { time: Some(roll), stack: Some("at handler".to_owned()) };
                    let nack = Operation::Nack(Nack { failure: Some(failure), ..Nack::new(lease) });
                    self.client.write(QUEUE, nack);
                }
            }
            _ => {}
        }
    }

    /// Runs workers that only wait and acknowledge, so that nothing but the leader's own wake-ups starts a lease.
    #[track_caller]
    fn work_until(&mut self, what: &str, limit: u64, mut is_done: impl FnMut(&mut Run) -> bool) {
        let end = self.world.now + limit;
        while !is_done(self) {
            assert!(self.world.now <= end, "not within {limit} ms: {what}");
            while let Some((lease, _)) = self.checker.held.pop_first() {
                self.checker.acked.insert(lease.task);
                self.client.write(QUEUE, Operation::Ack(lease, None));
            }
            while self.client.pending_queries() < WORKERS {
                self.take(1, true);
            }
            self.exchange();
        }
    }

    fn work_for(&mut self, duration: u64) {
        let end = self.world.now + duration;
        self.work_until("time passes", duration, |run| run.world.now >= end);
    }

    #[track_caller]
    fn drain(&mut self, what: &str, limit: u64) {
        self.work_until(what, limit, |Run { client, checker, .. }| {
            client.pending_writes() == 0 && checker.tasks.keys().rev().all(|task| checker.has_ended(*task))
        });
    }

    fn describe(&mut self) -> QueueStats {
        self.client.query(|ticket| Request::DescribeQueues { ticket, channels: vec![QUEUE] });
        self.work_until("the queue is described", 10_000, |run| run.checker.stats.is_some());
        self.checker.stats.take().unwrap()
    }

    fn applied(&self) -> u64 {
        self.world.process(self.world.leader().unwrap()).unwrap().partition.inspect().unwrap().applied
    }

    fn check_limits_are_used(&mut self) {
        for (limits, tasks, millis) in [(limits(1, 0), 5, 500), (limits(0, 20), 27, 1_500)] {
            self.configure(limits);
            for _ in 0..tasks {
                self.add(None, None, 0);
            }
            self.drain("waiting workers get what the limits allow", millis);
        }
    }

    fn check_edits_do_not_postpone(&mut self) {
        let before = self.checker.leases;
        for _ in 0..7 {
            self.add(Some("a"), Some(0), 600);
            self.work_for(100);
        }
        assert_eq!(self.checker.leases - before, 1, "runs during continuous edits");
        self.drain("the last edit runs", 1_000);
    }

    fn check_pause_writes_nothing(&mut self) {
        self.client.write(QUEUE, samples::pause(settings(LeaseLimits::NONE)));
        self.add(None, None, 0);
        // The timer of the last lease still fires.
        self.work_for(LEASE_MS + 200);
        let before = self.applied();
        for number in WORKERS..110 {
            self.take(1, number < 100);
        }
        self.work_for(500);
        assert_eq!(self.describe().activity.map(|queue| (queue.is_paused, queue.waiting_workers)), Some((true, 100)));
        assert_eq!(self.applied(), before, "a paused queue writes for its workers");
        self.client.write(QUEUE, Operation::Resume(None));
        self.drain("a resume wakes the workers", 500);
    }
}

pub(super) fn run(seed: u64) {
    // In some runs, ten tasks fill the queue.
    let bytes = if seed % 5 == 4 { 80 } else { settings(LeaseLimits::NONE).bytes };
    let (world, client, checker) = (random::world(seed), Client::default(), Checker::default());
    let mut run = Run { world, client, checker, revision: 0, bytes };
    run.world.clients.load = Load::Idle;
    run.world.start_together([3, 1, 3, 3][seed as usize % 4]);
    run.client.write(QUEUE, samples::pause(settings(LeaseLimits::NONE)));
    run.add(None, None, 0);
    run.take(1, true);
    run.configure(limits(seed as u32 % 3, seed as u32 % 2 * 2));
    for _ in 0..8 {
        let end = run.world.now + run.world.rng.below(4_000);
        while run.world.now < end {
            if run.client.pending_writes() < 16 {
                run.act();
            }
            run.exchange();
        }
        random::repair_some(&mut run.world);
        random::disturb(&mut run.world);
    }
    random::calm(&mut run.world);
    run.client.write(QUEUE, Operation::Resume(None));
    run.bytes = settings(LeaseLimits::NONE).bytes;
    run.configure(LeaseLimits::NONE);
    run.drain("every task ends", 60_000);
    run.check_limits_are_used();
    run.check_edits_do_not_postpone();
    run.check_pause_writes_nothing();
    let (stats, checker) = (run.describe(), &run.checker);
    let QueueTotals { added, succeeded, failed, dead } = stats.activity.unwrap().totals;
    assert_eq!(QueueStats { activity: None, ..stats }, QueueStats::default());
    assert_eq!([added, succeeded, dead], [checker.tasks.len() as u64, checker.acked.len() as u64, 0]);
    assert!(failed >= checker.confirmed_nacks.max(checker.leases - succeeded), "{failed} failed attempts");
    run.world.verify();
}

#[test]
#[ignore = "long: scripts/test-long"]
fn pauses_limits_and_replacements_hold_through_faults() {
    let fails = |seed: &u64| std::panic::catch_unwind(|| run(*seed)).is_err();
    let failed: Vec<u64> = seeds(if is_long() { 4 * SEEDS } else { SEEDS }).filter(fails).take(3).collect();
    assert_eq!(failed, [0; 0], "failed seeds");
}
