//! Compares three relays with one node, which is the specification.
//!
//! A seed generates steps. Each is applied to both *deployments* at the same simulated time, on a random one of the relays. Their
//! clients and webhooks must then have observed the same, apart from the differences that the manual lists. Nothing fails here.
//!
//! | Modules | Contents |
//! |---|---|
//! | `generator`, `action`, `settings` | The steps, and the configuration that they run on |
//! | `pair`, `deployment`, `client` | Both deployments on one clock, one of them, and one connection |
//! | `observations`, `aliases` | What is compared, without the values and orders that are random on one node too |
//! | `permitted`, `examples` | The manual's list of differences, and a script that shows each |
//! | `report` | The counts of a run, and the text of a failure |

mod action;
mod aliases;
mod client;
mod deployment;
mod examples;
mod generator;
mod observations;
mod pair;
mod permitted;
mod report;
pub(crate) mod settings;

use super::redis::Kind;
use crate::sim::random::Random;
pub use examples::check_listed_differences;
use generator::Generator;
use pair::Pair;
pub use report::Report;

/// Runs a seed.
///
/// # Errors
/// The steps so far, and the first difference that the manual does not permit.
pub fn run(seed: u64) -> Result<Report, String> {
    let mut random = Random::new(seed);
    let kind = [Kind::Single, Kind::Sentinel, Kind::Cluster][random.weighted(&[5, 1, 2])];
    let mut generator = Generator::new(random.branch(1));
    let mut pair = Pair::start(kind, random);
    while let Some(step) = generator.next_step() {
        let observations = pair.compare(&step).map_err(|difference| {
            let replay = format!(
                "WRS_SIM_SEED={seed} cargo test -p wrs-tests --test simulations differential -- --include-ignored --skip mutant"
            );
            format!("seed {seed} on {kind:?}:\n{}\n{difference}\nagain: {replay}\n", pair.trace())
        })?;
        generator.learn(&observations, pair.seconds());
    }
    Ok(pair.into_report())
}
