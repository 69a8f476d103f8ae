//! Which nodes are shutting down: this one, and the others that have announced it.
//!
//! A leaving node has closed its clients. It repeats its announcement to every member until the leader responds with a
//! farewell, or no member remains to be notified.

use std::time::Duration;

use crate::base::boxed_map::BoxedMap;
use crate::base::id::{NodeId, NodeSession};
use crate::base::time::Time;
use crate::model::members::Members;

/// The interval at which a leaving node repeats its announcement.
const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(250);

/// The progress of this node's own departure. It never goes back to an earlier phase.
#[derive(Debug, Default)]
enum Phase {
    #[default]
    Staying,
    Announcing {
        next: Time,
    },
    Left,
}

/// Another node's announcement that it is leaving.
#[derive(Debug)]
struct Announcement {
    session: NodeSession,
    /// Whether the node has a data directory, and so remains a member while it is offline.
    returns: bool,
}

/// The graceful shutdowns that this node knows of.
#[derive(Debug, Default)]
pub(super) struct Departures {
    own: Phase,
    others: BoxedMap<NodeId, Announcement>,
}

impl Departures {
    // This node.

    /// Starts this node's departure. Returns false if it has started before.
    pub(super) fn start(&mut self, now: Time) -> bool {
        if self.is_leaving() {
            return false;
        }
        self.own = Phase::Announcing { next: now };
        true
    }

    /// Whether this node has started to leave. This remains true after it has left.
    pub(super) fn is_leaving(&self) -> bool {
        !matches!(self.own, Phase::Staying)
    }

    /// Whether this node has started to leave, and has not finished.
    pub(super) fn is_announcing(&self) -> bool {
        matches!(self.own, Phase::Announcing { .. })
    }

    /// Returns whether to announce this node's departure now, and if so schedules the next announcement.
    pub(super) fn take_announcement(&mut self, now: Time) -> bool {
        let is_due = matches!(self.own, Phase::Announcing { next } if now >= next);
        if is_due {
            self.own = Phase::Announcing { next: now + ANNOUNCE_INTERVAL };
        }
        is_due
    }

    /// Finishes this node's departure. Returns false if none is in progress.
    pub(super) fn finish(&mut self) -> bool {
        if !self.is_announcing() {
            return false;
        }
        self.own = Phase::Left;
        true
    }

    // Other nodes.

    /// Records that another node has announced its departure.
    pub(super) fn note_announcement(&mut self, node: NodeId, session: NodeSession, returns: bool) {
        self.others.insert(node, Announcement { session, returns });
    }

    /// Whether another node has announced its departure.
    pub(super) fn has_announced(&self, node: NodeId) -> bool {
        self.others.contains_key(&node)
    }

    /// Returns the other nodes that are leaving, each with whether it will return.
    pub(super) fn announced(&self) -> impl Iterator<Item = (NodeId, bool)> {
        self.others.iter().map(|(node, announcement)| (*node, announcement.returns))
    }

    /// Cancels a node's departure if it has returned, which it has if `session` is not the one that left. Returns
    /// whether it did.
    pub(super) fn cancel_if_returned(&mut self, node: NodeId, session: NodeSession) -> bool {
        let has_returned = self.others.get(&node).is_some_and(|announcement| announcement.session != session);
        if has_returned {
            self.forget(node);
        }
        has_returned
    }

    /// Forgets a node's announcement.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.others.remove(&node);
    }

    /// Forgets the announcements of the nodes that are no longer members.
    pub(super) fn retain_members(&mut self, members: &Members) {
        self.others.retain(|node, _| members.get(*node).is_some());
    }
}
