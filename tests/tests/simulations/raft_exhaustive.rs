//! Explores every execution of a tiny Raft cluster, within bounds that take seconds. `raft_sim exhaust` uses larger
//! bounds.
#![allow(clippy::print_stdout)]

use wrs_tests::sim::raft::exhaust::{Bounds, Explored, LeftOut, explore};

fn explore_and_print(bounds: Bounds) -> Explored {
    let explored = explore(&bounds, &mut |_| {});
    println!("{bounds:?}: {} states, {} steps, {} machines", explored.states, explored.steps, explored.machines);
    explored
}

/// Whether to explore the larger bounds too. They are too slow for a plain debug build.
fn is_thorough() -> bool {
    !cfg!(debug_assertions) || std::env::var_os("WRS_SIM_LONG").is_some()
}

#[test]
#[ignore = "long: scripts/test-long"]
fn no_execution_of_a_tiny_cluster_violates_an_invariant() {
    let some: &[(u64, u8, u8)] = &[(1, 1, 1), (1, 2, 0), (2, 1, 0)];
    let more: &[(u64, u8, u8)] = &[(1, 2, 1), (2, 1, 1), (2, 2, 0)];
    for (terms, entries, crashes) in some.iter().chain(more.iter().filter(|_| is_thorough())).copied() {
        let explored = explore_and_print(Bounds::new(terms, entries, crashes));
        assert_eq!((explored.violation, explored.complete), (None, true));
        assert!(explored.states > 500, "{} states", explored.states);
    }
}

#[test]
#[ignore = "long: scripts/test-long"]
fn pruning_does_not_change_the_results_of_the_search() {
    for crashes in if is_thorough() { 0..=1 } else { 0..=0 } {
        let bounds = Bounds { outlined: true, ..Bounds::new(1, 1, crashes) };
        let least = explore_and_print(bounds);
        let fewer = explore_and_print(Bounds { left_out: LeftOut::FewerMessages, ..bounds });
        let all = explore_and_print(Bounds { left_out: LeftOut::Nothing, ..bounds });
        assert!(all.states > least.states * 100, "{} of {}", least.states, all.states);
        assert_eq!(fewer.distinct, all.distinct);
        for other in [&fewer, &all] {
            assert!(least.complete && other.complete);
            assert_eq!((&least.violation, &other.violation), (&None, &None));
            assert_eq!(least.seen, other.seen);
            assert_eq!(least.outlines, other.outlines);
        }
    }
}

/// Checks that the search detects injected bugs. `raft_sim exhaust-mutants` tries all mutants.
#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn the_search_detects_mutants() {
    use wrs_tests::raft_mutation::{Mutant, switch_on};
    for mutant in [
        Mutant::VotesTwice,
        Mutant::VotesForShorterLogs,
        Mutant::VotesBeforeDurable,
        Mutant::AcksBeforeDurable,
        Mutant::CommitsOldTerms,
        Mutant::KeepsConflicts,
        Mutant::LeaderCountsUnwritten,
        Mutant::ForgetsVoteInTerm,
    ] {
        switch_on(Some(mutant));
        let explored = explore(&Bounds { states_max: 20_000, ..Bounds::new(2, 2, 1) }, &mut |_| {});
        switch_on(None);
        println!("{mutant:?}: {} states: {:?}", explored.states, explored.violation);
        assert!(explored.violation.is_some(), "{mutant:?} was not detected");
    }
}
