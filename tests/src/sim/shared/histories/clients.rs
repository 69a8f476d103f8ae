//! The simulator's clients, and the checks of what they receive.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::sim::shared::connection::{Connection, parse_cursor};
use crate::sim::shared::relay::Relay;

fn receive(connection: &mut Connection, relays: &mut [Relay]) -> Result<Vec<Value>, String> {
    let objects = connection.receive(relays);
    connection.end(relays).map_or(Ok(objects), |why| Err(format!("a client was disconnected: {why}")))
}

/// What all clients together have learned.
#[derive(Default)]
pub(crate) struct Record {
    /// The message at each cursor of each channel.
    messages: BTreeMap<(String, String), String>,
    /// The messages whose publisher got a definite result: stored or not stored.
    pub results: BTreeMap<String, bool>,
    pub deliveries: usize,
    pub resets: usize,
    pub translations: usize,
    pub unconfirmed: usize,
}

impl Record {
    fn add(&mut self, channel: &str, cursor: &str, data: &str) -> Result<(), String> {
        let known = self.messages.entry((channel.to_owned(), cursor.to_owned())).or_insert_with(|| data.to_owned());
        if known == data { Ok(()) } else { Err(format!("{cursor} of {channel} names {known} and {data}")) }
    }
}

/// Follows one channel, and resumes from its cursor on any relay.
pub(crate) struct Subscriber {
    pub channel: String,
    connection: Connection,
    /// The log id and the offset.
    position: Option<(String, u64)>,
    /// The last message since the last gap.
    newest: Option<String>,
    /// The messages since the last reset, by their offsets.
    received: BTreeMap<u64, String>,
    /// If the last reset had a translated cursor: its offset, and the messages from before the reset.
    translation: Option<(u64, BTreeMap<u64, String>)>,
    is_refused: bool,
}

impl Subscriber {
    pub(crate) fn new(relays: &mut [Relay], relay: usize, channel: String) -> Self {
        let connection = Connection::connect(relays, relay);
        Subscriber {
            channel,
            connection,
            position: None,
            newest: None,
            received: BTreeMap::new(),
            translation: None,
            is_refused: true,
        }
    }

    pub(crate) fn move_to(&mut self, relays: &mut [Relay], relay: usize) {
        self.connection.close(relays);
        self.connection = Connection::connect(relays, relay);
        self.is_refused = true;
    }

    /// Whether it has the message that the engine has last.
    pub(crate) fn has(&self, newest: Option<(u64, String)>) -> bool {
        newest.is_none_or(|(offset, data)| {
            self.position.as_ref().is_some_and(|at| at.1 == offset) && self.newest.as_ref() == Some(&data)
        })
    }

    pub(crate) fn step(&mut self, relays: &mut [Relay], record: &mut Record) -> Result<(), String> {
        if std::mem::take(&mut self.is_refused) {
            let since = self.position.as_ref().map_or("all".to_owned(), |(log, offset)| format!("{log}-{offset}"));
            self.connection.send(relays, &json!({"op": "subscribe", "channel": self.channel, "since": since}));
        }
        for object in receive(&mut self.connection, relays)? {
            self.check(&object, record).map_err(|why| format!("{why}: {object} after {:?}", self.position))?;
        }
        Ok(())
    }

    fn check(&mut self, object: &Value, record: &mut Record) -> Result<(), String> {
        let skipped = match object["event"].as_str() {
            Some("hello") => return Ok(()),
            // Permitted by docs/errors.md#error-codes: 503 while the engine is unreachable.
            Some("error") if object["status"] == 503 => {
                self.is_refused = true;
                return Ok(());
            }
            Some("open") if self.position.is_none() => None,
            // Permitted by docs/history.md#detect-missed-messages: a gap that counts the evicted messages, or reports a reset.
            Some("open" | "gap") => Some(object["lost"].as_u64()),
            Some(_) => return Err("an unexpected event".to_owned()),
            None => {
                let data = object["data"].as_str().unwrap();
                record.add(&self.channel, object["cursor"].as_str().unwrap(), data)?;
                self.newest = Some(data.to_owned());
                record.deliveries += 1;
                Some(Some(1))
            }
        };
        let (log, offset) = parse_cursor(&object["cursor"]);
        match (skipped, &self.position) {
            (Some(Some(count)), Some(before)) if (&log, offset) != (&before.0, before.1 + count) => {
                return Err("a message was skipped or repeated".to_owned());
            }
            (Some(None), Some(before)) if log == before.0 => return Err("a reset within one log".to_owned()),
            (Some(None), _) => {
                self.newest = None;
                record.resets += 1;
            }
            _ => {}
        }
        if skipped == Some(None) {
            self.on_reset(object, record)?;
        } else if let Some(data) = object["data"].as_str() {
            self.check_translation(offset, data)?;
            self.received.insert(offset, data.to_owned());
        }
        self.position = Some((log, offset));
        Ok(())
    }

