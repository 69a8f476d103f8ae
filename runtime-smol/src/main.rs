//! The portable wrs server, on smol. It provides sockets, timers and signals for the core.
//!
//! `shards` starts one thread per shard, which runs `event_loop`. `poll` monitors the sockets, and `tasks` runs async
//! tasks such as `signals`. The code that both servers share is in `wrs-node`.

mod event_loop;
mod poll;
mod shards;
mod signals;
mod tasks;

use std::process::ExitCode;

use wrs_node::process::allocator::Allocator;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

fn main() -> ExitCode {
    wrs_node::server::start::main_with_options(env!("CARGO_PKG_NAME"), shards::serve)
}
