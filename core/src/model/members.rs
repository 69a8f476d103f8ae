//! The replicated table of cluster members and their sessions.
//!
//! Every node applies the same [`NodeChange`]s in the same order, without using a clock, configuration or randomness.
//! Each change to the set of live sessions starts a new *epoch*, in which any channel may have a new owner. Ownership
//! is a function of this table, so every node computes it locally.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::boxed_map::BoxedMap;
use crate::base::id::{ChannelId, NodeId, NodeSession};
use crate::settings::{Config, NodeAddress, PROTOCOL_MIN};

/// A cluster member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Identifies the process. A node restarted without a data directory is a new node, and one with it is not.
    pub incarnation: u64,
    /// The address of its cluster port.
    pub address: NodeAddress,
    /// The node's number of shards, from 1 to 1,024.
    pub shards: u16,
    /// The newest cluster protocol version that it supports.
    pub version: u8,
    /// The node's current session, or `None` while it is not live.
    pub session: Option<NodeSession>,
}

/// The upper half of the incarnation of a node without a data directory.
const EPHEMERAL: u64 = 0x6E6F_6469;

/// Marks a random incarnation as that of a node without a data directory.
pub(crate) fn ephemeral_incarnation(random: u64) -> u64 {
    EPHEMERAL << 32 | random & u64::from(u32::MAX)
}

/// Whether an incarnation is that of a data directory. It is also true for all members that 0.2 and earlier have stored.
pub(crate) fn is_persistent(incarnation: u64) -> bool {
    incarnation >> 32 != EPHEMERAL
}

impl Member {
    pub(crate) fn has_data_dir(&self) -> bool {
        is_persistent(self.incarnation)
    }
}

/// A change to the membership table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeChange {
    /// Adds a member, which is not live yet, or updates its incarnation, address and shard count.
    Join {
        /// The node's id.
        node: NodeId,
        /// The member's data. Its `session` is ignored.
        member: Member,
    },
    /// Removes a member.
    Leave(NodeId),
    /// Starts a member's session. Has no effect if that session is already live.
    Live {
        /// The node's id.
        node: NodeId,
        /// The new session.
        session: NodeSession,
    },
    /// Ends a session.
    Gone {
        /// The session that has ended.
        session: NodeSession,
        /// Whether its clients are known to be disconnected. Otherwise some may remain until the node notices.
        closed: bool,
    },
    /// For an ended session, confirms that its clients are disconnected. For a live session, announces that the node is
    /// closing its clients in order to stop, and hands its channels over.
    Closed(NodeSession),
}

/// The membership table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    epoch: u64,
    nodes: BTreeMap<NodeId, Member>,
    /// The live sessions and their nodes.
    sessions: BoxedMap<NodeSession, NodeId>,
    /// Ended sessions whose clients may still be connected. Their share of client limits is not reassigned.
    lingering: BTreeSet<NodeSession>,
    /// Live nodes that are about to stop. They own no channel, unless all live nodes are stopping.
    stopping: BTreeSet<NodeSession>,
}

impl Members {
    /// Creates an empty table in epoch 0.
    pub fn new() -> Self {
        Self::default()
    }

    /// Restores the table from a snapshot.
    pub fn restore(epoch: u64, nodes: BTreeMap<NodeId, Member>, lingering: BTreeSet<NodeSession>) -> Self {
        let sessions = nodes.iter().filter_map(|(node, member)| Some((member.session?, *node))).collect();
        Members { epoch, nodes, sessions, lingering, ..Members::default() }
    }

    /// Adds the stopping nodes of a snapshot. Returns `None` if one of them is not live.
    pub(crate) fn with_stopping(self, stopping: BTreeSet<NodeSession>) -> Option<Self> {
        stopping
            .iter()
            .all(|node_session| self.sessions.contains_key(node_session))
            .then_some(Members { stopping, ..self })
    }

