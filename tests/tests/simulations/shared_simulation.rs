//! Simulates relays with shared channels, whose engine is slow, disconnects, fails over and moves slots.

// A test reports what it finds by a panic.
#![allow(clippy::print_stdout)]

use wrs_tests::cluster_sim::replay;
use wrs_tests::shared_sim::{self, Report};

#[test]
fn no_subscriber_stalls_skips_or_repeats_and_revocations_converge() {
    let runs = replay::side_by_side(&replay::seeds(0..12, 0..1_000), shared_sim::run);
    let sum = |count: fn(&Report) -> usize| runs.iter().map(count).sum::<usize>();
    let counts = [
        ("deliveries", sum(|run| run.deliveries)),
        ("resets", sum(|run| run.resets)),
        ("unconfirmed publishes", sum(|run| run.unconfirmed)),
        ("redirects", sum(|run| run.redirects)),
        ("changes of revocations", sum(|run| run.revocations)),
    ];
    println!("{} seeds: {counts:?}", runs.len());
    assert!(runs.len() < 12 || counts.iter().all(|(_, count)| *count > 0));
}

#[test]
fn a_seed_replays() {
    assert_eq!(shared_sim::run(0), shared_sim::run(0));
}
