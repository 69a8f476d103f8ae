//! Feeds on one node. The simulator covers failures.

use std::time::Duration;

use serde_json::{Value, json};
use wrs_tests::kit::node::Node;

use super::app::{API_TOKEN, App, Socket, body};
use super::stores::{Store, choose_storage, on_stores};
use super::webhook_options::{header, status};

const FEED: &str = "/channels/feed:app";
const MOMENT: Duration = Duration::from_millis(600);
const SECOND: Duration = Duration::from_secs(1);

fn start(mut room: Value, settings: &[&str]) -> App {
    room["pattern"] = "pub-sub".into();
    room["allow"] = json!([{"channels": "room:*", "may": ["receive", "send"]}]);
    let user = json!({"pattern": "pub-sub", "allow": [{"channels": "user:{sub}", "may": ["receive"]}]});
    let own = ["WRS_PING_INTERVAL=1h", "WRS_HOOKS=true", "WRS_DATA_DIR=data"];
    App::start(&json!({"room": room, "user": user}), &[settings, &own].concat())
}

fn create(app: &mut App, feed: &Value) {
    let mut settings = json!({"pattern": "pub-sub", "history": {"size": 10_000, "ttl": "1d"}, "feed": feed});
    choose_storage(&mut settings);
    // Its sources decide that.
    settings.as_object_mut().unwrap().remove("shared");
    app.manage("PUT", FEED, &settings.to_string());
}

fn publish(app: &mut App, source: &str, text: &str) -> Value {
    app.manage("POST", &format!("/channels/{source}/messages"), text)["cursor"].take()
}

fn records(app: &mut App) -> Vec<Value> {
    app.wait(MOMENT);
    app.manage("GET", &format!("{FEED}/messages?since=all&limit=1000"), "").as_array().unwrap().clone()
}

/// The source, the name without its prefix, the user and the data, as far as a record has them.
fn summary(record: &Value) -> String {
    let parts = [&record["source"]["channel"], &record["name"], &record["user"], &record["data"]];
    let parts = parts.iter().filter_map(|part| part.as_str()).filter(|part| *part != "{}");
    parts.map(|part| part.trim_start_matches("wrs.feed.")).collect::<Vec<_>>().join(" ")
}

fn summaries(app: &mut App) -> Vec<String> {
    records(app).iter().map(summary).collect()
}

fn metric(app: &mut App, name: &str) -> u64 {
    let text = String::from_utf8(app.request("GET", "/metrics", API_TOKEN, "", "").body.to_vec()).unwrap();
    let value = text.lines().find_map(|line| line.strip_prefix(&format!("{name}{{feed=\"feed:app\"}} ")));
    value.unwrap_or_else(|| panic!("no {name} in {text}")).parse().unwrap()
}

/// The status and the error code.
fn outcome(app: &mut App, method: &str, target: &str, token: &str, text: &str) -> String {
    let response = app.request(method, target, token, "", text);
    format!("{} {}", response.status, body(&response)["code"].as_str().unwrap_or_default()).trim().to_owned()
}

/// Acknowledges the tasks of a feed that is a queue until none comes.
fn work(app: &mut App) -> Vec<Value> {
    let mut all = Vec::new();
    while let Some(task) = app.manage("POST", &format!("{FEED}/leases?wait=3s"), "").get(0).cloned() {
        app.manage("POST", &format!("{FEED}/leases/{}/ack", task["lease"].as_str().unwrap()), "");
        all.push(task);
    }
    all
}

#[test]
fn a_record_is_the_message_with_its_source() {
    let mut app = start(json!({"history": true, "closable": true}), &[]);
    publish(&mut app, "room:a", "before the feed");
    create(&mut app, &json!({"channels": ["room:a", "room:x:*"]}));
    let token = app.jwt("bob", &json!({}));
    let receipt = body(&app.request("POST", "/channels/room:a/messages", &token, "WRS-Name: chat\r\n", "hi"));
    let message = app.manage("GET", "/channels/room:a/messages?since=all", "")[1].take();
    app.wait(MOMENT);
    for source in ["room:b", "room:x:1:2"] {
        publish(&mut app, source, "later");
    }
    app.wait(MOMENT);
    app.manage("POST", "/channels/room:a/close", "bye");
    let all = records(&mut app);
    assert_eq!(
        all[0]["source"],
        json!({"channel": "room:a", "cursor": receipt["data"]["cursor"], "time": message["time"]})
    );
    assert_eq!(summaries(&mut app), ["room:a chat bob hi", "room:x:1:2 later", "room:a bye", "room:a closed"]);
    assert_eq!((metric(&mut app, "wrs_feed_records_total"), metric(&mut app, "wrs_feed_lag_messages")), (4, 0));
}

#[test]
fn a_source_without_a_history_contributes_no_messages() {
    let mut app = start(json!({"history": true}), &[]);
    create(&mut app, &json!({"channels": ["room:*", "user:*"]}));
    for source in ["user:ada", "room:a"] {
        publish(&mut app, source, "hi");
    }
    assert_eq!(summaries(&mut app), ["room:a hi"]);
}

