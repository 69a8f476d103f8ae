//! The routing rules of the patterns without storage.
//!
//! To show that a client did not receive a message, a test sends a later one and checks that it arrives first. This works
//! because order is preserved per sender.

use std::collections::BTreeMap;
use std::thread;

use serde_json::{Value, json};
use wrs_tests::real::{Channel, Received, Server, Ws, scenario, scenario_with_example_host};

fn joined(server: &Server, channel: &Channel, count: usize) -> Vec<Ws> {
    (0..count).map(|_| server.join(channel)).collect()
}

#[test]
fn echo_returns_a_message_only_to_its_sender() {
    scenario_with_example_host(|runtime| {
        let server = runtime.start(&[]);
        let channel = server.channel("echo");
        let mut clients = joined(&server, &channel, 3);
        for round in 0..5 {
            for (number, client) in clients.iter_mut().enumerate() {
                client.send(&format!("{number} says {round}"));
            }
            for (number, client) in clients.iter_mut().enumerate() {
                assert_eq!(client.text(), format!("{number} says {round}"));
            }
        }
        let mut indifferent = server.join_as(&channel, "&echo=false&pull=false");
        indifferent.send("the pattern has no use for these");
        assert_eq!(indifferent.text(), "the pattern has no use for these");
    });
}

#[test]
fn pub_sub_delivers_a_message_to_every_client() {
    scenario_with_example_host(|runtime| {
        let server = runtime.start(&[]);
        let channel = server.channel("pub-sub");
        let mut clients = joined(&server, &channel, 6);
        for sender in 0..clients.len() {
            clients[sender].send(&format!("from {sender}"));
            for client in &mut clients {
                assert_eq!(client.text(), format!("from {sender}"), "the sender included");
            }
        }
        assert_eq!(server.clients(&channel), 6);
    });
}

#[test]
fn echo_false_keeps_a_clients_own_messages_from_it() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let channel = server.channel("pub-sub");
        let mut deaf = server.join_as(&channel, "&echo=false");
        let mut other = server.join_as(&channel, "&echo=true");
        deaf.send("mine");
        assert_eq!(other.text(), "mine");
        other.send("yours");
        assert_eq!(other.text(), "yours");
        assert_eq!(deaf.text(), "yours", "its own message did not come before");
    });
}

#[test]
fn text_and_binary_keep_their_type() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        for pattern in ["echo", "pub-sub", "push-pull"] {
            let channel = server.channel(pattern);
            let mut client = server.join(&channel);
            client.send("tëxt \u{1f980}");
            client.send_binary(&[0, 255, 128, 10]);
            client.send("");
            client.send_binary(&[]);
            assert_eq!(client.recv(), Received::Text("tëxt \u{1f980}".to_owned()), "{pattern}");
            assert_eq!(client.recv(), Received::Binary(vec![0, 255, 128, 10]), "{pattern}");
            assert_eq!(client.recv(), Received::Text(String::new()), "{pattern}");
            assert_eq!(client.recv(), Received::Binary(vec![]), "{pattern}");
        }
        for pattern in ["req-repl", "fan-in-out"] {
            let channel = server.channel(pattern);
            let (mut asker, mut other) = (server.join(&channel), server.join(&channel));
            asker.send_binary(br#"{"type":"request"}"#);
            let request: Value = serde_json::from_slice(&other.binary()).unwrap();
            other.send_binary(json!({"type": "reply", "origin": request["origin"]}).to_string().as_bytes());
            assert!(matches!(asker.recv(), Received::Binary(_)), "{pattern}");
        }
    });
}

#[test]
fn order_is_kept_per_sender() {
    scenario(|runtime| {
        const MESSAGES: usize = 300;
        let server = runtime.start(&[]);
        let channel = server.channel("pub-sub");
        let receivers = joined(&server, &channel, 3);
        let senders: Vec<Ws> = (0..3).map(|_| server.join_as(&channel, "&echo=false")).collect();
        thread::scope(|scope| {
            for (number, mut sender) in senders.into_iter().enumerate() {
                scope.spawn(move || {
                    for message in 0..MESSAGES {
                        sender.send(&format!("{number} {message}"));
                    }
                    // The sender is also a subscriber, and must read the messages of the other two.
                    for _ in 0..MESSAGES * 2 {
                        drop(sender.text());
                    }
                });
            }
            for mut receiver in receivers {
                scope.spawn(move || {
                    let mut next = [0; 3];
                    for _ in 0..MESSAGES * 3 {
                        let text = receiver.text();
                        let (sender, message) = text.split_once(' ').unwrap();
                        let next = &mut next[sender.parse::<usize>().unwrap()];
                        assert_eq!(message.parse::<usize>().unwrap(), *next);
                        *next += 1;
                    }
                });
            }
        });
    });
}

