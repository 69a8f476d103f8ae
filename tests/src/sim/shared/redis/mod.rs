//! A deterministic model of Redis: one primary, Sentinels, or a cluster of three primaries.
//!
//! It runs the link's real Lua scripts, and knows nothing about them. A command that it does not know fails the test.

mod commands;
mod connections;
mod hashes;
mod keyspace;
mod lists;
mod lua;
mod packing;
mod replication;
mod slots;
mod sorted_sets;
mod value;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use wrs_core::shared::{Call, Reply};

use super::server::{ConnectionId, Pushed, Server};
use super::trace::{self, trace};
use commands::Caller;
use connections::Connections;
use keyspace::Keyspace;
use lua::Script;
use replication::Process;
pub use slots::slot_of;
use slots::{Migration, Slots};
use value::{Outcome, Value, text, unknown, upper};

const OUT_OF_MEMORY: &str = "OOM command not allowed when used memory > 'maxmemory'.";
/// Sentinel `n` listens on this port plus `n`.
pub const SENTINEL_PORT: u16 = 26_379;
/// Primary `n` listens on this port plus `n`, or 10 higher after an odd number of failovers.
const FIRST_PORT: u16 = 7_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    Single,
    Sentinel,
    Cluster,
}

#[derive(Clone)]
struct Primary {
    port: u16,
    replication_id: u64,
    process: Process,
    /// By their SHA-1.
    scripts: BTreeMap<String, Rc<Script>>,
    keys: Keyspace,
    /// What its replica has, while that lags.
    replicated: Option<Keyspace>,
    /// What was last saved.
    file: Keyspace,
    is_down: bool,
}

pub struct Engine {
    kind: Kind,
    primaries: Vec<Primary>,
    /// A replaced primary that still accepts writes, with the index of its successor.
    deposed: Option<(usize, Primary)>,
    slots: Slots,
    connections: Connections,
    last_replication_id: u64,
    /// The Unix time in milliseconds.
    millis: u64,
    /// Like Redis 8 at `maxmemory`, it also refuses subscriptions.
    pub is_full: bool,
    /// What each primary reports, in bytes. Only `is_full` and `counts_memory` make it refuse anything.
    pub used_memory: u64,
    pub max_memory: u64,
    /// Whether a primary reports the size of its keys instead of `used_memory`, and is full while that exceeds `max_memory`.
    pub counts_memory: bool,
    /// The `maxmemory-policy` that each primary reports. The model evicts nothing.
    pub memory_policy: &'static str,
    /// As with `min-replicas-to-write`.
    pub refuses_writes: bool,
    /// As after a failover with `replica-read-only no`: each primary reports that it is a replica, but still accepts writes.
    pub is_writable_replica: bool,
    /// The number of Sentinels in the URLs.
    pub sentinels: u16,
    /// Whether a deposed primary has lost its replicas, and only the first Sentinel is on its side of the partition.
    pub isolates_deposed: bool,
    /// The commands that the user may not run, as an ACL names them: `zadd`, `script|load`.
    pub denied: BTreeSet<String>,
    /// The keys that the user may not pass to a script.
    pub denied_keys: BTreeSet<String>,
    /// Some services present one primary, but refuse a script whose keys have different slots.
    pub refuses_mixed_slots: bool,
    /// The most items in a page of a scan.
    pub scan_max: usize,
    /// If set, it collects the topic and the payload of each `SPUBLISH`.
    pub published: Option<Vec<(String, Vec<u8>)>>,
    pub redirects: usize,
    pub script_calls: usize,
    /// The bytes of the strings that scripts have returned.
    pub script_reply_bytes: usize,
    /// The commands that scripts have run.
    pub script_commands: usize,
    /// How many of them were `INFO memory`.
    pub memory_queries: usize,
    /// How many of them were `INFO replication`.
    pub replication_queries: usize,
}

impl Engine {
    pub fn new(kind: Kind) -> Self {
        let count = if kind == Kind::Cluster { 3 } else { 1 };
        let primary = |n: u16| Primary {
            port: FIRST_PORT + n,
            replication_id: n.into(),
            process: Process::new(n.into()),
            scripts: BTreeMap::new(),
            keys: Keyspace::default(),
            replicated: None,
            file: Keyspace::default(),
            is_down: false,
        };
        Engine {
            kind,
            primaries: (0..count).map(primary).collect(),
            deposed: None,
            slots: Slots::new(count.into()),
            connections: Connections::default(),
            last_replication_id: 9,
            millis: 0,
            is_full: false,
            used_memory: 1 << 20,
            max_memory: 1 << 30,
            counts_memory: false,
            memory_policy: "noeviction",
            refuses_writes: false,
            is_writable_replica: false,
            sentinels: 1,
            isolates_deposed: false,
            denied: BTreeSet::new(),
            denied_keys: BTreeSet::new(),
            refuses_mixed_slots: false,
            scan_max: usize::MAX,
            published: None,
            redirects: 0,
            script_calls: 0,
            script_reply_bytes: 0,
            script_commands: 0,
            memory_queries: 0,
            replication_queries: 0,
        }
    }

