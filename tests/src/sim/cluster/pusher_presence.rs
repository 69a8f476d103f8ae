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

use super::checks::frames::check_reconnect_code;
use super::clients::WINDOW_PROMPT;
use super::flow::ReadSpeed;
use super::plan::{Aim, Forming, Nemesis, Plan, pick};
use super::state::State;
use super::world::World;
use crate::kit::client::{Piece, Stream, frame, upgrade};
use crate::sim::{MILLI, Random, SECOND};

/// The name of the presence channel.
const ROOM: &str = "presence-room";
/// The number of users, each of which can have several clients.
const USERS: u64 = 5;
/// The maximum number of concurrent clients.
const CLIENTS_MAX: usize = 12;
/// The number of client actions before and after each round of faults.
const ACTIONS: u64 = 40;
/// The maximum number of fault rounds in a run.
const ROUNDS_MAX: u64 = 4;
/// One in this many clients also subscribes to so many public channels that its shard has to defer work.
const BUSY_ONE_IN: u64 = 16;
const BUSY_CHANNELS: u64 = 160;
/// How long the lists may take to converge in a healed cluster.
const CONVERGENCE_TIMEOUT: u64 = 30 * SECOND;

/// A connected Pusher client.
#[derive(Debug, Default)]
struct Conn {
    user: u64,
    /// The number of public channels that it subscribes to.
    public_channels: u64,
    stream: Stream,
    /// The connection's socket id, once it has received one.
    socket: String,
    /// The connection's member list, or `None` until its subscription succeeds.
    users: Option<BTreeSet<String>>,
    /// The numbers of the client events that it has received.
    events: Vec<u64>,
    /// The node at the other end, and which of its processes.
    node: (usize, u64),
}

/// The clients of a Pusher presence run.
pub struct PusherPresenceRun {
    app: PusherApp,
    /// Every connection of the run. `conns` has the open ones.
    all_connections: BTreeSet<usize>,
    conns: BTreeMap<usize, Conn>,
    /// Connections of the app's backend, and what each has received.
    backends: BTreeMap<usize, Vec<u8>>,
    inflate: Inflate,
    /// The number of events that clients have received.
    pub events_received: u64,
    events_sent: u64,
}

