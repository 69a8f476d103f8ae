//! `PATCH /channels/{id}`, and what channels store.

use std::time::Duration;

use serde_json::{Value, json};

use super::app::{API_TOKEN, App, body};
use super::stores::{Store, on_stores};

const ROOM: &str = "/channels/room:a";
const SECOND: Duration = Duration::from_secs(1);

fn start(mut room: Value, settings: &[&str]) -> App {
    room["allow"] = json!([{"channels": "room:*", "may": ["receive", "send"]}]);
    let mut app = App::start(&json!({ "room": room }), &[settings, &["WRS_PING_INTERVAL=1h"]].concat());
    app.manage("PUT", ROOM, "");
    app
}

fn publish(app: &mut App, channel: &str, numbers: std::ops::Range<u32>) {
    for number in numbers {
        app.manage("POST", &format!("{channel}/messages"), &format!("m{number}"));
    }
}

fn stored(app: &mut App) -> Vec<String> {
    let page = app.manage("GET", &format!("{ROOM}/messages?since=all"), "");
    page.as_array().unwrap().iter().map(|message| message["data"].as_str().unwrap().to_owned()).collect()
}

/// The status and the error code.
fn patch(app: &mut App, target: &str, token: &str, settings: &Value) -> String {
    let response = app.request("PATCH", target, token, "", &settings.to_string());
    format!("{} {}", response.status, body(&response)["code"].as_str().unwrap_or_default()).trim().to_owned()
}

