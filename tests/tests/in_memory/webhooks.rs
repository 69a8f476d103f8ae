//! Webhooks on a node of one shard. The tests respond in the place of the endpoints.

// Tests report failures by panicking.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

use std::time::Duration;

use serde_json::{Value, json};
use wrs_core::host::UrlResponse;
use wrs_core::unstable::webhook::{CALL_TIMEOUT, HOOKS_PER_CHANNEL_MAX, signature};
use wrs_tests::kit::node::{Conn, Identity, Node};

/// The most outgoing requests that a shard has in flight.
const CALLS_MAX: usize = 4_096;

struct Rig {
    node: Node,
}

impl Rig {
    fn new(hooks: bool) -> Self {
        let identity = Identity { shards: 1, key: [7; 32], started: Duration::ZERO };
        Rig { node: Node::start_as(&[], identity, |config| config.hooks = hooks) }
    }

    fn wait(&mut self, millis: u64) {
        self.node.run_for(Duration::from_millis(millis));
    }

    /// Sends a request without waiting for its response.
    fn begin(&mut self, line: &str, token: &str, body: &str) -> Conn {
        let conn = self.node.open([192, 0, 2, 1].into(), false);
        let length = body.len();
        let head =
            format!("{line} HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer {token}\r\nContent-Length: {length}\r\n");
        self.node.write(conn, format!("{head}\r\n{body}").as_bytes());
        conn
    }

