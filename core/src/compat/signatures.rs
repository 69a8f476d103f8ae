//! The released methods of internal types that take the released [`Config`].

use std::sync::Arc;

use super::config::Config;
use crate::base::random::Random;
use crate::base::time::Time;
use crate::bridge::Link;
use crate::client_memory::ClientMemory;
use crate::control_plane::{Cluster, Start, StartError};
use crate::link::{Introduction, PeerLinks};
use crate::settings::BridgeSettings;
use crate::transport::session::Session;
use crate::users::Reload;

impl ClientMemory {
    /// Returns the default limit for a node with this configuration, in bytes.
    pub fn default_limit(config: &Config) -> usize {
        config.to_internal().client_memory()
    }
}

impl Reload {
    /// Parses the file of `WRS_NAMESPACES`. `loaded` is its content, or why it could not be read.
    pub fn namespaces(loaded: Result<&[u8], String>, config: &Config) -> Self {
        Reload::parse_namespaces(loaded, &config.to_internal())
    }
}

impl Link {
    /// Creates the link of a node with this configuration.
    pub fn new(settings: &BridgeSettings, config: &Config) -> Self {
        Link::with_config(settings, &config.to_internal())
    }
}

impl PeerLinks {
    /// Creates a node's links.
    pub fn new(config: Arc<Config>, introduction: Introduction, random: Random) -> Self {
        PeerLinks::with_config(Arc::new(config.to_internal()), introduction, random)
    }
}

impl Cluster {
    /// Starts a node's control plane.
    ///
    /// # Errors
    /// The data directory or the settings do not allow it.
    pub fn new(config: &Arc<Config>, start: Start, now: Time) -> Result<Self, StartError> {
        Cluster::with_config(&Arc::new(config.to_internal()), start, now)
    }
}

impl Session {
    /// Postpones a deadline that has passed while the node was stalled. Returns whether it did.
    pub fn spare(&mut self, now: Time, config: &Config) -> bool {
        self.postpone(now, &config.to_internal())
    }

    /// Records how many bytes are unsent after a write.
    pub fn flushed(&mut self, now: Time, unsent: usize, config: &Config) {
        self.on_flushed(now, unsent, &config.to_internal());
    }

    /// Whether the client reads a response too slowly.
    pub fn is_too_slow(&self, now: Time, config: &Config) -> bool {
        self.reads_too_slowly(now, &config.to_internal())
    }

    /// The connection's next deadline.
    pub fn deadline(&self, config: &Config) -> Option<Time> {
        self.next_deadline(&config.to_internal())
    }
}
