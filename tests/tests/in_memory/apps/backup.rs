//! `GET /backup`: who may ask, backpressure, and one backup at a time.

use std::time::Duration;

use serde_json::json;
use wrs_core::unstable::backup::Reader;
use wrs_tests::kit::node::{Conn, Node};

use super::app::{API_TOKEN, App, body};

const SECOND: Duration = Duration::from_secs(1);

fn start(settings: &[&str]) -> App {
    let namespaces = json!({"log": {"pattern": "pub-sub", "durable": true, "history": {"bytes": "64MiB"}}});
    App::start(&namespaces, &[&["WRS_DATA_DIR=data", "WRS_KEEPALIVE_TIMEOUT=10m"], settings].concat())
}

/// A node with 4 MB of messages.
fn filled(settings: &[&str]) -> App {
    let mut app = start(settings);
    for _ in 0..40 {
        app.manage("POST", "/channels/log:a/messages", &"x".repeat(100_000));
    }
    app
}

/// The catalogue's description and the size of the rows.
fn verify(file: &[u8]) -> (String, u64) {
    let mut reader = Reader::default();
    reader.push(file, |_| Ok(())).unwrap();
    let row_bytes = reader.row_bytes();
    (reader.finish().unwrap().1.to_string(), row_bytes)
}

fn back_up(app: &mut App) -> (String, u64) {
    let response = app.request("GET", "/backup", API_TOKEN, "", "");
    assert_eq!(response.status, 200);
    verify(&response.body)
}

/// Starts a backup whose client does not read.
fn stalled(app: &mut App) -> Conn {
    app.node.stalls_new_clients = true;
    let conn = app.send("GET", "/backup", API_TOKEN, "", "");
    app.node.stalls_new_clients = false;
    for _ in 0..4 {
        app.wait(SECOND);
    }
    conn
}

#[test]
fn the_api_token_is_required_under_every_rule() {
    for rules in ["manage", "*:*", "POST:/channels/log:a/messages"] {
        let mut app = start(&[&format!("WRS_AUTH_RESOURCES={rules}")]);
        let own = body(&app.request("PUT", "/channels/log:a", API_TOKEN, "", "{}"))["token"].take();
        let jwt = app.jwt("ada", &json!({"wrs": {"receive": ["log:*"], "send": ["log:*"]}}));
        for token in ["", "wrong", &jwt, own.as_str().unwrap()] {
            assert_eq!(app.request("GET", "/backup", token, "", "").status, 401, "{rules} {token}");
        }
        assert!(back_up(&mut app).0.contains("1 (1 durable)"), "{rules}");
    }
    for settings in [&[][..], &["WRS_AUTH=false", &*format!("WRS_AUTH_TOKEN={API_TOKEN}")]] {
        let mut open = App { node: Node::start(settings) };
        assert_eq!(open.request("GET", "/backup", API_TOKEN, "", "").status, 403);
    }
}

#[test]
fn a_catalogue_of_many_parts_is_backed_up_without_a_data_directory() {
    let mut app = App::start(&json!({}), &[]);
    for _ in 0..600 {
        app.manage("POST", "/channels", r#"{"pattern":"pub-sub"}"#);
    }
    let (description, row_bytes) = back_up(&mut app);
    assert!(description.contains("600 (0 durable)") && row_bytes == 0, "{description}");
}

#[test]
fn a_slow_client_holds_up_only_other_backups() {
    let mut app = filled(&[]);
    let conn = stalled(&mut app);
    assert!(app.node.text(conn).len() < 3_000_000, "more than one part is queued");
    // Connections alternate between the shards.
    for _ in 0..2 {
        let refusal = app.request("GET", "/backup", API_TOKEN, "", "");
        assert_eq!((refusal.status, &body(&refusal)["code"]), (409, &json!("backup-running")));
    }
    app.manage("POST", "/channels/log:later/messages", &"y".repeat(100_000));
    assert_eq!(app.request("DELETE", "/channels/log:a", API_TOKEN, "", "").status, 200);
    for _ in 0..4 {
        app.wait(SECOND);
    }
    app.node.resume_reading(conn);
    app.wait(SECOND);
    let (description, row_bytes) = verify(&app.node.response(conn).unwrap().body);
    assert!(description.contains("1 (1 durable)") && (4_000_000..4_100_000).contains(&row_bytes), "{row_bytes}");
    assert!(back_up(&mut app).1 < 200_000);
}

#[test]
fn an_aborted_backup_reports_its_cause_and_makes_room_for_the_next() {
    let mut app = filled(&[]);
    let conn = stalled(&mut app);
    app.node.disconnect(conn);
    assert!(app.node.lines.iter().any(|line| line.contains("backup-failed")));
    let conn = stalled(&mut app);
    for _ in 0..60 {
        app.wait(SECOND);
    }
    assert!(app.node.text(conn).contains("read too little for a minute") && app.node.response(conn).is_none());
    assert!(back_up(&mut app).1 > 4_000_000);
    let conn = stalled(&mut app);
    app.node.drain();
    assert!(app.node.text(conn).contains("the node is shutting down") && app.node.response(conn).is_none());
}

#[test]
fn a_backup_is_refused_while_the_disk_hangs() {
    let mut app = start(&[]);
    app.manage("POST", "/channels/log:a/messages", "first");
    app.node.holds_storage = true;
    let conn = app.send("GET", "/backup", API_TOKEN, "", "");
    for _ in 0..21 {
        app.wait(SECOND);
    }
    assert_eq!(body(&app.node.response(conn).unwrap())["code"], "storage-unavailable");
    app.node.holds_storage = false;
    assert!(back_up(&mut app).1 > 0);
}

/// Starts a backup whose disk hangs after the first part, for longer than the keepalive timeout.
fn waiting_for_the_disk() -> (App, Conn) {
    let mut app = filled(&["WRS_KEEPALIVE_TIMEOUT=5s"]);
    let conn = stalled(&mut app);
    app.node.holds_storage = true;
    app.node.resume_reading(conn);
    app.wait(10 * SECOND);
    assert!(!app.node.has_ended(conn) && app.node.response(conn).is_none());
    (app, conn)
}

#[test]
fn a_backup_waits_for_the_disk_beyond_the_keepalive_timeout() {
    let (mut app, conn) = waiting_for_the_disk();
    app.node.holds_storage = false;
    app.wait(SECOND);
    assert!(verify(&app.node.response(conn).unwrap().body).1 > 4_000_000);
}

#[test]
fn a_backup_ends_with_a_log_event_when_the_disk_has_hung_for_a_minute() {
    let (mut app, conn) = waiting_for_the_disk();
    app.wait(51 * SECOND);
    assert!(app.node.has_ended(conn) && app.node.response(conn).is_none());
    assert!(app.node.lines.iter().any(|line| line.contains(r#"reason="no-response""#)), "{:?}", app.node.lines);
}
