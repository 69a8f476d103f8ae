//! The memory of a channel must not grow with the number of shards, and its history must count what it allocates.

// Tests report failures by panicking.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

use wrs_benches::counting::Tally;
use wrs_benches::micro::node::{Conn, Node};
use wrs_core::config::Config;

/// The number of measured channels. The same number is created first, so that most shards have allocated their tables.
const CHANNELS: i64 = 128;

/// One keep-alive connection to a node.
struct Backend {
    node: Node,
    conn: Conn,
}

impl Backend {
    fn request(&mut self, method: &str, target: &str, body: &str) -> String {
        let request = format!("{method} {target} HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        let response = self.node.ask(self.conn, request.as_bytes());
        assert!(response.starts_with("HTTP/1.1 20"), "{response}");
        response
    }

    /// The memory that counts towards `WRS_HISTORY_MEMORY`.
    fn history_bytes(&mut self) -> i64 {
        let metrics = self.request("GET", "/metrics", "");
        metrics.lines().find_map(|line| line.strip_prefix("wrs_history_bytes ")).unwrap().parse().unwrap()
    }

    /// Creates a channel, and posts a body to one of its resources.
    fn create_and_post(&mut self, settings: &str, resource: &str, body: &str) {
        let response = self.request("POST", "/channels", settings);
        let (id, token) = (field(&response, "id"), field(&response, "token"));
        self.request("POST", &format!("/channels/{id}/{resource}?token={token}"), body);
    }
}

fn field<'r>(response: &'r str, name: &str) -> &'r str {
    response.split_once(&format!(r#""{name}":""#)).unwrap().1.split_once('"').unwrap().0
}

fn bytes_per_channel(shards: u16, create: fn(&mut Backend, i64)) -> i64 {
    let mut node = Node::new(shards, false);
    let mut backend = Backend { conn: node.open(usize::from(shards) - 1), node };
    for number in CHANNELS..2 * CHANNELS {
        create(&mut backend, number);
    }
    let before = Tally::so_far();
    for number in 0..CHANNELS {
        create(&mut backend, number);
    }
    Tally::so_far().since(before).live / CHANNELS
}

fn check(create: fn(&mut Backend, i64)) {
    let (one, many) = (bytes_per_channel(1, create), bytes_per_channel(64, create));
    println!("{one} B with 1 shard, {many} B with 64");
    assert!(one > 0 && many <= 2 * one, "{one} B with 1 shard, {many} B with 64");
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_channel_with_an_id() {
    check(|backend, _| _ = backend.request("POST", "/channels", r#"{"pattern":"pub-sub"}"#));
}

#[test]
fn a_channel_with_a_name_and_a_timeout() {
    check(|backend, number| {
        backend.request("PUT", &format!("/channels/user:{number}"), r#"{"pattern":"pub-sub","timeout":"1h"}"#);
    });
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_channel_with_a_message_in_its_history() {
    check(|backend, _| backend.create_and_post(r#"{"pattern":"pub-sub","history":true}"#, "messages", "hello"));
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_channel_with_a_scoped_token() {
    check(|backend, _| backend.create_and_post(r#"{"pattern":"pub-sub"}"#, "tokens", r#"{"may":["receive"]}"#));
}

/// A million channels with a latest value must fit into 1 GiB, and the channels themselves take almost half of that.
#[test]
#[ignore = "long: scripts/test-long"]
fn a_latest_value_adds_little_to_its_channel() {
    const DEVICES: i64 = 600;
    // With short lists, a few channels count as many.
    let mut node = Node::of(Config { shards: 2, list_chunk: 2, ..Config::default() });
    let mut backend = Backend { conn: node.open(0), node };
    let create = |device| {
        let path = format!("/channels/device:acme:{device}");
        let created = backend.request("PUT", &path, r#"{"pattern":"pub-sub","history":{"size":1,"ttl":"1d"}}"#);
        format!("{path}/messages?token={}", field(&created, "token"))
    };
    let targets: Vec<_> = (0..DEVICES).map(create).collect();
    let connections = [backend.conn, backend.node.open(1)];
    let before = Tally::so_far();
    for conn in connections {
        backend.conn = conn;
        for target in &targets {
            backend.request("POST", target, &"x".repeat(64));
        }
    }
    let bytes = Tally::so_far().since(before).live / DEVICES;
    assert!((64..=580).contains(&bytes), "{bytes} B");
}

/// Publishes to each of some latest values with the keys `0..count`, and checks that the memory which this adds is counted. Returns
/// that memory per channel.
fn check_keys(count: usize, key: fn(usize) -> String) -> i64 {
    const DEVICES: i64 = 32;
    let mut node = Node::new(1, false);
    let mut backend = Backend { conn: node.open(0), node };
    let create = |device| {
        let path = format!("/channels/device:{device}");
        let created = backend.request("PUT", &path, r#"{"pattern":"pub-sub","history":{"size":1}}"#);
        let target = format!("{path}/messages?keys=strict&token={}", field(&created, "token"));
        backend.request("POST", &target, "x");
        target
    };
    let targets: Vec<_> = (0..DEVICES).map(create).collect();
    let counted_before = backend.history_bytes();
    let before = Tally::so_far();
    for key in (0..count).map(key) {
        for target in &targets {
            let request =
                format!("POST {target} HTTP/1.1\r\nHost: a\r\nIdempotency-Key: {key}\r\nContent-Length: 1\r\n\r\nx");
            assert!(backend.node.ask(backend.conn, request.as_bytes()).starts_with("HTTP/1.1 200"));
        }
    }
    let counted = (backend.history_bytes() - counted_before) / DEVICES;
    let allocated = Tally::so_far().since(before).live / DEVICES;
    println!("{count} keys: {allocated} B allocated, {counted} B counted");
    assert!((counted * 6 / 10..=counted * 12 / 10).contains(&allocated), "{allocated} B count as {counted}");
    allocated
}

#[test]
#[ignore = "long: scripts/test-long"]
fn the_records_of_publishers_count_what_they_allocate() {
    let [first, ..] = [1, 2, 16, 17, 60].map(|count| check_keys(count, |publisher| format!("~{publisher:022}.0.0")));
    assert!((64..=210).contains(&first), "the first record takes {first} B");
}

#[test]
fn a_record_grows_only_with_unsettled_messages() {
    // The gaps are the publisher's messages to other channels.
    let settled = check_keys(20, |step| format!("~{:022}.{1}.{1}", 0, 2 * step));
    let unsettled = check_keys(20, |step| format!("~{:022}.{}.0", 0, 2 * step));
    assert!(settled <= 210 && unsettled > 2 * settled, "{settled} B and {unsettled} B");
}

#[test]
#[ignore = "long: scripts/test-long"]
fn idempotency_keys_count_what_they_allocate() {
    let [first, ..] = [1, 2, 16, 17, 60].map(|count| check_keys(count, |number| format!("order-{number}")));
    assert!((64..=220).contains(&first), "the first key takes {first} B");
}
