//! Presence on one node: who counts, the list, the events and the limits.

use std::time::Duration;

use serde_json::{Value, json};

use super::app::{API_TOKEN, App, Socket, body};
use super::stores::{Store, current_store, on_stores};

const SECOND: Duration = Duration::from_secs(1);

fn start(settings: &[&str]) -> App {
    let allow = json!([{"channels": "room:*", "may": ["receive", "send"]}, {"channels": "room:1", "may": ["receive"], "anonymous": true}]);
    let namespaces = json!({
        "room": {"pattern": "pub-sub", "presence": true, "allow": allow},
        "jobs": {"pattern": "push-pull", "presence": true, "allow": [{"channels": "jobs:*", "may": ["receive"]}]},
        "plain": {"pattern": "pub-sub", "allow": [{"channels": "plain:*", "may": ["receive"]}]},
    });
    App::start(&namespaces, settings)
}

/// Opens the WebSocket of `room:1`.
fn join(app: &mut App, user: &str, claims: &Value) -> Socket {
    let socket = app.socket("/channels/room:1/connect", &app.jwt(user, claims));
    assert_eq!(app.node.response(socket.conn).map(|response| response.status), Some(101));
    socket
}

fn with_info(app: &App, name: &str, age: u64) -> Value {
    json!({"iat": app.node.seconds() - age, "wrs": {"info": {"name": name}}})
}

fn listed(app: &mut App) -> Value {
    app.manage("GET", "/channels/room:1/presence", "")
}

fn entry(user: &str, connections: u64) -> Value {
    json!({"user": user, "info": null, "connections": connections})
}

#[test]
fn every_connection_with_a_jwt_counts_until_it_closes() {
    let mut app = start(&[]);
    let socket = join(&mut app, "ada", &json!({}));
    let events = app.send("GET", "/channels/room:1/events", &app.jwt("ada", &json!({})), "", "");
    app.send("GET", "/channels/room:1/stream", &app.jwt("bob", &json!({})), "", "");
    assert_eq!(listed(&mut app), json!([entry("ada", 2), entry("bob", 1)]));
    app.node.disconnect(socket.conn);
    assert_eq!(listed(&mut app), json!([entry("ada", 1), entry("bob", 1)]));
    app.node.disconnect(events);
    assert_eq!(listed(&mut app), json!([entry("bob", 1)]));
}

#[test]
fn publishers_polls_and_clients_without_a_jwt_do_not_count() {
    let mut app = start(&[]);
    app.manage("GET", "/channels/room:2/presence", "");
    let sender = app.socket("/channels/room:2/connect", &app.jwt("ada", &json!({"wrs": {"send": ["room:2"]}})));
    let others = [app.socket("/channels/room:1/connect", ""), app.socket("/channels/room:1/connect", API_TOKEN)];
    for socket in others.iter().chain([&sender]) {
        assert_eq!(app.node.response(socket.conn).unwrap().status, 101);
    }
    let poll = app.send("GET", "/channels/jobs:1/messages?wait=30s", &app.jwt("bob", &json!({})), "", "");
    assert_eq!(app.manage("GET", "/channels/jobs:1", "")["clients"], 1, "{}", app.node.text(poll));
    for channel in ["room:1", "room:2", "jobs:1"] {
        assert_eq!(app.manage("GET", &format!("/channels/{channel}/presence"), ""), json!([]), "{channel}");
    }
}

#[test]
fn the_list_is_read_in_pages() {
    let mut app = start(&[]);
    // One user has more connections on each shard than a shard sends at once.
    let users = ["a", "b \"quoted\"", "c", "d", "é"];
    for user in users.into_iter().chain(std::iter::repeat_n("c", 150)) {
        join(&mut app, user, &json!({}));
    }
    let mut page = |query: &str| {
        let mut page = body(&app.request("GET", &format!("/channels/room:1/presence?{query}"), "", "", ""));
        (page["data"].take(), page["next"].take())
    };
    assert_eq!(page("limit=2"), (json!([entry("a", 1), entry(users[1], 1)]), json!(users[1])));
    assert_eq!(page("limit=2&after=b%20%22quoted%22"), (json!([entry("c", 151), entry("d", 1)]), json!("d")));
    assert_eq!(page("limit=1&after=d"), (json!([entry("é", 1)]), Value::Null));
    assert_eq!(page("limit=99999&after=%C3%A9"), (json!([]), Value::Null));
}

