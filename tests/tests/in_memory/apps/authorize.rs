//! Rights from the backend: when a node asks, what it sends, how long it caches a response, and its limits.

use std::time::Duration;

use serde_json::{Value, json};
use wrs_core::access::Reload;
use wrs_core::config::{Config, HostFacts, Options};
use wrs_core::host::UrlResponse;
use wrs_tests::backend::{AUTHORIZE_SECRET, BOTH, Memberships};
use wrs_tests::kit::client::Response;
use wrs_tests::kit::node::{Call, Conn};

use super::app::{API_TOKEN, App, SECRET, Socket, body};

pub(crate) const URL: &str = "http://backend:8000/authorize?key=1";
pub(crate) const SECOND: Duration = Duration::from_secs(1);

/// A node whose namespaces ask a backend, which responds when the test lets it.
pub(crate) struct Rig {
    pub app: App,
    pub backend: Memberships,
}

pub(crate) fn namespaces() -> Value {
    json!({
        "room": {"pattern": "pub-sub", "presence": true, "maxMessageRate": -1, "authorize": {"url": URL}},
        "slow": {"pattern": "pub-sub", "authorize": {"url": URL, "timeout": "5s"}},
        "fresh": {"pattern": "pub-sub", "history": true, "authorize": {"url": URL, "cache": 0}},
        "news": {"pattern": "pub-sub", "authorize": {"url": URL}, "allow": {"channels": "news:*", "may": "receive"}},
        "other": {"pattern": "pub-sub", "authorize": {"url": "http://other/authorize"}},
        "open": {"pattern": "pub-sub", "allow": {"channels": "open:*", "may": ["receive", "send"]}},
        "tunnel": {"authorize": {"url": URL}},
    })
}

pub(crate) fn channels_of(call: &Call) -> Value {
    serde_json::from_slice::<Value>(&call.request.bytes[1]).unwrap()["data"]["channels"].take()
}

/// The event, channel and code of each frame, apart from presence. A message has only its channel.
pub(crate) fn summary(frames: Vec<Value>) -> Vec<String> {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let fields = |frame: &Value| {
        ["event", "channel", "code"].iter().filter_map(|name| frame.get(name)).map(text).collect::<Vec<_>>()
    };
    frames
        .iter()
        .map(|frame| fields(frame).join(" "))
        .filter(|line| !["presence", "join", "leave"].iter().any(|event| line.starts_with(event)))
        .collect()
}

impl Rig {
    /// Ada has both rights on `channels`.
    pub(crate) fn start(channels: &[&str], settings: &[&str]) -> Rig {
        let secret = format!("WRS_AUTHORIZE_SECRET={AUTHORIZE_SECRET}");
        let app = App::start(&namespaces(), &[&[&secret, "WRS_PING_INTERVAL=1h"], settings].concat());
        let mut backend = Memberships::default();
        for channel in channels {
            backend.set("ada", channel, BOTH);
        }
        Rig { app, backend }
    }

    pub(crate) fn jwt(&self, user: &str) -> String {
        self.app.jwt(user, &json!({}))
    }

    /// Responds until no request is left, and returns the channels of each.
    pub(crate) fn respond(&mut self) -> Vec<Value> {
        let mut asked = Vec::new();
        self.app.node.advance(Duration::from_millis(10));
        while let Some(call) = self.app.node.calls.pop_front() {
            self.app.node.respond(&call, Ok(self.backend.respond(&call.request)));
            self.app.node.advance(Duration::from_micros(1));
            asked.push(channels_of(&call));
        }
        asked
    }

    pub(crate) fn post(&mut self, token: &str, channel: &str) -> Conn {
        self.app.send("POST", &format!("/channels/{channel}/messages"), token, "", "hi")
    }

    pub(crate) fn response(&self, conn: Conn) -> Response {
        self.app.node.response(conn).expect("a response")
    }

    /// Returns the status, and the number of requests that the backend got.
    pub(crate) fn publish(&mut self, token: &str, channel: &str) -> (u16, usize) {
        let conn = self.post(token, channel);
        let requests = self.respond().len();
        (self.response(conn).status, requests)
    }

