//! Simulates clusters whose namespace becomes durable while its rooms are in use and a node fails.
//!
//! `WRS_SIM_SEEDS=from..to` runs other seeds, `WRS_SIM_SEED=n` runs one, and `WRS_SIM_TRACE=1` prints every event (with `-- --nocapture`).

use wrs_tests::sim::cluster::{conversions, replay};

#[test]
#[ignore = "long: scripts/test-long"]
fn a_conversion_loses_and_repeats_nothing() {
    let runs = replay::run_in_parallel(&replay::seeds(0..8, 0..80), conversions::run);
    assert!(runs.iter().sum::<usize>() > 0 || runs.len() < 3, "no subscriber has stayed connected");
}
