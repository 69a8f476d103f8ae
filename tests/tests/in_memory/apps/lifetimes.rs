//! What keeps a channel beyond its default timeout: an enabled webhook, a scoped token, changed settings, and the `ttl` of its history.

use std::time::Duration;

use serde_json::{Value, json};

use super::app::{API_TOKEN, App, body};
use super::stores::{Store, on_stores};
use super::webhook_options::status;

const WEBHOOK: &str = r#"{"url":"https://receiver.example/","verify":false}"#;
const SECOND: Duration = Duration::from_secs(1);
const DAY: i64 = 86_400_000;

fn exists(app: &mut App, channel: &str) -> bool {
    app.request("GET", &format!("/channels/{channel}"), API_TOKEN, "", "").status == 200
}

/// Returns whether the response has a warning.
fn add_webhook(app: &mut App, channel: &str, token: &str) -> bool {
    assert_eq!(app.request("POST", &format!("/channels/{channel}/messages"), token, "", "first").status, 200);
    let response = app.request("POST", &format!("/channels/{channel}/hooks?auth={API_TOKEN}"), token, "", WEBHOOK);
    assert_eq!(response.status, 201);
    body(&response).get("warnings").is_some()
}

#[test]
fn a_webhook_keeps_a_room_but_not_its_messages_a_stream_or_a_channel_without_a_name() {
    on_stores(
        &[Store::Memory, Store::Disk],
        &[|| {
            let room = json!({"pattern": "pub-sub", "history": {"ttl": "1s"}, "timeout": "2s"});
            let stream = json!({"pattern": "pub-sub", "history": true, "timeout": "2s", "closable": true});
            let mut app = App::start(&json!({"room": room, "stream": stream}), &["WRS_HOOKS=true"]);
            let unnamed = body(&app.request("POST", "/channels", API_TOKEN, "", &room.to_string()));
            let [id, token] = [&unnamed["data"]["id"], &unnamed["token"]].map(|text| text.as_str().unwrap());
            let channels = [("room:a", API_TOKEN), ("stream:a", API_TOKEN), (id, token)];
            assert_eq!(channels.map(|(channel, token)| add_webhook(&mut app, channel, token)), [false, true, true]);
            app.wait(7 * SECOND);
            assert_eq!(channels.map(|(channel, _)| exists(&mut app, channel)), [true, false, false]);
            assert_eq!(app.manage("GET", "/channels/room:a/messages?since=all&wait=0", ""), json!([]));
            app.manage("POST", "/channels/room:a/messages", "late");
            app.wait(SECOND);
            assert_eq!(app.node.calls.len(), 1);
        }],
    );
}

/// Starts a node with `room:a`, `stream:a` and `jobs:a`, whose timeouts are 2 seconds.
fn start_with_short_timeouts() -> App {
    let room = json!({"pattern": "pub-sub", "history": {"ttl": "1s"}, "timeout": "2s"});
    let stream = json!({"pattern": "pub-sub", "history": true, "timeout": "2s", "closable": true});
    let jobs = json!({"pattern": "push-pull", "timeout": "2s"});
    let mut app = App::start(&json!({"room": room, "stream": stream, "jobs": jobs}), &[]);
    app.manage("PUT", "/channels/jobs:a", "{}");
    for channel in ["room:a", "stream:a"] {
        app.manage("POST", &format!("/channels/{channel}/messages"), "first");
    }
    app
}

