//! Starts the shards' threads, pins them to cores, handles their panics and joins them.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::thread::{self, JoinHandle};

use socket2::Socket;
use wrs_core::boot::Boot;
use wrs_core::host::Machine;
use wrs_core::id::ShardId;

use crate::net::certificates::Certificates;
use crate::net::handoff::Handoffs;
use crate::net::listen::{self, Port};
use crate::net::listeners::Listeners;
use crate::net::watch::Watcher;
use crate::process::failure::Failure;
use crate::process::log::Log;
use crate::server::observer;
use crate::server::start::{ControlResources, Node};
use crate::services::NodeServices;
use crate::services::http_client::WebhookSender;
use crate::services::thread::Handle;
use crate::services::usage::Meter;
use crate::shard::driver::{Driver, Parts};
use crate::shard::envelope::Envelope;
use crate::shard::io::ShardIo;
use crate::shard::mesh::Mesh;
use crate::shard::storage::LazyStorage;

/// Everything that one shard's thread starts with.
pub struct ShardSetup {
    /// The shard's id.
    pub here: ShardId,
    boot: Boot,
    mesh: Mesh,
    inbox: Receiver<Envelope>,
    /// Present on shard 0.
    control: Option<ControlResources>,
    certificates: Certificates,
    log: Log,
    meter: Meter,
    calls: Option<WebhookSender>,
    storage: Handle<LazyStorage>,
    /// The sockets of `WRS_LISTEN`, on shard 0.
    listener_sockets: Vec<Socket>,
    handoffs: Option<Handoffs>,
}

impl ShardSetup {
    /// Splits a node's resources into one setup per inbox.
    pub fn for_all_shards(mut node: Node, mesh: &Mesh, inboxes: Vec<Receiver<Envelope>>) -> Vec<ShardSetup> {
        observer::notify(listen::port(&node.control.clients), mesh);
        let for_sibling = node.boot.for_sibling();
        let mut handoffs = Handoffs::connect(&node.listeners, inboxes.len());
        let storage = Handle::new(Some(Arc::new(LazyStorage::new(node.boot.config.data_dir.clone(), mesh.clone()))));
        let mut for_shard_zero = Some((node.boot, node.control));
        let start = |(index, inbox)| {
            let (boot, control) = match for_shard_zero.take() {
                Some((boot, control)) => (boot, Some(control)),
                None => (for_sibling.clone(), None),
            };
            ShardSetup {
                here: ShardId(index as u16),
                boot,
                mesh: mesh.clone(),
                inbox,
                control,
                certificates: node.certificates.clone(),
                log: node.log.clone(),
                meter: node.meter.clone(),
                calls: node.calls.clone(),
                storage: storage.share(),
                listener_sockets: std::mem::take(&mut node.listener_sockets),
                handoffs: handoffs.next(),
            }
        };
        inboxes.into_iter().enumerate().map(start).collect()
    }

    /// Starts the shard's thread. If the shard fails or panics, the whole node drains and exits, because the shard may
    /// own channels.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn spawn(
        self,
        run: impl FnOnce(ShardSetup) -> Result<(), Failure> + Send + 'static,
    ) -> Result<JoinHandle<Result<(), Failure>>, Failure> {
        let (here, mesh) = (self.here, self.mesh.clone());
        let guarded = move || {
            if self.boot.config.pin {
                pin(here);
            }
            let stop = || {
                mesh.broadcast(|| Envelope::Drain);
                mesh.broadcast(|| Envelope::Stopped);
            };
            guard(|| run(self), stop)
        };
        let thread = thread::Builder::new().name(format!("shard-{}", here.0)).spawn(guarded);
        thread.map_err(Failure::cannot("cannot start a shard"))
    }

    /// Creates the shard's driver. `begin` is called once all system resources are acquired, and may block until the
    /// shard is allowed to start. `make` then creates the state machine.
    ///
    /// # Errors
    /// A listening socket cannot be registered, or the disk thread cannot be started.
    pub fn driver<M: Machine, W: Watcher>(
        self,
        watcher: W,
        begin: impl FnOnce(),
        make: impl FnOnce(ShardId, Boot) -> M,
    ) -> io::Result<Driver<M, W>> {
        let config = self.boot.config.clone();
        let (mut listeners, mut services) = (Listeners::none(), None);
        if let Some(ControlResources { clients, links, directory }) = self.control {
            let clients = watcher.listen(clients, Port::Clients)?;
            listeners = Listeners::new(clients, links.map(|links| watcher.listen(links, Port::Links)).transpose()?);
            services = Some(NodeServices::new(&config, directory, self.mesh.notifier(self.here))?);
        }
        for (index, socket) in self.listener_sockets.into_iter().enumerate() {
            listeners.add(watcher.listen_on(socket, index)?);
        }
        begin();
        let driver = Driver::new(Parts {
            machine: make(self.here, self.boot),
            host: ShardIo::new(self.here, self.mesh, (services, self.calls), self.log, self.meter)
                .with_storage(self.storage),
            watcher,
            inbox: self.inbox,
            doors: listeners,
            certificates: self.certificates,
            read_buffer: config.read_buffer_bytes,
        });
        Ok(driver.with_handoffs(self.handoffs))
    }
}

/// Runs a shard, and calls `stop` if it fails or panics. [`ShardSetup::spawn`] does this itself.
///
/// # Errors
/// The shard's own failure, or one that reports its panic.
pub fn guard(run: impl FnOnce() -> Result<(), Failure>, stop: impl FnOnce()) -> Result<(), Failure> {
    let ended = catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|_| Err(Failure::cannot_run("a shard panicked")));
    if ended.is_err() {
        stop();
    }
    ended
}

/// Waits for all shards, and returns the last failure if there is one.
pub fn join(threads: Vec<JoinHandle<Result<(), Failure>>>) -> Result<(), Failure> {
    let mut result = Ok(());
    for thread in threads {
        match thread.join() {
            Ok(Ok(())) => {}
            Ok(Err(failure)) => result = Err(failure),
            Err(_) => result = Err(Failure::cannot_run("a shard thread exited unexpectedly")),
        }
    }
    result
}

/// Pins this thread to one of the cores that the process may use, chosen by the shard's number.
#[cfg(any(target_os = "linux", target_os = "android"))]
pub fn pin(shard: ShardId) {
    use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
    let Ok(allowed) = sched_getaffinity(None) else { return };
    let cores: Vec<usize> = (0..CpuSet::MAX_CPU).filter(|core| allowed.is_set(*core)).collect();
    if let Some(core) = cores.get(usize::from(shard.0) % cores.len().max(1)) {
        let mut set = CpuSet::new();
        set.set(*core);
        // If pinning is denied, the thread runs on any core.
        let _ = sched_setaffinity(None, &set);
    }
}

/// Does nothing, because pinning is not implemented for this system.
#[cfg(not(any(target_os = "linux", target_os = "android")))]
pub fn pin(_shard: ShardId) {}
