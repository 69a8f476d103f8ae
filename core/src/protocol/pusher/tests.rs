//! Tests of the Pusher adapter on a node of two shards.
//!
//! They cannot use the kit of `wrs-tests`, because they inspect private state, such as the entries that a client leaves behind.

mod guards;
mod load;

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;

use serde_json::{Value, json};

use super::*;
use crate::base::id::ShardId;
use crate::boot::Boot;
use crate::client_memory::ClientMemory;
use crate::codec::frame;
use crate::config::Config;
use crate::effect::{Actions, Effect};
use crate::input::Input;
use crate::protocol::Adapters;
use crate::protocol::pusher::codec::sign;
use crate::protocol::pusher::codec::socket_id;
use crate::settings::PusherApp;
use crate::shard::Shard;
use bytes::Bytes;

struct Node {
    shards: Vec<Shard>,
    sent: BTreeMap<(usize, ConnId), Vec<u8>>,
    now: Time,
    last: u32,
    memory: ClientMemory,
    /// Everything that was sent to sockets, as the buffers that the shards passed to their host.
    buffers: Vec<Bytes>,
    /// The most actions that one input has caused.
    actions_max: usize,
    /// Webhook requests that have no response yet, and their shards.
    calls: VecDeque<(usize, crate::webhook::CallId)>,
    log: Vec<String>,
}

impl Node {
    fn new() -> Self {
        Node::with(Config::default())
    }

    fn with(config: Config) -> Self {
        Node::with_memory(config, 256 << 20)
    }

    fn with_memory(config: Config, limit: usize) -> Self {
        let config = Arc::new(Config { pusher: vec![app()], shards: 2, ..config });
        let memory = ClientMemory::new(limit);
        let boot = || Boot::new(Arc::clone(&config), [7; 32], 8080, None);
        let shards = (0..2).map(|here| Shard::new(ShardId(here), boot()).with_client_memory(memory.clone())).collect();
        let (sent, buffers, calls, log) = Default::default();
        let mut node = Node { shards, sent, now: Time::ZERO, last: 0, memory, buffers, actions_max: 0, calls, log };
        for shard in 0..2 {
            node.handle(shard, Input::Clock { since_epoch: std::time::Duration::from_secs(1_700_000_000) });
            node.handle(shard, Input::Timeout);
        }
        node
    }

    /// Passes an input to a shard, and delivers all peer messages that result from it.
    fn handle(&mut self, shard: usize, input: Input<'_>) {
        let mut in_transit = VecDeque::new();
        let handle = |node: &mut Node, shard: usize, input: Input<'_>, in_transit: &mut VecDeque<_>| {
            let mut actions = Actions::new();
            node.shards[shard].handle(node.now, input, &mut actions);
            node.actions_max = node.actions_max.max(actions.len());
            for action in actions.drain_effects() {
                match action {
                    Effect::Send { conn, bytes } => {
                        node.sent.entry((shard, conn)).or_default().extend_from_slice(&bytes);
                        node.buffers.push(bytes);
                    }
                    Effect::Log(event) if event.name().starts_with("pusher-") => {
                        node.log.push(event.text(4).to_string())
                    }
                    Effect::CallUrl { call, .. } => node.calls.push_back((shard, call)),
                    Effect::Forward { peer, message } => in_transit.push_back((shard, peer, message)),
                    _ => {}
                }
            }
        };
        handle(self, shard, input, &mut in_transit);
        while let Some((from, to, message)) = in_transit.pop_front() {
            let input = Input::Peer { peer: ShardId(from as u16), message };
            handle(self, usize::from(to.0), input, &mut in_transit);
        }
    }

    /// Advances the clock and fires every timer that becomes due.
    fn advance(&mut self, duration: std::time::Duration) {
        let end = self.now + duration;
        let next = |node: &Node| (0..2).filter_map(|shard| Some((node.shards[shard].deadline()?, shard))).min();
        while let Some((at, shard)) = next(self).filter(|(at, _)| *at <= end) {
            self.now = self.now.max(at);
            self.handle(shard, Input::Timeout);
        }
        self.now = end;
    }

    fn open(&mut self, shard: usize, request: &str) -> ConnId {
        self.last += 1;
        let conn = ConnId { index: self.last, generation: 0 };
        self.handle(shard, Input::Opened { conn, from: IpAddr::from([192, 0, 2, 1]) });
        self.handle(shard, Input::Received { conn, bytes: &mut request.as_bytes().to_vec() });
        conn
    }

    fn response(&mut self, shard: usize, conn: ConnId) -> String {
        String::from_utf8_lossy(&self.sent.remove(&(shard, conn)).unwrap_or_default()).into_owned()
    }

    /// The events that a client has received since the last call.
    fn events(&mut self, shard: usize, conn: ConnId) -> Vec<Value> {
        let mut bytes = self.sent.remove(&(shard, conn)).unwrap_or_default();
        if let Some(head) = bytes.windows(4).position(|part| part == b"\r\n\r\n") {
            bytes.drain(..head + 4);
        }
        frame::own(&bytes).map(|(_, text)| serde_json::from_slice(text).unwrap_or_default()).collect()
    }

    fn connect(&mut self, shard: usize) -> ConnId {
        let conn = self.open(
            shard,
            "GET /app/k?protocol=7 HTTP/1.1\r\nHost: a\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
             Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n",
        );
        assert_eq!(self.events(shard, conn)[0]["event"], "pusher:connection_established");
        conn
    }

    fn send_event(&mut self, shard: usize, conn: ConnId, message: &Value) {
        let text = message.to_string();
        let [high, low] = u16::try_from(text.len()).unwrap().to_be_bytes();
        let mut frame = if text.len() < 126 { vec![0x81, 0x80 | low] } else { vec![0x81, 0x80 | 126, high, low] };
        frame.extend_from_slice(&[0; 4]);
        frame.extend_from_slice(text.as_bytes());
        self.handle(shard, Input::Received { conn, bytes: &mut frame });
    }

    fn subscribe(&mut self, shard: usize, conn: ConnId, name: &str) -> Vec<Value> {
        self.send_event(shard, conn, &json!({"event": "pusher:subscribe", "data": {"channel": name}}));
        self.events(shard, conn)
    }

    /// The socket id of the client that connected to a shard last.
    fn last_socket_id(&self, shard: usize) -> String {
        socket_id(self.shards[shard].layers().0.pusher.clients.values().next_back().unwrap().id)
    }

    /// Counts the ephemeral channels on all shards, and the entries of their Pusher adapters.
    fn leftovers(&self) -> usize {
        let count = |shard: &Shard| {
            let (Adapters { pusher, .. }, broker) = shard.layers();
            let ephemeral = broker.entries().filter(|entry| entry.id.is_hashed()).count()
                + broker.ephemeral().range(std::ops::Bound::Unbounded).count();
            ephemeral + pusher.clients.len() + pusher.sessions.entries() + pusher.users.len()
        };
        self.shards.iter().map(count).sum()
    }
}

