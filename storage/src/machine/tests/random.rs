//! Random runs of two replicas beside the model. One replica has small caches, and restarts at random points.

use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;

use super::model::Channel;
use super::{Rows, fails_with, in_groups, nack, nack_with_error};
use crate::machine::sessions::{Outcome, SESSION_IDLE_MS};
use crate::machine::state::CacheSizes;
use crate::machine::{Command, Effect, Entry, Machine, Selection, Totals, generation_entry};
use crate::mutants::Mutant;
use crate::protocol::*;

const WITH_OPTIONS: QueueSettings =
    QueueSettings { group_limit: 2, report_as: Some(u128::MAX), ..QueueSettings::new(1_000, Some(2), 0) };
const LISTS: [TaskList; 6] =
    [TaskList::Ready, TaskList::Delayed, TaskList::Leased, TaskList::Blocked, TaskList::Dead, TaskList::Unreported];
const SETTINGS: [Settings; 4] = [
    Settings { size: 5, bytes: 1_000, kind: Kind::History { ttl_ms: 1_000_000 } },
    Settings { size: 1_000, bytes: 60, kind: Kind::History { ttl_ms: 2_000 } },
    Settings { size: 12, bytes: 1_000, kind: Kind::Queue(WITH_OPTIONS) },
    Settings { size: 1_000, bytes: 19, kind: Kind::Queue(QueueSettings::new(2_000, None, 1_000)) },
];

#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "a test has few steps")]
enum Step {
    Append {
        channel: usize,
        sizes: Vec<u32>,
        key: Option<u128>,
        delay_ms: u64,
        closes: bool,
        is_full: bool,
    },
    Lease {
        channel: usize,
        limit: u32,
        lease_ms: Option<u64>,
    },
    /// One of the operations on a recent lease or its task, perhaps sent to another channel.
    Settle {
        lease: Index,
        kind: u8,
        millis: Option<u64>,
        channel: Option<usize>,
    },
    /// Cancels one of the newest tasks, or all of a list.
    Cancel {
        channel: usize,
        back: u64,
        list: Option<usize>,
    },
    SetOffset {
        channel: usize,
        consumer: u64,
        offset: Option<Vec<u8>>,
    },
    CloseIfEmpty {
        channel: usize,
    },
    Delete {
        channel: usize,
    },
    Read {
        channel: usize,
        start: u8,
        back: u64,
        before: Option<u64>,
        limit: u64,
        newest: bool,
    },
    Wait(u64),
    Repeat(Index),
    /// A write whose predecessor was lost.
    Skip,
    Confirm,
    Restart,
    Recover,
    UseFormat(Command),
}

fn steps() -> impl Strategy<Value = Vec<(usize, Step)>> {
    let millis = || select(&[0, 1, 999, 1_000, 1_001, 2_000][..]);
    let rarely = prop::bool::weighted;
    let sizes = prop_oneof![6 => vec(0..21u32, 1..4), 1 => vec(0..9u32, 30..50)];
    let key = option::weighted(0.3, select(&[1, 2, u128::MAX][..]));
    let step = prop_oneof![
        30 => (0..4usize, sizes, key, millis(), rarely(0.04), rarely(0.05)).prop_map(
            |(channel, sizes, key, delay_ms, closes, is_full)| Step::Append { channel, sizes, key, delay_ms, closes, is_full }
        ),
        20 => (2..4usize, 1..4u32, option::of(1_000..1_002u64))
            .prop_map(|(channel, limit, lease_ms)| Step::Lease { channel, limit, lease_ms }),
        30 => (any::<Index>(), 0..14u8, option::of(millis()), option::weighted(0.05, 0..4usize))
            .prop_map(|(lease, kind, millis, channel)| Step::Settle { lease, kind, millis, channel }),
        8 => (prop_oneof![1 => 0..2usize, 9 => 2..4usize], 0..6u64, option::weighted(0.3, 0..5usize))
            .prop_map(|(channel, back, list)| Step::Cancel { channel, back, list }),
        3 => (0..2usize, 0..2u64, option::of(vec(any::<u8>(), 0..4)))
            .prop_map(|(channel, consumer, offset)| Step::SetOffset { channel, consumer, offset }),
        1 => (0..4usize).prop_map(|channel| Step::Delete { channel }),
        1 => (0..4usize).prop_map(|channel| Step::CloseIfEmpty { channel }),
        20 => (0..2usize, 0..8u8, 0..12u64, option::of(0..12u64), 0..9u64, any::<bool>()).prop_map(
            |(channel, start, back, before, limit, newest)| Step::Read { channel, start, back, before, limit, newest }
        ),
        12 => millis().prop_map(Step::Wait),
        2 => select(&[299_000, 300_000, 300_001, 3_600_001][..]).prop_map(Step::Wait),
        6 => any::<Index>().prop_map(Step::Repeat),
        1 => Just(Step::Skip),
        3 => Just(Step::Confirm),
        6 => Just(Step::Restart),
        1 => Just(Step::Recover),
        4 => select(vec![Command::UseFormat(3), Command::UseFormat(4)]).prop_map(Step::UseFormat),
    ];
    vec((0..2usize, step), 1..200)
}

