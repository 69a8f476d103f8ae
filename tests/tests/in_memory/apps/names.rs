//! Channel names: `PUT`, every route by name, creation on first use, and the countdown.

use std::time::Duration;

use serde_json::{Value, json};
use wrs_tests::kit::client::Response;
use wrs_tests::kit::node::{Conn, Node};

use super::app::{API_TOKEN, App, Socket, body};

const SECOND: Duration = Duration::from_secs(1);
const PUB_SUB: &str = r#"{"pattern":"pub-sub"}"#;

fn start(settings: &[&str]) -> App {
    let everyone = |channels: &str| json!([{"channels": channels, "may": ["receive", "send"]}]);
    let namespaces = json!({
        "room": {"pattern": "pub-sub", "history": true, "presence": true, "allow": everyone("room:*")},
        "user": {"pattern": "pub-sub", "allow": everyone("user:{sub}")},
        "short": {"pattern": "pub-sub", "timeout": "4s", "history": {"ttl": "1h"}},
        "long": {"pattern": "pub-sub", "history": {"ttl": "1h"}},
        "few": {"pattern": "pub-sub", "history": true, "maxChannels": 2},
        "manual": {"timeout": -1, "allow": everyone("manual:*")},
        "news": {"pattern": "pub-sub", "allow": [
            {"channels": "news:top", "may": ["receive"], "anonymous": true},
            {"channels": "news:local:*", "may": ["receive"], "anonymous": true},
        ]},
    });
    App::start(&namespaces, &[&["WRS_PING_INTERVAL=0"], settings].concat())
}

fn put(app: &mut App, name: &str, settings: &str) -> Response {
    app.request("PUT", &format!("/channels/{name}"), API_TOKEN, "", settings)
}

fn problem(response: &Response) -> (u16, Value) {
    (response.status, body(response)["code"].take())
}

fn status(app: &mut App, method: &str, target: &str, token: &str) -> u16 {
    app.request(method, target, token, "", "").status
}

fn exists(app: &mut App, name: &str) -> bool {
    status(app, "GET", &format!("/channels/{name}"), API_TOKEN) == 200
}

fn connect(app: &mut App, name: &str, token: &str) -> Socket {
    let socket = app.socket(&format!("/channels/{name}/connect"), token);
    assert_eq!(
        app.node.response(socket.conn).map(|response| response.status),
        Some(101),
        "{}",
        app.node.text(socket.conn)
    );
    socket
}

fn channel_count(app: &mut App) -> usize {
    app.manage("GET", "/channels", "").as_array().unwrap().len()
}

/// Lets the shards exchange the messages that were held back, and returns the statuses.
fn release(app: &mut App, conns: &[Conn]) -> Vec<u16> {
    app.node.holds_messages = false;
    app.wait(SECOND);
    conns.iter().map(|conn| app.node.response(*conn).unwrap().status).collect()
}

#[test]
fn put_creates_once_and_then_compares_the_settings() {
    let mut app = start(&[]);
    let settings = r#"{"pattern":"pub-sub","presence":true,"slow":"skip","timeout":"1h"}"#;
    let created = put(&mut app, "game:a|b", settings);
    assert_eq!((created.status, created.field("Location")), (201, Some("/channels/game:a%7Cb")));
    let (token, data) = (body(&created)["token"].take(), body(&created)["data"].take());
    assert!(token.is_string());
    let shown = ["name", "presence", "slow", "sendBuffer", "timeout"].map(|field| data[field].clone());
    assert_eq!(shown, [json!("game:a|b"), json!(true), json!("skip"), json!(65_536), json!(3_600_000)]);
    for same in [settings, &data.to_string()] {
        let again = put(&mut app, "game:a%7Cb", same);
        assert_eq!((again.status, body(&again).get("token"), &body(&again)["data"]["id"]), (200, None, &data["id"]));
    }
    let other = put(&mut app, "game:a|b", PUB_SUB);
    assert_eq!(problem(&other), (409, json!("settings-differ")));
    assert!(body(&other)["detail"].as_str().unwrap().contains("timeout, presence, slow"));
    assert_eq!(put(&mut app, "Game:a|b", PUB_SUB).status, 201, "names are case-sensitive");
    assert_eq!(
        app.manage("GET", "/channels", "").as_array().unwrap().iter().filter(|channel| **channel == data).count(),
        1
    );
}

