//! A list of channels waits for the shards that have their subscribers.

use std::time::Duration;

use serde_json::Value;
use wrs_core::config::Config;
use wrs_tests::kit::cluster::Cluster;

use super::clients::Channel;

#[test]
fn a_list_waits_for_another_node_beyond_the_keepalive_timeout() {
    let keepalive_timeout = Duration::from_millis(500);
    let cluster = &mut Cluster::with(3, 2, Config { keepalive_timeout, ..Config::default() });
    Channel::pub_sub(cluster).connect(cluster, (2, 1));
    cluster.stop((2, 1));
    let conn = cluster.send((0, 1), "GET /channels", "");
    cluster.advance(3 * keepalive_timeout);
    assert!(cluster.response(conn).is_none());

    cluster.resume((2, 1));
    let list: Value = serde_json::from_slice(&cluster.response(conn).unwrap().body).unwrap();
    assert_eq!(list["data"][0]["clients"], 1, "{list}");
}
