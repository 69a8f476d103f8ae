//! Simulates batches to many new channels, which meet failures, limits, deletions and expiry.

// Tests report failures by panicking.
#![allow(clippy::print_stdout)]

use wrs_tests::sim::cluster::{multicasts, replay};

#[test]
#[ignore = "long: scripts/test-long"]
fn each_pair_of_a_batch_keeps_its_guarantees() {
    let runs = replay::run_in_parallel(&replay::seeds(0..9, 0..600), multicasts::run);
    let unconfirmed: usize = runs.iter().sum();
    println!("{} seeds: failures have left {unconfirmed} pairs unconfirmed", runs.len());
    assert!(unconfirmed > 0 || runs.len() == 1, "no failure has met a batch");
}
