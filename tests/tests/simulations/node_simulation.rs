//! Simulates a single node with clients of every kind.
//!
//! `WRS_SIM_SEEDS=from..to` runs other seeds, `WRS_SIM_SEED=n` runs one, and `WRS_SIM_TRACE=1` prints every event (with
//! `-- --nocapture`). `WRS_SIM_FIRST=1` stops at the first failure.

use std::ops::Range;

use wrs_tests::sim::cluster::{replay, single_node};

/// The seeds of `cargo test`.
const QUICK: Range<u64> = 0..40;
/// The seeds of `scripts/test-long`.
const LONG: Range<u64> = 0..300;
/// Regression seeds outside those ranges, each with the bug that it found.
const REGRESSIONS: &[(u64, &str)] = &[
    (813, "a channel expired early if its last subscriber left during the check"),
    (8332, "the keepalive timeout ended a list that was waiting for another shard"),
];
/// One in this many seeds is run twice, to check that it replays identically.
const REPLAY_INTERVAL: u64 = 50;

#[test]
#[ignore = "long: scripts/test-long"]
fn invariants_hold_for_every_seed() {
    let usual = || replay::seeds(QUICK, LONG).chain(REGRESSIONS.iter().map(|(seed, _)| *seed)).collect();
    let seeds: Vec<u64> = replay::requested_seeds().map_or_else(usual, Iterator::collect);
    replay::run_all("node_simulation", &seeds, REPLAY_INTERVAL, 0, single_node::run);
}
