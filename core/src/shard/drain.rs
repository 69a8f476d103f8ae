//! The phases of a shard's graceful shutdown, or *drain*, in their order. `shutdown.rs` performs the transitions.

use super::close_batches::CloseBatches;
use crate::base::time::Time;

/// How far the shutdown has progressed. `until` is the time by which the shard must have stopped (`WRS_DRAIN_TIMEOUT`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Drain {
    No,
    /// The shard still serves until this time, but reports that it is not ready (`WRS_DRAIN_DELAY`).
    Announced(Time),
    /// The shard refuses new clients, and closes its clients in batches. It still serves the remaining clients and their requests.
    ClosingInBatches {
        until: Time,
        close_batches: CloseBatches,
        /// Where the next batch begins in the table of connections.
        position: usize,
    },
    /// Only the last batch is left. The shard waits for the node's other shards, because they share the port, but not beyond `latest`.
    Waiting {
        until: Time,
        latest: Time,
    },
    /// The shard accepts nothing new, and waits for its connections to close. `next` is the step that it takes if they are not closed
    /// by the given time, or `None` once no step is left.
    Until {
        until: Time,
        next: Option<(Time, Step)>,
    },
    Done,
}

/// The increasingly forceful steps that make a drain end by its deadline, in their order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Step {
    /// The shard stops waiting for other nodes, and responds to its pending requests.
    LastCall,
    /// The shard aborts the remaining connections, because the node cannot leave its cluster while it has any.
    Abort,
    /// The shard continues to abort connections, because there were too many for one iteration of the event loop.
    AbortMore,
    /// The shard stops, even if the cluster has not confirmed the node's departure.
    GiveUp,
}

impl Drain {
    pub(super) fn deadline(self) -> Option<Time> {
        match self {
            Drain::Announced(at) | Drain::Waiting { latest: at, .. } => Some(at),
            Drain::ClosingInBatches { close_batches, .. } => Some(close_batches.deadline()),
            Drain::Until { next, .. } => next.map(|(at, _)| at),
            Drain::No | Drain::Done => None,
        }
    }
}
