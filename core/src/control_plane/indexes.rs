//! Tracks how much of the cluster's replicated log this node has applied, and maps log indexes to the numbers that its shards use.
//!
//! Raft identifies an entry by its *index*, which restarts in each cluster. The shards identify a change by its *number*,
//! which keeps increasing when the node joins another cluster.

/// This node's positions in the log of its current cluster.
#[derive(Debug, Default)]
pub(super) struct LogIndexes {
    /// The offset from log indexes to change numbers.
    base: u64,
    /// The index of the last change passed to the shard.
    dispatched: u64,
    /// The index of the last change that all shards have applied.
    applied: u64,
    /// The applied index that was last reported to the leader.
    reported: u64,
}

impl LogIndexes {
    /// Returns the log index of a change, or 0 if the change belongs to an earlier cluster.
    pub(super) fn index_of(&self, number: u64) -> u64 {
        number.saturating_sub(self.base)
    }

    /// Records that the change or snapshot at `index` is passed to the shard. Returns its number.
    pub(super) fn dispatch(&mut self, index: u64) -> u64 {
        self.dispatched = index;
        self.base + index
    }

    /// Returns the index of the last change passed to the shard.
    pub(super) fn dispatched(&self) -> u64 {
        self.dispatched
    }

    /// Returns the number of the entry at `index`, or that of the last change passed to the shard if it is lower.
    pub(super) fn dispatched_number(&self, index: u64) -> u64 {
        self.base + index.min(self.dispatched)
    }

    /// Records that every shard has applied all changes up to `number`.
    pub(super) fn note_applied(&mut self, number: u64) {
        self.applied = self.applied.max(self.index_of(number));
    }

    /// Returns the index up to which every shard has applied all changes. The shards never see some entries, such as
    /// Raft's own. So once they have caught up, the result is `raft_applied`, the last index that Raft has delivered.
    pub(super) fn applied(&self, raft_applied: u64) -> u64 {
        if self.applied >= self.dispatched { raft_applied } else { self.applied }
    }

    /// Whether the leader should learn of the index `applied` before the next heartbeat. Entries that the shards never
    /// see are not worth a message.
    pub(super) fn has_progress_to_report(&self, applied: u64) -> bool {
        self.dispatched > self.reported && applied > self.reported
    }

    /// Records that the index `applied` was sent to the leader.
    pub(super) fn note_reported(&mut self, applied: u64) {
        self.reported = applied;
    }

    /// Restarts the indexes for the log of another cluster. Returns the number after which its changes continue.
    pub(super) fn restart(&mut self) -> u64 {
        *self = LogIndexes { base: self.base + self.dispatched, ..LogIndexes::default() };
        self.base
    }
}
