//! Counts the round trips and bytes that a returning user needs to replay many histories on one connection.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::connection::Connection;
use super::{DEADLINE, Deployment, Fault, Plan, Run, TICK};
use crate::kit::client::Piece;
use crate::kit::jwt;
use crate::kit::node::START;
use crate::shared_sim::connection::SECRET;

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
    protocol: u8,
    prefix: &'static str,
    channels: usize,
    sizes: &[usize],
) -> Result<Vec<ReplayCost>, String> {
    let (consumers, fault) = (Vec::new(), Fault::Burst);
    let plan = Plan { deployment, protocol, latency: LATENCY, channel: prefix, consumers, fault, ..Plan::of(0) };
    let mut run = Run::start(0, plan)?;
    let channels: Vec<_> = (0..channels).map(|index| format!("{prefix}-{index}")).collect();
    let texts: Vec<_> = sizes.iter().enumerate().map(|(index, size)| format!("{index:0size$}")).collect();
    let messages: Vec<_> = texts.iter().map(|text| json!({"channels": channels, "data": text})).collect();
    for messages in messages.chunks(10) {
        run.request("POST /messages", &json!({"messages": messages}).to_string())?;
    }
    // The last replicas get their copies.
    run.servers.advance(10 * LATENCY)?;
    let cost = |server| {
        let before = received_bytes(&mut run, server)?;
        let round_trips = replay(&mut run, server, &channels, &texts)?;
        Ok(ReplayCost { round_trips, bytes: received_bytes(&mut run, server)? - before })
    };
    (0..deployment.servers()).map(cost).collect()
}

fn received_bytes(Run { servers, .. }: &mut Run, server: usize) -> Result<usize, String> {
    if let Some(bytes) = servers.script_reply_bytes() {
        return Ok(bytes);
    }
    let mut connection = Connection::open(servers, server).ok_or("the connection is refused")?;
    connection.request(servers, "GET /metrics", "");
    servers.advance(TICK)?;
    let Some(Piece::Response(response)) = connection.pieces(servers).pop() else { return Err("no metrics".into()) };
    connection.close(servers);
    let metrics = String::from_utf8_lossy(&response.body);
    let series = metrics.lines().filter(|line| line.starts_with("wrs_link_received_bytes_total"));
    Ok(series.map(|line| line.rsplit(' ').next().unwrap().parse::<usize>().unwrap()).sum())
}

fn replay(Run { servers, .. }: &mut Run, server: usize, channels: &[String], texts: &[String]) -> Result<u64, String> {
    let mut connection = Connection::open(servers, server).ok_or("the connection is refused")?;
    let token = jwt::sign(SECRET, &json!({"sub": "ada", "iat": START, "exp": START + 3_600}));
    connection.upgrade(servers, &token, "/connect", "");
    servers.advance(TICK)?;
    for channel in channels {
        connection.send(servers, &json!({"op": "subscribe", "channel": channel, "since": "all"}).to_string());
    }
    let (start, mut received) = (servers.now(), BTreeMap::<String, usize>::new());
    while received.values().sum::<usize>() < channels.len() * texts.len() {
        if servers.now() - start > DEADLINE {
            return Err(format!("server {server} has replayed only {received:?}"));
        }
        // Work that is spread over iterations must not look like round trips.
        servers.advance(LATENCY / 10)?;
        for piece in connection.pieces(servers) {
            let Piece::Frame(_, payload) = piece else { return Err(format!("server {server} sent {piece:?}")) };
            let frame: Value = serde_json::from_slice(&payload).unwrap();
            if frame["event"] == "error" {
                return Err(format!("server {server} sent {frame}"));
            }
            if frame.get("event").is_none() {
                let count = received.entry(frame["channel"].to_string()).or_default();
                if frame["data"] != texts[*count] {
                    return Err(format!("server {server} sent {frame} as message {count}"));
                }
                *count += 1;
            }
        }
    }
    connection.close(servers);
    Ok((servers.now() - start).div_ceil(2 * LATENCY))
}
