//! The time limit of a batch from the outbox's forwarder.

use std::time::Duration;

use crate::api::batch::DEADLINE_HEADER;
use crate::base::time::Time;
use crate::codec::http::RequestHead;

/// Unlike the timeout of other batches, progress does not extend it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Deadline {
    /// The end of the forwarder's lease. Another node may publish the same rows afterwards.
    end: Time,
    /// How long the batch may take once the rate limit lets it start.
    patience: Duration,
}

impl Deadline {
    pub(super) fn read(head: &RequestHead) -> Option<Self> {
        let text = head.headers.text(DEADLINE_HEADER)?;
        let (end, patience) = text.split_once(' ')?;
        let (end, patience) = (end.parse().ok()?, patience.parse().ok()?);
        Some(Deadline { end: Time::from_nanos(end), patience: Duration::from_nanos(patience) })
    }

    /// Starts the patience, unless it has started, and returns when the batch ends.
    pub(super) fn start(&mut self, now: Time) -> Time {
        self.end = self.end.min(now + self.patience);
        self.end
    }

    pub(super) fn has_passed(self, now: Time) -> bool {
        now >= self.end
    }
}
