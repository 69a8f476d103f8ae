//! `GET /events` and `GET /stream`.

use std::time::Duration;

use serde_json::{Value, json};
use wrs_tests::kit::client::UPGRADE;
use wrs_tests::kit::node::Conn;

use super::app::{API_TOKEN, App, body};
use super::connect::{namespaces, post};

#[derive(Clone, PartialEq, Debug)]
struct Event {
    name: String,
    id: Option<String>,
    data: Value,
}

fn start(settings: &[&str]) -> App {
    App::start(&namespaces(), settings)
}

fn open(app: &mut App, target: &str, headers: &str) -> Conn {
    let token = app.jwt("ada", &json!({}));
    app.send("GET", target, &token, headers, "")
}

/// The body of a chunked response so far.
pub(crate) fn received(app: &App, conn: Conn) -> String {
    let text = app.node.text(conn);
    assert!(text.starts_with("HTTP/1.1 200 "), "{text}");
    let (mut rest, mut body) = (text.split_once("\r\n\r\n").unwrap().1, String::new());
    while let Some((size, after)) = rest.split_once("\r\n") {
        let (chunk, after) = after.split_at(usize::from_str_radix(size, 16).unwrap());
        body.push_str(chunk);
        rest = after.strip_prefix("\r\n").unwrap();
    }
    body
}

fn events(app: &App, conn: Conn) -> Vec<Event> {
    let event = |text: &str| {
        let field = |name: &str| text.lines().find_map(|line| Some(line.strip_prefix(name)?.to_owned()));
        let data = serde_json::from_str(&field("data: ").expect(text)).expect(text);
        Event { name: field("event: ").unwrap_or_default(), id: field("id: "), data }
    };
    received(app, conn).split_terminator("\n\n").map(event).collect()
}

fn cursor(receipt: &Value) -> &str {
    receipt["cursor"].as_str().unwrap()
}

#[test]
fn the_id_of_every_message_resumes_all_channels() {
    let mut app = start(&[]);
    let target = "/events?channels=room:1,user:ada,room:2";
    let readers = [(); 3].map(|()| open(&mut app, target, ""));
    let opened = events(&app, readers[0]).remove(0);
    let starts: Vec<&Value> =
        opened.data["channels"].as_array().unwrap().iter().map(|channel| &channel["cursor"]).collect();
    let (one, two) = (starts[0].as_str().unwrap(), starts[2].as_str().unwrap());
    assert_eq!((&*opened.name, &opened.data["user"]), ("wrs.open", &json!("ada")));
    assert_eq!(opened.id, Some(format!("{one},,{two}")));
    assert_eq!(opened.data["channels"][1], json!({"channel": "user:ada", "cursor": null, "resume": "new", "lost": 0}));

    // The long one is shared between the readers instead of copied.
    let texts = ["a\r\n\nid: x".to_owned(), "b".repeat(5_000), "c".to_owned()];
    let (a, _, c) = (
        post(&mut app, "room:1", &texts[0]),
        post(&mut app, "user:ada", &texts[1]),
        post(&mut app, "room:2", &texts[2]),
    );
    let ids =
        [format!("{},,{two}", cursor(&a)), format!("{},,{two}", cursor(&a)), format!("{},,{}", cursor(&a), cursor(&c))];
    for reader in readers {
        let messages = events(&app, reader).split_off(1);
        let seen: Vec<_> = messages
            .iter()
            .map(|event| (&*event.name, event.id.as_ref().unwrap(), event.data["data"].as_str().unwrap()))
            .collect();
        assert_eq!(seen, [0, 1, 2].map(|n| ("", &ids[n], &*texts[n])));
    }

    post(&mut app, "room:1", "d");
    let again = open(&mut app, &format!("{target}&since=all"), &format!("Last-Event-ID: {}\r\n", ids[0]));
    let resumed = events(&app, again);
    assert_eq!((resumed[0].id.as_ref(), &resumed[0].data["channels"][2]["resume"]), (Some(&ids[0]), &json!("exact")));
    let mut missed: Vec<&Value> = resumed[1..].iter().map(|event| &event.data["data"]).collect();
    missed.sort_by_key(|data| data.as_str());
    assert_eq!(missed, ["c", "d"]);
}

