//! Receiving without a WebSocket: SSE, NDJSON streams and long polls, on each pattern.

use std::collections::BTreeSet;
use std::thread;

use serde_json::{Value, json};
use wrs_tests::real::{Channel, Event, Events, Objects, Received, Server, scenario, until};

/// Payloads that could be confused with the framing of a transport. Each must arrive unchanged.
const TEXTS: [&str; 14] = [
    "",
    " leading and trailing ",
    "\n",
    "\r",
    "a\r\nb\rc\nd",
    "\n\nid: x\nevent: wrs.close\ndata: forged\n\n",
    "a\nid: q8Zt1LmC-1",
    ": a comment",
    "retry: 1",
    "\0",
    "mark\u{feff}",
    "\u{1f980} \u{2028}\u{2029}\u{85}",
    "!gap {\"lost\":1}",
    "{\"event\":\"close\"}\n",
];

fn events_by(server: &Server, path: &str, headers: &[(&str, &str)]) -> Events {
    let mut http = server.http();
    http.send("GET", path, headers, "");
    Events::open(http)
}

/// Returns the payload of an SSE event, whether it was sent as plain text or wrapped in JSON.
fn text_of(event: &Event) -> String {
    match &event.kind[..] {
        "message" => event.data.clone(),
        "wrs.json" => event.json()["data"].as_str().unwrap().to_owned(),
        other => panic!("{other}: {event:?}"),
    }
}

#[test]
fn every_text_arrives_unchanged_on_every_transport() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        for history in ["false", "true"] {
            let channel = server.create(&format!(r#"{{"pattern":"pub-sub","history":{history}}}"#));
            let (mut events, mut as_json) =
                (server.events(&channel, "&format=plain", &[]), server.events(&channel, "&format=json", &[]));
            let mut objects = server.objects(&channel, "", &[]);
            let mut numbered = server.connect(&channel.path(""), &[("Sec-WebSocket-Protocol", "wrs.cursor")]);
            let mut plain = server.join(&channel);
            assert_eq!((events.event().kind, as_json.event().kind), ("wrs.open".to_owned(), "wrs.open".to_owned()));
            assert_eq!(objects.object()["event"], "open");
            assert!(numbered.text().starts_with("!open {"));
            for text in TEXTS {
                assert_eq!(server.publish(&channel, text).status, 200);
                assert_eq!(text_of(&events.event()), text);
                let event = as_json.event();
                assert_eq!((&event.kind[..], &event.json()["data"]), ("wrs.json", &json!(text)));
                let object = objects.object();
                assert_eq!((&object["type"], &object["data"]), (&json!("text"), &json!(text)));
                let message = numbered.text();
                let (cursor, rest) = message.split_once('\n').unwrap();
                assert_eq!(rest, text);
                assert_eq!(plain.text(), text);
                let (own, id) = (event.json()["cursor"].clone(), event.id);
                match history {
                    "true" => assert_eq!((&own, &object["cursor"], &id[..]), (&json!(cursor), &json!(cursor), cursor)),
                    _ => assert_eq!((&own, &object["cursor"], &id[..], cursor), (&Value::Null, &Value::Null, "", "")),
                }
            }
            let bytes: Vec<u8> = (0..=255).collect();
            let mut http = server.http();
            let head = format!(
                "POST {} HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/octet-stream\r\nContent-Length: 256\r\n\r\n",
                channel.below("messages", "")
            );
            http.write([head.as_bytes(), &bytes].concat());
            assert_eq!(http.read().status, 200);
            let (event, object) = (events.event(), objects.object());
            assert_eq!((&event.kind[..], &object["type"]), ("wrs.binary", &json!("binary")));
            assert_eq!((&object["data"], &as_json.event().json()["data"]), (&json!(event.data), &json!(event.data)));
            assert!(event.data.starts_with("AAECAwQF") && event.data.len() == 344, "{}", event.data);
            assert_eq!(plain.binary(), bytes);
            assert!(numbered.binary().ends_with(&[b"\n", &bytes[..]].concat()));
            if history == "true" {
                let kept = server.get(&channel.below("messages", "")).json();
                let texts: Vec<_> =
                    kept["data"].as_array().unwrap().iter().map(|message| message["data"].clone()).collect();
                assert_eq!(texts[..TEXTS.len()], TEXTS);
                assert_eq!(texts[TEXTS.len()], event.data.as_str());
            }
        }
    });
}

