//! Channel names and revocations, through crashes, leader changes, partitions, snapshots and restarts.
//!
//! Of concurrent `PUT`s for one name, exactly one creates the channel. What was acknowledged is on every node once the cluster has
//! healed. Clients that race to use a new name all end up on one channel, and every node knows all of them.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use wrs_core::config::{Auth, Config, HostFacts, Options, Rules, Secret};

use super::model::RequestKind;
use super::plan::{Aim, Forming, Nemesis, Plan, pick};
use super::world::World;
use crate::kit::client::{Response, UPGRADE};
use crate::sim::{MILLI, Partition, Random, SECOND};

const API_TOKEN: &str = "0123456789abcdef0123456789abcdef";
const ROUNDS: usize = 3;
const NAMES: u64 = 6;
const USERS: u64 = 4;
/// The number of requests that race for one name.
const RACERS: usize = 6;
/// How long a request may take. After that, its outcome counts as unknown.
const RESPONSE_TIMEOUT: u64 = 15 * SECOND;
const HEALING_TIMEOUT: u64 = 60 * SECOND;

/// A status and its JSON body. The status is 0 if there was no response.
type Reply = (u16, Value);

/// What the clients know about one name or user: `Some(None)` if it is absent, and `None` if they cannot know.
type ExpectedState<T> = Option<Option<T>>;

struct Run {
    world: World,
    /// The id of each name.
    channels: BTreeMap<String, ExpectedState<Value>>,
    /// The `notBefore` of each user.
    revocations: BTreeMap<String, ExpectedState<Value>>,
    created: usize,
}

fn is_unknown(status: u16) -> bool {
    // Permitted by docs/errors.md#status-codes: the outcome is unknown after 504, as it is without a response.
    matches!(status, 0 | 504)
}

impl Run {
    fn running(&self) -> Vec<usize> {
        let state = &self.world.state;
        state.running_slots().into_iter().filter(|slot| state.nodes[*slot].paused_until.is_none()).collect()
    }

    fn any_node(&mut self) -> usize {
        let running = self.running();
        pick(&mut self.world.state.random, &running)
    }

    fn send(&mut self, slot: usize, request: &str, headers: &str, body: &str) -> Option<usize> {
        let conn = self.world.connect(slot, true)?;
        let common_headers = format!("Host: a\r\nAuthorization: Bearer {API_TOKEN}\r\nContent-Length: {}", body.len());
        let bytes = format!("{request} HTTP/1.1\r\n{common_headers}\r\n{headers}\r\n{body}").into_bytes();
        self.world.state.send_http_request(conn, bytes, RequestKind::Unchecked);
        Some(conn)
    }

    /// Sends a request to random nodes, each a little after the previous one.
    fn race(
        &mut self,
        request: &str,
        headers: &str,
        mut body: impl FnMut(&mut Random) -> String,
    ) -> Vec<Option<usize>> {
        let spread = pick(&mut self.world.state.random, &[1, MILLI, 4 * MILLI, 20 * MILLI]);
        let send = |_| {
            let slot = self.any_node();
            let body = body(&mut self.world.state.random);
            let conn = self.send(slot, request, headers, &body);
            let pause = self.world.state.random.below(spread);
            self.world.run_for(pause);
            conn
        };
        (0..RACERS).map(send).collect()
    }

    fn await_reply(&mut self, conn: Option<usize>) -> Reply {
        let Some(conn) = conn else { return (503, Value::Null) };
        self.world.run_until(RESPONSE_TIMEOUT, |world| {
            let client = &world.state.model.clients[conn];
            client.response.is_some() || !client.is_connected()
        });
        let response = self.world.state.model.clients[conn].response.clone();
        response.map_or((0, Value::Null), |response| {
            (response.status, serde_json::from_slice(&response.body).unwrap_or_default())
        })
    }

    fn close(&mut self, conn: Option<usize>) {
        if let Some(conn) = conn.filter(|conn| self.world.state.model.clients[*conn].is_connected()) {
            self.world.state.disconnect(conn);
        }
    }

    fn finish(&mut self, conn: Option<usize>) -> Reply {
        let reply = self.await_reply(conn);
        self.close(conn);
        reply
    }

    fn request(&mut self, slot: usize, request: &str, body: &str) -> Reply {
        let conn = self.send(slot, request, "", body);
        self.finish(conn)
    }

