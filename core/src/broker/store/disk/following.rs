//! The durable channels that this shard *follows*: the storage leader pushes their new messages here, for subscribers and webhooks. A read
//! starts that. Its *ticket* is its request id, which increases with each request.

use std::collections::{BTreeMap, BTreeSet};

use wrs_storage::protocol::ChannelKey;

use crate::base::id::ChannelId;

#[derive(Debug, Default)]
pub(super) struct Following {
    /// Each channel, with the ticket of the latest read that has asked to follow it.
    channels: BTreeMap<ChannelKey, (ChannelId, u64)>,
    /// The channels whose messages an earlier leader sent here, and whose readers have yet to ask again.
    interrupted: BTreeSet<ChannelId>,
}

impl Following {
    pub(super) fn get(&self, key: ChannelKey) -> Option<(ChannelId, u64)> {
        self.channels.get(&key).copied()
    }

    pub(super) fn add(&mut self, key: ChannelKey, channel: ChannelId, ticket: u64) {
        let (_, latest) = self.channels.entry(key).or_insert((channel, ticket));
        *latest = ticket.max(*latest);
    }

    /// Removes a channel, unless a read after `ticket` has asked for it.
    pub(super) fn remove(&mut self, key: ChannelKey, ticket: u64) -> Option<(ChannelId, u64)> {
        self.get(key).filter(|(_, latest)| *latest <= ticket).and_then(|_| self.channels.remove(&key))
    }

    /// Marks all channels as interrupted, because the leader has changed.
    pub(super) fn interrupt(&mut self) {
        self.interrupted.extend(std::mem::take(&mut self.channels).into_values().map(|(channel, _)| channel));
    }

    pub(super) fn next_interrupted(&mut self) -> Option<ChannelId> {
        self.interrupted.pop_first()
    }

    pub(super) fn has_interrupted(&self) -> bool {
        !self.interrupted.is_empty()
    }
}
