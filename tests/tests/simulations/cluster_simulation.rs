//! Simulates whole clusters under random faults, and replays regression seeds and directed races.
//!
//! `WRS_SIM_SEEDS=from..to` runs other seeds, `WRS_SIM_SEED=n` runs one, and `WRS_SIM_TRACE=1` prints every event (with
//! `-- --nocapture`). `WRS_SIM_FIRST=1` stops at the first failure, and `WRS_SIM_DISKS=1` makes disk faults the most
//! common kind.

// Tests report failures by panicking.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

use std::ops::Range;

use wrs_tests::mutation::{OF_EVICTIONS, switch_on};
use wrs_tests::sim::cluster;
use wrs_tests::sim::cluster::plan::Aim;
use wrs_tests::sim::cluster::version_race::{self, Winner};
use wrs_tests::sim::cluster::{evictions, group_controls, races, replay};

/// The seeds of `cargo test`.
const QUICK: Range<u64> = 0..6;
/// The seeds of `scripts/test-long`.
const LONG: Range<u64> = 0..150;
/// One in this many seeds is run twice, to check that it replays identically.
const REPLAY_INTERVAL: u64 = 20;

/// The minimum number of inputs in a run. A shorter run would check too little.
const EVENTS_MIN: u64 = 2_000;
/// Regression seeds that run with the default `Aim`, each with the bug that it found. The prefix "model:" marks a bug in the
/// simulator.
const REGRESSIONS: &[(u64, &str)] = &[
    (100_871, "model: a message went to a client whose 101 was still in flight when its node was evicted"),
    (103_542, "a node with a full disk never responded to a list request that waited for a peer that had evicted it"),
    (104_496, "model: the end of a node session went unnoticed, because no client connected to the node afterwards"),
    (105_517, "as 103542"),
];

/// Regression seeds for runs in which more nodes fail than the cluster tolerates.
const REGRESSIONS_HARSH: &[(u64, &str)] = &[
    (7, "a node joined a cluster that a survivor had bootstrapped again, and treated its session as ended"),
    (13, "as 7"),
    (65, "as 7"),
    (77, "model: the operator joined the node that had channels to one that had none"),
    (445, "model: it expected in-memory state to survive the exit of the only node"),
    (287, "a pending subscription was disconnected without a response when the node stopped"),
    (884, "a pending request for a channel was disconnected without a response when the node stopped"),
    (1_624, "as 884, for an operator's request"),
];

/// Regression seeds that run with the `Aim` derived from the seed.
const REGRESSIONS_AIMED: &[(u64, &str)] = &[
    (23_682, "model: the only seed lost its state, and the other members are not required to look for it"),
    (200_671, "a response of a node with a full disk unblocked the next request, which got no response"),
    (305_041, "after the loss of a majority, a learner kept its dead leader instead of following the survivor"),
    (162, "on a machine with a long uptime, a node concluded at once that it was forgotten, and reset in a loop"),
    (164, "as 162"),
    (172, "as 162"),
    (202_340, "model: it waited for a node that could not return"),
    (205_619, "as 400904"),
    (212_251, "a sequence of messages longer than the deduplication window was delivered twice"),
    (251_427, "as 212251"),
    (262_044, "as 400904"),
    (264_699, "a formerly single node did not notify a new node when the last client of a channel left"),
    (306_560, "an evicted node became leader and never reported its clients as closed, so subscriptions got 503"),
    (400_904, "new clients were admitted while a stalled shard still had the clients of the previous node session"),
    (602_775, "a draining node that lost its lease ended its session in a loop"),
    (606_425, "as 306560"),
    (610_668, "as 306560"),
    (613_519, "a majority of the seeds restarted at once and bootstrapped a second cluster"),
    (623_472, "model: it expected a message that had not been sent"),
    (1_266_917, "model: it sent clients to an unready node, one of whose shards did not know its new cluster yet"),
    (4_068_084, "model: it expected two nodes to merge, although the load balancer routed each to itself eight times"),
];

/// Regression seeds for rolling upgrades.
const REGRESSIONS_UPGRADING: &[(u64, &str)] =
    &[(90_967, "model: a healed disk stalled for so long that its node withdrew and responded with 503")];

#[test]
#[ignore = "long: scripts/test-long"]
fn regression_seeds_pass() {
    let plain = REGRESSIONS.iter().map(|(seed, bug)| (seed, bug, Aim::default()));
    // These seeds failed in clusters of a single version, so they are replayed without an upgrade.
    let aim = |seed: u64| Aim { upgrade: false, ..Aim::of(seed) };
    let harsh = REGRESSIONS_HARSH.iter().map(|(seed, bug)| (seed, bug, Aim { harsh: true, ..aim(*seed) }));
    let aimed = REGRESSIONS_AIMED.iter().map(|(seed, bug)| (seed, bug, aim(*seed)));
    let upgrading = REGRESSIONS_UPGRADING.iter().map(|(seed, bug)| (seed, bug, Aim::of(*seed)));
    let step = if replay::is_long() { 1 } else { 8 };
    for (seed, bug, aim) in plain.chain(harsh).chain(aimed).chain(upgrading).step_by(step) {
        let result = cluster::run_with_aim(*seed, aim);
        assert!(result.is_ok(), "{bug}: {result:?}");
    }
}

