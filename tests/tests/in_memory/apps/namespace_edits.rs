//! Channels whose namespace was edited after their creation: how they are reported, updated and recreated.

use std::time::Duration;

use serde_json::{Value, json};
use wrs_core::access::Reload;
use wrs_core::config::Config;

use super::app::{API_TOKEN, App, Socket, body};

const INHERIT: &str = r#"{"inherit":true}"#;
const RECREATE: &str = r#"{"inherit":true,"recreate":true}"#;
const STEP: Duration = Duration::from_millis(100);

fn namespaces(mut room: Value) -> Value {
    room["allow"] = json!([{"channels": "room:*", "may": ["receive", "send"]}]);
    json!({ "room": room })
}

/// A namespace with a history, and these fields.
fn room(fields: Value) -> Value {
    let mut room = json!({"pattern": "pub-sub", "history": true});
    room.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    room
}

/// Starts a node on which first use has created `room:a`.
fn start(room: Value, settings: &[&str]) -> App {
    let mut app = App::start(&namespaces(room), &[settings, &["WRS_PING_INTERVAL=1h"]].concat());
    app.manage("POST", "/channels/room:a/messages", "first");
    app
}

/// Reloads the namespace, and returns the warnings that this causes.
fn edit(app: &mut App, room: Value) -> Vec<String> {
    app.node.lines.clear();
    let reload = Reload::namespaces(Ok(namespaces(room).to_string().as_bytes()), &Config::default());
    assert!(reload.is_ok());
    app.node.reload(&reload);
    app.wait(5 * STEP);
    app.node.lines.iter().filter(|line| line.contains("namespace-channels-differ")).cloned().collect()
}

fn differing(app: &mut App) -> Value {
    app.manage("GET", "/namespaces?differing=true", "")[0]["differing"].take()
}

fn none() -> Value {
    json!({"channels": 0, "recreate": 0, "settings": []})
}

fn refusal(app: &mut App, channel: &str, patch: &str) -> (u16, Value) {
    let response = app.request("PATCH", &format!("/channels/{channel}"), API_TOKEN, "", patch);
    (response.status, body(&response)["code"].take())
}

#[test]
fn every_difference_is_reported_and_can_be_applied() {
    let queue = |fields: Value| json!({"pattern": "work-queue", "queue": fields});
    let all_features = json!({"presence": true, "presenceState": true, "closable": true});
    for (before, after, setting, needs_recreation) in [
        (room(json!({})), room(json!({"timeout": "1h"})), "timeout", false),
        (room(json!({})), room(json!({"history": {"size": 3}})), "history", false),
        (room(json!({})), room(json!({"clientLimit": 3, "slow": "skip"})), "slow", false),
        (room(json!({})), room(all_features.clone()), "presenceState", false),
        (room(all_features), room(json!({})), "closable", false),
        (queue(json!({})), queue(json!({"attempts": 1})), "queue", false),
        (room(json!({"durable": true})), room(json!({})), "durable", true),
        (room(json!({})), json!({"pattern": "pub-sub"}), "history", true),
        (room(json!({"closable": true})), queue(json!({})), "pattern", true),
        (queue(json!({})), room(json!({})), "pattern", true),
        (queue(json!({"groupLimit": 2})), queue(json!({})), "groupLimit", true),
    ] {
        let mut app = start(before.clone(), &["WRS_DATA_DIR=data"]);
        assert_eq!((edit(&mut app, before), differing(&mut app)), (Vec::new(), none()));
        let (warnings, found) = (edit(&mut app, after.clone()), differing(&mut app));
        assert_eq!([&found["channels"], &found["recreate"]], [1, u64::from(needs_recreation)], "{after}");
        assert!(found["settings"].as_array().unwrap().contains(&json!(setting)), "{after}: {found}");
        let [warning] = &warnings[..] else { panic!("{after}: {warnings:?}") };
        assert!(
            ["channels=1", setting, "wrs update --namespace room"].iter().all(|part| warning.contains(part)),
            "{warning}"
        );
        assert_eq!(warning.contains("--recreate"), needs_recreation, "{warning}");

        let id = app.manage("GET", "/channels/room:a", "")["id"].take();
        if needs_recreation {
            assert_eq!(refusal(&mut app, "room:a", INHERIT), (409, json!("settings-differ")), "{after}");
        }
        let updated = app.manage("PATCH", "/channels/room:a", RECREATE);
        assert_eq!(updated["id"] != id, needs_recreation, "{after}");
        assert_eq!(app.manage("GET", "/channels/room:a", "")["stored"]["messages"] == 1, !needs_recreation, "{after}");
        assert_eq!(differing(&mut app), none(), "{after}");
    }
}

#[test]
#[ignore = "long: scripts/test-long"]
fn channels_are_counted_across_steps_and_namespaces() {
    let both = |fields: Value| json!({"a": room(fields.clone()), "b": room(json!({})), "room": room(fields)});
    let mut app = App::start(&both(json!({})), &[]);
    for (namespace, count) in [("a", 3), ("b", 5), ("room", 2_100)] {
        for names in Vec::from_iter((0..count).map(|number| format!("{namespace}:{number}"))).chunks(500) {
            let batch = json!({"messages": [{"channels": names, "data": "x"}]}).to_string();
            assert_eq!(body(&app.request("POST", "/messages", API_TOKEN, "", &batch))["failed"], 0);
        }
    }
    app.node.reload(&Reload::namespaces(Ok(both(json!({"timeout": -1})).to_string().as_bytes()), &Config::default()));
    assert!(!app.node.log.contains(&"namespace-channels-differ"), "one step does not examine all channels");
    app.wait(5 * STEP);
    let logged: Vec<_> = app.node.lines.iter().filter(|line| line.contains("namespace-channels-differ")).collect();
    assert!(
        matches!(logged[..], [a, room] if a.contains("channels=3 ") && room.contains("channels=2100 ")),
        "{logged:?}"
    );
    let listed = app.manage("GET", "/namespaces?differing=true", "");
    assert_eq!([0, 1, 2].map(|row| listed[row]["differing"]["channels"].clone()), [3, 0, 2_100]);
    assert_eq!(app.manage("GET", "/namespaces", "")[0].get("differing"), None);
}

