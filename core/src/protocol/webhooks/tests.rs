//! A node of one shard whose host answers for the receivers.

use std::net::IpAddr;
use std::sync::Arc;

use serde_json::{Value, json};

use super::*;
use crate::base::id::{ConnId, ShardId};
use crate::base::time::Time;
use crate::boot::Boot;
use crate::broker::bus::calls::CALLS_MAX;
use crate::broker::consumers::webhooks::RECHECK_AFTER;
use crate::compat::config::Config;
use crate::effect::{Actions, Effect};
use crate::input::Input;
use crate::peer_message::{Mail, Order};
use crate::shard::Shard;
use crate::webhook::signature;
use crate::webhook::{HOOKS_PER_CHANNEL_MAX, UrlAnswer};

struct Node {
    shard: Shard,
    now: Time,
    sent: BTreeMap<ConnId, Vec<u8>>,
    /// Requests of hooks that are under way.
    calls: Vec<(CallId, UrlRequest)>,
    last: u32,
}

impl Node {
    fn new(hooks: bool) -> Self {
        let config = Config { hooks, ..Config::default() };
        let boot = Boot::new(Arc::new(config), [7; 32], 8080, None);
        let shard = Shard::new(ShardId(0), boot);
        let mut node = Node { shard, now: Time::ZERO, sent: BTreeMap::new(), calls: Vec::new(), last: 0 };
        node.tell(Input::Clock { since_epoch: Duration::from_secs(1_700_000_000) });
        node.tell(Input::Timeout);
        node
    }

    fn tell(&mut self, input: Input<'_>) {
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
            self.tell(Input::Timeout);
        }
        self.now = until;
    }

    /// Sends a request, whose answer may come later.
    fn begin(&mut self, line: &str, token: &str, body: &str) -> ConnId {
        self.last += 1;
        let conn = ConnId { index: self.last, generation: 0 };
        self.tell(Input::Opened { conn, from: IpAddr::from([192, 0, 2, 1]) });
        let length = body.len();
        let head =
            format!("{line} HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer {token}\r\nContent-Length: {length}\r\n");
        self.tell(Input::Received { conn, bytes: format!("{head}\r\n{body}").into_bytes().as_mut_slice() });
        conn
    }

    fn answer(&mut self, conn: ConnId) -> (u16, Value) {
        let answer = String::from_utf8(self.sent.remove(&conn).unwrap_or_default()).unwrap();
        let (head, body) = answer.split_once("\r\n\r\n").unwrap_or_else(|| panic!("no answer: {answer}"));
        (head[9..12].parse().unwrap(), serde_json::from_str(body).unwrap_or_default())
    }

    fn ask(&mut self, line: &str, token: &str, body: &str) -> (u16, Value) {
        let conn = self.begin(line, token, body);
        self.answer(conn)
    }

    /// A channel with a history: its id and its token.
    fn channel(&mut self, history: &Value) -> (String, String) {
        let (status, channel) =
            self.ask("POST /channels", "", &json!({"pattern": "pub-sub", "history": history}).to_string());
        assert_eq!(status, 201, "{channel}");
        (channel["data"]["id"].as_str().unwrap().to_owned(), channel["token"].as_str().unwrap().to_owned())
    }

    /// The one request that is under way, which gets this answer; its head and its body.
    fn receive(&mut self, status: u16) -> (String, Value) {
        assert_eq!(self.calls.len(), 1, "{:?}", self.calls);
        let (call, request) = self.calls.remove(0);
        let text = |part: &bytes::Bytes| String::from_utf8(part.to_vec()).unwrap();
        let [head, body] = [0, 1].map(|part| text(&request.bytes[part]));
        self.tell(Input::UrlAnswered { call, answer: Ok(UrlAnswer { status, ..UrlAnswer::default() }) });
        (head, serde_json::from_str(&body).unwrap_or_default())
    }

    /// Answers the question whether a URL wants to be called.
    fn confirm(&mut self) {
        let (call, request) = self.calls.pop().unwrap();
        let head = String::from_utf8(request.bytes[0].to_vec()).unwrap();
        let word = head.split_once("challenge=").unwrap().1.split(' ').next().unwrap();
        let answer = Ok(UrlAnswer { status: 200, retry_after: None, body: format!("{word}\n").into_bytes() });
        self.tell(Input::UrlAnswered { call, answer });
    }

    fn hook(&mut self, id: &str, token: &str, body: &Value) -> Value {
        let conn = self.begin(&format!("POST /channels/{id}/hooks"), token, &body.to_string());
        self.confirm();
        let (status, hook) = self.answer(conn);
        assert_eq!(status, 201, "{hook}");
        hook
    }

    fn post(&mut self, id: &str, token: &str, message: &str) {
        assert_eq!(self.ask(&format!("POST /channels/{id}/messages"), token, message).0, 200);
    }
}

