//! The replicated catalogue: changes are visible on every node once confirmed, and survive failovers and restarts.

use serde_json::json;
use wrs_tests::real::{Channel, Cluster, Http, Runtime, Server, data_directory, scenario, until, view};

pub(crate) fn dir(runtime: &Runtime, name: &str, index: usize) -> std::path::PathBuf {
    data_directory(&format!("wrs-{name}-{:?}-{}-{index}", runtime.kind, std::process::id()))
}

/// Data directories that are removed on drop.
pub(crate) struct Dirs(pub Vec<std::path::PathBuf>);

impl Dirs {
    /// Starts three nodes with a data directory each.
    pub(crate) fn cluster(runtime: &Runtime, name: &str, settings: &[&str]) -> (Dirs, Cluster) {
        let (dirs, mut cluster) = Dirs::places(runtime, name, settings);
        start(&mut cluster);
        (dirs, cluster)
    }

    /// Configures three nodes with a data directory each, without starting them.
    pub(crate) fn places(runtime: &Runtime, name: &str, settings: &[&str]) -> (Dirs, Cluster) {
        let mut cluster = Cluster::places(runtime, 3, settings);
        let dirs = Dirs((0..3).map(|index| dir(runtime, name, index)).collect());
        for (index, dir) in dirs.0.iter().enumerate() {
            cluster.set(index, &format!("WRS_DATA_DIR={}", dir.display()));
        }
        (dirs, cluster)
    }
}

pub(crate) fn start(cluster: &mut Cluster) {
    cluster.seed(3);
    for index in 0..3 {
        cluster.start(index);
    }
    cluster.ready();
}

impl Drop for Dirs {
    fn drop(&mut self) {
        for dir in &self.0 {
            drop(std::fs::remove_dir_all(dir));
        }
    }
}

