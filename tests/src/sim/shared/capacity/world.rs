//! The relays, their clients and their failures, and a model of what each room must retain.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde_json::{Value, json};
use wrs_core::access::Reload;
use wrs_core::config::Config;

use super::Report;
use crate::kit::node::START;
use crate::sim::random::Random;
use crate::sim::shared::connection::{API_TOKEN, Connection};
use crate::sim::shared::redis::{Engine, Kind, slot_of};
use crate::sim::shared::relay::{Fleet, SLOT_STRIDE};
use crate::sim::shared::stored::{REVOCATIONS, key_of};

pub(crate) const FEED: &str = "feed:app";
pub(crate) const MAX_MEMORY: u64 = 40_000;
/// In milliseconds: one step, the pause between two visits of the readers, and the longest wait for anything.
const STEP: u64 = 500;
const VISIT_INTERVAL: u64 = 3_000;
const RECOVERY: u64 = 60_000;

pub(crate) static ROOMS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let names = (0..).map(|number| format!("room:{number}"));
    names.filter(|name| slot_of(name.as_bytes()).is_multiple_of(SLOT_STRIDE)).take(5).collect()
});

pub(crate) type Check<T = ()> = Result<T, String>;
/// A message's Unix time in milliseconds, and its size.
pub(crate) type Row = (u64, u64);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub size: u64,
    pub bytes: u64,
    pub ttl: u64,
}

impl Limits {
    /// The engine is full long before a history reaches these limits.
    pub(crate) const HIGH: Limits = Limits { size: 1_000, bytes: 1 << 20, ttl: 86_400_000 };

    pub(crate) fn to_json(self) -> Value {
        json!({"size": self.size, "bytes": self.bytes, "ttl": format!("{}ms", self.ttl)})
    }

    /// The newest rows that are within the limits at this time.
    pub(crate) fn retained(self, rows: &[Row], now: u64) -> &[Row] {
        let mut total = 0;
        let kept = rows.iter().rev().take(self.size as usize).take_while(|(time, size)| {
            total += size;
            total <= self.bytes && now < time + self.ttl
        });
        &rows[rows.len() - kept.count()..]
    }
}

pub(crate) struct World {
    pub random: Random,
    pub fleet: Fleet<Engine>,
    pub events: Report,
    /// Whether the engine's user may run `SCAN`. Otherwise, the relays find only the histories that clients use.
    pub may_scan: bool,
    pub room_limits: Limits,
    pub feed_limits: Limits,
    /// The confirmed messages of each room, without those that a deletion or lower limits have removed.
    pub confirmed: BTreeMap<&'static str, Vec<Row>>,
    running: [usize; 2],
    /// When readers next load all rooms, if this run has any.
    next_visit: Option<u64>,
}

