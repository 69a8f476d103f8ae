//! Simulates relays whose files have different limits.

// Tests report failures by panicking.
#![allow(clippy::print_stdout)]

use std::collections::BTreeMap;

use wrs_tests::mutation::{OF_RELAY_LIMITS, switch_on};
use wrs_tests::sim::cluster::replay;
use wrs_tests::sim::shared::limits;

#[test]
#[ignore = "long: scripts/test-long"]
fn only_the_highest_limits_remove_messages() {
    let runs = replay::run_in_parallel(&replay::seeds(0..32, 0..10_000), limits::run);
    let mut counts = BTreeMap::<_, usize>::new();
    for event in runs.iter().flatten() {
        *counts.entry(*event).or_default() += 1;
    }
    println!("{} seeds: {counts:?}", runs.len());
    for event in
        ["a reload is undone", "a feed copies the rooms", "memory is short", "a relay with unknown limits runs"]
    {
        assert!(runs.len() < 32 || counts.contains_key(event), "no seed covered {event}");
    }
}

#[test]
fn a_relay_that_started_since_the_last_renewal_keeps_its_messages() {
    for seed in [2595, 3453, 4503] {
        limits::run(seed).unwrap_or_else(|failure| panic!("seed {seed}: {failure}"));
    }
}

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn the_simulator_notices_each_mutant() {
    for (mutant, _) in OF_RELAY_LIMITS {
        switch_on(Some(*mutant));
        let failure = (0..200).find_map(|seed| limits::run(seed).err());
        switch_on(None);
        println!("{mutant:?}: {}", failure.unwrap_or_else(|| panic!("{mutant:?} was not detected")));
    }
}