/// Every node has its log on a disk that can fail, hang or fill up. Faults hit one disk or all at once.
#[test]
#[ignore = "long: scripts/test-long"]
fn invariants_hold_with_stalled_and_full_disks() {
    let range =
        if std::env::var_os("WRS_SIM_SEED").is_some() { 0..0 } else { 0..if replay::is_long() { 12 } else { 2 } };
    for seed in range {
        let result = cluster::run_with_aim(seed, Aim { disks: true, ..Aim::of(seed) });
        assert!(result.is_ok(), "{result:?}\n  again: WRS_SIM_DISKS=1 WRS_SIM_SEED={seed} (see above)");
    }
}

#[test]
fn a_new_node_learns_that_the_last_client_of_a_formerly_single_node_has_left() {
    let runs = (0..1_000)
        .map(|seed| cluster::scenarios::last_client_leaves_after_a_node_joins(seed).map_err(|reason| (seed, reason)));
    let done = runs.filter(|run| run.as_ref().unwrap() == &true).count();
    assert!(done > 3, "only {done} seeds had a plan for this scenario");
}

#[test]
#[ignore = "long: scripts/test-long"]
fn exactly_one_of_an_older_node_and_a_newer_change_is_accepted() {
    let winners = replay::run_in_parallel(&replay::seeds(0..8, 0..40), version_race::run);
    assert!(winners.len() < 40 || winners.contains(&Winner::Id) && winners.contains(&Winner::OlderNode), "{winners:?}");
}

#[test]
fn the_controls_for_groups_survive_an_upgrade_and_a_crash() {
    replay::run_in_parallel(&replay::seeds(0..1, 0..30), group_controls::run);
}

/// The model once demanded a 200 from a shard that read a request just before the renewal of its expired lease.
#[test]
fn a_shard_of_a_ready_node_may_refuse_while_its_lease_has_expired() {
    cluster::run(9_728).unwrap();
}

#[test]
fn a_node_is_not_ready_while_one_shard_has_not_opened() {
    replay::run_in_parallel(&replay::seeds(0..3, 0..20), races::a_shard_opens_late);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_message_waits_only_for_the_handover_of_its_own_history() {
    replay::run_in_parallel(&replay::seeds(0..2, 0..60), wrs_tests::sim::cluster::handovers::run);
}

#[test]
fn the_clients_of_an_evicted_node_count_until_they_are_closed() {
    replay::run_in_parallel(&replay::seeds(0..3, 0..20), races::an_evicted_node_returns);
}

#[test]
fn a_decision_for_a_failed_node_reaches_no_local_client() {
    replay::run_in_parallel(&replay::seeds(0..3, 0..20), races::a_decision_is_for_a_failed_node);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn announcements_from_before_an_eviction_are_dropped() {
    replay::run_in_parallel(&replay::seeds(0..2, 0..20), races::a_shard_reads_announcements_after_an_eviction);
}

#[test]
fn a_post_does_not_withdraw_the_interest_of_a_pending_subscription() {
    replay::run_in_parallel(&replay::seeds(0..3, 0..20), races::a_backend_publishes_during_a_subscription);
}

#[test]
fn a_subscription_waits_for_the_shards_that_publish_on_other_nodes() {
    replay::run_in_parallel(&replay::seeds(0..3, 0..20), races::a_publisher_hangs_during_a_subscription);
}

#[test]
fn an_earlier_id_of_a_voter_does_not_start_a_recovery() {
    replay::run_in_parallel(&replay::seeds(0..3, 0..20), races::a_new_voter_is_cut_off);
}

#[test]
fn no_node_may_stop_right_after_another_has_crashed() {
    replay::run_in_parallel(&replay::seeds(0..3, 0..20), races::an_operator_asks_right_after_a_crash);
}

#[test]
fn blips_close_no_client_and_failed_nodes_are_evicted_in_time() {
    replay::run_in_parallel(&replay::seeds(0..8, 0..160), evictions::run);
}

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn the_eviction_checks_notice_each_mutant() {
    for (mutant, _) in OF_EVICTIONS {
        switch_on(Some(*mutant));
        let failure = (0..100).find_map(|seed| evictions::run(seed).err());
        switch_on(None);
        eprintln!("{mutant:?}: {}", failure.unwrap_or_else(|| panic!("{mutant:?} was not detected")));
    }
}

#[test]
fn invariants_hold_for_every_seed() {
    let seeds: Vec<u64> = replay::seeds(QUICK, LONG).collect();
    replay::run_all("cluster_simulation", &seeds, REPLAY_INTERVAL, EVENTS_MIN, cluster::run);
}

#[test]
fn messages_that_a_link_cannot_carry_return_their_credit() {
    cluster::unsendable::run(0).unwrap();
}
