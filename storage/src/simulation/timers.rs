//! Timers, pauses, groups and stored schedules under the faults of [`random`], a restore, and one node whose clock steps. Ordered queues
//! start with delays from before format 7. Most runs then switch to format 9, and some also prioritize, pause and cancel groups.
//!
//! The checks use the simulation's own time, which no node sees.

use std::collections::{BTreeMap, BTreeSet};

use super::backup_tests::{RESTORED, back_up, replace_cluster, restore};
use super::client::{Client, Reply};
use super::disk::Trip;
use super::shard::Load;
use super::world::World;
use super::{is_long, random, seeds};
use crate::machine::tests::format_7::{EPOCH, new_tasks};
use crate::machine::tests::format_8::with_priorities;
use crate::machine::tests::stored_schedules::{delete, put, stored_offer};
use crate::machine::tests::{QUEUE as SETTINGS, in_groups, messages, nack};
use crate::protocol::*;

pub(super) const SEEDS: u64 = 4;
const QUEUE: ChannelKey = ChannelKey(1 << 32);
/// The queue of the schedules. No worker takes its tasks.
const RUNS: ChannelKey = ChannelKey(QUEUE.0 + 1);
const LEASE_MS: u64 = 2_000;
const BACKOFF_MS: u64 = 400;
const GROUP_LIMIT: u32 = 2;
const GROUP_SIZE: usize = 5;
/// The group whose tasks replace each other.
const TIMER: Option<&str> = Some("timer");
/// The group that is cancelled again and again.
const DOOMED: &str = "doomed";
const PERIOD_MS: u64 = 1_000;
/// How far a correct clock can be ahead.
const SKEW_MS: u64 = 30;
/// The errors of the wrong clock. A schedule can repeat a run after a step of more than an hour.
const ERRORS_MS: [i64; 7] = [0, 700, -700, 20_000, -20_000, 1_500_000, -1_500_000];

/// The times before which a task or a queue must get no lease.
#[derive(Clone, Copy, Default, Debug)]
struct Bounds {
    at: u64,
    delay_end: u64,
    lease_end: u64,
}

impl Bounds {
    fn add(&mut self, wait: Wait, made_at: u64) {
        match wait {
            Wait::Until(time) => self.at = self.at.max(time - EPOCH),
            Wait::For(delay_ms) => self.delay_end = self.delay_end.max(made_at + delay_ms),
        }
    }

    fn have_passed(self, world: &World) -> bool {
        // Permitted by docs/spec/queues.md#clocks: the wall clock is that of a correct node, as the leader has last heard it.
        let (now, late) = (world.now + SKEW_MS, world.clock_reports.delay_max);
        self.at <= now && self.delay_end <= now + late && self.lease_end <= world.now
    }
}

struct Added {
    group: Option<&'static str>,
    bounds: Bounds,
    /// Whether it has a receipt, and no confirmed ack.
    is_stored: bool,
    is_acked: bool,
    is_cancelled: bool,
    leased_at: Option<u64>,
}

struct Run {
    world: World,
    client: Client,
    is_unordered: bool,
    has_format_7: bool,
    has_format_9: bool,
    /// The newest task of [`TIMER`] that has started.
    newest_timer: usize,
    controls_groups: bool,
    /// The index of a task is its frame.
    tasks: Vec<Added>,
    pause: Bounds,
    group_pauses: BTreeMap<String, Bounds>,
    /// The tasks that a pending cancellation must end.
    cancelling: Option<Vec<usize>>,
    /// The task of each lease.
    leases: BTreeMap<Lease, usize>,
    /// The leases that no worker has ended, and until when they are certainly valid.
    held: BTreeMap<Lease, u64>,
    /// No lease that is still to arrive has started before this time.
    earliest_start: u64,
    is_taking: bool,
    /// The time of each schedule's creation, and its runs since then.
    schedules: BTreeMap<String, (u64, BTreeSet<u64>)>,
    runs: u64,
    /// When to ask for the due schedules, unless a query is pending.
    query_at: Option<u64>,
    stats: Vec<(Cursor, QueueStats)>,
}

impl Run {
    fn settings(&self) -> Settings {
        let mut queue =
            QueueSettings { group_limit: GROUP_LIMIT, ..QueueSettings::new(LEASE_MS as u32, None, BACKOFF_MS as u32) };
        if self.has_format_7 {
            (queue.is_unordered, queue.group_size) = (self.is_unordered, (GROUP_SIZE as u32).try_into().ok());
        }
        let kind = Kind::Queue(queue);
        Settings { kind, ..SETTINGS }
    }

