//! Tracks which shards have handled the last list of leases.
//!
//! The link runs on a thread of its own. If it kept the lease while a shard stands still, no other relay would take over that shard's
//! feeds and webhooks, and every request to all relays would time out. So each renewal waits until the shards have handled the last.

use std::collections::BTreeSet;

use crate::base::id::ShardId;

#[derive(Debug, Default)]
pub(super) struct ShardWatch {
    awaited: BTreeSet<ShardId>,
    /// A shard stops with its last connection, while the others can still need the lease.
    stopped: BTreeSet<ShardId>,
}

impl ShardWatch {
    /// A new list is sent to this many shards.
    pub(super) fn on_list_sent(&mut self, shards: u16) {
        self.awaited = (0..shards).map(ShardId).filter(|shard| !self.stopped.contains(shard)).collect();
    }

    pub(super) fn on_applied(&mut self, shard: ShardId) {
        self.awaited.remove(&shard);
    }

    pub(super) fn on_stopped(&mut self, shard: ShardId) {
        self.awaited.remove(&shard);
        self.stopped.insert(shard);
    }

    pub(super) fn is_waiting(&self) -> bool {
        !self.awaited.is_empty()
    }
}
