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
