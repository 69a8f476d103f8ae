//! The strict order of batches from the node's own client, on which the outbox's forwarder relies.

use serde_json::{Value, json};
use wrs_core::unstable::batch::{DEADLINE_HEADER, OWN_CLIENT};

use super::app::{API_TOKEN, App, STEP, body, request_text};
use super::relays::{Relays, on_each_engine};

fn start() -> App {
    let namespaces = json!({
        "room": {"pattern": "pub-sub", "allow": {"channels": "room:*", "may": "receive"}},
        "log": {"pattern": "pub-sub", "history": {"size": 1000}},
        "jobs": {"pattern": "work-queue", "queue": {"bytes": 4096}},
        "mail": {"pattern": "work-queue", "queue": {"groupSize": 1}},
    });
    App::start(&namespaces, &["WRS_DATA_DIR=data"])
}

/// Each message has its data's first word as its key.
fn message(channel: &str, data: &str) -> Value {
    json!({"channels": [channel], "data": data, "key": data.split(' ').next()})
}

fn publish(app: &mut App, messages: &[Value]) -> Vec<Value> {
    publish_with(app, "", messages)
}

fn publish_with(app: &mut App, headers: &str, messages: &[Value]) -> Vec<Value> {
    let (conn, text) = (app.node.open(OWN_CLIENT, false), json!({"messages": messages}).to_string());
    app.node.write(conn, request_text("POST", "/messages?errors=each", API_TOKEN, headers, &text).as_bytes());
    let response = (0..150).find_map(|_| {
        app.node.advance(STEP);
        app.node.response(conn)
    });
    serde_json::from_value(body(&response.unwrap())["data"].take()).unwrap()
}

fn statuses(results: &[Value]) -> Vec<u64> {
    results.iter().map(|result| result["status"].as_u64().unwrap()).collect()
}

#[test]
fn a_small_task_does_not_overtake_one_that_a_full_queue_has_refused() {
    let mut app = start();
    let large = |name| message("jobs:a", &format!("{name} {}", "x".repeat(2_500)));
    let messages = [large("a"), large("b"), message("jobs:a", "c"), message("jobs:b", "d"), message("jobs:a", "e")];
    let results = publish(&mut app, &messages);
    assert_eq!(statuses(&results), [200, 503, 424, 200, 424]);
    assert!(results[1]["code"] == "queue-full" && results[1]["detail"].is_string(), "{}", results[1]);

    let ordinary = app.manage("POST", "/messages", &json!({"messages": messages}).to_string());
    assert_eq!(statuses(ordinary.as_array().unwrap()), [200, 503, 200, 200, 200]);
    assert_eq!(ordinary[1].get("detail"), None);
}

fn tasks_in(groups: impl IntoIterator<Item = usize>, keys: &str) -> Vec<Value> {
    let task = |(index, group)| json!({"channels": ["mail:a"], "data": "x", "key": format!("{keys}{index}"), "group": format!("g{group}")});
    groups.into_iter().enumerate().map(task).collect()
}

#[test]
fn a_full_group_ends_only_itself() {
    let mut app = start();
    assert_eq!(statuses(&publish(&mut app, &tasks_in(1..6, "a"))), [200; 5]);
    let results = publish(&mut app, &tasks_in([1, 2, 3, 10, 11, 4, 1, 12, 10, 10, 5, 13], "b"));
    assert_eq!(statuses(&results), [429, 429, 429, 200, 200, 429, 424, 200, 429, 429, 429, 200]);
    assert_eq!([1, 2, 5].map(|index| &results[index]["group"]), ["g2", "g3", "g4"]);
    let positions = [3, 4, 7, 11].map(|index| results[index]["cursor"].as_str().unwrap().rsplit_once('-').unwrap().1);
    assert_eq!(positions, ["6", "7", "8", "9"]);
    assert_eq!(app.metric("wrs_messages_received_total{pattern=\"pub-sub\"}"), 16);
}

#[test]
fn many_full_groups_share_a_write() {
    let contiguous = Vec::from_iter(0..901);
    let alternating = Vec::from_iter((0..450).flat_map(|group| [group, 1_000 + group]));
    let recurring = Vec::from_iter((0..450).flat_map(|group| [group % 7, 1_000 + group]));
    for groups in [contiguous, alternating, recurring] {
        let mut app = start();
        assert_eq!(statuses(&publish(&mut app, &tasks_in(0..900, "a"))), [200; 900]);
        let (conn, text) =
            (app.node.open(OWN_CLIENT, false), json!({"messages": tasks_in(groups.clone(), "b")}).to_string());
        app.node.holds_storage_after_write = true;
        app.node.write(conn, request_text("POST", "/messages", API_TOKEN, "", &text).as_bytes());
        let writes = (1..30).find(|_| {
            (app.node.holds_storage, app.node.holds_storage_after_write) = (false, true);
            app.wait(STEP);
            app.node.response(conn).is_some()
        });
        assert!(matches!(writes, Some(2..20)), "{writes:?} writes");
        let results = statuses(body(&app.node.response(conn).unwrap())["data"].as_array().unwrap());
        assert!(groups.iter().zip(results).all(|(group, status)| (status == 200) == (*group >= 900)));
    }
}

