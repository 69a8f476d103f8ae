//! Closing a stream: `POST /channels/{id}/close`, and what each kind of reader and publisher sees.

use std::time::Duration;

use serde_json::{Value, json};
use wrs_tests::kit::client::Response;
use wrs_tests::kit::node::Conn;

use super::app::{API_TOKEN, App, body};
use super::stores::{Store, on_stores};

const A: &str = "/channels/answer:a";
const B: &str = "/channels/answer:b";

fn start(settings: &[&str]) -> App {
    let namespaces = json!({
        "answer": {"pattern": "pub-sub", "history": {"size": 5_000, "bytes": "8MiB"}, "closable": true},
        "short": {"pattern": "pub-sub", "history": {"size": 1, "bytes": 4, "ttl": "1s"}, "closable": true},
        "brief": {"pattern": "pub-sub", "history": true, "closable": true, "timeout": "4s"},
        "room": {"pattern": "pub-sub"},
    });
    App::start(&namespaces, settings)
}

fn post(app: &mut App, target: &str, headers: &str, text: &str) -> Response {
    app.request("POST", target, API_TOKEN, headers, text)
}

/// Returns the receipt's cursor.
fn write(app: &mut App, channel: &str, resource: &str, text: &str) -> String {
    app.manage("POST", &format!("{channel}/{resource}"), text)["cursor"].as_str().unwrap().to_owned()
}

fn error(response: &Response) -> (u16, String) {
    (response.status, body(response)["code"].as_str().unwrap_or_default().to_owned())
}

fn get(app: &mut App, target: &str) -> Conn {
    let conn = app.send("GET", target, API_TOKEN, "", "");
    app.node.advance(Duration::from_millis(10));
    conn
}

fn poll(app: &mut App, target: &str) -> Value {
    let conn = get(app, target);
    body(&app.node.response(conn).expect("the poll waits"))
}

fn texts(page: &Value) -> Vec<&str> {
    page["data"].as_array().unwrap().iter().map(|message| message["data"].as_str().unwrap()).collect()
}

/// The lines of a streaming response that has ended, without chunk sizes and `retry`.
fn lines(app: &App, conn: Conn) -> Vec<String> {
    let text = app.node.text(conn);
    assert!(app.node.has_ended(conn) && text.ends_with("\r\n0\r\n\r\n"), "{text}");
    let chunks: String = text.split_once("\r\n\r\n").unwrap().1.split("\r\n").skip(1).step_by(2).collect();
    chunks.lines().filter(|line| !line.is_empty() && !line.starts_with("retry")).map(str::to_owned).collect()
}

#[test]
fn closing_appends_the_last_message_and_can_be_repeated() {
    let mut app = start(&[]);
    let first = post(&mut app, &format!("{A}/messages"), "Idempotency-Key: k\r\n", "one");
    assert_eq!(app.manage("GET", A, "").get("closed"), None);
    let closed = post(&mut app, &format!("{A}/close"), "Idempotency-Key: k\r\n", "two");
    let end = body(&closed)["data"]["cursor"].take();
    assert!(end.as_str().unwrap().ends_with("-3"), "{end}");
    let channel = app.manage("GET", A, "");
    assert_eq!((&channel["closed"], &channel["cursor"]), (&json!(true), &end));
    assert_eq!(app.manage("GET", "/channels", "")[0]["closed"], true);

    assert_eq!(write(&mut app, A, "close", ""), end);
    assert_eq!(body(&post(&mut app, &format!("{A}/close"), "Idempotency-Key: k\r\n", "two")), body(&closed));
    assert_eq!(body(&post(&mut app, &format!("{A}/messages"), "Idempotency-Key: k\r\n", "one")), body(&first));
    for resource in ["messages", "close"] {
        assert_eq!(error(&post(&mut app, &format!("{A}/{resource}"), "", "late")), (409, "closed".into()));
    }
    let page = poll(&mut app, &format!("{A}/messages"));
    assert_eq!((texts(&page), &page["closed"], &page["cursor"]), (vec!["one", "two"], &json!(true), &end));
}

