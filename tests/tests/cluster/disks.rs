//! A disk that hangs, fills up or fails affects only its own node.
#![cfg(target_os = "linux")]

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use wrs_tests::real::{BrokenDisk, Cluster, Runtime, Server, attempt, scenario, until, view};

use crate::catalogue::{Dirs, dir, start};
use crate::load::{Creator, DEFAULT_TIMES, ids};

const CREATE: &str = r#"{"pattern":"echo"}"#;

/// Checks a temporary disk fault: the node reports the cause, the others continue without it, and it rejoins by itself.
///
/// `inject` causes the fault, `heal` clears it, and `expected` is the text that the node must report.
fn disk_pauses(
    place: (Dirs, Cluster),
    leads: bool,
    inject: impl Fn(&Server, usize),
    heal: impl Fn(&Server, usize),
    expected: &str,
) {
    let (_dirs, cluster) = place;
    let index = if leads { cluster.leader() } else { cluster.follower() };
    let others: Vec<usize> = cluster.up().into_iter().filter(|other| *other != index).collect();
    let (node, other) = (cluster.node(index), cluster.node(others[0]));
    let id = view(node)["id"].clone();
    let channel = node.channel("pub-sub");
    let mut there = node.join(&channel);
    let mut here: Vec<_> = others.iter().map(|other| cluster.node(*other).join(&channel)).collect();
    let creator = Creator::start(other);
    until("channels are created there", || (ids(node).len() > 10).then_some(()));
    let begin = Instant::now();
    inject(node, index);
    let refused = until("the node refuses changes", || {
        attempt(node.port, "POST", "/channels", CREATE).filter(|response| response.status == 503)
    });
    assert!(refused.text.contains(expected), "{refused:?}");
    let is_live = |server: &Server| {
        let nodes = view(server)["nodes"].as_array().unwrap().clone();
        nodes.iter().any(|node| node["id"] == id && node["live"] == true)
    };
    until("the other nodes continue without it", || (!is_live(other)).then_some(()));
    let out = begin.elapsed();
    let unready =
        until("the node is not ready", || Some(node.get("/readyz")).filter(|response| response.status == 503));
    assert!(unready.text().contains(expected), "{}", unready.text());
    assert!(view(node)["disk"].as_str().is_some_and(|disk| disk.contains(expected)), "{}", view(node));
    assert_eq!(there.closed(), 1012);
    let closed = begin.elapsed();
    here[0].send("still here");
    assert!(here.iter_mut().all(|client| client.text() == "still here"));
    let later = cluster.node(others[1]).channel("echo");
    heal(node, index);
    cluster.ready();
    let created = creator.end();
    println!(
        "a hanging disk: its node was evicted after {out:?}, its clients were closed after {closed:?}; the longest gap \
         between two changes on another node was {:?}, refused: {:?}",
        created.gap, created.refused
    );
    assert!(created.gap < Duration::from_secs(5), "{:?}", created.gap);
    assert_eq!((view(node)["id"].clone(), view(node)["disk"].is_null()), (id, true));
    let known = ids(node);
    assert!(known.contains(&later.id) && known.contains(&channel.id));
    assert!(created.ids.is_subset(&known), "lost: {:?}", created.ids.difference(&known));
    node.logged("warn disk-paused");
    node.logged("info disk-resumed");
}

