//! The routes that the console needs: searching channels, and inspecting Pusher's.

use md5::{Digest, Md5};
use serde_json::{Value, json};
use wrs_core::config::PusherApp;
use wrs_core::unstable::pusher::sign;
use wrs_tests::kit::node::Conn;

use super::app::{API_TOKEN, App, Socket, body, request_text};

const PUSHER_APP: &str = "3:key:secret";
const CHANNELS: &str = "/pusher/apps/3/channels";

fn start(settings: &[&str]) -> App {
    let apps = format!("WRS_PUSHER_APP={PUSHER_APP},4:other-key:other-secret");
    App::start(&json!({}), &[&[apps.as_str()], settings].concat())
}

fn signature(parts: &[&str]) -> String {
    sign(&PusherApp::parse(PUSHER_APP).unwrap(), parts)
}

/// The values of one field in a list.
fn column(rows: &Value, field: &str) -> Vec<String> {
    rows.as_array().unwrap().iter().map(|row| row[field].as_str().unwrap().to_owned()).collect()
}

/// Connects a Pusher client of app 3 to one channel. `user` is for a presence channel.
fn subscriber(app: &mut App, channel: &str, user: Option<&str>) -> Socket {
    let mut socket = app.socket("/app/key", "");
    let greeting: Value = serde_json::from_str(app.frames(&mut socket)[0]["data"].as_str().unwrap()).unwrap();
    let member = user.map(|user| json!({"user_id": user, "user_info": {"name": user.to_uppercase()}}).to_string());
    let signed: Vec<&str> =
        [greeting["socket_id"].as_str(), Some(channel), member.as_deref()].into_iter().flatten().collect();
    let auth = format!("key:{}", signature(&[&signed.join(":")]));
    let data = json!({"channel": channel, "auth": auth, "channel_data": member});
    let frames = app.call(&mut socket, &json!({"event": "pusher:subscribe", "data": data}));
    assert_eq!(frames[0]["event"], "pusher_internal:subscription_succeeded", "{frames:?}");
    socket
}

/// A signed request of app 3's backend. `parameters` must sort after those of the signature.
fn backend(app: &mut App, method: &str, path: &str, parameters: &str, text: &str) -> Value {
    let mut query = format!("auth_key=key&auth_timestamp={}&auth_version=1.0", app.node.seconds());
    if !text.is_empty() {
        let digest: String = Md5::digest(text).iter().map(|byte| format!("{byte:02x}")).collect();
        query += &format!("&body_md5={digest}");
    }
    query += parameters;
    let signed = signature(&[method, "\n", path, "\n", &query]);
    let response = app.request(method, &format!("{path}?{query}&auth_signature={signed}"), "", "", text);
    assert_eq!(response.status, 200, "{response:?}");
    body(&response)
}

fn trigger(app: &mut App, channel: &str, data: &str) {
    backend(app, "POST", "/apps/3/events", "", &json!({"name": "note", "channel": channel, "data": data}).to_string());
}

