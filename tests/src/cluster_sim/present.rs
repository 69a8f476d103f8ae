//! A Pusher presence channel under node failures, with clients that join and leave on any node.
//!
//! A user can have several clients, and each client maintains a member list from the events that it receives. Invariant: an added
//! member was not in the list, and a removed one was. Once the cluster has healed, every list has exactly the connected users,
//! and a client event reaches everyone but its sender once. `terminate_connections` closes exactly its user's clients, on every
//! node.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use wrs_core::config::PusherApp;
use wrs_core::unstable::codec::deflate::Inflate;
use wrs_core::unstable::pusher::sign;

use super::flow::Reading;
use super::plan::{Aim, Forming, Nemesis, Plan, pick};
use super::program::WINDOW_PROMPT;
use super::state::State;
use super::world::World;
use crate::kit::client::{Piece, Stream, frame, upgrade};
use crate::sim::{MILLI, Random, SECOND};

/// The name of the presence channel.
const ROOM: &str = "presence-room";
/// The number of users, each of which can have several clients.
const USERS: u64 = 5;
/// The maximum number of concurrent clients.
const CLIENTS: usize = 12;
/// The number of client actions before and after each round of faults.
const ACTS: u64 = 40;
/// The maximum number of fault rounds in a run.
const TROUBLES: u64 = 4;
/// One in this many clients also subscribes to so many public channels that its shard has to defer work.
const BUSY_ONE_IN: u64 = 16;
const BUSY_CHANNELS: u64 = 160;
/// How long the lists may take to converge in a healed cluster.
const REST: u64 = 30 * SECOND;

/// A connected Pusher client.
#[derive(Debug, Default)]
struct Conn {
    user: u64,
    /// The number of public channels that it subscribes to.
    public_channels: u64,
    stream: Stream,
    /// Its socket id, once it has received one.
    socket: String,
    /// Its member list, or `None` until its subscription succeeds.
    users: Option<BTreeSet<String>>,
    /// The numbers of the client events that it has received.
    events: Vec<u64>,
    /// The node at the other end, and which of its processes.
    node: (usize, u64),
}

/// The clients of a Pusher presence run.
pub struct Present {
    app: PusherApp,
    /// Every connection of the run. `conns` has the open ones.
    all: BTreeSet<usize>,
    conns: BTreeMap<usize, Conn>,
    /// Connections of the app's backend, and what each has received.
    backends: BTreeMap<usize, Vec<u8>>,
    inflate: Inflate,
    /// The number of events that clients have received.
    pub told: u64,
    events: u64,
}

