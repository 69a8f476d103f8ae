//! Exact client counts for the node and per address. Shard 0 maintains them for all shards.

use std::net::IpAddr;

use super::{AddressCounts, Verdict};

/// Counts the node's clients, including those whose subscription is pending.
#[derive(Debug)]
pub(crate) struct Headcount {
    clients: u64,
    clients_max: u64,
    /// The counts per address, if they are limited.
    addresses: AddressCounts,
}

impl Headcount {
    /// Creates a counter limited to `clients_max` clients, and to `per_address_max` per address unless that is 0.
    pub(crate) fn new(clients_max: u64, per_address_max: u64) -> Self {
        Headcount { clients: 0, clients_max, addresses: AddressCounts::new(per_address_max) }
    }

    /// Counts a new client, unless it would exceed a limit.
    pub(crate) fn enter(&mut self, from: IpAddr) -> Result<(), Verdict> {
        if self.clients >= self.clients_max {
            return Err(Verdict::NodeFull);
        }
        if !self.addresses.enter(from) {
            return Err(Verdict::AddressFull);
        }
        self.clients += 1;
        Ok(())
    }

    /// Stops counting a client.
    pub(crate) fn leave(&mut self, from: IpAddr) {
        self.clients = self.clients.saturating_sub(1);
        self.addresses.leave(from);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limits_of_clients_are_exact() {
        let (a, b) = (IpAddr::from([127, 0, 0, 1]), IpAddr::from([127, 0, 0, 2]));
        let mut clients = Headcount::new(2, 1);
        assert_eq!(clients.enter(a), Ok(()));
        assert_eq!(clients.enter(a), Err(Verdict::AddressFull));
        assert_eq!(clients.enter(b), Ok(()));
        assert_eq!(clients.enter(IpAddr::from([127, 0, 0, 3])), Err(Verdict::NodeFull));
        clients.leave(a);
        assert_eq!(clients.enter(a), Ok(()));
    }
}
