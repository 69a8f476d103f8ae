//! `GET /namespaces`, and the gauge of the fullest one.

use serde_json::{Value, json};
use wrs_tests::kit::node::Node;

use super::app::{API_TOKEN, App, body};
use super::stores::{Store, on_stores};

#[test]
fn a_row_has_the_settings_the_rules_and_the_number_of_channels() {
    let allow = json!([
        {"channels": "room:{/org/id}:*", "may": ["send", "receive"], "if": {"role": "staff", "level": 2}},
        {"channels": ["room:top", "room:news"], "may": "receive", "anonymous": true},
    ]);
    let namespaces = json!({
        "room": {"pattern": "pub-sub", "history": {"size": 5}, "presence": true, "maxChannels": 7, "allow": allow},
        "jobs": {"pattern": "work-queue"},
        "log": {"pattern": "pub-sub", "durable": true, "closable": true},
        "manual": {},
    });
    let mut app = App::start(&namespaces, &["WRS_DATA_DIR=data"]);
    for name in ["room:a", "room:b", "rooms:a"] {
        app.manage("PUT", &format!("/channels/{name}"), r#"{"pattern":"pub-sub"}"#);
    }
    let row = |name: &str, fields: Value| {
        let mut row = json!({
            "name": name, "pattern": null, "history": false, "durable": false, "closable": false, "presence": false, "wildcards": false,
            "bridge": null, "channels": 0, "maxChannels": 100_000, "allow": [], "authorize": null,
        });
        row.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        row
    };
    let allow = json!([
        {"channels": ["room:{/org/id}:*"], "may": ["receive", "send"], "if": {"role": "staff", "level": 2}, "anonymous": false},
        {"channels": ["room:top", "room:news"], "may": ["receive"], "anonymous": true},
    ]);
    let room = json!({"pattern": "pub-sub", "history": true, "presence": true, "channels": 2, "maxChannels": 7, "allow": allow});
    let expected = json!([
        row("jobs", json!({"pattern": "work-queue", "durable": true})),
        row("log", json!({"pattern": "pub-sub", "history": true, "durable": true, "closable": true})),
        row("manual", json!({})),
        row("room", room),
    ]);
    assert_eq!(app.manage("GET", "/namespaces", ""), expected);
}

#[test]
fn the_gauge_follows_the_namespace_that_is_nearest_to_its_limit() {
    fn scenario() {
        let namespace = |limit: u64| json!({"pattern": "pub-sub", "history": true, "maxChannels": limit});
        let mut app = App::start(&json!({"room": namespace(10), "user": namespace(3)}), &[]);
        assert_eq!(app.metric("wrs_fullest_namespace_percent"), 0);
        for (method, path, percent) in [
            ("POST", "room:a/messages", 10),
            ("POST", "room:b/messages", 20),
            ("POST", "user:a/messages", 33),
            ("DELETE", "user:a", 20),
        ] {
            app.manage(method, &format!("/channels/{path}"), if method == "POST" { "hello" } else { "" });
            assert_eq!(app.metric("wrs_fullest_namespace_percent"), percent, "{method} {path}");
        }
    }
    on_stores(&[Store::Memory, Store::Disk, Store::Redis], &[scenario]);
}

#[test]
fn the_list_is_paged_by_name() {
    let mut app = App::start(&json!({"c": {}, "a+b": {}, "a": {}}), &[]);
    for (query, names, next) in [
        ("limit=2", &["a", "a+b"][..], json!("a+b")),
        ("limit=1&after=a+b", &["c"], Value::Null),
        ("after=b", &["c"], Value::Null),
        ("after=c", &[], Value::Null),
    ] {
        let page = body(&app.request("GET", &format!("/namespaces?{query}"), API_TOKEN, "", ""));
        let found: Vec<_> = page["data"].as_array().unwrap().iter().map(|row| row["name"].as_str().unwrap()).collect();
        assert_eq!((&found[..], &page["next"]), (names, &next), "{query}");
    }
    assert_eq!(app.request("GET", "/namespaces?limit=0", API_TOKEN, "", "").status, 400);
}

#[test]
fn the_list_needs_the_api_token_under_every_access_rule() {
    let token = format!("WRS_AUTH_TOKEN={API_TOKEN}");
    let one_channel = App { node: Node::start(&["WRS_AUTH=true", &token, "WRS_AUTH_RESOURCES=*:/channels/room:1"]) };
    for mut app in [App::start(&json!({"room": {}}), &[]), one_channel] {
        let jwt = app.jwt("ada", &json!({}));
        for (token, status) in [("", 401), ("wrong", 401), (&jwt, 401), (API_TOKEN, 200)] {
            assert_eq!(app.request("GET", "/namespaces", token, "", "").status, status, "{token}");
        }
        assert_eq!(app.request("POST", "/namespaces", API_TOKEN, "", "").status, 405);
    }
    let mut open = App { node: Node::start(&[]) };
    assert_eq!(open.request("GET", "/namespaces", "", "", "").status, 403);
}
