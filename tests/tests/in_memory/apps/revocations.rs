//! The routes of `/revocations`, and the lifetime of their entries.

use std::time::Duration;

use serde_json::{Value, json};
use wrs_tests::kit::node::Node;

use super::app::{API_TOKEN, App, body};

fn start(settings: &[&str]) -> App {
    let allow = json!([{"channels": "room:*", "may": ["receive"]}]);
    App::start(&json!({"room": {"pattern": "pub-sub", "history": true, "allow": allow}}), settings)
}

fn revoke(app: &mut App, request: &Value) -> u64 {
    app.manage("POST", "/revocations", &request.to_string())["notBefore"].as_u64().unwrap()
}

fn is_accepted(app: &mut App, token: &str) -> bool {
    app.request("GET", "/channels/room:1/messages", token, "", "").status == 200
}

#[test]
fn the_response_waits_for_the_next_second() {
    let mut app = start(&[]);
    let (old, second) = (app.jwt("ada", &json!({})), app.node.seconds());
    let sockets = [0, 1].map(|_| app.socket("/channels/room:1/connect", &old));
    app.wait(Duration::from_millis(300));
    let conn = app.send("POST", "/revocations", API_TOKEN, "", r#"{"user":"ada"}"#);
    app.wait(Duration::from_millis(600));
    assert!(app.node.response(conn).is_none() && sockets.iter().all(|socket| app.close_code(socket) == Some(4401)));
    app.wait(Duration::from_millis(100));
    assert_eq!(body(&app.node.response(conn).unwrap())["data"], json!({"user": "ada", "notBefore": second + 1}));
    let new = app.jwt("ada", &json!({}));
    assert!(!is_accepted(&mut app, &old) && is_accepted(&mut app, &new));
}

#[test]
fn a_ban_is_never_lowered_and_survives_a_reset() {
    let mut app = start(&[]);
    let second = app.node.seconds();
    assert_eq!(revoke(&mut app, &json!({"user": 7, "ban": "1h"})), second + 3_601);
    assert_eq!(revoke(&mut app, &json!({"user": "7"})), second + 3_601);
    assert_eq!(revoke(&mut app, &json!({"user": "7", "ban": -1})), 253_402_300_799);
    app.manage("DELETE", "/reset", "");
    let token = app.jwt("7", &json!({}));
    assert!(!is_accepted(&mut app, &token));
    app.manage("DELETE", "/revocations?user=7", "");
    assert!(is_accepted(&mut app, &token));
    assert_eq!(app.request("DELETE", "/revocations?user=7", API_TOKEN, "", "").status, 404);
}

#[test]
fn entries_are_listed_in_pages_until_they_expire() {
    let mut app = start(&["WRS_JWT_MAX_TTL=10s", "WRS_JWT_LEEWAY=2s"]);
    for user in ["c", "a b", "b"] {
        revoke(&mut app, &json!({ "user": user }));
    }
    let page = |app: &mut App, query: &str| {
        let list = body(&app.request("GET", &format!("/revocations{query}"), API_TOKEN, "", ""));
        json!([list["data"].as_array().unwrap().iter().map(|row| &row["user"]).collect::<Vec<_>>(), list["next"]])
    };
    assert_eq!(page(&mut app, "?limit=2"), json!([["a b", "b"], "b"]));
    assert_eq!(page(&mut app, "?limit=2&after=a+b"), json!([["b", "c"], null]));
    app.wait(Duration::from_millis(11_900));
    assert_eq!(page(&mut app, ""), json!([["b"], null]));
    app.wait(Duration::from_millis(100));
    assert_eq!(page(&mut app, ""), json!([[], null]));
}

#[test]
fn invalid_requests_change_nothing() {
    let mut app = start(&[]);
    let (long, ada) = (json!({"user": "a".repeat(256)}).to_string(), app.jwt("ada", &json!({})));
    for text in [
        "",
        "[]",
        r#"{"user":""}"#,
        r#"{"user":"a\n"}"#,
        &long,
        r#"{"user":"a","ban":"soon"}"#,
        r#"{"user":"a","ban":-2}"#,
    ] {
        assert_eq!(app.request("POST", "/revocations", API_TOKEN, "", text).status, 400, "{text}");
    }
    for (method, target, status) in
        [("DELETE", "/revocations", 400), ("GET", "/revocations?limit=x", 400), ("PUT", "/revocations", 405)]
    {
        assert_eq!(app.request(method, target, API_TOKEN, "", "").status, status, "{method} {target}");
    }
    let mut open = App { node: Node::start(&[]) };
    for method in ["GET", "POST", "DELETE"] {
        let status =
            |app: &mut App, token| app.request(method, "/revocations?user=a", token, "", r#"{"user":"a"}"#).status;
        assert_eq!([status(&mut app, ""), status(&mut app, &ada), status(&mut open, API_TOKEN)], [401, 401, 403]);
    }
    assert_eq!(app.manage("GET", "/revocations", ""), json!([]));
}
