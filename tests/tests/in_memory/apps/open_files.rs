//! At the limit of open files, a refusal makes room for its retry, and an operator can still ban a user.

use std::net::IpAddr;
use std::time::Duration;

use serde_json::json;
use wrs_tests::kit::client::UPGRADE;
use wrs_tests::kit::node::{Conn, Identity, Node};

use super::app::{API_TOKEN, App, body, request_text, settings_with};
use super::stores::{Store, on_stores};

const SHARDS: usize = 4;
/// One shard's share of a batch.
const BATCH: usize = 32 / SHARDS;
const SECOND: Duration = Duration::from_secs(1);
/// Long enough for a batch to be chosen and closed.
const MOMENT: Duration = Duration::from_millis(250);
const EVE: [u8; 4] = [192, 0, 2, 66];
const BOB: [u8; 4] = [192, 0, 2, 2];
const POLL: &str = "/channels/room:1/messages?since=now&wait=60s";

fn namespaces() -> serde_json::Value {
    json!({
        "room": {"pattern": "pub-sub", "history": {"size": 10}},
        "work": {"pattern": "push-pull"},
        "rpc": {"pattern": "req-repl"},
    })
}

/// A node whose clients keep their side open, so that a descriptor is free only if the node has closed it.
struct Crowded {
    app: App,
    jwt: String,
}

impl Crowded {
    fn start(settings: &[&str]) -> Crowded {
        let settings = settings_with(&namespaces(), settings);
        let settings: Vec<&str> = settings.iter().map(String::as_str).collect();
        let identity = Identity { shards: SHARDS as u16, key: [7; 32], started: Duration::ZERO };
        Crowded::of(App { node: Node::start_as(&settings, identity, |_| ()) })
    }

    fn of(mut app: App) -> Crowded {
        app.manage("POST", "/channels/room:1/messages", "first");
        app.node.keeps_clients_open = true;
        let all = ["room:*", "work:*", "rpc:*"];
        let jwt = app.jwt("eve", &json!({"wrs": {"receive": all, "send": all}}));
        Crowded { app, jwt }
    }

    fn open(&mut self, from: impl Into<IpAddr>) -> Conn {
        self.app.node.open(from.into(), false)
    }

    fn get(&mut self, conn: Conn, target: &str, headers: &str) -> Conn {
        self.app.node.write(conn, request_text("GET", target, &self.jwt, headers, "").as_bytes());
        conn
    }

    fn idle(&mut self) -> Conn {
        let conn = self.open(EVE);
        self.get(conn, "/healthz", "")
    }

    fn poll(&mut self, from: impl Into<IpAddr>) -> Conn {
        let conn = self.open(from);
        self.get(conn, POLL, "");
        assert_eq!(self.status(conn), None, "{}", self.app.node.text(conn));
        conn
    }

    /// Opens connections a millisecond apart, as many on each shard.
    fn crowd(&mut self, per_shard: usize, open: impl Fn(&mut Crowded) -> Conn) -> Vec<Conn> {
        let open_later = |_| {
            self.app.node.advance(Duration::from_millis(1));
            open(self)
        };
        (0..per_shard * SHARDS).map(open_later).collect()
    }

    /// Sends a request on an overflow connection.
    fn overflow(&mut self, from: impl Into<IpAddr>, line: (&str, &str), token: &str, text: &str) -> Conn {
        let conn = self.app.node.open_overflow(from.into());
        self.app.node.write(conn, request_text(line.0, line.1, token, "", text).as_bytes());
        conn
    }

    /// A `GET` is refused, and has its effect.
    fn refuse(&mut self, from: impl Into<IpAddr>, target: &str) {
        let conn = self.overflow(from, ("GET", target), &self.jwt.clone(), "");
        assert_eq!(self.status(conn), Some(503));
        self.app.node.run_for(MOMENT);
    }

    fn status(&self, conn: Conn) -> Option<u16> {
        self.app.node.response(conn).map(|response| response.status)
    }

    /// The number of closed connections, which must be the first ones.
    #[track_caller]
    fn closed(&self, conns: &[Conn]) -> usize {
        let count = conns.iter().take_while(|conn| self.app.node.is_closed(**conn)).count();
        assert!(!conns[count..].iter().any(|conn| self.app.node.has_ended(*conn)), "a later one has ended");
        count
    }

    /// The evictions of idle connections and of polls.
    fn evictions(&mut self) -> [usize; 2] {
        ["idle", "polling"].map(|state| self.app.metric(&format!("wrs_connections_evicted_total{{state=\"{state}\"}}")))
    }

