//! The channels that some shard of the cluster may be about to delete because they are unused.
//!
//! Until such a fence is lifted or its channel is deleted, this shard confirms no new publish on the channel, and requests to its
//! name wait. `channels/fencing` sets the fences.

use super::interface::ShardAddr;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{ChannelId, NodeSession};
use crate::base::time::Time;
use crate::peer_message::{Tally, Ticket};

/// Why a channel may be deleted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::broker) enum Cause {
    Timeout,
    /// This inspection has found it empty and unused.
    Inspection(Ticket),
}

/// What the shards of the cluster have reported about a channel behind this shard's fence.
#[derive(Debug)]
pub(in crate::broker) struct Fenced {
    pub(in crate::broker) channel: ChannelId,
    pub(in crate::broker) cause: Cause,
    /// When the first shard was asked.
    pub(in crate::broker) asked: Time,
    /// Its `clients` are the shards on which somebody waits. `None` if some shard has not responded.
    pub(in crate::broker) tally: Option<Tally>,
}

#[derive(Debug, Default)]
pub(in crate::broker) struct Fences {
    /// The shards that have set a fence on each channel. Several nodes can sweep the same one.
    by_channel: BoxedMap<ChannelId, Vec<ShardAddr>>,
}

impl Fences {
    #[inline]
    pub(in crate::broker) fn contains(&self, channel: ChannelId) -> bool {
        !self.by_channel.is_empty() && self.by_channel.contains_key(&channel)
    }

    pub(in crate::broker) fn set(&mut self, channel: ChannelId, by: ShardAddr) {
        let shards = self.by_channel.entry(channel).or_default();
        if !shards.contains(&by) {
            shards.push(by);
        }
    }

    /// Returns whether that was the channel's last fence.
    pub(in crate::broker) fn lift(&mut self, channel: ChannelId, by: ShardAddr) -> bool {
        let Some(shards) = self.by_channel.get_mut(&channel) else { return false };
        shards.retain(|shard| *shard != by);
        shards.is_empty() && self.remove(channel)
    }

    /// Lifts the fences of node sessions that have ended, whose proposals no longer apply. Returns the channels that have none left.
    pub(in crate::broker) fn lift_ended(&mut self, has_ended: impl Fn(NodeSession) -> bool) -> Vec<ChannelId> {
        let freed = self.by_channel.extract_if(.., |_, shards| {
            shards.retain(|(node, _)| !has_ended(*node));
            shards.is_empty()
        });
        freed.map(|(channel, _)| channel).collect()
    }

    /// Returns whether the channel had a fence.
    pub(in crate::broker) fn remove(&mut self, channel: ChannelId) -> bool {
        self.by_channel.remove(&channel).is_some()
    }
}
