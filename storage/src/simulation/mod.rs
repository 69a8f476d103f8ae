//! Runs whole clusters of [`Partition`](crate::partition::Partition)s, with the real log and the real store, on simulated disks,
//! links and clocks. A seed replays a run.

mod backup_tests;
mod check_tests;
mod checker;
mod checkpoint_tests;
mod client;
mod clock_reports;
mod controls;
mod damage_tests;
mod disk;
mod erasure;
mod exhaustion;
mod group_tests;
mod migration_tests;
mod mutant_tests;
mod network;
mod operator;
mod operator_tests;
mod power_tests;
mod random;
mod schedules;
mod shard;
mod space_tests;
mod store_tests;
mod task_groups;
mod task_records;
mod timers;
mod verify;
mod world;

use std::ops::Range;

pub(crate) use disk::SimulatedDisk;

use crate::partition::Random;

pub(crate) struct Rng(Random);

impl Rng {
    pub(crate) fn new(seed: u64) -> Rng {
        Rng(Random::new(Random::new(seed).draw()))
    }

    /// Returns 0 if `end` is 0.
    pub(crate) fn below(&mut self, end: u64) -> u64 {
        self.0.draw() % end.max(1)
    }

    pub(crate) fn chance(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    pub(crate) fn pick<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        &items[self.below(items.len() as u64) as usize]
    }
}

fn is_long() -> bool {
    std::env::var_os("WRS_SIM_LONG").is_some()
}

/// How many cases of an exhaustive test make one step: `default`, about half of that in a long run, or `WRS_SIM_STRIDE`.
fn stride(default: u64) -> usize {
    let chosen = std::env::var("WRS_SIM_STRIDE").ok().map(|stride| stride.parse().unwrap());
    chosen.unwrap_or(if is_long() { default.div_ceil(2) } else { default }) as usize
}

pub(crate) fn seeds(count: u64) -> Range<u64> {
    let Ok(range) = std::env::var("WRS_SIM_SEEDS") else { return 0..count };
    let (first, end) = range.split_once("..").expect("WRS_SIM_SEEDS is FIRST..END");
    first.parse().unwrap()..end.parse().unwrap()
}
