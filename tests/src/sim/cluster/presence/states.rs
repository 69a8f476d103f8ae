//! Presence state in the runs of [`super`], on three nodes and with slow readers.
//!
//! Clients set and clear states at random. Invariant: a state arrives after its user's join, differs from the previous one, and
//! is never followed by an older one. Once the cluster has healed, every client and the presence route show the last state of
//! each open connection. The healed cluster must also merge a flood of updates, clear the state of a closed connection at once,
//! and keep a slow reader connected.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::{CHANNELS, Client, List, PresenceRun};
use crate::kit::client::frame;
use crate::sim::MILLI;
use crate::sim::cluster::clients::WINDOW_PROMPT;
use crate::sim::cluster::flow::ReadSpeed;
use crate::sim::cluster::world::World;

/// The receive window of a slow reader, in bytes.
pub(super) const WINDOW_SLOW: usize = 2_000;
/// The padding that brings a state close to its size limit.
const PADDING: usize = 950;
/// How long a change may take to reach every client in a healed cluster.
const PROPAGATION_TIMEOUT: u64 = 1_500 * MILLI;

/// The states that one client has set and received. A state names its connection in `by`, and has a rising number `n`.
#[derive(Debug, Default)]
pub(super) struct ClientStates {
    /// The client's last state on each channel.
    own: BTreeMap<&'static str, Value>,
    /// The client's `member` on each channel.
    members: BTreeMap<String, String>,
    /// By channel and member: the user and the state.
    known: BTreeMap<String, BTreeMap<String, (String, Value)>>,
    /// The highest `n` that it has received, by channel and member.
    highest: BTreeMap<(String, String), u64>,
    pub(super) received: u64,
    pub(super) repeated_lists: u64,
}

impl ClientStates {
    pub(super) fn on_open(&mut self, channel: &str, event: &Value) {
        self.members.extend(event["member"].as_str().map(|member| (channel.to_owned(), member.to_owned())));
    }

    /// Handles a repeated `presence` list. Returns false if the channel has no states, because only they justify a repeat here.
    pub(super) fn on_repeated_list(&mut self, channel: &str) -> bool {
        self.known.remove(channel);
        self.repeated_lists += 1;
        self.members.contains_key(channel)
    }

    /// Applies a `state` event. Returns whether it is consistent with what the client has received before.
    pub(super) fn on_state(&mut self, channel: &str, users: &List, event: &Value) -> bool {
        let (Some(user), Some(member)) = (event["user"].as_str(), event["member"].as_str()) else { return false };
        let known = self.known.entry(channel.to_owned()).or_default();
        self.received += 1;
        let Some(version) = event["state"]["n"].as_u64() else {
            known.remove(member);
            return event.get("state") == Some(&Value::Null);
        };
        let entry = (user.to_owned(), event["state"].clone());
        let highest = self.highest.insert((channel.to_owned(), member.to_owned()), version);
        // Permitted by docs/presence-protocol.md#update-rate: only the newest value is sent, so numbers can be skipped.
        users.contains_key(user)
            && highest <= Some(version)
            && known.insert(member.to_owned(), entry.clone()) != Some(entry)
    }
}

/// States without their padding, by connection: the user, and the number.
type Summary = Vec<(u64, String, String)>;

fn summarize<'a>(states: impl Iterator<Item = (&'a str, &'a Value)>) -> Summary {
    let entry = |(user, state): (&str, &Value)| {
        (state["by"].as_u64().unwrap_or_default(), user.to_owned(), format!("{}/{}", state["n"], state["reverted"]))
    };
    let mut summary: Summary = states.map(entry).collect();
    summary.sort();
    summary
}

impl PresenceRun {
    fn expected_states(&self, channel: &str) -> Summary {
        summarize(
            self.clients
                .values()
                .filter_map(|client| Some((client.login.user.as_deref()?, client.states.own.get(channel)?))),
        )
    }

