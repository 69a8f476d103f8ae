//! Every copy of a message counts towards `WRS_CLIENT_MEMORY`, so requests that make many wait or get 503.

use std::time::Duration;

use serde_json::{Value, json};
use wrs_core::config::Config;
use wrs_tests::kit::client::Response;
use wrs_tests::kit::cluster::Cluster;
use wrs_tests::kit::node::Conn;

use super::app::{API_TOKEN, App, body};
use super::relays::{Relays, on_each_engine};

const MESSAGE_BYTES: usize = 128 << 10;
const MEMORY_BYTES: usize = 8 << 20;
const SETTINGS: [&str; 2] = ["WRS_MAX_MESSAGE_SIZE=128KiB", "WRS_CLIENT_MEMORY=8MiB"];
/// Their bodies take a third of the memory, and their copies five times the memory.
const REQUESTS: usize = 20;
const TICK: Duration = Duration::from_millis(2);

/// The namespaces with each kind of store on a node.
const NAMESPACES: [&str; 3] = ["memory", "disk", "jobs"];

fn start(settings: &[&str]) -> App {
    let namespaces = json!({
        "memory": {"pattern": "pub-sub", "history": {"size": 1}},
        "disk": {"pattern": "pub-sub", "history": {"size": 1}, "durable": true},
        "jobs": {"pattern": "work-queue"},
    });
    let mut app = App::start(&namespaces, &[settings, &["WRS_DATA_DIR=data"]].concat());
    for namespace in NAMESPACES {
        app.manage("POST", "/messages", &batch(namespace, 1));
    }
    app
}

/// A message for 16 channels.
fn batch(namespace: &str, bytes: usize) -> String {
    let channels: Vec<_> = (0..16).map(|number| format!("{namespace}:{number}")).collect();
    json!({"messages": [{"channels": channels, "data": "x".repeat(bytes)}]}).to_string()
}

fn stall(app: &mut App, namespace: &str, is_stalled: bool) {
    if namespace == "memory" { app.node.holds_messages = is_stalled } else { app.node.holds_storage = is_stalled }
}

fn send_batches(app: &mut App, namespace: &str) -> Vec<Conn> {
    let text = batch(namespace, MESSAGE_BYTES);
    (0..REQUESTS).map(|_| app.send("POST", "/messages", API_TOKEN, "", &text)).collect()
}

fn failed(response: Option<Response>) -> Value {
    body(&response.expect("a response"))["failed"].take()
}

#[test]
fn batches_wait_for_a_stalled_store_within_the_limit_and_then_all_succeed() {
    for namespace in NAMESPACES {
        let mut app = start(&SETTINGS);
        stall(&mut app, namespace, true);
        let conns = send_batches(&mut app, namespace);
        app.node.run_for(Duration::from_secs(1));
        assert!(app.node.memory.used() < MEMORY_BYTES, "{namespace}: {}", app.node.memory.used());
        stall(&mut app, namespace, false);
        for _ in 0..200 {
            app.node.advance(TICK);
            assert!(app.node.memory.used() < MEMORY_BYTES, "{namespace}: {}", app.node.memory.used());
        }
        assert!(conns.into_iter().all(|conn| failed(app.node.response(conn)) == 0), "{namespace}");
        assert_eq!(app.node.memory.used(), 0, "{namespace}");
    }
}

#[test]
fn small_batches_do_not_wait_behind_large_ones() {
    let mut app = start(&SETTINGS);
    app.node.holds_storage = true;
    send_batches(&mut app, "disk");
    app.node.run_for(10 * TICK);
    let conn = app.send("POST", "/messages", API_TOKEN, "", &batch("memory", 4 << 10));
    assert_eq!(failed(app.node.response(conn)), 0);
}

#[test]
fn a_batch_of_one_step_takes_its_turn_before_older_ones_of_two_have_ended() {
    let mut app = start(&SETTINGS);
    app.node.holds_storage = true;
    let mut long = send_batches(&mut app, "disk");
    let short = app.send("POST", "/messages", API_TOKEN, "", &batch("memory", 16 << 10));
    app.node.holds_storage = false;
    let response = (0..200).find_map(|_| {
        long.retain(|conn| app.node.response(*conn).is_none());
        app.node.advance(TICK);
        app.node.response(short)
    });
    assert!(failed(response) == 0 && long.len() >= REQUESTS / 4, "{}", long.len());
}

#[test]
fn a_batch_that_gets_no_room_in_time_has_503_for_each_message() {
    let mut app = start(&SETTINGS);
    app.node.holds_messages = true;
    let last = *send_batches(&mut app, "memory").last().unwrap();
    app.wait(Duration::from_secs(11));
    let response = body(&app.node.response(last).unwrap());
    let results = response["data"].as_array().unwrap();
    assert!(results.iter().all(|result| result["status"] == 503 && result["retryAfter"].is_u64()), "{response}");
    assert!(response["message"].as_str().unwrap().contains("WRS_CLIENT_MEMORY"), "{response}");
}

