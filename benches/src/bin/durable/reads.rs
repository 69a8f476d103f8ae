//! Catching up on histories that are in no cache, after a restart.

use std::io::{self, Write};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use rustix::fs::{Advice, fadvise};
use serde_json::Value;
use wrs_benches::load::service::call;
use wrs_benches::load::tokens::API_TOKEN;
use wrs_benches::report::{summary, two_decimals};

use crate::app::{App, LOG};
use crate::contender;
use crate::driver::{self, Limits};
use crate::setup::{Scratch, Setup, retry};

pub struct Cell {
    pub name: &'static str,
    channels: usize,
    /// The messages in one request of the publishers. With small batches, a history is spread over many checkpoints.
    batch: usize,
    /// How many of the channels a round reads.
    read: usize,
}

pub const CELLS: [Cell; 2] = [
    Cell { name: "read-long", channels: 4, batch: 100, read: 1 },
    Cell { name: "read-short", channels: 10_000, batch: 5, read: 2_000 },
];
const MESSAGES: u64 = 1_000_000;
const PUBLISHERS: usize = 64;

/// A stopped node with full histories.
struct Store<'a> {
    program: &'a str,
    scratch: Scratch,
    /// A node keeps its identity only on the same port.
    node_port: String,
}

impl<'a> Store<'a> {
    fn fill(setup: &Setup, program: &'a str, cell: &Cell) -> io::Result<Store<'a>> {
        let scratch = setup.scratch()?;
        let app = App::start_build(program, setup, &scratch, &[])?;
        retry(|| app.manage("POST", &format!("/channels/{LOG}:0/messages"), "first"))?;
        let connect = |index| app.backend(LOG, cell.channels, index, cell.batch);
        let mut backends = (0..PUBLISHERS).map(connect).collect::<io::Result<Vec<_>>>()?;
        let limits = Limits { duration: Duration::MAX, messages: MESSAGES };
        driver::publish(&mut backends, cell.batch as u64, None, limits)?;
        drop(backends);
        let node_port = app.server.node_port.to_string();
        app.server.stop()?;
        Ok(Store { program, scratch, node_port })
    }

    /// Returns the thousands of messages that one reader gets per second, and the server's CPU microseconds for each.
    fn read(&self, setup: &Setup, cell: &Cell) -> io::Result<[f64; 2]> {
        let app = App::start_build(self.program, setup, &self.scratch, &[("WRS_NODE_PORT", &self.node_port)])?;
        retry(|| app.manage("GET", &format!("/channels/{LOG}:{}/messages?since=-1", cell.channels - 1), ""))?;
        // The node verifies its files after a start, which would count as reading and fill the page cache.
        contender::settle(std::slice::from_ref(&app.server))?;
        for path in self.scratch.files() {
            if let Ok(file) = std::fs::File::open(path) {
                file.sync_all()?;
                fadvise(&file, 0, None, Advice::DontNeed)?;
            }
        }
        let start = Instant::now();
        let cpu_before = app.server.process().total_cpu()?;
        let messages = read_histories(app.address(), cell.read)? as f64;
        let cpu = app.server.process().total_cpu()?.saturating_sub(cpu_before);
        let result = [messages / start.elapsed().as_secs_f64() / 1e3, cpu.as_secs_f64() * 1e6 / messages];
        app.server.stop().map(|()| result)
    }
}

/// Reads the first `channels` histories from their start, and returns the number of messages.
fn read_histories(address: SocketAddr, channels: usize) -> io::Result<usize> {
    let mut messages = 0;
    for channel in 0..channels {
        let mut cursor = "all".to_owned();
        loop {
            let path = format!("/channels/{LOG}:{channel}/messages?since={cursor}&limit=1000&auth={API_TOKEN}");
            // `call` ends its connection.
            let mut stream = driver::connect(address)?;
            let page: Value = serde_json::from_str(&call(&mut stream, address, "GET", &path, "")?)?;
            messages += page.get("data").and_then(Value::as_array).map_or(0, Vec::len);
            match (page.get("more"), page.get("cursor")) {
                (Some(Value::Bool(true)), Some(Value::String(next))) => cursor.clone_from(next),
                _ => break,
            }
        }
    }
    if messages == 0 { Err(io::Error::other("the histories are empty")) } else { Ok(messages) }
}

fn run_cell(setup: &Setup, cell: &Cell) -> io::Result<()> {
    let mut rows = Vec::new();
    for (name, program) in contender::builds(setup) {
        rows.push((name, Store::fill(setup, program, cell)?, Vec::new(), Vec::new()));
    }
    for _ in 0..setup.rounds {
        for (_, store, rates, costs) in &mut rows {
            let [rate, cost] = store.read(setup, cell)?;
            rates.push(rate);
            costs.push(cost);
        }
    }
    for (name, _, rates, costs) in &rows {
        let columns = [rates, costs].map(|values| summary(values, two_decimals).unwrap_or_default());
        writeln!(io::stdout(), "| {} | {name} | {} |", cell.name, columns.join(" | "))?;
    }
    Ok(())
}

pub fn run(setup: &Setup) -> io::Result<()> {
    let mut cells = CELLS.iter().filter(|cell| setup.wants(cell.name)).peekable();
    if cells.peek().is_some() {
        writeln!(io::stdout(), "\n| Cell | System | Thousands per second | CPU µs per message |\n|---|---|--:|--:|")?;
    }
    cells.try_for_each(|cell| run_cell(setup, cell))
}
