//! The options of a run, its rounds and its table of results.

use std::io::{self, Write};
use std::time::Duration;

use wrs_benches::arguments::Arguments;
use wrs_benches::load::server::{Server, lift_file_limit, pin};
use wrs_benches::report::{short, summary, two_decimals};

pub const API_TOKEN: &str = "the-api-token-of-the-gateway-benchmark";

const OPTIONS: [&str; 6] = ["server", "cells", "rounds", "seconds", "server-core", "load-core"];
const CELLS: [&str; 2] = ["fanout", "tunnel"];

pub struct Run {
    server: String,
    cells: String,
    rounds: usize,
    duration: Duration,
    server_core: usize,
    load_core: usize,
}

impl Run {
    pub fn from_arguments() -> Result<Run, String> {
        let arguments = Arguments::parse(std::env::args().skip(1), &OPTIONS)?;
        let cells = arguments.get_or("cells", CELLS.join(","))?;
        if let Some(cell) = cells.split(',').find(|cell| !CELLS.contains(cell)) {
            return Err(format!("--cells {cell}: unknown cell. The cells are: {}.", CELLS.join(", ")));
        }
        let seconds = arguments.get_or("seconds", 1.0)?;
        Ok(Run {
            server: arguments.get_or("server", "target/release/wrs".to_owned())?,
            cells,
            rounds: arguments.get_or("rounds", 3)?,
            duration: Duration::try_from_secs_f64(seconds).map_err(|error| format!("--seconds: {error}"))?,
            server_core: arguments.get_or("server-core", 0)?,
            load_core: arguments.get_or("load-core", 1)?,
        })
    }

    /// Sets up the load generator and prints the table's header.
    pub fn prepare(&self) -> io::Result<()> {
        lift_file_limit()?;
        pin(Some(self.load_core))?;
        writeln!(io::stdout(), "| Workload | Ratio | Target | Per CPU-second |\n|---|--:|--:|---|")
    }

    pub fn wants(&self, cell: &str) -> bool {
        debug_assert!(CELLS.contains(&cell));
        self.cells.split(',').any(|wanted| wanted == cell)
    }

    pub fn duration(&self) -> Duration {
        self.duration
    }

    pub fn warm_up(&self) -> Duration {
        self.duration / 5
    }

    /// Starts wrs with one shard and these additional settings.
    pub fn start_relay(&self, settings: &[(&str, &str)]) -> io::Result<Server> {
        let common = [("WRS_AUTH", "true"), ("WRS_AUTH_TOKEN", API_TOKEN), ("WRS_PING_INTERVAL", "0")];
        let environment: Vec<_> = common.iter().chain(settings).map(|&(name, to)| (name.into(), to.into())).collect();
        Server::start(&self.server, Some(self.server_core), true, &environment)
    }

    pub fn start_peer(&self, command: &str) -> io::Result<Server> {
        Server::start(command, Some(self.server_core), false, &[])
    }

    /// Measures each variant once per round, in rotating order. Returns the results of each variant.
    pub fn rotate<V: Copy, const N: usize>(
        &self,
        variants: [V; N],
        measure: impl Fn(V) -> io::Result<f64>,
    ) -> io::Result<[Vec<f64>; N]> {
        let mut results = variants.map(|_| Vec::new());
        for round in 0..self.rounds {
            let mut order: Vec<_> = variants.iter().zip(&mut results).collect();
            order.rotate_left(round % N);
            for (variant, rates) in order {
                rates.push(measure(*variant)?);
            }
        }
        Ok(results)
    }
}

/// Prints the ratio of each round's rate to its baseline, and both rates in `unit`.
pub fn print_ratio(name: &str, target: &str, unit: &str, rates: &[f64], baseline: &[f64]) -> io::Result<()> {
    let ratios: Vec<f64> = rates.iter().zip(baseline).map(|(rate, baseline)| rate / baseline).collect();
    let ratio = summary(&ratios, two_decimals).unwrap_or_default();
    let [rates, baseline] = [rates, baseline].map(|values| summary(values, short).unwrap_or_default());
    writeln!(io::stdout(), "| {name} | {ratio} | {target} | {rates} ÷ {baseline} {unit} |")
}
