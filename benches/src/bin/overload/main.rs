//! Overloads a server in several ways. Reports its peak memory and the longest stall of an unrelated client.
//!
//! ```sh
//! cargo build --release -p wrs -p wrs-benches --features programs
//! target/release/overload --server target/release/wrs [--loads NAME,…] [--shards 2] [--percent 100]
//! ```
//!
//! A name selects every load that starts with it, such as `join` for `join-connect`, `join-grpc` and the other transports. `--percent`
//! reduces the loads that support it, so that you can try them on a debug build. `wildcard-fanout` needs `nats-server` in `PATH`,
//! `engine-restart` needs `redis-server`, and `es256-tls` needs `openssl`.
//!
//! Each load gets new server processes with default limits. The exit code is 1 if a load fails or takes 512 MiB or more. Stalls
//! are only reported, because they also depend on what else the machine does. Linux only.

#[cfg(target_os = "linux")]
mod app;
#[cfg(target_os = "linux")]
mod client;
#[cfg(target_os = "linux")]
mod engine;
#[cfg(target_os = "linux")]
mod loads;
#[cfg(target_os = "linux")]
mod memory;
#[cfg(target_os = "linux")]
mod nats;
#[cfg(target_os = "linux")]
mod probe;
#[cfg(target_os = "linux")]
mod pusher;
#[cfg(target_os = "linux")]
mod setup;
#[cfg(target_os = "linux")]
mod slow_link;
#[cfg(target_os = "linux")]
mod states;
#[cfg(target_os = "linux")]
mod storms;
#[cfg(target_os = "linux")]
mod throttle;
#[cfg(target_os = "linux")]
mod tls;
#[cfg(target_os = "linux")]
mod transport;
#[cfg(target_os = "linux")]
mod users;
#[cfg(target_os = "linux")]
mod wildcard_fanout;
#[cfg(target_os = "linux")]
mod wildcard_storms;
#[cfg(target_os = "linux")]
mod wildcards;

use std::process::ExitCode;

fn main() -> ExitCode {
    wrs_benches::arguments::end(run())
}

#[cfg(not(target_os = "linux"))]
fn run() -> Result<bool, String> {
    Err("This benchmark needs Linux.".to_owned())
}

#[cfg(target_os = "linux")]
#[allow(clippy::print_stdout)]
fn run() -> Result<bool, String> {
    const PEAK_MAX_MIB: u64 = 512;

    let arguments =
        wrs_benches::arguments::Arguments::parse(std::env::args().skip(1), &["server", "loads", "shards", "percent"])?;
    let setup = setup::Setup {
        command: arguments.get_or("server", "target/release/wrs".to_owned())?,
        shards: arguments.get_or("shards", 2)?,
        percent: arguments.get_or("percent", 100)?,
    };
    let wanted: String = arguments.get_or("loads", String::new())?;
    let is_wanted = |name: &str| wanted.split(',').any(|prefix| name.starts_with(prefix));
    let loads = loads::all();
    if !loads.iter().any(|(name, _)| is_wanted(name)) {
        let names: Vec<&str> = loads.iter().map(|(name, _)| name.as_str()).collect();
        return Err(format!("No load matches {wanted:?}. The loads are: {}.", names.join(", ")));
    }
    wrs_benches::load::server::lift_file_limit().map_err(|error| error.to_string())?;
    println!("| Load | Peak memory | Longest stall | Outcome |\n|---|--:|--:|---|");
    let mut is_good = true;
    for (name, load) in loads.iter().filter(|(name, _)| is_wanted(name)) {
        match load(&setup) {
            Ok((probe::Measurement { peak_mib, stall }, outcome)) => {
                println!("| {name} | {peak_mib} MiB | {} ms | {outcome} |", stall.as_millis());
                is_good &= peak_mib < PEAK_MAX_MIB;
            }
            Err(error) => {
                println!("| {name} | | | failed: {error} |");
                is_good = false;
            }
        }
    }
    Ok(is_good)
}
