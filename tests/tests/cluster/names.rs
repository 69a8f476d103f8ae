//! Channel names and revocations in a cluster with data directories.

use std::thread;

use serde_json::{Value, json};
use wrs_tests::real::{API_TOKEN, Cluster, Response, Server, scenario};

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