#[test]
fn push_pull_is_round_robin() {
    scenario_with_example_host(|runtime| {
        let server = runtime.start(&[]);
        let channel = server.channel("push-pull");
        let mut sender = server.join_as(&channel, "&pull=false");
        let mut workers = joined(&server, &channel, 4);
        for message in 0..12 {
            sender.send(&message.to_string());
        }
        for round in 0..3 {
            for (place, worker) in workers.iter_mut().enumerate() {
                assert_eq!(
                    worker.text(),
                    (round * 4 + place).to_string(),
                    "workers take turns in the order in which they joined"
                );
            }
        }
    });
}

/// If the sender is next in the round-robin queue, it moves to the tail before the recipient is chosen.
#[test]
fn push_pull_skips_the_sender() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let channel = server.channel("push-pull");
        let mut clients = joined(&server, &channel, 3);
        let mut queue = [0, 1, 2];
        for message in 0..20 {
            let sender = message % 2;
            if queue[0] == sender {
                queue.rotate_left(1);
            }
            let receiver = queue[0];
            queue.rotate_left(1);
            clients[sender].send(&message.to_string());
            assert_eq!(clients[receiver].text(), message.to_string(), "by the queue, {receiver} is next");
        }
    });
}

#[test]
fn push_pull_returns_the_message_to_the_only_client() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let channel = server.channel("push-pull");
        let mut alone = server.join(&channel);
        alone.send("mine");
        assert_eq!(alone.text(), "mine");
        let mut sender = server.join_as(&channel, "&pull=false");
        alone.send("still mine");
        assert_eq!(alone.text(), "still mine", "only clients that pull count as other workers");
        assert_eq!(alone.leave(1000), 1000);
        sender.send("nobody");
        assert_eq!(sender.text(), "nobody", "without workers, the sender gets the message back");
    });
}

#[test]
fn pull_false_receives_no_work() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let channel = server.channel("push-pull");
        let mut one = server.join_as(&channel, "&pull=false");
        let mut two = server.join_as(&channel, "&pull=false");
        let mut worker = server.join(&channel);
        for message in 0..10 {
            one.send(&format!("one {message}"));
            assert_eq!(worker.text(), format!("one {message}"));
            two.send(&format!("two {message}"));
            assert_eq!(worker.text(), format!("two {message}"));
        }
        worker.send("to itself");
        assert_eq!(worker.text(), "to itself");
        assert_eq!(server.clients(&channel), 3, "they still count as clients");
    });
}

/// With n workers and k·n messages, each worker receives exactly k.
#[test]
fn push_pull_is_exact_under_concurrent_senders() {
    scenario(|runtime| {
        const WORKERS: usize = 7;
        const EACH: usize = 60;
        let server = runtime.start(&[]);
        let channel = server.channel("push-pull");
        let workers = joined(&server, &channel, WORKERS);
        let senders: Vec<Ws> = (0..6).map(|_| server.join_as(&channel, "&pull=false")).collect();
        let counts = thread::scope(|scope| {
            let counting: Vec<_> = workers
                .into_iter()
                .map(|mut worker| scope.spawn(move || (0..EACH).map(|_| worker.text()).collect::<Vec<_>>()))
                .collect();
            for (number, mut sender) in senders.into_iter().enumerate() {
                scope.spawn(move || {
                    for message in 0..WORKERS * EACH / 6 {
                        sender.send(&format!("{number} {message}"));
                    }
                    assert_eq!(sender.leave(1000), 1000);
                });
            }
            counting.into_iter().map(|counter| counter.join().unwrap()).collect::<Vec<_>>()
        });
        let mut all: Vec<String> = counts.into_iter().flatten().collect();
        all.sort();
        all.dedup();
        assert_eq!(
            all.len(),
            WORKERS * EACH,
            "every message was delivered once, and each worker waited for its own {EACH}"
        );
    });
}