fn app() -> PusherApp {
    PusherApp::parse("3:k:s").unwrap()
}

fn sign_in(socket: &str, user: &str) -> Value {
    let user_data = json!({ "id": user }).to_string();
    let auth = format!("k:{}", sign(&app(), &[socket, "::user::", &user_data]));
    json!({"event": "pusher:signin", "data": {"auth": auth, "user_data": user_data}})
}

/// A signed subscription to a private or presence channel.
fn subscription(socket: &str, channel: &str, user: &str) -> Value {
    let data = json!({ "user_id": user }).to_string();
    let auth = format!("k:{}", sign(&app(), &[socket, ":", channel, ":", &data]));
    json!({"event": "pusher:subscribe", "data": {"channel": channel, "auth": auth, "channel_data": data}})
}

/// A backend's request with a valid signature.
fn signed(method: &str, path: &str, body: &str) -> String {
    use md5::Digest;
    let md5: String = md5::Md5::digest(body).iter().map(|byte| format!("{byte:02x}")).collect();
    let query = format!("auth_key=k&auth_timestamp=1700000000&auth_version=1.0&body_md5={md5}");
    let signature = sign(&app(), &[method, "\n", path, "\n", &query]);
    let length = body.len();
    format!(
        "{method} {path}?{query}&auth_signature={signature} HTTP/1.1\r\nHost: a\r\nContent-Length: {length}\r\n\r\n{body}"
    )
}

#[test]
fn a_channel_leaves_no_state_after_its_last_subscriber() {
    let mut node = Node::new();
    assert_eq!(node.leftovers(), 0);
    let (a, b) = (node.connect(0), node.connect(1));
    assert_eq!(node.subscribe(0, a, "news")[0]["event"], "pusher_internal:subscription_succeeded");
    node.subscribe(1, b, "news");
    node.subscribe(1, b, "cache-news");
    let event = json!({"name": "e", "channels": ["news"], "data": "x"}).to_string();
    let backend = node.open(1, &signed("POST", "/apps/3/events", &event));
    assert!(node.response(1, backend).starts_with("HTTP/1.1 200 OK\r\n"));
    for (shard, conn) in [(0, a), (1, b)] {
        assert_eq!(node.events(shard, conn).last(), Some(&json!({"event": "e", "channel": "news", "data": "x"})));
    }
    node.send_event(0, a, &json!({"event": "pusher:unsubscribe", "data": {"channel": "news"}}));
    assert!(node.leftovers() > 0);
    node.handle(0, Input::Closed { conn: a });
    node.handle(1, Input::Closed { conn: b });
    assert_eq!(node.leftovers(), 0);
}

