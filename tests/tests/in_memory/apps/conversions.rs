//! Channels that become durable with their namespace. `conversion_simulation` has the clusters, the webhooks and the failures.

use std::time::Duration;

use serde_json::{Value, json};
use wrs_core::access::Reload;
use wrs_core::config::Config;
use wrs_tests::kit::client::Response;

use super::app::{API_TOKEN, App, STEP, body};
use super::webhook_options::status;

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
    edit(app, json!({"pattern": "pub-sub", "durable": true}));
}

fn edit(app: &mut App, room: Value) {
    let namespaces = json!({ "room": room }).to_string();
    app.node.reload(&Reload::namespaces(Ok(namespaces.as_bytes()), &Config::default()));
}

/// A request that may wait for a conversion.
fn call(app: &mut App, method: &str, target: &str, headers: &str, text: &str) -> Response {
    let conn = app.send(method, target, API_TOKEN, headers, text);
    app.wait(10 * STEP);
    app.node.response(conn).expect("the conversion has ended")
}

fn data(messages: &Value) -> Vec<Value> {
    messages.as_array().unwrap().iter().map(|message| message["data"].clone()).collect()
}

fn stored(app: &mut App) -> Vec<Value> {
    app.wait(10 * STEP);
    assert_eq!(app.manage("GET", "/channels/room:a", "")["durable"], true);
    data(&app.manage("GET", &format!("{MESSAGES}?since=all&wait=0&limit=1000"), ""))
}

#[test]
fn a_request_converts_its_channel_before_its_receipt() {
    let batch = r#"{"messages":[{"channels":["room:a"],"data":"new"}]}"#;
    for (target, text) in [(MESSAGES, "new"), ("/messages", batch)] {
        let mut app = start(in_memory(), &["WRS_DATA_DIR=data"]);
        make_durable(&mut app);
        assert_eq!(call(&mut app, "POST", target, "", text).status, 200);
        assert_eq!(stored(&mut app), ["old", "new"], "{target}");
        app.wait(5 * STEP);
        assert_eq!(app.metric(CONVERTED), 1);
        assert!(!app.node.log.contains(&"namespace-channels-differ"));
    }
}

#[test]
fn the_id_and_every_message_stay_as_they_are() {
    let room = json!({"pattern": "pub-sub", "history": {"size": 2_500}});
    let mut app = start(room.clone(), &["WRS_DATA_DIR=data"]);
    // These take three parts, and the oldest have left the history.
    for first in [0, 1_000, 2_000] {
        let message = |number: u32| json!({"channels": ["room:a"], "data": number, "name": "n", "user": "ada"});
        app.manage(
            "POST",
            "/messages",
            &json!({"messages": Vec::from_iter((first..first + 1_000).map(message))}).to_string(),
        );
        app.wait(STEP);
    }
    let read = |app: &mut App| {
        let (mut pages, mut since) = (vec![app.manage("GET", "/channels/room:a", "")["id"].take()], "all".to_owned());
        for _ in 0..3 {
            let page = body(&app.request("GET", &format!("{MESSAGES}?since={since}&limit=1000"), API_TOKEN, "", ""));
            since = page["cursor"].as_str().unwrap().to_owned();
            pages.push(page);
        }
        pages
    };
    let before = read(&mut app);
    assert_eq!(before[3]["data"][499]["data"], "2999");
    edit(&mut app, json!({"pattern": "pub-sub", "history": room["history"], "durable": true}));
    app.wait(10 * STEP);
    assert_eq!((app.metric(CONVERTED), app.metric("wrs_history_bytes")), (1, 0));
    assert_eq!(read(&mut app), before);
}

#[test]
fn a_retry_is_not_stored_again() {
    let numbered = format!("~{:022}.5.0", 1);
    let mut app = start(in_memory(), &["WRS_DATA_DIR=data"]);
    let publish = |app: &mut App, key: &str, query: &str| {
        let target = format!("{MESSAGES}?keys=strict{query}");
        body(&call(app, "POST", &target, &format!("Idempotency-Key: {key}\r\n"), key))["data"]["cursor"].take()
    };
    let cursors = ["order-1", &numbered].map(|key| publish(&mut app, key, ""));
    make_durable(&mut app);
    assert_eq!(["order-1", &numbered].map(|key| publish(&mut app, key, "&resent=1000")), cursors);
    assert_eq!(stored(&mut app), ["old", "order-1", &numbered]);
}

#[test]
fn a_key_expires_when_it_would_have_in_memory() {
    let mut app = start(in_memory(), &["WRS_DATA_DIR=data"]);
    let publish = |app: &mut App, text| call(app, "POST", MESSAGES, "Idempotency-Key: daily\r\n", text);
    publish(&mut app, "first");
    app.node.run_for(Duration::from_secs(280));
    make_durable(&mut app);
    publish(&mut app, "repeat");
    app.node.run_for(Duration::from_secs(30));
    publish(&mut app, "second");
    assert_eq!(stored(&mut app), ["old", "first", "second"]);
}

