//! On shard 0 of a node that has just joined: adds the other nodes' *interests* (the channels on which they have subscribers) to this
//! node's routes, a bounded number per `step`.
//!
//! Owners and primaries need no interests to respond to other nodes, so the node's first epoch opens without them. Publishing needs
//! them, so the node admits no clients and starts nothing of its own before [`NodeCommand::RoutesKnown`].

use std::collections::BTreeSet;

use super::interest;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::{ChannelId, NodeSession};
use crate::broker::bus::Bus;
use crate::peer_message::NodeCommand;
use crate::peer_message::directory::DirectoryMessage;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Stage {
    /// Some live node has not completed its report.
    #[default]
    Receiving,
    Applying,
    /// This many siblings have yet to confirm that their directories have the interests.
    Syncing(usize),
    Done,
}

/// The interests of one node that are not in the routes yet.
#[derive(Debug, Default)]
struct Reported {
    channels: Vec<ChannelId>,
    /// The channels whose reported interest is outdated and must be skipped. The node announces a later interest in them as usual.
    void: BTreeSet<ChannelId>,
}

#[derive(Debug, Default)]
pub(in crate::broker) struct Introductions {
    stage: Stage,
    waiting: BoxedMap<NodeSession, Reported>,
}

impl Introductions {
    pub(in crate::broker) fn is_busy(&self) -> bool {
        self.stage == Stage::Applying || self.stage != Stage::Receiving && !self.waiting.is_empty()
    }

    /// Queues a node's interests. They need no acknowledgement, because a new node admits no clients before it has applied them.
    pub(in crate::broker) fn add(&mut self, node: NodeSession, interests: Vec<ChannelId>) {
        if !interests.is_empty() {
            self.waiting.entry(node).or_default().channels.extend(interests);
        }
    }

    /// A node no longer has subscribers on a channel. The queued interest must not be applied after this withdrawal.
    pub(in crate::broker) fn withdraw(&mut self, node: NodeSession, channel: ChannelId) {
        if let Some(reported) = self.waiting.get_mut(&node) {
            reported.void.insert(channel);
        }
    }

    /// Discards the queued interests in a removed channel, because a later channel may get the same id.
    pub(in crate::broker) fn on_channel_removed(&mut self, channel: ChannelId) {
        for reported in self.waiting.values_mut() {
            reported.void.insert(channel);
        }
    }

    pub(in crate::broker) fn on_nodes_ended(&mut self, ended: &[NodeSession]) {
        self.waiting.retain(|node, _| !ended.contains(node));
    }

    /// All live nodes have completed their reports for an epoch.
    pub(in crate::broker) fn on_reports_complete(&mut self, bus: &mut Bus) {
        match self.stage {
            Stage::Receiving if self.waiting.is_empty() => self.finish(bus),
            Stage::Receiving => self.stage = Stage::Applying,
            Stage::Applying | Stage::Syncing(_) | Stage::Done => {}
        }
        self.step(bus);
    }

    pub(in crate::broker) fn step(&mut self, bus: &mut Bus) {
        if !self.is_busy() {
            return;
        }
        if let Some((node, mut reported)) = self.waiting.pop_first() {
            let Reported { channels, void } = &mut reported;
            let part = channels.drain(channels.len().saturating_sub(bus.background_step_size())..);
            for channel in part.filter(|channel| !void.contains(channel)) {
                interest::add_node(bus, node, channel);
            }
            self.waiting.extend((!reported.channels.is_empty()).then_some((node, reported)));
        }
        if self.stage == Stage::Applying && self.waiting.is_empty() {
            // The directories must have them before any shard of this node publishes.
            bus.send_to_siblings(|| DirectoryMessage::Sync);
            self.wait_for(bus, usize::from(bus.shards()) - 1);
        }
    }

    /// Handles [`DirectoryMessage::Synced`].
    pub(in crate::broker) fn on_synced(&mut self, bus: &mut Bus) {
        if let Stage::Syncing(siblings) = self.stage {
            self.wait_for(bus, siblings - 1);
        }
    }

    fn wait_for(&mut self, bus: &mut Bus, siblings: usize) {
        if siblings == 0 { self.finish(bus) } else { self.stage = Stage::Syncing(siblings) }
    }

    fn finish(&mut self, bus: &mut Bus) {
        self.stage = Stage::Done;
        bus.send_to_all_shards(|| NodeCommand::RoutesKnown);
    }
}
