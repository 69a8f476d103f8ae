//! Simulates a crowd that returns at once while its `authorize` backend is small, on a node, a cluster and relays.

// Tests report failures by panicking.
#![allow(clippy::print_stdout)]

use wrs_tests::mutation::{OF_RECONNECTS, switch_on};
use wrs_tests::sim::cluster::replay;
use wrs_tests::sim::reconnect;

#[test]
#[ignore = "long: scripts/test-long"]
fn a_crowd_returns_at_the_pace_of_its_backend() {
    println!("{}", replay::run_in_parallel(&replay::seeds(0..3, 0..120), reconnect::run).join("\n"));
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_tenant_for_whom_the_backend_hangs_locks_nobody_out() {
    replay::run_in_parallel(&replay::seeds(0..3, 0..24), reconnect::run_with_hanging_tenant);
}

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn each_deployment_notices_each_mutant() {
    for (mutant, _) in OF_RECONNECTS {
        for seed in 0..3 {
            switch_on(Some(*mutant));
            let result = reconnect::run(seed).and_then(|_| reconnect::run_with_hanging_tenant(seed));
            switch_on(None);
            println!("{mutant:?}: {}", result.expect_err("the mutant was not detected"));
        }
    }
}
