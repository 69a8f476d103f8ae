//! Simulates clients that wait for about as long as the server's timers, on a node, a cluster and relays.

// Tests report failures by panicking.
#![allow(clippy::print_stdout)]

use wrs_tests::mutation::{OF_WAITING, switch_on};
use wrs_tests::sim::cluster::{replay, webhook_expiry};
use wrs_tests::sim::waiting;

#[test]
#[ignore = "long: scripts/test-long"]
fn waiting_changes_nothing() {
    let runs = replay::run_in_parallel(&replay::seeds(1..13, 0..10_000), waiting::run);
    let evictions: usize = runs.iter().sum();
    println!("{} seeds: {evictions} evictions", runs.len());
    assert!(evictions > 0 || runs.len() == 1, "no namespace has reached its limit");
}

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn the_simulator_notices_each_mutant() {
    for (mutant, _) in OF_WAITING {
        switch_on(Some(*mutant));
        let failure = (1..200).find_map(|seed| waiting::run(seed).err());
        switch_on(None);
        println!("{mutant:?}: {}", failure.unwrap_or_else(|| panic!("{mutant:?} was not detected")));
    }
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_confirmed_webhook_keeps_a_room_that_was_about_to_expire() {
    let runs = replay::run_in_parallel(&replay::seeds(0..4, 0..60), webhook_expiry::run);
    assert!(runs.iter().any(|(kept, late)| *kept > 0 && *late > 0) || runs.len() == 1, "no webhook raced: {runs:?}");
}
