//! The limits per user and namespace. In each test, a user at a limit does not affect another.

use std::time::Duration;

use serde_json::{Value, json};

use super::app::{API_TOKEN, App, body};

const MESSAGES: &str = "/channels/room:a/messages";

/// Returns the tokens of two users. The namespace `other` has no limits.
fn start(limits: &Value, settings: &[&str]) -> (App, [String; 2]) {
    let namespace = |name: &str, limits: &Value| {
        let allow = json!([{"channels": format!("{name}:*"), "may": ["receive", "send"]}]);
        let mut namespace = json!({"pattern": "pub-sub", "allow": allow});
        namespace.as_object_mut().unwrap().extend(limits.as_object().unwrap().clone());
        namespace
    };
    let durable = json!({"durable": limits.get("durable").is_some()});
    let app = App::start(&json!({"room": namespace("room", limits), "other": namespace("other", &durable)}), settings);
    let users = ["ada", "bob"].map(|user| app.jwt(user, &json!({})));
    (app, users)
}

fn post(app: &mut App, target: &str, token: &str, text: &str) -> u16 {
    app.request("POST", target, token, "", text).status
}

fn times_reached(app: &mut App, limit: &str) -> u64 {
    let metrics = String::from_utf8(app.request("GET", "/metrics", API_TOKEN, "", "").body.to_vec()).unwrap();
    metrics.lines().find_map(|line| line.split_once(&format!("\"{limit}\"}} "))).unwrap().1.parse().unwrap()
}

#[test]
fn a_large_message_is_refused_on_every_transport_and_closes_nothing() {
    let (mut app, [ada, _]) = start(&json!({"maxMessageSize": 10, "closable": true, "history": true}), &[]);
    let large = "x".repeat(11);
    let mut raw = app.socket("/channels/room:a/connect", &ada);
    for text in ["small", &large, "after"] {
        app.node.write_text(raw.conn, text);
    }
    let texts = app.texts(&mut raw);
    assert!(texts.len() == 3 && texts[1].contains("maxMessageSize") && texts[2] == "after", "{texts:?}");
    assert!(texts[1].contains("the limit is 10 bytes"), "{texts:?}");

    let mut multiplexed = app.socket("/connect", &ada);
    app.frames(&mut multiplexed);
    let publish = json!({"op": "publish", "id": 1, "channel": "room:a", "data": large});
    assert_eq!(app.call(&mut multiplexed, &publish)[0]["code"], "too-large");
    app.call(&mut multiplexed, &json!({"op": "subscribe", "id": 2, "channel": "room:a"}));
    assert_eq!(app.call(&mut multiplexed, &publish)[0]["code"], "too-large");

    for target in [MESSAGES, "/channels/room:a/close"] {
        let response = app.request("POST", target, API_TOKEN, "", &large);
        assert_eq!(response.status, 413);
        assert!(String::from_utf8_lossy(&response.body).contains("the limit is 10 bytes"), "{response:?}");
    }
    assert_eq!(post(&mut app, "/channels/other:a/messages", &ada, &large), 200);
    assert_eq!(times_reached(&mut app, "maxMessageSize"), 5);
    assert!(app.texts(&mut raw).is_empty());
}

#[test]
fn a_message_rate_applies_to_a_user_across_connections_and_not_to_the_backend() {
    let (mut app, [ada, bob]) = start(&json!({"maxMessageRate": 10, "history": true}), &[]);
    let accepted = |app: &mut App, token: &str| (0..40).filter(|_| post(app, MESSAGES, token, "m") == 200).count();
    // The requests alternate between the shards, each of which may be ahead of its report by its share.
    assert!((10..=15).contains(&accepted(&mut app, &ada)));
    let refused = app.request("POST", MESSAGES, &ada, "", "m");
    assert_eq!((refused.status, &body(&refused)["code"]), (429, &json!("rate-limit")));
    let mut socket = app.socket("/channels/room:a/connect", &ada);
    app.node.write_text(socket.conn, "m");
    assert_eq!(app.frames(&mut socket)[0]["code"], "rate-limit");

    assert_eq!(post(&mut app, MESSAGES, &bob, "m"), 200);
    assert_eq!(post(&mut app, "/channels/other:a/messages", &ada, "m"), 200);
    assert_eq!(accepted(&mut app, API_TOKEN), 40);
    app.wait(Duration::from_secs(2));
    assert!(accepted(&mut app, &ada) >= 10);
    assert!(times_reached(&mut app, "maxMessageRate") >= 50);
}