    pub fn kind(&self) -> Kind {
        self.kind
    }

    pub fn primaries(&self) -> usize {
        self.primaries.len()
    }

    /// The primary that has a key, or else its slot.
    pub fn primary_of(&self, key: &str) -> usize {
        let holder = self.primaries.iter().position(|primary| primary.keys.contains(key.as_bytes(), self.millis));
        holder.unwrap_or_else(|| self.slots.owner(slot_of(key.as_bytes())))
    }

    pub fn keys(&self) -> Vec<String> {
        let keys = self.primaries.iter().flat_map(|primary| primary.keys.keys(self.millis));
        keys.map(|key| text(key)).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// The `used_memory` that a primary reports.
    pub fn memory_of(&self, primary: usize) -> u64 {
        match (self.is_full, self.counts_memory) {
            (true, _) => self.max_memory,
            (false, true) => self.primaries[primary].keys.bytes(self.millis),
            (false, false) => self.used_memory,
        }
    }

    fn is_out_of_memory(&self, primary: usize) -> bool {
        self.is_full || self.counts_memory && self.memory_of(primary) > self.max_memory
    }

    pub fn subscribers(&self, topic: &str) -> usize {
        self.connections.subscribers(self.primaries[self.slots.owner(slot_of(topic.as_bytes()))].port, topic)
    }

    /// Opens a connection that subscribes to a topic, and does nothing else.
    pub fn add_subscriber(&mut self, topic: &str) -> ConnectionId {
        let id = self.connections.open(self.primaries[self.primary_of(topic)].port);
        self.connections.push(id, Pushed::Subscribed(topic.to_owned()));
        id
    }

    /// Runs a test's command on the primary of its first argument. Nothing refuses it.
    pub fn command(&mut self, words: &[impl AsRef<[u8]>]) -> Reply {
        let words: Vec<Vec<u8>> = words.iter().map(|word| word.as_ref().to_vec()).collect();
        let primary = words.get(1).map_or(0, |key| self.primary_of(&text(key)));
        self.apply(primary, &upper(&words[0]), &words[1..]).unwrap_or_else(Value::Error).into()
    }

    fn publish(&mut self, port: u16, topic: &[u8], payload: &[u8]) -> usize {
        if let Some(published) = &mut self.published {
            published.push((text(topic), payload.to_vec()));
        }
        trace!("  published on {}: {}", text(topic), trace::bytes(payload));
        self.connections.publish(port, &text(topic), payload)
    }

    fn change_subscription(&mut self, port: u16, words: &[Vec<u8>]) -> Outcome<Pushed> {
        self.check_permission(words)?;
        let (name, caller) = (upper(&words[0]), Caller { port, asks: false });
        match (name.as_str(), &words[1..]) {
            ("UNSUBSCRIBE", [_]) => Ok(Pushed::Fence),
            ("SUNSUBSCRIBE", topics @ [topic]) => {
                self.route(caller, topics, true).map(|_| Pushed::Unsubscribed(text(topic)))
            }
            ("SSUBSCRIBE", topics @ [topic]) => match self.route(caller, topics, true)? {
                primary if self.is_out_of_memory(primary) => Err(OUT_OF_MEMORY.to_owned()),
                _ => Ok(Pushed::Subscribed(text(topic))),
            },
            (_, arguments) => unknown(&name, arguments),
        }
    }

    // Faults.

    pub fn flush_scripts(&mut self, primary: usize) {
        self.primaries[primary].scripts.clear();
    }

    /// `FLUSHALL`, which notifies nobody.
    pub fn flush(&mut self, primary: usize) {
        trace!("! primary {primary} is flushed");
        let primary = &mut self.primaries[primary];
        primary.keys = Keyspace::default();
        primary.replicated = None;
        primary.file = Keyspace::default();
    }

    /// While a primary is down, its connections break at once. It keeps its slots and its data.
    pub fn set_down(&mut self, primary: usize, is_down: bool) {
        trace!("! primary {primary} is down: {is_down}");
        self.primaries[primary].is_down = is_down;
        if is_down {
            self.connections.close_all(self.primaries[primary].port);
        }
    }

    /// From now on, a primary's replica gets no writes.
    pub fn pause_replication(&mut self, primary: usize) {
        let primary = &mut self.primaries[primary];
        primary.replicated.get_or_insert_with(|| primary.keys.clone());
    }

    pub fn resume_replication(&mut self, primary: usize) {
        self.primaries[primary].replicated = None;
    }

    /// Replaces a primary with its replica. The old one stays reachable as a replica, unless the new one has its port. If it
    /// `keeps_connections`, it was demoted, or promoted again, while it ran.
    pub fn fail_over(&mut self, primary: usize, keeps_connections: bool) {
        trace!("! primary {primary} fails over, and keeps connections: {keeps_connections}");
        self.end_split();
        self.last_replication_id += 1;
        let primary = &mut self.primaries[primary];
        primary.process = primary.process.promoted(primary.replication_id, self.last_replication_id, keeps_connections);
        primary.replication_id = self.last_replication_id;
        primary.scripts = BTreeMap::new();
        if let Some(replicated) = primary.replicated.take() {
            primary.keys = replicated;
        }
        if !keeps_connections {
            self.connections.close_all(primary.port);
        }
        if self.kind != Kind::Single {
            primary.port = FIRST_PORT + (primary.port - FIRST_PORT + 10) % 20;
        }
    }

    pub fn is_moving_slot(&self) -> bool {
        self.slots.migration().is_some()
    }

    /// Starts to move a key's slot to the next primary.
    pub fn start_moving_slot(&mut self, key: &str) {
        trace!("! the slot of {key} starts to move");
        self.end_split();
        self.slots.start_migration(slot_of(key.as_bytes()));
    }

    /// Returns false if the slot has no key left to move.
    pub fn move_one_key(&mut self) -> bool {
        let Some(Migration { slot, from, to }) = self.slots.migration() else { return false };
        let key = self.primaries[from].keys.keys(self.millis).find(|key| slot_of(key) == slot).cloned();
        let Some(key) = key else { return false };
        trace!("! {} moves", text(&key));
        let entry = self.primaries[from].keys.remove(&key).unwrap();
        self.primaries[to].keys.insert(key, entry);
        // The replicas catch up, because a failover that undoes a move is beyond what Redis Cluster repairs.
        self.primaries[from].replicated = None;
        self.primaries[to].replicated = None;
        true
    }

    /// Moves the remaining keys, and then the slot, which ends the subscriptions in it.
    pub fn finish_moving_slot(&mut self) {
        while self.move_one_key() {}
        if let Some(Migration { slot, from, .. }) = self.slots.finish_migration() {
            trace!("! slot {slot} has moved");
            self.primaries[from].replicated = None;
            self.connections.unsubscribe(self.primaries[from].port, |topic| slot_of(topic.as_bytes()) == slot);
        }
    }
}

impl Server for Engine {
    fn urls(&self) -> String {
        let sentinel = |number| format!("redis://engine:{}?sentinel=main", SENTINEL_PORT + number);
        match self.kind {
            Kind::Single => "redis://engine:7000".to_owned(),
            Kind::Sentinel => (0..self.sentinels).map(sentinel).collect::<Vec<_>>().join(" "),
            Kind::Cluster => "redis://engine:7000 redis://engine:7010".to_owned(),
        }
    }