#[test]
fn the_copies_of_clients_that_have_left_stay_within_the_limit() {
    // The second has a body that is always accepted.
    for (bytes, requests) in [(MESSAGE_BYTES, REQUESTS), (700, 1_000)] {
        let mut app = start(&SETTINGS);
        app.node.holds_storage = true;
        for _ in 0..requests {
            let conn = app.send("POST", "/messages", API_TOKEN, "", &batch("disk", bytes));
            app.node.disconnect(conn);
        }
        assert!(app.node.memory.used() < MEMORY_BYTES + 2 * MESSAGE_BYTES, "{bytes}: {}", app.node.memory.used());
    }
}

#[test]
fn the_largest_batch_succeeds_with_the_least_memory() {
    let mut app = start(&["WRS_MAX_MESSAGE_SIZE=128KiB", "WRS_CLIENT_MEMORY=1MiB"]);
    for namespace in NAMESPACES {
        let response = app.request("POST", "/messages", API_TOKEN, "", &batch(namespace, MESSAGE_BYTES));
        assert_eq!(failed(Some(response)), 0, "{namespace}");
    }
}

#[test]
fn a_trace_context_counts_once_for_each_task() {
    let mut app = start(&SETTINGS);
    app.node.holds_storage = true;
    let headers = format!(
        "Content-Type: application/x-ndjson\r\ntraceparent: 00-{}-{}-01\r\ntracestate: a={2},b={2}\r\n",
        "1".repeat(32),
        "2".repeat(16),
        "x".repeat(250)
    );
    // Each request has 1 kB, and stores over 250 kB.
    let mut send = || app.send("POST", "/channels/jobs:1/messages", API_TOKEN, &headers, &"x\n".repeat(500));
    let conns: Vec<_> = (0..40).map(|_| send()).collect();
    let statuses: Vec<_> = conns.into_iter().map(|conn| Some(app.node.response(conn)?.status)).collect();
    assert_eq!((statuses[0], statuses[39]), (None, Some(503)));
}

#[test]
fn batches_wait_for_a_stalled_engine_within_the_limit() {
    on_each_engine(|kind| {
        let namespaces = json!({"room": {"pattern": "pub-sub", "shared": true, "history": {"size": 1}}});
        let mut relays = Relays::start(kind, 1, &namespaces, &SETTINGS);
        relays.wait(Duration::from_secs(1));
        relays.manage(0, "POST", "/messages", &batch("room", 1));
        relays.hold_packets(0, true);
        let text = batch("room", MESSAGE_BYTES);
        let sockets: Vec<_> =
            (0..REQUESTS).map(|_| relays.send(0, "POST", "/messages", API_TOKEN, "", &text)).collect();
        relays.wait(100 * TICK);
        assert!(relays.node(0).memory.used() < MEMORY_BYTES, "{}", relays.node(0).memory.used());
        relays.hold_packets(0, false);
        for _ in 0..200 {
            relays.wait(TICK);
        }
        assert!(sockets.iter().all(|socket| failed(relays.response(socket)) == 0));
    });
}

/// These channels have no history, so the sender's node confirms each message while it is still on its way.
#[test]
fn batches_wait_for_a_stalled_node_within_the_limit() {
    let mut cluster = Cluster::with(3, 2, Config::default());
    let created = body(&cluster.request((0, 1), "POST /channels", r#"{"pattern":"pub-sub"}"#));
    let (id, token) = (created["data"]["id"].as_str().unwrap(), created["token"].as_str().unwrap());
    let subscriber = cluster.websocket((2, 0), &format!("/channels/{id}/connect?token={token}"));
    cluster.stall(subscriber);
    cluster.stop((2, 0));
    let text =
        json!({"messages": [{"channels": vec![id; 16], "token": token, "data": "x".repeat(1 << 20)}]}).to_string();
    let conns: Vec<_> = (0..6).map(|_| cluster.send((0, 1), "POST /messages", &text)).collect();
    let confirmed = |cluster: &mut Cluster| {
        (0..100).for_each(|_| cluster.advance(TICK));
        conns.iter().filter_map(|conn| cluster.response(*conn)).filter(|response| body(response)["failed"] == 0).count()
    };
    // The copies of two requests take 1/8 of the default memory.
    let early = confirmed(&mut cluster);
    assert!(early <= 2, "{early}");
    cluster.resume((2, 0));
    assert_eq!(early + confirmed(&mut cluster), conns.len());
}
