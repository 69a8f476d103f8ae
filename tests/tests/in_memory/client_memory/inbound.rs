//! Input counts towards `WRS_CLIENT_MEMORY`.

use bytes::{Bytes, BytesMut};
use wrs_core::unstable::codec::deflate::{Deflate, Window};
use wrs_core::unstable::codec::frame::OpCode;

use super::rig::{Channel, KIB, LIMIT, MIB, Node, READ, frame, request, upgrade};

const PUB_SUB: &str = r#"{"pattern":"pub-sub"}"#;
const ECHO: &str = r#"{"pattern":"echo"}"#;
const OK: &str = "HTTP/1.1 200 ";
const LIMIT_NAME: &str = "(WRS_CLIENT_MEMORY)";

fn upload(channel: &Channel, bytes: usize) -> Bytes {
    request("POST", &channel.path("/messages", ""), &vec![b'x'; bytes])
}

fn open_all(node: &mut Node, count: usize, bytes: &Bytes) -> Vec<usize> {
    (0..count).map(|_| node.open(bytes.clone())).collect()
}

/// Connects WebSocket clients that each start to send `bytes`.
fn join_all(node: &mut Node, channel: &Channel, count: usize, bytes: &Bytes) -> Vec<usize> {
    let join = |index| {
        let conn = node.join(index % 2, channel, "");
        node.conns[conn].unread = bytes.clone();
        conn
    };
    (0..count).map(join).collect()
}

#[test]
fn uploads_beyond_the_limit_wait_and_all_succeed() {
    let mut node = Node::new();
    let channel = node.create(PUB_SUB);
    let head =
        format!("POST {} HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n", channel.path("/messages", ""));
    let chunked = format!("{head}{}0\r\n\r\n", format!("4000\r\n{}\r\n", "x".repeat(0x4000)).repeat(64));
    for bytes in [upload(&channel, MIB), chunked.into()] {
        let conns = open_all(&mut node, 100, &bytes);
        node.run(50);
        assert!(conns.iter().filter(|conn| node.conns[**conn].is_paused).count() > 90);
        node.run(10_000);
        assert_eq!((node.count(&conns, OK), node.memory.used()), (100, 0));
    }
}

#[test]
#[ignore = "long: scripts/test-long"]
fn websocket_messages_beyond_the_limit_wait_and_all_arrive() {
    let mut node = Node::with(|config| config.ping_interval = None);
    let channel = node.create(ECHO);
    let part = vec![b'x'; MIB / 4];
    let fragments = [0x01, 0x00, 0x00, 0x80].map(|first| frame(first, &part)).concat();
    let messages = [&frame(0x82, &vec![7; MIB])[..], &fragments].concat().into();
    let conns = join_all(&mut node, &channel, 50, &messages);
    node.run(10_000);
    assert!(conns.iter().all(|conn| node.bytes_sent(*conn) == 2 * (MIB + 10)));
    assert!(node.peak > LIMIT / 4);
    assert_eq!(node.memory.used(), 0);
}

#[test]
fn at_the_limit_uploads_get_503_and_small_requests_still_succeed() {
    let mut node = Node::new();
    let channel = node.create(PUB_SUB);
    let conns = open_all(&mut node, 400, &upload(&channel, MIB));
    node.run(20);
    let refused = node.count(&conns, "HTTP/1.1 503 ");
    assert!((100..300).contains(&refused), "{refused}");
    assert_eq!((node.count(&conns, LIMIT_NAME), node.count(&conns, "Retry-After")), (refused, refused));
    assert!(node.request(request("GET", "/healthz", b"")).starts_with(OK));
    assert!(node.request(upload(&channel, 100 * KIB)).starts_with(OK));
    let metrics = node.request(request("GET", "/metrics", b""));
    assert!(metrics.contains(&format!("wrs_limits_reached_total{{limit=\"WRS_CLIENT_MEMORY\"}} {refused}\n")));
    assert!(metrics.contains(&format!("\nwrs_client_memory_bytes {}\n", node.memory.used())));
    node.run(20_000);
    assert_eq!((node.count(&conns, OK), node.memory.used()), (400 - refused, 0));
}

