//! The measured period of a run: the operations and the server's CPU time after the warm-up.

use super::Outcome;
use crate::load::histogram::Histogram;
use crate::load::server::Process;
use std::io;
use std::time::{Duration, Instant};

/// How long a run waits for messages in flight before it counts them as lost.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// A warm-up, followed by the measured period.
pub struct Span {
    process: Option<Process>,
    start: Instant,
    warm_up: Duration,
    length: Duration,
    from: Option<Reading>,
    to: Option<Reading>,
}

#[derive(Clone, Copy)]
struct Reading {
    at: Instant,
    cpu: Duration,
    count: u64,
}

impl Span {
    /// Starts the warm-up. Without a process, the result is per second of wall-clock time.
    pub fn new(process: Option<Process>, warm_up: Duration, length: Duration) -> Self {
        Self { process, start: Instant::now(), warm_up, length, from: None, to: None }
    }

    /// Restarts the warm-up. Call it once the clients have connected.
    pub fn restart(&mut self) {
        self.start = Instant::now();
    }

    /// Returns whether the load should continue. Call it in every iteration with the number of operations so far.
    ///
    /// # Errors
    /// Fails if the server has exited.
    pub fn is_running(&mut self, now: Instant, count: u64) -> io::Result<bool> {
        let elapsed = now.saturating_duration_since(self.start);
        if self.from.is_none() && elapsed >= self.warm_up {
            self.from = Some(self.read(count)?);
        }
        if self.to.is_none() && elapsed >= self.warm_up + self.length {
            self.to = Some(self.read(count)?);
        }
        Ok(self.to.is_none())
    }

    /// Whether the measured period is in progress.
    pub fn counts(&self) -> bool {
        self.from.is_some() && self.to.is_none()
    }

    fn read(&self, count: u64) -> io::Result<Reading> {
        let cpu = self.process.map_or(Ok(Duration::ZERO), Process::cpu)?;
        Ok(Reading { at: Instant::now(), cpu, count })
    }

    /// Computes the results of the measured period.
    ///
    /// # Errors
    /// Fails if the run ended before the measured period did.
    pub fn outcome(self, lost: u64, times: Histogram, notes: Vec<String>) -> io::Result<Outcome> {
        let (Some(from), Some(to)) = (self.from, self.to) else {
            return Err(io::Error::other("the run ended before its time"));
        };
        let count = (to.count - from.count) as f64;
        let wall = (to.at - from.at).as_secs_f64();
        let cpu = to.cpu.saturating_sub(from.cpu).as_secs_f64();
        let measured = self.process.is_some() && cpu > 0.0;
        Ok(Outcome {
            score: if measured { count / cpu } else { count / wall },
            bytes: 0.0,
            per_second: count / wall,
            server_share: cpu / wall,
            lost,
            times,
            notes,
        })
    }
}
