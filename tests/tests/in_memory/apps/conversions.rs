//! Channels that become durable with their namespace. `conversion_simulation` has the clusters, the webhooks and the failures.

use std::time::Duration;

use serde_json::{Value, json};
use wrs_core::access::Reload;
use wrs_core::config::Config;

use super::app::{API_TOKEN, App, STEP, body};

const MESSAGES: &str = "/channels/room:a/messages";
const CONVERTED: &str = "wrs_channels_converted_total";

/// Starts a node on which first use has created `room:a`.
fn start(room: Value, settings: &[&str]) -> App {
    let mut app = App::start(&json!({ "room": room }), settings);
    app.manage("POST", MESSAGES, "old");
    app
}

fn in_memory() -> Value {
    json!({"pattern": "pub-sub", "history": true})
}

/// No time passes, so the pass has not converted anything yet.
fn make_durable(app: &mut App) {
    let namespaces = json!({"room": {"pattern": "pub-sub", "durable": true}}).to_string();
    app.node.reload(&Reload::namespaces(Ok(namespaces.as_bytes()), &Config::default()));
}

fn stored(app: &mut App) -> Vec<Value> {
    assert_eq!(app.manage("GET", "/channels/room:a", "")["durable"], true);
    let messages = app.manage("GET", &format!("{MESSAGES}?since=all&wait=0"), "");
    messages.as_array().unwrap().iter().map(|message| message["data"].clone()).collect()
}

#[test]
fn a_request_converts_its_channel_before_its_receipt() {
    let batch = r#"{"messages":[{"channels":["room:a"],"data":"new"}]}"#;
    for (target, text) in [(MESSAGES, "new"), ("/messages", batch)] {
        let mut app = start(in_memory(), &["WRS_DATA_DIR=data"]);
        make_durable(&mut app);
        app.manage("POST", target, text);
        assert_eq!(stored(&mut app), ["new"], "{target}");
        app.wait(5 * STEP);
        assert_eq!(app.metric(CONVERTED), 1);
        assert!(!app.node.log.contains(&"namespace-channels-differ"));
    }
}

#[test]
fn a_subscriber_gets_no_receipt_from_memory_and_reconnects() {
    for history in [true, false] {
        let mut app = start(json!({"pattern": "pub-sub", "history": history}), &["WRS_DATA_DIR=data"]);
        let mut socket = app.socket("/connect?channels=room:a", API_TOKEN);
        app.wait(STEP);
        app.frames(&mut socket);
        make_durable(&mut app);
        let mut frames = app.call(&mut socket, &json!({"op": "publish", "id": 1, "channel": "room:a", "data": "new"}));
        app.wait(5 * STEP);
        frames.extend(app.frames(&mut socket));
        assert!(frames.iter().all(|frame| frame["event"] == "error" && frame["status"] == 503), "{frames:?}");
        assert_eq!((app.close_code(&socket), stored(&mut app)), (Some(1012), Vec::new()));
    }
}

