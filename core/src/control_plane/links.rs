//! The control plane's view of its links, and of which node responds at which address.

use std::net::SocketAddr;
use std::time::Duration;

use crate::base::boxed_map::BoxedMap;
use crate::base::id::{DialId, NodeId, NodeSession};
use crate::base::time::Time;
use crate::link::{Introduction, LinkEnd};
use crate::settings::NodeAddress;

/// One link.
#[derive(Clone, Debug)]
pub(super) struct Link {
    pub(super) introduction: Introduction,
    pub(super) from: SocketAddr,
    pub(super) since: Time,
}

impl Link {
    /// The address at which to dial the node.
    pub(super) fn address(&self) -> NodeAddress {
        self.introduction.address_seen(self.from.ip())
    }
}

/// All links.
#[derive(Debug, Default)]
pub(super) struct Links {
    up: BoxedMap<NodeSession, Link>,
    /// The newest link to each node.
    nodes: BoxedMap<NodeId, NodeSession>,
}

impl Links {
    pub(super) fn up(&mut self, now: Time, session: NodeSession, introduction: Introduction, from: SocketAddr) {
        self.nodes.insert(introduction.node, session);
        self.up.insert(session, Link { introduction, from, since: now });
    }

    pub(super) fn down(&mut self, session: NodeSession) -> Option<NodeId> {
        let node = self.up.remove(&session)?.introduction.node;
        if self.nodes.get(&node) == Some(&session) {
            self.nodes.remove(&node);
            let other =
                self.up.iter().find(|(_, linked)| linked.introduction.node == node).map(|(session, _)| *session);
            if let Some(other) = other {
                self.nodes.insert(node, other);
            }
        }
        Some(node)
    }

    pub(super) fn get(&self, session: NodeSession) -> Option<&Link> {
        self.up.get(&session)
    }

    pub(super) fn get_mut(&mut self, session: NodeSession) -> Option<&mut Link> {
        self.up.get_mut(&session)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (NodeSession, &Link)> {
        self.up.iter().map(|(session, linked)| (*session, linked))
    }

    /// Returns the session of the newest link to a node.
    pub(super) fn session_of(&self, node: NodeId) -> Option<NodeSession> {
        self.nodes.get(&node).copied()
    }

    /// Whether a node is linked and reports that it is in `cluster`. A node that switched clusters while its join was
    /// being accepted may be in both member tables, but it belongs to only one.
    pub(super) fn is_in(&self, node: NodeId, cluster: Option<u64>) -> bool {
        let linked = self.session_of(node).and_then(|session| self.get(session));
        linked.is_some_and(|linked| linked.introduction.cluster == cluster)
    }

    /// Returns the node of a linked session.
    pub(super) fn node_of(&self, session: NodeSession) -> Option<NodeId> {
        self.up.get(&session).map(|linked| linked.introduction.node)
    }
}

/// Tracks, for each key, since when some condition has been true.
#[derive(Debug)]
pub(super) struct Since<K: Ord>(BoxedMap<K, Time>);

impl<K: Ord> Default for Since<K> {
    fn default() -> Self {
        Since(BoxedMap::new())
    }
}

impl<K: Ord + Copy> Since<K> {
    /// Records that the condition is now true for exactly these keys. Existing keys keep their start time.
    pub(super) fn update(&mut self, now: Time, keys: impl IntoIterator<Item = K>) {
        let before = std::mem::take(&mut self.0);
        self.0 = keys.into_iter().map(|key| (key, before.get(&key).copied().unwrap_or(now))).collect();
    }

    /// Records that the condition has been true for a key since an earlier time.
    pub(super) fn backdate(&mut self, key: K, since: Time) {
        self.0.insert(key, since);
    }

    /// Sets all start times to `at`, which may be in the future.
    pub(super) fn restart(&mut self, at: Time) {
        for since in self.0.values_mut() {
            *since = at;
        }
    }

    /// Moves all start times forward by the duration of a stall of this node.
    pub(super) fn postpone(&mut self, stall: Duration) {
        for since in self.0.values_mut() {
            *since = *since + stall;
        }
    }

    /// Whether the key's start time is `at` or earlier.
    pub(super) fn is_before(&self, key: K, at: Time) -> bool {
        self.0.get(&key).is_some_and(|since| *since <= at)
    }

    /// Returns the keys whose start time is `at` or earlier.
    pub(super) fn before(&self, at: Time) -> impl Iterator<Item = K> + '_ {
        self.0.iter().filter(move |(_, since)| **since <= at).map(|(key, _)| *key)
    }
}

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
