//! Simulates clusters with wildcard subscribers, whose nodes are killed, paused, evicted and cut off.

// Tests report failures by panicking.
#![allow(clippy::print_stdout)]

use wrs_tests::sim::cluster::durable::wildcards;
use wrs_tests::sim::cluster::replay;

#[test]
#[ignore = "long: scripts/test-long"]
fn no_cursor_goes_back_and_every_mirror_converges() {
    let runs = replay::run_in_parallel(&replay::seeds(0..2, 0..30), wildcards::run);
    let messages: usize = runs.iter().map(|run| run.messages).sum();
    let (gaps, removals) = runs.iter().fold((0, 0), |sum, run| (sum.0 + run.gaps, sum.1 + run.removals));
    println!("{} seeds: {messages} messages, {gaps} gaps, {removals} removals", runs.len());
    assert!(messages > 0 && gaps > 0 && removals > 0);
}
