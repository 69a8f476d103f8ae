//! Erasures. Every payload has a unique *mark*. After the period, a replica's files must have exactly the marks that clients can read.
//! `WRS_SIM_SEEDS` and `WRS_SIM_LONG` apply as in `random`.

use std::collections::BTreeSet;

use super::backup_tests::back_up;
use super::client::{Client, Reply};
use super::disk::{CAPACITY, SimulatedDisk, Trip};
use super::shard::Load;
use super::world::World;
use super::{is_long, random, seeds, stride};
use crate::machine::tests::{HISTORY, QUEUE, in_groups, keeping, nack_with_error, replace};
use crate::partition::Disk;
use crate::protocol::*;

pub(super) const SEEDS: u64 = 4;
const PERIOD_MS: u64 = 120_000;
/// Within this time, all that has a short life expires, and every lease ends.
const EXPIRY_MS: u64 = 8_000;
/// How long a healthy replica of these tests may take for a pass.
const PASS_MS: u64 = 20_000;
const WALL_ORIGIN: u64 = 1 << 40;
const FINISHED: &str = "deleted data is erased";

const fn channel(number: u64) -> ChannelKey {
    ChannelKey((1 << 40) + number)
}

const ARCHIVE: ChannelKey = channel(0);
const DOOMED: ChannelKey = channel(1);
const FEW: ChannelKey = channel(2);
const HISTORIES: [(ChannelKey, Settings); 5] = [
    (ARCHIVE, HISTORY),
    (DOOMED, HISTORY),
    (FEW, Settings { size: 2, ..HISTORY }),
    (channel(3), Settings { bytes: 300, ..HISTORY }),
    (channel(4), Settings { kind: Kind::History { ttl_ms: 3_000 }, ..HISTORY }),
];
const RECORDED: ChannelKey = channel(5);

fn queues() -> [(ChannelKey, Settings); 3] {
    [(RECORDED, keeping(86_400_000)), (channel(6), keeping(0)), (channel(7), keeping(2_000))]
}

type Marks = BTreeSet<u64>;

/// Finds the marks, which look like `<mark000001>`.
fn marks_in(bytes: &[u8]) -> impl Iterator<Item = u64> {
    bytes
        .windows(12)
        .filter_map(|text| str::from_utf8(text.strip_prefix(b"<mark")?.strip_suffix(b">")?).ok()?.parse().ok())
}

fn marks_on(disk: &SimulatedDisk) -> Marks {
    let mut marks = Marks::new();
    for name in disk.list().unwrap() {
        let file = disk.open(&name).unwrap();
        let mut bytes = vec![0; file.size().unwrap() as usize];
        file.read(0, &mut bytes).unwrap();
        marks.extend(marks_in(&bytes));
    }
    marks
}

fn text_of(task: &TaskInfo) -> Vec<u8> {
    [&task.frame.0[..], format!("{task:?}").as_bytes()].concat()
}

struct Run {
    world: World,
    client: Client,
    last_mark: u64,
    /// The confirmed messages and tasks that no limit and no request removes.
    kept: Marks,
    /// What the reads since [`Run::readable`] started have returned.
    read: Marks,
    tasks: Vec<(ChannelKey, Cursor)>,
    leases: Vec<(ChannelKey, Lease)>,
}

impl Run {
    fn new(mut world: World, nodes: u64) -> Run {
        world.clients.load = Load::Idle;
        world.erasure.period_ms = Some(PERIOD_MS);
        world.wall_origin = Some(WALL_ORIGIN);
        world.start_together(nodes);
        world.wait_for_full_group();
        let (mut client, kept, read, tasks, leases): (Client, _, _, _, _) = Default::default();
        client.use_format(Request::UseFormat(9));
        Run { world, client, last_mark: 0, kept, read, tasks, leases }
    }

    fn healthy(seed: u64, nodes: u64) -> Run {
        Run::new(World::new(seed, 0), nodes)
    }

    fn mark(&mut self) -> String {
        self.last_mark += 1;
        format!("<mark{:06}>", self.last_mark)
    }

