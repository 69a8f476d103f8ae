//! The bridge's column of the table. What a guard keeps from the local subscribers must not reach the broker, and what comes from
//! the broker is subject to the limits of its subscribers.

use std::time::Duration;

use serde_json::{Value, json};
use wrs_core::bridge::{Headers, Link, Queue};
use wrs_core::config::{Config, HostFacts, Options};
use wrs_core::time::Time;
use wrs_tests::backend::{AUTHORIZE_SECRET, BOTH, Memberships};
use wrs_tests::in_memory::{Conn, Node, START};
use wrs_tests::jwt;
use wrs_tests::wire::upgrade;

use super::Guard::{self, *};
use super::tunnels::close_code;
use super::world::{API_TOKEN, request};

const SECRET: &str = "a secret of at least thirty-two bytes";
const NAMESPACES: &str =
    r#"WRS_NAMESPACES={"room": {"pattern": "pub-sub", "bridge": "both", "authorize": {"url": "http://backend"}}}"#;
const SUBJECT: &str = "wrs.room.1";
const STEP: Duration = Duration::from_millis(100);

/// A node whose link is connected to a broker that only records.
struct Bridged {
    node: Node,
    link: Link,
    queue: Queue,
    now: Time,
    is_subscribed: bool,
    published: Vec<String>,
    backend: Memberships,
}

/// The query of a user who has these rights on all rooms for so many seconds.
fn user(rights: &[&str], seconds: u64) -> String {
    let rights: Value = rights.iter().map(|right| (*right, json!(["room:*"]))).collect();
    let token = jwt::sign(SECRET, &json!({"sub": "ada", "iat": START - 60, "exp": START + seconds, "wrs": rights}));
    format!("token={token}")
}

fn member() -> String {
    user(&["receive", "send"], 600)
}

/// The query of a user whose rights the backend decides on. It knows only Ada.
fn unlisted(user: &str) -> String {
    format!("token={}", jwt::sign(SECRET, &json!({"sub": user, "iat": START, "exp": START + 600})))
}

impl Bridged {
    fn start(settings: &[&str]) -> Bridged {
        let secrets = [format!("WRS_JWT_SECRET={SECRET}"), format!("WRS_AUTHORIZE_SECRET={AUTHORIZE_SECRET}")];
        let own = ["WRS_BRIDGE=nats://a", NAMESPACES, &secrets[0], &secrets[1]];
        let settings = [&own, settings].concat();
        let variables = settings.iter().map(|it| it.split_once('=').unwrap()).map(|(a, b)| (a.into(), b.into()));
        let (parsed, options) = Options::parse_os([], variables, &HostFacts::default()).unwrap();
        let mut link = Link::new(options.bridge().unwrap(), &Config { shards: 2, ..parsed.config });
        link.on_connected(Time::ZERO, None);
        let (node, queue, published) = (Node::start(&settings), Queue::default(), Vec::new());
        let mut backend = Memberships::default();
        backend.set("ada", "room:1", BOTH);
        Bridged { node, link, queue, now: Time::ZERO, is_subscribed: false, published, backend }
    }

    fn wait(&mut self, time: Duration) {
        for _ in 0..time.as_millis() / STEP.as_millis() {
            self.now = self.now + STEP;
            self.node.advance(STEP);
            while let Some(call) = self.node.calls.pop_front() {
                self.node.respond(&call, Ok(self.backend.respond(&call.request)));
            }
            self.run_link();
        }
    }

    fn run_link(&mut self) {
        self.node.bridge_commands.drain(..).for_each(|command| self.queue.push(command));
        self.link.apply(self.queue.take_commands());
        while let Some(changes) = self.link.take_changes() {
            self.is_subscribed = !changes.subscribe.is_empty();
            changes.subscribe.iter().for_each(|subject| self.link.on_subscribed(subject));
        }
        while let Some(outgoing) = self.queue.take_outgoing() {
            for publication in self.link.publications(outgoing) {
                self.published.extend(publication.messages().map(|(_, it)| String::from_utf8(it.into()).unwrap()));
            }
            self.link.on_published(0);
        }
        for (shard, message) in self.link.take_messages(self.now) {
            self.node.send_from_bridge(shard, message);
        }
    }

