//! Channel histories: what they retain, and how readers resume from a cursor. All transports must behave alike.

use std::thread;
use std::time::Duration;

use serde_json::{Value, json};
use wrs_tests::real::{Channel, Events, Http, Received, Server, scenario, until};

/// The transports that can start reading from the history.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Transport {
    Poll,
    Events,
    Objects,
    Socket,
    Numbered,
}

const TRANSPORTS: [Transport; 5] =
    [Transport::Poll, Transport::Events, Transport::Objects, Transport::Socket, Transport::Numbered];

/// The start position that the server reported to a reader, and the first messages that it sent.
#[derive(Clone, PartialEq, Eq, Debug)]
struct ReaderStart {
    /// The position before the first message. For a poll, the position from which to continue.
    cursor: String,
    resume: String,
    /// `None` on a raw WebSocket, which has no way to report the number of lost messages.
    lost: Option<Value>,
    /// The payloads of the first messages.
    texts: Vec<String>,
}

/// Reads `count` messages over the given transport. `header` is the value of `Last-Event-ID`, or empty for none.
#[track_caller]
fn begin(
    server: &Server,
    channel: &Channel,
    transport: Transport,
    since: &str,
    header: &str,
    count: usize,
) -> ReaderStart {
    let more = if since.is_empty() { String::new() } else { format!("&since={since}") };
    let headers = [("Last-Event-ID", header)];
    let headers = if header.is_empty() { &[][..] } else { &headers[..] };
    let text = |value: &Value| value.as_str().unwrap_or_else(|| panic!("{value} is not a string")).to_owned();
    match transport {
        Transport::Poll => {
            let response = server.send("GET", &channel.below("messages", &more), headers, "");
            assert_eq!(response.status, 200, "{}", response.text());
            let body = response.json();
            assert_eq!(response.header("WRS-Resume"), body["resume"].as_str());
            assert_eq!(response.header("WRS-Cursor"), body["cursor"].as_str());
            let texts: Vec<_> = body["data"].as_array().unwrap().iter().map(|message| text(&message["data"])).collect();
            assert_eq!(texts.len(), count, "{body}");
            ReaderStart {
                cursor: text(&body["cursor"]),
                resume: text(&body["resume"]),
                lost: Some(body["lost"].clone()),
                texts,
            }
        }
        Transport::Events => {
            let mut events = server.events(channel, &more, headers);
            let open = events.event();
            assert_eq!(open.kind, "wrs.open");
            assert_eq!(events.head.header("WRS-Cursor"), Some(&open.id[..]));
            let reported = open.json();
            assert_eq!(events.head.header("WRS-Resume"), reported["resume"].as_str());
            let texts = (0..count).map(|_| events.text()).collect();
            ReaderStart {
                cursor: open.id,
                resume: text(&reported["resume"]),
                lost: Some(reported["lost"].clone()),
                texts,
            }
        }
        Transport::Objects => {
            let mut objects = server.objects(channel, &more, headers);
            let open = objects.object();
            assert_eq!(open["event"], "open");
            let texts = (0..count).map(|_| text(&objects.object()["data"])).collect();
            ReaderStart {
                cursor: text(&open["cursor"]),
                resume: text(&open["resume"]),
                lost: Some(open["lost"].clone()),
                texts,
            }
        }
        Transport::Socket => {
            let mut socket = server.connect(&channel.path(&more), headers);
            let reported = |name| socket.header(name).unwrap_or_else(|| panic!("{name} is in the 101")).to_owned();
            let (cursor, resume) = (reported("WRS-Cursor"), reported("WRS-Resume"));
            ReaderStart { cursor, resume, lost: None, texts: (0..count).map(|_| socket.text()).collect() }
        }
        Transport::Numbered => {
            let headers = [headers, &[("Sec-WebSocket-Protocol", "wrs.cursor")]].concat();
            let mut socket = server.connect(&channel.path(&more), &headers);
            let open = socket.text();
            let open: Value = serde_json::from_str(open.strip_prefix("!open ").expect("a first note")).unwrap();
            assert_eq!(socket.header("WRS-Cursor"), open["cursor"].as_str());
            let numbered = (0..count).map(|_| socket.text());
            let texts = numbered.map(|message| message.split_once('\n').expect("a cursor").1.to_owned()).collect();
            ReaderStart {
                cursor: text(&open["cursor"]),
                resume: text(&open["resume"]),
                lost: Some(open["lost"].clone()),
                texts,
            }
        }
    }
}

