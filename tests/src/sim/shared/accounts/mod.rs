//! Simulates two relays on which users are banned during failures, and on which one user asks for too much.
//!
//! | Module | Checks |
//! |---|---|
//! | `bans` | Nothing that is published after a ban reaches its user, and other users lose nothing. |
//! | `greedy` | A user gets only a share of the engine's memory, of its reads and of the requests between relays. |

mod bans;
mod greedy;
mod world;

use std::collections::BTreeMap;

use super::redis::Kind;
use world::{Check, World};

/// How often each thing of interest has happened.
pub type Report = BTreeMap<&'static str, usize>;

/// Runs a seed.
///
/// # Errors
/// The check that has failed.
pub fn run(seed: u64) -> Result<Report, String> {
    let kind = [Kind::Cluster, Kind::Single, Kind::Cluster, Kind::Sentinel][seed as usize % 4];
    let mut world = World::new(kind, seed);
    type Round = fn(&mut World) -> Check;
    let mut rounds: Vec<(&str, Round)> = vec![
        ("a relay is cut off", bans::while_cut_off),
        ("a relay stalls", bans::while_stalled),
        ("the network stalls", bans::while_packets_are_held),
        ("a user fills the engine", greedy::fill_memory),
        ("a user reads", greedy::read),
        ("a user asks other relays", greedy::ask_relays),
    ];
    if kind == Kind::Cluster {
        rounds.push(("the revocations' primary is down", bans::without_their_primary));
    }
    world.random.shuffle(&mut rounds);
    // This round is last, because the relays cannot renew their leases during it.
    rounds.push(("the engine is read-only", bans::on_a_read_only_primary));
    for (name, round) in rounds {
        world.count(name);
        let result = round(&mut world).and_then(|()| world.end_round());
        result.map_err(|why| format!("seed {seed} on {kind:?} at {} ms, where {name}: {why}", world.fleet.now()))?;
    }
    Ok(world.counts)
}

/// Bans a user with more connections than a shard closes in one iteration. That is too slow for every seed of [`run`].
///
/// # Errors
/// The check that has failed.
pub fn ban_a_crowd(seed: u64) -> Result<(), String> {
    bans::of_a_crowd(&mut World::new(Kind::Single, seed))
}
