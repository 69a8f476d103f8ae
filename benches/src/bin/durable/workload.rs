//! What the clients of a cell do, for any system.

use std::io;
use std::time::{Duration, Instant};

use wrs_benches::load::shipped::{JS_LABEL, POST_LABEL};

use crate::contender::Kind;
use crate::driver::{self, Connection, Limits, Outcome};
use crate::setup::{Format, System};

/// The number of publishers that fill a queue, and the tasks in each of their requests.
const FILLERS: usize = 4;
const FILL_BATCH: usize = 100;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Work {
    /// Each client has one publish of the packages in flight.
    Post,
    /// Each `wrs.js` client keeps this many messages in flight.
    Js(usize),
    /// Each client has a channel with one subscriber.
    Streams,
    /// Each worker holds this many tasks at a time.
    Consume(usize),
}

impl Work {
    pub(crate) fn format(self) -> Format {
        match self {
            Work::Post | Work::Streams => Format::Package,
            Work::Js(_) => Format::Js,
            Work::Consume(_) => Format::Plain { batch: FILL_BATCH },
        }
    }

    /// What each client sends to a system.
    pub(crate) fn label(self, kind: Kind<'_>) -> String {
        let message = match (kind, self) {
            (Kind::Wrs { .. }, Work::Post | Work::Streams) => POST_LABEL,
            (Kind::Wrs { .. }, Work::Js(_)) => JS_LABEL,
            (Kind::Wrs { .. }, Work::Consume(_)) => "confirmed `ack` on a WebSocket with a JWT",
            (Kind::Valkey { .. }, Work::Post | Work::Js(_)) => "`SET NX EX` and `XADD`",
            (Kind::Valkey { .. }, Work::Streams) => "`SET NX EX`, `XADD` and `PUBLISH`",
            (Kind::Valkey { .. }, Work::Consume(_)) => "`XREADGROUP` and `XACK`",
            (Kind::JetStream { .. }, Work::Post | Work::Streams | Work::Js(_)) => "`HPUB` with `Nats-Msg-Id`",
            (Kind::JetStream { .. }, Work::Consume(_)) => "pull and confirmed ack",
        };
        let in_flight = if let Work::Js(count) | Work::Consume(count) = self { count } else { 1 };
        format!("{message}, {in_flight} in flight")
    }
}

/// Connected publishers, and their subscribers if they have any.
pub(crate) struct Publishers {
    work: Work,
    publishers: Vec<Connection>,
    subscribers: Vec<Connection>,
}

impl Publishers {
    pub(crate) fn connect(system: &dyn System, work: Work, count: usize) -> io::Result<Publishers> {
        let mut clients = Publishers { work, publishers: Vec::new(), subscribers: Vec::new() };
        for index in 0..count {
            if work == Work::Streams {
                let [publisher, subscriber] = system.stream(index)?;
                clients.publishers.push(publisher);
                clients.subscribers.push(subscriber);
            } else {
                clients.publishers.push(system.publisher(index, work.format())?);
            }
        }
        Ok(clients)
    }

    /// Publishes `rate` messages per second, or as many as possible.
    pub(crate) fn run(&mut self, rate: Option<f64>, duration: Duration) -> io::Result<Outcome> {
        if let Work::Js(window) = self.work {
            return driver::publish_ahead(&mut self.publishers, window, rate, duration);
        }
        let copies = u64::from(self.work == Work::Streams);
        let limits = Limits { duration, messages: u64::MAX };
        driver::publish_to(&mut self.publishers, 1, rate, limits, &mut self.subscribers, copies)
    }
}

/// Publishes this many messages or tasks in large batches.
pub(crate) fn fill(system: &dyn System, messages: u64) -> io::Result<()> {
    let connect = |index| system.publisher(index, Format::Plain { batch: FILL_BATCH });
    let mut fillers = (0..FILLERS).map(connect).collect::<io::Result<Vec<_>>>()?;
    driver::publish(&mut fillers, FILL_BATCH as u64, None, Limits { duration: Duration::MAX, messages }).map(drop)
}

/// Runs `workers` workers that each hold `batch` tasks at a time.
pub(crate) fn consume(system: &dyn System, workers: usize, batch: usize, limits: Limits) -> io::Result<Outcome> {
    // wrs leases tasks as soon as a worker connects.
    let start = Instant::now();
    let mut workers = (0..workers).map(|index| system.worker(index, batch)).collect::<io::Result<Vec<_>>>()?;
    driver::consume(&mut workers, start, limits)
}
