//! Stops a node with a crowd of Pusher's clients, in a cluster whose catalogue is empty. Each client has a channel of its own.
//!
//! Invariant: once the clients have moved to another node, the backend has one more `channel_occupied` than `channel_vacated`
//! for each channel.

use std::cell::RefCell;
use std::collections::BTreeMap;

use serde_json::{Value, json};
use wrs_core::config::Config;
use wrs_core::host::UrlResponse;

use super::{REMAINING, STOPPING};
use crate::sim::cluster::servers::start_distant_nodes;
use crate::sim::stage::servers::Failure;
use crate::sim::stage::{Check, RESPONSE_TIME_MAX, Received, Scheduler, Stage, ensure, text};
use crate::sim::{MILLI, Random, SECOND};

const CLIENTS: usize = 1_200;

/// Stays subscribed until the server closes the connection.
async fn subscribe(stage: &Stage, server: usize, client: usize) -> Check {
    let mut socket = stage.websocket_on(server, "/app/key", "").await?;
    socket.expect_event("pusher:connection_established", stage.now() + RESPONSE_TIME_MAX).await?;
    socket.send(&json!({"event": "pusher:subscribe", "data": {"channel": format!("channel-{client}")}}));
    socket.expect_event("pusher_internal:subscription_succeeded", stage.now() + RESPONSE_TIME_MAX).await?;
    while !matches!(socket.next(stage.now() + 60 * SECOND).await, Some(Received::Close(_))) {}
    Ok(())
}

async fn client(stage: &Stage, client: usize) -> Check {
    stage.sleep(stage.below(SECOND)).await;
    subscribe(stage, STOPPING, client).await?;
    stage.sleep(stage.below(3 * SECOND)).await;
    subscribe(stage, REMAINING, client).await?;
    Err(format!("client {client} was closed on another node"))
}

/// Counts how much more often each channel was occupied than vacated.
async fn backend(stage: &Stage, balances: &RefCell<BTreeMap<String, i32>>) -> Check {
    loop {
        stage.servers().serve_calls(&mut |request| {
            let body: Value = serde_json::from_slice(&request.bytes[1]).unwrap();
            // Permitted by docs/pusher.md#webhook-delivery: the events can be out of order while the nodes change.
            for event in body["events"].as_array().unwrap() {
                let change = if event["name"] == "channel_occupied" { 1 } else { -1 };
                *balances.borrow_mut().entry(text(&event["channel"])).or_default() += change;
            }
            Ok(UrlResponse { status: 200, ..UrlResponse::default() })
        });
        stage.sleep(5 * MILLI).await;
    }
}

fn move_crowd(stage: &Stage) -> Check {
    let balances = RefCell::default();
    let mut scheduler = Scheduler::new(stage);
    scheduler.spawn(backend(stage, &balances));
    (0..CLIENTS).for_each(|number| _ = scheduler.spawn(client(stage, number)));
    scheduler.run_for(5 * SECOND)?;
    stage.fail(STOPPING, Failure::Stop, 0);
    scheduler.run_for(15 * SECOND)?;
    ensure!(stage.servers().has_exited(STOPPING), "the node has not exited");
    let occupied = balances.borrow().values().filter(|balance| **balance == 1).count();
    ensure!(occupied == CLIENTS, "the backend knows of {occupied} occupied channels");
    Ok(())
}

/// Runs one seed.
///
/// # Errors
/// Describes the first invariant that was violated.
pub fn run(seed: u64) -> Result<(), String> {
    let settings = ["WRS_PUSHER_APP=one:key:secret", "WRS_PUSHER_HOOK=http://backend/", "WRS_MAX_CLIENTS=2000"];
    let nodes = start_distant_nodes(3, &settings.map(str::to_owned), MILLI, Config::default().protocol, seed)?;
    let stage = Stage::new(Box::new(nodes), Random::new(seed).branch(11));
    move_crowd(&stage).map_err(|reason| stage.describe_failure(seed, &reason))
}
