//! Serves reads of a history at its primary, with flow control.
//!
//! A page is copied out of the log only when the window to the reader's shard has room, and within the iteration's
//! [`Allowance`]. Other requests wait here, at most one for each reader. Channels are served round-robin, so many readers of one
//! channel do not delay those of another. The requests of one shard for one channel keep their order, which
//! `LinkMessage::Unfollow` relies on.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

use super::Memory;
use crate::base::allowance::{Allowance, next_iteration};
use crate::base::id::ChannelId;
use crate::base::time::{Time, earlier};
use crate::broker::bus::interface::ShardAddr;
use crate::broker::bus::{Bus, StoreTimer, Timer};
use crate::broker::history::stream_end::wanted_when_closed;
use crate::peer_message::{LinkMessage, Question, Ticket};

/// How often blocked requests are checked when no credit arrives. The lease may be back, or their reader's node may have left.
const BLOCKED_INTERVAL: Duration = Duration::from_millis(100);

/// A channel and the shard that reads it.
type Lane = (ChannelId, ShardAddr);

/// The queue of requests for pages.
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
    fn pop(&mut self, is_ready: impl Fn(ShardAddr) -> bool) -> Option<(ChannelId, u64, Box<Question>)> {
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
        self.waiting.remove(&key).map(|(epoch, request)| (lane.0, epoch, request))
    }

    /// Makes the next iteration look at the queue, if it is not empty.
    pub(super) fn schedule(&mut self, bus: &mut Bus) {
        if !self.waiting.is_empty() {
            let at = earlier(self.timer, Some(next_iteration(bus.now)));
            bus.set_timer(&mut self.timer, Timer::Store(StoreTimer::Pages), at);
        }
    }
}

impl Memory {
    /// Handles `LinkMessage::Read`.
    pub(in crate::broker::store) fn request_page(
        &mut self,
        bus: &mut Bus,
        channel: ChannelId,
        epoch: u64,
        request: Box<Question>,
    ) {
        let lane = (channel, request.from);
        if self.pages.allowance.is_left(bus.now) && !self.pages.has(lane) && bus.router.has_room_toward(request.from) {
            let bytes = self.serve_page(bus, channel, epoch, request);
            return self.pages.allowance.spend(bus.now, bytes);
        }
        self.pages.waiting.insert((lane, request.ticket), (epoch, request));
        self.pages.schedule(bus);
    }

    /// Serves one iteration's worth of queued requests.
    pub(in crate::broker::store) fn serve_queued_pages(&mut self, bus: &mut Bus) {
        self.pages.timer = None;
        let (now, mut allowance) = (bus.now, Allowance::default());
        while allowance.is_left(now) {
            let next = bus.router.may_decide(now).then(|| self.pages.pop(|to| bus.router.has_room_toward(to)));
            let Some((channel, epoch, request)) = next.flatten() else {
                let at = (!self.pages.waiting.is_empty()).then(|| now + BLOCKED_INTERVAL);
                return bus.set_timer(&mut self.pages.timer, Timer::Store(StoreTimer::Pages), at);
            };
            // After a membership change the reader asks again, unless its node has left.
            let is_current = epoch == bus.epoch() && bus.membership().toward(request.from.0, request.from.1).is_some();
            allowance.spend(now, if is_current { self.serve_page(bus, channel, epoch, request) } else { 0 });
        }
        self.pages.schedule(bus);
    }

    /// Returns the size of the page.
    fn serve_page(&mut self, bus: &mut Bus, channel: ChannelId, epoch: u64, question: Box<Question>) -> usize {
        if let Some(queue) = self.request_queue(bus, channel) {
            queue.push(LinkMessage::Read { channel, epoch, question });
            return 0;
        }
        let Question { from, ticket, wanted } = *question;
        self.trim(bus, channel);
        let (Some(primary), Some(log)) =
            (self.histories.keepers.get_mut(&channel), self.histories.copies.get(&channel))
        else {
            return 0;
        };
        let wanted = match log.closed_at().filter(|_| primary.released == log.last) {
            Some(closed) => wanted_when_closed(wanted, log.end(), bus.now.since(closed)),
            None => wanted,
        };
        let page = Box::new(log.capped_page(ticket, &wanted, primary.released, bus.now));
        if page.follows {
            let newest = primary.followers.entry(from).or_insert(ticket);
            *newest = ticket.max(*newest);
        }
        let bytes = page.frames.len();
        bus.send(LinkMessage::Page { to: from, channel, epoch, page });
        self.free_if_idle(bus, channel);
        bytes
    }
}
