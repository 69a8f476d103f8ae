//! Shutting a shard down.

use super::close_batches::CloseBatches;
use crate::base::time::Time;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Drain {
    No,
    /// The shard serves until then, but reports that it is not ready (`WRS_DRAIN_DELAY`).
    Announced(Time),
    /// The shard refuses new clients, and closes its clients in batches. It still serves the others and their requests, and stops by `until`.
    ClosingInBatches {
        until: Time,
        close_batches: CloseBatches,
        /// Where the next batch begins in the table of connections.
        position: usize,
    },
    /// Only the shard's last batch is left. It waits for its siblings, because they share the port, but not beyond `latest`.
    Waiting {
        until: Time,
        latest: Time,
    },
    /// The shard accepts nothing new, and stops by `until`. `next` is its next step, unless it has drained before.
    Until {
        until: Time,
        next: Option<(Time, Step)>,
    },
    Done,
}

/// The steps that end a drain in time, in their order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Step {
    /// The shard stops waiting for other nodes, and responds to its pending requests.
    LastCall,
    /// It aborts the remaining connections, because the node cannot leave its cluster while it has any.
    Abort,
    /// It has more of them than one iteration may abort.
    AbortMore,
    /// It stops, even if the cluster has not confirmed the departure.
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
