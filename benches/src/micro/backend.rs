//! Cases of a backend's requests: publishing by POST, Pusher's triggers, and reading a history.

use wrs_core::config::Config;

use super::node::{Channel, Conn, Failure, Node, SOME_DAY};
use super::{Case, Turn};
use crate::backend::{self, MESSAGE_SIZE};
use crate::payload;

const SUBSCRIBERS: u64 = 2;
const PAGE_MESSAGES: usize = 100;

/// The cases of this module.
pub const CASES: &[Case] = &[
    request("POST 200 B to 2 subscribers", 500, 18.0, || post(false)),
    request("POST 200 B to 2 subscribers, with history", 500, 27.0, || post(true)),
    request("Pusher trigger of 200 B to 2 subscribers", 500, 20.0, trigger),
    request("GET 100 messages of 200 B, after a POST", 20, 58.0, || read(true)),
    request("GET 100 messages of 200 B, again", 50, 17.0, || read(false)),
];

const fn request(name: &'static str, turns: u64, allocations_max: f64, prepare: fn() -> Result<Turn, Failure>) -> Case {
    Case { name, unit: "request", units: 1, turns, allocations_max, prepare }
}

fn message() -> String {
    payload::pool(MESSAGE_SIZE).pop().unwrap_or_default()
}

/// Repeats a request that must be delivered to all subscribers and get a response.
fn publish(mut node: Node, conn: Conn, request: Vec<u8>) -> Result<Turn, Failure> {
    let written = node.ask(conn, &request);
    if !written.contains("HTTP/1.1 200 ") {
        return Err(written);
    }
    Ok(Box::new(move || {
        let before = node.sends();
        node.turn(conn, &request);
        u64::from(node.sends() - before == SUBSCRIBERS + 1)
    }))
}

fn post(has_history: bool) -> Result<Turn, Failure> {
    let mut node = Node::new(1, false);
    let conn = node.open(0);
    let channel = if has_history { node.create_with_history(PAGE_MESSAGES)? } else { node.create(conn, "pub-sub")? };
    (0..SUBSCRIBERS).try_for_each(|_| node.join(0, &channel, "", "").map(drop))?;
    publish(node, conn, backend::post(&channel.id, &channel.token, &message()))
}

fn trigger() -> Result<Turn, Failure> {
    let mut node = Node::of(Config { shards: 1, pusher: vec![backend::pusher_app()], ..Config::default() });
    (0..SUBSCRIBERS).try_for_each(|_| node.join_pusher(0, "user-4711"))?;
    let conn = node.open(0);
    publish(node, conn, backend::trigger("user-4711", &message(), SOME_DAY.as_secs()))
}

/// Reads the newest messages. With `is_published`, a publish precedes each read, so the page is never cached.
fn read(is_published: bool) -> Result<Turn, Failure> {
    let mut node = Node::new(1, false);
    let conn = node.open(0);
    let Channel { id, token } = node.create_with_history(PAGE_MESSAGES)?;
    let post = backend::post(&id, &token, &message());
    let read = backend::read(&id, &token, "-100");
    for _ in 0..PAGE_MESSAGES {
        node.turn(conn, &post);
    }
    let page = node.ask(conn, &read);
    if page.matches(r#""type":"text""#).count() != PAGE_MESSAGES {
        return Err(page);
    }
    Ok(Box::new(move || {
        if is_published {
            node.turn(conn, &post);
        }
        let before = node.written();
        node.turn(conn, &read);
        u64::from(node.written() - before >= page.len() as u64)
    }))
}
