//! Simulates an application on three relays through the failures that the manual lists.
//!
//! Users enter rooms and set states, a backend reads a feed and receives webhooks, dashboards mirror a wildcard, and rights are
//! withdrawn. Pages and batches hold two or three items. In every step, each client compares what it received with the truth:
//! - Nothing is late. A change takes `LAG`, or as long as the current failure allows (`failures`).
//! - A user leaves only after being absent, and no state, value or message follows a newer one.
//! - Each confirmed message reaches the feed and the webhooks, unless the engine has lost it.
//! - They get nothing again that they had before the failure, and a repeat has the same cursor and id.
//! - No message that is published after a recheck reaches the user whom it has refused.

mod consumer;
mod endpoint;
mod failures;
mod guests;
mod members;
mod mirror;
mod names;
mod presence;
mod publishers;
mod stage;
mod world;

use std::collections::BTreeMap;

use super::redis::Kind;
use crate::sim::random::Random;
pub use failures::Failure;
use stage::Check;
use world::World;

/// How often each failure, and each thing of interest, has happened.
pub type Report = BTreeMap<&'static str, usize>;

/// Runs a seed. Its failures are taken in turn, so that any five seeds in a row have all.
///
/// # Errors
/// The check that has failed.
pub fn run(seed: u64) -> Result<Report, String> {
    let mut random = Random::new(seed);
    let mut failures = [0, 1, 2].map(|n| Failure::ALL[(seed as usize * 3 + n) % Failure::ALL.len()]);
    random.shuffle(&mut failures);
    let moves_slot = failures.iter().any(|(failure, _)| *failure == Failure::SlotMove);
    let kind = if moves_slot {
        Kind::Cluster
    } else {
        [Kind::Single, Kind::Sentinel, Kind::Cluster][random.weighted(&[3, 1, 3])]
    };
    let mut world = World::new(kind, random);
    world.set_up().map_err(|why| format!("seed {seed} on {kind:?}: {why}"))?;
    for (failure, name) in failures {
        world.stage.count(name);
        run_failure(&mut world, failure).map_err(|why| {
            let (now, start) = (world.stage.now(), world.stage.failed_at);
            format!("seed {seed} on {kind:?} at {now} ms, after {failure:?} at {start} ms: {why}")
        })?;
    }
    Ok(world.stage.counts)
}

fn run_failure(world: &mut World, failure: Failure) -> Check {
    world.guests.replace_withdrawn();
    let calm = world.stage.random.between(2_000, 4_000);
    world.work(calm)?;
    world.stage.failed_at = world.stage.now();
    world.stage.is_storm = false;
    world.stage.is_only_full = failure == Failure::Full;
    world.stage.last_isolated = None;
    world.suffer(failure)?;
    world.recover()
}
