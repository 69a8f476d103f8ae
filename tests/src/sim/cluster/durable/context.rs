//! The state that all clients of a durable run share.

use std::fmt::Debug;

use serde_json::Value;

use super::connection::{Connection, Target};
use super::ledger::Ledger;
use super::tasks::Tasks;
use crate::sim::cluster::plan::pick;
use crate::sim::cluster::world::World;

/// The `size` of the history of [`Kind::Short`].
pub(super) const SHORT_SIZE: u64 = 4;

/// A run has one channel of each kind.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    /// A history that keeps all messages.
    Complete,
    /// A history that keeps all messages, and is closed during one of the faults.
    Closable,
    /// A history that keeps a few messages, so that readers get gaps.
    Short,
    Queue,
}

impl Kind {
    pub(super) const ALL: [Kind; 4] = [Kind::Complete, Kind::Closable, Kind::Short, Kind::Queue];
    pub(super) const HISTORIES: [Kind; 3] = [Kind::Complete, Kind::Closable, Kind::Short];
}

#[derive(Clone, Debug)]
pub(super) struct Channel {
    id: String,
    token: String,
}

impl Channel {
    pub(super) fn from_response(body: &Value) -> Channel {
        Channel { id: text(&body["data"]["id"]), token: text(&body["token"]) }
    }

    /// A message for this channel in `POST /messages`.
    pub(super) fn batch_entry(&self, data: &str) -> Value {
        serde_json::json!({"channels": [self.id], "token": self.token, "data": data})
    }

    /// A path below the channel, to which `&name=value` can be appended.
    pub(super) fn path(&self, suffix: &str) -> String {
        format!("/channels/{}{suffix}?token={}", self.id, self.token)
    }
}

pub(super) fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

/// A simulated client, which lives for one request or for the whole run.
pub(super) trait Client: Debug {
    /// Handles what has arrived, and perhaps sends something. Returns true when the client is done.
    fn poll(&mut self, cx: &mut Context) -> Result<bool, String>;

    /// False for a subscriber of [`Kind::Complete`] that has not reached `offset`.
    fn has_read(&self, _offset: u64) -> bool {
        true
    }

    fn stays_until_the_end(&self) -> bool {
        false
    }
}

/// The phases of a run, in order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Phase {
    Faults,
    /// No new messages are published, and workers ack all tasks.
    Settling,
    /// The ledgers have all messages. Subscribers finish once they have caught up, and other clients finish at once.
    Ending,
}

pub(super) struct Context {
    pub(super) world: World,
    pub(super) phase: Phase,
    /// The node that is about to fail. It gets more than its share of the requests.
    pub(super) victim: Option<usize>,
    /// Whether each round sets the nodes' wall clocks to wrong times.
    pub(super) moves_clocks: bool,
    pub(super) channels: Vec<Channel>,
    pub(super) tasks: Tasks,
    ledgers: [Ledger; Kind::ALL.len()],
    last_message: u64,
}

impl Context {
    pub(super) fn new(world: World) -> Context {
        let (channels, tasks, ledgers) = Default::default();
        Context {
            world,
            phase: Phase::Faults,
            victim: None,
            moves_clocks: false,
            channels,
            tasks,
            ledgers,
            last_message: 0,
        }
    }

    pub(super) fn now(&self) -> u64 {
        self.world.state.now()
    }

    pub(super) fn below(&mut self, bound: u64) -> u64 {
        self.world.state.random.below(bound)
    }

    pub(super) fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        pick(&mut self.world.state.random, choices)
    }

    pub(super) fn ledger(&mut self, kind: Kind) -> &mut Ledger {
        &mut self.ledgers[kind as usize]
    }

    pub(super) fn path(&self, kind: Kind, suffix: &str) -> String {
        self.channels[kind as usize].path(suffix)
    }

    /// A publish on `/connect` as `wrs.js` sends it. The message is also its id and its key.
    pub(super) fn keyed_publish(&self, kind: Kind, message: &str, pipeline: u64) -> String {
        let Channel { id, token } = &self.channels[kind as usize];
        let key = key_of(message);
        let operation = serde_json::json!({
            "op": "publish", "id": message, "channel": id, "token": token, "data": message, "key": key, "pipeline": pipeline,
        });
        operation.to_string()
    }

    pub(super) fn new_message(&mut self) -> String {
        self.last_message += 1;
        format!("message {}", self.last_message)
    }

    /// Any shard of any node, which may be down.
    pub(super) fn target(&mut self) -> Target {
        let any = self.below(self.world.state.plan.slots as u64) as usize;
        let slot = self.victim.filter(|_| self.below(3) == 0).unwrap_or(any);
        (slot, self.below(self.world.state.plan.shards[slot].into()) as usize)
    }

    pub(super) fn request(&mut self, line: &str, headers: &str, body: &str) -> Connection {
        let target = self.target();
        Connection::request(&mut self.world, target, line, headers, body)
    }

    pub(super) fn websocket(&mut self, kind: Kind, query: &str, headers: &str) -> Connection {
        let target = self.target();
        let path = self.path(kind, "/connect") + query;
        Connection::websocket(&mut self.world, target, &path, headers)
    }
}

/// The idempotency key of a message from [`Context::new_message`]. Groups of messages alternate between own and numbered keys.
pub(super) fn key_of(message: &str) -> String {
    let number = message.strip_prefix("message ").and_then(|number| number.parse::<u64>().ok());
    match number.map(|number| (number / 16, number % 16)) {
        Some((publisher, sequence)) if publisher % 2 == 1 => format!("~{publisher:022}.{sequence}.0"),
        _ => message.replace(' ', "-"),
    }
}