    fn open_stream(&mut self, conn: Conn, target: &str, token: &str) -> Conn {
        let head = http::Request::get(format!("http://a{target}")).header("authorization", format!("Bearer {token}"));
        self.app.node.open_stream(conn, &head.body(()).unwrap().into_parts().0, false)
    }

    fn http2(&mut self) -> Conn {
        let conn = self.open(EVE);
        self.app.node.start_http2(conn);
        conn
    }
}

#[test]
fn every_shard_closes_a_batch_of_idle_connections_and_then_of_polls_oldest_first() {
    let mut node = Crowded::start(&[]);
    // The table of each shard is longer than one step of a pass.
    let polls = node.crowd(7 * BATCH, |node| node.poll(EVE));
    let mut idle = node.crowd(BATCH + 4, Crowded::idle);
    // Age counts from the last request.
    idle.rotate_left(2 * SHARDS);
    node.app.node.run_for(SECOND);
    for conn in &idle[idle.len() - 2 * SHARDS..] {
        node.get(*conn, "/healthz", "");
    }
    node.app.node.run_for(SECOND);
    assert_eq!((node.closed(&idle), node.closed(&polls)), (0, 0));

    node.refuse(BOB, "/connect");
    assert_eq!((node.closed(&idle), node.closed(&polls)), (BATCH * SHARDS, 0));
    node.refuse(BOB, "/connect");
    assert_eq!((node.closed(&idle), node.closed(&polls)), (idle.len(), (BATCH - 4) * SHARDS));
    let response = node.app.node.response(polls[0]).unwrap();
    assert_eq!((response.status, response.field("Retry-After")), (503, Some("1")));
    assert_eq!(response.field("Connection"), Some("close"));
    assert_eq!(node.evictions(), [idle.len(), (BATCH - 4) * SHARDS]);

    node.app.manage("POST", "/channels/room:1/messages", "second");
    node.app.node.run_for(MOMENT);
    assert!(polls[(BATCH - 4) * SHARDS..].iter().all(|conn| node.status(*conn) == Some(200)));
}

#[test]
fn polls_are_evicted_on_every_store() {
    fn scenario() {
        let mut node = Crowded::of(App::start(&json!({"room": namespaces()["room"]}), &[]));
        let polls = node.crowd(32, |node| node.poll(EVE));
        node.app.node.run_for(MOMENT);
        node.refuse(BOB, "/connect");
        assert_eq!(node.closed(&polls), 32);
    }
    on_stores(&[Store::Memory, Store::Disk, Store::Redis], &[scenario]);
}

#[test]
fn a_flood_of_refusals_causes_ten_batches_a_second_and_few_lines() {
    let mut node = Crowded::start(&[]);
    let idle = node.crowd(5 * BATCH, Crowded::idle);
    node.app.node.run_for(SECOND);
    for _ in 0..50 {
        node.overflow(BOB, ("GET", "/connect"), "", "");
        node.app.node.run_for(Duration::from_millis(3));
    }
    assert_eq!(node.closed(&idle), 2 * BATCH * SHARDS);
    // The last refusals get their batch too.
    node.app.node.run_for(11 * SECOND);
    assert_eq!(node.closed(&idle), 3 * BATCH * SHARDS);
    let lines: Vec<_> = node.app.node.lines.iter().filter(|line| line.contains("connections-evicted")).collect();
    let expected =
        [BATCH, 2 * BATCH].map(|count| vec![format!("warn connections-evicted connections={count}"); SHARDS]);
    assert_eq!(lines, expected.iter().flatten().collect::<Vec<_>>());
}

#[test]
fn refusals_on_several_shards_share_the_ten_batches() {
    let mut node = Crowded::start(&[]);
    let idle = node.crowd(5 * BATCH, Crowded::idle);
    node.app.node.run_for(SECOND);
    for _ in 0..SHARDS {
        let conn = node.app.node.open(BOB.into(), true);
        node.get(conn, "/connect", "");
        node.app.node.run_for(Duration::from_millis(10));
    }
    assert_eq!(node.closed(&idle), BATCH * SHARDS);
    node.app.node.run_for(SECOND);
    assert_eq!(node.closed(&idle), 2 * BATCH * SHARDS);
}

