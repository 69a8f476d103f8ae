//! A channel's timeout counts from its last use on any shard of any node.

use std::time::Duration;

use serde_json::json;
use wrs_tests::kit::cluster::Cluster;

use super::clients::Channel;

#[test]
fn a_use_counts_if_the_last_subscriber_leaves_during_the_expiry_check() {
    const SHARDS: usize = 3;
    let cluster = &mut Cluster::start(3, SHARDS);
    let settings = json!({"pattern": "pub-sub", "timeout": 300});
    for directory in 0..SHARDS {
        for at in cluster.shards() {
            let channel = Channel::with_directory(cluster, &settings, directory);
            let subscriber = channel.connect(cluster, at);
            cluster.advance(Duration::from_millis(290));
            // Only this shard knows of the use. The check starts while it is paused, and it handles the disconnect first.
            cluster.write_text(subscriber, "1");
            cluster.stop(at);
            cluster.advance(Duration::from_millis(20));
            cluster.close(subscriber);
            cluster.resume(at);

            let statuses = [270, 20].map(|pause| {
                cluster.advance(Duration::from_millis(pause));
                cluster.request((0, 0), &format!("GET /channels/{}", channel.id), "").status
            });
            assert_eq!(statuses, [200, 404], "subscriber on {at:?}, directory on shard {directory}");
        }
    }
}

#[test]
#[ignore = "long: scripts/test-long"]
fn channels_that_expire_together_share_their_fences() {
    // More than a round of one node holds.
    const CHANNELS: u64 = 900;
    const SHARDS: usize = 32;
    let cluster = &mut Cluster::start(3, SHARDS);
    for _ in 0..CHANNELS {
        assert_eq!(cluster.request((0, 0), "POST /channels", r#"{"pattern":"pub-sub","timeout":1000}"#).status, 201);
    }
    cluster.advance(Duration::from_millis(990));
    let before = cluster.peer_messages();
    // Messages take no time here, so the owners' timers overlap only while shard 0 is paused.
    (0..3).for_each(|node| cluster.stop((node, 0)));
    cluster.advance(Duration::from_millis(20));
    (0..3).for_each(|node| cluster.resume((node, 0)));
    cluster.advance(Duration::from_millis(100));
    let per_channel = (cluster.peer_messages() - before) / CHANNELS;
    let list = cluster.request((0, 0), "GET /channels", "");
    assert!(list.status == 200 && list.text("id").is_none(), "{list:?}");
    // Rounds of each owner's own would take four messages per shard of the cluster for every few channels.
    assert!(per_channel < 3 * SHARDS as u64 / 2, "{per_channel} messages per channel");
}
