//! Memory and work under load, as counts of bytes and actions.

use std::collections::BTreeSet;
use std::time::Duration;

use super::*;
use crate::base::id::{ClientId, NodeSession};
use crate::model::presence::Member;
use crate::peer_message::LinkMessage;
use crate::peer_message::{PeerMessage, field::Tagged};

const ROOM: &str = "presence-room";
const SECOND: Duration = Duration::from_secs(1);

fn subscribe(channel: &str) -> Value {
    json!({"event": "pusher:subscribe", "data": {"channel": channel}})
}

impl Node {
    fn trigger(&mut self, channel: &str, data: &str) {
        let body = json!({"name": "e", "channel": channel, "data": data}).to_string();
        let conn = self.open(0, &signed("POST", "/apps/3/events", &body));
        assert!(self.response(0, conn).starts_with("HTTP/1.1 200 "));
        self.advance(Duration::from_millis(100));
    }

    /// Opens a fallback session with a request of the kind `what`, and subscribes it to a channel.
    fn open_session(&mut self, shard: usize, name: &str, what: &str, channel: &str) -> ConnId {
        let conn = self.open(shard, &session_request(name, what, ""));
        self.open(shard, &session_request(name, "xhr_send", &json!([subscribe(channel).to_string()]).to_string()));
        self.advance(Duration::from_millis(1));
        conn
    }

    /// Connects a client that subscribes to `count` channels of its own.
    fn subscribe_to_many(&mut self, shard: usize, count: usize) -> ConnId {
        let conn = self.connect(shard);
        for n in 0..count {
            self.send_event(shard, conn, &subscribe(&format!("c{}-{n}", conn.index)));
        }
        self.advance(Duration::from_millis(10));
        conn
    }

    fn join(&mut self, shard: usize, user: &str) -> ConnId {
        let conn = self.connect(shard);
        self.send_event(shard, conn, &subscription(&self.last_socket_id(shard), ROOM, user));
        conn
    }

    /// Applies the events that a client has received to its member list. Every notification must fit the list.
    fn update_members(&mut self, shard: usize, conn: ConnId, members: &mut BTreeSet<String>) {
        for event in self.events(shard, conn) {
            let data: Value = serde_json::from_str(event["data"].as_str().unwrap()).unwrap();
            let user = || data["user_id"].as_str().unwrap().to_owned();
            match event["event"].as_str().unwrap() {
                "pusher_internal:member_added" => assert!(members.insert(user()), "{event}"),
                "pusher_internal:member_removed" => assert!(members.remove(&user()), "{event}"),
                _ => *members = serde_json::from_value(data["presence"]["ids"].clone()).unwrap(),
            }
        }
    }

    /// The number of distinct buffers of at least `bytes` that were sent.
    fn large_buffers(&self, bytes: usize) -> usize {
        let large = self.buffers.iter().filter(|buffer| buffer.len() >= bytes);
        large.map(|buffer| buffer.as_ptr()).collect::<BTreeSet<_>>().len()
    }

    fn dropped_webhook_events(&self) -> u64 {
        let (mut sum, mut text) = (self.shards[0].metrics().clone(), String::new());
        sum.merge(self.shards[1].metrics());
        sum.write(&mut text);
        let value = text.lines().find_map(|line| line.strip_prefix("wrs_pusher_webhook_events_dropped_total "));
        value.unwrap().parse().unwrap()
    }
}

#[test]
fn abandoned_fallback_sessions_share_their_events() {
    let mut node = Node::new();
    for n in 0..40 {
        node.open_session(n % 2, &format!("s{n}"), "xhr", "news");
    }
    let before = node.memory.used();
    for letter in ["a", "b", "c"] {
        node.trigger("news", &letter.repeat(100_000));
    }
    let held = node.memory.used() - before;
    assert!((600_000..620_000).contains(&held), "one copy per shard is expected, not {held} bytes");
    let poll = node.open(1, &session_request("s0", "xhr", ""));
    let lines = node.response(1, poll);
    assert!(["a", "b", "c"].iter().all(|letter| lines.contains(&letter.repeat(100_000))));
    node.advance(100 * SECOND);
    assert_eq!((node.leftovers(), node.memory.used()), (0, 0));
}

