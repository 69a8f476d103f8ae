//! Sends the committed batches of an in-memory history from its primary shard to the shards that have subscribers or matching wildcards.

use crate::base::id::ChannelId;
use crate::base::name::ChannelName;
use crate::broker::bus::Bus;
use crate::broker::directory::forwarding::Recipients;
use crate::broker::history::{HistoryLog, PrimaryState, ShardAddr};
use crate::peer_message::wildcards::{Matched, Origin};
use crate::peer_message::{LinkMessage, Live};

/// The shards whose subscribers receive each new message, ordered by node. An idle primary has no state, and no such shards.
fn followers(primary: Option<&PrimaryState>) -> impl Iterator<Item = ShardAddr> {
    primary.map(|primary| primary.followers.keys()).unwrap_or_default().copied()
}

/// The recipients of one channel's batches.
pub(super) struct Audience<'a> {
    channel: ChannelId,
    wildcards: Option<(&'a ChannelName, Recipients)>,
}

impl<'a> Audience<'a> {
    pub(super) fn of(bus: &Bus<'a>, channel: ChannelId) -> Self {
        Audience { channel, wildcards: Recipients::of_channel(bus, channel) }
    }

    /// Whether the flow control windows to all recipients have room for another batch.
    pub(super) fn has_room(&self, bus: &Bus, primary: Option<&PrimaryState>) -> bool {
        followers(primary).all(|follower| bus.router.has_room_toward(follower))
            && self.wildcards.as_ref().is_none_or(|(_, recipients)| recipients.full_peer(bus).is_none())
    }

    /// Sends the batch after the offset `before`.
    pub(super) fn send(&self, bus: &mut Bus, primary: Option<&PrimaryState>, log: &HistoryLog, before: u64) {
        let Some(batch) = log.batches_after(before).next() else { return };
        let (channel, epoch, before) = (self.channel, bus.epoch(), log.at(before));
        let mut followers = followers(primary).peekable();
        while let Some((to, shard)) = followers.next() {
            let mut shards = vec![shard];
            // Another node gets one message for all its shards.
            while let Some((_, shard)) = followers.next_if(|(node, _)| *node == to && to != bus.node_session()) {
                shards.push(shard);
            }
            let live = Live { to, shards, before, time: batch.time, from: batch.from, frames: batch.frames.clone() };
            bus.send(LinkMessage::Live { channel, epoch, live: Box::new(live) });
        }
        if let Some((name, recipients)) = &self.wildcards {
            let origin = Origin::Committed { channel, epoch, before, from: batch.from };
            let batch = Matched { name: (*name).clone(), origin, time: batch.time, frames: batch.frames.clone() };
            recipients.send(bus, None, batch);
        }
    }
}