    /// A connection on `/connect` that is subscribed to these channels.
    pub(crate) fn subscribed(&mut self, token: &str, channels: &[&str]) -> Socket {
        let mut socket = self.app.socket(&format!("/connect?channels={}", channels.join(",")), token);
        self.respond();
        let events = self.events(&mut socket);
        assert!(channels.iter().all(|channel| events.contains(&format!("open {channel}"))), "{events:?}");
        socket
    }

    pub(crate) fn events(&self, socket: &mut Socket) -> Vec<String> {
        summary(self.app.frames(socket))
    }

    /// Sends an operation and lets the backend respond. Returns the events, and the number of requests.
    pub(crate) fn call(&mut self, socket: &mut Socket, operation: &Value) -> (Vec<String>, usize) {
        self.app.node.write_text(socket.conn, &operation.to_string());
        let requests = self.respond().len();
        (self.events(socket), requests)
    }
}

#[test]
fn the_backend_is_asked_only_for_what_nothing_else_grants() {
    let mut rig = Rig::start(&["room:1", "news:1"], &[]);
    let created = rig.app.request("PUT", "/channels/room:1", API_TOKEN, "", "{}");
    let (ada, own) = (rig.jwt("ada"), created.text("token").unwrap());
    let listed = rig.app.jwt("ada", &json!({"wrs": {"receive": ["room:1"]}}));
    for (token, channel, expected) in [
        ("", "room:1", (401, 0)),
        (&listed, "room:1", (403, 0)),
        (&own, "room:1", (200, 0)),
        (API_TOKEN, "room:1", (200, 0)),
        (&ada, "open:1", (200, 0)),
        (&ada, "room:1", (200, 1)),
        (&ada, "room:2", (403, 1)),
    ] {
        assert_eq!(rig.publish(token, channel), expected, "{channel}");
    }
    // The rule is enough to receive or to describe, but a WebSocket could also send.
    let stream = rig.app.send("GET", "/channels/news:1/events", &ada, "", "");
    assert!(rig.app.node.text(stream).starts_with("HTTP/1.1 200"));
    assert_eq!(rig.app.request("GET", "/channels/news:1", &ada, "", "").status, 200);
    let socket = rig.app.socket("/channels/news:1/connect", &ada);
    assert_eq!(rig.respond(), [json!(["news:1"])]);
    assert_eq!((rig.response(socket.conn).status, rig.response(socket.conn).field("WRS-May")), (101, None));

    rig.app.manage("POST", "/revocations", r#"{"user":"ada"}"#);
    assert_eq!(rig.publish(&ada, "room:3"), (401, 0));
}

#[test]
fn a_refused_user_creates_no_channel_and_an_id_is_asked_for_by_its_name() {
    let mut rig = Rig::start(&["room:1"], &[]);
    let (ada, eve) = (rig.jwt("ada"), rig.jwt("eve"));
    let refused = rig.app.socket("/channels/room:1/connect", &eve);
    rig.respond();
    assert_eq!(body(&rig.response(refused.conn))["code"], "may-not-receive");
    assert_eq!(rig.app.manage("GET", "/channels", ""), json!([]));

    let id = rig.app.manage("PUT", "/channels/room:1", "{}")["id"].take();
    let listing = rig.app.send("GET", &format!("/channels/{}/presence", id.as_str().unwrap()), &ada, "", "");
    assert_eq!(rig.respond(), [json!(["room:1"])]);
    rig.app.wait(SECOND);
    assert_eq!(rig.response(listing).status, 200);
}

#[test]
fn grants_last_for_the_cache_time_and_refusals_for_five_seconds() {
    let mut rig = Rig::start(&["room:1", "fresh:1"], &[]);
    let ada = rig.jwt("ada");
    // Connections alternate between the shards.
    let twice = |rig: &mut Rig, channel| [(); 2].map(|()| rig.publish(&ada, channel));
    assert_eq!(twice(&mut rig, "room:1"), [(200, 1), (200, 0)]);
    assert_eq!(twice(&mut rig, "room:2"), [(403, 1), (403, 0)]);
    // The first of these also waits for the channel's creation.
    assert_eq!(twice(&mut rig, "fresh:1"), [(200, 1), (200, 1)]);
    rig.app.wait(5 * SECOND);
    assert_eq!((twice(&mut rig, "room:1"), twice(&mut rig, "room:2")), ([(200, 0); 2], [(403, 1), (403, 0)]));
    assert_eq!(rig.publish(&rig.jwt("ada"), "room:1"), (200, 1), "another token has its own cache entries");
    rig.app.wait(55 * SECOND);
    assert_eq!(twice(&mut rig, "room:1"), [(200, 1), (200, 0)]);
    rig.app.wait(65 * SECOND);
    assert_eq!(rig.app.node.memory.used(), 0, "expired cache entries are freed");
}

#[test]
fn a_reload_empties_the_cache_and_restarts_the_requests() {
    let mut rig = Rig::start(&["room:1", "room:2"], &[]);
    let ada = rig.jwt("ada");
    assert_eq!([(); 2].map(|()| rig.publish(&ada, "room:1")), [(200, 1), (200, 0)]);
    let waiting = rig.post(&ada, "room:2");
    let moved = namespaces().to_string().replace("backend:8000", "moved:8000");
    let reload = Reload::namespaces(Ok(moved.as_bytes()), &Config::default());
    assert!(!reload.clone().for_authorize(false).is_ok());
    rig.app.node.reload(&reload.for_authorize(true));
    assert_eq!(rig.app.node.calls.iter().map(|call| &call.request.host).collect::<Vec<_>>(), ["moved"]);
    rig.respond();
    assert_eq!(rig.response(waiting).status, 200);
    rig.backend.set("ada", "room:1", &[]);
    assert_eq!([(); 2].map(|()| rig.publish(&ada, "room:1")), [(403, 1), (403, 0)]);
}

#[test]
fn lookups_share_requests_of_up_to_100_channels_per_url() {
    let mut rig = Rig::start(&["room:1", "other:1"], &["WRS_MAX_SUBSCRIPTIONS=200"]);
    let ada = rig.jwt("ada");
    let conns = [(); 4].map(|()| rig.post(&ada, "room:1"));
    assert_eq!(rig.respond(), [json!(["room:1"])]);
    assert_eq!(conns.map(|conn| rig.response(conn).status), [200; 4]);

    let rooms: Vec<String> = (100..220).map(|number| format!("room:{number}")).collect();
    for room in &rooms {
        rig.backend.set("ada", room, BOTH);
    }
    let messages = json!({"messages": [{"channels": rooms, "data": "a"}, {"channels": ["other:1", "other:2", "open:1"], "data": "b"}]});
    let batch = rig.app.send("POST", "/messages", &ada, "", &messages.to_string());
    let sizes: Vec<usize> = rig.respond().iter().map(|channels| channels.as_array().unwrap().len()).collect();
    assert_eq!(sizes, [100, 20, 2]);
    let results = body(&rig.response(batch)).to_string();
    assert_eq!((results.matches("may-not-send").count(), results.matches("clients").count()), (1, 122), "{results}");

    let stream = rig.app.send("GET", "/events?channels=room:7,room:8,room:1", &ada, "", "");
    assert_eq!(rig.respond(), [json!(["room:7", "room:8"])]);
    assert_eq!(rig.app.node.text(stream).matches("may-not-receive").count(), 2);
}

#[test]
fn operations_keep_their_order_while_other_channels_continue() {
    let mut rig = Rig::start(&["fresh:1"], &[]);
    rig.app.manage("PUT", "/channels/fresh:1", "{}");
    let mut socket = rig.subscribed(&rig.jwt("ada"), &["open:1"]);
    let publish = |channel, data| json!({"op": "publish", "channel": channel, "data": data});
    for operation in
        [json!({"op": "subscribe", "channel": "fresh:1"}), publish("fresh:1", "a"), publish("fresh:1", "b")]
    {
        assert_eq!(rig.app.call(&mut socket, &operation), [Value::Null; 0]);
    }
    assert_eq!(rig.app.call(&mut socket, &publish("open:1", "c"))[0]["data"], "c");
    assert_eq!(rig.respond().len(), 1);
    let frames = rig.app.frames(&mut socket);
    assert_eq!([&frames[0]["event"], &frames[1]["data"], &frames[2]["data"]], ["open", "a", "b"]);

    // The subscription holds its grant, although nothing is cached.
    rig.backend.set("ada", "fresh:1", &[]);
    rig.app.wait(120 * SECOND);
    assert_eq!(rig.call(&mut socket, &publish("fresh:1", "d")), (vec!["fresh:1".to_owned()], 0));
}

#[test]
fn a_large_message_is_accepted_before_the_backend_is_asked() {
    let mut rig = Rig::start(&["room:1"], &["WRS_MAX_MESSAGE_SIZE=1MiB"]);
    let conn = rig.app.send("POST", "/channels/room:1/messages", &rig.jwt("ada"), "", &"a".repeat(200 << 10));
    rig.respond();
    assert_eq!(rig.response(conn).status, 200);
}

#[test]
fn every_failure_is_a_503_that_is_neither_retried_nor_cached() {
    let mut rig = Rig::start(&["room:1"], &[]);
    let ada = rig.jwt("ada");
    let response = |status, text: &str| Some(Ok(UrlResponse { status, retry_after: None, body: text.into() }));
    let granted = r#"{"may":{"room:1":["send"]}}"#;
    for (outcome, reason) in [
        (response(500, granted), "HTTP status 500"),
        (response(204, ""), "HTTP status 204"),
        (response(302, granted), "redirects are not followed"),
        (response(200, "<html>"), "not JSON"),
        (response(200, r#"{"room:1":["send"]}"#), "no object \"may\""),
        (response(200, r#"{"may":{"room:1":["write"]}}"#), "must be a list"),
        (response(200, r#"{"may":{"room:1":true}}"#), "must be a list"),
        (response(200, &format!("{granted}{}", " ".repeat(64 << 10))), "64 KiB"),
        (Some(Err("cannot connect".to_owned())), "cannot connect"),
        (None, "no response within 2000 ms"),
    ] {
        let conn = rig.post(&ada, "room:1");
        rig.app.node.advance(Duration::from_millis(10));
        match outcome {
            Some(outcome) => {
                let call = rig.app.node.calls.pop_front().unwrap();
                rig.app.node.respond(&call, outcome);
            }
            None => rig.app.wait(15 * SECOND),
        }
        let (response, problem) = (rig.response(conn), body(&rig.response(conn)));
        assert_eq!((response.status, problem["code"].as_str()), (503, Some("authorize-unavailable")));
        assert!(problem["detail"].as_str().unwrap().contains(reason), "{problem}");
        assert!((1..=5).contains(&response.field("Retry-After").unwrap().parse().unwrap()));
        assert!(rig.app.node.calls.is_empty(), "{reason}");
    }
    assert!(
        rig.app.manage("GET", "/refusals?reason=authorize-unavailable", "").to_string().contains("no response within")
    );
    assert_eq!(rig.publish(&ada, "room:1"), (200, 1));
    let logged: Vec<&String> =
        rig.app.node.lines.iter().filter(|line| line.contains("host=\"backend:8000\"")).collect();
    assert!(
        matches!(logged[..], [a, b] if a.contains("authorize-failed") && b.contains("authorize-recovered")),
        "{logged:?}"
    );
    let metrics = String::from_utf8(rig.app.request("GET", "/metrics", API_TOKEN, "", "").body).unwrap();
    assert!(metrics.contains("wrs_authorize_requests_total{result=\"failed\"} 10\n"), "{metrics}");
    assert!(metrics.contains("wrs_authorize_requests_total{result=\"answered\"} 1\n"));

    // An `EventSource` gives up after any status but 200.
    let stream = rig.app.send("GET", "/channels/room:2/events", &ada, "Accept: text/event-stream\r\n", "");
    rig.app.wait(3 * SECOND);
    assert!(rig.app.node.text(stream).starts_with("HTTP/1.1 200") && rig.app.node.text(stream).contains("retry:"));
}

#[test]
fn a_reset_forgets_the_cached_rights() {
    let mut rig = Rig::start(&["room:1"], &[]);
    let ada = rig.jwt("ada");
    assert_eq!([(); 2].map(|()| rig.publish(&ada, "room:1")), [(200, 1), (200, 0)]);
    rig.backend = Memberships::default();
    let reset = rig.app.send("DELETE", "/reset", API_TOKEN, "", "");
    rig.respond();
    assert_eq!(rig.response(reset).status, 200);
    assert_eq!([(); 2].map(|()| rig.publish(&ada, "room:1").0), [403, 403]);
}

#[test]
fn any_2xx_status_and_a_byte_order_mark_are_accepted() {
    let mut rig = Rig::start(&["room:1"], &[]);
    for (status, bom) in [(201, ""), (202, ""), (200, "\u{FEFF}")] {
        let conn = rig.post(&rig.jwt(&format!("user{status}")), "room:1");
        let (call, body) =
            (rig.app.node.calls.pop_front().unwrap(), format!(r#"{bom}{{"may":{{"room:1":["send"]}}}}"#));
        rig.app.node.respond(&call, Ok(UrlResponse { status, retry_after: None, body: body.into() }));
        rig.app.wait(SECOND);
        assert_eq!(rig.response(conn).status, 200, "{status}");
    }
}

#[test]
fn keys_are_compared_as_text_and_others_are_ignored() {
    let mut rig = Rig::start(&[], &[]);
    for (number, permissions) in
        [json!({"room:*": ["send"], "room:9": 7}), json!({"room:1": []}), json!([])].iter().enumerate()
    {
        let conn = rig.post(&rig.jwt(&format!("user{number}")), "room:1");
        let (call, body) = (rig.app.node.calls.pop_front().unwrap(), json!({"may": permissions}).to_string().into());
        rig.app.node.respond(&call, Ok(UrlResponse { status: 200, retry_after: None, body }));
        assert_eq!(rig.response(conn).status, 403, "{permissions}");
    }
}

#[test]
fn a_user_causes_30_requests_at_once_and_10_per_second() {
    let mut rig = Rig::start(&[], &[]);
    let mut serial = 0;
    let mut admitted = |rig: &mut Rig, user, count| {
        let mut post = |_| {
            serial += 1;
            rig.post(&rig.app.jwt(user, &json!({"jti": serial})), "room:1")
        };
        let conns: Vec<Conn> = (0..count).map(&mut post).collect();
        let requests = rig.respond().len();
        assert_eq!(conns.iter().filter(|conn| rig.response(**conn).status == 429).count(), count - requests);
        requests
    };
    assert_eq!((admitted(&mut rig, "ada", 40), admitted(&mut rig, "bob", 5)), (30, 5));
    rig.app.wait(SECOND);
    assert_eq!(admitted(&mut rig, "ada", 40), 10);
}

#[test]
fn subscriptions_in_quick_succession_are_gathered_and_do_not_reach_the_rate() {
    let mut rig = Rig::start(&[], &[]);
    let mut socket = rig.subscribed(&rig.jwt("ada"), &["open:1"]);
    for number in 0..90 {
        rig.app
            .node
            .write_text(socket.conn, &json!({"op": "subscribe", "channel": format!("room:{number}")}).to_string());
    }
    assert_eq!(rig.respond().len(), 5);
    assert_eq!(rig.events(&mut socket).iter().filter(|event| event.ends_with("may-not-receive")).count(), 90);
}

#[test]
fn a_url_has_64_requests_in_flight_and_others_wait_for_three_seconds() {
    let mut rig = Rig::start(&[], &[]);
    let conns: Vec<Conn> = (0..66).map(|user| rig.post(&rig.jwt(&format!("user{user}")), "slow:1")).collect();
    assert_eq!(rig.app.node.calls.len(), 64);
    let first = rig.app.node.calls.pop_front().unwrap();
    rig.app.node.respond(&first, Ok(rig.backend.respond(&first.request)));
    assert_eq!(rig.app.node.calls.len(), 64);
    rig.app.wait(3 * SECOND);
    assert!(body(&rig.response(conns[65]))["detail"].as_str().unwrap().contains("could not start within 3 s"));
    rig.respond();
    assert!(conns[..65].iter().all(|conn| rig.response(*conn).status == 403));
}

#[test]
#[ignore = "long: scripts/test-long"]
fn ten_thousand_clients_of_a_backend_that_hangs_stay_within_the_memory_and_delay_nobody_else() {
    let mut rig = Rig::start(&["other:1"], &["WRS_CLIENT_MEMORY=64MiB", "WRS_MAX_CLIENTS=20000"]);
    let mut waiting = Vec::new();
    for second in 0..10 {
        for user in 0..1_000 {
            let target = if user % 2 == 0 { "/channels/slow:1/connect" } else { "/connect?channels=slow:1" };
            waiting.push(rig.app.socket(target, &rig.jwt(&format!("user{second}-{user}"))).conn);
            rig.app.node.advance(Duration::from_micros(1));
        }
        assert!(rig.app.node.memory.used() <= rig.app.node.memory.limit() / 16, "{}", rig.app.node.memory.used());
        assert_eq!(rig.app.node.calls.len(), 64);

        // Neither a rule nor another backend waits for it.
        let ada = rig.jwt("ada");
        let conns = ["open:1", "other:1", "other:1", "other:1", "other:1"].map(|channel| rig.post(&ada, channel));
        let call = rig.app.node.calls.pop_back().filter(|call| call.request.host == "other").expect("a request");
        rig.app.node.respond(&call, Ok(rig.backend.respond(&call.request)));
        assert_eq!(conns.map(|conn| rig.response(conn).status), [200; 5]);
        rig.app.wait(SECOND);
    }
    rig.app.wait(9 * SECOND);
    assert!(waiting.iter().all(|conn| rig.app.node.text(*conn).contains("authorize-unavailable")));
}

#[test]
fn the_oldest_cache_entries_are_evicted_at_the_memory_limit() {
    let mut rig = Rig::start(&[], &["WRS_MAX_MESSAGE_SIZE=64KiB", "WRS_CLIENT_MEMORY=1MiB"]);
    let tokens: Vec<String> = (0..300).map(|user| rig.jwt(&format!("user{user}"))).collect();
    for user in 0..300 {
        rig.backend.set(&format!("user{user}"), "room:1", BOTH);
    }
    for token in &tokens {
        assert_eq!(rig.publish(token, "room:1"), (200, 1));
    }
    assert!(rig.app.node.memory.used() <= (1 << 20) / 16);
    assert_eq!([&tokens[299], &tokens[0]].map(|token| rig.publish(token, "room:1")), [(200, 0), (200, 1)]);
}

#[test]
fn a_refresh_asks_again_and_changes_nothing_if_that_fails() {
    for is_by_put in [false, true] {
        let mut rig = Rig::start(&["room:1", "room:2", "fresh:1"], &[]);
        let mut socket = rig.subscribed(&rig.jwt("ada"), &["room:1", "room:2", "fresh:1", "open:1"]);
        let path = format!("/connections/{}/token", rig.response(socket.conn).field("WRS-Client-Id").unwrap());
        let new = rig.app.jwt("ada", &json!({"jti": "new"}));
        let refresh = |rig: &mut Rig, socket: &Socket| match is_by_put {
            true => rig.app.send("PUT", &path, &new, "", ""),
            false => {
                rig.app.node.write_text(socket.conn, &json!({"op": "token", "id": 1, "token": new}).to_string());
                socket.conn
            }
        };
        rig.backend.set("ada", "room:1", &[]);
        rig.backend.set("ada", "room:2", &["receive"]);
        let failed = refresh(&mut rig, &socket);
        rig.app.wait(15 * SECOND);
        assert!(rig.app.node.text(failed).contains("authorize-unavailable"), "{}", rig.app.node.text(failed));
        rig.events(&mut socket);
        let publish = |channel| json!({"op": "publish", "channel": channel, "data": "a"});
        assert_eq!(rig.call(&mut socket, &publish("room:1")), (vec!["room:1".to_owned()], 0));

        let refreshed = refresh(&mut rig, &socket);
        assert_eq!(rig.respond(), [json!(["fresh:1", "room:1", "room:2"])]);
        assert_eq!(rig.events(&mut socket)[0], "unsubscribed room:1 4403");
        assert!(!is_by_put || rig.response(refreshed).status == 200);
        assert_eq!(rig.call(&mut socket, &publish("room:2")), (vec!["error room:2 may-not-send".to_owned()], 0));
        assert_eq!(rig.call(&mut socket, &publish("fresh:1")), (vec!["fresh:1".to_owned()], 0));
    }
}

#[test]
fn a_refresh_checks_the_client_of_a_single_channel() {
    let mut rig = Rig::start(&["room:1"], &[]);
    let mut socket = rig.app.socket("/channels/room:1/connect", &rig.jwt("ada"));
    rig.respond();
    let path = format!("/connections/{}/token", rig.response(socket.conn).field("WRS-Client-Id").unwrap());
    for (rights, expected) in [(&["receive"][..], "may-not-send"), (BOTH, "hello"), (&["send"], "")] {
        rig.backend.set("ada", "room:1", rights);
        let refresh = rig.app.send("PUT", &path, &rig.app.jwt("ada", &json!({"jti": expected})), "", "");
        assert_eq!((rig.respond().len(), rig.response(refresh).status), (1, 200));
        rig.app.node.write_text(socket.conn, "hello");
        assert!(rig.app.texts(&mut socket).concat().contains(expected));
    }
    assert_eq!(rig.app.close_code(&socket), Some(4403));
}

#[test]
fn the_namespace_list_shows_the_url_without_its_query() {
    let listed = Rig::start(&[], &[]).app.manage("GET", "/namespaces", "");
    let of =
        |name: &str| listed.as_array().unwrap().iter().find(|row| row["name"] == name).unwrap()["authorize"].clone();
    assert_eq!(of("room"), json!({"url": "http://backend:8000/authorize", "cache": 60_000, "timeout": 2_000}));
    assert_eq!(of("open"), Value::Null);
}

#[test]
fn invalid_settings_are_refused_at_start_up() {
    let start = |authorize: Value, secrets: &[(&str, &str)]| {
        let namespaces = json!({"room": {"authorize": authorize}}).to_string();
        let auth = [("WRS_AUTH", "true"), ("WRS_AUTH_TOKEN", API_TOKEN), ("WRS_AUTH_RESOURCES", "manage")];
        let all = [&auth[..], &[("WRS_JWT_SECRET", SECRET), ("WRS_NAMESPACES", &namespaces)], secrets].concat();
        let variables = all.iter().map(|(name, value)| (name.into(), value.into()));
        let (parsed, mut options) =
            Options::parse_os([], variables, &HostFacts::default()).map_err(|error| error.to_string())?;
        wrs_core::access::prepare(&mut options, &parsed.config, |_, _| Err(String::new()))
    };
    let secret = [("WRS_AUTHORIZE_SECRET", AUTHORIZE_SECRET)];
    assert_eq!(start(json!({"url": URL, "cache": "1h", "timeout": "5s"}), &secret), Ok(Vec::new()));
    for (authorize, secrets, expected) in [
        (json!({"url": URL}), &[][..], "room.authorize: requires WRS_AUTHORIZE_SECRET"),
        (json!({"url": URL}), &[("WRS_AUTHORIZE_SECRET", SECRET)], "must be whsec_"),
        (json!({"url": URL}), &[("WRS_AUTHORIZE_SECRET", "whsec_c2hvcnQ=")], "24 to 64 bytes"),
        (json!({"url": URL}), &[("WRS_AUTHORIZE_SECRET_OLD", AUTHORIZE_SECRET)], "_OLD requires"),
        (json!(URL), &secret, "room.authorize: expected an object"),
        (json!({}), &secret, "\"url\" is missing"),
        (json!({"url": "backend"}), &secret, "room.authorize.url: is not an absolute URL"),
        (json!({"url": URL, "cache": "2h"}), &secret, "room.authorize.cache: expected"),
        (json!({"url": URL, "timeout": 0}), &secret, "room.authorize.timeout: expected"),
        (json!({"url": URL, "timeout": "6s"}), &secret, "room.authorize.timeout: expected"),
        (json!({"url": URL, "cach": 1}), &secret, "did you mean \"cache\""),
    ] {
        let error = start(authorize, secrets).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn a_stray_claim_is_accepted_only_in_the_namespaces_that_ask_the_backend() {
    let mut rig = Rig::start(&["room:1"], &[]);
    let token = rig.app.jwt("ada", &json!({"wrs": {"subscribe": ["room:1"]}}));
    assert_eq!(rig.publish(&token, "room:1"), (200, 1));
    assert_eq!(rig.publish(&token, "open:1"), (401, 0));
    let mut socket = rig.subscribed(&token, &["room:1"]);
    let (events, _) = rig.call(&mut socket, &json!({"op": "subscribe", "id": 1, "channel": "open:1"}));
    assert_eq!(events, ["error open:1 token-invalid"]);
}
