//! Compares fan-out over HTTP/2 and gRPC with HTTP/1.1, and tunnels with websockify. Linux only.
//!
//! The cells and options are documented in `benches/src/lib.rs`.

#[cfg(target_os = "linux")]
mod fanout;
#[cfg(target_os = "linux")]
mod http2;
#[cfg(target_os = "linux")]
mod run;
#[cfg(target_os = "linux")]
mod subscription;
#[cfg(target_os = "linux")]
mod tunnel;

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
    let run = run::Run::from_arguments()?;
    run.prepare().and_then(|()| fanout::run(&run)).and_then(|()| tunnel::run(&run)).map_err(|error| error.to_string())
}