#[test]
fn the_headers_of_a_stream_disable_buffering() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let channel = server.create(r#"{"pattern":"pub-sub","history":true}"#);
        let mut retries = BTreeSet::new();
        for _ in 0..8 {
            let mut events = server.events(&channel, "", &[("Origin", "https://app.example")]);
            events.event();
            let head = &events.head;
            for (name, wanted) in [
                ("Cache-Control", "no-store, no-transform"),
                ("X-Accel-Buffering", "no"),
                ("WRS-Resume", "new"),
                ("Connection", "close"),
                ("Transfer-Encoding", "chunked"),
                ("Access-Control-Allow-Origin", "*"),
            ] {
                assert_eq!(head.header(name), Some(wanted), "{name}");
            }
            assert_eq!(head.header("Content-Length"), None);
            let exposed = head.header("Access-Control-Expose-Headers").unwrap();
            for name in ["WRS-Cursor", "WRS-Resume", "WRS-Client-Id", "Location", "Retry-After", "ETag", "Link"] {
                assert!(exposed.split(", ").any(|listed| listed == name), "{name} is not in {exposed}");
            }
            let retry = events.retry.unwrap();
            assert!((2_000..=10_000).contains(&retry), "{retry}");
            retries.insert(retry);
        }
        assert!(retries.len() > 1, "all browsers of a node would reconnect at once: {retries:?}");
        assert_eq!(
            until("all clients have left", || Some(server.clients(&channel)).filter(|clients| *clients == 0)),
            0
        );
    });
}

#[test]
fn accept_selects_the_encoding() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let channel = server.create(r#"{"pattern":"pub-sub","history":true}"#);
        server.publish(&channel, "kept");
        let messages = channel.below("messages", "&since=all");
        for accept in ["text/event-stream", "text/html, Text/Event-Stream;q=0.9"] {
            let mut events = events_by(&server, &messages, &[("Accept", accept)]);
            assert_eq!((events.event().kind, events.text()), ("wrs.open".to_owned(), "kept".to_owned()));
        }
        let mut http = server.http();
        http.send("GET", &messages, &[("Accept", "application/x-ndjson")], "");
        let mut objects = Objects::open(http);
        assert_eq!((&objects.object()["event"], &objects.object()["data"]), (&json!("open"), &json!("kept")));
        for accept in ["*/*", "application/json", "text/html", "text/*"] {
            let response = server.send("GET", &messages, &[("Accept", accept)], "");
            assert_eq!(response.json()["data"][0]["data"], "kept", "{accept}");
        }
        // The path takes precedence over `Accept`, which a browser or a library may set automatically.
        let mut events = events_by(&server, &channel.below("events", ""), &[("Accept", "application/x-ndjson")]);
        assert_eq!(events.event().kind, "wrs.open");
    });
}

#[test]
fn head_options_and_http_1_0_are_supported() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let channel = server.create(r#"{"pattern":"pub-sub","history":true}"#);
        server.publish(&channel, "kept");
        for (name, allow) in [
            ("messages", "GET, HEAD, POST, OPTIONS"),
            ("events", "GET, HEAD, OPTIONS"),
            ("stream", "GET, HEAD, OPTIONS"),
            ("requests", "POST, OPTIONS"),
        ] {
            let path = channel.below(name, "");
            let mut http = server.http();
            if allow.contains("HEAD") {
                let head = http.call("HEAD", &path, "");
                assert_eq!(head.status, 200, "{name}");
                assert!(head.header("Content-Type").is_some(), "{name}");
            }
            let options = http.call("OPTIONS", &path, "");
            assert_eq!((options.status, options.header("Allow")), (204, Some(allow)), "{name}");
            server.send("PUT", &path, &[], "x").problem(405);
            let asked = "last-event-id,idempotency-key,authorization,content-type";
            let preflight = [
                ("Origin", "https://app.example"),
                ("Access-Control-Request-Method", "POST"),
                ("Access-Control-Request-Headers", asked),
            ];
            let response = server.send("OPTIONS", &path, &preflight, "");
            assert_eq!((response.status, response.header("Access-Control-Allow-Headers")), (204, Some(asked)));
        }
        let get = |path: &str| {
            let (mut http, mut text) = (server.http(), String::new());
            http.write(format!("GET {path} HTTP/1.0\r\n\r\n"));
            if path.contains("/messages") {
                return String::from_utf8(http.rest()).unwrap();
            }
            while !text.contains("kept") {
                text += &(http.read_line().unwrap() + "\n");
            }
            text
        };
        for (name, expected) in
            [("messages", "\"data\":\"kept\""), ("events", "\ndata: kept"), ("stream", "\"event\":\"open\"")]
        {
            let text = get(&channel.below(name, "&since=all"));
            assert!(text.starts_with("HTTP/1.1 200 OK\r\n") && text.contains(expected), "{text}");
            assert!(!text.contains("chunked"), "HTTP/1.0 has no chunked encoding: {text}");
        }
    });
}

