//! Measures durable channels and work queues beside Valkey streams and NATS JetStream. Linux only.
//!
//! The options are documented in `benches/src/lib.rs`, and the method in `benches/README.md`.

#[cfg(target_os = "linux")]
mod app;
#[cfg(target_os = "linux")]
mod backup;
#[cfg(target_os = "linux")]
mod contender;
#[cfg(target_os = "linux")]
mod delivery;
#[cfg(target_os = "linux")]
mod feeds;
#[cfg(target_os = "linux")]
mod jetstream;
#[cfg(target_os = "linux")]
mod js_client;
#[cfg(target_os = "linux")]
mod memory;
#[cfg(target_os = "linux")]
mod relay;
#[cfg(target_os = "linux")]
mod setup;
#[cfg(target_os = "linux")]
mod steady;
#[cfg(target_os = "linux")]
mod throughput;
#[cfg(target_os = "linux")]
mod valkey;
#[cfg(target_os = "linux")]
mod workload;
#[cfg(target_os = "linux")]
mod wrs;

use std::process::ExitCode;

#[cfg(target_os = "linux")]
use wrs_benches::load::driver;

fn main() -> ExitCode {
    wrs_benches::arguments::end(run())
}

#[cfg(not(target_os = "linux"))]
fn run() -> Result<bool, String> {
    Err("This benchmark needs Linux.".to_owned())
}

#[cfg(target_os = "linux")]
fn run() -> Result<bool, String> {
    let setup = setup::Setup::from_arguments()?;
    let names: Vec<&str> = throughput::CELLS
        .iter()
        .map(|cell| cell.name)
        .chain(steady::CELLS.map(|cell| cell.0))
        .chain(memory::CELLS.map(|cell| cell.0))
        .chain(feeds::CELLS.map(|cell| cell.0))
        .chain(delivery::CELLS.map(|cell| cell.0))
        .chain([backup::CELL])
        .collect();
    if !names.iter().any(|name| setup.wants(name)) {
        return Err(format!("No cell matches. The cells are: {}.", names.join(", ")));
    }
    let measure = || {
        wrs_benches::load::server::pin(setup.load_core)?;
        throughput::run(&setup)?;
        steady::run(&setup)?;
        delivery::run(&setup)?;
        feeds::run(&setup)?;
        std::io::Result::Ok(memory::run(&setup)? & backup::run(&setup)?)
    };
    measure().map_err(|error| error.to_string())
}
