//! Simulates clusters whose subscribers resume from a cursor. Every lost message must be reported as a gap.
//!
//! `WRS_SIM_SEEDS=from..to` runs other seeds, `WRS_SIM_SEED=n` runs one, and `WRS_SIM_TRACE=1` prints every event (with
//! `-- --nocapture`).

// Tests report failures by panicking.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::print_stdout)]

use std::ops::Range;

use wrs_tests::sim::cluster::{histories, replay};

/// The seeds of `cargo test`.
const QUICK: Range<u64> = 0..8;
/// The seeds of `scripts/test-long`.
const LONG: Range<u64> = 0..200;

/// Regression seeds, each with the bug that it found.
const REGRESSIONS: [(u64, &str); 4] = [
    (365, "a partitioned primary kept delivering to a webhook that its successor had taken over"),
    (1358, "the check for lost messages did not wait for a publisher's queued operations"),
    (4499, "a node that had kept consumer offsets without their log redelivered old messages to a webhook"),
    (8632, "a primary that had long been without a lease missed that its replica had caught up, and never served"),
];

#[test]
#[ignore = "long: scripts/test-long"]
fn every_missed_message_is_reported_as_a_gap() {
    let runs = replay::run_in_parallel(&replay::seeds(QUICK, LONG), histories::run);
    let [deliveries, with_meta, gaps, unknown] =
        [0, 1, 2, 3].map(|at| runs.iter().filter_map(|counts| counts.get(at)).sum::<u64>());
    println!(
        "{} seeds: {deliveries} messages read, {with_meta} with a user or a name, {gaps} gaps, {unknown} unknown outcomes",
        runs.len()
    );
    assert!(deliveries > 20 * runs.len() as u64, "readers got only {deliveries} messages");
    assert!(with_meta > runs.len() as u64, "readers got only {with_meta} messages with a user or a name");
}

#[test]
#[ignore = "long: scripts/test-long"]
fn regression_seeds_pass() {
    for (seed, found) in REGRESSIONS {
        histories::run(seed).unwrap_or_else(|reason| panic!("{found}: {reason}"));
    }
}
