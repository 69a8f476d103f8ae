//! One node of three has a wrong clock, loses a link, or crashes. Even seeds pick the storage's leader, and odd ones a follower.
//!
//! Schedules add exactly the runs of the correct clocks, whichever node has stored them. A task that is added after a crash starts within
//! five seconds and in its first attempt, although the oldest waiting request is that of the dead node.

use std::time::Duration;

use serde_json::{Value, json};

use super::servers::start_nodes;
use crate::sim::shared::differential::settings;
use crate::sim::stage::servers::Failure;
use crate::sim::stage::{Check, Exchange, RESPONSE_TIME_MAX, Scheduler, Stage, ensure};
use crate::sim::{MILLI, Random, SECOND};

const NODES: usize = 3;
/// A full hour in milliseconds since 1970, some time after the start of the simulation.
const HOUR_ZERO_MS: u64 = 3_600_000_000_000;
const MINUTE_MS: u64 = 60_000;
/// The leader has heard of a step of the clocks after this time.
const REPORT_TIME: u64 = 700 * MILLI;
const START_TIME_MAX: u64 = 5 * SECOND;

async fn call(stage: &Stage, node: usize, line: &str, body: &str) -> Check<Value> {
    let mut response = stage.manage(node, line, body).response(RESPONSE_TIME_MAX).await;
    ensure!(matches!(response.status, 200 | 201), "{line} on node {node} got {response:?}");
    Ok(response.body["data"].take())
}

/// Waits until the storage can do without any node, and returns its leader.
async fn storage_leader(stage: &Stage) -> Check<usize> {
    let mut leader = 0;
    let find = async || {
        for node in 0..NODES {
            let cluster = call(stage, node, "GET /cluster", "").await?;
            let replicas = cluster["storage"]["replicas"].as_array().into_iter().flatten();
            if cluster["storage"]["leader"] == cluster["id"]
                && replicas.filter(|replica| replica["voter"] == true).count() == NODES
            {
                leader = node;
                return Ok(Ok(()));
            }
        }
        Ok(Err("the storage has no leader with all its voters".to_owned()))
    };
    stage.eventually(stage.now() + 30 * SECOND, find).await?;
    Ok(leader)
}

/// Sets all clocks to `millis`, apart from that of one node, which gets an error.
fn set_clocks(stage: &Stage, millis: u64, wrong: usize, error_ms: i64) {
    for node in 0..NODES {
        let shown = millis.saturating_add_signed(if node == wrong { error_ms } else { 0 });
        stage.servers().set_clock(node, Duration::from_millis(shown));
    }
}

/// Returns the due time of each schedule's last run, by name.
async fn last_runs(stage: &Stage) -> Check<Value> {
    let listed = call(stage, stage.any_server(), "GET /schedules", "").await?;
    let last_run =
        |schedule: &Value| (schedule["name"].as_str().unwrap_or_default().to_owned(), schedule["last"].clone());
    Ok(listed.as_array().into_iter().flatten().map(last_run).collect())
}

async fn run_schedules_beside_a_wrong_clock(stage: &Stage, wrong: usize) -> Check {
    let error_ms = stage.pick(&[90_000, 1_800_000, 86_400_000]);
    let start = HOUR_ZERO_MS - MINUTE_MS / 2;
    for (name, error_ms) in [("ahead", error_ms), ("behind", -error_ms)] {
        set_clocks(stage, start, wrong, error_ms);
        stage.sleep(REPORT_TIME).await;
        let definition = json!({"queue": "jobs:runs", "cron": "* * * * *"});
        call(stage, wrong, &format!("PUT /schedules/{name}"), &definition.to_string()).await?;
    }

    let mut expected = json!({"file": HOUR_ZERO_MS - MINUTE_MS, "ahead": null, "behind": null});
    for (minute, error_ms) in (0..).zip([error_ms, -error_ms]) {
        let due = HOUR_ZERO_MS + minute * MINUTE_MS;
        set_clocks(stage, due - 2_000, wrong, error_ms);
        let due_at = stage.now() + 2 * SECOND;
        stage.sleep_until(due_at - 200 * MILLI).await;
        let runs = last_runs(stage).await?;
        ensure!(runs == expected, "before {due}, the last runs are {runs} instead of {expected}");
        stage.sleep_until(due_at + SECOND).await;
        expected = json!({"file": due, "ahead": due, "behind": due});
        let runs = last_runs(stage).await?;
        ensure!(runs == expected, "after {due}, the last runs are {runs}");
    }
    Ok(())
}

