//! Withdrawal of rights from the backend while users connect, the backend is slow or fails, and a node fails.
//!
//! Invariant: a message that is published after a successful recheck never reaches a user whose right it withdrew, on an old
//! connection or a new one. A user who keeps the right is never refused.

use serde_json::{Value, json};
use wrs_core::config::{Auth, Config, HostFacts, Options, Rules, Secret};
use wrs_core::unstable::codec::deflate::Inflate;

use super::backend::Backend;
use super::plan::{Aim, Forming, Nemesis, Plan, UNIX_START, pick};
use super::world::World;
use crate::backend::{AUTHORIZE_SECRET, BOTH};
use crate::kit::client::{Piece, Stream, frame, upgrade};
use crate::kit::jwt;
use crate::sim::{MILLI, Partition, Random, SECOND};

const API_TOKEN: &str = "0123456789abcdef0123456789abcdef";
const JWT_SECRET: &str = "a secret of at least thirty-two bytes";
const ROUNDS: usize = 3;
/// The first loses the right, and the second keeps it.
const USERS: [&str; 2] = ["ada", "bob"];
/// The clients that connect before a recheck, and those that race with it.
const EARLY_CLIENTS: usize = 6;
const RACERS: u64 = 16;
const RESPONSE_TIMEOUT: u64 = 15 * SECOND;
const HEALING_TIMEOUT: u64 = 60 * SECOND;
/// How long a node keeps a request to the backend open.
const OPEN_TIME_MAX: u64 = 15 * SECOND;
/// Most responses with this longest delay come after the default `timeout`.
const LATE: u64 = 8 * SECOND;
/// How often a request is sent before it must have succeeded.
const ATTEMPTS_MAX: usize = 100;
/// The text of the messages that are published after a recheck.
const SECRET_TEXT: &str = "for members only";

/// A status and its JSON body. The status is 0 if there was no response.
type Reply = (u16, Value);

struct Client {
    user: &'static str,
    conn: usize,
}

struct Run {
    world: World,
    channel: String,
    clients: Vec<Client>,
    ended: u64,
}

fn pieces(world: &World, conn: usize) -> Vec<Piece> {
    let (mut stream, mut inflate) = (Stream::default(), Inflate::new());
    stream.feed(&world.state.recorded[&conn]);
    std::iter::from_fn(|| stream.next(&mut inflate).expect("the node sends valid HTTP and WebSocket")).collect()
}

impl Run {
    fn backend(&mut self) -> &mut Backend {
        self.world.state.backend.as_mut().expect("the run has a backend")
    }

    fn any_node(&mut self) -> usize {
        let running = self.world.state.running_slots();
        pick(&mut self.world.state.random, &running)
    }

    fn open(&mut self, slot: usize, request: String) -> Option<usize> {
        let conn = self.world.connect(slot, true)?;
        self.world.state.recorded.insert(conn, Vec::new());
        self.world.state.client_sends(conn, request.into_bytes());
        Some(conn)
    }

    /// Subscribes over any transport. Tokens with the same `serial` share their answers.
    fn subscribe(&mut self, slot: usize, user: &'static str, serial: u64) {
        let claims = json!({"sub": user, "iat": UNIX_START, "exp": UNIX_START + 86_400, "jti": serial});
        let token = jwt::sign(JWT_SECRET, &claims);
        let channel = &self.channel;
        let request = match self.world.state.random.below(3) {
            0 => upgrade(&format!("/channels/{channel}/connect?token={token}"), ""),
            1 => upgrade(&format!("/connect?channels={channel}&token={token}"), ""),
            _ => format!("GET /stream?channels={channel}&token={token} HTTP/1.1\r\nHost: a\r\n\r\n"),
        };
        let conn = self.open(slot, request);
        self.clients.extend(conn.map(|conn| Client { user, conn }));
    }

    fn subscribe_anyone(&mut self, tokens: u64) {
        let slot = self.any_node();
        let random = &mut self.world.state.random;
        let user = USERS[usize::from(random.below(4) == 0)];
        let serial = random.below(tokens);
        self.subscribe(slot, user, serial);
    }