fn field<'h>(head: &'h str, name: &str) -> &'h str {
    head.split("\r\n").find_map(|line| line.strip_prefix(name)?.strip_prefix(": ")).unwrap()
}

#[test]
fn a_hook_gets_what_is_sent_after_it_was_made_signed_and_in_order() {
    let mut node = Node::new(true);
    let (id, token) = node.channel(&json!(true));
    node.post(&id, &token, "before");
    let hook = node.hook(&id, &token, &json!({"url": "https://a.example/x"}));
    let secret = hook["secret"].as_str().unwrap().strip_prefix("whsec_").unwrap().to_owned();
    assert_eq!((&hook["data"]["state"], &hook["data"]["lag"]), (&"active".into(), &0.into()));
    node.post(&id, &token, "one");
    node.post(&id, &token, "two");
    let (_, request) = &node.calls[0];
    assert_eq!((request.is_tls, &request.host[..], request.port), (true, "a.example", 443));
    let body = request.bytes[1].clone();
    let (head, message) = node.receive(200);
    assert_eq!((&message["type"], &message["data"]["data"]), (&"message".into(), &"one".into()));
    let key = base64::Engine::decode(&base64::engine::general_purpose::STANDARD, secret).unwrap();
    let time = field(&head, "webhook-timestamp").parse().unwrap();
    assert!((1_700_000_000..1_700_000_100).contains(&time));
    assert_eq!(field(&head, "webhook-signature"), signature(&key, field(&head, "webhook-id"), time, &body));
    assert_eq!(node.receive(204).1["data"]["data"], "two");
    assert!(node.calls.is_empty());
    let (status, list) = node.ask(&format!("GET /channels/{id}/hooks"), &token, "");
    assert_eq!((status, &list["data"][0]["lag"], &list["data"][0]["lastStatus"]), (200, &0.into(), &204.into()));
    assert!(!list.to_string().contains("whsec_"));
}

#[test]
fn what_fails_comes_again_under_its_name_and_the_hook_says_so() {
    let mut node = Node::new(true);
    let (id, token) = node.channel(&json!(true));
    let hook = node.hook(&id, &token, &json!({"url": "http://a.example"}));
    let path = format!("/channels/{id}/hooks/{}", hook["id"].as_str().unwrap());
    node.post(&id, &token, "one");
    let first = field(&node.receive(500).0, "webhook-id").to_owned();
    assert!(node.calls.is_empty());
    let (_, shown) = node.ask(&format!("GET {path}"), &token, "");
    let shown = &shown["data"];
    assert_eq!((&shown["state"], &shown["lastStatus"], &shown["lag"]), (&"failing".into(), &500.into(), &1.into()));
    let next = shown["nextAttempt"].as_u64().unwrap();
    assert!((1_700_000_000_800..=1_700_000_001_300).contains(&next), "{next}");
    node.wait(1_300);
    // The receiver does not answer at all.
    assert_eq!(node.calls.len(), 1);
    node.wait(CALL_TIMEOUT.as_millis() as u64 + 2_000);
    assert!(node.calls.is_empty(), "it was given up");
    node.wait(3_000);
    let (again, message) = node.receive(200);
    assert_eq!((field(&again, "webhook-id"), &message["data"]["data"]), (&first[..], &"one".into()));
    assert_eq!(node.ask(&format!("GET {path}"), &token, "").1["data"]["state"], "active");
}

