//! Resolves host names with the system's resolver, and caches their addresses. Failures are not cached.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::{IpAddr, ToSocketAddrs};
use std::time::{Duration, Instant};

use smol::lock::Semaphore;

/// The limit on concurrent DNS lookups. Each occupies a thread until the system's resolver returns.
const LOOKUPS_MAX: usize = 64;
/// How long resolved addresses are cached, and for how many hosts.
const DNS_CACHE_TTL: Duration = Duration::from_secs(30);
const DNS_CACHE_ENTRIES_MAX: usize = 4_096;

pub(super) struct DnsCache {
    entries: RefCell<BTreeMap<String, Entry>>,
    lookups: Semaphore,
}

struct Entry {
    expires: Instant,
    addresses: Vec<IpAddr>,
}

impl DnsCache {
    pub(super) fn new() -> Self {
        DnsCache { entries: RefCell::default(), lookups: Semaphore::new(LOOKUPS_MAX) }
    }

    /// Returns the addresses of a host name in the resolver's order. An IP address resolves to itself.
    pub(super) async fn resolve(&self, host: &str) -> Result<Vec<IpAddr>, String> {
        if let Ok(address) = host.parse() {
            return Ok(vec![address]);
        }
        let now = Instant::now();
        if let Some(entry) = self.entries.borrow().get(host)
            && entry.expires > now
        {
            return Ok(entry.addresses.clone());
        }
        let addresses = self.look_up(host).await?;
        self.insert(host, &addresses, now);
        Ok(addresses)
    }

    async fn look_up(&self, host: &str) -> Result<Vec<IpAddr>, String> {
        let _permit = self.lookups.acquire().await;
        let name = host.to_owned();
        let found = smol::unblock(move || {
            (&name[..], 0).to_socket_addrs().map(|found| found.map(|found| found.ip()).collect::<Vec<_>>())
        });
        let mut addresses = found.await.map_err(|error| format!("cannot resolve the host name: {error}"))?;
        addresses.dedup();
        Ok(addresses)
    }

    /// A full cache evicts only expired entries. If it has none, the addresses are not cached.
    fn insert(&self, host: &str, addresses: &[IpAddr], now: Instant) {
        let mut entries = self.entries.borrow_mut();
        if entries.len() >= DNS_CACHE_ENTRIES_MAX {
            entries.retain(|_, entry| entry.expires > now);
        }
        if entries.len() < DNS_CACHE_ENTRIES_MAX {
            entries.insert(host.to_owned(), Entry { expires: now + DNS_CACHE_TTL, addresses: addresses.to_vec() });
        }
    }
}
