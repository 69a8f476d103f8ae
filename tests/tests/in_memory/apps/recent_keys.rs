//! A node recognizes a retry on a channel without a history, on every shard and in every way of publishing.

use std::time::Duration;

use serde_json::{Value, json};
use wrs_tests::kit::client::frame;
use wrs_tests::kit::node::Conn;

use super::app::{API_TOKEN, App, Socket, body, request_text};
use super::stores::{Store, on_stores};

const MOMENT: Duration = Duration::from_millis(1);
const ONE: &str = "/channels/live:a/messages";

struct Rig {
    app: App,
    reader: Socket,
}

fn numbered(sequence: usize) -> String {
    format!("~{:022}.{sequence}.0", 1)
}

impl Rig {
    /// Starts a node with a subscriber of `channel`, which may be a wildcard.
    fn start(channel: &str) -> Rig {
        let open = |name: &str| json!([{"channels": format!("{name}:*"), "may": ["receive", "send"]}]);
        let namespaces = json!({
            "live": {"pattern": "pub-sub", "wildcards": true, "allow": open("live")},
            "jobs": {"pattern": "push-pull"},
            "rpc": {"pattern": "req-repl"},
        });
        let mut app = App::start(&namespaces, &["WRS_PING_INTERVAL=1h"]);
        let reader = Rig::subscribe(&mut app, channel);
        Rig { app, reader }
    }

    fn subscribe(app: &mut App, channel: &str) -> Socket {
        let mut socket = app.socket("/connect?keys=strict", API_TOKEN);
        app.call(&mut socket, &json!({"op": "subscribe", "channel": channel}));
        app.wait(Duration::from_millis(200));
        app.frames(&mut socket);
        socket
    }

    fn send_on(&mut self, shard: usize, (target, token): (&str, &str), key: &str, text: &str) -> Conn {
        let conn = self.app.node.open_on(shard, [192, 0, 2, 1].into());
        let header = if key.is_empty() { String::new() } else { format!("Idempotency-Key: {key}\r\n") };
        self.app.node.write(conn, request_text("POST", target, token, &header, text).as_bytes());
        conn
    }

    fn status(&mut self, conn: Conn) -> u16 {
        self.app.wait(Duration::from_millis(200));
        self.app.node.response(conn).unwrap().status
    }

    fn post_on(&mut self, shard: usize, target: &str, key: &str, text: &str) -> u16 {
        let conn = self.send_on(shard, (target, API_TOKEN), key, text);
        self.status(conn)
    }

    /// Sends the operations in one write.
    fn write(&mut self, conn: Conn, operations: &[Value]) {
        let mut bytes = Vec::new();
        for operation in operations {
            frame(&mut bytes, 0x81, operation.to_string().as_bytes(), [1, 2, 3, 4]);
        }
        self.app.node.write(conn, &bytes);
    }

    fn received(&mut self) -> Vec<String> {
        self.app.wait(Duration::from_millis(200));
        let frames = self.app.frames(&mut self.reader);
        frames
            .iter()
            .filter(|frame| frame["event"].is_null())
            .filter_map(|frame| Some(frame["data"].as_str()?.to_owned()))
            .collect()
    }
}

fn a_retry_is_recognized_in_every_way_of_publishing() {
    // The wildcard's channel is absent.
    for channel in ["live:a", "live:*"] {
        let mut rig = Rig::start(channel);
        for key in ["own".to_owned(), numbered(0)] {
            for shard in [0, 1] {
                assert_eq!(rig.post_on(shard, &format!("{ONE}?keys=strict"), &key, &key), 200);
                let batch = json!({"messages": [{"channels": ["live:a"], "data": key, "key": key}]}).to_string();
                let conn = rig.send_on(shard, ("/messages?keys=strict&resent=5", API_TOKEN), "", &batch);
                assert_eq!(
                    (rig.status(conn), &body(&rig.app.node.response(conn).unwrap())["failed"]),
                    (200, &json!(0))
                );
                let mut socket = rig.app.socket("/connect?keys=strict", API_TOKEN);
                let retry =
                    json!({"op": "publish", "id": 1, "channel": "live:a", "data": key, "key": key, "resent": 5});
                let receipt = rig.app.call(&mut socket, &retry).pop().unwrap();
                assert_eq!((&receipt["event"], &receipt["id"]), (&json!("ok"), &json!(1)), "{receipt}");
            }
            assert_eq!(rig.received(), [key]);
        }
    }
}