#[derive(Default)]
struct Shard {
    number: u64,
    unconfirmed: Vec<(Write, Outcome)>,
    active: u64,
}

struct Run {
    replicas: [(Machine, Rows); 2],
    channels: [Channel; 4],
    shards: [Shard; 2],
    /// The most recent ones, with their channels.
    leases: Vec<(usize, Lease)>,
    time: u64,
}

fn key(channel: usize) -> ChannelKey {
    ChannelKey([0, 1, u64::MAX - 1, u64::MAX][channel])
}

fn address(shard: usize) -> ShardAddr {
    ShardAddr { session: 5, shard: shard as u16 }
}

impl Run {
    fn new() -> Self {
        let mut channels: [Channel; 4] = Default::default();
        for (index, channel) in (0..).zip(&mut channels) {
            channel.start_generation(key(index).log(1));
        }
        let machines = [Machine::open_with(&Rows::new(), CacheSizes::FULL), Machine::open(&Rows::new())];
        let replicas = machines.map(|machine| (machine.unwrap(), Rows::new()));
        Run { replicas, channels, shards: Default::default(), leases: Vec::new(), time: 0 }
    }

    /// Applies an entry to both replicas, and returns its last result.
    fn apply(&mut self, entry: &[u8]) -> Option<Effect> {
        let [first, second] = self.replicas.each_mut().map(|(machine, rows)| {
            let mut effects = Vec::new();
            machine.apply_with_effects(rows, Entry::decode(entry).unwrap(), &mut effects).unwrap();
            effects
        });
        assert_eq!(first, second);
        first.into_iter().rfind(|effect| !matches!(effect, Effect::Ready(_)))
    }

    fn command(&mut self, command: Option<Command>, is_full: bool) -> Option<Effect> {
        for channel in &mut self.channels {
            channel.advance(self.time);
        }
        let bytes_max = if is_full { 0 } else { u64::MAX };
        self.apply(&encode(&Entry::Commands { time: self.time, bytes_max, commands: Vec::from_iter(command) }))
    }

    fn send(&mut self, shard: usize, mut write: Write, is_full: bool) -> Option<Outcome> {
        let Shard { number, unconfirmed, active } = &mut self.shards[shard];
        write.confirmed = *number - unconfirmed.len() as u64;
        *active = self.time;
        match self.command(Some(Command::Write { from: address(shard), write }), is_full)? {
            Effect::Written { result, .. } => Some(result),
            other => panic!("{other:?}"),
        }
    }

    fn write(&mut self, shard: usize, channel: usize, operation: Operation, is_full: bool) {
        let write = Write { number: self.shards[shard].number + 1, confirmed: 0, channel: key(channel), operation };
        let result = self.send(shard, write.clone(), is_full).unwrap();
        assert_eq!(result, self.channels[channel].write(address(shard), &write.operation, is_full), "{write:?}");
        self.shards[shard].number += 1;
        self.shards[shard].unconfirmed.push((write, result));
    }