    fn on_reset(&mut self, gap: &Value, record: &mut Record) -> Result<(), String> {
        let received = std::mem::take(&mut self.received);
        self.translation = None;
        let Some((log, offset)) = gap.get("translated").map(parse_cursor) else { return Ok(()) };
        let (new_log, start) = parse_cursor(&gap["cursor"]);
        let own = self.position.as_ref().map_or(0, |(_, offset)| *offset);
        if log != new_log || !(start..=own.max(start)).contains(&offset) {
            return Err("the translated cursor skips messages".to_owned());
        }
        self.translation = Some((offset, received));
        record.translations += 1;
        Ok(())
    }

    /// A client that continues at the translated cursor must neither miss this message nor get it again.
    fn check_translation(&self, offset: u64, data: &str) -> Result<(), String> {
        let Some((translated, received)) = &self.translation else { return Ok(()) };
        match received.get(&offset) {
            Some(old) if offset <= *translated && old != data => Err("the translated cursor skips it".to_owned()),
            Some(old) if offset > *translated && old == data => Err("the translated cursor repeats it".to_owned()),
            _ => Ok(()),
        }
    }
}

/// Publishes `<RELAY/CHANNEL.NUMBER>` without waiting for receipts.
pub(crate) struct Publisher {
    connection: Connection,
    last_number: u64,
    /// The channel of each message without a result.
    pending: BTreeMap<String, String>,
}

impl Publisher {
    pub(crate) fn new(relays: &mut [Relay], relay: usize) -> Self {
        Publisher { connection: Connection::connect(relays, relay), last_number: 0, pending: BTreeMap::new() }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    /// Sends `count` messages in one write.
    pub(crate) fn publish(&mut self, relays: &mut [Relay], channel: &str, count: u64, has_keys: bool) {
        let mut operations = Vec::new();
        for _ in 0..count {
            self.last_number += 1;
            let data = format!("<{}/{channel}.{:05}>", self.connection.relay, self.last_number);
            let (relay, number) = (self.connection.relay, self.last_number);
            let key = has_keys.then(|| match number / 32 {
                publisher if publisher % 2 == 0 => format!("~{relay}{publisher:021}.{}.0", number % 32),
                _ => format!("{relay}-{number}"),
            });
            operations.push(json!({"op": "publish", "id": data, "channel": channel, "data": data, "key": key}));
            self.pending.insert(data, channel.to_owned());
        }
        self.connection.send_all(relays, &operations);
    }

    pub(crate) fn step(&mut self, relays: &mut [Relay], record: &mut Record) -> Result<(), String> {
        for object in receive(&mut self.connection, relays)?.iter().filter(|object| object["event"] != "hello") {
            let pending = object["id"].as_str().and_then(|id| self.pending.remove_entry(id));
            let (data, channel) = pending.ok_or_else(|| format!("a publisher received {object}"))?;
            match (object["cursor"].as_str(), object["status"].as_u64()) {
                (Some(cursor), _) => {
                    record.add(&channel, cursor, &data)?;
                    record.results.insert(data, true);
                }
                // Permitted by docs/errors.md#status-codes: 503 for a message that is never stored.
                (None, Some(503)) => _ = record.results.insert(data, false),
                // Permitted by docs/errors.md#status-codes: after 504, the message may or may not be stored.
                (None, Some(504)) => record.unconfirmed += 1,
                _ => return Err(format!("a publisher received {object}")),
            }
        }
        Ok(())
    }
}
