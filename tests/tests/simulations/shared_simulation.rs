//! Simulates relays that fail, on an engine that is slow, disconnects, fails over and moves slots.

// Tests report failures by panicking.
#![allow(clippy::print_stdout)]

use wrs_tests::sim::cluster::replay;
use wrs_tests::sim::shared::application::{self, Failure};
use wrs_tests::sim::shared::histories::{self, Report};

#[test]
#[ignore = "long: scripts/test-long"]
fn no_subscriber_stalls_skips_or_repeats_and_revocations_converge() {
    let runs = replay::run_in_parallel(&replay::seeds(0..8, 0..1_000), histories::run);
    let sum = |count: fn(&Report) -> usize| runs.iter().map(count).sum::<usize>();
    let counts = [
        ("deliveries", sum(|run| run.deliveries)),
        ("resets", sum(|run| run.resets)),
        ("translated cursors", sum(|run| run.translations)),
        ("unconfirmed publishes", sum(|run| run.unconfirmed)),
        ("redirects", sum(|run| run.redirects)),
        ("changes of revocations", sum(|run| run.revocations)),
    ];
    println!("{} seeds: {counts:?}", runs.len());
    assert!(runs.len() < 8 || counts.iter().all(|(_, count)| *count > 0));
}

#[test]
#[ignore = "long: scripts/test-long"]
fn an_application_gets_the_documented_guarantees_under_failures() {
    let seeds = replay::seeds(0..5, 0..1_000);
    let runs = replay::run_in_parallel(&seeds, application::run);
    if runs.len() > 1 {
        assert_eq!(application::run(seeds.start).as_ref(), Ok(&runs[0]), "the first seed does not replay");
    }
    let mut counts = application::Report::new();
    for (event, count) in runs.iter().flatten() {
        *counts.entry(event).or_default() += count;
    }
    println!("{} seeds: {counts:?}", runs.len());
    let events = [
        "joins",
        "leaves",
        "states",
        "copied messages",
        "departures in the feed",
        "resyncs",
        "webhook requests",
        "gaps of webhooks",
        "snapshots",
        "gaps of wildcards",
        "removals",
        "rechecks past an isolated relay",
    ];
    for event in Failure::ALL.map(|(_, name)| name).into_iter().chain(events).filter(|_| runs.len() >= 5) {
        assert!(counts.contains_key(event), "no seed covered {event}");
    }
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_seed_replays() {
    assert_eq!(histories::run(0), histories::run(0));
}