    fn step(&mut self, shard: usize, step: Step) {
        match step {
            Step::Append { channel, sizes, key, delay_ms, closes, is_full } => {
                let time = self.shards[shard].number;
                let frame = |index: u8, size| Blob(vec![index ^ time as u8; size as usize + 2].into());
                let messages =
                    (0..).zip(sizes).map(|(index, size)| Message { size, frame: frame(index, size) }).collect();
                let settings = SETTINGS[channel];
                let closes = closes && channel < 2;
                let append = Append { key, delay_ms, closes, ..Append::new(settings, time % 2, time / 4, messages) };
                let run = |index: u64| GroupRun {
                    group: ["a", "b"].get(index as usize % 3).map(|name| (*name).into()),
                    count: 2,
                };
                let operation = match channel >= 2 && !time.is_multiple_of(4) {
                    true => in_groups(append, vec![run(time), run(time / 2)]),
                    false => Operation::Append(append),
                };
                self.write(shard, channel, operation, is_full);
            }
            Step::Cancel { channel, back, list } => {
                let model = &self.channels[channel];
                let task = model.cursor((model.describe().end.offset + 1).saturating_sub(back));
                let group = ["a", "b"][back as usize % 2].to_owned();
                let operation = match (list.map(|list| LISTS[list]), back) {
                    (None, _) => Operation::Cancel(task),
                    (Some(list), 0..2) => samples::cancel_list(list, None),
                    (Some(TaskList::Dead), 2..4) => samples::retry_group(&group),
                    (Some(list), _) => samples::cancel_list(list, Some(&group)),
                };
                self.write(shard, channel, operation, true);
            }
            Step::Lease { channel, limit, lease_ms } => {
                let effect = self.command(
                    Some(Command::Lease {
                        id: 3,
                        channel: key(channel),
                        limit,
                        lease_ms,
                        acks: None,
                        details: TakeDetails::default(),
                    }),
                    true,
                );
                let tasks = self.channels[channel].lease(limit, lease_ms);
                self.leases.extend(tasks.iter().map(|task| (channel, task.lease)));
                self.leases.drain(..self.leases.len().saturating_sub(6));
                assert_eq!(effect, Some(Effect::Leased { id: 3, tasks }));
            }
            Step::Settle { lease, kind, millis, channel } if !self.leases.is_empty() => {
                let (own, lease) = *lease.get(&self.leases);
                let operation = match kind {
                    0 => Operation::Ack(lease, None),
                    1 => Operation::Ack(Lease { serial: lease.serial + 1, ..lease }, None),
                    2..=4 => nack(lease, millis, kind == 2),
                    5 | 6 => Operation::Extend { lease, lease_ms: millis.map(|millis| millis + 1_000) },
                    7 => Operation::Disconnect(self.leases.iter().map(|(_, lease)| *lease).collect()),
                    8 => Operation::retry(millis.map(|_| lease.task)),
                    9 => Operation::Discard(millis.map(|_| lease.task)),
                    10 | 11 => {
                        let error = "e".repeat(1 + lease.task.offset as usize % 9);
                        nack_with_error(lease, millis, kind == 10, error)
                    }
                    12 => Operation::release(lease, millis.unwrap_or(0)),
                    _ => Operation::Reported(self.leases.iter().map(|(_, lease)| (lease.task, lease.serial)).collect()),
                };
                self.write(shard, channel.unwrap_or(own), operation, kind != 10 && millis != Some(1) || kind < 10);
            }
            Step::SetOffset { channel, consumer, offset } => {
                let offset = offset.map(|offset| Blob(offset.into()));
                self.write(shard, channel, Operation::SetOffset { consumer, offset }, true);
            }
            Step::CloseIfEmpty { channel } => self.write(shard, channel, Operation::CloseIfEmpty, true),
            Step::Delete { channel } => self.write(shard, channel, Operation::Delete, true),
            Step::Read { channel, start, back, before, limit, newest } => {
                self.read(channel, start, back, before, limit, newest)
            }
            Step::Wait(millis) => {
                self.time += millis;
                let idle = self.shards.iter_mut().filter(|shard| self.time - shard.active > SESSION_IDLE_MS);
                for shard in idle {
                    shard.unconfirmed.clear();
                }
                self.command(None, false);
            }
            Step::Repeat(index) if !self.shards[shard].unconfirmed.is_empty() => {
                let (write, mut first) = index.get(&self.shards[shard].unconfirmed).clone();
                if let Ok(Written::Appended(end)) = &mut first {
                    end.log = write.channel.log(self.replicas[0].0.generation());
                }
                let generation = self.replicas[0].0.generation();
                let is_old =
                    write.operation.lease().is_some_and(|lease| lease.task.log != write.channel.log(generation));
                if first == Err(Refusal::Foreign) && is_old && generation > 1 {
                    first = Err(Refusal::LeaseLost);
                }
                if let (Operation::Cancel(task), Err(Refusal::NoTask)) = (&write.operation, first) {
                    // Since a recovery, another task may have got that offset.
                    let model = &self.channels[(0..4).position(|index| key(index) == write.channel).unwrap()];
                    let is_taken =
                        task.log != write.channel.log(generation) && task.offset <= model.describe().end.offset;
                    let result = self.send(shard, write, false).unwrap();
                    return assert!(result == first || is_taken && result == Err(Refusal::Foreign), "{result:?}");
                }
                assert_eq!(self.send(shard, write, false), Some(first));
            }
            Step::Skip => {
                let number = self.shards[shard].number + 2;
                let write = Write { number, confirmed: 0, channel: key(0), operation: Operation::Delete };
                assert_eq!(self.send(shard, write, false), None);
            }
            Step::Confirm => self.shards[shard].unconfirmed.clear(),
            Step::UseFormat(command) => _ = self.command(Some(command), false),
            Step::Restart => {
                let (machine, rows) = &mut self.replicas[1];
                machine.flush(rows).unwrap();
                *machine = Machine::open(rows).unwrap();
            }
            Step::Recover => {
                let generation = self.replicas[0].0.generation() + 1;
                self.apply(&generation_entry(generation));
                self.apply(&generation_entry(generation - 1));
                for (index, channel) in self.channels.iter_mut().enumerate() {
                    channel.start_generation(key(index).log(generation));
                }
            }
            Step::Settle { .. } | Step::Repeat(_) => {}
        }
    }

