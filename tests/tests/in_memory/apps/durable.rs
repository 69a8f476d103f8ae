//! Durable histories: what clients see while the store is slow or full, and a webhook's position in it.

use std::time::Duration;

use serde_json::{Value, json};
use wrs_core::unstable::id::ClientId;
use wrs_core::unstable::peer_message::address_storage_output;
use wrs_core::unstable::peer_message::{LinkMessage, from_link};
use wrs_storage::protocol::{Output, Status};
use wrs_tests::kit::node::Conn;

use super::app::{API_TOKEN, App, body};
use super::webhook_options::status;

const LOG: &str = "/channels/log:a";
const SECOND: Duration = Duration::from_secs(1);

fn start(settings: &[&str]) -> App {
    let namespaces = json!({"log": {"pattern": "pub-sub", "durable": true}, "room": {"pattern": "pub-sub"}});
    App::start(&namespaces, &[&["WRS_DATA_DIR=data", "WRS_PING_INTERVAL=1h", "WRS_HOOKS=true"], settings].concat())
}

fn post(app: &mut App, headers: &str, text: &str) -> Conn {
    app.send("POST", &format!("{LOG}/messages"), API_TOKEN, headers, text)
}

/// The status and the error code.
fn result(app: &App, conn: Conn) -> Option<String> {
    let response = app.node.response(conn)?;
    Some(format!("{} {}", response.status, body(&response)["code"].as_str().unwrap_or_default()).trim().to_owned())
}

fn stored(app: &mut App) -> Vec<Value> {
    let page = app.manage("GET", &format!("{LOG}/messages?since=all"), "");
    page.as_array().unwrap().iter().map(|message| message["data"].clone()).collect()
}

#[test]
fn nothing_is_delivered_or_confirmed_while_the_disk_hangs() {
    let mut app = start(&[]);
    app.manage("PUT", LOG, "{}");
    let mut subscriber = app.socket(&format!("{LOG}/connect"), API_TOKEN);
    let mut other = app.socket("/channels/room:a/connect", API_TOKEN);
    app.node.holds_storage = true;
    let unconfirmed = post(&mut app, "Idempotency-Key: a\r\n", "first");
    app.manage("POST", "/channels/room:a/messages", "relayed");
    assert_eq!(app.texts(&mut other), ["relayed"]);
    app.wait(9 * SECOND);
    assert_eq!(result(&app, unconfirmed), None);
    app.wait(2 * SECOND);
    assert_eq!(result(&app, unconfirmed).unwrap(), "504 not-confirmed");

    // Connections alternate between the shards, so this one is on the shard that knows that the leader is stalled.
    let refused = post(&mut app, "", "never");
    let read = app.send("GET", &format!("{LOG}/messages?since=all&wait=30s"), API_TOKEN, "", "");
    for _ in 0..22 {
        app.wait(SECOND / 2);
    }
    assert_eq!([refused, read].map(|conn| result(&app, conn).unwrap()), ["503 storage-unavailable"; 2]);
    assert!(app.texts(&mut subscriber).is_empty());

    app.node.holds_storage = false;
    let retry = post(&mut app, "Idempotency-Key: a\r\n", "first");
    assert_eq!(result(&app, retry).unwrap(), "200");
    assert_eq!(app.texts(&mut subscriber), ["first"]);
    assert_eq!(stored(&mut app), ["first"]);
}

#[test]
fn a_lease_request_whose_wait_ends_without_a_leader_waits_for_the_next() {
    let mut app = App::start(&json!({"jobs": {"pattern": "work-queue"}}), &["WRS_DATA_DIR=data"]);
    app.manage("PUT", "/channels/jobs:a", "{}");
    let request = app.send("POST", "/channels/jobs:a/leases?wait=2s", API_TOKEN, "", "");
    app.wait(SECOND);
    app.node.holds_storage = true;
    let (shard, without_leader) = address_storage_output(&Output::Status(Status::default()));
    app.node.send_to_shard(shard, without_leader);
    app.wait(4 * SECOND);
    assert_eq!(result(&app, request), None);
    app.wait(2 * SECOND);
    assert_eq!(result(&app, request).unwrap(), "503 storage-unavailable");
}

