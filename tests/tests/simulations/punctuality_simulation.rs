//! Simulates tasks that are added just after a crash, and schedules beside a node with a wrong clock.
//!
//! `WRS_SIM_SEEDS=from..to` runs other seeds, `WRS_SIM_SEED=n` runs one, and `WRS_SIM_TRACE=1` prints every event (with `-- --nocapture`).

use wrs_tests::mutation::{OF_PUNCTUALITY, switch_on};
use wrs_tests::sim::cluster::{punctuality, replay};

#[test]
fn tasks_and_runs_are_on_time() {
    replay::run_in_parallel(&replay::seeds(0..2, 0..60), punctuality::run);
}

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn the_simulator_notices_each_mutant() {
    for (mutant, _) in OF_PUNCTUALITY {
        switch_on(Some(*mutant));
        let is_detected = (0..20).any(|seed| punctuality::run(seed).is_err());
        switch_on(None);
        assert!(is_detected, "{mutant:?} was not detected");
    }
}
