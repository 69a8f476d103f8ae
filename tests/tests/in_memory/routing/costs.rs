//! The number of peer messages per subscription and per publish does not depend on the number of shards.

use std::time::Duration;

use wrs_tests::kit::cluster::Cluster;

use super::clients::{Channel, multiplexed, pusher_client, pusher_subscribe, pusher_trigger};

/// The channels that are measured. Their directories are on different shards.
const CHANNELS: usize = 4;
/// Long enough for the reports that an operation causes later.
const REPORTS: Duration = Duration::from_millis(250);

/// The most peer messages of each operation.
#[derive(Default, PartialEq, Eq, Debug)]
struct Costs {
    subscribe: u64,
    post: u64,
    unsubscribe: u64,
    pusher_subscribe: u64,
    pusher_trigger: u64,
    pusher_unsubscribe: u64,
}

fn count(cluster: &mut Cluster, most: &mut u64, operation: impl FnOnce(&mut Cluster)) {
    let before = cluster.peer_messages();
    operation(cluster);
    cluster.advance(REPORTS);
    *most = (*most).max(cluster.peer_messages() - before);
}

/// A channel has one subscriber on the last node, and a backend publishes to it on the first.
fn measure(nodes: usize, shards: usize) -> Costs {
    let (cluster, mut costs) = (&mut Cluster::start(nodes, shards), Costs::default());
    let (subscriber, backend) = ((nodes - 1, shards - 1), (0, shards / 2));
    for number in 0..CHANNELS {
        let (channel, conn) = (Channel::pub_sub(cluster), multiplexed(cluster, subscriber));
        let unsubscribe = format!(r#"{{"op":"unsubscribe","channel":"{}"}}"#, channel.id);
        count(cluster, &mut costs.subscribe, |cluster| channel.subscribe(cluster, conn));
        assert_eq!(cluster.messages(conn)[0]["event"], "open");
        count(cluster, &mut costs.post, |cluster| assert_eq!(channel.post(cluster, backend, "1"), 1));
        assert_eq!(cluster.messages(conn).len(), 1);
        count(cluster, &mut costs.unsubscribe, |cluster| cluster.write_text(conn, &unsubscribe));

        let (name, conn) = (format!("user-{number}"), pusher_client(cluster, subscriber));
        let unsubscribe = format!(r#"{{"event":"pusher:unsubscribe","data":{{"channel":"{name}"}}}}"#);
        count(cluster, &mut costs.pusher_subscribe, |cluster| pusher_subscribe(cluster, conn, &name));
        count(cluster, &mut costs.pusher_trigger, |cluster| pusher_trigger(cluster, backend, &name, "x"));
        assert_eq!(cluster.messages(conn).len(), 1);
        count(cluster, &mut costs.pusher_unsubscribe, |cluster| cluster.write_text(conn, &unsubscribe));
    }
    costs
}

/// The costs if subscriber, backend, directory and shard 0 are all different shards.
fn with_many_shards(nodes: u64) -> Costs {
    let (others, in_cluster) = (nodes - 1, u64::from(nodes > 1));
    // Shard 0 and the directory acknowledge. So does each other node, after it has notified its directory.
    let subscribe = 4 + 4 * others;
    let unsubscribe = 2 + 2 * others;
    // The directory passes the message on, through shard 0 of both nodes if there are two.
    let delivery = 2 + 2 * in_cluster;
    // One report notifies all nodes of the channels that were used in the meantime.
    let report = in_cluster + others;
    Costs {
        subscribe,
        // The request for the count, and its response.
        post: delivery + 2 + report,
        unsubscribe,
        pusher_subscribe: subscribe,
        // The event also goes to the directory for the console's watchers.
        pusher_trigger: delivery + 1,
        pusher_unsubscribe: unsubscribe,
    }
}

fn with_one_shard(nodes: u64) -> Costs {
    let (others, delivery) = (nodes - 1, u64::from(nodes > 1));
    Costs {
        subscribe: 2 * others,
        post: delivery + others,
        unsubscribe: others,
        pusher_subscribe: 2 * others,
        pusher_trigger: delivery,
        pusher_unsubscribe: others,
    }
}

#[test]
fn on_one_node() {
    assert_eq!(measure(1, 1), with_one_shard(1));
    assert_eq!(measure(1, 16), with_many_shards(1));
    assert_eq!(measure(1, 64), with_many_shards(1));
}

#[test]
#[ignore = "long: scripts/test-long"]
fn on_three_nodes() {
    assert_eq!(measure(3, 1), with_one_shard(3));
    assert_eq!(measure(3, 16), with_many_shards(3));
    assert_eq!(measure(3, 64), with_many_shards(3));
}

#[test]
#[ignore = "long: scripts/test-long"]
fn on_fifteen_nodes() {
    assert_eq!(measure(15, 1), with_one_shard(15));
}

#[test]
#[ignore = "long: scripts/test-long"]
fn on_fifteen_nodes_with_many_shards() {
    assert_eq!(measure(15, 16), with_many_shards(15));
    assert_eq!(measure(15, 64), with_many_shards(15));
}