#[test]
fn the_time_spent_waiting_does_not_count_against_a_sender() {
    let mut node = Node::with(|config| {
        config.handshake_timeout = std::time::Duration::from_millis(500);
        config.ping_interval = Some(std::time::Duration::from_millis(500));
    });
    let (channel, echo) = (node.create(PUB_SUB), node.create(ECHO));
    let uploads = open_all(&mut node, 60, &upload(&channel, MIB));
    node.run(50);
    let sockets = join_all(&mut node, &echo, 10, &frame(0x82, &vec![7; MIB]));
    node.run(1_500);
    assert!(sockets.iter().all(|conn| node.conns[*conn].is_paused && !node.conns[*conn].is_ended));
    node.run(5_000);
    assert_eq!(node.count(&uploads, OK), 60);
    assert!(sockets.iter().all(|conn| node.bytes_sent(*conn) > MIB));
}

#[test]
fn uploads_just_above_the_minimum_rate_do_not_hold_the_memory_that_others_need() {
    let mut node = Node::new();
    let channel = node.create(PUB_SUB);
    let slow = open_all(&mut node, 20, &upload(&channel, MIB).slice(..MIB - 200 * KIB));
    let mut others = Vec::new();
    for second in 0..30 {
        node.run(1_000);
        for conn in &slow {
            let conn = &mut node.conns[*conn];
            conn.unread = [&conn.unread[..], &[b'x'; 4 * KIB]].concat().into();
        }
        if second % 10 == 0 {
            others.push(node.open(upload(&channel, MIB)));
        }
    }
    assert_eq!(node.count(&others, OK), others.len());
    assert!(node.count(&slow, LIMIT_NAME) > 0 && node.count(&slow, "HTTP/1.1 408 ") == 0);
}

#[test]
fn idle_senders_give_up_their_reservations() {
    let mut node = Node::new();
    let channel = node.create(PUB_SUB);
    let idle = join_all(&mut node, &channel, 50, &frame(0x82, &vec![7; MIB]).slice(..2 * READ));
    node.run(100);
    let conn = node.open(upload(&channel, MIB));
    node.run(100);
    assert!(node.conns[conn].is_paused);
    node.run(9_000);
    assert!(node.text(conn).starts_with(OK));
    assert!(idle.iter().all(|conn| !node.conns[*conn].is_ended));
}

#[test]
#[ignore = "long: scripts/test-long"]
fn stalled_senders_are_closed_only_when_memory_is_nearly_full() {
    let mut node = Node::with(|config| config.ping_interval = None);
    let (channel, other) = (node.create(PUB_SUB), node.create(PUB_SUB));
    let unfinished = frame(0x82, &vec![7; MIB]).slice(..MIB);
    let mut stalled = join_all(&mut node, &channel, 5, &unfinished);
    node.run(20_000);
    assert_eq!(node.count(&stalled, LIMIT_NAME), 0);
    stalled.extend(join_all(&mut node, &channel, 15, &unfinished));
    node.run(1_000);
    let conn = node.open(upload(&other, MIB));
    node.run(25_000);
    assert!(node.count(&stalled, LIMIT_NAME) >= 5);
    assert!(node.text(conn).starts_with(OK), "{}", node.text(conn));
}

#[test]
fn a_sender_is_refused_after_waiting_for_30_seconds() {
    let mut node = Node::with(|config| config.handshake_timeout = std::time::Duration::from_secs(3_600));
    let channel = node.create(PUB_SUB);
    let conns = open_all(&mut node, 40, &upload(&channel, MIB).slice(..MIB));
    node.run(29_000);
    let waiting = conns.iter().filter(|conn| node.conns[**conn].is_paused).count();
    assert!(waiting > 20 && node.count(&conns, LIMIT_NAME) == 0);
    node.run(5_000);
    assert!(node.count(&conns, LIMIT_NAME) > 20 && conns.iter().all(|conn| !node.conns[*conn].is_paused));
    for conn in &conns {
        node.disconnect(*conn);
    }
    assert_eq!(node.memory.used(), 0);
}

