//! With `keys=strict`, a retried message is stored once or refused with `outcome-unknown`, on every store.

use std::time::Duration;

use serde_json::{Value, json};
use wrs_tests::kit::client::frame;

use super::app::{API_TOKEN, App, Socket, body};
use super::stores::{Store, on_stores};

const ALL_STORES: [Store; 3] = [Store::Memory, Store::Disk, Store::Redis];
/// More than a channel's keys or records. Redis evicts them in steps of 64.
const FLOOD: usize = 10_100;

struct Publisher {
    app: App,
    socket: Socket,
}

fn key(publisher: usize, sequence: usize, floor: usize) -> String {
    format!("~{publisher:022}.{sequence}.{floor}")
}

/// A publish whose data is its key.
fn publish(key: &str) -> Value {
    json!({"op": "publish", "id": 1, "channel": "log:a", "data": key, "key": key, "pipeline": 1})
}

fn resend(key: &str, resent: u64) -> Value {
    let mut operation = publish(key);
    operation["resent"] = resent.into();
    operation
}

impl Publisher {
    fn start(namespace: &Value, settings: &[&str]) -> Self {
        let mut app = App::start(&json!({"log": namespace}), &[&["WRS_PING_INTERVAL=1h"], settings].concat());
        // Its offset is 1.
        app.manage("POST", "/channels/log:a/messages", "first");
        let mut socket = app.socket("/connect?keys=strict", API_TOKEN);
        assert_eq!(app.frames(&mut socket)[0]["keys"], "strict");
        Publisher { app, socket }
    }

    fn with_history() -> Self {
        Self::start(&json!({"pattern": "pub-sub", "closable": true, "history": {"size": 10, "ttl": "1h"}}), &[])
    }

    /// Sends the operations in one write, and returns the offset or the error code of each.
    fn send(&mut self, operations: &[Value]) -> Vec<String> {
        let mut bytes = Vec::new();
        for operation in operations {
            frame(&mut bytes, 0x81, operation.to_string().as_bytes(), [1, 2, 3, 4]);
        }
        self.app.node.write(self.socket.conn, &bytes);
        let mut responses = Vec::new();
        for _ in 0..100 {
            responses.extend(self.app.frames(&mut self.socket).iter().map(outcome));
            if responses.len() >= operations.len() {
                return responses;
            }
            self.app.wait(Duration::from_millis(100));
        }
        panic!("only these responses have arrived: {responses:?}")
    }

    /// Publishes a message for each key, in requests of 1,000.
    fn flood(&mut self, keys: impl Iterator<Item = String>) {
        let messages: Vec<Value> = keys.map(|key| json!({"channels": ["log:a"], "data": "x", "key": key})).collect();
        for messages in messages.chunks(1_000) {
            let request = json!({"messages": messages}).to_string();
            let response = body(&self.app.request("POST", "/messages?keys=strict", API_TOKEN, "", &request));
            assert_eq!((&response["failed"], &response["keys"]), (&json!(0), &json!("strict")));
        }
    }

    fn post(&mut self, target: &str, key: &str, headers: &str, text: &str) -> String {
        let headers = format!("Idempotency-Key: {key}\r\n{headers}");
        let response = body(&self.app.request("POST", &format!("/channels/log:a/{target}"), API_TOKEN, &headers, text));
        outcome(response.get("data").unwrap_or(&response))
    }
}

fn outcome(response: &Value) -> String {
    let offset = response["cursor"].as_str().and_then(|cursor| cursor.split_once('-')).map(|(_, offset)| offset);
    offset.or(response["code"].as_str()).unwrap_or_else(|| panic!("{response}")).to_owned()
}

fn a_retry_gets_its_receipt_however_it_is_batched() {
    let mut client = Publisher::with_history();
    let own = |sequences: &[usize]| Vec::from_iter(sequences.iter().map(|sequence| publish(&key(1, *sequence, 0))));
    assert_eq!(client.send(&own(&[0, 1, 3])), ["2", "3", "4"]);
    assert_eq!(client.send(&[publish(&key(2, 0, 0))]), ["5"]);
    assert_eq!(client.send(&own(&[1, 2, 3, 4])), ["3", "6", "4", "7"]);
    assert_eq!(client.send(&own(&[5, 5, 0])), ["8", "8", "2"]);
    assert_eq!(client.send(&[resend(&key(1, 2, 0), 500), resend(&key(1, 6, 0), 500)]), ["6", "9"]);
    assert_eq!(client.post("messages?keys=strict&resent=9", &key(1, 4, 0), "", "x"), "7");
}

