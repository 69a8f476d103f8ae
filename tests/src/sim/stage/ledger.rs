//! What clients have published to a channel, and what any of them has received.
//!
//! Invariants: all clients agree on the message at each cursor. A message is stored once, after those that were confirmed before it was
//! sent, and before the end of its stream. A refused message never appears.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use serde_json::Value;

use super::Check;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Cursor {
    /// It changes when the history is reset, or the channel is created again.
    pub(crate) generation: String,
    pub(crate) offset: u64,
}

impl Cursor {
    pub(crate) fn parse(value: &Value) -> Option<Cursor> {
        let (generation, offset) = value.as_str()?.rsplit_once('-')?;
        Some(Cursor { generation: generation.to_owned(), offset: offset.parse().ok()? })
    }

    pub(crate) fn follows(&self, previous: &Cursor) -> bool {
        self.generation == previous.generation && self.offset == previous.offset + 1
    }
}

impl std::fmt::Display for Cursor {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{}-{}", self.generation, self.offset)
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Receipt {
    pub(crate) message: usize,
    pub(crate) cursor: Cursor,
    /// From the first attempt until the confirmation.
    pub(crate) span: Range<u64>,
}

/// Who has received a message.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Consumer {
    Reader(usize),
    Webhook(usize),
    Feed,
    Wildcard,
    /// Any worker or webhook of a queue.
    Workers,
}

#[derive(Default)]
pub(crate) struct Ledger {
    /// The channel's name, with which its messages start.
    name: String,
    /// The number of a message has leading zeros up to this length.
    padding: usize,
    /// When each message was first sent.
    sent: Vec<u64>,
    receipts: Vec<Receipt>,
    refused: BTreeSet<usize>,
    seen: BTreeSet<usize>,
    stored: BTreeMap<Cursor, usize>,
    /// The cursor of the stream's end, in each generation that has one.
    ends: BTreeSet<Cursor>,
    delivered: BTreeSet<(Consumer, usize)>,
    /// What each consumer has received since it last connected.
    delivered_on_connection: BTreeMap<Consumer, BTreeSet<usize>>,
    /// The highest offset that each consumer has received in each generation.
    positions: BTreeMap<(Consumer, String), u64>,
    /// The gaps that each consumer has received: the cursor of each, and when it first arrived.
    gaps: BTreeMap<Consumer, BTreeMap<String, u64>>,
    /// When the ack of each task was confirmed.
    acks: BTreeMap<Cursor, u64>,
}

impl Ledger {
    pub(crate) fn new(name: &str) -> Self {
        Ledger { name: name.to_owned(), ..Ledger::default() }
    }

    pub(crate) fn with_padding(self, padding: usize) -> Self {
        Ledger { padding, ..self }
    }

    /// Returns the number and the text of a new message.
    pub(crate) fn add_message(&mut self, now: u64) -> (usize, String) {
        let message = self.sent.len();
        self.sent.push(now);
        (message, format!("{}/{message:01$}", self.name, self.padding))
    }

    /// When each message was first sent.
    pub(crate) fn sent(&self) -> &[u64] {
        &self.sent
    }

    /// The numbers of the messages that a consumer has received, in ascending order.
    pub(crate) fn delivered_to(&self, consumer: Consumer) -> impl DoubleEndedIterator<Item = usize> {
        self.delivered.range((consumer, 0)..=(consumer, usize::MAX)).map(|(_, message)| *message)
    }

    /// When the newest message that a consumer has received was first sent, or zero.
    pub(crate) fn newest_delivered_sent_at(&self, consumer: Consumer) -> u64 {
        self.delivered_to(consumer).next_back().map_or(0, |message| self.sent[message])
    }

    pub(crate) fn receipts(&self) -> &[Receipt] {
        &self.receipts
    }

    pub(crate) fn confirm(&mut self, message: usize, cursor: Cursor, now: u64) -> Check {
        self.receipts.push(Receipt { message, cursor: cursor.clone(), span: self.sent[message]..now });
        self.store(message, cursor)
    }

    pub(crate) fn refuse(&mut self, message: usize) {
        self.refused.insert(message);
    }

    pub(crate) fn record_end(&mut self, cursor: Cursor) {
        self.ends.insert(cursor);
    }

    fn store(&mut self, message: usize, cursor: Cursor) -> Check {
        let other = *self.stored.entry(cursor.clone()).or_insert(message);
        ensure!(other == message, "the messages {other} and {message} of {} both have the cursor {cursor}", self.name);
        Ok(())
    }

    /// Returns `None` unless the object has the text of one of its messages.
    pub(crate) fn number_of(&self, object: &Value) -> Option<usize> {
        object["data"].as_str()?.strip_prefix(&self.name)?.strip_prefix('/')?.parse().ok()
    }

    /// Records a message object that any client has received, and returns the message's number.
    pub(crate) fn see(&mut self, object: &Value) -> Check<usize> {
        let message =
            self.number_of(object).ok_or_else(|| format!("nobody has published {object} to {}", self.name))?;
        self.seen.insert(message);
        Cursor::parse(&object["cursor"]).map_or(Ok(()), |cursor| self.store(message, cursor))?;
        Ok(message)
    }

