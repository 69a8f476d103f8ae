//! A shard's view of the cluster: its own address, the live nodes, and which shard is responsible for a channel.

use super::owner::owner_shard;
use crate::base::id::{ChannelId, FIRST_SHARD, NodeSession, ShardAddr, ShardId};
use crate::model::members::{Members, NodeChange};
use crate::peer_message::{Address, LinkMessage, PeerId};

/// Every shard has its own copy, and changes it when shard 0 reports a committed change.
#[derive(Clone, Debug)]
pub(crate) struct Membership {
    here: ShardId,
    shards: u16,
    /// The node's current session.
    node_session: NodeSession,
    members: Members,
}

impl Membership {
    pub(crate) fn new(here: ShardId, shards: u16, node_session: NodeSession, members: Members) -> Self {
        Membership { here, shards: shards.max(1), node_session, members }
    }

    #[inline]
    pub(crate) fn shard(&self) -> ShardId {
        self.here
    }

    #[inline]
    pub(crate) fn shards(&self) -> u16 {
        self.shards
    }

    #[inline]
    pub(crate) fn node_session(&self) -> NodeSession {
        self.node_session
    }

    #[inline]
    pub(crate) fn members(&self) -> &Members {
        &self.members
    }

    #[inline]
    pub(crate) fn epoch(&self) -> u64 {
        self.members.epoch()
    }

    pub(crate) fn start_session(&mut self, node_session: NodeSession) {
        self.node_session = node_session;
    }

    /// Returns whether the change starts a new epoch.
    pub(crate) fn apply(&mut self, change: &NodeChange) -> bool {
        self.members.apply(change)
    }

    /// Returns the previous members.
    pub(crate) fn replace_members(&mut self, members: Members) -> Members {
        std::mem::replace(&mut self.members, members)
    }

    /// Whether this is shard 0, which has the links to other nodes.
    #[inline]
    pub(crate) fn is_first_shard(&self) -> bool {
        self.here == FIRST_SHARD
    }

    /// The other shards of this node.
    pub(crate) fn siblings(&self) -> impl Iterator<Item = ShardId> + use<> {
        let here = self.here;
        (0..self.shards).map(ShardId).filter(move |shard| *shard != here)
    }

    /// The next hop to a shard of a live node, or `None` if that node session has ended.
    #[inline]
    pub(crate) fn toward(&self, node_session: NodeSession, shard: ShardId) -> Option<PeerId> {
        if node_session == self.node_session {
            return (shard.0 < self.shards).then_some(PeerId::Shard(shard));
        }
        self.members.node_of(node_session)?;
        Some(if self.is_first_shard() { PeerId::Node(node_session) } else { PeerId::Shard(FIRST_SHARD) })
    }

    /// The next hop to a channel's owner, or `None` while no node is live.
    pub(crate) fn owner(&self, channel: ChannelId) -> Option<PeerId> {
        self.toward(self.members.owner_node(channel)?, owner_shard(channel, self.shards))
    }

    /// The address of a channel's owner, whose node may have another number of shards.
    pub(crate) fn owner_address(&self, channel: ChannelId) -> Option<(NodeSession, ShardId)> {
        let node_session = self.members.owner_node(channel)?;
        Some((node_session, owner_shard(channel, self.shards_of(node_session)?)))
    }

    /// The number of shards of this node, or of another live one.
    pub(crate) fn shards_of(&self, node_session: NodeSession) -> Option<u16> {
        if node_session == self.node_session {
            return Some(self.shards);
        }
        Some(self.members.get(self.members.node_of(node_session)?)?.shards)
    }

    pub(crate) fn is_owner(&self, channel: ChannelId) -> bool {
        self.owner(channel) == Some(PeerId::Shard(self.here))
    }

    /// The primary of a channel's history, and its replica.
    pub(crate) fn placement(&self, channel: ChannelId) -> Option<(ShardAddr, Option<ShardAddr>)> {
        let addr = |node: NodeSession| {
            let member = self.members.node_of(node).and_then(|node| self.members.get(node));
            (node, owner_shard(channel, member.map_or(1, |member| member.shards)))
        };
        let (primary, replica) = self.members.pair(channel)?;
        Some((addr(primary), replica.map(addr)))
    }

    /// The next hop of a peer message to a client's shard or a channel's owner. `None` if it has arrived, or its destination no
    /// longer exists.
    #[inline]
    pub(crate) fn next_hop(&self, message: &LinkMessage) -> Option<PeerId> {
        let hop = match message.address()? {
            Address::Owner(channel) => self.owner(channel),
            Address::Shard(node_session, shard) => self.toward(node_session, shard),
        };
        hop.filter(|peer| *peer != PeerId::Shard(self.here))
    }

    /// The shard of this node that knows where a channel has subscribers. On the owner's node it is the owner.
    #[inline]
    pub(crate) fn directory(&self, channel: ChannelId) -> ShardId {
        directory_among(self.shards, channel)
    }

    /// The address of a channel's directory on a live node.
    pub(crate) fn directory_on(&self, node_session: NodeSession, channel: ChannelId) -> Option<ShardAddr> {
        Some((node_session, directory_among(self.shards_of(node_session)?, channel)))
    }

    #[inline]
    pub(crate) fn is_directory(&self, channel: ChannelId) -> bool {
        self.directory(channel) == self.here
    }

    /// Whether this shard knows a channel's route even without subscribers of its own.
    #[inline]
    pub(crate) fn tracks_route(&self, channel: ChannelId) -> bool {
        self.is_first_shard() || self.is_directory(channel)
    }
}

#[inline]
fn directory_among(shards: u16, channel: ChannelId) -> ShardId {
    if shards == 1 {
        return FIRST_SHARD;
    }
    // An adapter may pair two ephemeral channels by the last bit of their ids. A message to both then wakes only one shard.
    let bits = if channel.is_hashed() { channel.bits() & !1 } else { channel.bits() };
    owner_shard(ChannelId::from_bits(bits, ChannelId::GROUP_DIGITS_MAX), shards)
}