    fn clock(&self, id: u64) -> u64 {
        self.world.nodes[&id].wall_origin.unwrap() + self.world.now
    }

    /// Returns the time on the node that a request happens to reach.
    fn any_clock(&mut self) -> u64 {
        let ids = self.world.ids();
        let id = *self.world.rng.pick(&ids);
        self.clock(id)
    }

    fn set_clock(&mut self, id: u64, error_ms: i64) {
        self.world.note(&format!("the clock of {id} is off by {error_ms}"));
        let correct = EPOCH + self.world.rng.below(SKEW_MS);
        self.world.node(id).wall_origin = Some(correct.saturating_add_signed(error_ms));
    }

    fn set_clocks(&mut self, error_ms: i64) {
        self.world.ids().into_iter().for_each(|id| self.set_clock(id, error_ms));
    }

    fn until(&self, millis: u64) -> Wait {
        Wait::Until(EPOCH + self.world.now + millis)
    }

    fn add(&mut self, group: Option<&'static str>, wait: Wait) -> usize {
        let (id, mut bounds) = (self.tasks.len(), Bounds::default());
        bounds.add(wait, self.world.now);
        self.tasks.push(Added {
            group,
            bounds,
            is_stored: false,
            is_acked: false,
            is_cancelled: false,
            leased_at: None,
        });
        let mut append = Append { publisher: id as u64, time: self.any_clock(), ..messages(self.settings(), 1, 8) };
        append.messages[0].frame = Blob(id.to_le_bytes().to_vec().into());
        let operation = match wait {
            Wait::For(delay_ms) => {
                let groups = vec![GroupRun { group: group.map(str::to_owned), count: 1 }];
                in_groups(Append { delay_ms, ..append }, groups)
            }
            Wait::Until(_) => {
                new_tasks(append, &[(group, Terms { wait, identity: (group == TIMER).then_some(1) })], None)
            }
        };
        let has_priority = self.controls_groups && (self.is_unordered || group.is_none());
        self.client.write(QUEUE, with_priorities(operation, &[if has_priority { (id % 3) as i8 - 1 } else { 0 }]));
        id
    }

    fn on_added(&mut self, id: usize, result: Result<Written, Refusal>) {
        let group = self.tasks[id].group;
        let size = self.tasks.iter().filter(|task| task.is_stored && task.group == group).count();
        let is_full = self.has_format_7 && group.is_some() && size >= GROUP_SIZE;
        // The receipts do not say which tasks were replaced or cancelled, so their number is only an upper bound.
        match result {
            Ok(_) => assert!(!is_full || group == TIMER || group == Some(DOOMED), "{group:?} exceeds its size"),
            Err(refusal) => assert!(refusal == Refusal::StorageFull || refusal == Refusal::TaskGroupFull && is_full),
        }
        self.tasks[id].is_stored = result.is_ok();
    }

