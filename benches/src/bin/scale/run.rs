//! The options for measuring one server, and its table of results.

use std::io::{self, Write};
use std::num::NonZeroUsize;
use std::time::Duration;

use wrs_benches::arguments::Arguments;
use wrs_benches::report::{summary, two_decimals};

const OPTIONS: [&str; 12] = [
    "server",
    "baseline",
    "valkey",
    "centrifugo",
    "cells",
    "shared-channels",
    "members",
    "idle-relays",
    "rounds",
    "seconds",
    "server-core",
    "load-core",
];
const CELLS: [&str; 20] = [
    "memory",
    "subscribe",
    "wildcard",
    "connect",
    "balance",
    "dead-node",
    "post",
    "single",
    "trigger",
    "catch-up",
    "compression",
    "shared-memory",
    "shared-relays",
    "shared-publish",
    "stateless-costs",
    "stateless-growth",
    "stateless-death",
    "centrifugo-node",
    "centrifugo-relays",
    "centrifugo-redis-cluster",
];
const SHARED_CHANNELS: NonZeroUsize = NonZeroUsize::new(1_000).unwrap();
const MEMBERS: NonZeroUsize = NonZeroUsize::new(100_000).unwrap();
const IDLE_RELAYS: NonZeroUsize = NonZeroUsize::new(256).unwrap();

pub(crate) struct Run {
    name: String,
    server: String,
    baseline: Option<String>,
    valkey: Option<String>,
    centrifugo: Option<String>,
    cells: String,
    shared_channels: NonZeroUsize,
    members: NonZeroUsize,
    idle_relays: NonZeroUsize,
    rounds: usize,
    duration: Duration,
    server_core: Option<usize>,
    load_core: Option<usize>,
}

/// With this policy a thread that is woken does not preempt its waker, as it would not on a core of its own.
fn batch_scheduled(command: &str) -> String {
    format!("chrt --batch 0 {command}")
}

impl Run {
    /// One run for each `--server`.
    pub(crate) fn from_arguments() -> Result<Vec<Run>, String> {
        let arguments = Arguments::parse(std::env::args().skip(1), &OPTIONS)?;
        let named = |option: &'static str| -> Result<Vec<(&str, &str)>, String> {
            let split = |value| str::split_once(value, '=').ok_or(format!("--{option} {value}: expected NAME=COMMAND"));
            arguments.all(option).map(split).collect()
        };
        let (mut servers, baselines) = (named("server")?, named("baseline")?);
        if servers.is_empty() {
            servers.push(("wrs", "target/release/wrs"));
        }
        if let Some((name, _)) = baselines.iter().find(|(name, _)| servers.iter().all(|(server, _)| server != name)) {
            return Err(format!("--baseline {name}: no server has this name"));
        }
        let cells = arguments.get_or("cells", String::new())?;
        if let Some(prefix) = cells.split(',').find(|prefix| !CELLS.iter().any(|cell| cell.starts_with(prefix))) {
            return Err(format!("--cells {prefix}: no cell matches. The cells are: {}.", CELLS.join(", ")));
        }
        let core = |name, default| match arguments.all(name).last() {
            Some("none") => Ok(None),
            _ => arguments.get_or(name, default).map(Some),
        };
        let seconds = arguments.get_or("seconds", 0.2)?;
        let run = |(name, server): (&str, &str)| {
            Ok(Run {
                name: name.to_owned(),
                server: batch_scheduled(server),
                baseline: baselines.iter().find(|(of, _)| *of == name).map(|(_, command)| batch_scheduled(command)),
                valkey: arguments.all("valkey").last().map(batch_scheduled),
                centrifugo: arguments.all("centrifugo").last().map(batch_scheduled),
                cells: cells.clone(),
                shared_channels: arguments.get_or("shared-channels", SHARED_CHANNELS)?,
                members: arguments.get_or("members", MEMBERS)?,
                idle_relays: arguments.get_or("idle-relays", IDLE_RELAYS)?,
                rounds: arguments.get_or("rounds", 9)?,
                duration: Duration::try_from_secs_f64(seconds).map_err(|error| format!("--seconds: {error}"))?,
                server_core: core("server-core", 0)?,
                load_core: core("load-core", 1)?,
            })
        };
        servers.into_iter().map(run).collect()
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn server(&self) -> &str {
        &self.server
    }

    pub(crate) fn baseline(&self) -> Option<&str> {
        self.baseline.as_deref()
    }

    pub(crate) fn valkey(&self) -> Option<&str> {
        self.valkey.as_deref()
    }

    pub(crate) fn centrifugo(&self) -> Option<&str> {
        self.centrifugo.as_deref()
    }

    pub(crate) fn shared_channels(&self) -> usize {
        self.shared_channels.get()
    }

    pub(crate) fn members(&self) -> usize {
        self.members.get()
    }

    pub(crate) fn idle_relays(&self) -> usize {
        self.idle_relays.get()
    }

    pub(crate) fn duration(&self) -> Duration {
        self.duration
    }

    pub(crate) fn server_core(&self) -> Option<usize> {
        self.server_core
    }

    pub(crate) fn load_core(&self) -> Option<usize> {
        self.load_core
    }

    pub(crate) fn wants(&self, cell: &str) -> bool {
        debug_assert!(CELLS.contains(&cell));
        self.cells.split(',').any(|prefix| cell.starts_with(prefix))
    }

    /// Measures two sides in alternating order, after one unrecorded round. Returns one pair for each round.
    pub(crate) fn alternate<T>(
        &self,
        mut first: impl FnMut() -> io::Result<T>,
        mut second: impl FnMut() -> io::Result<T>,
    ) -> io::Result<Vec<(T, T)>> {
        let mut round = |number: usize| match number % 2 {
            0 => Ok((first()?, second()?)),
            _ => second().and_then(|second| Ok((first()?, second))),
        };
        round(0)?;
        (1..=self.rounds).map(round).collect()
    }

    /// Measures one side in each round, after an unrecorded one.
    pub(crate) fn repeat<T>(&self, mut measure: impl FnMut() -> io::Result<T>) -> io::Result<Vec<T>> {
        measure()?;
        (0..self.rounds).map(|_| measure()).collect()
    }

    pub(crate) fn print_head(&self) -> io::Result<()> {
        writeln!(io::stdout(), "\n| `{}` | Result | Target | Measured |\n|---|--:|--:|---|", self.name)
    }
}

pub(crate) fn print_row(name: &str, result: &str, target: &str, measured: &str) -> io::Result<()> {
    writeln!(io::stdout(), "| {name} | {result} | {target} | {measured} |")
}

/// Prints the ratio of the first to the second value of each round, and both values in `unit`.
pub(crate) fn print_ratio(
    name: &str,
    target: &str,
    unit: &str,
    rounds: impl Iterator<Item = (f64, f64)>,
) -> io::Result<()> {
    let (first, second): (Vec<f64>, Vec<f64>) = rounds.unzip();
    let ratios: Vec<f64> = first.iter().zip(&second).map(|(first, second)| first / second).collect();
    let [first, second] =
        [first, second].map(|values| summary(&values, |value| format!("{value:.1}")).unwrap_or_default());
    print_row(name, &summary(&ratios, two_decimals).unwrap_or_default(), target, &format!("{first} ÷ {second} {unit}"))
}
