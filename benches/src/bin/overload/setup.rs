//! What all loads share: how they start servers, and what they return.

use std::io;
use std::time::Duration;

use wrs_benches::load::cluster::Cluster;
use wrs_benches::load::server::Server;

use crate::probe::Measurement;

/// The measurement, and what the clients of the load saw.
pub(crate) type Outcome = io::Result<(Measurement, String)>;

pub(crate) const SECOND: Duration = Duration::from_secs(1);
/// Long enough for a cluster with default timeouts to evict a dead node and recover.
pub(crate) const FAILOVER: Duration = Duration::from_secs(10);

/// How servers are started.
pub(crate) struct Setup {
    pub command: String,
    pub shards: usize,
    /// The size of the loads that use [`Setup::scaled`].
    pub percent: usize,
}

impl Setup {
    pub(crate) fn scaled(&self, full_size: usize) -> usize {
        (full_size * self.percent / 100).max(1)
    }

    /// The variables of a node. Pings are off, because the clients of the loads do not answer them.
    pub(crate) fn environment(&self, settings: &[(&str, &str)]) -> Vec<(String, String)> {
        let shards = self.shards.to_string();
        let all = [&[("WRS_SHARDS", &shards[..]), ("WRS_PING_INTERVAL", "0")], settings].concat();
        all.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    /// Starts a cluster and returns its nodes.
    pub(crate) fn start(&self, nodes: usize, settings: &[(&str, &str)]) -> io::Result<Vec<Server>> {
        let environment = |_| self.environment(settings);
        Ok(std::mem::take(&mut Cluster::start(&self.command, None, nodes, true, environment)?.nodes))
    }

    pub(crate) fn start_one(&self, settings: &[(&str, &str)]) -> io::Result<Server> {
        self.start(1, settings)?.pop().ok_or_else(|| io::Error::other("no node was started"))
    }

    /// Starts three nodes. The first one bootstraps the cluster, and leads it.
    pub(crate) fn start_three(&self) -> io::Result<[Server; 3]> {
        self.start(3, &[])?.try_into().map_err(|_| io::Error::other("three nodes were not started"))
    }
}