    fn on_written(&mut self, operation: Operation, result: Result<Written, Refusal>, made_at: u64) {
        let task = operation.lease().map(|lease| &mut self.tasks[self.leases[&lease]]);
        match (operation, result, task) {
            (Operation::Append(append), ..) if append.options().run.is_none() => {
                self.on_added(append.publisher as usize, result)
            }
            (Operation::Ack(_, None), Ok(_), Some(task)) => task.is_stored = false,
            (Operation::Nack(_), Ok(_), Some(task)) => task.bounds.add(Wait::Until(EPOCH + made_at + BACKOFF_MS), 0),
            (Operation::Release { wait, pauses, .. }, Ok(_), Some(task)) => {
                task.bounds.add(wait, made_at);
                if pauses == Pauses::Queue {
                    self.pause.add(wait, made_at);
                }
            }
            (Operation::Pause { group: None, duration_ms: Some(duration_ms), .. }, Ok(_), _) => {
                self.pause.add(Wait::For(duration_ms), made_at)
            }
            (Operation::Pause { group: Some(group), duration_ms: Some(millis), .. }, Ok(_), _) => {
                self.group_pauses.entry(group).or_default().add(Wait::For(millis), made_at)
            }
            (mut operation @ Operation::CancelAll { .. }, Ok(Written::Cancelled(_, next)), _) => {
                operation.continue_after(next);
                self.client.write(QUEUE, operation);
            }
            (Operation::CancelAll { .. }, Ok(Written::Count(_)), _) => {
                self.cancelling.take().unwrap().into_iter().for_each(|id| self.tasks[id].is_cancelled = true)
            }
            (Operation::Schedule(change), Ok(Written::Count(count)), _) => match *change {
                ScheduleChange::Put(ScheduleDefinition { name, .. }, now)
                | ScheduleChange::Define { definition: ScheduleDefinition { name, .. }, time: now, .. } => {
                    assert_eq!(count == 0, self.schedules.contains_key(&name));
                    self.schedules.entry(name).or_insert((now, BTreeSet::new()));
                }
                ScheduleChange::Delete(name) => assert_eq!(count == 1, self.schedules.remove(&name).is_some()),
                ScheduleChange::Defer(..) => {}
            },
            (Operation::Append(append), Ok(Written::Offered(Offered { after, .. })), _) => {
                let Some(ScheduledRun::Stored(offer, _)) = append.options().run.as_deref() else { panic!() };
                let (due, name) = (offer.run.due, &append.options().group()[ScheduleDefinition::GROUP_PREFIX.len()..]);
                let (created, runs) = self.schedules.get_mut(name).expect("a deleted schedule accepts an offer");
                assert!(due <= after || due > *created && runs.insert(due), "{name} repeats or catches up {due}");
                self.runs += u64::from(due > after);
            }
            // Permitted by docs/errors.md#error-codes: `lease-lost` for a nack or a release after its lease has ended.
            (Operation::Nack(_) | Operation::Release { .. }, Err(Refusal::LeaseLost), _)
            | (Operation::Append(_), Ok(Written::Outdated | Written::OfferAgain), _)
            | (Operation::Append(_) | Operation::Schedule(_), Err(Refusal::StorageFull), _)
            | (
                Operation::Configure { .. }
                | Operation::Extend { .. }
                | Operation::Pause { .. }
                | Operation::Resume(None),
                Ok(_),
                _,
            ) => {}
            (operation, result, _) => panic!("{operation:?} has the result {result:?}"),
        }
    }

    fn on_lease(&mut self, Task { lease, frame, attempt, .. }: Task) {
        let (id, now) = (usize::from_le_bytes(frame.0[..].try_into().unwrap()), self.world.now);
        let task = &mut self.tasks[id];
        assert!(task.bounds.have_passed(&self.world), "task {id} starts at {now}, before {:?}", task.bounds);
        assert!(self.pause.have_passed(&self.world), "task {id} starts at {now}, during {:?}", self.pause);
        let pause = task.group.and_then(|group| self.group_pauses.get(group));
        assert!(pause.is_none_or(|pause| pause.have_passed(&self.world)), "task {id} starts during {pause:?}");
        // Permitted by docs/groups.md#see-pause-or-cancel-a-group: `cancel_group` leaves the running tasks alone.
        let may_have_run = attempt > 1 || task.leased_at.is_some();
        assert!(!task.is_cancelled || may_have_run, "task {id} starts after its cancellation");
        if task.group == TIMER && self.has_format_9 {
            assert!(std::mem::replace(&mut self.newest_timer, id) <= id, "task {id} runs after its successor");
        }
        (task.bounds.lease_end, task.leased_at) = (self.earliest_start + LEASE_MS, Some(now));
        self.leases.insert(lease, id);
        self.held.insert(lease, task.bounds.lease_end);

        let group = task.group;
        let valid =
            self.held.iter().filter(|(_, until)| **until > now).map(|(lease, _)| &self.tasks[self.leases[lease]]);
        // Permitted by docs/groups.md#groups: a late ack of an expired lease finishes the task, and so ends its newer lease too.
        let running = valid.filter(|task| task.group == group && !task.is_acked).count() as u32;
        let limit = if group == TIMER && self.is_unordered { 1 } else { GROUP_LIMIT };
        assert!(group.is_none() || running <= limit, "{group:?} has {running} leases");
    }