    /// Applies a change. Returns `true` if it starts a new epoch.
    pub fn apply(&mut self, change: &NodeChange) -> bool {
        let before = self.epoch;
        match change {
            NodeChange::Join { node, member } => {
                let node_session = self.nodes.get(node).and_then(|known| known.session);
                self.nodes.insert(*node, Member { session: node_session, ..member.clone() });
            }
            NodeChange::Leave(node) => {
                if let Some(node_session) = self.nodes.remove(node).and_then(|member| member.session) {
                    self.end(node_session);
                }
            }
            NodeChange::Live { node, session: node_session } => {
                if let Some(member) = self.nodes.get_mut(node)
                    && member.session != Some(*node_session)
                {
                    if let Some(old) = member.session.replace(*node_session) {
                        self.sessions.remove(&old);
                        self.stopping.remove(&old);
                    }
                    self.sessions.insert(*node_session, *node);
                    self.epoch += 1;
                }
            }
            NodeChange::Gone { session: node_session, closed } => {
                if let Some(member) = self.sessions.get(node_session).and_then(|node| self.nodes.get_mut(node)) {
                    member.session = None;
                    if !closed {
                        self.lingering.insert(*node_session);
                    }
                }
                self.end(*node_session);
            }
            NodeChange::Closed(node_session) if self.sessions.contains_key(node_session) => {
                self.epoch += u64::from(self.stopping.insert(*node_session));
            }
            NodeChange::Closed(node_session) => drop(self.lingering.remove(node_session)),
        }
        self.epoch != before
    }

    fn end(&mut self, node_session: NodeSession) {
        self.stopping.remove(&node_session);
        if self.sessions.remove(&node_session).is_some() {
            self.epoch += 1;
        }
    }

    /// Returns the epoch, which counts changes to the sets of live and stopping sessions.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Looks up a member.
    pub fn get(&self, node: NodeId) -> Option<&Member> {
        self.nodes.get(&node)
    }

    /// Iterates over all members in id order.
    pub fn iter(&self) -> impl Iterator<Item = (NodeId, &Member)> {
        self.nodes.iter().map(|(node, member)| (*node, member))
    }

    /// Iterates over the live sessions in order.
    pub fn live_sessions(&self) -> impl Iterator<Item = NodeSession> + '_ {
        self.sessions.keys().copied()
    }

    /// Returns whether this node and all other members have a data directory.
    pub(crate) fn have_data_dirs(&self, config: &Config) -> bool {
        config.data_dir.is_some() && self.nodes.values().all(Member::has_data_dir)
    }

    /// Returns the number of live sessions.
    pub fn live_count(&self) -> usize {
        self.sessions.len()
    }

    /// Returns whether every member supports a protocol version.
    ///
    /// A stored version can be below `PROTOCOL_MIN`, but such a node has to be upgraded before it can connect again.
    pub(crate) fn all_support(&self, version: u8) -> bool {
        version <= PROTOCOL_MIN || self.iter().all(|(_, member)| member.version >= version)
    }

    /// Iterates over the ended sessions whose clients may still be connected.
    pub fn lingering(&self) -> impl Iterator<Item = NodeSession> + '_ {
        self.lingering.iter().copied()
    }

    /// Whether a session has ended, and its clients may still be connected.
    pub(crate) fn is_lingering(&self, session: NodeSession) -> bool {
        self.lingering.contains(&session)
    }

    /// Returns the live nodes that are handing their channels over.
    pub(crate) fn stopping(&self) -> &BTreeSet<NodeSession> {
        &self.stopping
    }

    /// Iterates over the live nodes that can own channels.
    pub(crate) fn owners(&self) -> impl Iterator<Item = NodeSession> + '_ {
        let takes_all = self.stopping.is_empty() || self.stopping.len() == self.sessions.len();
        self.live_sessions().filter(move |node_session| takes_all || !self.stopping.contains(node_session))
    }

    /// Returns the node of a session, if the session is live.
    pub fn node_of(&self, node_session: NodeSession) -> Option<NodeId> {
        self.sessions.get(&node_session).copied()
    }

    /// Returns the sessions of a channel's primary and of its replica, which takes over if the primary fails.
    pub fn pair(&self, channel: ChannelId) -> Option<(NodeSession, Option<NodeSession>)> {
        let primary = self.owner_node(channel)?;
        let others = self.owners().filter(|node_session| *node_session != primary);
        Some((primary, others.max_by_key(|node_session| rank(channel, *node_session))))
    }

    /// Returns the session that owns a channel, or `None` while no node is live. Rendezvous hashing (Thaler and
    /// Ravishankar, 1998) minimizes the channels that move when membership changes.
    pub fn owner_node(&self, channel: ChannelId) -> Option<NodeSession> {
        if self.sessions.len() <= 1 {
            return self.sessions.keys().next().copied();
        }
        self.owners().max_by_key(|node_session| rank(channel, *node_session))
    }
}