#[test]
fn on_a_node_and_on_a_relay() {
    on_stores(&[Store::Memory, Store::Redis], &[a_retry_is_recognized_in_every_way_of_publishing]);
}

#[test]
fn a_key_drops_only_the_same_message_and_claims_no_recipient_for_it() {
    let mut rig = Rig::start("live:a");
    let clients = [(0, "10%"), (1, "50%"), (0, "50%"), (1, "50%")].map(|(shard, text)| {
        let conn = rig.send_on(shard, (ONE, API_TOKEN), "task-1", text);
        assert_eq!(rig.status(conn), 200);
        body(&rig.app.node.response(conn).unwrap())["data"]["clients"].as_u64().unwrap()
    });
    assert_eq!(clients, [1, 1, 0, 0]);
    assert_eq!(rig.received(), ["10%", "50%"]);
}

#[test]
fn a_key_covers_the_name_the_user_the_type_and_every_line() {
    let lines = "Content-Type: application/x-ndjson\r\n";
    let different = [
        ("", "1"),
        ("WRS-Name: paid\r\n", "1"),
        ("WRS-Name: shipped\r\n", "1"),
        ("WRS-User: paid\r\n", "1"),
        ("WRS-User: pa\r\nWRS-Name: id\r\n", "1"),
        ("Content-Type: application/octet-stream\r\n", "1"),
        (lines, "1\n2\n"),
        (lines, "1\n3\n"),
    ];
    for channel in ["live:a", "live:*"] {
        let mut rig = Rig::start(channel);
        for (headers, text) in different {
            for expected in [text.lines().count(), 0] {
                rig.app.request("POST", ONE, API_TOKEN, &format!("Idempotency-Key: key\r\n{headers}"), text);
                assert_eq!(rig.received().len(), expected, "{headers:?} with {text:?} to {channel}");
            }
        }
        let mut socket = rig.app.socket("/connect", API_TOKEN);
        for (name, expected) in [("paid", 1), ("shipped", 1), ("paid", 0)] {
            let batch = json!({"messages": [{"channels": ["live:a"], "data": "x", "key": "batch", "name": name}]});
            rig.app.request("POST", "/messages", API_TOKEN, "", &batch.to_string());
            // The operations of a pipeline are joined, and have a key each.
            let publish = |key| json!({"op": "publish", "id": key, "channel": "live:a", "data": "x", "key": key, "name": name, "pipeline": 1});
            rig.write(socket.conn, &[publish("a"), publish("b")]);
            assert_eq!(rig.received().len(), 3 * expected, "{name} to {channel}");
            assert_eq!(rig.app.frames(&mut socket).iter().filter(|frame| frame["event"] == "ok").count(), 2);
        }
    }
}

#[test]
fn a_key_outlasts_the_creation_of_its_channel_but_not_its_deletion() {
    let mut rig = Rig::start("live:*");
    let ada = rig.app.jwt("ada", &json!({}));
    let publish = |rig: &mut Rig| {
        for token in [API_TOKEN, &ada] {
            let conn = rig.send_on(1, (ONE, token), "key", "x");
            assert_eq!(rig.status(conn), 200);
        }
        rig.received().len()
    };
    assert_eq!(publish(&mut rig), 2);
    rig.app.manage("PUT", "/channels/live:a", "{}");
    assert_eq!(publish(&mut rig), 0);
    rig.post_on(0, ONE, "other", "x");
    rig.received();
    assert!(rig.app.request("DELETE", "/channels/live:a", API_TOKEN, "", "").status < 300);
    rig.app.manage("PUT", "/channels/live:a", "{}");
    assert_eq!(publish(&mut rig), 2);
}

#[test]
fn a_key_belongs_to_one_user_and_channel_for_five_minutes() {
    let mut rig = Rig::start("live:*");
    let tokens = ["ada", "bob"].map(|user| rig.app.jwt(user, &json!({})));
    for (seconds, expected) in [(0, 4), (280, 0), (30, 4)] {
        rig.app.wait(Duration::from_secs(seconds));
        for target in [ONE, "/channels/live:b/messages"] {
            for token in &tokens {
                rig.send_on(0, (target, token), "key", "x");
            }
        }
        assert_eq!(rig.received().len(), expected, "after {seconds} s");
    }
}

