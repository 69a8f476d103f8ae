//! The channel settings `slow` and `sendBuffer`.

use std::ops::Range;

use serde_json::{Value, json};
use wrs_tests::kit::client::UPGRADE;
use wrs_tests::kit::node::Conn;

use super::app::{API_TOKEN, App, Socket};

/// Five of these exceed a send buffer of 4 KiB on every transport, and three do not.
const MESSAGE_BYTES: usize = 1_000;

/// A node with the channel `news:top`.
fn start(mut settings: Value) -> App {
    settings["pattern"] = "pub-sub".into();
    settings["allow"] = json!([{"channels": "news:*", "may": ["receive", "send"]}]);
    let mut app = App::start(&json!({ "news": settings }), &[]);
    app.manage("PUT", "/channels/news:top", "");
    app
}

fn message(number: usize) -> String {
    format!("#{number}#{}", "x".repeat(MESSAGE_BYTES))[..MESSAGE_BYTES].to_owned()
}

fn publish(app: &mut App, numbers: Range<usize>) {
    for number in numbers {
        app.manage("POST", "/channels/news:top/messages", &message(number));
    }
}

/// The numbers of the messages that a connection has received, in any encoding.
fn received(app: &App, conn: Conn) -> Vec<usize> {
    app.node.text(conn).split('#').skip(1).step_by(2).map(|number| number.parse().unwrap()).collect()
}

fn stalled(app: &mut App, target: &str) -> Socket {
    let socket = app.socket(target, API_TOKEN);
    app.node.stall(socket.conn);
    socket
}

fn stalled_stream(app: &mut App, target: &str) -> Conn {
    let conn = app.send("GET", target, API_TOKEN, "", "");
    app.node.stall(conn);
    conn
}

fn skipped_total(app: &mut App) -> usize {
    let metrics = String::from_utf8(app.request("GET", "/metrics", API_TOKEN, "", "").body.to_vec()).unwrap();
    metrics.lines().find_map(|line| line.strip_prefix("wrs_messages_skipped_total ")).unwrap().parse().unwrap()
}

/// Checks that a reader got the first messages, and then only `last`. Returns how many it has missed.
fn missed(app: &App, conn: Conn, last: usize) -> usize {
    let received = received(app, conn);
    let before = received.len() - 1;
    assert!((4..=5).contains(&before), "{received:?}");
    assert_eq!(received, (0..before).chain([last]).collect::<Vec<_>>());
    last - before
}

#[test]
fn a_reader_is_closed_beyond_the_channels_send_buffer() {
    let mut app = start(json!({"sendBuffer": 8192}));
    let (socket, stream) =
        (stalled(&mut app, "/channels/news:top/connect"), stalled_stream(&mut app, "/channels/news:top/events"));
    publish(&mut app, 0..8);
    assert_eq!((app.close_code(&socket), app.node.has_ended(stream)), (None, false));
    publish(&mut app, 8..9);
    assert_eq!((app.close_code(&socket), app.node.has_ended(stream)), (Some(1013), true));
}

#[test]
fn skip_delivers_the_exact_gap_and_the_newest_message_on_single_channel_transports() {
    let mut app = start(json!({"slow": "skip", "sendBuffer": 4096}));
    let fast = app.socket("/channels/news:top/connect", API_TOKEN);
    let raw = stalled(&mut app, "/channels/news:top/connect").conn;
    let events = stalled_stream(&mut app, "/channels/news:top/events");
    let lines = stalled_stream(&mut app, "/channels/news:top/stream");
    let upgrade = format!("{UPGRADE}Sec-WebSocket-Protocol: wrs.cursor\r\n");
    let numbered = app.send("GET", "/channels/news:top/connect", API_TOKEN, &upgrade, "");
    app.node.stall(numbered);
    publish(&mut app, 0..20);
    assert_eq!(received(&app, fast.conn), (0..20).collect::<Vec<_>>());

    let mut total = 0;
    for (conn, gap) in [
        (raw, None),
        (events, Some("event: wrs.gap\ndata: {\"lost\":N}\n\n")),
        (lines, Some("{\"event\":\"gap\",\"lost\":N}\n")),
        (numbered, Some("!gap {\"lost\":N}")),
    ] {
        app.node.resume_reading(conn);
        let (lost, text) = (missed(&app, conn, 19), app.node.text(conn));
        match gap {
            Some(gap) => assert!(text.split_once(&gap.replace('N', &lost.to_string())).unwrap().1.contains("#19#")),
            None => assert!(!text.contains("gap")),
        }
        total += lost;
    }
    assert_eq!(skipped_total(&mut app), total);
    publish(&mut app, 20..22);
    for conn in [raw, events, lines, numbered] {
        assert!(received(&app, conn).ends_with(&[19, 20, 21]) && !app.node.has_ended(conn));
    }
}