    fn read(&self, channel: usize, start: u8, back: u64, before: Option<u64>, limit: u64, newest: bool) {
        let model = &self.channels[channel];
        let cursor = |back: u64| model.cursor((model.describe().end.offset + 1).saturating_sub(back));
        let start = match start {
            0 | 1 => Start::After(cursor(back)),
            2 => Start::After(Cursor { log: model.logs[0], ..cursor(back) }),
            3 => Start::Invalid,
            4 => Start::Now,
            5 => Start::Oldest,
            6 => Start::Last(back),
            _ => Start::Age(back / 4 * 1_000),
        };
        let wanted = Wanted { start, before: before.map(cursor), limit, newest, follow: true };
        for (machine, rows) in &self.replicas {
            assert_eq!(machine.page(rows, key(channel), &wanted, self.time), Ok(model.page(&wanted)), "{wanted:?}");
        }
    }

    fn compare(&self) {
        let (machine, rows) = &self.replicas[1];
        let mut tasks = QueueCounts::default();
        for (index, model) in self.channels.iter().enumerate() {
            let description @ Description { counts, .. } = model.describe();
            assert_eq!(machine.describe(rows, key(index)), Ok(description));
            assert_eq!(machine.offsets(rows, key(index)), Ok(model.offsets.clone().into_iter().collect()));
            tasks.ready += counts.ready;
            tasks.delayed += counts.delayed;
            tasks.leased += counts.leased;
            tasks.dead += counts.dead;
        }
        assert_eq!(machine.totals().tasks, tasks);
    }

    fn compare_tasks(&self, channel: usize) {
        let ((machine, rows), model, key) = (&self.replicas[1], &self.channels[channel], key(channel));
        for list in LISTS {
            let pages = |group| {
                let page =
                    |after| machine.list_tasks(rows, key, (Selection::new(list, group), after), 3, self.time).unwrap();
                let pages = std::iter::successors(Some(page(None)), |(_, next)| next.map(|next| page(Some(next))));
                pages.flat_map(|(tasks, _)| tasks).collect::<Vec<_>>()
            };
            assert_eq!(pages(Some("a")), model.list_group(list, "a"), "{list:?}");
            let mut listed = pages(None);
            listed.sort_by_key(|task| task.group.clone().filter(|_| list == TaskList::Blocked));
            assert_eq!(listed, model.list(list), "{list:?}");
        }
        let (end, stats) = machine.describe_queue(rows, key, self.time).unwrap();
        assert_eq!(stats.blocked, model.list(TaskList::Blocked).len() as u64);
        for offset in end.offset.saturating_sub(6)..=end.offset + 1 {
            assert_eq!(machine.task(rows, key, model.cursor(offset), self.time), Ok(model.task(offset)));
        }
        let is_found = Machine::unreported(rows, None).unwrap().contains(&(key, u128::MAX));
        assert_eq!(is_found, !model.list(TaskList::Unreported).is_empty());
    }

