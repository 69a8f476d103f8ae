//! Publishes numbered messages on all relays, and keeps track of what each consumer still has to receive.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::names::FEED;
use super::stage::{Check, LAG, Stage, ensure};
use crate::sim::shared::connection::Connection;
use crate::sim::shared::stored::key_of;

/// How long a publish waits for a slot that is being moved, before it gets 503.
const REDIRECTS_MAX: u64 = 5_000;

#[derive(Clone)]
pub(crate) struct Message {
    pub number: u64,
    pub channel: String,
    pub sent: u64,
    pub relay: usize,
}

impl Message {
    /// Whether the engine has since lost data on the primary of its channel, or of the feed that copies it.
    fn may_be_lost(&self, stage: &Stage) -> bool {
        let tags = if self.channel.starts_with("device:") { &["device:*"][..] } else { &[&self.channel, FEED] };
        let has_hit = |primary| tags.iter().any(|tag| stage.fleet.engine.primary_of(&key_of(tag)) == primary);
        stage.may_have_lost(self.sent) && stage.only_reset_primary.is_none_or(has_hit)
    }
}

pub(crate) fn parse_number(data: &Value) -> u64 {
    let number = data.as_str().and_then(|data| data.trim_matches(['<', '>']).parse().ok());
    number.unwrap_or_else(|| panic!("{data} is not a message"))
}

#[derive(Default)]
pub(crate) struct Publishers {
    /// The connection to each relay, and its messages without a result.
    connections: BTreeMap<usize, (Connection, BTreeMap<u64, Message>)>,
    pub last_number: u64,
    /// Whether a slot is being moved, and nothing else fails.
    pub is_slot_moving: bool,
    /// When each channel was last being erased.
    erased_at: BTreeMap<String, u64>,
}

impl Publishers {
    pub(crate) fn publish(&mut self, stage: &mut Stage, relay: usize, channel: &str) {
        let connect = || (Connection::connect(stage.relays(), relay), BTreeMap::new());
        let (connection, pending) = self.connections.entry(relay).or_insert_with(connect);
        self.last_number += 1;
        let number = self.last_number;
        let operation = json!({"op": "publish", "id": number, "channel": channel, "data": format!("<{number}>")});
        connection.send(stage.relays(), &operation);
        pending.insert(number, Message { number, channel: channel.to_owned(), sent: stage.now(), relay });
    }

    pub(crate) fn on_erasing(&mut self, stage: &Stage, channel: &str) {
        self.erased_at.insert(channel.to_owned(), stage.now());
    }

    /// Returns the messages that have been confirmed.
    pub(crate) fn step(&mut self, stage: &mut Stage) -> Result<Vec<Message>, String> {
        let (mut confirmed, mut ended) = (Vec::new(), Vec::new());
        for (relay, (connection, pending)) in &mut self.connections {
            for object in connection.receive(stage.relays()).iter().filter(|object| object["event"] != "hello") {
                let message = object["id"].as_u64().and_then(|number| pending.remove(&number));
                let may_fail = stage.may_refuse(*relay);
                match (message, object["status"].as_u64()) {
                    (Some(message), None) => confirmed.push(message),
                    // Permitted by docs/errors.md#status-codes: a publish that races with a deletion finds no channel, or has an unknown
                    // outcome.
                    (Some(message), Some(404 | 503 | 504))
                        if self.erased_at.get(&message.channel) >= Some(&message.sent) => {}
                    // Permitted by docs/spec/relays.md#when-the-engine-is-full-or-refuses-writes: publishes get 503.
                    (Some(_), Some(503)) if stage.is_only_full && object["code"] == "storage-full" => {
                        stage.count("refused publishes")
                    }
                    (Some(_), Some(503)) if may_fail => stage.count("refused publishes"),
                    // Permitted by docs/errors.md#error-codes: 504 if the connection to the engine ends.
                    (Some(_), Some(504)) if may_fail && !self.is_slot_moving => stage.count("unconfirmed publishes"),
                    _ => return Err(format!("a publisher on relay {relay} gets {object}")),
                }
            }
            if stage.has_ended(connection)? {
                ended.push(*relay);
            }
            for message in pending.values().filter(|_| !stage.is_isolated(*relay)) {
                // Permitted by docs/spec/relays.md#shares-of-the-engine: a publish can wait behind others of its channel, which wait for
                // their slot.
                let due = if self.is_slot_moving { message.sent + 2 * REDIRECTS_MAX + LAG } else { stage.due.arrivals };
                ensure!(
                    !stage.is_overdue(message.sent, due),
                    "message {} has no result on relay {relay}",
                    message.number
                );
            }
        }
        self.connections.retain(|relay, _| !ended.contains(relay));
        Ok(confirmed)
    }
}

/// The confirmed messages that a consumer has not received.
#[derive(Default)]
pub(crate) struct Backlog {
    /// Each with the time of its receipt.
    waiting: BTreeMap<u64, (Message, u64)>,
    /// The messages that it has, which can precede their receipts.
    received: BTreeSet<u64>,
    /// When it last got a message that had waited. It works through a backlog one request at a time.
    caught_up_at: u64,
}

impl Backlog {
    pub(crate) fn expect(&mut self, stage: &Stage, message: &Message) {
        if !self.received.contains(&message.number) {
            self.waiting.insert(message.number, (message.clone(), stage.now()));
        }
    }

    /// Returns false for a duplicate.
    pub(crate) fn receive(&mut self, stage: &Stage, number: u64) -> bool {
        let has_waited = self.waiting.remove(&number).is_some_and(|(_, confirmed)| stage.now() > confirmed + LAG / 2);
        // The repeats after a change of the owner are part of the backlog.
        if has_waited || self.received.contains(&number) {
            self.caught_up_at = stage.now();
        }
        self.received.insert(number)
    }

    pub(crate) fn forget(&mut self, is_excused: impl Fn(&Message) -> bool) {
        self.waiting.retain(|_, (message, _)| !is_excused(message));
    }

    /// Checks that no message is late, if the failure excuses that until `due`.
    pub(crate) fn check(&mut self, stage: &Stage, due: u64) -> Check {
        self.forget(|message| message.may_be_lost(stage));
        // Permitted by docs/webhooks.md#falling-behind: a consumer lags while it works through its backlog.
        let due = due.max(self.caught_up_at + LAG);
        match self.waiting.values().find(|(_, confirmed)| stage.is_overdue(*confirmed, due)) {
            Some((message, at)) => {
                Err(format!("message {} of {}, confirmed at {at} ms, is missing", message.number, message.channel))
            }
            None => Ok(()),
        }
    }
}

/// Checks that the messages of each history arrive in order, with repeats but without omissions.
#[derive(Default)]
pub(crate) struct OrderCheck {
    /// The messages of each channel and log, by their offset.
    logs: BTreeMap<(String, String), BTreeMap<u64, u64>>,
}

impl OrderCheck {
    pub(crate) fn check(&mut self, may_skip: bool, channel: &str, (log, offset): (String, u64), number: u64) -> Check {
        let messages = self.logs.entry((channel.to_owned(), log)).or_default();
        if let Some((last, _)) = messages.last_key_value().filter(|_| !may_skip) {
            ensure!(offset <= last + 1, "the messages after offset {last} of {channel} were skipped");
        }
        ensure!(*messages.entry(offset).or_insert(number) == number, "a cursor of {channel} names two messages");
        Ok(())
    }
}
