//! The publishers of a feed run, and the check that a feed has copied their messages.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::AUTH;
use crate::sim::cluster::durable::connection::Connection;
use crate::sim::cluster::durable::context::{Context, text};

/// The number of sources of each kind. Most get no message after a fault, so only their stored position can make a feed copy
/// them.
const SOURCES: u64 = 8;

pub(super) fn offset(cursor: &str) -> Result<u64, String> {
    cursor
        .split_once('-')
        .and_then(|(_, offset)| offset.parse().ok())
        .ok_or_else(|| format!("{cursor:?} is not a cursor"))
}

#[derive(Default)]
pub(super) struct Messages {
    /// The pending publishes, each with its source and its text.
    pending: Vec<(Connection, String, String)>,
    /// The texts of the confirmed messages, by source and cursor.
    confirmed: BTreeMap<(String, String), String>,
    /// The texts of the messages that got 503.
    refused: BTreeSet<String>,
}

impl Messages {
    pub(super) fn publish_any(&mut self, cx: &mut Context) {
        let source = format!("{}:{}", cx.pick(&["memory", "disk"]), cx.below(SOURCES));
        self.publish(cx, source);
    }

    pub(super) fn publish(&mut self, cx: &mut Context, source: String) {
        let message = cx.new_message();
        self.pending.push((
            cx.request(&format!("POST /channels/{source}/messages?{AUTH}"), "", &message),
            source,
            message,
        ));
    }

    pub(super) fn confirm(&mut self, source: &str, cursor: &str, message: &str) {
        self.confirmed.insert((source.to_owned(), cursor.to_owned()), message.to_owned());
    }

    pub(super) fn poll(&mut self, cx: &mut Context) -> Result<(), String> {
        for (mut connection, source, message) in std::mem::take(&mut self.pending) {
            match connection.reply(&mut cx.world) {
                None => self.pending.push((connection, source, message)),
                Some(reply) if reply.status == 200 => {
                    self.confirm(&source, &text(&reply.body["data"]["cursor"]), &message)
                }
                // Permitted by docs/publish.md#retry-safely: 503 if the message was not published.
                Some(reply) if reply.status == 503 => _ = self.refused.insert(message),
                Some(reply) => ensure!(reply.is_unknown(), "a publish to {source} got {reply:?}"),
            }
        }
        Ok(())
    }

    pub(super) fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    pub(super) fn memory_sources(&self) -> BTreeSet<String> {
        self.confirmed.keys().map(|(source, _)| source.clone()).filter(|source| source.starts_with("memory:")).collect()
    }

    /// Stops expecting the messages of a source's earlier logs. `end` is its current cursor.
    pub(super) fn forget_earlier_logs(&mut self, source: &str, end: &str) {
        let is_current = |cursor: &str| cursor.split('-').next() == end.split('-').next();
        // Permitted by docs/feeds.md#messages: a history in memory that is reset loses its waiting messages.
        self.confirmed.retain(|(channel, cursor), _| channel != source || is_current(cursor));
    }

    /// Invariant: every confirmed message has a copy, no refused one has, and the first copies of each log are contiguous and in
    /// order. Returns the number of confirmed messages.
    pub(super) fn check(&self, records: &[Value]) -> Result<usize, String> {
        let (mut copies, mut ends) = (BTreeMap::new(), BTreeMap::new());
        for record in records.iter().filter(|record| record["source"]["cursor"].is_string()) {
            ensure!(record["name"].is_null(), "no message was evicted, but the feed has {record}");
            ensure!(!self.refused.contains(&text(&record["data"])), "{record} was refused with 503");
            let (source, cursor) = (text(&record["source"]["channel"]), text(&record["source"]["cursor"]));
            let end = ends.entry((source.clone(), cursor.split('-').next().map(str::to_owned))).or_insert(0);
            ensure!(offset(&cursor)? <= *end + 1, "the first copy of {record} leaves a gap after offset {end}");
            *end = offset(&cursor)?.max(*end);
            // Permitted by docs/feeds.md#messages: a copy can be repeated.
            let first = copies.entry((source, cursor)).or_insert(&record["data"]);
            ensure!(**first == record["data"], "{record} was first copied as {first}");
        }
        for (position, message) in &self.confirmed {
            let copy = copies.get(position);
            ensure!(copy.is_some_and(|copy| *copy == message), "the copy of {message:?} at {position:?} is {copy:?}");
        }
        Ok(self.confirmed.len())
    }
}