/// Publishes the messages in order, and returns their cursors.
#[track_caller]
fn publish(server: &Server, channel: &Channel, texts: impl IntoIterator<Item = String>) -> Vec<String> {
    let mut http = server.http();
    let one = |text: String| {
        let response = http.call("POST", &channel.below("messages", ""), &text);
        assert_eq!(response.status, 200, "{}", response.text());
        response.json()["data"]["cursor"].as_str().expect("the channel stores the message").to_owned()
    };
    texts.into_iter().map(one).collect()
}

/// Returns `cursor` with its offset moved by `by` messages.
fn moved(cursor: &str, by: i64) -> String {
    let (log_id, offset) = cursor.split_once('-').unwrap();
    format!("{log_id}-{}", offset.parse::<i64>().unwrap() + by)
}

fn numbers(range: std::ops::RangeInclusive<u64>) -> Vec<String> {
    range.map(|number| number.to_string()).collect()
}

#[test]
fn a_channel_has_the_requested_history_settings() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let defaults = json!({"size": 100, "ttl": 300_000, "bytes": 1_048_576});
        for (asked, wanted) in [
            ("true", defaults.clone()),
            ("{}", defaults),
            (r#"{"size":1}"#, json!({"size": 1, "ttl": 300_000, "bytes": 1_048_576})),
            (r#"{"size":7,"ttl":"1m","bytes":"2KiB"}"#, json!({"size": 7, "ttl": 60_000, "bytes": 2_048})),
        ] {
            let channel = server.create(&format!(r#"{{"pattern":"pub-sub","history":{asked}}}"#));
            let shown = server.channel_data(&channel).unwrap();
            assert_eq!(shown["history"], wanted, "{asked}");
            assert!(shown["cursor"].as_str().unwrap().ends_with("-0"), "{shown}");
            let cursor = publish(&server, &channel, numbers(1..=2)).pop().unwrap();
            assert_eq!(server.channel_data(&channel).unwrap()["cursor"], cursor.as_str());
        }
        for none in ["null", "false"] {
            let channel = server.create(&format!(r#"{{"pattern":"pub-sub","history":{none}}}"#));
            let shown = server.channel_data(&channel).unwrap();
            assert_eq!((shown.get("history"), shown.get("cursor")), (None, None), "{none}");
            let socket = server.join(&channel);
            assert_eq!((socket.header("WRS-Cursor"), socket.header("WRS-Resume")), (None, None));
        }
        for wrong in [r#"{"size":0}"#, r#"{"ttl":0}"#, r#"{"bytes":0}"#, r#"{"size":-1}"#, r#""often""#] {
            server.post("/channels", &format!(r#"{{"pattern":"pub-sub","history":{wrong}}}"#)).problem(400);
        }
        for pattern in ["echo", "push-pull", "req-repl", "fan-in-out"] {
            let detail = server.post("/channels", &format!(r#"{{"pattern":"{pattern}","history":true}}"#)).problem(400);
            assert!(detail.contains("pub-sub"), "{detail}");
        }
    });
}

#[test]
fn since_selects_where_reading_begins() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let channel = server.create(r#"{"pattern":"pub-sub","history":true}"#);
        let cursors = publish(&server, &channel, numbers(1..=7));
        // Make every message older than a millisecond, so that `since=1ms` matches none.
        thread::sleep(Duration::from_millis(20));
        for transport in TRANSPORTS {
            let default = if transport == Transport::Poll { 7 } else { 0 };
            for (since, count) in [
                ("", default),
                ("all", 7),
                ("now", 0),
                ("-5", 5),
                ("-500", 7),
                ("-0", 0),
                ("10m", 7),
                ("30s", 7),
                ("1ms", 0),
                (&cursors[3], 3),
                (&cursors[6], 0),
                (&moved(&cursors[0], -1), 7),
            ] {
                let begun = begin(&server, &channel, transport, since, "", count);
                assert_eq!(begun.texts, numbers(8 - count as u64..=7), "{transport:?} {since}");
                let resume = if since.len() > 8 { "exact" } else { "new" };
                assert_eq!(
                    (&begun.resume[..], begun.lost.unwrap_or(json!(0))),
                    (resume, json!(0)),
                    "{transport:?} {since}"
                );
                // A poll reports where to continue. The other transports report the position before the first message.
                let wanted =
                    if transport == Transport::Poll { cursors[6].clone() } else { moved(&cursors[6], -(count as i64)) };
                assert_eq!(begun.cursor, wanted, "{transport:?} {since}");
            }
        }
    });
}

#[test]
fn a_reader_is_notified_of_missing_messages() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let channel = server.create(r#"{"pattern":"pub-sub","history":{"size":4}}"#);
        let other = server.create(r#"{"pattern":"pub-sub","history":true}"#);
        let foreign_cursor = publish(&server, &other, numbers(1..=9)).pop().unwrap();
        // The history retains messages 7 to 10.
        let cursors = publish(&server, &channel, numbers(1..=10));
        for transport in TRANSPORTS {
            for (since, resume, lost, count) in [
                (&cursors[9], "exact", json!(0), 0),
                (&cursors[7], "exact", json!(0), 2),
                (&cursors[5], "exact", json!(0), 4),
                (&cursors[4], "gap", json!(1), 4),
                (&moved(&cursors[0], -1), "gap", json!(6), 4),
                (&moved(&cursors[9], 1), "gap", json!(null), 4),
                (&foreign_cursor, "gap", json!(null), 4),
                (&"00000000-0".to_owned(), "gap", json!(null), 4),
            ] {
                for in_header in [false, true] {
                    let (since, header) = if in_header { ("now", &since[..]) } else { (&since[..], "") };
                    let begun = begin(&server, &channel, transport, since, header, count);
                    assert_eq!(begun.resume, resume, "{transport:?} {since} {header}");
                    assert_eq!(begun.lost.unwrap_or(lost.clone()), lost, "{transport:?} {since} {header}");
                    assert_eq!(begun.texts, numbers(11 - count as u64..=10), "{transport:?} {since} {header}");
                    let wanted = if transport == Transport::Poll {
                        cursors[9].clone()
                    } else {
                        moved(&cursors[9], -(count as i64))
                    };
                    assert_eq!(begun.cursor, wanted, "{transport:?} {since} {header}");
                }
            }
        }
    });
}

/// An invalid cursor is an error in the URL, but only a gap in `Last-Event-ID`. A browser sends that header automatically when
/// it reconnects, so the application could not correct it.
#[test]
fn a_malformed_cursor_is_an_error_only_in_the_url() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let channel = server.create(r#"{"pattern":"pub-sub","history":true}"#);
        publish(&server, &channel, numbers(1..=3));
        for wrong in ["yesterday", "q8Zt1LmC", "q8Zt1LmC-01", "-1.5", "%00"] {
            for name in ["messages", "events", "stream"] {
                for parameter in ["since", "lastEventId", "last_event_id"] {
                    let path = channel.below(name, &format!("&{parameter}={wrong}"));
                    let detail = server.get(&path).problem(400);
                    assert!(detail.contains("cursor"), "{detail}");
                }
            }
            server.ask(&channel.path(&format!("&since={wrong}")), &[]).problem(400);
        }
        for transport in TRANSPORTS {
            for header in ["yesterday", "now", "\u{1f980}", &"9".repeat(500)] {
                let begun = begin(&server, &channel, transport, "now", header, 3);
                assert_eq!(
                    (&begun.resume[..], begun.lost.unwrap_or_default()),
                    ("gap", Value::Null),
                    "{transport:?} {header}"
                );
            }
        }
        for same in ["lastEventId", "last_event_id"] {
            let cursor = server.channel_data(&channel).unwrap()["cursor"].as_str().unwrap().to_owned();
            let path = channel.below("messages", &format!("&{same}={}", moved(&cursor, -1)));
            assert_eq!(server.get(&path).json()["data"][0]["data"], "3");
        }
    });
}

#[test]
fn messages_are_evicted_by_count_size_and_age() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let read = |channel: &Channel| server.get(&channel.below("messages", "")).json();
        let latest = server.create(r#"{"pattern":"pub-sub","history":{"size":1}}"#);
        publish(&server, &latest, numbers(1..=3));
        assert_eq!(read(&latest)["data"][0]["data"], "3");
        assert_eq!(read(&latest)["data"].as_array().unwrap().len(), 1);

        let small = server.create(r#"{"pattern":"pub-sub","history":{"bytes":10000}}"#);
        let mut listener = server.join(&small);
        let large = |letter: &str| letter.repeat(3_000);
        publish(&server, &small, ["a", "b", "c", "d"].map(large));
        let kept = read(&small)["data"].as_array().unwrap().len();
        assert!((1..4).contains(&kept), "{kept} messages of 3,000 bytes are kept in 10,000");
        let before = server.channel_data(&small).unwrap()["cursor"].as_str().unwrap().to_owned();
        let cursor = publish(&server, &small, ["e".repeat(20_000)]).pop().unwrap();
        assert_eq!(cursor, moved(&before, 1), "the message still gets an offset");
        for wanted in ["a", "b", "c", "d"].map(large).into_iter().chain(["e".repeat(20_000)]) {
            assert!(listener.text() == wanted, "a message that is not stored is still delivered");
        }
        let after = server.get(&small.below("messages", &format!("&since={before}"))).json();
        assert_eq!((&after["resume"], &after["lost"], &after["data"]), (&json!("gap"), &json!(1), &json!([])));

        let short = server.create(r#"{"pattern":"pub-sub","history":{"ttl":"300ms"}}"#);
        let cursors = publish(&server, &short, numbers(1..=2));
        until("both messages have expired", || (read(&short)["data"] == json!([])).then_some(()));
        let newest = server.get(&short.below("messages", &format!("&since={}", cursors[1]))).json();
        assert_eq!((&newest["resume"], &newest["lost"]), (&json!("exact"), &json!(0)), "nothing came after it");
        let older = server.get(&short.below("messages", &format!("&since={}", cursors[0]))).json();
        assert_eq!((&older["resume"], &older["lost"]), (&json!("gap"), &json!(1)));
    });
}

#[test]
fn a_history_is_read_in_pages_from_both_ends() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let channel = server.create(r#"{"pattern":"pub-sub","history":{"size":2000}}"#);
        let lines: String = (1..=1_200).map(|number| format!("{number}\n")).collect();
        let posted =
            server.send("POST", &channel.below("messages", ""), &[("Content-Type", "application/x-ndjson")], &lines);
        let last = posted.json()["data"]["cursor"].as_str().unwrap().to_owned();
        let texts = |body: &Value| -> Vec<String> {
            body["data"]
                .as_array()
                .unwrap()
                .iter()
                .map(|message| message["data"].as_str().unwrap().to_owned())
                .collect()
        };
        let get = |more: &str| {
            let response = server.get(&channel.below("messages", more));
            assert_eq!(response.status, 200, "{more}: {}", response.text());
            assert_eq!(response.header("Cache-Control"), Some("no-store"));
            response
        };
        for (more, wanted, is_more) in [
            ("", numbers(1..=100), true),
            ("&limit=5", numbers(1..=5), true),
            ("&limit=0", numbers(1..=1), true),
            ("&limit=100000", numbers(1..=1_000), true),
            ("&since=-3&limit=5", numbers(1_198..=1_200), false),
            (&format!("&since={}&limit=1000", moved(&last, -1_000)), numbers(201..=1_200), false),
            (&format!("&before={}", moved(&last, -1_190)), numbers(1..=9), false),
            (&format!("&since={}&before={}", moved(&last, -10), moved(&last, -5)), numbers(1_191..=1_194), false),
        ] {
            let body = get(more).json();
            assert_eq!((texts(&body), &body["more"]), (wanted, &json!(is_more)), "{more}");
        }
        // Page forwards by following `Link`, like a generic client that knows nothing about cursors.
        let (mut path, mut all) = (channel.below("messages", "&limit=500"), Vec::new());
        loop {
            let response = server.get(&path);
            let body = response.json();
            all.extend(texts(&body));
            if body["more"] == json!(false) {
                break;
            }
            let link = response.header("Link").unwrap();
            let next = link.strip_prefix("<messages?").and_then(|rest| rest.strip_suffix(">; rel=\"next\"")).unwrap();
            path = channel.below("messages", &format!("&{next}"));
        }
        assert_eq!(all, numbers(1..=1_200));
        // Page backwards from the newest message.
        let (mut more, mut all) = ("&order=newest&limit=500".to_owned(), Vec::new());
        loop {
            let body = get(&more).json();
            assert_eq!(body["cursor"], last.as_str(), "a backward reader resumes forwards from the end");
            let page = texts(&body);
            let oldest =
                body["data"].as_array().unwrap().last().map(|message| message["cursor"].as_str().unwrap().to_owned());
            all.extend(page);
            if body["more"] == json!(false) {
                break;
            }
            more = format!("&order=newest&limit=500&before={}", oldest.unwrap());
        }
        all.reverse();
        assert_eq!(all, numbers(1..=1_200));
    });
}

