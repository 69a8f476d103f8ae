//! A schedule on nodes whose clocks are skewed and step, and whose files differ, under the faults of [`random`]. Reloads edit and move
//! it, and are undone. Its queues are deleted, and the nodes are upgraded from format 4.

use std::collections::{BTreeMap, BTreeSet};

use super::client::{Client, Reply};
use super::disk::Trip;
use super::shard::Load;
use super::world::World;
use super::{is_long, random, seeds};
use crate::machine::tests::{QUEUE as SETTINGS, messages, replace};
use crate::protocol::*;

pub(super) const SEEDS: u64 = 6;
/// What a correct clock shows at the start.
const EPOCH: u64 = 1_800_000_000_000;
const HOUR_MS: u64 = 3_600_000;
const PERIOD_MS: u64 = 1_000;
const ROUNDS: u64 = 8;

/// The schedule in a node's configuration.
#[derive(Clone, Copy, PartialEq)]
struct File {
    /// It has a run at each multiple of this, which is also the digest of its definition.
    period: u64,
    /// An index into [`Run::queues`].
    queue: usize,
}

fn next_run(period: u64) -> impl Fn(u64) -> Option<u64> {
    move |time| Some((time / period + 1) * period)
}

struct Node {
    /// What its wall clock shows at the start of the simulation.
    origin: u64,
    file: File,
    /// The file before the last reload.
    earlier_file: File,
    offerer: Option<(Leadership, Offerer)>,
    /// The number of its offer that has no result.
    pending: Option<u64>,
}

impl Node {
    fn reload(&mut self, file: File) {
        if file != self.file {
            self.earlier_file = std::mem::replace(&mut self.file, file);
            (self.offerer, self.pending) = (None, None);
        }
    }
}

/// Follows the results of the offers in the order of the log.
#[derive(Default)]
struct Model {
    /// The due time of each run that was added.
    added: Vec<u64>,
    /// The overdue runs that a node has been notified of.
    overdue: Vec<u64>,
    /// How many tasks each queue has got. No worker takes them.
    tasks: BTreeMap<ChannelKey, u64>,
    /// The stored definition and its next run, if the results show them.
    awaited: Option<(u64, u64)>,
}

impl Model {
    /// `has_format_5` says which kind of offer it was. The earlier kind may repeat or lose a run that another queue knows of.
    fn on_offered(&mut self, queue: ChannelKey, offer: RunOffer, result: Offered, has_format_5: bool) {
        let Offer { due, definition, since, .. } = offer.run;
        let is_added = due > result.after;
        if let Some((stored, next)) = self.awaited
            && next <= if stored == definition { due } else { since }
        {
            // Permitted by docs/schedules.md#late-and-missed-runs: only the latest run is added, and the others are reported as missed.
            let is_covered = is_added && result.after < next && next <= due;
            // Permitted by docs/spec/schedules.md#edits: an overdue run is missed if the new expression lacks its time.
            let is_reported = self.overdue.contains(&next) && !next.is_multiple_of(definition);
            assert!(is_covered || is_reported, "the run at {next} is lost without a trace: {offer:?} has {result:?}");
        }
        if is_added {
            // Before format 5, which only the replay of an old log reaches, a moved or edited schedule can repeat or lose a run.
            assert!(!has_format_5 || !self.added.contains(&due), "the run at {due} is added twice");
            assert!(due.is_multiple_of(definition), "the schedule has no run at {due}");
            let tasks = self.tasks.entry(queue).or_default();
            assert_eq!(result.has_replaced, *tasks > 0);
            *tasks += 1;
            self.added.push(due);
        }
        let [next, _] = offer.upcoming;
        self.awaited = (has_format_5 && next > result.after.max(since)).then_some((definition, next));
    }
}

struct Run {
    world: World,
    client: Client,
    nodes: BTreeMap<u64, Node>,
    has_format_5: bool,
    /// The keys that the two names of queues have now.
    queues: [ChannelKey; 2],
    deleted: BTreeSet<ChannelKey>,
    /// Each offer with its queue. The index is its number.
    offers: Vec<(ChannelKey, RunOffer)>,
    model: Model,
    /// How many runs the nodes have reported as missed because of an edit.
    missed: u64,
    stats: Vec<(Cursor, QueueStats)>,
}

