//! Publishing over HTTP: receipts, requests that a worker replies to, and the errors when there is no recipient.

use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use wrs_tests::real::{Channel, Response, Server, scenario, until};

#[track_caller]
fn receipt(response: &Response) -> (Value, u64) {
    assert_eq!(response.status, 200, "{}", response.text());
    let body = response.json();
    (body["data"]["cursor"].clone(), body["data"]["clients"].as_u64().unwrap())
}

#[track_caller]
fn refused(response: &Response, status: u16, code: &str) {
    let detail = response.problem(status);
    assert_eq!(response.json()["code"], code, "{detail}");
}

fn ask(server: &Server, channel: &Channel, more: &str, question: &str) -> Response {
    server.send("POST", &channel.below("requests", more), &[], question)
}

#[test]
fn a_posted_message_gets_a_receipt() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let (plain, kept) = (server.channel("pub-sub"), server.create(r#"{"pattern":"pub-sub","history":true}"#));
        for number in 1..=3 {
            let mut clients = vec![server.join(&plain), server.join(&kept)];
            let mut stream = server.events(&kept, "", &[]);
            stream.event();
            assert_eq!(receipt(&server.publish(&plain, "hello")), (Value::Null, 1));
            let (cursor, count) = receipt(&server.publish(&kept, "hello"));
            assert!(cursor.as_str().unwrap().ends_with(&format!("-{number}")), "{cursor}");
            assert_eq!(count, 2, "HTTP publishers do not count as clients");
            assert_eq!(
                (stream.event().id, clients[0].text(), clients[1].text()),
                (cursor.as_str().unwrap().to_owned(), "hello".into(), "hello".into())
            );
            for client in clients.drain(..) {
                assert_eq!(client.leave(1000), 1000);
            }
            drop(stream);
            until("all clients have left", || (server.clients(&kept) == 0).then_some(()));
        }
    });
}

#[test]
fn the_content_type_selects_text_or_binary() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        for history in ["false", "true"] {
            let channel = server.create(&format!(r#"{{"pattern":"pub-sub","history":{history}}}"#));
            let mut client = server.join(&channel);
            let path = channel.below("messages", "");
            let post = |content_type: &str, body: &[u8]| {
                let mut http = server.http();
                let length = body.len();
                let typed =
                    if content_type.is_empty() { String::new() } else { format!("Content-Type: {content_type}\r\n") };
                let head =
                    format!("POST {path} HTTP/1.1\r\nHost: localhost\r\n{typed}Content-Length: {length}\r\n\r\n");
                http.write([head.as_bytes(), body].concat());
                http.read()
            };
            for text in ["", "text/plain", "application/json", "application/x-www-form-urlencoded", "nonsense"] {
                receipt(&post(text, "{\"é\": 1}\n".as_bytes()));
                assert_eq!(client.text(), "{\"é\": 1}\n", "{text}");
            }
            receipt(&post("text/plain", b""));
            assert_eq!(client.text(), "");
            receipt(&post("application/octet-stream", b"\xFF\0"));
            assert_eq!(client.binary(), b"\xFF\0");
            let (cursor, _) = receipt(&post("application/x-ndjson; charset=utf-8", b"one\n\n{\"two\":2}\r\n\r\nthree"));
            assert_eq!(
                (client.text(), client.text(), client.text()),
                ("one".into(), "{\"two\":2}".into(), "three".into())
            );
            if history == "true" {
                assert_eq!(cursor, server.channel_data(&channel).unwrap()["cursor"], "the receipt names the last");
            }
            // An invalid or empty batch publishes nothing.
            for (content_type, body) in [
                ("text/plain", &b"\xFF"[..]),
                ("application/x-ndjson", b"good\n\xFF\n"),
                ("application/x-ndjson", b"\n\n"),
            ] {
                post(content_type, body).problem(400);
            }
            receipt(&post("", b"after"));
            assert_eq!(client.text(), "after");
        }
    });
}

