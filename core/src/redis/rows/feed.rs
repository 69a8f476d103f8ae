//! The state that only a shared feed's *occupancy* set needs. That set in Redis lists, in *rows*, who is subscribed to the feed's source
//! channels, and its changes append *records* to the feed.
//!
//! No node keeps a copy of the set. Instead, the node that owns the feed *sweeps* it when it takes over and after a node has ended: it
//! reads all rows, and removes those of ended nodes. A row is a *suspect* while its node has no lease.

use std::time::Duration;

use super::calls::Page;
use super::io::Io;
use super::round::Round;
use super::suspects::Suspects;
use crate::base::time::{Time, earlier};
use crate::model::leases::Leases;
use crate::model::row_set::RowSet;
use crate::redis::shard_request::FeedHistory;
use crate::redis::state::context::Context;
use crate::redis::wire::scripts::Call;

/// How long the rows of an ended node stay, so that its subscribers can reconnect without a record.
pub(super) const LINGER: Duration = Duration::from_secs(3);
/// A sweep pauses while this many rows wait for their removal.
const SUSPECTS_MAX: usize = 1 << 16;
const PAUSE: Duration = Duration::from_millis(250);
/// A closed feed is usually deleted, and must get no further records. Its removals wait this long in case it is opened again.
const CLOSED_WAIT: Duration = Duration::from_secs(60);

#[derive(Debug)]
struct Sweep {
    round: Round,
    started: Time,
    /// The leases at its start. A node that ends later gets the next sweep.
    leases: Leases,
}

#[derive(Debug)]
pub(super) struct Feed {
    history: FeedHistory,
    /// Whether to call the write script even without changes. That creates a missing set, appends its `resync` record, and announces this
    /// node.
    needs_call: bool,
    is_owner: bool,
    needs_sweep: bool,
    sweep: Option<Sweep>,
    /// When this state is dropped. It is set once all shards have closed the feed.
    dropped_at: Option<Time>,
}

impl Feed {
    pub(super) fn new(history: FeedHistory) -> Self {
        Feed { history, needs_call: true, is_owner: false, needs_sweep: false, sweep: None, dropped_at: None }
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
        self.sweep = None;
    }

    /// Whether it has been closed for so long that its removals are given up.
    pub(super) fn has_expired(&self, now: Time) -> bool {
        self.dropped_at.is_some_and(|at| at <= now)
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

    // Sweeps.

    /// Starts a sweep if this node has just become the owner, or is the owner and a node has ended. A running sweep finishes first.
    pub(super) fn sweep_if_needed(&mut self, cx: &mut Context, has_node_ended: bool) {
        let is_owner = self.dropped_at.is_none() && cx.leases.owns(self.history.history.name.as_str(), cx.now);
        let was_owner = std::mem::replace(&mut self.is_owner, is_owner);
        self.needs_sweep = is_owner && (self.needs_sweep || !was_owner || has_node_ended);
        if self.needs_sweep && self.sweep.is_none() {
            self.needs_sweep = false;
            self.sweep = Some(Sweep { round: Round::new(cx), started: cx.now, leases: cx.leases.clone() });
        }
    }

    /// The current sweep, if its round has this serial.
    fn sweep(&mut self, serial: u64) -> Option<&mut Sweep> {
        self.sweep.as_mut().filter(|sweep| sweep.round.serial() == serial)
    }

    /// Queues the sweep's next page if it is due. Returns the next deadline.
    pub(super) fn advance(&mut self, io: &mut Io, set: &RowSet, suspects: &Suspects) -> Option<Time> {
        let Some(sweep) = &mut self.sweep else { return self.dropped_at };
        let suspects_max = if io.cx.has_small_limits { 5 } else { SUSPECTS_MAX };
        let earliest = if suspects.len() >= suspects_max { io.cx.now + PAUSE } else { Time::ZERO };
        earlier(sweep.round.advance(io, set, earliest), self.dropped_at)
    }

    pub(super) fn build_page(&mut self, cx: &Context, set: &RowSet, serial: u64) -> Option<Call> {
        Some(self.sweep(serial)?.round.call(cx, set))
    }

    /// Notes the suspects in a page of the sweep. `page` is `None` if the call has failed.
    pub(super) fn on_page(&mut self, cx: &Context, serial: u64, page: Option<Page>, suspects: &mut Suspects) {
        let Some(sweep) = self.sweep(serial) else { return };
        let Some(page) = page else { return sweep.round.retry(cx.now) };
        for row in &page.rows {
            suspects.check(sweep.started, &sweep.leases, row, cx.now);
        }
        match page.last() {
            Some(last) => sweep.round.continue_after(cx.now, last),
            None => self.sweep = None,
        }
    }
}