#[test]
fn a_close_is_checked_like_a_publish() {
    let mut app = start(&["WRS_MAX_BODY_SIZE=1024", "WRS_MAX_MESSAGE_SIZE=4096"]);
    let plain = app.manage("PUT", "/channels/other:1", r#"{"pattern":"pub-sub","history":true}"#);
    for channel in ["room:1", "other:1", plain["id"].as_str().unwrap()] {
        assert_eq!(error(&post(&mut app, &format!("/channels/{channel}/close"), "", "")), (409, "not-closable".into()));
    }
    write(&mut app, A, "messages", "one");
    let close = format!("{A}/close");
    let reader = body(&post(&mut app, &format!("{A}/tokens"), "", r#"{"may":["receive"]}"#))["token"].take();
    assert_eq!(app.request("POST", &close, reader.as_str().unwrap(), "", "").status, 403);
    assert_eq!(app.request("POST", &close, "", "", "").status, 401);
    assert_eq!(app.request("GET", &close, API_TOKEN, "", "").field("allow"), Some("POST, OPTIONS"));
    assert_eq!(post(&mut app, "/channels/0000-0000/close", "", "").status, 404);
    assert_eq!(post(&mut app, &close, "", &"x".repeat(4_097)).status, 413);
    assert_eq!(app.manage("GET", A, "").get("closed"), None);
    assert_eq!(post(&mut app, &close, "", &"x".repeat(4_096)).status, 200);
}

#[test]
fn a_rule_that_guards_publishing_also_guards_closing() {
    let mut app = start(&["WRS_AUTH_RESOURCES=POST:/channels/[^/]*/messages"]);
    let settings = r#"{"pattern":"pub-sub","history":true,"closable":true}"#;
    let created = body(&post(&mut app, "/channels", "", settings));
    let close = format!("/channels/{}/close?token={}", created["data"]["id"], created["token"]).replace('"', "");
    assert_eq!(app.request("POST", &close, "", "", "last").status, 401);
    assert_eq!(post(&mut app, &close, "", "last").status, 200);
}

#[test]
fn websockets_get_4410_after_the_last_message() {
    let mut app = start(&[]);
    let one = write(&mut app, A, "messages", "one");
    let connect = |app: &mut App, since: &str| app.socket(&format!("{A}/connect?since={since}"), API_TOKEN);
    let mut sockets = vec![(connect(&mut app, "now"), &["two"][..]), (connect(&mut app, "all"), &["one", "two"])];
    let end = write(&mut app, A, "close", "two");
    for (since, wanted) in [
        ("all", &["one", "two"][..]),
        (&one, &["two"]),
        ("-1", &["two"]),
        ("now", &[]),
        (&end, &[]),
        ("1h", &["one", "two"]),
    ] {
        sockets.push((connect(&mut app, since), wanted));
    }
    app.wait(Duration::from_secs(2));
    sockets.push((connect(&mut app, "1s"), &[]));
    for (index, (mut socket, wanted)) in sockets.into_iter().enumerate() {
        assert_eq!(app.texts(&mut socket), wanted, "socket {index}");
        assert_eq!((app.close_code(&socket), app.node.pieces(socket.conn).len()), (Some(4410), wanted.len() + 2));
    }
    assert_eq!(app.manage("GET", A, "")["clients"], 0);
    assert_eq!(app.manage("GET", "/refusals", ""), json!([]));
}

#[test]
fn a_slow_reader_gets_every_message_before_the_end() {
    let mut app = start(&["WRS_SEND_BUFFER=64KiB", "WRS_MAX_MESSAGE_SIZE=16KiB"]);
    write(&mut app, A, "messages", "first");
    let mut socket = app.socket(&format!("{A}/connect"), API_TOKEN);
    app.node.stall(socket.conn);
    let messages: Vec<String> = (0..60).map(|number| format!("{number:010000}")).collect();
    for message in &messages {
        write(&mut app, A, "messages", message);
    }
    write(&mut app, A, "close", "");
    assert_eq!(app.close_code(&socket), None);
    app.node.resume_reading(socket.conn);
    app.wait(Duration::from_millis(200));
    assert!(app.texts(&mut socket) == messages);
    assert_eq!(app.close_code(&socket), Some(4410));
}

#[test]
fn a_reader_has_time_to_read_the_last_page() {
    let mut app = start(&[]);
    write(&mut app, A, "close", "last");
    app.node.holds_messages = true;
    let socket = app.socket(&format!("{A}/connect?since=all"), API_TOKEN);
    app.node.stall(socket.conn);
    app.node.holds_messages = false;
    let connections = |app: &mut App| {
        let metrics = String::from_utf8(app.request("GET", "/metrics", API_TOKEN, "Connection: close\r\n", "").body);
        metrics.unwrap().lines().find_map(|line| line.strip_prefix("wrs_connections ")?.parse::<u64>().ok()).unwrap()
    };
    app.wait(Duration::from_secs(1));
    let before = connections(&mut app);
    app.wait(Duration::from_secs(9));
    assert_eq!((app.close_code(&socket), connections(&mut app)), (Some(4410), before));
}

#[test]
fn streams_end_with_the_close_event_and_an_event_source_stops() {
    let mut app = start(&[]);
    write(&mut app, A, "messages", "one");
    let live = ["events", "stream"].map(|resource| get(&mut app, &format!("{A}/{resource}")));
    let end = write(&mut app, A, "close", "two");
    let late = ["events", "stream"].map(|resource| get(&mut app, &format!("{A}/{resource}?since=-1")));
    for [events, stream] in [live, late] {
        let wanted = ["data: two", &format!("id: {end}"), "event: wrs.close", r#"data: {"code":4410}"#];
        assert!(lines(&app, events).ends_with(&wanted.map(str::to_owned)), "{:?}", lines(&app, events));
        let [_, message, close] = &lines(&app, stream)[..] else { panic!("{}", app.node.text(stream)) };
        assert!(message.contains(r#""data":"two""#) && close == r#"{"event":"close","code":4410}"#);
    }
    let resumed = app.request("GET", &format!("{A}/events"), API_TOKEN, &format!("Last-Event-ID: {end}\r\n"), "");
    assert_eq!((resumed.status, resumed.field("cache-control")), (204, Some("no-store")));
    let stream = get(&mut app, &format!("{A}/stream?since={end}"));
    let [open, close] = &lines(&app, stream)[..] else { panic!("{}", app.node.text(stream)) };
    assert!(open.contains(&end) && open.contains("exact") && close.contains("4410"), "{open} {close}");
    assert_eq!(app.manage("GET", A, "")["clients"], 0);
}

#[test]
fn polls_report_the_end_without_waiting() {
    let mut app = start(&[]);
    let one = write(&mut app, A, "messages", "one");
    let waiting = [1, 2].map(|limit| get(&mut app, &format!("{A}/messages?since={one}&wait=30s&limit={limit}")));
    let closed = post(&mut app, &format!("{A}/close"), "Content-Type: application/x-ndjson\r\n", "two\nthree\n");
    let end = body(&closed)["data"]["cursor"].take();
    let [cut, whole] = waiting.map(|conn| app.node.response(conn).unwrap());
    assert!(cut.field("link").is_some() && whole.field("link").is_none());
    let (cut, whole) = (body(&cut), body(&whole));
    assert_eq!((texts(&cut), cut.get("closed"), &cut["more"]), (vec!["two"], None, &json!(true)));
    assert_eq!((texts(&whole), &whole["closed"], &whole["cursor"]), (vec!["two", "three"], &json!(true), &end));
    for (query, wanted) in [
        (format!("since={}", cut["cursor"].as_str().unwrap()), &["three"][..]),
        (format!("since={}", whole["data"][1]["cursor"].as_str().unwrap()), &[]),
        ("since=now".to_owned(), &[]),
        ("since=-2".to_owned(), &["two", "three"]),
        ("order=newest&limit=2".to_owned(), &["three", "two"]),
    ] {
        let page = poll(&mut app, &format!("{A}/messages?wait=30s&{query}"));
        assert_eq!((&texts(&page)[..], &page["closed"], &page["cursor"]), (wanted, &json!(true), &end), "{query}");
    }
    let newest = app.request("GET", &format!("{A}/messages?order=newest&since=-2&limit=1"), API_TOKEN, "", "");
    let next = newest.field("link").unwrap().split(['<', '>']).nth(1).unwrap();
    assert_eq!(texts(&poll(&mut app, &format!("{A}/{next}"))), ["two"]);
    let resumed = app.request("GET", &format!("{A}/messages?since={}", end.as_str().unwrap()), API_TOKEN, "", "");
    assert_eq!(error(&resumed), (410, "closed".into()));
}

#[test]
fn the_end_counts_towards_no_limit_and_never_expires() {
    let (mut app, channel) = (start(&[]), "/channels/short:1");
    let one = write(&mut app, channel, "messages", "one");
    let end = write(&mut app, channel, "close", "last");
    assert_eq!(texts(&poll(&mut app, &format!("{channel}/messages"))), ["last"]);
    app.wait(Duration::from_secs(3));
    let page = poll(&mut app, &format!("{channel}/messages?since={one}"));
    assert_eq!(
        (texts(&page).len(), &page["lost"], &page["closed"], &page["cursor"]),
        (0, &json!(1), &json!(true), &json!(end))
    );
    assert_eq!(error(&post(&mut app, &format!("{channel}/messages"), "", "late")), (409, "closed".into()));
}

#[test]
fn a_message_that_looks_like_the_end_is_a_message() {
    let mut app = start(&[]);
    write(&mut app, A, "messages", "one");
    let conn = app.node.open([192, 0, 2, 1].into(), false);
    let head = format!(
        "POST {A}/messages HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer {API_TOKEN}\r\n\
         Content-Type: application/octet-stream\r\nContent-Length: 13\r\n\r\n"
    );
    app.node.write(conn, &[head.as_bytes(), b"\x83\x0b\x00\x07wrs.end\x81\x00"].concat());
    assert_eq!(post(&mut app, &format!("{A}/messages"), "WRS-Name: wrs.end\r\n", "").status, 400);
    let page = poll(&mut app, &format!("{A}/messages"));
    assert_eq!((texts(&page).len(), page.get("closed")), (2, None));
}

#[test]
fn publishers_on_every_transport_get_closed() {
    let mut app = start(&["WRS_LISTEN=lines://127.0.0.1:0/answer:a?may=send"]);
    write(&mut app, A, "close", "");
    let token = body(&post(&mut app, &format!("{A}/tokens"), "", r#"{"may":["send"]}"#))["token"].take();
    let mut socket = app.socket(&format!("{A}/connect"), token.as_str().unwrap());
    app.node.write_text(socket.conn, "late");
    let [refusal] = &app.texts(&mut socket)[..] else { panic!("{}", app.node.text(socket.conn)) };
    assert!(refusal.contains(r#""code":"closed""#) && app.close_code(&socket).is_none(), "{refusal}");

    let lines = app.node.accept(0, [192, 0, 2, 1].into(), false);
    app.node.write(lines, b"late\nlater\n");
    assert_eq!(app.node.text(lines), format!("{refusal}\n").repeat(2));

    let mut many = app.socket("/connect", API_TOKEN);
    let frames = app.call(&mut many, &json!({"op": "publish", "id": 1, "channel": "answer:a", "data": "late"}));
    let refusal = frames.last().unwrap();
    assert_eq!((&refusal["id"], &refusal["status"], &refusal["code"]), (&json!(1), &json!(409), &json!("closed")));

    let batch = json!({"messages": [{"channels": ["answer:a"], "data": "late"}]}).to_string();
    assert_eq!(body(&post(&mut app, "/messages", "", &batch))["data"][0]["code"], "closed");
    assert_eq!(texts(&poll(&mut app, &format!("{A}/messages"))).len(), 0);
}

#[test]
fn a_listener_ends_its_connections_after_the_last_line() {
    let mut app = start(&["WRS_LISTEN=lines://127.0.0.1:0/answer:a?may=receive&since=all"]);
    write(&mut app, A, "messages", "one");
    let live = app.node.accept(0, [192, 0, 2, 1].into(), false);
    write(&mut app, A, "close", "two");
    let late = app.node.accept(0, [192, 0, 2, 1].into(), false);
    for conn in [live, late] {
        assert_eq!((&app.node.text(conn)[..], app.node.has_ended(conn)), ("one\ntwo\n", true));
    }
}

#[test]
fn a_multiplexed_websocket_loses_only_the_closed_channel() {
    let mut app = start(&[]);
    for channel in [A, B] {
        write(&mut app, channel, "messages", "one");
    }
    let mut socket = app.socket("/connect?channels=answer:a,answer:b", API_TOKEN);
    app.wait(Duration::from_millis(100));
    app.frames(&mut socket);
    write(&mut app, A, "close", "two");
    write(&mut app, B, "messages", "other");
    let unsubscribed = json!({"event": "unsubscribed", "channel": "answer:a", "code": 4410});
    let [last, ended, other] = &app.frames(&mut socket)[..] else { panic!("{}", app.node.text(socket.conn)) };
    assert_eq!((&last["data"], ended, &other["data"]), (&json!("two"), &unsubscribed, &json!("other")));
    let frames = app.call(&mut socket, &json!({"op": "subscribe", "channel": "answer:a", "since": "all"}));
    assert_eq!((frames.len(), frames.last(), app.close_code(&socket)), (4, Some(&unsubscribed), None));
}

#[test]
fn a_multiplexed_event_stream_ends_with_its_last_channel() {
    let mut app = start(&[]);
    for channel in [A, B] {
        write(&mut app, channel, "messages", "one");
    }
    let target = "/events?channels=answer:a,answer:b";
    let live = get(&mut app, target);
    let a = write(&mut app, A, "close", "two");
    let resumed = get(&mut app, &format!("{target}&since={a},now"));
    assert!(!app.node.has_ended(live) && !app.node.has_ended(resumed));
    let b = write(&mut app, B, "close", "");
    let late = get(&mut app, &format!("{target}&since=all"));
    for conn in [live, resumed, late] {
        let lines = lines(&app, conn);
        assert_eq!(lines.iter().rfind(|line| line.starts_with("id: ")), Some(&format!("id: {a},{b}")), "{lines:?}");
        assert_eq!(lines.iter().filter(|line| *line == "event: wrs.unsubscribed").count(), 2, "{lines:?}");
        assert_eq!(lines[lines.len() - 2..], ["event: wrs.close", r#"data: {"code":4410}"#]);
    }
    assert_eq!(app.request("GET", target, API_TOKEN, &format!("Last-Event-ID: {a},{b}\r\n"), "").status, 204);
    assert_eq!(app.manage("GET", A, "")["clients"], 0);
}

#[test]
fn readers_do_not_keep_an_abandoned_stream_from_expiring() {
    let mut app = start(&[]);
    // Connections alternate between the shards, and ids select the owner at random.
    for index in 0..4 {
        let channel = format!("/channels/brief:{index}");
        write(&mut app, &channel, "messages", "first");
        let waiting = app.socket(&format!("{channel}/connect"), API_TOKEN);
        for _ in 0..3 {
            app.wait(Duration::from_secs(3));
            write(&mut app, &channel, "messages", "alive");
        }
        app.wait(Duration::from_secs(2));
        let mut multiplexed = app.socket("/connect", API_TOKEN);
        let name = format!("brief:{index}");
        for op in ["subscribe", "unsubscribe", "subscribe"] {
            app.call(&mut multiplexed, &json!({"op": op, "channel": name}));
        }
        let leaving = [
            multiplexed.conn,
            app.socket(&format!("{channel}/connect"), API_TOKEN).conn,
            get(&mut app, &format!("{channel}/events")),
            get(&mut app, &format!("{channel}/stream")),
            get(&mut app, &format!("/events?channels={name}")),
            get(&mut app, &format!("{channel}/messages?since=now&wait=10s")),
        ];
        assert_eq!(texts(&poll(&mut app, &format!("{channel}/messages"))).len(), 4);
        for conn in leaving {
            assert!(!app.node.text(conn).contains("\"status\":4"), "{}", app.node.text(conn));
            app.node.disconnect(conn);
        }
        app.wait(Duration::from_millis(1_500));
        assert_eq!(app.close_code(&waiting), None, "{channel}");
        app.wait(Duration::from_secs(1));
        assert_eq!(app.close_code(&waiting), Some(4408), "{channel}");
    }
}

#[test]
fn readers_do_not_keep_an_abandoned_durable_stream_from_expiring() {
    on_stores(&[Store::Disk], &[readers_do_not_keep_an_abandoned_stream_from_expiring]);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn streams_are_closed_in_the_same_way_in_every_store() {
    on_stores(
        &[Store::Disk, Store::Redis],
        &[
            closing_appends_the_last_message_and_can_be_repeated,
            websockets_get_4410_after_the_last_message,
            a_slow_reader_gets_every_message_before_the_end,
            a_reader_has_time_to_read_the_last_page,
            streams_end_with_the_close_event_and_an_event_source_stops,
            polls_report_the_end_without_waiting,
            the_end_counts_towards_no_limit_and_never_expires,
            a_message_that_looks_like_the_end_is_a_message,
            a_listener_ends_its_connections_after_the_last_line,
            a_multiplexed_websocket_loses_only_the_closed_channel,
            a_multiplexed_event_stream_ends_with_its_last_channel,
        ],
    );
    // A shared channel has no scoped tokens, and no relay knows when it was last written.
    on_stores(
        &[Store::Disk],
        &[publishers_on_every_transport_get_closed, readers_do_not_keep_an_abandoned_stream_from_expiring],
    );
}