#[test]
fn a_late_acknowledgement_of_the_replica_neither_ends_a_request_nor_prolongs_it() {
    let mut node = Node::new(true);
    let (id, token) = node.channel(&json!(true));
    node.hook(&id, &token, &json!({"url": "http://a.example"}));
    node.post(&id, &token, "one");
    let broker = node.shard.layers().1;
    let (channel, hook, _) = broker.catalogue().hooks().all().next().unwrap();
    let (to, epoch) = (broker.addr(), broker.members().epoch());
    for lease in [node.now, Time::MAX] {
        for message in [Order::Lease(lease).into(), Mail::Marked { to, channel, epoch, hook }.into()] {
            node.shard.handle(node.now, Input::Peer { peer: to.1, message }, &mut Actions::new());
        }
        node.wait(2 * RECHECK_AFTER.as_millis() as u64);
        assert_eq!(node.calls.len(), 1, "it is under way");
    }
    // Four seconds have passed, and the next try is a second away.
    node.wait(CALL_TIMEOUT.as_millis() as u64 - 2_700);
    assert!(node.calls.is_empty(), "it was given up");
}

#[test]
fn a_receiver_that_answers_410_is_left_alone() {
    let mut node = Node::new(true);
    let (id, token) = node.channel(&json!(true));
    node.hook(&id, &token, &json!({"url": "http://a.example"}));
    node.post(&id, &token, "one");
    node.receive(410);
    node.post(&id, &token, "two");
    assert!(node.calls.is_empty());
    assert_eq!(node.ask(&format!("GET /channels/{id}/hooks"), &token, "").1["data"], json!([]));
}

#[test]
fn messages_that_have_gone_are_told_as_a_gap_and_the_rest_as_a_list() {
    let mut node = Node::new(true);
    let (id, token) = node.channel(&json!({"size": 3}));
    node.hook(&id, &token, &json!({"url": "http://a.example", "batch": {"size": 10}}));
    node.post(&id, &token, "0");
    node.receive(503);
    (1..=5).for_each(|n| node.post(&id, &token, &n.to_string()));
    node.wait(1_300);
    let (_, gap) = node.receive(200);
    assert_eq!((&gap["type"], &gap["data"]["lost"]), (&"gap".into(), &3.into()));
    let (_, messages) = node.receive(200);
    let data: Vec<_> = messages["data"].as_array().unwrap().iter().map(|message| message["data"].clone()).collect();
    assert_eq!((&messages["type"], data), (&"messages".into(), vec![json!("3"), json!("4"), json!("5")]));
}

