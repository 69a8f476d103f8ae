//! Channel names and revocations in a cluster with data directories.

use std::thread;

use serde_json::{Value, json};
use wrs_tests::real::{API_TOKEN, Cluster, Kind, Response, Runtime, Server, scenario, until};

use crate::catalogue::Dirs;

const SETTINGS: [&str; 4] = [
    "WRS_AUTH=true",
    "WRS_AUTH_TOKEN=0123456789abcdef0123456789abcdef",
    "WRS_AUTH_RESOURCES=manage",
    r#"WRS_NAMESPACES={"room":{"pattern":"pub-sub"}}"#,
];

fn manage(server: &Server, method: &str, path: &str, body: &str) -> Response {
    server.send(method, &format!("{path}?auth={API_TOKEN}"), &[], body)
}

/// Runs `call` for each node at the same time, twice.
fn race<T: Send>(cluster: &Cluster, call: impl Fn(&Server) -> T + Sync) -> Vec<T> {
    thread::scope(|scope| {
        let threads: Vec<_> =
            cluster.running().chain(cluster.running()).map(|server| scope.spawn(|| call(server))).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    })
}

/// Creates a named channel on all nodes concurrently, checks that exactly one request created it, and returns its id.
fn put_everywhere(cluster: &Cluster, name: &str) -> Value {
    let path = format!("/channels/{name}");
    let responses = race(cluster, |server| manage(server, "PUT", &path, r#"{"pattern":"pub-sub","presence":true}"#));
    let id = responses[0].json()["data"]["id"].clone();
    assert!(id.is_string() && responses.iter().all(|response| response.json()["data"]["id"] == id), "{name}");
    assert_eq!(responses.iter().filter(|response| response.status == 201).count(), 1, "{name}");
    id
}

#[test]
#[ignore = "long: scripts/test-long"]
fn names_and_revocations_are_replicated_and_recovered_from_disk() {
    scenario(|runtime| {
        let (_dirs, mut cluster) = Dirs::cluster(runtime, "names", &SETTINGS);
        for round in 0..10 {
            let path = format!("/channels/room:{round}");
            let mut clients = race(&cluster, |server| server.connect(&format!("{path}/connect?auth={API_TOKEN}"), &[]));
            for server in cluster.running() {
                // Other nodes may not have reported their second client yet.
                let count =
                    manage(server, "POST", &format!("{path}/messages"), "hi").json()["data"]["clients"].as_u64();
                assert!(matches!(count, Some(4..=6)), "{path}: {count:?}");
                for client in &mut clients {
                    assert_eq!(client.text(), "hi");
                }
            }
        }
        let revocation =
            manage(cluster.node(1), "POST", "/revocations", r#"{"user":"ada","ban":"1h"}"#).json()["data"].clone();
        let ids: Vec<Value> = (0..10).map(|number| put_everywhere(&cluster, &format!("game:{number}"))).collect();
        for index in 0..3 {
            cluster.kill(index);
        }
        for index in 0..3 {
            cluster.start(index);
        }
        cluster.ready();
        for server in cluster.running() {
            for (number, id) in ids.iter().enumerate() {
                let channel = manage(server, "GET", &format!("/channels/game:{number}"), "").json();
                assert_eq!((&channel["data"]["id"], &channel["data"]["presence"]), (id, &json!(true)));
            }
            assert_eq!(manage(server, "GET", "/revocations", "").json()["data"], json!([revocation]));
        }
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn escaped_names_and_groups_cross_nodes_and_are_recovered_from_disk() {
    scenario(|runtime| {
        let (_dirs, mut cluster) = Dirs::cluster(runtime, "escapes", &[&SETTINGS[..], &["WRS_ESCAPES=true"]].concat());
        let mut client = cluster.node(0).connect(&format!("/channels/room:jos!C3!A9/connect?auth={API_TOKEN}"), &[]);
        manage(cluster.node(1), "POST", "/channels/room:jos%21C3%21A9/messages", "hi");
        assert_eq!(client.text(), "hi");
        let queue = r#"{"pattern":"work-queue"}"#;
        assert_eq!(manage(cluster.node(1), "PUT", "/channels/jobs:a!3Ab", queue).status, 201);
        let target = |route: &str| format!("/channels/jobs:a!3Ab/{route}?group=o!27brien&auth={API_TOKEN}");
        assert_eq!(cluster.node(2).send("POST", &target("messages"), &[], "task").status, 200);
        for index in 0..3 {
            cluster.kill(index);
        }
        for index in 0..3 {
            cluster.start(index);
        }
        cluster.ready();
        for server in cluster.running() {
            let tasks = until("the storage has a leader", || {
                Some(server.get(&target("tasks"))).filter(|tasks| tasks.status == 200)
            });
            assert_eq!(tasks.json()["data"][0]["group"], "o!27brien");
        }
    });
}

#[test]
#[ignore = "needs a released server: scripts/test-long"]
fn escapes_work_throughout_a_rolling_upgrade_needs_released() {
    scenario(|runtime| {
        let (released, settings) =
            (Runtime { kind: Kind::Released, ..*runtime }, [&SETTINGS[..], &["WRS_ESCAPES=true"]].concat());
        let (_dirs, mut cluster) = Dirs::cluster(&released, "escapes-beside", &settings);
        for index in 0..3 {
            cluster.kill(index);
            cluster.run_as(index, *runtime);
            cluster.start(index);
            cluster.ready();
            put_everywhere(&cluster, &format!("room:a!3A{index}"));
        }
    });
}
