//! The time limit of a batch from the outbox's forwarder.

use std::time::Duration;

use super::BATCH_TIMEOUT;
use crate::api::batch::DEADLINE_HEADER;
use crate::base::time::Time;
use crate::codec::http::RequestHead;

/// Unlike the timeout of other batches, progress does not extend it. No pair starts in the second half of the time, so that a steady store
/// confirms all that has started.
///
/// An append of several messages gets the usual timeout, because without a result they would have to be repeated one by one. It starts
/// only after its channel has confirmed a first message, so a channel that is stuck has none.
#[derive(Clone, Copy, Debug)]
pub(super) struct Deadline {
    /// The end of the forwarder's lease. Another node may publish the same rows afterwards.
    lease_end: Time,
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
        let (end, patience) = (Time::from_nanos(end.parse().ok()?), Duration::from_nanos(patience.parse().ok()?));
        Some(Deadline { lease_end: end, end, patience, cutoff: None })
    }

    pub(super) fn lease_end(self) -> Time {
        self.lease_end
    }

    /// Starts the patience, unless it has started, and returns when the batch ends.
    pub(super) fn start(&mut self, now: Time) -> Time {
        self.end = self.end.min(now + self.patience);
        self.cutoff.get_or_insert(self.end.min(now + self.patience / 2));
        self.end
    }

    /// Returns when the wait for an append of several messages ends, unless that has passed.
    pub(super) fn extended(self, now: Time) -> Option<Time> {
        self.cutoff.map(|cutoff| cutoff + BATCH_TIMEOUT).filter(|end| now < *end)
    }

    pub(super) fn is_cut_off(self, now: Time) -> bool {
        self.cutoff.is_some_and(|cutoff| now >= cutoff)
    }
}
