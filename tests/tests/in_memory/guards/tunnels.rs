//! The guards of tunnels, which have no channel and so no column in the table.

use std::time::Duration;

use wrs_tests::kit::client::{Piece, upgrade};
use wrs_tests::kit::node::{Conn, Node};

use super::world::API_TOKEN;

fn start(settings: &[&str]) -> Node {
    let token = format!("WRS_AUTH_TOKEN={API_TOKEN}");
    Node::start(&[&["WRS_AUTH=true", &token, "WRS_TUNNELS=cache=cache.example:6379"], settings].concat())
}

fn request(node: &mut Node, name: &str, token: &str, fields: &str) -> Conn {
    let conn = node.open([192, 0, 2, 2].into(), false);
    node.write(conn, upgrade(&format!("/tunnels/{name}?auth={token}"), fields).as_bytes());
    conn
}

/// Returns the client's and the target's end of a new tunnel.
fn open(node: &mut Node) -> (Conn, Conn) {
    let client = request(node, "cache", API_TOKEN, "");
    let dial = node.dials.pop_front().unwrap();
    assert_eq!(dial.address, "cache.example:6379");
    let target = node.accept_dial(&dial);
    assert_eq!(node.response(client).unwrap().status, 101);
    (client, target)
}

#[track_caller]
fn assert_refused(node: &Node, conn: Conn, status: u16) {
    assert_eq!(node.response(conn).unwrap().status, status);
    assert!(node.dials.is_empty(), "the target is contacted for a refused client");
}

pub(crate) fn close_code(node: &Node, conn: Conn) -> Option<u16> {
    node.pieces(conn).into_iter().find_map(|piece| match piece {
        Piece::Frame(0x88, payload) => payload.first_chunk().copied().map(u16::from_be_bytes),
        _ => None,
    })
}

#[test]
fn a_client_needs_a_token_an_allowed_origin_and_a_listed_name() {
    let mut node = start(&["WRS_ALLOWED_ORIGINS=https://good.example"]);
    for (name, token, fields, status) in [
        ("cache", "", "", 401),
        ("cache", "wrong", "", 401),
        ("cache", API_TOKEN, "Origin: https://evil.example\r\n", 403),
        ("other", API_TOKEN, "", 404),
        ("cache.example:6379", API_TOKEN, "", 404),
    ] {
        let conn = request(&mut node, name, token, fields);
        assert_refused(&node, conn, status);
    }
    open(&mut node);
}

#[test]
fn a_tunnel_counts_as_two_clients_until_it_ends() {
    for (limit, status) in [("WRS_MAX_CLIENTS=3", 503), ("WRS_MAX_CLIENTS_PER_ADDRESS=3", 429)] {
        let mut node = start(&[limit]);
        let (first, _) = open(&mut node);
        let excess = request(&mut node, "cache", API_TOKEN, "");
        assert_refused(&node, excess, status);
        node.disconnect(first);
        open(&mut node);
    }
}

#[test]
fn an_oversized_message_closes_only_its_tunnel() {
    let mut node = start(&["WRS_MAX_MESSAGE_SIZE=1024"]);
    let [(client, target), (other, other_target)] = [(); 2].map(|()| open(&mut node));
    node.write_text(client, &"b".repeat(1025));
    node.write_text(other, &"a".repeat(1024));
    assert_eq!(
        (close_code(&node, client), node.text(target), node.has_ended(target)),
        (Some(1009), String::new(), true)
    );
    assert_eq!(node.text(other_target), "a".repeat(1024));
}

#[test]
fn the_message_rate_delays_a_client() {
    let mut node = start(&["WRS_MAX_MESSAGE_RATE=5"]);
    let (client, target) = open(&mut node);
    node.advance(Duration::from_secs(1));
    for _ in 0..20 {
        node.write_text(client, "x");
    }
    for expected in [5, 10, 15, 20] {
        assert_eq!(node.text(target).len(), expected);
        for _ in 0..10 {
            node.advance(Duration::from_millis(100));
        }
    }
}

#[test]
fn a_stalled_side_pauses_the_other() {
    let mut node = start(&[]);
    let (client, target) = open(&mut node);
    let part = "a".repeat(64 << 10);
    for (reader, writer) in [(client, target), (target, client)] {
        node.stall(reader);
        for _ in 0..4 {
            assert!(!node.is_paused(writer));
            if writer == client { node.write_text(writer, &part) } else { node.write(writer, part.as_bytes()) }
        }
        assert!(node.is_paused(writer));
        node.resume_reading(reader);
        assert!(!node.is_paused(writer));
    }
}

#[test]
fn a_stalled_side_counts_towards_the_unsent_bytes_of_the_node() {
    let mut node = start(&["WRS_MAX_MESSAGE_SIZE=1024", "WRS_SEND_BUFFER=16KiB", "WRS_MAX_UNSENT=16KiB"]);
    let [to_client, to_target, idle] = [(); 3].map(|()| open(&mut node));
    node.stall(to_client.0);
    node.stall(to_target.1);
    for _ in 0..20 {
        node.write(to_client.1, &[b'a'; 1000]);
        node.write_text(to_target.0, &"a".repeat(1000));
    }
    for _ in 0..2 {
        node.report_backlogs();
    }
    assert_eq!([to_client.1, to_target.0, idle.0].map(|conn| node.has_ended(conn)), [true, true, false]);
}

#[test]
fn incomplete_messages_count_towards_client_memory() {
    let mut node = start(&["WRS_MAX_MESSAGE_SIZE=64KiB", "WRS_CLIENT_MEMORY=1MiB"]);
    let tunnels = [(); 20].map(|()| open(&mut node));
    node.truncates_writes = true;
    for (client, _) in tunnels {
        node.write_text(client, &"a".repeat(60_000));
        assert!((60_000..=node.memory.limit()).contains(&node.memory.used()));
    }
    assert_eq!([tunnels[0].0, tunnels[19].0].map(|client| close_code(&node, client)), [None, Some(1013)]);
}

#[test]
fn the_drain_closes_both_sides() {
    let mut node = start(&[]);
    let (client, target) = open(&mut node);
    node.drain();
    for _ in 0..110 {
        node.advance(Duration::from_millis(100));
    }
    assert_eq!((close_code(&node, client), node.has_ended(target)), (Some(1001), true));
    assert!(node.log.contains(&"drained") && !node.log.contains(&"drain-timed-out"), "{:?}", node.log);
}