#[test]
fn a_scoped_token_and_a_feed_continue_on_the_new_channel() {
    let mut app = start(in_memory(), &["WRS_DATA_DIR=data"]);
    app.manage("PUT", "/channels/feed:all", r#"{"pattern":"pub-sub","history":true,"feed":{"channels":["room:*"]}}"#);
    let token =
        body(&app.request("POST", "/channels/room:a/tokens", API_TOKEN, "", r#"{"may":["send"]}"#))["token"].take();
    app.manage("POST", MESSAGES, "not copied yet");
    make_durable(&mut app);
    assert_eq!(app.request("POST", MESSAGES, token.as_str().unwrap(), "", "new").status, 200);
    assert_eq!(stored(&mut app), ["new"]);
    app.wait(20 * STEP);
    let records = app.manage("GET", "/channels/feed:all/messages?since=all", "");
    let copied = Vec::from_iter(records.as_array().unwrap().iter().map(|record| &record["data"]));
    assert_eq!(copied, ["not copied yet", "new"]);
}

#[test]
fn a_webhook_gets_its_incomplete_batch_before_the_conversion() {
    let mut app = start(in_memory(), &["WRS_DATA_DIR=data", "WRS_HOOKS=true"]);
    let webhook = json!({"url": "https://receiver.example/", "verify": false, "batch": {"size": 10, "delay": "3s"}});
    app.manage("POST", "/channels/room:a/hooks", &webhook.to_string());
    app.wait(STEP);
    app.manage("POST", MESSAGES, "confirmed");
    make_durable(&mut app);
    let publish = app.send("POST", MESSAGES, API_TOKEN, "", "new");
    app.wait(Duration::from_secs(4));
    let call = app.node.calls.pop_back().expect("the batch is sent");
    assert!(String::from_utf8_lossy(&call.request.bytes.concat()).contains("confirmed"));
    assert!(app.node.response(publish).is_none());
    app.wait(Duration::from_secs(3));
    assert_eq!(app.node.response(publish).map(|response| response.status), Some(200));
    assert_eq!(stored(&mut app), ["new"]);
}

#[test]
fn a_closed_stream_stays_closed() {
    let mut app = start(json!({"pattern": "pub-sub", "history": true, "closable": true}), &["WRS_DATA_DIR=data"]);
    app.manage("POST", "/channels/room:a/close", "");
    make_durable(&mut app);
    app.wait(5 * STEP);
    assert_eq!(app.request("POST", MESSAGES, API_TOKEN, "", "new").status, 409);
    assert_eq!(app.manage("GET", &format!("{MESSAGES}?since=all"), "")[0]["data"], "old");
    assert!(app.node.log.contains(&"namespace-channels-differ"));
}

#[test]
fn a_waiting_poll_is_told_to_retry() {
    let mut app = start(in_memory(), &["WRS_DATA_DIR=data"]);
    let poll = app.send("GET", &format!("{MESSAGES}?since=now&wait=20s"), API_TOKEN, "", "");
    app.wait(STEP);
    make_durable(&mut app);
    app.wait(5 * STEP);
    assert_eq!(app.node.response(poll).map(|response| response.status), Some(503));
}

#[test]
fn changed_settings_stay_unless_they_would_delete_messages_sooner() {
    let mut app = start(in_memory(), &["WRS_DATA_DIR=data"]);
    app.manage("PATCH", "/channels/room:a", r#"{"clientLimit":3,"history":{"ttl":"30d"}}"#);
    make_durable(&mut app);
    let room = app.manage("GET", "/channels/room:a", "");
    assert_eq!((&room["durable"], &room["clientLimit"], &room["timeout"]), (&json!(true), &json!(3), &json!(-1)));
    assert_eq!([&room["history"]["ttl"], &room["history"]["size"]], [30 * 86_400_000_u64, 1_000_000]);
}

#[test]
fn without_a_data_directory_nothing_is_confirmed_or_deleted() {
    let mut app = start(in_memory(), &[]);
    make_durable(&mut app);
    app.wait(5 * STEP);
    let response = app.request("POST", MESSAGES, API_TOKEN, "", "new");
    assert_eq!((response.status, &body(&response)["code"]), (409, &json!("needs-data-dir")));
    let undone = json!({"room": in_memory()}).to_string();
    app.node.reload(&Reload::namespaces(Ok(undone.as_bytes()), &Config::default()));
    assert_eq!(app.manage("GET", &format!("{MESSAGES}?since=all"), "")[0]["data"], "old");
}

#[test]
#[ignore = "long: scripts/test-long"]
fn many_rooms_are_converted_in_steps() {
    const ROOMS: usize = 2_000;
    let mut app = start(in_memory(), &["WRS_DATA_DIR=data"]);
    for names in Vec::from_iter((1..ROOMS).map(|number| format!("room:{number}"))).chunks(500) {
        app.manage("POST", "/messages", &json!({"messages": [{"channels": names, "data": "x"}]}).to_string());
    }
    make_durable(&mut app);
    app.node.advance(Duration::from_millis(1));
    let converted = app.metric(CONVERTED);
    assert!((1..ROOMS).contains(&converted), "{converted} in one step");
    app.wait(50 * STEP);
    assert_eq!(app.metric(CONVERTED), ROOMS);
}
