//! Cases of publishing to a durable or shared history, or as the packages do. They count the shard and the partition or the link, without I/O.

#[allow(clippy::unwrap_used, clippy::indexing_slicing, dead_code)]
#[path = "../../../tests/src/memory_disk.rs"]
#[expect(unreachable_pub, reason = "the file is a public module of wrs-tests")]
mod memory_disk;

use std::io::Write;
use std::time::Duration;

use memory_disk::MemoryDisk;
use serde_json::json;
use wrs_core::config::{Config, HostFacts, Options};
use wrs_core::host::PeerMessage;
use wrs_core::id::ShardId;
use wrs_core::shared::{Call, Link, Push, Reply, SessionId};
use wrs_core::time::Time;
use wrs_core::unstable::codec::message::Kind;
use wrs_core::unstable::peer_message::address_storage_output;
use wrs_storage::partition::Partition;

use super::node::{Conn, Failure, Node, SOME_DAY, masked, upgrade_request};
use super::{Case, Turn};
use crate::backend::{self, MESSAGE_SIZE};
use crate::payload;

const API_TOKEN: &str = "0123456789abcdef0123456789abcdef";
const PIPELINED: u64 = 16;
const PUBLISHERS: u64 = 64;
const SUBSCRIBERS: u64 = 2;
const NEW_CHANNELS: u64 = 500;
/// Enough requests to new channels for the shard to free the state of idle ones, as a busy one does.
const WARM_UP_TURNS: u64 = 3;
/// The channels of the cases whose cache misses are counted.
const LARGE_CATALOGUE: u64 = 30_000;
const LOGINS: u64 = 100;
const CHANNELS_PER_LOGIN: usize = 5;
/// The start of each key. The sequence and the floor after it are replaced in every iteration.
const KEY_PREFIX: &str = "~k3Jx9QpL2mZa0123456789.";
const FIRST_SEQUENCE: u64 = 1_000_000;
/// The name of the case whose copies of the payload are counted too.
pub const CONCURRENT_POSTS: &str = "POST 200 B, durable, 64 publishers";
/// The setup lets this many steps of 10 ms pass, in which the store starts.
const START_STEPS: usize = 500;

/// The cases of this module.
pub const CASES: &[Case] = &[
    case("POST 200 B, durable", 1, 33.0, || post("durable")),
    Case { turns: 10, ..case(CONCURRENT_POSTS, PUBLISHERS, 14.0, concurrent_posts) },
    Case { turns: 10, ..case("POST /messages 200 B, durable, 64 publishers", PUBLISHERS, 16.0, durable_package_posts) },
    case("POST /messages 200 B to 2 subscribers", 1, 16.0, live_package_post),
    Case { turns: 2, ..case("POST /messages 200 B to 500 new channels", NEW_CHANNELS, 18.0, new_channels) },
    Case { turns: 2, ..case("POST /messages 200 B to 500 existing channels", NEW_CHANNELS, 4.0, existing_channels) },
    Case {
        turns: 2,
        ..case("POST /messages 200 B to 500 new channels, and their expiry", NEW_CHANNELS, 25.0, expiring_channels)
    },
    Case {
        turns: 2,
        ..case("POST /messages 200 B to 500 new channels, among 30,000", NEW_CHANNELS, 18.0, new_among_many)
    },
    Case {
        turns: 2,
        ..case("POST /messages 200 B to 500 channels, among 30,000", NEW_CHANNELS, 5.0, existing_among_many)
    },
    Case { turns: 2, unit: "user", ..case("a login with five new channels, among 30,000", LOGINS, 225.0, logins) },
    case("publish 200 B, durable, as wrs.js, 16 per read", PIPELINED, 8.0, || as_wrs_js(true, 1)),
    case("publish 200 B, durable, as wrs.js, 16 channels per read", PIPELINED, 14.0, || as_wrs_js(true, PIPELINED)),
    case("publish 200 B, durable, as wrs.js without keys, 16 per read", PIPELINED, 8.0, || as_wrs_js(false, 1)),
    case("publish 200 B, durable, 16 per read", PIPELINED, 9.5, pipelined),
    case("publish 200 B, latest values to a wildcard, as wrs.js, 16 channels per read", PIPELINED, 13.0, latest_values),
    case("POST 200 B, shared", 1, 52.0, || post("shared")),
];

