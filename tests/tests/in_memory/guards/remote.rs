//! The columns of the bridge and of shared channels. What a guard keeps from the local subscribers must not reach the broker or the
//! engine, and what comes from there is subject to the limits of its subscribers.

use std::time::Duration;

use serde_json::{Value, json};
use wrs_tests::backend::{AUTHORIZE_SECRET, BOTH, Memberships};
use wrs_tests::kit::client::upgrade;
use wrs_tests::kit::jwt;
use wrs_tests::kit::node::{Conn, Node, START};

use super::Guard::{self, *};
use super::remote_links::{Bridge, Remote, Shared};
use super::tunnels::close_code;
use super::world::{API_TOKEN, request};

const SECRET: &str = "a secret of at least thirty-two bytes";
const STEP: Duration = Duration::from_millis(100);

/// A node with a link to something remote, and its backend.
struct Linked<R> {
    remote: R,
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

impl<R: Remote> Linked<R> {
    fn start(settings: &[&str]) -> Self {
        let secrets = [format!("WRS_JWT_SECRET={SECRET}"), format!("WRS_AUTHORIZE_SECRET={AUTHORIZE_SECRET}")];
        let room = format!(r#""pattern": "pub-sub", "authorize": {{"url": "http://backend"}}, {}"#, R::NAMESPACE);
        let own = [&secrets[0], &secrets[1], &*format!(r#"WRS_NAMESPACES={{"room": {{{room}}}}}"#)];
        let mut backend = Memberships::default();
        backend.set("ada", "room:1", BOTH);
        Linked { remote: R::start(&[&own, settings].concat()), backend }
    }

    fn node(&mut self) -> &mut Node {
        self.remote.node()
    }

    fn wait(&mut self, time: Duration) {
        for _ in 0..time.as_millis() / STEP.as_millis() {
            self.remote.advance(STEP);
            while let Some(call) = self.node().calls.pop_front() {
                self.remote.node().respond(&call, Ok(self.backend.respond(&call.request)));
            }
            self.remote.run_link();
        }
    }

    fn send(&mut self, request: &[u8]) -> Conn {
        let conn = self.node().open([192, 0, 2, 2].into(), false);
        self.node().write(conn, request);
        self.wait(2 * STEP);
        conn
    }

    /// Returns the status.
    fn post(&mut self, query: &str, fields: &str, text: &str) -> u16 {
        let conn = self.send(&request("POST", &format!("/channels/room:1/messages?{query}"), fields, text));
        self.node().response(conn).unwrap().status
    }

    fn manage(&mut self, method: &str, path: &str, body: &str) {
        let conn = self.send(&request(method, &format!("{path}?auth={API_TOKEN}"), "", body));
        // A revocation takes effect at the next whole second.
        self.wait(Duration::from_secs(1));
        assert!(self.node().response(conn).is_some_and(|response| response.status < 300), "{}", self.node().text(conn));
    }

    fn connect(&mut self, query: &str, fields: &str) -> Conn {
        self.send(upgrade(&format!("/channels/room:1/connect?{query}"), fields).as_bytes())
    }

    /// Whether a client's message reaches the remote side.
    fn exports(&mut self, conn: Conn) -> bool {
        let before = self.remote.published().len();
        self.node().write_text(conn, "out");
        self.wait(STEP);
        self.remote.published().len() > before
    }

    fn import(&mut self, text: &str) {
        let claims = json!({"sub": "bob", "iat": START, "exp": START + 600, "wrs": {"send": ["room:*"]}});
        self.remote.import(text, &jwt::sign(SECRET, &claims));
    }

    /// Whether a message from the remote side reaches a client.
    fn imports(&mut self, conn: Conn) -> bool {
        let before = self.node().text(conn).matches("<in>").count();
        self.import("<in>");
        self.node().text(conn).matches("<in>").count() > before
    }
}

/// A publish with the first query and header lines is refused, and one with the second goes out. A POST to a channel without
/// subscribers takes another path than one to a channel that exists.
fn refuses_publish<R: Remote>(settings: &[&str], refused: (&str, &str), status: u16, permitted: (&str, &str)) {
    let mut linked = Linked::<R>::start(settings);
    for _ in 0..2 {
        assert_eq!(linked.post(refused.0, refused.1, "refused"), status);
        assert_eq!(linked.post(permitted.0, permitted.1, "permitted"), 200);
        linked.connect(permitted.0, permitted.1);
    }
    assert_eq!(linked.remote.published(), ["permitted"; 2]);
}

/// After `end`, nothing passes between a client and the remote side.
fn cuts_off<R: Remote>(query: &str, code: u16, end: impl FnOnce(&mut Linked<R>)) -> Linked<R> {
    let mut linked =
        Linked::<R>::start(&["WRS_AUTH=true", "WRS_AUTH_RESOURCES=manage", &format!("WRS_AUTH_TOKEN={API_TOKEN}")]);
    let conn = linked.connect(query, "");
    assert!(linked.exports(conn) && linked.imports(conn) && linked.remote.is_subscribed());
    end(&mut linked);
    assert_eq!(close_code(linked.node(), conn), Some(code));
    assert!(!linked.exports(conn) && !linked.imports(conn));
    linked
}

fn limits_stalled_subscriber<R: Remote>(settings: &[&str]) {
    let mut linked = Linked::<R>::start(settings);
    let [slow, fast] = [(); 2].map(|()| linked.connect(&member(), ""));
    linked.node().stall(slow);
    for _ in 0..20 {
        linked.import(&"a".repeat(900));
    }
    linked.node().report_backlogs();
    assert!(!linked.imports(slow) && linked.imports(fast));
    if R::HAS_HISTORY && close_code(linked.node(), slow).is_none() {
        linked.node().resume_reading(slow);
        linked.wait(Duration::from_secs(1));
        assert_eq!(linked.node().text(slow).matches(&"a".repeat(900)).count(), 20, "it continues from the history");
    } else {
        assert_eq!(close_code(linked.node(), slow), Some(1013));
    }
}

/// Messages that wait for a stalled engine count towards the node's memory, and other channels keep working.
fn limits_unconfirmed_messages() {
    let mut linked = Linked::<Shared>::start(&["WRS_MAX_MESSAGE_SIZE=64KiB", "WRS_CLIENT_MEMORY=1MiB"]);
    let conns = [(); 40].map(|()| linked.connect(&member(), ""));
    let (before, text) = (linked.node().memory.used(), "a".repeat(60_000));
    linked.remote.set_stalled(true);
    for conn in conns {
        if !linked.node().is_paused(conn) {
            linked.node().write_text(conn, &text);
        }
        linked.remote.run_link();
    }
    let memory = &linked.node().memory;
    assert!((memory.limit() / 8..=memory.limit()).contains(&memory.used()), "{} B", memory.used());
    let created = linked.send(&request("POST", "/channels", "", r#"{"pattern":"pub-sub","history":true}"#));
    let [id, token] = ["id", "token"].map(|name| linked.node().response(created).unwrap().text(name).unwrap());
    let posted = linked.send(&request("POST", &format!("/channels/{id}/messages?token={token}"), "", "local"));
    assert_eq!(linked.node().response(posted).map(|response| response.status), Some(200));
    linked.remote.set_stalled(false);
    linked.wait(Duration::from_secs(1));
    assert!((1..conns.len()).contains(&linked.remote.published().len()), "{}", linked.remote.published().len());
    for conn in conns.into_iter().chain([created, posted]) {
        linked.node().disconnect(conn);
    }
    linked.wait(Duration::from_secs(1));
    assert!(linked.node().memory.used() <= before, "memory has leaked");
}

/// Checks a guard, or returns why it does not apply.
fn check<R: Remote>(guard: Guard) -> Option<&'static str> {
    let (member, good, evil) = (member(), "Origin: https://good.example\r\n", "Origin: https://evil.example\r\n");
    match guard {
        ApiToken => {
            let settings = ["WRS_AUTH=true", &format!("WRS_AUTH_TOKEN={API_TOKEN}")];
            refuses_publish::<R>(&settings, ("auth=wrong", ""), 401, (&format!("auth={API_TOKEN}"), ""));
        }
        Token => refuses_publish::<R>(&[], ("token=wrong", ""), 401, (&member, "")),
        MistakenRights => refuses_publish::<R>(&[], (&user(&["Receive"], 600), ""), 401, (&member, "")),
        MayPublish => refuses_publish::<R>(&[], (&user(&["receive"], 600), ""), 403, (&member, "")),
        CorsOrigins => {
            refuses_publish::<R>(&["WRS_CORS_ORIGINS=https://good.example"], (&member, evil), 403, (&member, good))
        }
        AllowedOrigins => {
            let mut linked = Linked::<R>::start(&["WRS_ALLOWED_ORIGINS=https://good.example"]);
            let conns = [evil, good].map(|origin| linked.connect(&member, origin));
            assert_eq!(conns.map(|conn| (linked.exports(conn), linked.imports(conn))), [(false, false), (true, true)]);
        }
        MayReceive => {
            let mut linked = Linked::<R>::start(&[]);
            let conns = [user(&["send"], 600), member].map(|query| linked.connect(&query, ""));
            assert_eq!(conns.map(|conn| linked.imports(conn)), [false, true]);
        }
        Revocation => {
            drop(cuts_off::<R>(&member, 4401, |linked| linked.manage("POST", "/revocations", r#"{"user":"ada"}"#)))
        }
        Expiry => {
            drop(cuts_off::<R>(&user(&["receive", "send"], 2), 4401, |linked| linked.wait(Duration::from_secs(70))))
        }
        BackendRights => refuses_publish::<R>(&[], (&unlisted("eve"), ""), 403, (&unlisted("ada"), "")),
        Recheck => drop(cuts_off::<R>(&unlisted("ada"), 4403, |linked| {
            linked.backend.set("ada", "room:1", &[]);
            linked.manage("POST", "/rechecks", r#"{"user":"ada"}"#);
        })),
        ChannelDeletion => {
            let mut linked = cuts_off::<R>(&member, 4404, |linked| linked.manage("DELETE", "/channels/room:1", ""));
            linked.wait(Duration::from_secs(1));
            assert!(!linked.remote.is_subscribed());
        }
        Drain => drop(cuts_off::<R>(&member, 1001, |linked| linked.node().drain())),
        MessageRate => {
            let mut linked = Linked::<R>::start(&["WRS_MAX_MESSAGE_RATE=5"]);
            let conn = linked.connect(&member, "");
            linked.wait(Duration::from_secs(1));
            for _ in 0..20 {
                linked.node().write_text(conn, "flood");
            }
            for expected in [5, 10, 15, 20] {
                linked.remote.run_link();
                assert_eq!(linked.remote.published().len(), expected);
                linked.wait(Duration::from_secs(1));
            }
        }
        UserQuotas => {
            let mut linked = Linked::<R>::start(&[]);
            assert_eq!(linked.post(&member, "", &"b".repeat((64 << 10) + 1)), 413);
            // A batch is accepted whole, and uses up the following seconds.
            assert_eq!(linked.post(&member, "Content-Type: application/x-ndjson\r\n", &"m\n".repeat(500)), 200);
            assert_eq!(linked.post(&member, "", "refused"), 429);
            assert!(linked.remote.published().iter().all(|text| text == "m"));
        }
        MessageSize => {
            let mut linked = Linked::<R>::start(&["WRS_MAX_MESSAGE_SIZE=1024"]);
            let (conn, texts) = (linked.connect(&member, ""), ["b".repeat(1025), "a".repeat(1024)]);
            for text in &texts {
                linked.import(text);
            }
            assert_eq!(texts.each_ref().map(|text| linked.node().text(conn).contains(text)), [false, true]);
            assert_eq!(texts.each_ref().map(|text| linked.post(&member, "", text)), [413, 200]);
            assert_eq!(linked.remote.published(), &texts[1..]);
        }
        SendBuffer => limits_stalled_subscriber::<R>(&["WRS_MAX_MESSAGE_SIZE=1024", "WRS_SEND_BUFFER=8192"]),
        NodeUnsent => limits_stalled_subscriber::<R>(&["WRS_MAX_MESSAGE_SIZE=1024", "WRS_MAX_UNSENT=8192"]),
        Feed if R::HAS_HISTORY => return Some("a shared channel cannot be configured"),
        Feed => {
            let mut linked = Linked::<R>::start(&["WRS_AUTH=true", &format!("WRS_AUTH_TOKEN={API_TOKEN}")]);
            linked.manage("PUT", "/channels/room:1", r#"{"history": true, "feed": {"channels": "other:*"}}"#);
            let conn = linked.connect(&member, "");
            assert!(!linked.remote.is_subscribed() && !linked.exports(conn));
        }
        ClientMemory if R::HAS_HISTORY => limits_unconfirmed_messages(),
        ClientMemory => return Some("its two buffers have fixed limits, which routing::bridge tests"),
        SourceAddress => return Some("the node opens the connection"),
        NodeClients | ChannelClients | AddressClients | OpenFiles | ArrivalDuringDrain => {
            return Some("the link is not a client");
        }
    }
    None
}

#[allow(clippy::print_stdout, reason = "`--nocapture` shows the table")]
fn check_column<R: Remote>(name: &str) {
    for &guard in Guard::ALL {
        println!("{guard:?} on {name}");
        check::<R>(guard).inspect(|why| println!("    not applicable: {why}"));
    }
}

#[test]
fn every_guard_holds_on_the_bridge() {
    check_column::<Bridge>("the bridge");
}

#[test]
#[ignore = "long: scripts/test-long"]
fn every_guard_holds_on_shared_channels() {
    check_column::<Shared>("shared channels");
}