#[test]
fn the_last_of_several_subscribes_and_unsubscribes_applies() {
    let mut node = Node::new();
    let conn = node.connect(1);
    let subscribe = json!({"event": "pusher:subscribe", "data": {"channel": "a"}});
    let unsubscribe = json!({"event": "pusher:unsubscribe", "data": {"channel": "a"}});
    for message in [&subscribe, &unsubscribe, &subscribe, &unsubscribe, &unsubscribe] {
        node.send_event(1, conn, message);
    }
    node.events(1, conn);
    let event = json!({"name": "e", "channel": "a", "data": "x"}).to_string();
    node.open(0, &signed("POST", "/apps/3/events", &event));
    assert_eq!(node.events(1, conn), Vec::<Value>::new());
    node.send_event(1, conn, &subscribe);
    node.send_event(1, conn, &subscribe);
    let events = node.events(1, conn);
    assert_eq!(
        (events.len(), &events[1]["event"]),
        (2, &json!("pusher:error")),
        "the second subscribe is a duplicate: {events:?}"
    );
}

#[test]
fn invalid_backend_and_client_requests_are_refused() {
    let mut node = Node::new();
    for (request, status) in [
        (signed("GET", "/apps/3/channels", ""), 200),
        (signed("GET", "/apps/4/channels", ""), 404),
        (signed("GET", "/apps/3/channels", "").replace("1700000000", "1700000001"), 401),
        (signed("POST", "/apps/3/events", "{}").replace("\r\n\r\n{}", "\r\n\r\n[]"), 401),
        (signed("POST", "/apps/3/events", "{}"), 400),
        (signed("GET", "/apps/3/events", ""), 405),
        ("GET /app/k HTTP/1.1\r\nHost: a\r\n\r\n".to_owned(), 426),
        ("POST /pusher/app/k/1/nobody/xhr_send HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\n[]".to_owned(), 404),
    ] {
        let conn = node.open(0, &request);
        let response = node.response(0, conn);
        assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{request}: {response}");
    }
}

/// A request in the fallback session `abc`.
fn request(what: &str, body: &str) -> String {
    session_request("abc", what, body)
}

fn session_request(session: &str, what: &str, body: &str) -> String {
    let length = body.len();
    format!("POST /pusher/app/k/1/{session}/{what} HTTP/1.1\r\nHost: a\r\nContent-Length: {length}\r\n\r\n{body}")
}

#[test]
fn a_session_that_is_closed_between_requests_reports_the_reason_to_the_next_request() {
    for comes_back in [true, false] {
        let mut node = Node::new();
        node.open(0, &request("xhr", ""));
        let subscribe = |name| json!({"event": "pusher:subscribe", "data": {"channel": name}});
        let send = |event: Value| request("xhr_send", &json!([event.to_string()]).to_string());
        node.open(1, &send(subscribe("early")));
        node.open(1, &send(sign_in(&node.last_socket_id(0), "anna")));
        node.open(1, &signed("POST", "/apps/3/users/anna/terminate_connections", "{}"));
        node.open(1, &send(subscribe("late")));
        let backend = node.open(0, &signed("GET", "/apps/3/channels", ""));
        assert!(node.response(0, backend).ends_with(r#"{"channels":{}}"#), "the closed session has no subscriptions");
        if comes_back {
            let polls = [1, 0].map(|shard| (shard, node.open(shard, &request("xhr", ""))));
            let [before, last] = polls.map(|(shard, conn)| node.response(shard, conn));
            assert!(before.contains("early") && last.contains("\r\n\r\nc[4009,"), "{before}{last}");
        } else {
            node.advance(std::time::Duration::from_secs(6));
        }
        assert_eq!(node.leftovers(), 0);
    }
}

#[test]
fn a_fallback_session_is_reachable_from_every_shard_and_ends_with_its_requests() {
    let mut node = Node::new();
    let first = node.open(0, &request("xhr", ""));
    assert!(node.response(0, first).ends_with("\r\n\r\no\n"));
    let subscribe = json!([json!({"event": "pusher:subscribe", "data": {"channel": "a"}}).to_string()]).to_string();
    let post = node.open(1, &request("xhr_send", &subscribe));
    assert!(node.response(1, post).starts_with("HTTP/1.1 204 "));
    let second = node.open(1, &request("xhr", ""));
    let response = node.response(1, second);
    assert!(response.contains("connection_established") && response.contains("subscription_succeeded"), "{response}");
    let third = node.open(1, &request("xhr", ""));
    assert_eq!(node.response(1, third), "", "the poll waits for an event");
    node.handle(1, Input::Closed { conn: third });
    node.advance(std::time::Duration::from_secs(2));
    assert_eq!(node.leftovers(), 0);
}
