//! Simulates attempts with the same idempotency key that race on a channel without a history.
//!
//! `WRS_SIM_SEEDS=from..to` runs other seeds, `WRS_SIM_SEED=n` runs one, and `WRS_SIM_TRACE=1` prints every event (with `-- --nocapture`).

use wrs_tests::sim::cluster::{replay, retries};

#[test]
fn a_confirmed_message_arrives_once() {
    replay::run_in_parallel(&replay::seeds(0..6, 0..200), retries::run);
}