#[test]
fn a_full_store_refuses_messages_until_a_channel_is_deleted() {
    let mut app = start(&["WRS_MAX_STORAGE=1MiB"]);
    let large = "x".repeat(600_000);
    app.manage("POST", "/channels/log:b/messages", &large);
    let refused = post(&mut app, "", &large);
    assert_eq!(result(&app, refused).unwrap(), "503 storage-full");
    let mut publisher = app.socket(&format!("{LOG}/connect"), API_TOKEN);
    app.node.write_text(publisher.conn, &large);
    assert_eq!(app.frames(&mut publisher)[0]["code"], "storage-full");
    app.manage("DELETE", "/channels/log:b", "");
    let accepted = post(&mut app, "", &large);
    assert_eq!(result(&app, accepted).unwrap(), "200");
    assert_eq!(stored(&mut app).len(), 1);
}

/// That shows in the size of a history, because the first formats delete single messages, and the later ones 32 at a time.
#[test]
fn a_store_switches_its_format_before_the_first_write() {
    let namespaces = json!({"log": {"pattern": "pub-sub", "durable": true, "history": {"size": 3}}});
    let mut app = App::start(&namespaces, &["WRS_DATA_DIR=data"]);
    let headers = "Content-Type: application/x-ndjson\r\n";
    assert_eq!(app.request("POST", "/channels/log:a/messages", API_TOKEN, headers, &"x\n".repeat(40)).status, 200);
    assert_eq!(app.manage("GET", "/channels/log:a", "")["stored"]["messages"], 8);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn what_is_too_large_to_replicate_is_refused() {
    let mut app = start(&["WRS_MAX_MESSAGE_SIZE=64MiB", "WRS_CLIENT_MEMORY=1GiB"]);
    let limit = usize::try_from(wrs_storage::protocol::APPEND_BYTES_MAX).unwrap();
    let names_limit = |error: &Value| error.to_string().contains(&format!("at most {} MiB", limit >> 20));
    let line = "x".repeat(limit / 2 + 1);
    let batch = post(&mut app, "Content-Type: application/x-ndjson\r\n", &format!("{line}\n{line}"));
    assert_eq!(result(&app, batch).unwrap(), "413 too-large");
    assert!(names_limit(&body(&app.node.response(batch).unwrap())));

    let mut publisher = app.socket(&format!("{LOG}/connect"), API_TOKEN);
    app.node.write_text(publisher.conn, &line.repeat(2));
    let error = app.frames(&mut publisher).remove(0);
    assert!(error["code"] == "too-large" && names_limit(&error), "{error}");
    app.node.write_text(publisher.conn, "small");
    assert_eq!(stored(&mut app), ["small"]);
}

#[test]
fn undecodable_messages_are_counted_and_logged() {
    let mut app = start(&[]);
    app.node.may_drop_messages = true;
    app.manage("PUT", LOG, "{}");
    let (shard, reported) = address_storage_output(&Output::Undecodable("Raft: the message is too long".to_owned()));
    app.node.send_to_shard(shard, reported);
    // Two truncated reports in the encoding of links. A client's id contains the node's session, which they are addressed to.
    let mut socket = app.socket("/connect", API_TOKEN);
    let client = ClientId::parse(app.frames(&mut socket)[0]["client"].as_str().unwrap()).unwrap();
    let to = (client.session, shard);
    for payload in [&b"\x71\x0a"[..], b"\x71\x0a\x1d"] {
        app.node.send_to_shard(shard, from_link(LinkMessage::EncodedUnicast { to, from: to, payload: payload.into() }));
    }
    let metrics = app.request("GET", "/metrics", API_TOKEN, "", "").body;
    assert!(String::from_utf8_lossy(&metrics).contains("\nwrs_storage_undecodable_total 3\n"));
    app.wait(61 * SECOND);
    let lines: Vec<_> = app.node.lines.iter().filter(|line| line.contains("storage-undecodable")).collect();
    assert!(lines.len() == 2 && lines[0].contains("too long") && lines[0].contains("times=1"), "{lines:?}");
    assert!(lines[1].contains("3 bytes") && lines[1].contains("times=2"), "{lines:?}");
}

#[test]
fn a_name_that_is_used_again_starts_empty() {
    let mut app = start(&[]);
    let cursor = app.manage("POST", &format!("{LOG}/messages"), "old")["cursor"].clone();
    app.manage("DELETE", LOG, "");
    app.manage("POST", &format!("{LOG}/messages"), "new");
    let page =
        body(&app.request("GET", &format!("{LOG}/messages?since={}", cursor.as_str().unwrap()), API_TOKEN, "", ""));
    assert_eq!((&page["resume"], stored(&mut app)), (&json!("gap"), vec![json!("new")]));
}

#[test]
fn a_webhook_is_called_only_after_its_position_is_stored() {
    let mut app = start(&[]);
    app.manage("PUT", LOG, "{}");
    let hook = json!({"url": "https://receiver.example", "verify": false, "format": "raw"}).to_string();
    app.manage("POST", &format!("{LOG}/hooks"), &hook);
    app.manage("POST", &format!("{LOG}/messages"), "one");
    app.manage("POST", &format!("{LOG}/messages"), "two");
    assert_eq!(app.manage("GET", &format!("{LOG}/hooks"), "")[0]["lag"], 2);
    let first = app.node.calls.pop_front().unwrap();
    app.node.holds_storage = true;
    app.node.respond(&first, status(204));
    for _ in 0..30 {
        app.wait(SECOND);
    }
    assert!(app.node.calls.is_empty());
    app.node.holds_storage = false;
    app.wait(SECOND);
    let second = app.node.calls.pop_front().unwrap();
    assert_eq!([&first, &second].map(|call| &call.request.bytes[1]), ["one", "two"]);
}

#[test]
fn a_hanging_disk_shows_in_the_metrics_and_the_log() {
    let mut app = start(&[]);
    app.manage("PUT", LOG, "{}");
    let state = |app: &mut App| {
        let conn = app.send("GET", "/metrics", API_TOKEN, "", "");
        let text = app.node.text(conn);
        let gauges = ["unavailable", "faulty"].map(|name| text.contains(&format!("\nwrs_storage_{name} 1\n")));
        (app.manage("GET", "/cluster", "")["storage"]["state"].clone(), gauges)
    };
    app.wait(10 * SECOND);
    assert_eq!(state(&mut app), (json!("ready"), [false; 2]));
    app.node.holds_storage = true;
    for _ in 0..12 {
        app.wait(SECOND / 2);
    }
    assert_eq!(state(&mut app), (json!("stalled"), [true; 2]));
    assert_eq!(app.node.lines.iter().filter(|line| line.contains("has waited for its disk")).count(), 1);
    app.node.holds_storage = false;
    app.wait(SECOND);
    assert_eq!(state(&mut app), (json!("ready"), [false; 2]));
}

#[test]
fn each_publish_of_a_connection_times_out_at_its_own_deadline() {
    let mut app = App::start(&json!({"log": {"pattern": "pub-sub", "durable": true}}), &["WRS_DATA_DIR=data"]);
    for id in 0..3 {
        app.manage("POST", &format!("/channels/log:{id}/messages"), "first");
    }
    let mut socket = app.socket("/connect", API_TOKEN);
    app.frames(&mut socket);
    app.node.holds_storage = true;
    for id in 0..3 {
        let publish = json!({"op": "publish", "id": id, "channel": format!("log:{id}"), "data": "x"});
        assert!(app.call(&mut socket, &publish).is_empty());
        app.wait(Duration::from_secs(1));
    }
    app.wait(Duration::from_millis(6_500));
    assert!(app.frames(&mut socket).is_empty());
    for id in 0..3 {
        app.wait(Duration::from_secs(1));
        let errors = app.frames(&mut socket).into_iter().map(|error| json!([error["id"], error["status"]]));
        assert_eq!(Vec::from_iter(errors), [json!([id, 504])]);
    }
}