    /// `during` runs while the requests are pending.
    fn put(&mut self, name: &str, during: impl FnOnce(&mut Self)) -> Result<(), String> {
        let body = |random: &mut Random| json!({"pattern": "pub-sub", "timeout": -1, "presence": random.coin()});
        let conns = self.race(&format!("PUT /channels/{name}"), "", |random| body(random).to_string());
        during(self);
        let replies: Vec<Reply> = conns.into_iter().map(|conn| self.finish(conn)).collect();
        let count = |wanted: u16| replies.iter().filter(|(status, _)| *status == wanted).count();
        let has_unknown = replies.iter().any(|(status, _)| is_unknown(*status));
        let successes = replies.iter().filter(|(status, _)| matches!(status, 200 | 201));
        let ids: BTreeSet<String> = successes.clone().map(|(_, body)| body["data"]["id"].to_string()).collect();
        let id = successes.clone().next().map(|(_, body)| body["data"]["id"].clone());
        let known = self.channels.entry(name.to_owned()).or_insert(Some(None));
        let is_valid = match known {
            Some(Some(existing)) => count(201) == 0 && id.as_ref().is_none_or(|id| id == existing),
            Some(None) => count(201) == 1 || has_unknown && count(201) == 0 || count(503) == RACERS,
            None => count(201) <= 1,
        };
        let has_right_tokens = successes.clone().all(|(status, body)| body["token"].is_string() == (*status == 201));
        // Permitted by docs/cluster.md#when-a-node-fails: creations get 503 while there is no leader.
        // Permitted by docs/errors.md#channels-and-subscriptions: 409 if the channel exists with other settings.
        let are_expected = replies.iter().all(|(status, _)| matches!(status, 0 | 200 | 201 | 409 | 503 | 504));
        if !is_valid || ids.len() > 1 || !has_right_tokens || !are_expected {
            let statuses: Vec<u16> = replies.iter().map(|(status, _)| *status).collect();
            return Err(format!("PUTs for {name}, known as {known:?}, got {statuses:?} with the ids {ids:?}"));
        }
        match id {
            // A deletion whose outcome is unknown may still be applied.
            Some(id) if known.is_some() => *known = Some(Some(id)),
            None if has_unknown && *known == Some(None) => *known = None,
            _ => {}
        }
        self.created += count(201);
        Ok(())
    }

    /// Deletes a channel, revokes a user or lifts a revocation, and checks the response against the known state.
    fn change(&mut self) -> Result<(), String> {
        let random = &mut self.world.state.random;
        let name = format!("fixed:{}", random.below(NAMES));
        let user = format!("user{}", random.below(USERS));
        let kind = random.below(4);
        let ban = pick(random, &["0", "1h", "-1"]);
        let (request, body) = match kind {
            0 => (format!("DELETE /channels/{name}"), String::new()),
            1 => (format!("DELETE /revocations?user={user}"), String::new()),
            _ => ("POST /revocations".to_owned(), json!({"user": user, "ban": ban}).to_string()),
        };
        let slot = self.any_node();
        let (status, reply) = self.request(slot, &request, &body);
        let known = if kind == 0 { self.channels.entry(name) } else { self.revocations.entry(user) };
        let known = known.or_insert(Some(None));
        let not_before = &reply["data"]["notBefore"];
        *known = match (status, known.clone()) {
            // Permitted by docs/errors.md#status-codes: 503 while the cluster is unavailable, which changes nothing.
            (503, known) => known,
            (0 | 504, _) | (200 | 404, None) => None,
            (200, Some(old)) if kind > 1 && old.as_ref().and_then(Value::as_u64) <= not_before.as_u64() => {
                Some(Some(not_before.clone()))
            }
            (200, Some(Some(_))) | (404, Some(None)) if kind <= 1 => Some(None),
            (_, known) => return Err(format!("{request} {body}, known as {known:?}, got {status}: {reply}")),
        };
        Ok(())
    }

    fn leader(&mut self) -> Option<usize> {
        let leads = |response: Response| response.text("role").as_deref() == Some("leader");
        let mut running = self.running().into_iter();
        running
            .find(|slot| self.world.request_node(*slot, "GET", "/cluster", RequestKind::Unchecked).is_some_and(leads))
    }

    fn crash(&mut self, slot: usize) {
        let is_silent = self.world.state.random.coin();
        self.world.record_fault(&[slot]);
        self.world.stop(slot, is_silent, is_silent);
    }

    /// Injects one fault, and makes changes as it begins and while it lasts.
    fn round(&mut self) -> Result<(), String> {
        let leader = self.leader().ok_or("there is no leader")?;
        let victim = if self.world.state.random.coin() { leader } else { self.any_node() };
        let kind = self.world.state.random.below(4);
        let name = |run: &mut Self| format!("fixed:{}", run.world.state.random.below(NAMES));
        let first = name(self);
        self.put(&first, |run| match kind {
            0 => {}
            1 => {
                run.world.record_fault(&[victim]);
                run.world.state.network.partition(&Partition::Isolate(victim));
            }
            _ => run.crash(victim),
        })?;
        let pause = self.world.state.random.below(6 * SECOND);
        self.world.run_for(pause);
        for _ in 0..3 {
            self.change()?;
            let next = name(self);
            self.put(&next, |_| ())?;
            self.change()?;
        }
        if !self.world.state.plan.memory && self.world.state.random.below(3) == 0 {
            for slot in self.running() {
                self.crash(slot);
            }
        }
        self.heal()?;
        self.verify()
    }

    fn heal(&mut self) -> Result<(), String> {
        self.world.state.network.heal();
        self.world.state.resume_stalled_connections();
        let slots = 0..self.world.state.plan.nodes;
        for slot in slots.clone() {
            if !self.world.state.is_up(slot) {
                self.world.start(slot);
            }
        }
        self.world.wait_until_healthy(HEALING_TIMEOUT)
    }

