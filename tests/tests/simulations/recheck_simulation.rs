//! Simulates clusters that withdraw rights while users connect, the backend is slow and nodes fail.
//!
//! `WRS_SIM_SEEDS=from..to` runs other seeds, `WRS_SIM_SEED=n` runs one, and `WRS_SIM_TRACE=1` prints every event (with `-- --nocapture`).

// Tests report failures by panicking.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::print_stdout)]

use wrs_tests::sim::cluster::{rechecks, replay};

#[test]
#[ignore = "long: scripts/test-long"]
fn no_message_reaches_a_user_after_a_recheck() {
    let runs = replay::run_in_parallel(&replay::seeds(0..4, 0..60), rechecks::run);
    let ended: u64 = runs.iter().sum();
    println!("{} seeds: rechecks ended {ended} subscriptions", runs.len());
    assert!(ended > 0, "no run verified anything");
}
