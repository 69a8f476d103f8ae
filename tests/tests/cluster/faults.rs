//! What clients observe under load when nodes crash, pause, leave or join, and when links fail.

use std::collections::BTreeSet;
use std::io::Write;
use std::thread;
use std::time::{Duration, Instant};

use wrs_tests::real::{
    Channel, Cluster, ELECTION_MAX, ELECTION_MIN, Received, Runtime, Server, attempt, scenario, until, view,
};

use crate::load::{Creator, Load, ids};

/// How long the load runs before and after a fault.
const LOAD_TIME: Duration = Duration::from_millis(700);
/// The interval between messages for each of the 12 or more senders. Debug builds on two cores must keep up with
/// several tests at once.
const PACE: Duration = Duration::from_millis(8);

/// How long an isolated member waits before it assumes that it has been evicted.
fn eviction_delay() -> Duration {
    2 * (ELECTION_MAX + Duration::from_millis(500))
}

/// Kills one node while the clients of the other two exchange messages. Their traffic must not stall, channel creation
/// must resume, and no acknowledged channel may be lost.
fn killed_under_load(runtime: &Runtime, leads: bool) {
    let mut cluster = Cluster::of(runtime, 3, &[]);
    let victim = if leads { cluster.leader() } else { cluster.follower() };
    let stays: Vec<usize> = (0..3).filter(|index| *index != victim).collect();
    // Use enough channels that each node is likely to own some.
    let channels: Vec<Channel> = (0..6).map(|number| cluster.node(number % 3).channel("pub-sub")).collect();
    let mut loads: Vec<Load> = channels.iter().map(|_| Load::with_pace(PACE)).collect();
    for (load, channel) in loads.iter_mut().zip(&channels) {
        for index in &stays {
            load.receiver(cluster.node(*index).join(channel));
        }
        for index in &stays {
            load.sender(&index.to_string(), cluster.node(*index).join_as(channel, "&echo=false"));
        }
    }
    let creator = Creator::start(cluster.node(stays[0]));
    thread::sleep(LOAD_TIME);
    let killed = Instant::now();
    cluster.kill(victim);
    let resumed = until("creation resumes", || {
        let response = attempt(cluster.node(stays[1]).port, "POST", "/channels", r#"{"pattern":"echo"}"#)?;
        (response.status == 201).then(|| killed.elapsed())
    });
    cluster.ready();
    thread::sleep(LOAD_TIME);
    let created = creator.end();
    let mut gap = Duration::ZERO;
    let mut count = 0;
    for (load, channel) in loads.iter_mut().zip(&channels) {
        let sent = load.stop();
        load.await_all_received(&sent);
        assert!(cluster.running().all(|server| server.channel_data(channel).is_some()));
        for received in load.end(cluster.node(stays[0]), channel) {
            assert_eq!(received.code, Some(4404), "a survivor's client was closed");
            received.assert_in_order();
            for (name, sent) in &sent {
                assert_eq!(sent.closed, None, "a survivor's client was closed");
                received.assert_complete(name, sent.count);
                count += sent.count;
            }
            gap = gap.max(received.gap);
        }
    }
    for server in cluster.running() {
        let known = ids(server);
        assert!(created.ids.is_subset(&known), "lost: {:?}", created.ids.difference(&known));
    }
    println!(
        "killed the {}: creation resumed after {resumed:?}, largest pub-sub gap {gap:?} in {count} deliveries, largest \
         gap of acknowledged creations {:?}, {} created, refused {:?}",
        if leads { "leader" } else { "follower" },
        created.gap,
        created.ids.len(),
        created.refused
    );
    assert!(gap < ELECTION_MIN, "pub-sub between survivors stopped for {gap:?}");
    assert!(resumed < 2 * (ELECTION_MAX + Duration::from_millis(500)), "creation resumed after {resumed:?}");
}

#[test]
#[ignore = "long: scripts/test-long"]
fn the_leader_is_killed_under_load() {
    scenario(|runtime| killed_under_load(runtime, true));
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_follower_is_killed_under_load() {
    scenario(|runtime| killed_under_load(runtime, false));
}

/// In push-pull, the channel's owner assigns each message. If the owner dies with assignments pending, its successor
/// must deliver each message once, or the sender must be disconnected.
#[test]
#[ignore = "long: scripts/test-long"]
fn work_is_done_once_or_its_sender_is_notified_when_an_owner_dies() {
    scenario(|runtime| {
        let mut cluster = Cluster::of(runtime, 3, &[]);
        let victim = cluster.follower();
        let stays: Vec<usize> = (0..3).filter(|index| *index != victim).collect();
        let channels: Vec<Channel> = (0..6).map(|number| cluster.node(number % 3).channel("push-pull")).collect();
        let mut loads: Vec<Load> = channels.iter().map(|_| Load::with_pace(PACE)).collect();
        for (load, channel) in loads.iter_mut().zip(&channels) {
            for index in &stays {
                load.receiver(cluster.node(*index).join(channel));
            }
            for index in &stays {
                load.sender(&index.to_string(), cluster.node(*index).join_as(channel, "&pull=false"));
            }
        }
        thread::sleep(LOAD_TIME);
        cluster.kill(victim);
        cluster.ready();
        thread::sleep(LOAD_TIME);
        let (mut notified, mut count, mut gap) = (0, 0, Duration::ZERO);
        for (load, channel) in loads.iter_mut().zip(&channels) {
            let sent = load.stop();
            load.await_all_taken(&sent);
            let received = load.end(cluster.node(stays[0]), channel);
            let mut all = BTreeSet::new();
            for received in &received {
                assert_eq!(received.code, Some(4404), "a survivor's worker was closed");
                received.assert_in_order();
                gap = gap.max(received.gap);
                for message in received.all() {
                    assert!(all.insert(message.clone()), "{message:?} was delivered twice");
                }
            }
            for (name, sent) in sent {
                notified += u32::from(sent.closed.is_some());
                count += sent.count;
                if sent.closed.is_none() {
                    let missing: Vec<u64> = (0..sent.count).filter(|n| !all.contains(&(name.clone(), *n))).collect();
                    assert!(
                        missing.is_empty(),
                        "of {} messages from {name}, {missing:?} are missing, and the sender was not notified",
                        sent.count
                    );
                }
            }
        }
        println!("an owner died: {notified} of 12 senders closed, {count} messages, largest gap {gap:?}");
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_paused_node_closes_its_clients_and_rejoins() {
    scenario(|runtime| {
        let cluster = Cluster::of(runtime, 3, &[]);
        let paused = cluster.follower();
        let others: Vec<usize> = (0..3).filter(|index| *index != paused).collect();
        let channel = cluster.node(others[0]).channel("pub-sub");
        let mut there = cluster.node(paused).join(&channel);
        let mut here = cluster.node(others[0]).join(&channel);
        cluster.node(paused).signal("STOP");
        until("the node is evicted", || {
            let nodes = view(cluster.node(others[1]))["nodes"].as_array().unwrap().clone();
            (nodes.iter().filter(|node| node["live"] == true).count() == 2).then_some(())
        });
        here.send("without it");
        assert_eq!(here.text(), "without it");
        let during = cluster.node(others[1]).channel("echo");
        cluster.node(paused).signal("CONT");
        assert_eq!(there.closed(), 1012);
        cluster.ready();
        assert!(cluster.node(paused).channel_data(&during).is_some(), "the node has caught up");
        let mut again = cluster.node(paused).join(&channel);
        again.send("back");
        assert_eq!((again.text(), here.text()), ("back".to_owned(), "back".to_owned()));
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_minority_reports_that_it_is_unavailable_and_recovers() {
    scenario(|runtime| {
        let cluster = Cluster::of(runtime, 3, &[]);
        // Isolate the leader, so that it has to detect the loss of its majority by itself.
        let alone = cluster.leader();
        let others: Vec<usize> = (0..3).filter(|index| *index != alone).collect();
        let channel = cluster.node(0).channel("pub-sub");
        let mut there = cluster.node(alone).join(&channel);
        let mut here = cluster.node(others[0]).join(&channel);
        cluster.links.isolate(alone);
        let refused = until("the minority reports that it is unavailable", || {
            let response = attempt(cluster.node(alone).port, "POST", "/channels", r#"{"pattern":"echo"}"#)?;
            (response.status != 201).then_some(response)
        });
        // A change proposed before the node noticed the partition may have an unknown outcome (504).
        assert!(matches!(refused.status, 503 | 504), "{refused:?}");
        let refused = until("it knows", || {
            Some(cluster.node(alone).post("/channels", r#"{"pattern":"echo"}"#))
                .filter(|response| response.status == 503)
        });
        assert!(refused.header("Retry-After").is_some());
        let unsure = cluster.node(alone).get(&channel.resource());
        assert_eq!(unsure.status, 503, "{}", unsure.text());
        assert!(unsure.header("Retry-After").is_some());
        assert_eq!(cluster.node(alone).ask(&channel.path(""), &[]).status, 503);
        assert_eq!(cluster.node(alone).get("/readyz").status, 503);
        let during = until("the majority continues", || {
            let response = cluster.node(others[0]).post("/channels", r#"{"pattern":"echo"}"#);
            (response.status == 201).then(|| response.json()["data"]["id"].as_str().unwrap().to_owned())
        });
        here.send("in the majority");
        assert_eq!(here.text(), "in the majority");
        assert_eq!(there.closed(), 1012, "an evicted node closes its clients");
        cluster.links.heal();
        cluster.ready();
        assert!(ids(cluster.node(alone)).contains(&during));
        let mut again = cluster.node(alone).join(&channel);
        again.send("back");
        assert_eq!((again.text(), here.text()), ("back".to_owned(), "back".to_owned()));
    });
}

/// A link that stays open but carries nothing is treated as cut. One of its nodes is evicted, and rejoins once the link
/// heals.
#[test]
#[ignore = "long: scripts/test-long"]
fn a_silent_link_is_noticed() {
    scenario(|runtime| {
        let cluster = Cluster::of(runtime, 3, &[]);
        let leader = cluster.leader();
        let others: Vec<usize> = (0..3).filter(|index| *index != leader).collect();
        cluster.links.silence(others[0], others[1]);
        until("one of the two nodes is evicted", || {
            let nodes = view(cluster.node(leader))["nodes"].as_array().unwrap().clone();
            (nodes.iter().filter(|node| node["live"] == true).count() == 2).then_some(())
        });
        let channel = cluster.node(leader).channel("echo");
        cluster.links.heal();
        cluster.ready();
        assert!(cluster.running().all(|server| server.channel_data(&channel).is_some()));
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn flapping_links_lose_and_duplicate_nothing() {
    scenario(|runtime| {
        let cluster = Cluster::of(runtime, 3, &[]);
        let shared: Vec<Channel> = (0..3).map(|number| cluster.node(number).channel("pub-sub")).collect();
        let pulled: Vec<Channel> = (0..3).map(|number| cluster.node(number).channel("push-pull")).collect();
        let mut loads: Vec<Load> = (0..6).map(|_| Load::with_pace(PACE)).collect();
        for (load, channel) in loads.iter_mut().zip(shared.iter().chain(&pulled)) {
            for server in cluster.running() {
                load.receiver(server.join(channel));
            }
            for server in cluster.running() {
                load.sender(&server.port.to_string(), server.join_as(channel, "&echo=false&pull=false"));
            }
        }
        // Cut each link in turn, ten times a second. Redialing cannot keep up, so nodes are also evicted and rejoin.
        let start = Instant::now();
        let mut flaps = 0;
        while start.elapsed() < Duration::from_secs(3) {
            let one = flaps % 3;
            cluster.links.flap(one, (one + 1) % 3);
            flaps += 1;
            thread::sleep(Duration::from_millis(100));
        }
        thread::sleep(LOAD_TIME);
        cluster.ready();
        let (mut notified, mut count, mut gap) = (0, 0, Duration::ZERO);
        for (index, (load, channel)) in loads.iter_mut().zip(shared.iter().chain(&pulled)).enumerate() {
            let sent = load.stop();
            if index < 3 {
                load.await_all_received(&sent)
            } else {
                load.await_all_taken(&sent)
            }
            let received = load.end(cluster.node(0), channel);
            let mut all = BTreeSet::new();
            for received in &received {
                received.assert_in_order();
                gap = gap.max(received.gap);
                notified += u32::from(received.code != Some(4404));
                assert!(matches!(received.code, Some(1012 | 4404)), "{:?}", received.code);
                for message in received.all() {
                    assert!(index < 3 || all.insert(message.clone()), "{message:?} was delivered twice");
                }
            }
            for (name, sent) in &sent {
                notified += u32::from(sent.closed.is_some());
                count += sent.count;
                if let Some(end) = &sent.closed {
                    assert!(matches!(end, Received::Closed(1012, _) | Received::Lost), "{end:?}");
                    continue;
                }
                if index < 3 {
                    for received in received.iter().filter(|received| received.code == Some(4404)) {
                        received.assert_complete(name, sent.count);
                    }
                } else if received.iter().all(|received| received.code == Some(4404)) {
                    let missing: Vec<u64> = (0..sent.count).filter(|n| !all.contains(&(name.clone(), *n))).collect();
                    assert!(missing.is_empty(), "of {} from {name} miss {missing:?}", sent.count);
                }
            }
        }
        println!("{flaps} flaps, {count} messages: {notified} of 36 clients closed, largest gap {gap:?}");
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn garbage_on_the_cluster_port_is_harmless() {
    scenario(|runtime| {
        let cluster = Cluster::of(runtime, 3, &[]);
        let term = view(cluster.node(0))["term"].clone();
        let channel = cluster.node(0).channel("pub-sub");
        let mut clients = cluster.spread(&channel, 6, "");
        let garbage: [&[u8]; 6] =
            [b"", b"\0", b"GET / HTTP/1.1\r\n\r\n", &[0xff; 4096], &[0; 65_536], &[0x16, 3, 1, 2, 0, 1]];
        let mut held = Vec::new();
        for server in cluster.running() {
            for bytes in garbage {
                let mut stream = std::net::TcpStream::connect(("127.0.0.1", server.node_port)).unwrap();
                // The node may close the connection before the write completes.
                let _ = stream.write_all(bytes);
                held.push(stream);
            }
        }
        for round in 0..50 {
            let text = round.to_string();
            clients[round % 6].send(&text);
            assert!(clients.iter_mut().all(|client| client.text() == text));
        }
        cluster.ready();
        assert_eq!(view(cluster.node(0))["term"], term, "there was no new election");
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_rolling_restart_loses_no_channel() {
    scenario(|runtime| {
        let mut cluster = Cluster::of(runtime, 3, &[]);
        let channels: Vec<Channel> = (0..20).map(|number| cluster.node(number % 3).channel("pub-sub")).collect();
        for (index, channel) in channels.iter().enumerate().take(3) {
            let mut clients = cluster.spread(channel, 6, "");
            let mut stopped = cluster.take(index);
            let start = Instant::now();
            stopped.signal("TERM");
            for (_, client) in clients.iter_mut().enumerate().filter(|(number, _)| number % 3 == index) {
                assert_eq!(client.closed(), 1001);
            }
            assert_eq!(stopped.wait().code(), Some(0), "{:#?}", stopped.log());
            let took = start.elapsed();
            assert!(took < Duration::from_secs(10), "{took:?}");
            let sender = (index + 1) % 3;
            clients[sender].send("still here");
            for (number, client) in clients.iter_mut().enumerate() {
                assert!(number % 3 == index || client.text() == "still here");
            }
            cluster.start(index);
            cluster.ready();
            println!("node {index} stopped within {took:?}");
        }
        for server in cluster.running() {
            assert!(channels.iter().all(|channel| server.channel_data(channel).is_some()));
            assert_eq!(view(server)["nodes"].as_array().unwrap().len(), 3);
        }
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_new_node_joins_under_load() {
    scenario(|runtime| joined_under_load(runtime, "pub-sub"));
}

#[test]
#[ignore = "long: scripts/test-long"]
fn work_continues_while_a_new_node_joins() {
    scenario(|runtime| joined_under_load(runtime, "push-pull"));
}

/// A joining node must not cause any client to be closed, or any message to be lost or duplicated.
fn joined_under_load(runtime: &Runtime, pattern: &str) {
    let mut cluster = Cluster::of(runtime, 3, &[]);
    let channels: Vec<Channel> = (0..6).map(|number| cluster.node(number % 3).channel(pattern)).collect();
    let to_all = pattern == "pub-sub";
    let mut loads: Vec<Load> = channels.iter().map(|_| Load::with_pace(PACE)).collect();
    for (load, channel) in loads.iter_mut().zip(&channels) {
        for server in cluster.running() {
            load.receiver(server.join(channel));
        }
        for server in cluster.running() {
            load.sender(&server.port.to_string(), server.join_as(channel, "&echo=false&pull=false"));
        }
    }
    let creator = Creator::start(cluster.node(0));
    thread::sleep(LOAD_TIME);
    let seeds = format!("WRS_SEEDS={} {} {}", cluster.address(0), cluster.address(1), cluster.address(2));
    let fourth = cluster.add_place(runtime, &[&seeds]);
    let start = Instant::now();
    cluster.start(fourth);
    cluster.ready();
    println!("a new node was ready within {:?}", start.elapsed());
    thread::sleep(LOAD_TIME);
    let created = creator.end();
    assert_eq!(created.refused.len(), 0, "{:?}", created.refused);
    for (load, channel) in loads.iter_mut().zip(&channels) {
        let sent = load.stop();
        if to_all {
            load.await_all_received(&sent)
        } else {
            load.await_all_taken(&sent)
        }
        let received = load.end(cluster.node(fourth), channel);
        let mut all = BTreeSet::new();
        for received in &received {
            assert_eq!(received.code, Some(4404));
            received.assert_in_order();
            let once = received.all().map(|message| all.insert(message)).filter(|new| *new).count();
            assert!(to_all || once == received.all().count(), "given twice");
        }
        for (name, sent) in &sent {
            assert_eq!(sent.closed, None);
            if to_all {
                for received in &received {
                    received.assert_complete(name, sent.count);
                }
            } else {
                assert!((0..sent.count).all(|number| all.contains(&(name.clone(), number))), "lost");
            }
        }
    }
    assert!(created.ids.is_subset(&ids(cluster.node(fourth))));
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_stopped_node_leaves() {
    scenario(|runtime| {
        let mut cluster = Cluster::of(runtime, 3, &[]);
        let index = cluster.leader();
        let channel = cluster.node(index).channel("pub-sub");
        let mut clients = cluster.spread(&channel, 6, "");
        let mut stopped = cluster.take(index);
        let start = Instant::now();
        stopped.signal("TERM");
        for (number, client) in clients.iter_mut().enumerate() {
            if number % 3 == index {
                assert_eq!(client.recv(), Received::Closed(1001, "the node is shutting down".to_owned()));
            }
        }
        assert_eq!(stopped.wait().code(), Some(0), "{:#?}", stopped.log());
        let took = start.elapsed();
        cluster.ready();
        for server in cluster.running() {
            assert_eq!(
                view(server)["nodes"].as_array().unwrap().len(),
                2,
                "a stopped in-memory node is no longer a member"
            );
            assert!(server.channel_data(&channel).is_some());
        }
        println!("the leader left within {took:?}, all were ready after {:?}", start.elapsed());
        assert!(took < Duration::from_secs(10), "{took:?}");
        cluster.start(index);
        cluster.ready();
    });
}

/// When all nodes are stopped at once, none waits out its drain timeout for the others.
#[test]
#[ignore = "long: scripts/test-long"]
fn nodes_that_are_stopped_together_exit_together() {
    scenario(|runtime| {
        let mut cluster = Cluster::of(runtime, 3, &["WRS_DRAIN_TIMEOUT=15000"]);
        let channel = cluster.node(0).channel("pub-sub");
        let mut clients = cluster.spread(&channel, 6, "");
        let mut stopped: Vec<Server> = (0..3).map(|index| cluster.take(index)).collect();
        let start = Instant::now();
        for server in &stopped {
            server.signal("TERM");
        }
        assert!(clients.iter_mut().all(|client| client.closed() == 1001));
        for server in &mut stopped {
            assert_eq!(server.wait().code(), Some(0), "{:#?}", server.log());
        }
        println!("all nodes exited within {:?}", start.elapsed());
        assert!(start.elapsed() < Duration::from_secs(8), "{:?}", start.elapsed());
    });
}

/// One of two nodes without data directories dies. The survivor has no majority, and is unavailable until a new node
/// takes the dead one's address.
#[test]
#[ignore = "long: scripts/test-long"]
fn the_last_of_two_nodes_continues() {
    scenario(|runtime| {
        let mut cluster = Cluster::of(runtime, 2, &[]);
        let channel = cluster.node(0).channel("pub-sub");
        let dead = cluster.leader();
        let left = 1 - dead;
        cluster.kill(dead);
        until("the node reports that it is unavailable", || {
            (cluster.node(left).get("/readyz").status == 503).then_some(())
        });
        thread::sleep(eviction_delay());
        assert_eq!(cluster.node(left).post("/channels", r#"{"pattern":"echo"}"#).status, 503);
        cluster.start(dead);
        cluster.ready();
        assert!(
            cluster.running().all(|server| server.channel_data(&channel).is_some()),
            "the node with the longest log continues"
        );
    });
}
