//! Connections that load a service, and the CPU time that its processes spend on them.

use std::io;
use std::time::Duration;

use wrs_benches::load::driver::{self, Connection, Limits};
use wrs_benches::load::server::Process;

/// The subscribers of each channel that backends publish to.
pub const SUBSCRIBERS: usize = 2;

pub struct Workload {
    processes: Vec<Process>,
    clients: Vec<Connection>,
    /// The units of work that one request confirms.
    batch: u64,
    subscribers: Vec<Connection>,
}

#[derive(Clone, Copy)]
pub struct Sample {
    /// CPU time per unit of work, in microseconds.
    pub cpu_micros: f64,
    /// Units of work per second.
    pub rate: f64,
    /// The share of the CPU time that the busiest thread of each process took.
    pub busiest_share: f64,
}

impl Workload {
    /// Each client has one request in flight.
    pub fn new(processes: Vec<Process>, clients: Vec<Connection>, batch: usize) -> Workload {
        Workload { processes, clients, batch: batch as u64, subscribers: Vec::new() }
    }

    /// Each message must also reach [`SUBSCRIBERS`] of these connections.
    pub fn with_subscribers(self, subscribers: Vec<Connection>) -> Workload {
        Workload { subscribers, ..self }
    }

    pub fn sample(&mut self, duration: Duration) -> io::Result<Sample> {
        let threads = || self.processes.iter().map(|process| process.cpu_by_thread()).collect::<io::Result<Vec<_>>>();
        let (before, limits) = (threads()?, Limits { duration, messages: u64::MAX });
        let copies = if self.subscribers.is_empty() { 0 } else { SUBSCRIBERS as u64 };
        let outcome = driver::publish_to(&mut self.clients, self.batch, None, limits, &mut self.subscribers, copies)?;
        let (mut total, mut busiest) = (Duration::ZERO, Duration::ZERO);
        for (after, before) in threads()?.iter().zip(&before) {
            let spent = after.iter().map(|(id, cpu)| cpu.saturating_sub(before.get(id).copied().unwrap_or_default()));
            total += spent.clone().sum::<Duration>();
            busiest += spent.max().unwrap_or_default();
        }
        Ok(Sample {
            cpu_micros: total.as_secs_f64() * 1e6 / outcome.confirmed as f64,
            rate: outcome.rate(),
            busiest_share: busiest.div_duration_f64(total),
        })
    }
}

/// Sends each client's next `count` requests, without measuring them.
pub fn send(clients: &mut [Connection], batch: usize, count: usize) -> io::Result<()> {
    let limits = Limits { duration: Duration::MAX, messages: (count * batch) as u64 };
    clients.chunks_mut(1).try_for_each(|client| driver::publish(client, batch as u64, None, limits).map(drop))
}
