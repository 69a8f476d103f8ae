//! Runs many seeds from a test. Prints the command that replays a failed seed, and runs some seeds twice to check determinism.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::ops::Range;
use std::time::Instant;

use super::Report;

/// The number of seeds between two progress lines.
const PROGRESS_INTERVAL: usize = 500;
/// The maximum number of failures in a report.
const FAILURES_SHOWN_MAX: usize = 30;

/// The seeds that the environment asks for: `WRS_SIM_SEED=n` for one, `WRS_SIM_SEEDS=from..to` for several. `None` if it asks for none.
pub fn requested_seeds() -> Option<Range<u64>> {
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
    requested_seeds().unwrap_or(if is_long() { long } else { quick })
}

/// Runs seeds in parallel on all cores, without progress output, and returns their results.
///
/// # Panics
/// If any seed fails.
pub fn run_in_parallel<T: Send>(seeds: &Range<u64>, run: fn(u64) -> Result<T, String>) -> Vec<T> {
    let workers = std::thread::available_parallelism().map_or(1, usize::from);
    let runs: Vec<_> = std::thread::scope(|scope| {
        let share =
            |first| seeds.clone().skip(first).step_by(workers).map(|seed| catch_panic(seed, run)).collect::<Vec<_>>();
        let workers: Vec<_> = (0..workers).map(|first| scope.spawn(move || share(first))).collect();
        workers.into_iter().flat_map(|worker| worker.join().unwrap()).collect()
    });
    let failed: Vec<&str> = runs.iter().filter_map(|run| run.as_ref().err()).map(String::as_str).collect();
    let shown = failed.iter().take(FAILURES_SHOWN_MAX).copied().collect::<Vec<_>>().join("\n");
    assert!(failed.is_empty(), "{} of {} seeds failed:\n{shown}", failed.len(), runs.len());
    runs.into_iter().flatten().collect()
}

/// Runs a seed, and reports a panic as a failure of that seed.
fn catch_panic<T>(seed: u64, run: fn(u64) -> Result<T, String>) -> Result<T, String> {
    std::panic::catch_unwind(|| run(seed)).unwrap_or_else(|_| Err(format!("seed {seed}: the run panicked")))
}

/// The totals of all runs.
#[derive(Debug, Default)]
struct Totals {
    events: u64,
    fewest_events: Option<(u64, u64)>,
    deliveries: u64,
    conns: usize,
    codes: BTreeMap<u16, u64>,
    statuses: BTreeMap<u16, u64>,
}

impl Totals {
    fn add(&mut self, seed: u64, report: &Report) {
        self.events += report.events;
        self.fewest_events = Some(
            self.fewest_events.map_or((report.events, seed), |fewest_events| fewest_events.min((report.events, seed))),
        );
        self.deliveries += report.deliveries;
        self.conns += report.conns;
        for (totals, counts) in [(&mut self.codes, &report.codes), (&mut self.statuses, &report.statuses)] {
            for (code, count) in counts {
                *totals.entry(*code).or_default() += count;
            }
        }
    }
}

/// Runs all seeds, and replays one in `replay_interval`. `test` is the module of the calling test, for the replay command.
///
/// # Panics
/// A seed failed, did not replay, or had fewer than `events_min` events. With `WRS_SIM_FIRST` set the first failure ends the test.
pub fn run_all(
    test: &str,
    seeds: &[u64],
    replay_interval: u64,
    events_min: u64,
    run: fn(u64) -> Result<Report, String>,
) {
    let run = |seed| catch_panic(seed, run);
    let mut totals = Totals::default();
    let mut failures = Vec::new();
    let started_at = Instant::now();
    for (done, seed) in seeds.iter().copied().enumerate() {
        if done > 0 && done.is_multiple_of(PROGRESS_INTERVAL) {
            eprintln!("before seed {seed}: {} events, {} failures", totals.events, failures.len());
        }
        match run(seed) {
            Ok(report) => {
                totals.add(seed, &report);
                if seed.is_multiple_of(replay_interval) {
                    assert_eq!(run(seed), Ok(report), "seed {seed} is not deterministic");
                }
            }
            Err(reason) => {
                let description = format!(
                    "{reason}\n  again: WRS_SIM_SEED={seed} cargo test -p wrs-tests --test simulations {test} -- --include-ignored --skip mutant"
                );
                eprintln!("{description}");
                failures.push(description);
                if std::env::var_os("WRS_SIM_FIRST").is_some() {
                    break;
                }
            }
        }
    }
    eprintln!("{} seeds in {:.1} s: {totals:?}", seeds.len(), started_at.elapsed().as_secs_f64());
    let (fewest_events, seed) = totals.fewest_events.unwrap_or((u64::MAX, 0));
    assert!(fewest_events >= events_min, "seed {seed} ran only {fewest_events} events");
    assert!(failures.is_empty(), "{} of {} seeds failed:\n{}", failures.len(), seeds.len(), failures.join("\n"));
}