#[test]
fn posted_messages_keep_their_order() {
    scenario(|runtime| {
        const MESSAGES: usize = 200;
        let server = runtime.start(&[]);
        for history in ["false", "true"] {
            let channel = server.create(&format!(r#"{{"pattern":"pub-sub","history":{history}}}"#));
            let mut client = server.join(&channel);
            let mut http = server.http();
            let path = channel.below("messages", "");
            let requests: String = (0..MESSAGES)
                .map(|number| {
                    let (text, chunk) = (number.to_string(), number % 2 == 0);
                    let length = text.len();
                    match chunk {
                        true => format!("POST {path} HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n{length}\r\n{text}\r\n0\r\n\r\n"),
                        false => format!("POST {path} HTTP/1.1\r\nHost: a\r\nContent-Length: {length}\r\n\r\n{text}"),
                    }
                })
                .collect();
            http.write(requests);
            for number in 0..MESSAGES {
                assert_eq!(client.text(), number.to_string());
            }
            let cursors: Vec<_> = (0..MESSAGES).map(|_| receipt(&http.read()).0).collect();
            if history == "true" {
                let offset =
                    |cursor: &Value| cursor.as_str().unwrap().rsplit('-').next().unwrap().parse::<usize>().unwrap();
                assert_eq!(cursors.iter().map(offset).collect::<Vec<_>>(), (1..=MESSAGES).collect::<Vec<_>>());
            }
        }
    });
}

#[test]
fn a_message_that_needs_a_recipient_is_refused_without_one() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let work = server.channel("push-pull");
        let nobody = server.publish(&work, "to nobody");
        refused(&nobody, 503, "no-recipient");
        assert!(nobody.header("Retry-After").is_some());
        let mut asker = server.join_as(&work, "&pull=false");
        refused(&server.publish(&work, "to nobody"), 503, "no-recipient");
        let mut worker = server.join(&work);
        assert_eq!(receipt(&server.publish(&work, "to somebody")), (Value::Null, 2));
        assert_eq!(worker.text(), "to somebody", "and nothing before it");
        asker.send("to the worker");
        assert_eq!(worker.text(), "to the worker");

        let echo = server.channel("echo");
        let back =
            server.send("POST", &echo.below("messages", ""), &[("Content-Type", "application/octet-stream")], "x\0y");
        assert_eq!(
            (back.status, back.header("Content-Type"), &back.body[..]),
            (200, Some("application/octet-stream"), &b"x\0y"[..])
        );
        assert_eq!(server.publish(&echo, "back").text(), "back");
    });
}

#[test]
fn replies_can_be_posted_but_requests_cannot() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        for pattern in ["req-repl", "fan-in-out"] {
            let channel = server.channel(pattern);
            let (mut asker, gone) = (server.join(&channel), server.join(&channel));
            let reply = |origin: &str| json!({"type": "reply", "origin": origin}).to_string();
            assert_eq!(server.publish(&channel, &reply(&asker.id())).status, 200, "{pattern}");
            assert_eq!(asker.text(), reply(&asker.id()));
            let gone_id = gone.id();
            assert_eq!(gone.leave(1000), 1000);
            for origin in [&gone_id[..], "nobody", ""] {
                refused(&server.publish(&channel, &reply(origin)), 410, "origin-gone");
            }
            for malformed in ["hello", "{}", "[]", r#"{"type":"reply"}"#, r#"{"type":"reply","origin":5}"#] {
                refused(&server.publish(&channel, malformed), 400, "malformed");
            }
            let question = server.publish(&channel, r#"{"type":"request"}"#);
            refused(&question, 400, "malformed");
            assert!(question.problem(400).contains("/requests"));
            asker.send(&reply(&asker.id()));
            assert_eq!(asker.text(), reply(&asker.id()), "nothing else came");
        }
    });
}

