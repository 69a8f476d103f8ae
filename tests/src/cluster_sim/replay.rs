//! Runs many seeds from a test. Prints the command that replays a failed seed, and runs some seeds twice to check determinism.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::ops::Range;
use std::time::Instant;

use super::Report;

/// The number of seeds between two progress lines.
const TELL_EVERY: usize = 500;
/// The maximum number of failures in a report.
const SHOWN: usize = 30;

/// The seeds that the environment asks for: `WRS_SIM_SEED=n` for one, `WRS_SIM_SEEDS=from..to` for several. `None` if it asks for none.
pub fn wanted() -> Option<Range<u64>> {
    let number = |text: &str| text.trim().parse::<u64>().expect("a seed is a number");
    if let Ok(one) = std::env::var("WRS_SIM_SEED") {
        return Some(number(&one)..number(&one) + 1);
    }
    let range = std::env::var("WRS_SIM_SEEDS").ok()?;
    let (from, to) = range.split_once("..").expect("WRS_SIM_SEEDS has the form from..to");
    Some(number(from)..number(to))
}

/// Whether this is the long run of the simulations: `scripts/test-long` sets `WRS_SIM_LONG`.
pub fn is_long() -> bool {
    std::env::var_os("WRS_SIM_LONG").is_some()
}

/// The seeds to run: those that the environment asks for, or `long` in `scripts/test-long`, or else `quick`.
pub fn seeds(quick: Range<u64>, long: Range<u64>) -> Range<u64> {
    wanted().unwrap_or(if is_long() { long } else { quick })
}

/// Runs seeds in parallel on all cores, without progress output, and returns their results.
///
/// # Panics
/// If any seed fails.
pub fn side_by_side<T: Send>(seeds: &Range<u64>, run: fn(u64) -> Result<T, String>) -> Vec<T> {
    let workers = std::thread::available_parallelism().map_or(1, usize::from);
    let runs: Vec<_> = std::thread::scope(|scope| {
        let share =
            |first| seeds.clone().skip(first).step_by(workers).map(|seed| caught(seed, run)).collect::<Vec<_>>();
        let workers: Vec<_> = (0..workers).map(|first| scope.spawn(move || share(first))).collect();
        workers.into_iter().flat_map(|worker| worker.join().unwrap()).collect()
    });
    let failed: Vec<&str> = runs.iter().filter_map(|run| run.as_ref().err()).map(String::as_str).collect();
    let shown = failed.iter().take(SHOWN).copied().collect::<Vec<_>>().join("\n");
    assert!(failed.is_empty(), "{} of {} seeds failed:\n{shown}", failed.len(), runs.len());
    runs.into_iter().flatten().collect()
}

/// Runs a seed, and reports a panic as a failure of that seed.
fn caught<T>(seed: u64, run: fn(u64) -> Result<T, String>) -> Result<T, String> {
    std::panic::catch_unwind(|| run(seed)).unwrap_or_else(|_| Err(format!("seed {seed}: the run panicked")))
}

/// The totals of all runs.
#[derive(Debug, Default)]
struct Sum {
    events: u64,
    least: Option<(u64, u64)>,
    given: u64,
    conns: usize,
    codes: BTreeMap<u16, u64>,
    statuses: BTreeMap<u16, u64>,
}

impl Sum {
    fn add(&mut self, seed: u64, report: &Report) {
        self.events += report.events;
        self.least = Some(self.least.map_or((report.events, seed), |least| least.min((report.events, seed))));
        self.given += report.given;
        self.conns += report.conns;
        for (sum, of) in [(&mut self.codes, &report.codes), (&mut self.statuses, &report.statuses)] {
            for (number, count) in of {
                *sum.entry(*number).or_default() += count;
            }
        }
    }
}

/// Runs all seeds, and replays one in `replay_interval`. `test` is the module of the calling test, for the replay command.
///
/// # Panics
/// A seed failed, did not replay, or had fewer than `events_min` events. With `WRS_SIM_FIRST` set the first failure ends the test.
pub fn all(test: &str, seeds: &[u64], twice_every: u64, events_min: u64, run: fn(u64) -> Result<Report, String>) {
    let run = |seed| caught(seed, run);
    let mut sum = Sum::default();
    let mut failures = Vec::new();
    let begin = Instant::now();
    for (done, seed) in seeds.iter().copied().enumerate() {
        if done > 0 && done.is_multiple_of(TELL_EVERY) {
            eprintln!("before seed {seed}: {} events, {} failures", sum.events, failures.len());
        }
        match run(seed) {
            Ok(report) => {
                sum.add(seed, &report);
                if seed.is_multiple_of(twice_every) {
                    assert_eq!(run(seed), Ok(report), "seed {seed} is not deterministic");
                }
            }
            Err(why) => {
                let what =
                    format!("{why}\n  again: WRS_SIM_SEED={seed} cargo test -p wrs-tests --test simulations {test}");
                eprintln!("{what}");
                failures.push(what);
                if std::env::var_os("WRS_SIM_FIRST").is_some() {
                    break;
                }
            }
        }
    }
    eprintln!("{} seeds in {:.1} s: {sum:?}", seeds.len(), begin.elapsed().as_secs_f64());
    let (least, seed) = sum.least.unwrap_or((u64::MAX, 0));
    assert!(least >= events_min, "seed {seed} ran only {least} events");
    assert!(failures.is_empty(), "{} of {} seeds failed:\n{}", failures.len(), seeds.len(), failures.join("\n"));
}
