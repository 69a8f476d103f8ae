//! Runs several forwarders against a model of the table and of the channels. `tests/SIMULATORS.md` has its variables.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic, reason = "a failure fails the test")]

mod channels;
#[path = "../../../tests/mutants/outbox_names.rs"]
mod mutants;
#[cfg(unix)]
mod postgres;
mod table;
mod world;

use std::ops::Range;
use std::panic::catch_unwind;

use world::World;

fn seeds(default: Range<u64>) -> Range<u64> {
    let one = std::env::var("WRS_SIM_SEED").ok().map(|seed| seed.parse().unwrap()).map(|seed: u64| seed..seed + 1);
    let range = std::env::var("WRS_SIM_SEEDS").ok().map(|range| {
        let (from, to) = range.split_once("..").unwrap();
        from.parse().unwrap()..to.parse().unwrap()
    });
    one.or(range).unwrap_or(default)
}

fn fails(seed: &u64) -> bool {
    catch_unwind(|| World::run(*seed)).is_err()
}

#[test]
fn the_guarantees_hold() {
    let failed: Vec<u64> = seeds(0..30).filter(fails).take(10).collect();
    assert!(failed.is_empty(), "replay one of {failed:?} with WRS_SIM_SEED=N WRS_SIM_TRACE=1");
}

#[cfg(unix)]
#[test]
#[ignore = "needs PostgreSQL"]
fn the_model_agrees_with_the_database_needs_postgres() {
    let (postgres, runtime) =
        (postgres::Postgres::start(), tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap());
    for seed in seeds(0..2) {
        runtime.block_on(postgres.replay(seed, &World::run(seed).table.trace));
    }
}

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn every_mutant_fails() {
    let mut survivors = Vec::<&mutants::Mutant>::new();
    for mutant in mutants::ALL {
        mutants::switch_on(Some(*mutant));
        let seed = seeds(0..500).find(fails);
        eprintln!("{mutant:?} fails with the seed {seed:?}");
        survivors.extend(seed.is_none().then_some(mutant));
    }
    assert!(survivors.is_empty(), "{survivors:?} survive");
}
