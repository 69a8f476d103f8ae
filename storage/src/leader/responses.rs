//! Buffers the storage leader's responses to shards, with credit-based flow control. Each response adds its cost in bytes to its shard's
//! *window*, and the shard returns *credit* for the responses that it has processed.

use std::collections::BTreeMap;

use crate::protocol::{Response, ShardAddr};

/// A shard with this many unprocessed bytes gets no more live messages.
pub(super) const WINDOW: u64 = 4 << 20;
/// Reads and leases wait from this many bytes on, so that they leave room for live messages.
const REQUEST_WINDOW: u64 = WINDOW / 2;

/// The results of writes are never held back, because each shard limits its unconfirmed writes.
#[derive(Default)]
pub(super) struct Responses {
    unsent: Vec<(ShardAddr, Response)>,
    windows: BTreeMap<ShardAddr, Window>,
}

#[derive(Default)]
struct Window {
    /// The cost of the responses for which the shard has sent no credit.
    sent: u64,
    /// The bytes reserved for the tasks of leases that are proposed but not yet applied.
    reserved: u64,
    /// Whether the link to the shard's node is closed.
    is_unreachable: bool,
}

impl Responses {
    /// Makes a shard a recipient. Responses to other shards are dropped.
    pub(super) fn open(&mut self, shard: ShardAddr) {
        self.windows.entry(shard).or_default();
    }

    pub(super) fn send(&mut self, to: ShardAddr, response: Response) {
        if let Some(window) = self.windows.get_mut(&to) {
            window.sent += response.cost();
            self.unsent.push((to, response));
        }
    }

    pub(super) fn credit(&mut self, shard: ShardAddr, bytes: u64) {
        self.windows.entry(shard).and_modify(|window| window.sent = window.sent.saturating_sub(bytes));
    }

    pub(super) fn reserve(&mut self, shard: ShardAddr, bytes: u64) {
        self.windows.entry(shard).and_modify(|window| window.reserved += bytes);
    }

    pub(super) fn release(&mut self, shard: ShardAddr, bytes: u64) {
        self.windows.entry(shard).and_modify(|window| {
            debug_assert!(bytes <= window.reserved, "more is released than was reserved");
            window.reserved = window.reserved.saturating_sub(bytes);
        });
    }

    /// Notes whether the link to a node is up, and returns that node's shards.
    pub(super) fn set_reachable(&mut self, session: u64, is_reachable: bool) -> Vec<ShardAddr> {
        let mut shards = Vec::new();
        for (shard, window) in self.windows.iter_mut().filter(|(shard, _)| shard.session == session) {
            window.is_unreachable = !is_reachable;
            shards.push(*shard);
        }
        shards
    }

    /// Returns whether a shard may get another page or list of tasks.
    pub(super) fn has_room(&self, shard: ShardAddr) -> bool {
        self.windows
            .get(&shard)
            .is_some_and(|window| !window.is_unreachable && window.sent + window.reserved < REQUEST_WINDOW)
    }

    pub(super) fn is_behind(&self, shard: ShardAddr) -> bool {
        self.windows.get(&shard).is_none_or(|window| window.sent >= WINDOW)
    }

    pub(super) fn forget(&mut self, session: u64) {
        self.windows.retain(|shard, _| shard.session != session);
        self.unsent.retain(|(shard, _)| shard.session != session);
    }

    pub(super) fn take(&mut self) -> Vec<(ShardAddr, Response)> {
        std::mem::take(&mut self.unsent)
    }
}
