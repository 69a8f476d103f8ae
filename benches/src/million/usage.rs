//! What shards have done, as times and as counts.

use super::time::Nanos;

/// Amounts of work that do not depend on the machine if the [`Clock`](super::Clock) is fixed.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Counts {
    /// Iterations of the event loop.
    pub iterations: u64,
    /// Calls into the core.
    pub calls: u64,
    /// Messages between the shards of a node.
    pub messages: u64,
    /// Bytes sent to other nodes.
    pub link_bytes: u64,
    /// Allocations in the core. They are counted only if the global allocator is [`Counting`](crate::counting::Counting).
    pub allocations: u64,
    /// The bytes of those allocations.
    pub allocated_bytes: u64,
}

impl Counts {
    /// Every count with its name.
    pub fn named(&self) -> [(&'static str, u64); 6] {
        [
            ("iterations", self.iterations),
            ("calls", self.calls),
            ("messages between shards", self.messages),
            ("link bytes", self.link_bytes),
            ("allocations", self.allocations),
            ("allocated bytes", self.allocated_bytes),
        ]
    }
}

/// The work of one shard, or of several together.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Usage {
    /// CPU time, including charges.
    pub cpu: Nanos,
    /// The CPU time of the longest iteration, including charges.
    pub longest_iteration: Nanos,
    /// The longest time that a message has waited in a shard's inbox.
    pub longest_inbox_wait: Nanos,
    /// The counts.
    pub counts: Counts,
}

impl Usage {
    pub(super) fn add(&mut self, other: &Usage) {
        self.cpu += other.cpu;
        self.longest_iteration = self.longest_iteration.max(other.longest_iteration);
        self.longest_inbox_wait = self.longest_inbox_wait.max(other.longest_inbox_wait);
        self.counts.iterations += other.counts.iterations;
        self.counts.calls += other.counts.calls;
        self.counts.messages += other.counts.messages;
        self.counts.link_bytes += other.counts.link_bytes;
        self.counts.allocations += other.counts.allocations;
        self.counts.allocated_bytes += other.counts.allocated_bytes;
    }
}
