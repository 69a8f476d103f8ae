//! Simulates clusters in which users join and leave presence channels.
//!
//! `WRS_SIM_SEEDS=from..to` runs other seeds, `WRS_SIM_SEED=n` runs one, and `WRS_SIM_TRACE=1` prints every event (with
//! `-- --nocapture`).

// Tests report failures by panicking.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::print_stdout)]

use std::ops::Range;

use wrs_tests::sim::cluster::{presence, pusher_presence, replay};

/// The seeds of `cargo test`.
const QUICK: Range<u64> = 0..16;
/// The seeds of `scripts/test-long`.
const LONG: Range<u64> = 0..200;

#[test]
#[ignore = "long: scripts/test-long"]
fn pusher_member_lists_converge() {
    let runs = replay::run_in_parallel(&replay::seeds(QUICK, LONG), pusher_presence::run);
    let events: u64 = runs.iter().sum();
    println!("{} seeds: clients received {events} events", runs.len());
    assert!(events > 50 * runs.len() as u64, "clients received only {events} events");
}

#[test]
#[ignore = "long: scripts/test-long"]
fn lists_of_catalogue_channels_converge_on_every_node() {
    let runs = replay::run_in_parallel(&replay::seeds(0..4, LONG), presence::run);
    let changes: u64 = runs.iter().sum();
    println!("{} seeds: clients received {changes} joins and leaves", runs.len());
    assert!(changes > 10 * runs.len() as u64, "clients received only {changes} joins and leaves");
}

#[test]
#[ignore = "long: scripts/test-long"]
fn states_converge_on_three_nodes_with_kills_and_slow_readers() {
    let runs = replay::run_in_parallel(&replay::seeds(0..3, LONG), presence::run_with_states);
    let (states, lists) =
        runs.iter().fold((0, 0), |(states, lists), run| (states + run.states, lists + run.repeated_lists));
    println!("{} seeds: clients received {states} states, and slow ones {lists} further lists", runs.len());
    assert!(states > 100 * runs.len() as u64, "clients received only {states} states");
    assert!(lists > 0 || runs.len() < 3, "no reader was slow enough to be paused");
}
