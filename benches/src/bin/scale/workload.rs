//! Connections that load a service, and the CPU time that its processes spend on them.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::time::{Duration, Instant};

use wrs_benches::load::driver::{self, Connection, Limits};
use wrs_benches::load::server::Process;

/// The subscribers of each channel that backends publish to.
pub(crate) const SUBSCRIBERS: usize = 2;

pub(crate) struct Workload {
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
pub(crate) struct Sample {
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
    pub(crate) fn new(processes: Vec<Process>, clients: Vec<Connection>, batch: usize) -> Workload {
        Workload { processes, clients, batch: batch as u64, subscribers: Vec::new(), copies: 0, engine: None }
    }

    /// Each message must also reach `copies` of these connections.
    pub(crate) fn with_subscribers(self, subscribers: Vec<Connection>, copies: usize) -> Workload {
        Workload { subscribers, copies: copies as u64, ..self }
    }

    /// Adds the CPU time of an engine, which is also reported separately.
    pub(crate) fn with_engine(self, engine: Option<Process>) -> Workload {
        Workload { engine, ..self }
    }

    /// Does this many units of work without measuring them.
    pub(crate) fn warm_up(&mut self, units: usize) -> io::Result<()> {
        self.measure(self.clients.len(), Limits { duration: Duration::MAX, messages: units as u64 }).map(drop)
    }

    pub(crate) fn sample(&mut self, duration: Duration) -> io::Result<Sample> {
        self.measure(self.clients.len(), Limits { duration, messages: u64::MAX })
    }

    /// Uses only the first client, so that the servers cannot batch requests.
    pub(crate) fn sample_one_client(&mut self, duration: Duration) -> io::Result<Sample> {
        self.measure(1, Limits { duration, messages: u64::MAX })
    }

    fn measure(&mut self, clients: usize, limits: Limits) -> io::Result<Sample> {
        let clients = self.clients.get_mut(..clients).ok_or_else(|| io::Error::other("too few clients"))?;
        let meter = Meter::start(&self.processes, self.engine)?;
        let outcome = driver::publish_to(clients, self.batch, None, limits, &mut self.subscribers, self.copies)?;
        // The driver's rate excludes the time that it takes to register the connections.
        Ok(Sample { rate: outcome.rate(), ..meter.finish(outcome.confirmed)? })
    }
}

/// The CPU times of a service's threads and of its engine at the start of a measurement.
pub(crate) struct Meter {
    threads: Vec<(Process, BTreeMap<OsString, Duration>)>,
    engine: Option<Process>,
    engine_cpu: Duration,
    start: Instant,
}

impl Meter {
    pub(crate) fn start(processes: &[Process], engine: Option<Process>) -> io::Result<Meter> {
        let threads = processes.iter().map(|process| Ok((*process, process.cpu_by_thread()?)));
        let threads = threads.collect::<io::Result<_>>()?;
        let engine_cpu = engine.map_or(Ok(Duration::ZERO), Process::cpu)?;
        Ok(Meter { threads, engine, engine_cpu, start: Instant::now() })
    }

    /// Divides the time since the start among this many units of work.
    pub(crate) fn finish(self, units: u64) -> io::Result<Sample> {
        let elapsed = self.start.elapsed();
        let engine = self.engine.map_or(Ok(Duration::ZERO), Process::cpu)?.saturating_sub(self.engine_cpu);
        let (mut total, mut busiest) = (Duration::ZERO, Duration::ZERO);
        for (process, before) in &self.threads {
            let after = process.cpu_by_thread()?;
            let spent = after.iter().map(|(id, cpu)| cpu.saturating_sub(before.get(id).copied().unwrap_or_default()));
            total += spent.clone().sum::<Duration>();
            busiest += spent.max().unwrap_or_default();
        }
        let micros_per_unit = |cpu: Duration| cpu.as_secs_f64() * 1e6 / units as f64;
        Ok(Sample {
            cpu_micros: micros_per_unit(total + engine),
            engine_micros: micros_per_unit(engine),
            rate: units as f64 / elapsed.as_secs_f64(),
            busiest_share: busiest.div_duration_f64(total),
        })
    }
}

/// Sends each client's next `count` requests, without measuring them.
pub(crate) fn send(clients: &mut [Connection], batch: usize, count: usize) -> io::Result<()> {
    let limits = Limits { duration: Duration::MAX, messages: (count * batch) as u64 };
    clients.chunks_mut(1).try_for_each(|client| driver::publish(client, batch as u64, None, limits).map(drop))
}
