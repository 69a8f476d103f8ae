//! Simulates other users, a stop and a start beside a load that never ends.

// Tests report failures by panicking.
#![allow(clippy::print_stdout)]

use wrs_tests::mutation::{OF_ENDLESS_LOAD, switch_on};
use wrs_tests::sim::cluster::{endless_load, replay};

#[test]
#[ignore = "long: scripts/test-long"]
fn nobody_starves() {
    println!("{}", replay::run_in_parallel(&replay::seeds(0..1, 0..24), endless_load::run).join("\n"));
}

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn each_mutant_starves_somebody() {
    for (mutant, _) in OF_ENDLESS_LOAD {
        switch_on(Some(*mutant));
        let result = endless_load::run(0);
        switch_on(None);
        let reason = result.expect_err("the mutant was not detected");
        assert!(reason.contains("starved"), "{mutant:?}: {reason}");
        println!("{mutant:?}: {reason}");
    }
}
