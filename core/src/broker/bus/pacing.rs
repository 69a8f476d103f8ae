//! Keeps a shard from sending shard 0 more work than that can do.
//!
//! The inbox of shard 0 has no limit, and every message between nodes waits in it. So a shard that serves a crowd asks shard 0 for an
//! acknowledgement after each batch of work. While two batches are unacknowledged, the shard is *ahead*, and that kind of work waits
//! where it holds up nobody else. Only the own node's shard 0 responds, so a slow link or a failed node does not lower the pace.

use super::Bus;
use crate::base::id::FIRST_SHARD;
use crate::peer_message::{NodeCommand, Paced};

/// The departures in a batch.
pub(in crate::broker) const DEPARTURES: usize = 64;
/// The steps of new subscriptions in a batch. Each can cause dozens of messages between nodes.
const ARRIVALS: usize = 16;
/// With a second batch, a shard need not wait for the acknowledgement of the first.
const BATCHES_MAX: usize = 2;

#[derive(Debug, Default)]
struct Pace {
    /// The items in the current batch.
    count: usize,
    /// The batches that shard 0 has not acknowledged.
    batches: usize,
}

/// Each kind has its own pace, so neither waits for the other.
#[derive(Debug, Default)]
pub(in crate::broker) struct Pacing {
    arrivals: Pace,
    departures: Pace,
}

impl Pacing {
    #[inline]
    fn of(&mut self, kind: Paced) -> &mut Pace {
        match kind {
            Paced::Arrivals => &mut self.arrivals,
            Paced::Departures => &mut self.departures,
        }
    }

    #[inline]
    pub(in crate::broker) fn is_ahead(&mut self, kind: Paced) -> bool {
        self.of(kind).batches >= BATCHES_MAX
    }

    /// Handles [`NodeCommand::BatchHandled`].
    pub(in crate::broker) fn on_handled(&mut self, kind: Paced) {
        let pace = self.of(kind);
        pace.batches = pace.batches.saturating_sub(1);
    }
}

impl Bus<'_> {
    /// Records an item whose messages have been sent.
    #[inline]
    pub(in crate::broker) fn count_paced(&mut self, kind: Paced) {
        if self.is_first_shard() {
            return;
        }
        let batch = self.scaled(match kind {
            Paced::Arrivals => ARRIVALS,
            Paced::Departures => DEPARTURES,
        });
        let pace = self.common.pacing.of(kind);
        pace.count += 1;
        if pace.count >= batch {
            *pace = Pace { count: 0, batches: pace.batches + 1 };
            self.send_to_shard(FIRST_SHARD, NodeCommand::BatchSent(kind));
        }
    }
}
