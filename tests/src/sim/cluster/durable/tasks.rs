//! What producers and workers have seen of the tasks of a queue. All times are true time.

use std::collections::{BTreeMap, BTreeSet};

use crate::sim::SECOND;

pub(super) const ATTEMPTS: u64 = 3;
pub(super) const LEASE_SECONDS: u64 = 2;
pub(super) const DELAY_SECONDS: u64 = 3;

/// The true time that at least passes while a node's clock, which may be 1 % fast, advances by `seconds`.
fn at_least(seconds: u64) -> u64 {
    seconds * SECOND / 100 * 98
}

#[derive(Debug)]
struct Attempt {
    received_at: u64,
    /// No later attempt may begin before this.
    valid_until: u64,
}

#[derive(Debug, Default)]
struct Task {
    ready_at: u64,
    attempts: BTreeMap<u64, Attempt>,
    /// The acks that were sent and not refused.
    acks: usize,
    /// When an ack was first confirmed.
    acked_at: Option<u64>,
}

/// A task that a worker holds.
#[derive(Clone, Debug)]
pub(super) struct Lease {
    pub(super) id: String,
    pub(super) text: String,
    pub(super) attempt: u64,
}

/// The tasks by their text.
#[derive(Debug, Default)]
pub(super) struct Tasks(BTreeMap<String, Task>);

impl Tasks {
    fn task(&mut self, text: &str) -> &mut Task {
        self.0.entry(text.to_owned()).or_default()
    }

    pub(super) fn on_delayed(&mut self, text: &str, now: u64) {
        self.task(text).ready_at = now + at_least(DELAY_SECONDS);
    }

    /// Records a lease that began between `requested_at` and `now`. Invariant: each attempt goes to one worker, after the task's
    /// delay, within the queue's attempts, and never after a confirmed ack.
    pub(super) fn on_lease(&mut self, lease: &Lease, requested_at: u64, now: u64) -> Result<(), String> {
        let task = self.task(&lease.text);
        ensure!(task.acked_at.is_none_or(|at| requested_at < at), "{lease:?} follows a confirmed ack");
        ensure!(now >= task.ready_at, "{lease:?} comes before the task's delay has passed");
        // Permitted by docs/queues.md#guarantees: a task is delivered at least once.
        ensure!((1..=ATTEMPTS).contains(&lease.attempt), "{lease:?} exceeds the queue's attempts");
        let attempt = Attempt { received_at: now, valid_until: requested_at + at_least(LEASE_SECONDS) };
        ensure!(task.attempts.insert(lease.attempt, attempt).is_none(), "two workers got {lease:?}");
        Ok(())
    }

    /// Records that a lease may end early, because its worker has sent a nack or its WebSocket has closed.
    pub(super) fn on_possible_release(&mut self, lease: &Lease, now: u64) {
        let attempt = self.task(&lease.text).attempts.get_mut(&lease.attempt).expect("the lease was recorded");
        attempt.valid_until = attempt.valid_until.min(now);
    }

    pub(super) fn on_ack_sent(&mut self, lease: &Lease) {
        self.task(&lease.text).acks += 1;
    }

    pub(super) fn on_ack_refused(&mut self, lease: &Lease) {
        self.task(&lease.text).acks -= 1;
    }

    pub(super) fn on_ack_confirmed(&mut self, lease: &Lease, now: u64) {
        self.task(&lease.text).acked_at.get_or_insert(now);
    }

    /// Checks the tasks once only dead letters are left. Invariant: a task is gone only after an ack, is not dead after a
    /// confirmed ack, and never had two valid leases at once.
    pub(super) fn check(&mut self, stored: &BTreeMap<u64, String>, dead: &BTreeSet<String>) -> Result<(), String> {
        for text in stored.values() {
            let task = self.task(text);
            match dead.contains(text) {
                true => ensure!(task.acked_at.is_none(), "{text:?} is dead after a confirmed ack"),
                // Permitted by docs/errors.md#status-codes: an ack with an unknown outcome may have removed the task.
                false => ensure!(task.acks > 0, "{text:?} left the queue without an ack"),
            }
            for (earlier, later) in task.attempts.values().zip(task.attempts.values().skip(1)) {
                ensure!(later.received_at >= earlier.valid_until, "a lease of {text:?} has ended early: {task:?}");
            }
        }
        Ok(())
    }
}