#[test]
fn a_worker_that_leaves_gets_nothing_more() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let channel = server.channel("push-pull");
        let mut sender = server.join_as(&channel, "&pull=false");
        let mut workers = joined(&server, &channel, 3);
        assert_eq!(workers.remove(0).leave(1000), 1000);
        for message in 0..6 {
            sender.send(&message.to_string());
        }
        for message in 0..6 {
            assert_eq!(workers[message % 2].text(), message.to_string());
        }
        let mut late = server.join(&channel);
        for message in 0..3 {
            sender.send(&message.to_string());
        }
        assert_eq!((workers[0].text(), workers[1].text(), late.text()), ("0".into(), "1".into(), "2".into()));
    });
}

#[test]
fn req_repl_delivers_a_request_to_all_others_and_returns_the_reply() {
    scenario_with_example_host(|runtime| {
        let server = runtime.start(&[]);
        let channel = server.channel("req-repl");
        let mut clients = joined(&server, &channel, 4);
        for asker in 0..4 {
            clients[asker].send(&json!({"type": "request", "question": asker}).to_string());
            let name = clients[asker].id();
            for (other, client) in clients.iter_mut().enumerate().filter(|(other, _)| *other != asker) {
                let request = client.json();
                assert_eq!(request, json!({"type": "request", "question": asker, "origin": name}));
                client.send(&json!({"type": "reply", "origin": name, "answer": other}).to_string());
            }
            let mut replies: Vec<u64> = (0..3).map(|_| clients[asker].json()["answer"].as_u64().unwrap()).collect();
            replies.sort_unstable();
            let others: Vec<u64> = (0..4).filter(|other| *other != asker as u64).collect();
            assert_eq!(replies, others, "its own request did not come before the replies");
        }
    });
}

