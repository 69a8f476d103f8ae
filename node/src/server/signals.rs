//! Handles signals. SIGTERM and SIGINT start a drain, and a second one exits immediately. SIGHUP reloads the
//! configuration file, the certificates, the namespaces and the JWT keys.
//!
//! The runtime receives the signals and calls the [`SignalHandler`].

use std::sync::Arc;

use wrs_core::config::Config;

use crate::net::certificates::Certificates;
use crate::process::log::Log;
use crate::shard::envelope::Envelope;
use crate::shard::mesh::Mesh;

/// Performs the action for each signal.
pub struct SignalHandler {
    config: Arc<Config>,
    mesh: Mesh,
    log: Log,
    is_draining: bool,
}

impl SignalHandler {
    /// Creates the handler for a running node.
    pub fn new(config: Arc<Config>, mesh: Mesh, log: Log) -> Self {
        SignalHandler { config, mesh, log, is_draining: false }
    }

    /// Handles SIGTERM or SIGINT. The first call starts a drain, and the second exits with code 1.
    pub fn stop(&mut self) {
        if std::mem::replace(&mut self.is_draining, true) {
            self.log.exit(1);
        }
        self.mesh.broadcast(|| Envelope::Drain);
    }

    /// Handles SIGHUP: reloads the configuration file, the certificates for new connections, `WRS_NAMESPACES` and `WRS_JWT_KEYS`. An invalid
    /// file leaves the previous values in place. This blocks on the disk.
    pub fn reload(&self) {
        if let Some(reloader) = self.mesh.reloader() {
            reloader.reload_all();
        }
        Certificates::reload_with(&self.config, &self.log, |certificates| {
            self.mesh.broadcast(|| Envelope::Certificates(certificates.clone()));
        });
    }
}
