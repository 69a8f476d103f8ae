//! A race between the join of an older node and the creation of a channel that it could not read.
//!
//! Invariant: exactly one of the two succeeds. The node that proposes the channel does not know of the new node yet, so only the
//! leader can enforce that. The window lasts a few network hops, which random timing does not hit. Each seed therefore runs
//! twice: once to learn when the node joins, and once with the channel created at about that time.

use wrs_core::unstable::pattern::Pattern;

use super::plan::{Aim, Forming, Plan, pick};
use super::world::World;
use crate::sim::{MILLI, Random, SECOND};

/// The initial number of nodes, which is also the slot of the new node.
const NODES: usize = 3;
/// How long the new node may take to join.
const TIMEOUT: u64 = 20 * SECOND;
/// The maximum offset of the request from the join, in network hops in either direction.
const HOPS: u64 = 10;

/// Which of the two changes was committed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Winner {
    /// The channel was created, and the older node was not admitted.
    Channel,
    /// The older node joined, and the channel was refused with the reason.
    OlderNode,
}

/// Runs one seed.
///
/// # Errors
/// Both changes or neither were committed, or another invariant was violated.
pub fn run(seed: u64) -> Result<Winner, String> {
    let mut dry_run = start_older_node(seed);
    let start = dry_run.state.now();
    let before = dry_run.state.cluster_joins;
    if !dry_run.run_until(TIMEOUT, |world| world.state.cluster_joins > before) {
        return Err(format!("seed {seed}: an older node was not admitted although it can read the whole log"));
    }
    let mut world = start_older_node(seed);
    let random = &mut Random::new(seed).branch(8);
    let spread = HOPS * (world.state.plan.delay.0 + world.state.plan.delay.1) + MILLI;
    world.run_for((dry_run.state.now() - start + random.below(2 * spread)).saturating_sub(spread));
    let creator = world.connect(random.below(NODES as u64) as usize, true).ok_or("no shard is listening")?;
    world.create(creator, Pattern::PubSub, None, None, true);
    world.run_for(TIMEOUT);
    let members = world.view(0).map_or(0, |view| view.nodes.len());
    world.report()?;
    let response = world.state.model.clients[creator].response.as_ref();
    match response.map(|response| (response.status, response.text("detail").unwrap_or_default())) {
        Some((201, _)) if members == NODES => Ok(Winner::Channel),
        // Permitted by docs/cluster.md#rolling-upgrades: new features need all nodes to be upgraded.
        Some((503, reason)) if members == NODES + 1 && reason.contains("an older version") => Ok(Winner::OlderNode),
        response => Err(format!(
            "seed {seed}: exactly one change must succeed, but there are {members} members and the creation got {response:?}"
        )),
    }
}

/// Forms a cluster of the newest version, and starts the older node.
fn start_older_node(seed: u64) -> World {
    let root = Random::new(seed);
    let random = &mut root.branch(7);
    let mut plan = Plan::of(seed, Aim { straggler: true, ..Aim::default() }, &mut root.branch(1));
    plan.nodes = NODES;
    plan.slots = NODES + 1;
    plan.forming = Forming::Seeds;
    plan.shards = (0..plan.slots).map(|_| pick(random, &[1, 2])).collect();
    plan.drift_ppm = vec![0; plan.slots];
    let mut world = World::with_plan(plan, &root);
    world.form_cluster();
    world.start(NODES);
    world
}
