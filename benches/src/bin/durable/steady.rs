//! Minutes of saturation on many short histories, beyond the five minutes after which keys expire.

use std::io::{self, Write};
use std::time::{Duration, Instant};

use crate::contender::{self, Contender, Kind};
use crate::driver::{self, Limits, Outcome};
use crate::setup::{Layout, Retention, Setup, System, cyclic};
use crate::workload::{Publishers, Work};

/// Each name with its number of channels.
pub(crate) const CELLS: [(&str, usize); 2] = [("steady-small", 10_000), ("steady-large", 100_000)];
const CLIENTS: usize = 64;
const WORK: Work = Work::Js(16);
/// Each line of the table covers this time.
const SLICE: Duration = Duration::from_secs(30);
const SLICES_PER_MINUTE: u32 = 2;
/// The pause between the requests of the client that measures stalls.
const READ_INTERVAL: Duration = Duration::from_millis(20);

/// Reads for one slice, and returns the time of the longest read.
fn longest_read(system: &dyn System) -> io::Result<Duration> {
    let mut reader = [system.reader()?];
    let start = Instant::now();
    let mut longest = Duration::ZERO;
    while start.elapsed() < SLICE {
        let read = driver::publish(&mut reader, 1, None, Limits { duration: Duration::MAX, messages: 1 })?;
        longest = longest.max(read.elapsed);
        std::thread::sleep(READ_INTERVAL);
    }
    Ok(longest)
}

/// Publishes for one slice while another thread reads. Also returns the time of the longest read.
fn run_slice(system: &dyn System, publishers: &mut Publishers) -> io::Result<(Outcome, Duration)> {
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| longest_read(system));
        let published = publishers.run(None, SLICE)?;
        Ok((published, reader.join().map_err(|_| io::Error::other("the reader has panicked"))??))
    })
}

fn run_system(setup: &Setup, title: &str, kind: Kind<'_>, layout: Layout) -> io::Result<()> {
    let mut contender = Contender::start(setup, kind, layout)?;
    let process = cyclic(contender.system().servers(), 0)?.process();
    let mut publishers = Publishers::connect(contender.system(), WORK, CLIENTS)?;
    contender.settle()?;
    contender.take_cpu()?;
    for slice in 1..=setup.minutes * SLICES_PER_MINUTE {
        let written_before = process.file_bytes("wchar")?;
        let (published, longest_read) = run_slice(contender.system(), &mut publishers)?;
        let messages = published.confirmed as f64;
        let millis = |share| published.latency.percentile(share).as_secs_f64() * 1e3;
        let columns = [
            published.rate() / 1e3,
            contender.take_cpu()?.as_secs_f64() * 1e6 / messages,
            (process.file_bytes("wchar")? - written_before) as f64 / messages,
            (process.memory()?.resident >> 20) as f64,
            (contender.scratch().allocated() >> 20) as f64,
            millis(0.99),
            millis(1.0),
            longest_read.as_secs_f64() * 1e3,
        ];
        let columns = columns.map(|value| format!("{value:.1}")).join(" | ");
        writeln!(io::stdout(), "| {title} | {} | {columns} |", (SLICE * slice).as_secs())?;
    }
    Ok(())
}

pub(crate) fn run(setup: &Setup) -> io::Result<()> {
    let mut cells = CELLS.into_iter().filter(|(name, _)| setup.wants(name)).peekable();
    if cells.peek().is_some() {
        let head = "| Cell | System | Seconds | Thousands per second | CPU µs per message | Bytes written per message | \
                    Memory MiB | Disk MiB | p99 ms | Longest ms | Longest read ms |";
        writeln!(io::stdout(), "\n{head}\n|---|---|{}", "--:|".repeat(9))?;
    }
    for (cell, channels) in cells {
        let layout = Layout { nodes: 1, channels, retention: Retention::Trim };
        // Keys expire by the clock, so the systems cannot take turns.
        for (name, kind) in contender::kinds(setup, layout) {
            let title = format!("{cell} | {name}");
            run_system(setup, &title, kind, layout).map_err(|error| io::Error::other(format!("{title}: {error}")))?;
        }
    }
    Ok(())
}
