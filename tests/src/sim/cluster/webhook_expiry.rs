//! Webhooks are added to rooms just as those expire, on any node.
//!
//! A webhook that was confirmed keeps its room. After its deletion, the room lasts for one more timeout, and then expires.

use std::cell::Cell;

use serde_json::json;

use super::servers::start_nodes;
use crate::sim::shared::differential::settings;
use crate::sim::stage::{Check, Scheduler, Stage, ensure, text};
use crate::sim::{MILLI, Random, SECOND};

const ROOMS: u64 = 24;
const TIMEOUT: u64 = SECOND;

async fn status(stage: &Stage, path: &str) -> Check<u16> {
    Ok(stage.request(&format!("GET {path}"), "").await?.0)
}

/// Counts the webhooks that were in time in `kept`.
async fn race(stage: &Stage, number: u64, kept: &Cell<u64>) -> Check {
    stage.sleep(number * 200 * MILLI).await;
    let room = format!("/channels/room:{number}");
    let cursor = stage.call(&format!("POST {room}/messages"), "a").await?["data"]["cursor"].take();
    stage.sleep(TIMEOUT - 10 * MILLI + stage.below(25 * MILLI)).await;
    // With a cursor, the request does not read the history, which would be a use.
    let webhook = json!({"url": "http://backend.example/", "verify": false, "since": cursor});
    let (code, created) = stage.request(&format!("POST {room}/hooks"), &webhook.to_string()).await?;
    stage.sleep(3 * TIMEOUT + stage.below(TIMEOUT)).await;
    if code != 201 {
        // Permitted by docs/spec/expiry.md#webhooks: a request that is too late gets 404.
        ensure!(code == 404 && status(stage, &room).await? == 404, "{room} exists after {code}: {created}");
        return Ok(());
    }
    kept.set(kept.get() + 1);
    stage.call(&format!("DELETE {room}/hooks/{}", text(&created["id"])), "").await?;
    stage.sleep(TIMEOUT / 2).await;
    ensure!(status(stage, &room).await? == 200, "{room} has expired too soon after its webhook");
    stage.sleep(2 * TIMEOUT).await;
    ensure!(status(stage, &room).await? == 404, "{room} does not expire without its webhook");
    Ok(())
}

/// Runs one seed. Returns how many webhooks were in time, and how many were too late.
///
/// # Errors
/// Describes the first invariant that was violated.
pub fn run(seed: u64) -> Result<(u64, u64), String> {
    let namespaces = json!({"room": {"pattern": "pub-sub", "history": true, "timeout": "1s"}});
    let mut variables = settings::variables_without_quotas(&namespaces);
    variables.push("WRS_DATA_DIR=data".to_owned());
    let world = start_nodes(if seed % 4 == 3 { 1 } else { 3 }, &variables, seed)?;
    let (stage, kept) = (Stage::new(Box::new(world), Random::new(seed).branch(11)), Cell::new(0));
    let result = Scheduler::new(&stage).run((0..ROOMS).map(|number| race(&stage, number, &kept)));
    result.map(|()| (kept.get(), ROOMS - kept.get())).map_err(|reason| stage.describe_failure(seed, &reason))
}
