//! Makes sure that the *partition*, the Raft group that stores durable channels, has each channel's current settings and its *quota group*,
//! by which it enforces a namespace's `maxStorage`. This runs on shard 0 of the leader's node.
//!
//! The node that changes a channel also sends them, but may fail first. A new leader cannot know what is missing, so it sends everything
//! again. The partition ignores what it already has.

use std::collections::BTreeSet;
use std::ops::Bound;

use wrs_storage::protocol::{ChannelKey, Leadership, Operation};

use super::operations;
use crate::base::id::ChannelId;
use crate::broker::bus::Bus;

/// The most writes without a result, and the most channels that one step examines.
const STEP: usize = 1_024;

#[derive(Debug, Default)]
pub(super) struct SettingsSync {
    leadership: Option<Leadership>,
    /// Where the pass over all durable channels continues, unless it is complete.
    pass: Option<Bound<ChannelId>>,
    /// Channels that have changed since, or whose write has failed.
    outdated: BTreeSet<ChannelId>,
    writes: usize,
}

impl SettingsSync {
    pub(super) fn restart(&mut self) {
        self.pass = self.leadership.map(|_| Bound::Unbounded);
    }

    pub(super) fn add(&mut self, channel: ChannelId) {
        self.outdated.extend(self.leadership.map(|_| channel));
    }

    pub(super) fn on_written(&mut self, channel: ChannelId, has_succeeded: bool) {
        self.writes = self.writes.saturating_sub(1);
        if !has_succeeded {
            self.add(channel);
        }
    }

    /// Whether the next iteration can continue the pass.
    pub(super) fn has_work(&self, bus: &Bus) -> bool {
        self.pass.is_some() && self.writes < bus.scaled(STEP)
    }

    /// Returns the next writes. `leadership` is this node's own.
    pub(super) fn step(
        &mut self,
        bus: &Bus,
        leadership: Option<Leadership>,
    ) -> Vec<(ChannelId, ChannelKey, Operation)> {
        if leadership != self.leadership {
            self.leadership = leadership;
            self.outdated = BTreeSet::new();
            self.restart();
        }

        let room = bus.scaled(STEP).saturating_sub(self.writes);
        let mut channels: Vec<ChannelId> = std::iter::from_fn(|| self.outdated.pop_first()).take(room).collect();
        if channels.len() < room
            && let Some(from) = self.pass
        {
            let next = bus.catalogue.storage_keys().iter_from(from.as_ref()).map(|(id, _)| *id);
            channels.extend(next.take(room - channels.len()));
            self.pass = if channels.len() == room { channels.last().map(|last| Bound::Excluded(*last)) } else { None };
        }

        let mut writes = Vec::new();
        for id in channels {
            let Some(&key) = bus.catalogue.storage_keys().get(&id) else { continue };
            let join = operations::quota(bus, id).map(|quota| Operation::JoinGroup(quota.group));
            let operations = operations::configuration(bus, id).into_iter().chain(join);
            writes.extend(operations.map(|operation| (id, ChannelKey(key), operation)));
        }
        self.writes += writes.len();
        writes
    }
}
