//! Simulates relays whose files have different limits, and an operator who reloads, restarts and corrects them.
//!
//! A model says how many messages of each room may have been removed. A publish may apply the limits of its own relay. Everything else
//! may apply only the highest limits of the running relays. In the end all relays get one file, and must then keep exactly its limits.

use std::collections::{BTreeSet, VecDeque};

use serde_json::{Value, json};
use wrs_core::access::Reload;
use wrs_core::config::Config;

use super::capacity::{Check, Limits, ROOMS, Row};
use super::connection::{API_TOKEN, Connection};
use super::redis::{Engine, Kind};
use super::relay::Fleet;
use super::stored::{REVOCATIONS, key_of, rows};
use crate::kit::node::START;
use crate::sim::random::Random;

/// The things of interest that have happened.
pub type Report = BTreeSet<&'static str>;

const ACTIONS: usize = 6;
const ROOM_COUNT: usize = 2;
const MESSAGE_BYTES: u64 = 10;
/// In milliseconds: one step, the time in which a relay notices another one's limits, the time after which it must have logged a
/// difference, and the longest wait for anything.
const STEP: u64 = 500;
const NOTICE: u64 = 1_500;
const WARNING: u64 = 5_000;
const RECOVERY: u64 = 40_000;
/// The first file is the right one. Each of the others has one low limit.
const FILES: [Limits; 4] = [
    Limits::HIGH,
    Limits { size: 2, ..Limits::HIGH },
    Limits { bytes: 3 * MESSAGE_BYTES, ..Limits::HIGH },
    Limits { ttl: 1_000, ..Limits::HIGH },
];
/// The middle of a lease without limits, and with the digest of a file that no other relay has.
const UNKNOWN_LEASE: &str = "v13 r1";

#[derive(Default)]
struct Room {
    published: Vec<Row>,
    /// How many of the oldest messages may be gone.
    removable: usize,
}

impl Room {
    fn permit(&mut self, limits: Limits, now: u64) {
        self.removable = self.removable.max(self.published.len() - limits.retained(&self.published, now).len());
    }
}

struct World {
    random: Random,
    fleet: Fleet<Engine>,
    events: Report,
    /// The index of each running relay, and that of its file.
    running: Vec<(usize, usize)>,
    /// Whether a relay with that lease runs. It has the right file.
    has_unknown_relay: bool,
    /// The highest limits that a relay may still take for current, each with the last time at which they were.
    recent: VecDeque<(u64, Limits)>,
    differs_since: Option<u64>,
    rooms: [Room; ROOM_COUNT],
}

/// Runs a seed.
///
/// # Errors
/// The check that has failed.
pub fn run(seed: u64) -> Result<Report, String> {
    let mut random = Random::new(seed);
    let mut fleet = Fleet::new(Engine::new([Kind::Single, Kind::Cluster][random.weighted(&[3, 1])]));
    fleet.has_small_limits = true;
    let mut world = World {
        random,
        fleet,
        events: Report::new(),
        running: Vec::new(),
        has_unknown_relay: false,
        recent: VecDeque::new(),
        differs_since: None,
        rooms: Default::default(),
    };
    match world.start().and_then(|()| (0..ACTIONS).try_for_each(|_| world.act())).and_then(|()| world.finish()) {
        Ok(()) => Ok(world.events),
        Err(why) => Err(format!("seed {seed} at {} ms, after {:?}: {why}", world.fleet.now(), world.events)),
    }
}

fn namespaces(file: usize) -> String {
    json!({"room": {"pattern": "pub-sub", "shared": true, "history": FILES[file].to_json()}}).to_string()
}

impl World {
    fn start(&mut self) -> Check {
        self.add_relay(0);
        let file = self.any_file();
        self.add_relay(file);
        self.wait(NOTICE)?;
        if self.random.below(3) == 0 {
            self.events.insert("a feed copies the rooms");
            let feed = json!({"pattern": "pub-sub", "history": {"size": 1}, "feed": {"channels": "room:*"}});
            self.request(0, "PUT /channels/feed:app", &feed.to_string())?;
        }
        if self.random.below(4) == 0 {
            self.events.insert("memory is short");
            self.fleet.engine.used_memory = self.fleet.engine.max_memory / 5 * 4;
        }
        (0..ROOM_COUNT).try_for_each(|room| self.publish(0, room))
    }