fn a_delayed_copy_below_the_floor_is_refused() {
    let mut client = Publisher::with_history();
    assert_eq!(client.send(&[publish(&key(1, 0, 0))]), ["2"]);
    assert_eq!(client.post("messages?keys=strict", &key(2, 0, 0), "", "x"), "3");
    assert_eq!(client.send(&[publish(&key(1, 2, 2))]), ["4"]);
    let delayed = [publish(&key(1, 0, 0)), publish(&key(1, 1, 0)), publish(&key(1, 3, 2))];
    assert_eq!(client.send(&delayed), ["outcome-unknown", "outcome-unknown", "5"]);
}

fn a_full_window_of_scattered_messages_is_remembered() {
    let mut client = Publisher::with_history();
    let interleaved = (0..256).flat_map(|sequence| [key(1, sequence, 0), key(2, sequence, 0)]);
    client.flood(interleaved);
    let retries = [0, 100, 255].map(|sequence| resend(&key(1, sequence, 0), 0));
    assert_eq!(client.send(&retries), ["2", "202", "512"]);
}

fn one_key_covers_all_lines_and_a_close_has_its_own() {
    let mut client = Publisher::with_history();
    let lines = "Content-Type: application/x-ndjson\r\n";
    for target in ["messages?keys=strict", "messages?keys=strict&resent=5"] {
        assert_eq!(client.post(target, &key(1, 0, 0), lines, "a\nb\nc"), "4");
    }
    for target in ["close?keys=strict", "close?keys=strict&resent=5"] {
        assert_eq!(client.post(target, &key(1, 0, 0), "", "last"), "6");
    }
    assert_eq!(client.post("close?keys=strict", &key(1, 1, 1), "", ""), "6");
    assert_eq!(client.send(&[resend(&key(1, 0, 0), 5), publish(&key(1, 2, 0))]), ["4", "closed"]);
}

fn a_retry_finds_the_ordinary_key_from_before_an_upgrade() {
    let mut client = Publisher::with_history();
    assert_eq!(client.post("messages", &key(1, 7, 3), "", "x"), "2");
    assert_eq!(client.send(&[resend(&key(1, 7, 3), 5)]), ["2"]);
}

