//! Simulates a whole application with old channels, through the failures of a node, a cluster and relays.

// Tests report failures by panicking.
#![allow(clippy::print_stdout)]

use std::collections::BTreeSet;

use wrs_tests::sim::cluster::{engine_leases, replay};
use wrs_tests::sim::swarm::{self, coverage};

/// In a run with this many seeds, every feature must meet every fault.
const SEEDS_FOR_COVERAGE: usize = 2_000;

#[test]
fn no_failure_deletes_or_blocks_a_channel_in_use() {
    let runs = replay::run_in_parallel(&replay::seeds(0..5, 0..3_000), swarm::run);
    let met: BTreeSet<_> = runs.iter().flatten().copied().collect();
    let possible = coverage::possible();
    println!("{} seeds: {} of {} pairs of a feature and a fault", runs.len(), met.len(), possible.len());
    let missing: Vec<_> = possible.difference(&met).collect();
    println!("These never met on an old channel: {missing:?}");
    assert!(runs.len() < SEEDS_FOR_COVERAGE || missing.is_empty(), "{} pairs never met", missing.len());
}

#[test]
fn a_lasting_failure_holds_up_no_other_server() {
    let runs = replay::run_in_parallel(&replay::seeds(0..4, 0..2_000), swarm::run_with_lasting_failures);
    println!("{} seeds", runs.len());
}

#[test]
fn a_short_lapse_of_a_cluster_costs_no_lease_in_the_engine() {
    replay::run_in_parallel(&replay::seeds(0..1, 0..30), engine_leases::short_lapses_change_nothing);
}

#[test]
fn a_node_has_a_lease_in_the_engine_only_while_it_can_serve() {
    replay::run_in_parallel(&replay::seeds(0..1, 0..30), engine_leases::a_node_that_cannot_serve_has_no_lease);
}