/// `event-source-polyfill` reconnects with its first URL and a further parameter.
#[test]
fn a_cursor_for_resuming_overrides_since_on_every_route() {
    let mut app = start(&[]);
    let (first, seen) = (post(&mut app, "room:1", "first"), post(&mut app, "room:1", "already-seen"));
    let (first, seen) = (cursor(&first), cursor(&seen));
    post(&mut app, "room:1", "missed-one");
    post(&mut app, "room:1", "missed-two");
    let single = ["events", "stream", "messages", "connect"].map(|route| format!("/channels/room:1/{route}?"));
    let many = ["events", "stream", "connect"].map(|route| format!("/{route}?channels=room:1&"));
    for route in single.iter().chain(&many) {
        for since in ["now", "-1", "all", first] {
            for (parameters, header) in [
                (format!("since={since}"), format!("Last-Event-ID: {seen}\r\n")),
                (format!("since={since}&lastEventId={first}"), format!("Last-Event-ID: {seen}\r\n")),
                (format!("since={since}&lastEventId={seen}"), String::new()),
                (format!("last_event_id={seen}&since={since}"), String::new()),
                (format!("since={since}&lastEventId={first}&lastEventId={seen}&lastEventId="), String::new()),
            ] {
                let upgrade = if route.contains("connect") { UPGRADE } else { "" };
                let conn = open(&mut app, &format!("{route}{parameters}"), &format!("{upgrade}{header}"));
                let text = String::from_utf8_lossy(&app.node.take_received(conn)).into_owned();
                let counts = ["already-seen", "missed-one", "missed-two"].map(|data| text.matches(data).count());
                assert_eq!(counts, [0, 1, 1], "{route}{parameters} {header}: {text}");
                app.node.disconnect(conn);
            }
        }
    }
}

#[test]
fn since_is_a_list_or_one_relative_value() {
    let mut app = start(&[]);
    let first = post(&mut app, "room:1", "1a");
    for (room, text) in [("room:1", "1b"), ("room:2", "2a"), ("room:2", "2b")] {
        post(&mut app, room, text);
    }
    let first = cursor(&first);
    for (since, expected) in
        [("all", "1a1b2a2b"), ("-1", "1b2b"), (first, "1b"), (&format!("{first},all"), "1b2a2b"), (",-1", "2b")]
    {
        let conn = open(&mut app, &format!("/events?channels=room:1,room:2&since={since}"), "");
        let mut texts: Vec<String> =
            events(&app, conn)[1..].iter().map(|event| event.data["data"].as_str().unwrap().into()).collect();
        texts.sort();
        assert_eq!(texts.concat(), expected, "{since}");
    }
    let swapped = open(&mut app, &format!("/events?channels=room:1,room:2&since=,{first}"), "");
    let second = &events(&app, swapped)[0].data["channels"][1];
    assert_eq!((&second["resume"], &second["lost"]), (&json!("gap"), &Value::Null));
}

#[test]
fn a_refused_channel_is_listed_and_keeps_its_cursor() {
    let mut app = start(&[]);
    let conn = open(&mut app, "/events?channels=user:bob,live:1,no+colon,live:1,echo:1&since=q8Zt1LmC-183", "");
    let opened = events(&app, conn).remove(0);
    let channels = opened.data["channels"].as_array().unwrap().iter();
    let statuses: Vec<_> = channels.map(|channel| channel["status"].as_u64()).collect();
    assert_eq!(statuses, [Some(403), None, Some(400), Some(409), Some(409)]);
    assert_eq!(
        (opened.id.as_deref(), &opened.data["channels"][0]["code"]),
        (Some("q8Zt1LmC-183,,,,"), &json!("may-not-receive"))
    );

    let many: Vec<String> = (0..33).map(|n| format!("live:{n}")).collect();
    for (query, status) in
        [("channels=user:bob,0000-0000", 403), ("", 400), (&format!("channels={}", many.join(",")), 400)]
    {
        let conn = open(&mut app, &format!("/events?{query}"), "");
        assert_eq!(app.node.response(conn).unwrap().status, status, "{query}");
    }
    let invalid = app.request("GET", "/events?channels=news:top", "a.b.c", "", "");
    assert_eq!((invalid.status, &body(&invalid)["code"]), (401, &json!("token-invalid")));
}