#[test]
fn a_subscriber_stays_connected_and_its_receipt_waits_for_the_disk() {
    let mut app = start(json!({"pattern": "pub-sub", "history": true, "wildcards": true}), &["WRS_DATA_DIR=data"]);
    let mut socket = app.socket("/connect?channels=room:a", API_TOKEN);
    let mut wildcard = app.socket("/connect?channels=room:*", API_TOKEN);
    app.wait(STEP);
    app.frames(&mut socket);
    app.frames(&mut wildcard);
    edit(&mut app, json!({"pattern": "pub-sub", "durable": true, "wildcards": true}));
    let frames = app.call(&mut socket, &json!({"op": "publish", "id": 1, "channel": "room:a", "data": "early"}));
    assert_eq!((frames, app.metric(CONVERTED)), (Vec::new(), 0));
    app.wait(10 * STEP);
    assert!(app.frames(&mut socket).iter().any(|frame| frame["id"] == 1 && frame["cursor"].is_string()));
    call(&mut app, "POST", MESSAGES, "", "new");
    assert_eq!(data(&app.frames(&mut socket).into()), ["new"]);
    let matched = app.frames(&mut wildcard);
    assert_eq!(matched.iter().filter(|frame| frame["data"] == "new").count(), 1, "{matched:?}");
    assert_eq!((app.close_code(&socket), stored(&mut app)), (None, vec![json!("old"), json!("early"), json!("new")]));
}

#[test]
fn the_subscribers_of_a_channel_without_a_history_reconnect() {
    let mut app = start(json!({"pattern": "pub-sub"}), &["WRS_DATA_DIR=data"]);
    let socket = app.socket("/connect?channels=room:a", API_TOKEN);
    app.wait(STEP);
    let id = app.manage("GET", "/channels/room:a", "")["id"].take();
    make_durable(&mut app);
    call(&mut app, "POST", MESSAGES, "", "new");
    assert_eq!((app.close_code(&socket), stored(&mut app)), (Some(1012), vec![json!("new")]));
    assert_eq!(app.manage("GET", "/channels/room:a", "")["id"], id);
}