#[test]
fn a_request_gets_a_workers_reply() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        for pattern in ["req-repl", "fan-in-out"] {
            let channel = server.channel(pattern);
            refused(&ask(&server, &channel, "", "anybody?"), 503, "no-recipient");
            let mut worker = server.join(&channel);
            for (question, wanted) in [
                ("how much?", json!({"data": "how much?"})),
                ("", json!({"data": ""})),
                ("[1,2]", json!({"data": [1, 2]})),
                ("5", json!({"data": 5})),
                (r#"{"a":1}"#, json!({"a": 1})),
                (r#"{"type":"request","a":1,"origin":"x"}"#, json!({"a": 1})),
                (r#"{"type":"order"}"#, json!({"data": {"type": "order"}})),
            ] {
                let response = thread::scope(|scope| {
                    let asking = scope.spawn(|| ask(&server, &channel, "", question));
                    let request = worker.json();
                    let mut all = wanted.as_object().unwrap().clone();
                    all.insert("type".to_owned(), json!("request"));
                    all.insert("origin".to_owned(), request["origin"].clone());
                    assert_eq!(request, Value::Object(all), "{pattern} {question}");
                    let reply = format!("{{ \"type\":\"reply\", \"origin\": {}, \"x\" : 1.50 }}", request["origin"]);
                    worker.send(&reply);
                    (asking.join().unwrap(), reply)
                });
                assert_eq!((response.0.status, response.0.text()), (200, response.1), "byte for byte");
            }
            refused(&ask(&server, &channel, "&wait=50", "in vain"), 504, "no-reply");
            let late = worker.json()["origin"].clone();
            worker.send(&json!({"type": "reply", "origin": late}).to_string());
            assert_eq!(worker.json()["code"], "origin-gone", "the request is no longer pending");
            assert_eq!(server.clients(&channel), 1, "HTTP requesters do not count as clients");
        }
        for pattern in ["echo", "pub-sub", "push-pull"] {
            ask(&server, &server.channel(pattern), "", "what?").problem(409);
        }
    });
}

#[test]
fn a_request_may_have_many_replies() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let channel = server.channel("req-repl");
        let mut workers: Vec<_> = (0..5).map(|_| server.join(&channel)).collect();
        let mut round = |more: &str| {
            thread::scope(|scope| {
                let asking = scope.spawn(|| ask(&server, &channel, more, "who?"));
                for (number, worker) in workers.iter_mut().enumerate() {
                    let origin = worker.json()["origin"].clone();
                    worker.send(&format!("{{\"type\": \"reply\", \"origin\": {origin},\n \"by\": {number}}}"));
                }
                let response = asking.join().unwrap();
                assert_eq!(response.status, 200, "{}", response.text());
                let lines: Vec<Value> =
                    response.text().lines().map(|line| serde_json::from_str(line).unwrap()).collect();
                let mut by: Vec<u64> = lines.iter().map(|line| line["by"].as_u64().unwrap()).collect();
                by.sort_unstable();
                (by, response.header("Content-Type").map(str::to_owned))
            })
        };
        let lines = Some("application/x-ndjson; charset=utf-8".to_owned());
        assert_eq!(round("&replies=5&wait=60s"), ((0..5).collect(), lines.clone()));
        // Only five of nine replies arrive, so the response contains those when the wait expires.
        assert_eq!(round("&replies=9&wait=2s"), ((0..5).collect(), lines));
        // Any reply that came too late has caused an error for its worker. Skip such errors, up to the one for a malformed message.
        for worker in &mut workers {
            worker.send("{}");
            while worker.json()["code"] != "malformed" {}
        }
    });
}

#[test]
fn a_repeated_key_gets_the_first_receipt() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let channel = server.create(r#"{"pattern":"pub-sub","history":true}"#);
        let path = channel.below("messages", "");
        let mut client = server.join(&channel);
        let post = |key: &str, body: &str| server.send("POST", &path, &[("Idempotency-Key", key)], body);
        let (first, _) = receipt(&post("a", "once"));
        for again in ["once", "another body"] {
            assert_eq!(receipt(&post("a", again)).0, first);
        }
        let (second, _) = receipt(&post("b", "twice"));
        assert_ne!(second, first);
        assert_eq!((client.text(), client.text()), ("once".to_owned(), "twice".to_owned()));
        // Concurrent publishes with the same key are deduplicated too.
        let cursors: Vec<Value> = thread::scope(|scope| {
            let posts: Vec<_> = (0..8).map(|_| scope.spawn(|| receipt(&post("c", "at once")).0)).collect();
            posts.into_iter().map(|post| post.join().unwrap()).collect()
        });
        assert!(cursors.iter().all(|cursor| *cursor == cursors[0]), "{cursors:?}");
        receipt(&post(&"k".repeat(128), "the end"));
        assert_eq!((client.text(), client.text()), ("at once".to_owned(), "the end".to_owned()));
        for wrong in [&"k".repeat(129)[..], "\u{e9}"] {
            post(wrong, "never").problem(400);
        }
        // Each request has a new connection, which may be on another shard.
        let plain = server.channel("pub-sub");
        let mut client = server.join(&plain);
        for key in ["a", "a", "a", "a", "b"] {
            receipt(&server.send("POST", &plain.below("messages", ""), &[("Idempotency-Key", key)], key));
        }
        assert_eq!([client.text(), client.text()], ["a", "b"]);
    });
}

