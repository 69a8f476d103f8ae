//! `/connections` and `/log-level` on one node. The table of guards covers each transport.

use std::time::Duration;

use serde_json::{Value, json};
use wrs_tests::kit::node::Node;

use super::app::{API_TOKEN, App, Socket, body};

const NOBODY: &str = "00000000000000010000000000000001";

fn start(settings: &[&str]) -> App {
    let allow = json!([{"channels": "room:*", "may": ["receive", "send"]}]);
    let mut app = App::start(&json!({"room": {"pattern": "pub-sub", "allow": allow}}), settings);
    for name in ["room:1", "room:a+b"] {
        app.manage("PUT", &format!("/channels/{name}"), "");
    }
    app
}

/// Connects a user, and returns the client's id too.
fn join(app: &mut App, user: &str, channel: &str) -> (Socket, String) {
    let socket = app.socket(&format!("/channels/{channel}/connect"), &app.jwt(user, &json!({})));
    let id = app.node.response(socket.conn).unwrap().field("WRS-Client-Id").unwrap().to_owned();
    (socket, id)
}

fn listed(app: &mut App, query: &str) -> Vec<String> {
    let rows = app.manage("GET", &format!("/connections?{query}"), "");
    rows.as_array().unwrap().iter().map(|row| row["client"].as_str().unwrap().to_owned()).collect()
}

fn sorted<const N: usize>(ids: [&String; N]) -> Vec<String> {
    let mut ids = ids.map(String::clone).to_vec();
    ids.sort();
    ids
}

#[test]
fn the_api_token_is_required_regardless_of_the_rules() {
    let one = format!("/connections/{NOBODY}");
    let routes = [
        ("GET", "/connections"),
        ("DELETE", &*one),
        ("GET", "/refusals"),
        ("GET", "/log-level"),
        ("PUT", "/log-level"),
        ("POST", "/erasures"),
        ("POST", "/erasures/0123456789abcdef"),
    ];
    let (mut app, mut open) = (start(&[]), App { node: Node::start(&[]) });
    for (method, target) in routes {
        for token in ["", "wrong", &app.jwt("ada", &json!({}))] {
            assert_eq!(app.request(method, target, token, "", "").status, 401, "{method} {target}");
        }
        assert_eq!(open.request(method, target, API_TOKEN, "", "").status, 403, "{method} {target}");
    }
}

