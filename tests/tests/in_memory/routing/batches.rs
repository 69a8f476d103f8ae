//! `POST /messages` to many channels stays together between the shards.

use std::time::Duration;

use serde_json::{Value, json};
use wrs_core::config::{HostFacts, Options};
use wrs_tests::kit::cluster::{At, Cluster, Conn};
use wrs_tests::mutation::{self, Mutation};

const API_TOKEN: &str = "0123456789abcdef0123456789abcdef";
const SHARDS: usize = 4;

fn start(nodes: usize) -> Cluster {
    let allow = json!({"channels": "user:*", "may": "receive", "anonymous": true});
    let user = json!({"pattern": "pub-sub", "history": {"size": 1, "ttl": "10s"}, "timeout": "10s", "allow": allow});
    let namespaces = json!({"user": user}).to_string();
    let settings = [("WRS_AUTH_TOKEN", API_TOKEN), ("WRS_AUTH_RESOURCES", "manage"), ("WRS_NAMESPACES", &namespaces)];
    let variables = settings.map(|(name, value)| (name.into(), value.into()));
    let (parsed, options) = Options::parse_os([], variables, &HostFacts::default()).unwrap();
    Cluster::with_options(nodes, SHARDS, parsed.config, &options, 1)
}

/// Starts a request to the channels of this many users.
fn send(cluster: &mut Cluster, at: At, users: usize, data: &str) -> Conn {
    let channels: Vec<_> = (0..users).map(|user| format!("user:{user}")).collect();
    let body = json!({"messages": [{"channels": channels, "data": data}]}).to_string();
    let head = format!("POST /messages HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer {API_TOKEN}");
    let conn = cluster.open(at);
    cluster.write(conn, format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).as_bytes());
    conn
}

/// A large request can wait a few times for room for its copies.
fn response(cluster: &mut Cluster, conn: Conn) -> Value {
    let response = (0..20).find_map(|_| {
        cluster.advance(Duration::from_millis(1));
        cluster.response(conn)
    });
    serde_json::from_slice(&response.unwrap().body).unwrap()
}

/// Returns the results of such a request, and the number of peer messages that it has taken.
fn publish(cluster: &mut Cluster, at: At, users: usize, data: &str) -> (Vec<Value>, u64) {
    let before = cluster.peer_messages();
    let conn = send(cluster, at, users, data);
    let mut response = response(cluster, conn);
    assert_eq!(response["failed"], 0, "{}", response["message"]);
    assert!(!cluster.is_paused(conn));
    (std::mem::take(response["data"].as_array_mut().unwrap()), cluster.peer_messages() - before)
}

#[test]
fn the_messages_around_invalid_ones_keep_their_order_on_every_node() {
    let cluster = &mut start(3);
    let channels = Vec::from_iter((0..12).map(|user| format!("user:{user}")));
    let (valid, invalid) = (json!({"channels": channels, "data": "x"}), json!({"channels": channels}));
    let body = json!({"messages": [valid, invalid, valid]}).to_string();
    let head = format!("POST /messages?errors=each HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer {API_TOKEN}");
    let conn = cluster.open((1, 1));
    cluster.write(conn, format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).as_bytes());
    let response = response(cluster, conn);
    let outcomes = response["data"].as_array().unwrap().iter().map(|result| match result["cursor"].as_str() {
        Some(cursor) => cursor.rsplit('-').next().unwrap(),
        None => result["code"].as_str().unwrap(),
    });
    assert_eq!(Vec::from_iter(outcomes), [["1"; 12], ["malformed"; 12], ["2"; 12]].concat());
}

/// Delays the parts for one shard until the timeout of their channels has passed. Returns whether all have reached those channels.
fn delayed_parts_keep_their_channels(nodes: usize) -> bool {
    const USERS: usize = 100;
    let cluster = &mut start(nodes);
    publish(cluster, (0, 1), USERS, "1");
    cluster.advance(Duration::from_millis(9_900));
    cluster.hold((0, 1), (0, 2));
    let conn = send(cluster, (0, 1), USERS, "2");
    cluster.advance(Duration::from_millis(500));
    cluster.release();
    let response = response(cluster, conn);
    let (later, _) = publish(cluster, (0, 1), USERS, "3");
    response["failed"] == 0 && later.iter().all(|result| result["cursor"].as_str().unwrap().ends_with("-3"))
}

#[test]
fn a_channel_does_not_expire_while_a_part_is_on_its_way() {
    assert!([1, 3].into_iter().all(delayed_parts_keep_their_channels));
}

#[test]
#[ignore = "needs the copy with mutants: scripts/test-long mutants"]
fn the_mutant_that_expires_a_channel_under_a_part_is_noticed() {
    mutation::switch_on(Some(Mutation::ExpiresUnderPart));
    assert!(![1, 3].into_iter().any(delayed_parts_keep_their_channels));
}

#[test]
fn creation_publish_and_expiry_take_a_few_messages_for_each_shard() {
    const USERS: usize = 1_000;
    let cluster = &mut start(1);
    let (_, creation) = publish(cluster, (0, 1), USERS, "1");
    assert!(creation < 150, "{creation} messages");
    let (_, messages) = publish(cluster, (0, 2), USERS, "2");
    assert_eq!(messages, 2 * (SHARDS as u64 - 1));

    cluster.advance(Duration::from_millis(9_900));
    let before = cluster.peer_messages();
    for _ in 0..20 {
        cluster.advance(Duration::from_millis(10));
    }
    let expiry = cluster.peer_messages() - before;
    assert!(expiry < 300, "{expiry} messages");
    let (results, _) = publish(cluster, (0, 2), USERS, "3");
    assert!(
        results.iter().all(|result| result["cursor"].as_str().unwrap().ends_with("-1")),
        "a channel has not expired"
    );
}

#[test]
fn each_pair_counts_and_reaches_its_subscribers() {
    const USERS: usize = 12;
    for nodes in [1, 3] {
        let cluster = &mut start(nodes);
        publish(cluster, (0, 0), USERS, "0");
        let shards = cluster.shards();
        let mut conns = Vec::new();
        for user in 0..USERS {
            for number in 0..user % 3 {
                conns.push(
                    cluster
                        .websocket(shards[(user + number) % shards.len()], &format!("/channels/user:{user}/connect")),
                );
            }
        }
        cluster.advance(Duration::from_millis(250));
        for at in shards {
            let (results, _) = publish(cluster, at, USERS, "1");
            assert!(results.iter().enumerate().all(|(user, result)| result["clients"] == user % 3), "{results:?}");
            assert!(conns.iter().all(|conn| cluster.messages(*conn) == [1]));
        }
    }
}

/// Each request has more bytes than a step, and than the window between two shards.
#[test]
#[ignore = "long: scripts/test-long"]
fn large_messages_return_their_credit() {
    for nodes in [1, 3] {
        let cluster = &mut start(nodes);
        for _ in 0..4 {
            publish(cluster, (0, 1), 30, &"x".repeat(500_000));
        }
    }
}