#[test]
fn the_route_checks_rights_the_setting_and_its_parameters() {
    let mut app = start(&[]);
    let (reader, sender) = (app.jwt("ada", &json!({})), app.jwt("bob", &json!({"wrs": {"send": ["room:*"]}})));
    app.manage("PUT", "/channels/plain:1", "");
    for (target, token, status, code) in [
        ("room:2/presence", reader.as_str(), 200, None),
        ("room:2/presence", "", 401, Some("token-missing")),
        ("room:2/presence", &sender, 403, Some("may-not-receive")),
        ("plain:1/presence", &reader, 409, Some("needs-presence")),
        ("other:1/presence", API_TOKEN, 404, Some("no-channel")),
        ("room:2/presence?limit=0", &reader, 400, None),
        ("room:2/presence?limit=many", &reader, 400, None),
    ] {
        let response = app.request("GET", &format!("/channels/{target}"), token, "", "");
        assert_eq!(response.status, status, "{target}: {}", body(&response));
        assert!(code.is_none_or(|code| body(&response)["code"] == code), "{target}: {}", body(&response));
    }
}

#[test]
fn a_silent_shard_makes_the_route_time_out() {
    let mut app = start(&[]);
    let _on_each_shard = [join(&mut app, "ada", &json!({})), join(&mut app, "ada", &json!({}))];
    app.node.holds_messages = true;
    assert_eq!(app.request("GET", "/channels/room:1/presence", "", "", "").status, 503);
    app.node.holds_messages = false;
    assert_eq!(listed(&mut app), json!([entry("ada", 2)]));
}

#[test]
fn members_count_towards_client_memory_until_they_leave() {
    let mut app = start(&["WRS_MAX_MESSAGE_SIZE=1024", "WRS_CLIENT_MEMORY=1MiB"]);
    let claims = json!({"wrs": {"info": {"name": "x".repeat(490)}}});
    let token = app.jwt("ada", &claims);
    let mut sockets = Vec::new();
    let refusal = loop {
        let socket = app.socket("/channels/room:1/connect", &token);
        match app.node.response(socket.conn).unwrap() {
            response if response.status == 101 && sockets.len() < 1_000 => sockets.push(socket),
            response => break response,
        }
    };
    assert_eq!(refusal.status, 503);
    assert!(body(&refusal).to_string().contains("WRS_CLIENT_MEMORY"));
    // The link to Redis has two more copies of each of the node's own members.
    let expected = if current_store() == Store::Redis { 150..200 } else { 400..500 };
    assert!(expected.contains(&sockets.len()), "{}", sockets.len());
    app.node.disconnect(sockets[0].conn);
    join(&mut app, "ada", &claims);
}

/// Subscribes to `room:1` over `/connect`. Returns the frames after `hello` and `open`.
fn watch(app: &mut App, token: &str) -> (Socket, Vec<Value>) {
    let mut socket = app.socket("/connect?channels=room:1", token);
    app.wait(SECOND / 10);
    let mut frames = app.frames(&mut socket);
    assert_eq!([&frames[0]["event"], &frames[1]["event"]], ["hello", "open"]);
    (socket, frames.split_off(2))
}

fn joined(user: &str, name: Option<&str>) -> Value {
    json!({"event": "join", "channel": "room:1", "user": user, "info": name.map(|name| json!({"name": name}))})
}

fn left(user: &str) -> Value {
    json!({"event": "leave", "channel": "room:1", "user": user})
}

#[test]
fn a_user_joins_with_the_first_connection_and_leaves_three_seconds_after_the_last() {
    let mut app = start(&[]);
    join(&mut app, "bob", &json!({}));
    let token = app.jwt("ada", &json!({}));
    let (mut ada, list) = watch(&mut app, &token);
    let users = json!([{"user": "ada", "info": null}, {"user": "bob", "info": null}]);
    assert_eq!(list, [json!({"event": "presence", "channel": "room:1", "users": users, "more": false})]);

    let tabs = [join(&mut app, "cy", &json!({})), join(&mut app, "cy", &json!({}))];
    assert_eq!(app.frames(&mut ada), [joined("cy", None)]);
    app.node.disconnect(tabs[0].conn);
    app.wait(4 * SECOND);
    app.node.disconnect(tabs[1].conn);
    app.wait(Duration::from_millis(2_900));
    assert_eq!(app.frames(&mut ada), [Value::Null; 0]);
    app.wait(SECOND / 5);
    assert_eq!(app.frames(&mut ada), [left("cy")]);
}