    fn set_time(&mut self, unix_millis: u64) {
        self.millis = unix_millis;
    }

    fn connect(&mut self, port: u16) -> ConnectionId {
        let id = self.connections.open(port);
        if self.primaries.iter().any(|primary| primary.is_down && primary.port == port) {
            self.connections.close(id);
        }
        id
    }

    fn close(&mut self, id: ConnectionId) {
        self.connections.close(id);
    }

    fn is_open(&self, id: ConnectionId) -> bool {
        self.connections.port(id).is_some()
    }

    fn run(&mut self, id: ConnectionId, calls: &[Call]) -> Vec<Reply> {
        let (port, mut asks) = (self.connections.port(id).unwrap(), false);
        let run = |call: &Call| {
            let asks = std::mem::replace(&mut asks, call.arguments() == [b"ASKING"]);
            let reply = self.on_port(port, |engine| engine.execute(Caller { port, asks }, call.arguments()));
            let reply = reply.unwrap_or_else(Value::Error).into();
            trace!("  #{id} to {port}: {} => {}", trace::words(call.arguments()), trace::reply(&reply));
            reply
        };
        calls.iter().map(run).collect()
    }

    fn subscribe(&mut self, id: ConnectionId, calls: &[Call]) -> Vec<Reply> {
        let (port, mut errors) = (self.connections.port(id).unwrap(), Vec::new());
        for call in calls {
            trace!("  #{id} to {port}: {}", trace::words(call.arguments()));
            match self.on_port(port, |engine| engine.change_subscription(port, call.arguments())) {
                Ok(push) => self.connections.push(id, push),
                Err(error) => errors.push(Reply::Error(error)),
            }
        }
        errors
    }

    fn take_pushes(&mut self, id: ConnectionId) -> Vec<Pushed> {
        self.connections.take_pushes(id)
    }
}
