//! Limits how much of one kind of work a shard does per iteration of its event loop.
//!
//! A host passes the same time with every input of one iteration, so a new time starts a new allowance.

use std::time::Duration;

use crate::base::time::Time;

/// The work of one iteration, measured in bytes copied.
const PER_ITERATION: usize = 8 << 20;
/// The cost of handling one client or request, beside the bytes that are copied for it.
pub(crate) const PER_ITEM: usize = 4 << 10;

/// The most chunks of a list that one step of a pass over channels or subscriptions handles.
const CHUNKS_PER_STEP: usize = 8;

/// The items in one step of such a pass. The small chunks of the simulators give even smaller steps, down to a single item.
pub(crate) fn step_size(list_chunk: usize) -> usize {
    (list_chunk * list_chunk.min(CHUNKS_PER_STEP)).max(1)
}

/// The limit of a step, page or list. It is unchanged on a server. With the small chunks of the simulators it is at most a step, so
/// that their few clients and channels exceed it.
pub(crate) fn scaled(limit: usize, list_chunk: usize) -> usize {
    if list_chunk < CHUNKS_PER_STEP { limit.min(step_size(list_chunk)) } else { limit }
}

/// The work that was done in the current iteration.
#[derive(Debug, Default)]
pub(crate) struct Allowance {
    iteration: Time,
    spent: usize,
}

impl Allowance {
    /// Whether more work may be done at `now`.
    pub(crate) fn is_left(&self, now: Time) -> bool {
        now != self.iteration || self.spent < PER_ITERATION
    }

    /// Records one item of work for which `bytes` were copied.
    pub(crate) fn spend(&mut self, now: Time, bytes: usize) {
        if now != self.iteration {
            *self = Allowance { iteration: now, spent: 0 };
        }
        self.spent = self.spent.saturating_add(PER_ITEM).saturating_add(bytes);
    }
}

/// A deadline that makes the host run the next iteration without waiting.
pub(crate) fn next_iteration(now: Time) -> Time {
    now + Duration::from_nanos(1)
}

/// Whether a deadline is noticed so late that the node itself must have stalled, and may not have read what it waits for.
pub(crate) fn is_overdue(now: Time, deadline: Time) -> bool {
    now.since(deadline) >= Duration::from_millis(250)
}
