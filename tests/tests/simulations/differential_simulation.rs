//! Applies the same random steps to one node and to three relays, and compares what their clients observe.

// Tests report failures by panicking.
#![allow(clippy::print_stdout, clippy::panic)]

use wrs_tests::mutation::{self, Mutation};
use wrs_tests::sim::cluster::replay;
use wrs_tests::sim::shared::differential::{self, Report};

/// What the default seeds must observe, so that the comparison cannot pass by seeing nothing.
const COVERED: &[&str] = &[
    "message",
    "matching message",
    "copied message",
    "presence",
    "state",
    "synced",
    "removed",
    "wrs.feed.occupied",
    "wrs.feed.join",
    "webhook: message",
    "webhook: gap",
    "code 4401",
    "code 4403",
    "code 4404",
    "code 4410",
    "dropped entry",
    "difference: lifetime",
];

#[test]
#[ignore = "long: scripts/test-long"]
fn relays_behave_like_one_node() {
    let seeds = replay::seeds(0..8, 0..1_000);
    let runs = replay::run_in_parallel(&seeds, differential::run);
    let mut counts = Report::new();
    for (name, count) in runs.iter().flatten() {
        *counts.entry(name.clone()).or_default() += count;
    }
    println!("{} seeds: {counts:?}", runs.len());
    if seeds.start == 0 && seeds.end >= 8 {
        let missing: Vec<_> = COVERED.iter().filter(|name| !counts.contains_key(**name)).collect();
        assert!(missing.is_empty(), "no seed covered {missing:?}");
    }
}

#[test]
#[ignore = "long: scripts/test-long"]
fn the_manual_lists_only_differences_that_exist() {
    if let Err(reason) = differential::check_listed_differences() {
        panic!("{reason}");
    }
}

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn fixed_seeds_notice_each_mutant() {
    let mutants =
        [(Mutation::OpensWithoutEngine, 0), (Mutation::TrimsMarkedRows, 0), (Mutation::DeletesBeforeLastMessages, 17)];
    for (mutant, seed) in mutants {
        assert_eq!(differential::run(seed).err(), None);
        mutation::switch_on(Some(mutant));
        let result = differential::run(seed);
        mutation::switch_on(None);
        assert!(result.is_err_and(|reason| reason.contains("difference for")), "seed {seed} did not detect {mutant:?}");
    }
}
