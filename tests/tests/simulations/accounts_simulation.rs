//! Simulates relays that miss bans, and users who overload the engine.

// Tests report failures by panicking.
#![allow(clippy::print_stdout)]

use wrs_tests::mutation::{Mutation, OF_ACCOUNTS, switch_on};
use wrs_tests::sim::cluster::replay;
use wrs_tests::sim::shared::accounts::{self, Report};

#[test]
#[ignore = "long: scripts/test-long"]
fn bans_precede_deliveries_and_each_user_gets_a_fair_share() {
    let runs = replay::run_in_parallel(&replay::seeds(0..4, 0..1_000), accounts::run);
    let mut counts = Report::new();
    for (name, count) in runs.iter().flatten() {
        *counts.entry(name).or_default() += count;
    }
    println!("{} seeds: {counts:?}", runs.len());
    assert!(counts.contains_key("refused publishes"));
}

#[test]
#[ignore = "long: scripts/test-long"]
fn deliveries_wait_until_all_connections_of_a_banned_user_are_closed() {
    assert_eq!(accounts::ban_a_crowd(0), Ok(()));
}

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn the_simulator_notices_each_mutant() {
    for (mutant, _) in OF_ACCOUNTS {
        switch_on(Some(*mutant));
        let failure = match mutant {
            Mutation::AcknowledgesBanEarly => accounts::ban_a_crowd(0).err(),
            _ => (0..40).find_map(|seed| accounts::run(seed).err()),
        };
        switch_on(None);
        let reason = failure.unwrap_or_else(|| panic!("{mutant:?} was not detected"));
        println!("{mutant:?}: {:.160}", reason.replace(char::is_control, " "));
    }
}