fn full_disk(runtime: &Runtime, name: &str, leads: bool) {
    let [heartbeat, min, max] = DEFAULT_TIMES;
    let place = Dirs::cluster(runtime, name, &[heartbeat, min, max, "sh:trap '' XFSZ"]);
    disk_pauses(place, leads, |server, _| server.fill_disk(), |server, _| server.empty_disk(), "is full");
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_full_disk_deposes_the_leader_and_affects_no_other_node() {
    scenario(|runtime| full_disk(runtime, "full-leader", true));
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_follower_with_a_full_disk_is_evicted_until_it_has_space() {
    scenario(|runtime| full_disk(runtime, "full-follower", false));
}

/// Starts three nodes whose disk system calls can be made to fail or hang, and passes them to `run`.
fn with_broken_disks(runtime: &Runtime, name: &str, run: impl FnOnce((Dirs, Cluster), &BrokenDisk)) {
    let library = std::env::temp_dir().join(format!("wrs-{name}-{:?}-{}", runtime.kind, std::process::id()));
    let disk = BrokenDisk::new(&library).expect("this test needs a C compiler");
    let [heartbeat, min, max] = DEFAULT_TIMES;
    // Snapshots must be frequent, because they are what syncs whole files and renames them.
    let (dirs, mut cluster) = Dirs::places(runtime, name, &[heartbeat, min, max, "WRS_NODE_SNAPSHOT_LENGTH=50"]);
    for index in 0..3 {
        cluster.set(index, &disk.setting(index));
    }
    start(&mut cluster);
    assert!(cluster.running().all(|server| disk.is_in(server)), "this test needs a dynamically linked server");
    run((dirs, cluster), &disk);
}

fn pausing_call(runtime: &Runtime, call: &str, leads: bool, expected: &str) {
    with_broken_disks(runtime, &format!("pausing-{call}-{leads}"), |place, disk| {
        disk_pauses(place, leads, |_, index| disk.break_at(index, call), |_, index| disk.heal(index), expected);
    });
}

#[test]
#[ignore = "needs a C compiler: scripts/test-long"]
fn a_hanging_disk_deposes_the_leader_and_affects_no_other_node_needs_cc() {
    scenario(|runtime| pausing_call(runtime, "hang", true, "is not responding"));
}

#[test]
#[ignore = "needs a C compiler: scripts/test-long"]
fn a_follower_with_a_hanging_disk_is_evicted_until_it_responds_needs_cc() {
    scenario(|runtime| pausing_call(runtime, "hang", false, "is not responding"));
}

#[test]
#[ignore = "needs a C compiler: scripts/test-long"]
fn a_failed_snapshot_rename_is_retried_needs_cc() {
    scenario(|runtime| pausing_call(runtime, "rename", false, "rejects writes"));
}

/// Checks a failed sync. The node no longer knows what its disk holds, so it reports the error, closes its clients with
/// 1012 and exits. The other nodes continue.
fn disk_fails(place: (Dirs, Cluster), leads: bool, disk: &BrokenDisk, call: &str) {
    let (_dirs, mut cluster) = place;
    let index = if leads { cluster.leader() } else { cluster.follower() };
    let id = view(cluster.node(index))["id"].clone();
    let others: Vec<usize> = cluster.up().into_iter().filter(|other| *other != index).collect();
    let channel = cluster.node(index).channel("pub-sub");
    let mut there = cluster.node(index).join(&channel);
    let mut here: Vec<_> = others.iter().map(|other| cluster.node(*other).join(&channel)).collect();
    let creator = Creator::start(cluster.node(others[0]));
    let mut failing = cluster.take(index);
    let creator_there = Creator::start(&failing);
    until("channels are created there", || (ids(&failing).len() > 10).then_some(()));
    let start = Instant::now();
    disk.break_at(index, call);
    let refused = until("the node refuses changes", || {
        let response = attempt(failing.port, "POST", "/channels", CREATE);
        // A change proposed before the failure may have an unknown outcome (504). After the exit there is no response.
        (response.as_ref().is_none_or(|response| response.status != 201)).then_some(response)
    });
    assert!(refused.as_ref().is_none_or(|response| matches!(response.status, 503 | 504)), "{refused:?}");
    assert!(attempt(failing.port, "GET", "/readyz", "").is_none_or(|response| response.status == 503));
    assert_eq!(there.closed(), 1012);
    assert_eq!(failing.wait().code(), Some(1), "{:#?}", failing.log());
    let took = start.elapsed();
    assert!(took < Duration::from_secs(10), "{took:?}");
    let output = failing.stderr_lines().join("\n");
    assert!(output.contains("data directory") && output.contains("Input/output error"), "{output}");
    cluster.ready();
    let ready = start.elapsed();
    let (mut created, created_there) = (creator.end(), creator_there.end());
    // Requests in flight were refused (503) or had an unknown outcome (504). Later ones got no response (0).
    assert!(created_there.refused.keys().all(|status| matches!(status, 0 | 503 | 504)), "{:?}", created_there.refused);
    let refused_there = created_there.refused;
    println!(
        "a disk that failed ended its node within {took:?}, the others were ready after {ready:?}; there: {refused_there:?}"
    );
    created.ids.extend(created_there.ids);
    here[0].send("still here");
    assert!(here.iter_mut().all(|client| client.text() == "still here"));
    let later = cluster.node(others[1]).channel("echo");
    // Once the disk works again, the node rejoins with the same id.
    disk.heal(index);
    cluster.start(index);
    cluster.ready();
    let node = cluster.node(index);
    assert_eq!(view(node)["id"], id);
    let known = ids(node);
    assert!(known.contains(&later.id) && known.contains(&channel.id));
    assert!(created.ids.is_subset(&known), "lost: {:?}", created.ids.difference(&known));
}

fn failing_call(runtime: &Runtime, call: &str, leads: bool) {
    with_broken_disks(runtime, &format!("failing-{call}-{leads}"), |place, disk| disk_fails(place, leads, disk, call));
}

#[test]
#[ignore = "needs a C compiler: scripts/test-long"]
fn a_failed_log_sync_stops_the_leader_and_the_others_continue_needs_cc() {
    scenario(|runtime| failing_call(runtime, "fdatasync", true));
}

#[test]
#[ignore = "needs a C compiler: scripts/test-long"]
fn a_failed_log_sync_stops_a_follower_and_the_others_continue_needs_cc() {
    scenario(|runtime| failing_call(runtime, "fdatasync", false));
}

#[test]
#[ignore = "needs a C compiler: scripts/test-long"]
fn a_failed_snapshot_sync_stops_its_node_and_the_others_continue_needs_cc() {
    scenario(|runtime| failing_call(runtime, "fsync", false));
}

/// Relaying needs no disk, so clients are still served. Changes are refused with the reason until there is space again.
#[test]
#[ignore = "long: scripts/test-long"]
fn a_single_node_relays_while_its_disk_is_full() {
    scenario(|runtime| {
        let dirs = Dirs(vec![dir(runtime, "full-alone", 0)]);
        let data = format!("WRS_DATA_DIR={}", dirs.0[0].display());
        let node = runtime.start(&[&data, "sh:trap '' XFSZ", "WRS_NODE_PORT=0"]);
        until("it serves", || (node.get("/readyz").status == 200).then_some(()));
        let channel = node.channel("pub-sub");
        let mut clients = [node.join(&channel), node.join(&channel)];
        node.fill_disk();
        let refused = until("the node refuses changes", || {
            attempt(node.port, "POST", "/channels", CREATE).filter(|response| response.status == 503)
        });
        assert!(refused.text.contains("This node's disk is full, so nothing was changed."), "{refused:?}");
        assert_eq!(node.delete(&channel.resource()).status, 503);
        for round in 0..10 {
            clients[round % 2].send("as ever");
            assert!(clients.iter_mut().all(|client| client.text() == "as ever"));
        }
        clients[0] = node.join(&channel);
        assert_eq!((node.get("/readyz").status, node.metric("wrs_disk_paused")), (200, 1));
        node.empty_disk();
        let created = until("the node accepts changes again", || {
            attempt(node.port, "POST", "/channels", CREATE).filter(|response| response.status == 201)
        });
        assert!(created.text.contains("token") && view(&node)["disk"].is_null());
        clients[0].send("still there");
        assert!(clients.iter_mut().all(|client| client.text() == "still there"));
    });
}

/// A shard learns of a full disk after the control plane does, and forwards changes until then.
#[test]
#[ignore = "long: scripts/test-long"]
fn changes_that_race_with_a_full_disk_are_refused_with_that_reason() {
    scenario(|runtime| {
        const ROUNDS: usize = 6;
        const WRITERS: usize = 8;
        let dirs = Dirs(vec![dir(runtime, "full-race", 0)]);
        let data = format!("WRS_DATA_DIR={}", dirs.0[0].display());
        let node = runtime.start(&[&data, "sh:trap '' XFSZ"]);
        let await_change =
            || until("the node accepts changes", || (node.post("/channels", CREATE).status == 201).then_some(()));
        await_change();
        let refusals: Vec<String> = thread::scope(|scope| {
            let disk = scope.spawn(|| {
                for _ in 0..ROUNDS {
                    node.fill_disk();
                    until("the disk is reported as full", || (node.metric("wrs_disk_paused") == 1).then_some(()));
                    until("the node refuses changes", || (node.post("/channels", CREATE).status == 503).then_some(()));
                    node.empty_disk();
                    await_change();
                }
            });
            let disk = Arc::new(disk);
            let writers = [(); WRITERS].map(|()| {
                let (disk, mut http) = (disk.clone(), node.http());
                scope.spawn(move || {
                    let mut refusals = Vec::new();
                    while !disk.is_finished() {
                        let response = http.call("POST", "/channels", CREATE);
                        if response.status == 503 {
                            refusals.push(response.text());
                            thread::sleep(Duration::from_millis(5));
                        }
                    }
                    refusals
                })
            });
            writers.into_iter().flat_map(|writer| writer.join().unwrap()).collect()
        });
        assert!(!refusals.is_empty());
        assert_eq!(
            refusals.iter().find(|text| !text.contains("This node's disk is full, so nothing was changed.")),
            None
        );
    });
}
