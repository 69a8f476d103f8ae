//! The backend that reads the feed. It archives messages and mirrors the occupancy, and resumes on any relay.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::names::{FEED, parse_room};
use super::presence::{ANYBODY, ExpectedPresence, ROOMS, Users, parse_user};
use super::publishers::{Backlog, Message, OrderCheck, parse_number};
use super::stage::{Check, Stage, ensure};
use crate::sim::shared::connection::{Connection, parse_cursor};

#[derive(Default)]
pub(crate) struct Consumer {
    connection: Option<Connection>,
    /// When it last subscribed.
    started: u64,
    cursor: Option<Value>,
    backlog: Backlog,
    /// The messages whose relay may not have known the feed yet, and when the last gap of each source has arrived.
    unmarked: BTreeSet<u64>,
    gaps: BTreeMap<String, u64>,
    order_check: OrderCheck,
    /// The `source.cursor` and the time of each message's first record.
    copies: BTreeMap<u64, (Value, u64)>,
    /// The time and the message of each record.
    records: BTreeSet<(u64, u64)>,
    rooms: [Users; ROOMS],
    /// The engine's time of the newest record. Older ones are repeated after a gap.
    newest_time: u64,
    /// When the feed itself last had a gap.
    reset_at: Option<u64>,
    /// When the last new `resync` has arrived.
    pub resynced_at: Option<u64>,
}

impl Consumer {
    pub(crate) fn expect(&mut self, stage: &Stage, message: &Message) {
        self.backlog.expect(stage, message);
    }

    pub(crate) fn expect_or_gap(&mut self, stage: &Stage, message: &Message) {
        self.unmarked.insert(message.number);
        self.backlog.expect(stage, message);
    }

    /// A relay reports such a message once it learns of the feed, which it cannot do after it has ended.
    fn forget_unmarked(&mut self, stage: &Stage) {
        self.backlog.forget(|message| {
            let has_gap = |source: &str| self.gaps.get(source).is_some_and(|arrived| *arrived >= message.sent);
            // Permitted by docs/spec/relays.md#when-relays-or-the-engine-fail: a gap instead of the message, or nothing if its relay has
            // ended first.
            let is_excused = has_gap(&message.channel) || has_gap(FEED) || stage.removed.contains_key(&message.relay);
            is_excused && self.unmarked.contains(&message.number)
        });
    }

    pub(crate) fn reconnect(&mut self, stage: &mut Stage) {
        if let Some(connection) = self.connection.take() {
            connection.close(stage.relays());
        }
        let (connection, since) = (stage.connect(), self.cursor.clone().unwrap_or("all".into()));
        connection.send(stage.relays(), &json!({"op": "subscribe", "channel": FEED, "since": since}));
        self.connection = Some(connection);
        self.started = stage.now();
    }

    pub(crate) fn step(&mut self, stage: &mut Stage, presence: &ExpectedPresence) -> Check {
        let Some(connection) = &mut self.connection else {
            self.reconnect(stage);
            return Ok(());
        };
        let (relay, objects) = (connection.relay, connection.receive(stage.relays()));
        let mut must_reconnect = stage.has_ended(connection)? || stage.is_isolated(relay);
        for object in objects {
            match object["event"].as_str() {
                Some("hello") => continue,
                Some("error") if object["status"] == 503 && stage.may_refuse(relay) => must_reconnect = true,
                // Permitted by docs/spec/relays.md#when-relays-or-the-engine-fail: a feed that the engine has lost is absent until it is
                // created again.
                Some("error") if object["status"] == 404 && !stage.knew_feed(relay, self.started) => {
                    must_reconnect = true
                }
                Some("open") if object["resume"] != "gap" => {}
                // Permitted by docs/spec/relays.md#resets: a gap, and then all stored messages again.
                Some("open" | "gap") if stage.has_reset() => {
                    self.rooms = [0; ROOMS];
                    self.reset_at = Some(stage.now());
                }
                Some(_) => return Err(format!("an unexpected event: {object}")),
                None => self.apply(stage, presence, relay, &object).map_err(|why| format!("{why}: {object}"))?,
            }
            self.cursor = object.get("cursor").cloned().or(self.cursor.take());
        }
        if must_reconnect {
            self.reconnect(stage);
        } else if stage.is_overdue(self.started, 0) {
            self.forget_unmarked(stage);
            self.backlog.check(stage, stage.due.deliveries)?;
            for (room, users) in self.rooms.iter().enumerate() {
                presence.check_list(stage, room, *users, Users::MAX)?;
            }
        }
        Ok(())
    }

