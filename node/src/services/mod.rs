//! Background threads for blocking work: dialing, DNS, disk, durable storage, HTTP requests, the bridge, the outbox and process metrics.
//!
//! A shard never waits for a result. It arrives later in the shard's inbox, usually as a
//! [`Completion`](completion::Completion).

pub(crate) mod bridge;
pub mod completion;
pub mod dialer;
pub mod disk;
pub(crate) mod engine;
pub(crate) mod http_client;
pub(crate) mod outbox;
pub(crate) mod reload;
pub(crate) mod restore;
pub mod storage;
pub(crate) mod thread;
mod tls;
pub mod usage;
pub mod webhooks;

use std::io;
use std::time::Duration;

use wrs_core::action::{Over, Store};
use wrs_core::config::{Config, NodeAddress};
use wrs_core::id::DialId;

use crate::services::completion::Notifier;
use crate::services::dialer::Dialer;
use crate::services::disk::{Directory, Disk};

/// The services that only shard 0 uses: dialing, DNS and the data directory. Dropping it waits for the queued writes.
#[derive(Debug)]
pub struct NodeServices {
    dialer: Dialer,
    disk: Option<Disk>,
    dial_timeout: Duration,
}

impl NodeServices {
    /// Creates the services, and starts the disk thread if there is a data directory.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn new(config: &Config, directory: Option<Directory>, notifier: Notifier) -> io::Result<Self> {
        let disk = directory.map(|directory| Disk::start(directory, notifier.clone())).transpose()?;
        Ok(NodeServices { dialer: Dialer::new(notifier), disk, dial_timeout: config.dial_timeout })
    }

    /// Starts a connection attempt. `Connected` or `DialFailed` follows within the dial timeout.
    pub fn dial(&self, dial: DialId, address: NodeAddress, over: Over) {
        self.dialer.dial(dial, address, over, self.dial_timeout);
    }

    /// Starts a DNS lookup. `Resolved` follows within the dial timeout.
    pub fn resolve(&self, host: String) {
        self.dialer.resolve(host, self.dial_timeout);
    }

    /// Queues a write. Writes are applied in order, and discarded if the node has no data directory.
    pub fn store(&self, store: Store) {
        if let Some(disk) = &self.disk {
            disk.store(store);
        }
    }
}
