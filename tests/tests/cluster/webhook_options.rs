//! Webhook options and retry delays survive node failures and restarts.

use std::sync::{Arc, Mutex};

use serde_json::json;
use wrs_tests::real::{Call, Channel, Cluster, Receiver, scenario, until};

use crate::catalogue::Dirs;
use crate::resume::primary_of;

const SETTINGS: [&str; 2] = ["WRS_HOOKS=true", "WRS_HOOKS_ALLOW=127.0.0.1"];
const CHANNEL: &str = r#"{"pattern":"pub-sub","history":true}"#;

/// A receiver that records its requests, and always responds with this status line and headers.
fn recorder(response: &'static str) -> (Receiver, Arc<Mutex<Vec<Call>>>) {
    let calls = Arc::new(Mutex::new(Vec::new()));
    let recorded = calls.clone();
    let receiver = Receiver::start(move |call| {
        recorded.lock().unwrap().push(call);
        Some(response)
    });
    (receiver, calls)
}

/// Waits until the channel's current primary reports that its only webhook is backing off after a 429.
fn await_waiting(cluster: &Cluster, channel: &Channel) {
    until("the webhook waits", || {
        let hook = cluster.running().next()?.get(&channel.below("hooks", "")).json()["data"][0].take();
        (hook["lastStatus"] == 429 && hook["nextAttempt"].is_u64()).then_some(())
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn retry_after_holds_when_the_primary_changes() {
    scenario(|runtime| {
        let (receiver, calls) = recorder("429 Too Many Requests\r\nRetry-After: 3600");
        let mut cluster = Cluster::of(runtime, 3, &SETTINGS);
        let channels: Vec<_> = (0..8).map(|_| cluster.node(0).create(CHANNEL)).collect();
        for channel in &channels {
            assert_eq!(
                cluster.node(0).post(&channel.below("hooks", ""), &json!({"url": receiver.url}).to_string()).status,
                201
            );
            assert_eq!(cluster.node(0).post(&channel.below("messages", ""), "x").status, 200);
            await_waiting(&cluster, channel);
            // Its receipt shows that the replica has everything that the primary sent before.
            assert_eq!(cluster.node(0).post(&channel.below("messages", ""), "y").status, 200);
        }
        // Replicas take over, and then the restarted node fetches some of the logs.
        let primary = primary_of(&cluster, &channels[0]);
        cluster.kill(primary);
        for channel in &channels {
            await_waiting(&cluster, channel);
        }
        cluster.start(primary);
        cluster.ready();
        for channel in &channels {
            await_waiting(&cluster, channel);
        }
        assert_eq!(calls.lock().unwrap().len(), channels.len());
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn options_are_recovered_from_the_log_and_from_a_snapshot() {
    scenario(|runtime| {
        for snapshots in ["WRS_NODE_SNAPSHOT_LENGTH=", "WRS_NODE_SNAPSHOT_LENGTH=2"] {
            let (receiver, calls) = recorder("204 No Content");
            let (_dirs, mut cluster) =
                Dirs::cluster(runtime, "webhook-options", &[&SETTINGS[..], &[snapshots]].concat());
            let channel = cluster.node(0).create(CHANNEL);
            let fields = json!({"url": receiver.url, "format": "raw", "headers": {"X-Key": "k"}, "basicAuth": {"username": "a"}});
            assert_eq!(cluster.node(1).post(&channel.below("hooks", ""), &fields.to_string()).status, 201);
            for _ in 0..30 {
                drop(cluster.node(0).create(CHANNEL));
            }
            for index in 0..3 {
                cluster.kill(index);
            }
            for index in 0..3 {
                cluster.start(index);
            }
            cluster.ready();
            assert_eq!(cluster.node(2).post(&channel.below("messages", ""), "[1]").status, 200);
            let call = until("the message arrives", || calls.lock().unwrap().first().cloned());
            assert_eq!(call.raw_body, b"[1]");
            assert!(
                call.head.contains("X-Key: k\r\n") && call.head.contains("Authorization: Basic YTo=\r\n"),
                "{call:?}"
            );
        }
    });
}