    fn append(&mut self, settings: Settings) -> Append {
        let frame = self.mark() + &" ".repeat(self.world.rng.below(200) as usize);
        Append::new(settings, 1, 0, vec![Message { size: frame.len() as u32, frame: Blob(frame.into()) }].into())
    }

    fn publish(&mut self, (channel, settings): (ChannelKey, Settings)) {
        let append = self.append(settings);
        self.client.write(channel, Operation::Append(append));
    }

    fn act(&mut self) {
        let (history, (queue, settings)) = (*self.world.rng.pick(&HISTORIES), *self.world.rng.pick(&queues()));
        let group = |name: String| vec![GroupRun { group: Some(name), count: 1 }];
        let (channel, operation) = match self.world.rng.below(16) {
            0..5 => return self.publish(history),
            5 | 6 => return self.publish((queue, settings)),
            7 => {
                // The group's name is the task's own mark.
                let append = self.append(settings);
                (queue, in_groups(append, group(format!("<mark{:06}>", self.last_mark))))
            }
            8 => (queue, replace(self.append(settings), group("replaced".to_owned()), 1, None)),
            9 if let Some((queue, task)) = self.tasks.pop() => (queue, Operation::Cancel(task)),
            10 if let Some((queue, lease)) = self.leases.pop() => {
                (queue, Operation::Ack(lease, Some(TaskResult::Json(self.mark()))))
            }
            11 | 12 if let Some((queue, lease)) = self.leases.pop() => {
                (queue, nack_with_error(lease, None, self.world.rng.chance(50), self.mark()))
            }
            13 if self.world.rng.chance(30) => (queue, Operation::Discard(None)),
            14 => (ChannelKey(0), Operation::Schedule(Box::new(self.change_schedule()))),
            _ => return self.client.query(|ticket| samples::take(ticket, queue, 2, false)),
        };
        self.client.write(channel, operation);
    }

    /// A schedule's name is a mark too, and is part of its row's key.
    fn change_schedule(&mut self) -> ScheduleChange {
        let name = format!("<mark{:06}>", 900_000 + self.world.rng.below(3));
        if self.world.rng.chance(30) {
            return ScheduleChange::Delete(name);
        }
        let (queue, cron, timezone) = ("jobs".to_owned(), "0 0 1 1 *".to_owned(), "UTC".to_owned());
        let data = Some(self.mark());
        ScheduleChange::Put(
            ScheduleDefinition { name, queue, cron, timezone, data, digest: self.last_mark },
            WALL_ORIGIN,
        )
    }

