//! Cases of publishing to a durable or shared history. They count the shard and the partition or the link, without I/O.

#[allow(clippy::unwrap_used, clippy::indexing_slicing, dead_code)]
#[path = "../../../tests/src/memory_disk.rs"]
mod memory_disk;

use serde_json::json;
use wrs_core::config::{Config, HostFacts, Options};
use wrs_core::host::{PeerMessage, address_storage_output};
use wrs_core::id::ShardId;
use wrs_core::shared::{Call, Link, Push, Reply, SessionId};
use wrs_core::time::Time;
use wrs_core::unstable::codec::message::Kind;
use wrs_storage::partition::Partition;
use wrs_storage::protocol;

use super::node::{Conn, Failure, Node, masked, upgrade_request};
use super::{Case, Turn};
use crate::backend::{self, MESSAGE_SIZE};
use crate::payload;
use memory_disk::MemoryDisk;

const API_TOKEN: &str = "0123456789abcdef0123456789abcdef";
const PIPELINED: u64 = 16;
/// The setup lets this many steps of 10 ms pass, in which the store starts.
const START_STEPS: usize = 500;

/// All of them.
pub const CASES: &[Case] = &[
    case("POST 200 B, durable", 1, 39.0, || post("durable")),
    case("publish 200 B, durable, 16 per read", PIPELINED, 12.5, pipelined),
    case("POST 200 B, shared", 1, 52.0, || post("shared")),
];

const fn case(name: &'static str, units: u64, allocations_max: f64, prepare: fn() -> Result<Turn, Failure>) -> Case {
    Case { name, unit: "message", units, turns: 200, allocations_max, prepare }
}

/// A node of one shard with both stores.
struct Rig {
    node: Node,
    partition: Partition,
    link: Option<Link>,
    sessions: Vec<SessionId>,
    /// The offset of the newest message in Redis.
    last: i64,
}

/// What Redis responds, if it has one history that only gets single messages.
fn reply(call: &Call, last: &mut i64) -> Reply {
    let text = |text: &str| Reply::Bytes(text.to_owned().into());
    match call.arguments().first().map(Vec::as_slice) {
        // The node is the only one with a lease.
        Some(b"EVALSHA") if call.arguments().get(3).is_some_and(|key| key.ends_with(b":nodes")) => {
            let node = Reply::Bytes(call.arguments().get(6).cloned().unwrap_or_default().into());
            Reply::Array(vec![Reply::Integer(1), Reply::Integer(1), Reply::Integer(0), text("id"), node, text("")])
        }
        Some(b"EVALSHA") => {
            *last += 1;
            Reply::Array(vec![Reply::Integer(1), Reply::Integer(*last)])
        }
        Some(b"EVAL") => Reply::Array(vec![text("replication id")]),
        Some(b"HSCAN") => Reply::Array(vec![text("0"), Reply::Array(Vec::new())]),
        Some(b"CLUSTER") => Reply::Error("ERR This instance has cluster support disabled".to_owned()),
        _ => Reply::Other,
    }
}

impl Rig {
    /// Starts a node with the channel `room:1`, whose namespace has the setting `store`.
    fn start(store: &str) -> Result<Self, Failure> {
        let namespaces = json!({"room": {"pattern": "pub-sub", "history": {"size": 100}, store: true}}).to_string();
        let place = if store == "shared" { ("WRS_ENGINE", "redis://engine") } else { ("WRS_DATA_DIR", "data") };
        let auth = [("WRS_AUTH", "true"), ("WRS_AUTH_TOKEN", API_TOKEN), ("WRS_AUTH_RESOURCES", "manage")];
        let variables = auth.into_iter().chain([place, ("WRS_NAMESPACES", &namespaces)]);
        let variables = variables.map(|(name, value)| (name.into(), value.into()));
        let (parsed, options) =
            Options::parse_os([], variables, &HostFacts::default()).map_err(|error| error.to_string())?;
        let mut rig = Rig {
            node: Node::with_options(Config { shards: 1, ..parsed.config }, Some(&options)),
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
            self.node.advance(std::time::Duration::from_millis(10));
            self.settle();
        }
    }

    /// Runs the stores until they have nothing more for the shard.
    fn settle(&mut self) {
        loop {
            let mut messages = self.run_link();
            let now = self.node.now().since(Time::ZERO).as_millis() as u64;
            let Some((inputs, _)) = self.node.store_requests() else { return };
            if !inputs.is_empty() || self.partition.deadline().is_some_and(|at| at <= now) {
                let inputs = inputs.drain(..).filter_map(|input| protocol::decode(&input));
                self.partition.step(now, inputs, &mut |output| messages.push(address_storage_output(&output)));
            } else if messages.is_empty() {
                return;
            }
            self.node.deliver(messages);
        }
    }

    fn run_link(&mut self) -> Vec<(ShardId, PeerMessage)> {
        let now = self.node.now();
        let (Some(link), Some((_, requests))) = (&mut self.link, self.node.store_requests()) else { return Vec::new() };
        requests.drain(..).for_each(|request| link.push(now, request));
        link.tick(now);
        if link.sessions().any(|(id, _)| !self.sessions.contains(&id)) {
            let known = std::mem::replace(&mut self.sessions, link.sessions().map(|(id, _)| id).collect());
            self.sessions.iter().filter(|id| !known.contains(id)).for_each(|id| link.on_connected(id));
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

    /// Repeats a request that must get `units` receipts, and no other output.
    fn repeat(mut self, conn: Conn, request: Vec<u8>, units: u64) -> Result<Turn, Failure> {
        // The first response may have more, such as a greeting.
        self.node.turn(conn, &request);
        self.settle();
        self.node.record();
        self.node.turn(conn, &request);
        self.settle();
        let written = self.node.take_recording();
        let text = String::from_utf8_lossy(&written);
        if text.matches("\"cursor\":").count() as u64 != units {
            return Err(format!("no {units} receipts: {text}"));
        }
        Ok(Box::new(move || {
            let before = self.node.written();
            self.node.turn(conn, &request);
            let is_early = self.node.written() > before;
            self.settle();
            if is_early || self.node.written() - before < written.len() as u64 { 0 } else { units }
        }))
    }
}

fn message() -> String {
    payload::pool(MESSAGE_SIZE).pop().unwrap_or_default()
}

fn post_request() -> Vec<u8> {
    backend::request("POST", "/channels/room:1/messages", Some(API_TOKEN), &message())
}

fn post(store: &str) -> Result<Turn, Failure> {
    let mut rig = Rig::start(store)?;
    let conn = rig.node.open(0);
    rig.repeat(conn, post_request(), 1)
}

fn pipelined() -> Result<Turn, Failure> {
    let mut rig = Rig::start("durable")?;
    let conn = rig.node.open(0);
    rig.node.turn(conn, &upgrade_request("/connect", &format!("Authorization: Bearer {API_TOKEN}\r\n")));
    let publish = |id| {
        let operation = format!(r#"{{"op":"publish","channel":"room:1","id":{id},"data":{}}}"#, message());
        masked(Kind::Text, operation.as_bytes())
    };
    rig.repeat(conn, (0..PIPELINED).flat_map(publish).collect(), PIPELINED)
}
