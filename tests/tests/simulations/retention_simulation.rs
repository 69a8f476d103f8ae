//! Simulates pauses, restarts, scale-down and memory pressure, and reads every acknowledged message back.
//!
//! `WRS_SIM_SEEDS=from..to` runs other seeds, `WRS_SIM_SEED=n` runs one, and `WRS_SIM_TRACE=1` prints every event (with `-- --nocapture`).

// Tests report failures by panicking.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::print_stdout)]

use wrs_tests::sim::cluster::{replay, retention};

#[test]
#[ignore = "long: scripts/test-long"]
fn acknowledged_messages_survive() {
    let runs = replay::run_in_parallel(&replay::seeds(0..10, 0..400), retention::run);
    println!("{} seeds: {} acknowledged messages read back", runs.len(), runs.iter().sum::<usize>());
    assert!(runs.iter().all(|messages| *messages > 0), "a run verified nothing");
}
