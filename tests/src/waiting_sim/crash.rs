//! A separate run, in which a node of a cluster crashes while channels expire, and returns.

use serde_json::{Value, json};

use super::scripts::around;
use super::servers;
use super::stage::{Received, Script, Stage};
use crate::sim::{MILLI, Random, SECOND};

/// It exceeds the time that the cluster needs to recover.
const TIMEOUT: u64 = 20 * SECOND;
const CHANNELS: usize = 24;

/// Repeats a request until it succeeds or gets 404, as the packages do. Invariant: no fence outlives the failure.
async fn retry(stage: &Stage, line: &str) -> Result<(u16, Value), String> {
    let deadline = stage.now() + TIMEOUT / 2;
    loop {
        match stage.send(line, "message").next(stage.now() + 3 * SECOND).await {
            Some(Received::Response(status, body)) if status < 500 => return Ok((status, body)),
            other => ensure!(stage.now() < deadline, "{line} still gets {other:?}"),
        }
        stage.sleep_until(stage.now() + 100 * MILLI).await;
    }
}

/// Invariant: a publish that is confirmed during the crash keeps its channel, and the channel expires in the end.
async fn publish_twice(stage: &Stage, channel: String, start: u64) -> Result<(), String> {
    let (post, describe) = (format!("POST /channels/{channel}/messages"), format!("GET /channels/{channel}"));
    stage.call(&post, "message").await?;
    stage.sleep_until(start).await;
    stage.call(&post, "message").await?;
    let at = around(stage, start + TIMEOUT) + stage.pick(&[0, 0, 50 * MILLI, SECOND]);
    stage.sleep_until(at).await;
    let (status, receipt) = retry(stage, &post).await?;
    ensure!(status == 200, "{post} got {receipt}");
    stage.sleep_until(at + TIMEOUT - 2 * SECOND).await;
    let (_, body) = retry(stage, &describe).await?;
    ensure!(body["data"]["cursor"] == receipt["data"]["cursor"], "{channel} confirmed {receipt}, but later: {body}");
    stage.sleep_until(at + 2 * TIMEOUT).await;
    let (status, body) = retry(stage, &describe).await?;
    ensure!(status == 404, "{channel} has not expired: {body}");
    Ok(())
}

/// Runs one seed.
///
/// # Errors
/// Describes the first invariant that was violated.
pub fn run(seed: u64) -> Result<(), String> {
    let namespaces = json!({"timed": {"pattern": "pub-sub", "durable": true, "timeout": TIMEOUT / MILLI}});
    let stage = &Stage::new(Box::new(servers::nodes(3, &namespaces, seed)), Random::new(seed).branch(11), 250 * MILLI);
    let start = stage.now() + 5 * SECOND;
    let publisher = |number| -> Script { Box::pin(publish_twice(stage, format!("timed:{number}"), start)) };
    let crash: Script = Box::pin(async move {
        let node = stage.below(3) as usize;
        stage.sleep_until(around(stage, start + TIMEOUT) + stage.below(20 * MILLI)).await;
        stage.set_running(node, false);
        stage.sleep_until(stage.now() + stage.pick(&[10 * MILLI, SECOND, 5 * SECOND])).await;
        stage.set_running(node, true);
        Ok(())
    });
    let result = stage.run((0..CHANNELS).map(publisher).chain([crash]).collect());
    result.map_err(|reason| format!("seed {seed} at {:.3} s: {reason}", stage.now() as f64 / 1e9))
}
