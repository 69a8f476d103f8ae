//! Wildcard subscriptions in a cluster.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use wrs_tests::real::{API_TOKEN, Server, Ws, scenario};

use crate::catalogue::Dirs;

const SETTINGS: [&str; 4] = [
    "WRS_AUTH=true",
    "WRS_AUTH_TOKEN=0123456789abcdef0123456789abcdef",
    "WRS_AUTH_RESOURCES=manage",
    r#"WRS_NAMESPACES={"memory":{"pattern":"pub-sub","history":{"size":1},"wildcards":true},
        "disk":{"pattern":"pub-sub","durable":true,"wildcards":true},"live":{"pattern":"pub-sub","wildcards":true}}"#,
];
const CHANNELS: usize = 9;

fn publish(server: &Server, name: &str, text: &str) {
    let response = server.post(&format!("/channels/{name}/messages?auth={API_TOKEN}"), text);
    assert_eq!(response.status, 200, "{name}: {}", response.json());
}

/// Returns the socket, and the response to its subscription.
fn subscribe(server: &Server, pattern: &str, since: &str) -> (Ws, Value) {
    let mut socket = server.connect(&format!("/connect?channels={pattern}&since={since}&auth={API_TOKEN}"), &[]);
    assert_eq!(socket.json()["event"], "hello");
    let response = socket.json();
    (socket, response)
}

/// The latest data of each channel between the last `gap` and the next `synced`.
fn snapshot(socket: &mut Ws) -> BTreeMap<String, Value> {
    let mut values = BTreeMap::new();
    loop {
        let frame = socket.json();
        match frame["event"].as_str() {
            Some("synced") => return values,
            Some("gap") => values.clear(),
            None => _ = values.insert(frame["channel"].as_str().unwrap().to_owned(), frame["data"].clone()),
            Some(_) => panic!("unexpected {frame}"),
        }
    }
}

#[test]
fn a_mirror_follows_all_nodes_through_a_failure() {
    scenario(|runtime| {
        let (_dirs, mut cluster) = Dirs::cluster(runtime, "wildcards", &SETTINGS);
        let names = |namespace: &'static str| (0..CHANNELS).map(move |number| format!("{namespace}:{number}"));
        let all = |namespace, data| names(namespace).map(|name| (name, json!(data))).collect::<BTreeMap<_, _>>();
        let mut sockets = Vec::new();
        for namespace in ["memory", "disk", "live"] {
            for (name, number) in names(namespace).zip(0..) {
                publish(cluster.node(number % 3), &name, "old");
            }
            let since = if namespace == "live" { "now" } else { "-1" };
            let (mut socket, response) = subscribe(cluster.node(0), &format!("{namespace}:*"), since);
            assert_eq!(response["event"], "open");
            if namespace != "live" {
                assert_eq!(snapshot(&mut socket), all(namespace, "old"));
            }
            for (name, number) in names(namespace).zip(1..) {
                publish(cluster.node(number % 3), &name, "new");
                let message = socket.json();
                assert_eq!([&message["channel"], &message["data"]], [&json!(name), &json!("new")]);
            }
            sockets.push((namespace, socket));
        }
        cluster.kill(2);
        for (namespace, socket) in &mut sockets {
            assert_eq!(socket.json()["event"], "gap");
            if *namespace != "live" {
                assert_eq!(snapshot(socket), all(namespace, "new"));
            }
        }
        let (_, socket) = &mut sockets[0];
        assert_eq!(cluster.node(1).delete(&format!("/channels/memory:3?auth={API_TOKEN}")).status, 200);
        assert_eq!(socket.json(), json!({"event": "removed", "channel": "memory:3", "match": "memory:*"}));
    });
}
