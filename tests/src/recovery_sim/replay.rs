//! Counts the round trips that a returning user needs to replay many histories on one connection.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::connection::Connection;
use super::{DEADLINE, Deployment, Fault, Plan, Run, TICK};
use crate::kit::client::Piece;
use crate::kit::jwt;
use crate::kit::node::START;
use crate::shared_sim::connection::SECRET;

const CHANNELS: usize = 50;
const MESSAGES: usize = 50;
const LATENCY: u64 = TICK;

/// Returns the round trips between nodes, or to the engine, that the replay takes on each server. Each channel's name starts with
/// `prefix`, and the user `ada` must be allowed to read it.
///
/// # Errors
/// A request has failed, or a message is missing or out of order.
pub fn replay_round_trips(deployment: Deployment, prefix: &'static str) -> Result<Vec<u64>, String> {
    let (consumers, fault) = (Vec::new(), Fault::Burst);
    let mut run =
        Run::start(0, Plan { deployment, latency: LATENCY, channel: prefix, consumers, fault, ..Plan::of(0) })?;
    let channels: Vec<_> = (0..CHANNELS).map(|index| format!("{prefix}-{index}")).collect();
    let messages: Vec<_> = (0..MESSAGES).map(|index| json!({"channels": channels, "data": data(index)})).collect();
    for messages in messages.chunks(10) {
        run.request("POST /messages", &json!({"messages": messages}).to_string())?;
    }
    (0..deployment.servers()).map(|server| replay(&mut run, server, &channels)).collect()
}

fn data(index: usize) -> String {
    format!("{index:0200}")
}

fn replay(Run { servers, .. }: &mut Run, server: usize, channels: &[String]) -> Result<u64, String> {
    let mut connection = Connection::open(servers, server).ok_or("the connection is refused")?;
    let token = jwt::sign(SECRET, &json!({"sub": "ada", "iat": START, "exp": START + 3_600}));
    connection.upgrade(servers, &token, "/connect", "");
    servers.advance(TICK)?;
    for channel in channels {
        connection.send(servers, &json!({"op": "subscribe", "channel": channel, "since": "all"}).to_string());
    }
    let (start, mut received) = (servers.now(), BTreeMap::<String, usize>::new());
    while received.values().sum::<usize>() < CHANNELS * MESSAGES {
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
                if frame["data"] != data(*count) {
                    return Err(format!("server {server} sent {frame} as message {count}"));
                }
                *count += 1;
            }
        }
    }
    connection.close(servers);
    Ok((servers.now() - start).div_ceil(2 * LATENCY))
}
