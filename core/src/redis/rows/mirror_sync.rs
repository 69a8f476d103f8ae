//! Keeps a [`Mirror`], this node's copy of a shared channel's presence members (*rows*), equal to the set in Redis.
//!
//! Each new subscription starts a *round*, a paged read of the whole set, because notifications may have been missed before it. A page is
//! applied only after a *fence*, a marker that arrives after all earlier notifications. Rows that the round has not shown are removed
//! after a grace period. *Suspects* are rows whose node has no lease and may have ended.

use std::time::Duration;

use super::calls::Page;
use super::io::Io;
use super::mirror::Mirror;
use super::round::Round;
use super::subscription::Subscription;
use super::suspects::Suspects;
use crate::base::id::{ChannelId, ShardId};
use crate::base::time::{Time, earlier};
use crate::model::leases::LEASE;
use crate::model::row_set::{RowSet, StoredRow};
use crate::redis::state::context::Context;
use crate::redis::wire::scripts::Call;

#[derive(Debug, Default)]
pub(super) struct MirrorSync {
    mirror: Mirror,
    round: Option<Round>,
    /// Whether a round has ended.
    is_loaded: bool,
    /// Whether the mirror is loaded, and the leases have shown which nodes of its first rows have ended.
    is_ready: bool,
    /// When the rows that the last round has not shown are removed.
    remove_missing_at: Option<Time>,
}

impl MirrorSync {
    // The shards.

    pub(super) fn follow(&mut self, shard: ShardId, channel: ChannelId, sync_id: u64) {
        self.mirror.follow(shard, channel, sync_id);
    }

    pub(super) fn unfollow(&mut self, shard: ShardId) {
        self.mirror.unfollow(shard);
    }

    /// The mirror, once shards may read it.
    pub(super) fn ready_mirror(&mut self) -> Option<&mut Mirror> {
        self.is_ready.then_some(&mut self.mirror)
    }

    // The subscription.

    pub(super) fn on_confirmed(&mut self, cx: &mut Context) {
        self.start_round(cx);
    }

    /// A refused subscription is repeated at intervals. Starting a round at each refusal therefore polls the set.
    pub(super) fn on_refused(&mut self, cx: &mut Context) {
        if self.round.is_none() {
            self.start_round(cx);
        }
    }

    /// The mirror keeps its rows until the round of the next subscription.
    pub(super) fn on_lost(&mut self) {
        self.round = None;
        self.remove_missing_at = None;
    }

    /// The set has been emptied. Notifications bring every further row, so this counts as a round without pages.
    pub(super) fn on_reset(&mut self, cx: &Context, suspects: &Suspects) {
        self.mirror.start_round();
        self.end_round(cx, Some(Duration::ZERO), suspects);
    }

    /// Applies rows and removals, and notes the suspects among them.
    pub(super) fn apply(&mut self, cx: &Context, rows: &[StoredRow], suspects: &mut Suspects) {
        for row in rows {
            self.mirror.apply(cx.now, row);
            suspects.check(cx.now, &cx.leases, row, cx.now);
        }
    }

    /// This node has removed rows of ended nodes from the engine. No notification follows for a row that the engine had lost.
    pub(super) fn on_removed(&mut self, now: Time, rows: &[StoredRow]) {
        for row in rows {
            self.mirror.remove_exact(now, row);
        }
    }

    // Rounds.

    fn start_round(&mut self, cx: &mut Context) {
        self.mirror.start_round();
        self.round = Some(Round::new(cx));
    }

    /// The current round, if it has this serial.
    fn round(&mut self, serial: u64) -> Option<&mut Round> {
        self.round.as_mut().filter(|round| round.serial() == serial)
    }

    /// Queues the next page if it is due. Returns the next deadline.
    pub(super) fn advance(&mut self, io: &mut Io, set: &RowSet) -> Option<Time> {
        let page_at = self.round.as_mut().and_then(|round| round.advance(io, set, Time::ZERO));
        earlier(page_at, self.remove_missing_at)
    }

    pub(super) fn build_page(&mut self, cx: &Context, set: &RowSet, serial: u64) -> Option<Call> {
        let call = self.round(serial)?.call(cx, set);
        self.mirror.start_page();
        Some(call)
    }

    /// `page` is `None` if the call has failed.
    pub(super) fn on_page(
        &mut self,
        io: &mut Io,
        serial: u64,
        page: Option<Page>,
        subscription: &Subscription,
        suspects: &mut Suspects,
    ) {
        let Some(round) = self.round(serial) else { return };
        let Some(page) = page else { return round.retry(io.cx.now) };
        if subscription.request_fence(io, serial) {
            round.await_fence(page);
        } else {
            // Without a confirmed subscription, there are no notifications to wait for.
            self.apply_page(io.cx, page, suspects);
        }
    }

    pub(super) fn on_fence(&mut self, cx: &Context, serial: u64, suspects: &mut Suspects) {
        if let Some(page) = self.round(serial).and_then(Round::on_fence) {
            self.apply_page(cx, page, suspects);
        }
    }

    fn apply_page(&mut self, cx: &Context, page: Page, suspects: &mut Suspects) {
        let Some(round) = &mut self.round else { return };
        let is_last = page.last().is_none();
        if let Some(last) = page.last() {
            round.continue_after(cx.now, last);
        }
        let rows = self.mirror.end_page(page.rows);
        self.apply(cx, &rows, suspects);
        if is_last {
            self.end_round(cx, page.age, suspects);
        }
    }

    /// `age` is the age of the set, or `None` if the engine has no valid set.
    fn end_round(&mut self, cx: &Context, age: Option<Duration>, suspects: &Suspects) {
        self.round = None;
        self.is_loaded = true;
        self.update_readiness(cx, suspects);

        // Missing rows stay until the set is one lease old, because their nodes may still write them again.
        let remove_at = match age {
            Some(age) => cx.now + LEASE.saturating_sub(age),
            None => self.remove_missing_at.unwrap_or(cx.now + LEASE),
        };
        self.remove_missing_at = self.mirror.has_missing().then_some(remove_at);
        self.remove_missing(cx.now);
    }

    // Timers.

    /// Notes the suspects among all rows. Returns the number of rows that it has visited.
    pub(super) fn find_suspects(&self, cx: &Context, suspects: &mut Suspects) -> usize {
        for (row, seen) in self.mirror.rows() {
            suspects.check(cx.now, &cx.leases, row, seen);
        }
        self.mirror.len()
    }

    /// The first list waits for the leases, so that it has no members of ended nodes.
    pub(super) fn update_readiness(&mut self, cx: &Context, suspects: &Suspects) {
        self.is_ready |= self.is_loaded && suspects.are_decided(&cx.leases);
    }

    /// Removes the missing rows if that is due. Returns the number of rows that it has visited.
    pub(super) fn remove_missing(&mut self, now: Time) -> usize {
        // During a round, rows also count as missing if their page has not been read yet.
        let is_due = self.round.is_none() && self.remove_missing_at.is_some_and(|at| at <= now);
        if !is_due {
            return 0;
        }
        self.remove_missing_at = None;
        let visited = self.mirror.len();
        self.mirror.remove_missing(now);
        visited
    }
}
