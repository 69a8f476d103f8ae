//! Runs the Raft simulator on a fixed range of seeds. Each seed injects different faults, and none may violate an
//! invariant.
//!
//! `RAFT_SIM_SEEDS` sets the number of seeds, `RAFT_SIM_FROM` the first seed, and `RAFT_SIM_EVENTS` the length of each
//! run. `scripts/test-long` runs 2,000 seeds.

use wrs_tests::sim::cluster::replay;
use wrs_tests::sim::raft::{RaftCluster, missing_coverage};
use wrs_tests::sim::runner::{Plan, run_seeds};

/// With at least this many seeds, the run must meet every coverage target.
const SEEDS_DEEP: u64 = 500;

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

#[test]
fn invariants_hold_for_every_seed() {
    let seeds = setting("RAFT_SIM_SEEDS", if replay::is_long() { 2_000 } else { 12 });
    let from = setting("RAFT_SIM_FROM", 0);
    let plan = Plan {
        seeds: from..from + seeds,
        events: setting("RAFT_SIM_EVENTS", 20_000),
        threads: std::thread::available_parallelism().map_or(1, usize::from),
        compare_every: 100,
        failures_max: 5,
    };
    let summary = run_seeds(&RaftCluster, &plan, &|_, _| {});
    println!("{} seeds, {} events, {} replayed identically", summary.seeds, summary.events, summary.compared);
    println!("{}", summary.coverage);
    for (spec, violation) in &summary.failures {
        println!(
            "{violation}\n  cargo run --profile sim -p wrs-tests --features programs --bin raft_sim -- replay {spec}"
        );
    }
    assert!(summary.failures.is_empty(), "{} seeds violated an invariant", summary.failures.len());
    let shallow = missing_coverage(&summary.coverage);
    assert!(seeds < SEEDS_DEEP || shallow.is_empty(), "{shallow:?}");
}

/// Regression seeds. The simulator's random draws have changed since they failed, so each also has a directed test in
/// the Raft crate.
#[test]
#[ignore = "long: scripts/test-long"]
fn regression_seeds_pass() {
    use wrs_tests::sim::{Scenario, Spec};
    let seeds = [
        6_102, 9_452, 103_998, 1_000_329, 1_002_615, 1_005_198, 1_006_108, 1_016_181, 1_023_241, 1_027_991, 2_003_234,
        3_008_707, 3_020_239, 5_022_622, 20_000_580, 40_002_759, 40_002_991, 40_006_348, 40_006_970, 40_011_979,
        40_012_445, 40_015_862, 50_005_312, 60_025_725,
    ];
    for seed in seeds.into_iter().step_by(if replay::is_long() { 1 } else { 4 }) {
        assert_eq!(RaftCluster.run(&Spec::new(seed, 20_000), false).violation, None, "seed {seed}");
    }
}

#[test]
fn a_seed_replays_identically() {
    use wrs_tests::sim::{Scenario, Spec};
    for seed in [1, 2, 3] {
        let spec = Spec::new(seed, 4_000);
        let (once, again) = (RaftCluster.run(&spec, false), RaftCluster.run(&spec, false));
        assert_eq!(once.digest, again.digest);
        assert_eq!(once, again);
    }
}
