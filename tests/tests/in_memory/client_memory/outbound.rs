//! Equal output is shared, and work for many clients is spread over iterations.

use super::rig::{Channel, KIB, MIB, Node, frame, request, upgrade};

const HISTORY: &str = r#"{"pattern":"pub-sub","history":{"size":10000,"bytes":"8MiB"}}"#;
/// The most clients that a shard serves in one iteration: new tasks, and queued ones.
pub(crate) const STEP: usize = 2 * 2_048;

fn publish(node: &mut Node, channel: &Channel, bytes: usize) {
    let response = node.request(request("POST", &channel.path("/messages", ""), &vec![b'x'; bytes]));
    assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
}

fn get(channel: &Channel, resource: &str, query: &str) -> bytes::Bytes {
    request("GET", &channel.path(resource, query), b"")
}

/// Iterates until `is_done` holds for all connections. Checks that no iteration completes more than `step` of them.
pub(crate) fn finish_in_steps(node: &mut Node, conns: &[usize], step: usize, is_done: impl Fn(&Node, usize) -> bool) {
    let mut before = 0;
    for _ in 0..conns.len() {
        let done = conns.iter().filter(|conn| is_done(node, **conn)).count();
        assert!(done - before <= step, "{} in one iteration", done - before);
        if done == conns.len() {
            return;
        }
        before = done;
        node.iterate(1);
    }
    panic!("only {before} of {} are done", conns.len());
}

#[test]
fn long_polls_share_one_response_body() {
    let mut node = Node::new();
    let channel = node.create(HISTORY);
    let poll = |limit| get(&channel, "/messages", &format!("&wait=60s&limit={limit}"));
    let conns: Vec<usize> = (1..=500).map(|limit| node.open(poll(limit))).collect();
    node.run(20);
    publish(&mut node, &channel, MIB);
    assert!(conns.iter().all(|conn| node.bytes_sent(*conn) > MIB));
    assert!(node.distinct_bytes(&conns) < 3 * MIB);
    let text = node.text(conns[0]);
    let (head, body) = text.split_once("\r\n\r\n").unwrap();
    assert!(head.contains(&format!("Content-Length: {}", body.len())), "{head}");
    assert_eq!(serde_json::from_str::<serde_json::Value>(body).unwrap()["data"][0]["data"], "x".repeat(MIB));
    for conn in &mut node.conns {
        conn.sent.clear();
    }
    node.run(1_100);
    assert_eq!(node.memory.used(), 0);
}