fn a_retry_that_is_older_than_any_key_is_refused() {
    let mut client = Publisher::with_history();
    let retries = [resend(&key(1, 0, 0), 240_000), resend(&key(1, 1, 0), 300_000), resend("own", 1 << 40)];
    assert_eq!(client.send(&retries), ["2", "outcome-unknown", "outcome-unknown"]);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn numbered_keys_recognize_retries() {
    on_stores(
        &ALL_STORES,
        &[
            a_retry_gets_its_receipt_however_it_is_batched,
            a_delayed_copy_below_the_floor_is_refused,
            a_full_window_of_scattered_messages_is_remembered,
            one_key_covers_all_lines_and_a_close_has_its_own,
            a_retry_finds_the_ordinary_key_from_before_an_upgrade,
            a_retry_that_is_older_than_any_key_is_refused,
        ],
    );
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_flood_of_publishers_evicts_only_records_and_makes_their_retries_unknown() {
    on_stores(
        &[Store::Memory, Store::Redis],
        &[|| {
            let mut client = Publisher::with_history();
            assert_eq!(client.send(&[publish("own"), publish(&key(0, 0, 0))]), ["2", "3"]);
            client.flood((1..=FLOOD).map(|publisher| key(publisher, 0, 0)));
            let retries = [resend("own", 0), resend(&key(0, 0, 0), 0), resend(&key(FLOOD, 0, 0), 0), resend("new", 0)];
            assert_eq!(client.send(&retries), ["2", "outcome-unknown", "10103", "10104"]);
            assert_eq!(client.send(&[publish(&key(0, 1, 0))]), ["10105"], "a first attempt is never refused");
            client.app.wait(Duration::from_secs(31));
            assert_eq!(
                client.send(&[resend(&key(0, 0, 0), 31_000), resend(&key(0, 2, 0), 0)]),
                ["outcome-unknown", "10106"]
            );
        }],
    );
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_flood_of_publishers_evicts_nothing_on_disk() {
    on_stores(
        &[Store::Disk],
        &[|| {
            let mut client = Publisher::with_history();
            assert_eq!(client.send(&[publish("own"), publish(&key(0, 0, 0))]), ["2", "3"]);
            client.flood((1..=FLOOD).map(|publisher| key(publisher, 0, 0)));
            let retries = [resend("own", 0), resend(&key(0, 0, 0), 0), resend(&key(FLOOD, 0, 0), 0), resend("new", 0)];
            assert_eq!(client.send(&retries), ["2", "3", "10103", "10104"]);
        }],
    );
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_flood_of_own_keys_evicts_no_record_and_makes_their_retries_unknown() {
    on_stores(
        &ALL_STORES,
        &[|| {
            let mut client = Publisher::with_history();
            assert_eq!(client.send(&[publish("own"), publish(&key(0, 0, 0))]), ["2", "3"]);
            client.flood((1..=FLOOD).map(|number| number.to_string()));
            let retries = [resend("own", 0), resend(&key(0, 0, 0), 0), resend("10100", 0), resend(&key(0, 1, 0), 0)];
            assert_eq!(client.send(&retries), ["outcome-unknown", "3", "10103", "10104"]);
            assert_eq!(client.send(&[publish("own")]), ["10105"], "without `resent`, the window applies");
        }],
    );
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_record_that_is_evicted_for_memory_makes_its_retry_unknown() {
    let mut client =
        Publisher::start(&json!({"pattern": "pub-sub", "history": {"size": 10}}), &["WRS_HISTORY_MEMORY=1MiB"]);
    assert_eq!(client.send(&[publish("own"), publish(&key(0, 0, 0))]), ["2", "3"]);
    client.flood((1..7_000).map(|publisher| key(publisher, 0, 0)));
    assert_eq!(client.send(&[resend("own", 0), resend(&key(0, 0, 0), 0)]), ["2", "outcome-unknown"]);
    assert!(client.app.metric("wrs_idempotency_keys_evicted_total") > 0);
}

#[test]
fn a_record_takes_no_room_from_messages_on_disk() {
    let namespace = json!({"pattern": "pub-sub", "durable": true, "history": {"size": 1}, "maxStorage": "256KiB"});
    let mut client = Publisher::start(&namespace, &["WRS_DATA_DIR=data"]);
    client.flood((0..4_000).map(|publisher| key(publisher, 0, 0)));
}

#[test]
fn a_task_is_added_once() {
    let mut client = Publisher::start(&json!({"pattern": "work-queue"}), &["WRS_DATA_DIR=data"]);
    assert_eq!(client.send(&[0, 1].map(|sequence| publish(&key(1, sequence, 0)))), ["2", "3"]);
    assert_eq!(client.send(&[1, 2].map(|sequence| publish(&key(1, sequence, 0)))), ["3", "4"]);
    let headers = format!("Idempotency-Key: {}\r\n", key(1, 0, 0));
    let retry =
        client.app.request("POST", "/channels/log:a/messages?keys=strict&resent=5&group=g", API_TOKEN, &headers, "x");
    assert_eq!((outcome(&body(&retry)["data"]), &body(&retry)["data"]["keys"]), ("2".to_owned(), &json!("strict")));
    assert!(!retry.head.to_lowercase().contains("warning"), "{}", retry.head);
}

#[test]
fn a_publisher_outlives_its_token() {
    let Publisher { mut app, .. } = Publisher::with_history();
    let headers = format!("Idempotency-Key: {}\r\n", key(1, 0, 0));
    for token in [app.jwt("ada", &json!({"wrs": {"send": ["log:*"]}})), API_TOKEN.to_owned()] {
        let response = app.request("POST", "/channels/log:a/messages?keys=strict", &token, &headers, "x");
        assert_eq!(outcome(&body(&response)["data"]), "2");
    }
}

#[test]
fn strict_keys_are_opt_in_and_wrong_values_are_refused() {
    let mut app = App::start(&json!({"live": {"pattern": "pub-sub"}}), &[]);
    let mut post = |target: &str, text: &str| body(&app.request("POST", target, API_TOKEN, "", text));
    assert_eq!(post("/channels/live:a/messages?keys=strict", "x")["data"]["keys"], "strict");
    assert_eq!(post("/channels/live:a/messages", "x")["data"].get("keys"), None);
    let batch = r#"{"messages":[{"channels":["live:a"],"data":"x"}]}"#;
    assert_eq!(post("/messages", batch).get("keys"), None);
    for target in ["/channels/live:a/messages", "/messages"] {
        for query in ["keys=lax", "resent=5", "resent=soon"] {
            assert_eq!(post(&format!("{target}?{query}"), batch)["status"], 400, "{target}?{query}");
        }
    }
    let mut socket = app.socket("/connect", API_TOKEN);
    assert_eq!(app.frames(&mut socket)[0].get("keys"), None);
    for (key, resent) in [(json!(null), json!(5)), (json!("k"), json!(-1)), (json!("k"), json!("5s"))] {
        let operation =
            json!({"op": "publish", "id": 1, "channel": "live:a", "data": "x", "key": key, "resent": resent});
        assert_eq!(app.call(&mut socket, &operation)[0]["code"], "malformed");
    }
}