#[test]
fn the_room_of_evicted_polls_is_kept_only_from_long_polls_on_new_connections() {
    let mut node = Crowded::start(&[]);
    let old = node.idle();
    node.crowd(2 * BATCH, |node| node.poll(EVE));
    node.app.node.run_for(4 * SECOND);
    node.get(old, "/healthz", "");
    node.refuse(BOB, "/connect");
    node.app.node.take_received(old);
    node.get(old, POLL, "");
    let [poll, read, backend] = [(); 3].map(|()| node.open(BOB));
    node.get(poll, POLL, "");
    node.get(read, "/channels/room:1/messages", "");
    node.app.node.write(backend, request_text("GET", POLL, API_TOKEN, "", "").as_bytes());
    node.app.node.run_for(MOMENT);
    assert_eq!([old, poll, read, backend].map(|conn| node.status(conn)), [None, Some(503), Some(200), None]);
    assert!(node.app.node.is_closed(poll));
}

#[test]
fn only_a_refusal_makes_room_on_whichever_port() {
    let mut node = Crowded::start(&["WRS_LISTEN=json://127.0.0.1:9000", "WRS_SOCKJS=true"]);
    let idle = node.crowd(5 * BATCH, Crowded::idle);
    node.app.node.run_for(SECOND);
    for target in ["/healthz", "/readyz", "/metrics", "/revocations"] {
        let conn = node.overflow(BOB, ("GET", target), API_TOKEN, "");
        node.app.node.run_for(2 * SECOND);
        assert_eq!((node.status(conn), node.closed(&idle)), (Some(200), 0));
    }

    let refusals: [fn(&mut Crowded); 4] = [
        |node| _ = node.app.node.accept(0, BOB.into(), true),
        |node| _ = node.overflow(BOB, ("GET", "/sockjs/info"), "", ""),
        |node| {
            let conn = node.app.node.open_overflow(BOB.into());
            node.app.node.start_http2(conn);
            node.open_stream(conn, "/events", "");
        },
        // A ninth overflow connection closes the first, whose request has not arrived.
        |node| (0..9).for_each(|_| _ = node.app.node.open_overflow(BOB.into())),
    ];
    for (count, refuse) in (1..).zip(refusals) {
        refuse(&mut node);
        node.app.node.run_for(Duration::from_millis(50));
        assert_eq!(node.closed(&idle), count * BATCH * SHARDS);
        node.app.node.run_for(MOMENT);
    }
}

#[test]
fn clients_publishes_streams_and_the_api_token_are_never_chosen() {
    let mut node = Crowded::start(&["WRS_LISTEN=json://127.0.0.1:9000"]);
    let jwt = node.jwt.clone();
    let mut kept = vec![("a TCP client", node.app.node.accept(0, EVE.into(), false))];
    for (what, target, headers) in [
        ("a WebSocket", "/channels/room:1/connect", UPGRADE),
        ("a multiplexed WebSocket", "/connect", UPGRADE),
        ("an event stream", "/channels/room:1/events", ""),
        ("a poll that is a client", "/channels/work:1/messages?wait=60s", ""),
        ("a replier", "/channels/rpc:1/connect", UPGRADE),
    ] {
        let conn = node.open(EVE);
        kept.push((what, node.get(conn, target, headers)));
    }
    let publish = request_text("POST", "/channels/room:2/messages", &jwt, "", "text");
    let with_token = |target| request_text("GET", target, API_TOKEN, "", "");
    let token_in_body = json!({"auth": API_TOKEN, "pattern": "pub-sub"}).to_string();
    for (what, text) in [
        ("the head of a publish", publish[..20].to_owned()),
        ("the body of a publish", publish[..publish.len() - 1].to_owned()),
        ("a request that awaits its reply", request_text("POST", "/channels/rpc:1/requests", &jwt, "", "text")),
        ("an idle connection of the backend", with_token("/healthz")),
        ("the same with its token in a body", request_text("POST", "/channels", "", "", &token_in_body)),
        ("a poll of the backend", with_token(POLL)),
        ("a later poll on its connection", with_token("/healthz") + &request_text("GET", POLL, &jwt, "", "")),
    ] {
        let conn = node.open(EVE);
        node.app.node.write(conn, text.as_bytes());
        kept.push((what, conn));
    }
    let reader = node.open(EVE);
    node.app.node.stall(reader);
    kept.push(("a response that is being read", node.get(reader, "/healthz", "")));
    for (what, target, token) in [("HTTP/2 with a poll", POLL, &*jwt), ("HTTP/2 of the backend", "/healthz", API_TOKEN)]
    {
        let conn = node.http2();
        node.app.node.keeps_clients_open = false;
        let stream = node.open_stream(conn, target, token);
        node.app.node.keeps_clients_open = true;
        kept.push((what, conn));
        kept.extend((target == POLL).then_some((what, stream)));
    }
    kept.push(("an overflow connection", node.app.node.open_overflow(EVE.into())));

    let others = [node.crowd(BATCH, Crowded::idle), node.crowd(BATCH, |node| node.poll(EVE))].concat();
    node.app.node.run_for(SECOND);
    let (busy, received) = (node.idle(), |node: &Crowded, conn| node.app.node.text(conn));
    kept.push(("a connection that has just been used", busy));
    let before: Vec<String> = kept.iter().map(|(_, conn)| received(&node, *conn)).collect();
    for _ in 0..3 {
        node.refuse(BOB, "/connect");
    }
    assert_eq!(node.closed(&others), others.len());
    for ((what, conn), before) in kept.into_iter().zip(before) {
        assert!(!node.app.node.has_ended(conn) && !before.contains("HTTP/1.1 4"), "{what}: {before}");
        assert_eq!(received(&node, conn), before, "{what}");
    }
}