#[test]
fn skip_reports_no_gap_if_only_one_message_was_held_and_keeps_its_time_and_sender() {
    let mut app = start(json!({"slow": "skip", "sendBuffer": 4096}));
    let lines = stalled_stream(&mut app, "/channels/news:top/stream");
    publish(&mut app, 0..4);
    app.request("POST", "/channels/news:top/messages", &app.jwt("ada", &json!({})), "", "held");
    let seconds = app.node.seconds();
    app.wait(std::time::Duration::from_secs(2));
    assert!(!app.node.text(lines).contains("held"));
    app.node.resume_reading(lines);
    let text = app.node.text(lines);
    let held: Value = serde_json::from_str(text.lines().find(|line| line.contains("held")).unwrap()).unwrap();
    assert_eq!((held["time"].as_u64().unwrap() / 1_000, held["user"].as_str()), (seconds, Some("ada")));
    assert!(!text.contains("gap"));
}

#[test]
fn skip_holds_no_message_that_the_reader_does_not_want() {
    let mut app = start(json!({"slow": "skip", "sendBuffer": 4096}));
    let reader = stalled(&mut app, "/channels/news:top/connect?echo=false").conn;
    publish(&mut app, 0..10);
    app.node.write_text(reader, &message(99));
    app.node.resume_reading(reader);
    assert_eq!(skipped_total(&mut app), missed(&app, reader, 9));
}

#[test]
fn skip_has_a_default_buffer_of_64_kib() {
    let mut app = start(json!({"slow": "skip"}));
    let reader = stalled(&mut app, "/channels/news:top/connect").conn;
    publish(&mut app, 0..80);
    assert_eq!(received(&app, reader).len(), (64 << 10) / (MESSAGE_BYTES + 4) + 1);
}

#[test]
fn a_slow_reader_continues_from_the_history_without_loss() {
    for slow in ["close", "skip"] {
        let mut app = start(json!({"slow": slow, "sendBuffer": 4096, "history": true}));
        let reader = stalled(&mut app, "/channels/news:top/connect").conn;
        publish(&mut app, 0..20);
        assert_eq!(received(&app, reader).len(), 5);
        app.node.resume_reading(reader);
        assert_eq!(received(&app, reader), (0..20).collect::<Vec<_>>());
    }
}

#[test]
fn a_gap_in_the_history_closes_a_raw_websocket_unless_the_channel_skips() {
    for (slow, code) in [("close", Some(1013)), ("skip", None)] {
        let mut app = start(json!({"slow": slow, "sendBuffer": 4096, "history": {"size": 1}}));
        let reader = stalled(&mut app, "/channels/news:top/connect");
        publish(&mut app, 0..20);
        app.node.resume_reading(reader.conn);
        assert_eq!(app.close_code(&reader), code);
        if code.is_none() {
            assert_eq!(skipped_total(&mut app), missed(&app, reader.conn, 19));
        }
    }
}

#[test]
fn skip_applies_per_channel_on_connections_with_many_channels() {
    let allow = |namespace: &str| json!([{"channels": format!("{namespace}:*"), "may": ["receive"]}]);
    let namespaces = json!({
        "news": {"pattern": "pub-sub", "slow": "skip", "sendBuffer": 4096, "presence": true, "allow": allow("news")},
        "chat": {"pattern": "pub-sub", "allow": allow("chat")},
    });
    let mut app = App::start(&namespaces, &[]);
    let readers = [
        stalled(&mut app, "/connect?channels=news:top,chat:1").conn,
        stalled_stream(&mut app, "/events?channels=news:top,chat:1"),
        stalled_stream(&mut app, "/stream?channels=news:top,chat:1"),
    ];
    publish(&mut app, 0..20);
    app.manage("POST", "/channels/chat:1/messages", "not skipped");
    app.socket("/channels/news:top/connect", &app.jwt("ada", &json!({})));
    let mut all_lost = Vec::new();
    for conn in readers {
        app.node.resume_reading(conn);
        let (lost, text) = (missed(&app, conn, 19), app.node.text(conn));
        let gap = format!(r#""channel":"news:top","cursor":null,"lost":{lost}}}"#);
        assert!(text.split_once(&gap).expect(&text).1.contains("#19#"));
        assert!(text.contains("not skipped") && text.contains(r#""user":"ada""#), "{text}");
        all_lost.push(lost as u64);
    }
    let connections = app.manage("GET", "/connections?channel=chat:1", "");
    let mut skipped: Vec<_> =
        connections.as_array().unwrap().iter().map(|row| row["skipped"].as_u64().unwrap()).collect();
    skipped.sort_unstable();
    all_lost.sort_unstable();
    assert_eq!(skipped, all_lost);
    publish(&mut app, 20..21);
    assert!(readers.iter().all(|conn| received(&app, *conn).ends_with(&[19, 20])));
}

#[test]
fn a_channels_send_buffer_closes_a_connection_with_many_channels() {
    let mut app = start(json!({"sendBuffer": 8192}));
    let reader = stalled(&mut app, "/connect?channels=news:top");
    publish(&mut app, 0..7);
    assert_eq!(app.close_code(&reader), None);
    publish(&mut app, 7..9);
    assert_eq!(app.close_code(&reader), Some(1013));
}
