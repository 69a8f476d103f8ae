//! Appending, reading and following a history, in each store.

use std::time::Duration;

use serde_json::{Value, json};

use super::app::{API_TOKEN, App, body};
use super::stores::{Store, on_stores};

const ROOM: &str = "/channels/room:a";
const ALL: &[Store] = &[Store::Memory, Store::Disk, Store::Redis];

fn start(history: Value) -> App {
    App::start(&json!({"room": {"pattern": "pub-sub", "history": history}}), &["WRS_PING_INTERVAL=0"])
}

/// Returns the receipt's cursor.
fn publish(app: &mut App, text: &str) -> String {
    app.manage("POST", &format!("{ROOM}/messages"), text)["cursor"].as_str().unwrap().to_owned()
}

fn get(app: &mut App, query: &str) -> Value {
    body(&app.request("GET", &format!("{ROOM}/messages?wait=0&{query}"), API_TOKEN, "", ""))
}

fn texts(page: &Value) -> Vec<&str> {
    page["data"].as_array().unwrap().iter().map(|message| message["data"].as_str().unwrap()).collect()
}

#[test]
fn pages_start_where_the_reader_asks() {
    on_stores(
        ALL,
        &[|| {
            let mut app = start(json!({"size": 4}));
            let cursors = ["a", "b", "c", "d", "e", "f"].map(|text| {
                app.wait(Duration::from_secs(1));
                publish(&mut app, text)
            });
            for (query, expected) in [
                ("since=all".to_owned(), "cdef"),
                ("since=-2".to_owned(), "ef"),
                ("since=1500ms".to_owned(), "ef"),
                ("since=all&limit=3".to_owned(), "cde"),
                (format!("since={}", cursors[3]), "ef"),
                (format!("since={}", cursors[0]), "cdef"),
                (format!("since=all&before={}", cursors[5]), "cde"),
            ] {
                assert_eq!(texts(&get(&mut app, &query)).concat(), expected, "{query}");
            }
            assert_eq!(app.manage("GET", ROOM, "")["cursor"], cursors[5]);
        }],
    );
}

#[test]
fn retention_applies_bytes_and_age() {
    on_stores(
        ALL,
        &[|| {
            let mut app = start(json!({"size": 100, "bytes": 10, "ttl": "5s"}));
            for text in ["aaaa", "bbbb", "cccc"] {
                publish(&mut app, text);
            }
            assert_eq!(texts(&get(&mut app, "since=all")), ["bbbb", "cccc"]);
            app.wait(Duration::from_secs(3));
            publish(&mut app, "d");
            app.wait(Duration::from_secs(3));
            assert_eq!(texts(&get(&mut app, "since=all")), ["d"]);
        }],
    );
}

#[test]
fn a_retry_with_a_key_is_stored_once() {
    on_stores(
        ALL,
        &[|| {
            let mut app = start(json!(true));
            let receipts = [0, 1].map(|_| {
                let response =
                    app.request("POST", &format!("{ROOM}/messages"), API_TOKEN, "Idempotency-Key: k\r\n", "once");
                body(&response)["data"]["cursor"].take()
            });
            assert!(receipts[0].is_string() && receipts[0] == receipts[1]);
            assert_eq!(texts(&get(&mut app, "since=all")), ["once"]);
        }],
    );
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_subscriber_catches_up_over_several_pages_and_continues_live() {
    on_stores(
        ALL,
        &[|| {
            let mut app = start(json!({"size": 5_000}));
            let mut publisher = app.socket(&format!("{ROOM}/connect"), API_TOKEN);
            let expected: Vec<String> = (0..2_600).map(|number| number.to_string()).collect();
            let (early, late) = expected.split_at(2_500);
            for text in early {
                app.node.write_text(publisher.conn, text);
            }
            // One on each shard.
            let mut readers = [0, 1].map(|_| app.socket(&format!("{ROOM}/connect?since=all"), API_TOKEN));
            for text in late {
                app.node.write_text(publisher.conn, text);
            }
            for socket in readers.iter_mut().chain([&mut publisher]) {
                let received = app.texts(socket);
                let payloads: Vec<_> = received.iter().map(|text| text.rsplit('\n').next().unwrap()).collect();
                assert!(
                    payloads.ends_with(&expected.iter().map(String::as_str).collect::<Vec<_>>()),
                    "{:?}",
                    received.first()
                );
            }
        }],
    );
}

#[test]
fn a_poll_waits_for_the_next_message_after_the_last_subscriber_has_left() {
    on_stores(
        ALL,
        &[|| {
            let mut app = start(json!(true));
            let subscriber = app.socket(&format!("{ROOM}/connect"), API_TOKEN);
            let cursor = publish(&mut app, "first");
            app.node.disconnect(subscriber.conn);
            let poll = app.send("GET", &format!("{ROOM}/messages?since={cursor}&wait=30s"), API_TOKEN, "", "");
            app.wait(Duration::from_secs(1));
            assert!(app.node.response(poll).is_none());
            publish(&mut app, "second");
            assert_eq!(texts(&body(&app.node.response(poll).unwrap())), ["second"]);
        }],
    );
}

/// The partition responds to the read and reports the message in one output.
#[test]
fn a_message_that_is_stored_with_a_subscribers_first_page_reaches_it() {
    on_stores(
        &[Store::Disk],
        &[|| {
            let mut app = start(json!(true));
            publish(&mut app, "before");
            app.node.holds_storage = true;
            let mut subscribers = [0, 1].map(|_| app.socket(&format!("{ROOM}/connect?since=all"), API_TOKEN));
            app.send("POST", &format!("{ROOM}/messages"), API_TOKEN, "", "during");
            app.node.holds_storage = false;
            app.wait(Duration::from_secs(1));
            for subscriber in &mut subscribers {
                assert!(app.texts(subscriber).last().is_some_and(|text| text.ends_with("during")));
            }
        }],
    );
}
