//! A receipt's `clients` comes from the publisher's own node.

use std::time::Duration;

use serde_json::json;
use wrs_tests::kit::cluster::Cluster;

use super::clients::Channel;

/// How old the count of another node may be.
const COUNT_AGE_MAX: Duration = Duration::from_millis(250);

#[test]
fn a_post_does_not_wait_for_a_dead_node() {
    let cluster = &mut Cluster::start(3, 4);
    let channel = Channel::pub_sub(cluster);
    let [alive, _dead] = [(1, 2), (2, 3)].map(|at| channel.connect(cluster, at));
    for shard in 0..4 {
        cluster.stop((2, shard));
    }
    for shard in 0..4 {
        assert_eq!(channel.post(cluster, (0, shard), "1"), 2);
        assert_eq!(cluster.messages(alive), [1]);
    }
    cluster.advance(Duration::from_secs(10));
    assert_eq!(channel.post(cluster, (0, 1), "2"), 1, "the node has been evicted");
}

#[test]
fn the_count_is_exact_on_one_node() {
    for settings in [json!({"pattern": "pub-sub"}), json!({"pattern": "pub-sub", "history": true})] {
        let cluster = &mut Cluster::start(1, 4);
        let channel = Channel::create(cluster, &settings);
        let check = |cluster: &mut Cluster, clients: usize| {
            for shard in 0..4 {
                assert_eq!(channel.post(cluster, (0, shard), "1"), clients as i64);
            }
        };
        let mut conns = Vec::new();
        for shard in [1, 1, 0, 2, 1, 3, 3, 0, 2] {
            conns.push(channel.connect(cluster, (0, shard)));
            check(cluster, conns.len());
        }
        while let Some(conn) = conns.pop() {
            cluster.close(conn);
            check(cluster, conns.len());
        }
    }
}

#[test]
fn the_count_of_other_nodes_is_never_zero_and_soon_exact() {
    let cluster = &mut Cluster::start(3, 3);
    for directory in 0..3 {
        let channel = Channel::with_directory(cluster, &json!({"pattern": "pub-sub"}), directory);
        let counts = |cluster: &mut Cluster| -> Vec<i64> {
            cluster.shards().into_iter().map(|at| channel.post(cluster, at, "1")).collect()
        };
        let mut conns = vec![channel.connect(cluster, (2, 1))];
        assert_eq!(counts(cluster), [1; 9]);
        conns.extend([(2, 1), (2, 2), (1, 0), (1, 0), (0, 2)].map(|at| channel.connect(cluster, at)));
        while !conns.is_empty() {
            assert!(counts(cluster).iter().all(|count| *count > 0));
            cluster.advance(COUNT_AGE_MAX);
            assert_eq!(counts(cluster), [conns.len() as i64; 9]);
            cluster.close(conns.remove(0));
        }
        assert_eq!(counts(cluster), [0; 9]);
    }
}

#[test]
fn a_node_that_returns_learns_the_counts() {
    let cluster = &mut Cluster::start(3, 2);
    let channel = Channel::with_directory(cluster, &json!({"pattern": "pub-sub"}), 1);
    for shard in 0..2 {
        cluster.stop((2, shard));
    }
    cluster.advance(Duration::from_secs(10));
    let _conns = [(0, 0), (0, 1), (0, 1)].map(|at| channel.connect(cluster, at));
    cluster.advance(Duration::from_secs(1));
    for shard in 0..2 {
        cluster.resume((2, shard));
    }
    cluster.advance(Duration::from_secs(10));
    assert_eq!(channel.post(cluster, (2, 0), "1"), 3);
}

#[test]
fn a_post_on_any_node_restarts_the_countdown() {
    let cluster = &mut Cluster::start(3, 2);
    let channel = Channel::create(cluster, &json!({"pattern": "pub-sub", "timeout": 3_000}));
    let get = format!("GET /channels/{}", channel.id);
    // The second pause leaves less time than a report may wait.
    for pause in [500, 2_990] {
        for at in cluster.shards() {
            channel.post(cluster, at, "1");
            cluster.advance(Duration::from_millis(pause));
            assert_eq!(cluster.request((0, 1), &get, "").number("countdown"), Some(3_000 - pause as i64), "{at:?}");
        }
    }
    cluster.advance(Duration::from_millis(20));
    assert_eq!(cluster.request((0, 1), &get, "").status, 404);
}

#[test]
fn the_receipt_is_written_before_the_deliveries() {
    let cluster = &mut Cluster::start(1, 1);
    let channel = Channel::pub_sub(cluster);
    let subscriber = channel.connect(cluster, (0, 0));
    let backend = cluster.send((0, 0), &format!("POST {}", channel.target("messages")), "1");
    assert_eq!(cluster.messages(subscriber), [1]);
    assert!(cluster.was_written_before(backend, subscriber));
}