    fn response(&self, conn: Conn) -> (u16, Value) {
        let response = self.node.response(conn).expect("the request has no response");
        (response.status, serde_json::from_slice(&response.body).unwrap_or_default())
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

    /// Responds with `status` to the only request in flight, and returns its head and body.
    fn receive(&mut self, status: u16) -> (String, Value) {
        assert_eq!(self.node.calls.len(), 1, "{:?}", self.node.calls);
        let call = self.node.calls.pop_front().unwrap();
        let text = |part: &bytes::Bytes| String::from_utf8(part.to_vec()).unwrap();
        let [head, body] = [0, 1].map(|part| text(&call.request.bytes[part]));
        self.node.respond(&call, Ok(UrlResponse { status, ..UrlResponse::default() }));
        (head, serde_json::from_str(&body).unwrap_or_default())
    }

    /// Responds to the challenge that verifies a new URL.
    fn confirm(&mut self) {
        let call = self.node.calls.pop_back().unwrap();
        let head = String::from_utf8(call.request.bytes[0].to_vec()).unwrap();
        let challenge = head.split_once("challenge=").unwrap().1.split(' ').next().unwrap();
        let response = Ok(UrlResponse { status: 200, retry_after: None, body: format!("{challenge}\n").into_bytes() });
        self.node.respond(&call, response);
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

fn field<'h>(head: &'h str, name: &str) -> &'h str {
    head.split("\r\n").find_map(|line| line.strip_prefix(name)?.strip_prefix(": ")).unwrap()
}

#[test]
fn a_webhook_receives_later_messages_signed_and_in_order() {
    let mut rig = Rig::new(true);
    let (id, token) = rig.channel(&json!(true));
    rig.post(&id, &token, "before");
    let hook = rig.hook(&id, &token, &json!({"url": "https://a.example/x"}));
    let secret = hook["secret"].as_str().unwrap().strip_prefix("whsec_").unwrap().to_owned();
    assert_eq!((&hook["data"]["state"], &hook["data"]["lag"]), (&"active".into(), &0.into()));
    rig.post(&id, &token, "one");
    rig.post(&id, &token, "two");
    let request = &rig.node.calls[0].request;
    assert_eq!((request.is_tls, &request.host[..], request.port), (true, "a.example", 443));
    let body = request.bytes[1].clone();
    let (head, message) = rig.receive(200);
    assert_eq!((&message["type"], &message["data"]["data"]), (&"message".into(), &"one".into()));
    let key = base64::Engine::decode(&base64::engine::general_purpose::STANDARD, secret).unwrap();
    let time = field(&head, "webhook-timestamp").parse().unwrap();
    assert!((1_700_000_000..1_700_000_100).contains(&time));
    assert_eq!(field(&head, "webhook-signature"), signature(&key, field(&head, "webhook-id"), time, &body));
    assert_eq!(rig.receive(204).1["data"]["data"], "two");
    assert!(rig.node.calls.is_empty());
    let (status, list) = rig.request(&format!("GET /channels/{id}/hooks"), &token, "");
    assert_eq!((status, &list["data"][0]["lag"], &list["data"][0]["lastStatus"]), (200, &0.into(), &204.into()));
    assert!(!list.to_string().contains("whsec_"));
}

#[test]
fn a_failed_delivery_is_reported_and_retried_with_the_same_id() {
    let mut rig = Rig::new(true);
    let (id, token) = rig.channel(&json!(true));
    let hook = rig.hook(&id, &token, &json!({"url": "http://a.example"}));
    let path = format!("/channels/{id}/hooks/{}", hook["id"].as_str().unwrap());
    rig.post(&id, &token, "one");
    let first = field(&rig.receive(500).0, "webhook-id").to_owned();
    assert!(rig.node.calls.is_empty());
    let (_, shown) = rig.request(&format!("GET {path}"), &token, "");
    let shown = &shown["data"];
    assert_eq!((&shown["state"], &shown["lastStatus"], &shown["lag"]), (&"failing".into(), &500.into(), &1.into()));
    let next = shown["nextAttempt"].as_u64().unwrap();
    assert!((1_700_000_000_800..=1_700_000_001_300).contains(&next), "{next}");
    rig.wait(1_300);
    // The endpoint does not respond at all.
    assert_eq!(rig.node.calls.len(), 1);
    rig.wait(CALL_TIMEOUT.as_millis() as u64 + 2_000);
    assert!(rig.node.calls.is_empty(), "the request has timed out");
    rig.wait(3_000);
    let (again, message) = rig.receive(200);
    assert_eq!((field(&again, "webhook-id"), &message["data"]["data"]), (&first[..], &"one".into()));
    assert_eq!(rig.request(&format!("GET {path}"), &token, "").1["data"]["state"], "active");
}

#[test]
fn a_large_request_is_not_cancelled_while_the_host_may_still_be_sending_it() {
    let mut rig = Rig::new(true);
    let (id, token) = rig.channel(&json!(true));
    rig.hook(&id, &token, &json!({"url": "http://a.example"}));
    rig.post(&id, &token, &"x".repeat(100_000));
    let first = rig.node.calls[0].id;
    rig.wait(4 * CALL_TIMEOUT.as_millis() as u64);
    assert_eq!(rig.node.calls[0].id, first);
    rig.wait(1_100);
    assert!(rig.node.calls.is_empty(), "the request has timed out");
}

#[test]
fn a_410_response_deletes_the_webhook() {
    let mut rig = Rig::new(true);
    let (id, token) = rig.channel(&json!(true));
    rig.hook(&id, &token, &json!({"url": "http://a.example"}));
    rig.post(&id, &token, "one");
    rig.receive(410);
    rig.post(&id, &token, "two");
    assert!(rig.node.calls.is_empty());
    assert_eq!(rig.request(&format!("GET /channels/{id}/hooks"), &token, "").1["data"], json!([]));
}

#[test]
fn evicted_messages_are_reported_as_a_gap_and_the_rest_are_batched() {
    let mut rig = Rig::new(true);
    let (id, token) = rig.channel(&json!({"size": 3}));
    rig.hook(&id, &token, &json!({"url": "http://a.example", "batch": {"size": 10}}));
    rig.post(&id, &token, "0");
    rig.receive(503);
    for n in 1..=5 {
        rig.post(&id, &token, &n.to_string());
    }
    rig.wait(1_300);
    let (_, gap) = rig.receive(200);
    assert_eq!((&gap["type"], &gap["data"]["lost"]), (&"gap".into(), &3.into()));
    let (_, messages) = rig.receive(200);
    let data: Vec<_> = messages["data"].as_array().unwrap().iter().map(|message| message["data"].clone()).collect();
    assert_eq!((&messages["type"], data), (&"messages".into(), vec![json!("3"), json!("4"), json!("5")]));
}

#[test]
fn a_webhook_is_replayed_changed_and_deleted() {
    let mut rig = Rig::new(true);
    let (id, token) = rig.channel(&json!(true));
    for message in ["one", "two"] {
        rig.post(&id, &token, message);
    }
    let hook = rig.hook(&id, &token, &json!({"url": "http://a.example", "since": "all"}));
    let path = format!("/channels/{id}/hooks/{}", hook["id"].as_str().unwrap());
    let first = field(&rig.receive(200).0, "webhook-id").to_owned();
    assert_eq!(rig.receive(200).1["data"]["data"], "two");
    assert_eq!(rig.request(&format!("POST {path}/replay"), &token, "").0, 400, "a replay needs a start position");
    let (status, replayed) = rig.request(&format!("POST {path}/replay?since=all"), &token, "");
    assert_eq!((status, &replayed["data"]["lag"]), (200, &2.into()));
    let (again, message) = rig.receive(200);
    assert_eq!(message["data"]["data"], "one");
    assert_ne!(field(&again, "webhook-id"), first, "a replay needs a new id, or the endpoint drops it as a duplicate");

    // Both the new and the old secret sign. The URL is unchanged, so it gets no new challenge.
    let (status, changed) = rig.request(&format!("PUT {path}"), &token, r#"{"rotate":true,"batch":{"size":5}}"#);
    assert_eq!((status, &changed["data"]["batch"]["size"]), (200, &5.into()));
    assert_ne!(changed["secret"], hook["secret"]);
    let (head, message) = rig.receive(200);
    assert_eq!((field(&head, "webhook-signature").split(' ').count(), &message["type"]), (2, &"messages".into()));

    let conn = rig.begin(&format!("PUT {path}"), &token, r#"{"url":"http://b.example"}"#);
    rig.confirm();
    let (status, moved) = rig.response(conn);
    assert_eq!((status, &moved["data"]["url"], moved.get("secret")), (200, &"http://b.example".into(), None));
    assert_eq!(rig.request(&format!("DELETE {path}"), &token, "").0, 200);
    assert_eq!(rig.request(&format!("GET {path}"), &token, "").0, 404);
    rig.post(&id, &token, "three");
    assert!(rig.node.calls.is_empty());
}

#[test]
fn a_url_that_fails_the_challenge_gets_no_webhook() {
    let mut rig = Rig::new(true);
    let (id, token) = rig.channel(&json!(true));
    let line = format!("POST /channels/{id}/hooks");
    let response = |status, body: &str| Ok(UrlResponse { status, retry_after: None, body: body.into() });
    for response in
        [response(200, "hello"), response(302, ""), response(404, ""), Err("its address is not public".to_owned())]
    {
        let conn = rig.begin(&line, &token, r#"{"url":"http://a.example"}"#);
        let call = rig.node.calls.pop_front().unwrap();
        rig.node.respond(&call, response);
        let (status, problem) = rig.response(conn);
        assert_eq!((status, &problem["code"]), (422, &"not-confirmed".into()), "{problem}");
    }
    let conn = rig.begin(&line, &token, r#"{"url":"http://a.example"}"#);
    rig.wait(40_000);
    assert_eq!(rig.response(conn).0, 422);
    // A client that disconnects cancels the creation.
    let conn = rig.begin(&line, &token, r#"{"url":"http://a.example"}"#);
    rig.node.disconnect(conn);
    assert!(rig.node.calls.is_empty());
    assert_eq!(rig.request(&format!("GET /channels/{id}/hooks"), &token, "").1["data"], json!([]));
}

#[test]
fn a_refused_request_gets_the_status_for_its_cause() {
    let mut rig = Rig::new(true);
    let (id, token) = rig.channel(&json!(true));
    let line = format!("POST /channels/{id}/hooks");
    assert_eq!(rig.request(&line, "wrong", "{}").0, 401);
    assert_eq!(rig.request(&line, &token, "{}").0, 400);
    assert_eq!(rig.request(&line, &token, r#"{"url":"ftp://a"}"#).0, 400);
    assert_eq!(rig.request(&format!("GET /channels/{id}/hooks/0000000000000001"), &token, "").0, 404);
    let (plain, plain_token) = rig.channel(&json!(false));
    let (status, problem) =
        rig.request(&format!("POST /channels/{plain}/hooks"), &plain_token, r#"{"url":"http://a"}"#);
    assert_eq!((status, &problem["code"]), (409, &"needs-history".into()));
    let mut off = Rig::new(false);
    let (id, token) = off.channel(&json!(true));
    assert_eq!(off.request(&format!("POST /channels/{id}/hooks"), &token, r#"{"url":"http://a"}"#).0, 404);
}

#[test]
#[ignore = "long: scripts/test-long"]
fn failing_endpoints_leave_request_slots_for_healthy_ones() {
    let mut rig = Rig::new(true);
    let channels = CALLS_MAX / 2 / HOOKS_PER_CHANNEL_MAX + 1;
    let dead: Vec<_> = (0..channels).map(|_| rig.channel(&json!(true))).collect();
    for (id, token) in &dead {
        // A shard serves a limited number of requests in one iteration.
        rig.node.advance(Duration::from_nanos(1));
        for _ in 0..HOOKS_PER_CHANNEL_MAX {
            rig.hook(id, token, &json!({"url": "http://dead.example"}));
        }
        rig.post(id, token, "x");
        let calls = std::mem::take(&mut rig.node.calls);
        assert_eq!(calls.len(), HOOKS_PER_CHANNEL_MAX);
        for call in calls {
            rig.node.respond(&call, Err("no route".to_owned()));
        }
    }
    rig.wait(4_000);
    assert_eq!(rig.node.calls.len(), CALLS_MAX / 2, "failing webhooks get half of the slots");
    let (id, token) = rig.channel(&json!(true));
    rig.hook(&id, &token, &json!({"url": "http://alive.example"}));
    let before = rig.node.calls.len();
    rig.post(&id, &token, "x");
    assert!(rig.node.calls.len() > before, "a healthy webhook can use the other half");
}
