//! Rolling upgrades under load. Nothing that was acknowledged may be lost, and every message between clients that stay
//! connected must arrive.
//!
//! The old nodes run a released version. `scripts/build-released` builds it, and `WRS_BIN_RELEASED` is the path of its
//! binary.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use wrs_tests::real::{
    Channel, Cluster, Kind, Received, Receiver, Response, Runtime, Scratch, Server, attempt, scenario, until, view,
};

use crate::load::{Creator, DEFAULT_TIMES, Load, ids};
use crate::upgrade_durable::DurableTraffic;
use crate::upgrade_records::{RECORDS_SINCE, RecordTraffic};

/// How long the load runs before and after a node is replaced.
const LOAD_TIME: Duration = Duration::from_millis(700);
/// The channels under load alternate between these patterns.
const PATTERNS: [&str; 2] = ["pub-sub", "push-pull"];
const CHANNELS: usize = 6;
/// The version of the cluster protocol of `c2d0500`, the first release with names, durable channels and the options of webhooks.
const DURABLE_SINCE: u64 = 6;
/// The version of the cluster protocol of 0.8, the first release that reads the current format of the store.
const STORE_FORMAT_SINCE: u64 = 12;

/// Creates a channel with a history, which the first release (`d8e5f08`) does not support.
fn create_newer(server: &Server) -> Response {
    server.post("/channels", r#"{"pattern":"pub-sub","history":true}"#)
}

/// Checks that histories and scoped tokens are refused in a mixed cluster, with an error that names the old node.
///
/// The check runs just before node 1 is replaced, when node 0 is upgraded and node 2 is not.
#[track_caller]
fn newer_is_refused(cluster: &Cluster, index: usize) {
    if index == 1 {
        let older = view(cluster.node(2))["id"].as_str().unwrap().to_owned();
        let why = create_newer(cluster.node(0)).problem(503);
        assert!(why.contains(&older) && why.contains("after all nodes have been upgraded"), "{why}");
        let channel = cluster.node(0).channel("pub-sub");
        let tokens = format!("{}/tokens?token={}", channel.resource(), channel.token);
        let why = cluster.node(0).post(&tokens, r#"{"may":["send"]}"#).problem(503);
        assert!(why.contains(&older) && why.contains("tokens"), "{why}");
    }
}

/// Checks that channel names and the `slow` setting are refused while node 0 is upgraded and node 2 is not.
#[track_caller]
fn names_are_refused(cluster: &Cluster, index: usize) {
    if index == 1 {
        let (server, older) = (cluster.node(0), view(cluster.node(2))["id"].as_str().unwrap().to_owned());
        for (method, path) in [("PUT", "/channels/room:1"), ("POST", "/channels")] {
            let why = server.send(method, path, &[], r#"{"pattern":"pub-sub","slow":"skip"}"#).problem(503);
            assert!(why.contains(&older), "{why}");
        }
    }
}

/// Like [`names_are_refused`], for work queues, durable channels and closable channels. The nodes must have data
/// directories.
#[track_caller]
fn durable_channels_are_refused(cluster: &Cluster, index: usize) {
    if index == 1 {
        let older = view(cluster.node(2))["id"].as_str().unwrap().to_owned();
        for fields in [r#""work-queue""#, r#""pub-sub","durable":true"#, r#""pub-sub","history":true,"closable":true"#]
        {
            let why = cluster.node(0).post("/channels", &format!(r#"{{"pattern":{fields}}}"#)).problem(503);
            assert!(why.contains(&older), "{fields}: {why}");
        }
    }
}

/// Like [`names_are_refused`], for webhook options. A webhook without options must still be accepted.
#[track_caller]
fn webhook_options_are_refused(cluster: &Cluster, index: usize) {
    if index == 1 {
        let (server, receiver) = (cluster.node(0), Receiver::start(|_| Some("204 No Content")));
        let channel = server.create(r#"{"pattern":"pub-sub","history":true}"#);
        let create = |more| server.post(&channel.below("hooks", ""), &format!(r#"{{"url":"{}"{more}}}"#, receiver.url));
        for option in [r#","format":"raw""#, r#","headers":{"X-A":"a"}"#, r#","basicAuth":{"username":"a"}"#] {
            let why = create(option).problem(503);
            assert!(why.contains("basicAuth") && why.contains("after all nodes have been upgraded"), "{why}");
        }
        let id = create("").json()["id"].as_str().unwrap().to_owned();
        assert_eq!(server.send("DELETE", &channel.below(&format!("hooks/{id}"), ""), &[], "").status, 200);
    }
}

/// Checks that a history can be created once all nodes are upgraded.
#[track_caller]
fn newer_is_created(cluster: &Cluster) {
    until("all nodes know that all support the newer version", || {
        (create_newer(cluster.node(1)).status == 201).then_some(())
    });
    assert!(cluster.running().all(|server| server.get("/healthz").status == 200), "no node stops because of it");
}

#[test]
#[ignore = "needs a released server: scripts/test-long"]
fn released_nodes_in_memory_are_replaced_one_by_one_needs_released() {
    scenario(|runtime| released_nodes_are_replaced(runtime, &[]));
}

#[test]
#[ignore = "needs a released server: scripts/test-long"]
fn released_nodes_with_data_directories_are_replaced_one_by_one_needs_released() {
    scenario(|runtime| {
        let scratch = Scratch::new();
        let directories: Vec<String> =
            (0..3).map(|index| format!("WRS_DATA_DIR={}", scratch.path().join(index.to_string()).display())).collect();
        released_nodes_are_replaced(runtime, &directories);
    });
}

/// Upgrades a cluster of released nodes. `own` is empty, or has the data directory setting of each node.
fn released_nodes_are_replaced(runtime: &Runtime, own: &[String]) {
    let mut cluster = Cluster::places(&Runtime { kind: Kind::Released, ..*runtime }, 3, &DEFAULT_TIMES);
    for (index, setting) in own.iter().enumerate() {
        cluster.set(index, setting);
    }
    cluster.seed(3);
    for index in 0..3 {
        cluster.start(index);
    }
    cluster.ready();
    let has_histories = supports_histories(cluster.node(0));
    let released_version = view(cluster.node(0))["version"].as_u64().unwrap();
    let has_storage = released_version >= DURABLE_SINCE;
    let mut traffic = (has_storage && !own.is_empty()).then(|| DurableTraffic::new(&cluster));
    let has_records = released_version >= RECORDS_SINCE;
    let mut records = (has_records && !own.is_empty()).then(|| RecordTraffic::new(cluster.node(0)));
    each_is_replaced(&mut cluster, |cluster, index| {
        if has_histories {
            history_crosses_versions(cluster)
        } else {
            newer_is_refused(cluster, index)
        }
        if !has_storage {
            names_are_refused(cluster, index);
            if !own.is_empty() {
                durable_channels_are_refused(cluster, index);
            }
            if has_histories {
                webhook_options_are_refused(cluster, index);
            }
        }
        if let Some(traffic) = &mut traffic {
            traffic.before_replacing(cluster, index);
        }
        if let Some(records) = &mut records {
            records.run_stage(cluster);
        }
        cluster.run_as(index, *runtime);
        if has_histories {
            for setting in ["WRS_HOOKS=true", "WRS_HOOKS_ALLOW=127.0.0.1"] {
                cluster.set(index, setting);
            }
        }
    });
    newer_is_created(&cluster);
    assert!(cluster.running().all(|server| server.runtime.kind == runtime.kind), "no released node is left");
    if let Some(traffic) = traffic {
        traffic.finish(&cluster);
        if let Some(records) = &mut records {
            records.run_stage(&cluster);
        }
        let scratch = Scratch::new();
        let directory = format!("WRS_DATA_DIR={}", scratch.path().display());
        if released_version >= STORE_FORMAT_SINCE {
            released_node_joins(&mut cluster, runtime, &[&directory]);
        } else {
            // The queues now have a store format that this release cannot read.
            older_node_is_refused(&mut cluster, runtime, &[&directory]);
        }
    } else if has_histories {
        released_node_joins(&mut cluster, runtime, &[]);
    } else {
        older_node_is_refused(&mut cluster, runtime, &[]);
    }
}

fn supports_histories(server: &Server) -> bool {
    let response = create_newer(server);
    response.status == 201 && !response.json()["data"]["history"].is_null()
}

/// Publishes to a history on each node, whatever its version, and reads all the messages back from each node.
#[track_caller]
fn history_crosses_versions(cluster: &Cluster) {
    let channel = cluster.node(0).create(r#"{"pattern":"pub-sub","history":true}"#);
    let published = ["0", "1", "2"];
    for (server, text) in cluster.running().zip(published) {
        server.publish(&channel, text);
    }
    for server in cluster.running() {
        let page = server.get(&channel.below("messages", "&since=-3")).json();
        let read: Vec<_> = page["data"].as_array().unwrap().iter().map(|message| &message["data"]).collect();
        assert_eq!(read, published, "{page}");
    }
}

/// An upgrade can be rolled back as long as the cluster uses no feature that the released version lacks.
#[track_caller]
fn released_node_joins(cluster: &mut Cluster, runtime: &Runtime, settings: &[&str]) {
    let (late, response) = add_released_node(cluster, runtime, settings);
    assert_eq!(response.status, 200, "{}", response.text());
    cluster.ready();
    assert_eq!(ids(cluster.node(late)), ids(cluster.node(0)));
}

/// Starts a released node, and returns its index and the response to its request to join.
fn add_released_node(cluster: &mut Cluster, runtime: &Runtime, settings: &[&str]) -> (usize, Response) {
    let late =
        cluster.add_place(&Runtime { kind: Kind::Released, ..*runtime }, &[&DEFAULT_TIMES[..], settings].concat());
    cluster.start(late);
    (late, cluster.node(late).post(&format!("/cluster/join/{}", cluster.address(0)), ""))
}

/// Once the log has held an entry in a newer format, a node that cannot read it must not be able to join.
#[track_caller]
fn older_node_is_refused(cluster: &mut Cluster, runtime: &Runtime, settings: &[&str]) {
    let why = add_released_node(cluster, runtime, settings).1.problem(502);
    assert!(why.contains("version"), "{why}");
}

/// Restarts each node in turn, after `renew` has changed its configuration. Meanwhile, clients on the other two nodes
/// exchange messages and create channels.
#[track_caller]
fn each_is_replaced(cluster: &mut Cluster, mut renew: impl FnMut(&mut Cluster, usize)) {
    let channels: Vec<Channel> = (0..CHANNELS).map(|number| cluster.node(number % 3).channel("pub-sub")).collect();
    let (mut acknowledged, mut notified, mut messages) = (BTreeSet::new(), 0, 0);
    for index in 0..3 {
        let stays: Vec<usize> = (0..3).filter(|other| *other != index).collect();
        let mut loaded = Vec::new();
        for number in 0..CHANNELS {
            let pattern = PATTERNS[number % PATTERNS.len()];
            let channel = cluster.node(number % 3).channel(pattern);
            let mut load = Load::default();
            for other in &stays {
                load.receiver(cluster.node(*other).join(&channel));
            }
            for other in &stays {
                load.sender(&other.to_string(), cluster.node(*other).join_as(&channel, "&echo=false&pull=false"));
            }
            loaded.push((pattern, channel, load));
        }
        let creator = Creator::start(cluster.node(stays[0]));
        thread::sleep(LOAD_TIME);
        renew(cluster, index);
        let mut stopped = cluster.take(index);
        stopped.signal("TERM");
        assert_eq!(stopped.wait().code(), Some(0), "{:#?}", stopped.log());
        cluster.start(index);
        cluster.ready();
        thread::sleep(LOAD_TIME);
        let created = creator.end();
        assert!(created.refused.keys().all(|status| matches!(status, 503 | 504)), "{:?}", created.refused);
        acknowledged.extend(created.ids);
        for (pattern, channel, load) in &mut loaded {
            let came = settle(cluster.node(index), pattern, channel, load);
            notified += came.notified;
            messages += came.messages;
        }
    }
    println!(
        "{messages} messages and {} channels acknowledged while nodes were replaced; {notified} of {} clients asked to reconnect",
        acknowledged.len(),
        3 * CHANNELS * 4
    );
    for server in cluster.running() {
        let known = ids(server);
        assert!(acknowledged.is_subset(&known), "lost: {:?}", acknowledged.difference(&known));
        assert!(channels.iter().all(|channel| server.channel_data(channel).is_some()));
    }
}

/// The outcome for one channel's clients.
struct ChannelOutcome {
    messages: u64,
    /// The number of clients closed with 1012. That is legitimate on a busy machine, where a starved node can be
    /// evicted.
    notified: u32,
}

/// Deletes a channel, and checks that no message between clients that stayed connected was lost, duplicated or
/// reordered.
#[track_caller]
fn settle(server: &Server, pattern: &str, channel: &Channel, load: &mut Load) -> ChannelOutcome {
    let to_all = pattern == "pub-sub";
    let sent = load.stop();
    if to_all {
        load.await_all_received(&sent)
    } else {
        load.await_all_taken(&sent)
    }
    until("the channel is deleted", || {
        let response = attempt(server.port, "DELETE", &channel.resource(), "")?;
        matches!(response.status, 200 | 404).then_some(())
    });
    let received = load.ended();
    let closed = sent.values().filter_map(|sent| sent.closed.as_ref());
    let notified_senders = closed.inspect(|end| assert!(matches!(end, Received::Closed(1012, _)), "{end:?}")).count();
    let notified_receivers = received.iter().filter(|received| received.code != Some(4404)).count();
    let mut taken = BTreeSet::new();
    for received in &received {
        assert!(matches!(received.code, Some(1012 | 4404)), "{:?}", received.code);
        received.assert_in_order();
        assert!(to_all || received.all().all(|message| taken.insert(message)), "a message was delivered twice");
    }
    for (name, sent) in sent.iter().filter(|(_, sent)| sent.closed.is_none()) {
        if to_all {
            for received in received.iter().filter(|received| received.code == Some(4404)) {
                received.assert_complete(name, sent.count);
            }
        } else if notified_receivers == 0 {
            let missing: Vec<u64> =
                (0..sent.count).filter(|number| !taken.contains(&(name.clone(), *number))).collect();
            assert!(missing.is_empty(), "of {} from {name} miss {missing:?}", sent.count);
        }
    }
    ChannelOutcome {
        messages: sent.values().map(|sent| sent.count).sum(),
        notified: (notified_senders + notified_receivers) as u32,
    }
}
