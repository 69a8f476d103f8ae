//! A black-box test harness that runs a server binary as a child process, and connects to it with independent clients.
//!
//! A test observes the server only through its sockets, its output and its exit code. It never sleeps for a fixed time
//! to wait for a condition: [`until`] polls the condition, and gives up after [`PATIENCE`].
// A test reports a failure by panicking.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

#[cfg(unix)]
mod backend;
mod balance;
mod closed_port;
#[cfg(unix)]
mod cluster;
#[cfg(target_os = "linux")]
mod hosts;
mod http;
#[cfg(unix)]
mod links;
#[cfg(target_os = "linux")]
mod preload;
pub mod process;
mod reader;
mod receiver;
mod redis;
mod runtime;
mod scenario;
mod scratch;
mod server;
mod stream;
mod tls;
mod ws;

use std::time::{Duration, Instant};

#[cfg(unix)]
pub use backend::Backend;
pub use balance::Balancer;
pub use closed_port::ClosedPort;
#[cfg(unix)]
pub use cluster::{API_TOKEN, Cluster, ELECTION_MAX, ELECTION_MIN, RawResponse, attempt, view};
#[cfg(target_os = "linux")]
pub use hosts::Hosts;
pub use http::{Http, Response, upgrade_request};
#[cfg(unix)]
pub use links::Links;
#[cfg(target_os = "linux")]
pub use preload::{BrokenDisk, LateRing, ShiftedClock, SimulatedClock};
pub use reader::{Event, Events, Objects};
pub use receiver::{Call, Receiver};
pub use redis::Redis;
pub use runtime::{Kind, Runtime};
pub use scenario::{scenario, scenario_on_example_host, scenario_with_example_host};
pub use scratch::{Scratch, data_directory};
pub use server::{Channel, Server, exit_of, exit_unread};
pub use stream::Stream;
pub use tls::Certificate;
pub use ws::{Received, Ws};

/// The timeout for anything that should happen immediately. It is long because tests share their machine.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// Calls `poll` until it returns a value. `what` describes the condition in the panic message.
///
/// # Panics
/// If it returns no value within [`PATIENCE`].
pub fn until<T>(what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(found) = poll() {
            return found;
        }
        assert!(start.elapsed() < PATIENCE, "timed out waiting until {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}