#[test]
fn an_engine_refuses_an_append_that_arrives_after_the_deadline() {
    on_each_engine(|kind| {
        let log = json!({"log": {"pattern": "pub-sub", "shared": true, "history": {"size": 1000}}});
        let (mut relays, second) = (Relays::start(kind, 1, &log, &[]), std::time::Duration::from_secs(1));
        relays.wait(5 * second);
        relays.manage(0, "POST", "/channels/log:a/messages", "first");
        for (data, delay) in [("late", 2 * second), ("early", second / 2)] {
            relays.hold_packets(0, true);
            let header = format!("{DEADLINE_HEADER}: {} 5000000000\r\n", (relays.now() + second).as_nanos());
            let text = json!({"messages": [message("log:a", data)]}).to_string();
            let conn = relays.node(0).open(OWN_CLIENT, false);
            relays.node(0).write(conn, request_text("POST", "/messages", API_TOKEN, &header, &text).as_bytes());
            relays.wait(delay);
            relays.hold_packets(0, false);
            relays.wait(5 * second);
        }
        let history = relays.manage(0, "GET", "/channels/log:a/messages?since=all&wait=0", "");
        assert_eq!(Vec::from_iter(history.as_array().unwrap().iter().map(|kept| &kept["data"])), ["first", "early"]);
    });
}

#[test]
fn nothing_is_published_after_the_deadline() {
    let (mut app, messages) = (start(), [message("log:a", "1"), message("jobs:a", "2")]);
    let header = |deadline: u64| format!("{DEADLINE_HEADER}: {deadline} 5000000000\r\n");
    assert_eq!(statuses(&publish_with(&mut app, &header(0), &messages)), [503, 503]);
    assert_eq!(statuses(&publish_with(&mut app, &header(u64::MAX), &messages)), [200, 200]);
}

#[test]
fn an_append_of_several_messages_outlasts_the_patience_and_a_single_message_does_not() {
    for (stalls_at_once, expected) in [(true, [504, 503, 503]), (false, [200; 3])] {
        let mut app = start();
        publish(&mut app, &[message("jobs:a", "creation")]);
        let messages = ["1", "2", "3"].map(|data| message("jobs:a", data));
        let text = json!({ "messages": messages }).to_string();
        let header = format!("{DEADLINE_HEADER}: {} 400000000\r\n", u64::MAX);
        let conn = app.node.open(OWN_CLIENT, false);
        (app.node.holds_storage, app.node.holds_storage_after_write) = (stalls_at_once, !stalls_at_once);
        app.node.write(conn, request_text("POST", "/messages", API_TOKEN, &header, &text).as_bytes());
        app.node.run_for(std::time::Duration::from_secs(2));
        app.node.holds_storage = false;
        app.wait(STEP);
        let response = body(&app.node.response(conn).unwrap());
        assert_eq!(statuses(response["data"].as_array().unwrap()), expected);
    }
}

#[test]
fn any_failure_ends_its_channel_and_no_other() {
    let mut app = start();
    let delayed = json!({"channels": ["log:a"], "data": "x", "delay": "1s"});
    let messages = [message("log:a", "1"), delayed, message("log:a", "2"), message("log:b", "3")];
    assert_eq!(statuses(&publish(&mut app, &messages)), [200, 409, 424, 200]);
    assert_eq!(statuses(&publish(&mut app, &[message("none:a", "1"), message("none:a", "2")])), [404, 424]);
}

#[test]
fn an_invalid_message_ends_nothing_and_always_gets_its_own_error() {
    let mut app = start();
    let invalid = json!({"channels": ["mail:a"], "data": "x", "group": "g1", "colour": "red"});
    let [first, full, other] = tasks_in([1, 1, 2], "a").try_into().unwrap();
    let results = publish(&mut app, &[invalid.clone(), first, full, invalid, other]);
    assert_eq!(statuses(&results), [400, 200, 429, 400, 200]);
}

#[test]
fn a_history_keeps_its_order_when_only_its_first_message_is_multicast() {
    let mut app = start();
    publish(&mut app, &[message("log:a", "0"), message("log:b", "0")]);
    let delayed = json!({"channels": ["log:b"], "data": "x", "delay": "1s"});
    let mut messages = ["1", "2", "3"].map(|data| [message("log:a", data), message("log:b", data)]).concat();
    messages.insert(3, delayed);
    let results = publish(&mut app, &messages);
    assert_eq!(statuses(&results), [200, 200, 200, 409, 424, 200, 424]);
    let positions = [0, 2, 5].map(|index| results[index]["cursor"].as_str().unwrap().rsplit_once('-').unwrap().1);
    assert_eq!(positions, ["2", "3", "4"]);
}

#[test]
fn a_repeated_batch_adds_only_its_new_messages_in_order() {
    let mut app = start();
    let mut socket = app.socket("/channels/room:a/connect", &app.jwt("ada", &json!({})));
    let numbers: Vec<String> = (0..100).map(|number| number.to_string()).collect();
    let channels = ["room:a", "room:empty", "log:a", "jobs:a"];
    let messages: Vec<Value> = numbers.iter().flat_map(|data| channels.map(|channel| message(channel, data))).collect();
    for count in [120, 400] {
        assert_eq!(statuses(&publish(&mut app, &messages[..count])), vec![200; count]);
    }
    assert_eq!(app.texts(&mut socket), numbers);
    let history = app.manage("GET", "/channels/log:a/messages?limit=1000", "");
    assert_eq!(Vec::from_iter(history.as_array().unwrap().iter().map(|kept| kept["data"].clone())), numbers);
    assert_eq!(
        publish(&mut app, &[message("jobs:a", "next")])[0]["cursor"].as_str().map(|at| at.ends_with("-101")),
        Some(true)
    );
}