#[test]
fn a_read_that_awaits_its_first_page_is_not_chosen() {
    let mut node = Crowded::start(&[]);
    // The first request on each shard verifies the token.
    let waiting = node.crowd(1, |node| node.poll(EVE));
    node.app.node.holds_messages = true;
    let read = |node: &mut Crowded| {
        let conn = node.open(EVE);
        node.get(conn, "/channels/room:1/messages?since=all&wait=60s", "")
    };
    let reads = node.crowd(1, read);
    assert!(reads.iter().any(|conn| node.status(*conn).is_none()));
    // No message arrives, so each shard needs a refusal of its own.
    for _ in 0..SHARDS {
        let conn = node.app.node.open(BOB.into(), true);
        node.get(conn, "/connect", "");
    }
    node.app.node.run_for(MOMENT);
    node.app.node.holds_messages = false;
    node.app.node.run_for(MOMENT);
    assert_eq!(node.closed(&waiting), SHARDS);
    assert!(reads.iter().all(|conn| node.status(*conn) == Some(200)));
}

#[test]
fn a_connection_is_idle_only_after_its_first_request_or_the_preface_of_http2() {
    let mut node = Crowded::start(&[]);
    // This is all that a shard sees of a TLS handshake in progress.
    let new = node.crowd(4, |node| node.open(EVE));
    let idle = [node.crowd(4, Crowded::idle), node.crowd(4, Crowded::http2)].concat();
    node.app.node.run_for(SECOND);
    node.refuse(BOB, "/connect");
    assert_eq!((node.closed(&idle), node.closed(&new)), (idle.len(), 0));
}

#[test]
fn a_refused_poll_evicts_only_the_polls_of_another_address_that_holds_most() {
    let mut node = Crowded::start(&["WRS_TRUSTED_PROXIES=10.0.0.1"]);
    let through_proxy = |node: &mut Crowded| {
        let conn = node.open([10, 0, 0, 1]);
        node.get(conn, POLL, "X-Forwarded-For: 192.0.2.66\r\n")
    };
    let honest = node.crowd(4, |node| node.poll(BOB));
    let polls = node.crowd(32 + BATCH, through_proxy);
    let idle = node.crowd(4, Crowded::idle);
    node.app.node.run_for(SECOND);
    // The first of these is closed before its request has arrived.
    for _ in 0..9 {
        node.app.node.open_overflow([10, 0, 0, 1].into());
    }
    node.refuse(EVE, POLL);
    assert_eq!((node.closed(&idle), node.closed(&polls)), (idle.len(), 0));
    for _ in 0..2 {
        // Her own refusals do not hide his.
        for from in [EVE, EVE, BOB] {
            node.overflow(from, ("GET", POLL), "", "");
        }
        node.refuse(EVE, POLL);
        assert_eq!((node.closed(&honest), node.closed(&polls)), (0, BATCH * SHARDS));
    }
}