impl World {
    pub(crate) fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let mut fleet =
            Fleet::new(Engine::new([Kind::Single, Kind::Sentinel, Kind::Cluster][random.weighted(&[2, 1, 1])]));
        let may_scan = random.below(4) > 0;
        fleet.has_small_limits = true;
        fleet.engine.counts_memory = true;
        fleet.engine.max_memory = MAX_MEMORY;
        fleet.engine.denied.extend((!may_scan).then(|| "scan".to_owned()));
        World {
            next_visit: (!may_scan || random.below(3) == 0).then_some(VISIT_INTERVAL),
            random,
            fleet,
            events: (!may_scan).then_some("SCAN is denied").into_iter().collect(),
            may_scan,
            room_limits: Limits::HIGH,
            feed_limits: Limits::HIGH,
            confirmed: BTreeMap::new(),
            running: [0, 1],
        }
    }

    // Relays.

    fn namespaces(&self) -> String {
        let shared = |history| json!({"pattern": "pub-sub", "shared": true, "history": history});
        json!({"room": shared(self.room_limits.to_json()), "probe": shared(json!({"size": 1}))}).to_string()
    }

    fn add_relay(&mut self) -> usize {
        let own = [format!("WRS_AUTH_TOKEN={API_TOKEN}"), format!("WRS_NAMESPACES={}", self.namespaces())];
        let settings = [&own[0], &own[1], "WRS_AUTH=true", "WRS_AUTH_RESOURCES=manage"];
        let shards = self.random.between(1, 2) as u16;
        self.fleet.add(&settings, shards, self.random.branch(self.fleet.relays.len() as u64))
    }

    pub(crate) fn start(&mut self, limits: Limits) {
        self.room_limits = limits;
        self.running = [self.add_relay(), self.add_relay()];
        self.fleet.settle();
        self.step();
    }

    fn set_limits(&mut self, limits: Limits) {
        self.room_limits = limits;
        let now = self.unix_millis();
        for rows in self.confirmed.values_mut() {
            *rows = limits.retained(rows, now).to_vec();
        }
    }

    /// Reloads all relays, and lets no time pass.
    pub(crate) fn reload(&mut self, limits: Limits) {
        self.set_limits(limits);
        let reload = Reload::namespaces(Ok(self.namespaces().as_bytes()), &Config::default());
        assert!(reload.is_ok());
        for relay in self.running {
            self.fleet.relays[relay].node.reload(&reload);
        }
    }

    /// Replaces all relays with new ones, which know nothing of the earlier limits.
    pub(crate) fn restart(&mut self, limits: Limits) {
        self.set_limits(limits);
        for relay in self.running {
            self.fleet.relays[relay].stop();
        }
        self.start(limits);
    }

    /// Causes at most one failure, which loses no data.
    pub(crate) fn fail_at_random(&mut self) -> Check {
        for _ in 0..self.random.below(3) {
            self.step();
        }
        let relay = self.relay();
        let key = if self.random.coin() { key_of(self.room()) } else { REVOCATIONS.to_owned() };
        let Fleet { engine, relays, .. } = &mut self.fleet;
        let event = match self.random.below(8) {
            // Permitted by docs/spec/relays.md#how-memory-is-freed: without a scan, what a killed relay has left stays until its history
            // expires.
            0 if self.may_scan => {
                relays[relay].kill(engine);
                self.running = [self.running[usize::from(self.running[0] == relay)]; 2];
                "a relay is killed"
            }
            1 => {
                relays[relay].break_connection(engine);
                "a connection breaks"
            }
            2 => {
                engine.fail_over(engine.primary_of(&key), false);
                "a primary fails over"
            }
            3 | 4 if engine.kind() == Kind::Cluster => {
                engine.start_moving_slot(&key);
                engine.move_one_key();
                self.step();
                self.fleet.engine.finish_moving_slot();
                "a slot moves"
            }
            _ => "nothing fails",
        };
        self.events.insert(event);
        self.visit()
    }

    // Time.

    pub(crate) fn unix_millis(&self) -> u64 {
        START * 1_000 + self.fleet.now()
    }

    pub(crate) fn step(&mut self) {
        self.fleet.advance(STEP);
        self.fleet.settle();
    }

    /// Lets a feed copy so many pages. It gathers each for a moment, and whole steps for that would make a seed expensive.
    pub(crate) fn copy_pages(&mut self, pages: u64) {
        for _ in 0..pages {
            self.fleet.advance(5);
            self.fleet.settle();
        }
    }

    /// Waits until all messages have expired, if these limits have a short `ttl`.
    pub(crate) fn await_expiry(&mut self, limits: Limits) {
        let newest = self.confirmed.values().flatten().map(|(time, _)| *time).max().unwrap_or(0);
        while limits.ttl < Limits::HIGH.ttl && self.unix_millis() < newest + limits.ttl {
            self.step();
        }
    }

    /// Lets time pass until a check holds.
    pub(crate) fn eventually(&mut self, mut check: impl FnMut(&mut World) -> Check) -> Check {
        let end = self.fleet.now() + RECOVERY;
        loop {
            match check(self) {
                Err(_) if self.fleet.now() < end => self.visit()?,
                result => return result,
            }
            self.step();
        }
    }

    // Clients.

    fn relay(&mut self) -> usize {
        self.running[usize::from(self.random.coin())]
    }

    pub(crate) fn room(&mut self) -> &'static str {
        self.random.pick(&ROOMS).unwrap()
    }

    /// Reads all rooms if that is due, which keeps their keys from expiring.
    fn visit(&mut self) -> Check {
        if self.next_visit.is_some_and(|due| due <= self.fleet.now()) {
            self.next_visit = Some(self.fleet.now() + VISIT_INTERVAL);
            self.events.insert("users read");
            for room in ROOMS.iter() {
                self.request(&format!("GET /channels/{room}/messages?since=now&wait=0"), "", "")?;
            }
        }
        Ok(())
    }

    /// Sends a request to a random relay, and returns the response's status and body.
    fn request(&mut self, target: &str, headers: &str, body: &str) -> Check<(u16, Value)> {
        let relay = self.relay();
        let mut client = Connection::request_with(&mut self.fleet.relays, relay, target, API_TOKEN, headers, body);
        self.fleet.settle();
        for _ in 0..RECOVERY / STEP {
            if let Some(response) = client.response(&mut self.fleet.relays) {
                return Ok((response.status, serde_json::from_slice(&response.body).unwrap()));
            }
            self.step();
        }
        Err(format!("{target} has no response"))
    }

    /// A request that must succeed. Returns the response's `data`.
    pub(crate) fn manage(&mut self, target: &str, body: &str) -> Check<Value> {
        let (status, mut response) = self.request(target, "", body)?;
        if status < 300 { Ok(response["data"].take()) } else { Err(format!("{target}: {response}")) }
    }

    /// Publishes a batch. Returns false if the engine is full.
    pub(crate) fn publish(&mut self, room: &'static str, count: u64) -> Check<bool> {
        let size = self.random.between(900, 1_500);
        let lines = ("x".repeat(size as usize) + "\n").repeat(count as usize);
        let target = format!("POST /channels/{room}/messages");
        match self.request(&target, "Content-Type: application/x-ndjson\r\n", &lines)? {
            (200, _) => {
                let row = (self.unix_millis(), size);
                self.confirmed.entry(room).or_default().extend(vec![row; count as usize]);
                Ok(true)
            }
            // Permitted by docs/spec/relays.md#when-the-engine-is-full-or-refuses-writes: publishes get 503.
            (_, problem) if problem["code"] == "storage-full" => {
                self.events.insert("a publish is refused");
                Ok(false)
            }
            (_, problem) => Err(format!("{target}: {problem}")),
        }
    }

    pub(crate) fn create_feed(&mut self, limits: Limits) -> Check {
        self.feed_limits = limits;
        let settings = json!({"pattern": "pub-sub", "history": limits.to_json(), "feed": {"channels": "room:*"}});
        self.manage(&format!("PUT /channels/{FEED}"), &settings.to_string()).map(drop)
    }
}