impl PusherPresenceRun {
    /// Passes received bytes to a client. Returns the bytes to send back, or `None` if it disconnects.
    fn read(&mut self, client_index: usize, bytes: &[u8]) -> Result<Option<Vec<u8>>, String> {
        if let Some(received) = self.backends.get_mut(&client_index) {
            received.extend_from_slice(bytes);
        }
        let Some(conn) = self.conns.get_mut(&client_index) else { return Ok(Some(Vec::new())) };
        conn.stream.feed(bytes);
        let mut response = Vec::new();
        while let Some(piece) = conn.stream.next(&mut self.inflate)? {
            match piece {
                Piece::Response(response) if response.status == 101 => {}
                // Permitted by docs/errors.md#status-codes: 503 while the cluster is unavailable.
                Piece::Response(response) if response.status == 503 => return Ok(None),
                Piece::Response(response) => return Err(format!("a client got {}", response.status)),
                // Permitted by docs/pusher.md#users: `terminate_connections` closes with 4009.
                Piece::Frame(0x88, payload)
                    if payload.starts_with(&4009u16.to_be_bytes()) && !self.backends.is_empty() =>
                {
                    return Ok(None);
                }
                Piece::Frame(0x88, payload) => return check_reconnect_code(&payload).map(|()| None),
                Piece::Frame(first, text) if first & 0x0F == 1 => {
                    let message: Value = serde_json::from_slice(&text).map_err(|error| error.to_string())?;
                    if message["event"] == "pusher_internal:subscription_succeeded" && message["channel"] != ROOM {
                        continue;
                    }
                    let data = message["data"].as_str().map(|data| serde_json::from_str(data).unwrap_or_default());
                    let data: Value = data.unwrap_or_else(|| message["data"].clone());
                    self.events_received += 1;
                    conn.on_event(message["event"].as_str().unwrap_or_default(), &data)?;
                    if message["event"] == "pusher:connection_established" {
                        for n in 0..conn.public_channels {
                            let text =
                                format!(r#"{{"event":"pusher:subscribe","data":{{"channel":"a{client_index}-{n}"}}}}"#);
                            frame(&mut response, 0x81, text.as_bytes(), [1, 2, 3, 4]);
                        }
                        let text = subscription(&self.app, &conn.socket, conn.user);
                        frame(&mut response, 0x81, text.as_bytes(), [1, 2, 3, 4]);
                    }
                }
                Piece::Frame(..) => {}
            }
        }
        Ok(Some(response))
    }

    /// The users that are connected.
    fn expected_users(&self) -> BTreeSet<String> {
        self.conns.values().map(|conn| format!("u{}", conn.user)).collect()
    }
}

impl Conn {
    fn on_event(&mut self, event: &str, data: &Value) -> Result<(), String> {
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
    pub(super) fn is_presence_client(&self, client_index: usize) -> bool {
        self.pusher_presence
            .as_ref()
            .is_some_and(|pusher_presence| pusher_presence.all_connections.contains(&client_index))
            || self.presence.as_ref().is_some_and(|presence| presence.has(client_index))
    }

    /// Passes received bytes to a client of a presence run.
    pub(super) fn presence_client_reads(&mut self, client_index: usize, bytes: &[u8]) {
        let result = match (&mut self.pusher_presence, &mut self.presence) {
            (Some(pusher_presence), _) => pusher_presence.read(client_index, bytes),
            (None, Some(presence)) => presence.read(client_index, bytes),
            (None, None) => return,
        };
        match result {
            Ok(Some(outgoing)) if outgoing.is_empty() => {}
            Ok(Some(outgoing)) => self.client_sends(client_index, outgoing),
            Ok(None) => self.end_presence_client(client_index),
            Err(reason) => self.model.record_violation(format!("client {client_index}: {reason}")),
        }
    }

    /// Ends the connection of a client of a presence run.
    pub(super) fn end_presence_client(&mut self, client_index: usize) {
        let was_open = self
            .pusher_presence
            .as_mut()
            .is_some_and(|pusher_presence| pusher_presence.conns.remove(&client_index).is_some())
            || self.presence.as_mut().is_some_and(|presence| presence.remove(client_index));
        if was_open && self.model.clients[client_index].is_connected() {
            self.disconnect(client_index);
        }
    }

    /// Closes the connections whose node has died, as clients eventually do after a timeout.
    fn disconnect_pusher_clients_from_dead_nodes(&mut self) {
        let Some(pusher_presence) = &self.pusher_presence else { return };
        let is_dead = |(slot, pid): (usize, u64)| !self.is_up(slot) || self.nodes[slot].pid != pid;
        let orphans =
            pusher_presence.conns.iter().filter(|(_, conn)| is_dead(conn.node)).map(|(client_index, _)| *client_index);
        let orphans: Vec<usize> = orphans.collect();
        for client_index in orphans {
            self.end_presence_client(client_index);
        }
    }
}

impl World {
    /// Connects a client of a random user to a node that is not stopping.
    fn connect_pusher_user(&mut self) {
        let up: Vec<usize> =
            self.state.running_slots().into_iter().filter(|slot| !self.state.nodes[*slot].draining).collect();
        let Some(slot) = self.state.random.pick(&up).copied() else { return };
        let shard = self.state.random.below(self.state.nodes[slot].workers.len() as u64) as usize;
        let from = std::net::IpAddr::from([172, 17, 0, 1]);
        let Some(client_index) = self.connect_from(from, slot, shard, ReadSpeed::Prompt, WINDOW_PROMPT) else { return };
        let user = self.state.random.below(USERS);
        let node = (slot, self.state.nodes[slot].pid);
        let public_channels = if self.state.random.below(BUSY_ONE_IN) == 0 { BUSY_CHANNELS } else { 0 };
        let Some(pusher_presence) = &mut self.state.pusher_presence else { return };
        pusher_presence.all_connections.insert(client_index);
        pusher_presence.conns.insert(client_index, Conn { user, node, public_channels, ..Conn::default() });
        let request = upgrade("/app/k?protocol=7", "");
        self.state.client_sends(client_index, request.into());
    }

    fn run_pusher_actions(&mut self, count: u64) {
        for _ in 0..count {
            if self.has_violation() {
                return;
            }
            self.state.disconnect_pusher_clients_from_dead_nodes();
            let open: Vec<usize> = self
                .state
                .pusher_presence
                .iter()
                .flat_map(|pusher_presence| pusher_presence.conns.keys().copied())
                .collect();
            let chance = self.state.random.below(10);
            let picked = self.state.random.pick(&open).copied();
            match picked {
                Some(client_index) if chance < 4 || open.len() >= CLIENTS_MAX => {
                    self.state.end_presence_client(client_index)
                }
                _ => self.connect_pusher_user(),
            }
            self.run_think_time();
        }
    }

    /// Invariant: in a healed cluster, every client's list converges to the connected users.
    fn check_member_lists(&mut self) {
        if let Err(reason) = self.wait_until_healthy(self.convergence_timeout()) {
            return self.state.model.record_violation(format!("the cluster did not recover: {reason}"));
        }
        // Permitted by docs/pusher.md#node-failures: the members of a failed node are removed only after a while.
        let until = self.state.now() + CONVERGENCE_TIMEOUT;
        while !self.has_violation() {
            self.run_for(100 * MILLI);
            self.state.disconnect_pusher_clients_from_dead_nodes();
            let Some(pusher_presence) = &self.state.pusher_presence else { return };
            let expected = pusher_presence.expected_users();
            if pusher_presence.conns.values().all(|conn| conn.users.as_ref() == Some(&expected)) {
                return;
            }
            if self.state.now() > until {
                let lists: Vec<_> =
                    pusher_presence.conns.values().map(|conn| (conn.node, conn.user, &conn.users)).collect();
                let description = format!("the connected users are {expected:?}, but the member lists are {lists:?}");
                return self.state.model.record_violation(description);
            }
        }
    }

