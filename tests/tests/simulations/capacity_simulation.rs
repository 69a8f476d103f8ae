//! Simulates relays on an engine that reaches `maxmemory`.

// Tests report failures by panicking.
#![allow(clippy::print_stdout)]

use std::collections::BTreeMap;

use wrs_tests::mutation::{OF_CAPACITY, switch_on};
use wrs_tests::sim::cluster::replay;
use wrs_tests::sim::shared::capacity;

#[test]
#[ignore = "long: scripts/test-long"]
fn service_returns_and_nothing_stays_beyond_the_limits() {
    let runs = replay::run_in_parallel(&replay::seeds(0..32, 0..10_000), capacity::run);
    let mut counts = BTreeMap::<_, usize>::new();
    for event in runs.iter().flatten() {
        *counts.entry(*event).or_default() += 1;
    }
    println!("{} seeds: {counts:?}", runs.len());
    for event in ["a publish is refused", "users read", "SCAN is denied"] {
        assert!(runs.len() < 32 || counts.contains_key(event), "no seed covered {event}");
    }
}

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn the_simulator_notices_each_mutant() {
    for (mutant, _) in OF_CAPACITY {
        switch_on(Some(*mutant));
        let failure = (0..200).find_map(|seed| capacity::run(seed).err());
        switch_on(None);
        println!("{mutant:?}: {}", failure.unwrap_or_else(|| panic!("{mutant:?} was not detected")));
    }
}
