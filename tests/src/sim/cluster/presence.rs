//! Presence on channels of the catalogue, through joins, token refreshes, reloads, node deaths and partitions.
//!
//! Users with signed tokens connect to any node, over `/connect` or over the WebSocket of one channel. Clients of `/connect` keep the
//! lists that they receive, and every event must change its list. Once the cluster has healed, every list and the presence route
//! show exactly the connected users, each with the info of its newest token. A reload causes no event, and a user leaves after 3 s.

mod states;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use wrs_core::config::{HostFacts, Options};
use wrs_core::unstable::codec::deflate::Inflate;

use super::checks::frames::check_reconnect_code;
use super::clients::WINDOW_PROMPT;
use super::flow::ReadSpeed;
use super::plan::UNIX_START;
use super::pusher_presence;
use super::state::State;
use super::world::World;
use crate::kit::client::{Piece, Stream, frame, upgrade};
use crate::kit::jwt;
use crate::sim::{MILLI, Random, SECOND};
use states::{ClientStates, WINDOW_SLOW};

const CHANNELS: [&str; 2] = ["room:a", "room:b"];
const SECRET: &str = "a secret of at least thirty-two bytes";
const USERS: u64 = 5;
/// The most clients at a time.
const CLIENTS_MAX: usize = 12;
/// The number of client actions before and after each fault.
const ACTIONS: u64 = 30;
const ROUNDS_MAX: u64 = 3;
/// How long the lists may take to converge in a healed cluster.
const CONVERGENCE_TIMEOUT: u64 = 30 * SECOND;

/// The info of each user on a channel.
type List = BTreeMap<String, Value>;

/// The credentials and subscriptions with which a client connects.
#[derive(Clone, Debug)]
struct Login {
    /// `None` for an anonymous client, which sees presence without appearing in it.
    user: Option<String>,
    /// The `iat` of its token. No two tokens have the same.
    issued: u64,
    info: Value,
    channels: Vec<&'static str>,
    is_multiplexed: bool,
}

impl Login {
    fn token(&self) -> String {
        let claims =
            json!({"sub": self.user, "iat": self.issued, "exp": UNIX_START + 86_400, "wrs": {"info": self.info}});
        jwt::sign(SECRET, &claims)
    }

    fn request(&self) -> String {
        let (channels, token) =
            (self.channels.join(","), self.user.as_ref().map(|_| format!("token={}", self.token())));
        let path = match self.is_multiplexed {
            true => format!("/connect?channels={channels}&"),
            false => format!("/channels/{channels}/connect?"),
        };
        upgrade(&format!("{path}{}", token.unwrap_or_default()), "")
    }
}

#[derive(Debug)]
struct Client {
    login: Login,
    /// The node at the other end, and which of its processes.
    node: (usize, u64),
    stream: Stream,
    is_open: bool,
    /// The client's `WRS-Client-Id`.
    id: String,
    states: ClientStates,
    lists: BTreeMap<String, List>,
    /// The number of joins and leaves that it has received.
    changes: u64,
}

impl Client {
    /// Handles received bytes. Returns the bytes to send back, or `None` if the client disconnects.
    fn read(&mut self, bytes: &[u8], inflate: &mut Inflate) -> Result<Option<Vec<u8>>, String> {
        self.stream.feed(bytes);
        let mut outgoing = Vec::new();
        while let Some(piece) = self.stream.next(inflate)? {
            match piece {
                Piece::Response(response) if response.status == 101 => {
                    self.is_open = true;
                    self.id = response.field("WRS-Client-Id").unwrap_or_default().to_owned();
                }
                // Permitted by docs/errors.md#status-codes: 503 while the cluster is unavailable, and 504 for an unknown
                // outcome.
                Piece::Response(response) if matches!(response.status, 503 | 504) => return Ok(None),
                Piece::Response(response) => return Err(format!("a handshake got {response:?}")),
                Piece::Frame(0x88, payload) => return check_reconnect_code(&payload).map(|()| None),
                Piece::Frame(0x89, payload) => frame(&mut outgoing, 0x8A, &payload, [1, 2, 3, 4]),
                Piece::Frame(_, text) => {
                    if !self.handle(&serde_json::from_slice(&text).map_err(|error| error.to_string())?)? {
                        return Ok(None);
                    }
                }
            }
        }
        Ok(Some(outgoing))
    }