    /// Like [`Ledger::see`]. Invariant: a message without a cursor arrives at most once on a connection.
    pub(crate) fn deliver(&mut self, consumer: Consumer, object: &Value) -> Check {
        let message = self.see(object)?;
        self.delivered.insert((consumer, message));
        let is_new = self.delivered_on_connection.entry(consumer).or_default().insert(message);
        ensure!(is_new || object["cursor"].is_string(), "{consumer:?} has received {object} twice");
        Ok(())
    }

    pub(crate) fn record_disconnect(&mut self, consumer: Consumer) {
        // Permitted by docs/spec/durability.md#live-messages: a client that reconnects to another node can get a message again.
        self.delivered_on_connection.remove(&consumer);
    }

    /// Like [`Ledger::deliver`]. Invariant: a webhook or a feed skips no message, and repeats one only if `may_repeat`
    /// accepts the time at which it was first sent. It starts each generation at its first message, or where it was if it `continues`.
    pub(crate) fn deliver_in_order(
        &mut self,
        consumer: Consumer,
        object: &Value,
        may_repeat: impl FnOnce(u64) -> bool,
        continues: bool,
    ) -> Check {
        let Cursor { generation, offset } =
            Cursor::parse(&object["cursor"]).ok_or(format!("{object} has no cursor"))?;
        let message = self.see(object)?;
        let earlier = self.positions.iter().filter(|((other, _), _)| *other == consumer).map(|(_, position)| *position);
        // Permitted by docs/spec/relays.md#webhooks-on-relays: after a failover, it gets only the surviving messages that it lacks.
        let skipped_max = if continues { earlier.max().unwrap_or(0) } else { 0 };
        let position = self.positions.entry((consumer, generation)).or_insert(skipped_max.min(offset - 1));
        let is_in_order = offset == *position + 1 || (offset <= *position && may_repeat(self.sent[message]));
        ensure!(is_in_order, "{consumer:?} has received {object} after offset {position}");
        *position = offset.max(*position);
        self.deliver(consumer, object)
    }

    /// Invariant: a gap is repeated only where a message may be. `may_repeat` gets the time of its first arrival.
    /// Returns how many different gaps the consumer has received, including this one.
    pub(crate) fn record_gap(
        &mut self,
        consumer: Consumer,
        cursor: &Value,
        now: u64,
        may_repeat: impl Fn(u64) -> bool,
    ) -> Check<usize> {
        let gaps = self.gaps.entry(consumer).or_default();
        match gaps.get(&cursor.to_string()) {
            Some(first) => ensure!(may_repeat(*first), "{consumer:?} got the gap at {cursor} again"),
            None => _ = gaps.insert(cursor.to_string(), now),
        }
        Ok(gaps.len())
    }

    pub(crate) fn forget_gaps(&mut self, consumer: Consumer) {
        self.gaps.remove(&consumer);
    }

    /// Invariant: a task gets no lease that was requested after its confirmed ack.
    pub(crate) fn lease(&mut self, task: &Value, requested: u64) -> Check {
        let acked = Cursor::parse(&task["cursor"]).and_then(|cursor| self.acks.get(&cursor));
        ensure!(acked.is_none_or(|acked| requested <= *acked), "{task} was leased after its ack");
        self.see(task).map(drop)
    }

    pub(crate) fn confirm_ack(&mut self, task: &Value, now: u64) {
        self.acks.entry(Cursor::parse(&task["cursor"]).unwrap()).or_insert(now);
    }

    pub(crate) fn has_delivered(&self, consumer: Consumer, message: usize) -> bool {
        self.delivered.contains(&(consumer, message))
    }

    pub(crate) fn check(&self) -> Check {
        if let Some(message) = self.refused.intersection(&self.seen).next() {
            return Err(format!("message {message} was refused, but a client has received it"));
        }
        let confirmed: BTreeMap<_, _> =
            self.receipts.iter().map(|receipt| (&receipt.cursor, receipt.span.end)).collect();
        let mut messages = BTreeSet::new();
        let mut latest_sent = BTreeMap::new();
        for (cursor, message) in &self.stored {
            ensure!(messages.insert((&cursor.generation, message)), "message {message} is stored again at {cursor}");
            let sent = latest_sent.entry(&cursor.generation).or_insert(0);
            *sent = self.sent[*message].max(*sent);
            ensure!(confirmed.get(cursor).is_none_or(|at| at >= sent), "a later message has overtaken {cursor}");
        }
        for end in &self.ends {
            let others = self.stored.keys().chain(self.ends.iter().filter(|other| *other != end));
            let later = others.filter(|cursor| cursor.generation == end.generation).find(|cursor| *cursor >= end);
            ensure!(later.is_none(), "the stream has ended at {end}, but continues at {later:?}");
        }
        Ok(())
    }
}
