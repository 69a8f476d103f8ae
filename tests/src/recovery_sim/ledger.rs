//! What was published, what each consumer has received, and whether all consumers are well.

use std::collections::BTreeSet;

use super::DEADLINE;
use super::plan::{CONCURRENCY, Consumer, Plan};

/// The consumers are well after this long without trouble, or after the time for two messages if that is longer.
const WINDOW: u64 = 2_500;
/// A message is late after this long, and after sixteen further round trips between the servers. Even without a fault, a webhook
/// with batches on a durable channel needs nearly that many.
const LATE: u64 = 700;
/// How much later a task may be after the endpoint has refused it.
const RETRY: u64 = 2_000;

struct Message {
    sent_at: u64,
    /// When it was sent, or when its latest backoff ends.
    ready_at: u64,
    is_confirmed: bool,
}

pub(super) struct Ledger {
    late_after: u64,
    window: u64,
    messages: Vec<Message>,
    /// Each consumer with the numbers of its messages.
    consumers: Vec<(Consumer, BTreeSet<usize>)>,
    /// The first message that has not been checked.
    unchecked: usize,
    gaps: u64,
    /// The consumers that were told of lost messages.
    with_gaps: BTreeSet<usize>,
    /// The time and the description of the latest trouble.
    trouble: (u64, String),
}

fn number_of(data: &str) -> Option<usize> {
    data.split('#').nth(1)?.parse().ok()
}

impl Ledger {
    pub(super) fn new(plan: &Plan) -> Self {
        let may_be_refused = plan.consumers == [Consumer::PushQueue] && plan.capacity.0 < CONCURRENCY;
        Ledger {
            // Permitted by docs/spec/queues.md#when-the-endpoint-fails: a refused task waits for its backoff, and for a pause.
            late_after: LATE + 32 * plan.latency + if may_be_refused { RETRY } else { 0 },
            window: WINDOW.max(2 * plan.interval + 100),
            messages: Vec::new(),
            consumers: plan.consumers.iter().map(|kind| (*kind, BTreeSet::new())).collect(),
            unchecked: 0,
            gaps: 0,
            with_gaps: BTreeSet::new(),
            trouble: Default::default(),
        }
    }

    /// Returns the number of a new message. Its data starts with that number between two `#`.
    pub(super) fn publish(&mut self, now: u64) -> usize {
        self.messages.push(Message { sent_at: now, ready_at: now, is_confirmed: false });
        self.messages.len() - 1
    }

    pub(super) fn confirm(&mut self, number: usize) {
        self.messages[number].is_confirmed = true;
    }

    pub(super) fn receive(&mut self, consumer: usize, data: &str) {
        // Permitted by docs/feeds.md#records: a gap record replaces messages that were evicted before the feed copied them.
        if data.starts_with(r#"{"lost":"#) {
            self.with_gaps.insert(consumer);
        }
        self.consumers[consumer].1.extend(number_of(data));
    }

    pub(super) fn record_backoff(&mut self, data: &str, until: u64) {
        // Permitted by docs/spec/queues.md#when-the-endpoint-fails: a failed task waits for its backoff.
        if let Some(number) = number_of(data) {
            self.messages[number].ready_at = until;
        }
    }

    pub(super) fn record_gap(&mut self, now: u64, consumer: usize) {
        self.gaps += 1;
        self.with_gaps.insert(consumer);
        self.complain(now, consumer, "gets gaps");
    }

    pub(super) fn gaps(&self) -> u64 {
        self.gaps
    }

    pub(super) fn complain(&mut self, now: u64, consumer: usize, what: &str) {
        self.trouble = (now, format!("{:?} {what}", self.consumers[consumer].0));
    }

    /// Only the messages from now on count.
    pub(super) fn start_window(&mut self, now: u64) {
        self.unchecked = self.messages.len();
        self.trouble = (now + self.late_after, "the window is incomplete".to_owned());
    }

    /// Returns the latest trouble, unless all consumers are well.
    pub(super) fn trouble(&mut self, now: u64) -> Option<&str> {
        while self.messages.get(self.unchecked).is_some_and(|message| message.sent_at + self.late_after <= now) {
            let number = self.unchecked;
            self.unchecked += 1;
            if let Some(consumer) = self.consumers.iter().position(|(_, received)| !received.contains(&number)) {
                let newest = self.consumers[consumer].1.last().copied();
                self.complain(now, consumer, &format!("lacks message {number}, and its newest is {newest:?}"));
            }
        }
        if self.messages.last().is_none_or(|message| message.sent_at + self.window / 2 < now) {
            self.trouble = (now.max(self.trouble.0), "nothing can be published".to_owned());
        }
        (now < self.trouble.0 + self.window).then_some(&self.trouble.1)
    }

    /// Returns whether a consumer still has to receive a message that was sent `before` a time.
    ///
    /// # Errors
    /// Such a message has been ready for longer than [`DEADLINE`], counted from `healed` at the earliest.
    pub(super) fn awaits_messages(&self, now: u64, before: u64, healed: u64) -> Result<bool, String> {
        let mut awaits = false;
        for (index, (kind, received)) in self.consumers.iter().enumerate() {
            let first = match kind {
                Consumer::PushQueue | Consumer::HttpWorker | Consumer::SocketWorker => 0,
                // Permitted by docs/wildcards.md#wildcards: a wildcard has no exact resume.
                Consumer::Wildcard => continue,
                // Permitted by docs/webhooks.md#raw-format: evicted messages are not reported as a gap.
                Consumer::RawWebhook => continue,
                // Permitted by docs/history.md#detect-missed-messages: a gap replaces evicted messages.
                _ if self.with_gaps.contains(&index) => continue,
                // Permitted by docs/history.md#read-earlier-messages: a subscriber that starts at `now` gets no earlier messages.
                _ => received.first().copied().unwrap_or(0),
            };
            // Permitted by docs/queues.md#guarantees: only a publish that has succeeded must be delivered.
            let confirmed = self.messages.iter().enumerate().skip(first).filter(|(_, message)| message.is_confirmed);
            for (number, message) in
                confirmed.filter(|(number, message)| message.sent_at < before && !received.contains(number))
            {
                if now > message.ready_at.max(healed) + DEADLINE {
                    return Err(format!("{kind:?} has not received message {number}"));
                }
                awaits = true;
            }
        }
        Ok(awaits)
    }
}
