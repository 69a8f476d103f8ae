//! Cluster formation: bootstrapping from seeds, joining, merging, and refused joins.

use std::collections::BTreeSet;
#[cfg(target_os = "linux")]
use std::net::{IpAddr, TcpListener};
use std::time::{Duration, Instant};

#[cfg(target_os = "linux")]
use wrs_tests::real::Hosts;
use wrs_tests::real::{Balancer, Channel, Cluster, Kind, Runtime, Server, scenario, until, view};

use crate::load::DEFAULT_TIMES;

/// Long enough for a node to query its seeds several times, and to bootstrap a cluster if it were going to.
const SEVERAL_SEED_QUERIES: Duration = Duration::from_millis(2_500);

/// The bound for an immediate refusal. A node that retried would take longer.
const AT_ONCE: Duration = Duration::from_secs(8);
/// The time in which clusters behind one domain must merge. It allows about twenty probes per node.
const MERGED: Duration = Duration::from_secs(180);

#[track_caller]
fn join(cluster: &Cluster, index: usize, to: usize) {
    let response = cluster.node(index).post(&format!("/cluster/join/{}", cluster.address(to)), "");
    assert_eq!(response.status, 200, "{}", response.text());
}

#[track_caller]
fn serves(server: &Server) -> Channel {
    let channel = server.channel("echo");
    let mut client = server.join(&channel);
    client.send("here");
    assert_eq!(client.text(), "here");
    channel
}

