//! Keeps a shard from sending shard 0 more work than that can do.
//!
//! The inbox of shard 0 has no limit, and every message between nodes waits in it. So a shard that serves a crowd asks shard 0 for an
//! acknowledgement after each batch of work. While two batches are unacknowledged, the shard is *ahead*, and that kind of work waits
//! where it holds up nobody else. Only the own node's shard 0 responds, so a slow link or a failed node does not lower the pace.

use super::Bus;
use crate::base::id::FIRST_SHARD;
use crate::peer_message::{CrowdWork, NodeCommand};

/// The departures in a batch.
pub(in crate::broker) const DEPARTURES: usize = 64;
/// With a second batch, a shard need not wait for the acknowledgement of the first.
const BATCHES_MAX: usize = 2;

/// The unacknowledged work of one kind. Each kind has its own window, so neither waits for the other.
#[derive(Debug, Default)]
pub(in crate::broker) struct BatchWindow {
    /// The items in the current batch.
    count: usize,
    /// The batches that shard 0 has not acknowledged.
    batches: usize,
}

impl BatchWindow {
    #[inline]
    pub(in crate::broker) fn is_full(&self) -> bool {
        self.batches >= BATCHES_MAX
    }

    /// Returns whether the items complete a batch, whose acknowledgement the caller must request.
    #[inline]
    pub(super) fn add(&mut self, items: usize, batch_size: usize) -> bool {
        self.count += items;
        let is_complete = self.count >= batch_size;
        if is_complete {
            *self = BatchWindow { count: 0, batches: self.batches + 1 };
        }
        is_complete
    }

    /// Handles [`NodeCommand::BatchHandled`].
    pub(in crate::broker) fn on_handled(&mut self) {
        self.batches = self.batches.saturating_sub(1);
    }
}

impl Bus<'_> {
    /// Records a departure whose messages have been sent.
    #[inline]
    pub(in crate::broker) fn count_departure(&mut self) {
        let batch_size = self.scaled(DEPARTURES);
        if !self.is_first_shard() && self.common.departure_window.add(1, batch_size) {
            self.send_to_shard(FIRST_SHARD, NodeCommand::BatchSent(CrowdWork::Departures));
        }
    }
}