const fn case(name: &'static str, units: u64, allocations_max: f64, prepare: fn() -> Result<Turn, Failure>) -> Case {
    Case { name, unit: "message", units, turns: 200, allocations_max, prepare }
}

/// A node of one shard with both stores.
struct Rig {
    node: Node,
    /// A user's token, which may publish.
    jwt: String,
    partition: Partition,
    link: Option<Link>,
    sessions: Vec<SessionId>,
    /// The offset of the newest message in Redis.
    last: i64,
}

/// Fakes the reply of a Redis that has one history, to which only single messages are appended.
fn reply(call: &Call, last: &mut i64) -> Reply {
    let text = |text: &str| Reply::Bytes(text.to_owned().into());
    let doubles =
        |numbers: &[i64]| Reply::Bytes(numbers.iter().flat_map(|number| (*number as f64).to_be_bytes()).collect());
    match call.arguments().first().map(Vec::as_slice) {
        // The node is the only one with a lease.
        Some(b"EVALSHA") if call.arguments().get(3).is_some_and(|key| key.ends_with(b":nodes")) => {
            let node = Reply::Bytes(call.arguments().get(4).cloned().unwrap_or_default().into());
            let version = Reply::Integer(wrs_core::unstable::settings::PROTOCOL.into());
            Reply::Array(vec![Reply::Integer(1), Reply::Integer(1), text("id"), node, text(""), version, text("")])
        }
        // A call without a message opens the channel: it exists, and has its log id, its last offset and no retained messages.
        Some(b"EVALSHA") if call.arguments().iter().all(|argument| argument.len() < MESSAGE_SIZE) => {
            doubles(&[1, 1, *last, 0, 0, 0])
        }
        Some(b"EVALSHA") => {
            *last += 1;
            doubles(&[1, *last])
        }
        // The probe finds an unknown process without a memory limit.
        Some(b"EVAL") => {
            Reply::Array(std::iter::once(text("replication id")).chain([0; 5].map(Reply::Integer)).collect())
        }
        Some(b"HSCAN") => Reply::Array(vec![text("0"), Reply::Array(Vec::new())]),
        Some(b"CLUSTER") => Reply::Error("ERR This instance has cluster support disabled".to_owned()),
        _ => Reply::Other,
    }
}

impl Rig {
    /// Starts a node with the channel `room:1`, whose namespace has the setting `store`. `live:*` has no history, and
    /// `device:*` keeps latest values in memory. The channels `inbox:*` expire after a minute.
    fn start(store: &str) -> Result<Self, Failure> {
        let room = json!({"pattern": "pub-sub", "history": {"size": 100}, store: true, "maxMessageRate": -1});
        let live = json!({"pattern": "pub-sub", "maxMessageRate": -1});
        let device = json!({"pattern": "pub-sub", "history": {"size": 1}, "wildcards": true, "maxMessageRate": -1, "maxChannels": 100_000});
        let inbox = json!({"pattern": "pub-sub", "history": {"size": 100, "ttl": "30s"}, "timeout": "1m"});
        let namespaces = json!({"room": room, "device": device, "live": live, "inbox": inbox}).to_string();
        let place = if store == "shared" { ("WRS_ENGINE", "redis://engine") } else { ("WRS_DATA_DIR", "data") };
        let auth = [("WRS_AUTH", "true"), ("WRS_AUTH_TOKEN", API_TOKEN), ("WRS_AUTH_RESOURCES", "manage")];
        let variables = auth.into_iter().chain([place, ("WRS_NAMESPACES", &namespaces), ("WRS_JWT_SECRET", API_TOKEN)]);
        let variables = variables.map(|(name, value)| (name.into(), value.into()));
        let (parsed, options) =
            Options::parse_os([], variables, &HostFacts::default()).map_err(|error| error.to_string())?;
        let mut rig = Rig {
            node: Node::with_options(Config { shards: 1, ..parsed.config }, Some(&options)),
            jwt: wrs_core::access::sign(
                &options,
                "ada",
                SOME_DAY,
                Duration::from_secs(3_600),
                r#"{"wrs":{"send":["room:*","live:*","device:*"],"receive":["device:*"]}}"#,
            )?,
            partition: Partition::new(MemoryDisk::default(), 7),
            link: options.engine().map(|engine| Link::new(engine, 1, [7; 32], Time::ZERO)),
            sessions: Vec::new(),
            last: 0,
        };
        rig.wait();
        let conn = rig.node.open(0);
        rig.node.turn(conn, &post_request());
        rig.wait();
        Ok(rig)
    }

