//! Generates a seed's steps. It takes cursors and ids from what the clients have observed, as an application does.
//!
//! Each seed uses a few channels and leaves out some kinds of steps, so that the others meet more often (swarm testing). Two
//! actions never race if one node may order them either way.

mod management;
mod publishes;
mod subscriptions;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde_json::Value;

use super::action::{Action, CHANGING_USER, Caller, RELAYS, Request, Step};
use super::observations::{Observations, Receiver};
use super::settings;
use crate::sim::random::Random;

const STEPS: usize = 50;
const LINGER_SECONDS: u64 = 3;
const USERS: [&str; 2] = ["ada", CHANGING_USER];
const CHANNELS: [&str; 6] = ["room:1", "room:2", "news:top", "news:eu", "stream:ada:1", "private:1"];
const FEEDS: [&str; 2] = ["feed:all", "feed:messages"];

/// Returns `None` if the step is not possible now.
type StepKind = fn(&mut Generator) -> Option<Step>;

/// Each kind of step, with its weight.
const STEP_KINDS: &[(u32, StepKind)] = &[
    (10, Generator::publish),
    (5, Generator::publish_batch),
    (4, Generator::publish_to_many),
    (6, Generator::publish_on_socket),
    (2, Generator::close_stream),
    (3, Generator::publish_and_delete),
    (7, Generator::read),
    (3, Generator::long_poll),
    (5, Generator::describe),
    (7, Generator::subscribe_to_one),
    (4, Generator::connect),
    (9, Generator::subscribe),
    (2, Generator::unsubscribe),
    (4, Generator::disconnect),
    (4, Generator::set_state),
    (2, Generator::refresh_token),
    (2, Generator::create),
    (2, Generator::delete),
    (3, Generator::manage_feed),
    (5, Generator::manage_webhooks),
    (2, Generator::manage_revocations),
    (3, Generator::recheck),
    (1, Generator::close_connection),
    (2, Generator::edit_namespace),
    (8, Generator::drop_entries),
    (4, Generator::wait),
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Transport {
    /// `/connect`.
    Multiplexed,
    /// A WebSocket on one channel.
    Socket,
    Stream,
    LongPoll,
}

#[derive(Clone)]
struct Connection {
    client: usize,
    transport: Transport,
    caller: Caller,
    channel: String,
    /// The alias of its id.
    id: Option<String>,
}

pub(crate) struct Generator {
    random: Random,
    weights: Vec<u32>,
    channels: Vec<&'static str>,
    /// The namespaces, with the current limits of their histories.
    namespaces: Value,
    /// The steps that come before the next random one.
    planned: VecDeque<Step>,
    remaining_steps: usize,
    /// The time of the current step.
    seconds: u64,
    /// Numbers clients, operations and messages.
    last_number: usize,
    connections: Vec<Connection>,
    cursors: BTreeMap<String, Vec<String>>,
    /// The channel and the alias of each webhook that was created.
    webhooks: Vec<(String, String)>,
    /// The channels that may have a webhook.
    with_webhooks: BTreeSet<&'static str>,
    has_occupancy_feed: bool,
    /// Until when a user who has left a channel may still be shown.
    lingers_until: u64,
    short_wait_seconds: u64,
    may_wait_long: bool,
}

impl Generator {
    pub(crate) fn new(mut random: Random) -> Self {
        let weights = STEP_KINDS.iter().map(|(weight, _)| if random.below(5) == 0 { 0 } else { *weight }).collect();
        let mut channels = CHANNELS.to_vec();
        random.shuffle(&mut channels);
        channels.truncate(random.between(1, 4) as usize);
        let may_wait_long = random.below(12) == 0;
        let mut generator = Generator {
            random,
            weights,
            channels,
            namespaces: settings::namespaces(),
            planned: VecDeque::new(),
            remaining_steps: STEPS,
            seconds: 0,
            last_number: 0,
            connections: Vec::new(),
            cursors: BTreeMap::new(),
            webhooks: Vec::new(),
            with_webhooks: BTreeSet::new(),
            has_occupancy_feed: false,
            lingers_until: 0,
            short_wait_seconds: 0,
            may_wait_long,
        };
        generator.plan_start();
        generator
    }

    fn plan_start(&mut self) {
        let rights = USERS.map(|user| Action::SetRights { user, channel: "private:1", rights: &["receive", "send"] });
        let mut step = rights.to_vec();
        if !self.one_in(3) {
            step.extend(self.create_feed(FEEDS[0]));
        }
        self.planned.push_back(step);
    }

    /// Reads what is stored, after every pending departure.
    fn plan_end(&mut self) {
        self.planned.push_back(vec![Action::Wait { seconds: 3 }]);
        let channels = [&self.channels[..], &FEEDS].concat();
        let reads = channels.iter().map(|channel| format!("GET /channels/{channel}/messages?limit=1000"));
        let step = reads.map(|target| self.operator(target)).collect();
        self.planned.push_back(step);
        // This is expensive, and leaves many channels behind.
        if self.one_in(30) {
            let steps = self.read_beyond_creation_quotas();
            self.planned.extend(steps);
        }
    }

    pub(crate) fn next_step(&mut self) -> Option<Step> {
        while self.planned.is_empty() && self.remaining_steps > 0 {
            let (_, kind) = STEP_KINDS[self.random.weighted(&self.weights)];
            let Some(step) = kind(self) else { continue };
            self.planned.push_front(step);
            self.remaining_steps -= 1;
            if self.remaining_steps == 0 {
                self.plan_end();
            }
        }
        self.planned.pop_front()
    }

    /// Takes the result of a step, which has ended at `seconds`.
    pub(crate) fn learn(&mut self, observations: &Observations, seconds: u64) {
        self.seconds = seconds;
        for (sequence, value) in observations.values() {
            let Receiver::Client(client) = sequence.receiver else { continue };
            let data = &value["body"]["data"];
            if let Some(cursor) = [value, &value["body"], data].iter().find_map(|object| object["cursor"].as_str()) {
                self.cursors.entry(sequence.channel.clone()).or_default().push(cursor.to_owned());
            }
            if let Some(id) = data["id"].as_str().filter(|_| value["status"] == 201) {
                self.webhooks.push((sequence.channel.clone(), id.to_owned()));
            }
            if value.get("end").is_some() || value["event"] == "unsubscribed" {
                self.note_departure();
            }
            if value.get("end").is_some() || value.get("body").is_some() {
                self.connections.retain(|connection| connection.client != client);
            }
            let id = value["client"].as_str().or(value["headers"]["wrs-client-id"].as_str());
            if let Some((connection, id)) = self.connections.iter_mut().find(|open| open.client == client).zip(id) {
                connection.id = Some(id.to_owned());
            }
        }
    }

    fn note_departure(&mut self) {
        self.lingers_until = self.seconds + LINGER_SECONDS;
    }

    /// Whether a new presence list has a user who has just left depends on the subscriber's shard, on one node too.
    fn has_uncertain_presence(&self, channel: &str) -> bool {
        self.seconds <= self.lingers_until && (channel.starts_with("room:") || channel.starts_with("private:"))
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.random.below(count) == 0
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        self.random.pick(choices).unwrap().clone()
    }

    fn number(&mut self) -> usize {
        self.last_number += 1;
        self.last_number
    }

    fn channel(&mut self) -> &'static str {
        self.random.pick(&self.channels).unwrap()
    }

    fn channel_or_feed(&mut self) -> &'static str {
        if self.one_in(5) { FEEDS[self.random.weighted(&[3, 1])] } else { self.channel() }
    }

    /// The token is old, new, or new and about to expire.
    fn with_token(&mut self, name: &'static str) -> Caller {
        match self.random.weighted(&[2, 5, 1]) {
            0 => Caller::user(name),
            1 => Caller::User { name, issued: self.seconds, expires: 86_400 },
            _ => Caller::User { name, issued: self.seconds, expires: self.seconds + 20 },
        }
    }

    /// Mostly one who has rights on the channel.
    fn caller(&mut self, channel: &str) -> Caller {
        let weights = match channel.split(':').next().unwrap() {
            "feed" => [1, 20, 1, 0],
            "news" => [8, 5, 4, 3],
            "stream" => [1, 6, 12, 1],
            _ => [1, 4, 8, 7],
        };
        match self.random.weighted(&weights) {
            0 => Caller::Anonymous,
            1 => Caller::Operator,
            user => self.with_token(USERS[user - 2]),
        }
    }

    /// Sends a request to a random relay.
    fn send(&mut self, mut request: Request) -> Action {
        request.client = self.number();
        request.relay = self.random.below(RELAYS as u64) as usize;
        Action::Request(request)
    }

    fn operator(&mut self, target: impl Into<String>) -> Action {
        self.send(Request::new(Caller::Operator, target))
    }

    fn connection(&mut self, matches: impl Fn(&Connection) -> bool) -> Option<Connection> {
        let candidates: Vec<_> = self.connections.iter().filter(|connection| matches(connection)).collect();
        self.random.pick(&candidates).map(|connection| (*connection).clone())
    }

    /// A value for `since`. The cursor is mostly one of this channel.
    fn position(&mut self, channel: &str) -> String {
        let owner = if self.one_in(10) { self.channel() } else { channel };
        let cursor = self.cursors.get(owner).and_then(|cursors| self.random.pick(cursors)).cloned();
        match cursor {
            Some(cursor) if self.random.coin() => cursor,
            // Which records of a feed are the last ones depends on the order of its sources.
            _ if FEEDS.contains(&channel) => self.pick(&["all", "now"]).to_owned(),
            _ => self.pick(&["all", "all", "now", "now", "-1", "-3", "5s"]).to_owned(),
        }
    }

    /// Whether a webhook or a long poll reads the channel, and would race with a second action of a step.
    fn has_reader(&self, channel: &str) -> bool {
        let polls =
            |connection: &Connection| connection.transport == Transport::LongPoll && connection.channel == channel;
        self.with_webhooks.contains(channel) || self.connections.iter().any(polls)
    }
}