    /// Invariant: a client event reaches every client except its sender exactly once.
    fn check_client_event(&mut self) {
        let Some(pusher_presence) = &mut self.state.pusher_presence else { return };
        pusher_presence.events_sent += 1;
        let event = pusher_presence.events_sent;
        let open: Vec<usize> = pusher_presence.conns.keys().copied().collect();
        let Some(sender) = self.state.random.pick(&open).copied() else { return };
        let text = format!(r#"{{"event":"client-event","channel":"{ROOM}","data":{{"number":{event}}}}}"#);
        let mut out = Vec::new();
        frame(&mut out, 0x81, text.as_bytes(), [1, 2, 3, 4]);
        self.state.client_sends(sender, out);
        self.run_for(5 * SECOND);
        let Some(pusher_presence) = &self.state.pusher_presence else { return };
        for (client_index, conn) in &pusher_presence.conns {
            let count = conn.events.iter().filter(|count| **count == event).count();
            if count != usize::from(*client_index != sender) {
                let description =
                    format!("client {client_index} received event {event} of client {sender} {count} times");
                return self.state.model.record_violation(description);
            }
        }
    }

    /// Invariant: `terminate_connections`, on any shard of any node, closes all of a user's connections and no others.
    fn terminate_user(&mut self) {
        let up = self.state.running_slots();
        let Some(slot) = self.state.random.pick(&up).copied() else { return };
        let shard = self.state.random.below(self.state.nodes[slot].workers.len() as u64) as usize;
        let from = std::net::IpAddr::from([172, 17, 0, 2]);
        let Some(backend) = self.connect_from(from, slot, shard, ReadSpeed::Prompt, WINDOW_PROMPT) else { return };
        let user = self.state.random.below(USERS);
        let Some(pusher_presence) = &mut self.state.pusher_presence else { return };
        pusher_presence.all_connections.insert(backend);
        pusher_presence.backends.insert(backend, Vec::new());
        let others: Vec<usize> =
            pusher_presence.conns.iter().filter(|(_, conn)| conn.user != user).map(|(n, _)| *n).collect();
        let path = format!("/apps/a/users/u{user}/terminate_connections");
        let query = "auth_key=k&auth_timestamp=0&auth_version=1.0";
        let signature = sign(&pusher_presence.app, &["POST\n", &path, "\n", query]);
        let request = format!("POST {path}?{query}&auth_signature={signature} HTTP/1.1\r\nHost: a\r\n\r\n");
        self.state.client_sends(backend, request.into());
        self.run_for(5 * SECOND);
        self.state.disconnect(backend);
        let Some(pusher_presence) = &mut self.state.pusher_presence else { return };
        let response = pusher_presence.backends.remove(&backend).unwrap_or_default();
        let open: Vec<usize> = pusher_presence.conns.keys().copied().collect();
        if !response.starts_with(b"HTTP/1.1 200 ") || open != others {
            let response = String::from_utf8_lossy(&response);
            let description = format!("after terminating u{user}, {open:?} are open instead of {others:?}: {response}");
            self.state.model.record_violation(description);
        }
    }

    fn run_pusher_rounds(&mut self) {
        for _ in 0..1 + self.state.random.below(ROUNDS_MAX) {
            self.run_pusher_actions(ACTIONS);
            for _ in 0..1 + self.state.random.below(2) {
                super::nemesis::inject_fault(self);
            }
            self.run_pusher_actions(ACTIONS);
            if self.state.random.coin() && !self.has_violation() {
                self.heal();
                self.check_member_lists();
                self.check_client_event();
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
    plan.nemesis = Nemesis {
        mean_ms: 0,
        crash: 3,
        drain: 1,
        pause: 2,
        partition: 2,
        cut: 2,
        stall: 1,
        drop: 1,
        blip: 1,
        outage: 1,
        ..Nemesis::default()
    };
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
    let mut world = World::with_plan(plan, &root);
    let (all, conns, backends) = Default::default();
    let pusher_presence = PusherPresenceRun {
        app,
        all_connections: all,
        conns,
        backends,
        inflate: Inflate::new(),
        events_received: 0,
        events_sent: 0,
    };
    world.state.pusher_presence = Some(Box::new(pusher_presence));
    let phases = [
        World::form_cluster,
        World::run_pusher_rounds,
        World::heal,
        World::check_member_lists,
        World::check_client_event,
    ];
    for phase in phases.into_iter().chain([World::terminate_user, World::check_member_lists]) {
        if !world.has_violation() {
            phase(&mut world);
        }
    }
    if let Some(violation) = &world.state.model.violation {
        return Err(format!("seed {seed} at {:.6} s: {violation}", world.state.now() as f64 / 1e9));
    }
    Ok(world.state.pusher_presence.take().map(|pusher_presence| pusher_presence.events_received).unwrap_or_default())
}
