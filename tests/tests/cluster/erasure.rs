//! Deleted data leaves the data directories of real nodes. The storage's simulator has the faults.

use std::path::Path;

use serde_json::json;
use wrs_tests::real::{API_TOKEN, Runtime, Server, exit_of, scenario, until, view};

use crate::durable::{await_voters, partition, with_disks};

const SETTINGS: [&str; 4] = [
    "WRS_AUTH=true",
    "WRS_AUTH_TOKEN=0123456789abcdef0123456789abcdef",
    "WRS_AUTH_RESOURCES=manage",
    r#"WRS_NAMESPACES={"jobs":{"pattern":"work-queue"},"room":{"pattern":"pub-sub","durable":true,"history":{"size":1}}}"#,
];
const DELETED: [&str; 4] = ["name-of-ada", "address-of-ada", "hidden-by-the-limit", "cancelled-task"];
const KEPT: [&str; 3] = ["name-of-grace", "newest-message", "waiting-task"];

/// Repeats a request until it succeeds, and returns its response.
fn call(server: &Server, method: &str, path: &str, body: &str) -> serde_json::Value {
    until(path, || {
        let response = server.send(method, path, &[("Authorization", &format!("Bearer {API_TOKEN}"))], body);
        assert!(matches!(response.status, 200 | 201 | 503 | 504), "{path}: {}", response.text());
        (response.status < 300).then(|| response.json())
    })
}

/// Like `grep -r`. A file can be deleted while it is searched.
fn contains(path: &Path, mark: &str) -> bool {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().any(|entry| contains(&entry.path(), mark)),
        Err(_) => std::fs::read(path).is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains(mark)),
    }
}

fn write(server: &Server) {
    call(server, "POST", "/channels/room:name-of-ada/messages", "address-of-ada");
    for message in ["hidden-by-the-limit", "newest-message"] {
        call(server, "POST", "/channels/room:name-of-grace/messages", message);
    }
    call(server, "POST", "/channels/jobs:a/messages?group=ada", "cancelled-task");
    call(server, "POST", "/channels/jobs:a/messages", "waiting-task");
}

fn delete(server: &Server) {
    call(server, "POST", "/channels/jobs:a/tasks/all/cancel?group=ada", "");
    call(server, "DELETE", "/channels/room:name-of-ada", "");
}

fn erase(runtime: &Runtime, server: &Server) -> (Option<i32>, String, String) {
    exit_of(*runtime, &[SETTINGS[1], "erase", "--url", &format!("http://127.0.0.1:{}", server.port)])
}

#[track_caller]
fn assert_erased(directory: &Path) {
    assert_eq!(DELETED.map(|mark| contains(directory, mark)), [false; 4], "{}", directory.display());
    assert_eq!(KEPT.map(|mark| contains(directory, mark)), [true; 3], "{}", directory.display());
}

#[test]
fn the_command_erases_on_every_node_and_lists_what_it_keeps() {
    scenario(|runtime| {
        let (dirs, cluster) = with_disks(runtime, "erase", 3, &SETTINGS);
        call(cluster.node(0), "PUT", "/channels/jobs:a", "{}");
        await_voters(&cluster, 3);
        write(cluster.node(0));
        until("every replica has the data", || {
            dirs.0.iter().all(|dir| DELETED.iter().all(|mark| contains(dir, mark))).then_some(())
        });
        let aside = partition(&dirs, 1).join("aside-1");
        std::fs::create_dir(&aside).unwrap();
        std::fs::write(aside.join("store.manifest"), "moved aside").unwrap();

        delete(cluster.node(1));
        let (code, out, progress) = erase(runtime, cluster.node(2));
        assert_eq!(code, Some(0), "{progress}");
        dirs.0.iter().for_each(|dir| assert_erased(dir));
        assert_eq!(progress.matches(": finished").count(), 3, "{progress}");
        let node = view(cluster.node(1))["id"].as_str().unwrap().to_owned();
        let kept = format!("not erased: unused stores on node {node}, such as partition-0/aside-1: 1");
        assert_eq!(Vec::from_iter(out.lines()), [&kept, "deleted data is erased on every node"]);
        assert!(contains(&aside, "moved aside"));
        let tasks = call(cluster.node(0), "GET", "/channels/jobs:a/tasks?state=ready", "");
        assert_eq!(tasks["data"][0]["data"], json!("waiting-task"), "{tasks}");
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_node_that_is_down_is_named_and_delays_nobody() {
    scenario(|runtime| {
        let (dirs, mut cluster) = with_disks(runtime, "erase-down", 3, &SETTINGS);
        call(cluster.node(0), "PUT", "/channels/jobs:a", "{}");
        await_voters(&cluster, 3);
        write(cluster.node(0));
        until("the node has the data", || contains(&dirs.0[2], "waiting-task").then_some(()));
        let down = view(cluster.node(2))["id"].as_str().unwrap().to_owned();
        cluster.kill(2);

        delete(cluster.node(0));
        let (code, out, error) = erase(runtime, cluster.node(0));
        assert!(
            code == Some(1) && out.is_empty() && error.contains(&format!("node {down} cannot be reached")),
            "{error}"
        );
        dirs.0[..2].iter().for_each(|dir| assert_erased(dir));

        cluster.start(2);
        cluster.ready();
        assert!(contains(&dirs.0[2], "name-of-ada"));
        assert_eq!(erase(runtime, cluster.node(0)).0, Some(0));
        assert_erased(&dirs.0[2]);
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_node_erases_by_itself_after_a_kill() {
    scenario(|runtime| {
        let (dirs, mut cluster) = with_disks(runtime, "erase-alone", 1, &SETTINGS);
        let metric = |server: &Server, name: &str| -> u64 {
            let text = server.get(&format!("/metrics?auth={API_TOKEN}")).text();
            text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok()).unwrap()
        };
        let age = |server: &Server| metric(server, "wrs_unerased_seconds");
        write(cluster.node(0));
        delete(cluster.node(0));
        until("the deletions age", || (age(cluster.node(0)) >= 2).then_some(()));
        assert_eq!(metric(cluster.node(0), "wrs_unerased_limit_seconds"), 86_400);
        assert_eq!(DELETED.map(|mark| contains(&dirs.0[0], mark)), [true; 4]);

        cluster.kill(0);
        cluster.set(0, "WRS_ERASE_WITHIN=10s");
        cluster.start(0);
        cluster.ready();
        until("nothing deleted is left", || {
            (age(cluster.node(0)) == 0 && !DELETED.iter().any(|mark| contains(&dirs.0[0], mark))).then_some(())
        });
        assert_erased(&dirs.0[0]);
    });
}
