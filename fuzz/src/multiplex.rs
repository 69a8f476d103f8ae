//! Operations on `/connect`: whatever two clients send, they receive only JSON objects, messages arrive only on open subscriptions,
//! and nothing outlives their connections.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::Value;
use wrs_core::id::ConnId;

use crate::node::{Node, text_frame, upgrade};

const SHARDS: u16 = 2;
const CONN: ConnId = ConnId { index: 0, generation: 0 };
const CHANNELS: [&str; 5] = [
    r#"{"pattern":"pub-sub","history":{"size":3}}"#,
    r#"{"pattern":"pub-sub","clientLimit":1}"#,
    r#"{"pattern":"push-pull"}"#,
    r#"{"pattern":"req-repl"}"#,
    r#"{"pattern":"echo"}"#,
];

/// The first byte chooses the size of the reads. Each following line is one step: its first byte chooses the client by its lowest
/// bit, and its second what happens.
///
/// | Byte | Step |
/// |---|---|
/// | `-` | the client stops reading |
/// | `+` | it reads again |
/// | `!` | the channel with the number that follows is deleted |
/// | `?` | the rest is the query of a request for `/events` |
/// | other | the line is sent as a frame, from that byte on |
///
/// `$0` to `$4` stand for the ids of the channels, and `%0` to `%4` for their tokens.
pub(crate) fn run(data: &[u8]) {
    let [read_size, input @ ..] = data else { return };
    let (step, mut node) = (1 + usize::from(*read_size), Node::new(SHARDS));
    let channels = CHANNELS.map(|settings| node.create(settings).unwrap());
    for here in 0..node.shards() {
        node.open(here, CONN);
        node.receive(here, CONN, &upgrade("/connect", ""));
    }
    let mut requests = Vec::new();
    for line in input.split(|byte| *byte == b'\n').take(64) {
        let [client, line @ ..] = &line[..line.len().min(1_024)] else { continue };
        let here = usize::from(client & 1);
        let fill = |text: String, (n, (id, token)): (usize, &(String, String))| {
            text.replace(&format!("${n}"), id).replace(&format!("%{n}"), token)
        };
        let line = channels.iter().enumerate().fold(String::from_utf8_lossy(line).into_owned(), fill);
        let mut request = |node: &mut Node, target: String| {
            let conn = ConnId { index: 1 + requests.len() as u32, generation: 0 };
            node.open(here, conn);
            node.receive(here, conn, format!("{target} HTTP/1.1\r\nHost: a\r\n\r\n").as_bytes());
            requests.push((here, conn));
        };
        match line.as_bytes() {
            [b'-', ..] => node.clog(here, CONN),
            [b'+', ..] => node.drip(here, CONN, usize::MAX / 2),
            [b'!', n, ..] => request(&mut node, format!("DELETE /channels/{}", channels[usize::from(*n) % 48 % 5].0)),
            [b'?', ..] => request(&mut node, format!("GET /events{line}")),
            text => node.receive(here, CONN, &text_frame(text)),
        }
        // Steps of clients with the second bit set overlap with the next.
        if client & 2 == 0 {
            node.rest(step);
        }
    }
    node.wait(Duration::from_millis(100), step);
    for here in 0..node.shards() {
        check(node.sent.get(&(here, CONN)).map_or(&[], Vec::as_slice));
        requests.push((here, CONN));
    }
    for (here, conn) in requests {
        node.end(here, conn, true);
    }
    node.rest(step);
    let conn = ConnId { index: 999, generation: 0 };
    node.open(0, conn);
    node.receive(0, conn, b"GET /channels HTTP/1.1\r\nHost: a\r\n\r\n");
    node.rest(step);
    let list = String::from_utf8_lossy(&node.sent[&(0, conn)]).into_owned();
    assert_eq!(list.matches("\"clients\":").count(), list.matches("\"clients\":0").count(), "{list}");
    node.stop(step);
}

/// Checks what a client has received.
fn check(received: &[u8]) {
    let Some(head) = received.windows(4).position(|four| four == b"\r\n\r\n") else { return };
    let (mut rest, mut opened) = (&received[head + 4..], BTreeSet::new());
    while let [first, length, after @ ..] = rest {
        let (length, after) = match (length, after) {
            (126, [high, low, after @ ..]) => (usize::from(u16::from_be_bytes([*high, *low])), after),
            _ => (usize::from(*length), after),
        };
        let (payload, remainder) = after.split_at(length);
        rest = remainder;
        if *first != 0x81 {
            assert!(matches!(first, 0x88 | 0x89), "a frame starts with {first:#x}");
            continue;
        }
        let object: Value = serde_json::from_slice(payload).unwrap();
        let channel = object["channel"].as_str().unwrap_or_default().to_owned();
        match object["event"].as_str() {
            Some("open") => _ = opened.insert(channel),
            Some("unsubscribed") => assert!(opened.remove(&channel), "{object}"),
            Some("gap") | None => assert!(opened.contains(&channel), "{object}"),
            Some(_) => {}
        }
    }
}
