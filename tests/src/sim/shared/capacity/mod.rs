//! Simulates two relays on an engine that counts its memory, and refuses writes at `maxmemory`.
//!
//! A seed uses up memory in one way, ends that cause, and may add a failure. No operator helps after that.
//!
//! | Module | Contents |
//! |---|---|
//! | `causes` | What uses up the memory, and how that ends |
//! | `invariants` | Service returns, nothing stays beyond the limits, and nothing within them is lost. |
//! | `world` | The relays, their clients and their failures |

mod causes;
mod invariants;
mod world;

use std::collections::BTreeSet;

use causes::CAUSES;
use world::World;
pub(super) use world::{Check, Limits, ROOMS, Row};

/// The things of interest that have happened.
pub type Report = BTreeSet<&'static str>;

/// Runs a seed.
///
/// # Errors
/// The check that has failed.
pub fn run(seed: u64) -> Result<Report, String> {
    let (name, cause) = CAUSES[seed as usize % CAUSES.len()];
    let mut world = World::new(seed);
    world.events.insert(name);
    match cause(&mut world).and_then(|()| world.fail_at_random()).and_then(|()| invariants::check(&mut world)) {
        Ok(()) => Ok(world.events),
        Err(why) => {
            let (kind, now) = (world.fleet.engine.kind(), world.fleet.now());
            Err(format!("seed {seed} on {kind:?} at {now} ms, after {:?}: {why}", world.events))
        }
    }
}