    fn wait(&mut self) {
        for _ in 0..START_STEPS {
            self.node.advance(Duration::from_millis(10));
            self.settle();
        }
    }

    /// Runs the stores until they have nothing more for the shard.
    fn settle(&mut self) {
        loop {
            self.node.run_due_timers();
            let mut messages = self.run_link();
            let now = self.node.now().since(Time::ZERO).as_millis() as u64;
            let Some((inputs, _)) = self.node.store_requests() else { return };
            if !inputs.is_empty() || self.partition.deadline().is_some_and(|at| at <= now) {
                self.partition
                    .step(now, inputs.drain(..), &mut |output| messages.push(address_storage_output(&output)));
            } else if messages.is_empty() {
                return;
            }
            self.node.deliver(messages);
        }
    }

    fn run_link(&mut self) -> Vec<(ShardId, PeerMessage)> {
        let now = self.node.now();
        let (Some(link), Some((_, requests))) = (&mut self.link, self.node.store_requests()) else { return Vec::new() };
        for request in requests.drain(..) {
            link.push(now, request);
        }
        link.tick(now);
        if link.sessions().any(|(id, _)| !self.sessions.contains(&id)) {
            let known = std::mem::replace(&mut self.sessions, link.sessions().map(|(id, _)| id).collect());
            for id in self.sessions.iter().filter(|id| !known.contains(id)) {
                link.on_connected(id);
            }
        }
        for id in &self.sessions {
            if let Some(calls) = link.take_calls(now, id) {
                link.on_replies(now, id, calls.iter().map(|call| reply(call, &mut self.last)).collect());
            }
            let Some(changes) = link.take_subscriptions(now, id) else { continue };
            for change in changes {
                match change.arguments() {
                    [command, key] if command == b"SSUBSCRIBE" => {
                        link.on_push(now, id, Push::Subscribed(&String::from_utf8_lossy(key)))
                    }
                    _ => link.on_push(now, id, Push::Fence),
                }
            }
            link.on_subscribed(now, id, Vec::new());
        }
        link.take_messages()
    }

    /// Repeats a request on each connection. Together they must get `units` receipts, and no other output. Each key is new.
    fn repeat(mut self, conns: Vec<Conn>, request: Vec<u8>, units: u64) -> Result<Turn, Failure> {
        let mut send = renumbering(conns, request);
        // The first request may create channels, and its response may have more, such as a greeting.
        send(&mut self.node);
        self.wait();
        self.node.record();
        send(&mut self.node);
        self.settle();
        let written = self.node.take_recording();
        let text = String::from_utf8_lossy(&written);
        if text.matches("\"cursor\":").count() as u64 != units {
            return Err(format!("no {units} receipts: {text}"));
        }
        Ok(Box::new(move || {
            let before = self.node.written();
            send(&mut self.node);
            let is_early = self.node.written() > before;
            self.settle();
            if is_early || self.node.written() - before < written.len() as u64 { 0 } else { units }
        }))
    }
}