    fn act(&mut self) -> Check {
        let place = self.random.below(self.running.len() as u64) as usize;
        let (file, room) = (self.any_file(), self.random.below(ROOM_COUNT as u64) as usize);
        let event = match self.random.weighted(&[3, 3, 2, 2, 1, 1, 1]) {
            0 => self.publish(place, room).map(|()| "a relay publishes")?,
            1 => self.read(place, room).map(|_| "a relay reads")?,
            2 => {
                let (old, duration) = (self.running[place].1, self.random.below(4) * STEP);
                self.reload(place, file);
                self.wait(duration)?;
                self.reload(place, old);
                "a reload is undone"
            }
            3 => {
                self.reload(place, file);
                "a relay reloads"
            }
            4 if self.running.len() < 3 => {
                self.add_relay(file);
                "a relay starts"
            }
            5 if self.running.len() > 1 => {
                let (relay, _) = self.running.remove(place);
                if self.random.below(4) == 0 {
                    self.fleet.relays[relay].kill(&mut self.fleet.engine);
                } else {
                    self.fleet.relays[relay].stop();
                }
                self.differs_since = None;
                "a relay ends"
            }
            6 => {
                self.has_unknown_relay = true;
                "a relay with unknown limits runs"
            }
            _ => return Ok(()),
        };
        self.events.insert(event);
        let pause = self.random.below(4) * STEP;
        self.wait(pause)
    }

    fn finish(&mut self) -> Check {
        let file = if self.random.below(4) == 0 { self.any_file() } else { 0 };
        for place in 0..self.running.len() {
            self.reload(place, file);
        }
        if std::mem::take(&mut self.has_unknown_relay) {
            self.set_unknown_lease(&format!("-{}", self.unix_millis()));
        }
        self.wait(STEP)?;
        for (room, name) in ROOMS.iter().enumerate().take(ROOM_COUNT) {
            let end = self.fleet.now() + RECOVERY;
            loop {
                let allowed = FILES[file].retained(&self.rooms[room].published, self.unix_millis()).len();
                match rows(&mut self.fleet.engine, &key_of(name)).len() {
                    stored if stored <= allowed => break,
                    stored if self.fleet.now() >= end => return Err(format!("{name} keeps {stored} of {allowed}")),
                    _ => self.wait(STEP)?,
                }
            }
            for place in 0..self.running.len() {
                let count = self.read(place, room)?;
                let Room { published, removable } = &mut self.rooms[room];
                let within_limits = FILES[file].retained(published, START * 1_000 + self.fleet.now()).len();
                let expected = within_limits.min(published.len() - *removable);
                if count < expected {
                    return Err(format!("a reader of {name} gets {count} messages instead of {expected}"));
                }
            }
        }
        self.wait(STEP)
    }

    // Relays.

    fn any_file(&mut self) -> usize {
        self.random.below(FILES.len() as u64) as usize
    }

    fn add_relay(&mut self, file: usize) {
        let own = [format!("WRS_AUTH_TOKEN={API_TOKEN}"), format!("WRS_NAMESPACES={}", namespaces(file))];
        let settings = [&own[0], &own[1], "WRS_AUTH=true", "WRS_AUTH_RESOURCES=manage"];
        let relay = self.fleet.add(&settings, 1, self.random.branch(self.fleet.relays.len() as u64));
        self.running.push((relay, file));
        self.settle();
    }

    fn reload(&mut self, place: usize, file: usize) {
        let reload = Reload::namespaces(Ok(namespaces(file).as_bytes()), &Config::default());
        self.fleet.relays[self.running[place].0].node.reload(&reload);
        self.running[place].1 = file;
        self.differs_since = None;
        self.settle();
    }

    fn set_unknown_lease(&mut self, value: &str) {
        self.fleet.engine.command(&["HSET", &format!("{REVOCATIONS}:nodes"), "00000000000000aa", value]);
    }