#[test]
fn a_first_attempt_in_flight_is_published_even_if_its_client_has_gone() {
    for (first, second) in [(0, 1), (1, 0)] {
        let mut rig = Rig::start("live:a");
        rig.app.node.holds_messages = true;
        let gone = rig.send_on(first, (ONE, API_TOKEN), "key", "once");
        rig.app.node.disconnect(gone);
        let alone = rig.send_on(first, (ONE, API_TOKEN), "alone", "alone");
        rig.app.node.disconnect(alone);
        let retry = rig.send_on(second, (ONE, API_TOKEN), "key", "once");
        rig.app.node.holds_messages = false;
        assert_eq!(rig.status(retry), 200);
        let mut received = rig.received();
        received.sort();
        assert_eq!(received, ["alone", "once"]);
    }
}

#[test]
fn messages_without_a_key_do_not_overtake_those_with_one() {
    let mut rig = Rig::start("live:a");
    for shard in [0, 1] {
        let key = format!("batch-{shard}");
        let messages =
            json!([{"channels": ["live:a"], "data": "1", "key": key}, {"channels": ["live:a"], "data": "2"}]);
        rig.send_on(shard, ("/messages", API_TOKEN), "", &json!({"messages": messages}).to_string());
        assert_eq!(rig.received(), ["1", "2"]);

        let socket =
            std::iter::repeat_with(|| Rig::subscribe(&mut rig.app, "live:a")).find(|it| it.conn.shard() == shard);
        let keyed = json!({"op": "publish", "channel": "live:a", "data": "3", "key": shard.to_string(), "name": "n"});
        rig.write(socket.unwrap().conn, &[keyed, json!({"op": "publish", "channel": "live:a", "data": "4"})]);
        rig.app.node.advance(MOMENT);
        let frames = rig.app.frames(&mut rig.reader);
        let shown: Value = frames.iter().map(|frame| json!([frame["data"], frame["name"]])).collect();
        assert_eq!(shown, json!([["3", "n"], ["4", null]]));
    }
}

#[test]
fn a_pipeline_that_is_batched_differently_repeats_nothing() {
    for key in [numbered, |number| format!("own-{number}")] {
        let mut rig = Rig::start("live:a");
        for numbers in [&[0, 1, 3][..], &[1, 2, 3, 4]] {
            let mut socket = rig.app.socket("/connect?keys=strict", API_TOKEN);
            rig.app.frames(&mut socket);
            let publish = |number: &usize| json!({"op": "publish", "id": number, "channel": "live:a", "data": number.to_string(), "key": key(*number), "pipeline": 1});
            rig.write(socket.conn, &Vec::from_iter(numbers.iter().map(publish)));
            rig.app.node.advance(MOMENT);
            let receipts = rig.app.frames(&mut socket);
            assert!(receipts.len() == numbers.len() && receipts.iter().all(|it| it["event"] == "ok"), "{receipts:?}");
        }
        assert_eq!(rig.received(), ["0", "1", "3", "2", "4"]);
    }
}

#[test]
fn a_refused_job_can_be_retried_with_its_key() {
    let mut rig = Rig::start("live:a");
    let target = "/channels/jobs:a/messages";
    let mut pusher = rig.app.socket("/connect", API_TOKEN);
    let job = json!({"op": "publish", "id": 1, "channel": "jobs:a", "data": "job", "key": "key"});
    assert_eq!([0, 1].map(|shard| rig.post_on(shard, target, "key", "job")), [503; 2]);
    assert_eq!(rig.app.call(&mut pusher, &job).pop().unwrap()["code"], "no-recipient");

    rig.reader = Rig::subscribe(&mut rig.app, "jobs:a");
    assert_eq!([0, 1].map(|shard| rig.post_on(shard, target, "key", "job")), [200; 2]);
    assert_eq!(rig.app.call(&mut pusher, &job).pop().unwrap()["event"], "ok");
    assert_eq!(rig.received(), ["job"]);
}

#[test]
fn a_request_and_its_reply_are_passed_on_once() {
    let mut rig = Rig::start("rpc:a");
    let mut requester = Rig::subscribe(&mut rig.app, "rpc:a");
    let request = json!({"op": "publish", "id": 1, "channel": "rpc:a", "data": r#"{"type":"request"}"#, "key": "q"});
    for _ in 0..2 {
        assert_eq!(rig.app.call(&mut requester, &request).pop().unwrap()["event"], "ok");
    }
    let [request] = &rig.received()[..] else { panic!("not one request") };
    let reply =
        json!({"type": "reply", "origin": serde_json::from_str::<Value>(request).unwrap()["origin"]}).to_string();
    assert_eq!([0, 1].map(|shard| rig.post_on(shard, "/channels/rpc:a/messages", "r", &reply)), [200; 2]);
    assert_eq!(rig.app.frames(&mut requester).len(), 1);
}