/// Returns a function that sends a request on each connection, with new keys.
fn renumbering(conns: Vec<Conn>, mut request: Vec<u8>) -> impl FnMut(&mut Node) {
    let windows = request.windows(KEY_PREFIX.len()).enumerate();
    let keys: Vec<usize> =
        windows.filter(|(_, window)| *window == KEY_PREFIX.as_bytes()).map(|(at, window)| at + window.len()).collect();
    let mut sequence = FIRST_SEQUENCE;
    move |node| {
        for conn in &conns {
            let floor = sequence;
            for at in &keys {
                let mut numbers = request.get_mut(*at..).unwrap_or_default();
                _ = write!(numbers, "{sequence}.{floor}");
                sequence += 1;
            }
            node.turn(*conn, &request);
        }
    }
}

/// The payload of every case.
pub fn message() -> String {
    payload::pool(MESSAGE_SIZE).pop().unwrap_or_default()
}

fn post_request() -> Vec<u8> {
    backend::request("POST", "/channels/room:1/messages", Some(API_TOKEN), &message())
}

fn post(store: &str) -> Result<Turn, Failure> {
    let mut rig = Rig::start(store)?;
    let conn = rig.node.open(0);
    rig.repeat(vec![conn], post_request(), 1)
}

fn concurrent_posts() -> Result<Turn, Failure> {
    let mut rig = Rig::start("durable")?;
    let conns = (0..PUBLISHERS).map(|_| rig.node.open(0)).collect();
    let request = backend::request("POST", "/channels/room:1/messages", Some(&rig.jwt), &message());
    rig.repeat(conns, request, PUBLISHERS)
}