    fn post(&mut self, slot: usize, path: &str, body: &str) -> Option<usize> {
        let length = body.len();
        self.open(
            slot,
            format!("POST {path}?auth={API_TOKEN} HTTP/1.1\r\nHost: a\r\nContent-Length: {length}\r\n\r\n{body}"),
        )
    }

    fn disconnect(&mut self, conn: usize) {
        if self.world.state.model.clients[conn].is_connected() {
            self.world.state.disconnect(conn);
        }
    }

    fn reply(&mut self, conn: Option<usize>) -> Reply {
        let Some(conn) = conn else { return (0, Value::Null) };
        self.world.run_until(RESPONSE_TIMEOUT, |world| {
            !world.state.model.clients[conn].is_connected() || !pieces(world, conn).is_empty()
        });
        self.disconnect(conn);
        match pieces(&self.world, conn).pop() {
            Some(Piece::Response(response)) => {
                (response.status, serde_json::from_slice(&response.body).unwrap_or_default())
            }
            _ => (0, Value::Null),
        }
    }

    /// Repeats a request on other nodes until it succeeds. Returns the node and the response.
    fn complete(&mut self, mut sent: (usize, Option<usize>), path: &str, body: &str) -> Result<(usize, Value), String> {
        for _ in 0..ATTEMPTS_MAX {
            match self.reply(sent.1) {
                (200, response) => return Ok((sent.0, response)),
                // Permitted by docs/errors.md#status-codes: 503 while the cluster is unavailable, and 504 for an unknown
                // outcome.
                (0 | 503 | 504, _) => self.world.run_for(500 * MILLI),
                reply => return Err(format!("POST {path} got {reply:?}")),
            }
            let slot = self.any_node();
            sent = (slot, self.post(slot, path, body));
        }
        Err(format!("POST {path} never succeeds"))
    }

    fn publish(&mut self, slot: usize) -> Result<(), String> {
        let path = format!("/channels/{}/messages", self.channel);
        let conn = self.post(slot, &path, SECRET_TEXT);
        self.complete((slot, conn), &path, SECRET_TEXT).map(drop)
    }

    fn fail_a_node(&mut self) {
        let victim = self.any_node();
        let random = &mut self.world.state.random;
        let kind = random.below(6);
        let is_silent = random.coin();
        let span = random.below(8 * SECOND);
        if kind < 3 {
            self.world.record_fault(&[victim]);
        }
        match kind {
            0 => self.world.state.network.partition(&Partition::Isolate(victim)),
            1 => self.world.stop(victim, is_silent, is_silent),
            2 => self.world.pause_for(victim, span),
            _ => {}
        }
    }

    /// Stalls a shard, so that subscriptions wait for their admission.
    fn delay_a_shard(&mut self) {
        let slot = self.any_node();
        let state = &mut self.world.state;
        let shard = state.random.below(state.nodes[slot].workers.len() as u64);
        let lag = state.random.below(60 * MILLI);
        self.world.hang_until(slot, shard as usize, self.world.state.now() + lag);
    }

    /// Withdraws the right while clients are connecting. Returns the node that confirmed the recheck.
    fn withdraw(&mut self) -> Result<usize, String> {
        let channel = self.channel.clone();
        let random = &mut self.world.state.random;
        let scopes =
            [json!({"user": USERS[0]}), json!({"channel": channel}), json!({"user": USERS[0], "channel": channel})];
        let scope = scopes[random.below(3) as usize].to_string();
        let withdraws_at = random.below(RACERS);
        let spread = pick(random, &[MILLI / 4, MILLI, 10 * MILLI]);
        let mut sent = (0, None);
        for number in 0..RACERS {
            if number + 3 == withdraws_at {
                self.delay_a_shard();
            }
            if number == withdraws_at {
                self.fail_a_node();
                self.backend().memberships.set(USERS[0], &channel, &[]);
                let slot = self.any_node();
                sent = (slot, self.post(slot, "/rechecks", &scope));
            }
            self.subscribe_anyone(4);
            let pause = self.world.state.random.below(spread);
            self.world.run_for(pause);
        }
        let (slot, response) = self.complete(sent, "/rechecks", &scope)?;
        self.ended += response["data"]["ended"].as_u64().ok_or_else(|| format!("a recheck returns {response}"))?;
        Ok(slot)
    }