#[test]
fn a_reload_on_either_shard_causes_no_event() {
    let mut app = start(&[]);
    let (old, new) = (with_info(&app, "Old", 9), with_info(&app, "New", 0));
    join(&mut app, "ada", &old);
    let mut tabs = [join(&mut app, "ada", &new), join(&mut app, "bob", &new)];
    let (mut watcher, _) = watch(&mut app, "");
    for _ in 0..3 {
        for tab in &tabs {
            app.node.disconnect(tab.conn);
        }
        app.wait(2 * SECOND);
        // The request moves the next connection to the other shard.
        listed(&mut app);
        tabs = [join(&mut app, "ada", &new), join(&mut app, "bob", &new)];
    }
    app.wait(4 * SECOND);
    assert_eq!(app.frames(&mut watcher), [Value::Null; 0]);
}

#[test]
fn the_info_of_the_newest_token_is_shown() {
    let mut app = start(&[]);
    let (mut watcher, _) = watch(&mut app, "");
    let [oldest, old, new] = [("Oldest", 30), ("Old", 20), ("New", 10)].map(|(name, age)| with_info(&app, name, age));
    let first = join(&mut app, "ada", &old);
    let newest = join(&mut app, "ada", &new);
    let token = app.jwt("ada", &oldest);
    let (mut ada, _) = watch(&mut app, &token);
    assert_eq!(app.frames(&mut watcher), [joined("ada", Some("Old")), joined("ada", Some("New"))]);
    assert_eq!(listed(&mut app), json!([{"user": "ada", "info": {"name": "New"}, "connections": 3}]));

    app.node.disconnect(newest.conn);
    app.wait(4 * SECOND);
    assert_eq!(app.frames(&mut watcher), [joined("ada", Some("Old"))]);

    let token = app.jwt("ada", &with_info(&app, "Refreshed", 5));
    app.call(&mut ada, &json!({"op": "token", "token": token}));
    assert_eq!(app.frames(&mut watcher), [joined("ada", Some("Refreshed"))]);

    let handshake = app.node.text(first.conn);
    let client = handshake.lines().find_map(|line| line.strip_prefix("WRS-Client-Id: ")).unwrap();
    let token = app.jwt("ada", &with_info(&app, "By HTTP", 0));
    assert_eq!(app.request("PUT", &format!("/connections/{client}/token"), &token, "", "").status, 200);
    assert_eq!(app.frames(&mut watcher), [joined("ada", Some("By HTTP"))]);
}

#[test]
fn unsubscribing_ends_the_membership_and_the_events() {
    let mut app = start(&[]);
    let (mut watcher, _) = watch(&mut app, "");
    let token = app.jwt("ada", &json!({}));
    let (mut ada, _) = watch(&mut app, &token);
    app.call(&mut ada, &json!({"op": "unsubscribe", "channel": "room:1"}));
    join(&mut app, "bob", &json!({}));
    app.wait(4 * SECOND);
    assert_eq!(app.frames(&mut watcher), [joined("ada", None), joined("bob", None), left("ada")]);
    assert_eq!(app.frames(&mut ada), [Value::Null; 0]);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_long_list_comes_in_parts_of_500() {
    let mut app = start(&["WRS_MAX_CLIENTS=2000"]);
    let users: Vec<String> = (0..1_100).map(|number| format!("u{number:04}")).collect();
    for user in &users {
        join(&mut app, user, &json!({}));
    }
    app.wait(SECOND);
    let (_, parts) = watch(&mut app, "");
    let sizes: Vec<_> =
        parts.iter().map(|part| (part["users"].as_array().unwrap().len(), part["more"] == true)).collect();
    assert_eq!(sizes, [(500, true), (500, true), (100, false)]);
    let listed = parts.iter().flat_map(|part| part["users"].as_array().unwrap());
    assert!(listed.map(|entry| entry["user"].as_str().unwrap()).eq(&users));
}

#[test]
#[ignore = "long: scripts/test-long"]
fn the_same_holds_on_shared_channels() {
    on_stores(
        &[Store::Redis],
        &[
            every_connection_with_a_jwt_counts_until_it_closes,
            publishers_polls_and_clients_without_a_jwt_do_not_count,
            the_list_is_read_in_pages,
            the_route_checks_rights_the_setting_and_its_parameters,
            a_silent_shard_makes_the_route_time_out,
            members_count_towards_client_memory_until_they_leave,
            a_user_joins_with_the_first_connection_and_leaves_three_seconds_after_the_last,
            a_reload_on_either_shard_causes_no_event,
            the_info_of_the_newest_token_is_shown,
            unsubscribing_ends_the_membership_and_the_events,
        ],
    );
}
