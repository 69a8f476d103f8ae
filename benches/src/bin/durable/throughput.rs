//! Throughput at saturation, CPU time per message, and latency at equal rates.
//!
//! The systems of a cell keep their data, and take turns in each round. A fresh store would hide the cost of its checkpoints
//! and merges. For the same reason the results are means: a median would miss the rounds in which that work falls.

use std::io::{self, Write};
use std::time::Duration;

use wrs_benches::load::histogram::Histogram;

use crate::contender::{self, Contender, Kind};
use crate::driver::{Limits, Outcome};
use crate::setup::{Layout, Retention, Setup};
use crate::workload::{self, Publishers, Work};

/// The tasks that the workers acknowledge in one round, unless its time ends first.
const TASKS_PER_ROUND: u64 = 100_000;
/// JetStream gets a shorter warm-up, because it syncs each message separately on one node.
const JETSTREAM_WARM_UP_DIVISOR: u64 = 10;

pub(crate) struct Cell {
    pub name: &'static str,
    layout: Layout,
    clients: usize,
    work: Work,
    /// The publishers send at least this many messages before the first round.
    warm_up: u64,
}

const fn histories(name: &'static str, channels: usize, clients: usize, work: Work) -> Cell {
    // Enough for several checkpoints, and at least ten messages for each channel.
    let warm_up = if clients > 1 { 100_000 } else { 1_000 };
    Cell { name, layout: Layout { nodes: 1, channels, retention: Retention::Keep }, clients, work, warm_up }
}

const fn queue(name: &'static str, clients: usize, batch: usize) -> Cell {
    let layout = Layout { nodes: 1, channels: 1, retention: Retention::Queue };
    Cell { name, layout, clients, work: Work::Consume(batch), warm_up: 0 }
}

pub(crate) const CELLS: [Cell; 9] = [
    histories("publish-single", 1, 1, Work::Post),
    histories("publish-concurrent", 1, 64, Work::Post),
    histories("publish-pipelined-one", 1, 64, Work::Js(16)),
    histories("publish-pipelined-many", 10_000, 64, Work::Js(16)),
    histories("publish-channels", 10_000, 64, Work::Post),
    histories("publish-streams", 200, 200, Work::Streams),
    Cell {
        layout: Layout { nodes: 3, channels: 1, retention: Retention::Keep },
        ..histories("publish-replicated", 1, 64, Work::Post)
    },
    queue("consume-single", 16, 1),
    queue("consume-batch", 8, 100),
];

/// The sums of one or more rounds.
#[derive(Clone, Copy, Default)]
struct Sample {
    messages: f64,
    seconds: f64,
    cpu_seconds: f64,
}

impl Sample {
    fn sum(samples: &[Sample]) -> Sample {
        let mut sum = Sample::default();
        for sample in samples {
            sum.messages += sample.messages;
            sum.seconds += sample.seconds;
            sum.cpu_seconds += sample.cpu_seconds;
        }
        sum
    }

    fn rate(self) -> f64 {
        self.messages / self.seconds
    }

    fn cpu_micros(self) -> f64 {
        self.cpu_seconds * 1e6 / self.messages
    }
}

/// One system in one cell.
struct Row<'a> {
    name: &'static str,
    kind: Kind<'a>,
    cell: &'a Cell,
    contender: Contender,
    /// The tasks in the queue.
    queued: u64,
    samples: Vec<Sample>,
}

