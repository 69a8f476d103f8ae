//! Counts the round trips and bytes that a returning user needs to replay many histories on one connection.

use std::collections::BTreeMap;

use serde_json::json;

use super::{DEADLINE, Deployment, Plan, TICK, setup};
use crate::sim::shared::connection::API_TOKEN;
use crate::sim::stage::{Check, Received, Scheduler, Stage, ensure, http_request};

const LATENCY: u64 = TICK;

/// What a replay takes between its server and the other nodes, or the engine.
#[derive(Debug)]
pub struct ReplayCost {
    /// Until the last message has arrived.
    pub round_trips: u64,
    /// What the server has received from them.
    pub bytes: usize,
}

/// Replays channels with messages of these `sizes` on each server. Each channel's name starts with `prefix`, and the user `ada` must be
/// allowed to read it.
///
/// # Errors
/// A request has failed, or a message is missing or out of order.
pub fn replay_costs(
    deployment: Deployment,
    prefix: &'static str,
    channels: usize,
    sizes: &[usize],
) -> Result<Vec<ReplayCost>, String> {
    let stage = &setup::start(0, &Plan::without_load(deployment, LATENCY, prefix))?;
    let mut scheduler = Scheduler::new(stage);
    let channels: Vec<_> = (0..channels).map(|index| format!("{prefix}-{index}")).collect();
    let texts: Vec<_> = sizes.iter().enumerate().map(|(index, size)| format!("{index:0size$}")).collect();
    let messages: Vec<_> = texts.iter().map(|text| json!({"channels": channels, "data": text})).collect();
    for messages in messages.chunks(10) {
        let body = json!({"messages": messages}).to_string();
        scheduler.finish(async move { setup::request(stage, "POST /messages", &body).await })?;
    }
    // The last replicas get their copies.
    scheduler.run_for(10 * LATENCY)?;
    let cost = |server| {
        let before = scheduler.finish(received_bytes(stage, server))?;
        let round_trips = setup::count_round_trips(stage, LATENCY, replay(stage, server, &channels, &texts))?;
        Ok(ReplayCost { round_trips, bytes: scheduler.finish(received_bytes(stage, server))? - before })
    };
    (0..deployment.servers()).map(cost).collect()
}

async fn received_bytes(stage: &Stage, server: usize) -> Check<usize> {
    if let Some(bytes) = stage.servers().script_reply_bytes() {
        return Ok(bytes);
    }
    let mut connection = stage.open_on(server, http_request("GET /metrics", API_TOKEN, "", "")).ok_or("no metrics")?;
    let metrics = connection.read_all(stage.now() + TICK).await;
    let series = metrics.lines().filter(|line| line.starts_with("wrs_link_received_bytes_total"));
    Ok(series.map(|line| line.rsplit(' ').next().unwrap().parse::<usize>().unwrap()).sum())
}

async fn replay(stage: &Stage, server: usize, channels: &[String], texts: &[String]) -> Check {
    let mut socket = stage.websocket_on(server, "/connect", &setup::user_token()).await?;
    for channel in channels {
        socket.send(&json!({"op": "subscribe", "channel": channel, "since": "all"}));
    }
    let (deadline, mut received) = (stage.now() + DEADLINE, BTreeMap::<String, usize>::new());
    while received.values().sum::<usize>() < channels.len() * texts.len() {
        match socket.next(deadline).await {
            Some(Received::Message(frame)) if frame["event"].is_null() => {
                let count = received.entry(frame["channel"].to_string()).or_default();
                ensure!(frame["data"] == texts[*count], "server {server} sent {frame} as message {count}");
                *count += 1;
            }
            Some(Received::Message(event)) if event["event"] != "error" => {}
            other => return Err(format!("server {server} sent {other:?} after {received:?}")),
        }
    }
    Ok(())
}