    fn flush(&mut self) {
        // A deleted channel is no longer charged, but its rows remain until the next entry.
        self.command(None, false);
        for (machine, rows) in &mut self.replicas {
            machine.flush(rows).unwrap();
        }
        let [(machine, rows), (_, other)] = &self.replicas;
        assert_eq!(rows, other);
        let data = rows.iter().filter(|(key, _)| matches!(key[0], 5 | 10 | 11));
        let stored: usize = data.map(|(key, value)| key.len() + value.len()).sum();
        assert!(stored as u64 <= machine.totals().bytes, "the charges cover the rows");
    }

    /// Ends the run: everything that can be acked, discarded or expire does, and then the channels are deleted.
    fn finish(&mut self) {
        self.flush();
        for (consumer, channel) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
            self.step(0, Step::SetOffset { channel, consumer, offset: None });
        }
        for channel in [2, 3] {
            self.step(0, Step::Wait(2_000_000));
            self.write(0, channel, samples::cancel_list(TaskList::Blocked, None), true);
            self.write(0, channel, Operation::Discard(None), true);
            self.step(0, Step::Wait(2_000_000));
            while self.channels[channel].describe().counts.ready > 0 {
                self.step(0, Step::Lease { channel, limit: 1, lease_ms: None });
                self.write(0, channel, Operation::Ack(self.leases.last().unwrap().1, None), true);
            }
        }
        let (machine, rows) = &self.replicas[1];
        for (index, model) in self.channels.iter().enumerate().filter(|(_, model)| !model.describe().is_closed) {
            assert_eq!(machine.header(rows, key(index)).charged, 0, "{:?}", model.describe());
        }
        for channel in 0..4 {
            self.step(0, Step::Delete { channel });
        }
        self.step(0, Step::Wait(2 * SESSION_IDLE_MS));
        self.flush();
        let (machine, rows) = &self.replicas[0];
        assert_eq!((machine.totals(), machine.next_due(), rows.len()), (Totals::default(), None, 1));
    }
}

fn run(steps: Vec<(usize, Step)>) {
    let mut run = Run::new();
    for (shard, step) in steps {
        run.step(shard, step);
        run.compare();
        for channel in 2..4 {
            run.compare_tasks(channel);
        }
    }
    run.finish();
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    #[ignore = "long: scripts/test-long"]
    fn replicas_match_the_model_across_restarts(steps in steps()) {
        run(steps);
    }
}

#[test]
fn a_cancel_that_is_repeated_after_a_recovery_spares_a_newer_task() {
    let append = Step::Append { channel: 2, sizes: vec![0], key: None, delay_ms: 0, closes: false, is_full: false };
    let first = any::<Index>().new_tree(&mut TestRunner::deterministic()).unwrap().current();
    let cancel = Step::Cancel { channel: 2, back: 0, list: None };
    run(vec![(1, cancel), (0, Step::Recover), (0, append), (1, Step::Repeat(first))]);
}

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn the_model_catches_mutants() {
    let excluded =
        [Mutant::IgnoresChecksums, Mutant::IgnoresMissingRows, Mutant::ReadsWithoutIndex, Mutant::StampsOwnClock];
    for mutant in Mutant::MACHINE.into_iter().filter(|mutant| !excluded.contains(mutant)) {
        let (mut runner, steps) = (TestRunner::deterministic(), steps());
        let mut runs = std::iter::repeat_with(|| steps.new_tree(&mut runner).unwrap().current()).take(256);
        assert!(runs.any(|steps| fails_with(mutant, || run(steps))), "{mutant:?}");
    }
}