    fn heal(&mut self) -> Result<(), String> {
        self.world.state.network.heal();
        self.world.state.resume_stalled_connections();
        for slot in 0..self.world.state.plan.nodes {
            if !self.world.state.is_up(slot) {
                self.world.start(slot);
            }
        }
        self.world.wait_until_healthy(HEALING_TIMEOUT)
    }

    fn round(&mut self, round: usize) -> Result<(), String> {
        let random = &mut self.world.state.random;
        let channel = format!("{}:{round}", pick(random, &["room", "log"]));
        let delay_max = pick(random, &[MILLI, 20 * MILLI, 400 * MILLI, LATE]);
        let fails = random.below(4) == 0;
        let backend = self.backend();
        backend.delay_max = delay_max;
        backend.fails = fails;
        for user in USERS {
            backend.memberships.set(user, &channel, BOTH);
        }
        self.channel = channel;
        for _ in 0..EARLY_CLIENTS {
            self.subscribe_anyone(2);
        }
        self.world.run_for(if delay_max == LATE { 3 * SECOND } else { SECOND });

        let slot = self.withdraw()?;
        self.publish(slot)?;
        self.heal()?;
        self.backend().delay_max = MILLI;
        self.backend().fails = false;
        // Each user gets its whole burst again.
        // Permitted by docs/spec/endpoints.md#a-slow-backend: a token's retries get 503 while its request hangs.
        self.world.run_for(if fails || delay_max == LATE { OPEN_TIME_MAX + SECOND } else { 3 * SECOND });
        let first_late = self.clients.len();
        for slot in self.world.state.running_slots() {
            for serial in 0..4 {
                self.subscribe(slot, USERS[0], serial);
            }
            self.subscribe(slot, USERS[1], 0);
        }
        self.world.run_for(500 * MILLI);
        let slot = self.any_node();
        self.publish(slot)?;
        self.world.run_for(500 * MILLI);
        self.verify(first_late)
    }

    /// A node is cut off while its clients stay connected. One of them publishes after the other's right was withdrawn elsewhere.
    fn withdraw_from_cut_off_node(&mut self) -> Result<(), String> {
        self.channel = "room:cut".to_owned();
        for user in USERS {
            self.backend().memberships.set(user, "room:cut", BOTH);
        }
        let victim = self.any_node();
        self.subscribe(victim, USERS[0], 0);
        let publisher = self.open(victim, upgrade(&format!("/channels/room:cut/connect?auth={API_TOKEN}"), ""));
        self.world.run_for(SECOND);
        self.world.record_fault(&[victim]);
        self.world.state.network.partition(&Partition::Isolate(victim));
        // The request comes before or after the eviction.
        let pause = self.world.state.random.below(4 * SECOND);
        self.world.run_for(pause);
        self.backend().memberships.set(USERS[0], "room:cut", &[]);
        let (path, body) =
            (pick(&mut self.world.state.random, &["/rechecks", "/revocations"]), json!({"user": USERS[0]}));
        let slot = (victim + 1) % self.world.state.plan.nodes;
        let conn = self.post(slot, path, &body.to_string());
        self.complete((slot, conn), path, &body.to_string())?;
        if let Some(conn) = publisher.filter(|conn| self.world.state.model.clients[*conn].is_connected()) {
            let mut bytes = Vec::new();
            frame(&mut bytes, 0x81, SECRET_TEXT.as_bytes(), [1, 2, 3, 4]);
            self.world.state.client_sends(conn, bytes);
        }
        self.world.run_for(500 * MILLI);
        self.verify(usize::MAX).map_err(|reason| format!("after POST {path} with node {victim} cut off, {reason}"))
    }