    /// Describes the first client whose states differ from those that were set.
    pub(super) fn state_difference(&self) -> Option<String> {
        for channel in CHANNELS {
            let expected = self.expected_states(channel);
            let watches = |client: &Client| client.login.is_multiplexed && client.login.channels.contains(&channel);
            for (client_index, Client { states, node, .. }) in self.clients.iter().filter(|(_, client)| watches(client))
            {
                let known = states.known.get(channel);
                let summary = summarize(known.into_iter().flatten().map(|(_, (user, state))| (user.as_str(), state)));
                let own = known.zip(states.members.get(channel)).and_then(|(known, member)| known.get(member));
                if summary != expected || own.map(|(_, state)| state) != states.own.get(channel) {
                    return Some(format!(
                        "client {client_index} on {node:?} has the states {summary:?} of {channel}, expected {expected:?}"
                    ));
                }
            }
        }
        None
    }

    /// Invariant: the presence route lists the last state of each connection. Removes the states from `users`.
    pub(super) fn check_listed_states(&self, channel: &str, users: &mut [Value]) -> Result<(), String> {
        let take =
            |user: &mut Value| Some((user["user"].as_str()?.to_owned(), user.as_object_mut()?.remove("states")?));
        let by_user: Vec<(String, Value)> = users.iter_mut().filter_map(take).collect();
        let states = by_user.iter().filter_map(|(user, states)| Some((user.as_str(), states.as_object()?)));
        let listed = summarize(states.flat_map(|(user, states)| states.values().map(move |state| (user, state))));
        match self.expected_states(channel) {
            expected if expected == listed => Ok(()),
            expected => Err(format!("the route lists the states {listed:?} of {channel}, not {expected:?}")),
        }
    }

    /// The subscriptions that can set a state with an operation, or else those that need the route.
    fn writers(&self, is_multiplexed: bool) -> Vec<(usize, &'static str)> {
        let writers = self.clients.iter().filter(|(_, client)| client.is_open && client.login.user.is_some());
        let writers = writers.filter(|(_, client)| client.login.is_multiplexed == is_multiplexed);
        writers
            .flat_map(|(client_index, client)| client.login.channels.iter().map(|channel| (*client_index, *channel)))
            .collect()
    }

    fn states_received(&self) -> BTreeMap<usize, u64> {
        self.clients.iter().map(|(client_index, client)| (*client_index, client.states.received)).collect()
    }
}

impl World {
    fn pick_writer(&mut self, is_multiplexed: bool) -> Option<(usize, &'static str)> {
        let writers = self.state.presence().writers(is_multiplexed);
        self.state.random.pick(&writers).copied()
    }

    fn new_state(&mut self, client_index: usize, padding: usize) -> Value {
        self.state.presence().states += 1;
        json!({"by": client_index, "n": self.state.presence().states, "padding": "x".repeat(padding)})
    }

