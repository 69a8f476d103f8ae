//! The time limit of a batch from the outbox's forwarder.

use std::time::Duration;

use crate::api::batch::DEADLINE_HEADER;
use crate::base::time::Time;
use crate::codec::http::RequestHead;

/// Unlike the timeout of other batches, progress does not extend it. No pair starts in the second half of the time, so that a steady store
/// confirms all that has started. The messages of an append without a result would have to be repeated one by one.
#[derive(Clone, Copy, Debug)]
pub(super) struct Deadline {
    /// The end of the forwarder's lease. Another node may publish the same rows afterwards.
    end: Time,
    /// How long the batch may take once the rate limit lets it start.
    patience: Duration,
    /// No pair starts from this time on. It is `None` until the batch has started.
    cutoff: Option<Time>,
}

impl Deadline {
    pub(super) fn read(head: &RequestHead) -> Option<Self> {
        let text = head.headers.text(DEADLINE_HEADER)?;
        let (end, patience) = text.split_once(' ')?;
        let (end, patience) = (end.parse().ok()?, patience.parse().ok()?);
        Some(Deadline { end: Time::from_nanos(end), patience: Duration::from_nanos(patience), cutoff: None })
    }

    /// Starts the patience, unless it has started, and returns when the batch ends.
    pub(super) fn start(&mut self, now: Time) -> Time {
        self.end = self.end.min(now + self.patience);
        self.cutoff.get_or_insert(now + self.end.since(now) / 2);
        self.end
    }

    pub(super) fn is_cut_off(self, now: Time) -> bool {
        self.cutoff.is_some_and(|cutoff| now >= cutoff)
    }
}