impl Row<'_> {
    fn publishers(&self) -> io::Result<Publishers> {
        Publishers::connect(self.contender.system(), self.cell.work, self.cell.clients)
    }

    fn prepare(&mut self) -> io::Result<()> {
        if self.cell.warm_up > 0 {
            let mut publishers = self.publishers()?;
            let mut confirmed = 0;
            let divisor = if matches!(self.kind, Kind::JetStream { .. }) { JETSTREAM_WARM_UP_DIVISOR } else { 1 };
            while confirmed < self.cell.warm_up / divisor {
                confirmed += publishers.run(None, Duration::from_millis(500))?.confirmed;
            }
        }
        self.contender.settle()?;
        self.contender.take_cpu().map(drop)
    }

    fn consume(&mut self, batch: usize, duration: Duration) -> io::Result<Outcome> {
        // Valkey does not hand out again what the workers of the last round held, so those tasks are replaced too.
        let held = (self.cell.clients * batch) as u64;
        workload::fill(self.contender.system(), (TASKS_PER_ROUND + held).saturating_sub(self.queued))?;
        self.contender.settle()?;
        self.contender.take_cpu()?;
        let limits = Limits { duration, messages: TASKS_PER_ROUND };
        let outcome = workload::consume(self.contender.system(), self.cell.clients, batch, limits)?;
        self.queued = TASKS_PER_ROUND.saturating_sub(outcome.confirmed + held);
        Ok(outcome)
    }

    fn run_round(&mut self, duration: Duration) -> io::Result<()> {
        let outcome = match self.cell.work {
            Work::Consume(batch) => self.consume(batch, duration)?,
            _ => self.publishers()?.run(None, duration)?,
        };
        self.contender.settle()?;
        self.samples.push(Sample {
            messages: outcome.confirmed as f64,
            seconds: outcome.elapsed.as_secs_f64(),
            cpu_seconds: self.contender.take_cpu()?.as_secs_f64(),
        });
        Ok(())
    }

    /// Workers have no latency.
    fn latency(&self, rate: f64, duration: Duration) -> io::Result<Option<Histogram>> {
        if matches!(self.cell.work, Work::Consume(_)) {
            return Ok(None);
        }
        let latency = self.publishers()?.run(Some(rate), duration)?.latency;
        self.contender.settle()?;
        Ok(Some(latency))
    }

    fn name_error(&self, error: &io::Error) -> io::Error {
        io::Error::other(format!("{}, {}: {error}", self.cell.name, self.name))
    }

    /// A figure of all rounds together, and its range over the single rounds. `figure` gets the sample of wrs, and this system's.
    fn summary(&self, wrs: &[Sample], digits: usize, figure: impl Fn(Sample, Sample) -> f64) -> String {
        let rounds = || wrs.iter().zip(&self.samples).map(|(wrs, own)| figure(*wrs, *own));
        let low = rounds().fold(f64::INFINITY, f64::min);
        let high = rounds().fold(0.0, f64::max);
        let mean = figure(Sample::sum(wrs), Sample::sum(&self.samples));
        format!("{mean:.digits$} ({low:.digits$}–{high:.digits$})")
    }
}

/// JetStream, if it can run a cell. A preloaded library cannot slow the syncs of a Go program, and our client does not subscribe.
fn jetstream<'a>(setup: &'a Setup, cell: &Cell) -> Option<(&'static str, Kind<'a>)> {
    let kind = Kind::JetStream { program: setup.nats.as_deref()? };
    (setup.preload.is_none() && cell.work != Work::Streams).then_some(("JetStream", kind))
}

fn run_cell(setup: &Setup, cell: &Cell) -> io::Result<()> {
    let mut rows = Vec::new();
    for (name, kind) in contender::kinds(setup, cell.layout).into_iter().chain(jetstream(setup, cell)) {
        let contender = Contender::start(setup, kind, cell.layout)?;
        let mut row = Row { name, kind, cell, contender, queued: 0, samples: Vec::new() };
        row.prepare().map_err(|error| row.name_error(&error))?;
        rows.push(row);
    }
    for round in 0..setup.rounds {
        let first = round % rows.len();
        let (earlier, later) = rows.split_at_mut(first);
        for row in later.iter_mut().chain(earlier) {
            row.run_round(setup.duration).map_err(|error| row.name_error(&error))?;
        }
    }
    let wrs = rows.first().map_or(&[][..], |row| &row.samples);
    let common_rate = rows.iter().map(|row| Sample::sum(&row.samples).rate()).fold(f64::INFINITY, f64::min) / 2.0;
    for row in &rows {
        let latency = row.latency(common_rate, setup.duration).map_err(|error| row.name_error(&error))?;
        let millis = |share| match &latency {
            Some(latency) => format!("{:.1}", latency.percentile(share).as_secs_f64() * 1e3),
            None => String::new(),
        };
        let columns = [
            format!("{} × {}", cell.clients, cell.work.label(row.kind)),
            row.summary(wrs, 1, |_, own| own.rate() / 1e3),
            row.summary(wrs, 2, |wrs, own| wrs.rate() / own.rate()),
            row.summary(wrs, 1, |_, own| own.cpu_micros()),
            row.summary(wrs, 2, |wrs, own| own.cpu_micros() / wrs.cpu_micros()),
            millis(0.5),
            millis(0.99),
            millis(1.0),
        ];
        writeln!(io::stdout(), "| {} | {} | {} |", cell.name, row.name, columns.join(" | "))?;
    }
    Ok(())
}

pub(crate) fn run(setup: &Setup) -> io::Result<()> {
    let mut cells = CELLS.iter().filter(|cell| setup.wants(cell.name)).peekable();
    if cells.peek().is_some() {
        let head = "| Cell | System | Clients | Thousands per second | wrs ÷ system | CPU µs per message | \
                    wrs ÷ system per CPU-second | p50 ms | p99 ms | Longest ms |";
        writeln!(io::stdout(), "{head}\n|---|---|---|--:|--:|--:|--:|--:|--:|--:|")?;
    }
    cells.try_for_each(|cell| run_cell(setup, cell))
}
