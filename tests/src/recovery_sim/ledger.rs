//! What was published, what each consumer has received, and whether all consumers are well.

use std::collections::BTreeSet;

use super::plan::{CONCURRENCY, Consumer, Plan, QUEUE};

/// The consumers are well after this long without trouble, or after the time for two messages if that is longer.
const WINDOW: u64 = 2_500;
/// A message is late after this long, and after sixteen further round trips between the servers. Even without a fault, a webhook
/// with batches on a durable channel needs nearly that many.
const LATE: u64 = 700;
/// A webhook finds its endpoint's capacity by exceeding it now and then. The refused task waits for its backoff and for one pause.
const RETRY: u64 = 2_000;

struct Message {
    sent_at: u64,
    is_confirmed: bool,
}

pub(super) struct Ledger {
    is_queue: bool,
    late_after: u64,
    window: u64,
    messages: Vec<Message>,
    /// Each consumer with the numbers of its messages.
    consumers: Vec<(Consumer, BTreeSet<usize>)>,
    /// The first message that has not been checked.
    unchecked: usize,
    gaps: u64,
    /// The time and the description of the latest trouble.
    trouble: (u64, String),
}

impl Ledger {
    pub(super) fn new(plan: &Plan) -> Self {
        let may_be_refused = plan.consumers == [Consumer::PushQueue] && plan.capacity.0 < CONCURRENCY;
        Ledger {
            is_queue: plan.channel == QUEUE,
            late_after: LATE + 32 * plan.latency + if may_be_refused { RETRY } else { 0 },
            window: WINDOW.max(2 * plan.interval + 100),
            messages: Vec::new(),
            consumers: plan.consumers.iter().map(|kind| (*kind, BTreeSet::new())).collect(),
            unchecked: 0,
            gaps: 0,
            trouble: Default::default(),
        }
    }

    /// Returns the number of a new message. Its data starts with that number between two `#`.
    pub(super) fn publish(&mut self, now: u64) -> usize {
        self.messages.push(Message { sent_at: now, is_confirmed: false });
        self.messages.len() - 1
    }

    pub(super) fn confirm(&mut self, number: usize) {
        self.messages[number].is_confirmed = true;
    }

    pub(super) fn receive(&mut self, consumer: usize, data: &str) {
        self.consumers[consumer].1.extend(data.split('#').nth(1).and_then(|number| number.parse::<usize>().ok()));
    }

    pub(super) fn record_gap(&mut self, now: u64, consumer: usize) {
        self.gaps += 1;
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

    /// A confirmed task from before this time that no worker has finished. A history may lose messages in a fault, but a queue may not.
    pub(super) fn missing_task(&self, before: u64) -> Option<usize> {
        let is_missing = |(number, task): (usize, &Message)| {
            self.is_queue && task.is_confirmed && task.sent_at < before && !self.consumers[0].1.contains(&number)
        };
        self.messages.iter().enumerate().position(is_missing)
    }
}