#[test]
fn a_scoped_token_keeps_a_named_channel_for_its_ttl_but_not_its_messages_or_a_stream() {
    on_stores(
        &[Store::Memory, Store::Disk],
        &[|| {
            let (mut app, channels) = (start_with_short_timeouts(), ["room:a", "jobs:a", "stream:a"]);
            for channel in channels {
                app.manage("POST", &format!("/channels/{channel}/tokens"), r#"{"may":["receive"],"ttl":"9s"}"#);
            }
            app.wait(10 * SECOND + SECOND / 2);
            assert_eq!(channels.map(|channel| exists(&mut app, channel)), [true, true, false]);
            assert_eq!(app.manage("GET", "/channels/room:a", "")["stored"]["messages"], 0);
            app.wait(SECOND);
            assert_eq!(channels.map(|channel| exists(&mut app, channel)), [false; 3]);
        }],
    );
}

#[test]
fn a_token_without_a_ttl_or_a_revoked_one_keeps_nothing() {
    let mut app = start_with_short_timeouts();
    app.manage("POST", "/channels/jobs:a/tokens", r#"{"may":["receive"]}"#);
    let id = app.manage("POST", "/channels/room:a/tokens", r#"{"may":["receive"],"ttl":"1h"}"#)["id"].take();
    app.wait(5 * SECOND);
    app.manage("DELETE", &format!("/channels/room:a/tokens/{}", id.as_str().unwrap()), "");
    app.wait(SECOND + SECOND / 2);
    assert_eq!(["jobs:a", "room:a"].map(|channel| exists(&mut app, channel)), [false, true]);
    app.wait(SECOND);
    assert!(!exists(&mut app, "room:a"));
}

#[test]
fn settings_that_differ_from_the_namespace_keep_a_named_channel_without_its_own_timeout() {
    let (change, timeout, inherit) = (r#"{"clientLimit":3}"#, r#"{"timeout":"3s"}"#, r#"{"inherit":true}"#);
    for (channel, patches, stays) in [
        ("room:a", &[change][..], true),
        ("jobs:a", &[change], true),
        ("room:a", &[change, "{}"], true),
        ("room:a", &[timeout, inherit, change], true),
        ("room:a", &[timeout, change], false),
        ("jobs:a", &[timeout, change], false),
        ("room:put", &[change], false),
        ("jobs:put", &[change], false),
        ("room:a", &[r#"{"clientLimit":-1,"history":{"ttl":"1s"}}"#], false),
        ("room:a", &[change, r#"{"clientLimit":-1}"#], false),
        ("stream:a", &[change], false),
        ("room:a", &[change, r#"{"closable":true}"#], false),
        ("room:a", &["{}"], false),
        ("room:a", &[timeout], false),
        ("room:a", &[r#"{"clientLimit":3,"timeout":"3s"}"#], false),
        ("room:a", &[change, timeout], false),
        ("room:a", &[change, inherit], false),
        ("room:a", &[r#"{"clientLimit":3,"inherit":true}"#], false),
    ] {
        let mut app = start_with_short_timeouts();
        let path = format!("/channels/{channel}");
        if channel.ends_with("put") {
            app.manage("PUT", &path, timeout);
        }
        for patch in patches {
            app.manage("PATCH", &path, patch);
        }
        assert_eq!(app.manage("GET", &path, "")["countdown"] == -1, stays, "{channel} after {patches:?}");
        app.wait(7 * SECOND);
        assert_eq!(exists(&mut app, channel), stays, "{channel} after {patches:?}");
    }
}

#[test]
fn a_ttl_beyond_an_explicit_timeout_gets_a_warning() {
    let mut app = start_with_short_timeouts();
    app.manage("PUT", "/channels/room:put", r#"{"timeout":"3s"}"#);
    for (patch, warns) in [
        (r#"{"history":{"ttl":"2s"}}"#, false),
        (r#"{"history":{"ttl":"30d"}}"#, true),
        (r#"{"history":{"ttl":"31d"},"timeout":"31d"}"#, false),
    ] {
        let response = body(&app.request("PATCH", "/channels/room:put", API_TOKEN, "", patch));
        assert_eq!(response["warnings"].to_string().contains("is shorter than"), warns, "{response}");
    }
}

#[test]
fn a_kept_room_leaves_its_users_quota_once_it_has_been_idle_for_its_timeout() {
    on_stores(
        &[Store::Memory, Store::Disk],
        &[|| {
            for (method, rest, text) in [
                ("PATCH", "", r#"{"clientLimit":3}"#),
                ("POST", "/tokens", r#"{"may":["receive"],"ttl":"1h"}"#),
                ("POST", "/hooks", WEBHOOK),
            ] {
                let allow = json!([{"channels": "room:*", "may": "send"}]);
                let room = json!({"pattern": "pub-sub", "history": true, "timeout": "2s", "maxChannelsPerUser": 1, "allow": allow});
                let mut app = App::start(&json!({ "room": room }), &["WRS_HOOKS=true"]);
                let ada = app.jwt("ada", &json!({}));
                let publish = |app: &mut App, name: &str| {
                    app.request("POST", &format!("/channels/room:{name}/messages"), &ada, "", "m").status
                };
                assert_eq!(publish(&mut app, "a"), 200);
                app.manage(method, &format!("/channels/room:a{rest}"), text);
                for _ in 0..4 {
                    app.wait(SECOND);
                    assert_eq!(["b", "a"].map(|name| publish(&mut app, name)), [429, 200], "{text}");
                }
                app.wait(3 * SECOND);
                assert_eq!(app.manage("GET", "/channels/room:a", "")["countdown"], -1, "{text}");
                assert_eq!(["b", "c"].map(|name| publish(&mut app, name)), [200, 429], "{text}");
                // Neither a change nor the deletion counts the room a second time.
                app.manage("PATCH", "/channels/room:a", r#"{"clientLimit":4}"#);
                app.manage("DELETE", "/channels/room:a", "");
                assert_eq!(publish(&mut app, "c"), 429, "{text}");
            }
        }],
    );
}

#[test]
#[ignore = "long: scripts/test-long"]
fn the_countdown_starts_when_the_webhook_is_disabled() {
    let room = json!({"pattern": "pub-sub", "history": {"ttl": "7d"}, "timeout": "1h"});
    let mut app = App::start(&json!({ "room": room }), &["WRS_HOOKS=true"]);
    add_webhook(&mut app, "room:a", API_TOKEN);
    app.manage("POST", "/channels/room:a/messages", "fails");
    for _ in 0..2 * 24 * 60 {
        for call in std::mem::take(&mut app.node.calls) {
            app.node.respond(&call, status(500));
        }
        if app.node.log.contains(&"webhook-disabled") {
            break;
        }
        app.node.advance(60 * SECOND);
    }
    let exists_after = |minutes| {
        for _ in 0..minutes {
            app.node.advance(60 * SECOND);
        }
        exists(&mut app, "room:a")
    };
    assert_eq!([58, 5].map(exists_after), [true, false]);
}

#[test]
fn an_error_at_a_limit_names_the_webhooks() {
    for (limit, setting) in [(1, "WRS_MAX_CHANNELS=9"), (9, "WRS_MAX_CHANNELS=1")] {
        let room = json!({"pattern": "pub-sub", "history": true, "maxChannels": limit});
        let mut app = App::start(&json!({ "room": room }), &["WRS_HOOKS=true", setting]);
        add_webhook(&mut app, "room:a", API_TOKEN);
        let refusal = body(&app.request("POST", "/channels/room:b/messages", API_TOKEN, "", "b"));
        assert!(refusal["code"] == "too-many-channels" && refusal.to_string().contains("Webhooks keep"), "{refusal}");
    }
}

#[test]
fn a_ttl_raises_only_a_timeout_that_nobody_has_set() {
    let namespaces = json!({
        "room": {"pattern": "pub-sub", "history": true},
        "set": {"pattern": "pub-sub", "history": true, "timeout": "10m"},
    });
    let mut app = App::start(&namespaces, &[]);
    let ttl = |ttl: Value| json!({"pattern": "pub-sub", "history": {"ttl": ttl}});
    for (ttl, timeout) in [(ttl(json!("1h")), DAY), (ttl(json!("7d")), 7 * DAY), (ttl(json!(-1)), -1)] {
        assert_eq!(app.manage("POST", "/channels", &ttl.to_string())["timeout"], timeout);
    }
    let unnamed = app.manage("POST", "/channels", &ttl(json!("1h")).to_string())["id"].take();
    for channel in ["room:a", "room:b", "room:c", "set:a"] {
        app.manage("POST", &format!("/channels/{channel}/messages"), "kept");
    }
    for (channel, patch, timeout) in [
        (unnamed.as_str().unwrap(), ttl(json!("7d")), 7 * DAY),
        ("room:a", json!({"history": {"size": 3}}), 600_000),
        ("room:a", ttl(json!("1d")), DAY),
        ("room:a", ttl(json!("7d")), 7 * DAY),
        ("room:a", ttl(json!(-1)), -1),
        ("room:b", json!({"inherit": true, "history": {"ttl": "7d"}}), 7 * DAY),
        ("room:c", json!({"timeout": "1h", "history": {"ttl": "1d"}}), 3_600_000),
        ("room:c", ttl(json!("7d")), 3_600_000),
        ("set:a", ttl(json!("7d")), 600_000),
    ] {
        let updated = app.manage("PATCH", &format!("/channels/{channel}"), &patch.to_string());
        assert_eq!(updated["timeout"], timeout, "{channel} {patch}");
    }
}
