//! Durable histories on real servers: restarts, failovers, lost disks and recovery.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::{Value, json};
use wrs_tests::real::{Channel, Cluster, PATIENCE, Receiver, Runtime, Scratch, Server, attempt, scenario, until, view};

use crate::catalogue::{Dirs, dir};

pub(crate) const DURABLE: &str = r#"{"pattern":"pub-sub","durable":true}"#;

/// A cluster of `count` nodes with a data directory each.
pub(crate) fn with_disks(runtime: &Runtime, name: &str, count: usize, settings: &[&str]) -> (Dirs, Cluster) {
    let mut cluster = Cluster::places(runtime, count, settings);
    let dirs = Dirs((0..count).map(|index| dir(runtime, name, index)).collect());
    if count > 1 {
        cluster.seed(count);
    }
    for (index, dir) in dirs.0.iter().enumerate() {
        cluster.set(index, &format!("WRS_DATA_DIR={}", dir.display()));
        cluster.start(index);
    }
    cluster.ready();
    (dirs, cluster)
}

pub(crate) fn partition(dirs: &Dirs, index: usize) -> PathBuf {
    dirs.0[index].join("partition-0")
}

/// Publishes with the text as its idempotency key until that is confirmed, and returns the cursor.
pub(crate) fn publish(server: &Server, channel: &Channel, text: &str) -> String {
    until("the message is confirmed", || {
        let response = server.send("POST", &channel.below("messages", ""), &[("Idempotency-Key", text)], text);
        assert!([200, 503, 504].contains(&response.status), "{}", response.text());
        response.json()["data"]["cursor"].as_str().map(str::to_owned)
    })
}

fn page(server: &Server, channel: &Channel, since: &str) -> Value {
    until("the history can be read", || {
        let response = server.get(&channel.below("messages", &format!("&since={since}&wait=0")));
        assert!([200, 503].contains(&response.status), "{}", response.text());
        (response.status == 200).then(|| response.json())
    })
}

pub(crate) fn texts(server: &Server, channel: &Channel) -> Vec<String> {
    let (mut texts, mut since) = (Vec::new(), "all".to_owned());
    loop {
        let page = page(server, channel, &since);
        texts.extend(
            page["data"].as_array().unwrap().iter().map(|message| message["data"].as_str().unwrap().to_owned()),
        );
        if page["more"] != true {
            return texts;
        }
        since = page["cursor"].as_str().unwrap().to_owned();
    }
}

pub(crate) fn storage_leader(cluster: &Cluster) -> usize {
    until("the storage has a leader", || {
        let leads = |index: &usize| {
            let view = view(cluster.node(*index));
            view["storage"]["leader"] == view["id"]
        };
        cluster.up().into_iter().find(leads)
    })
}

/// Waits until every running node reports this many voters, none of which lags.
pub(crate) fn await_voters(cluster: &Cluster, count: usize) {
    until("the replicas are complete", || {
        let is_complete = |server: &Server| {
            let storage = view(server)["storage"].clone();
            let replicas = storage["replicas"].as_array().cloned().unwrap_or_default();
            let are_current = replicas.iter().all(|replica| replica["voter"] == true && replica["lag"] == 0);
            replicas.len() == count && are_current && storage["state"] == "ready" && storage["leader"].is_string()
        };
        cluster.running().all(is_complete).then_some(())
    });
}

