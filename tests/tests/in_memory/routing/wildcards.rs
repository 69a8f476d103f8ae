//! What a wildcard subscription costs and waits for.

use std::time::Duration;

use serde_json::{Value, json};
use wrs_core::config::{HostFacts, Options};
use wrs_tests::kit::cluster::{At, Cluster, Conn};

const API_TOKEN: &str = "0123456789abcdef0123456789abcdef";
const MOMENT: Duration = Duration::from_micros(10);

fn start(nodes: usize, shards: usize) -> Cluster {
    let namespace = |name, history| {
        let allow = json!({"channels": format!("{name}:*"), "may": ["receive", "send"], "anonymous": true});
        json!({"pattern": "pub-sub", "history": history, "wildcards": true, "allow": allow})
    };
    let namespaces = json!({"device": namespace("device", true), "live": namespace("live", false)}).to_string();
    let settings = [
        ("WRS_NAMESPACES", &*namespaces),
        ("WRS_MAX_CREATE_RATE", "0"),
        ("WRS_AUTH", "true"),
        ("WRS_AUTH_TOKEN", API_TOKEN),
        ("WRS_AUTH_RESOURCES", "DELETE:/reset"),
    ];
    let variables = settings.map(|(name, value)| (name.into(), value.into()));
    let (parsed, options) = Options::parse_os([], variables, &HostFacts::default()).unwrap();
    Cluster::with_options(nodes, shards, parsed.config, &options, 1)
}

fn connect(cluster: &mut Cluster, at: At) -> Conn {
    let conn = cluster.websocket(at, "/connect");
    assert_eq!(cluster.messages(conn)[0]["event"], "hello");
    conn
}

fn subscribe(cluster: &mut Cluster, conn: Conn, pattern: &str) {
    cluster.write_text(conn, &json!({"op": "subscribe", "channel": pattern}).to_string());
}

fn received(cluster: &mut Cluster, conn: Conn, field: &str) -> Vec<Value> {
    cluster.advance(MOMENT);
    cluster.messages(conn).iter().map(|frame| frame[field].clone()).collect()
}

#[test]
#[ignore = "long: scripts/test-long"]
fn opening_costs_the_same_with_any_number_of_channels() {
    let cost = |channels: usize| {
        let mut cluster = start(3, 2);
        for number in 0..channels {
            assert_eq!(cluster.request((0, 0), &format!("PUT /channels/device:{number}"), "").status, 201);
        }
        let conn = connect(&mut cluster, (1, 1));
        cluster.advance(Duration::from_secs(1));
        let before = cluster.peer_messages();
        subscribe(&mut cluster, conn, "device:*");
        assert_eq!(received(&mut cluster, conn, "event"), ["open"]);
        cluster.peer_messages() - before
    };
    // Shard 0 relays the announcement for each other node and its response. Each node has one version for one sibling.
    assert_eq!([1, 300].map(cost), [2 + 2 * 4 + 3 * 2; 2]);
}

#[test]
fn a_wave_of_patterns_shares_its_versions() {
    const SHARDS: usize = 64;
    const PATTERNS: usize = 2_048;
    let mut cluster = start(1, SHARDS);
    let conns: Vec<Conn> = (0..PATTERNS / 16).map(|number| connect(&mut cluster, (0, number % SHARDS))).collect();
    let before = cluster.peer_messages();
    for number in 0..PATTERNS {
        subscribe(&mut cluster, conns[number / 16], &format!("live:{number}:*"));
    }
    for conn in conns {
        assert_eq!(received(&mut cluster, conn, "event"), ["open"; 16]);
    }
    // At worst each shard's announcement has a version of its own. One per subscription would cost 126 messages each.
    let messages = (cluster.peer_messages() - before) as usize;
    assert!(messages <= SHARDS * 2 * SHARDS, "{messages} messages");
}

#[test]
fn open_waits_for_every_shard_of_every_node() {
    for stopped in [(0, 2), (2, 1)] {
        let mut cluster = start(3, 3);
        let conn = connect(&mut cluster, (0, 1));
        cluster.stop(stopped);
        subscribe(&mut cluster, conn, "live:*");
        assert_eq!(received(&mut cluster, conn, "event"), [""; 0]);
        cluster.resume(stopped);
        assert_eq!(received(&mut cluster, conn, "event"), ["open"]);
        for at in cluster.shards() {
            assert_eq!(
                cluster.request(at, &format!("POST /channels/live:1/messages?auth={API_TOKEN}"), "x").status,
                200
            );
        }
        assert_eq!(received(&mut cluster, conn, "data"), ["x"; 9]);
    }
}

#[test]
fn a_receipt_waits_for_the_shard_that_forwards_the_channel() {
    let mut cluster = start(1, 4);
    let conn = connect(&mut cluster, (0, 0));
    subscribe(&mut cluster, conn, "live:*");
    assert_eq!(received(&mut cluster, conn, "event"), ["open"]);
    let mut waited = 0;
    for number in 0..48 {
        if number % 2 == 0 {
            assert_eq!(cluster.request((0, 0), &format!("PUT /channels/live:{number}"), "").status, 201);
        }
        cluster.stop((0, 3));
        let post = cluster.send((0, 1), &format!("POST /channels/live:{number}/messages?auth={API_TOKEN}"), "x");
        let (has_receipt, messages) = (cluster.response(post).is_some(), cluster.messages(conn).len());
        assert!(messages == 1 || !has_receipt, "live:{number} has a receipt, and a later message could overtake it");
        cluster.resume((0, 3));
        assert!(has_receipt || cluster.response(post).is_some());
        assert_eq!(messages + cluster.messages(conn).len(), 1);
        waited |= usize::from(messages == 0) << (number % 2);
    }
    assert_eq!(waited, 0b11, "both an existing and an absent channel have passed the stopped shard");
}

#[test]
#[ignore = "long: scripts/test-long"]
fn publishers_are_paused_while_a_subscribers_shard_is_behind() {
    for name in ["live:1", "live:2", "live:3", "device:1"] {
        let mut cluster = start(1, 3);
        assert_eq!(cluster.request((0, 0), &format!("PUT /channels/{name}"), "").status, 201);
        let (subscriber, publisher) = (connect(&mut cluster, (0, 2)), connect(&mut cluster, (0, 1)));
        subscribe(&mut cluster, subscriber, &format!("{}:*", name.split(':').next().unwrap()));
        assert_eq!(received(&mut cluster, subscriber, "event"), ["open"]);
        cluster.stop((0, 2));
        let (publish, mut sent) =
            (json!({"op": "publish", "channel": name, "data": "x".repeat(50_000)}).to_string(), 0);
        while !cluster.is_paused(publisher) {
            assert!(sent < 200, "{name} has taken 10 MB");
            cluster.write_text(publisher, &publish);
            cluster.advance(MOMENT);
            sent += 1;
        }
        cluster.resume((0, 2));
        assert_eq!((received(&mut cluster, subscriber, "channel").len(), cluster.is_paused(publisher)), (sent, false));
    }
}
