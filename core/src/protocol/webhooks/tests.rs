//! Webhook tests that need the private state of a shard. The others are in `tests/tests/in_memory/webhooks.rs`.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use serde_json::{Value, json};

use super::*;
use crate::base::id::{ConnId, ShardId};
use crate::base::time::Time;
use crate::boot::Boot;
use crate::broker::consumers::webhooks::RECHECK_AFTER;
use crate::config::Config;
use crate::effect::{Actions, Effect};
use crate::input::Input;
use crate::peer_message::{LinkMessage, NodeCommand, PeerMessage};
use crate::shard::Shard;
use crate::webhook::UrlResponse;

struct Node {
    shard: Shard,
    now: Time,
    sent: BTreeMap<ConnId, Vec<u8>>,
    /// The webhook requests in flight.
    calls: Vec<(CallId, UrlRequest)>,
    last: u32,
}

impl Node {
    fn new() -> Self {
        let config = Config { hooks: true, ..Config::default() };
        let boot = Boot::new(Arc::new(config), [7; 32], 8080, None);
        let shard = Shard::new(ShardId(0), boot);
        let mut node = Node { shard, now: Time::ZERO, sent: BTreeMap::new(), calls: Vec::new(), last: 0 };
        node.handle(Input::Clock { since_epoch: Duration::from_secs(1_700_000_000) });
        node.handle(Input::Timeout);
        node
    }

    fn handle(&mut self, input: Input<'_>) {
        let mut actions = Actions::new();
        self.shard.handle(self.now, input, &mut actions);
        for action in actions.drain_effects() {
            match action {
                Effect::Send { conn, bytes } => self.sent.entry(conn).or_default().extend_from_slice(&bytes),
                Effect::CallUrl { call, request } => self.calls.push((call, *request)),
                Effect::HangUp { call } => self.calls.retain(|(other, _)| *other != call),
                _ => {}
            }
        }
    }

    fn wait(&mut self, millis: u64) {
        let until = self.now + Duration::from_millis(millis);
        while let Some(at) = self.shard.deadline().filter(|at| *at <= until) {
            self.now = at.max(self.now);
            self.handle(Input::Timeout);
        }
        self.now = until;
    }

    /// Sends a request without waiting for its response.
    fn begin(&mut self, line: &str, token: &str, body: &str) -> ConnId {
        self.last += 1;
        let conn = ConnId { index: self.last, generation: 0 };
        self.handle(Input::Opened { conn, from: IpAddr::from([192, 0, 2, 1]) });
        let length = body.len();
        let head =
            format!("{line} HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer {token}\r\nContent-Length: {length}\r\n");
        self.handle(Input::Received { conn, bytes: format!("{head}\r\n{body}").into_bytes().as_mut_slice() });
        conn
    }

    fn response(&mut self, conn: ConnId) -> (u16, Value) {
        let response = String::from_utf8(self.sent.remove(&conn).unwrap_or_default()).unwrap();
        let (head, body) = response.split_once("\r\n\r\n").unwrap_or_else(|| panic!("no response: {response}"));
        (head[9..12].parse().unwrap(), serde_json::from_str(body).unwrap_or_default())
    }

    fn request(&mut self, line: &str, token: &str, body: &str) -> (u16, Value) {
        let conn = self.begin(line, token, body);
        self.response(conn)
    }

    /// Creates a channel with this `history` setting, and returns its id and token.
    fn channel(&mut self, history: &Value) -> (String, String) {
        let (status, channel) =
            self.request("POST /channels", "", &json!({"pattern": "pub-sub", "history": history}).to_string());
        assert_eq!(status, 201, "{channel}");
        (channel["data"]["id"].as_str().unwrap().to_owned(), channel["token"].as_str().unwrap().to_owned())
    }

    /// Responds to the challenge that verifies a new URL.
    fn confirm(&mut self) {
        let (call, request) = self.calls.pop().unwrap();
        let head = String::from_utf8(request.bytes[0].to_vec()).unwrap();
        let challenge = head.split_once("challenge=").unwrap().1.split(' ').next().unwrap();
        let response = Ok(UrlResponse { status: 200, retry_after: None, body: format!("{challenge}\n").into_bytes() });
        self.handle(Input::UrlAnswered { call, answer: response });
    }

    fn hook(&mut self, id: &str, token: &str, body: &Value) -> Value {
        let conn = self.begin(&format!("POST /channels/{id}/hooks"), token, &body.to_string());
        self.confirm();
        let (status, hook) = self.response(conn);
        assert_eq!(status, 201, "{hook}");
        hook
    }

    fn post(&mut self, id: &str, token: &str, message: &str) {
        assert_eq!(self.request(&format!("POST /channels/{id}/messages"), token, message).0, 200);
    }
}

#[test]
fn a_late_acknowledgement_of_the_replica_neither_ends_a_request_nor_prolongs_it() {
    let mut node = Node::new();
    let (id, token) = node.channel(&json!(true));
    node.hook(&id, &token, &json!({"url": "http://a.example"}));
    node.post(&id, &token, "one");
    let broker = node.shard.layers().1;
    let (channel, hook, _) = broker.catalogue().hooks().all().next().unwrap();
    let (to, epoch) = (broker.addr(), broker.members().epoch());
    for lease in [node.now, Time::MAX] {
        for message in [
            PeerMessage::new(NodeCommand::Lease(lease)),
            PeerMessage::new(LinkMessage::OffsetReplicated { to, channel, epoch, hook }),
        ] {
            node.shard.handle(node.now, Input::Peer { peer: to.1, message }, &mut Actions::new());
        }
        node.wait(2 * RECHECK_AFTER.as_millis() as u64);
        assert_eq!(node.calls.len(), 1, "the request is in flight");
    }
    // Four seconds have passed, and the next attempt is a second away.
    node.wait(CALL_TIMEOUT.as_millis() as u64 - 2_700);
    assert!(node.calls.is_empty(), "the request has timed out");
}
