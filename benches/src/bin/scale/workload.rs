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
    /// The subscribers that each message must reach.
    copies: u64,
    engine: Option<Process>,
}

#[derive(Clone, Copy)]
pub struct Sample {
    /// CPU time per unit of work, in microseconds.
    pub cpu_micros: f64,
    /// The engine's part of `cpu_micros`.
    pub engine_micros: f64,
    /// Units of work per second.
    pub rate: f64,
    /// The share of the CPU time that the busiest thread of each process took.
    pub busiest_share: f64,
}

impl Workload {
    /// Each client has one request in flight.
    pub fn new(processes: Vec<Process>, clients: Vec<Connection>, batch: usize) -> Workload {
        Workload { processes, clients, batch: batch as u64, subscribers: Vec::new(), copies: 0, engine: None }
    }

    /// Each message must also reach `copies` of these connections.
    pub fn with_subscribers(self, subscribers: Vec<Connection>, copies: usize) -> Workload {
        Workload { subscribers, copies: copies as u64, ..self }
    }

    /// Adds the CPU time of an engine, which is also reported separately.
    pub fn with_engine(self, engine: Option<Process>) -> Workload {
        Workload { engine, ..self }
    }

    /// Does this many units of work without measuring them.
    pub fn warm_up(&mut self, units: usize) -> io::Result<()> {
        self.measure(self.clients.len(), Limits { duration: Duration::MAX, messages: units as u64 }).map(drop)
    }

    pub fn sample(&mut self, duration: Duration) -> io::Result<Sample> {
        self.measure(self.clients.len(), Limits { duration, messages: u64::MAX })
    }

    /// Uses only the first client, so that the servers cannot batch requests.
    pub fn sample_one_client(&mut self, duration: Duration) -> io::Result<Sample> {
        self.measure(1, Limits { duration, messages: u64::MAX })
    }

    fn measure(&mut self, clients: usize, limits: Limits) -> io::Result<Sample> {
        let threads = || self.processes.iter().map(|process| process.cpu_by_thread()).collect::<io::Result<Vec<_>>>();
        let engine_cpu = || self.engine.map_or(Ok(Duration::ZERO), Process::cpu);
        let (before, engine_before) = (threads()?, engine_cpu()?);
        let clients = self.clients.get_mut(..clients).ok_or_else(|| io::Error::other("too few clients"))?;
        let outcome = driver::publish_to(clients, self.batch, None, limits, &mut self.subscribers, self.copies)?;
        let engine = engine_cpu()?.saturating_sub(engine_before);
        let (mut total, mut busiest) = (Duration::ZERO, Duration::ZERO);
        for (after, before) in threads()?.iter().zip(&before) {
            let spent = after.iter().map(|(id, cpu)| cpu.saturating_sub(before.get(id).copied().unwrap_or_default()));
            total += spent.clone().sum::<Duration>();
            busiest += spent.max().unwrap_or_default();
        }
        let micros_per_unit = |cpu: Duration| cpu.as_secs_f64() * 1e6 / outcome.confirmed as f64;
        Ok(Sample {
            cpu_micros: micros_per_unit(total + engine),
            engine_micros: micros_per_unit(engine),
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
