//! Revocations, deletions and evictions end many clients and subscriptions in steps.

use serde_json::{Value, json};

use super::outbound::{STEP, finish_in_steps};
use super::rig::{Channel, Node, frame, request, upgrade};

const PUB_SUB: &str = r#"{"pattern":"pub-sub"}"#;
/// The most multiplexed subscriptions that a shard ends in one iteration.
const SUBSCRIPTION_STEP: usize = STEP / 5 + 2;

/// Returns the channel with a scoped token in the place of its own, and the request that revokes that token.
fn scoped(node: &mut Node, channel: &Channel) -> (Channel, bytes::Bytes) {
    let response = node.request(request("POST", &channel.path("/tokens", ""), br#"{"may":["send","receive"]}"#));
    let created: Value = serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap();
    let field = |name: &str| created.pointer(name).and_then(Value::as_str).expect(&response).to_owned();
    let revocation = request("DELETE", &channel.path(&format!("/tokens/{}", field("/data/id")), ""), b"");
    (Channel { id: channel.id.clone(), token: field("/token") }, revocation)
}

fn operate(node: &mut Node, conn: usize, operation: &Value) {
    node.write(conn, frame(0x81, operation.to_string().as_bytes()));
}

fn subscribe_multiplexed(node: &mut Node, channel: &Channel) -> usize {
    let conn = node.open(upgrade("/connect", ""));
    node.now = node.now + std::time::Duration::from_micros(1);
    node.read(conn);
    operate(node, conn, &json!({"op": "subscribe", "channel": channel.id, "token": channel.token}));
    assert!(node.text(conn).contains("\"open\""), "{}", node.text(conn));
    conn
}

/// Checks that a revocation is confirmed after its last client has ended, and not before.
fn finish_revocation(node: &mut Node, revocation: usize, conns: &[usize], step: usize, end: &str) {
    finish_in_steps(node, conns, step, |node, conn| {
        let has_ended = node.text(conn).contains(end);
        assert!(has_ended || node.conns[revocation].sent.is_empty(), "the revocation is confirmed early");
        has_ended
    });
    node.iterate(1);
    assert!(node.text(revocation).starts_with("HTTP/1.1 200 "), "{}", node.text(revocation));
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_revoked_token_closes_its_clients_in_steps() {
    let mut node = Node::with(|config| config.shards = 1);
    let channel = node.create(PUB_SUB);
    let (scoped, revocation) = scoped(&mut node, &channel);
    let conns: Vec<usize> = (0..5_000).map(|_| node.join(0, &scoped, "")).collect();
    let (subscriber, last) = (node.join(0, &channel, ""), conns[4_999]);
    let revocation = node.open(revocation);
    node.read(revocation);
    assert!(!node.conns[last].is_ended);
    node.write(last, frame(0x81, b"too late"));
    assert!(node.conns[last].is_ended && node.conns[subscriber].sent.is_empty());
    finish_revocation(&mut node, revocation, &conns, STEP, "token revoked or expired");
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_revoked_token_ends_multiplexed_subscriptions_in_steps() {
    let mut node = Node::with(|config| config.shards = 1);
    let channel = node.create(PUB_SUB);
    let (scoped, revocation) = scoped(&mut node, &channel);
    let conns: Vec<usize> = (0..2_000).map(|_| subscribe_multiplexed(&mut node, &scoped)).collect();
    let (subscriber, last) = (node.join(0, &channel, ""), conns[1_999]);
    let revocation = node.open(revocation);
    node.read(revocation);
    assert!(!node.text(last).contains("\"code\":4401"));
    operate(&mut node, last, &json!({"op": "publish", "channel": channel.id, "data": "too late"}));
    assert!(node.text(last).contains("\"code\":4401") && node.conns[subscriber].sent.is_empty());
    finish_revocation(&mut node, revocation, &conns, SUBSCRIPTION_STEP, "\"code\":4401");
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_deleted_channel_ends_multiplexed_subscriptions_in_steps() {
    let mut node = Node::with(|config| config.shards = 1);
    let channel = node.create(PUB_SUB);
    let conns: Vec<usize> = (0..2_000).map(|_| subscribe_multiplexed(&mut node, &channel)).collect();
    assert!(node.request(request("DELETE", &channel.path("", ""), b"")).starts_with("HTTP/1.1 200 "));
    let (next, last) = (node.create(PUB_SUB), conns[1_999]);
    let subscriber = node.join(0, &next, "");
    assert!(!node.text(last).contains("unsubscribed"));
    operate(&mut node, last, &json!({"op": "publish", "channel": channel.id, "data": "too late"}));
    assert!(node.conns[subscriber].sent.is_empty(), "a late message must not reach the next channel");
    finish_in_steps(&mut node, &conns, SUBSCRIPTION_STEP, |node, conn| node.text(conn).contains("unsubscribed"));
    assert!(conns.iter().all(|conn| !node.conns[*conn].is_ended));
}

#[test]
#[ignore = "long: scripts/test-long"]
fn an_eviction_closes_clients_in_steps() {
    let mut node = Node::new();
    let channel = node.create(PUB_SUB);
    let conns: Vec<usize> = (0..5_000).map(|_| node.join(1, &channel, "")).collect();
    node.evict(1);
    finish_in_steps(&mut node, &conns, STEP, |node, conn| node.conns[conn].is_ended);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn an_eviction_refuses_pending_handshakes_in_steps() {
    let mut node = Node::with(|config| config.list_chunk = 8);
    let channel = node.create(PUB_SUB);
    node.is_stalled = true;
    let conns: Vec<usize> = (0..5_000).map(|_| node.open_on(1, upgrade(&channel.path("/connect", ""), ""))).collect();
    node.iterate(1);
    node.evict(1);
    finish_in_steps(&mut node, &conns, STEP, |node, conn| node.text(conn).starts_with("HTTP/1.1 503 "));
}