    /// Applies an event to the client's lists. Returns false if a subscription has failed.
    ///
    /// Invariant: each join and leave changes the list, and a user is always in their own list.
    fn handle(&mut self, event: &Value) -> Result<bool, String> {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let name = text(&event["event"]);
        let channel = text(&event["channel"]);
        let user = text(&event["user"]);
        let is_valid = match (name.as_str(), self.lists.get_mut(&channel)) {
            ("hello", _) => true,
            ("open", None) => {
                self.states.on_open(&channel, event);
                true
            }
            ("state", Some(list)) => self.states.on_state(&channel, list, event),
            // Permitted by docs/errors.md#status-codes: 503 while the cluster is unavailable, and 504 for an unknown outcome.
            ("error", _) if matches!(event["status"].as_u64(), Some(503 | 504)) => return Ok(false),
            ("presence", known) => {
                // Permitted by docs/spec/channels.md#presence: a slow subscriber gets the whole list again.
                let is_expected = known.is_none() || self.states.on_repeated_list(&channel);
                let users = event["users"].as_array().into_iter().flatten();
                let list: List = users.map(|entry| (text(&entry["user"]), entry["info"].clone())).collect();
                let has_itself = self.login.user.as_ref().is_none_or(|user| list.contains_key(user));
                self.lists.insert(channel, list);
                is_expected && has_itself && event["more"] == false
            }
            ("join", Some(list)) => list.insert(user, event["info"].clone()).as_ref() != Some(&event["info"]),
            ("leave", Some(list)) => list.remove(&user).is_some() && self.login.user != Some(user),
            _ => false,
        };
        self.changes += u64::from(matches!(name.as_str(), "join" | "leave"));
        if is_valid {
            Ok(true)
        } else {
            Err(format!("client {:?} has the lists {:?}, which contradict {event}", self.login, self.lists))
        }
    }
}

/// The clients of a presence run.
#[derive(Default)]
pub struct PresenceRun {
    /// Every connection of the run, including closed ones.
    all_connections: BTreeSet<usize>,
    clients: BTreeMap<usize, Client>,
    /// The responses to pending HTTP requests.
    requests: BTreeMap<usize, Stream>,
    inflate: Inflate,
    tokens: u64,
    /// Whether the channels have `presenceState`.
    has_states: bool,
    /// The number of states that clients have set.
    states: u64,
    /// The totals of the clients that have disconnected.
    received: Received,
}

/// How many events of each kind clients have received.
#[derive(Clone, Copy, Debug, Default)]
pub struct Received {
    /// Joins and leaves.
    pub changes: u64,
    /// State updates, including those that clear a state.
    pub states: u64,
    /// Lists that were sent again to slow readers.
    pub repeated_lists: u64,
}

impl Received {
    fn add(&mut self, client: &Client) {
        self.changes += client.changes;
        self.states += client.states.received;
        self.repeated_lists += client.states.repeated_lists;
    }
}

impl PresenceRun {
    pub(super) fn has(&self, client_index: usize) -> bool {
        self.all_connections.contains(&client_index)
    }

    /// Returns whether the connection was a client's.
    pub(super) fn remove(&mut self, client_index: usize) -> bool {
        self.clients.remove(&client_index).inspect(|client| self.received.add(client)).is_some()
    }

    /// Passes received bytes to a client. Returns the bytes to send back, or `None` if it disconnects.
    pub(super) fn read(&mut self, client_index: usize, bytes: &[u8]) -> Result<Option<Vec<u8>>, String> {
        if let Some(outgoing) = self.requests.get_mut(&client_index) {
            outgoing.feed(bytes);
        }
        self.clients.get_mut(&client_index).map_or(Ok(Some(Vec::new())), |client| client.read(bytes, &mut self.inflate))
    }

    /// Each connected user's newest info and number of connections.
    fn expected_users(&self, channel: &str) -> BTreeMap<String, (Value, u64)> {
        let mut logins: Vec<_> = self.clients.values().map(|client| &client.login).collect();
        logins.sort_by_key(|login| login.issued);
        let mut users = BTreeMap::<String, (Value, u64)>::new();
        for login in logins.into_iter().filter(|login| login.channels.contains(&channel)) {
            if let Some(user) = &login.user {
                let (info, connections) = users.entry(user.clone()).or_default();
                *info = login.info.clone();
                *connections += 1;
            }
        }
        users
    }

