//! The systems that a cell compares, and the CPU time that they use.

use std::io;
use std::time::{Duration, Instant};

use wrs_benches::load::server::Server;

use crate::jetstream::JetStream;
use crate::relay::Relay;
use crate::setup::{Layout, Scratch, Setup, System};
use crate::valkey::Valkey;

/// A system is idle once it uses at most `IDLE_CPU` in `IDLE_INTERVAL`.
const IDLE_INTERVAL: Duration = Duration::from_millis(200);
const IDLE_CPU: Duration = Duration::from_millis(10);
/// The longest wait for that. Later work counts towards the next measurement.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy)]
pub(crate) enum Kind<'a> {
    Wrs { program: &'a str },
    Valkey { program: &'a str },
    JetStream { program: &'a str },
}

/// The builds of wrs, by name.
pub(crate) fn builds(setup: &Setup) -> Vec<(&'static str, &str)> {
    let mut builds = vec![("wrs", setup.wrs.as_str())];
    builds.extend(setup.baseline.as_deref().map(|program| ("baseline", program)));
    builds
}

/// The systems that can run any workload in this layout, by name. wrs is the first.
pub(crate) fn kinds(setup: &Setup, layout: Layout) -> Vec<(&'static str, Kind<'_>)> {
    let mut kinds: Vec<_> = builds(setup).into_iter().map(|(name, program)| (name, Kind::Wrs { program })).collect();
    if let Some(program) = &setup.valkey
        && layout.nodes == 1
    {
        kinds.push(("Valkey", Kind::Valkey { program }));
    }
    kinds
}

/// A running system with its directory.
pub(crate) struct Contender {
    system: Box<dyn System>,
    /// Declared after `system`, so that the directory is deleted after the servers have stopped.
    scratch: Scratch,
    /// The CPU time that earlier measurements have accounted for.
    counted: Duration,
}

impl Contender {
    pub(crate) fn start(setup: &Setup, kind: Kind<'_>, layout: Layout) -> io::Result<Contender> {
        let scratch = setup.scratch()?;
        let system: Box<dyn System> = match kind {
            Kind::Wrs { program } => Box::new(Relay::start(program, setup, &scratch, layout)?),
            Kind::Valkey { program } => Box::new(Valkey::start(program, setup, &scratch, layout)?),
            Kind::JetStream { program } => Box::new(JetStream::start(program, setup, &scratch, layout)?),
        };
        Ok(Contender { system, scratch, counted: Duration::ZERO })
    }

    pub(crate) fn system(&self) -> &dyn System {
        &*self.system
    }

    pub(crate) fn scratch(&self) -> &Scratch {
        &self.scratch
    }

    /// The CPU time since the last call.
    pub(crate) fn take_cpu(&mut self) -> io::Result<Duration> {
        let total = total_cpu(self.system.servers())?;
        Ok(total.saturating_sub(std::mem::replace(&mut self.counted, total)))
    }

    pub(crate) fn settle(&self) -> io::Result<()> {
        settle(self.system.servers())
    }
}

fn total_cpu(servers: &[Server]) -> io::Result<Duration> {
    servers.iter().map(|server| server.process().total_cpu()).sum()
}

/// Waits for background work such as checkpoints and merges, so that it counts, and does not slow down the next measurement.
pub(crate) fn settle(servers: &[Server]) -> io::Result<()> {
    let start = Instant::now();
    loop {
        let before = total_cpu(servers)?;
        std::thread::sleep(IDLE_INTERVAL);
        if total_cpu(servers)?.saturating_sub(before) <= IDLE_CPU || start.elapsed() > SETTLE_TIMEOUT {
            return Ok(());
        }
    }
}