#[test]
fn a_scoped_token_and_a_feed_continue() {
    let mut app = start(in_memory(), &["WRS_DATA_DIR=data"]);
    app.manage("PUT", "/channels/feed:all", r#"{"pattern":"pub-sub","history":true,"feed":{"channels":["room:*"]}}"#);
    let token =
        body(&app.request("POST", "/channels/room:a/tokens", API_TOKEN, "", r#"{"may":["send"]}"#))["token"].take();
    app.manage("POST", MESSAGES, "not copied yet");
    make_durable(&mut app);
    app.wait(10 * STEP);
    assert_eq!(app.request("POST", MESSAGES, token.as_str().unwrap(), "", "new").status, 200);
    assert_eq!(stored(&mut app), ["old", "not copied yet", "new"]);
    assert_eq!(data(&app.manage("GET", "/channels/feed:all/messages?since=all", "")), ["not copied yet", "new"]);
}

#[test]
fn a_webhook_that_is_behind_gets_each_message_once() {
    let mut app = start(in_memory(), &["WRS_DATA_DIR=data", "WRS_HOOKS=true"]);
    app.manage("POST", "/channels/room:a/hooks", r#"{"url":"https://receiver.example/","verify":false}"#);
    app.wait(STEP);
    for text in ["in flight", "waiting"] {
        app.manage("POST", MESSAGES, text);
    }
    app.wait(STEP);
    make_durable(&mut app);
    call(&mut app, "POST", MESSAGES, "", "new");
    let mut delivered = Vec::new();
    while let Some(request) = app.node.calls.pop_front() {
        let event: Value = serde_json::from_slice(&request.request.bytes[1..].concat()).unwrap();
        delivered.push(event["data"]["data"].clone());
        app.node.respond(&request, status(204));
        app.wait(2 * STEP);
    }
    assert_eq!(delivered, ["in flight", "waiting", "new"]);
}

#[test]
fn a_stream_keeps_its_end() {
    let stream = |is_durable| json!({"pattern": "pub-sub", "history": true, "closable": true, "durable": is_durable});
    for is_closed in [true, false] {
        let mut app = start(stream(false), &["WRS_DATA_DIR=data"]);
        if is_closed {
            app.manage("POST", "/channels/room:a/close", "");
        }
        edit(&mut app, stream(true));
        assert_eq!(call(&mut app, "POST", MESSAGES, "", "new").status, if is_closed { 409 } else { 200 });
        assert_eq!(stored(&mut app), ["old", "new"][..if is_closed { 1 } else { 2 }]);
        assert!(!app.node.log.contains(&"namespace-channels-differ"));
    }
}

#[test]
fn a_waiting_poll_gets_the_next_message() {
    let mut app = start(in_memory(), &["WRS_DATA_DIR=data"]);
    let poll = app.send("GET", &format!("{MESSAGES}?since=now&wait=20s"), API_TOKEN, "", "");
    app.wait(STEP);
    make_durable(&mut app);
    call(&mut app, "POST", MESSAGES, "", "new");
    assert_eq!(data(&body(&app.node.response(poll).unwrap())["data"]), ["new"]);
}

#[test]
fn chosen_settings_stay_and_the_others_become_those_of_a_durable_channel() {
    let chosen = r#"{"clientLimit":3,"history":{"ttl":"1m"}}"#;
    for method in ["PATCH", "PUT"] {
        let mut app = App::start(&json!({"room": in_memory()}), &["WRS_DATA_DIR=data"]);
        app.manage("POST", "/channels/room:b/messages", "old");
        let target = if method == "PUT" { "/channels/room:a" } else { "/channels/room:b" };
        let token = body(&app.request(method, target, API_TOKEN, "", chosen))["token"].take();
        make_durable(&mut app);
        app.wait(10 * STEP);
        let room = body(&app.request("GET", target, token.as_str().unwrap_or(API_TOKEN), "", ""))["data"].take();
        assert_eq!((&room["durable"], &room["clientLimit"], &room["timeout"]), (&json!(true), &json!(3), &json!(-1)));
        assert_eq!([&room["history"]["ttl"], &room["history"]["size"]], [60_000, 1_000_000], "{method}");
    }
}

#[test]
fn a_chosen_limit_stays_even_if_it_equals_the_default_for_memory() {
    let chosen = r#"{"timeout":"10m","history":{"size":100,"ttl":"5m"}}"#;
    for (method, name) in [("PATCH", "room:a"), ("PUT", "room:b")] {
        let (mut app, target) = (start(in_memory(), &["WRS_DATA_DIR=data"]), format!("/channels/{name}"));
        app.manage(method, &target, chosen);
        make_durable(&mut app);
        app.wait(10 * STEP);
        let room = app.manage("GET", &target, "");
        assert_eq!(room["durable"], true);
        assert_eq!([&room["timeout"], &room["history"]["ttl"], &room["history"]["size"]], [600_000, 300_000, 100]);
    }
}

#[test]
fn the_limits_of_the_former_namespace_delete_nothing() {
    let former = json!({"pattern": "pub-sub", "timeout": "6s", "history": {"size": 20, "ttl": "5s"}});
    for (method, name, text) in [
        ("PATCH", "room:a", r#"{"inherit":true}"#),
        ("PATCH", "room:a", r#"{"clientLimit":3}"#),
        ("PUT", "room:b", "{}"),
    ] {
        let (mut app, target) = (start(in_memory(), &["WRS_DATA_DIR=data"]), format!("/channels/{name}"));
        edit(&mut app, former.clone());
        app.manage("PATCH", "/channels/room:a", r#"{"inherit":true}"#);
        app.manage(method, &target, text);
        assert_eq!(app.manage("GET", &target, "")["history"]["size"], 20);
        make_durable(&mut app);
        app.wait(10 * STEP);
        let room = app.manage("GET", &target, "");
        assert_eq!([&room["timeout"], &room["history"]["size"]], [-1, 1_000_000], "{method} {text}");
    }
}

#[test]
fn a_feed_and_a_channel_that_must_stay_in_memory_are_left_alone() {
    let mut app = App::start(&json!({"room": in_memory()}), &["WRS_DATA_DIR=data"]);
    let channels = [("a", r#"{"durable":false}"#), ("feed", r#"{"feed":{"channels":["user:*"]}}"#)];
    for (name, settings) in channels {
        app.manage("PUT", &format!("/channels/room:{name}"), settings);
    }
    make_durable(&mut app);
    for (name, _) in channels {
        assert_eq!(call(&mut app, "PATCH", &format!("/channels/room:{name}"), "", r#"{"inherit":true}"#).status, 409);
    }
    assert_eq!(app.metric(CONVERTED), 0);
}

#[test]
fn a_channel_that_does_not_follow_its_namespace_is_converted_on_request() {
    let mut app = App::start(&json!({"room": in_memory()}), &["WRS_DATA_DIR=data"]);
    app.manage("PUT", "/channels/room:a", r#"{"history":false}"#);
    make_durable(&mut app);
    let invalid = call(&mut app, "PATCH", "/channels/room:a", "", r#"{"inherit":true,"presenceState":true}"#);
    assert_eq!((invalid.status, app.metric(CONVERTED)), (400, 0));
    assert!(app.node.log.contains(&"namespace-channels-differ"));
    assert_eq!(body(&call(&mut app, "PATCH", "/channels/room:a", "", r#"{"inherit":true}"#))["data"]["durable"], true);
}

/// Starts a node whose storage has no room for `room:a`, which has two messages.
fn start_with_full_store() -> App {
    let mut app = start(in_memory(), &["WRS_DATA_DIR=data", "WRS_MAX_STORAGE=1MiB"]);
    app.manage("PUT", "/channels/filler:a", r#"{"pattern":"pub-sub","durable":true}"#);
    app.manage("POST", "/channels/filler:a/messages", &"x".repeat(900_000));
    app.manage("POST", MESSAGES, &"y".repeat(500_000));
    app
}

#[test]
fn a_room_serves_from_memory_until_the_store_has_room_for_it() {
    let mut app = start_with_full_store();
    make_durable(&mut app);
    assert_eq!(call(&mut app, "POST", MESSAGES, "", "new").status, 200);
    assert!(app.node.log.contains(&"conversion-failed") && app.metric(CONVERTED) == 0);
    assert_eq!(app.manage("GET", &format!("{MESSAGES}?since=all&limit=1"), "")[0]["data"], "old");
    let on_request = call(&mut app, "PATCH", "/channels/room:a", "", r#"{"inherit":true}"#);
    assert_eq!(body(&on_request)["code"], "storage-full");
    assert_eq!(body(&call(&mut app, "PUT", "/channels/room:a", "", "{}"))["code"], "storage-full");
    app.node.run_for(Duration::from_secs(70));
    app.manage("POST", MESSAGES, "after another attempt");
    app.manage("DELETE", "/channels/filler:a", "");
    app.node.run_for(Duration::from_secs(70));
    assert_eq!(
        (app.metric(CONVERTED), &app.manage("GET", "/channels/room:a", "")["stored"]["messages"]),
        (1, &json!(4))
    );
    assert!((500_000..510_000).contains(&app.metric("wrs_storage_bytes")), "the earlier attempts are deleted");
}

#[test]
fn the_rooms_that_fit_are_converted_although_the_others_do_not() {
    let room = json!({"pattern": "pub-sub", "history": {"bytes": "8MiB", "ttl": "1d"}});
    let mut app = start(room, &["WRS_DATA_DIR=data", "WRS_MAX_STORAGE=5MiB"]);
    for number in (0..6).flat_map(|number| [number; 8]) {
        app.manage("POST", &format!("/channels/room:{number}/messages"), &"x".repeat(250_000));
    }
    make_durable(&mut app);
    app.node.run_for(Duration::from_secs(70));
    assert_eq!(app.metric(CONVERTED), 3, "two large rooms and the small one");
}

#[test]
fn a_sealed_room_stays_in_memory_if_the_edit_is_undone_while_the_store_is_unavailable() {
    let mut app = start_with_full_store();
    app.node.holds_storage = true;
    make_durable(&mut app);
    let waiting = app.send("POST", MESSAGES, API_TOKEN, "", "new");
    app.wait(10 * STEP);
    assert!(app.node.response(waiting).is_none());
    edit(&mut app, in_memory());
    app.wait(10 * STEP);
    assert_eq!(app.node.response(waiting).map(|response| response.status), Some(200));
    app.node.holds_storage = false;
    app.wait(10 * STEP);
    let room = app.manage("GET", "/channels/room:a", "");
    assert_eq!((room.get("durable"), app.metric(CONVERTED)), (None, 0));
}

#[test]
fn without_a_data_directory_nothing_is_confirmed_or_deleted() {
    let mut app = start(in_memory(), &[]);
    make_durable(&mut app);
    app.wait(5 * STEP);
    let response = app.request("POST", MESSAGES, API_TOKEN, "", "new");
    assert_eq!((response.status, &body(&response)["code"]), (409, &json!("needs-data-dir")));
    edit(&mut app, in_memory());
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
    // Their ids are random, and must not decide how long they wait.
    let publish = |number| app.send("POST", &format!("/channels/room:{number}/messages"), API_TOKEN, "", "new");
    for publish in Vec::from_iter((960..1_000).map(publish)) {
        while app.node.response(publish).is_none() {
            app.node.advance(Duration::from_millis(1));
        }
    }
    let converted = app.metric(CONVERTED);
    assert!((1..ROOMS / 2).contains(&converted), "a request has waited for {converted} conversions");
    app.node.run_for(Duration::from_secs(20));
    assert_eq!(app.metric(CONVERTED), ROOMS);
}
