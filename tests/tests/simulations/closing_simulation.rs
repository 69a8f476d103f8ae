//! Simulates clusters in which streams are closed while messages are published and nodes fail.
//!
//! `WRS_SIM_SEEDS=from..to` runs other seeds, `WRS_SIM_SEED=n` runs one, and `WRS_SIM_TRACE=1` prints every event (with `-- --nocapture`).

// Tests report failures by panicking.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::print_stdout)]

use wrs_tests::sim::cluster::{closing, replay};

#[test]
#[ignore = "long: scripts/test-long"]
fn all_readers_see_the_same_end() {
    let runs = replay::run_in_parallel(&replay::seeds(0..4, 0..60), closing::run);
    let refused: usize = runs.iter().sum();
    println!("{} seeds: {refused} messages were refused after the end", runs.len());
    assert!(refused > 0 || runs.len() == 1, "no publish raced with a close");
}