#[test]
fn a_user_can_create_only_so_many_channels_and_still_use_those_of_others() {
    let (mut app, [ada, bob]) = start(&json!({"maxChannelsPerUser": 2, "history": true}), &[]);
    let publish =
        |app: &mut App, name: &str, token: &str| post(app, &format!("/channels/room:{name}/messages"), token, "m");
    assert_eq!(["a", "b", "c"].map(|name| publish(&mut app, name, &ada)), [200, 200, 429]);
    assert_eq!([publish(&mut app, "c", &bob), publish(&mut app, "c", &ada)], [200, 200]);
    assert_eq!(["d", "e", "f"].map(|name| publish(&mut app, name, API_TOKEN)), [200; 3]);
    app.manage("DELETE", "/channels/room:a", "");
    assert_eq!(["g", "h"].map(|name| publish(&mut app, name, &ada)), [200, 429]);
    assert_eq!(times_reached(&mut app, "maxChannelsPerUser"), 2);
}

#[test]
fn a_full_namespace_leaves_the_storage_to_the_others() {
    let (mut app, [ada, bob]) = start(&json!({"maxStorage": "100KiB", "durable": true}), &["WRS_DATA_DIR=data"]);
    let large = "x".repeat(60_000);
    assert_eq!(post(&mut app, MESSAGES, &ada, &large), 200);
    let refused = body(&app.request("POST", "/channels/room:b/messages", &ada, "", &large));
    assert!(refused["code"] == "storage-full" && refused.to_string().contains("maxStorage"), "{refused}");
    assert_eq!([(); 3].map(|()| post(&mut app, "/channels/other:a/messages", &bob, &large)), [200; 3]);
    app.manage("DELETE", "/channels/room:a", "");
    assert_eq!(post(&mut app, "/channels/room:b/messages", &ada, &large), 200);
    assert_eq!(times_reached(&mut app, "maxStorage"), 1);
}

#[test]
fn a_stream_in_a_full_namespace_can_end_with_a_message_of_up_to_1_kib() {
    let limits = json!({"maxStorage": "16KiB", "durable": true, "closable": true});
    let (mut app, [ada, _]) = start(&limits, &["WRS_DATA_DIR=data"]);
    for text in ["x".repeat(4_000), "x".to_owned()] {
        assert!((0..100).any(|_| post(&mut app, MESSAGES, &ada, &text) == 503));
    }
    // The second stream has no message yet.
    for channel in ["/channels/room:a", "/channels/room:b"] {
        let (close, last) = (format!("{channel}/close"), "x".repeat(1_024));
        assert_eq!(post(&mut app, &close, &ada, &"x".repeat(1_025)), 503);
        let lines = app.request("POST", &close, &ada, "Content-Type: application/x-ndjson\r\n", "1\n2\n");
        assert_eq!(lines.status, 503, "only one message is exempt");
        assert_eq!(app.request("POST", &close, &ada, "Idempotency-Key: end\r\n", &last).status, 200);
        let page = body(&app.request("GET", &format!("{channel}/messages?since=-1"), &ada, "", ""));
        assert_eq!((&page["data"][0]["data"], &page["closed"]), (&json!(last), &json!(true)));
    }
    assert_eq!(post(&mut app, "/channels/room:c/messages", &ada, "x"), 503);
}

#[test]
fn a_users_connections_and_streams_count_together_on_all_shards() {
    let (mut app, [ada, bob]) = start(&json!({}), &["WRS_MAX_CLIENTS_PER_USER=3"]);
    app.manage("PUT", "/channels/room:a", "");
    let kept = [app.socket("/channels/room:a/connect", &ada), app.socket("/connect", &ada)];
    let stream = app.send("GET", "/channels/room:a/events", &ada, "", "");
    for target in ["/channels/room:a/connect", "/connect"] {
        let extra = app.socket(target, &ada);
        assert_eq!(app.close_code(&extra), Some(1013), "{target}");
        assert!(app.node.text(extra.conn).contains("WRS_MAX_CLIENTS_PER_USER"));
    }
    let extra = app.send("GET", "/channels/room:a/events", &ada, "", "");
    assert!(app.node.has_ended(extra) && !app.node.has_ended(stream));
    let mut late = app.socket("/connect", "");
    app.call(&mut late, &json!({"op": "token", "id": 1, "token": ada}));
    assert_eq!(app.close_code(&late), Some(1013));

    assert_eq!(post(&mut app, MESSAGES, &ada, "requests do not count"), 200);
    let other = app.socket("/connect", &bob);
    app.node.disconnect(stream);
    let replacement = app.socket("/connect", &ada);
    assert!(kept.iter().chain([&other, &replacement]).all(|socket| app.close_code(socket).is_none()));
    assert_eq!(times_reached(&mut app, "WRS_MAX_CLIENTS_PER_USER"), 4);
}
