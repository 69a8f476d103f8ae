//! Cases of HTTP requests, from the read of the request to the write of its response.

use super::node::{Channel, Conn, Failure, Node, connect_request, create_request};
use super::{Case, MANY, Turn};

/// The sends for a client that connects and disconnects: only the 101 response.
const WELCOMES: u64 = 1;

/// The name of the baseline for [`GET_MANY`], with one existing channel.
pub const GET_ONE: &str = "GET /channels/{id}, 1 channel";
/// The name of the GET case with 100,000 existing channels.
pub const GET_MANY: &str = "GET /channels/{id}, 100,000 channels";
/// The name of the baseline for [`POST_MANY`], which starts with one channel.
pub const POST_FEW: &str = "POST /channels, 1 channel and up";
/// The name of the POST case that starts with 100,000 channels.
pub const POST_MANY: &str = "POST /channels, 100,000 channels and up";

/// The cases of this module.
pub const CASES: &[Case] = &[
    Case { name: GET_ONE, unit: "request", turns: 2_000, allocations_max: 11.0, ..Case::of(|| get(1)) },
    Case { name: GET_MANY, unit: "request", turns: 2_000, allocations_max: 11.0, ..Case::of(|| get(MANY)) },
    Case { name: POST_FEW, unit: "request", turns: 1_000, allocations_max: 28.0, ..Case::of(|| post(1)) },
    Case { name: POST_MANY, unit: "request", turns: 1_000, allocations_max: 28.0, ..Case::of(|| post(MANY)) },
    Case { name: "connect to 101, and leave", unit: "client", turns: 1_000, allocations_max: 9.0, ..Case::of(join) },
];

/// Creates a node with `channels` channels. Returns it, the last channel, and an HTTP connection.
fn node_with(channels: u64) -> Result<(Node, Channel, Conn), Failure> {
    let mut node = Node::new(1, false);
    let conn = node.open(0);
    let create = create_request("pub-sub");
    for _ in 1..channels {
        node.turn(conn, &create);
    }
    let channel = node.create(conn, "pub-sub")?;
    Ok((node, channel, conn))
}

fn get(channels: u64) -> Result<Turn, Failure> {
    let (mut node, channel, conn) = node_with(channels)?;
    let request = format!("GET /channels/{} HTTP/1.1\r\nHost: 127.0.0.1:8080\r\nAccept: */*\r\n\r\n", channel.id);
    let response = node.ask(conn, request.as_bytes());
    if !(response.starts_with("HTTP/1.1 200 ") && response.contains(&channel.id)) {
        return Err(response);
    }
    Ok(Box::new(move || {
        let before = node.sends();
        node.turn(conn, request.as_bytes());
        node.sends() - before
    }))
}

fn post(channels: u64) -> Result<Turn, Failure> {
    let (mut node, _, conn) = node_with(channels)?;
    let request = create_request("push-pull");
    let response = node.ask(conn, &request);
    if !response.starts_with("HTTP/1.1 201 ") {
        return Err(response);
    }
    Ok(Box::new(move || {
        let before = node.sends();
        node.turn(conn, &request);
        node.sends() - before
    }))
}

fn join() -> Result<Turn, Failure> {
    let (mut node, channel, _) = node_with(1)?;
    let request = connect_request(&channel, "", "");
    node.join(0, &channel, "", "")?;
    Ok(Box::new(move || {
        let before = node.sends();
        let conn = node.open(0);
        node.turn(conn, &request);
        node.lose(conn);
        u64::from(node.sends() - before == WELCOMES)
    }))
}