    /// Invariant: the first user never receives the message, and the second is never refused. The clients from index `first_late`
    /// connected to a healthy cluster, so the first user must also be refused there, and the second must receive the message.
    fn verify(&mut self, first_late: usize) -> Result<(), String> {
        for (index, Client { user, conn }) in std::mem::take(&mut self.clients).into_iter().enumerate() {
            let text = String::from_utf8_lossy(&self.world.state.recorded[&conn]).into_owned();
            let is_refused =
                ["may-not-", "\"code\":4403", "no longer allows"].iter().any(|marker| text.contains(marker));
            let reason = match (user == USERS[1], text.contains(SECRET_TEXT)) {
                (false, true) => Some("has received a message after its recheck"),
                (true, _) if is_refused => Some("was refused although the backend allows it"),
                // Permitted by docs/authorize.md#withdraw-a-right: earlier clients are closed or get 503 if the backend fails.
                (true, false) if index >= first_late => Some("did not receive the message"),
                (false, false) if index >= first_late && !is_refused => Some("was not refused after its recheck"),
                _ => None,
            };
            if let Some(reason) = reason {
                return Err(format!("{user} {reason}, on connection {conn}: {text}"));
            }
            self.disconnect(conn);
        }
        Ok(())
    }
}

fn options() -> Result<Options, String> {
    let authorize = json!({"url": "http://backend/authorize", "cache": "1h"});
    let namespaces = json!({
        "room": {"pattern": "pub-sub", "authorize": authorize},
        "log": {"pattern": "pub-sub", "history": true, "authorize": authorize},
    });
    let variables = [
        ("WRS_AUTH", "true"),
        ("WRS_AUTH_TOKEN", API_TOKEN),
        ("WRS_AUTH_RESOURCES", "manage"),
        ("WRS_JWT_SECRET", JWT_SECRET),
        ("WRS_AUTHORIZE_SECRET", AUTHORIZE_SECRET),
        ("WRS_NAMESPACES", &namespaces.to_string()),
    ];
    let parsed =
        Options::parse_os([], variables.map(|(name, value)| (name.into(), value.into())), &HostFacts::default());
    parsed.map(|(_, options)| options).map_err(|error| error.to_string())
}

fn plan(seed: u64, root: &Random) -> Result<Plan, String> {
    let random = &mut root.branch(7);
    let aim = Aim { lag_us: pick(random, &[0, 0, 4_000]), ..Aim::default() };
    let mut plan = Plan::of(seed, aim, &mut root.branch(1));
    plan.nodes = pick(random, &[3, 3, 4]);
    plan.slots = plan.nodes;
    plan.shards = (0..plan.slots).map(|_| pick(random, &[1, 2, 3])).collect();
    plan.drift_ppm = (0..plan.slots).map(|_| random.below(20_001) as i32 - 10_000).collect();
    plan.memory = random.coin();
    plan.forming = Forming::Seeds;
    plan.nemesis = Nemesis::default();
    // The simulator's own requests have no token.
    let rules = Rules::parse("DELETE:/reset").map_err(|error| error.to_string())?;
    let auth = Some(Auth { token: Secret::new(API_TOKEN), rules });
    plan.config = Config { auth, channels_max: 1_000, clients_max: 1_000, ..plan.config };
    plan.options = Some(options()?);
    Ok(plan)
}

/// Runs one seed. Returns the number of subscriptions that rechecks have ended.
///
/// # Errors
/// Describes the first invariant that was violated.
pub fn run(seed: u64) -> Result<u64, String> {
    let root = Random::new(seed);
    let mut run = Run {
        world: World::with_plan(plan(seed, &root)?, &root),
        channel: String::new(),
        clients: Vec::new(),
        ended: 0,
    };
    run.world.state.backend = Some(Backend::default());
    run.world.form_cluster();
    let result = (0..ROUNDS).try_for_each(|round| run.round(round)).and_then(|()| run.withdraw_from_cut_off_node());
    match run.world.state.model.violation.clone().or(result.err()) {
        Some(reason) => Err(format!("seed {seed} at {:.3} s: {reason}", run.world.state.now() as f64 / 1e9)),
        None => Ok(run.ended),
    }
}
