//! A client that has vanished does not keep a stopping node from leaving its cluster.

use std::time::Duration;

use serde_json::Value;
use wrs_core::config::Config;
use wrs_tests::kit::client::upgrade;
use wrs_tests::kit::cluster::Cluster;

use super::clients::Channel;

const NODES: usize = 3;
const MILLISECOND: Duration = Duration::from_millis(1);

fn status(cluster: &mut Cluster, node: usize) -> Value {
    serde_json::from_slice::<Value>(&cluster.request((node, 0), "GET /cluster", "").body).unwrap()["data"].take()
}

fn stop_with_vanished_clients(stopping: usize, shard: usize, drain_timeout: Duration) {
    let mut cluster = Cluster::with(NODES, 2, Config { drain_timeout, ..Config::default() });
    let (channel, other) = (Channel::pub_sub(&mut cluster), (stopping + 1) % NODES);
    let get = |resource| format!("GET {} HTTP/1.1\r\nHost: a\r\n\r\n", channel.target(resource));
    for request in [upgrade(&channel.target("connect"), ""), get("events"), get("stream")] {
        let conn = cluster.open((stopping, shard));
        cluster.write(conn, request.as_bytes());
        cluster.stall(conn);
    }
    assert_eq!(cluster.request((other, 0), &format!("POST {}", channel.target("messages")), "unread").status, 200);

    cluster.drain(stopping);
    cluster.advance(drain_timeout * 3 / 4);
    assert!(!cluster.log(stopping).contains(&"drain-timed-out"), "a slow reader has lost too much time");
    cluster.advance(drain_timeout / 4 - MILLISECOND);
    assert!(cluster.log(stopping).contains(&"drain-timed-out"));
    // After a shorter drain, the others may complete the departure that the node has announced.
    assert!(cluster.has_exited(stopping) || drain_timeout < 1_000 * MILLISECOND, "{:?}", cluster.log(stopping));
    cluster.advance(MILLISECOND);
    assert!(cluster.has_exited(stopping));

    // This is far less than a lease or an election timeout.
    cluster.advance(150 * MILLISECOND);
    let status = status(&mut cluster, other);
    assert_eq!(status["nodes"].as_array().unwrap().len(), NODES - 1, "{status}");
    assert_eq!(cluster.request((other, 0), "POST /channels", r#"{"pattern":"pub-sub"}"#).status, 201);
}

#[test]
fn a_node_with_vanished_clients_leaves_its_cluster_within_the_drain_timeout() {
    for millis in [10_000, 3_000, 1_000, 200, 20] {
        // One of them is the leader.
        for node in 0..NODES {
            stop_with_vanished_clients(node, node % 2, Duration::from_millis(millis));
        }
    }
}