    fn send(&mut self, request: &[u8]) -> Conn {
        let conn = self.node.open([192, 0, 2, 2].into(), false);
        self.node.write(conn, request);
        self.wait(2 * STEP);
        conn
    }

    /// Returns the status.
    fn post(&mut self, query: &str, fields: &str, text: &str) -> u16 {
        let conn = self.send(&request("POST", &format!("/channels/room:1/messages?{query}"), fields, text));
        self.node.response(conn).unwrap().status
    }

    fn manage(&mut self, method: &str, path: &str, body: &str) {
        let conn = self.send(&request(method, &format!("{path}?auth={API_TOKEN}"), "", body));
        // A revocation takes effect at the next whole second.
        self.wait(Duration::from_secs(1));
        assert!(self.node.response(conn).is_some_and(|it| it.status < 300), "{}", self.node.text(conn));
    }

    fn connect(&mut self, query: &str, fields: &str) -> Conn {
        self.send(upgrade(&format!("/channels/room:1/connect?{query}"), fields).as_bytes())
    }

    /// Whether a client's message reaches the broker.
    fn exports(&mut self, conn: Conn) -> bool {
        let before = self.published.len();
        self.node.write_text(conn, "out");
        self.wait(STEP);
        self.published.len() > before
    }

    fn import(&mut self, text: &str) {
        self.link.on_message(SUBJECT, Headers::read(std::iter::empty()), text.as_bytes());
        self.run_link();
    }

    /// Whether a message from the broker reaches a client.
    fn imports(&mut self, conn: Conn) -> bool {
        let before = self.node.text(conn).matches("<in>").count();
        self.import("<in>");
        self.node.text(conn).matches("<in>").count() > before
    }
}

/// A publish with the first query and header lines is refused, and one with the second goes out. A POST to a channel without
/// subscribers takes another path than one to a channel that exists.
fn refuses_publish(settings: &[&str], refused: (&str, &str), status: u16, permitted: (&str, &str)) {
    let mut bridged = Bridged::start(settings);
    for _ in 0..2 {
        assert_eq!(bridged.post(refused.0, refused.1, "refused"), status);
        assert_eq!(bridged.post(permitted.0, permitted.1, "permitted"), 200);
        bridged.connect(permitted.0, permitted.1);
    }
    assert_eq!(bridged.published, ["permitted"; 2]);
}

/// After `end`, nothing passes between a client and the broker.
fn cuts_off(query: &str, code: u16, end: impl FnOnce(&mut Bridged)) -> Bridged {
    let mut bridged =
        Bridged::start(&["WRS_AUTH=true", "WRS_AUTH_RESOURCES=manage", &format!("WRS_AUTH_TOKEN={API_TOKEN}")]);
    let conn = bridged.connect(query, "");
    assert!(bridged.exports(conn) && bridged.imports(conn) && bridged.is_subscribed);
    end(&mut bridged);
    assert_eq!(close_code(&bridged.node, conn), Some(code));
    assert!(!bridged.exports(conn) && !bridged.imports(conn));
    bridged
}

fn closes_stalled_subscriber(settings: &[&str]) {
    let mut bridged = Bridged::start(settings);
    let [slow, fast] = [(); 2].map(|()| bridged.connect(&member(), ""));
    bridged.node.stall(slow);
    (0..20).for_each(|_| bridged.import(&"a".repeat(900)));
    bridged.node.report_backlogs();
    assert!(!bridged.imports(slow) && bridged.imports(fast));
    assert_eq!(close_code(&bridged.node, slow), Some(1013));
}