    // Time, and the model.

    fn unix_millis(&self) -> u64 {
        START * 1_000 + self.fleet.now()
    }

    fn settle(&mut self) {
        let now = self.unix_millis();
        if self.has_unknown_relay {
            self.set_unknown_lease(&format!("{now} {UNKNOWN_LEASE} {now}"));
        }
        self.fleet.settle();
        let files = self.running.iter().map(|(_, file)| FILES[*file]).chain(self.has_unknown_relay.then_some(FILES[0]));
        let highest = files.reduce(|one, other| Limits {
            size: one.size.max(other.size),
            bytes: one.bytes.max(other.bytes),
            ttl: one.ttl.max(other.ttl),
        });
        self.recent.extend(highest.map(|limits| (now, limits)));
        self.recent.retain(|(time, _)| now <= time + NOTICE);
        for room in &mut self.rooms {
            // Permitted by docs/spec/relays.md#how-memory-is-freed: messages beyond the highest limits that a relay has read from the
            // leases are removed.
            self.recent.iter().for_each(|(_, limits)| room.permit(*limits, now));
        }
    }

    fn wait(&mut self, millis: u64) -> Check {
        self.settle();
        for _ in 0..millis / STEP {
            self.fleet.advance(STEP);
            self.settle();
        }
        self.check_rows().and_then(|()| self.check_warnings())
    }

    fn check_rows(&mut self) -> Check {
        for (Room { published, removable }, name) in self.rooms.iter().zip(ROOMS.iter()) {
            let (stored, needed) = (rows(&mut self.fleet.engine, &key_of(name)).len(), published.len() - removable);
            if stored < needed {
                return Err(format!("{name} has {stored} messages left, and the highest limits keep {needed}"));
            }
        }
        Ok(())
    }

    fn check_warnings(&mut self) -> Check {
        let now = self.fleet.now();
        let differs = self.running.iter().any(|(_, file)| *file != self.running[0].1);
        self.differs_since = differs.then(|| self.differs_since.unwrap_or(now));
        if self.differs_since.is_some_and(|since| now >= since + WARNING) {
            self.events.insert("a difference lasts");
            if !self.fleet.relays[self.running[0].0].node.log.contains(&"engine-limits-differ") {
                return Err("a relay has not logged that the limits differ".to_owned());
            }
        }
        Ok(())
    }

    // Clients.

    /// Sends a request that must succeed, and returns the response's `data`.
    fn request(&mut self, place: usize, target: &str, body: &str) -> Check<Value> {
        let (relay, headers) = (self.running[place].0, "Content-Type: application/x-ndjson\r\n");
        let headers = if target.starts_with("POST") { headers } else { "" };
        let mut client = Connection::request_with(&mut self.fleet.relays, relay, target, API_TOKEN, headers, body);
        self.settle();
        for _ in 0..RECOVERY / STEP {
            if let Some(response) = client.response(&mut self.fleet.relays) {
                let mut body: Value = serde_json::from_slice(&response.body).unwrap();
                return if response.status < 300 { Ok(body["data"].take()) } else { Err(format!("{target}: {body}")) };
            }
            self.wait(STEP)?;
        }
        Err(format!("{target} has no response"))
    }

    fn publish(&mut self, place: usize, room: usize) -> Check {
        let count = self.random.between(2, 5) as usize;
        let lines = ("x".repeat(MESSAGE_BYTES as usize) + "\n").repeat(count);
        self.request(place, &format!("POST /channels/{}/messages", ROOMS[room]), &lines)?;
        let now = self.unix_millis();
        self.rooms[room].published.extend(vec![(now, MESSAGE_BYTES); count]);
        // Permitted by docs/spec/relays.md#how-memory-is-freed: a publish removes messages by the limits of its own relay.
        self.rooms[room].permit(FILES[self.running[place].1], now);
        self.wait(0)
    }

    fn read(&mut self, place: usize, room: usize) -> Check<usize> {
        let target = format!("GET /channels/{}/messages?since=all&wait=0", ROOMS[room]);
        Ok(self.request(place, &target, "")?.as_array().unwrap().len())
    }
}
