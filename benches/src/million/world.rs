//! Advances the servers and the clients in virtual time, reports progress, and enforces the limits of a run.

use std::time::{Duration, Instant};

use super::clients::Clients;
use super::meter::thread_cpu;
use super::servers::Servers;
use super::time::{MILLISECOND, Nanos, SECOND, seconds};
use super::{Plan, Usage};
use crate::load::server::Process;

/// How often the limits are checked, and the load of the shards is sampled.
const TICK: Nanos = 100 * MILLISECOND;
/// A shard is busy if it uses more CPU time than this in a tick.
const BUSY: Nanos = TICK * 3 / 4;
/// The least real time between two lines of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// How long a wait may take, in addition to the time that its phase plans for.
pub(crate) const PATIENCE: Nanos = 120 * SECOND;

pub(crate) struct World<'a> {
    pub plan: &'a Plan,
    pub servers: Servers,
    pub clients: Clients,
    now: Nanos,
    /// The usage of each shard in this phase.
    usage: Vec<Usage>,
    /// The end of the last tick in which a shard was busy.
    busy_at: Nanos,
    /// What the lines of progress begin with.
    label: String,
    progress: &'a mut dyn FnMut(&str),
    progress_at: Instant,
    cpu_at_start: Nanos,
}

impl<'a> World<'a> {
    pub(crate) fn new(plan: &'a Plan, progress: &'a mut dyn FnMut(&str)) -> Self {
        World {
            plan,
            servers: Servers::new(plan),
            clients: Clients::new(plan),
            now: SECOND,
            usage: vec![Usage::default(); plan.nodes * plan.shards],
            busy_at: 0,
            label: "bootstrap".to_owned(),
            progress,
            progress_at: Instant::now(),
            cpu_at_start: thread_cpu(),
        }
    }

    pub(crate) fn now(&self) -> Nanos {
        self.now
    }

    pub(crate) fn set_label(&mut self, label: String) {
        self.label = label;
    }

    /// For how long no shard has been busy.
    pub(crate) fn calm_for(&self) -> Nanos {
        self.now - self.busy_at
    }

    /// Takes the usage of each shard since the last call.
    pub(crate) fn take_usage(&mut self) -> Vec<Usage> {
        self.usage.iter_mut().map(std::mem::take).collect()
    }

    /// The resident memory of the process, without the simulated disks.
    pub(crate) fn memory(&self) -> Result<u64, String> {
        Ok(resident_memory()?.saturating_sub(self.servers.disk_bytes()))
    }

    pub(crate) fn run_for(&mut self, duration: Nanos) -> Result<(), String> {
        self.run_until(duration, |_| false).map(drop)
    }

    /// Runs until a condition holds, and fails if that takes longer than `limit`.
    pub(crate) fn wait_until(
        &mut self,
        what: &str,
        limit: Nanos,
        is_met: impl FnMut(&mut Self) -> bool,
    ) -> Result<(), String> {
        if self.run_until(limit, is_met)? {
            return Ok(());
        }
        let online = self.clients.users().online();
        Err(format!("waited {} s in vain until {what}, and {online} users are online", limit / SECOND))
    }

    /// Runs until a condition holds at the end of a tick, but at most for `limit`. Returns whether it holds.
    pub(crate) fn run_until(
        &mut self,
        limit: Nanos,
        mut is_met: impl FnMut(&mut Self) -> bool,
    ) -> Result<bool, String> {
        let end = self.now + limit;
        while !is_met(self) {
            if self.now >= end {
                return Ok(false);
            }
            self.tick(|_, _| {})?;
        }
        Ok(true)
    }

    /// Runs for one tick. `observe` gets the start time of each iteration, after that iteration.
    pub(crate) fn tick(&mut self, mut observe: impl FnMut(Nanos, &Servers)) -> Result<(), String> {
        let end = self.now + TICK;
        loop {
            self.clients.receive(&mut self.servers);
            let ((iteration_at, worker), timer_at) = (self.servers.next_iteration(), self.clients.next_timer());
            self.now = self.now.max(iteration_at.min(timer_at)).min(end);
            if self.now == end {
                return self.end_tick();
            } else if timer_at <= iteration_at {
                self.clients.run_timer(&mut self.servers, self.now);
            } else {
                self.servers.iterate(self.now, worker);
                observe(self.now, &self.servers);
            }
        }
    }

    fn end_tick(&mut self) -> Result<(), String> {
        let mut busiest = 0;
        for (total, usage) in self.usage.iter_mut().zip(self.servers.take_usage()) {
            total.add(&usage);
            busiest = busiest.max(usage.cpu);
        }
        if busiest > BUSY {
            self.busy_at = self.now;
        }
        let (cpu, memory) = (thread_cpu() - self.cpu_at_start, resident_memory()?);
        if self.progress_at.elapsed() >= PROGRESS_INTERVAL {
            self.progress_at = Instant::now();
            let (label, time, online) = (&self.label, seconds(self.now), self.clients.users().online());
            let (load, cpu, memory) = (100 * busiest / TICK, cpu / SECOND, memory / 1_000_000);
            (self.progress)(&format!(
                "{label} at {time:.1} s: {online} online, busiest shard {load} %. Used {cpu} s of CPU time and {memory} MB."
            ));
        }
        match self.servers.failure() {
            Some(failure) => Err(failure.to_owned()),
            None if Duration::from_nanos(cpu) > self.plan.cpu_max => {
                Err("the run has reached --cpu-seconds".to_owned())
            }
            None if memory > self.plan.memory_max => Err("the run has reached --memory-mb".to_owned()),
            None => Ok(()),
        }
    }

    /// Sends an operator's GET, and returns the status and the body of its response.
    pub(crate) fn get(&mut self, node: usize, path: &str) -> Result<(u16, String), String> {
        self.clients.inspect(&mut self.servers, self.now, node, path);
        self.wait_until(&format!("{path} responds"), PATIENCE, |world| world.clients.inspected().is_some())?;
        Ok(self.clients.inspected().cloned().unwrap_or_default())
    }

    /// Reads a gauge from a node's `/metrics`.
    pub(crate) fn gauge(&mut self, node: usize, name: &str) -> Result<u64, String> {
        let (status, text) = self.get(node, "/metrics")?;
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok());
        value.ok_or_else(|| format!("/metrics has responded with {status}, and without {name}"))
    }
}

fn resident_memory() -> Result<u64, String> {
    Process(std::process::id()).memory().map(|memory| memory.anonymous).map_err(|error| error.to_string())
}