/// Returns a session's rendezvous score for a channel. The highest score wins.
#[inline]
fn rank(channel: ChannelId, node_session: NodeSession) -> u64 {
    let bits = channel.bits();
    mix((bits as u64) ^ ((bits >> 64) as u64).rotate_left(32) ^ node_session.0)
}

/// SplitMix64's finalizer.
pub(crate) fn mix(mut x: u64) -> u64 {
    x = x.wrapping_add(0x9E37_79B9_7F4A_7C15);
    x = (x ^ (x >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    x ^ (x >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member() -> Member {
        let address = NodeAddress::parse("127.0.0.1:4000").unwrap();
        Member { incarnation: 1, address, shards: 2, version: 1, session: None }
    }

    fn members(count: u64) -> Members {
        let mut members = Members::new();
        for n in 1..=count {
            members.apply(&NodeChange::Join { node: NodeId(n), member: member() });
            assert!(members.apply(&NodeChange::Live { node: NodeId(n), session: NodeSession(100 + n) }));
        }
        members
    }

    #[test]
    fn only_a_change_of_live_sessions_starts_an_epoch() {
        let mut members = members(2);
        assert_eq!(members.epoch(), 2);
        assert!(!members.apply(&NodeChange::Live { node: NodeId(1), session: NodeSession(101) }), "it is live already");
        assert!(!members.apply(&NodeChange::Join { node: NodeId(3), member: member() }));
        assert!(!members.apply(&NodeChange::Gone { session: NodeSession(7), closed: true }), "unknown session");
        assert!(members.apply(&NodeChange::Gone { session: NodeSession(101), closed: false }));
        assert!(members.apply(&NodeChange::Live { node: NodeId(1), session: NodeSession(201) }));
        assert!(
            members.apply(&NodeChange::Live { node: NodeId(1), session: NodeSession(202) }),
            "a new session replaces the old"
        );
        assert_eq!(members.live_sessions().collect::<Vec<_>>(), [NodeSession(102), NodeSession(202)]);
        assert!(members.apply(&NodeChange::Leave(NodeId(2))));
        assert!(!members.apply(&NodeChange::Leave(NodeId(3))), "it was not live");
        assert_eq!((members.epoch(), members.live_count()), (6, 1));
        assert_eq!(members.node_of(NodeSession(202)), Some(NodeId(1)));
    }

    #[test]
    fn a_stopping_node_owns_nothing_unless_all_are_stopping() {
        let mut members = members(3);
        let used = |members: &Members| -> BTreeSet<NodeSession> {
            let pairs = (0..200u128).filter_map(|n| members.pair(ChannelId::from_bits(n << 4, 8)));
            pairs.flat_map(|(primary, replica)| [Some(primary), replica]).flatten().collect()
        };
        assert!(members.apply(&NodeChange::Closed(NodeSession(101))));
        assert!(!members.apply(&NodeChange::Closed(NodeSession(101))), "it is stopping already");
        assert_eq!((used(&members), members.live_count()), ([NodeSession(102), NodeSession(103)].into(), 3));
        members.apply(&NodeChange::Closed(NodeSession(102)));
        assert_eq!(used(&members), [NodeSession(103)].into());
        members.apply(&NodeChange::Closed(NodeSession(103)));
        assert_eq!(used(&members).len(), 3);
        members.apply(&NodeChange::Gone { session: NodeSession(101), closed: true });
        members.apply(&NodeChange::Live { node: NodeId(2), session: NodeSession(202) });
        assert_eq!((used(&members), members.stopping()), ([NodeSession(202)].into(), &[NodeSession(103)].into()));
    }

    #[test]
    fn ownership_is_even_and_only_a_failed_nodes_channels_move() {
        let mut members = members(5);
        let ids: Vec<ChannelId> = (0..5_000u128).map(|n| ChannelId::from_bits(n << 4, 8)).collect();
        let before: Vec<_> = ids.iter().map(|id| members.owner_node(*id).unwrap()).collect();
        for node_session in members.live_sessions() {
            let count = before.iter().filter(|primary| **primary == node_session).count();
            assert!((850..1_150).contains(&count), "{node_session}: {count}");
        }
        let replicas: Vec<_> = ids.iter().map(|id| members.pair(*id).unwrap().1.unwrap()).collect();
        members.apply(&NodeChange::Gone { session: NodeSession(103), closed: true });
        for ((id, primary), replica) in ids.iter().zip(before).zip(replicas) {
            let now = members.owner_node(*id).unwrap();
            assert_eq!(now, if primary == NodeSession(103) { replica } else { primary });
        }
    }
}
