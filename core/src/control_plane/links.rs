//! The control plane's view of its links.

use std::net::SocketAddr;

use crate::base::boxed_map::BoxedMap;
use crate::base::id::{NodeId, NodeSession};
use crate::base::time::Time;
use crate::link::Introduction;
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
