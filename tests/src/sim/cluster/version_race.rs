//! A race between the join of an older node and the first id of the installation, whose log entry that node could not read.
//!
//! Invariant: exactly one of the two succeeds. The node that proposes the id does not know of the new node yet, so only the
//! leader can enforce that. The window lasts a few network hops, which random timing does not hit. Each seed therefore runs
//! twice: once to learn when the node joins, and once with a forwarder that asks for the id at about that time.

use serde_json::{Value, json};

use super::plan::{Aim, Plan};
use super::{driven, servers};
use crate::sim::shared::differential::settings;
use crate::sim::stage::{Check, Scheduler, Stage, ensure, http_request};
use crate::sim::{MILLI, Random, SECOND};

/// The initial number of nodes, which is also the slot of the new node.
const NODES: usize = 3;
/// How long the new node may take to join.
const TIMEOUT: u64 = 20 * SECOND;
/// The most time by which that request precedes the join.
const LEAD_MAX: u64 = 20 * MILLI;

/// Which of the two changes was committed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Winner {
    /// The installation got its id, and the older node was not admitted.
    Id,
    /// The older node joined, and the installation has no id.
    OlderNode,
}

/// Runs one seed.
///
/// # Errors
/// Both changes or neither were committed, or another invariant was violated.
pub fn run(seed: u64) -> Result<Winner, String> {
    let stage = form_cluster(seed)?;
    let join_time = Scheduler::new(&stage).finish(measure_join(&stage));
    let join_time = join_time.map_err(|reason| stage.describe_failure(seed, &reason))?;
    let stage = form_cluster(seed)?;
    let winner = Scheduler::new(&stage).finish(race(&stage, join_time));
    winner.map_err(|reason| stage.describe_failure(seed, &reason))
}

/// Forms a cluster of the newest version, with a further slot for the older node.
fn form_cluster(seed: u64) -> Check<Stage> {
    let mut variables = settings::variables_without_quotas(&json!({"room": {"pattern": "pub-sub"}}));
    variables.push("WRS_DATA_DIR=data".to_owned());
    let plan = servers::plan_nodes(NODES + 1, &variables, seed)?;
    let plan = Plan { nodes: NODES, aim: Aim { straggler: true, ..Aim::default() }, ..plan };
    Ok(Stage::new(Box::new(driven::form(plan)?), Random::new(seed).branch(8)))
}

async fn request(stage: &Stage, line: &str) -> Check<Value> {
    let mut response = stage.manage(0, line, "").response(TIMEOUT).await;
    ensure!(response.status == 200, "{line} got {response:?}");
    Ok(response.body["data"].take())
}

async fn has_joined(stage: &Stage) -> Check<bool> {
    Ok(request(stage, "GET /cluster").await?["nodes"].as_array().is_some_and(|nodes| nodes.len() > NODES))
}

async fn start_older_node(stage: &Stage) -> Check {
    request(stage, "POST /channels/room:1/messages").await?;
    stage.servers().restart(NODES);
    Ok(())
}

async fn measure_join(stage: &Stage) -> Check<u64> {
    start_older_node(stage).await?;
    let start = stage.now();
    while !has_joined(stage).await? {
        ensure!(stage.now() < start + TIMEOUT, "an older node was not admitted although it can read the whole log");
        stage.sleep(MILLI).await;
    }
    Ok(stage.now() - start)
}

async fn race(stage: &Stage, join_time: u64) -> Check<Winner> {
    start_older_node(stage).await?;
    stage.sleep(join_time.saturating_sub(stage.below(LEAD_MAX))).await;
    let forwarder = stage.servers().connect_as_forwarder(0).ok_or("the node has refused its forwarder")?;
    stage.servers().send(forwarder, http_request("GET /readyz", "", "", "").into_bytes());
    stage.sleep(TIMEOUT).await;
    let response = stage.servers().receive(forwarder).unwrap_or_default();
    // The body is the id, and is empty if the installation has none.
    let has_id = response.starts_with(b"HTTP/1.1 200") && !response.ends_with(b"\r\n\r\n");
    match (has_id, has_joined(stage).await?) {
        (true, false) => Ok(Winner::Id),
        // Permitted by docs/cluster.md#rolling-upgrades: new features need all nodes to be upgraded.
        (false, true) => Ok(Winner::OlderNode),
        (both, _) => Err(format!("exactly one change must succeed, but {} did", if both { "both" } else { "neither" })),
    }
}