#[test]
fn exactly_one_of_concurrent_puts_creates() {
    let mut app = start(&[]);
    app.node.holds_messages = true;
    let conns: Vec<Conn> = (0..8).map(|_| app.send("PUT", "/channels/game:1", API_TOKEN, "", PUB_SUB)).collect();
    let mut statuses = release(&mut app, &conns);
    statuses.sort_unstable();
    assert_eq!(statuses, [200, 200, 200, 200, 200, 200, 200, 201]);
}

#[test]
fn put_takes_omitted_settings_from_the_namespace() {
    let mut app = start(&[]);
    let room = app.manage("PUT", "/channels/room:1", r#"{"clientLimit":3}"#);
    assert_eq!(
        [&room["presence"], &room["history"]["size"], &room["timeout"]],
        [&json!(true), &json!(100), &json!(600_000)]
    );
    assert_eq!(app.manage("PUT", "/channels/long:1", "")["timeout"], 3_600_000);
    assert_eq!(app.manage("PUT", "/channels/game:1", PUB_SUB)["timeout"], 86_400_000);
    assert_eq!(app.manage("PUT", "/channels/room:2", r#"{"pattern":"echo","history":false}"#).get("history"), None);
    for (name, settings, part) in [
        ("manual:1", "", "\"pattern\" is missing"),
        ("room:3", r#"{"pattern":"echo"}"#, "\"history\":false"),
        ("game:2", r#"{"pattern":"push-pull","slow":"skip"}"#, "does not support \"slow\""),
        ("game:2", r#"{"pattern":"pub-sub","slow":"drop"}"#, "\"slow\" is \"drop\""),
        ("game:2", r#"{"pattern":"pub-sub","presence":"maybe"}"#, "\"presence\" is \"maybe\""),
        ("game:2", r#"{"pattern":"pub-sub","sendBuffer":4095}"#, "\"sendBuffer\" is \"4095\""),
        ("game:2", r#"{"pattern":"pub-sub","sendBuffer":"1GiB"}"#, "WRS_SEND_BUFFER"),
    ] {
        let response = put(&mut app, name, settings);
        assert!(
            response.status == 400 && body(&response)["detail"].as_str().unwrap().contains(part),
            "{}",
            body(&response)
        );
    }
}

#[test]
fn post_ignores_the_name_and_presence_of_a_response() {
    let mut app = start(&[]);
    let plain = app.manage("POST", "/channels", r#"{"pattern":"pub-sub","name":"game:1","presence":false}"#);
    assert_eq!(["name", "presence", "slow", "sendBuffer"].map(|field| plain.get(field)), [None; 4]);
    let skipping = app.manage("POST", "/channels", r#"{"pattern":"pub-sub","slow":"skip","sendBuffer":"8KiB"}"#);
    let shown = app.request("GET", &format!("/channels/{}", skipping["id"].as_str().unwrap()), "", "", "");
    let data = body(&shown)["data"].take();
    assert_eq!((data.get("name"), &data["slow"], &data["sendBuffer"]), (None, &json!("skip"), &json!(8_192)));
}

#[test]
fn invalid_names_are_refused() {
    let mut app = start(&[]);
    let longest = format!("a:{}", "b".repeat(198));
    for name in ["a:b:c:d:e:f:g:h", "aZ09:_-.@|=+~", &longest] {
        assert_eq!(put(&mut app, name, PUB_SUB).status, 201, "{name}");
    }
    for name in ["a:", ":a", "a::b", "a:*", "a:b%20c", "a:%C3%A4", "a:b:c:d:e:f:g:h:i", &format!("{longest}b")] {
        for (method, rest) in [("PUT", ""), ("GET", ""), ("DELETE", ""), ("POST", "/messages"), ("GET", "/events")] {
            let response = app.request(method, &format!("/channels/{name}{rest}"), API_TOKEN, "", "");
            assert_eq!(problem(&response), (400, json!("bad-name")), "{method} {name}{rest}");
        }
    }
    assert_eq!(problem(&put(&mut app, "room", PUB_SUB)), (400, json!("bad-name")));
    assert_eq!(put(&mut app, "D679-05F5", PUB_SUB).status, 405);
    for (request, expected) in [
        ("GET /channels/lobby", (400, json!("bad-name"))),
        ("POST /channels/lobby/messages", (400, json!("bad-name"))),
        ("GET /channels/feed/presence", (400, json!("bad-name"))),
        ("POST /channels/lobby/leases", (400, json!("bad-name"))),
        ("GET /channels/D679-05", (404, Value::Null)),
    ] {
        let (method, target) = request.split_once(' ').unwrap();
        let response = app.request(method, target, API_TOKEN, "", "");
        assert!(problem(&response) == expected && body(&response).to_string().contains("room:lobby"), "{request}");
    }
    assert_eq!(status(&mut app, "GET", "/channels/a:b/other", API_TOKEN), 404);
    let allowed = app.request("POST", "/channels/a:b", API_TOKEN, "", "");
    assert_eq!((allowed.status, allowed.field("Allow")), (405, Some("GET, HEAD, DELETE, OPTIONS, PUT, PATCH")));
}

#[test]
fn a_name_works_on_every_route_that_takes_an_id() {
    let mut app = start(&["WRS_HOOKS=true", "WRS_BROWSER_ONLY=true"]);
    let created = body(&put(&mut app, "game:1", r#"{"pattern":"pub-sub","history":true}"#));
    let (token, id) = (created["token"].as_str().unwrap(), created["data"]["id"].as_str().unwrap());
    let mut sockets = [connect(&mut app, "game:1", token), connect(&mut app, id, token)];
    let streams = ["events", "stream"].map(|route| app.send("GET", &format!("/channel/game:1/{route}"), token, "", ""));
    // Longer than the limit for other bodies.
    let text = "x".repeat(100_000);
    assert_eq!(body(&app.request("POST", "/channels/game:1/messages", token, "", &text))["data"]["clients"], 4);
    assert!(sockets.iter_mut().all(|socket| app.texts(socket) == [text.clone()]));
    assert!(streams.iter().all(|conn| app.node.text(*conn).contains(&text)));
    assert_eq!(body(&app.request("GET", "/channels/game:1/messages", token, "", ""))["data"][0]["data"], text);
    assert_eq!(app.request("POST", "/channels/game:1/requests", token, "", "1").status, 409);
    assert_eq!(status(&mut app, "GET", "/channels/game:1/hooks", token), 200);
    assert_eq!(app.request("POST", "/channels/game:1/tokens", token, "", r#"{"may":["send"]}"#).status, 201);
    let scoped = app.manage("GET", "/channels/game:1/tokens", "")[0]["id"].take();
    app.manage("DELETE", &format!("/channels/game:1/tokens/{}", scoped.as_str().unwrap()), "");
    app.manage("GET", "/channels/game:1/delete", "");
    assert_eq!(app.close_code(&sockets[0]), Some(4404));
    assert_ne!(app.manage("PUT", "/channels/game:1", PUB_SUB)["id"], id, "the name is free again");
    app.manage("DELETE", "/channels/game:1", "");
    app.manage("PUT", "/channels/game:1", PUB_SUB);
    app.manage("DELETE", "/reset", "");
    assert!(!exists(&mut app, "game:1"));
}

#[test]
fn rights_are_checked_before_existence() {
    let mut app = start(&["WRS_HOOKS=true", "WRS_MAX_MESSAGE_SIZE=100KiB"]);
    let id = app.manage("PUT", "/channels/user:ada", "")["id"].take();
    let (bob, large) = (app.jwt("bob", &json!({})), "x".repeat(200_000));
    let routes = [
        ("GET", "", ""),
        ("GET", "/connect", ""),
        ("GET", "/events", ""),
        ("GET", "/messages", ""),
        ("POST", "/messages", "hi"),
        ("POST", "/messages", &large),
        ("POST", "/requests", "1"),
        ("GET", "/tokens", ""),
        ("GET", "/hooks", ""),
    ];
    for (method, rest, text) in routes {
        for (token, refusal) in [("", 401), ("0123456789ABCDEF", 401), (&bob, 403)] {
            let [present, absent] = ["ada", "eve"]
                .map(|user| app.request(method, &format!("/channels/user:{user}{rest}"), token, "", text));
            assert_eq!((present.status, body(&present)), (refusal, body(&absent)), "{method} {rest} with {token:?}");
        }
    }
    assert_eq!(status(&mut app, "GET", &format!("/channels/{}", id.as_str().unwrap()), ""), 401, "also by id");
    let ada = app.jwt("ada", &json!({}));
    assert_eq!(status(&mut app, "GET", "/channels/user:ada", &ada), 200);
    assert_eq!(problem(&app.request("GET", "/channels/user:bob", &bob, "", "")), (404, json!("no-channel")));
    assert_eq!(status(&mut app, "PUT", "/channels/user:bob", &bob), 401, "a PUT counts as POST /channels");
    assert_eq!(status(&mut app, "DELETE", "/channels/user:ada", &ada), 401);
    assert_eq!(channel_count(&mut app), 1);
}

#[test]
fn a_rule_covers_a_channel_by_name_and_by_id() {
    let rules = "WRS_AUTH_RESOURCES=POST:/channels/game:1/messages GET:/channels/[0-9A-F-]+/messages";
    let mut app = App { node: Node::start(&["WRS_AUTH=true", &format!("WRS_AUTH_TOKEN={API_TOKEN}"), rules]) };
    let created = body(&app.request("PUT", "/channels/game:1", "", "", r#"{"pattern":"pub-sub","history":true}"#));
    let token = created["token"].as_str().unwrap();
    for channel in ["game:1", "game%3A1", created["data"]["id"].as_str().unwrap()] {
        for method in ["GET", "POST"] {
            let target = format!("/channels/{channel}/messages");
            assert_eq!(app.request(method, &target, token, "", "hi").status, 401, "{method} {channel}");
            assert_eq!(app.request(method, &format!("{target}?auth={API_TOKEN}"), token, "", "hi").status, 200);
        }
        connect(&mut app, channel, token);
    }
}

#[test]
fn first_use_creates_a_channel() {
    let mut app = start(&[]);
    let ada = app.jwt("ada", &json!({}));
    let mut socket = connect(&mut app, "room:1", &ada);
    assert_eq!(body(&app.request("POST", "/channels/room:1/messages", &ada, "", "hi"))["data"]["clients"], 1);
    assert_eq!(app.texts(&mut socket), ["hi"]);
    let large = "x".repeat(64 << 10);
    assert!(body(&app.request("POST", "/channels/room:2/messages", &ada, "", &large))["data"]["cursor"].is_string());
    assert_eq!(app.manage("GET", "/channels/room:2/messages", "")[0]["data"], large);
    assert_eq!(status(&mut app, "GET", "/channels/room:3/messages", &ada), 200);
    let stream = app.send("GET", "/channels/room:4/events", &ada, "", "");
    assert!(app.node.text(stream).starts_with("HTTP/1.1 200"));
    connect(&mut app, "news:top", "");
    assert_eq!(channel_count(&mut app), 5);
    assert_eq!(put(&mut app, "room:1", "").status, 200, "it has the namespace's settings");
    assert_eq!(status(&mut app, "GET", "/channels/room:1", &"0".repeat(16)), 401, "it has no token of its own");
}

#[test]
fn other_requests_create_nothing() {
    let mut app = start(&["WRS_ALLOWED_ORIGINS=https://app.example"]);
    let ada = app.jwt("ada", &json!({}));
    for (method, target, token, headers, expected) in [
        ("GET", "room:1", &*ada, "", 404),
        ("GET", "room:1/tokens", API_TOKEN, "", 404),
        ("DELETE", "room:1", API_TOKEN, "", 404),
        ("OPTIONS", "room:1/events", "", "", 204),
        ("GET", "room:1/connect", &ada, "", 426),
        ("GET", "room:1/events", &ada, "Origin: https://other.example\r\n", 403),
        ("GET", "manual:1/events", &ada, "", 404),
        ("GET", "game:1/events", API_TOKEN, "", 404),
        ("GET", "news:local:1/events", "", "", 404),
        ("POST", "user:ada/messages", &ada, "WRS-Name: open\r\n", 400),
    ] {
        assert_eq!(
            app.request(method, &format!("/channels/{target}"), token, headers, "").status,
            expected,
            "{target}"
        );
    }
    let head = app.send("HEAD", "/channels/room:1/events", &ada, "", "");
    assert!(app.node.text(head).starts_with("HTTP/1.1 404"));
    let receipt = body(&app.request("POST", "/channels/user:ada/messages", &ada, "", "hi"));
    assert_eq!(receipt["data"], json!({"cursor": null, "clients": 0}));
    assert_eq!(channel_count(&mut app), 0);
}

#[test]
fn concurrent_first_uses_count_as_one_creation() {
    let mut app = start(&["WRS_MAX_CREATE_RATE=1"]);
    let ada = app.jwt("ada", &json!({}));
    app.node.holds_messages = true;
    let conns: Vec<Conn> = (0..50).map(|_| app.socket("/channels/room:1/connect", &ada).conn).collect();
    assert!(
        conns.iter().all(|conn| app.node.response(*conn).is_none()),
        "the other shard does not know the channel yet"
    );
    let gone = app.socket("/channels/room:1/connect", &ada);
    app.node.disconnect(gone.conn);
    assert_eq!(release(&mut app, &conns), [101; 50]);
    assert_eq!(app.manage("GET", "/channels/room:1", "")["clients"], 50);
    let statuses = [2, 3, 4].map(|room| status(&mut app, "GET", &format!("/channels/room:{room}/messages"), &ada));
    assert_eq!((statuses[0], statuses[2]), (200, 429));
}

#[test]
fn first_use_with_the_api_token_does_not_count_towards_the_create_rate() {
    let mut app = start(&["WRS_MAX_CREATE_RATE=1"]);
    let mut read = |room: u32, token: &str| status(&mut app, "GET", &format!("/channels/room:{room}/messages"), token);
    assert!((0..50).all(|room| read(room, API_TOKEN) == 200));
    let ada = app.jwt("ada", &json!({}));
    let statuses =
        [50, 51, 52, 53].map(|room| status(&mut app, "GET", &format!("/channels/room:{room}/messages"), &ada));
    assert_eq!((statuses[0], statuses[3]), (200, 429));
    assert_eq!(status(&mut app, "GET", "/channels/room:54/messages", API_TOKEN), 200);
}

#[test]
fn an_absent_channel_is_explained_by_its_namespace() {
    let mut app = start(&[]);
    for (method, target, cause) in [
        ("POST", "/channels/rooms:1/messages", "Its namespace is not configured"),
        ("GET", "/channels/rooms:1/events", "Its namespace is not configured"),
        ("DELETE", "/channels/rooms:1", "Its namespace is not configured"),
        ("POST", "/channels/manual:1/messages", "Its namespace has no \"pattern\""),
        ("GET", "/channels/room:1", "It has not been used yet"),
    ] {
        let response = app.request(method, target, API_TOKEN, "", "");
        assert_eq!(problem(&response), (404, json!("no-channel")));
        assert!(body(&response)["detail"].as_str().unwrap().contains(cause), "{target}: {}", body(&response));
    }
    let refused = app.request("POST", "/channels/user:bob/messages", &app.jwt("ada", &json!({})), "", "");
    assert!(refused.status == 403 && !body(&refused).to_string().contains("WRS_NAMESPACES"));
}

#[test]
fn more_names_than_one_shard_proposes_at_once_are_all_created() {
    let mut app = start(&[]);
    app.node.holds_messages = true;
    let read = |room| app.send("GET", &format!("/channels/room:{room}/messages"), API_TOKEN, "", "");
    let conns: Vec<Conn> = (0..600).map(read).collect();
    assert_eq!(release(&mut app, &conns), [200; 600]);
}

#[test]
fn a_request_waits_for_its_channel_for_a_limited_time() {
    let mut app = start(&[]);
    app.node.holds_messages = true;
    let conns = [0, 1].map(|_| app.send("GET", "/channels/room:1/messages", API_TOKEN, "", ""));
    app.wait(11 * SECOND);
    assert_eq!(conns.map(|conn| app.node.response(conn).map(|response| response.status)), [Some(503); 2]);
    release(&mut app, &[]);
    assert_eq!(status(&mut app, "GET", "/channels/room:1/messages", API_TOKEN), 200);
}

#[test]
fn creation_respects_the_limits() {
    let mut app = start(&["WRS_MAX_CHANNELS=3"]);
    let mut read = |name: &str| app.request("GET", &format!("/channels/{name}/messages"), API_TOKEN, "", "");
    let responses = ["few:1", "few:2", "few:3", "room:1", "room:2"].map(&mut read);
    let full = (503, json!("too-many-channels"));
    assert_eq!(responses.each_ref().map(problem)[2..], [full.clone(), (200, Value::Null), full.clone()]);
    assert!(body(&responses[2])["detail"].as_str().unwrap().contains("maxChannels"));
    assert!(body(&responses[4])["detail"].as_str().unwrap().contains("WRS_MAX_CHANNELS"));
    app.manage("DELETE", "/channels/room:1", "");
    assert_eq!(problem(&put(&mut app, "few:3", "")), full);
    app.manage("DELETE", "/channels/few:1", "");
    assert_eq!(put(&mut app, "few:3", "").status, 201);
}

#[test]
fn one_request_creates_no_more_channels_than_the_limit() {
    let mut app = start(&["WRS_MAX_CHANNELS=20"]);
    let channels: Vec<_> = (0..300).map(|number| format!("room:{number}")).collect();
    let batch = json!({"messages": [{"channels": channels, "data": "kept"}]}).to_string();
    let conn = app.send("POST", "/messages", API_TOKEN, "", &batch);
    app.wait(5 * SECOND);
    assert_eq!(channel_count(&mut app), 20);
    assert_eq!(app.node.text(conn).matches("too-many-channels").count(), 280);
}

#[test]
fn concurrent_requests_create_exactly_as_many_channels_and_tokens_as_the_limit() {
    let mut app = start(&["WRS_MAX_CHANNELS=20"]);
    assert_eq!(put(&mut app, "room:1", "").status, 201);
    for (target, text, room) in [("/channels", PUB_SUB, 19), ("/channels/room:1/tokens", r#"{"may":["send"]}"#, 20)] {
        app.node.holds_messages = true;
        let conns: Vec<Conn> = (0..100).map(|_| app.send("POST", target, API_TOKEN, "", text)).collect();
        assert_eq!(release(&mut app, &conns).iter().filter(|status| **status == 201).count(), room, "{target}");
    }
}

#[test]
fn the_countdown_stops_while_a_client_is_connected() {
    let mut app = start(&[]);
    // Connections alternate between the shards, and ids select the owner at random.
    for (index, permission) in ["receive", "send"].repeat(4).into_iter().enumerate() {
        let name = format!("short:{index}");
        let token = app.jwt("ada", &json!({"wrs": {permission: [name]}}));
        for _ in 0..index / 2 {
            exists(&mut app, &name);
        }
        let socket = connect(&mut app, &name, &token);
        app.wait(11 * SECOND);
        let countdown = app.manage("GET", &format!("/channels/{name}"), "")["countdown"].as_u64().unwrap();
        assert!(
            app.close_code(&socket).is_none() && countdown >= if permission == "send" { 2_000 } else { 4_000 },
            "{name}"
        );
        app.node.disconnect(socket.conn);
        app.wait(Duration::from_millis(3_900));
        assert!(exists(&mut app, &name), "{name} has its whole timeout after its last client");
        app.wait(Duration::from_millis(200));
        assert!(!exists(&mut app, &name), "{name}");
    }
}

#[test]
fn a_poll_restarts_the_countdown_and_a_new_channel_reports_a_gap() {
    let mut app = start(&[]);
    let receipt = body(&app.request("POST", "/channels/short:1/messages", API_TOKEN, "", "hi"));
    let id = app.manage("GET", "/channels/short:1", "")["id"].take();
    let poll = format!("/channels/short:1/messages?since={}", receipt["data"]["cursor"].as_str().unwrap());
    for _ in 0..4 {
        app.wait(3 * SECOND);
        assert_eq!(body(&app.request("GET", &poll, API_TOKEN, "", ""))["resume"], "exact");
    }
    app.wait(5 * SECOND);
    let page = body(&app.request("GET", &poll, API_TOKEN, "", ""));
    assert_eq!((&page["resume"], page.get("lost")), (&json!("gap"), Some(&Value::Null)), "{page}");
    assert_ne!(app.manage("GET", "/channels/short:1", "")["id"], id);
}

#[test]
fn a_listener_uses_and_creates_a_channel_by_name() {
    let mut app = start(&["WRS_LISTEN=lines://127.0.0.1:0/room:1?may=send lines://127.0.0.1:0/manual:1?may=send"]);
    let accept = |app: &mut App, listener| app.node.accept(listener, [127, 0, 0, 1].into(), false);
    for text in ["a\n", "b\n"] {
        let conn = accept(&mut app, 0);
        app.node.write(conn, text.as_bytes());
    }
    let messages = app.manage("GET", "/channels/room:1/messages", "");
    assert_eq!([&messages[0]["data"], &messages[1]["data"]], ["a", "b"]);
    let refused = accept(&mut app, 1);
    assert!(app.node.has_ended(refused));
    app.manage("PUT", "/channels/manual:1", PUB_SUB);
    let accepted = accept(&mut app, 1);
    assert!(!app.node.has_ended(accepted));
}

#[test]
fn a_refusal_by_id_does_not_reveal_the_name() {
    let namespaces = json!({"room": {"pattern": "pub-sub", "history": true, "presence": true, "presenceState": true, "allow": [
        {"channels": "room:{sub}:*", "may": ["receive"]}]}});
    let mut app = App::start(&namespaces, &[]);
    app.manage("POST", "/channels/room:ada:hidden/messages", "a");
    let id = app.manage("GET", "/channels/room:ada:hidden", "")["id"].as_str().unwrap().to_owned();
    for token in [String::new(), app.jwt("eve", &json!({}))] {
        let mut socket = app.socket(&format!("/connect?channels={id}"), &token);
        let mut frames = app.frames(&mut socket).split_off(1);
        for mut operation in [
            json!({"op": "subscribe"}),
            json!({"op": "subscribe", "token": "wrong"}),
            json!({"op": "subscribe", "state": {}}),
            json!({"op": "publish", "data": "a"}),
            json!({"op": "publish", "data": "a", "pipeline": 1}),
            json!({"op": "state", "state": {}}),
            // These are refused before the rights are checked.
            json!({"op": "subscribe", "token": "a.b.c"}),
            json!({"op": "publish", "data": "a", "pipeline": 1}),
        ] {
            operation.as_object_mut().unwrap().extend([("id".into(), 1.into()), ("channel".into(), id.clone().into())]);
            frames.extend(app.call(&mut socket, &operation));
        }
        assert_eq!(frames.len(), 9, "{frames:?}");
        for frame in frames {
            assert!(
                frame["event"] == "error" && frame["channel"] == id && !frame.to_string().contains("hidden"),
                "{frame}"
            );
        }

        let batch = json!({"messages": [{"channels": [id], "data": "a"}]}).to_string();
        let reads = ["", "/messages", "/events", "/stream", "/presence", "/tokens", "/hooks", "/tasks"];
        let writes = ["/messages", "/close", "/requests", "/leases", "/tokens"];
        let requests = (reads.map(|path| ("GET", format!("/channels/{id}{path}"), "")).into_iter())
            .chain(writes.map(|path| ("POST", format!("/channels/{id}{path}"), "a")))
            .chain(
                ["/events?", "/stream?", "/events?partial=true&"]
                    .map(|path| ("GET", format!("{path}channels={id}"), "")),
            )
            .chain([("DELETE", format!("/channels/{id}"), ""), ("POST", "/messages".to_owned(), &*batch)]);
        for (method, target, text) in requests {
            let conn = app.send(method, &target, &token, "", text);
            let response = app.node.text(conn);
            assert!(response.contains("\"status\":4") && !response.contains("hidden"), "{method} {target}: {response}");
        }
    }

    // A subscriber knows the channel by the name in its `open`.
    let token = app.jwt("ada", &json!({}));
    let mut ada = app.socket(&format!("/connect?channels={id}"), &token);
    assert_eq!(app.frames(&mut ada)[1]["channel"], "room:ada:hidden");
    let again = app.call(&mut ada, &json!({"op": "subscribe", "channel": id}));
    assert_eq!((&again[0]["status"], &again[0]["channel"]), (&json!(409), &json!("room:ada:hidden")));
    let refused = app.call(&mut ada, &json!({"op": "publish", "channel": id, "data": "a"}));
    assert_eq!((&refused[0]["status"], &refused[0]["channel"]), (&json!(403), &json!(id)));
}

#[test]
fn omitted_fields_of_history_and_queue_come_from_the_namespace() {
    let log = json!({"pattern": "pub-sub", "durable": true, "history": {"size": 5_000, "ttl": -1}});
    let queue = json!({"attempts": 25, "keep": "1d", "ordered": false, "groupLimit": -1});
    let mut app =
        App::start(&json!({"log": log, "jobs": {"pattern": "work-queue", "queue": queue}}), &["WRS_DATA_DIR=data"]);
    for (name, text, field, expected) in [
        ("log:a", r#"{"history":{"size":50}}"#, "/history/ttl", json!(-1)),
        ("log:b", r#"{"history":true}"#, "/history/size", json!(5_000)),
        ("log:c", r#"{"history":{"size":50},"feed":{"channels":["room:*"]}}"#, "/history/ttl", json!(-1)),
        ("jobs:a", r#"{"queue":{"concurrency":5}}"#, "/queue/attempts", json!(25)),
        ("jobs:b", r#"{"queue":{"size":5}}"#, "/queue/keep", json!(86_400_000)),
        ("jobs:c", r#"{"queue":{"ordered":true}}"#, "/queue/attempts", json!(25)),
    ] {
        for status in [201, 200] {
            let response = app.request("PUT", &format!("/channels/{name}"), API_TOKEN, "", text);
            assert_eq!((response.status, body(&response)["data"].pointer(field)), (status, Some(&expected)), "{text}");
        }
    }

    // This is what 0.12 has made of the first request.
    app.manage("PUT", "/channels/log:old", r#"{"history":{"size":50,"ttl":"7d"}}"#);
    assert_eq!(app.manage("PUT", "/channels/log:old", r#"{"history":{"size":50}}"#)["history"]["ttl"], 604_800_000);
    assert_eq!(app.request("PUT", "/channels/log:old", API_TOKEN, "", r#"{"history":{"size":51}}"#).status, 409);
}