#[test]
fn a_temporary_failure_makes_the_browser_retry_from_where_it_was() {
    let mut app = start(&[]);
    app.manage("PUT", "/channels/live:full", r#"{"clientLimit":1}"#);
    open(&mut app, "/events?channels=live:full", "");
    let conn = open(&mut app, "/events?channels=room:1,live:full", "Last-Event-ID: q8Zt1LmC-183,\r\n");
    let closing = Event { name: "wrs.close".into(), id: Some("q8Zt1LmC-183,".into()), data: json!({"code": 1001}) };
    assert_eq!(events(&app, conn), std::slice::from_ref(&closing));
    let conn = open(&mut app, "/events?channels=room:1,live:full&since=q8Zt1LmC-1,&lastEventId=q8Zt1LmC-183,", "");
    assert_eq!(events(&app, conn), [closing]);
    assert_eq!(app.manage("GET", "/channels/room:1", "")["clients"], 0, "its other subscriptions have ended");
    let partial = open(&mut app, "/events?channels=room:1,live:full&partial=true", "");
    let full = &events(&app, partial)[0].data["channels"][1];
    assert_eq!((&full["status"], &full["retryAfter"]), (&json!(429), &json!(1)));
    let lines = open(&mut app, "/stream?channels=room:1,live:full", "");
    assert_eq!(app.node.response(lines).unwrap().status, 429);
}

#[test]
fn messages_wait_until_every_channel_is_open() {
    let mut app = start(&[]);
    let _keeps_interest = [(); 2].map(|()| open(&mut app, "/events?channels=live:1", ""));
    app.manage("PUT", "/channels/live:2", "{}");
    let _on_shard_1 = open(&mut app, "/events?channels=live:2", "");
    app.node.holds_messages = true;
    // These three are on shard 0, which admits clients itself and waits for the other shard on the second channel.
    let [conn, gone, _] = [(); 3].map(|()| {
        let conn = open(&mut app, "/events?channels=live:1,live:2", "");
        app.node.open([192, 0, 2, 1].into(), false);
        conn
    });
    app.send("POST", "/channels/live:1/messages", API_TOKEN, "", "early");
    app.node.disconnect(gone);
    assert_eq!(app.node.text(conn), "");
    app.node.holds_messages = false;
    app.wait(Duration::from_millis(100));
    let seen = events(&app, conn);
    assert_eq!((&*seen[0].name, &seen[1].data["data"]), ("wrs.open", &json!("early")));
    assert_eq!(app.manage("GET", "/channels/live:2", "")["clients"], 3);
}

#[test]
fn a_gap_moves_the_cursor() {
    let mut app = start(&["WRS_MAX_MESSAGE_SIZE=32KiB", "WRS_SEND_BUFFER=96KiB"]);
    app.manage("PUT", "/channels/room:1", r#"{"history":{"size":1}}"#);
    let conn = open(&mut app, "/events?channels=room:1", "");
    app.node.stall(conn);
    let receipts: Vec<Value> = (0..8).map(|_| post(&mut app, "room:1", &"x".repeat(30_000))).collect();
    app.node.resume_reading(conn);
    let [.., gap, last] = &events(&app, conn)[..] else { panic!() };
    assert_eq!((&*gap.name, gap.id.as_deref()), ("wrs.gap", Some(cursor(&receipts[6]))));
    assert_eq!(gap.data, json!({"channel": "room:1", "cursor": cursor(&receipts[6]), "lost": 3}));
    assert_eq!(last.id.as_deref(), Some(cursor(&receipts[7])));
}

#[test]
fn a_stream_is_refreshed_by_put_and_ends_with_its_last_channel() {
    let mut app = start(&[]);
    let conn = open(&mut app, "/events?channels=live:1,live:2", "");
    let client = events(&app, conn)[0].data["client"].as_str().unwrap().to_owned();
    let token = app.jwt("ada", &json!({"wrs": {"receive": ["live:2"]}}));
    assert_eq!(app.request("PUT", &format!("/connections/{client}/token"), &token, "", "").status, 200);
    app.manage("DELETE", "/channels/live:2", "");
    let rest: Vec<_> = events(&app, conn).into_iter().skip(1).map(|event| (event.name, event.data)).collect();
    let expected = [
        ("wrs.unsubscribed", json!({"channel": "live:1", "code": 4403})),
        ("wrs.unsubscribed", json!({"channel": "live:2", "code": 4404})),
        ("wrs.close", json!({"code": 4404})),
    ];
    assert_eq!(rest, expected.map(|(name, data)| (name.to_owned(), data)));
}

#[test]
fn a_partial_stream_of_a_user_needs_no_channel_and_ends_with_its_token() {
    let mut app = start(&[]);
    let token = app.jwt("ada", &json!({}));
    for (target, token) in [("/events", &*token), ("/events?partial=true", ""), ("/events?partial=true", API_TOKEN)] {
        assert_eq!(app.request("GET", target, token, "", "").status, 400, "{target} {token}");
    }
    let conn = open(&mut app, "/events?channels=&partial=true", "");
    let lines = open(&mut app, "/stream?channels=&partial=true", "");
    app.wait(Duration::from_secs(2));
    let [opened] = &events(&app, conn)[..] else { panic!("{}", received(&app, conn)) };
    assert_eq!((&opened.data["user"], &opened.data["channels"]), (&json!("ada"), &json!([])));
    assert_eq!(serde_json::from_str::<Value>(&received(&app, lines)).unwrap()["user"], "ada");
    app.manage("POST", "/revocations", r#"{"user":"ada"}"#);
    assert_eq!(events(&app, conn)[1].data, json!({"code": 4401}));
}

#[test]
fn stream_writes_the_frames_of_connect_as_lines() {
    let mut app = start(&[]);
    let conn = open(&mut app, "/stream?channels=lobby:1,user:bob", "");
    app.wait(Duration::from_millis(500));
    post(&mut app, "lobby:1", "a\nb");
    let lines: Vec<Value> = received(&app, conn).lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let kinds: Vec<&Value> = lines.iter().map(|line| line.get("event").unwrap_or(&line["data"])).collect();
    assert_eq!(kinds, ["hello", "open", "error", "presence", "a\nb"]);
}