fn wait_for_task(stage: &Stage, node: usize) -> Exchange<'_> {
    stage.manage(node, "POST /channels/jobs:tasks/leases?wait=20s&for=60s", "")
}

/// Adds a task through a node. It must reach the waiting request in time, and in its first attempt.
async fn check_task_starts(stage: &Stage, node: usize, mut worker: Exchange<'_>, worker_node: usize) -> Check {
    let (start, line) = (stage.now(), "POST /channels/jobs:tasks/messages");
    let has_time = || stage.now() < start + START_TIME_MAX;
    // Permitted by docs/errors.md#status-codes: 503 while a node is unavailable.
    while stage.manage(node, line, "task").response(START_TIME_MAX).await.status == 503 && has_time() {
        stage.sleep(100 * MILLI).await;
    }
    loop {
        let response = worker.response((start + START_TIME_MAX).saturating_sub(stage.now())).await;
        if response.status != 503 || !has_time() {
            ensure!(response.body["data"][0]["attempt"] == 1, "the worker on node {worker_node} got {response:?}");
            return Ok(());
        }
        stage.sleep(100 * MILLI).await;
        worker = wait_for_task(stage, worker_node);
    }
}

async fn start_tasks_after_faults(stage: &Stage, victim: usize) -> Check {
    let survivor = (victim + 1 + stage.below(2) as usize) % NODES;
    // Each break hits one of the node's links.
    let worker = wait_for_task(stage, victim);
    stage.sleep(200 * MILLI).await;
    for _ in 0..3 {
        stage.fail(victim, Failure::BreakLink, 0);
    }
    stage.sleep(stage.pick(&[MILLI, 100 * MILLI])).await;
    check_task_starts(stage, survivor, worker, victim).await?;

    let _stranded = wait_for_task(stage, victim);
    stage.sleep(SECOND).await;
    let worker = wait_for_task(stage, survivor);
    stage.sleep(200 * MILLI).await;
    stage.servers().kill_process(victim);
    // Permitted by docs/workers.md#tasks-that-crash-a-worker: a lease that is stored just before the crash is noticed uses an attempt.
    stage.sleep(stage.pick(&[50 * MILLI, 300 * MILLI, SECOND])).await;
    check_task_starts(stage, survivor, worker, survivor).await?;
    // The node may still wait for a new leader of the cluster.
    let has_both_leases = async || {
        let queue = stage.manage(survivor, "GET /channels/jobs:tasks", "").response(RESPONSE_TIME_MAX).await;
        Ok(if queue.body["data"]["leased"] == 2 { Ok(()) } else { Err(format!("a lease has ended: {queue:?}")) })
    };
    stage.eventually(stage.now() + START_TIME_MAX, has_both_leases).await
}

/// Runs one seed.
///
/// # Errors
/// Describes the first invariant that was violated.
pub fn run(seed: u64) -> Result<(), String> {
    let mut variables = settings::variables_without_quotas(&json!({"jobs": {"pattern": "work-queue"}}));
    let schedules = json!({"file": {"queue": "jobs:tasks-of-the-file", "cron": "* * * * *"}});
    variables.extend(["WRS_DATA_DIR=data".to_owned(), format!("WRS_SCHEDULES={schedules}")]);
    let stage = Stage::new(Box::new(start_nodes(NODES, &variables, seed)?), Random::new(seed).branch(11));
    let result = Scheduler::new(&stage).finish(async {
        let leader = storage_leader(&stage).await?;
        let victim = if seed.is_multiple_of(2) { leader } else { (leader + 1 + stage.below(2) as usize) % NODES };
        call(&stage, leader, "PUT /channels/jobs:tasks", "").await?;
        run_schedules_beside_a_wrong_clock(&stage, victim).await?;
        start_tasks_after_faults(&stage, victim).await
    });
    result.map_err(|reason| stage.describe_failure(seed, &reason))
}
