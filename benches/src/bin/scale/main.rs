//! Measures many small channels that a backend publishes to, on many shards and nodes and beside Valkey and Centrifugo. Linux only.
//!
//! The cells and options are documented in `benches/src/lib.rs`.

#[cfg(target_os = "linux")]
mod centrifugo;
#[cfg(target_os = "linux")]
mod clients;
#[cfg(target_os = "linux")]
mod nodes;
#[cfg(target_os = "linux")]
mod relay;
#[cfg(target_os = "linux")]
mod requests;
#[cfg(target_os = "linux")]
mod run;
#[cfg(target_os = "linux")]
mod shards;
#[cfg(target_os = "linux")]
mod shared;
#[cfg(target_os = "linux")]
mod stateless;
#[cfg(target_os = "linux")]
mod valkey;
#[cfg(target_os = "linux")]
mod workload;

use std::process::ExitCode;

fn main() -> ExitCode {
    wrs_benches::arguments::end(measure().map(|()| true))
}

#[cfg(not(target_os = "linux"))]
fn measure() -> Result<(), String> {
    Err("This benchmark needs Linux.".to_owned())
}

#[cfg(target_os = "linux")]
fn measure() -> Result<(), String> {
    use wrs_benches::load::server::{lift_file_limit, pin};

    for run in run::Run::from_arguments()? {
        let cells = [shards::run, nodes::run, requests::run, shared::run, stateless::run, centrifugo::run];
        let prepared = lift_file_limit().and_then(|()| pin(run.load_core())).and_then(|()| run.print_head());
        let measured = prepared.and_then(|()| cells.iter().try_for_each(|cells| cells(&run)));
        measured.map_err(|error| format!("{}: {error}", run.name()))?;
    }
    Ok(())
}
