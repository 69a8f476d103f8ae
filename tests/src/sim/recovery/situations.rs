//! Endpoints that a queue's webhook must cope with, each with its load and its targets. `pushes` runs them.

use super::HOUR;
use super::plan::Failure::{self, RetryAfter, Status, Unreachable};
use crate::sim::{MILLI, SECOND};

/// Which requests fail.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fails {
    /// Those that find this many others at work, until this time.
    AtCapacity(usize, u64),
    Percent(u64),
    /// Every request for the tasks with these numbers.
    Tasks(fn(usize) -> bool),
    /// All between these pairs of times.
    During(&'static [(u64, u64)]),
}

/// What has become of the tasks, apart from those that always fail. As a target, it has the highest allowed values.
#[derive(Clone, Copy, Debug)]
pub(super) struct Outcome {
    /// The longest time from the publish of a task to its success, or to the end of the run.
    pub(super) wait: u64,
    pub(super) dead: usize,
    /// The tasks that are neither done nor dead at the end.
    pub(super) left: usize,
}

impl std::fmt::Display for Outcome {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "a wait of {} ms, {} dead, {} left", self.wait / MILLI, self.dead, self.left)
    }
}

#[derive(Clone, Debug)]
pub(super) struct Situation {
    pub(super) fails: Fails,
    pub(super) failure: Failure,
    /// The mean durations of a successful request and of a failed one.
    pub(super) success_time: u64,
    pub(super) failure_time: u64,
    /// When each task is published, in ascending order.
    pub(super) arrivals: Vec<u64>,
    pub(super) concurrency: u32,
    pub(super) attempts: u64,
    /// The run ends at this time, or when no task is left.
    pub(super) end: u64,
    pub(super) target: Outcome,
}

impl Situation {
    pub(super) fn can_succeed(&self, task: usize) -> bool {
        !matches!(self.fails, Fails::Tasks(fails) if fails(task))
    }
}

/// A backlog, followed by `rate` tasks per second.
fn load(backlog: usize, rate: u64, seconds: u64) -> Vec<u64> {
    std::iter::repeat_n(0, backlog).chain((0..rate * seconds).map(|number| number * SECOND / rate)).collect()
}

/// Every task must be done within `wait`.
fn situation(fails: Fails, failure: Failure, arrivals: Vec<u64>, wait: u64) -> Situation {
    Situation {
        fails,
        failure,
        success_time: 100 * MILLI,
        failure_time: 0,
        arrivals,
        concurrency: 32,
        attempts: 25,
        end: wait + 900 * SECOND,
        target: Outcome { wait, dead: 0, left: 0 },
    }
}

fn capacity(failure: Failure, concurrency: u32, arrivals: Vec<u64>) -> Situation {
    let base = situation(Fails::AtCapacity(3, u64::MAX), failure, arrivals, 85 * SECOND);
    // Permitted by docs/spec/queues.md#when-the-endpoint-fails: the refusals of an endpoint at its capacity use attempts.
    let target = Outcome { dead: base.arrivals.len() / 100, ..base.target };
    Situation { success_time: 200 * MILLI, concurrency, attempts: 5, target, ..base }
}

/// The run ends with the load, so the newest tasks are still in flight.
fn partial_failure(fails: Fails, status: u16) -> Situation {
    let base = situation(fails, Status(status), load(0, 6, 90), 90 * SECOND);
    Situation { success_time: SECOND, end: 90 * SECOND, target: Outcome { left: 30, ..base.target }, ..base }
}

fn cold_start() -> Situation {
    let base = situation(Fails::AtCapacity(2, 5 * SECOND), Status(429), load(300, 0, 0), 60 * SECOND);
    Situation { success_time: 3 * SECOND, ..base }
}

fn two_outages() -> Situation {
    let fails = Fails::During(&[(5 * SECOND, 8 * SECOND), (25 * SECOND, 28 * SECOND)]);
    Situation { concurrency: 4, attempts: 5, ..situation(fails, Status(502), load(0, 4, 65), 10 * SECOND) }
}

fn failing_tasks() -> Situation {
    let base = situation(Fails::Tasks(|number| number < 20), Status(504), load(20, 1, 150), 60 * SECOND);
    Situation { concurrency: 4, failure_time: 100 * MILLI, ..base }
}

fn deploy(attempts: u64, dead: usize) -> Situation {
    let base = situation(Fails::During(&[(10 * SECOND, 13 * SECOND)]), Status(502), load(0, 6, 30), 60 * SECOND);
    // Permitted by docs/spec/queues.md#when-the-endpoint-fails: an outage can use a last attempt per retry delay.
    Situation { success_time: 4 * SECOND, attempts, target: Outcome { dead, ..base.target }, ..base }
}

fn long_outage(period: &'static [(u64, u64); 1], failure: Failure) -> Situation {
    // Permitted by docs/spec/queues.md#when-the-endpoint-fails: after an outage, a task waits for a retry delay or its backoff.
    let wait = period[0].1 + 900 * SECOND;
    Situation { concurrency: 4, ..situation(Fails::During(period), failure, load(10, 0, 0), wait) }
}

/// The number of situations.
pub const SITUATIONS: usize = 15;

pub(super) fn all() -> [(&'static str, Situation); SITUATIONS] {
    let backlog = || load(900, 0, 0);
    [
        ("capacity 3, 429", capacity(Status(429), 4, backlog())),
        ("capacity 3, 504, concurrency 64", capacity(Status(504), 64, backlog())),
        ("capacity 3, Retry-After", capacity(RetryAfter(1), 32, backlog())),
        ("capacity 3, backlog and load", capacity(Status(429), 32, load(200, 12, 90))),
        ("10 % get 429", partial_failure(Fails::Percent(10), 429)),
        ("15 % get 503", partial_failure(Fails::Percent(15), 503)),
        ("one task in 50 fails", partial_failure(Fails::Tasks(|number| number % 50 == 5), 429)),
        ("cold start", cold_start()),
        ("two short outages", two_outages()),
        ("twenty quick 504s", failing_tasks()),
        ("deploy, one attempt", deploy(1, 4)),
        ("deploy, two attempts", deploy(2, 2)),
        ("down for ten minutes", long_outage(&[(0, 600 * SECOND)], Status(502))),
        (
            "unreachable for ten minutes",
            Situation { failure_time: 10 * SECOND, ..long_outage(&[(0, 600 * SECOND)], Unreachable) },
        ),
        ("down for six hours", long_outage(&[(0, 6 * HOUR)], Status(502))),
    ]
}
