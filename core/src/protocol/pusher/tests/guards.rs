//! Terminating users, and the limits that apply to the HTTP fallback as they do to WebSockets.

use std::time::Duration;

use super::*;
use crate::settings::{Origin, Origins};
use crate::telemetry::metrics::Gauge;

const TERMINATE: &str = "/apps/3/users/anna/terminate_connections";

impl Node {
    fn status(&mut self, shard: usize, request: &str) -> u16 {
        let conn = self.open(shard, request);
        self.response(shard, conn)[9..12].parse().unwrap()
    }

    fn was_terminated(&mut self, shard: usize, conn: ConnId) -> bool {
        let mut close = bytes::BytesMut::new();
        frame::encode_close(&mut close, CloseCode(4009), "connection terminated by the app");
        self.sent.remove(&(shard, conn)).unwrap_or_default().ends_with(&close)
    }

    /// Sends messages in the fallback session `abc`, and returns the status.
    fn send(&mut self, shard: usize, messages: &[Value]) -> u16 {
        let texts: Vec<String> = messages.iter().map(Value::to_string).collect();
        self.status(shard, &request("xhr_send", &json!(texts).to_string()))
    }

    fn clients(&self) -> u64 {
        self.shards.iter().map(|shard| shard.metrics().gauge(Gauge::Clients)).sum()
    }
}

#[test]
fn terminate_closes_exactly_the_connections_of_the_user_on_every_shard() {
    type Messages = fn(&str) -> Vec<Value>;
    fn unsubscribe(channel: &str) -> Value {
        json!({"event": "pusher:unsubscribe", "data": {"channel": channel}})
    }
    const OWN: &str = "#server-to-user-anna";
    let cases: [(bool, Messages); 9] = [
        (true, |id| vec![sign_in(id, "anna")]),
        (true, |id| vec![sign_in(id, "anna"), subscription(id, OWN, "")]),
        (true, |id| vec![sign_in(id, "anna"), subscription(id, OWN, ""), unsubscribe(OWN)]),
        (true, |id| vec![sign_in(id, "anna"), sign_in(id, "ben")]),
        (true, |id| vec![sign_in(id, "ben"), subscription(id, "presence-a", "anna")]),
        (true, |id| {
            let both = ["presence-a", "presence-b"].map(|channel| subscription(id, channel, "anna"));
            [&both[..], &[unsubscribe("presence-a")]].concat()
        }),
        (false, |id| vec![subscription(id, "presence-a", "anna"), unsubscribe("presence-a")]),
        (false, |id| vec![sign_in(id, "ben"), subscription(id, "presence-a", "ben")]),
        (false, |_| Vec::new()),
    ];
    for backend in 0..2 {
        let mut node = Node::new();
        let mut clients = Vec::new();
        for (shard, (case, (expected, messages))) in
            (0..2).flat_map(|n| std::iter::repeat(n).zip(cases.iter().enumerate()))
        {
            let conn = node.connect(shard);
            for message in &messages(&node.last_socket_id(shard)) {
                node.send_event(shard, conn, message);
            }
            clients.push((shard, conn, case, *expected));
        }
        assert_eq!(node.status(backend, &signed("POST", TERMINATE, "{}")), 200);
        for (shard, conn, case, expected) in clients {
            assert_eq!(node.was_terminated(shard, conn), expected, "case {case} on shard {shard}");
            node.handle(shard, Input::Closed { conn });
        }
        node.advance(Duration::from_secs(1));
        assert_eq!(node.leftovers(), 0);
    }
}

#[test]
fn terminate_closes_a_fallback_session() {
    let mut node = Node::new();
    let stream = node.open(1, &request("xhr_streaming", ""));
    assert_eq!(node.send(0, &[sign_in(&node.last_socket_id(1), "anna")]), 204);
    assert_eq!(node.status(0, &signed("POST", TERMINATE, "{}")), 200);
    assert!(node.response(1, stream).contains("c[4009,"));
    assert_eq!((node.leftovers(), node.clients()), (0, 0));
}

#[test]
fn a_connection_cannot_sign_in_as_a_second_user() {
    let mut node = Node::new();
    let conn = node.connect(0);
    let id = node.last_socket_id(0);
    for user in ["anna", "ben", "anna"] {
        node.send_event(0, conn, &sign_in(&id, user));
    }
    let replies = node.events(0, conn);
    let events: Vec<_> = replies.iter().map(|reply| &reply["event"]).collect();
    assert_eq!(events, ["pusher:signin_success", "pusher:error", "pusher:signin_success"]);
    assert_eq!(replies[1]["data"]["code"], Value::Null);
    assert_eq!(node.subscribe(0, conn, "#server-to-user-ben")[0]["event"], "pusher:subscription_error");
}

