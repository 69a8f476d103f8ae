//! Simulates a single node with clients of every kind.
//!
//! `WRS_SIM_SEEDS=from..to` runs other seeds, `WRS_SIM_SEED=n` runs one, and `WRS_SIM_TRACE=1` prints every event (with
//! `-- --nocapture`). `WRS_SIM_FIRST=1` stops at the first failure.

use std::ops::Range;

use wrs_tests::cluster_sim::{alone, replay};

/// The seeds of `cargo test`.
const QUICK: Range<u64> = 0..40;
/// The seeds of `scripts/test-long`.
const LONG: Range<u64> = 0..300;
/// Regression seeds outside those ranges, each with the bug that it found.
const ONCE_FAILED: &[(u64, &str)] = &[];
/// One in this many seeds is run twice, to check that it replays identically.
const TWICE_EVERY: u64 = 50;

#[test]
fn invariants_hold_for_every_seed() {
    let usual = || replay::seeds(QUICK, LONG).chain(ONCE_FAILED.iter().map(|(seed, _)| *seed)).collect();
    let seeds: Vec<u64> = replay::wanted().map_or_else(usual, Iterator::collect);
    replay::all("node_simulation", &seeds, TWICE_EVERY, 0, alone::run);
}