impl Run {
    /// Every node that takes itself for the leader offers, even if it has been deposed.
    fn offer(&mut self) {
        for (id, node) in &mut self.nodes {
            let (now, File { period, queue }) = (node.origin + self.world.now, node.file);
            let leadership = self.world.process(*id).and_then(|process| process.status.leadership);
            if leadership != node.offerer.as_ref().map(|(leadership, _)| *leadership) {
                node.offerer = leadership.map(|leadership| (leadership, Offerer::new(period, now)));
                node.pending = None;
            }
            let Some((_, offerer)) = node.offerer.as_ref().filter(|_| node.pending.is_none()) else { continue };
            let Some(offer) = offerer.next(now - now % period, now, next_run(period)) else { continue };
            let number = self.offers.len() as u64;
            node.pending = Some(number);
            self.offers.push((self.queues[queue], offer));
            let groups = vec![GroupRun { group: Some("schedule:a".to_owned()), count: 1 }];
            let append = Append { time: now, publisher: number, ..messages(SETTINGS, 1, 8) };
            let run =
                if self.has_format_5 { ScheduledRun::Configured(offer) } else { ScheduledRun::InQueue(offer.run) };
            let operation = replace(append, groups, 1, Some(run));
            self.client.write(self.queues[queue], operation);
        }
    }

    fn on_result(&mut self, operation: &Operation, result: Result<Written, Refusal>) {
        let number = operation.append().unwrap().publisher;
        let (queue, offer) = self.offers[number as usize];
        let node = self.nodes.values_mut().find(|node| node.pending == Some(number));
        let offerer = node.and_then(|node| node.pending.take().and(node.offerer.as_mut())).map(|(_, offerer)| offerer);
        match result {
            Ok(Written::Offered(result)) => {
                self.model.on_offered(queue, offer, result, operation.format() >= 5);
                if let Some(offerer) = offerer {
                    offerer.on_offered(offer.run, result);
                }
            }
            Ok(Written::Overdue(overdue)) => {
                self.model.overdue.push(overdue.due);
                let is_missed =
                    offerer.is_some_and(|offerer| offerer.on_overdue(overdue, next_run(offer.run.definition)));
                self.missed += u64::from(is_missed);
            }
            Ok(Written::OfferAgain) => {}
            // Permitted by docs/schedules.md#late-and-missed-runs: a refused run is retried only until the next one is due.
            Err(Refusal::StorageFull) => self.model.awaited = None,
            other => assert!(other == Err(Refusal::Deleted) && self.deleted.contains(&queue), "{other:?}"),
        }
    }

    /// Returns the runs that were added meanwhile.
    fn run_for(&mut self, duration: u64) -> Vec<u64> {
        let (end, before) = (self.world.now + duration, self.model.added.len());
        while self.world.now < end {
            self.offer();
            for (reply, _) in self.client.exchange(&mut self.world, 50) {
                match reply {
                    Reply::Written(Operation::Delete, result) => assert_eq!(result, Ok(Written::Done)),
                    Reply::Written(operation, result) => self.on_result(&operation, result),
                    Reply::Other(Response::QueuesDescribed { queues, .. }) => self.stats = queues,
                    Reply::Other(_) => panic!("the response was not requested"),
                }
            }
            self.world.run_for(50);
        }
        self.model.added[before..].to_vec()
    }

    /// The queue's name gets a new key, as if a schedule had created it again.
    fn delete_queue(&mut self, index: usize) {
        let key = self.queues[index];
        self.client.write(key, Operation::Delete);
        self.deleted.insert(key);
        self.queues[index] = ChannelKey(key.0 + self.queues.len() as u64);
    }

    fn upgrade(&mut self) {
        self.has_format_5 = true;
        for (_, offerer) in self.nodes.values_mut().filter_map(|node| node.offerer.as_mut()) {
            offerer.offer_again();
        }
    }

    fn change_nodes(&mut self) {
        for node in self.nodes.values_mut() {
            match self.world.rng.below(10) {
                0..3 => node.origin = EPOCH + self.world.rng.below(6_000),
                3 | 4 => node.reload(File { period: *self.world.rng.pick(&[PERIOD_MS, 500, 1_500]), ..node.file }),
                5 => node.reload(File { queue: 1 - node.file.queue, ..node.file }),
                6 | 7 => node.reload(node.earlier_file),
                _ => {}
            }
        }
        // In format 4, the last run is deleted with its queue.
        if self.world.rng.chance(20) && self.model.awaited.is_some() {
            let index = self.world.rng.below(2) as usize;
            self.delete_queue(index);
        }
    }

    /// Sets every clock to this time, and gives every node the same file.
    fn align(&mut self, time: u64, file: File) {
        for node in self.nodes.values_mut() {
            node.origin = time - self.world.now;
            node.reload(file);
        }
    }

