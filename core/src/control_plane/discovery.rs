//! Finds out which cluster node responds at an address, such as that of a seed or a member, by dialing it. Caches the results.

use crate::base::boxed_map::BoxedMap;
use crate::base::id::DialId;
use crate::base::time::Time;
use crate::link::{Introduction, LinkEnd};
use crate::settings::NodeAddress;

/// The maximum number of concurrent attempts to identify the node at an address.
const DIALS_MAX: usize = 64;
/// The maximum number of remembered addresses.
const ADDRESSES_MAX: usize = 4096;

/// The result of an attempt to identify the node at an address.
#[derive(Clone, Debug)]
pub(super) struct Found {
    pub(super) at: Time,
    /// The node that was found, or why none was.
    pub(super) who: Result<Introduction, LinkEnd>,
}

/// Identifies nodes by dialing their addresses, and caches the results.
#[derive(Debug, Default)]
pub(super) struct Discovery {
    last: u64,
    in_flight: BoxedMap<DialId, NodeAddress>,
    tried: BoxedMap<NodeAddress, Time>,
    found: BoxedMap<NodeAddress, Found>,
}

impl Discovery {
    /// Starts an attempt, unless one is in progress or was started after `not_after`.
    pub(super) fn begin(&mut self, now: Time, address: &NodeAddress, not_after: Time) -> Option<DialId> {
        let busy = self.in_flight.len() >= DIALS_MAX || self.in_flight.values().any(|other| other == address);
        if busy || self.tried.get(address).is_some_and(|at| *at > not_after) {
            return None;
        }
        if self.tried.len() >= ADDRESSES_MAX {
            self.tried.clear();
            self.found.clear();
        }
        self.tried.insert(address.clone(), now);
        self.last += 1;
        self.in_flight.insert(DialId(self.last), address.clone());
        Some(DialId(self.last))
    }

    /// Records the result of an attempt. Returns its address.
    pub(super) fn ended(&mut self, now: Time, dial: DialId, who: Result<Introduction, LinkEnd>) -> Option<NodeAddress> {
        let address = self.in_flight.remove(&dial)?;
        self.found.insert(address.clone(), Found { at: now, who });
        Some(address)
    }

    /// Records a node that was found at an address without such an attempt.
    pub(super) fn note(&mut self, now: Time, address: NodeAddress, who: Introduction) {
        if self.found.len() < ADDRESSES_MAX {
            self.found.insert(address, Found { at: now, who: Ok(who) });
        }
    }

    /// Returns the latest result for an address.
    pub(super) fn found(&self, address: &NodeAddress) -> Option<&Found> {
        self.found.get(address)
    }
}