    /// Lets a worker wait for tasks, and the leader's node offer the runs that are due by its clock.
    fn exchange(&mut self) {
        if !std::mem::replace(&mut self.is_taking, true) {
            self.client.query(|ticket| samples::take(ticket, QUEUE, 3, true));
        }
        let leader = self.world.leader().unwrap_or(self.world.ids()[0]);
        let now = self.clock(leader);
        if self.query_at.take_if(|time| *time <= self.world.now).is_some() {
            let query = ScheduleQuery::Due { now, after: None, limit: 9 };
            self.client.query(|ticket| Request::Schedules { ticket, query: query.clone() });
        }
        for (reply, made_at) in self.client.exchange(&mut self.world, 50) {
            match reply {
                Reply::Written(operation, result) => {
                    self.earliest_start = self.earliest_start.max(made_at);
                    self.on_written(operation, result, made_at);
                }
                Reply::Other(Response::Tasks { tasks, .. }) => {
                    (self.earliest_start, self.is_taking) = (self.earliest_start.max(made_at), false);
                    tasks.into_iter().for_each(|task| self.on_lease(task));
                }
                Reply::Other(Response::Schedules { schedules, .. }) => {
                    self.query_at = Some(self.world.now + PERIOD_MS / 4);
                    for StoredSchedule { definition, revision, since, .. } in schedules {
                        self.client.write(RUNS, stored_offer(&definition.name, revision, PERIOD_MS, since, now));
                    }
                }
                Reply::Other(Response::QueuesDescribed { queues, .. }) => self.stats = queues,
                Reply::Other(other) => panic!("{other:?}"),
            }
        }
    }

    fn end_lease(&mut self, operation: Operation) {
        let task = &mut self.tasks[self.leases[&operation.lease().unwrap()]];
        task.is_acked |= matches!(operation, Operation::Ack(_, None));
        task.bounds.lease_end = 0;
        self.client.write(QUEUE, operation);
    }

    /// Lets a producer, a worker or an operator do one thing.
    fn act(&mut self) {
        let (millis, time) = (self.world.rng.below(6_000), self.any_clock());
        let (group, name) = (*self.world.rng.pick(&[None, Some("a"), Some("b")]), *self.world.rng.pick(&["a", "b"]));
        let waits = [Wait::NONE, Wait::For(millis), self.until(millis)];
        let wait = *self.world.rng.pick(&waits[..2 + usize::from(self.has_format_7)]);
        match (self.world.rng.below(200), self.has_format_7) {
            (0..30, _) => _ = self.add(group, wait),
            (30..40, true) => _ = self.add(TIMER, self.until(millis / 10)),
            (40, true) => self.client.write(
                QUEUE,
                Operation::Pause { settings: self.settings(), group: None, duration_ms: Some(millis / 3), time },
            ),
            (41..46, true) => self.client.write(RUNS, put(name, PERIOD_MS, time)),
            (46..48, true) => self.client.write(RUNS, delete(name)),
            (48..58, _) if self.controls_groups => _ = self.add(Some(DOOMED), wait),
            (58..61, _) if self.controls_groups && self.cancelling.is_none() => {
                let is_doomed = |id: &usize| self.tasks[*id].group == Some(DOOMED);
                self.cancelling = Some((0..self.tasks.len()).filter(is_doomed).collect());
                let group = DOOMED.to_owned();
                self.client.write(QUEUE, samples::cancel_group(&group));
            }
            (61..63, _) if self.controls_groups => {
                let (settings, group, duration_ms) = (self.settings(), name.to_owned(), Some(millis / 3));
                self.client.write(QUEUE, Operation::Pause { settings, group: Some(group), duration_ms, time });
            }
            (roll @ 100.., _) => {
                let Some((lease, _)) = self.held.pop_first() else { return };
                match roll {
                    ..115 => self.end_lease(nack(lease, None, false)),
                    115..130 if self.has_format_7 => self.end_lease(Operation::Release {
                        lease,
                        wait,
                        time,
                        pauses: if roll == 115 { Pauses::Queue } else { Pauses::Nothing },
                    }),
                    // The worker hangs.
                    130..135 => {}
                    _ => self.end_lease(Operation::Ack(lease, None)),
                }
            }
            _ => {}
        }
    }

    #[track_caller]
    fn run_until(&mut self, what: &str, limit: u64, mut is_done: impl FnMut(&mut Run) -> bool) {
        let end = self.world.now + limit;
        while !is_done(self) {
            assert!(self.world.now <= end, "not within {limit} ms: {what}");
            self.exchange();
        }
    }

    fn run_for(&mut self, duration: u64) {
        let end = self.world.now + duration;
        self.run_until("time passes", duration, |run| run.world.now >= end);
    }

    fn confirm(&mut self) {
        self.run_until("the writes are confirmed", 20_000, |run| run.client.pending_writes() == 0);
    }