    fn set_state(&mut self, (client_index, channel): (usize, &'static str), state: Value) {
        let Some(client) = self.state.presence().clients.get_mut(&client_index) else { return };
        let operation = json!({"op": "state", "channel": channel, "state": state});
        let mut bytes = Vec::new();
        match state {
            Value::Null => client.states.own.remove(channel),
            state => client.states.own.insert(channel, state),
        };
        frame(&mut bytes, 0x81, operation.to_string().as_bytes(), [1, 2, 3, 4]);
        self.state.client_sends(client_index, bytes);
    }

    fn set_new_state(&mut self, writer: (usize, &'static str), padding: usize) -> Value {
        let state = self.new_state(writer.0, padding);
        self.set_state(writer, state.clone());
        state
    }

    pub(super) fn change_some_states(&mut self) {
        for _ in 0..self.state.random.below(4) {
            let Some(writer) = self.pick_writer(true) else { return };
            match self.state.random.below(5) {
                0 => self.set_state(writer, Value::Null),
                choice => _ = self.set_new_state(writer, if choice == 1 { PADDING } else { 0 }),
            }
        }
    }

    fn set_reading(&mut self, client_index: usize, reading: ReadSpeed, window: usize) {
        let client = &mut self.state.model.clients[client_index];
        client.reading = reading;
        self.state.connections[client.conn_index].pipes[1].window = window;
    }

    pub(super) fn read_promptly(&mut self) {
        for client_index in self.state.presence().clients.keys().copied().collect::<Vec<_>>() {
            self.set_reading(client_index, ReadSpeed::Prompt, WINDOW_PROMPT);
        }
    }

    /// Waits for changes to propagate, and checks that every client has the current states.
    fn expect_states(&mut self, after: &str) -> Result<(), String> {
        self.run_for(PROPAGATION_TIMEOUT);
        self.state
            .presence()
            .state_difference()
            .map_or(Ok(()), |difference| Err(format!("after {after}, {difference}")))
    }

    /// Invariant: a state that is set over HTTP, through any node, reaches every client.
    fn check_state_route(&mut self) -> Result<(), String> {
        let Some((client_index, channel)) = self.pick_writer(false) else { return Ok(()) };
        let state = self.new_state(client_index, 0);
        let Some(client) = self.state.presence().clients.get_mut(&client_index) else { return Ok(()) };
        let target = format!("/connections/{}/state?token={}", client.id, client.login.token());
        let body = json!({"channel": channel, "state": state}).to_string();
        client.states.own.insert(channel, state);
        self.request_json("PUT", &target, &body)?;
        self.expect_states("a request")
    }

    fn check_flood(&mut self) -> Result<(), String> {
        let Some(writer) = self.pick_writer(true) else { return Ok(()) };
        let before = self.state.presence().states_received();
        for _ in 0..50 {
            self.set_new_state(writer, 0);
            self.run_for(10 * MILLI);
        }
        self.expect_states("a flood")?;
        // Updates are sent at most every 100 ms (`docs/presence-protocol.md#update-rate`). That allows six in half a second, and one
        // more if they were delayed in transit.
        let after = self.state.presence().states_received();
        match before.iter().filter_map(|(client_index, count)| Some(after.get(client_index)? - count)).max() {
            Some(events @ 8..) => Err(format!("updates in half a second caused {events} events")),
            _ => Ok(()),
        }
    }

    /// Invariant: clients that join while an update is held back end up with the right state if that update is then reverted.
    fn check_revert(&mut self) -> Result<(), String> {
        let Some(writer) = self.pick_writer(true) else { return Ok(()) };
        let state = self.set_new_state(writer, 0);
        let mut reverted = state.clone();
        reverted["reverted"] = true.into();
        self.set_state(writer, reverted);
        for _ in 0..2 {
            self.log_in_random_user(false);
        }
        self.run_for(70 * MILLI);
        self.set_state(writer, state);
        self.expect_states("a reverted update")
    }

    fn check_close(&mut self) -> Result<(), String> {
        let Some(writer) = self.pick_writer(true) else { return Ok(()) };
        self.set_new_state(writer, 0);
        self.run_for(500 * MILLI);
        self.state.end_presence_client(writer.0);
        self.expect_states("a close")
    }

    /// Invariant: a client that reads slowly while all set large states stays connected, and then catches up.
    fn check_slow_reader(&mut self) -> Result<(), String> {
        let Some((slow, _)) = self.pick_writer(true) else { return Ok(()) };
        let Some(Client { login, .. }) = self.state.presence().clients.get(&slow) else { return Ok(()) };
        let channels = login.channels.clone();
        let mut writers = self.state.presence().writers(true);
        writers.retain(|(_, channel)| channels.contains(channel));
        self.set_reading(slow, ReadSpeed::Slow, WINDOW_SLOW);
        for _ in 0..100_usize.div_ceil(writers.len()) {
            for writer in &writers {
                self.set_new_state(*writer, PADDING);
            }
            self.run_for(105 * MILLI);
        }
        self.read_promptly();
        self.expect_states("a pause")?;
        self.state
            .presence()
            .clients
            .get(&slow)
            .map(drop)
            .ok_or(format!("state updates disconnected slow client {slow}"))
    }

    pub(super) fn check_states(&mut self) -> Result<(), String> {
        self.check_state_route()?;
        self.check_flood()?;
        self.check_revert()?;
        self.check_slow_reader()?;
        self.check_close()?;
        self.converge()
    }
}