#[test]
fn a_hook_is_replayed_changed_and_deleted() {
    let mut node = Node::new(true);
    let (id, token) = node.channel(&json!(true));
    ["one", "two"].iter().for_each(|message| node.post(&id, &token, message));
    let hook = node.hook(&id, &token, &json!({"url": "http://a.example", "since": "all"}));
    let path = format!("/channels/{id}/hooks/{}", hook["id"].as_str().unwrap());
    let first = field(&node.receive(200).0, "webhook-id").to_owned();
    assert_eq!(node.receive(200).1["data"]["data"], "two");
    assert_eq!(node.ask(&format!("POST {path}/replay"), &token, "").0, 400, "from where?");
    let (status, replayed) = node.ask(&format!("POST {path}/replay?since=all"), &token, "");
    assert_eq!((status, &replayed["data"]["lag"]), (200, &2.into()));
    let (again, message) = node.receive(200);
    assert_eq!(message["data"]["data"], "one");
    assert_ne!(field(&again, "webhook-id"), first, "it is to be taken again, not dropped as a repeat");

    // A new secret signs beside the old one, and the URL is not asked again as it is the same.
    let (status, changed) = node.ask(&format!("PUT {path}"), &token, r#"{"rotate":true,"batch":{"size":5}}"#);
    assert_eq!((status, &changed["data"]["batch"]["size"]), (200, &5.into()));
    assert_ne!(changed["secret"], hook["secret"]);
    let (head, message) = node.receive(200);
    assert_eq!((field(&head, "webhook-signature").split(' ').count(), &message["type"]), (2, &"messages".into()));

    let conn = node.begin(&format!("PUT {path}"), &token, r#"{"url":"http://b.example"}"#);
    node.confirm();
    let (status, moved) = node.answer(conn);
    assert_eq!((status, &moved["data"]["url"], moved.get("secret")), (200, &"http://b.example".into(), None));
    assert_eq!(node.ask(&format!("DELETE {path}"), &token, "").0, 200);
    assert_eq!(node.ask(&format!("GET {path}"), &token, "").0, 404);
    node.post(&id, &token, "three");
    assert!(node.calls.is_empty());
}

#[test]
fn a_url_that_does_not_confirm_is_not_called() {
    let mut node = Node::new(true);
    let (id, token) = node.channel(&json!(true));
    let line = format!("POST /channels/{id}/hooks");
    let answer = |status, body: &str| Ok(UrlAnswer { status, retry_after: None, body: body.into() });
    for answer in [answer(200, "hello"), answer(302, ""), answer(404, ""), Err("its address is not public".to_owned())]
    {
        let conn = node.begin(&line, &token, r#"{"url":"http://a.example"}"#);
        let (call, _) = node.calls.remove(0);
        node.tell(Input::UrlAnswered { call, answer });
        let (status, problem) = node.answer(conn);
        assert_eq!((status, &problem["code"]), (422, &"not-confirmed".into()), "{problem}");
    }
    let conn = node.begin(&line, &token, r#"{"url":"http://a.example"}"#);
    node.wait(40_000);
    assert_eq!(node.answer(conn).0, 422);
    // Who hangs up wants no hook.
    let conn = node.begin(&line, &token, r#"{"url":"http://a.example"}"#);
    node.tell(Input::Closed { conn });
    assert!(node.calls.is_empty());
    assert_eq!(node.ask(&format!("GET /channels/{id}/hooks"), &token, "").1["data"], json!([]));
}

#[test]
fn who_may_not_is_told_why() {
    let mut node = Node::new(true);
    let (id, token) = node.channel(&json!(true));
    let line = format!("POST /channels/{id}/hooks");
    assert_eq!(node.ask(&line, "wrong", "{}").0, 401);
    assert_eq!(node.ask(&line, &token, "{}").0, 400);
    assert_eq!(node.ask(&line, &token, r#"{"url":"ftp://a"}"#).0, 400);
    assert_eq!(node.ask(&format!("GET /channels/{id}/hooks/0000000000000001"), &token, "").0, 404);
    let (plain, word) = node.channel(&json!(false));
    let (status, problem) = node.ask(&format!("POST /channels/{plain}/hooks"), &word, r#"{"url":"http://a"}"#);
    assert_eq!((status, &problem["code"]), (409, &"needs-history".into()));
    let mut off = Node::new(false);
    let (id, token) = off.channel(&json!(true));
    assert_eq!(off.ask(&format!("POST /channels/{id}/hooks"), &token, r#"{"url":"http://a"}"#).0, 404);
}

#[test]
fn dead_receivers_take_no_room_from_those_that_answer() {
    let mut node = Node::new(true);
    let channels = CALLS_MAX / 2 / HOOKS_PER_CHANNEL_MAX + 1;
    let dead: Vec<_> = (0..channels).map(|_| node.channel(&json!(true))).collect();
    for (id, token) in &dead {
        // A shard answers a limited number of requests in one iteration.
        node.now = node.now + Duration::from_nanos(1);
        for _ in 0..HOOKS_PER_CHANNEL_MAX {
            node.hook(id, token, &json!({"url": "http://dead.example"}));
        }
        node.post(id, token, "x");
        let calls = std::mem::take(&mut node.calls);
        assert_eq!(calls.len(), HOOKS_PER_CHANNEL_MAX);
        for (call, _) in calls {
            node.tell(Input::UrlAnswered { call, answer: Err("no route".to_owned()) });
        }
    }
    node.wait(4_000);
    assert_eq!(node.calls.len(), CALLS_MAX / 2, "those that fail have a half of the room");
    let (id, token) = node.channel(&json!(true));
    node.hook(&id, &token, &json!({"url": "http://alive.example"}));
    let before = node.calls.len();
    node.post(&id, &token, "x");
    assert!(node.calls.len() > before, "one that has not failed has the other half");
}