/// The server removes the request's `origin` field together with the following comma (the preceding one for the last field) and
/// the whitespace between them. It inserts its own `origin` as the first field, and changes no other byte.
#[test]
fn a_request_keeps_every_byte_but_its_origin() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let channel = server.channel("req-repl");
        let (mut asker, mut other) = (server.join(&channel), server.join(&channel));
        let own = format!(r#""origin":"{}","#, asker.id());
        for (sent, behind) in [
            (r#"{"type":"request"}"#, r#""type":"request"}"#),
            (r#"  { "type" : "request" }  "#, r#" "type" : "request" }  "#),
            (r#"{"origin":"x","type":"request"}"#, r#""type":"request"}"#),
            (r#"{"type":"request","origin":"x"}"#, r#""type":"request"}"#),
            (r#"{"type":"request" , "origin" : "x" }"#, r#""type":"request"  }"#),
            (r#"{"a":1,"origin":"x" , "type":"request"}"#, r#""a":1, "type":"request"}"#),
            (r#"{"\u006frigin":"x","type":"request"}"#, r#""type":"request"}"#),
            (r#"{"t\u0079pe":"r\u0065quest","n":1.50e+1}"#, r#""t\u0079pe":"r\u0065quest","n":1.50e+1}"#),
            (r#"{"type":"request","in":{"origin":5,"type":7}}"#, r#""type":"request","in":{"origin":5,"type":7}}"#),
            (
                "{\n\t\"type\":\"request\",\r\n\t\"é\":\"\u{1f980}\"\n}",
                "\n\t\"type\":\"request\",\r\n\t\"é\":\"\u{1f980}\"\n}",
            ),
            (r#"{"type":"request","a":1,"a":2}"#, r#""type":"request","a":1,"a":2}"#),
        ] {
            asker.send(sent);
            let start = &sent[..=sent.find('{').unwrap()];
            let got = other.text();
            assert_eq!(
                got.strip_prefix(start).and_then(|rest| rest.strip_prefix(&own)),
                Some(behind),
                "{sent} -> {got}"
            );
        }
    });
}

#[test]
fn replies_are_relayed_byte_for_byte() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        for pattern in ["req-repl", "fan-in-out"] {
            let channel = server.channel(pattern);
            let (mut asker, mut other) = (server.join(&channel), server.join(&channel));
            let name = asker.id();
            let escaped: String = name.bytes().map(|byte| format!("\\u{byte:04x}")).collect();
            for reply in [
                format!(r#"{{"type":"reply","origin":"{name}","x":[1.0, 2e5]}}"#),
                format!(" {{ \"origin\" : \"{name}\" ,\n\"type\" : \"reply\" }} "),
                format!(r#"{{"type":"reply","origin":"{escaped}"}}"#),
            ] {
                other.send(&reply);
                assert_eq!(asker.text(), reply, "{pattern}");
            }
            other.send(&format!(r#"{{"type":"reply","origin":"{}"}}"#, other.id()));
            assert_eq!(other.json()["type"], "reply", "{pattern}: a client may reply to itself");
        }
    });
}

#[test]
fn a_message_without_an_envelope_is_malformed() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        for pattern in ["req-repl", "fan-in-out"] {
            let channel = server.channel(pattern);
            let (mut client, mut other) = (server.join(&channel), server.join(&channel));
            for bad in [
                "",
                "hello",
                "[]",
                "null",
                r#""request""#,
                "{}",
                r#"{"type":"publish"}"#,
                r#"{"type":5}"#,
                r#"{"Type":"request"}"#,
                r#"{"type":"request","type":"request"}"#,
                r#"{"type":"request","t\u0079pe":"reply"}"#,
                r#"{"type":"request","origin":5}"#,
                r#"{"type":"request","origin":null}"#,
                r#"{"type":"request","origin":"a","origin":"b"}"#,
                r#"{"type":"reply"}"#,
                r#"{"type":"reply","origin":{}}"#,
                r#"{"type":"request"} {}"#,
                r#"{"type":"request",}"#,
                r#"{"type":"request","x":01}"#,
            ] {
                client.send(bad);
                let error = client.json();
                assert_eq!((&error["type"], &error["code"]), (&json!("error"), &json!("malformed")), "{bad}");
                assert!(error["message"].as_str().is_some_and(|text| !text.is_empty()), "{bad}");
                assert_eq!(error.as_object().unwrap().len(), 3, "{error}");
            }
            client.send_binary(b"{\"type\":\"request\",\"x\":\"\xff\"}");
            assert_eq!(client.json()["code"], "malformed");
            client.send(r#"{"type":"request","good":true}"#);
            assert_eq!(other.json()["good"], true, "{pattern}: the connection stays, and nothing bad went through");
        }
    });
}

#[test]
fn a_request_without_a_recipient_gets_an_error() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        for pattern in ["req-repl", "fan-in-out"] {
            let channel = server.channel(pattern);
            let mut alone = server.join(&channel);
            alone.send(r#"{"type":"request"}"#);
            let error = alone.json();
            assert_eq!((&error["type"], &error["code"]), (&json!("error"), &json!("no-recipient")), "{pattern}");
            let mut other = server.join(&channel);
            alone.send(r#"{"type":"request"}"#);
            assert_eq!(other.json()["origin"], alone.id().as_str(), "{pattern}: now there is a recipient");
        }
    });
}

#[test]
fn a_reply_to_an_unknown_client_gets_an_error() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        for pattern in ["req-repl", "fan-in-out"] {
            let (channel, other_channel) = (server.channel(pattern), server.channel(pattern));
            let mut client = server.join(&channel);
            let gone = server.join(&channel);
            let stranger = server.join(&other_channel);
            let gone_id = gone.id();
            assert_eq!(gone.leave(1000), 1000);
            let zeros = "0".repeat(gone_id.len());
            for origin in [gone_id.as_str(), &stranger.id(), &zeros, "", "nobody", "\u{1f980}", &"x".repeat(500)] {
                client.send(&json!({"type": "reply", "origin": origin}).to_string());
                let error = client.json();
                let wanted = (&json!("error"), &json!("origin-gone"));
                assert_eq!((&error["type"], &error["code"]), wanted, "{pattern} {origin}");
            }
        }
    });
}

#[test]
fn fan_in_out_delivers_a_request_to_one_client() {
    scenario_with_example_host(|runtime| {
        let server = runtime.start(&[]);
        let channel = server.channel("fan-in-out");
        let mut clients = joined(&server, &channel, 4);
        let name = clients[0].id();
        for receiver in [1, 2, 3, 1, 2, 3] {
            clients[0].send(r#"{"type":"request"}"#);
            assert_eq!(clients[receiver].json(), json!({"type": "request", "origin": name}));
            clients[receiver].send(&json!({"type": "reply", "origin": name, "by": receiver}).to_string());
            assert_eq!(clients[0].json()["by"], receiver);
        }
    });
}

#[test]
fn fan_in_out_is_exact_under_concurrent_senders() {
    scenario(|runtime| {
        const WORKERS: usize = 5;
        const EACH: usize = 40;
        let server = runtime.start(&[]);
        let channel = server.channel("fan-in-out");
        let workers = joined(&server, &channel, WORKERS);
        let askers: Vec<Ws> = (0..4).map(|_| server.join_as(&channel, "&pull=false")).collect();
        thread::scope(|scope| {
            for mut worker in workers {
                scope.spawn(move || {
                    for _ in 0..EACH {
                        let request = worker.json();
                        let reply = json!({"type": "reply", "origin": request["origin"], "n": request["n"]});
                        worker.send(&reply.to_string());
                    }
                    // Keep the connection open, so that the queue does not change while other workers still expect requests.
                    worker
                });
            }
            for mut asker in askers {
                scope.spawn(move || {
                    let mut open = BTreeMap::new();
                    for n in 0..WORKERS * EACH / 4 {
                        asker.send(&json!({"type": "request", "n": n}).to_string());
                        open.insert(n, ());
                    }
                    while !open.is_empty() {
                        let reply = asker.json();
                        assert_eq!(reply["type"], "reply");
                        assert!(open.remove(&(reply["n"].as_u64().unwrap() as usize)).is_some(), "one reply for each");
                    }
                });
            }
        });
    });
}

#[test]
fn fan_in_out_with_pull_false() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let channel = server.channel("fan-in-out");
        let mut asker = server.join_as(&channel, "&pull=false");
        let mut other = server.join_as(&channel, "&pull=false");
        asker.send(r#"{"type":"request"}"#);
        assert_eq!(asker.json()["code"], "no-recipient", "two clients that only send requests are not recipients");
        let mut worker = server.join(&channel);
        for _ in 0..4 {
            other.send(r#"{"type":"request"}"#);
            let origin = worker.json()["origin"].clone();
            assert_eq!(origin, other.id().as_str());
            worker.send(&json!({"type": "reply", "origin": origin}).to_string());
            assert_eq!(other.json()["type"], "reply");
        }
        worker.send(r#"{"type":"request"}"#);
        assert_eq!(worker.json()["code"], "no-recipient", "the sender is not its own recipient");
    });
}

#[test]
fn large_messages_arrive_whole() {
    scenario_with_example_host(|runtime| {
        let server = runtime.start(&[]);
        let channel = server.channel("pub-sub");
        let (mut sender, mut receiver) = (server.join_as(&channel, "&echo=false"), server.join(&channel));
        for size in [125, 126, 65_535, 65_536, 1 << 20] {
            let bytes: Vec<u8> = (0..size).map(|place: u32| (place.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
            sender.send_binary(&bytes);
            assert!(receiver.binary() == bytes, "{size} bytes");
        }
    });
}

#[test]
fn a_large_message_in_fragments_keeps_its_place_in_every_pattern() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let texts = ["before".to_owned(), "é€x".repeat(50_000), "after".to_owned()];
        let mut stream = Vec::new();
        for text in &texts {
            let request = json!({"type": "request", "text": text}).to_string();
            for (number, part) in request.as_bytes().chunks(125).enumerate() {
                let mask = [1, 2, 3, number as u8];
                stream.extend([u8::from(number == 0), 0x80 | part.len() as u8].into_iter().chain(mask));
                stream.extend(part.iter().zip(mask.iter().cycle()).map(|(byte, key)| byte ^ key));
            }
            stream.extend(b"\x80\x80\0\0\0\0");
        }
        let plain = ["echo", "pub-sub", "push-pull", "req-repl", "fan-in-out"].map(|pattern| (pattern, false));
        for (pattern, history) in plain.into_iter().chain([("pub-sub", true)]) {
            let channel = server.create(&json!({"pattern": pattern, "history": history}).to_string());
            let (mut sender, mut other) = (server.join(&channel), server.join(&channel));
            let series = format!("wrs_messages_received_total{{pattern=\"{pattern}\"}}");
            let before = server.metric(&series);
            sender.write(&stream);
            let receiver = if pattern == "echo" { &mut sender } else { &mut other };
            for text in &texts {
                assert!(receiver.json()["text"] == *text, "{pattern}, history {history}: {} bytes", text.len());
            }
            assert_eq!(server.metric(&series) - before, 3, "{pattern}, history {history}");
        }
    });
}

#[test]
fn channels_are_isolated() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let (one, two) = (server.channel("pub-sub"), server.channel("pub-sub"));
        let (mut in_one, mut in_two) = (server.join(&one), server.join(&two));
        in_one.send("in one");
        assert_eq!(in_one.text(), "in one");
        in_two.send("in two");
        assert_eq!(in_two.text(), "in two");
        server.ask(&format!("{}/connect?token={}", one.resource(), two.token), &[]).problem(401);
    });
}