#[test]
fn subscribers_get_the_source_and_a_raw_websocket_only_the_payload() {
    let mut app = start(json!({"history": true}), &[]);
    create(&mut app, &json!({"channels": "room:*"}));
    let mut raw = app.socket(&format!("{FEED}/connect"), API_TOKEN);
    let mut tagged = app.socket("/connect?channels=feed:app", API_TOKEN);
    let stream = app.send("GET", &format!("{FEED}/stream"), API_TOKEN, "", "");
    app.wait(MOMENT);
    publish(&mut app, "room:a", "hi");
    app.wait(MOMENT);
    assert_eq!(app.texts(&mut raw), ["hi"]);
    assert_eq!(app.frames(&mut tagged).last().unwrap()["source"]["channel"], "room:a");
    assert!(app.node.text(stream).contains(r#""data":"hi","source":{"channel":"room:a","cursor":""#));
}

#[test]
fn no_client_can_publish_to_a_feed() {
    let mut app = start(json!({"history": true}), &[]);
    create(&mut app, &json!({"channels": "room:*"}));
    for path in ["messages", "close"] {
        assert_eq!(outcome(&mut app, "POST", &format!("{FEED}/{path}"), API_TOKEN, "x"), "409 feed");
    }
    let batch =
        app.request("POST", "/messages", API_TOKEN, "", r#"{"messages":[{"channels":["feed:app"],"data":"x"}]}"#);
    assert!(body(&batch).to_string().contains(r#""code":"feed""#), "{}", body(&batch));
    let mut raw = app.socket(&format!("{FEED}/connect"), API_TOKEN);
    let mut tagged = app.socket("/connect?channels=feed:app", API_TOKEN);
    app.wait(MOMENT);
    app.node.write_text(raw.conn, "x");
    app.frames(&mut tagged);
    let mut replies = app.call(&mut tagged, &json!({"op": "publish", "channel": "feed:app", "data": "x"}));
    replies.extend(app.call(&mut tagged, &json!({"op": "publish", "id": 1, "channel": "feed:app", "data": "x"})));
    app.wait(MOMENT);
    replies.extend(app.frames(&mut tagged));
    assert_eq!(replies.iter().map(|reply| &reply["code"]).collect::<Vec<_>>(), ["feed", "feed"], "{replies:?}");
    assert!(app.texts(&mut raw)[0].contains(r#""feed""#));
    assert_eq!(summaries(&mut app), [""; 0]);
}

#[test]
fn messages_wait_for_a_full_queue_and_keep_their_source_from_expiring() {
    let mut app = start(json!({"history": {"size": 3, "ttl": "1h"}, "timeout": "2s"}), &["WRS_CLIENT_MEMORY=16MiB"]);
    let settings =
        json!({"pattern": "work-queue", "queue": {"size": 1, "bytes": "200KiB"}, "feed": {"channels": "room:*"}});
    app.manage("PUT", FEED, &settings.to_string());
    // These fill the queue and the record buffer of each shard.
    for number in 0..12 {
        publish(&mut app, &format!("room:large{number}"), &"x".repeat(150 << 10));
        app.wait(MOMENT);
    }
    for number in 0..5 {
        publish(&mut app, "room:a", &format!("m{number}"));
    }
    publish(&mut app, "room:b", &"x".repeat(201 << 10));
    publish(&mut app, "room:deleted", "never copied");
    app.manage("DELETE", "/channels/room:deleted", "");
    app.wait(20 * SECOND);
    assert_eq!(outcome(&mut app, "GET", "/channels/room:a", API_TOKEN, ""), "200");
    assert!(metric(&mut app, "wrs_feed_lag_messages") >= 9);

    let tasks = work(&mut app);
    let of =
        |source: &str| tasks.iter().filter(|task| task["source"]["channel"] == source).map(summary).collect::<Vec<_>>();
    assert_eq!(of("room:a"), [r#"room:a gap {"lost":2}"#, "room:a m2", "room:a m3", "room:a m4"]);
    assert_eq!(of("room:b"), [r#"room:b gap {"lost":1}"#]);
    assert!(tasks.iter().all(|task| task["group"] == task["source"]["channel"]), "{tasks:?}");
    assert_eq!((of("room:deleted").len(), tasks.len()), (0, 17));
    assert_eq!((metric(&mut app, "wrs_feed_lost_total"), metric(&mut app, "wrs_feed_lag_messages")), (4, 0));
    app.wait(10 * SECOND);
    assert_eq!(outcome(&mut app, "GET", "/channels/room:a", API_TOKEN, ""), "404 no-channel");
}

#[test]
fn a_webhook_gets_the_messages_of_a_source_that_expires_and_is_created_again() {
    let mut app = start(json!({"history": true, "timeout": "1s"}), &[]);
    create(&mut app, &json!({"channels": "room:*"}));
    let hook = json!({"url": "https://receiver.example/", "verify": false, "format": "raw"}).to_string();
    assert_eq!(body(&app.request("POST", &format!("{FEED}/hooks"), API_TOKEN, "", &hook))["warnings"], Value::Null);
    let mut cursors = Vec::new();
    for text in ["first", "second"] {
        app.request("POST", "/channels/room:a/messages", API_TOKEN, "WRS-Name: chat\r\n", text);
        app.wait(MOMENT);
        let call = app.node.calls.pop_front().unwrap();
        let headers = ["WRS-Source", "WRS-Name"].map(|name| header(&call, name).unwrap());
        assert_eq!((&call.request.bytes[1][..], headers), (text.as_bytes(), ["room:a".to_owned(), "chat".to_owned()]));
        app.node.respond(&call, status(200));
        cursors.push(records(&mut app).pop().unwrap()["source"]["cursor"].take());
        app.wait(5 * SECOND);
        assert_eq!(outcome(&mut app, "GET", "/channels/room:a", API_TOKEN, ""), "404 no-channel");
    }
    assert_ne!(cursors[0], cursors[1]);
}

fn create_queue(app: &mut App, size: usize) {
    let settings = json!({"pattern": "work-queue", "queue": {"size": size}, "feed": {"channels": "room:*"}});
    app.manage("PUT", FEED, &settings.to_string());
    app.wait(MOMENT);
}

#[test]
fn a_stop_waits_for_a_feed_but_only_until_its_timeout() {
    for (size, is_disk_back, is_complete) in [(10, true, true), (10, false, false), (1, true, false)] {
        let mut app = start(json!({"history": true}), &[]);
        create_queue(&mut app, size);
        app.node.holds_storage = true;
        for source in ["room:a", "room:b", "room:c"] {
            publish(&mut app, source, "hi");
        }
        app.node.drain();
        app.node.run_for(SECOND);
        assert_eq!(app.node.stopped, 1);
        app.node.holds_storage = !is_disk_back;
        app.node.run_for(SECOND);
        assert_eq!(app.node.stopped == 2, is_complete);
        app.node.run_for(Duration::from_millis(7_900));
        assert_eq!((app.node.stopped, app.node.log.contains(&"history-flush-incomplete")), (2, !is_complete));
    }
}

#[test]
fn the_first_message_in_memory_waits_until_a_crash_would_be_reported_but_not_for_a_failed_storage() {
    let batch = json!({"messages": [{"channels": ["room:a", "room:b"], "data": "hi"}]}).to_string();
    for (target, text) in [("/channels/room:a/messages", "hi"), ("/messages", &batch)] {
        for is_disk_back in [true, false] {
            let mut app = start(json!({}), &[]);
            for room in ["room:a", "room:b", "user:a"] {
                app.manage("PUT", &format!("/channels/{room}"), r#"{"pattern":"pub-sub","history":true}"#);
            }
            create_queue(&mut app, 10);
            app.node.holds_storage = true;
            let conn = app.send("POST", target, API_TOKEN, "", text);
            publish(&mut app, "user:a", "this is no source");
            app.node.run_for(SECOND);
            assert!(app.node.response(conn).is_none());
            app.node.holds_storage = !is_disk_back;
            app.node.run_for(if is_disk_back { MOMENT } else { 3 * SECOND });
            assert_eq!(app.node.response(conn).map(|response| response.status), Some(200));
            assert_eq!(app.node.log.contains(&"feed-unprotected"), !is_disk_back);
        }
    }
}

#[test]
fn a_vanished_client_leaves_time_for_a_feed() {
    let mut app = start(json!({"history": true}), &[]);
    create_queue(&mut app, 10);
    let vanished = app.send("GET", "/channels/room:a/events", API_TOKEN, "", "");
    app.node.stall(vanished);
    app.node.holds_storage = true;
    publish(&mut app, "room:a", "hi");
    app.node.drain();
    app.node.run_for(Duration::from_millis(9_300));
    assert!(app.node.is_closed(vanished) && app.node.stopped == 1);
    app.node.holds_storage = false;
    app.node.run_for(Duration::from_millis(100));
    assert_eq!((app.node.stopped, app.node.log.contains(&"history-flush-incomplete")), (2, false));
}

#[test]
fn a_stop_does_not_wait_for_the_messages_of_durable_sources() {
    let mut app = start(json!({"history": true, "durable": true}), &[]);
    create_queue(&mut app, 1);
    for _ in 0..3 {
        publish(&mut app, "room:a", "hi");
    }
    app.node.drain();
    app.node.run_for(MOMENT);
    assert_eq!(app.node.stopped, 2);
}

#[test]
fn a_stop_sends_the_incomplete_batch_of_a_webhook_but_does_not_retry_it() {
    for response in [200, 500] {
        let mut app = start(json!({"history": true}), &[]);
        publish(&mut app, "room:a", "before");
        let hook = json!({"url": "https://receiver.example/", "verify": false, "batch": {"size": 10, "delay": "30s"}});
        app.manage("POST", "/channels/room:a/hooks", &hook.to_string());
        publish(&mut app, "room:a", "last");
        app.node.run_for(MOMENT);
        assert!(app.node.calls.is_empty());
        app.node.drain();
        app.node.run_for(MOMENT);
        let call = app.node.calls.pop_front().unwrap();
        assert!(app.node.stopped == 1 && String::from_utf8_lossy(&call.request.bytes[1]).contains("last"));
        app.node.respond(&call, status(response));
        app.node.run_for(MOMENT);
        assert_eq!(app.node.stopped, 2);
    }
}

#[test]
fn a_stop_waits_two_seconds_for_each_response_of_a_webhook() {
    let mut app = start(json!({"history": true}), &[]);
    publish(&mut app, "room:a", "before");
    app.manage("POST", "/channels/room:a/hooks", r#"{"url":"https://receiver.example/","verify":false}"#);
    for text in ["slow", "slow", "hangs"] {
        publish(&mut app, "room:a", text);
    }
    app.node.drain();
    for responds in [true, true, false] {
        app.node.run_for(Duration::from_millis(1_500));
        let call = app.node.calls.pop_front().unwrap();
        assert_eq!(app.node.stopped, 1);
        if responds {
            app.node.respond(&call, status(200));
        }
    }
    app.node.run_for(SECOND);
    assert_eq!(app.node.stopped, 2);
}

/// Accepts the requests of a raw webhook while Ada joins `room:a`. Returns their bodies, each with only the name of its source.
fn raw_bodies_of_a_join(app: &mut App, mut hook: Value) -> Vec<Value> {
    hook["url"] = "https://receiver.example/".into();
    hook["verify"] = false.into();
    hook["format"] = "raw".into();
    app.manage("POST", &format!("{FEED}/hooks"), &hook.to_string());
    let token = app.jwt("ada", &json!({"wrs": {"info": {"name": "Ada"}}}));
    app.socket("/channels/room:a/connect", &token);
    let mut bodies = Vec::new();
    for _ in 0..10 {
        app.wait(MOMENT);
        while let Some(call) = app.node.calls.pop_front() {
            let mut body: Value = serde_json::from_slice(&call.request.bytes[1]).unwrap();
            assert_eq!(body["name"].as_str(), header(&call, "WRS-Name").as_deref());
            if let Some(source) = body.get_mut("source") {
                *source = source["channel"].take();
            }
            bodies.push(body);
            app.node.respond(&call, status(200));
        }
    }
    bodies
}

fn records_of_a_join() -> [Value; 3] {
    [
        json!({"name": "wrs.feed.resync"}),
        json!({"name": "wrs.feed.occupied", "source": "room:a"}),
        json!({"name": "wrs.feed.join", "user": "ada", "source": "room:a", "info": {"name": "Ada"}}),
    ]
}

#[test]
fn the_body_of_a_raw_webhook_describes_a_change_of_occupancy() {
    on_stores(
        &[Store::Memory, Store::Disk, Store::Redis],
        &[|| {
            let mut app = start(json!({"history": true, "presence": true}), &[]);
            create(&mut app, &json!({"channels": "room:*", "events": ["occupancy", "presence"]}));
            assert_eq!(raw_bodies_of_a_join(&mut app, json!({"since": "all"})), records_of_a_join());
        }],
    );
}

#[test]
fn the_body_of_a_raw_task_describes_a_change_of_occupancy() {
    let mut app = start(json!({"history": true, "presence": true}), &[]);
    let feed = json!({"channels": "room:*", "events": ["occupancy", "presence"]});
    app.manage("PUT", FEED, &json!({"pattern": "work-queue", "feed": feed}).to_string());
    assert_eq!(raw_bodies_of_a_join(&mut app, json!({})), records_of_a_join());
}

#[test]
fn a_deleted_feed_leaves_nothing_behind() {
    let mut app = start(json!({"history": true, "timeout": "2s"}), &[]);
    let settings = json!({"pattern": "work-queue", "queue": {"size": 1}, "feed": {"channels": "room:*"}});
    app.manage("PUT", FEED, &settings.to_string());
    for _ in 0..3 {
        publish(&mut app, "room:a", "old");
    }
    app.wait(MOMENT);
    app.manage("DELETE", FEED, "");
    create(&mut app, &json!({"channels": "room:*"}));
    publish(&mut app, "room:a", "new");
    assert_eq!(summaries(&mut app), ["room:a new"]);
    app.wait(6 * SECOND);
    assert_eq!(outcome(&mut app, "GET", "/channels/room:a", API_TOKEN, ""), "404 no-channel");
}

#[test]
fn dead_letters_that_are_reported_to_a_source_cause_no_loop() {
    let mut app = start(json!({"history": true}), &[]);
    let (queue, feed) = (json!({"deadLetters": "room:failures"}), json!({"channels": "room:*"}));
    app.manage("PUT", FEED, &json!({"pattern": "work-queue", "queue": queue, "feed": feed}).to_string());
    publish(&mut app, "room:a", "poison");
    for source in ["room:a", "room:failures"] {
        app.wait(20 * SECOND);
        let task = app.manage("POST", &format!("{FEED}/leases"), "")[0].take();
        assert_eq!(task["source"]["channel"], source);
        app.manage("POST", &format!("{FEED}/leases/{}/nack?dead=true", task["lease"].as_str().unwrap()), "");
    }
    app.wait(20 * SECOND);
    let queue = app.manage("GET", FEED, "");
    assert_eq!((&queue["ready"], &queue["dead"]), (&json!(0), &json!(2)));
}

#[test]
fn a_dead_gap_record_that_stands_for_a_report_causes_no_loop() {
    let mut app = start(json!({"history": true}), &[]);
    let (queue, feed) = (json!({"deadLetters": "room:failures", "bytes": 80}), json!({"channels": "room:*"}));
    app.manage("PUT", FEED, &json!({"pattern": "work-queue", "queue": queue, "feed": feed}).to_string());
    publish(&mut app, "room:a", "poison");
    for expected in ["room:a poison", r#"room:failures gap {"lost":1}"#] {
        app.wait(20 * SECOND);
        let task = app.manage("POST", &format!("{FEED}/leases"), "")[0].take();
        assert_eq!(summary(&task), expected);
        app.manage("POST", &format!("{FEED}/leases/{}/nack?dead=true", task["lease"].as_str().unwrap()), "");
    }
    app.wait(20 * SECOND);
    assert_eq!(app.manage("GET", "/channels/room:failures/messages?since=all", "").as_array().unwrap().len(), 1);
}

#[test]
fn lowering_the_bytes_of_a_feed_replaces_waiting_records_with_notices() {
    let mut app = start(json!({"history": true, "presence": true}), &[]);
    let feed = json!({"channels": "room:*", "events": ["message", "presence"]});
    app.manage("PUT", FEED, &json!({"pattern": "work-queue", "queue": {"size": 1}, "feed": feed}).to_string());
    app.wait(MOMENT);
    for text in ["x".repeat(500), "small".to_owned(), "y".repeat(500)] {
        publish(&mut app, "room:a", &text);
    }
    app.socket("/channels/room:b/connect", &app.jwt("ada", &json!({"wrs": {"info": "z".repeat(500)}})));
    app.wait(MOMENT);
    app.manage("PATCH", FEED, r#"{"queue":{"bytes":100}}"#);
    let (resyncs, copies): (Vec<_>, Vec<_>) = work(&mut app).iter().map(summary).partition(|line| line == "resync");
    assert_eq!(copies, [r#"room:a gap {"lost":1}"#, "room:a small", r#"room:a gap {"lost":1}"#]);
    assert_eq!((resyncs.len(), metric(&mut app, "wrs_feed_lost_total")), (2, 2));
}

#[test]
fn a_source_does_not_expire_under_a_message_that_is_being_confirmed() {
    let mut app = start(json!({"history": true, "timeout": "2s"}), &["WRS_CLIENT_MEMORY=16MiB"]);
    let settings = json!({"pattern": "work-queue", "queue": {"size": 1}, "feed": {"channels": "room:*"}});
    app.manage("PUT", FEED, &settings.to_string());
    // These fill the queue and the record buffer of each shard.
    for number in 0..12 {
        publish(&mut app, &format!("room:large{number}"), &"x".repeat(150 << 10));
        app.wait(MOMENT);
    }
    // If shard 1 owns the source and has the publisher, the publish arrives while its proposal waits for shard 0.
    let mut confirmed = Vec::new();
    for number in 0..16 {
        let source = format!("room:{number}");
        app.manage("PUT", &format!("/channels/{source}"), "");
        app.node.advance(SECOND);
        // It first asks shard 0 about the last use, which asks it in turn.
        app.node.holds_messages_to = Some(1);
        app.wait(SECOND + MOMENT);
        for shard in [0, 1, 0] {
            app.node.holds_messages_to = Some(shard);
            app.node.advance(Duration::ZERO);
        }
        let posts = ["a", "b"].map(|text| {
            // Connections alternate between the shards, and the next one is to be on shard 1.
            app.node.open_on(0, [192, 0, 2, 1].into());
            (text, app.send("POST", &format!("/channels/{source}/messages"), API_TOKEN, "", text))
        });
        app.wait(MOMENT);
        let is_early =
            posts.iter().any(|(_, post)| app.node.response(*post).is_some_and(|response| response.status == 200));
        app.node.holds_messages_to = None;
        app.wait(MOMENT);
        let stored = posts.iter().filter(|(_, post)| app.node.response(*post).unwrap().status == 200);
        confirmed.extend(stored.map(|(text, _)| format!("{source} {text}")));
        let has_expired = outcome(&mut app, "GET", &format!("/channels/{source}"), API_TOKEN, "") != "200";
        assert!(!(is_early && has_expired), "{source} has expired right after a confirmation");
    }
    let copies: Vec<_> = work(&mut app).iter().map(summary).collect();
    assert!(confirmed.iter().all(|message| copies.contains(message)), "{confirmed:?}");
    assert_eq!((metric(&mut app, "wrs_feed_lost_total"), metric(&mut app, "wrs_feed_lag_messages")), (0, 0));
}

/// Only a durable source has data that can outlast it.
fn the_data_of_an_overdue_source_stays_until_it_is_copied() {
    let mut app = start(json!({"history": {"ttl": "7d"}, "timeout": "2s"}), &["WRS_CLIENT_MEMORY=16MiB"]);
    let settings = json!({"pattern": "work-queue", "queue": {"size": 1}, "feed": {"channels": "room:*"}});
    app.manage("PUT", FEED, &settings.to_string());
    // These fill the queue and the record buffer of each shard.
    for number in 0..12 {
        publish(&mut app, &format!("room:large{number}"), &"x".repeat(150 << 10));
        app.wait(MOMENT);
    }
    publish(&mut app, "room:a", "waiting");
    app.wait(20 * SECOND);
    app.node.advance(25 * 3_600 * SECOND);
    app.wait(60 * SECOND);
    assert_eq!(outcome(&mut app, "GET", "/channels/room:a", API_TOKEN, ""), "404 no-channel");
    assert!(work(&mut app).iter().any(|task| summary(task) == "room:a waiting"));
    assert_eq!(metric(&mut app, "wrs_feed_lost_total"), 0);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn durable_sources_and_feeds_behave_the_same() {
    on_stores(
        &[Store::Disk],
        &[
            a_record_is_the_message_with_its_source,
            no_client_can_publish_to_a_feed,
            messages_wait_for_a_full_queue_and_keep_their_source_from_expiring,
            a_webhook_gets_the_messages_of_a_source_that_expires_and_is_created_again,
            a_deleted_feed_leaves_nothing_behind,
            lowering_the_bytes_of_a_feed_replaces_waiting_records_with_notices,
            a_source_does_not_expire_under_a_message_that_is_being_confirmed,
            the_data_of_an_overdue_source_stays_until_it_is_copied,
        ],
    );
}

/// The simulator rarely has a source that expires while its messages wait.
#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn these_tests_notice_each_mutant_of_expiry() {
    use wrs_tests::mutation::{Mutation::*, switch_on};
    let scenarios: [(_, _, fn()); _] = [
        (ExpiresAwaitedSource, Store::Memory, messages_wait_for_a_full_queue_and_keep_their_source_from_expiring),
        (PurgesAwaitedSource, Store::Disk, the_data_of_an_overdue_source_stays_until_it_is_copied),
    ];
    for (fault, store, scenario) in scenarios {
        switch_on(Some(fault));
        let result = std::panic::catch_unwind(|| on_stores(&[store], &[scenario]));
        switch_on(None);
        assert!(result.is_err(), "the scenario passes with {fault:?}");
    }
}

/// The other scenarios with messages need a work queue or sources that expire.
#[test]
#[ignore = "long: scripts/test-long"]
fn shared_sources_and_feeds_behave_the_same() {
    on_stores(
        &[Store::Redis],
        &[
            a_record_is_the_message_with_its_source,
            subscribers_get_the_source_and_a_raw_websocket_only_the_payload,
            no_client_can_publish_to_a_feed,
            occupancy_is_listed_in_pages,
        ],
    );
}

#[test]
fn a_history_of_one_message_loses_none_of_a_batch() {
    let mut app = start(json!({"history": {"size": 1}}), &[]);
    create(&mut app, &json!({"channels": "room:*"}));
    app.request("POST", "/channels/room:a/messages", API_TOKEN, "Content-Type: application/x-ndjson\r\n", "1\n2\n3\n");
    assert_eq!(summaries(&mut app), ["room:a 1", "room:a 2", "room:a 3"]);
}

#[test]
fn a_webhook_on_a_channel_that_can_expire_gets_a_warning_and_its_removal_is_logged() {
    let mut app = start(json!({"history": true, "timeout": "1s", "closable": true}), &[]);
    app.manage("PUT", "/channels/room:a", "");
    let hook = json!({"url": "https://receiver.example/", "verify": false}).to_string();
    let created = body(&app.request("POST", "/channels/room:a/hooks", API_TOKEN, "", &hook));
    assert!(created["warnings"][0].as_str().unwrap().contains("put the webhook on a feed"), "{created}");
    app.wait(3 * SECOND);
    let logged = format!("{:?}", app.node.lines);
    assert!(logged.contains("webhook-deleted") && logged.contains("its channel has expired"), "{logged}");
}

#[test]
fn occupancy_and_presence_follow_the_subscribers() {
    let mut app = start(json!({"presence": true}), &[]);
    let [ada, bob] = ["ada", "bob"].map(|user| app.jwt(user, &json!({"wrs": {"info": {"name": user}}})));
    let early = app.socket("/channels/room:early/connect", &bob);
    app.wait(MOMENT);
    create(&mut app, &json!({"channels": ["room:*", "user:*"], "events": ["occupancy", "presence"]}));
    assert_eq!(summaries(&mut app), ["resync"]);

    // Neither a poll nor a publisher is a subscriber.
    app.send("GET", "/channels/room:polled/messages?wait=10s", &ada, "", "");
    app.socket("/channels/room:written/connect", &app.jwt("eve", &json!({"wrs": {"send": ["room:*"]}})));
    let first = app.socket("/connect?channels=room:a", &ada);
    app.wait(MOMENT);
    let personal = app.send("GET", "/channels/user:ada/events", &ada, "", "");
    let mut expected =
        vec!["resync", "room:a occupied", r#"room:a join ada {"info":{"name":"ada"}}"#, "user:ada occupied"];
    assert_eq!(summaries(&mut app), expected);
    let rows = json!([
        {"channel": "room:a", "user": null}, {"channel": "room:a", "user": "ada", "info": {"name": "ada"}},
        {"channel": "room:early", "user": null}, {"channel": "room:early", "user": "bob", "info": {"name": "bob"}},
        {"channel": "user:ada", "user": null},
    ]);

    app.node.disconnect(first.conn);
    app.wait(2 * SECOND);
    assert_eq!(app.manage("GET", &format!("{FEED}/occupancy"), ""), rows, "a user who has just left is listed");
    let mut second = app.socket("/connect?channels=room:a", &ada);
    app.wait(4 * SECOND);
    assert_eq!(summaries(&mut app), expected, "a reconnect causes no record");

    let renamed = app.jwt("ada", &json!({"wrs": {"info": "Lovelace"}}));
    app.call(&mut second, &json!({"op": "token", "token": renamed}));
    app.wait(MOMENT);
    app.manage("DELETE", "/channels/room:a", "");
    app.wait(MOMENT);
    app.node.disconnect(early.conn);
    app.wait(MOMENT);
    app.node.disconnect(personal);
    app.wait(3 * SECOND);
    expected.extend([r#"room:a join ada {"info":"Lovelace"}"#, "room:a leave ada", "room:a vacated"]);
    expected.extend(["room:early leave bob", "room:early vacated", "user:ada vacated"]);
    assert_eq!(summaries(&mut app), expected);
    assert_eq!(app.manage("GET", &format!("{FEED}/occupancy"), ""), json!([]));
}

#[test]
#[ignore = "long: scripts/test-long"]
fn subscriptions_to_more_new_channels_than_a_busy_node_creates_in_ten_seconds_all_occupy_their_sources() {
    const ROOMS: usize = 5_000;
    let mut app = start(json!({}), &[]);
    create(&mut app, &json!({"channels": "room:*", "events": "occupancy"}));
    // Connections alternate between the shards. These are on shard 1, whose proposals wait for shard 0.
    let token = app.jwt("ada", &json!({}));
    let sockets: Vec<_> = (0..2 * ROOMS / 250).map(|_| app.socket("/connect", &token)).collect();
    let is_on_sibling = |socket: &Socket| socket.conn.shard() == 1;
    let mut sockets: Vec<_> = sockets.into_iter().filter(is_on_sibling).collect();
    app.wait(MOMENT);
    app.node.holds_messages = true;
    for room in 0..ROOMS {
        let subscribe = json!({"op": "subscribe", "channel": format!("room:{room}")});
        app.node.write_text(sockets[room / 250].conn, &subscribe.to_string());
        app.node.advance(Duration::from_micros(1));
    }
    app.node.holds_messages = false;
    // An iteration creates about 1,000 channels, and takes 4 seconds here. Other requests do not wait behind them.
    let urgent = loop {
        let conn = app.send("GET", "/channels/room:urgent/events", &token, "", "");
        if conn.shard() == 1 {
            break conn;
        }
        app.node.disconnect(conn);
    };
    for _ in 0..2 {
        app.node.advance(4 * SECOND);
    }
    assert!(app.node.text(urgent).starts_with("HTTP/1.1 200"), "{}", app.node.text(urgent));
    for _ in 0..8 {
        app.node.advance(4 * SECOND);
    }
    app.wait(2 * SECOND);
    let frames: Vec<_> = sockets.iter_mut().flat_map(|socket| app.frames(socket)).collect();
    assert_eq!(frames.iter().filter(|frame| frame["event"] == "open").count(), ROOMS);
    // One record is the resync.
    assert_eq!(metric(&mut app, "wrs_feed_records_total"), ROOMS as u64 + 2);
}

#[test]
fn a_subscription_to_a_new_channel_is_refused_after_ten_seconds_without_progress() {
    let mut app = start(json!({}), &[]);
    let token = app.jwt("ada", &json!({}));
    let sockets = [(); 2].map(|()| app.socket("/connect", &token));
    let mut socket = sockets.into_iter().find(|socket| socket.conn.shard() == 1).unwrap();
    app.node.holds_messages = true;
    app.call(&mut socket, &json!({"op": "subscribe", "channel": "room:a"}));
    app.wait(11 * SECOND);
    assert_eq!(app.frames(&mut socket)[0]["status"], 503);
}

#[test]
fn occupancy_is_listed_in_pages() {
    let mut app = start(json!({"presence": true}), &[]);
    create(&mut app, &json!({"channels": "room:*", "events": "presence"}));
    for user in 0..300 {
        app.socket(&format!("/channels/room:{}/connect", user % 2), &app.jwt(&format!("u {user:03}"), &json!({})));
    }
    app.wait(SECOND);
    let all = app.manage("GET", &format!("{FEED}/occupancy?limit=1000"), "").as_array().unwrap().clone();
    assert_eq!((all.len(), &all[151]), (302, &json!({"channel": "room:1", "user": null})));
    let (mut paged, mut after) = (Vec::new(), json!(""));
    while let Some(next) = after.as_str() {
        let mut page = body(&app.request("GET", &format!("{FEED}/occupancy?limit=76&after={next}"), API_TOKEN, "", ""));
        paged.append(page["data"].as_array_mut().unwrap());
        after = page["next"].take();
    }
    assert_eq!(paged, all);
    assert_eq!(outcome(&mut app, "GET", &format!("{FEED}/occupancy?after=room:1"), API_TOKEN, ""), "400");
    assert!(summaries(&mut app).iter().skip(1).all(|record| record.contains(" join ")));
}

#[test]
#[ignore = "long: scripts/test-long"]
fn while_the_feed_is_full_changes_are_merged_and_beyond_their_limit_replaced_by_a_resync() {
    let mut app = start(json!({"presence": true}), &["WRS_CLIENT_MEMORY=16MiB"]);
    let feed = json!({"channels": "room:*", "events": "presence"});
    app.manage("PUT", FEED, &json!({"pattern": "work-queue", "queue": {"size": 64}, "feed": feed}).to_string());
    let visit = |app: &mut App, users: &mut dyn Iterator<Item = usize>| {
        for user in users {
            let token = app.jwt(&format!("u{user}"), &json!({"wrs": {"info": "x".repeat(500)}}));
            let socket = app.socket("/channels/room:a/connect", &token);
            app.node.advance(Duration::from_millis(20));
            app.node.disconnect(socket.conn);
        }
        app.wait(4 * SECOND);
    };
    let drain = |app: &mut App| {
        let mut names = Vec::new();
        while let tasks @ [_, ..] =
            &app.manage("POST", &format!("{FEED}/leases?wait=3s&limit=64"), "").as_array().unwrap()[..]
        {
            for task in tasks {
                app.manage("POST", &format!("{FEED}/leases/{}/ack", task["lease"].as_str().unwrap()), "");
                names.push(summary(task));
            }
        }
        names
    };
    visit(&mut app, &mut (0..700));
    for _ in 0..5 {
        visit(&mut app, &mut (700..701));
    }
    let names = drain(&mut app);
    assert_eq!(names.iter().filter(|name| name.contains("u700")).collect::<Vec<_>>(), ["room:a leave u700"]);
    assert_eq!(names.iter().filter(|name| *name == "resync").count(), 1);
    visit(&mut app, &mut (0..2_600));
    let names = drain(&mut app);
    assert!(names.iter().any(|name| name == "resync") && names.len() < 2_600, "{}", names.len());
}

#[test]
fn a_feed_is_checked_when_it_is_created() {
    let mut app = start(json!({"history": true}), &[]);
    let put = |app: &mut App, name: &str, settings: Value| {
        outcome(app, "PUT", &format!("/channels/{name}"), API_TOKEN, &settings.to_string())
    };
    let with = |feed: Value| json!({"pattern": "pub-sub", "history": true, "feed": feed});
    let invalid = [
        json!(true),
        json!({}),
        json!({"channels": []}),
        json!({"channels": [1]}),
        json!({"channels": vec!["room:*"; 17]}),
    ];
    let patterns = ["*:a", "room", "room:{sub}", "room:a*", "feed:*"].map(|pattern| json!({"channels": pattern}));
    let events = [json!([]), json!(["joins"])].map(|events| json!({"channels": "room:*", "events": events}));
    for feed in invalid.into_iter().chain(patterns).chain(events) {
        assert_eq!(put(&mut app, "feed:app", with(feed.clone())), "400", "{feed}");
    }
    let rooms = json!({"channels": ["room:*", "user:*"]});
    assert_eq!(outcome(&mut app, "POST", "/channels", API_TOKEN, &with(rooms.clone()).to_string()), "400");
    assert_eq!(put(&mut app, "feed:app", json!({"pattern": "pub-sub", "feed": rooms})), "409 needs-history");

    let created = body(&app.request("PUT", FEED, API_TOKEN, "", &with(rooms.clone()).to_string()));
    assert_eq!(created["data"]["feed"], json!({"channels": ["room:*", "user:*"], "events": ["message"]}));
    assert_eq!(created["data"]["timeout"], -1);
    assert_eq!(
        created["warnings"],
        json!(["The namespace \"user\" has no history, so the feed gets no messages from its channels."])
    );
    assert_eq!(put(&mut app, "feed:app", with(json!({"channels": ["user:*", "room:*"]}))), "200");
    assert_eq!(put(&mut app, "feed:app", with(json!({"channels": "room:*"}))), "409 settings-differ");
    assert_eq!(outcome(&mut app, "PATCH", FEED, API_TOKEN, r#"{"feed":{"channels":"room:*"}}"#), "409 settings-differ");
    assert_eq!(app.manage("PATCH", FEED, r#"{"history":{"size":5}}"#)["feed"], created["data"]["feed"]);
    assert_eq!(outcome(&mut app, "GET", &format!("{FEED}/occupancy"), API_TOKEN, ""), "409 needs-feed");
    assert_eq!(outcome(&mut app, "GET", "/channels/room:new/occupancy", API_TOKEN, ""), "404 no-channel");

    // A feed is no source.
    assert_eq!(put(&mut app, "all:feeds", with(json!({"channels": "feed:*"}))), "201");
    publish(&mut app, "room:a", "once");
    assert_eq!(summaries(&mut app), ["room:a once"]);
    assert_eq!(app.manage("GET", "/channels/all:feeds/messages?since=all", ""), json!([]));

    for number in 2..16 {
        assert_eq!(put(&mut app, &format!("feed:{number}"), with(rooms.clone())), "201");
    }
    assert_eq!(put(&mut app, "feed:16", with(rooms.clone())), "503 too-many-feeds");
    app.manage("DELETE", "/reset", "");
    assert_eq!(put(&mut app, "feed:16", with(rooms)), "201");
}

#[test]
fn a_feed_needs_the_api_token_under_any_rule_and_its_occupancy_the_right_to_receive() {
    let settings =
        json!({"pattern": "pub-sub", "history": true, "feed": {"channels": "room:*", "events": "occupancy"}})
            .to_string();
    let mut open = App { node: Node::start(&[]) };
    assert_eq!(outcome(&mut open, "PUT", FEED, "", &settings), "403");
    let occupancy = format!("{FEED}/occupancy");
    assert_eq!(outcome(&mut open, "GET", &occupancy, "", ""), "401 token-missing");
    for (rule, with_right) in [("manage", "200"), ("DELETE:/reset", "200"), ("GET:/channels/feed:app/.*", "401")] {
        let mut app = start(json!({}), &[&format!("WRS_AUTH_RESOURCES={rule}")]);
        let [reader, other] =
            ["feed:app", "room:*"].map(|pattern| app.jwt("ada", &json!({"wrs": {"receive": [pattern]}})));
        for token in ["", &reader] {
            assert_eq!(outcome(&mut app, "PUT", FEED, token, &settings), "401", "{rule}");
        }
        app.manage("PUT", FEED, &settings);
        let statuses = [API_TOKEN, &reader, &other, ""]
            .map(|token| app.request("GET", &occupancy, token, "", "").status.to_string());
        assert_eq!(statuses, ["200", with_right, if with_right == "200" { "403" } else { "401" }, "401"], "{rule}");
    }
}