#[test]
fn a_long_poll_waits_for_the_next_message() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let channel = server.create(r#"{"pattern":"pub-sub","history":true}"#);
        let first = publish(&server, &channel, numbers(1..=1)).pop().unwrap();
        let mut http = server.http();
        let there = http.call("GET", &channel.below("messages", "&wait=60s"), "").json();
        assert_eq!(
            (&there["data"][0]["data"], &there["resume"]),
            (&json!("1"), &json!("new")),
            "the poll does not wait"
        );
        let nothing = http.call("GET", &channel.below("messages", &format!("&since={first}&wait=50")), "").json();
        assert_eq!(
            (&nothing["data"], &nothing["cursor"], &nothing["more"]),
            (&json!([]), &json!(first), &json!(false))
        );
        assert_eq!((&nothing["resume"], &nothing["lost"]), (&json!("exact"), &json!(0)));
        // The connection is reusable after each poll, and resuming from the previous poll's cursor misses no message.
        let mut cursor = first;
        for number in 2..=30 {
            http.send("GET", &channel.below("messages", &format!("&since={cursor}&wait=60s")), &[], "");
            publish(&server, &channel, [number.to_string()]);
            let body = http.read().json();
            assert_eq!(body["data"].as_array().unwrap().len(), 1, "{body}");
            assert_eq!((&body["data"][0]["data"], &body["resume"]), (&json!(number.to_string()), &json!("exact")));
            cursor = body["cursor"].as_str().unwrap().to_owned();
            assert_eq!(cursor, body["data"][0]["cursor"].as_str().unwrap());
        }
        let away = server.get(&channel.below("messages", "&since=now&wait=50")).json();
        assert_eq!((&away["resume"], &away["cursor"]), (&json!("new"), &json!(cursor)));
    });
}

