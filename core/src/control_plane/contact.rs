//! Tracks whether the leader is in contact with a majority, and so may treat a silent node as failed.
//!
//! A leader that was paused or disconnected has heard from no node, although the others are healthy. So a leader evicts
//! nodes only while it hears from a majority, and when it regains contact, every node gets time to reconnect. This only
//! delays evictions, so leases remain safe.

use wrs_raft::quorum::{self, VoteResult};

use super::Cluster;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::NodeId;
use crate::base::time::Time;

/// How many consecutive times a silent node gets more time. Without a limit, a leader that stalls every second would
/// never evict a dead node.
const EXTENSIONS_MAX: u8 = 3;

/// When the leader last heard from each member in its term.
#[derive(Debug)]
pub(super) struct Contact {
    elected: Time,
    nodes: BoxedMap<NodeId, LastContact>,
    /// Whether a majority has been silent for two heartbeats.
    is_lost: bool,
}

#[derive(Clone, Copy, Debug)]
struct LastContact {
    at: Time,
    /// The node is not evicted before this time.
    extended_until: Time,
    extensions: u8,
}

impl LastContact {
    fn new(at: Time) -> Self {
        LastContact { at, extended_until: Time::ZERO, extensions: 0 }
    }
}

impl Contact {
    pub(super) fn new(elected: Time) -> Self {
        Contact { elected, nodes: BoxedMap::new(), is_lost: false }
    }

    /// Whether the node may be evicted for being silent.
    pub(super) fn may_evict(&self, now: Time, node: Option<NodeId>) -> bool {
        let is_extended =
            node.and_then(|node| self.nodes.get(&node)).is_some_and(|last_contact| now < last_contact.extended_until);
        !self.is_lost && !is_extended
    }

    /// Records that the leader hears from a majority again, and postpones evictions to `until`.
    fn regain(&mut self, until: Time, members: impl Iterator<Item = NodeId>) {
        self.is_lost = false;
        let extend = |node| {
            let mut last_contact = self.nodes.get(&node).copied().unwrap_or(LastContact::new(self.elected));
            if last_contact.extensions < EXTENSIONS_MAX {
                last_contact.extended_until = until;
                last_contact.extensions += 1;
            }
            (node, last_contact)
        };
        self.nodes = members.map(extend).collect();
    }
}

impl Cluster {
    /// As leader: records that a message from `node` has arrived.
    pub(super) fn note_contact(&mut self, node: NodeId) {
        // Messages that queued up during a pause must not hide the pause.
        self.check_contact();
        if self.members.get(node).is_none() {
            return;
        }
        let Some(leadership) = &mut self.leadership else { return };
        let last_contact = leadership.contact.nodes.entry(node).or_insert(LastContact::new(self.now));
        last_contact.at = self.now;
        last_contact.extensions = 0;
        if leadership.contact.is_lost {
            self.check_contact();
        }
    }

    /// As leader: notes whether a majority of the voters was heard recently.
    pub(super) fn check_contact(&mut self) {
        let (Some(group), Some(leadership)) = (&self.group, &mut self.leadership) else { return };
        let (contact, conf) = (&mut leadership.contact, group.raft.conf());
        let is_recent = |node: wrs_raft::NodeId| {
            let at = contact.nodes.get(&NodeId(node.0)).map_or(contact.elected, |last_contact| last_contact.at);
            Some(node.0 == self.me.node.0 || self.now.since(at) <= self.timeouts.heartbeat * 2)
        };
        if quorum::joint_vote(&conf.voters, &conf.outgoing, is_recent) != VoteResult::Won {
            contact.is_lost = true;
        } else if contact.is_lost {
            contact.regain(self.now + self.timeouts.lease_with_margin(), self.members.iter().map(|(node, _)| node));
        }
    }

    /// As leader: forgets a node that is no longer a member.
    pub(super) fn forget_contact(&mut self, node: NodeId) {
        if let Some(leadership) = &mut self.leadership {
            leadership.contact.nodes.remove(&node);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_that_keeps_stalling_still_evicts_a_dead_node() {
        let (mut contact, node) = (Contact::new(Time::ZERO), NodeId(2));
        let mut verdicts = Vec::new();
        for second in 1..=5 {
            let now = Time::from_millis(second * 1_000);
            contact.is_lost = true;
            assert!(!contact.may_evict(now, Some(node)));
            contact.regain(Time::from_millis(second * 1_000 + 1_750), [node].into_iter());
            verdicts.push(contact.may_evict(now, Some(node)));
        }
        assert_eq!(verdicts, [false, false, false, false, true]);
    }
}
