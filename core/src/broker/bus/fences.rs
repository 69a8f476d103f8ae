//! Keeps the expiry of unused channels from losing a concurrent publish or subscription.
//!
//! A *fence* marks a channel that some node may be about to delete. Until the fence is lifted or the channel is deleted, this shard
//! confirms no new publish on the channel, and requests to its name wait. `channels/fencing` sets the fences.

use smallvec::SmallVec;

use crate::base::id::{ChannelId, NodeSession, ShardId};
use crate::base::lookup_map::LookupMap;
use crate::base::time::Time;
use crate::peer_message::{Activity, Ticket};

/// Why a channel may be deleted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::broker) enum Cause {
    /// The given shard owns the channel, and has found that its idle timeout has passed.
    Timeout(ShardId),
    /// The given inspection (see `channels/unused`) has found the channel empty and unused.
    Inspection(Ticket),
}

/// What the shards of the cluster have reported about the use of a channel that this node has fenced.
#[derive(Debug)]
pub(in crate::broker) struct Fenced {
    pub(in crate::broker) channel: ChannelId,
    pub(in crate::broker) cause: Cause,
    /// When the first shard was asked.
    pub(in crate::broker) asked: Time,
    /// `clients` is 1 if any client or request waits on the channel. `None` if some shard has not responded.
    pub(in crate::broker) activity: Option<Activity>,
}

#[derive(Debug, Default)]
pub(in crate::broker) struct Fences {
    /// The nodes that have set a fence on each channel. Several nodes can try to delete the same channel.
    by_channel: LookupMap<ChannelId, SmallVec<NodeSession, 1>>,
}

impl Fences {
    #[inline]
    pub(in crate::broker) fn contains(&self, channel: ChannelId) -> bool {
        !self.by_channel.is_empty() && self.by_channel.get(&channel).is_some()
    }

    pub(in crate::broker) fn set(&mut self, channel: ChannelId, by: NodeSession) {
        let nodes = self.by_channel.entry(channel).or_default();
        if !nodes.contains(&by) {
            nodes.push(by);
        }
    }

    /// Returns whether that was the channel's last fence.
    pub(in crate::broker) fn lift(&mut self, channel: ChannelId, by: NodeSession) -> bool {
        let Some(nodes) = self.by_channel.get_mut(&channel) else { return false };
        nodes.retain(|node| *node != by);
        nodes.is_empty() && self.by_channel.remove(&channel).is_some()
    }

    /// Lifts the fences of node sessions that have ended, whose proposals no longer apply. Returns the channels that have none left.
    pub(in crate::broker) fn on_nodes_ended(&mut self, ended: &[NodeSession]) -> Vec<ChannelId> {
        self.by_channel.remove_if(|nodes| {
            nodes.retain(|node| !ended.contains(node));
            nodes.is_empty()
        })
    }

    /// This node was evicted. Returns the channels that had a fence.
    pub(in crate::broker) fn reset(&mut self) -> Vec<ChannelId> {
        self.by_channel.remove_if(|_| true)
    }

    /// Returns whether the channel had a fence.
    pub(in crate::broker) fn on_channel_removed(&mut self, channel: ChannelId) -> bool {
        self.by_channel.remove(&channel).is_some()
    }
}
