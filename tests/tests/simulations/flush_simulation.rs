//! Simulates stops and crashes while messages in memory wait for a durable feed and a webhook.
//!
//! `WRS_SIM_SEEDS=from..to` runs other seeds, `WRS_SIM_SEED=n` runs one, and `WRS_SIM_TRACE=1` prints every event (with `-- --nocapture`).

use wrs_tests::sim::cluster::{flushes, replay};

#[test]
fn a_feed_has_every_confirmed_message_or_a_gap() {
    replay::run_in_parallel(&replay::seeds(0..4, 0..60), flushes::run);
}