#[test]
fn invalid_requests_are_refused() {
    let mut app = start(&[]);
    for (method, target, text, status) in [
        ("GET", "/connections?limit=0", "", 400),
        ("GET", "/connections?limit=x", "", 400),
        ("GET", "/connections?after=x", "", 400),
        ("GET", "/connections?address=localhost", "", 400),
        ("GET", "/connections?node=x", "", 400),
        ("GET", "/connections?sort=age", "", 400),
        ("GET", &format!("/connections?sort=unsent&after={NOBODY}"), "", 400),
        ("GET", &format!("/refusals?user={}", "x".repeat(2_000)), "", 400),
        ("POST", "/connections", "", 405),
        ("OPTIONS", "/log-level", "", 204),
        ("DELETE", "/connections/x", "", 404),
        ("DELETE", &format!("/connections/{NOBODY}"), "", 404),
        ("DELETE", &format!("/connections/{NOBODY}?reconnect=perhaps"), "", 400),
        ("POST", "/erasures", "", 200),
        ("POST", "/erasures?channel=user:ada", "", 400),
        ("POST", "/erasures", r#"{"user":"ada"}"#, 400),
        ("POST", "/erasures/1", "", 404),
        ("PUT", "/log-level", "", 400),
        ("PUT", "/log-level", r#"{"level":"trace"}"#, 400),
    ] {
        assert_eq!(app.request(method, target, API_TOKEN, "", text).status, status, "{method} {target}");
    }
    assert_eq!(app.manage("GET", "/log-level", "")[0]["level"], "info");
}

#[test]
fn rows_describe_clients_and_can_be_filtered() {
    let mut app = start(&[]);
    let now = app.node.seconds();
    let [ada, other, bob] =
        [("ada", "room:1"), ("ada", "room:a+b"), ("bob", "room:1")].map(|(user, room)| join(&mut app, user, room).1);
    let node = app.manage("GET", "/cluster", "")["id"].take();
    let row = json!({"client": bob, "node": node, "transport": "websocket", "address": "192.0.2.1", "user": "bob",
        "connected": now, "expires": now + 3600, "channels": ["room:1"], "subscriptions": 1, "unsent": 0, "skipped": 0});
    assert_eq!(app.manage("GET", "/connections?user=bob", ""), json!([row]));
    assert_eq!(listed(&mut app, "user=ada"), sorted([&ada, &other]));
    assert_eq!(listed(&mut app, "user=ada&channel=room:a+b"), sorted([&other]));
    let id = app.manage("GET", "/channels/room:1", "")["id"].as_str().unwrap().to_lowercase();
    assert_eq!(listed(&mut app, &format!("channel={id}")), sorted([&ada, &bob]));
    assert_eq!(listed(&mut app, "address=::ffff:192.0.2.1&user=&channel=").len(), 3);
    assert_eq!(listed(&mut app, "search=DA"), sorted([&ada, &other]));
    for query in ["user=Ada", "search=eve", "search=da&user=bob", "channel=room:2", "address=192.0.2.2", "node=1"] {
        assert_eq!(listed(&mut app, query), [""; 0], "{query}");
    }
}

#[test]
fn the_slowest_come_first_and_skipped_messages_are_counted() {
    let mut app = start(&[]);
    app.manage("PUT", "/channels/room:skip", r#"{"slow":"skip","sendBuffer":"4KiB"}"#);
    let clients = ["room:1", "room:1", "room:skip"].map(|room| join(&mut app, "ada", room));
    for (socket, _) in &clients[1..] {
        app.node.stall(socket.conn);
    }
    app.manage("POST", "/channels/room:1/messages", &"x".repeat(20_000));
    for _ in 0..5 {
        app.manage("POST", "/channels/room:skip/messages", &"x".repeat(5_000));
    }
    let rows = app.manage("GET", "/connections?sort=unsent&limit=2", "");
    let found: Vec<_> =
        rows.as_array().unwrap().iter().map(|row| json!([row["client"], row["unsent"], row["skipped"]])).collect();
    assert_eq!(found, [json!([clients[1].1, 20_004, 0]), json!([clients[2].1, 5_004, 3])]);
}

#[test]
fn a_scan_of_many_connections_takes_several_iterations() {
    let mut app = start(&[]);
    let first = join(&mut app, "ada", "room:1").1;
    for _ in 0..9_000 {
        app.node.open([192, 0, 2, 9].into(), false);
    }
    let last = join(&mut app, "ada", "room:1").1;
    let conn = app.send("GET", "/connections", API_TOKEN, "", "");
    app.node.advance(Duration::from_nanos(1));
    assert!(app.node.response(conn).is_none(), "two steps cover 8,192 positions");
    app.node.advance(Duration::from_nanos(1));
    let list = body(&app.node.response(conn).unwrap());
    assert_eq!(
        [&list["data"][0]["client"], &list["data"][1]["client"]],
        sorted([&first, &last]).iter().collect::<Vec<_>>()[..]
    );
}

#[test]
#[ignore = "long: scripts/test-long"]
fn pages_that_are_cut_by_size_omit_nobody() {
    let mut app = start(&["WRS_PUSHER_APP=3:key:secret"]);
    for _ in 0..24 {
        let socket = app.socket("/app/key?protocol=7", "");
        for number in 0..260 {
            let subscribe = json!({"event": "pusher:subscribe", "data": {"channel": format!("{number:0200}")}});
            app.node.write_text(socket.conn, &subscribe.to_string());
        }
        app.wait(Duration::from_millis(100));
    }
    let (mut rows, mut pages, mut after) = (Vec::<Value>::new(), 0, Some(String::new()));
    while let Some(last) = after {
        let page = body(&app.request("GET", &format!("/connections?after={last}"), API_TOKEN, "", ""));
        rows.extend(page["data"].as_array().unwrap().clone());
        pages += 1;
        after = page["next"].as_str().map(str::to_owned);
    }
    assert_eq!((rows.len(), pages), (24, 3));
    assert!(rows.is_sorted_by(|one, next| one["client"].as_str() < next["client"].as_str()));
    assert!(rows.iter().all(|row| row["subscriptions"] == 260 && row["channels"].as_array().unwrap().len() == 256));
}

#[test]
fn a_silent_shard_makes_its_node_missing_after_two_seconds() {
    let mut app = start(&[]);
    let node = app.manage("GET", "/cluster", "")["id"].take();
    let clients = [(); 2].map(|()| join(&mut app, "ada", "room:1").1);
    app.node.holds_messages = true;
    let list = app.send("GET", "/connections", API_TOKEN, "", "");
    // Connections alternate between the shards, so this client is on the other one.
    let close = app.send("DELETE", &format!("/connections/{}", clients[0]), API_TOKEN, "", "");
    app.wait(Duration::from_millis(1_900));
    assert!(app.node.response(list).is_none() && app.node.response(close).is_none());
    app.wait(Duration::from_millis(100));
    let list = body(&app.node.response(list).unwrap());
    assert_eq!((&list["missing"], list["data"].as_array().unwrap().len()), (&json!([node]), 1));
    assert_eq!(app.node.response(close).unwrap().status, 504);
}

#[test]
fn lists_that_wait_are_limited() {
    let mut app = start(&[]);
    app.node.holds_messages = true;
    let conns = [(); 34].map(|()| app.send("GET", "/refusals", API_TOKEN, "", ""));
    let statuses = conns.map(|conn| app.node.response(conn).map(|response| response.status));
    assert_eq!((statuses[31], statuses[32], statuses[33]), (None, Some(503), Some(503)));
    app.node.holds_messages = false;
    app.wait(Duration::from_millis(100));
    assert_eq!(app.request("GET", "/refusals", API_TOKEN, "", "").status, 200);
}

#[test]
fn a_refresh_reaches_the_connection_on_either_shard() {
    let mut app = start(&[]);
    let (socket, id) = join(&mut app, "ada", "room:1");
    let (target, now) = (format!("/connections/{id}/token"), app.node.seconds());
    let put = |app: &mut App, token: &str| app.request("PUT", &target, token, "", "").status;
    for expires in [now + 7_000, now + 8_000, now + 9_000] {
        let token = app.jwt("ada", &json!({"exp": expires}));
        assert_eq!([put(&mut app, &token), put(&mut app, &token)], [200; 2]);
        assert_eq!(app.manage("GET", "/connections", "")[0]["expires"], expires);
    }
    let (bob, expired) = (app.jwt("bob", &json!({})), app.jwt("ada", &json!({"iat": now - 99, "exp": now - 60})));
    let statuses = [&*bob, &expired, "", API_TOKEN].map(|token| put(&mut app, token));
    assert_eq!((statuses, app.close_code(&socket)), ([404, 401, 401, 401], None));
    assert_eq!(app.manage("GET", "/refusals?user=bob", "")[0]["status"], 404);
    assert_eq!(app.manage("GET", "/refusals?search=OB", ""), app.manage("GET", "/refusals?user=bob", ""));
    let token = app.jwt("ada", &json!({"wrs": {"receive": ["room:2"]}}));
    assert_eq!((put(&mut app, &token), app.close_code(&socket)), (200, Some(4403)));
    assert_eq!(put(&mut app, &token), 404);
}

#[test]
fn the_log_level_starts_with_the_setting_and_can_be_changed() {
    let mut app = start(&["WRS_DEBUG=true"]);
    assert_eq!(app.manage("GET", "/log-level", "")[0]["level"], "debug");
    assert_eq!(app.manage("PUT", "/log-level", "level=WARN")[0]["level"], "warn");
    assert_eq!([(); 2].map(|()| app.manage("GET", "/log-level", "")[0]["level"].take()), ["warn"; 2]);
    assert_eq!(app.node.lines.iter().filter(|line| *line == "warn log-level-changed to=\"warn\"").count(), 1);
}