/// Checks a guard, or returns why it does not apply.
fn check(guard: Guard) -> Option<&'static str> {
    let (member, good, evil) = (member(), "Origin: https://good.example\r\n", "Origin: https://evil.example\r\n");
    match guard {
        ApiToken => {
            let settings = ["WRS_AUTH=true", &format!("WRS_AUTH_TOKEN={API_TOKEN}")];
            refuses_publish(&settings, ("auth=wrong", ""), 401, (&format!("auth={API_TOKEN}"), ""));
        }
        Token => refuses_publish(&[], ("token=wrong", ""), 401, (&member, "")),
        MayPublish => refuses_publish(&[], (&user(&["receive"], 600), ""), 403, (&member, "")),
        CorsOrigins => {
            refuses_publish(&["WRS_CORS_ORIGINS=https://good.example"], (&member, evil), 403, (&member, good))
        }
        AllowedOrigins => {
            let mut bridged = Bridged::start(&["WRS_ALLOWED_ORIGINS=https://good.example"]);
            let conns = [evil, good].map(|origin| bridged.connect(&member, origin));
            assert_eq!(
                conns.map(|conn| (bridged.exports(conn), bridged.imports(conn))),
                [(false, false), (true, true)]
            );
        }
        MayReceive => {
            let mut bridged = Bridged::start(&[]);
            let conns = [user(&["send"], 600), member].map(|query| bridged.connect(&query, ""));
            assert_eq!(conns.map(|conn| bridged.imports(conn)), [false, true]);
        }
        Revocation => drop(cuts_off(&member, 4401, |it| it.manage("POST", "/revocations", r#"{"user":"ada"}"#))),
        Expiry => drop(cuts_off(&user(&["receive", "send"], 2), 4401, |it| it.wait(Duration::from_secs(70)))),
        BackendRights => refuses_publish(&[], (&unlisted("eve"), ""), 403, (&unlisted("ada"), "")),
        Recheck => drop(cuts_off(&unlisted("ada"), 4403, |it| {
            it.backend.set("ada", "room:1", &[]);
            it.manage("POST", "/rechecks", r#"{"user":"ada"}"#);
        })),
        ChannelDeletion => {
            let bridged = cuts_off(&member, 4404, |it| it.manage("DELETE", "/channels/room:1", ""));
            assert!(!bridged.is_subscribed);
        }
        Drain => drop(cuts_off(&member, 1001, |it| it.node.drain())),
        MessageRate => {
            let mut bridged = Bridged::start(&["WRS_MAX_MESSAGE_RATE=5"]);
            let conn = bridged.connect(&member, "");
            bridged.wait(Duration::from_secs(1));
            (0..20).for_each(|_| bridged.node.write_text(conn, "flood"));
            for expected in [5, 10, 15, 20] {
                bridged.run_link();
                assert_eq!(bridged.published.len(), expected);
                bridged.wait(Duration::from_secs(1));
            }
        }
        MessageSize => {
            let mut bridged = Bridged::start(&["WRS_MAX_MESSAGE_SIZE=1024"]);
            let (conn, texts) = (bridged.connect(&member, ""), ["b".repeat(1025), "a".repeat(1024)]);
            texts.iter().for_each(|text| bridged.import(text));
            assert_eq!(texts.each_ref().map(|text| bridged.node.text(conn).contains(text)), [false, true]);
            assert_eq!(texts.each_ref().map(|text| bridged.post(&member, "", text)), [413, 200]);
            assert_eq!(bridged.published, texts[1..]);
        }
        SendBuffer => closes_stalled_subscriber(&["WRS_MAX_MESSAGE_SIZE=1024", "WRS_SEND_BUFFER=8192"]),
        NodeUnsent => closes_stalled_subscriber(&["WRS_MAX_MESSAGE_SIZE=1024", "WRS_MAX_UNSENT=8192"]),
        Feed => {
            let mut bridged = Bridged::start(&["WRS_AUTH=true", &format!("WRS_AUTH_TOKEN={API_TOKEN}")]);
            bridged.manage("PUT", "/channels/room:1", r#"{"history": true, "feed": {"channels": "other:*"}}"#);
            let conn = bridged.connect(&member, "");
            assert!(!bridged.is_subscribed && !bridged.exports(conn));
        }
        ClientMemory => return Some("its two buffers have fixed limits, which routing::bridge tests"),
        SourceAddress => return Some("the node opens the connection"),
        NodeClients | ChannelClients | AddressClients | OpenFiles | ArrivalDuringDrain => {
            return Some("the link is not a client");
        }
    }
    None
}

#[test]
#[allow(clippy::print_stdout, reason = "`--nocapture` shows the table")]
fn every_guard_holds_on_the_bridge() {
    for &guard in Guard::ALL {
        println!("{guard:?} on the bridge");
        check(guard).inspect(|why| println!("    not applicable: {why}"));
    }
}
