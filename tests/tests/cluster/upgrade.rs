//! Rolling upgrades under load. Nothing that was acknowledged may be lost, and every message between clients that stay
//! connected must arrive.
//!
//! The old nodes run the last release. `scripts/build-released` builds it, and `WRS_BIN_RELEASED` is the path of its
//! binary.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use wrs_tests::real::{Channel, Cluster, Kind, Received, Runtime, Scratch, Server, attempt, scenario, until};

use crate::load::{Creator, DEFAULT_TIMES, Load, ids};
use crate::upgrade_durable::DurableTraffic;
use crate::upgrade_records::RecordTraffic;

/// How long the load runs before and after a node is replaced.
const LOAD_TIME: Duration = Duration::from_millis(700);
/// The channels under load alternate between these patterns.
const PATTERNS: [&str; 2] = ["pub-sub", "push-pull"];
const CHANNELS: usize = 6;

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

/// Upgrades a cluster of released nodes, and rolls it back. `own` is empty, or has the data directory setting of each node.
fn released_nodes_are_replaced(runtime: &Runtime, own: &[String]) {
    let released = Runtime { kind: Kind::Released, ..*runtime };
    let mut cluster = Cluster::places(&released, 3, &DEFAULT_TIMES);
    for (index, setting) in own.iter().enumerate() {
        cluster.set(index, setting);
    }
    cluster.seed(3);
    for index in 0..3 {
        cluster.start(index);
    }
    cluster.ready();
    let mut traffic = (!own.is_empty()).then(|| (DurableTraffic::new(&cluster), RecordTraffic::new(cluster.node(0))));
    let mut replace_all = |cluster: &mut Cluster, replacement: Runtime, controls_groups: bool| {
        each_is_replaced(cluster, |cluster, index| {
            history_crosses_versions(cluster);
            if let Some((durable, records)) = &mut traffic {
                durable.before_replacing(cluster, index);
                if controls_groups {
                    cluster.running().for_each(|server| durable.check_group_controls(server));
                }
                records.run_stage(cluster);
            }
            cluster.run_as(index, replacement);
        });
        assert!(cluster.running().all(|server| server.runtime.kind == replacement.kind));
    };
    replace_all(&mut cluster, *runtime, false);
    // An upgrade can be rolled back as long as the cluster uses no feature that the released version lacks.
    replace_all(&mut cluster, released, false);
    if !own.is_empty() {
        // These requests switch the storage's format once the last node is upgraded.
        replace_all(&mut cluster, *runtime, true);
    }

    if let Some((durable, mut records)) = traffic {
        durable.finish(&cluster);
        records.run_stage(&cluster);
    }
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