/// More pollers than descriptors, each of which retries a second after a 503. Returns the evictions after one other refusal.
fn evictions_among_pollers(address: fn(usize) -> [u8; 4]) -> [usize; 2] {
    const FILES: usize = 64 * SHARDS;
    let mut node = Crowded::start(&[]);
    let mut pollers: Vec<Option<Conn>> = vec![None; FILES + 20];
    for second in 0..8 {
        for conn in &mut pollers {
            conn.take_if(|conn| node.app.node.is_closed(*conn));
        }
        let mut open = pollers.iter().flatten().count();
        for (index, conn) in pollers.iter_mut().enumerate().filter(|(_, conn)| conn.is_none()) {
            if open < FILES {
                let new = node.open(address(index));
                node.get(new, POLL, "");
                *conn = node.status(new).is_none().then_some(new);
                open += conn.iter().count();
                continue;
            }
            // A browser may send a preflight first.
            let refused = node.app.node.open_overflow(address(index).into());
            let (method, headers) = match index % 2 {
                0 => ("GET", ""),
                _ => ("OPTIONS", "Origin: http://a\r\nAccess-Control-Request-Method: GET\r\n"),
            };
            node.app.node.write(refused, request_text(method, POLL, "", headers, "").as_bytes());
            assert_eq!(node.status(refused), Some(503));
        }
        // The retry of that refusal finds room, and the pollers get it back later.
        assert_eq!(open, if second == 3 { FILES - BATCH * SHARDS } else { FILES }, "{second}");
        node.app.node.run_for(MOMENT);
        if second == 2 {
            assert_eq!(node.evictions(), [0, 0]);
            node.refuse(BOB, "/connect");
        }
        node.app.node.run_for(SECOND);
    }
    node.evictions()
}

#[test]
fn honest_pollers_above_the_limit_start_no_loop_of_evictions() {
    let addresses: [fn(usize) -> [u8; 4]; 3] = [
        |index| [10, 1, (index / 256) as u8, index as u8],
        |_| [10, 0, 0, 1],
        |index| [10, 0, 0, (index / 5 % 2) as u8],
    ];
    for address in addresses {
        assert_eq!(evictions_among_pollers(address), [0, BATCH * SHARDS]);
    }
}

#[test]
fn the_api_token_may_use_revocations_and_connections_and_nothing_else() {
    // Without a rule for these routes, a request with another token reaches the check of overflow connections.
    let mut node = Crowded::start(&["WRS_AUTH_RESOURCES=DELETE:/reset"]);
    let (jwt, socket) = (node.jwt.clone(), node.open(EVE));
    node.get(socket, "/connect", UPGRADE);
    let mut call = |line: (&str, &str), token: &str, text: &str| {
        let conn = node.overflow(BOB, line, token, text);
        node.app.node.run_for(SECOND + MOMENT);
        assert!(node.app.node.has_ended(conn), "{line:?}");
        node.app.node.response(conn).unwrap()
    };
    let listed = body(&call(("GET", "/connections?user=eve"), API_TOKEN, ""));
    let client = format!("/connections/{}", listed["data"][0]["client"].as_str().expect("no connection is listed"));
    let (token, state) = (format!("{client}/token"), format!("{client}/state"));
    for line in [
        ("PUT", &*token),
        ("PUT", &*state),
        ("POST", "/channels/room:1/messages"),
        ("POST", "/rechecks"),
        ("GET", "/channels"),
        ("GET", "/refusals"),
        ("GET", "/cluster"),
    ] {
        assert_eq!(call(line, API_TOKEN, "").status, 503, "{line:?}");
    }
    for (line, text) in [
        (("GET", "/connections"), ""),
        (("DELETE", &*client), ""),
        (("POST", "/revocations"), r#"{"user":"eve"}"#),
        (("GET", "/revocations"), ""),
        (("DELETE", "/revocations?user=eve"), ""),
    ] {
        assert_eq!(["", &jwt, API_TOKEN].map(|token| call(line, token, text).status), [503, 503, 200], "{line:?}");
    }
}

#[test]
fn a_ban_outlasts_a_flood_of_overflow_connections_but_leaves_room_for_health_checks() {
    for (count, answered) in [(4, 4), (8, 4)] {
        let mut node = Crowded::start(&[]);
        let ban = |_| node.overflow(BOB, ("POST", "/revocations"), API_TOKEN, r#"{"user":"eve","ban":-1}"#);
        let bans: Vec<Conn> = (0..count).map(ban).collect();
        for _ in 0..100 {
            node.app.node.open_overflow(EVE.into());
        }
        let health = node.overflow(BOB, ("GET", "/healthz"), "", "");
        node.app.node.run_for(SECOND);
        assert_eq!(node.status(health), Some(200));
        assert_eq!(bans.iter().filter(|conn| node.status(**conn) == Some(200)).count(), answered);
    }
}
