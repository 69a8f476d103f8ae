//! What clients and webhooks have received, in a form in which two correct deployments agree.
//!
//! This removes only what the manual leaves open on one node too. What is specific to relays belongs in `permitted`.

use std::collections::BTreeMap;
use std::fmt;

use serde_json::Value;

use crate::kit::node::START;

/// Steps start at multiples of this many milliseconds. It divides no timeout, so a timer that fires slightly later on one side
/// still fires between the same two steps.
pub(crate) const TICK: u64 = 700;
/// Fields with a random value. Only their presence is compared.
const RANDOM_FIELDS: [&str; 4] = ["member", "secret", "token", "retryAfter"];

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Receiver {
    Client(usize),
    /// By its host.
    Webhook(String),
}

/// Values within a sequence are ordered. Values of different sequences are not.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Sequence {
    pub receiver: Receiver,
    pub channel: String,
    topic: String,
}

#[derive(Clone, Default, PartialEq)]
pub(crate) struct Observations(pub BTreeMap<Sequence, Vec<Value>>);

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn is_feed_record(value: &Value) -> bool {
    value["source"].is_object() || text(&value["name"]).starts_with("wrs.feed.")
}

/// A feed orders the messages of each source, its occupancy, and the joins and leaves of each user.
fn feed_topic(record: &Value) -> String {
    let source = text(&record["source"]["channel"]);
    match text(&record["name"]) {
        "wrs.feed.resync" => "resync".to_owned(),
        "wrs.feed.occupied" | "wrs.feed.vacated" => format!("occupancy of {source}"),
        "wrs.feed.join" | "wrs.feed.leave" => format!("{} in {source}", text(&record["user"])),
        _ => format!("messages of {source}"),
    }
}

fn topic(value: &Value) -> String {
    match text(&value["event"]) {
        // Permitted by docs/feeds.md#occupancy-and-presence: records are ordered only within a source, and not relative to its messages.
        _ if is_feed_record(value) => feed_topic(value),
        "ok" | "error" => format!("operation {}", value["id"]),
        // Permitted by docs/presence-protocol.md#follow-changes: presence events are not ordered relative to messages.
        "join" | "leave" => format!("presence of {}", text(&value["user"])),
        "state" => format!("state {} of {}", value["state"], text(&value["user"])),
        "presence" | "synced" | "expiring" => text(&value["event"]).to_owned(),
        _ => text(&value["match"]).to_owned(),
    }
}

/// The values of an object whose keys are random.
fn sorted_values(object: &Value) -> Value {
    let mut values: Vec<_> = object.as_object().unwrap().values().cloned().collect();
    values.sort_by_cached_key(Value::to_string);
    values.into()
}

fn normalize(value: &mut Value) {
    if is_feed_record(value) {
        // Permitted by docs/feeds.md#messages: sources are not ordered, so a record's place and time can differ.
        value["cursor"] = Value::Null;
        value["time"] = Value::Null;
        if value["source"].is_object() && value["source"]["cursor"].is_null() {
            value["source"]["time"] = Value::Null;
        }
    }
    match value {
        Value::Array(items) => {
            if items.first().is_some_and(is_feed_record) {
                items.sort_by_cached_key(feed_topic);
            } else if items.first().is_some_and(|item| item["url"].is_string()) {
                // Webhooks are listed by their random ids.
                items.sort_by_cached_key(|webhook| webhook["url"].to_string());
            }
            for item in items {
                normalize(item);
            }
        }
        Value::Object(fields) => {
            if fields.contains_key("pattern") {
                // A channel's id is random, and `shared` repeats the configuration.
                fields.remove("id");
                fields.remove("shared");
            }
            if fields.get("format").is_some_and(|format| format == "raw") {
                // Permitted by docs/webhooks.md#raw-format: a gap causes no request, so the position races with the response.
                fields.remove("cursor");
                fields.remove("lag");
            }
            for (name, field) in fields.iter_mut().filter(|(_, field)| !field.is_null()) {
                normalize(field);
                match (name.as_str(), field) {
                    (name, field) if RANDOM_FIELDS.contains(&name) => *field = "random".into(),
                    ("time", field) => {
                        *field = format!("tick {}", (field.as_u64().unwrap() - START * 1_000) / TICK).into()
                    }
                    ("states", field) => *field = sorted_values(field),
                    _ => {}
                }
            }
        }
        _ => {}
    }
}

impl Observations {
    /// `channel` applies unless the value names its own.
    pub(crate) fn add(&mut self, receiver: Receiver, channel: &str, mut value: Value) {
        let channel = value["channel"].as_str().unwrap_or(channel).to_owned();
        let sequence = Sequence { receiver, channel, topic: topic(&value) };
        normalize(&mut value);
        self.0.entry(sequence).or_default().push(value);
    }

    /// Removes the presence events that race with the end of their subscription, as they do between the shards of one node: the
    /// member list of a closed stream with its states, and the cleared states of members that are disconnected in the same step.
    pub(crate) fn remove_presence_of_ended_subscriptions(&mut self) {
        let ends = self.values().filter(|(_, value)| matches!(value["code"].as_u64(), Some(4000..)));
        let ends: Vec<(Sequence, bool)> =
            ends.map(|(sequence, value)| (sequence.clone(), value["code"] == 4410)).collect();
        // Permitted by docs/presence-protocol.md#follow-changes: presence events are not ordered relative to messages, so the end can overtake them.
        self.0.retain(|sequence, _| {
            let can_race = |is_closed_stream: bool| {
                let state_prefix = if is_closed_stream { "state " } else { "state null " };
                sequence.topic == "presence" || sequence.topic.starts_with(state_prefix)
            };
            // The end of a whole connection names no channel.
            let is_ended_by = |end: &Sequence| {
                end.receiver == sequence.receiver && (end.channel.is_empty() || end.channel == sequence.channel)
            };
            !ends.iter().any(|(end, is_closed_stream)| is_ended_by(end) && can_race(*is_closed_stream))
        });
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = (&Sequence, &Value)> {
        self.0.iter().flat_map(|(sequence, values)| values.iter().map(move |value| (sequence, value)))
    }
}

impl fmt::Display for Sequence {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        match &self.receiver {
            Receiver::Client(client) => write!(out, "client {client}")?,
            Receiver::Webhook(host) => write!(out, "webhook {host}")?,
        }
        for part in [&self.channel, &self.topic].into_iter().filter(|part| !part.is_empty()) {
            write!(out, ", {part}")?;
        }
        Ok(())
    }
}