#[test]
fn an_acknowledged_change_is_visible_on_every_node() {
    scenario(|runtime| {
        let cluster = Cluster::of(runtime, 3, &[]);
        let mut nodes: Vec<Http> = cluster.running().map(Server::http).collect();
        for round in 0..100 {
            let created = nodes[round % 3].call("POST", "/channels", r#"{"pattern":"echo"}"#);
            assert_eq!(created.status, 201, "{}", created.text());
            let path = format!("/channels/{}", created.json()["data"]["id"].as_str().unwrap());
            for node in &mut nodes {
                assert_eq!(node.call("GET", &path, "").status, 200, "round {round}");
            }
            // Keep every second channel for the reset below.
            if round % 2 == 0 {
                assert_eq!(nodes[(round + 1) % 3].call("DELETE", &path, "").status, 200);
                for node in &mut nodes {
                    assert_eq!(node.call("GET", &path, "").status, 404, "round {round}");
                }
            }
        }
        for node in &mut nodes {
            assert_eq!(node.call("GET", "/channels", "").json()["data"].as_array().unwrap().len(), 50);
        }
        assert_eq!(nodes[1].call("DELETE", "/reset", "").status, 200);
        for node in &mut nodes {
            assert_eq!(node.call("GET", "/channels", "").json()["data"], json!([]));
        }
    });
}

#[test]
fn channels_survive_their_leader() {
    scenario(|runtime| {
        let mut cluster = Cluster::of(runtime, 3, &[]);
        let channels: Vec<Channel> = (0..30).map(|number| cluster.node(number % 3).channel("pub-sub")).collect();
        cluster.kill(cluster.leader());
        cluster.ready();
        for channel in &channels {
            assert!(cluster.running().all(|server| server.channel_data(channel).is_some()), "{channel:?}");
        }
        let later = cluster.node(cluster.follower()).channel("echo");
        assert!(cluster.running().all(|server| server.channel_data(&later).is_some()));
    });
}

#[test]
fn channels_are_recovered_from_disk() {
    scenario(|runtime| {
        let (_dirs, mut cluster) = Dirs::cluster(runtime, "all", &[]);
        let ids: Vec<_> = cluster.running().map(|server| view(server)["id"].clone()).collect();
        let channels: Vec<Channel> = (0..30).map(|number| cluster.node(number % 3).channel("pub-sub")).collect();
        let gone = cluster.node(0).channel("echo");
        assert_eq!(cluster.node(1).delete(&gone.resource()).status, 200);
        // One node stops gracefully, which marks it as not live. The others are killed.
        let mut stopped = cluster.take(1);
        stopped.signal("TERM");
        assert_eq!(stopped.wait().code(), Some(0), "{:#?}", stopped.log());
        cluster.kill(0);
        cluster.kill(2);
        for index in 0..3 {
            cluster.start(index);
        }
        cluster.ready();
        for (server, id) in cluster.running().zip(&ids) {
            assert_eq!(view(server)["id"], *id, "a node's identity is stored on its disk");
            assert!(channels.iter().all(|channel| server.channel_data(channel).is_some()));
            assert!(server.channel_data(&gone).is_none());
        }
        let mut clients = cluster.spread(&channels[0], 3, "");
        clients[0].send("again");
        assert!(clients.iter_mut().all(|client| client.text() == "again"));
    });
}

/// Scoped tokens are replicated like channels, so they survive in the log, in snapshots and on disk.
#[test]
#[ignore = "long: scripts/test-long"]
fn tokens_are_valid_on_every_node_and_recovered_from_disk() {
    scenario(|runtime| {
        let (_dirs, mut cluster) = Dirs::cluster(runtime, "tokens", &["WRS_NODE_SNAPSHOT_LENGTH=20"]);
        let channel = cluster.node(0).channel("pub-sub");
        let tokens = format!("{}/tokens?token={}", channel.resource(), channel.token);
        let create = |server: &Server, permission: &str| {
            let created = server.post(&tokens, &format!(r#"{{"may":["{permission}"],"ttl":"1h"}}"#)).json();
            let text = |value: &serde_json::Value| value.as_str().unwrap().to_owned();
            (text(&created["data"]["id"]), Channel { token: text(&created["token"]), ..channel.clone() })
        };
        let (_, sends) = create(cluster.node(1), "send");
        let (listener, listens) = create(cluster.node(2), "receive");
        // Make enough changes to trigger a snapshot.
        let brief: Vec<String> = (0..40).map(|round| create(cluster.node(round % 3), "receive").0).collect();
        let revoke =
            |server: &Server, id: &str| server.delete(&tokens.replace("/tokens?", &format!("/tokens/{id}?"))).status;
        assert!(brief.iter().enumerate().all(|(round, id)| revoke(cluster.node(round % 3), id) == 200));
        for index in 0..3 {
            cluster.kill(index);
        }
        for index in 0..3 {
            cluster.start(index);
        }
        cluster.ready();
        let listed = |server: &Server| server.get(&tokens).json()["data"].as_array().unwrap().len();
        assert_eq!(cluster.running().map(listed).collect::<Vec<_>>(), [2, 2, 2]);
        let mut sender = cluster.node(1).join(&sends);
        let mut listeners: Vec<_> = cluster.running().map(|server| server.join(&listens)).collect();
        sender.send("hello");
        assert!(listeners.iter_mut().all(|listener| listener.text() == "hello"));
        assert_eq!(revoke(cluster.node(0), &listener), 200);
        assert!(listeners.iter_mut().all(|listener| listener.closed() == 4401));
        assert_eq!(cluster.node(2).ask(&listens.path(""), &[]).status, 401);
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_node_with_a_disk_keeps_its_identity_after_a_restart() {
    scenario(|runtime| {
        let (_dirs, mut cluster) = Dirs::cluster(runtime, "one", &[]);
        let index = cluster.follower();
        let id = view(cluster.node(index))["id"].clone();
        let mut stopped = cluster.take(index);
        stopped.signal("TERM");
        assert_eq!(stopped.wait().code(), Some(0), "{:#?}", stopped.log());
        let other = cluster.up()[0];
        until("the node is marked as away", || {
            let nodes = view(cluster.node(other))["nodes"].as_array().unwrap().clone();
            nodes.iter().any(|node| node["id"] == id && node["live"] == false).then_some(())
        });
        let channel = cluster.node(other).channel("echo");
        cluster.start(index);
        cluster.ready();
        let now = view(cluster.node(index));
        assert_eq!(now["id"], id);
        assert_eq!(now["nodes"].as_array().unwrap().len(), 3, "{now}");
        assert!(cluster.node(index).channel_data(&channel).is_some(), "the node has caught up");
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn an_operator_recovers_the_survivor_of_a_lost_majority() {
    scenario(|runtime| {
        let (dirs, mut cluster) = Dirs::cluster(runtime, "recover", &[]);
        let channel = cluster.node(0).channel("pub-sub");
        for lost in [0, 1] {
            cluster.kill(lost);
            std::fs::remove_dir_all(&dirs.0[lost]).unwrap();
            std::fs::create_dir_all(&dirs.0[lost]).unwrap();
        }
        let create = r#"{"pattern":"echo"}"#;
        until("the last node cannot commit changes", || {
            (cluster.node(2).post("/channels", create).status == 503).then_some(())
        });
        let left = cluster.node(2);
        let refused = until("the node notices that it is alone", || {
            let refused = left.post("/channels", create).problem(503);
            refused.contains("wrs cluster recover").then_some(refused)
        });
        assert!(refused.contains("Nothing was changed") && refused.contains("1 of 3 voters"), "{refused}");
        let shown = view(left);
        assert!(
            shown["reason"].as_str().unwrap().contains("POST /cluster/recover") && shown["leader"].is_null(),
            "{shown}"
        );
        assert!(shown["nodes"].as_array().unwrap().iter().all(|node| node["live"] == false), "{shown}");
        let figures = ["wrs_ready", "wrs_has_leader", "wrs_is_leader", "wrs_live_members", "wrs_members"];
        assert_eq!(figures.map(|name| left.metric(name)), [0, 0, 0, 0, 3]);
        left.logged("warn leader-changed leader=none");
        let response = left.post("/cluster/recover", "");
        assert_eq!(response.status, 200, "{}", response.text());
        cluster.ready();
        assert!(cluster.node(2).channel_data(&channel).is_some(), "the data on its disk has survived");
        cluster.start(0);
        cluster.start(1);
        cluster.ready();
        let mut clients = cluster.spread(&channel, 3, "");
        clients[0].send("again");
        assert!(clients.iter_mut().all(|client| client.text() == "again"));
    });
}