    fn apply(&mut self, stage: &mut Stage, presence: &ExpectedPresence, relay: usize, record: &Value) -> Check {
        let time = record["time"].as_u64().unwrap();
        let is_new = time > self.newest_time || time == self.newest_time && !stage.has_reset();
        self.newest_time = self.newest_time.max(time);
        let Some(name) = record["name"].as_str().and_then(|name| name.strip_prefix("wrs.feed.")) else {
            let (source, number) = (&record["source"], parse_number(&record["data"]));
            let is_first = self.backlog.receive(stage, number);
            let (cursor, copied) = self.copies.entry(number).or_insert((source["cursor"].clone(), time));
            ensure!(*cursor == source["cursor"], "its first copy had the cursor {cursor}");
            // After a gap in the feed, this reads the same records again.
            let is_repeat = self.records.insert((time, number)) && !is_first;
            ensure!(!is_repeat || stage.may_repeat(*copied - stage.unix_time_of(0)), "the source is replayed");
            stage.count(if is_first { "copied messages" } else { "repeated copies" });
            // Permitted by docs/spec/relays.md#when-relays-or-the-engine-fail: the feed can lose records that were copied, if its reader
            // gets a gap.
            let may_skip = stage.has_reset() && stage.lost_at.is_some() && self.reset_at >= Some(stage.failed_at);
            return self.order_check.check(
                may_skip,
                source["channel"].as_str().unwrap(),
                parse_cursor(&source["cursor"]),
                number,
            );
        };
        match name {
            "resync" => {
                ensure!(self.resynced_at.is_none() || stage.has_reset_rows(), "a resync without a reset of the engine");
                self.rooms = [0; ROOMS];
                if time + 1 >= stage.unix_time_of(stage.failed_at) {
                    self.resynced_at = Some(stage.now());
                    stage.count("resyncs");
                }
            }
            "gap" => {
                // Permitted by docs/spec/relays.md#when-relays-or-the-engine-fail: a gap for each source with waiting messages.
                ensure!(stage.has_reset(), "a gap without a reset of the engine");
                self.gaps.insert(record["source"]["channel"].as_str().unwrap().to_owned(), stage.now());
            }
            "occupied" | "vacated" | "join" | "leave" => {
                let (room, user) = (parse_room(&record["source"]["channel"]), parse_user(&record["user"]));
                let arrives = matches!(name, "occupied" | "join");
                // Permitted by docs/spec/relays.md#when-relays-or-the-engine-fail: a user who has just closed a second connection can seem
                // to leave.
                let is_excused = !arrives && presence.has_closed_around_reset(stage, room, user);
                if is_new && !is_excused && stage.is_overdue(self.started, 0) {
                    presence.check_change(stage, relay, room, user, arrives)?;
                    stage.count(if arrives { "arrivals in the feed" } else { "departures in the feed" });
                }
                match (arrives, user) {
                    (true, _) => self.rooms[room] |= 1 << user,
                    (false, ANYBODY) => self.rooms[room] = 0,
                    (false, _) => self.rooms[room] &= !(1 << user),
                }
            }
            _ => return Err("an unexpected record".to_owned()),
        }
        Ok(())
    }
}