/// A waiting poll respects `limit` and `order` when more messages arrive at once than it requested.
#[test]
fn a_long_poll_respects_its_limit_and_order() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let channel = server.create(r#"{"pattern":"pub-sub","history":true}"#);
        for (order, wanted, next) in [("oldest", ["1", "2"], 2), ("newest", ["5", "4"], 5)] {
            let since = server.channel_data(&channel).unwrap()["cursor"].as_str().unwrap().to_owned();
            let mut http = server.http();
            http.start_poll(&channel.below("messages", &format!("&since={since}&limit=2&wait=60s&order={order}")));
            let headers = [("Content-Type", "application/x-ndjson")];
            server.send("POST", &channel.below("messages", ""), &headers, "1\n2\n3\n4\n5\n");
            let body = http.read().json();
            let got: Vec<_> = body["data"].as_array().unwrap().iter().map(|message| message["data"].clone()).collect();
            assert_eq!(got, wanted, "{order}");
            assert_eq!((&body["cursor"], &body["more"]), (&json!(moved(&since, next)), &json!(true)), "{order}");
        }
    });
}

#[test]
fn requests_behind_a_poll_wait_for_it() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let channel = server.create(r#"{"pattern":"pub-sub","history":true}"#);
        let mut http = server.http();
        http.send("GET", &channel.below("messages", "&wait=60s"), &[], "");
        http.send("GET", "/healthz", &[], "");
        http.send("POST", &channel.below("messages", ""), &[], "from behind");
        http.send("GET", &channel.below("messages", "&since=-1"), &[], "");
        publish(&server, &channel, ["first".to_owned()]);
        assert_eq!(http.read().json()["data"][0]["data"], "first");
        assert_eq!(http.read().json()["message"], "Success: the node is alive.");
        assert!(http.read().json()["data"]["cursor"].as_str().unwrap().ends_with("-2"));
        assert_eq!(http.read().json()["data"][0]["data"], "from behind");
    });
}

