//! The procedures of `docs/cluster.md`, run from its text while durable messages are published.

use std::collections::BTreeSet;
use std::process::{Command, Output};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::json;
use wrs_tests::real::{Channel, Cluster, PATIENCE, Runtime, attempt, scenario, until, view};

use crate::catalogue::{Dirs, dir};
use crate::durable::{DURABLE, partition, publish, texts, with_disks};

/// The lines of the first shell example after a heading.
fn procedure(heading: &str) -> Vec<&'static str> {
    let (_, section) = include_str!("../../../docs/cluster.md").split_once(&format!("# {heading}\n")).unwrap();
    section.split_once("```sh\n").unwrap().1.split_once("```").unwrap().0.lines().collect()
}

/// Publishes to the running nodes round-robin.
#[derive(Default)]
struct Traffic {
    ports: Mutex<Vec<u16>>,
    confirmed: Mutex<Vec<String>>,
    is_over: AtomicBool,
}

impl Traffic {
    fn run(&self, path: &str) {
        for number in (0..100_000).take_while(|_| !self.is_over.load(Ordering::Relaxed)) {
            let ports = self.ports.lock().unwrap().clone();
            let text = number.to_string();
            if attempt(ports[number % ports.len()], "POST", path, &text).is_some_and(|response| response.status == 200)
            {
                self.confirmed.lock().unwrap().push(text);
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

struct Site {
    runtime: Runtime,
    cluster: Cluster,
    dirs: Dirs,
    channel: Channel,
    traffic: Arc<Traffic>,
}

impl Drop for Site {
    fn drop(&mut self) {
        self.traffic.is_over.store(true, Ordering::Relaxed);
    }
}

impl Site {
    fn start(runtime: &Runtime, name: &str, nodes: usize) -> Site {
        let (dirs, cluster) = with_disks(runtime, name, nodes, &[]);
        let channel = cluster.node(0).create(DURABLE);
        let site = Site { runtime: *runtime, cluster, dirs, channel, traffic: Arc::default() };
        site.update_ports();
        let (traffic, path) = (site.traffic.clone(), site.channel.below("messages", ""));
        std::thread::spawn(move || traffic.run(&path));
        site.await_receipt();
        site
    }

    fn update_ports(&self) {
        *self.traffic.ports.lock().unwrap() = self.cluster.running().map(|server| server.port).collect();
    }

    /// Waits until a new message is confirmed. That takes two receipts, because the first may be for a message already
    /// in flight.
    fn await_receipt(&self) {
        let count = || self.traffic.confirmed.lock().unwrap().len();
        let before = count();
        until("messages are confirmed", || (count() > before + 1).then_some(()));
    }

    fn id(&self, node: usize) -> String {
        view(self.cluster.node(node))["id"].as_str().unwrap().to_owned()
    }

    fn holders(&self) -> Vec<usize> {
        let has_replica = |node: &usize| view(self.cluster.node(*node))["storage"]["state"] == "ready";
        until("three nodes have a replica", || {
            Some(self.cluster.up().into_iter().filter(has_replica).collect::<Vec<_>>()).filter(|nodes| nodes.len() == 3)
        })
    }

    fn shell(&self, node: usize, id: &str, line: &str) -> Output {
        let script = format!("wrs() {{ \"$SERVER\" \"$@\"; }}; {line}");
        let mut shell = Command::new("timeout");
        shell.args([&PATIENCE.as_secs().to_string(), "bash", "-c", &script]).env("ID", id);
        shell.env("SERVER", self.runtime.kind.binary()).env("WRS_API_PORT", self.cluster.node(node).port.to_string());
        wrs_tests::real::process::output(&mut shell).unwrap()
    }

    /// Follows a procedure for the node `target`. Its `wrs` commands address the node `asked`.
    fn follow(&mut self, heading: &str, target: usize, asked: usize) {
        let id = self.id(target);
        for line in procedure(heading).into_iter().flat_map(|line| line.split(" && ")) {
            match line.trim_start_matches("ssh \"$HOST\" ") {
                "systemctl stop wrs" => {
                    let mut stopped = self.cluster.take(target);
                    stopped.signal("TERM");
                    assert!(stopped.wait().success());
                    self.update_ports();
                    self.await_receipt();
                }
                "systemctl start wrs" => {
                    self.cluster.start(target);
                    self.update_ports();
                }
                "# Mount the new, empty disk at WRS_DATA_DIR." => {
                    std::fs::remove_dir_all(&self.dirs.0[target]).unwrap()
                }
                _ => {
                    let output = self.shell(asked, &id, line);
                    assert!(output.status.success(), "{line}: {output:?}\n{}", self.cluster.logs());
                }
            }
        }
    }

    /// Checks that the remaining nodes have every confirmed message, even without one of them.
    fn verify(mut self) {
        self.await_receipt();
        self.traffic.is_over.store(true, Ordering::Relaxed);
        let confirmed: BTreeSet<String> = self.traffic.confirmed.lock().unwrap().iter().cloned().collect();
        let nodes = self.cluster.up();
        self.cluster.kill(nodes[0]);
        let stored = texts(self.cluster.node(nodes[1]), &self.channel).into_iter().collect();
        assert_eq!(&confirmed - &stored, BTreeSet::new(), "these messages are lost");
    }
}

#[test]
#[ignore = "long: scripts/test-long"]
fn every_node_is_restarted() {
    scenario(|runtime| {
        let mut site = Site::start(runtime, "procedure-restart", 3);
        for node in 0..3 {
            site.follow("Restart a node", node, node);
        }
        site.verify();
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn every_disk_is_replaced() {
    scenario(|runtime| {
        let mut site = Site::start(runtime, "procedure-disks", 3);
        for node in 0..3 {
            site.follow("Replace a disk", node, node);
            assert_eq!(view(site.cluster.node(node))["storage"]["state"], "ready");
        }
        site.verify();
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn five_nodes_shrink_to_three_although_both_have_replicas() {
    scenario(|runtime| {
        let mut site = Site::start(runtime, "procedure-shrink", 5);
        let holders = site.holders();
        let ids = [holders[0], holders[1]].map(|node| site.id(node)).join(" ");
        until("both together are refused because of their replicas", || {
            let refused = site.shell(holders[2], &ids, "wrs cluster can-stop $ID");
            assert_eq!(refused.status.code(), Some(1), "{refused:?}");
            String::from_utf8_lossy(&refused.stderr).contains("1 of 3 replicas and would need 2").then_some(())
        });
        for node in [holders[0], holders[1]] {
            site.follow("Remove a node", node, holders[2]);
            assert_eq!(view(site.cluster.node(holders[2]))["storage"]["replicas"].as_array().unwrap().len(), 3);
        }
        site.verify();
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_second_node_must_not_stop_or_be_removed_while_one_is_down() {
    scenario(|runtime| {
        let mut site = Site::start(runtime, "procedure-refusals", 3);
        let ids = [0, 1, 2].map(|node| site.id(node));
        site.holders();
        site.cluster.kill(2);
        let server = site.cluster.node(0);
        until("the dead node is evicted", || (server.metric("wrs_live_members") == 2).then_some(()));
        until("the dead replica is no voter", || (server.metric("wrs_storage_voters") == 2).then_some(()));
        until("the dead node may stop", || {
            (server.get(&format!("/cluster/can-stop?node={}", ids[2])).status == 200).then_some(())
        });
        let refusal = server.get("/cluster/can-stop").problem(409);
        assert!(refusal.contains("1 of 3 voting nodes") && refusal.contains("1 of 3 replicas"), "{refusal}");
        assert_eq!(server.get("/cluster/can-stop?node=12").status, 404);
        assert_eq!(server.get(&format!("/cluster/can-stop?id={}", ids[2])).status, 400);
        let refusal = server.delete(&format!("/cluster/{}", ids[1])).problem(409);
        assert!(refusal.contains(&format!("node {} has another replica and is down", ids[2])), "{refusal}");
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn the_files_of_a_joining_node_are_moved_aside() {
    scenario(|runtime| {
        let (mut dirs, mut cluster) = with_disks(runtime, "procedure-foreign", 1, &[]);
        cluster.node(0).channel("echo");
        let joining = cluster.add_place(runtime, &[]);
        dirs.0.push(dir(runtime, "procedure-foreign", joining));
        cluster.set(joining, &format!("WRS_DATA_DIR={}", dirs.0[joining].display()));
        cluster.start(joining);
        let server = cluster.node(joining);
        until("it serves", || (server.get("/readyz").status == 200).then_some(()));
        publish(server, &server.create(DURABLE), "old");
        assert_eq!(server.post(&format!("/cluster/join/{}?force=true", cluster.address(0)), "").status, 200);
        let channel = cluster.node(0).create(DURABLE);
        publish(cluster.node(0), &channel, "new");
        assert_eq!(texts(server, &channel), ["new"]);
        server.logged("moved to partition-0/aside-1");
        assert!(partition(&dirs, joining).join("aside-1/store.manifest").exists());
        until("they are counted", || (server.metric("wrs_storage_unused_stores") == 1).then_some(()));
    });
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "long: scripts/test-long"]
fn a_small_disk_and_inaccessible_files_are_reported() {
    scenario(|runtime| {
        let (dirs, mut cluster) = with_disks(runtime, "procedure-told", 1, &["WRS_MAX_STORAGE=1024GiB"]);
        let server = cluster.node(0);
        publish(server, &server.create(DURABLE), "a");
        for series in ["wrs_storage_free_bytes", "wrs_storage_sync_microseconds_total"] {
            until(series, || (server.metric(series) > 0).then_some(()));
        }
        let is_small = server.metric("wrs_storage_free_bytes") < 1 << 40;
        assert_eq!(server.log().iter().any(|line| line.contains("WRS_MAX_STORAGE is 1048576 MiB, but")), is_small);
        cluster.kill(0);
        // Replace the directory with a file. Permissions would have no effect if the tests run as root.
        std::fs::remove_dir_all(partition(&dirs, 0)).unwrap();
        std::fs::write(partition(&dirs, 0), "").unwrap();
        cluster.start(0);
        cluster.ready();
        assert_eq!(view(cluster.node(0))["storage"]["state"], json!("inaccessible"));
        assert_eq!(cluster.node(0).metric("wrs_storage_faulty"), 1);
    });
}
