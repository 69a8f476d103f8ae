//! The wrs server on glommio: one thread per core with io_uring, for Linux.
//!
//! `shards` starts one thread per shard, which runs `event_loop`. `ring` monitors the sockets, and `conn`, `listen` and
//! `writes` use it to read, accept and write. `probe` checks that the system is supported. The code that both servers
//! share is in `wrs-node`.

#[cfg(target_os = "linux")]
mod conn;
#[cfg(target_os = "linux")]
mod event_loop;
#[cfg(target_os = "linux")]
mod listen;
#[cfg(target_os = "linux")]
mod probe;
#[cfg(target_os = "linux")]
mod ring;
#[cfg(target_os = "linux")]
mod shards;
#[cfg(target_os = "linux")]
mod signals;
#[cfg(target_os = "linux")]
mod writes;

use std::process::ExitCode;

#[cfg(target_os = "linux")]
#[global_allocator]
static ALLOCATOR: wrs_node::process::allocator::Allocator = wrs_node::process::allocator::Allocator;

#[cfg(target_os = "linux")]
fn main() -> ExitCode {
    wrs_node::server::set_system_check(probe::check);
    wrs_node::server::start::main_with_options(env!("CARGO_PKG_NAME"), shards::serve)
}

/// Exits with an error, because io_uring requires Linux.
#[cfg(not(target_os = "linux"))]
fn main() -> ExitCode {
    eprintln!("wrs-glommio: this server requires Linux; use the wrs binary instead, which takes the same options");
    ExitCode::from(2)
}