#[test]
fn a_channel_without_a_history_can_be_streamed() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let channel = server.channel("pub-sub");
        server.publish(&channel, "too early");
        // Without a history there is nothing to resume from, so `since` and `Last-Event-ID` have no effect.
        for (more, header) in [("", ""), ("&since=all", ""), ("&since=q8Zt1LmC-5", ""), ("", "q8Zt1LmC-5")] {
            let headers = [("Last-Event-ID", header)];
            let mut events = server.events(&channel, more, if header.is_empty() { &[] } else { &headers });
            let open = events.event();
            assert_eq!(
                (&open.kind[..], open.json(), &open.id[..]),
                ("wrs.open", json!({"resume": "new", "lost": 0}), "")
            );
            assert_eq!((events.head.header("WRS-Resume"), events.head.header("WRS-Cursor")), (Some("new"), None));
            let mut objects = server.objects(&channel, more, &[]);
            assert_eq!(objects.object(), json!({"event": "open", "cursor": null, "resume": "new", "lost": 0}));
            let mut sender = server.join_as(&channel, "&echo=false");
            sender.send("live");
            assert_eq!((events.text(), &objects.object()["data"]), ("live".to_owned(), &json!("live")));
        }
        for name in ["events", "stream"] {
            server.get(&channel.below(name, "&since=wrong")).problem(400);
        }
        for more in ["", "&wait=20s", "&since=now"] {
            let refused = server.get(&channel.below("messages", more));
            let detail = refused.problem(409);
            assert_eq!(refused.json()["code"], "needs-history", "{detail}");
        }
    });
}

fn listeners(server: &Server, channel: &Channel) -> (Events, Objects) {
    let (mut events, mut objects) = (server.events(channel, "", &[]), server.objects(channel, "", &[]));
    assert_eq!((&events.event().kind[..], &objects.object()["event"]), ("wrs.open", &json!("open")));
    (events, objects)
}

#[test]
fn a_stream_is_a_client_like_any_other() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let work = server.channel("push-pull");
        let mut sender = server.join_as(&work, "&pull=false");
        let (mut events, mut objects) = listeners(&server, &work);
        let mut socket = server.join(&work);
        assert_eq!(server.clients(&work), 4);
        for round in 0..5 {
            for place in 0..3 {
                sender.send(&format!("{round} {place}"));
            }
            let got = (events.text(), objects.object()["data"].clone(), socket.text());
            assert_eq!(
                got,
                (format!("{round} 0"), json!(format!("{round} 1")), format!("{round} 2")),
                "the polls are served round-robin"
            );
        }
        for pattern in ["req-repl", "fan-in-out"] {
            let channel = server.channel(pattern);
            let mut asker = server.join_as(&channel, "&pull=false");
            let (mut events, mut objects) = listeners(&server, &channel);
            for number in 0..4 {
                asker.send(&json!({"type": "request", "number": number}).to_string());
                let requests: Vec<Value> = match (pattern, number % 2) {
                    ("req-repl", _) => vec![
                        serde_json::from_str(&events.text()).unwrap(),
                        serde_json::from_str(objects.object()["data"].as_str().unwrap()).unwrap(),
                    ],
                    (_, 0) => vec![serde_json::from_str(&events.text()).unwrap()],
                    _ => vec![serde_json::from_str(objects.object()["data"].as_str().unwrap()).unwrap()],
                };
                for request in requests {
                    assert_eq!(
                        (&request["number"], &request["origin"]),
                        (&json!(number), &json!(asker.id())),
                        "{pattern}"
                    );
                    let reply = json!({"type": "reply", "origin": request["origin"], "number": number}).to_string();
                    let posted = server.publish(&channel, &reply);
                    assert_eq!(posted.status, 200, "{pattern}: {}", posted.text());
                    assert_eq!(asker.text(), reply, "{pattern}");
                }
            }
        }
        let echo = server.channel("echo");
        for name in ["messages", "events", "stream"] {
            server.get(&echo.below(name, "&wait=1s")).problem(409);
        }
    });
}

