//! Simulates a whole application with old channels, through the failures of a node, a cluster and relays.

// Tests report failures by panicking.
#![allow(clippy::print_stdout)]

use std::collections::BTreeSet;

use wrs_tests::cluster_sim::replay;
use wrs_tests::swarm_sim::{self, coverage};

/// In a run with this many seeds, every feature must meet every fault.
const SEEDS_FOR_COVERAGE: usize = 2_000;

#[test]
fn no_failure_deletes_or_blocks_a_channel_in_use() {
    let runs = replay::run_in_parallel(&replay::seeds(0..5, 0..3_000), swarm_sim::run);
    let met: BTreeSet<_> = runs.iter().flatten().copied().collect();
    let possible = coverage::possible();
    println!("{} seeds: {} of {} pairs of a feature and a fault", runs.len(), met.len(), possible.len());
    let missing: Vec<_> = possible.difference(&met).collect();
    println!("These never met on an old channel: {missing:?}");
    assert!(runs.len() < SEEDS_FOR_COVERAGE || missing.is_empty(), "{} pairs never met", missing.len());
}