    /// Describes the first client whose list differs from the connected users.
    fn difference(&self) -> Option<String> {
        for channel in CHANNELS {
            let expected: List =
                self.expected_users(channel).into_iter().map(|(user, (info, _))| (user, info)).collect();
            for (client_index, client) in
                self.clients.iter().filter(|(_, client)| client.login.channels.contains(&channel))
            {
                let list = client.lists.get(channel);
                if !client.is_open || client.login.is_multiplexed && list != Some(&expected) {
                    return Some(format!(
                        "{channel} has the users {expected:?}, but client {client_index} on {:?} lists {list:?}",
                        client.node
                    ));
                }
            }
        }
        self.state_difference()
    }

    fn changes_by_client(&self) -> BTreeMap<usize, u64> {
        self.clients.iter().map(|(client_index, client)| (*client_index, client.changes)).collect()
    }

    /// The joins and leaves that the clients in `before` have received since.
    fn changes_since(&self, before: &BTreeMap<usize, u64>) -> u64 {
        before.iter().filter_map(|(client_index, count)| Some(self.clients.get(client_index)?.changes - count)).sum()
    }
}

impl State {
    fn presence(&mut self) -> &mut PresenceRun {
        self.presence.get_or_insert_default()
    }

    /// The `iat` and the info of a new token.
    fn next_token(&mut self) -> (u64, Value) {
        let info = [Value::Null, json!({"name": "A"}), json!({"name": "B"})];
        self.presence().tokens += 1;
        (UNIX_START - 10_000 + self.presence().tokens, self.random.pick(&info).cloned().unwrap_or_default())
    }

    /// Clients eventually notice that their node has died.
    fn disconnect_from_dead_nodes(&mut self) {
        let clients: Vec<_> =
            self.presence().clients.iter().map(|(client_index, client)| (*client_index, client.node)).collect();
        for (client_index, (slot, pid)) in clients {
            if !self.is_up(slot) || self.nodes[slot].pid != pid {
                self.end_presence_client(client_index);
            }
        }
    }
}

impl World {
    /// Sends a request to any shard of any node that is not stopping. Returns the connection and the node.
    fn send_to_random_node(&mut self, request: String, is_slow: bool) -> Option<(usize, usize)> {
        let up: Vec<usize> =
            self.state.running_slots().into_iter().filter(|slot| !self.state.nodes[*slot].draining).collect();
        let slot = *self.state.random.pick(&up)?;
        let shard = self.state.random.below(self.state.nodes[slot].workers.len() as u64) as usize;
        let (reading, window) =
            if is_slow { (ReadSpeed::Slow, WINDOW_SLOW) } else { (ReadSpeed::Prompt, WINDOW_PROMPT) };
        let client_index = self.connect_from([172, 17, 0, 1].into(), slot, shard, reading, window)?;
        self.state.presence().all_connections.insert(client_index);
        self.state.client_sends(client_index, request.into());
        Some((client_index, slot))
    }

    fn log_in(&mut self, login: Login, is_slow: bool) {
        let Some((client_index, slot)) = self.send_to_random_node(login.request(), is_slow) else { return };
        let node = (slot, self.state.nodes[slot].pid);
        let (stream, id, states, lists) = Default::default();
        self.state
            .presence()
            .clients
            .insert(client_index, Client { login, node, stream, is_open: false, id, states, lists, changes: 0 });
    }

    fn log_in_random_user(&mut self, is_slow: bool) {
        let (issued, info) = self.state.next_token();
        let random = &mut self.state.random;
        let is_multiplexed = random.below(4) > 0;
        let channels = match random.below(2 + 2 * u64::from(is_multiplexed)) as usize {
            index @ 0..2 => vec![CHANNELS[index]],
            _ => CHANNELS.to_vec(),
        };
        let user = (random.below(6) > 0).then(|| format!("u{}", random.below(USERS)));
        self.log_in(Login { user, issued, info, channels, is_multiplexed }, is_slow);
    }