    /// Invariant: all nodes show the same names and revocations, and these agree with every confirmed change.
    fn verify(&mut self) -> Result<(), String> {
        let mut views = Vec::new();
        for slot in self.running() {
            let mut view = BTreeMap::new();
            for name in (0..NAMES).map(|number| format!("fixed:{number}")) {
                match self.request(slot, &format!("GET /channels/{name}"), "") {
                    (200, body) if body["data"]["name"] == name => _ = view.insert(name, body["data"]["id"].clone()),
                    (404, _) => {}
                    reply => return Err(format!("GET of {name} on node {slot} got {reply:?}")),
                }
            }
            let (_, list) = self.request(slot, "GET /revocations", "");
            for row in list["data"].as_array().ok_or_else(|| format!("node {slot} lists {list}"))? {
                view.insert(row["user"].as_str().unwrap_or_default().to_owned(), row["notBefore"].clone());
            }
            views.push((slot, view));
        }
        for (slot, view) in &views {
            for (key, known) in self.channels.iter_mut().chain(&mut self.revocations) {
                let found = view.get(key);
                if known.get_or_insert_with(|| found.cloned()).as_ref() != found {
                    return Err(format!("{key} must be {known:?}, but node {slot} has {found:?}"));
                }
            }
        }
        Ok(())
    }

    /// Invariant: clients that race to connect to a new name in a healthy cluster all join one channel, and every node counts
    /// them all.
    fn race_for_first_use(&mut self, name: &str) -> Result<(), String> {
        // A node that lags applies the creation after the others have started to use it.
        let slot = self.any_node();
        let lag = self.world.state.random.below(60 * MILLI);
        let shard = self.world.state.random.below(self.world.state.nodes[slot].workers.len() as u64) as usize;
        self.world.hang_until(slot, shard, self.world.state.now() + lag);
        let conns = self.race(&format!("GET /channels/{name}/connect"), UPGRADE, |_| String::new());
        for conn in &conns {
            match self.await_reply(*conn) {
                (101, _) => {}
                reply => return Err(format!("the first use of {name} got {reply:?}")),
            }
        }
        for slot in self.running() {
            let (_, body) = self.request(slot, &format!("GET /channels/{name}"), "");
            if body["data"]["clients"] != RACERS {
                return Err(format!("{name} has {RACERS} clients, but node {slot} reports {body}"));
            }
        }
        for conn in conns {
            self.close(conn);
        }
        self.created += 1;
        Ok(())
    }

    fn simulate(&mut self) -> Result<(), String> {
        self.world.form_cluster();
        for round in 0..ROUNDS {
            (0..3).try_for_each(|number| self.race_for_first_use(&format!("room:{round}:{number}")))?;
            self.round()?;
        }
        Ok(())
    }
}

fn options() -> Result<Options, String> {
    let variables = [
        ("WRS_AUTH", "true"),
        ("WRS_AUTH_TOKEN", API_TOKEN),
        ("WRS_AUTH_RESOURCES", "manage"),
        ("WRS_NAMESPACES", r#"{"room": {"pattern": "pub-sub"}}"#),
    ];
    let parsed =
        Options::parse_os([], variables.map(|(name, value)| (name.into(), value.into())), &HostFacts::default());
    parsed.map(|(_, options)| options).map_err(|error| error.to_string())
}

fn plan(seed: u64, root: &Random) -> Result<Plan, String> {
    let random = &mut root.branch(7);
    let aim = Aim { lag_us: pick(random, &[0, 0, 4_000]), ..Aim::default() };
    let mut plan = Plan::of(seed, aim, &mut root.branch(1));
    plan.nodes = pick(random, &[3, 3, 4, 5]);
    plan.slots = plan.nodes;
    plan.shards = (0..plan.slots).map(|_| pick(random, &[1, 2, 2, 3])).collect();
    plan.drift_ppm = (0..plan.slots).map(|_| random.below(20_001) as i32 - 10_000).collect();
    plan.memory = random.coin();
    plan.forming = Forming::Seeds;
    plan.nemesis = Nemesis::default();
    // The simulator's own requests have no token.
    let rules = Rules::parse("DELETE:/reset").map_err(|error| error.to_string())?;
    let auth = Some(Auth { token: Secret::new(API_TOKEN), rules });
    plan.config = Config { auth, channels_max: 1_000, snapshot_length: pick(random, &[4, 4, 20]), ..plan.config };
    plan.options = Some(options()?);
    Ok(plan)
}

/// Runs one seed. Returns the number of channels that were created.
///
/// # Errors
/// Describes the first invariant that was violated.
pub fn run(seed: u64) -> Result<usize, String> {
    let root = Random::new(seed);
    let world = World::with_plan(plan(seed, &root)?, &root);
    let mut run = Run { world, channels: BTreeMap::new(), revocations: BTreeMap::new(), created: 0 };
    let result = run.simulate();
    match run.world.state.model.violation.clone().or(result.err()) {
        Some(reason) => Err(format!("seed {seed} at {:.3} s: {reason}", run.world.state.now() as f64 / 1e9)),
        None => Ok(run.created),
    }
}
