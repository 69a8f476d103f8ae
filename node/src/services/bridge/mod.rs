//! The thread that connects a node to NATS or Redis (`WRS_BRIDGE`).
//!
//! [`wrs_core::bridge`] makes the decisions. `nats` and `redis` adapt the client libraries, which need tokio. Each connection gets
//! a runtime of its own, so nothing of a library outlives it or reconnects unnoticed (ADR 22).

pub(crate) mod driver;
mod nats;
pub(super) mod redis;
pub(super) mod traffic;

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use driver::{Driver, Inbox, Sink};
use wrs_core::bridge::{Command, Link};
use wrs_core::config::{BridgeServer, BridgeSettings, BridgeSystem, Config};

use crate::process::log::Log;
use crate::services::thread::{Running, Service};

/// How long a stop waits for the queued messages to be published.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// The handle of the thread, which all shards share.
pub(crate) struct BridgeThread {
    inbox: Arc<Inbox>,
    thread: Running,
}

impl BridgeThread {
    /// Starts the thread. It calls `sink` with the messages for the shards, which must not block.
    pub(crate) fn start(settings: &BridgeSettings, config: &Config, log: Log, sink: Sink) -> io::Result<Self> {
        let (link, system, inbox) = (Link::new(settings, config), settings.system(), Arc::<Inbox>::default());
        let shared = inbox.clone();
        let thread = Running::spawn("bridge", move || run(&Driver::new(link, shared, sink, log), system))?;
        Ok(BridgeThread { inbox, thread })
    }
}

impl Service for BridgeThread {
    type Message = Command;

    fn send_all(&self, commands: &mut Vec<Command>) {
        self.inbox.push(commands.drain(..));
        self.thread.unpark();
    }

    fn stop(&self) {
        self.inbox.stop();
        self.thread.unpark();
        self.thread.wait(STOP_TIMEOUT);
    }
}

fn run(driver: &Driver, system: BridgeSystem) {
    while let Some(server) = driver.next_server() {
        let ended = catch_unwind(AssertUnwindSafe(|| connect(driver, system, &server)));
        match ended.unwrap_or_else(|_| Err("the client library has panicked".to_owned())) {
            Ok(()) => return,
            Err(reason) => driver.wait_to_reconnect(&reason),
        }
    }
}

/// Serves one connection. Returns `Ok` if the node stops, and otherwise why the connection has ended.
fn connect(driver: &Driver, system: BridgeSystem, server: &BridgeServer) -> Result<(), String> {
    // The driver runs after every task of a library, and so takes each message that the task has read.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().event_interval(1).build();
    let runtime = runtime.map_err(|error| format!("cannot start the client: {error}"))?;
    let ended = runtime.block_on(driver.drive(async {
        match system {
            BridgeSystem::Nats => nats::run(driver, server).await,
            BridgeSystem::Redis => redis::run(driver, server).await,
            _ => Err("this kind of broker is not supported".to_owned()),
        }
    }));
    // A name lookup may still be running.
    runtime.shutdown_background();
    ended
}