#[test]
fn seeds_bootstrap_one_cluster() {
    scenario(|runtime| {
        let cluster = Cluster::of(runtime, 3, &[]);
        let views: Vec<_> = cluster.running().map(view).collect();
        let mut roles: Vec<_> = views.iter().map(|view| view["role"].as_str().unwrap()).collect();
        roles.sort_unstable();
        assert_eq!(roles, ["follower", "follower", "leader"]);
        for view in &views {
            assert_eq!(view["term"], views[0]["term"]);
            let nodes = view["nodes"].as_array().unwrap();
            let addresses: Vec<_> = nodes.iter().map(|node| node["address"].as_str().unwrap().to_owned()).collect();
            for index in 0..3 {
                assert!(addresses.contains(&cluster.address(index)), "{addresses:?}");
            }
        }
        for server in cluster.running() {
            drop(serves(server));
        }
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_majority_of_the_seeds_bootstraps_and_the_last_one_joins() {
    scenario(|runtime| {
        let mut cluster = Cluster::places(runtime, 3, &[]);
        cluster.seed(3);
        for index in 0..2 {
            cluster.start(index);
        }
        cluster.ready();
        let founded = view(cluster.node(0))["cluster"].clone();
        let channel = cluster.node(0).channel("pub-sub");
        cluster.start(2);
        cluster.ready();
        assert_eq!(view(cluster.node(2))["cluster"], founded);
        assert!(cluster.node(2).channel_data(&channel).is_some(), "a node that is ready has caught up");
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_minority_of_the_seeds_does_not_bootstrap() {
    scenario(|runtime| {
        let mut cluster = Cluster::places(runtime, 3, &[]);
        cluster.seed(3);
        cluster.start(0);
        std::thread::sleep(SEVERAL_SEED_QUERIES);
        let lone = cluster.node(0);
        lone.get("/readyz").problem(503);
        let refused = lone.post("/channels", r#"{"pattern":"echo"}"#);
        refused.problem(503);
        assert!(refused.header("Retry-After").is_some());
        assert_eq!(lone.get("/healthz").status, 200);
        cluster.start(1);
        cluster.ready();
        serves(cluster.node(0));
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_node_reports_which_seeds_it_waits_for() {
    scenario(|runtime| {
        let mut cluster = Cluster::places(runtime, 3, &[]);
        cluster.seed(3);
        cluster.start(0);
        let lone = cluster.node(0);
        let silent = [cluster.address(1), cluster.address(2)];
        let names_all =
            |text: &str| text.contains("1 of 3 seeds") && silent.iter().all(|address| text.contains(address));
        let event = lone.logged("not-ready");
        assert!(event.contains(" warn ") && names_all(&event), "{event}");
        let why = view(lone)["reason"].as_str().unwrap().to_owned();
        assert!(names_all(&why), "{why}");
        assert!(names_all(&lone.get("/readyz").problem(503)));
        assert!(names_all(&lone.post("/channels", r#"{"pattern":"echo"}"#).problem(503)));
        cluster.start(1);
        cluster.ready();
        let entered = cluster.node(0).logged("cluster-entered");
        assert!(entered.contains(view(cluster.node(0))["id"].as_str().unwrap()), "{entered}");
        assert!(view(cluster.node(0))["reason"].is_null());
        assert_eq!(cluster.node(0).metric("wrs_ready"), 1);
    });
}

/// The first of three nodes also has an IPv6 address, so the name has four addresses. The two running nodes have three
/// of them.
#[cfg(target_os = "linux")]
#[test]
#[ignore = "needs mount namespaces and IPv6: scripts/test-long"]
fn nodes_with_ipv4_and_ipv6_addresses_behind_one_name_count_once_needs_namespaces() {
    scenario(|runtime| {
        let addresses: [IpAddr; 4] = ["127.0.1.1", "127.0.1.2", "127.0.1.3", "::1"].map(|ip| ip.parse().unwrap());
        let hosts =
            Hosts::new(&addresses.map(|ip| format!("{ip} wrs-nodes"))).expect("this test needs mount namespaces");
        TcpListener::bind(("::1", 0)).expect("this test needs IPv6");
        // Listen on the same port at every address, with a proxy that forwards to a node.
        let doors: Vec<Balancer> = until("a port is free everywhere", || {
            let first = Balancer::at((addresses[0], 0).into()).ok()?;
            let rest: Option<Vec<_>> =
                addresses[1..].iter().map(|ip| Balancer::at((*ip, first.port()).into()).ok()).collect();
            Some(std::iter::once(first).chain(rest?).collect())
        });
        let seeds = format!("WRS_SEEDS=wrs-nodes:{}", doors[0].port());
        let start = || runtime.start(&[&hosts.setting(), &seeds, "WRS_CLUSTER_SIZE=3"]);
        let nodes = [start(), start()];
        for (door, node) in [(0, 0), (1, 1), (3, 0)] {
            doors[door].put(vec![nodes[node].node_port]);
        }
        until("two of three nodes are a majority", || {
            nodes.iter().all(|node| node.get("/readyz").status == 200).then_some(())
        });
        assert_eq!(view(&nodes[0])["cluster"], view(&nodes[1])["cluster"]);
        assert_eq!(view(&nodes[0])["nodes"].as_array().unwrap().len(), 2);
    });
}

#[test]
fn nodes_join_by_rest() {
    scenario(|runtime| {
        let mut cluster = Cluster::places(runtime, 3, &[]);
        for index in 0..3 {
            cluster.start(index);
        }
        for server in cluster.running() {
            assert_eq!(view(server)["nodes"].as_array().unwrap().len(), 1);
            assert_eq!(server.get("/readyz").status, 200, "a lone node is a cluster of its own");
        }
        let channel = cluster.node(0).channel("echo");
        for index in 1..3 {
            join(&cluster, index, index - 1);
        }
        cluster.ready();
        assert!(cluster.running().all(|server| server.channel_data(&channel).is_some()));
        // A join succeeds if the node is already a member.
        join(&cluster, 2, 0);
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_node_that_has_joined_serves_at_once() {
    scenario(|runtime| {
        let mut cluster = Cluster::places(runtime, 3, &[]);
        for index in 0..3 {
            cluster.start(index);
        }
        let channel = cluster.node(0).channel("echo");
        for index in 1..3 {
            join(&cluster, index, index - 1);
            assert!(cluster.node(index).channel_data(&channel).is_some(), "a node that has joined has caught up");
        }
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_node_with_channels_joins_only_by_force() {
    scenario(|runtime| {
        let mut cluster = Cluster::places(runtime, 2, &[]);
        for index in 0..2 {
            cluster.start(index);
        }
        let (kept, lost) = (cluster.node(0).channel("echo"), cluster.node(1).channel("echo"));
        let mut staying = cluster.node(0).join(&kept);
        let mut closed = cluster.node(1).join(&lost);
        let path = format!("/cluster/join/{}", cluster.address(0));
        cluster.node(1).post(&path, "").problem(409);
        closed.send("unharmed");
        assert_eq!(closed.text(), "unharmed");
        let forced = cluster.node(1).post(&format!("{path}?force=true"), "");
        assert_eq!(forced.status, 200, "{}", forced.text());
        assert_eq!(closed.closed(), 1012);
        cluster.ready();
        for server in cluster.running() {
            assert!(server.channel_data(&kept).is_some());
            assert!(server.channel_data(&lost).is_none());
        }
        staying.send("unharmed");
        assert_eq!(staying.text(), "unharmed");
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_join_with_mismatched_settings_is_refused_without_effect() {
    scenario(|runtime| {
        let mut cluster = Cluster::places(runtime, 3, &[]);
        for (index, setting) in
            ["WRS_CLUSTER_SECRET=one", "WRS_CLUSTER_SECRET=two", "WRS_ID_LENGTH=5"].iter().enumerate()
        {
            cluster.set(index, setting);
        }
        cluster.set(2, "WRS_CLUSTER_SECRET=one");
        for index in 0..3 {
            cluster.start(index);
        }
        let channel = serves(cluster.node(0));
        let path = format!("/cluster/join/{}", cluster.address(0));
        let start = Instant::now();
        let secret = cluster.node(1).post(&path, "").problem(502);
        assert!(secret.contains("WRS_CLUSTER_SECRET"), "{secret}");
        let length = cluster.node(2).post(&path, "").problem(502);
        assert!(length.contains("WRS_ID_LENGTH"), "{length}");
        assert!(
            start.elapsed() < AT_ONCE,
            "a permanent error is reported immediately, not after {:?}",
            start.elapsed()
        );
        // Both ends log the reason.
        for (index, why) in
            [(0, "WRS_CLUSTER_SECRET"), (0, "WRS_ID_LENGTH"), (1, "WRS_CLUSTER_SECRET"), (2, "WRS_ID_LENGTH")]
        {
            let is_reason = |line: &String| line.contains("link-refused") && line.contains(why);
            until(&format!("node {index} logs {why}"), || cluster.node(index).log().into_iter().find(is_reason));
        }
        for server in cluster.running() {
            assert_eq!(view(server)["nodes"].as_array().unwrap().len(), 1);
            assert_eq!(server.get("/readyz").status, 200);
            serves(server);
        }
        assert!(cluster.node(0).channel_data(&channel).is_some());
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn joining_an_unreachable_node_reports_an_error() {
    scenario(|runtime| {
        let mut cluster = Cluster::places(runtime, 2, &[]);
        cluster.start(0);
        let response = cluster.node(0).post(&format!("/cluster/join/{}", cluster.address(1)), "");
        assert!(matches!(response.status, 502 | 504), "{}", response.text());
        response.problem(response.status);
        serves(cluster.node(0));
    });
}

/// A node without seeds looks for a cluster at the service's public address.
#[test]
#[ignore = "long: scripts/test-long"]
fn a_node_discovers_the_cluster_behind_its_domain() {
    scenario(|runtime| {
        let mut cluster = Cluster::places(runtime, 2, &[]);
        cluster.start(0);
        let channel = cluster.node(0).channel("echo");
        let port = cluster.node(0).port;
        cluster.set(1, &format!("WRS_PUBLIC_API_PORT={port}"));
        cluster.start(1);
        cluster.ready();
        assert!(cluster.node(1).channel_data(&channel).is_some());
    });
}

/// Configures nodes behind one load balancer, without starting them.
fn behind_one_domain(runtime: &Runtime, count: usize) -> (Cluster, Balancer) {
    let (mut cluster, balancer) = (Cluster::places(runtime, count, &[]), Balancer::start());
    for index in 0..count {
        cluster.set(index, &format!("WRS_PUBLIC_API_PORT={}", balancer.port()));
    }
    (cluster, balancer)
}

fn put_all(cluster: &Cluster, balancer: &Balancer) {
    balancer.put(cluster.running().map(|server| server.port).collect());
}

fn cluster_of(cluster: &Cluster, index: usize) -> String {
    view(cluster.node(index))["cluster"].as_str().unwrap().to_owned()
}

/// The nodes may meet in any order, so several partial clusters can form before they merge.
#[test]
#[ignore = "long: scripts/test-long"]
fn nodes_that_start_together_behind_one_domain_become_one() {
    scenario(|runtime| {
        let (mut cluster, balancer) = behind_one_domain(runtime, 5);
        for index in 0..5 {
            cluster.start(index);
        }
        put_all(&cluster, &balancer);
        let start = Instant::now();
        cluster.ready_within(MERGED);
        println!("five nodes that started together were one cluster after {:?}", start.elapsed());
        let channel = serves(cluster.node(0));
        assert!(cluster.running().all(|server| server.channel_data(&channel).is_some()));
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn an_empty_cluster_merges_into_another_behind_the_same_domain() {
    scenario(|runtime| {
        let (mut cluster, balancer) = behind_one_domain(runtime, 5);
        for index in 0..5 {
            cluster.start(index);
        }
        for (index, to) in [(1, 0), (3, 2), (4, 2)] {
            join(&cluster, index, to);
        }
        assert_ne!(cluster_of(&cluster, 1), cluster_of(&cluster, 4));
        let stays = cluster_of(&cluster, 0);
        let channel = cluster.node(0).channel("echo");
        let mut client = cluster.node(1).join(&channel);
        put_all(&cluster, &balancer);
        let start = Instant::now();
        cluster.ready_within(MERGED);
        println!("three nodes without channels went to two with one within {:?}", start.elapsed());
        assert_eq!(cluster_of(&cluster, 4), stays, "the smaller one has a channel");
        assert!(cluster.running().all(|server| view(server)["nodes"].as_array().unwrap().len() == 5));
        assert!(cluster.running().all(|server| server.channel_data(&channel).is_some()));
        client.send("unharmed");
        assert_eq!(client.text(), "unharmed");
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn two_clusters_behind_one_domain_that_both_hold_channels_stay_apart() {
    scenario(|runtime| {
        let (mut cluster, balancer) = behind_one_domain(runtime, 4);
        for index in 0..4 {
            cluster.start(index);
        }
        for (index, to) in [(1, 0), (3, 2)] {
            join(&cluster, index, to);
        }
        let channels = [cluster.node(0).channel("echo"), cluster.node(2).channel("echo")];
        put_all(&cluster, &balancer);
        let start = Instant::now();
        while !cluster.running().any(|server| view(server)["apart"].is_string()) {
            assert!(start.elapsed() < MERGED, "no node has logged it: {}", cluster.logs());
            std::thread::sleep(Duration::from_millis(50));
        }
        assert_ne!(cluster_of(&cluster, 0), cluster_of(&cluster, 2));
        for (index, channel) in [(1, &channels[0]), (3, &channels[1])] {
            assert!(cluster.node(index).channel_data(channel).is_some());
        }
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn removing_the_only_node_is_refused_immediately() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let start = Instant::now();
        let id = view(&server)["id"].as_str().unwrap().to_owned();
        let why = server.delete(&format!("/cluster/{id}")).problem(409);
        assert!(why.contains("only node") && start.elapsed() < AT_ONCE, "{why} after {:?}", start.elapsed());
        serves(&server);
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_member_is_removed() {
    scenario(|runtime| {
        let mut cluster = Cluster::of(runtime, 3, &[]);
        let gone = cluster.follower();
        let id = view(cluster.node(gone))["id"].as_str().unwrap().to_owned();
        cluster.kill(gone);
        let server = cluster.running().next().unwrap();
        assert_eq!(server.delete(&format!("/cluster/{id}")).status, 200);
        until("the node is no longer a member", || {
            let members = view(server)["nodes"].as_array().unwrap().clone();
            members.iter().all(|node| node["id"] != id.as_str()).then_some(())
        });
        server.delete(&format!("/cluster/{id}")).problem(404);
        cluster.ready();
    });
}

#[test]
#[ignore = "needs io_uring: scripts/test-long"]
fn both_runtimes_form_one_cluster_needs_io_uring() {
    scenario(|runtime| {
        let mut cluster = Cluster::places(runtime, 2, &[]);
        let other = if runtime.kind == Kind::Smol { Kind::Glommio } else { Kind::Smol };
        cluster.run_as(1, Runtime { kind: other, shards: 2 });
        cluster.seed(2);
        for index in 0..2 {
            cluster.start(index);
        }
        cluster.ready();
        let channel = cluster.node(0).channel("pub-sub");
        let mut clients = cluster.spread(&channel, 4, "");
        for sender in 0..4 {
            clients[sender].send(&sender.to_string());
            for client in &mut clients {
                assert_eq!(client.text(), sender.to_string());
            }
        }
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn seven_of_nine_nodes_vote_and_all_serve() {
    scenario(|runtime| {
        const NODES: usize = 9;
        let cluster = Cluster::of(runtime, NODES, &DEFAULT_TIMES);
        let role = |index: &usize| view(cluster.node(*index))["role"].clone();
        let learners: Vec<usize> = (0..NODES).filter(|index| role(index) == "learner").collect();
        assert_eq!(learners.len(), NODES - 7, "{}", cluster.logs());
        let channel = cluster.node(learners[0]).channel("pub-sub");
        let mut clients = cluster.spread(&channel, NODES, "");
        for (index, client) in clients.iter_mut().enumerate() {
            client.send(&index.to_string());
        }
        for client in &mut clients {
            let got: BTreeSet<String> = (0..NODES).map(|_| client.text()).collect();
            assert_eq!(got, (0..NODES).map(|index| index.to_string()).collect());
        }
        assert_eq!(cluster.node(learners[1]).delete(&channel.resource()).status, 200);
    });
}