impl Present {
    /// Passes received bytes to a client. Returns the bytes to send back, or `None` if it disconnects.
    fn read(&mut self, number: usize, bytes: &[u8]) -> Result<Option<Vec<u8>>, String> {
        if let Some(response) = self.backends.get_mut(&number) {
            response.extend_from_slice(bytes);
        }
        let Some(conn) = self.conns.get_mut(&number) else { return Ok(Some(Vec::new())) };
        conn.stream.feed(bytes);
        let mut answer = Vec::new();
        while let Some(piece) = conn.stream.next(&mut self.inflate)? {
            match piece {
                Piece::Answer(answer) if answer.status == 101 => {}
                Piece::Answer(answer) if answer.status == 503 => return Ok(None),
                Piece::Answer(answer) => return Err(format!("a client got {}", answer.status)),
                Piece::Frame(first, _) if first & 0x0F == 8 => return Ok(None),
                Piece::Frame(first, text) if first & 0x0F == 1 => {
                    let message: Value = serde_json::from_slice(&text).map_err(|error| error.to_string())?;
                    if message["event"] == "pusher_internal:subscription_succeeded" && message["channel"] != ROOM {
                        continue;
                    }
                    let data = message["data"].as_str().map(|data| serde_json::from_str(data).unwrap_or_default());
                    let data: Value = data.unwrap_or_else(|| message["data"].clone());
                    self.told += 1;
                    conn.hear(message["event"].as_str().unwrap_or_default(), &data)?;
                    if message["event"] == "pusher:connection_established" {
                        for n in 0..conn.public_channels {
                            let text =
                                format!(r#"{{"event":"pusher:subscribe","data":{{"channel":"a{number}-{n}"}}}}"#);
                            frame(&mut answer, 0x81, text.as_bytes(), [1, 2, 3, 4]);
                        }
                        let text = subscription(&self.app, &conn.socket, conn.user);
                        frame(&mut answer, 0x81, text.as_bytes(), [1, 2, 3, 4]);
                    }
                }
                Piece::Frame(..) => {}
            }
        }
        Ok(Some(answer))
    }

    /// The users that are connected.
    fn truth(&self) -> BTreeSet<String> {
        self.conns.values().map(|conn| format!("u{}", conn.user)).collect()
    }
}

impl Conn {
    fn hear(&mut self, event: &str, data: &Value) -> Result<(), String> {
        let user = data["user_id"].as_str().unwrap_or_default().to_owned();
        match (event, &mut self.users) {
            ("pusher:connection_established", _) => {
                self.socket = data["socket_id"].as_str().unwrap_or_default().to_owned();
            }
            ("pusher_internal:subscription_succeeded", users @ None) => {
                let ids = data["presence"]["ids"].as_array().cloned().unwrap_or_default();
                let ids: BTreeSet<String> = ids.iter().filter_map(|id| id.as_str().map(str::to_owned)).collect();
                if !ids.contains(&format!("u{}", self.user)) {
                    return Err(format!("user {} is missing from their own member list {ids:?}", self.user));
                }
                *users = Some(ids);
            }
            ("pusher_internal:member_added", Some(users)) if !users.contains(&user) => drop(users.insert(user)),
            ("pusher_internal:member_removed", Some(users)) if users.contains(&user) => drop(users.remove(&user)),
            ("client-event", Some(_)) => self.events.extend(data["number"].as_u64()),
            _ => {
                return Err(format!("a client has the member list {:?}, which contradicts {event} {data}", self.users));
            }
        }
        Ok(())
    }
}

fn subscription(app: &PusherApp, socket: &str, user: u64) -> String {
    let data = format!(r#"{{"user_id":"u{user}"}}"#);
    let auth = format!("{}:{}", app.key, sign(app, &[socket, ":", ROOM, ":", &data]));
    serde_json::json!({"event": "pusher:subscribe", "data": {"channel": ROOM, "auth": auth, "channel_data": data}})
        .to_string()
}

impl State {
    /// Whether a connection belongs to a client of either kind of presence run.
    pub(super) fn is_presents(&self, number: usize) -> bool {
        self.present.as_ref().is_some_and(|present| present.all.contains(&number))
            || self.attendance.as_ref().is_some_and(|attendance| attendance.has(number))
    }

    /// Passes received bytes to a client of a presence run.
    pub(super) fn present_reads(&mut self, number: usize, bytes: &[u8]) {
        let result = match (&mut self.present, &mut self.attendance) {
            (Some(present), _) => present.read(number, bytes),
            (None, Some(attendance)) => attendance.read(number, bytes),
            (None, None) => return,
        };
        match result {
            Ok(Some(answer)) if answer.is_empty() => {}
            Ok(Some(answer)) => self.program_sends(number, answer),
            Ok(None) => self.present_ends(number),
            Err(why) => self.model.break_off(format!("client {number}: {why}")),
        }
    }

    /// Ends the connection of a client of a presence run.
    pub(super) fn present_ends(&mut self, number: usize) {
        let was_open = self.present.as_mut().is_some_and(|present| present.conns.remove(&number).is_some())
            || self.attendance.as_mut().is_some_and(|attendance| attendance.remove(number));
        if was_open && self.model.clients[number].lasts() {
            self.hang_up(number);
        }
    }

    /// Closes the connections whose node has died, as clients eventually do after a timeout.
    fn present_give_up(&mut self) {
        let Some(present) = &self.present else { return };
        let is_gone = |(slot, run): (usize, u64)| !self.is_up(slot) || self.nodes[slot].run != run;
        let gone = present.conns.iter().filter(|(_, conn)| is_gone(conn.node)).map(|(number, _)| *number);
        let gone: Vec<usize> = gone.collect();
        for number in gone {
            self.present_ends(number);
        }
    }
}

impl World {
    /// Connects a client of a random user to a node that is not stopping.
    fn user_comes(&mut self) {
        let up: Vec<usize> = self.state.up().into_iter().filter(|slot| !self.state.nodes[*slot].draining).collect();
        let Some(slot) = self.state.random.pick(&up).copied() else { return };
        let shard = self.state.random.below(self.state.nodes[slot].desks.len() as u64) as usize;
        let from = std::net::IpAddr::from([172, 17, 0, 1]);
        let Some(number) = self.connect_from(from, slot, shard, Reading::Prompt, WINDOW_PROMPT) else { return };
        let user = self.state.random.below(USERS);
        let node = (slot, self.state.nodes[slot].run);
        let public_channels = if self.state.random.below(BUSY_ONE_IN) == 0 { BUSY_CHANNELS } else { 0 };
        let Some(present) = &mut self.state.present else { return };
        present.all.insert(number);
        present.conns.insert(number, Conn { user, node, public_channels, ..Conn::default() });
        let request = upgrade("/app/k?protocol=7", "");
        self.state.program_sends(number, request.into());
    }

    fn users_act(&mut self, count: u64) {
        for _ in 0..count {
            if self.is_broken() {
                return;
            }
            self.state.present_give_up();
            let open: Vec<usize> =
                self.state.present.iter().flat_map(|present| present.conns.keys().copied()).collect();
            let chance = self.state.random.below(10);
            let some = self.state.random.pick(&open).copied();
            match some {
                Some(number) if chance < 4 || open.len() >= CLIENTS => self.state.present_ends(number),
                _ => self.user_comes(),
            }
            self.take_breath();
        }
    }

    /// Invariant: in a healed cluster, every client's list converges to the connected users.
    fn compare_lists(&mut self) {
        if let Err(why) = self.become_whole(self.patience()) {
            return self.state.model.break_off(format!("the cluster did not recover: {why}"));
        }
        let until = self.state.now() + REST;
        while !self.is_broken() {
            self.pass(100 * MILLI);
            self.state.present_give_up();
            let Some(present) = &self.state.present else { return };
            let truth = present.truth();
            if present.conns.values().all(|conn| conn.users.as_ref() == Some(&truth)) {
                return;
            }
            if self.state.now() > until {
                let lists: Vec<_> = present.conns.values().map(|conn| (conn.node, conn.user, &conn.users)).collect();
                let what = format!("the connected users are {truth:?}, but the member lists are {lists:?}");
                return self.state.model.break_off(what);
            }
        }
    }

    /// Invariant: a client event reaches every client except its sender exactly once.
    fn send_to_all(&mut self) {
        let Some(present) = &mut self.state.present else { return };
        present.events += 1;
        let event = present.events;
        let open: Vec<usize> = present.conns.keys().copied().collect();
        let Some(sender) = self.state.random.pick(&open).copied() else { return };
        let text = format!(r#"{{"event":"client-event","channel":"{ROOM}","data":{{"number":{event}}}}}"#);
        let mut out = Vec::new();
        frame(&mut out, 0x81, text.as_bytes(), [1, 2, 3, 4]);
        self.state.program_sends(sender, out);
        self.pass(5 * SECOND);
        let Some(present) = &self.state.present else { return };
        for (number, conn) in &present.conns {
            let got = conn.events.iter().filter(|got| **got == event).count();
            if got != usize::from(*number != sender) {
                let what = format!("client {number} received event {event} of client {sender} {got} times");
                return self.state.model.break_off(what);
            }
        }
    }

    /// Invariant: `terminate_connections`, on any shard of any node, closes all of a user's connections and no others.
    fn terminate_user(&mut self) {
        let up = self.state.up();
        let Some(slot) = self.state.random.pick(&up).copied() else { return };
        let shard = self.state.random.below(self.state.nodes[slot].desks.len() as u64) as usize;
        let from = std::net::IpAddr::from([172, 17, 0, 2]);
        let Some(backend) = self.connect_from(from, slot, shard, Reading::Prompt, WINDOW_PROMPT) else { return };
        let user = self.state.random.below(USERS);
        let Some(present) = &mut self.state.present else { return };
        present.all.insert(backend);
        present.backends.insert(backend, Vec::new());
        let others: Vec<usize> = present.conns.iter().filter(|(_, conn)| conn.user != user).map(|(n, _)| *n).collect();
        let path = format!("/apps/a/users/u{user}/terminate_connections");
        let query = "auth_key=k&auth_timestamp=0&auth_version=1.0";
        let signature = sign(&present.app, &["POST\n", &path, "\n", query]);
        let request = format!("POST {path}?{query}&auth_signature={signature} HTTP/1.1\r\nHost: a\r\n\r\n");
        self.state.program_sends(backend, request.into());
        self.pass(5 * SECOND);
        self.state.hang_up(backend);
        let Some(present) = &mut self.state.present else { return };
        let response = present.backends.remove(&backend).unwrap_or_default();
        let open: Vec<usize> = present.conns.keys().copied().collect();
        if !response.starts_with(b"HTTP/1.1 200 ") || open != others {
            let response = String::from_utf8_lossy(&response);
            let what = format!("after terminating u{user}, {open:?} are open instead of {others:?}: {response}");
            self.state.model.break_off(what);
        }
    }

    fn users_and_troubles(&mut self) {
        for _ in 0..1 + self.state.random.below(TROUBLES) {
            self.users_act(ACTS);
            for _ in 0..1 + self.state.random.below(2) {
                super::nemesis::fault(self);
            }
            self.users_act(ACTS);
            if self.state.random.coin() && !self.is_broken() {
                self.heal();
                self.compare_lists();
                self.send_to_all();
            }
        }
    }
}

/// A small cluster whose nodes crash, stop, pause and lose their links.
pub(super) fn plan(seed: u64, root: &Random) -> Plan {
    let random = &mut root.branch(9);
    let lag_us = pick(random, &[0, 0, 4_000, 20_000]);
    let mut plan = Plan::of(seed, Aim { lag_us, ..Aim::default() }, &mut root.branch(1));
    plan.nodes = pick(random, &[1, 2, 3, 3, 3, 4]);
    plan.slots = plan.nodes + pick(random, &[0, 1]);
    plan.shards = (0..plan.slots).map(|_| pick(random, &[1, 1, 2, 3])).collect();
    plan.drift_ppm = (0..plan.slots).map(|_| random.below(20_001) as i32 - 10_000).collect();
    // With hundreds of channels, smaller steps would look like a shard that spins.
    plan.config.list_chunk = 4;
    plan.forming = Forming::Given;
    plan.memory = true;
    plan.nemesis.disk = 0;
    plan.nemesis =
        Nemesis { mean_ms: 0, crash: 3, drain: 1, pause: 2, partition: 2, cut: 2, stall: 1, ..Nemesis::default() };
    plan
}

/// Runs one seed. Returns the number of events that clients have received.
///
/// # Errors
/// Describes the first invariant that was violated, and when.
pub fn run(seed: u64) -> Result<u64, String> {
    let root = Random::new(seed);
    let mut plan = plan(seed, &root);
    let Some(app) = PusherApp::parse("a:k:secret") else { return Err("the Pusher app is invalid".to_owned()) };
    plan.config.pusher = vec![app.clone()];
    let mut world = World::of(plan, &root);
    let (all, conns, backends) = Default::default();
    let present = Present { app, all, conns, backends, inflate: Inflate::new(), told: 0, events: 0 };
    world.state.present = Some(Box::new(present));
    let parts = [World::form, World::users_and_troubles, World::heal, World::compare_lists, World::send_to_all];
    for part in parts.into_iter().chain([World::terminate_user, World::compare_lists]) {
        if !world.is_broken() {
            part(&mut world);
        }
    }
    if let Some(broken) = &world.state.model.broken {
        return Err(format!("seed {seed} at {:.6} s: {broken}", world.state.now() as f64 / 1e9));
    }
    Ok(world.state.present.take().map(|present| present.told).unwrap_or_default())
}