/// Messages from concurrent publishers have one order on every transport, both live and when read from the history.
#[test]
fn all_readers_see_one_order() {
    scenario(|runtime| {
        const SENDERS: usize = 4;
        const EACH: usize = 50;
        let server = runtime.start(&[]);
        let channel = server.create(r#"{"pattern":"pub-sub","history":{"size":1000}}"#);
        let mut events = server.events(&channel, "", &[]);
        let mut objects = server.objects(&channel, "", &[]);
        let mut sockets: Vec<_> = (0..4).map(|_| server.join(&channel)).collect();
        events.event();
        objects.object();
        thread::scope(|scope| {
            for sender in 0..SENDERS {
                let (server, channel) = (&server, &channel);
                scope.spawn(move || {
                    if sender % 2 == 0 {
                        publish(server, channel, (0..EACH).map(|number| format!("{sender} {number}")));
                    } else {
                        let mut socket = server.join_as(channel, "&echo=false");
                        for number in 0..EACH {
                            socket.send(&format!("{sender} {number}"));
                        }
                        socket.leave(1000);
                    }
                });
            }
        });
        let all: Vec<String> = (0..SENDERS * EACH).map(|_| events.text()).collect();
        for sender in 0..SENDERS {
            let own: Vec<_> = all.iter().filter(|text| text.starts_with(&format!("{sender} "))).cloned().collect();
            assert_eq!(own, (0..EACH).map(|number| format!("{sender} {number}")).collect::<Vec<_>>());
        }
        assert_eq!(
            (0..all.len()).map(|_| objects.object()["data"].as_str().unwrap().to_owned()).collect::<Vec<_>>(),
            all
        );
        for socket in &mut sockets {
            assert_eq!((0..all.len()).map(|_| socket.text()).collect::<Vec<_>>(), all);
        }
        for transport in TRANSPORTS {
            let more = if transport == Transport::Poll { "all&limit=1000" } else { "all" };
            assert_eq!(begin(&server, &channel, transport, more, "", all.len()).texts, all, "{transport:?}");
        }
    });
}

/// Publishes about 29 MB, which makes a reader that is not reading fall behind. Returns the number of messages.
fn outrun(server: &Server, channel: &Channel) -> u64 {
    const LINES: u64 = 8;
    let body: String = (0..LINES).map(|_| "x".repeat(60_000) + "\n").collect();
    let mut http = server.http();
    let rounds = 60;
    for _ in 0..rounds {
        http.send("POST", &channel.below("messages", ""), &[("Content-Type", "application/x-ndjson")], &body);
        assert_eq!(http.read().status, 200);
    }
    LINES * rounds
}

/// A slow reader stays connected and continues from the history. Evicted messages are reported as a gap, with their count.
#[test]
#[ignore = "long: scripts/test-long"]
fn a_slow_reader_is_notified_of_its_gap() {
    scenario(|runtime| {
        let server = runtime.start(&["WRS_MAX_MESSAGE_SIZE=512KiB", "WRS_SEND_BUFFER=1MiB"]);
        let channel = server.create(r#"{"pattern":"pub-sub","history":{"size":5}}"#);
        let mut events = server.events(&channel, "", &[]);
        let start = events.event().id;
        let mut objects = server.objects(&channel, "", &[]);
        objects.object();
        let mut numbered = server.connect(&channel.path(""), &[("Sec-WebSocket-Protocol", "wrs.cursor")]);
        numbered.text();
        let mut plain = server.join(&channel);
        let sent = outrun(&server, &channel);
        publish(&server, &channel, ["the end".to_owned()]);
        let (mut got, mut lost, mut at) = (0, 0, start);
        loop {
            let event = events.event();
            if event.kind == "wrs.gap" {
                let missing = event.json()["lost"].as_u64().unwrap();
                lost += missing;
                assert_eq!(event.id, moved(&at, missing as i64));
            } else {
                got += 1;
                assert_eq!(event.id, moved(&at, 1), "every gap is reported");
            }
            at = event.id;
            if event.data == "the end" {
                break;
            }
        }
        assert!(lost > 0, "the reader has missed something");
        assert_eq!(got + lost, sent + 1);
        let (mut got, mut lost) = (0, 0);
        loop {
            let object = objects.object();
            match object["event"].as_str() {
                Some("gap") => lost += object["lost"].as_u64().unwrap(),
                Some(other) => panic!("{other}"),
                None => got += 1,
            }
            if object["data"] == "the end" {
                break;
            }
        }
        assert!(lost > 0 && got + lost == sent + 1, "{got} and {lost} of {sent}");
        let (mut got, mut lost) = (0, 0);
        loop {
            let text = numbered.text();
            match text.strip_prefix("!gap ") {
                Some(note) => lost += serde_json::from_str::<Value>(note).unwrap()["lost"].as_u64().unwrap(),
                None => got += 1,
            }
            if text.ends_with("\nthe end") {
                break;
            }
        }
        assert!(lost > 0 && got + lost == sent + 1, "{got} and {lost} of {sent}");
        // A raw WebSocket cannot report a gap, so it is closed instead.
        let code = loop {
            match plain.recv() {
                Received::Text(text) => assert_ne!(text, "the end", "the reader got no gap notice"),
                Received::Closed(code, _) => break code,
                other => panic!("{other:?}"),
            }
        };
        assert_eq!(code, 1013);
    });
}

/// A reader that falls behind misses nothing as long as the history retains the messages.
#[test]
#[ignore = "long: scripts/test-long"]
fn a_slow_reader_catches_up() {
    scenario(|runtime| {
        let server = runtime.start(&["WRS_MAX_MESSAGE_SIZE=512KiB", "WRS_SEND_BUFFER=1MiB", "WRS_HISTORY_MEMORY=1GiB"]);
        let channel = server.create(r#"{"pattern":"pub-sub","history":{"size":10000,"bytes":"60MiB"}}"#);
        let mut events = server.events(&channel, "", &[]);
        let mut at = events.event().id;
        let mut plain = server.join(&channel);
        let sent = outrun(&server, &channel);
        for _ in 0..sent {
            let event = events.event();
            assert_eq!((&event.kind[..], &event.id), ("message", &moved(&at, 1)));
            at = event.id;
            assert_eq!(plain.text().len(), 60_000);
        }
        publish(&server, &channel, ["live".to_owned()]);
        assert_eq!((events.text(), plain.text()), ("live".to_owned(), "live".to_owned()));
    });
}

#[test]
fn a_node_evicts_the_oldest_messages_when_its_memory_is_full() {
    scenario(|runtime| {
        let server = runtime.start(&["WRS_HISTORY_MEMORY=1MiB"]);
        let channel = server.create(r#"{"pattern":"pub-sub","history":{"size":10000,"bytes":"100MiB"}}"#);
        let small = server.create(r#"{"pattern":"pub-sub","history":true}"#);
        publish(&server, &small, numbers(1..=3));
        publish(&server, &channel, (0..100).map(|_| "x".repeat(50_000)));
        let body = server.get(&channel.below("messages", &format!("&since={}", "all"))).json();
        let kept = body["data"].as_array().unwrap().len();
        assert!((1..=21).contains(&kept), "{kept} messages of 50,000 bytes in 1 MiB");
        assert_eq!(
            server.get(&small.below("messages", "")).json()["data"].as_array().unwrap().len(),
            3,
            "the small history keeps all its messages"
        );
    });
}

/// A reader that repeatedly reconnects with its last cursor receives each message exactly once.
#[test]
fn a_repeatedly_disconnected_reader_misses_nothing() {
    scenario(|runtime| {
        const MESSAGES: usize = 300;
        let server = runtime.start(&[]);
        let channel = server.create(r#"{"pattern":"pub-sub","history":{"size":1000}}"#);
        let start = server.channel_data(&channel).unwrap()["cursor"].as_str().unwrap().to_owned();
        thread::scope(|scope| {
            for reader in 0..4 {
                let (server, channel, mut at) = (&server, &channel, start.clone());
                scope.spawn(move || {
                    let (mut seen, mut rounds) = (Vec::new(), 0);
                    while seen.len() < MESSAGES {
                        rounds += 1;
                        let mut events: Events = server.events(channel, "", &[("Last-Event-ID", &at)]);
                        assert_eq!(events.event().json(), json!({"resume": "exact", "lost": 0}));
                        for _ in 0..(rounds * 7 + reader * 3) % 23 + 1 {
                            if seen.len() == MESSAGES {
                                break;
                            }
                            let event = events.event();
                            seen.push(event.data);
                            at = event.id;
                        }
                    }
                    assert_eq!(seen, numbers(1..=MESSAGES as u64));
                });
            }
            publish(&server, &channel, numbers(1..=MESSAGES as u64));
        });
    });
}

#[test]
fn deleting_a_channel_completes_its_long_polls() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let channel = server.create(r#"{"pattern":"pub-sub","history":true}"#);
        let mut poll: Http = server.http();
        poll.send("GET", &channel.below("messages", "&wait=60s"), &[], "");
        let (mut events, mut objects) = (server.events(&channel, "", &[]), server.objects(&channel, "", &[]));
        events.event();
        objects.object();
        assert_eq!(server.delete(&channel.resource()).status, 200);
        poll.read().problem(404);
        let close = events.event();
        assert_eq!((&close.kind[..], close.json()), ("wrs.close", json!({"code": 4404})));
        assert_eq!(events.try_next(), None);
        assert_eq!((objects.object(), objects.try_next()), (json!({"event": "close", "code": 4404}), None));
        server.get(&channel.below("events", "")).problem(404);
    });
}

#[test]
fn since_takes_a_time_and_rejects_a_unix_timestamp() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let channel = server.create(r#"{"pattern":"pub-sub","history":true}"#);
        publish(&server, &channel, numbers(1..=2));
        let now = std::time::UNIX_EPOCH.elapsed().unwrap();
        let minute = Duration::from_secs(60);
        for transport in TRANSPORTS {
            assert_eq!(
                begin(&server, &channel, transport, &wrs_core::unstable::time::rfc_3339(now - minute), "", 2).texts,
                numbers(1..=2)
            );
        }
        let get = |path: &str, since: String| server.get(&channel.below(path, &format!("&since={since}")));
        assert_eq!(get("messages", wrs_core::unstable::time::rfc_3339(now + minute)).json()["data"], json!([]));
        for (path, timestamp) in [("messages", now.as_secs().to_string()), ("stream", now.as_millis().to_string())] {
            assert!(get(path, timestamp).problem(400).contains("with a unit"));
        }
    });
}

#[test]
fn the_next_link_pages_backwards_within_the_range() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let channel = server.create(r#"{"pattern":"pub-sub","history":true}"#);
        publish(&server, &channel, numbers(1..=9));
        let (mut query, mut pages) = (Some("order=newest&since=-5".to_owned()), Vec::new());
        while let Some(next) = query.filter(|_| pages.len() < 9) {
            let response = server.get(&channel.below("messages", &format!("&limit=2&{next}")));
            let body = response.json();
            let texts = body["data"].as_array().unwrap().iter().map(|message| message["data"].as_str().unwrap());
            pages.push(texts.collect::<Vec<_>>().join(" "));
            query = response.header("Link").map(|link| link.split(['?', '>']).nth(1).unwrap().to_owned());
        }
        assert_eq!(pages, ["9 8", "7 6", "5"]);
    });
}

#[test]
fn a_wait_shorter_than_the_lookup_is_not_an_error() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let channel = server.create(r#"{"pattern":"pub-sub","history":true}"#);
        thread::scope(|scope| {
            for _ in 0..8 {
                let (mut http, path) = (server.http(), channel.below("messages", "&wait=1"));
                scope.spawn(move || {
                    for _ in 0..100 {
                        assert_eq!(http.call("GET", &path, "").status, 200);
                    }
                });
            }
        });
    });
}
