//! Whether all consumers are well, according to the ledger.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::DEADLINE;
use super::plan::{CONCURRENCY, Consumer, Plan};
use crate::sim::stage::ledger::Consumer::Reader;
use crate::sim::stage::ledger::{Cursor, Ledger};
use crate::sim::stage::{Check, ensure};
use crate::sim::{MILLI, SECOND};

/// The consumers are well after this long without trouble, or after the time for two messages if that is longer.
const WINDOW: u64 = 2_500 * MILLI;
/// A message is late after this long, and after sixteen further round trips between the servers. Even without a fault, a webhook
/// with batches on a durable channel needs nearly that many.
const LATE: u64 = 700 * MILLI;
/// How much later a task may be after the endpoint has refused it.
const RETRY: u64 = 2 * SECOND;

/// In its ledger, each consumer is the reader with its index.
#[derive(Default)]
pub(super) struct Progress {
    ledger: Ledger,
    consumers: Vec<Consumer>,
    late_after: u64,
    window: u64,
    /// When the latest backoff of each message ends.
    backoffs: BTreeMap<usize, u64>,
    /// The first message that has not been checked.
    unchecked: usize,
    gaps: u64,
    /// The consumers that were told of lost messages.
    with_gaps: BTreeSet<usize>,
    /// The time and the description of the latest trouble.
    trouble: (u64, String),
}

impl Progress {
    pub(super) fn new(plan: &Plan) -> Self {
        let may_be_refused = plan.consumers == [Consumer::PushQueue] && plan.capacity.0 < CONCURRENCY;
        Progress {
            ledger: Ledger::new(plan.channel).with_padding(plan.padding),
            consumers: plan.consumers.clone(),
            // Permitted by docs/spec/queues.md#when-the-endpoint-fails: a refused task waits for its backoff, and for a pause.
            late_after: LATE + 32 * plan.latency + if may_be_refused { RETRY } else { 0 },
            window: WINDOW.max(2 * plan.interval + 100 * MILLI),
            ..Progress::default()
        }
    }

    /// Returns the number and the text of a new message.
    pub(super) fn publish(&mut self, now: u64) -> (usize, String) {
        self.ledger.add_message(now)
    }

    pub(super) fn confirm(&mut self, receipt: &Value, now: u64) -> Check {
        let cursor = Cursor::parse(&receipt["cursor"]).ok_or_else(|| format!("{receipt} has no cursor"))?;
        self.ledger.confirm(receipt["id"].as_u64().unwrap() as usize, cursor, now)
    }

    /// Handles a message, a feed's record, a task or an event.
    pub(super) fn receive(&mut self, now: u64, consumer: usize, object: &Value) -> Check {
        if object["event"] == "gap" || object["resume"] == "gap" {
            self.gaps += 1;
            self.with_gaps.insert(consumer);
            self.complain(now, consumer, "gets gaps");
        } else if object["name"] == "wrs.feed.gap" {
            // Permitted by docs/feeds.md#records: a gap record replaces messages that were evicted before the feed copied them.
            self.with_gaps.insert(consumer);
        } else if self.ledger.number_of(object).is_some() {
            // Permitted by docs/webhooks.md#retries: a raw webhook, whose messages have no cursor, can get one again.
            self.ledger.record_disconnect(Reader(consumer));
            let cursor = &object.get("source").unwrap_or(object)["cursor"];
            self.ledger.deliver(Reader(consumer), &json!({"data": object["data"], "cursor": cursor}))?;
        }
        Ok(())
    }

    pub(super) fn record_backoff(&mut self, task: &Value, until: u64) {
        // Permitted by docs/spec/queues.md#when-the-endpoint-fails: a failed task waits for its backoff.
        self.backoffs.extend(self.ledger.number_of(task).map(|number| (number, until)));
    }

    pub(super) fn complain(&mut self, now: u64, consumer: usize, what: &str) {
        self.trouble = (now, format!("{:?} {what}", self.consumers[consumer]));
    }

    /// Only the messages from now on count.
    pub(super) fn start_window(&mut self, now: u64) {
        self.unchecked = self.ledger.sent().len();
        self.trouble = (now + self.late_after, "the window is incomplete".to_owned());
    }

    /// Returns the latest trouble, unless all consumers are well.
    pub(super) fn trouble(&mut self, now: u64) -> Option<String> {
        while self.ledger.sent().get(self.unchecked).is_some_and(|sent| sent + self.late_after <= now) {
            let number = self.unchecked;
            self.unchecked += 1;
            if let Some(index) =
                (0..self.consumers.len()).find(|index| !self.ledger.has_delivered(Reader(*index), number))
            {
                let newest = self.ledger.delivered_to(Reader(index)).next_back();
                self.complain(now, index, &format!("lacks message {number}, and its newest is {newest:?}"));
            }
        }
        if self.ledger.sent().last().is_none_or(|sent| sent + self.window / 2 < now) {
            self.trouble = (now.max(self.trouble.0), "nothing can be published".to_owned());
        }
        (now < self.trouble.0 + self.window).then(|| self.trouble.1.clone())
    }

    /// Returns whether a consumer still has to receive a message that was sent `before` a time.
    ///
    /// # Errors
    /// Such a message has been ready for longer than [`DEADLINE`], counted from `healed` at the earliest.
    pub(super) fn awaits_messages(&self, now: u64, before: u64, healed: u64) -> Check<bool> {
        let mut awaits = false;
        for (index, kind) in self.consumers.iter().enumerate() {
            let first = match kind {
                Consumer::PushQueue | Consumer::HttpWorker | Consumer::SocketWorker => 0,
                // Permitted by docs/wildcards.md#wildcards: a wildcard has no exact resume.
                Consumer::Wildcard => continue,
                // Permitted by docs/webhooks.md#raw-format: evicted messages are not reported as a gap.
                Consumer::RawWebhook => continue,
                // Permitted by docs/history.md#detect-missed-messages: a gap replaces evicted messages.
                _ if self.with_gaps.contains(&index) => continue,
                // Permitted by docs/history.md#read-earlier-messages: a subscriber that starts at `now` gets no earlier messages.
                _ => self.ledger.delivered_to(Reader(index)).next().unwrap_or(0),
            };
            // Permitted by docs/queues.md#guarantees: only a publish that has succeeded must be delivered.
            for receipt in self.ledger.receipts() {
                let (number, sent) = (receipt.message, receipt.span.start);
                if number >= first && sent < before && !self.ledger.has_delivered(Reader(index), number) {
                    let ready = *self.backoffs.get(&number).unwrap_or(&sent);
                    ensure!(now <= ready.max(healed) + DEADLINE, "{kind:?} has not received message {number}");
                    awaits = true;
                }
            }
        }
        Ok(awaits)
    }

    /// Checks the ledger, and returns the number of gaps that the consumers got.
    pub(super) fn finish(&self) -> Check<u64> {
        self.ledger.check().map(|()| self.gaps)
    }
}
