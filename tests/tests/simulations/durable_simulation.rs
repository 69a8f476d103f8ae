//! Simulates clusters with durable histories and work queues, whose nodes are killed, paused, evicted and cut off.
//!
//! `WRS_SIM_SEEDS=from..to` runs other seeds, `WRS_SIM_SEED=n` runs one, and `WRS_SIM_TRACE=1` prints every event (with `-- --nocapture`).

// Tests report failures by panicking.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::print_stdout)]

use wrs_tests::mutation::{OF_SWARM, switch_on};
use wrs_tests::sim::cluster::durable::saturation;
use wrs_tests::sim::cluster::durable::staged::{self, SCENARIOS};
use wrs_tests::sim::cluster::{durable, replay};

#[test]
fn nothing_confirmed_is_lost_or_duplicated() {
    let runs = replay::run_in_parallel(&replay::seeds(0..2, 0..30), durable::run);
    let messages: u64 = runs.iter().map(|run| run.messages).sum();
    let dead_letters: usize = runs.iter().map(|run| run.dead_letters).sum();
    let evictions: u64 = runs.iter().map(|run| run.evictions).sum();
    println!("{} seeds: {messages} messages, {dead_letters} dead letters, {evictions} evictions", runs.len());
    assert!(dead_letters > 0 || runs.len() == 1, "no task has used up its attempts");
    let write_batches: u64 = runs.iter().map(|run| run.write_batches).sum();
    assert!(write_batches > 0 || runs.len() == 1, "no batch of writes has crossed nodes");
}

/// Of the two nodes that do not lead, each shard sends its first write alone, and the others in two batches.
#[test]
#[ignore = "long: scripts/test-long"]
fn writes_to_many_channels_share_messages() {
    assert_eq!(durable::write_batches::run(0), Ok(8));
}

#[test]
#[ignore = "long: scripts/test-long"]
fn pushed_tasks_all_arrive_in_the_order_of_their_groups() {
    replay::run_in_parallel(&replay::seeds(0..2, 0..30), durable::push_queue::run);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn no_other_node_may_stop_until_a_restarted_one_has_its_replica() {
    replay::run_in_parallel(&replay::seeds(0..4, 0..20), durable::restart::run);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn saturated_links_evict_no_node_and_depose_no_leader() {
    replay::run_in_parallel(&replay::seeds(0..2, 0..10), |seed| {
        let is_durable = seed % 2 == 0;
        let seen = saturation::saturate(seed, is_durable)?;
        println!("seed {seed}: {seen:?}");
        let is_stable = (seen.unready, seen.evictions, seen.leaderships) == (0, 0, usize::from(is_durable));
        if is_stable && seen.receipts > 0 { Ok(()) } else { Err(format!("seed {seed}: {seen:?}")) }
    });
}

#[test]
fn a_staged_failure_loses_no_use_and_refuses_nothing_that_was_sent() {
    replay::run_in_parallel(&replay::seeds(0..SCENARIOS, 0..5 * SCENARIOS), staged::run);
}

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn the_staged_failures_notice_each_mutant() {
    for (mutant, _) in OF_SWARM {
        switch_on(Some(*mutant));
        let failure = (0..3 * SCENARIOS).find_map(|seed| staged::run(seed).err());
        switch_on(None);
        println!("{mutant:?}: {}", failure.unwrap_or_else(|| panic!("{mutant:?} was not detected")));
    }
}