#[test]
fn a_history_survives_a_kill_and_a_stop() {
    scenario(|runtime| {
        let (dirs, mut cluster) = with_disks(runtime, "durable-alone", 1, &[]);
        cluster.node(0).create(r#"{"pattern":"pub-sub","history":true}"#);
        assert!(!partition(&dirs, 0).exists(), "nothing is stored before the first durable channel");
        let channel = cluster.node(0).create(DURABLE);
        let cursors = ["a", "b"].map(|text| publish(cluster.node(0), &channel, text));
        cluster.kill(0);
        cluster.start(0);
        cluster.ready();
        assert_eq!(publish(cluster.node(0), &channel, "b"), cursors[1], "the idempotency key has survived");
        let mut reader = cluster.node(0).join_as(&channel, &format!("&since={}", cursors[0]));
        reader.send("c");
        assert_eq!([reader.text(), reader.text()], ["b", "c"]);
        drop(reader);
        let mut stopped = cluster.take(0);
        stopped.signal("TERM");
        assert!(stopped.wait().success());
        cluster.start(0);
        cluster.ready();
        assert_eq!(page(cluster.node(0), &channel, &cursors[1])["resume"], "exact");
        assert_eq!(texts(cluster.node(0), &channel), ["a", "b", "c"]);
        let server = cluster.node(0);
        assert_eq!(server.send("POST", &channel.below("messages", ""), &[], &"y".repeat(100_000)).status, 200);
        until("the data is counted", || (server.metric("wrs_storage_bytes") > 100_000).then_some(()));
        assert_eq!(server.delete(&channel.resource()).status, 200);
        until("the data is deleted", || (server.metric("wrs_storage_bytes") < 1_000).then_some(()));
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn subscribers_miss_nothing_through_failovers_and_a_full_restart() {
    scenario(|runtime| {
        let (_dirs, mut cluster) = with_disks(runtime, "durable-failover", 3, &[]);
        let channel = cluster.node(0).create(DURABLE);
        let mut published = Vec::new();
        for round in 0..2 {
            await_voters(&cluster, 3);
            let leader = storage_leader(&cluster);
            let others = [(leader + 1) % 3, (leader + 2) % 3];
            let mut readers = others.map(|index| cluster.node(index).join(&channel));
            let texts = ["before", "during", "after"].map(|when| format!("{when}-{round}"));
            publish(cluster.node(leader), &channel, &texts[0]);
            cluster.kill(leader);
            readers[0].send(&texts[1]);
            assert_eq!([readers[0].text(), readers[0].text()], texts[..2]);
            publish(cluster.node(others[1]), &channel, &texts[2]);
            assert_eq!(readers[0].text(), texts[2]);
            assert_eq!([readers[1].text(), readers[1].text(), readers[1].text()], texts);
            published.extend(texts);
            cluster.start(leader);
            cluster.ready();
        }
        for index in 0..3 {
            cluster.kill(index);
        }
        for index in 0..3 {
            cluster.start(index);
        }
        cluster.ready();
        for server in cluster.running() {
            assert_eq!(texts(server, &channel), published);
        }
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_webhook_continues_after_a_kill() {
    scenario(|runtime| {
        let (_dirs, mut cluster) =
            with_disks(runtime, "durable-hook", 1, &["WRS_HOOKS=true", "WRS_HOOKS_ALLOW=127.0.0.1"]);
        let is_down = Arc::new(AtomicBool::new(true));
        let (accepted, received) = std::sync::mpsc::channel();
        let fails = is_down.clone();
        let receiver = Receiver::start(move |call| {
            let text = String::from_utf8_lossy(&call.raw_body).into_owned();
            let is_accepted = text == "one" || !fails.load(Ordering::SeqCst);
            _ = accepted.send((text, is_accepted));
            Some(if is_accepted { "204 No Content" } else { "500 Internal Server Error" })
        });
        let channel = cluster.node(0).create(DURABLE);
        let hook = json!({"url": receiver.url, "format": "raw"}).to_string();
        assert_eq!(cluster.node(0).post(&channel.below("hooks", ""), &hook).status, 201);
        for text in ["one", "two", "three"] {
            _ = publish(cluster.node(0), &channel, text);
        }
        let next = || received.recv_timeout(PATIENCE).unwrap();
        assert_eq!([next(), next()], [("one".into(), true), ("two".into(), false)]);
        cluster.kill(0);
        is_down.store(false, Ordering::SeqCst);
        cluster.start(0);
        let mut delivered: Vec<String> = Vec::new();
        while delivered.last().is_none_or(|text| text != "three") {
            delivered.extend(Some(next()).filter(|(_, is_accepted)| *is_accepted).map(|(text, _)| text));
        }
        // A retry may have been in flight when the node was killed.
        delivered.dedup();
        assert_eq!(delivered, ["two", "three"]);
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_lost_replica_is_rebuilt_and_never_starts_empty() {
    scenario(|runtime| {
        let (dirs, mut cluster) = with_disks(runtime, "durable-wiped", 3, &[]);
        let channel = cluster.node(0).create(DURABLE);
        publish(cluster.node(0), &channel, "all");
        await_voters(&cluster, 3);
        cluster.kill(0);
        publish(cluster.node(1), &channel, "two");
        for index in 1..3 {
            cluster.kill(index);
        }
        std::fs::remove_dir_all(partition(&dirs, 1)).unwrap();
        for index in 0..2 {
            cluster.start(index);
        }
        cluster.ready();
        for (method, query) in [("POST", ""), ("GET", "&since=all")] {
            let refused = attempt(cluster.node(0).port, method, &channel.below("messages", query), "").unwrap();
            assert_eq!((refused.status, &refused.json()["code"]), (503, &json!("storage-unavailable")), "{refused:?}");
        }
        assert_eq!(cluster.node(1).metric("wrs_storage_unavailable"), 1);
        cluster.start(2);
        cluster.ready();
        await_voters(&cluster, 3);
        cluster.kill(2);
        for server in cluster.running() {
            assert_eq!(texts(server, &channel), ["all", "two"]);
        }
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn an_operator_recovers_from_the_last_replica() {
    scenario(|runtime| {
        let (dirs, mut cluster) = with_disks(runtime, "durable-recover", 3, &[]);
        assert_eq!(cluster.node(0).post("/cluster/storage/recover", "").status, 409);
        let channel = cluster.node(0).create(DURABLE);
        let cursor = publish(cluster.node(0), &channel, "kept");
        publish(cluster.node(0), &channel, "also");
        await_voters(&cluster, 3);
        for index in 1..3 {
            cluster.kill(index);
        }
        for index in 1..3 {
            std::fs::remove_dir_all(partition(&dirs, index)).unwrap();
            cluster.start(index);
        }
        let refusal = cluster.node(1).post("/cluster/storage/recover", "").problem(409);
        assert!(refusal.starts_with("The storage was not recovered"), "{refusal}");
        until("the recovery succeeds", || {
            (cluster.node(0).post("/cluster/storage/recover", "").status == 200).then_some(())
        });
        await_voters(&cluster, 3);
        assert_eq!(page(cluster.node(1), &channel, &cursor)["resume"], "gap");
        publish(cluster.node(2), &channel, "new");
        for server in cluster.running() {
            assert_eq!(texts(server, &channel), ["kept", "also", "new"]);
        }
    });
}

/// Follows the restore procedure in the manual of 0.3.0, which had no `wrs restore`.
#[test]
#[ignore = "long: scripts/test-long"]
fn a_backup_of_one_node_is_restored() {
    scenario(|runtime| {
        let (dirs, mut cluster) = with_disks(runtime, "durable-backup", 3, &[]);
        let channel = cluster.node(0).create(DURABLE);
        publish(cluster.node(0), &channel, "saved");
        await_voters(&cluster, 3);
        let leader = storage_leader(&cluster);
        let mut stopped = cluster.take(leader);
        stopped.signal("TERM");
        assert!(stopped.wait().success());
        let backup = Scratch::copy_of(&dirs.0[leader]);
        let lost = publish(cluster.node((leader + 1) % 3), &channel, "lost");
        for index in 0..3 {
            cluster.kill(index);
        }
        cluster.set(leader, &format!("WRS_DATA_DIR={}", backup.path().display()));
        cluster.start(leader);
        let server = cluster.node(leader);
        until("the cluster is recovered", || (server.post("/cluster/recover", "").status == 200).then_some(()));
        let recovery = server.post("/cluster/storage/recover", "");
        assert_eq!(recovery.status, 200, "{}", recovery.text());
        publish(server, &channel, "new");
        assert_eq!(page(server, &channel, &lost)["resume"], "gap");
        assert_eq!(texts(server, &channel), ["saved", "new"]);
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn replicas_follow_the_cluster_as_it_grows_and_shrinks() {
    scenario(|runtime| {
        let (mut dirs, mut cluster) = with_disks(runtime, "durable-grows", 1, &[]);
        let channel = cluster.node(0).create(DURABLE);
        publish(cluster.node(0), &channel, "one");
        let join = format!("/cluster/join/{}", cluster.address(0));
        for has_disk in [false, true, true] {
            let index = cluster.add_place(runtime, &[]);
            if has_disk {
                dirs.0.push(dir(runtime, "durable-grows", index));
                cluster.set(index, &format!("WRS_DATA_DIR={}", dirs.0.last().unwrap().display()));
            }
            cluster.start(index);
            until("it serves", || (cluster.node(index).get("/readyz").status == 200).then_some(()));
            let response = cluster.node(index).post(&join, "");
            if has_disk {
                assert_eq!(response.status, 200, "{}", response.text());
            } else {
                assert!(response.problem(502).contains("WRS_DATA_DIR"));
                cluster.kill(index);
            }
        }
        await_voters(&cluster, 3);
        publish(cluster.node(2), &channel, "three");
        for (index, left) in [(0, 2), (2, 1)] {
            let id = view(cluster.node(index))["id"].as_str().unwrap().to_owned();
            let response = cluster.node(3).delete(&format!("/cluster/{id}"));
            assert_eq!(response.status, 200, "{}", response.text());
            assert!(response.text().contains(&format!("now have {left} of 3 replicas")), "{}", response.text());
            cluster.kill(index);
            await_voters(&cluster, left);
        }
        assert_eq!(texts(cluster.node(3), &channel), ["one", "three"]);
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn every_member_needs_a_data_directory() {
    scenario(|runtime| {
        let mut cluster = Cluster::places(runtime, 2, &[]);
        let dirs = Dirs(vec![dir(runtime, "durable-mixed", 0)]);
        cluster.set(0, &format!("WRS_DATA_DIR={}", dirs.0[0].display()));
        cluster.seed(2);
        for index in 0..2 {
            cluster.start(index);
        }
        cluster.ready();
        for server in cluster.running() {
            let response = server.post("/channels", DURABLE);
            assert_eq!((response.status, &response.json()["code"]), (409, &json!("needs-data-dir")));
        }
    });
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "long: scripts/test-long"]
fn a_full_disk_refuses_messages_and_loses_none() {
    scenario(|runtime| {
        let (_dirs, cluster) = with_disks(runtime, "durable-full", 1, &["sh:trap '' XFSZ"]);
        let server = cluster.node(0);
        let (channel, other) = (server.create(DURABLE), server.channel("echo"));
        publish(server, &channel, "before");
        server.fill_disk();
        let first = server.send("POST", &channel.below("messages", ""), &[("Idempotency-Key", "during")], "during");
        assert!([503, 504].contains(&first.status), "{}", first.text());
        assert_eq!(server.publish(&channel, "refused").status, 503);
        let mut client = server.join(&other);
        client.send("relayed");
        assert_eq!(client.text(), "relayed");
        server.empty_disk();
        publish(server, &channel, "during");
        assert_eq!(texts(server, &channel), ["before", "during"]);
    });
}