    fn refresh_token(&mut self, client_index: usize) {
        let (issued, info) = self.state.next_token();
        let client = self.state.presence().clients.get_mut(&client_index);
        let Some(Client { login: login @ Login { user: Some(_), is_multiplexed: true, .. }, is_open: true, .. }) =
            client
        else {
            return;
        };
        login.issued = issued;
        login.info = info;
        let mut bytes = Vec::new();
        frame(&mut bytes, 0x81, json!({"op": "token", "token": login.token()}).to_string().as_bytes(), [1, 2, 3, 4]);
        self.state.client_sends(client_index, bytes);
    }

    fn run_client_actions(&mut self) {
        for _ in 0..ACTIONS {
            if self.has_violation() {
                return;
            }
            self.state.disconnect_from_dead_nodes();
            let open: Vec<usize> = self.state.presence().clients.keys().copied().collect();
            match (self.state.random.below(10), self.state.random.pick(&open).copied()) {
                (0, Some(client_index)) => self.refresh_token(client_index),
                (chance, Some(client_index)) if chance < 4 || open.len() >= CLIENTS_MAX => {
                    self.state.end_presence_client(client_index)
                }
                _ => {
                    let is_slow = self.state.presence().has_states && self.state.random.below(4) == 0;
                    self.log_in_random_user(is_slow);
                }
            }
            if self.state.presence().has_states {
                self.change_some_states();
            }
            self.run_think_time();
        }
    }

    /// Invariant: in a healed cluster every list becomes correct, and stays so for longer than the delay before a `leave`.
    fn converge(&mut self) -> Result<(), String> {
        self.wait_until_healthy(self.convergence_timeout())
            .map_err(|reason| format!("the cluster did not recover: {reason}"))?;
        self.read_promptly();
        let until = self.state.now() + CONVERGENCE_TIMEOUT;
        let mut correct_since = self.state.now();
        while !self.has_violation() && self.state.now() < correct_since + 4 * SECOND {
            self.run_for(100 * MILLI);
            self.state.disconnect_from_dead_nodes();
            match self.state.presence().difference() {
                Some(difference) if self.state.now() > until => return Err(difference),
                // Permitted by docs/spec/channels.md#presence-after-a-failure: the users of a failed node leave only after a while.
                Some(_) => correct_since = self.state.now(),
                None => {}
            }
        }
        Ok(())
    }

