//! Flow control for reads of a history, at its primary.
//!
//! A page is copied out of the history only when the window to the reader's shard has room, and within the iteration's
//! [`Allowance`]. Other requests wait here, at most one for each reader. Channels take turns, so a crowd on one channel does not
//! delay the readers of another. The requests of one shard for one channel keep their order, which `Mail::Unfollow` relies on.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

use super::allowance::{Allowance, next_iteration};
use super::{Shard, Wake};
use crate::action::Actions;
use crate::base::id::ChannelId;
use crate::base::time::{Time, earlier};
use crate::broker::history::Place;
use crate::peer::{PeerMessage, Question, Ticket};
use crate::telemetry::metrics::Counter;

/// How often blocked requests are checked when no credit arrives. The lease may be back, or their reader's node may have left.
const BLOCKED_INTERVAL: Duration = Duration::from_millis(100);

/// A channel and the shard that reads it.
type Lane = (ChannelId, Place);

/// Requests for pages that wait for their turn.
#[derive(Debug, Default)]
pub(super) struct PageRequests {
    allowance: Allowance,
    /// Each request with the epoch in which it was made.
    waiting: BTreeMap<(Lane, Ticket), (u64, Box<Question>)>,
    /// The lane that was served last.
    last: Option<Lane>,
    timer: Option<Time>,
}

impl PageRequests {
    fn has(&self, lane: Lane) -> bool {
        self.waiting.range((lane, Ticket(0))..=(lane, Ticket(u64::MAX))).next().is_some()
    }

    /// Removes the oldest request of the next lane for which `is_ready` holds.
    fn pop(&mut self, is_ready: impl Fn(Place) -> bool) -> Option<(ChannelId, u64, Box<Question>)> {
        let find = |mut after: Option<Lane>| loop {
            let start = after.map_or(Bound::Unbounded, |lane| Bound::Excluded((lane, Ticket(u64::MAX))));
            let (key @ (lane, _), _) = self.waiting.range((start, Bound::Unbounded)).next()?;
            if is_ready(lane.1) {
                return Some(*key);
            }
            after = Some(*lane);
        };
        let key @ (lane, _) = find(self.last).or_else(|| find(None))?;
        self.last = Some(lane);
        self.waiting.remove(&key).map(|(epoch, question)| (lane.0, epoch, question))
    }
}

impl Shard {
    /// Serves a request for a page now, or queues it.
    pub(super) fn request_page(
        &mut self,
        now: Time,
        channel: ChannelId,
        epoch: u64,
        question: Box<Question>,
        out: &mut Actions,
    ) {
        let lane = (channel, question.from);
        let requests = &mut self.page_requests;
        if requests.allowance.is_left(now) && !requests.has(lane) && self.router.has_room_toward(question.from) {
            let bytes = self.serve_page(now, channel, epoch, question, out);
            return self.page_requests.allowance.spend(now, bytes);
        }
        requests.waiting.insert((lane, question.ticket), (epoch, question));
        self.schedule_page_requests(now);
    }

    /// Makes the next iteration look at the queue, if it is not empty.
    pub(super) fn schedule_page_requests(&mut self, now: Time) {
        if !self.page_requests.waiting.is_empty() {
            let at = earlier(self.page_requests.timer, Some(next_iteration(now)));
            self.timers.set(&mut self.page_requests.timer, Wake::PageRequests, at);
        }
    }

    /// Serves one iteration's worth of queued requests.
    pub(super) fn page_requests_are_due(&mut self, now: Time, out: &mut Actions) {
        self.page_requests.timer = None;
        let mut allowance = Allowance::default();
        while allowance.is_left(now) {
            let router = &self.router;
            let next = router.may_decide(now).then(|| self.page_requests.pop(|to| router.has_room_toward(to)));
            let Some((channel, epoch, question)) = next.flatten() else {
                let at = (!self.page_requests.waiting.is_empty()).then(|| now + BLOCKED_INTERVAL);
                return self.timers.set(&mut self.page_requests.timer, Wake::PageRequests, at);
            };
            // After a membership change the reader asks again, unless its node has left.
            let is_current =
                epoch == router.members.epoch() && router.toward(question.from.0, question.from.1).is_some();
            let bytes = if is_current { self.serve_page(now, channel, epoch, question, out) } else { 0 };
            allowance.spend(now, bytes);
        }
        self.schedule_page_requests(now);
    }

    /// Returns the size of the page.
    fn serve_page(
        &mut self,
        now: Time,
        channel: ChannelId,
        epoch: u64,
        question: Box<Question>,
        out: &mut Actions,
    ) -> usize {
        let (queued, sent) = (self.router.inbox.len(), self.router.metrics.counter(Counter::PeerBytes));
        self.read_history(now, channel, epoch, question, out);
        let local: usize = self.router.inbox.iter().skip(queued).filter_map(PeerMessage::data).sum();
        local + self.router.metrics.counter(Counter::PeerBytes).wrapping_sub(sent) as usize
    }
}