#[test]
fn fallback_streams_share_a_large_event_on_any_shard() {
    let mut node = Node::new();
    let open = |n: usize| {
        node.open_session(0, &format!("s{n}"), "xhr", "news");
        (n % 2, node.open(n % 2, &session_request(&format!("s{n}"), "xhr_streaming", "")))
    };
    let streams: Vec<_> = (0..30).map(open).collect();
    let data = "x".repeat(200_000);
    node.trigger("news", &data);
    let line = format!("a[{}]\n", json!(format!(r#"{{"event":"e","channel":"news","data":"{data}"}}"#)));
    let chunk = format!("{:x}\r\n{line}\r\n", line.len());
    assert!(streams.into_iter().all(|(shard, conn)| node.response(shard, conn).ends_with(&chunk)));
    assert_eq!(node.large_buffers(data.len()), 2, "one per shard");
}

#[test]
fn a_fallback_session_is_closed_when_the_node_has_no_memory_for_its_events() {
    let mut node = Node::with_memory(Config::default(), 8 << 20);
    let data = "x".repeat(500_000);
    for n in 0..10 {
        node.open_session(0, &format!("s{n}"), "xhr", &format!("c{n}"));
    }
    for n in 0..10 {
        node.trigger(&format!("c{n}"), &data);
    }
    assert!(node.memory.used() <= 4 << 20);
    let poll = node.open(0, &session_request("s9", "xhr", ""));
    let response = node.response(0, poll);
    assert!(response.contains("c[4100,") && response.contains("WRS_CLIENT_MEMORY"), "{response}");
}

#[test]
#[ignore = "long: scripts/test-long"]
fn subscriptions_are_refused_at_the_memory_limit_and_leave_room_for_requests() {
    let mut node = Node::with_memory(Config::default(), 8 << 20);
    let conn = node.subscribe_to_many(0, 4_000);
    let replies = node.events(0, conn);
    let accepted = replies.iter().take_while(|reply| reply["event"] != "pusher:subscription_error").count();
    assert!((1_000..3_000).contains(&accepted) && replies.len() == 4_000, "{accepted} of {}", replies.len());
    let refusal = &replies[accepted]["data"];
    assert!(refusal["status"] == 503 && refusal["error"].as_str().unwrap().contains("WRS_CLIENT_MEMORY"));
    assert!(node.memory.try_charge(1 << 20).is_ok());
    node.handle(0, Input::Closed { conn });
    node.advance(100 * SECOND);
    assert_eq!((node.leftovers(), node.memory.used()), (0, 0));
}

#[test]
fn many_subscriptions_end_in_bounded_steps_and_deliver_nothing_meanwhile() {
    let mut node = Node::new();
    let clients: Vec<ConnId> = (0..4).map(|_| node.subscribe_to_many(1, 1_000)).collect();
    node.actions_max = 0;
    for conn in &clients {
        node.handle(1, Input::Closed { conn: *conn });
        node.sent.remove(&(1, *conn));
    }
    assert!(node.shards[1].layers().1.ephemeral().deferred_tasks() > 3_000);
    let name = format!("c{}-999", clients[3].index);
    let successor = node.connect(1);
    assert_eq!(node.subscribe(1, successor, &name).len(), 1, "a channel can be used before its release");
    node.trigger(&name, "during");
    node.advance(SECOND);
    node.trigger(&name, "after");
    assert_eq!((node.events(1, successor).len(), node.events(1, clients[3]).len()), (2, 0));
    assert!(node.actions_max <= 128, "{} actions in one step", node.actions_max);
    node.handle(1, Input::Closed { conn: successor });
    assert_eq!(node.leftovers(), 0);
}

#[test]
fn a_flood_of_subscriptions_is_read_in_bounded_steps() {
    let mut node = Node::new();
    let conn = node.connect(1);
    let masked = |n| {
        let text = subscribe(&format!("c{n}")).to_string();
        [&[0x81, 0x80 | text.len() as u8, 0, 0, 0, 0], text.as_bytes()].concat()
    };
    node.handle(1, Input::Received { conn, bytes: &mut (0..1_000).flat_map(masked).collect::<Vec<u8>>() });
    node.advance(SECOND);
    assert_eq!(node.events(1, conn).len(), 1_000);
    assert!(node.actions_max <= 128, "{} actions in one step", node.actions_max);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn a_wave_of_presence_changes_is_sent_in_batches() {
    let mut node = Node::new();
    let mut clients: Vec<_> = (0..300).map(|n| (n % 2, node.join(n % 2, &format!("u{n}")), BTreeSet::new())).collect();
    node.advance(SECOND);
    for (shard, conn, members) in &mut clients {
        node.update_members(*shard, *conn, members);
        assert_eq!(members.len(), 300);
    }
    assert!(node.large_buffers(2_000) < 60, "clients that join together share a member list");
    node.buffers.clear();
    for (shard, conn, _) in clients.split_off(100) {
        node.handle(shard, Input::Closed { conn });
    }
    clients.push((0, node.join(0, "u299"), BTreeSet::new()));
    node.advance(SECOND);
    assert!(node.buffers.len() < 200 * 100 / 2, "{} sends for 200 departures and 100 subscribers", node.buffers.len());
    let expected: BTreeSet<String> = (0..100).chain([299]).map(|n| format!("u{n}")).collect();
    for (shard, conn, members) in &mut clients {
        node.update_members(*shard, *conn, members);
        assert_eq!(*members, expected);
    }
}

#[test]
#[ignore = "long: scripts/test-long"]
fn the_members_of_a_dead_node_are_removed_in_bounded_steps() {
    let mut node = Node::new();
    let mut clients: Vec<_> = (0..20).map(|n| (node.join(0, &format!("u{n}")), BTreeSet::new())).collect();
    node.advance(SECOND);
    let (dead, out) = (NodeSession(99), &mut Actions::new());
    let member = |serial| {
        let client = ClientId { session: dead, shard: ShardId(0), serial };
        (client, Arc::new(Member { user: format!("u{serial}"), info: None }))
    };
    // Ten of its users are on the surviving node too.
    let members: Vec<_> = (10..2_520).map(member).collect();
    for part in members.chunks(codec::LIST_MAX) {
        let note = EphemeralUnicast::Members(0, channel_id(&app(), ROOM), true, part.to_vec()).to_bytes();
        let message = PeerMessage::new(LinkMessage::EncodedUnicast {
            to: node.shards[0].layers().1.addr(),
            from: (dead, ShardId(0)),
            payload: note,
        });
        node.shards[0].handle(node.now, Input::Peer { peer: ShardId(0), message }, &mut Actions::new());
    }
    for (conn, members) in &mut clients {
        node.update_members(0, *conn, members);
        members.extend((20..2_520).map(|n| format!("u{n}")));
    }
    node.shards[0].with_broker(node.now, out, |broker, cx| broker.remove_members_of(cx, dead));
    assert!(out.is_empty());
    node.actions_max = 0;
    node.buffers = Vec::new();
    node.advance(SECOND);
    assert!(node.buffers.len() <= 20 * 10 && node.actions_max <= 20 * 8, "{} sends", node.buffers.len());
    for (conn, members) in &mut clients {
        node.update_members(0, *conn, members);
        assert_eq!(*members, (0..20).map(|n| format!("u{n}")).collect());
    }
}

#[test]
fn the_list_of_channels_is_complete_when_it_takes_several_steps() {
    let mut node = Node::new();
    for shard in 0..2 {
        node.subscribe_to_many(shard, 512);
    }
    node.join(0, "anna");
    for (path, count) in [("/apps/3/channels", 1_025), ("/apps/3/channels/presence-room", 0)] {
        let conn = node.open(1, &signed("GET", path, ""));
        node.advance(SECOND);
        let body: Value = serde_json::from_str(node.response(1, conn).split_once("\r\n\r\n").unwrap().1).unwrap();
        assert_eq!(body["channels"].as_object().map_or(0, serde_json::Map::len), count);
        assert!(count > 0 || body["occupied"] == true);
    }
}

#[test]
fn subscribers_of_a_cache_channel_share_its_last_event() {
    let mut node = Node::new();
    node.trigger("cache-a", &"x".repeat(100_000));
    for n in 0..10 {
        let conn = node.connect(n % 2);
        assert_eq!(node.subscribe(n % 2, conn, "cache-a")[1]["event"], "e");
    }
    assert!(node.large_buffers(100_000) <= 4);
}

#[test]
fn every_dropped_webhook_event_is_counted_and_logged() {
    let mut node = Node::with(Config { pusher_hook: Some("http://backend.example/hook".into()), ..Config::default() });
    let conn = node.connect(0);
    node.send_event(0, conn, &subscription(&node.last_socket_id(0), "private-a", ""));
    let event = json!({"event": "client-a", "channel": "private-a", "data": "x".repeat(60_000)});
    for _ in 0..200 {
        node.send_event(0, conn, &event);
    }
    let overflowed = node.dropped_webhook_events();
    assert!((55..65).contains(&overflowed), "client events get 8 MiB here, and {overflowed} were dropped");
    assert_eq!(node.log.len(), 1, "the log is throttled");
    node.handle(0, Input::Closed { conn });
    while let Some((shard, call)) = node.calls.pop_front() {
        node.handle(shard, Input::UrlAnswered { call, answer: Err("connection refused".into()) });
        node.advance(200 * SECOND);
    }
    let count = |line: &String| line.split("count=").nth(1)?.split(' ').next()?.parse::<u64>().ok();
    let logged: u64 = node.log.iter().filter_map(count).sum();
    assert_eq!((node.dropped_webhook_events(), logged), (202, 202), "with channel_occupied and channel_vacated");
}

/// Triggers an event on 100 channels, and returns the response.
fn trigger_everywhere(node: &mut Node, data: &str, info: &str) -> String {
    let channels: Vec<_> = (0..100).map(|number| format!("room-{number}")).collect();
    let body = json!({"name": "e", "channels": channels, "data": data, "info": info}).to_string();
    let conn = node.open(0, &signed("POST", "/apps/3/events", &body));
    node.response(0, conn)
}

#[test]
fn info_is_read_once_for_all_channels() {
    let (mut node, info) = (Node::new(), format!("{}subscription_count", ",".repeat(100_000)));
    let bytes = crate::base::scanned::during(|| {
        assert_eq!(trigger_everywhere(&mut node, "x", &info).matches("subscription_count").count(), 100);
    });
    assert_eq!(bytes / info.len(), 2, "once for each attribute");
}

#[test]
fn the_data_of_an_event_counts_once_per_channel() {
    let mut node = Node::new();
    assert!(trigger_everywhere(&mut node, &"x".repeat(160_000), "").starts_with("HTTP/1.1 200 "));
    let refused = trigger_everywhere(&mut node, &"x".repeat(170_000), "");
    assert!(refused.starts_with("HTTP/1.1 413 ") && refused.contains("once per channel"), "{refused}");
    let mut small = Node::with(Config { message_bytes_max: 16 << 10, ..Config::default() });
    assert!(trigger_everywhere(&mut small, &"x".repeat(10_000), "").starts_with("HTTP/1.1 200 "));
}
