//! A dashboard that mirrors the latest value of each device through a wildcard, as the manual says.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::publishers::{Backlog, Message, parse_number};
use super::stage::{Check, Stage, ensure};
use crate::sim::shared::connection::{Connection, parse_cursor};

struct Entry {
    number: u64,
    /// `None` after a reconnect, because the new relay may lag behind the old one.
    cursor: Option<(String, u64)>,
    is_stale: bool,
}

#[derive(Default)]
pub(crate) struct Mirror {
    connection: Option<Connection>,
    entries: BTreeMap<String, Entry>,
    /// When it has subscribed, or got its last `open` or `gap`.
    started: u64,
    is_open: bool,
    is_synced: bool,
    backlog: Backlog,
    /// When each channel was last removed.
    removed: BTreeMap<String, u64>,
}

impl Mirror {
    pub(crate) fn expect(&mut self, stage: &Stage, message: &Message) {
        if self.is_open && message.sent > self.started && self.removed.get(&message.channel) < Some(&message.sent) {
            self.backlog.expect(stage, message);
        }
    }

    /// A message that precedes the success of a `DELETE` can be deleted with its channel.
    pub(crate) fn on_deleted(&mut self, stage: &Stage, channel: &str) {
        self.removed.insert(channel.to_owned(), stage.now());
        // Permitted by docs/wildcards.md#order-and-delivery: a message that races with its channel's deletion can be lost.
        self.backlog.forget(|message| message.channel == channel);
    }

    pub(crate) fn reconnect(&mut self, stage: &mut Stage) {
        if let Some(connection) = self.connection.take() {
            connection.close(stage.relays());
        }
        let connection = self.connection.insert(stage.connect());
        connection.send(stage.relays(), &json!({"op": "subscribe", "channel": "device:*", "since": -1}));
        for entry in self.entries.values_mut() {
            // Permitted by docs/wildcards.md#resume: the values of the new relay can be older.
            entry.cursor = None;
        }
        self.restart(stage, false);
    }

    fn restart(&mut self, stage: &Stage, is_open: bool) {
        self.started = stage.now();
        self.is_open = is_open;
        self.is_synced = false;
        for entry in self.entries.values_mut() {
            entry.is_stale = true;
        }
        // Permitted by docs/wildcards.md#order-and-delivery: messages can be missing before a gap or a reconnect.
        self.backlog.forget(|_| true);
    }

    pub(crate) fn step(&mut self, stage: &mut Stage) -> Check {
        let Some(connection) = &mut self.connection else {
            self.reconnect(stage);
            return Ok(());
        };
        let (relay, objects) = (connection.relay, connection.receive(stage.relays()));
        let mut must_reconnect = stage.has_ended(connection)?;
        for object in objects {
            // Permitted by docs/spec/relays.md#when-the-engine-is-full-or-refuses-writes: a full Redis 8 refuses new subscriptions.
            must_reconnect |=
                object["status"] == 503 && (stage.may_refuse(relay) || stage.is_only_full && !self.is_open);
            if !must_reconnect {
                self.apply(stage, relay, &object).map_err(|why| format!("{why} on relay {relay}: {object}"))?;
            }
        }
        if must_reconnect {
            self.reconnect(stage);
        } else if !stage.is_isolated(relay) {
            let is_overdue = stage.is_overdue(self.started, stage.due.arrivals);
            ensure!(self.is_synced || !is_overdue, "relay {relay} has not finished a snapshot");
            self.backlog.check(stage, stage.due.arrivals)?;
        }
        Ok(())
    }

    fn apply(&mut self, stage: &mut Stage, relay: usize, object: &Value) -> Check {
        let channel = object["channel"].as_str().unwrap_or_default();
        match object["event"].as_str() {
            Some("hello") => {}
            Some("open") => self.restart(stage, true),
            // Permitted by docs/spec/relays.md#wildcards-on-relays: a gap after a lost connection, a failover or a moved slot.
            Some("gap") if stage.may_refuse(relay) => {
                stage.count("gaps of wildcards");
                self.restart(stage, true);
            }
            Some("synced") if object["truncated"] == false => {
                stage.count("snapshots");
                self.entries.retain(|_, entry| !entry.is_stale);
                self.is_synced = true;
            }
            Some("removed") => {
                stage.count("removals");
                self.entries.remove(channel);
                self.on_deleted(stage, channel);
            }
            Some(_) => return Err("an unexpected event".to_owned()),
            None => {
                let (number, cursor) = (parse_number(&object["data"]), parse_cursor(&object["cursor"]));
                let old = self.entries.get(channel).and_then(|old| old.cursor.as_ref());
                ensure!(
                    old.is_none_or(|old| old.0 != cursor.0 || old.1 <= cursor.1),
                    "an older value follows a newer one"
                );
                self.backlog.receive(stage, number);
                self.entries.insert(channel.to_owned(), Entry { number, cursor: Some(cursor), is_stale: false });
            }
        }
        Ok(())
    }

    /// Compares it with the engine's values, after a time without publishes.
    pub(crate) fn check_values(&self, stage: &Stage, stored: &BTreeMap<String, u64>) -> Check {
        if !self.is_synced {
            return Ok(());
        }
        for (channel, number) in stored {
            let mirrored = self.entries.get(channel).map(|entry| entry.number);
            ensure!(mirrored == Some(*number), "a mirror has {mirrored:?} for {channel}, and the engine {number}");
        }
        // Permitted by docs/spec/channels.md#snapshots: an evicted message causes no event, and is only missing from later snapshots.
        let surplus = self.entries.keys().find(|channel| !stored.contains_key(*channel));
        ensure!(surplus.is_none() || stage.may_have_lost(self.started), "a mirror still has {surplus:?}");
        Ok(())
    }
}
