//! Simulates clusters that create named channels and revoke users while nodes fail.
//!
//! `WRS_SIM_SEEDS=from..to` runs other seeds, `WRS_SIM_SEED=n` runs one, and `WRS_SIM_TRACE=1` prints every event (with `-- --nocapture`).

// Tests report failures by panicking.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::print_stdout)]

use wrs_tests::cluster_sim::{names, replay};

#[test]
#[ignore = "long: scripts/test-long"]
fn names_and_revocations_survive() {
    let runs = replay::run_in_parallel(&replay::seeds(0..4, 0..60), names::run);
    println!("{} seeds: {} named channels were created", runs.len(), runs.iter().sum::<usize>());
    assert!(runs.iter().all(|created| *created > 0), "a run verified nothing");
}