#[test]
fn polls_take_one_message_each_round_robin() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let channel = server.channel("push-pull");
        let refused = server.get(&channel.below("messages", ""));
        refused.problem(409);
        assert_eq!(refused.json()["code"], "needs-history");
        let mut http = server.http();
        let nothing = http.call("GET", &channel.below("messages", "&wait=50"), "").json();
        assert_eq!((&nothing["data"], &nothing["cursor"]), (&json!([]), &Value::Null));
        assert_eq!(server.clients(&channel), 0, "the poll has left the queue");
        let mut sender = server.join_as(&channel, "&pull=false");
        for number in 0..20 {
            http.send("GET", &channel.below("messages", "&wait=60s"), &[], "");
            until("the poll is queued", || (server.clients(&channel) == 2).then_some(()));
            sender.send(&number.to_string());
            let body = http.read().json();
            assert_eq!(body["data"].as_array().unwrap().len(), 1, "{body}");
            assert_eq!(
                (&body["data"][0]["data"], &body["data"][0]["type"]),
                (&json!(number.to_string()), &json!("text"))
            );
        }
        let questions = server.channel("fan-in-out");
        thread::scope(|scope| {
            // The request gets 503 until the worker's poll is waiting, so retry it.
            let ask = || server.send("POST", &questions.below("requests", "&wait=60s"), &[], "{\"a\":1}");
            let asking = scope.spawn(move || {
                until("a worker is connected", || Some(ask()).filter(|response| response.status != 503))
            });
            let request = until("a request is pending", || {
                let body = server.get(&questions.below("messages", "&wait=60s")).json();
                body["data"].get(0).map(|message| message["data"].as_str().unwrap().to_owned())
            });
            let request: Value = serde_json::from_str(&request).unwrap();
            let reply = json!({"type": "reply", "origin": request["origin"], "b": 2}).to_string();
            assert_eq!(server.publish(&questions, &reply).status, 200);
            assert_eq!(asking.join().unwrap().text(), reply);
        });
    });
}

/// While polls start and expire, each message is either delivered to exactly one of them or refused to its publisher.
#[test]
fn no_message_is_lost_between_two_requests() {
    scenario(|runtime| {
        const MESSAGES: usize = 200;
        let server = runtime.start(&[]);
        let channel = server.channel("push-pull");
        let taken = thread::scope(|scope| {
            let takers: Vec<_> = (0..3)
                .map(|_| {
                    scope.spawn(|| {
                        let (mut http, mut got) = (server.http(), Vec::new());
                        loop {
                            // The wait is short, so that many polls expire while a message is in flight to them.
                            let body = http.call("GET", &channel.below("messages", "&wait=3"), "").json();
                            for message in body["data"].as_array().unwrap() {
                                match message["data"].as_str().unwrap() {
                                    "the end" => return got,
                                    text => got.push(text.to_owned()),
                                }
                            }
                        }
                    })
                })
                .collect();
            let mut http = server.http();
            let mut post = |text: &str| {
                until("a worker is connected", || {
                    let response = http.call("POST", &channel.below("messages", ""), text);
                    match response.status {
                        200 => Some(()),
                        503 => None,
                        other => panic!("{other}: {}", response.text()),
                    }
                });
            };
            for number in 0..MESSAGES {
                post(&number.to_string());
            }
            for _ in 0..3 {
                post("the end");
            }
            takers.into_iter().flat_map(|taker| taker.join().unwrap()).collect::<Vec<_>>()
        });
        let mut numbers: Vec<usize> = taken.iter().map(|text| text.parse().unwrap()).collect();
        numbers.sort_unstable();
        assert_eq!(numbers, (0..MESSAGES).collect::<Vec<_>>());
    });
}

fn sees_a_close(mut events: Events) {
    let event = events.event();
    assert_eq!((&event.kind[..], event.json()), ("wrs.close", json!({"code": 1001})));
    assert!((2_000..=10_000).contains(&events.retry.unwrap()));
    assert_eq!(events.try_next(), None);
}