fn watch(app: &mut App, channel: &str) -> Conn {
    let conn = app.send("GET", &format!("{CHANNELS}/{channel}/stream"), API_TOKEN, "", "");
    assert!(app.node.text(conn).contains(r#"{"event":"open""#), "{}", app.node.text(conn));
    conn
}

/// The Pusher events that a watcher has received.
fn watched(app: &App, conn: Conn) -> Vec<Value> {
    let text = app.node.text(conn);
    let lines =
        text.lines().filter(|line| line.starts_with('{')).map(|line| serde_json::from_str::<Value>(line).unwrap());
    lines.filter_map(|line| Some(serde_json::from_str(line["data"].as_str()?).unwrap())).collect()
}

#[test]
fn a_search_finds_channels_by_part_of_their_name_or_id() {
    let mut app = start(&[]);
    for name in ["room:Lobby", "room:c++", "user:lobbyist", "user:ada"] {
        app.manage("PUT", &format!("/channels/{name}"), r#"{"pattern":"pub-sub"}"#);
    }
    let unnamed = app.manage("POST", "/channels", r#"{"pattern":"echo"}"#);
    let mut names = |query: &str| {
        let mut names = column(&app.manage("GET", &format!("/channels?{query}"), ""), "name");
        names.sort();
        names
    };
    assert_eq!(names("search=LOBBY"), ["room:Lobby", "user:lobbyist"]);
    assert_eq!(names("search=c++"), ["room:c++"]);
    assert_eq!(names("search=nothing"), [""; 0]);
    assert_eq!(names("hooks=true"), [""; 0]);

    let id = unnamed["id"].as_str().unwrap();
    assert_eq!(app.manage("GET", &format!("/channels?search={}", id[1..].to_lowercase()), ""), json!([unnamed]));
    assert_eq!(app.manage("GET", "/channels?search=&hooks=false", "").as_array().unwrap().len(), 5);
    assert_eq!(app.request("GET", "/channels?search=room", "", "", "").status, 401);
    for query in ["search=a&limit=0", "hooks=perhaps", &format!("search={}", "a".repeat(1_025))] {
        assert_eq!(app.request("GET", &format!("/channels?{query}"), API_TOKEN, "", "").status, 400, "{query}");
    }
}

#[test]
fn a_search_pages_through_more_channels_than_one_step_examines() {
    let mut app = start(&["WRS_MAX_CREATE_RATE=1000000"]);
    let creator = app.node.open([192, 0, 2, 1].into(), false);
    let settings = r#"{"pattern":"echo"}"#;
    let head = format!("POST /channels?auth={API_TOKEN} HTTP/1.1\r\nHost: a\r\nContent-Length: {}", settings.len());
    for _ in 0..1_100 {
        app.node.write(creator, format!("{head}\r\n\r\n{settings}").as_bytes());
    }
    let all = column(&app.manage("GET", "/channels", ""), "id");
    assert_eq!(all.len(), 1_100);

    // Every id contains a hyphen.
    assert_eq!(column(&app.manage("GET", "/channels?search=-", ""), "id"), all[..100]);
    assert_eq!(column(&app.manage("GET", "/channels?search=-&limit=5000", ""), "id"), all[..1_000]);
    assert_eq!(column(&app.manage("GET", &format!("/channels?search=-&after={}", all[1_049]), ""), "id"), all[1_050..]);
    for index in [1_023, 1_024, 1_099] {
        assert_eq!(column(&app.manage("GET", &format!("/channels?search={}", all[index]), ""), "id"), [&*all[index]]);
    }
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_list_by_name_pages_through_the_names_and_then_the_other_channels() {
    let mut app = start(&["WRS_MAX_CREATE_RATE=1000000"]);
    let creator = app.node.open([192, 0, 2, 1].into(), false);
    let settings = r#"{"pattern":"echo"}"#;
    let mut all: Vec<String> = (0..1_100).map(|number| format!("room:a+{number:04}")).collect();
    for name in &all {
        app.node.write(creator, request_text("PUT", &format!("/channels/{name}"), API_TOKEN, "", settings).as_bytes());
    }
    let mut unnamed = [(); 3].map(|()| app.manage("POST", "/channels", settings)["id"].as_str().unwrap().to_owned());
    all.sort();
    unnamed.sort();
    all.extend(unnamed);
    let mut page = |query: &str| -> Vec<String> {
        let rows = app.manage("GET", &format!("/channels?sort=name&{query}"), "");
        let label = |row: &Value| row["name"].as_str().or(row["id"].as_str()).unwrap().to_owned();
        rows.as_array().unwrap().iter().map(label).collect()
    };
    assert_eq!(page(""), all[..100]);
    assert_eq!(page(&format!("limit=1000&after={}", all[200])), all[201..]);
    assert_eq!(page(&format!("after={}", all[1_100])), all[1_101..]);
    // The last of one step, and the first of the next.
    for index in [1_023, 1_024] {
        assert_eq!(page(&format!("search={}", all[index])), [&*all[index]]);
    }
    assert_eq!(page("search=a+109&after=room:a+1097"), ["room:a+1098", "room:a+1099"]);
    assert_eq!(page("hooks=true"), [""; 0]);
    assert_eq!(page("queues=true"), [""; 0]);
    for query in ["sort=size", "after=room:a", "sort=name&after=room:", "sort=name&largest=true"] {
        assert_eq!(app.request("GET", &format!("/channels?{query}"), API_TOKEN, "", "").status, 400, "{query}");
    }
}

#[test]
fn a_channel_reports_what_a_token_may_do() {
    let mut app = start(&[]);
    let mut create = |method: &str, target: &str, settings: &str| {
        let created = body(&app.request(method, target, API_TOKEN, "", settings));
        [&created["data"]["id"], &created["token"]].map(|text| text.as_str().unwrap().to_owned())
    };
    create("PUT", "/channels/room:1", r#"{"pattern":"pub-sub"}"#);
    let [id, own] = create("POST", "/channels", r#"{"pattern":"pub-sub"}"#);
    let [_, scoped] = create("POST", &format!("/channels/{id}/tokens"), r#"{"may":["send"]}"#);
    let reader = app.jwt("ada", &json!({"wrs": {"receive": ["room:*"]}}));
    let stranger = app.jwt("bob", &json!({}));
    for (channel, token, status, permissions) in [
        ("room:1", API_TOKEN, 200, json!(["receive", "send", "manage"])),
        ("room:1", reader.as_str(), 200, json!(["receive"])),
        ("room:1", stranger.as_str(), 403, Value::Null),
        (id.as_str(), own.as_str(), 200, json!(["receive", "send", "manage"])),
        (id.as_str(), scoped.as_str(), 200, json!(["send"])),
        (id.as_str(), "wrong", 401, Value::Null),
    ] {
        let response = app.request("GET", &format!("/channels/{channel}?may=true"), token, "", "");
        assert_eq!((response.status, &body(&response)["may"]), (status, &permissions), "{channel} {token}");
    }
    assert_eq!(body(&app.request("GET", "/channels/room:1", &reader, "", "")).get("may"), None);
}

#[test]
fn pushers_channels_and_presence_are_added_up_over_shards_and_paged() {
    let mut app = start(&[]);
    // Consecutive connections are on different shards.
    for (channel, user) in [("news", None), ("news", None), ("presence-News", Some("bob")), ("sports", None)] {
        subscriber(&mut app, channel, user);
    }
    for _ in 0..2 {
        subscriber(&mut app, "presence-News", Some("ada"));
    }
    let mut get = |target: &str| body(&app.request("GET", target, API_TOKEN, "", ""));

    assert_eq!(get("/pusher/apps")["data"], json!([{"id": "3"}, {"id": "4"}]));
    assert_eq!(get("/pusher/apps/4/channels")["data"], json!([]));
    let news = json!({"name": "news", "clients": 2, "users": null});
    let room = json!({"name": "presence-News", "clients": 3, "users": 2});
    assert_eq!(get(&format!("{CHANNELS}?search=NEW"))["data"], json!([news, room]));
    let page = get(&format!("{CHANNELS}?limit=1"));
    assert_eq!((&page["data"], &page["next"]), (&json!([news]), &json!("news")));
    let page = get(&format!("{CHANNELS}?limit=2&after=news"));
    assert_eq!(
        (column(&page["data"], "name"), &page["next"]),
        (vec!["presence-News".into(), "sports".into()], &Value::Null)
    );

    let page = get(&format!("{CHANNELS}/presence-News/presence?limit=1"));
    assert_eq!(page["data"], json!([{"user": "ada", "info": {"name": "ADA"}, "connections": 2}]));
    assert_eq!(page["next"], "ada");
    assert_eq!(column(&get(&format!("{CHANNELS}/presence-News/presence?after=ada"))["data"], "user"), ["bob"]);
}

#[test]
fn a_watcher_receives_the_events_of_backends_and_clients_in_order() {
    let mut app = start(&[]);
    let mut ada = subscriber(&mut app, "presence-room", Some("ada"));
    let watchers = [watch(&mut app, "presence-room"), watch(&mut app, "presence-room")];
    let cache = watch(&mut app, "cache-score");
    trigger(&mut app, "presence-room", "first");
    let received =
        app.call(&mut ada, &json!({"event": "client-typing", "channel": "presence-room", "data": {"on": true}}));
    trigger(&mut app, "cache-score", "1:0");

    let first = json!({"event": "note", "channel": "presence-room", "data": "first"});
    let second = json!({"event": "client-typing", "channel": "presence-room", "data": {"on": true}, "user_id": "ada"});
    for watcher in watchers {
        assert_eq!(watched(&app, watcher), [first.clone(), second.clone()]);
    }
    assert_eq!(received, [first]);
    assert_eq!(watched(&app, cache), [json!({"event": "note", "channel": "cache-score", "data": "1:0"})]);
}

#[test]
fn a_watcher_is_invisible_to_the_app_but_not_to_the_operator() {
    let mut app = start(&[]);
    let watcher = watch(&mut app, "news");
    assert_eq!(backend(&mut app, "GET", "/apps/3/channels", "", ""), json!({"channels": {}}));
    let channel = backend(&mut app, "GET", "/apps/3/channels/news", "&info=subscription_count", "");
    assert_eq!(channel, json!({"occupied": false, "subscription_count": 0}));

    let rows = app.manage("GET", "/connections?channel=news", "");
    assert_eq!(column(&rows, "transport"), ["ndjson"]);
    app.manage("DELETE", &format!("/connections/{}", column(&rows, "client")[0]), "");
    assert!(app.node.has_ended(watcher));
}

#[test]
fn a_watcher_that_leaves_or_stalls_is_released() {
    let mut app = start(&["WRS_MAX_CLIENTS=2", "WRS_SEND_BUFFER=65536", "WRS_MAX_MESSAGE_SIZE=16384"]);
    let (leaving, stalling) = (watch(&mut app, "news"), watch(&mut app, "news"));
    assert_eq!(app.request("GET", &format!("{CHANNELS}/news/stream"), API_TOKEN, "", "").status, 503);
    app.node.disconnect(leaving);
    app.node.stall(stalling);
    for _ in 0..10 {
        trigger(&mut app, "news", &"x".repeat(10_000));
    }
    assert!(app.node.has_ended(stalling));

    let watchers = [watch(&mut app, "news"), watch(&mut app, "news")];
    app.node.drain();
    assert!(watchers.iter().all(|watcher| app.node.has_ended(*watcher)));
}

#[test]
fn pushers_routes_need_the_api_token_and_explain_bad_requests() {
    let mut app = start(&[]);
    let mut open = App { node: wrs_tests::kit::node::Node::start(&[&format!("WRS_PUSHER_APP={PUSHER_APP}")]) };
    let jwt = app.jwt("ada", &json!({}));
    for path in ["", "/3/channels", "/3/channels/presence-a/presence", "/3/channels/a/stream", "/9/channels"] {
        let target = format!("/pusher/apps{path}");
        for token in ["", "secret", &jwt] {
            assert_eq!(app.request("GET", &target, token, "", "").status, 401, "{target}");
        }
        assert_eq!(open.request("GET", &target, API_TOKEN, "", "").status, 403, "{target}");
        assert_eq!(app.request("POST", &target, API_TOKEN, "", "").status, 405, "{target}");
    }
    for (path, status, code) in [
        ("9/channels", 404, None),
        ("3/channels?limit=0", 400, None),
        ("3/channels/a!b/stream", 400, Some("bad-name")),
        ("3/channels/news/presence", 409, Some("needs-presence")),
    ] {
        let response = app.request("GET", &format!("/pusher/apps/{path}"), API_TOKEN, "", "");
        assert_eq!((response.status, body(&response)["code"].as_str()), (status, code), "{path}");
    }
}