    fn exchange(&mut self) {
        let generation = self.world.founding.unwrap().generation;
        let owner = |cursor: Cursor| {
            let mut channels = queues().into_iter().map(|(queue, _)| queue).chain([ARCHIVE]);
            channels.find(|channel| crate::machine::tests::log_of(*channel, generation) == cursor.log)
        };
        for (reply, _) in self.client.exchange(&mut self.world, 100) {
            match reply {
                Reply::Written(Operation::Append(append), Ok(Written::Appended(cursor))) => {
                    let Some(channel) = owner(cursor) else { continue };
                    self.tasks.extend((channel != ARCHIVE).then_some((channel, cursor)));
                    self.kept.extend(
                        marks_in(&append.messages[0].frame.0).filter(|_| [ARCHIVE, RECORDED].contains(&channel)),
                    );
                }
                Reply::Written(..) => {}
                Reply::Other(Response::Tasks { tasks, .. }) => {
                    self.leases.extend(tasks.iter().map(|task| (owner(task.lease.task).unwrap(), task.lease)));
                }
                Reply::Other(Response::Page { page, .. }) => {
                    assert!(!page.more);
                    self.read.extend(page.batches.iter().flat_map(|batch| marks_in(&batch.frames.0)));
                }
                Reply::Other(Response::Listed { tasks, next: None, .. }) => {
                    self.read.extend(marks_in(&tasks.iter().flat_map(text_of).collect::<Vec<_>>()));
                }
                Reply::Other(Response::Schedules { schedules, .. }) => {
                    self.read.extend(marks_in(format!("{schedules:?}").as_bytes()));
                }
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

    fn work(&mut self, actions: u64) {
        for _ in 0..actions {
            self.act();
            self.exchange();
        }
    }

    /// Deletes a channel, and waits until nothing more expires. Returns the marks that clients can still read.
    fn finish_work(&mut self) -> Marks {
        self.client.write(DOOMED, Operation::Delete);
        self.await_responses();
        self.world.run_for(EXPIRY_MS);
        self.readable()
    }

    fn readable(&mut self) -> Marks {
        use TaskList::*;
        self.read.clear();
        let wanted = Wanted { start: Start::Oldest, before: None, limit: 1_000, newest: false, follow: false };
        for (channel, _) in HISTORIES {
            self.client.query(|ticket| Request::Read { ticket, channel, wanted });
        }
        for ((channel, _), list) in queues()
            .into_iter()
            .flat_map(|queue| [Ready, Delayed, Leased, Blocked, Dead, Finished].map(|list| (queue, list)))
        {
            self.client.query(|ticket| Request::ListTasks {
                ticket,
                channel,
                list,
                group: None,
                after: None,
                limit: 1_000,
            });
        }
        self.client
            .query(|ticket| Request::Schedules { ticket, query: ScheduleQuery::List { after: None, limit: 100 } });
        self.await_responses();
        assert!(self.read.is_superset(&self.kept), "{:?} are lost", Vec::from_iter(self.kept.difference(&self.read)));
        self.read.clone()
    }

    fn marks_of(&self, id: u64) -> Marks {
        marks_on(&self.world.nodes[&id].disk)
    }

    fn status(&self, id: u64) -> ErasureStatus {
        self.world.process(id).unwrap().disk_status.erasure
    }

    /// Also checks the files that a power loss would leave.
    #[track_caller]
    fn assert_erased(&self, id: u64, readable: &Marks) {
        for marks in [self.marks_of(id), marks_on(&self.world.nodes[&id].disk.durable_copy())] {
            assert_eq!(Vec::from_iter(marks.difference(readable)), [&0; 0], "node {id} has deleted data");
            assert_eq!(&marks, readable, "node {id} has lost data");
        }
    }

    #[track_caller]
    fn assert_all_erased(&mut self, readable: &Marks) {
        for id in self.world.ids() {
            self.assert_erased(id, readable);
        }
        assert_eq!(&self.readable(), readable, "the erasure has changed what clients read");
    }

    fn request(&mut self, request: u64) {
        self.world.erasure.request = Some(request);
        self.world.publish_views();
    }

    fn await_request(&mut self) {
        let request = self.world.erasure.request;
        self.world.run_until("every node has erased", PASS_MS, |world| {
            world.ids().iter().all(|id| world.process(*id).unwrap().disk_status.erasure.finished_request == request)
        });
        self.world.erasure.request = None;
        self.world.publish_views();
    }

    fn restart(&mut self, id: u64, trip: Trip) {
        self.world.crash(id, trip);
        self.world.start(id);
    }
}

/// Faults hit the work, and the passes that it causes. They end early enough for one undisturbed pass within the period.
pub(super) fn run(seed: u64) {
    let mut run = Run::new(random::world(seed), [1, 3, 3, 2][seed as usize % 4]);
    for _ in 0..4 {
        random::disturb(&mut run.world);
        run.work(40);
        random::repair_some(&mut run.world);
    }
    random::calm(&mut run.world);
    let readable = run.finish_work();
    let end = run.world.now - EXPIRY_MS + PERIOD_MS;
    assert!(readable.len() < run.last_mark as usize, "nothing is deleted");

    // Other channels stay busy in half of the runs.
    run.world.clients.load = [Load::Idle, Load::Short(3)][(seed / 4 % 2) as usize];
    let is_erasing = |world: &World| {
        world.nodes.values().flat_map(|node| &node.process).any(|process| process.disk_status.erasure.stage.is_some())
    };
    run.world.background_percent = 1;
    run.world.try_until(PERIOD_MS / 2, is_erasing);
    for _ in 0..4 {
        random::disturb(&mut run.world);
        let duration = run.world.rng.below(1_500);
        run.world.run_for(duration);
        random::repair_some(&mut run.world);
    }
    run.world.background_percent = 100;
    run.world.heal();
    run.world.run_for(end - run.world.now);
    run.assert_all_erased(&readable);
}

#[test]
fn deleted_data_leaves_within_the_period_despite_faults() {
    let fails = |seed: &u64| std::panic::catch_unwind(|| run(*seed)).is_err();
    let failed: Vec<u64> = seeds(if is_long() { 16 * SEEDS } else { SEEDS }).filter(fails).take(3).collect();
    assert_eq!(failed, [0; 0], "failed seeds");
}

#[test]
pub(super) fn a_request_erases_at_once_even_without_a_period() {
    let mut run = Run::healthy(1, 4);
    run.world.erasure.period_ms = None;
    run.world.publish_views();
    run.work(150);
    let readable = run.finish_work();
    run.world.run_for(PERIOD_MS);
    let replicas: Vec<u64> = run.world.ids().into_iter().filter(|id| run.world.health(*id) == Health::Ready).collect();
    for id in &replicas {
        assert!(run.marks_of(*id).len() > readable.len() && run.status(*id).oldest_deletion.is_some());
    }

    run.request(1);
    run.await_request();
    assert_eq!(replicas.len(), 3);
    for id in replicas {
        run.assert_erased(id, &readable);
        assert_eq!(run.status(id).oldest_deletion, None);
    }
}

#[test]
pub(super) fn a_request_covers_a_message_that_has_just_expired_and_a_large_deletion() {
    let mut run = Run::healthy(2, 3);
    // Its timer fires eight seconds after it has expired.
    run.publish((FEW, Settings { kind: Kind::History { ttl_ms: 64_000 }, ..HISTORY }));
    run.await_responses();
    run.world.run_for(64_100);
    run.request(1);
    run.await_request();
    run.assert_all_erased(&Marks::new());

    let small = Message { size: 12, frame: Blob(run.mark().into()) };
    for _ in 0..12 {
        run.client.write(DOOMED, Operation::Append(Append::new(HISTORY, 1, 0, vec![small.clone(); 1_000].into())));
        run.await_responses();
    }
    run.world.background_percent = 100;
    run.client.write(DOOMED, Operation::Delete);
    run.await_responses();
    run.request(2);
    run.await_request();
    run.assert_all_erased(&Marks::new());
}

/// Each of these is the only deletion of its period.
#[test]
pub(super) fn every_kind_of_deletion_starts_a_pass() {
    let full = Settings { size: 1, ..QUEUE };
    let deletions: [&dyn Fn(&mut Run); 5] = [
        &|run| run.publish(HISTORIES[2]),
        &|run| run.publish(HISTORIES[4]),
        &|run| run.publish((channel(6), full)),
        &|run| run.client.write(channel(6), Operation::Cancel(run.tasks[0].1)),
        &|run| {
            let lease = Lease { task: run.tasks[0].1, serial: 1 };
            let error = run.mark();
            run.client.write(channel(6), nack_with_error(lease, None, false, error));
        },
    ];
    let mut run = Run::healthy(3, 1);
    for history in [HISTORIES[2], HISTORIES[2], (channel(6), full)] {
        run.publish(history);
    }
    run.await_responses();
    for (index, delete) in deletions.into_iter().enumerate() {
        assert_eq!((run.world.count_log(FINISHED), run.status(1).oldest_deletion), (index, None));
        delete(&mut run);
        run.await_responses();
        run.world.run_for(PERIOD_MS);
        let readable = run.readable();
        run.assert_all_erased(&readable);
    }
}

#[test]
pub(super) fn a_node_that_restarts_often_meets_the_limit() {
    let mut run = Run::healthy(4, 1);
    run.work(100);
    let readable = run.finish_work();
    for trip in [Trip::PowerLoss, Trip::Kill].into_iter().cycle().take(11) {
        run.restart(1, trip);
        run.world.run_for(PERIOD_MS / 12);
    }
    run.assert_all_erased(&readable);
}

#[test]
pub(super) fn an_absent_replica_delays_nobody_and_erases_when_it_has_caught_up() {
    let mut run = Run::healthy(5, 3);
    let absent = run.world.follower();
    run.publish(HISTORIES[1]);
    run.await_responses();
    run.world.stop(absent);
    run.work(100);
    let readable = run.finish_work();
    run.world.run_for(PERIOD_MS - EXPIRY_MS);
    for id in run.world.ids().into_iter().filter(|id| *id != absent) {
        run.assert_erased(id, &readable);
    }
    assert!(run.marks_of(absent).contains(&1));
    run.world.start(absent);
    run.world.run_for(PASS_MS);
    run.assert_all_erased(&readable);
}

/// The leader has no period here, so the follower gets the old deletion from the log.
#[test]
pub(super) fn a_deletion_counts_from_its_entry_and_not_from_its_arrival() {
    let mut run = Run::healthy(6, 3);
    let absent = run.world.follower();
    run.publish(HISTORIES[1]);
    run.await_responses();
    run.world.stop(absent);
    run.world.erasure.period_ms = None;
    run.world.publish_views();
    let readable = run.finish_work();
    run.world.run_for(PERIOD_MS);
    run.world.start(absent);
    run.world.run_for(5_000);
    run.world.erasure.period_ms = Some(PERIOD_MS);
    run.world.publish_views();
    run.world.run_for(PASS_MS);
    assert_eq!(run.world.count_log("received a copy"), 2);
    run.assert_all_erased(&readable);
}

#[test]
pub(super) fn a_copy_that_takes_longer_than_the_period_succeeds() {
    let mut world = World::new(13, 0);
    // The log holds everything that is written during the copy.
    world.sizes.retained_log = 1 << 20;
    let mut run = Run::new(world, 3);
    let absent = run.world.follower();
    run.world.stop(absent);
    for _ in 0..20 {
        run.client.write(channel(9), Operation::Append(crate::machine::tests::messages(HISTORY, 50, 1_000)));
        run.await_responses();
    }
    run.world.clients.load = Load::Short(3);
    run.world.erasure.period_ms = Some(5_000);
    run.world.background_percent = 100;
    run.world.publish_views();
    run.world.run_for(8_000);

    let (leader, copies) = (run.world.leader().unwrap(), run.world.count_log("received a copy"));
    let applied =
        |world: &World, id| world.process(id).unwrap().partition.inspect().map_or(0, |replica| replica.applied);
    let finished = format!("node {leader}: {FINISHED}");
    let passes = run.world.count_log(&finished);
    run.world.run_until("a pass ends", PASS_MS, |world| world.count_log(&finished) > passes);

    // The leader's next pass is due during the copy.
    run.world.start(absent);
    let has_caught_up = (0..40).any(|_| {
        let target = applied(&run.world, leader);
        for _ in 0..3 {
            run.world.pause(absent, 400);
            run.world.run_for(401);
        }
        applied(&run.world, absent) >= target
    });
    assert_eq!((has_caught_up, run.world.count_log("received a copy")), (true, copies + 1));
}

#[test]
fn a_deleted_channel_that_a_feed_has_yet_to_copy_is_reported() {
    let mut run = Run::healthy(14, 1);
    let feeds = Feeds { name: "source".to_owned(), keys: vec![channel(9)] };
    let append = run.append(HISTORY);
    run.client.write(DOOMED, crate::machine::tests::for_feeds(append, feeds));
    for (request, awaited) in [(1, 0), (2, 1)] {
        run.await_responses();
        run.request(request);
        run.await_request();
        assert_eq!(run.status(1).awaited_sources, awaited);
        run.client.write(DOOMED, Operation::Delete);
    }
}

#[test]
pub(super) fn a_store_without_deletions_is_not_rewritten_and_a_busy_one_twice_per_period() {
    let mut run = Run::healthy(7, 1);
    for _ in 0..100 {
        run.publish(HISTORIES[0]);
    }
    run.await_responses();
    run.world.run_for(PERIOD_MS);
    run.restart(1, Trip::PowerLoss);
    run.world.run_for(PERIOD_MS);
    assert_eq!((run.world.count_log(FINISHED), run.status(1).oldest_deletion), (0, None));

    run.world.clients.load = Load::Short(3);
    run.world.run_for(PERIOD_MS / 4);
    run.world.run_for(PERIOD_MS);
    assert_eq!(run.world.count_log(FINISHED), 2);
}

#[test]
pub(super) fn an_idle_store_writes_nothing_after_its_pass() {
    let mut run = Run::healthy(8, 3);
    run.publish((channel(6), QUEUE));
    run.await_responses();
    run.client.write(channel(6), Operation::Cancel(run.tasks[0].1));
    run.await_responses();
    run.world.run_for(PERIOD_MS);
    run.assert_all_erased(&Marks::new());
    run.world.nodes.values().for_each(|node| _ = node.disk.take_traffic());
    run.world.run_for(2 * PERIOD_MS);
    assert!(run.world.nodes.values().all(|node| node.disk.take_traffic().written == 0));
}

#[test]
pub(super) fn the_store_of_an_earlier_release_is_erased() {
    let mut run = Run::healthy(9, 1);
    run.work(100);
    let readable = run.finish_work();
    run.world.downgrade(1, false);
    let disk = run.world.node(1).disk.clone();
    // An earlier release leaves a marker as it is, and starts a segment.
    let marker = disk.list().unwrap().into_iter().find(|name| name.starts_with("deleted-")).unwrap();
    disk.rename(&marker, "erased-0").unwrap();
    run.world.start(1);
    run.world.run_for(PERIOD_MS);
    run.assert_all_erased(&readable);
}

#[test]
pub(super) fn a_backup_delays_the_rewrite() {
    let mut run = Run::healthy(10, 1);
    run.work(200);
    let readable = run.finish_work();
    let mut has_waited = false;
    let parts = back_up(&mut run.world, 1, |world| {
        world.erasure.request = Some(1);
        world.publish_views();
        world.run_for(PASS_MS / 4);
        let status = world.process(1).unwrap().disk_status.erasure;
        assert_eq!(status.finished_request, None);
        has_waited |= status.stage == Some(ErasureStage::WaitingForBackup);
    });
    assert!(parts.is_some() && has_waited);
    run.await_request();
    run.assert_all_erased(&readable);
}

#[test]
fn a_nearly_full_disk_is_erased_a_table_at_a_time() {
    let mut run = Run::healthy(11, 1);
    for _ in 0..20 {
        let bulk = crate::machine::tests::messages(HISTORY, 100, 500);
        run.client.write(channel(9), Operation::Append(bulk));
        run.work(10);
    }
    let readable = run.finish_work();
    let disk = run.world.node(1).disk.clone();
    disk.set_capacity(disk.used_bytes() + disk.used_bytes() / 8);
    run.world.run_for(PERIOD_MS - EXPIRY_MS);
    disk.set_capacity(CAPACITY);
    assert_eq!(run.world.count_log("is closed"), 0);
    run.assert_all_erased(&readable);
}

#[test]
#[ignore = "long: scripts/test-long"]
pub(super) fn a_pass_loses_power_at_each_write() {
    for writes in (0..).step_by(stride(3)) {
        let mut run = Run::healthy(12, 1);
        run.work(60);
        let readable = run.finish_work();
        run.world.run_for(run.status(1).oldest_deletion.unwrap() - WALL_ORIGIN + PERIOD_MS / 2 - run.world.now - 1);
        run.world.node(1).disk.trip_after(writes, Trip::PowerLoss);
        run.world
            .run_until("the pass ends", PASS_MS, |world| world.process(1).is_none() || world.count_log(FINISHED) > 0);
        let has_finished = run.world.count_log(FINISHED) > 0;
        run.restart(1, Trip::PowerLoss);
        run.world.run_for(PASS_MS);
        run.assert_all_erased(&readable);
        if has_finished {
            return assert!(writes > 20);
        }
    }
}