    fn drain(&mut self) {
        self.run_until("every task ends", 120_000, |run| {
            while let Some((lease, _)) = run.held.pop_first() {
                run.end_lease(Operation::Ack(lease, None));
            }
            let may_be_replaced = |task: &Added| task.group == TIMER && !(run.has_format_9 && task.leased_at.is_some());
            let has_ended = |task: &Added| !task.is_stored || task.is_cancelled || may_be_replaced(task);
            run.client.pending_writes() == 0 && run.tasks.iter().all(has_ended)
        });
    }

    fn upgrade(&mut self, format: Request) {
        self.confirm();
        (self.has_format_7, self.has_format_9) = (true, format == Request::UseFormat(9));
        self.client.use_format(format);
        self.client.write(QUEUE, Operation::Configure { revision: 1, settings: self.settings() });
        self.confirm();
        self.query_at = Some(0);
    }

    fn act_through_faults(&mut self, rounds: u64) {
        // A single node follows its clock.
        let wrong = self.world.ids().get(1).copied();
        for _ in 0..rounds {
            let end = self.world.now + self.world.rng.below(3_000);
            while self.world.now < end {
                if self.client.pending_writes() < 16 {
                    self.act();
                }
                self.exchange();
            }
            let error_ms = *self.world.rng.pick(&ERRORS_MS);
            wrong.into_iter().for_each(|id| self.set_clock(id, error_ms));
            random::repair_some(&mut self.world);
            random::disturb(&mut self.world);
        }
        self.world.heal();
        self.run_for(2_000);
        random::calm(&mut self.world);
        self.set_clocks(0);
    }

    fn crash_all(&mut self, outage_ms: u64) {
        self.world.ids().into_iter().for_each(|id| self.world.crash(id, Trip::PowerLoss));
        self.world.run_for(outage_ms);
        self.world.heal();
    }

    /// Continues from a backup or from the leader's files of this age, on one node.
    fn restore(&mut self, age_ms: u64, disables_schedules: bool) {
        // The backup must have exactly the confirmed writes.
        self.confirm();
        let leader = self.world.leader().unwrap();
        let parts = back_up(&mut self.world, leader, |_| ()).unwrap();
        self.world.ids().into_iter().for_each(|id| self.world.crash(id, Trip::Kill));
        self.world.outside_responses.clear();
        self.world.run_for(age_ms);
        let (files, founding) = (self.world.node(leader).disk.copy(), self.world.founding.unwrap());
        let uses_files = self.world.rng.chance(50);
        let restored = restore(&mut self.world, |mut restore| {
            if disables_schedules {
                restore.disable_schedules();
            }
            if uses_files {
                return restore.copy_from(files, founding, RESTORED);
            }
            parts.iter().try_for_each(|rows| restore.add_rows(&rows.0))?;
            restore.finish(RESTORED)
        });
        replace_cluster(&mut self.world, restored);
        self.set_clocks(0);
        self.held.clear();
        self.tasks.iter_mut().for_each(|task| task.bounds.lease_end = 0);
    }

    /// All clocks are correct. The timers are due during the failure, or after it.
    fn check_timers_are_punctual(&mut self, fail: impl FnOnce(&mut Run)) {
        self.drain();
        let (start, delays) = (self.world.now, [1_500, 1_500, 7_000, 7_000]);
        let waits = [self.until(delays[0]), Wait::For(delays[1]), self.until(delays[2]), Wait::For(delays[3])];
        let ids = waits.map(|wait| self.add(None, wait));
        self.confirm();
        fail(self);
        self.run_until("the storage is back", 20_000, |run| run.world.leader().is_some());
        let back = self.world.now;
        self.drain();
        for (id, delay_ms) in ids.into_iter().zip(delays) {
            let late = self.tasks[id].leased_at.unwrap().saturating_sub(back.max(start + delay_ms));
            assert!(late <= 1_000, "task {id} is {late} ms late");
        }
    }

    fn check_outage_costs_no_lease(&mut self) {
        let id = self.add(None, Wait::NONE);
        self.run_until("the task starts", 1_000, |run| run.tasks[id].leased_at.is_some());
        let lease = *self.leases.iter().find(|(_, task)| **task == id).unwrap().0;
        self.crash_all(3 * LEASE_MS);
        self.client.write(QUEUE, Operation::Extend { lease, lease_ms: None });
        self.confirm();
    }

