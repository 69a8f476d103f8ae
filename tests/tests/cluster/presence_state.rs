//! Presence state across real nodes.

use std::time::SystemTime;

use serde_json::{Value, json};
use wrs_tests::kit::jwt;
use wrs_tests::real::{API_TOKEN, Cluster, Ws, scenario};

use crate::catalogue::Dirs;

const SECRET: &str = "a secret of at least thirty-two bytes";
const ROOM: &str = r#"{"pattern":"pub-sub","presence":true,"presenceState":true}"#;

fn token(user: &str) -> String {
    let (now, rights) = (SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs(), ["room:*"]);
    jwt::sign(SECRET, &json!({"sub": user, "iat": now, "exp": now + 3_600, "wrs": {"receive": rights, "send": rights}}))
}

fn settings() -> [String; 4] {
    [
        "WRS_AUTH=true".to_owned(),
        "WRS_AUTH_RESOURCES=manage".to_owned(),
        format!("WRS_AUTH_TOKEN={API_TOKEN}"),
        format!("WRS_JWT_SECRET={SECRET}"),
    ]
}

fn managed(name: &str) -> String {
    format!("/channels/{name}?auth={API_TOKEN}")
}

fn watch(cluster: &Cluster, node: usize, user: &str) -> Ws {
    cluster.node(node).connect(&format!("/connect?channels=room:1&token={}", token(user)), &[])
}

/// The user and the value of the next `state`.
fn next_state(watcher: &mut Ws) -> Value {
    let frame = std::iter::repeat_with(|| watcher.json()).find(|frame| frame["event"] == "state").unwrap();
    json!([frame["user"], frame["state"]])
}

#[test]
#[ignore = "long: scripts/test-long"]
fn states_reach_every_node_and_end_with_their_node() {
    scenario(|runtime| {
        let mut cluster = Cluster::of(runtime, 3, &settings().each_ref().map(String::as_str));
        assert_eq!(cluster.node(0).send("PUT", &managed("room:1"), &[], ROOM).status, 201);
        let (mut ada, mut bob) = (watch(&cluster, 0, "ada"), watch(&cluster, 1, "bob"));
        for number in 0..1_000 {
            bob.send(&json!({"op": "state", "channel": "room:1", "state": number}).to_string());
        }
        let mut numbers = Vec::new();
        while numbers.last() != Some(&999) {
            numbers.push(next_state(&mut ada)[1].as_u64().unwrap());
        }
        assert!(numbers.is_sorted() && numbers.len() < 500, "{numbers:?}");

        let mut cy = watch(&cluster, 2, "cy");
        assert_eq!(next_state(&mut cy), json!(["bob", 999]));
        let route = format!("/connections/{}/state?token={}", cy.id(), token("cy"));
        assert_eq!(cluster.node(1).send("PUT", &route, &[], r#"{"channel":"room:1","state":"away"}"#).status, 200);
        assert_eq!(next_state(&mut ada), json!(["cy", "away"]));
        let listed = cluster.node(0).get(&format!("/channels/room:1/presence?token={}", token("ada"))).json();
        let counts = listed["data"].as_array().unwrap().iter().map(|user| user["states"].as_object().unwrap().len());
        assert_eq!(counts.collect::<Vec<_>>(), [0, 1, 1]);

        cluster.kill(2);
        assert_eq!(next_state(&mut ada), json!(["cy", null]));
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn the_setting_is_recovered_from_the_log_and_from_a_snapshot() {
    scenario(|runtime| {
        for snapshots in ["WRS_NODE_SNAPSHOT_LENGTH=", "WRS_NODE_SNAPSHOT_LENGTH=2"] {
            let (_dirs, mut cluster) = Dirs::cluster(runtime, "presence-state", &[snapshots]);
            assert_eq!(cluster.node(0).send("PUT", "/channels/room:1", &[], ROOM).status, 201);
            for _ in 0..30 {
                drop(cluster.node(0).channel("pub-sub"));
            }
            for index in 0..3 {
                cluster.kill(index);
            }
            for index in 0..3 {
                cluster.start(index);
            }
            cluster.ready();
            // Other settings would get 409.
            let again = cluster.node(2).send("PUT", "/channels/room:1", &[], ROOM);
            assert_eq!((again.status, &again.json()["data"]["presenceState"]), (200, &json!(true)), "{snapshots}");
        }
    });
}
