//! How connections are distributed over shards. The other scenarios run with 1, 2 and 16 shards, and so show that the shards
//! behave as one node.

use std::collections::BTreeMap;
use std::thread;

use serde_json::json;
use wrs_tests::real::{Http, Ws, scenario, upgrade_request};

/// With 1,000 clients, no shard has more than 1.2 times the mean. Like a real client, each first makes a REST request on a
/// short-lived connection. A client id contains 16 digits for the node, followed by 4 for the shard.
#[test]
#[ignore = "long: scripts/test-long"]
fn connections_are_spread_evenly() {
    scenario(|runtime| {
        const CLIENTS: usize = 1_000;
        let server = runtime.start(&[]);
        let channel = server.channel("echo");
        let mut clients: Vec<Http> = Vec::new();
        let mut counts: BTreeMap<String, usize> = BTreeMap::new();
        for _ in 0..CLIENTS {
            assert_eq!(server.get(&channel.resource()).status, 200);
            let mut http = server.http();
            http.write(upgrade_request(&channel.path(""), &[]));
            let response = http.read();
            assert_eq!(response.status, 101);
            *counts.entry(response.header("WRS-Client-Id").unwrap()[16..20].to_owned()).or_default() += 1;
            clients.push(http);
        }
        let shards = usize::from(runtime.shards);
        assert_eq!(counts.len(), shards, "every shard has some: {counts:?}");
        let most = *counts.values().max().unwrap();
        assert!(most * shards * 10 <= CLIENTS * 12, "more than 1.2 times the mean: {counts:?}");
        assert_eq!(server.clients(&channel), CLIENTS as u64);
    });
}

#[test]
fn a_channel_spans_all_shards() {
    scenario(|runtime| {
        let server = runtime.start(&[]);
        let count = usize::from(runtime.shards) + 1;
        for pattern in ["pub-sub", "req-repl"] {
            let channel = server.channel(pattern);
            let mut clients: Vec<Ws> = (0..count).map(|_| server.join(&channel)).collect();
            thread::yield_now();
            for sender in 0..count {
                clients[sender].send(&json!({"type": "request", "from": sender}).to_string());
                for (other, client) in clients.iter_mut().enumerate() {
                    if pattern == "pub-sub" || other != sender {
                        assert_eq!(client.json()["from"], sender, "{pattern}");
                    }
                }
            }
            assert_eq!(server.clients(&channel), count as u64);
        }
    });
}
