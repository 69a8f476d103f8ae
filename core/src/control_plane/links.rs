//! The control plane's view of its links (connections to other nodes): which are up, which are missing, and which are no longer needed.
//!
//! A link leads to a *session*, one continuous period in which a node is live. A *stall* is a period in which this process did not run.

use std::net::SocketAddr;
use std::time::Duration;

use super::since::Since;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{NodeId, NodeSession};
use crate::base::time::Time;
use crate::link::Introduction;
use crate::model::members::Members;
use crate::settings::NodeAddress;

/// How long a live node may be unreachable before this node reports it to the leader.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(2);
/// The interval between reports of unreachable nodes.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// How long an unneeded link to a non-member stays open. This is longer than a join takes.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);

/// One link.
#[derive(Debug)]
pub(super) struct Link {
    introduction: Introduction,
    from: SocketAddr,
    version: u8,
    since: Time,
}

impl Link {
    /// The address at which to dial the node.
    pub(super) fn address(&self) -> NodeAddress {
        self.introduction.address_seen(self.from.ip())
    }

    /// The cluster that the node reports to be in.
    pub(super) fn cluster(&self) -> Option<u64> {
        self.introduction.cluster
    }

    /// Whether the node is connected through a loopback address.
    pub(super) fn is_loopback(&self) -> bool {
        self.from.ip().to_canonical().is_loopback()
    }

    /// The newest protocol version that both nodes support.
    pub(super) fn version(&self) -> u8 {
        self.version
    }

    /// When the link came up.
    pub(super) fn since(&self) -> Time {
        self.since
    }
}

/// The links that this node has, and those that it should have.
#[derive(Debug)]
pub(super) struct Links {
    up: BoxedMap<NodeSession, Link>,
    /// The newest link to each node.
    nodes: BoxedMap<NodeId, NodeSession>,
    /// The sessions that the shard was last instructed to link with, in order.
    expected: Vec<(NodeSession, NodeAddress)>,
    /// Live sessions that had no link at the last check.
    missing: Since<NodeSession>,
    /// Links to sessions that are neither members nor expected.
    idle: Since<NodeSession>,
    /// When the unreachable sessions are reported next.
    next_report: Time,
}

impl Links {
    pub(super) fn new(now: Time) -> Self {
        Links {
            up: BoxedMap::new(),
            nodes: BoxedMap::new(),
            expected: Vec::new(),
            missing: Since::default(),
            idle: Since::default(),
            next_report: now,
        }
    }

    /// Records a new link, which becomes the newest one to its node.
    pub(super) fn up(
        &mut self,
        now: Time,
        session: NodeSession,
        introduction: Introduction,
        from: SocketAddr,
        version: u8,
    ) {
        self.nodes.insert(introduction.node, session);
        self.up.insert(session, Link { introduction, from, version, since: now });
    }

    /// Records the updated introduction of a linked session. Returns false if there is no link to it.
    pub(super) fn update_introduction(&mut self, session: NodeSession, introduction: &Introduction) -> bool {
        let Some(link) = self.up.get_mut(&session) else { return false };
        link.introduction = introduction.clone();
        true
    }

    /// Removes a link, and returns its node. A link to another session of that node takes its place.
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

    /// Extends the waits for missing and idle links by the duration of a stall of this node.
    pub(super) fn postpone(&mut self, stall: Duration) {
        self.missing.postpone(stall);
        self.idle.postpone(stall);
    }

    // Links that are up.

    pub(super) fn get(&self, session: NodeSession) -> Option<&Link> {
        self.up.get(&session)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.up.is_empty()
    }

    /// Whether there is a link to this session.
    pub(super) fn is_up(&self, session: NodeSession) -> bool {
        self.up.contains_key(&session)
    }

    /// Whether there is a link to any session of this node.
    pub(super) fn reaches(&self, node: NodeId) -> bool {
        self.nodes.contains_key(&node)
    }

    /// Returns all linked sessions.
    pub(super) fn sessions(&self) -> Vec<NodeSession> {
        self.up.keys().copied().collect()
    }

