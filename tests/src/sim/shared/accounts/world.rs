//! The relays, and clients that keep all bytes they receive, so that one check covers every transport.

use serde_json::{Value, json};

use super::Report;
use crate::kit::client::{frame, upgrade};
use crate::kit::jwt;
use crate::kit::node::{Conn, START};
use crate::sim::random::Random;
use crate::sim::shared::connection::{API_TOKEN, SECRET};
use crate::sim::shared::redis::{Engine, Kind};
use crate::sim::shared::relay::Fleet;
use crate::sim::shared::stored::REVOCATIONS;
use crate::sim::shared::uplink::Faults;

/// The backend uses the first relay, which never fails. The users are on the second.
pub(crate) const BACKEND: usize = 0;
pub(crate) const USERS: usize = 1;
/// In milliseconds: one step, and how long anything may take once the faults have ended.
const STEP: u64 = 100;
const RECOVERY: u64 = 30_000;

pub(crate) type Check<T = ()> = Result<T, String>;

pub(crate) fn ensure(holds: bool, why: impl FnOnce() -> String) -> Check {
    if holds { Ok(()) } else { Err(why()) }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Client {
    relay: usize,
    conn: Conn,
}

pub(crate) struct World {
    pub random: Random,
    pub fleet: Fleet<Engine>,
    pub counts: Report,
    /// The clients of the current round.
    clients: Vec<Client>,
    last_number: u64,
}

impl World {
    pub(crate) fn new(kind: Kind, seed: u64) -> Self {
        let allow = |channels: &str| json!({"channels": channels, "may": ["receive", "send"]});
        // Without quotas, only a user's share of the engine stops a flood.
        let mut namespaces = json!({
            "room": {"pattern": "pub-sub", "shared": true, "allow": allow("room:*")},
            "hall": {"pattern": "pub-sub", "shared": true, "presence": true, "allow": allow("hall:*")},
            "device": {"pattern": "pub-sub", "shared": true, "wildcards": true, "allow": allow("device:*")},
        });
        for namespace in namespaces.as_object_mut().unwrap().values_mut() {
            (namespace["maxMessageSize"], namespace["maxMessageRate"]) = (json!(-1), json!(-1));
        }
        let own = [
            format!("WRS_AUTH_TOKEN={API_TOKEN}"),
            format!("WRS_JWT_SECRET={SECRET}"),
            format!("WRS_NAMESPACES={namespaces}"),
        ];
        let settings = [
            &own[0],
            &own[1],
            &own[2],
            "WRS_AUTH=true",
            "WRS_AUTH_RESOURCES=manage",
            "WRS_MAX_CREATE_RATE=0",
            "WRS_MAX_CLIENTS=10000",
            "WRS_SOCKETCLUSTER=room,room",
        ];
        let (mut random, mut fleet) = (Random::new(seed), Fleet::new(Engine::new(kind)));
        // A scan takes one round trip for each of these entries.
        fleet.engine.scan_max = 1;
        for number in 0..random.between(0, 12) {
            fleet.engine.command(&["HSET", REVOCATIONS, &format!("banned{number}"), "1 1 253402300799"]);
        }
        for relay in [BACKEND, USERS] {
            fleet.add(&settings, 2, random.branch(relay as u64));
        }
        let mut world = World { random, fleet, counts: Report::new(), clients: Vec::new(), last_number: 0 };
        world.wait(2_000);
        world
    }

    pub(crate) fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    /// A name that no earlier round has used, and that is no part of another.
    pub(crate) fn new_name(&mut self, prefix: &str) -> String {
        self.last_number += 1;
        format!("{prefix}{:04}", self.last_number)
    }

    /// The faults of the users' relay.
    pub(crate) fn faults(&mut self) -> &mut Faults {
        self.fleet.relays[USERS].faults()
    }

    pub(crate) fn wait(&mut self, millis: u64) {
        self.fleet.settle();
        for _ in 0..millis.div_ceil(STEP) {
            self.fleet.advance(STEP);
            self.fleet.settle();
        }
    }

    /// Lets time pass until a check holds.
    pub(crate) fn eventually<T>(&mut self, mut check: impl FnMut(&mut World) -> Check<T>) -> Check<T> {
        let end = self.fleet.now() + RECOVERY;
        self.fleet.settle();
        loop {
            match check(self) {
                Err(_) if self.fleet.now() < end => self.wait(STEP),
                result => return result,
            }
        }
    }

    /// Disconnects all clients, and waits until the users' relay reads from every primary again.
    pub(crate) fn end_round(&mut self) -> Check {
        *self.faults() = Faults::default();
        for client in std::mem::take(&mut self.clients) {
            self.disconnect(client);
        }
        // A late packet can make the link reconnect, which must not happen during the next round.
        self.eventually(|world| {
            ensure(!world.fleet.relays[USERS].has_delayed_packets(), || "a packet is late".into())
        })?;
        for channel in self.room_on_each_primary() {
            self.eventually(|world| {
                let read = world.request(USERS, &format!("GET /channels/{channel}/messages"), API_TOKEN, "");
                world.expect(read, 200)
            })?;
        }
        // The relay renews its lease and its subscriptions meanwhile.
        self.wait(3_000);
        Ok(())
    }

    pub(crate) fn room_on_each_primary(&self) -> Vec<String> {
        let engine = &self.fleet.engine;
        let room_on = |primary| {
            let mut rooms = (0..).map(|number| format!("room:{number}"));
            rooms.find(|room| engine.primary_of(&format!("wrs:{{{room}}}")) == primary).unwrap()
        };
        (0..engine.primaries()).map(room_on).collect()
    }

    // Clients. Nothing reaches the engine until the relays run.

    pub(crate) fn jwt(&self, user: &str) -> String {
        jwt::sign(SECRET, &json!({"sub": user, "iat": START, "exp": START + 3_600}))
    }

    fn open(&mut self, relay: usize, request: &str) -> Client {
        let client = Client { relay, conn: self.fleet.relays[relay].node.open([192, 0, 2, 1].into(), false) };
        self.fleet.relays[relay].write(client.conn, request.as_bytes());
        self.clients.push(client);
        client
    }

    /// `target` starts with the method.
    pub(crate) fn request(&mut self, relay: usize, target: &str, token: &str, body: &str) -> Client {
        let head = format!("Host: a\r\nAuthorization: Bearer {token}\r\nContent-Length: {}", body.len());
        self.open(relay, &format!("{target} HTTP/1.1\r\n{head}\r\n\r\n{body}"))
    }

    /// Opens a WebSocket, and waits for the response.
    pub(crate) fn connect(&mut self, relay: usize, target: &str, token: &str) -> Check<Client> {
        let client = self.open(relay, &upgrade(target, &format!("Authorization: Bearer {token}\r\n")));
        self.expect(client, 101).map(|()| client)
    }

    /// Writes frames at once, each with its first byte.
    pub(crate) fn write(&mut self, client: Client, frames: &[(u8, &str)]) {
        let mut bytes = Vec::new();
        for (first, payload) in frames {
            frame(&mut bytes, *first, payload.as_bytes(), [1, 2, 3, 4]);
        }
        self.fleet.relays[client.relay].write(client.conn, &bytes);
    }

    pub(crate) fn send(&mut self, client: Client, operation: &Value) {
        self.write(client, &[(0x81, &operation.to_string())]);
    }

    pub(crate) fn disconnect(&mut self, client: Client) {
        self.fleet.relays[client.relay].disconnect(client.conn);
    }

    pub(crate) fn text(&self, client: Client) -> String {
        self.fleet.relays[client.relay].node.text(client.conn)
    }

    pub(crate) fn status(&self, client: Client) -> Option<u16> {
        self.text(client).get(9..12)?.parse().ok()
    }

    pub(crate) fn await_status(&mut self, client: Client) -> Check<u16> {
        self.eventually(|world| world.status(client).ok_or_else(|| "a request has no response".to_owned()))
    }

    pub(crate) fn expect(&mut self, client: Client, status: u16) -> Check {
        let is_expected = self.await_status(client)? == status;
        ensure(is_expected, || format!("expected {status}, but a client got {}", self.text(client)))
    }

    pub(crate) fn has_received(&self, client: Client, part: &str) -> Check {
        let text = self.text(client);
        ensure(text.contains(part), || format!("{part} is not in {text}"))
    }

    pub(crate) fn publish(&mut self, channel: &str, text: &str) -> Check {
        let request = self.request(BACKEND, &format!("POST /channels/{channel}/messages"), API_TOKEN, text);
        self.expect(request, 200)
    }
}