#[test]
fn an_oversized_body_is_413() {
    scenario(|runtime| {
        let server = runtime.start(&["WRS_MAX_MESSAGE_SIZE=100000", "WRS_MAX_BODY_SIZE=2000"]);
        let (channel, questions) =
            (server.create(r#"{"pattern":"pub-sub","history":true}"#), server.channel("req-repl"));
        let mut client = server.join(&channel);
        let most = "x".repeat(100_000);
        receipt(&server.publish(&channel, &most));
        assert!(client.text() == most);
        for response in
            [server.publish(&channel, &(most.clone() + "x")), ask(&server, &questions, "", &(most.clone() + "x"))]
        {
            assert!(response.problem(413).contains("WRS_MAX_MESSAGE_SIZE"));
        }
        // A large body with an invalid token is refused, either for the token or for its size.
        let path = format!("{}/messages?token=wrong", channel.resource());
        let stranger = server.send("POST", &path, &[], &most);
        assert!(matches!(stranger.status, 401 | 413), "{}", stranger.text());
        server.publish(&channel, "after");
        assert_eq!(client.text(), "after");
    });
}

#[test]
fn a_channel_token_authorizes_http_requests() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let (channel, other) = (server.create(r#"{"pattern":"pub-sub","history":true}"#), server.channel("pub-sub"));
        let bearer = format!("Bearer {}", channel.token);
        let messages = format!("{}/messages", channel.resource());
        assert_eq!(server.send("POST", &messages, &[("Authorization", &bearer)], "x").status, 200);
        assert_eq!(server.send("GET", &messages, &[("Authorization", &bearer)], "").status, 200);
        for name in ["messages", "events", "stream", "requests"] {
            let method = if name == "requests" { "POST" } else { "GET" };
            let path = format!("{}/{name}", channel.resource());
            for path in [path.clone(), format!("{path}?token=wrong"), format!("{path}?token={}", other.token)] {
                server.send(method, &path, &[], "").problem(401);
            }
            server.send(method, &format!("/channels/0000-0000/{name}?token=x"), &[], "").problem(404);
        }
        server.send("POST", &messages, &[], "x").problem(401);
        assert_eq!(server.get(&channel.below("messages", "")).json()["data"].as_array().unwrap().len(), 1);
    });
}

/// A publish over HTTP resets the countdown as seen from every shard, even if the channel has no clients.
#[test]
fn a_posted_message_prolongs_a_channel() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let mut http = server.http();
        let bodies = [
            r#"{"pattern":"pub-sub","timeout":"10m","history":true}"#,
            r#"{"pattern":"pub-sub","timeout":600000}"#,
            r#"{"pattern":"echo","timeout":600000}"#,
        ];
        let channels = bodies.map(|body| server.create(body));
        let countdown = |channel: &Channel| server.channel_data(channel).unwrap()["countdown"].as_u64().unwrap();
        let fallen = until("the countdowns run", || Some(countdown(&channels[0])).filter(|left| *left < 599_500));
        for channel in &channels {
            // Retry, because a stall of half a second would let the countdown fall to its earlier value again.
            until("the countdown is reset for all clients", || {
                http.call("POST", &channel.below("messages", ""), "x");
                (0..20).all(|_| countdown(channel) > fallen).then_some(())
            });
        }
    });
}

