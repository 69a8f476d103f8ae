//! Flow control from a shard to shard 0, for the work that many clients cause when they subscribe or leave at once.
//!
//! The inbox of shard 0 has no limit, and every message between nodes waits in it. So each other shard asks shard 0 for an
//! acknowledgement after each batch of work. While two batches are unacknowledged, the window is full, and further work of that kind
//! waits on its own shard. The acknowledgements come from the same node, so a slow link or a failed node does not lower the pace.

use super::Bus;
use crate::base::id::FIRST_SHARD;
use crate::peer_message::{CrowdWork, NodeCommand};

/// The size of a batch of departures, which are the reports that a subscription or a client has ended.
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