#[test]
fn every_fallback_request_obeys_the_origin_list() {
    let allowed_origins = Origins::List(vec![Origin::parse("https://app.example").unwrap()]);
    let mut node = Node::with(Config { allowed_origins, ..Config::default() });
    let from = |origin, what| request(what, "[]").replace("Host: a\r\n", &format!("Host: a\r\nOrigin: {origin}\r\n"));
    for has_session in [false, true] {
        for what in ["xhr", "xhr_streaming", "xhr_send"] {
            assert_eq!(node.status(1, &from("https://other.example", what)), 403, "{what}");
        }
        assert_eq!(node.clients(), u64::from(has_session));
        assert_eq!(node.status(0, &from("https://app.example", "xhr")), 200);
    }
}

#[test]
fn a_fallback_session_counts_as_one_client_until_it_ends() {
    let limits = [
        (Config { clients_max: 2, ..Config::default() }, 503),
        (Config { clients_per_address_max: 2, ..Config::default() }, 429),
    ];
    for ((config, refusal), what) in limits.iter().flat_map(|limit| [(limit, "xhr"), (limit, "xhr_streaming")]) {
        let mut node = Node::with(config.clone());
        node.connect(0);
        // The later requests of a session are served at the limit, on any shard.
        let requests = [1, 0, 1].map(|shard| (shard, node.open(shard, &request(what, ""))));
        assert!(node.response(0, requests[1].1).starts_with("HTTP/1.1 200 "), "{what}");
        for (shard, conn) in requests {
            node.handle(shard, Input::Closed { conn });
            assert_eq!(node.status(shard, &session_request("second", what, "")), *refusal, "{what}");
        }
        assert_eq!(node.clients(), 2);
        node.advance(Duration::from_secs(6));
        assert_eq!(node.clients(), 1);
        assert_eq!(node.status(0, &session_request("second", what, "")), 200);
        assert_eq!(node.status(1, &session_request("third", what, "")), *refusal);
    }
}

#[test]
fn the_rate_limit_delays_the_messages_of_a_fallback_session_on_whatever_connection_they_arrive() {
    let mut node = Node::with(Config { message_rate_max: 5, ..Config::default() });
    let listener = node.connect(0);
    node.send_event(0, listener, &subscription(&node.last_socket_id(0), "private-a", ""));
    node.open(1, &request("xhr_streaming", ""));
    node.send(1, &[subscription(&node.last_socket_id(1), "private-a", "")]);
    node.advance(Duration::from_secs(1));
    node.events(0, listener);
    for n in 0..20 {
        assert_eq!(node.send(n % 2, &[json!({"event": "client-n", "channel": "private-a", "data": n})]), 204);
    }
    for second in 0..4 {
        let numbers: Vec<_> = node.events(0, listener).iter().map(|event| event["data"].as_u64().unwrap()).collect();
        assert_eq!(numbers, (5 * second..5 * second + 5).collect::<Vec<_>>());
        node.advance(Duration::from_secs(1));
    }
}

#[test]
fn a_fallback_session_that_keeps_sending_too_fast_is_closed() {
    let mut node = Node::with(Config { message_rate_max: 1, ..Config::default() });
    let stream = node.open(0, &request("xhr_streaming", ""));
    let ping = [json!({"event": "pusher:ping", "data": "x".repeat(32 << 10)})];
    let accepted = (0..20).take_while(|_| node.send(1, &ping) == 204).count();
    assert_eq!(accepted, 10, "one is processed, eight wait, and one overflows the queue");
    assert!(node.response(0, stream).contains("c[4100,"));
    assert_eq!(node.leftovers(), 0);
}

#[test]
fn a_drain_ends_fallback_polls_and_sessions() {
    let mut node = Node::new();
    for _ in 0..2 {
        node.open(0, &request("xhr", ""));
    }
    let poll = node.open(1, &request("xhr", ""));
    assert_eq!(node.response(1, poll), "");
    for shard in [1, 0] {
        node.handle(shard, Input::Drain);
    }
    assert!(node.response(1, poll).contains("\r\n\r\nc[1001,"));
    assert_eq!((node.leftovers(), node.clients()), (0, 0));
}

#[test]
fn a_fallback_session_outlives_a_stall_of_its_node() {
    let mut node = Node::new();
    node.open(0, &request("xhr", ""));
    node.now = node.now + Duration::from_secs(8);
    node.handle(0, Input::Timeout);
    assert_eq!(node.clients(), 1);
    node.advance(Duration::from_secs(6));
    assert_eq!(node.clients(), 0);
}

#[test]
fn the_message_size_limit_applies_to_the_fallback() {
    let mut node = Node::with(Config { message_bytes_max: 100, ..Config::default() });
    node.open(0, &request("xhr_streaming", ""));
    assert_eq!(node.send(1, &[json!({"event": "pusher:ping", "data": "x".repeat(100)})]), 413);
    assert_eq!(node.send(1, &[json!({"event": "pusher:ping"})]), 204);
}