/// An HTTP publisher that exceeds the rate limit is paused, and loses no message.
#[test]
fn a_publisher_that_posts_too_fast_is_throttled() {
    scenario(|runtime| {
        let server = runtime.start(&["WRS_MAX_MESSAGE_RATE=20"]);
        let channel = server.create(r#"{"pattern":"pub-sub","history":true}"#);
        let mut http = server.http();
        let start = Instant::now();
        for number in 1..=35 {
            let (cursor, _) = receipt(&http.call("POST", &channel.below("messages", ""), &number.to_string()));
            assert!(cursor.as_str().unwrap().ends_with(&format!("-{number}")), "{cursor}");
        }
        assert!(start.elapsed() > Duration::from_millis(500), "35 messages at 20 a second took {:?}", start.elapsed());
    });
}

#[test]
fn a_gzip_body_is_decoded_within_the_size_limit() {
    scenario(|runtime| {
        /// The lines `one` and `two`.
        const LINES: &[u8] =
            b"\x1f\x8b\x08\x00\x00\x00\x00\x00\x02\x03\xcb\xcf\x4b\xe5\x2a\x29\xcf\xe7\x02\x00\xe6\x0b\xba\x12\x08\x00\x00\x00";
        /// The letter `a`, repeated 2,000 times.
        const LONG: &[u8] =
            b"\x1f\x8b\x08\x00\x00\x00\x00\x00\x02\x03\x4b\x4c\x1c\x05\xa3\x60\x14\x8c\x82\x51\x30\x0a\x46\xc1\x50\x07\x00\x39\x3e\x13\xa8\xd0\x07\x00\x00";
        let server = runtime.start(&["WRS_MAX_MESSAGE_SIZE=1999"]);
        let channel = server.create(r#"{"pattern":"pub-sub","history":true}"#);
        let post = |coding: &str, body: &[u8]| {
            let head = format!(
                "POST {} HTTP/1.1\r\nHost: a\r\nContent-Type: application/x-ndjson\r\nContent-Encoding: {coding}\r\n\
                 Content-Length: {}\r\n\r\n",
                channel.below("messages", ""),
                body.len()
            );
            server.raw([head.as_bytes(), body].concat())
        };
        receipt(&post("gzip", LINES));
        assert!(post("gzip", LONG).problem(413).contains("1999 bytes"));
        assert!(post("gzip", b"three").problem(400).contains("gzip"));
        receipt(&post("br", b"four"));
        let stored = server.get(&channel.below("messages", "")).json();
        let stored: Vec<&Value> = stored["data"].as_array().unwrap().iter().map(|message| &message["data"]).collect();
        assert_eq!(stored, ["one", "two", "four"]);
    });
}

#[test]
fn a_text_body_is_converted_to_utf_8_on_every_route() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let channel = server.create(r#"{"pattern":"pub-sub","history":true}"#);
        let post = |route: &str, content_type: &str, body: &[u8]| {
            let (path, length) = (channel.below(route, ""), body.len());
            let head = format!(
                "POST {path} HTTP/1.1\r\nHost: a\r\nContent-Type: {content_type}\r\nContent-Length: {length}\r\n\r\n"
            );
            server.raw([head.as_bytes(), body].concat())
        };
        receipt(&post("messages", "application/json; charset=utf-8", b"\xEF\xBB\xBF{}"));
        receipt(&post("messages", "text/plain; charset=ISO-8859-1", b"Gr\xFCn"));
        receipt(&post("messages", "application/x-ndjson", b"\xFF\xFEa\0\r\0\n\0b\0"));
        assert!(post("messages", "text/plain", b"Gr\xFCn").problem(400).contains("charset"));
        assert!(post("tokens", "application/json; charset=utf-16le", b"{\0}").problem(400).contains("UTF-16LE"));
        let stored = server.get(&channel.below("messages", "")).json();
        let stored: Vec<&Value> = stored["data"].as_array().unwrap().iter().map(|message| &message["data"]).collect();
        assert_eq!(stored, ["{}", "Grün", "a", "b"]);
    });
}

#[test]
fn errors_and_metrics_are_not_cached() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        for (path, status) in [("/channels/room:absent/messages", 401), ("/absent", 404), ("/metrics", 200)] {
            let response = server.get(path);
            assert_eq!((response.status, response.header("Cache-Control")), (status, Some("no-store")), "{path}");
        }
    });
}
