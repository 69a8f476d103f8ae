//! Channels that first use has created, and that are empty and unused, make room for others.

use std::time::Duration;

use serde_json::{Value, json};

use super::app::{API_TOKEN, App, body};
use super::stores::{Store, on_stores};

const SECOND: Duration = Duration::from_secs(1);

fn start(mut room: Value, settings: &[&str]) -> App {
    room["pattern"] = json!("pub-sub");
    room["allow"] = json!([{"channels": "room:{sub}:*", "may": "receive"}]);
    let namespaces = json!({"room": room, "other": {"pattern": "pub-sub", "history": true}});
    App::start(&namespaces, &[&["WRS_PING_INTERVAL=0"], settings].concat())
}

/// Reads a channel as the user in its name.
fn read(app: &mut App, name: &str) -> u16 {
    let token = app.jwt(name.split(':').nth(1).unwrap(), &json!({}));
    app.request("GET", &format!("/channels/{name}/messages?wait=0"), &token, "", "").status
}

fn names(app: &mut App) -> Vec<String> {
    let channels = app.manage("GET", "/channels", "");
    let mut names: Vec<_> =
        channels.as_array().unwrap().iter().filter_map(|channel| channel["name"].as_str().map(str::to_owned)).collect();
    names.sort();
    names
}

#[test]
fn only_an_empty_and_unused_channel_is_evicted() {
    let mut app = start(json!({"history": true, "maxChannels": 6}), &[]);
    app.manage("PUT", "/channels/room:a:explicit", "{}");
    app.manage("POST", "/channels/room:a:written/messages", "kept");
    // One on each shard.
    let sockets = [1, 2].map(|number| app.socket(&format!("/channels/room:a:joined{number}/connect"), API_TOKEN));
    assert_eq!(read(&mut app, "room:a:token"), 200);
    app.manage("POST", "/channels/room:a:token/tokens", r#"{"may":["send"]}"#);
    app.manage("GET", "/channels/other:1/messages?wait=0", "");
    app.wait(2 * SECOND);
    assert_eq!(read(&mut app, "room:eve:1"), 200);
    let before = names(&mut app);

    let refused = app.request("GET", "/channels/room:ada:1/messages", API_TOKEN, "", "");
    assert_eq!((refused.status, body(&refused)["code"].take()), (503, json!("too-many-channels")));
    assert_eq!(names(&mut app), before, "a channel that was just used stays");

    app.wait(2 * SECOND);
    assert_eq!(read(&mut app, "room:ada:1"), 200);
    assert_eq!(names(&mut app), before.iter().map(|name| name.replace("eve", "ada")).collect::<Vec<_>>());
    assert!(sockets.iter().all(|socket| app.close_code(socket).is_none()));
}

#[test]
fn concurrent_creations_evict_as_many_of_the_least_recently_used_as_they_need() {
    let mut app = start(json!({"history": true, "maxChannels": 10}), &[]);
    for number in (0..9).rev() {
        assert_eq!(read(&mut app, &format!("room:eve:{number}")), 200);
        app.wait(SECOND);
    }
    app.node.holds_messages = true;
    let get = |number| app.send("GET", &format!("/channels/room:ada:{number}/messages?wait=0"), API_TOKEN, "", "");
    let conns: Vec<_> = (0..8).map(get).collect();
    app.node.holds_messages = false;
    app.wait(SECOND / 2);
    assert!(conns.iter().all(|conn| app.node.response(*conn).is_some_and(|response| response.status == 200)));
    assert_eq!(names(&mut app)[8..], ["room:eve:0", "room:eve:1"]);
}

#[test]
fn one_namespace_cannot_take_up_the_channels_of_the_cluster() {
    let mut app = start(json!({"history": true}), &["WRS_MAX_CHANNELS=3"]);
    assert_eq!(["room:eve:1", "room:eve:2", "room:eve:3"].map(|name| read(&mut app, name)), [200; 3]);
    app.wait(2 * SECOND);
    app.manage("POST", "/channels/other:1/messages", "first use");
    app.manage("PUT", "/channels/other:2", "{}");
    app.manage("POST", "/channels", r#"{"pattern":"echo"}"#);
    assert_eq!(names(&mut app), ["other:1", "other:2"]);
}

#[test]
fn a_search_passes_many_channels_with_messages() {
    let mut app = start(json!({"history": true, "maxChannels": 401}), &[]);
    let channels: Vec<_> = (0..400).map(|number| format!("room:a:{number}")).collect();
    app.manage("POST", "/messages", &json!({"messages": [{"channels": channels, "data": "kept"}]}).to_string());
    assert_eq!(read(&mut app, "room:eve:1"), 200);
    app.wait(2 * SECOND);
    app.manage("POST", "/channels/room:a:last/messages", "kept");
    app.wait(2 * SECOND);
    assert_eq!(read(&mut app, "room:eve:1"), 503);
}

#[test]
fn durable_channels_are_evicted_in_the_same_way() {
    on_stores(&[Store::Disk], &[only_an_empty_and_unused_channel_is_evicted]);
}

#[test]
fn a_durable_channel_that_was_only_read_expires() {
    let namespaces = json!({"room": {"pattern": "pub-sub", "durable": true}, "jobs": {"pattern": "work-queue"}});
    let mut app = App::start(&namespaces, &["WRS_PING_INTERVAL=0", "WRS_DATA_DIR=data"]);
    let minutes = |app: &mut App, count| {
        for _ in 0..count {
            app.node.advance(59 * SECOND);
            app.wait(SECOND);
        }
    };
    app.manage("PUT", "/channels/room:explicit", "{}");
    for name in ["read", "polled", "written"] {
        app.manage("GET", &format!("/channels/room:{name}/messages?wait=0"), "");
    }
    let socket = app.socket("/channels/room:joined/connect", API_TOKEN);
    app.manage("POST", "/channels/jobs:idle/leases?wait=0", "");
    app.manage("POST", "/channels/jobs:task/messages", "kept");
    app.manage("POST", "/channels/room:written/messages", "kept");
    minutes(&mut app, 9);
    assert_eq!(names(&mut app).len(), 7);
    app.manage("GET", "/channels/room:polled/messages?wait=0", "");
    minutes(&mut app, 3);
    assert_eq!(names(&mut app), ["jobs:task", "room:explicit", "room:joined", "room:polled", "room:written"]);
    app.node.disconnect(socket.conn);

    // A store that does not respond is not empty.
    app.node.holds_storage = true;
    minutes(&mut app, 12);
    assert_eq!(app.node.log.iter().filter(|event| **event == "channel-deleted").count(), 2);
    app.node.holds_storage = false;
    minutes(&mut app, 3);
    assert_eq!(names(&mut app), ["jobs:task", "room:explicit", "room:written"]);
}
