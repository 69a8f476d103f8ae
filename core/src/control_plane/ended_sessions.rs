//! Tracks the node sessions that *linger*: they have ended, but their clients may still be connected.
//!
//! A *session* is one continuous period in which a node is a live member of the cluster. It ends, for example, when the node is evicted.
//! Its clients count towards the client limits until they are closed, so their slots must not be reused before then.

use crate::base::boxed_map::BoxedMap;
use crate::base::id::{NodeId, NodeSession};
use crate::model::members::Members;

/// The ended sessions of this node and of the other members.
#[derive(Debug, Default)]
pub(super) struct EndedSessions {
    /// The number of this node's sessions that have ended.
    own_ended: u64,
    /// The number of those whose clients all shards have closed.
    own_closed: u64,
    /// The node of each evicted session that still lingers. The member table does not record it.
    evicted: BoxedMap<NodeSession, NodeId>,
}

impl EndedSessions {
    /// Records that this node's session has ended, and that its shards have to close their clients.
    pub(super) fn end_own(&mut self) {
        self.own_ended += 1;
    }

    /// Records that every shard has closed the clients of this node's first `count` sessions.
    pub(super) fn note_closed(&mut self, count: u64) {
        self.own_closed = count;
    }

    /// Whether a shard may still have clients of an earlier session. The node must not announce a new session until
    /// they are closed, because other nodes would immediately reuse their slots under the client limits.
    pub(super) fn is_closing_clients(&self) -> bool {
        self.own_closed < self.own_ended
    }

    /// Records that a session of `node` was evicted before its clients were closed.
    pub(super) fn note_eviction(&mut self, session: NodeSession, node: NodeId) {
        self.evicted.insert(session, node);
    }

    /// Whether `session` is an evicted session of `node`.
    pub(super) fn belongs_to(&self, session: NodeSession, node: NodeId) -> bool {
        self.evicted.get(&session) == Some(&node)
    }

    /// Forgets the evicted sessions whose clients are closed according to the member table.
    pub(super) fn retain_lingering(&mut self, members: &Members) {
        self.evicted.retain(|session, _| members.is_lingering(*session));
    }
}