    /// Returns the session of the newest link to a node.
    pub(super) fn session_of(&self, node: NodeId) -> Option<NodeSession> {
        self.nodes.get(&node).copied()
    }

    /// Returns the node of a linked session.
    pub(super) fn node_of(&self, session: NodeSession) -> Option<NodeId> {
        self.up.get(&session).map(|link| link.introduction.node)
    }

    /// Whether a node is linked and reports that it is in `cluster`. A node that switched clusters while its join was
    /// being accepted may be in both member tables, but it belongs to only one.
    pub(super) fn is_in(&self, node: NodeId, cluster: Option<u64>) -> bool {
        let link = self.session_of(node).and_then(|session| self.get(session));
        link.is_some_and(|link| link.cluster() == cluster)
    }

    /// Whether the node at `address` is now in the cluster `into`, and no linked node remains in the cluster `from`.
    pub(super) fn has_merged(&self, address: &NodeAddress, from: u64, into: Option<u64>) -> bool {
        let has_moved = self.up.values().any(|link| link.cluster() == into && link.address() == *address);
        has_moved && self.up.values().all(|link| link.cluster() != Some(from))
    }

    // Missing links.

    /// Whether there is a link to every live node other than `own`.
    pub(super) fn reaches_all_live(&self, members: &Members, own: NodeId) -> bool {
        other_live_sessions(members, own).all(|session| self.is_up(session))
    }

    /// Records which live nodes other than `own` have no link now.
    pub(super) fn check_missing(&mut self, now: Time, members: &Members, own: NodeId) {
        let missing = other_live_sessions(members, own).filter(|session| !self.up.contains_key(session));
        self.missing.update(now, missing);
    }

    /// Restarts the wait for every missing link at `at`, which may be in the future.
    pub(super) fn restart_missing(&mut self, at: Time) {
        self.missing.restart(at);
    }

    /// Whether the checks have found no link to a live session for `duration` or longer.
    pub(super) fn is_missing_for(&self, now: Time, session: NodeSession, duration: Duration) -> bool {
        self.missing.is_before(session, now - duration)
    }

    /// Returns the live sessions to report as unreachable now. It returns none until the next report is due.
    pub(super) fn take_unreachable(&mut self, now: Time) -> Vec<NodeSession> {
        if now < self.next_report {
            return Vec::new();
        }
        self.next_report = now + REPORT_INTERVAL;
        self.missing.before(now - UNREACHABLE_AFTER).collect()
    }

    // Expected and idle links.

    /// Replaces the sessions to link with. Returns the new list if it has changed. A session that is listed twice keeps
    /// its first address.
    pub(super) fn update_expected(
        &mut self,
        mut wanted: Vec<(NodeSession, NodeAddress)>,
    ) -> Option<Vec<(NodeSession, NodeAddress)>> {
        wanted.sort_by_key(|(session, _)| *session);
        wanted.dedup_by_key(|(session, _)| *session);
        if wanted == self.expected {
            return None;
        }
        self.expected.clone_from(&wanted);
        Some(wanted)
    }

    /// Records which linked nodes are neither members nor expected now. Returns the sessions for which that has lasted so
    /// long that their links should be closed.
    pub(super) fn check_idle(&mut self, now: Time, members: &Members) -> Vec<NodeSession> {
        let is_needed = |session: &NodeSession, link: &Link| {
            let is_expected = self.expected.binary_search_by_key(session, |(wanted, _)| *wanted).is_ok();
            is_expected || members.get(link.introduction.node).is_some()
        };
        let idle = self.up.iter().filter(|(session, link)| !is_needed(session, link));
        self.idle.update(now, idle.map(|(session, _)| *session));
        self.idle.before(now - IDLE_TIMEOUT).collect()
    }

    /// Counts every link as needed now, so that none is closed before it has been idle for the full time again.
    pub(super) fn keep_all(&mut self) {
        self.idle = Since::default();
    }
}

fn other_live_sessions(members: &Members, own: NodeId) -> impl Iterator<Item = NodeSession> {
    members.iter().filter(move |(node, _)| *node != own).filter_map(|(_, member)| member.session)
}