/// The request of the Node package's `publish`. The Python package sends the same fields, with fewer headers.
fn package_request(jwt: &str, channel: &str) -> Vec<u8> {
    let key = format!("{KEY_PREFIX}{FIRST_SEQUENCE}.{FIRST_SEQUENCE}");
    let body = format!(r#"{{"messages":[{{"key":"{key}","data":{},"channels":["{channel}"]}}]}}"#, json!(message()));
    let head = format!(
        "POST /messages?keys=strict HTTP/1.1\r\nhost: 127.0.0.1\r\nconnection: keep-alive\r\n\
         Content-Type: application/json\r\nAuthorization: Bearer {jwt}\r\naccept: */*\r\naccept-language: *\r\n\
         sec-fetch-mode: cors\r\nuser-agent: node\r\naccept-encoding: gzip, deflate\r\ncontent-length: {}\r\n\r\n",
        body.len()
    );
    (head + &body).into_bytes()
}

fn durable_package_posts() -> Result<Turn, Failure> {
    let mut rig = Rig::start("durable")?;
    let conns = (0..PUBLISHERS).map(|_| rig.node.open(0)).collect();
    let request = package_request(&rig.jwt, "room:1");
    rig.repeat(conns, request, PUBLISHERS)
}

fn live_package_post() -> Result<Turn, Failure> {
    let mut rig = Rig::start("durable")?;
    for _ in 0..SUBSCRIBERS {
        let conn = rig.node.open(0);
        rig.node.turn(conn, &upgrade_request("/connect", &format!("Authorization: Bearer {API_TOKEN}\r\n")));
        rig.node.turn(conn, &masked(Kind::Text, br#"{"op":"subscribe","channel":"live:1"}"#));
        rig.wait();
    }
    let conn = rig.node.open(0);
    let mut send = renumbering(vec![conn], package_request(&rig.jwt, "live:1"));
    rig.node.record();
    send(&mut rig.node);
    let written = String::from_utf8_lossy(&rig.node.take_recording()).into_owned();
    if !written.contains(&format!(r#""status":200,"cursor":null,"clients":{SUBSCRIBERS}"#)) {
        return Err(written);
    }
    Ok(Box::new(move || {
        let before = rig.node.sends();
        send(&mut rig.node);
        u64::from(rig.node.sends() - before == SUBSCRIBERS + 1)
    }))
}

fn new_channels() -> Result<Turn, Failure> {
    offline_users(0.., WARM_UP_TURNS)
}

fn existing_channels() -> Result<Turn, Failure> {
    offline_users((0..WARM_UP_TURNS * NEW_CHANNELS).cycle(), WARM_UP_TURNS)
}

fn new_among_many() -> Result<Turn, Failure> {
    offline_users(0.., LARGE_CATALOGUE / NEW_CHANNELS)
}

/// The second pass has another order than the first, in which the channels' memory was allocated.
fn existing_among_many() -> Result<Turn, Failure> {
    let scattered = (0..).map(|number| number * 7_919 % LARGE_CATALOGUE);
    offline_users((0..LARGE_CATALOGUE).chain(scattered), LARGE_CATALOGUE / NEW_CHANNELS)
}

fn channel_of(user: u64) -> String {
    format!("device:u{}", user * 7_919 % 1_000_003)
}

/// Sends one message to the next users. It includes the cleanup seconds later. Returns the number of receipts.
fn notify(rig: &mut Rig, conn: Conn, data: &str, users: impl Iterator<Item = u64>) -> u64 {
    let channels: Vec<_> = users.take(NEW_CHANNELS as usize).map(channel_of).collect();
    let body = format!(r#"{{"messages":[{{"data":{data},"channels":["{}"]}}]}}"#, channels.join(r#"",""#));
    rig.node.record();
    rig.node.turn(conn, &backend::request("POST", "/messages", Some(API_TOKEN), &body));
    rig.wait();
    String::from_utf8_lossy(&rig.node.take_recording()).matches(r#""status":200"#).count() as u64
}

/// One message to many offline users, each of whom has or gets a channel with a history.
fn offline_users(mut users: impl Iterator<Item = u64> + 'static, warm_up_turns: u64) -> Result<Turn, Failure> {
    let mut rig = Rig::start("durable")?;
    let (conn, data) = (rig.node.open(0), json!(message()).to_string());
    let mut turn = move || notify(&mut rig, conn, &data, &mut users);
    if (0..warm_up_turns).any(|_| turn() != NEW_CHANNELS) {
        return Err("a channel was not created".to_owned());
    }
    Ok(Box::new(turn))
}

/// Users connect together, subscribe to new channels with a history, and leave.
fn logins() -> Result<Turn, Failure> {
    let mut rig = Rig::start("durable")?;
    let (conn, data, mut users) = (rig.node.open(0), json!(message()).to_string(), 0..);
    if (0..LARGE_CATALOGUE / NEW_CHANNELS).any(|_| notify(&mut rig, conn, &data, &mut users) != NEW_CHANNELS) {
        return Err("a channel was not created".to_owned());
    }
    let upgrade = upgrade_request(&format!("/connect?token={}", rig.jwt), "");
    let subscribe =
        |user| masked(Kind::Text, format!(r#"{{"op":"subscribe","channel":"{}"}}"#, channel_of(user)).as_bytes());
    Ok(Box::new(move || {
        let conns: Vec<Conn> = (0..LOGINS).map(|_| rig.node.open(0)).collect();
        rig.node.record();
        for conn in &conns {
            rig.node.turn(*conn, &upgrade);
            rig.node.turn(*conn, &users.by_ref().take(CHANNELS_PER_LOGIN).flat_map(subscribe).collect::<Vec<_>>());
        }
        rig.wait();
        let opened = String::from_utf8_lossy(&rig.node.take_recording()).matches(r#""event":"open""#).count();
        conns.into_iter().for_each(|conn| rig.node.lose(conn));
        rig.wait();
        (opened / CHANNELS_PER_LOGIN) as u64
    }))
}

/// Every turn uses the same names, and counts the messages that are the first of their history.
fn expiring_channels() -> Result<Turn, Failure> {
    let mut rig = Rig::start("durable")?;
    let channels: Vec<_> = (0..NEW_CHANNELS).map(|user| format!("inbox:u{}", user * 7_919)).collect();
    let body = json!({"messages": [{"data": message(), "channels": channels}]}).to_string();
    let request = backend::request("POST", "/messages", Some(API_TOKEN), &body);
    Ok(Box::new(move || {
        let conn = rig.node.open(0);
        rig.node.record();
        rig.node.turn(conn, &request);
        rig.wait();
        let created = String::from_utf8_lossy(&rig.node.take_recording()).matches(r#"-1","#).count() as u64;
        for _ in 0..2 {
            rig.node.advance(Duration::from_secs(31));
            rig.wait();
        }
        created
    }))
}

/// Connects like `wrs.js`, and returns the frames of one read.
fn js_publisher(rig: &mut Rig, namespace: &str, has_keys: bool, channels: u64) -> (Conn, Vec<u8>) {
    let conn = rig.node.open(0);
    rig.node.turn(conn, &upgrade_request(&format!("/connect?keys=strict&token={}", rig.jwt), ""));
    let (mut frames, data) = (Vec::new(), json!(message()));
    let key =
        if has_keys { format!(r#""key":"{KEY_PREFIX}{FIRST_SEQUENCE}.{FIRST_SEQUENCE}","#) } else { String::new() };
    for id in 0..PIPELINED {
        let room = 1 + id % channels;
        let text =
            format!(r#"{{"op":"publish","channel":"{namespace}:{room}","data":{data},{key}"pipeline":1,"id":{id}}}"#);
        // A mask of zeros lets the keys be replaced.
        frames.extend([&[0x81, 0x80 | 126][..], &(text.len() as u16).to_be_bytes(), &[0; 4], text.as_bytes()].concat());
    }
    (conn, frames)
}

fn as_wrs_js(has_keys: bool, channels: u64) -> Result<Turn, Failure> {
    let mut rig = Rig::start("durable")?;
    let (conn, frames) = js_publisher(&mut rig, "room", has_keys, channels);
    rig.repeat(vec![conn], frames, PIPELINED)
}

fn latest_values() -> Result<Turn, Failure> {
    let mut rig = Rig::start("durable")?;
    let subscriber = rig.node.open(0);
    rig.node.turn(
        subscriber,
        &upgrade_request("/connect?channels=device:*", &format!("Authorization: Bearer {API_TOKEN}\r\n")),
    );
    let (conn, frames) = js_publisher(&mut rig, "device", true, PIPELINED);
    let mut send = renumbering(vec![conn], frames);
    send(&mut rig.node);
    rig.wait();
    Ok(Box::new(move || {
        // Deliveries to wildcards have an allowance per iteration.
        rig.node.advance(Duration::from_micros(1));
        let before = rig.node.written();
        send(&mut rig.node);
        // The receipts alone are much shorter than this.
        if rig.node.written() - before > PIPELINED * 2 * MESSAGE_SIZE as u64 { PIPELINED } else { 0 }
    }))
}

fn pipelined() -> Result<Turn, Failure> {
    let mut rig = Rig::start("durable")?;
    let conn = rig.node.open(0);
    rig.node.turn(conn, &upgrade_request("/connect", &format!("Authorization: Bearer {API_TOKEN}\r\n")));
    let publish = |id| {
        let operation = format!(r#"{{"op":"publish","channel":"room:1","id":{id},"data":{}}}"#, message());
        masked(Kind::Text, operation.as_bytes())
    };
    rig.repeat(vec![conn], (0..PIPELINED).flat_map(publish).collect(), PIPELINED)
}