    /// Restarts all nodes at this time and with this file, and returns the runs that they add at once.
    fn restart(&mut self, time: u64, file: File) -> Vec<u64> {
        for id in self.world.ids() {
            self.world.crash(id, Trip::PowerLoss);
        }
        random::calm(&mut self.world);
        self.align(time, file);
        self.run_for(700)
    }
}

/// Checks the exact runs after each kind of change. The cluster is calm, and no run has been as late as `start`.
fn change_in_turn(run: &mut Run, start: u64) {
    let period = 2 * PERIOD_MS;
    let (due, file) = (|number: u64| start + number * period, File { period, queue: 0 });
    run.align(start + 100, file);
    run.run_for(1_000);
    assert_eq!(run.run_for(2 * period - 700), [due(1), due(2)]);
    run.align(due(1) - 300, file);
    assert_eq!(run.run_for(1_000), [0; 0], "a small step back repeats nothing");

    let moved = File { queue: 1, ..file };
    run.upgrade();
    assert_eq!(run.restart(due(9) + 100, moved), [due(9)], "only the latest run follows an outage");
    assert_eq!(run.restart(due(9) + 200, file), [0; 0], "an undone move repeats nothing");
    run.delete_queue(0);
    assert_eq!(run.restart(due(10) + 100, file), [due(10)], "a deleted queue loses no run");

    let (often, rarely) = (File { period: period / 2, ..file }, File { period: 2 * period, ..file });
    assert_eq!(run.restart(due(11) + period / 2 + 100, often), [due(11)], "an edit adds only the overdue run");
    assert_eq!(run.run_for(700), [due(12)]);
    let missed = run.missed;
    assert_eq!(run.restart(due(14) + 100, rarely), [0; 0]);
    assert_eq!(run.missed, missed + 1, "an overdue run that no longer matches is reported");
    assert_eq!(run.restart(due(23) + 100, moved), [due(23)], "only the latest run follows an outage with an edit");

    run.align(start + 2 * HOUR_MS, file);
    assert_eq!(run.run_for(1_000), [start + 2 * HOUR_MS]);
    run.align(due(30) - 500, file);
    assert_eq!(run.run_for(1_000), [due(30)], "the runs continue after the clock is corrected");
}

pub(super) fn run(seed: u64) {
    let mut world = random::world(seed);
    world.clients.load = Load::Idle;
    world.start_together([3, 1, 3, 3][seed as usize % 4]);
    let file = File { period: PERIOD_MS, queue: 0 };
    let node = |id| (id, Node { origin: EPOCH + id * 700, file, earlier_file: file, offerer: None, pending: None });
    let mut run = Run {
        nodes: world.ids().into_iter().map(node).collect(),
        world,
        client: Client::default(),
        has_format_5: false,
        queues: [1 << 32, (1 << 32) + 1].map(ChannelKey),
        deleted: BTreeSet::new(),
        offers: Vec::new(),
        model: Model::default(),
        missed: 0,
        stats: Vec::new(),
    };
    for round in 0..ROUNDS {
        // Every third seed is upgraded only after the faults, across a due time and together with a move.
        if !seed.is_multiple_of(3) && round == seed / 3 % (ROUNDS / 2) {
            run.upgrade();
        }
        let duration = run.world.rng.below(4_000);
        run.run_for(duration);
        run.change_nodes();
        random::repair_some(&mut run.world);
        random::disturb(&mut run.world);
    }
    random::calm(&mut run.world);
    run.run_for(500);
    change_in_turn(&mut run, EPOCH + HOUR_MS);

    let queues = run.queues;
    run.client.query(|ticket| Request::DescribeQueues { ticket, channels: queues.into() });
    run.run_for(300);
    let stored =
        run.stats.iter().map(|(_, stats)| (stats.activity.unwrap().totals.added, stats.counts.ready, stats.blocked));
    assert_eq!(Vec::from_iter(stored), queues.map(|queue| (run.model.tasks[&queue], 1, 0)));
    run.world.verify();
}

#[test]
#[ignore = "long: scripts/test-long"]
fn each_due_time_adds_one_task_through_faults() {
    let fails = |seed: &u64| std::panic::catch_unwind(|| run(*seed)).is_err();
    let failed: Vec<u64> = seeds(if is_long() { 4 * SEEDS } else { SEEDS }).filter(fails).take(3).collect();
    assert_eq!(failed, [0; 0], "failed seeds");
}
