//! How a node divides its limit on open files.

/// File descriptors that a node keeps open: standard streams, log, signals and links.
pub(crate) const OPEN_FILES_OF_NODE: u64 = 32;
/// File descriptors that a shard needs for itself: listener, poller, waker and timer.
pub(crate) const OPEN_FILES_OF_SHARD: u64 = 8;
/// One file descriptor in this many is left for REST requests, handshakes and refusals.
pub(crate) const OPEN_FILES_SHARE_OF_REST: u64 = 16;
/// The last file descriptors are for connections that get one response, such as health checks and refusals.
pub const OPEN_FILES_FOR_VISITORS: u64 = 16;
/// The file descriptors that are reserved for the data directory.
const OPEN_FILES_FOR_DATA: u64 = 32;
/// Clients per node where the machine sets no limit on open files.
pub(crate) const CLIENTS_MAX_UNLIMITED: u64 = 1_000_000;

/// The numbers of file descriptors that clients cannot take.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ReservedFiles {
    /// For files, name lookups, and the connections to Redis and NATS.
    pub own: u64,
    /// For connections to and from other nodes.
    pub links: u64,
    /// For the requests of webhooks and `authorize`.
    pub requests: u64,
}

impl ReservedFiles {
    /// Returns the reserves for a limit on open files. A very low limit gets smaller ones, so that clients still fit.
    pub fn for_limit(limit: u64) -> Self {
        let connections = (limit / 64).clamp(4, 256);
        ReservedFiles {
            own: OPEN_FILES_FOR_DATA.min(limit / 8) + connections,
            links: connections,
            requests: connections,
        }
    }

    /// Returns the sum of the reserves.
    pub fn total(self) -> u64 {
        self.own + self.links + self.requests
    }
}

/// The default of `WRS_MAX_CLIENTS`: the limit on open files less what the node and its shards keep open or reserve. A sixteenth is
/// left for connections that are not clients, so that REST and refusals still work when the node is full. The result is at least 1.
pub fn clients_max_by_open_files(open_files_limit: Option<u64>, shards: u16) -> u64 {
    let Some(limit) = open_files_limit else { return CLIENTS_MAX_UNLIMITED };
    let own = OPEN_FILES_OF_NODE + OPEN_FILES_OF_SHARD * u64::from(shards) + ReservedFiles::for_limit(limit).total();
    limit.saturating_sub(own).saturating_sub(limit / OPEN_FILES_SHARE_OF_REST).max(1)
}