#[test]
fn a_channel_from_put_keeps_its_token_and_its_own_features() {
    let mut app = App::start(&namespaces(json!({"timeout": -1})), &["WRS_DATA_DIR=data"]);
    let own = r#"{"pattern":"pub-sub","history":true,"presence":true,"durable":false}"#;
    let token = body(&app.request("PUT", "/channels/room:a", API_TOKEN, "", own))["token"].take();
    assert_eq!(differing(&mut app), none());
    assert_eq!(edit(&mut app, json!({"timeout": -1, "durable": true})).len(), 1);
    let new = app.manage("PATCH", "/channels/room:a", RECREATE);
    assert_eq!([&new["durable"], &new["presence"]], [true, true]);
    assert_eq!(app.request("POST", "/channels/room:a/messages", token.as_str().unwrap(), "", "x").status, 200);
    assert_eq!(differing(&mut app), none());
}

#[test]
fn nothing_is_deleted_if_the_new_channel_would_be_refused() {
    let mut app = start(room(json!({})), &[]);
    let feed = r#"{"feed":{"channels":["user:*"]}}"#;
    app.manage("PUT", "/channels/room:feed", feed);
    edit(&mut app, json!({"pattern": "work-queue"}));
    assert_eq!(differing(&mut app)["channels"], 1, "a feed has its own settings");
    assert_eq!(refusal(&mut app, "room:a", RECREATE), (409, json!("needs-data-dir")));
    assert_eq!(refusal(&mut app, "room:feed", RECREATE), (409, json!("settings-differ")));
    assert_eq!(refusal(&mut app, "room:a", r#"{"durable":true,"recreate":true}"#).0, 400);
    assert_eq!(app.manage("GET", "/channels/room:a/messages?since=all", "")[0]["data"], "first");
}

#[test]
fn closable_changes_without_touching_connections() {
    let mut app = start(room(json!({})), &[]);
    let socket = app.socket("/channels/room:a/connect", API_TOKEN);
    let mut close_after = |patch: &str| {
        app.manage("PATCH", "/channels/room:a", patch);
        assert_eq!(app.close_code(&socket), None);
        app.request("POST", "/channels/room:a/close", API_TOKEN, "", "").status
    };
    assert_eq!([r#"{"closable":false}"#, r#"{"closable":true}"#].map(&mut close_after), [409, 200]);
    assert_eq!(app.manage("PATCH", "/channels/room:a", r#"{"closable":false}"#)["closed"], true);
    assert_eq!(app.request("POST", "/channels/room:a/messages", API_TOKEN, "", "more").status, 409);
}

/// Subscribes to `room:a`, and returns the frames after `hello`.
fn watch(app: &mut App, user: &str) -> (Socket, Vec<Value>) {
    let mut socket = app.socket("/connect?channels=room:a&since=all", &app.jwt(user, &json!({})));
    app.wait(STEP);
    let frames = app.frames(&mut socket).split_off(1);
    (socket, frames)
}

#[test]
fn subscribers_reconnect_to_new_presence_settings_and_miss_nothing() {
    let mut app = start(room(json!({})), &[]);
    let mut sockets = ["ada", "bob", "eve"].map(|user| watch(&mut app, user).0).into_iter().collect::<Vec<_>>();
    for (patch, has_presence, has_state) in [
        (r#"{"presence":true}"#, true, false),
        (r#"{"presenceState":true}"#, true, true),
        (r#"{"presence":false}"#, false, false),
    ] {
        app.manage("PATCH", "/channels/room:a", patch);
        app.wait(STEP);
        assert!(sockets.iter().all(|socket| app.close_code(socket) == Some(1012)), "{patch}");
        let ((mut ada, _), (bob, frames)) = (watch(&mut app, "ada"), watch(&mut app, "bob"));
        assert!(frames.iter().any(|frame| frame["data"] == "first"), "{frames:?}");
        assert_eq!(frames[0].get("member").is_some(), has_state, "{frames:?}");
        let users = frames.iter().find(|frame| frame["event"] == "presence").map(|frame| frame["users"].clone());
        assert_eq!(users, has_presence.then(|| json!([{"user": "ada", "info": null}, {"user": "bob", "info": null}])));
        let replies = app.call(&mut ada, &json!({"op": "state", "channel": "room:a", "state": 1, "id": 1}));
        assert_eq!(replies.iter().any(|frame| frame["event"] == "ok"), has_state, "{replies:?}");
        sockets = vec![ada, bob];
    }
    let unnamed = app.manage("POST", "/channels", r#"{"pattern":"pub-sub"}"#)["id"].take();
    assert_eq!(refusal(&mut app, unnamed.as_str().unwrap(), r#"{"presence":true}"#).0, 400);
}
