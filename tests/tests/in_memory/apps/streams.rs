//! What a subscriber can choose about its stream: the format of text, the heartbeat, the reconnection delay and a start time.

use std::time::Duration;

use super::app::{API_TOKEN, App};
use super::connect::{namespaces, post};
use super::events::received;

const EVENT_STREAMS: [&str; 2] = ["/channels/room:1/events?", "/events?channels=room:1&"];

fn start(settings: &[&str]) -> App {
    let mut app = App::start(&namespaces(), settings);
    app.manage("PUT", "/channels/room:1", "");
    app
}

#[test]
fn the_text_formats_normalize_line_ends_for_live_and_stored_messages() {
    let mut app = start(&[]);
    let open = |app: &mut App| {
        ["", "&format=text", "&format=named-text", "&format=plain"]
            .map(|format| app.send("GET", &format!("/channels/room:1/events?since=all{format}"), API_TOKEN, "", ""))
    };
    let live = open(&mut app);
    app.request("POST", "/channels/room:1/messages", API_TOKEN, "WRS-Name: row\r\n", "a\r\nb\rid: x\r\r\nc\n\r");
    app.request("POST", "/channels/room:1/messages", API_TOKEN, "Content-Type: application/octet-stream\r\n", "\r\n");
    let text = "data: a\ndata: b\ndata: id: x\ndata: \ndata: c\ndata: \ndata: \n\nevent: wrs.binary\ndata: DQo=\n\n";
    for readers in [live, open(&mut app)] {
        let [default, unnamed, named, plain] = readers.map(|conn| {
            let all = received(&app, conn);
            let messages = all.split_once("\n\n").unwrap().1.split_inclusive('\n');
            messages.filter(|line| !line.starts_with("id: ")).collect::<String>()
        });
        assert_eq!((&*default, &*unnamed, &*named), (text, text, &*format!("event: row\n{text}")));
        assert!(plain.starts_with("event: wrs.json\n"), "{plain}");
    }
    let old = app.node.open([192, 0, 2, 1].into(), false);
    let request = format!(
        "GET /channels/room:1/events?since=all&format=text HTTP/1.0\r\nAuthorization: Bearer {API_TOKEN}\r\n\r\n"
    );
    app.node.write(old, request.as_bytes());
    assert!(app.node.text(old).ends_with("data: DQo=\n\n"), "HTTP/1.0 has no chunks: {}", app.node.text(old));
}

#[test]
fn a_subscriber_chooses_its_heartbeat_interval() {
    let mut app = start(&[]);
    let targets = [
        ("/channels/room:1/events?", ":\n"),
        ("/channels/room:1/events?beat&", "wrs.beat"),
        ("/channels/room:1/stream?", "\"beat\""),
        ("/events?channels=room:1&", ":\n"),
        ("/stream?channels=room:1&", "\"beat\""),
    ];
    let mut readers = Vec::new();
    for (target, heartbeat) in targets {
        for (interval, count) in [("", 2), ("4s", 15), ("2500", 31), ("5", 62), ("1h", 1)] {
            let target = format!("{target}heartbeat={interval}");
            readers.push((app.send("GET", &target, API_TOKEN, "", ""), target, heartbeat, count));
        }
        assert_eq!(app.request("GET", &format!("{target}heartbeat=often"), API_TOKEN, "", "").status, 400);
    }
    app.wait(Duration::from_millis(62_500));
    for (conn, target, heartbeat, count) in readers {
        assert_eq!(received(&app, conn).matches(heartbeat).count(), count, "{target}");
    }
}

#[test]
fn an_event_stream_announces_the_interval_of_visible_heartbeats() {
    let mut app = start(&["WRS_PING_INTERVAL=2s"]);
    for target in EVENT_STREAMS {
        for (query, expected) in
            [("beat", Some("25000")), ("beat&heartbeat=2500", Some("2000")), ("heartbeat=4s", None)]
        {
            let conn = app.send("GET", &format!("{target}{query}"), API_TOKEN, "", "");
            let open = received(&app, conn);
            let announced = open.split_once("\"heartbeat\":").and_then(|(_, rest)| rest.split([',', '}']).next());
            assert!(open.contains("wrs.open") && announced == expected, "{target}{query}: {open}");
        }
    }
}

#[test]
fn the_chosen_retry_is_in_the_first_event_the_last_and_a_refusal() {
    let mut app = start(&["WRS_MAX_CLIENTS=4"]);
    let delays = |app: &App, conn| -> Vec<String> {
        received(app, conn).lines().filter_map(|line| Some(line.strip_prefix("retry: ")?.to_owned())).collect()
    };
    let mut readers = Vec::new();
    for target in EVENT_STREAMS {
        assert_eq!(app.request("GET", &format!("{target}retry=soon"), API_TOKEN, "", "").status, 400);
    }
    for target in EVENT_STREAMS {
        for (retry, millis) in [("250ms", "250"), ("0", "100")] {
            readers.push((app.send("GET", &format!("{target}retry={retry}"), API_TOKEN, "", ""), millis));
        }
    }
    for target in EVENT_STREAMS {
        let refused = app.send("GET", &format!("{target}retry=1h"), API_TOKEN, "", "");
        assert!(received(&app, refused).contains("wrs.close"));
        assert_eq!(delays(&app, refused), ["300000"]);
    }
    app.node.drain();
    app.wait(Duration::from_secs(1));
    for (conn, millis) in readers {
        assert_eq!(delays(&app, conn), [millis; 2]);
    }
}

#[test]
fn a_listener_starts_each_connection_at_the_same_time() {
    // Five seconds after the node starts.
    let time = "2023-11-14T23:13:25+01:00";
    let mut app = start(&[&format!("WRS_LISTEN=lines://127.0.0.1:9001/room:1?may=receive&since={time}")]);
    post(&mut app, "room:1", "before");
    app.wait(Duration::from_secs(10));
    post(&mut app, "room:1", "after");
    for _ in 0..2 {
        let conn = app.node.accept(0, [127, 0, 0, 1].into(), false);
        app.wait(Duration::from_secs(20));
        assert_eq!(app.node.text(conn), "after\n");
    }
}