    fn request_json(&mut self, method: &str, target: &str, body: &str) -> Result<Value, String> {
        let request = format!("{method} {target} HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        let (client_index, _) = self.send_to_random_node(request, false).ok_or("no node is up")?;
        self.state.presence().requests.insert(client_index, Stream::default());
        for _ in 0..300 {
            self.run_for(50 * MILLI);
            let PresenceRun { requests, inflate, .. } = self.state.presence();
            if let Some(Piece::Response(response)) = requests.entry(client_index).or_default().next(inflate)? {
                self.state.disconnect(client_index);
                return serde_json::from_slice(&response.body).map_err(|error| error.to_string());
            }
        }
        Err(format!("{method} {target} got no response"))
    }

    /// Invariant: the presence route lists exactly the connected users. It is read in pages of two, each from a random node.
    fn check_route(&mut self) -> Result<(), String> {
        for channel in CHANNELS {
            let (mut listed, mut after) = (Vec::new(), Some(String::new()));
            while let Some(user) = after.filter(|_| listed.len() <= USERS as usize) {
                let page =
                    self.request_json("GET", &format!("/channels/{channel}/presence?limit=2&after={user}"), "")?;
                listed.extend(page["data"].as_array().ok_or(format!("{channel}: {page}"))?.clone());
                after = page["next"].as_str().map(str::to_owned);
            }
            self.state.presence().check_listed_states(channel, &mut listed)?;
            let entry = |(user, (info, connections))| json!({"user": user, "info": info, "connections": connections});
            let expected: Vec<Value> = self.state.presence().expected_users(channel).into_iter().map(entry).collect();
            if listed != expected {
                return Err(format!("{channel} has the users {expected:?}, but the presence route lists {listed:?}"));
            }
        }
        Ok(())
    }

    /// Closes all connections of one user, and returns how they had logged in.
    fn close_user(&mut self) -> Vec<Login> {
        let user = Some(format!("u{}", self.state.random.below(USERS)));
        let clients = self.state.presence().clients.iter().filter(|(_, client)| client.login.user == user);
        let (numbers, logins): (Vec<usize>, _) =
            clients.map(|(client_index, client)| (*client_index, client.login.clone())).unzip();
        for client_index in numbers {
            self.state.end_presence_client(client_index);
        }
        logins
    }

    /// Invariant: a user who reconnects to any node within 3 seconds causes no event. One who stays away leaves after 3 seconds.
    fn check_reload_and_leave(&mut self) -> Result<(), String> {
        let before = self.state.presence().changes_by_client();
        let logins = self.close_user();
        let absence = self.state.random.below(1_500 * MILLI);
        self.run_for(absence);
        for login in logins {
            self.log_in(login, false);
        }
        self.run_for(5 * SECOND);
        if self.state.presence().changes_since(&before) > 0 {
            return Err(format!("a reload after {} ms caused events", absence / MILLI));
        }
        let before = self.state.presence().changes_by_client();
        self.close_user();
        self.run_for(2_900 * MILLI);
        if self.state.presence().changes_since(&before) > 0 {
            return Err("a user left in less than 3 s".to_owned());
        }
        self.run_for(SECOND);
        self.state.presence().difference().map_or(Ok(()), Err)
    }

    fn run_rounds(&mut self) -> Result<(), String> {
        self.form_cluster();
        let rounds = 1 + self.state.random.below(ROUNDS_MAX);
        for round in 1..=rounds {
            self.run_client_actions();
            for _ in 0..1 + self.state.random.below(2) {
                super::nemesis::inject_fault(self);
            }
            self.run_client_actions();
            if !self.has_violation() && (round == rounds || self.state.random.coin()) {
                self.heal();
                self.converge()?;
                if self.state.presence().has_states {
                    self.check_states()?;
                }
                self.check_route()?;
                self.check_reload_and_leave()?;
            }
        }
        Ok(())
    }
}

fn options(has_history: bool, has_states: bool) -> Result<Options, String> {
    let allow = CHANNELS.map(|channel| json!({"channels": channel, "may": ["receive", "send"], "anonymous": true}));
    let mut room =
        json!({"pattern": "pub-sub", "presence": true, "history": has_history, "timeout": -1, "allow": allow});
    if has_states {
        room["presenceState"] = true.into();
    }
    let variables = [
        ("WRS_AUTH", "true"),
        ("WRS_AUTH_TOKEN", "0123456789abcdef0123456789abcdef"),
        ("WRS_AUTH_RESOURCES", "manage"),
        ("WRS_JWT_SECRET", SECRET),
        ("WRS_NAMESPACES", &json!({ "room": room }).to_string()),
    ];
    let parsed =
        Options::parse_os([], variables.map(|(name, value)| (name.into(), value.into())), &HostFacts::default());
    parsed.map(|(_, options)| options).map_err(|error| error.to_string())
}

/// Runs one seed. Returns the number of joins and leaves that clients have received.
///
/// # Errors
/// Describes the first invariant that was violated, and when.
pub fn run(seed: u64) -> Result<u64, String> {
    simulate(seed, false).map(|received| received.changes)
}

/// Runs one seed on three nodes, with presence state and slow readers.
///
/// # Errors
/// Describes the first invariant that was violated, and when.
pub fn run_with_states(seed: u64) -> Result<Received, String> {
    simulate(seed, true)
}

fn simulate(seed: u64, has_states: bool) -> Result<Received, String> {
    let root = Random::new(seed);
    let mut plan = pusher_presence::plan(seed, &root);
    plan.options = Some(options(root.branch(10).coin(), has_states)?);
    if has_states {
        plan.nodes = 3;
        plan.slots = 3;
        plan.config.message_bytes_max = 4 << 10;
        plan.config.send_buffer_bytes_max = 16 << 10;
        plan.shards.resize(3, 2);
        plan.drift_ppm.resize(3, 0);
    }
    let mut world = World::with_plan(plan, &root);
    world.state.presence().has_states = has_states;
    let result = world.run_rounds();
    if let Some(violation) = world.state.model.violation.clone().or(result.err()) {
        return Err(format!("seed {seed} at {:.6} s: {violation}", world.state.now() as f64 / 1e9));
    }
    let PresenceRun { clients, received, .. } = world.state.presence();
    for client in clients.values() {
        received.add(client);
    }
    Ok(*received)
}
