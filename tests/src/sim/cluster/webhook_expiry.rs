//! Rooms get a webhook, a scoped token or changed settings just as they expire, on any node.
//!
//! Once it is confirmed, each of these keeps its room. After its removal, the room lasts for one more timeout, and then expires.

use std::cell::Cell;

use serde_json::json;

use super::servers::start_nodes;
use crate::sim::shared::differential::settings;
use crate::sim::stage::{Check, Scheduler, Stage, ensure, text};
use crate::sim::{MILLI, Random, SECOND};

const ROOMS: u64 = 48;
const TIMEOUT: u64 = SECOND;

async fn status(stage: &Stage, path: &str) -> Check<u16> {
    Ok(stage.request(&format!("GET {path}"), "").await?.0)
}

/// Counts the requests that were in time in `kept`.
async fn race(stage: &Stage, number: u64, kept: &Cell<u64>) -> Check {
    stage.sleep(number * 200 * MILLI).await;
    let room = format!("/channels/room:{number}");
    let cursor = stage.call(&format!("POST {room}/messages"), "a").await?["data"]["cursor"].take();
    stage.sleep(TIMEOUT - 10 * MILLI + stage.below(25 * MILLI)).await;
    // With a cursor, the request does not read the history, which would be a use.
    let (line, body) = match number % 3 {
        0 => {
            (format!("POST {room}/hooks"), json!({"url": "http://backend.example/", "verify": false, "since": cursor}))
        }
        1 => (format!("POST {room}/tokens"), json!({"may": ["receive"], "ttl": "1h"})),
        _ => (format!("PATCH {room}"), json!({"clientLimit": 3})),
    };
    let (code, created) = stage.request(&line, &body.to_string()).await?;
    stage.sleep(3 * TIMEOUT + stage.below(TIMEOUT)).await;
    if code >= 300 {
        // Permitted by docs/spec/expiry.md#webhooks: a request that is too late gets 404.
        ensure!(code == 404 && status(stage, &room).await? == 404, "{room} exists after {code}: {created}");
        return Ok(());
    }
    kept.set(kept.get() + 1);
    match number % 3 {
        0 => stage.call(&format!("DELETE {room}/hooks/{}", text(&created["id"])), "").await?,
        1 => stage.call(&format!("DELETE {room}/tokens/{}", text(&created["data"]["id"])), "").await?,
        _ => stage.call(&line, r#"{"inherit":true}"#).await?,
    };
    stage.sleep(TIMEOUT / 2).await;
    ensure!(status(stage, &room).await? == 200, "{room} has expired too soon after {line} was undone");
    stage.sleep(2 * TIMEOUT).await;
    ensure!(status(stage, &room).await? == 404, "{room} does not expire after {line} was undone");
    Ok(())
}

/// Runs one seed. Returns how many requests were in time, and how many were too late.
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