#[test]
fn incomplete_heads_pipelined_bytes_and_host_buffers_are_charged() {
    let mut node = Node::new();
    let channel = node.create(r#"{"pattern":"pub-sub","history":true}"#);
    let head: Bytes = format!("GET /healthz HTTP/1.1\r\nX-Long: {}", "x".repeat(15 * KIB)).into();
    let pipelined = [&request("GET", &channel.path("/messages", "&wait=60s"), b"")[..], &[b'\n'; 60 * KIB]].concat();
    for (bytes, in_host) in [(head, 0), (pipelined.into(), 0), (Bytes::new(), 16 * KIB)] {
        let conns = open_all(&mut node, 1_000, &bytes);
        for conn in &conns {
            node.buffer_in_host(*conn, in_host);
        }
        node.iterate(1);
        let ended = conns.iter().filter(|conn| node.conns[**conn].is_ended).count();
        assert!((100..900).contains(&ended) && node.memory.used() > LIMIT / 2, "{ended}");
        assert!(node.request(request("GET", "/healthz", b"")).starts_with(OK));
        for conn in &conns {
            node.disconnect(*conn);
        }
        assert_eq!(node.memory.used(), 0);
    }
}

#[test]
fn posts_that_wait_for_the_rate_limit_are_charged() {
    let mut node = Node::with(|config| config.message_rate_max = 1);
    let channel = node.create(PUB_SUB);
    let twice = [upload(&channel, 1), upload(&channel, 1), upload(&channel, 100 * KIB)].concat().into();
    let conns = open_all(&mut node, 100, &twice);
    node.run(10_000);
    let refused = node.count(&conns, LIMIT_NAME);
    assert!((1..50).contains(&refused) && node.peak >= LIMIT / 2 - 100 * KIB, "{refused}");
    assert_eq!(node.memory.used(), 0);
}

#[test]
fn messages_for_a_stalled_shard_are_charged() {
    let mut node = Node::new();
    let channel = node.create(PUB_SUB);
    let subscriber = node.join(1, &channel, "");
    node.is_stalled = true;
    let conns: Vec<usize> = (0..500).map(|_| node.open_on(0, upload(&channel, 60 * KIB))).collect();
    node.iterate(1);
    let refused = node.count(&conns, LIMIT_NAME);
    assert!((100..200).contains(&refused), "{refused}");
    node.is_stalled = false;
    node.run(100);
    assert_eq!((node.count(&conns, OK), node.conns[subscriber].sent.len()), (500 - refused, 500 - refused));
    assert_eq!(node.memory.used(), 0);
}

#[test]
fn one_read_decompresses_to_one_large_message_per_iteration() {
    let mut node = Node::with(|config| config.deflate = true);
    let channel = node.create(PUB_SUB);
    let subscriber = node.join(0, &channel, "");
    let publisher = node.join(0, &channel, "Sec-WebSocket-Extensions: permessage-deflate\r\n");
    let mut compressed = BytesMut::new();
    Deflate::new().encode(&mut compressed, OpCode::Binary, Window::MAX, &vec![0; MIB]);
    node.write(publisher, frame(0xC2, &compressed[4..]).repeat(5).into());
    assert!(node.conns[publisher].unread.is_empty());
    for messages in 1..=5 {
        assert_eq!(node.bytes_sent(subscriber), messages * (MIB + 10));
        node.iterate(1);
    }
    assert_eq!((node.conns[publisher].is_paused, node.memory.used()), (false, 0));
}

#[test]
fn unfinished_messages_without_credentials_do_not_delay_those_with_a_token() {
    let stalled = |bytes: Bytes| bytes.slice(..bytes.len() - 1);
    let batch = stalled(request("POST", "/messages", &vec![b' '; MIB]));
    let junk_token = stalled(request("POST", "/messages?token=AB12", &vec![b' '; MIB]));
    let websocket = stalled([upgrade("/connect", ""), frame(0x81, &vec![b' '; MIB])].concat().into());
    for bytes in [batch, junk_token, websocket] {
        let mut node = Node::new();
        let channel = node.create(PUB_SUB);
        open_all(&mut node, 40, &bytes);
        node.run(2_000);
        assert!(node.memory.used() > LIMIT / 2);
        let conns = open_all(&mut node, 4, &upload(&channel, MIB / 4));
        // As many iterations as it takes to read them.
        node.run(50);
        assert_eq!(node.count(&conns, OK), 4, "{}", node.text(conns[0]));
    }
}

#[test]
fn batches_with_their_tokens_in_the_body_are_not_starved_by_other_uploads() {
    let mut node = Node::new();
    let channel = node.create(PUB_SUB);
    let (id, token, data) = (&channel.id, &channel.token, "x".repeat(MIB));
    let batch = format!(r#"{{"messages":[{{"channels":["{id}"],"token":"{token}","data":"{data}"}}]}}"#);
    let earlier = open_all(&mut node, 10, &upload(&channel, MIB));
    let batches = open_all(&mut node, 4, &request("POST", "/messages", batch.as_bytes()));
    node.run(20);
    let later = open_all(&mut node, 40, &upload(&channel, MIB));
    for _ in 0..300 {
        if batches.iter().any(|conn| node.bytes_sent(*conn) == 0) {
            node.run(10);
        }
    }
    assert_eq!((node.count(&earlier, OK), node.count(&batches, r#""failed":0"#)), (10, 4));
    assert!(node.count(&later, OK) < 40);
}