/// `EventSource` never reconnects after a status other than 200, so a temporary refusal is a 200 with a `wrs.close` event.
#[test]
fn a_browser_is_asked_to_retry_where_others_are_refused() {
    scenario(|runtime| {
        let server = runtime.start(&["WRS_MAX_CLIENTS=2"]);
        let full = server.create(r#"{"pattern":"pub-sub","clientLimit":1}"#);
        let _admitted = server.events(&full, "", &[]);
        until("the stream is admitted", || (server.clients(&full) == 1).then_some(()));
        sees_a_close(server.events(&full, "", &[]));
        sees_a_close(events_by(&server, &full.below("messages", ""), &[("Accept", "text/event-stream")]));
        let refused = server.get(&full.below("stream", ""));
        assert!(matches!(refused.status, 429 | 503), "{}", refused.text());
        let other = server.channel("pub-sub");
        let second = server.join(&other);
        sees_a_close(server.events(&other, "", &[]));
        assert_eq!(second.leave(1000), 1000);
        // These errors are permanent, so the browser should not reconnect.
        server.get(&format!("{}/events?token=wrong", other.resource())).problem(401);
        server.get(&format!("{}/events", other.resource())).problem(401);
        server.get(&other.below("events", "&since=wrong")).problem(400);
        server.get("/channels/0000-0000/events").problem(404);
    });
}

#[cfg(unix)]
#[test]
fn streams_end_cleanly_when_their_node_stops() {
    scenario(|runtime| {
        let mut server = runtime.start(&[]);
        let (channel, work) = (server.create(r#"{"pattern":"pub-sub","history":true}"#), server.channel("push-pull"));
        let (mut events, mut objects) = listeners(&server, &channel);
        let (mut poll, mut taker) = (server.http(), server.http());
        poll.start_poll(&channel.below("messages", "&since=now&wait=60s"));
        taker.send("GET", &work.below("messages", "&wait=60s"), &[], "");
        until("the poll is queued", || (server.clients(&work) == 1).then_some(()));
        server.publish(&channel, "the last word");
        assert_eq!((events.text(), &objects.object()["data"]), ("the last word".to_owned(), &json!("the last word")));
        assert_eq!(poll.read().json()["data"][0]["data"], "the last word");
        poll.start_poll(&channel.below("messages", "&since=now&wait=60s"));
        // The history's shard responds in order, so the poll has its position once a later read is complete.
        assert_eq!(server.get(&channel.below("messages", "")).status, 200);
        server.signal("TERM");
        sees_a_close(events);
        assert_eq!((objects.object(), objects.try_next()), (json!({"event": "close", "code": 1001}), None));
        let last = poll.read();
        assert_eq!((last.status, &last.json()["data"], &last.json()["resume"]), (200, &json!([]), &json!("new")));
        assert_eq!(taker.read().json()["data"], json!([]));
        assert_eq!(server.wait().code(), Some(0));
    });
}

#[cfg(unix)]
#[test]
fn a_browser_that_connects_during_a_drain_is_asked_to_retry() {
    scenario(|runtime| {
        // A client that never answers the close frame prolongs the drain, which leaves time for the assertions.
        let mut server = runtime.start(&["WRS_DRAIN_TIMEOUT=60000"]);
        let channel = server.create(r#"{"pattern":"pub-sub","history":true}"#);
        let mut holding = server.join(&channel);
        let mut half_sent = server.http();
        half_sent.write_until_read(&format!("GET {} HTTP/1.1\r\nHost: ", channel.below("events", "")));
        server.signal("TERM");
        server.logged("draining");
        half_sent.write("localhost\r\n\r\n");
        sees_a_close(Events::open(half_sent));
        assert_eq!(holding.recv(), Received::Closed(1001, "the node is shutting down".to_owned()));
        drop(holding);
        assert_eq!(server.wait().code(), Some(0));
    });
}

#[test]
fn the_retry_event_repeats_the_cursor() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let channel = server.create(r#"{"pattern":"pub-sub","history":true,"clientLimit":1}"#);
        let cursor = server.publish(&channel, "x").json()["data"]["cursor"].as_str().unwrap().to_owned();
        let _only_client = server.join(&channel);
        for (query, headers) in [(String::new(), &[("Last-Event-ID", &*cursor)][..]), (format!("&since={cursor}"), &[])]
        {
            let event = server.events(&channel, &query, headers).event();
            assert_eq!((&*event.kind, &event.id), ("wrs.close", &cursor));
        }
    });
}
