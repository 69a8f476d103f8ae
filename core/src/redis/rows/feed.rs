//! What only the set of a feed's occupancy has.
//!
//! No node keeps a copy of it. Instead, the feed's owner *sweeps* it when it takes over and after a node has ended: it reads all rows, and
//! removes those of ended nodes.

use std::time::Duration;

use super::suspects::Suspects;
use crate::base::time::Time;
use crate::model::leases::Leases;
use crate::model::row_set::StoredRow;
use crate::redis::shard_request::FeedHistory;
use crate::redis::state::context::Context;

/// How long the rows of an ended node stay, so that its subscribers can reconnect without a record.
pub(super) const LINGER: Duration = Duration::from_secs(3);
/// A sweep pauses while this many rows wait for their removal.
const SUSPECTS_MAX: usize = 1 << 16;
const PAUSE: Duration = Duration::from_millis(250);
/// A closed feed is usually deleted, and must get no further records. Its removals wait this long in case it is opened again.
const CLOSED_WAIT: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) struct Feed {
    history: FeedHistory,
    /// Whether to call the script even without changes. That creates a missing set with its `resync`, and announces this node.
    needs_call: bool,
    is_owner: bool,
    needs_sweep: bool,
    /// The start of the last sweep, and the leases at that time. A node that ends later gets the next sweep.
    sweep: (Time, Leases),
    /// When it is forgotten, once all shards have closed it.
    dropped_at: Option<Time>,
}

impl Feed {
    pub(super) fn new(history: FeedHistory) -> Self {
        Feed {
            history,
            needs_call: true,
            is_owner: false,
            needs_sweep: false,
            sweep: Default::default(),
            dropped_at: None,
        }
    }

    pub(super) fn history(&self) -> &FeedHistory {
        &self.history
    }

    pub(super) fn reopen(&mut self, history: FeedHistory) {
        self.history = history;
        self.dropped_at = None;
    }

    pub(super) fn close(&mut self, now: Time) {
        self.dropped_at.get_or_insert(now + CLOSED_WAIT);
        self.is_owner = false;
    }

    pub(super) fn dropped_at(&self) -> Option<Time> {
        self.dropped_at
    }

    pub(super) fn needs_call(&self) -> bool {
        self.needs_call
    }

    pub(super) fn request_call(&mut self) {
        self.needs_call = true;
    }

    /// Returns whether a call was requested.
    pub(super) fn take_call(&mut self) -> bool {
        std::mem::take(&mut self.needs_call)
    }

    /// Returns whether a sweep starts now.
    pub(super) fn start_sweep(&mut self, cx: &Context, has_node_ended: bool, is_sweeping: bool) -> bool {
        let is_owner = self.dropped_at.is_none() && cx.leases.owns(self.history.history.name.as_str(), cx.now);
        let was_owner = std::mem::replace(&mut self.is_owner, is_owner);
        self.needs_sweep = is_owner && (self.needs_sweep || !was_owner || has_node_ended);
        let starts = !is_sweeping && std::mem::take(&mut self.needs_sweep);
        if starts {
            self.sweep = (cx.now, cx.leases.clone());
        }
        starts
    }

    /// Notes the suspects in a page of the sweep.
    pub(super) fn check(&self, cx: &Context, rows: &[StoredRow], suspects: &mut Suspects) {
        let (start, leases) = &self.sweep;
        for row in rows {
            suspects.check(*start, leases, row, cx.now);
        }
    }
}

/// When a sweep that wants to read at `at` may do so.
pub(super) fn next_page_at(cx: &Context, at: Time, suspects: &Suspects) -> Time {
    let suspects_max = if cx.has_small_limits { 5 } else { SUSPECTS_MAX };
    if suspects.len() >= suspects_max { at.max(cx.now + PAUSE) } else { at }
}