#[test]
fn a_lower_limit_trims_the_history_and_keeps_cursors_and_connections() {
    let mut app = start(json!({"pattern": "pub-sub", "history": {"size": 10, "ttl": "1h"}}), &[]);
    let mut subscriber = app.socket(&format!("{ROOM}/connect"), API_TOKEN);
    publish(&mut app, ROOM, 0..8);
    let before = app.manage("GET", ROOM, "");
    assert_eq!(before["stored"], json!({"messages": 8, "bytes": 16}));
    let after = app.manage("PATCH", ROOM, r#"{"history":{"size":3}}"#);
    assert_eq!((&after["cursor"], &after["id"], &after["clients"]), (&before["cursor"], &before["id"], &json!(1)));
    assert_eq!((&after["history"]["size"], &after["history"]["ttl"]), (&json!(3), &json!(3_600_000)));
    assert_eq!(stored(&mut app), ["m5", "m6", "m7"]);
    app.wait(SECOND);
    assert_eq!(app.manage("GET", ROOM, "")["stored"], json!({"messages": 3, "bytes": 6}));

    app.manage("PATCH", ROOM, r#"{"history":{"size":5}}"#);
    publish(&mut app, ROOM, 8..11);
    assert_eq!(stored(&mut app), ["m6", "m7", "m8", "m9", "m10"]);
    assert_eq!(app.texts(&mut subscriber).len(), 11);
}

#[test]
fn a_ttl_can_be_lowered_or_removed() {
    let mut app = start(json!({"pattern": "pub-sub", "history": {"ttl": "5s"}, "timeout": -1}), &[]);
    publish(&mut app, ROOM, 0..1);
    assert_eq!(app.manage("PATCH", ROOM, r#"{"history":{"ttl":-1}}"#)["history"]["ttl"], -1);
    app.wait(60 * SECOND);
    assert_eq!(stored(&mut app), ["m0"]);
    app.manage("PATCH", ROOM, r#"{"history":{"ttl":"70s"}}"#);
    app.wait(11 * SECOND);
    assert!(stored(&mut app).is_empty());
}

#[test]
fn durable_histories_change_likewise() {
    on_stores(
        &[Store::Disk],
        &[a_lower_limit_trims_the_history_and_keeps_cursors_and_connections, a_ttl_can_be_lowered_or_removed],
    );
}

#[test]
fn a_queue_keeps_its_tasks_and_applies_its_new_limits() {
    let mut app = start(json!({"pattern": "work-queue", "queue": {"backoff": 0}}), &["WRS_DATA_DIR=data"]);
    publish(&mut app, ROOM, 0..3);
    let changed = app.manage("PATCH", ROOM, r#"{"queue":{"attempts":1,"size":2,"lease":"1s"}}"#);
    assert_eq!((&changed["queue"]["backoff"], &changed["ready"]), (&json!(0), &json!(3)));
    let refused = app.request("POST", &format!("{ROOM}/messages"), API_TOKEN, "", "more");
    assert_eq!(body(&refused)["code"], "queue-full");
    app.manage("POST", &format!("{ROOM}/leases"), "");
    app.wait(2 * SECOND);
    let shown = app.manage("GET", ROOM, "");
    assert_eq!([&shown["ready"], &shown["dead"], &shown["stored"]["messages"]], [2, 1, 3]);
}

#[test]
fn the_store_gets_a_change_whose_request_has_timed_out() {
    let mut app = start(json!({"pattern": "pub-sub", "durable": true}), &["WRS_DATA_DIR=data"]);
    publish(&mut app, ROOM, 0..3);
    app.node.holds_storage = true;
    assert_eq!(patch(&mut app, ROOM, API_TOKEN, &json!({"history": {"size": 2}})), "503 storage-unavailable");
    // By now the shards give up on their writes without sending them.
    app.wait(15 * SECOND);
    assert_eq!(patch(&mut app, ROOM, API_TOKEN, &json!({"history": {"size": 1}})), "503 storage-unavailable");
    app.wait(15 * SECOND);
    app.node.holds_storage = false;
    app.wait(5 * SECOND);
    assert_eq!(stored(&mut app), ["m2"]);
}

#[test]
fn a_new_client_limit_counts_the_clients_that_are_already_connected() {
    let mut app = start(json!({"pattern": "pub-sub"}), &[]);
    let connect = |app: &mut App| {
        let conn = app.socket(&format!("{ROOM}/connect"), API_TOKEN).conn;
        (conn, app.node.response(conn).unwrap().status)
    };
    let connected = [(); 4].map(|()| connect(&mut app).0);
    assert_eq!(app.manage("PATCH", ROOM, r#"{"clientLimit":2}"#)["clients"], 4);
    for conn in &connected[..3] {
        assert_eq!(connect(&mut app).1, 429);
        app.node.disconnect(*conn);
    }
    app.wait(2 * SECOND);
    assert_eq!([connect(&mut app).1, connect(&mut app).1], [101, 429]);
    app.manage("PATCH", ROOM, r#"{"clientLimit":-1}"#);
    assert_eq!(connect(&mut app).1, 101);
}

#[test]
fn a_new_timeout_starts_at_the_change() {
    let mut app = start(json!({"pattern": "pub-sub", "timeout": -1}), &[]);
    app.wait(20 * SECOND);
    app.manage("PATCH", ROOM, r#"{"timeout":"5s"}"#);
    app.wait(4 * SECOND);
    app.manage("PATCH", ROOM, r#"{"timeout":"10s"}"#);
    app.wait(9 * SECOND);
    assert_eq!(app.request("GET", ROOM, API_TOKEN, "", "").status, 200);
    app.wait(2 * SECOND);
    assert_eq!(app.request("GET", ROOM, API_TOKEN, "", "").status, 404);
}

#[test]
fn a_skipped_subscriber_catches_up_after_skipping_is_turned_off() {
    let mut app = start(json!({"pattern": "pub-sub", "slow": "skip", "sendBuffer": 4096}), &[]);
    let mut subscriber = app.socket(&format!("{ROOM}/connect"), API_TOKEN);
    app.node.stall(subscriber.conn);
    for _ in 0..10 {
        app.manage("POST", &format!("{ROOM}/messages"), &"x".repeat(1_000));
    }
    app.manage("PATCH", ROOM, r#"{"slow":"close"}"#);
    app.node.resume_reading(subscriber.conn);
    publish(&mut app, ROOM, 0..1);
    assert_eq!(app.texts(&mut subscriber).last().unwrap(), "m0");
}

#[test]
fn fixed_and_invalid_settings_change_nothing() {
    let mut app = start(json!({"pattern": "pub-sub", "history": true}), &[]);
    for (settings, expected) in [
        (json!({"pattern": "echo", "timeout": "1ms"}), "409 settings-differ"),
        (json!({"history": false}), "409 settings-differ"),
        (json!({"durable": true}), "409 settings-differ"),
        (json!({"presenceState": true}), "400"),
        (json!({"queue": {"attempts": 1}}), "400"),
        (json!({"history": {"size": 0}}), "400"),
        (json!({"inherit": "perhaps"}), "400 malformed"),
        (json!({"pattern": "pub-sub", "history": true}), "200"),
    ] {
        assert_eq!(patch(&mut app, ROOM, API_TOKEN, &settings), expected, "{settings}");
    }
    assert_eq!(app.manage("GET", ROOM, "")["timeout"], 600_000);
    assert_eq!(patch(&mut app, "/channels/room:absent", API_TOKEN, &json!({"timeout": "1ms"})), "404 no-channel");
}

#[test]
fn inherit_takes_the_namespace_and_keeps_what_is_fixed() {
    let mut app = start(json!({"pattern": "pub-sub", "history": {"size": 7}, "clientLimit": 9}), &[]);
    let own = r#"{"history":{"size":2,"bytes":99},"clientLimit":1,"slow":"skip","presence":true}"#;
    app.manage("PUT", "/channels/room:b", own);
    let shown = app.manage("PATCH", "/channels/room:b", r#"{"inherit":true,"clientLimit":4}"#);
    assert_eq!(shown["history"], json!({"size": 7, "ttl": 300_000, "bytes": 1 << 20}));
    assert_eq!([&shown["clientLimit"], &shown["slow"], &shown["presence"]], [&json!(4), &json!("close"), &json!(true)]);
    app.manage("PUT", "/channels/room:c", r#"{"history":false}"#);
    assert_eq!(patch(&mut app, "/channels/room:c", API_TOKEN, &json!({"inherit": true})), "409 settings-differ");
}

#[test]
fn a_change_needs_the_own_token_and_counts_as_creating_and_deleting() {
    let change = json!({"clientLimit": 3});
    for (setting, with_own_token) in [
        ("WRS_AUTH_RESOURCES=manage", "401"),
        ("WRS_AUTH_RESOURCES=POST:/channels$", "401"),
        ("WRS_AUTH_RESOURCES=DELETE:/channels/room:b$", "401"),
        ("WRS_AUTH_RESOURCES=PUT:/channels/room:b$", "401"),
        ("WRS_AUTH_RESOURCES=DELETE:/channels/room:other$", "200"),
        ("WRS_AUTH=false", "200"),
    ] {
        let mut app = start(json!({"pattern": "pub-sub"}), &[setting]);
        let created = body(&app.request("PUT", "/channels/room:b", API_TOKEN, "", ""));
        let (own, user) = (created["token"].as_str().unwrap(), app.jwt("ada", &json!({})));
        for target in ["/channels/room:b".to_owned(), format!("/channels/{}", created["data"]["id"].as_str().unwrap())]
        {
            assert_eq!(&patch(&mut app, &target, own, &change)[..3], with_own_token, "{setting} {target}");
            for token in ["", &user] {
                assert!(["401", "403"].contains(&&patch(&mut app, &target, token, &change)[..3]), "{setting} {target}");
            }
        }
    }
}

#[test]
fn the_largest_durable_channels_are_listed_first() {
    let mut app = start(json!({"pattern": "pub-sub", "durable": true}), &["WRS_DATA_DIR=data"]);
    for (name, count) in [("b", 3), ("c", 1), ("d", 5)] {
        publish(&mut app, &format!("/channels/room:{name}"), 0..count);
    }
    let list = app.manage("GET", "/channels?largest=true&limit=2", "");
    let rows: Vec<_> =
        list.as_array().unwrap().iter().map(|channel| json!([channel["name"], channel["stored"]["bytes"]])).collect();
    assert_eq!(rows, [json!(["room:d", 10]), json!(["room:b", 6])]);
    assert_eq!(app.request("GET", "/channels?largest=true&search=a", API_TOKEN, "", "").status, 400);
}