    fn check_ready_task_stays_ready(&mut self) {
        self.client.write(QUEUE, samples::pause(self.settings()));
        let id = self.add(None, self.until(500));
        self.run_for(1_500);
        self.set_clocks(-60_000);
        self.crash_all(0);
        self.client.write(QUEUE, Operation::Resume(None));
        self.run_until("the ready task starts", 15_000, |run| run.tasks[id].leased_at.is_some());
        self.set_clocks(0);
        // A delay that starts before the nodes have reported this step would end with it.
        self.run_for(1_500);
        self.drain();
    }

    /// Returns how many runs a new schedule has in three periods.
    fn count_runs(&mut self) -> usize {
        let count = |run: &Run| run.schedules["steady"].1.len();
        self.run_for(PERIOD_MS);
        self.run_for(PERIOD_MS + PERIOD_MS * 3 / 4 - self.world.now % PERIOD_MS);
        let before = count(self);
        self.run_for(3 * PERIOD_MS);
        count(self) - before
    }
}

pub(super) fn run(seed: u64) {
    let (mut world, nodes) = (random::world(seed), [3, 3, 1, 3, 2, 3, 4][seed as usize % 7]);
    world.clients.load = Load::Idle;
    world.start_together(nodes);
    let mut run = Run {
        world,
        client: Client::default(),
        is_unordered: seed.is_multiple_of(2),
        has_format_7: false,
        has_format_9: false,
        newest_timer: 0,
        controls_groups: false,
        tasks: Vec::new(),
        pause: Bounds::default(),
        group_pauses: BTreeMap::new(),
        cancelling: None,
        leases: BTreeMap::new(),
        held: BTreeMap::new(),
        earliest_start: 0,
        is_taking: false,
        schedules: BTreeMap::new(),
        runs: 0,
        query_at: None,
        stats: Vec::new(),
    };
    run.set_clocks(0);
    run.client.use_format(Request::UseFormat(6));
    if !run.is_unordered {
        run.act_through_faults(1);
        (1..9).for_each(|seconds| _ = run.add(None, Wait::For(seconds * 1_000)));
    }
    run.upgrade(match seed % 8 {
        0 | 1 => Request::UseFormat(7),
        6 => Request::UseFormat(8),
        _ => Request::UseFormat(9),
    });
    run.controls_groups = (2..6).contains(&(seed % 8));
    run.act_through_faults(6);
    run.restore(3_000, false);
    (1..nodes).for_each(|number| run.world.add_node(RESTORED + number));
    run.set_clocks(0);
    run.world.wait_for_full_group();
    run.act_through_faults(3);

    // The wrong clock's last report counts for a while, and timers that it has prolonged or paused must end.
    run.run_for(10_000);
    let now = run.any_clock();
    run.client.write(RUNS, put("steady", PERIOD_MS, now));
    run.check_timers_are_punctual(|run| run.crash_all(3_000));
    run.check_timers_are_punctual(|run| {
        let leader = run.world.leader().unwrap();
        run.world.crash(leader, Trip::Kill);
        run.world.start(leader);
    });
    run.check_outage_costs_no_lease();
    run.drain();
    assert_eq!(run.count_runs(), 3);
    run.check_ready_task_stays_ready();
    let is_trial = seed % 4 < 2;
    run.check_timers_are_punctual(|run| run.restore(3_000, is_trial));
    assert_eq!(run.count_runs(), if is_trial { 0 } else { 3 });

    ["a", "b", "steady"].into_iter().for_each(|name| run.client.write(RUNS, delete(name)));
    run.drain();
    run.client.query(|ticket| Request::DescribeQueues { ticket, channels: vec![QUEUE, RUNS] });
    run.run_until("the queues are described", 1_000, |run| !run.stats.is_empty());
    assert_eq!(QueueStats { activity: None, ..run.stats[0].1 }, QueueStats::default());
    assert_eq!(run.stats[1].1.activity.unwrap().totals.added, run.runs);
    run.world.verify();
}

#[test]
fn timers_groups_and_stored_schedules_hold_through_faults() {
    let fails = |seed: &u64| std::panic::catch_unwind(|| run(*seed)).is_err();
    let failed: Vec<u64> = seeds(if is_long() { 8 * SEEDS } else { SEEDS }).filter(fails).take(3).collect();
    assert_eq!(failed, [0; 0], "failed seeds");
}

/// A pause that began while the clock was in doubt once ended with an earlier pause, which had seemed to last longer.
#[test]
#[ignore = "long: scripts/test-long"]
fn a_pause_on_log_time_survives_a_step_of_the_wall_clock() {
    run(910);
}