#[test]
fn requests_that_take_one_message_share_it() {
    let mut node = Node::new();
    let channel = node.create(r#"{"pattern":"req-repl"}"#);
    let conns: Vec<usize> = (0..100).map(|_| node.open(get(&channel, "/messages", "&wait=60s"))).collect();
    node.run(20);
    node.request(request("POST", &channel.path("/requests", ""), &vec![b'x'; 500 * KIB]));
    assert!(conns.iter().all(|conn| node.bytes_sent(*conn) > 500 * KIB));
    assert!(node.distinct_bytes(&conns) < MIB + 100 * KIB);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn long_polls_get_their_responses_in_steps() {
    let mut node = Node::new();
    let channel = node.create(HISTORY);
    let conns: Vec<usize> = (0..10_000).map(|_| node.open_on(0, get(&channel, "/messages", "&wait=60s"))).collect();
    node.run(100);
    publish(&mut node, &channel, 5);
    finish_in_steps(&mut node, &conns, STEP, |node, conn| node.text(conn).contains("xxxxx"));
}

#[test]
#[ignore = "long: scripts/test-long"]
fn stalled_readers_share_pages_and_are_served_in_steps() {
    for resource in ["/events", "/stream", "/messages", "/connect"] {
        let mut node = Node::with(|config| config.shards = 1);
        let (channel, other) = (node.create(HISTORY), node.create(HISTORY));
        for _ in 0..100 {
            publish(&mut node, &channel, 10 * KIB);
        }
        publish(&mut node, &other, 5);
        let bytes = match resource {
            "/connect" => upgrade(&channel.path(resource, "&since=all"), ""),
            _ => get(&channel, resource, "&since=all"),
        };
        let conns: Vec<usize> = (0..500).map(|_| node.open(bytes.clone())).collect();
        let unrelated = node.open(get(&other, "/messages", ""));
        node.run(20);
        assert!(node.text(unrelated).contains("xxxxx"), "{resource}: channels take turns");
        finish_in_steps(&mut node, &conns, 70, |node, conn| node.bytes_sent(conn) > 200 * KIB);
        assert!(node.distinct_bytes(&conns) < MIB, "{resource}");
    }
}

#[test]
fn a_shared_page_has_the_same_bytes_as_the_live_messages() {
    let mut node = Node::new();
    let channel = node.create(HISTORY);
    let live = node.open(get(&channel, "/events", "&since=all"));
    node.iterate(1);
    let greeting = node.conns[live].sent.len();
    for _ in 0..100 {
        publish(&mut node, &channel, 10 * KIB);
    }
    for _ in 0..4 {
        let late = node.open(get(&channel, "/events", "&since=all"));
        for _ in 0..10 {
            node.iterate(1);
            node.flush(late);
        }
        assert!(node.conns[late].sent[greeting..].concat() == node.conns[live].sent[greeting..].concat());
    }
}

#[test]
fn pages_wait_at_the_primary_while_the_reader_shard_is_behind() {
    let mut node = Node::new();
    let channel = node.create(HISTORY);
    for _ in 0..30 {
        publish(&mut node, &channel, 10 * KIB);
    }
    let conns: Vec<usize> = (0..400).map(|_| node.open(get(&channel, "/messages", ""))).collect();
    node.iterate(1);
    node.is_stalled = true;
    node.run(1_000);
    assert!(node.memory.used() < MIB, "pages beyond the window are charged");
    node.is_stalled = false;
    finish_in_steps(&mut node, &conns, conns.len(), |node, conn| node.bytes_sent(conn) > 200 * KIB);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_deleted_channel_closes_its_clients_in_steps() {
    let mut node = Node::with(|config| config.shards = 1);
    let channel = node.create(r#"{"pattern":"pub-sub"}"#);
    let conns: Vec<usize> = (0..10_000).map(|_| node.join(0, &channel, "")).collect();
    assert!(node.request(request("DELETE", &channel.path("", ""), b"")).starts_with("HTTP/1.1 200 "));
    let (next, last) = (node.create(r#"{"pattern":"pub-sub"}"#), conns[9_999]);
    let subscriber = node.join(0, &next, "");
    assert!(!node.conns[last].is_ended);
    node.write(last, frame(0x81, b"too late"));
    assert!(
        node.conns[last].is_ended && node.conns[subscriber].sent.is_empty(),
        "a late message must not reach the next channel"
    );
    finish_in_steps(&mut node, &conns, STEP, |node, conn| node.text(conn).contains("channel deleted"));
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_drain_closes_clients_and_completes_polls_in_steps() {
    let mut node = Node::with(|config| config.shards = 1);
    let (channel, history) = (node.create(r#"{"pattern":"pub-sub"}"#), node.create(HISTORY));
    let mut conns: Vec<usize> = (0..5_000).map(|_| node.join(0, &channel, "")).collect();
    conns.extend((0..5_000).map(|_| node.open(get(&history, "/messages", "&wait=60s"))));
    node.run(100);
    node.drain();
    finish_in_steps(&mut node, &conns, STEP, |node, conn| node.conns[conn].is_ended);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn timers_that_expire_together_run_in_steps() {
    let mut node = Node::with(|config| config.shards = 1);
    let channel = node.create(r#"{"pattern":"pub-sub"}"#);
    let conns: Vec<usize> = (0..10_000).map(|_| node.join(0, &channel, "")).collect();
    node.iterate(30_000);
    finish_in_steps(&mut node, &conns, STEP, |node, conn| node.bytes_sent(conn) > 0);
}
