//! Simulates clusters with feeds, whose nodes are killed, paused, evicted and cut off.

// Tests report failures by panicking.
#![allow(clippy::print_stdout)]

use wrs_tests::sim::cluster::durable::feeds;
use wrs_tests::sim::cluster::replay;

#[test]
#[ignore = "long: scripts/test-long"]
fn a_feed_has_every_message_in_order_and_its_occupancy_converges() {
    let runs = replay::run_in_parallel(&replay::seeds(0..2, 0..30), feeds::run);
    let messages: usize = runs.iter().map(|run| run.messages).sum();
    let records: usize = runs.iter().map(|run| run.records).sum();
    let vacated: u64 = runs.iter().map(|run| run.vacated_by_failure).sum();
    println!("{} seeds: {messages} messages, {records} records, {vacated} sources vacated by a failure", runs.len());
    println!("{} rolling restarts", runs.iter().map(|run| run.restarts).sum::<u64>());
    assert!(messages > 0 && records > messages);
}
