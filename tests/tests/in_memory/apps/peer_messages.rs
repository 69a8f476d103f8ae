//! Messages from other nodes that cannot be decoded.

use std::time::Duration;

use wrs_core::id::ShardId;
use wrs_core::unstable::id::{ChannelId, ClientId};
use wrs_core::unstable::peer_message::{LinkMessage, from_link};
use wrs_tests::kit::node::Node;

const METRICS: &[u8] = b"GET /metrics HTTP/1.1\r\nHost: a\r\n\r\n";
/// The tag of a wildcard's announcement, without the fields that must follow.
const TRUNCATED: &[u8] = b"\xb1\x01\x07";
const UNKNOWN: &[u8] = b"\xfe\x01 and a secret";

fn sender() -> ClientId {
    ClientId::parse("00000000000000070000000000000001").unwrap()
}

fn send_unicast(node: &mut Node, payload: &'static [u8]) {
    let from = (sender().session, ShardId(0));
    node.send_to_shard(ShardId(0), from_link(LinkMessage::EncodedUnicast { to: from, from, payload: payload.into() }));
}

#[test]
fn undecodable_messages_are_counted_and_logged_at_a_limited_rate() {
    let mut node = Node::start(&[]);
    node.may_drop_messages = true;
    node.lines.clear();
    for payload in [TRUNCATED, UNKNOWN, TRUNCATED, TRUNCATED] {
        send_unicast(&mut node, payload);
    }
    node.advance(Duration::from_secs(10));
    let (channel, payload) = (ChannelId::from_bits(1, 4), b"\x40"[..].into());
    node.send_to_shard(ShardId(0), from_link(LinkMessage::EncodedBroadcast { channel, from: sender(), payload }));

    let lines: Vec<_> = node.lines.iter().filter(|line| line.contains("message-")).collect();
    let expected = [
        r#"warn message-undecodable life=0000000000000007 kind="unicast-b1-01" bytes=3 times=1"#,
        r#"warn message-unknown life=0000000000000007 kind="unicast-fe-01" bytes=15 times=1"#,
        r#"warn message-undecodable life=0000000000000007 kind="broadcast-40" bytes=1 times=3"#,
    ];
    assert_eq!(lines, expected);
    let conn = node.open([127, 0, 0, 1].into(), false);
    node.write(conn, METRICS);
    for series in
        [r#"wrs_link_undecodable_total{reason="malformed"} 4"#, r#"wrs_link_undecodable_total{reason="unknown"} 1"#]
    {
        assert!(node.text(conn).lines().any(|line| line == series), "{}", node.text(conn));
    }
}

#[test]
#[should_panic = "shard 0 logs warn message-undecodable"]
fn an_undecodable_message_fails_any_other_test() {
    send_unicast(&mut Node::start(&[]), TRUNCATED);
}
