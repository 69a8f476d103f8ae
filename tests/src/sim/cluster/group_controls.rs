//! The controls for the groups of a queue, through a rolling upgrade and the crash of a node.
//!
//! Invariants:
//! - A task that is replaced while it runs follows the rule of the previous release until all nodes are upgraded. Then it keeps its retries.
//! - A confirmed pause, priority and cancel survive the crash. A cancel that is repeated until it is confirmed leaves no task of its
//!   group, and takes none of another.

use serde_json::{Value, json};

use super::plan::{Aim, Plan};
use super::{driven, servers};
use crate::sim::shared::differential::settings;
use crate::sim::stage::servers::Failure;
use crate::sim::stage::{Check, Scheduler, Stage, ensure, text};
use crate::sim::{MILLI, Random, SECOND};

const NODES: usize = 3;
const QUEUE: &str = "/channels/jobs:a";
const TIMEOUT: u64 = 30 * SECOND;
/// The size of the cancelled group, which takes several steps.
const TASKS: usize = 1_500;

/// Runs one seed.
///
/// # Errors
/// Describes the first invariant that was violated.
pub fn run(seed: u64) -> Result<(), String> {
    let namespaces = json!({"jobs": {"pattern": "work-queue", "queue": {"ordered": false, "lease": "1h"}}});
    let mut variables = settings::variables_without_quotas(&namespaces);
    variables.push("WRS_DATA_DIR=data".to_owned());
    let plan = servers::plan_nodes(NODES, &variables, seed)?;
    let plan = Plan { aim: Aim { upgrade: true, ..Aim::default() }, ..plan };
    let stage = Stage::new(Box::new(driven::form(plan)?), Random::new(seed).branch(8));
    let result = Scheduler::new(&stage).finish(async {
        upgrade(&stage).await?;
        crash_during_a_cancel(&stage).await
    });
    result.map_err(|reason| stage.describe_failure(seed, &reason))
}

/// Repeats a request to one node until it succeeds, and returns its `data`.
async fn insist(stage: &Stage, node: usize, line: &str, body: &str) -> Check<Value> {
    let deadline = stage.now() + TIMEOUT;
    loop {
        let mut response = stage.manage(node, line, body).response(TIMEOUT).await;
        if response.status == 200 {
            return Ok(response.body["data"].take());
        }
        // Permitted by docs/errors.md#status-codes: a request can get 503 or 504 while the storage has no leader.
        ensure!(matches!(response.status, 503 | 504) && stage.now() < deadline, "{line} got {response:?}");
        stage.sleep(100 * MILLI).await;
    }
}

async fn restart(stage: &Stage, node: usize) -> Check {
    stage.servers().restart(node);
    stage.heal_cluster().await
}

/// Replaces a running task, which then fails. Checks which tasks run afterwards.
async fn replace_running_task(stage: &Stage, expected: &[&str]) -> Check {
    let post = async |rest: &str, body| {
        insist(stage, stage.any_server(), &format!("POST /channels/jobs:b/{rest}"), body).await
    };
    post("messages?group=g&replace=true", "old").await?;
    let running = post("leases", "").await?;
    post("messages?group=g&replace=true", "new").await?;
    post(&format!("leases/{}/nack?delay=1s", text(&running[0]["lease"])), "").await?;
    let mut runs = Vec::new();
    while let Some(task) = post("leases?wait=3s", "").await?.get(0) {
        post(&format!("leases/{}/ack", text(&task["lease"])), "").await?;
        runs.push(text(&task["data"]).to_owned());
    }
    ensure!(runs == expected, "the tasks {runs:?} ran after the failure");
    Ok(())
}

async fn upgrade(stage: &Stage) -> Check {
    let batch = json!({"messages": vec![json!({"channels": ["jobs:a"], "data": "x", "group": "gone"}); TASKS / 3]});
    insist(stage, 0, &format!("POST {QUEUE}/messages?group=urgent"), "ordinary").await?;
    for node in 0..NODES {
        stage.sleep(5 * SECOND).await;
        ensure!(stage.call("POST /messages", &batch.to_string()).await?["failed"] == 0, "a task was refused");
        replace_running_task(stage, &["new"]).await?;
        stage.fail(node, Failure::Kill, 0);
        restart(stage, node).await?;
    }
    stage.sleep(5 * SECOND).await;
    replace_running_task(stage, &["old", "new"]).await
}

async fn crash_during_a_cancel(stage: &Stage) -> Check {
    let victim = stage.any_server();
    let survivor = (victim + 1) % NODES;
    insist(stage, victim, &format!("POST {QUEUE}/pause?group=paused"), "").await?;
    stage.call(&format!("POST {QUEUE}/messages?group=paused&priority=9"), "paused").await?;
    stage.call(&format!("POST {QUEUE}/messages?group=urgent&priority=1"), "urgent").await?;

    let cancel = format!("POST {QUEUE}/tasks/all/cancel?group=gone");
    let first_attempt = stage.manage(stage.any_server(), &cancel, "");
    stage.sleep(stage.below(20 * MILLI)).await;
    stage.fail(victim, Failure::Kill, 0);
    if first_attempt.response(TIMEOUT).await.status != 200 {
        insist(stage, survivor, &cancel, "").await?;
    }
    restart(stage, victim).await?;

    let expected = json!([["urgent", 2, false], ["paused", 1, true]]);
    for node in 0..NODES {
        let listed = insist(stage, node, &format!("GET {QUEUE}/groups"), "").await?;
        let groups = listed["groups"].as_array().into_iter().flatten();
        let groups = Value::from_iter(groups.map(|group| json!([group["group"], group["tasks"], group["paused"]])));
        ensure!(groups == expected && listed["complete"] == true, "node {node} lists {listed}");
    }
    let leased = stage.call(&format!("POST {QUEUE}/leases?limit=9"), "").await?;
    let leased = Vec::from_iter(leased["data"].as_array().into_iter().flatten().map(|task| text(&task["data"])));
    ensure!(leased == ["urgent", "ordinary"], "a worker got {leased:?}");
    Ok(())
}
